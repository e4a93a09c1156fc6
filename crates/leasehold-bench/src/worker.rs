//! A client process of a run: connects, signals readiness, runs the plan, and sends its report.
//!
//! The parent sends a `Spec`, which names the lock implementation (the *contender*) and the keys,
//! and later a `Plan`, the times at which all processes start and stop.

use crate::contenders::{Kind, Locker, bare, blpop, fifo, no_lock, ours, poll, raw};
use crate::record::{self, Plan, Record, RecordLog, run_task};
use crate::{Error, clock, placement};
use leasehold::Client;
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};

/// How long tasks may take after the end of the plan for one last acquire and release.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The specification that a client process receives at startup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Spec {
    pub kind: Kind,
    pub url: String,
    /// One key per task. Tasks with the same key contend.
    pub keys: Vec<String>,
    /// Threads of the process's tokio runtime.
    pub workers: usize,
    /// The TTL of the locks that a step worker acquires.
    pub ttl: Duration,
}

/// The report of a client process, which its records follow on stdout.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The CPU time during the measurement, in nanoseconds.
    pub cpu: u64,
    pub records: usize,
    /// The errors of the run.
    pub faults: Vec<String>,
}

/// Builds the runtime of a client process.
pub fn new_runtime(workers: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(workers)
        .enable_all()
        .build()
}

/// Runs a client process.
pub fn run(spec: &Spec) -> Result<(), Error> {
    placement::pin(std::process::id(), 0)?;
    let runtime = new_runtime(spec.workers)?;
    let url = spec.url.as_str();
    let keys = spec.keys.as_slice();
    let stop = Arc::new(AtomicBool::new(false));
    let poll = |delay_ms: u64| poll::connect(url, keys, Duration::from_millis(delay_ms), &stop);
    let clone_handle = |handle: &Handle| handle.clone();
    let runner = Runner {
        handle: clone_handle(runtime.handle()),
        stop: Arc::clone(&stop),
    };
    match spec.kind {
        Kind::Ours | Kind::OursViaRedis | Kind::OursWithMetrics => {
            let builder = Client::builder();
            let builder = if spec.kind == Kind::OursWithMetrics {
                ours::with_metrics(builder)?
            } else {
                builder
            };
            let client = runtime.block_on(builder.connect(url))?;
            let lock = |key: &String| {
                Ok(ours::Ours::new(ours::mutex(
                    &client,
                    key,
                    spec.kind != Kind::OursViaRedis,
                )?))
            };
            runner.run(keys.iter().map(lock).collect::<Result<_, Error>>()?)?;
            runtime.block_on(client.shutdown());
        }
        Kind::Bare => {
            runner.run(runtime.block_on(bare::connect(url, keys, bare::POLL_INTERVAL))?)?
        }
        Kind::Poll10 => runner.run(poll(10)?)?,
        Kind::Poll1 => runner.run(poll(1)?)?,
        Kind::Rslock | Kind::Rslock1 => run_rslock(spec, &runner)?,
        Kind::Blpop => runner.run(runtime.block_on(blpop::connect(url, keys))?)?,
        Kind::Fifo => runner.run(runtime.block_on(fifo::connect(url, keys))?)?,
        Kind::Raw => run_raw(url, keys)?,
        Kind::NoLock => runner.run(keys.iter().map(|_| no_lock::NoLock).collect())?,
    }
    runtime.shutdown_background();
    Ok(())
}

#[cfg(feature = "rivals")]
fn run_rslock(spec: &Spec, runner: &Runner) -> Result<(), Error> {
    // `rslock` draws each delay below this limit, so it waits 0 or 1 ms.
    let retry = (spec.kind == Kind::Rslock1).then_some(Duration::from_millis(2));
    runner.run(crate::contenders::rslock::connect(
        &spec.url, &spec.keys, retry,
    ))
}

#[cfg(not(feature = "rivals"))]
fn run_rslock(_: &Spec, _: &Runner) -> Result<(), Error> {
    Err("built without the feature `rivals`".into())
}

/// Signals readiness to the parent, and waits for the plan.
pub fn await_plan() -> Result<Plan, Error> {
    println!("ready");
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

fn report(report: &Report, records: &[Record]) -> Result<(), Error> {
    let mut out = io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(report)?)?;
    record::write(records, &mut out)?;
    out.flush()?;
    drop(out);
    // Stay connected until the parent has read the server's statistics.
    io::stdin().lock().read_to_end(&mut Vec::new())?;
    Ok(())
}

/// Sleeps until the plan ends. Returns the CPU time of the process during the measurement.
fn measure_cpu(plan: &Plan) -> u64 {
    clock::sleep_until(plan.warmup_end);
    let before = clock::cpu_time();
    clock::sleep_until(plan.end);
    clock::cpu_time() - before
}

fn run_raw(url: &str, keys: &[String]) -> Result<(), Error> {
    let plan = await_plan()?;
    let url = url.to_owned();
    let keys = keys.to_vec();
    let thread = std::thread::spawn(move || raw::run(&url, &keys, &plan));
    let cpu = measure_cpu(&plan);
    let records = thread.join().map_err(|_| "the raw client panicked")??;
    report(
        &Report {
            cpu,
            records: records.len(),
            faults: Vec::new(),
        },
        &records,
    )
}

struct Runner {
    handle: Handle,
    /// Cancels the waits of blocking contenders.
    stop: Arc<AtomicBool>,
}

impl Runner {
    fn run<S: Locker>(&self, locks: Vec<S>) -> Result<(), Error> {
        let plan = await_plan()?;
        let logs: Vec<RecordLog> = locks.iter().map(|_| RecordLog::default()).collect();
        let (sender, results) = std::sync::mpsc::channel();
        for (task, (lock, log)) in locks.into_iter().zip(&logs).enumerate() {
            let future = run_task(task as u64, lock, plan, Arc::clone(log));
            let sender = sender.clone();
            // The receiver may be gone before the last tasks finish.
            let future =
                async move { drop(sender.send(future.await.map_err(|error| error.to_string()))) };
            if S::IS_BLOCKING {
                let handle = self.handle.clone();
                std::thread::spawn(move || handle.block_on(future));
            } else {
                self.handle.spawn(future);
            }
        }
        let cpu = measure_cpu(&plan);
        self.stop.store(true, Ordering::Relaxed);
        let deadline = plan.end + DRAIN_TIMEOUT.as_nanos() as u64;
        let mut errors = Vec::new();
        for _ in &logs {
            let remaining = Duration::from_nanos(deadline.saturating_sub(clock::now()));
            match results.recv_timeout(remaining) {
                Ok(Ok(())) => {}
                Ok(Err(error)) if error == poll::STOPPED_ERROR => {}
                Ok(Err(error)) => errors.push(error),
                // The remaining tasks may be asleep between two polls. Their holds are in the logs.
                Err(_) => break,
            }
        }
        let snapshot = |log: &RecordLog| {
            log.lock()
                .unwrap_or_else(std::sync::PoisonError::into_inner)
                .clone()
        };
        let records: Vec<Record> = logs.iter().flat_map(snapshot).collect();
        report(
            &Report {
                cpu,
                records: records.len(),
                faults: errors,
            },
            &records,
        )
    }
}

//! A client process that executes its parent's steps: acquire many locks, wait, report, release.
//!
//! The parent writes one step per line to stdin: `acquire` takes all keys and holds them, `wait`
//! starts a waiter for each key, `status` checks the guards, and `release` ends both. Locks other
//! than Leasehold support only `wait`.

use crate::contenders::{Kind, Locker, blpop, fifo, ours, poll};
use crate::worker::{Spec, new_runtime};
use crate::{Error, clock, placement};
use leasehold::{Client, Guard};
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::Runtime;

/// How many tasks acquire or release the locks in parallel.
const CONCURRENCY: usize = 64;

/// How often each guard's remaining lease is sampled. If every sample has a third of the lease plus
/// this interval left, the guard was never in doubt between two samples either.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The response to each step.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Status {
    /// The CPU time of the process in nanoseconds, excluding that of the guard checks.
    pub cpu: u64,
    pub held: usize,
    /// How often a check found a guard with less than a third of its lease left.
    pub in_doubt_checks: u64,
    /// How many guards have lost their lock.
    pub lost: u64,
    /// The shortest remaining lease at any check.
    pub min_remaining_ms: u64,
}

/// Reads one step per input line, and responds to each with a [`Status`].
pub fn run(spec: &Spec) -> Result<(), Error> {
    placement::pin(std::process::id(), 0)?;
    let runtime = new_runtime(spec.workers)?;
    let url = spec.url.as_str();
    let keys = spec.keys.as_slice();
    match spec.kind {
        Kind::Ours | Kind::OursViaRedis => run_leasehold(spec, &runtime),
        Kind::Poll1 => run_waiters(
            &runtime,
            poll::connect(
                url,
                keys,
                Duration::from_millis(1),
                &Arc::new(AtomicBool::new(false)),
            )?,
        ),
        Kind::Blpop => run_waiters(&runtime, runtime.block_on(blpop::connect(url, keys))?),
        Kind::Fifo => run_waiters(&runtime, runtime.block_on(fifo::connect(url, keys))?),
        #[cfg(feature = "rivals")]
        Kind::Rslock => run_waiters(
            &runtime,
            crate::contenders::rslock::connect(url, keys, None),
        ),
        other => Err(format!("{other} does not support steps").into()),
    }
}

/// Returns `None` once the parent has closed stdin.
fn read_step() -> Result<Option<String>, Error> {
    let mut line = String::new();
    let len = io::stdin().lock().read_line(&mut line)?;
    Ok((len > 0).then(|| line.trim().to_owned()))
}

/// Prints the status. On input, `status.cpu` is the CPU time of the guard checks, which is
/// subtracted from that of the process.
fn send_status(status: Status) -> Result<(), Error> {
    println!(
        "{}",
        serde_json::to_string(&Status {
            cpu: clock::cpu_time() - status.cpu,
            ..status
        })?
    );
    Ok(())
}

/// Runs a contender that only waits for the lock. At the end the process exits without cleanup.
fn run_waiters<S: Locker>(runtime: &Runtime, locks: Vec<S>) -> Result<(), Error> {
    let mut locks = Some(locks);
    send_status(Status::default())?;
    while let Some(step) = read_step()? {
        if step == "wait" {
            locks
                .take()
                .into_iter()
                .flatten()
                .for_each(|lock| drop(start_waiting(runtime, lock)));
        }
        send_status(Status::default())?;
    }
    std::process::exit(0);
}

fn start_waiting<S: Locker>(runtime: &Runtime, mut lock: S) -> Option<tokio::task::JoinHandle<()>> {
    // A task that gets the lock releases it. Errors at that point are not part of the measurement.
    let task = async move {
        if lock.acquire().await.is_ok() {
            let _ = lock.release().await;
        }
    };
    if S::IS_BLOCKING {
        let handle = runtime.handle().clone();
        std::thread::spawn(move || handle.block_on(task));
        return None;
    }
    Some(runtime.spawn(task))
}

fn run_leasehold(spec: &Spec, runtime: &Runtime) -> Result<(), Error> {
    let client = runtime.block_on(Client::connect(&spec.url))?;
    let local_queue = spec.kind == Kind::Ours;
    let monitor = Arc::new(GuardMonitor {
        doubt_threshold: spec.ttl / 3,
        ..GuardMonitor::default()
    });
    let mut waiters = Vec::new();
    send_status(Status::default())?;
    while let Some(step) = read_step()? {
        match step.as_str() {
            "acquire" => {
                monitor.set_guards(runtime.block_on(acquire(&client, spec, local_queue))?);
                let monitor = Arc::clone(&monitor);
                std::thread::spawn(move || monitor.check_periodically());
            }
            "wait" => {
                for key in &spec.keys {
                    let lock = ours::Ours::new(ours::mutex(&client, key, local_queue)?);
                    waiters.extend(start_waiting(runtime, lock));
                }
            }
            "status" => monitor.check(),
            "release" => {
                waiters.drain(..).for_each(|task| task.abort());
                runtime.block_on(release(monitor.take_guards()))?;
            }
            other => return Err(format!("unknown step {other:?}").into()),
        }
        send_status(monitor.status())?;
    }
    runtime.block_on(client.shutdown());
    Ok(())
}

async fn acquire(client: &Client, spec: &Spec, local_queue: bool) -> Result<Vec<Guard>, Error> {
    let keys = &spec.keys;
    let chunk_size = keys.len().div_ceil(CONCURRENCY).max(1);
    let acquire_chunk = |keys: &[String]| {
        let locks: Result<Vec<_>, Error> = keys
            .iter()
            .map(|key| Ok(ours::mutex(client, key, local_queue)?.ttl(spec.ttl)))
            .collect();
        tokio::spawn(async move {
            let mut guards = Vec::new();
            for lock in locks? {
                guards.push(lock.acquire().await?);
            }
            Ok::<_, Error>(guards)
        })
    };
    let mut guards = Vec::new();
    for task in keys
        .chunks(chunk_size)
        .map(acquire_chunk)
        .collect::<Vec<_>>()
    {
        guards.extend(task.await??);
    }
    Ok(guards)
}

async fn release(mut guards: Vec<Guard>) -> Result<(), Error> {
    let chunk_size = guards.len().div_ceil(CONCURRENCY).max(1);
    let mut tasks = Vec::new();
    while !guards.is_empty() {
        let chunk = guards.split_off(guards.len().saturating_sub(chunk_size));
        tasks.push(tokio::spawn(async move {
            for guard in chunk {
                guard.release().await?;
            }
            Ok::<_, Error>(())
        }));
    }
    for task in tasks {
        task.await??;
    }
    Ok(())
}

#[derive(Default)]
struct GuardMonitor {
    doubt_threshold: Duration,
    guards: Mutex<Vec<Guard>>,
    in_doubt: AtomicU64,
    lost: AtomicU64,
    min_remaining_ms: AtomicU64,
    /// The CPU time of the checks, in nanoseconds.
    cpu: AtomicU64,
}

impl GuardMonitor {
    fn set_guards(&self, guards: Vec<Guard>) {
        self.min_remaining_ms.store(u64::MAX, Ordering::Relaxed);
        *self.guards.lock().unwrap_or_else(PoisonError::into_inner) = guards;
    }

    fn take_guards(&self) -> Vec<Guard> {
        std::mem::take(&mut self.guards.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn check(&self) {
        let before = clock::thread_cpu_time();
        let guards = self.guards.lock().unwrap_or_else(PoisonError::into_inner);
        let mut in_doubt = 0;
        let mut lost = 0;
        let mut shortest = Duration::MAX;
        for guard in guards.iter() {
            let remaining = guard.remaining();
            in_doubt += u64::from(remaining < self.doubt_threshold);
            lost += u64::from(remaining.is_zero());
            shortest = shortest.min(remaining);
        }
        self.in_doubt.fetch_add(in_doubt, Ordering::Relaxed);
        self.lost.store(lost, Ordering::Relaxed);
        self.min_remaining_ms.fetch_min(
            u64::try_from(shortest.as_millis()).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
        self.cpu
            .fetch_add(clock::thread_cpu_time() - before, Ordering::Relaxed);
    }

    fn check_periodically(&self) {
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            if self.status().held == 0 {
                return;
            }
            self.check();
        }
    }

    fn status(&self) -> Status {
        let held = self
            .guards
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .len();
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let min_ms = load(&self.min_remaining_ms);
        Status {
            cpu: load(&self.cpu),
            held,
            in_doubt_checks: load(&self.in_doubt),
            lost: load(&self.lost),
            min_remaining_ms: min_ms,
        }
    }
}

//! One run: starts the client processes, measures them together, and checks their records.
//!
//! A *contender* is the lock implementation under test, and a *cycle* is one acquire and release.
//! Each process reports that it is ready, gets a `Plan` with the start and end times, and returns a
//! `Record` of each hold. All instants are nanoseconds on the host's clock.

use crate::check;
use crate::clock;
use crate::contenders::Kind;
use crate::placement::Placement;
use crate::record::{self, HoldTime, Plan, Record};
use crate::server::Server;
use crate::stats::{jain_index, percentile};
use crate::worker::{Report, Spec};
use crate::{Error, Options};
use std::collections::{BTreeMap, HashMap};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

/// The workload of a run, the same for all contenders.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub placement: Placement,
    pub processes: usize,
    /// Tasks per process.
    pub tasks: usize,
    /// Overrides `tasks` for every process but the first.
    pub rival_tasks: Option<usize>,
    /// True if all tasks share one key; otherwise each has its own.
    pub one_key: bool,
    pub hold: HoldTime,
    pub warmup: Duration,
    pub duration: Duration,
}

/// The results of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Cycles per second.
    pub cycles: f64,
    /// Grants per second to a task other than the previous holder.
    pub hand_offs: f64,
    /// Jain's fairness index: 1 if all tasks got the lock equally often, 1/n if one task always
    /// did.
    pub jain: f64,
    /// The longest time that any task went without the lock, in nanoseconds.
    pub max_starvation: u64,
    /// The waits of all tasks, sorted, in nanoseconds.
    pub waits: Vec<u64>,
    /// The waits of every process but the first.
    pub rival_waits: Vec<u64>,
    /// The times from a release to the grant in another process, sorted, in nanoseconds.
    pub latencies: Vec<u64>,
    /// Seconds of CPU time per 10 000 cycles: of all clients, and of the server.
    pub client_cpu: f64,
    pub server_cpu: f64,
    /// Requests per cycle.
    pub requests: f64,
    /// The server's socket reads per cycle. Fewer than `requests` if requests were pipelined.
    pub reads: f64,
    pub violations: Vec<String>,
}

impl Outcome {
    /// Returns the `quantile` (0 to 1) of all waits, in nanoseconds.
    pub fn wait_percentile(&self, quantile: f64) -> f64 {
        percentile(&self.waits, quantile) as f64
    }

    pub fn mean_wait(&self) -> f64 {
        self.waits.iter().sum::<u64>() as f64 / self.waits.len().max(1) as f64
    }
}

/// A client process, which is killed on drop.
pub struct Process {
    child: Child,
    pub stdout: BufReader<ChildStdout>,
}

impl Process {
    /// Starts this binary again in `role`, and sends it `spec`.
    pub fn start(role: &str, spec: &Spec) -> Result<Process, Error> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg(role)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let stdout = BufReader::new(child.stdout.take().ok_or("stdout is piped")?);
        let mut process = Process { child, stdout };
        process.send_line(&serde_json::to_string(spec)?)?;
        Ok(process)
    }

    pub fn send_line(&mut self, line: &str) -> Result<(), Error> {
        let stdin = self.child.stdin.as_mut().ok_or("stdin is piped")?;
        Ok(writeln!(stdin, "{line}")?)
    }

    pub fn read_line(&mut self) -> Result<String, Error> {
        let mut line = String::new();
        if self.stdout.read_line(&mut line)? == 0 {
            return Err("a client process exited early; see its stderr".into());
        }
        Ok(line.trim_end().to_owned())
    }

    /// Lets the process disconnect from the server, and waits for it to exit.
    pub fn finish(mut self) -> Result<(), Error> {
        drop(self.child.stdin.take());
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Errors are expected if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Flushes `server`, and runs `workload` on it with the contender `kind`. A safety violation is not
/// an error: it is listed in the outcome.
pub fn run(
    server: &mut Server,
    kind: Kind,
    workload: &Workload,
    options: &Options,
) -> Result<Outcome, Error> {
    server.pin(workload.placement)?;
    server.reset()?;
    let mut processes = start_workers(server, kind, workload, options)?;
    // This contender's lock is free while its list has an element.
    if kind == Kind::Blpop {
        server.query::<()>(&["RPUSH", &key(workload, 0, 0), "token"])?;
    }
    server.query::<()>(&["CONFIG", "RESETSTAT"])?;
    let plan = new_plan(workload);
    for process in &mut processes {
        process.send_line(&serde_json::to_string(&plan)?)?;
    }
    clock::sleep_until(plan.warmup_end);
    let before = server.cpu_time()?;
    clock::sleep_until(plan.end);
    let server_cpu = server.cpu_time()? - before;

    let mut records = Vec::new();
    let mut client_cpu = 0;
    let mut errors = Vec::new();
    for process in &mut processes {
        let report: Report = serde_json::from_str(&process.read_line()?)?;
        records.push(record::read(report.records, &mut process.stdout)?);
        client_cpu += report.cpu;
        errors.extend(report.faults);
    }
    let requests = kind.count_requests(&server.command_counts()?, workload.one_key);
    let reads: f64 = server.info("stats", "total_reads_processed")?.parse()?;
    for process in processes {
        process.finish()?;
    }
    let mut outcome = evaluate(&records, &plan, workload);
    let cycles = outcome.cycles * workload.duration.as_secs_f64();
    let per_10k = |cpu: u64| cpu as f64 / 1e9 / (cycles / 10_000.0);
    outcome.client_cpu = per_10k(client_cpu);
    outcome.server_cpu = per_10k(server_cpu);
    // The server's counters include the warm-up, so divide them by all holds, not the measured
    // ones.
    let record_count = records.iter().map(Vec::len).sum::<usize>() as f64;
    outcome.requests = requests as f64 / record_count;
    outcome.reads = reads / record_count;
    outcome.violations.extend(errors);
    Ok(outcome)
}

fn start_workers(
    server: &Server,
    kind: Kind,
    workload: &Workload,
    options: &Options,
) -> Result<Vec<Process>, Error> {
    let mut processes = Vec::new();
    for index in 0..workload.processes {
        let tasks = match workload.rival_tasks {
            Some(tasks) if index > 0 => tasks,
            _ => workload.tasks,
        };
        let keys = (0..tasks).map(|task| key(workload, index, task)).collect();
        let spec = Spec {
            kind,
            url: server.url(),
            keys,
            workers: options.workers,
            ttl: crate::contenders::TTL,
        };
        processes.push(Process::start("worker", &spec)?);
    }
    for process in &mut processes {
        if process.read_line()? != "ready" {
            return Err("a client process did not become ready".into());
        }
    }
    Ok(processes)
}

/// Returns a key of realistic length.
fn key(workload: &Workload, process: usize, task: usize) -> String {
    if workload.one_key {
        "order:123:pay".into()
    } else {
        format!("order:{}:pay", 1_000 * process + task)
    }
}

fn new_plan(workload: &Workload) -> Plan {
    // Leaves time for every process to read the plan.
    let start = clock::now() + 20_000_000;
    let warmup_end = start + workload.warmup.as_nanos() as u64;
    let end = warmup_end + workload.duration.as_nanos() as u64;
    Plan {
        start,
        warmup_end,
        end,
        hold: workload.hold,
    }
}

/// The index of a process, and one of its records.
type ProcessRecord = (usize, Record);

fn evaluate(records: &[Vec<Record>], plan: &Plan, workload: &Workload) -> Outcome {
    let mut holds: Vec<ProcessRecord> = Vec::new();
    for (process, records) in records.iter().enumerate() {
        holds.extend(records.iter().map(|record| (process, *record)));
    }
    holds.sort_by_key(|(_, record)| record.start);
    let mut outcome = Outcome {
        violations: check_locks(&holds, workload),
        ..Outcome::default()
    };
    let measured: Vec<ProcessRecord> = holds
        .into_iter()
        .filter(|(_, record)| (plan.warmup_end..plan.end).contains(&record.start))
        .collect();
    let seconds = workload.duration.as_secs_f64();
    outcome.cycles = measured.len() as f64 / seconds;
    let hand_offs = measured
        .windows(2)
        .filter(|pair| (pair[0].0, pair[0].1.task) != (pair[1].0, pair[1].1.task));
    outcome.hand_offs = hand_offs.count() as f64 / seconds;
    outcome.latencies = sorted(
        measured
            .windows(2)
            .filter(|pair| pair[0].0 != pair[1].0)
            .map(|pair| pair[1].1.start.saturating_sub(pair[0].1.end)),
    );
    outcome.waits = sorted(
        measured
            .iter()
            .map(|(_, record)| record.start - record.queued),
    );
    outcome.rival_waits = rival_waits(&measured, plan, workload);
    (outcome.jain, outcome.max_starvation) = fairness(&measured, plan, workload);
    outcome
}

/// Returns the waits of every process but the first. An unfinished wait counts until the run's end.
fn rival_waits(measured: &[ProcessRecord], plan: &Plan, workload: &Workload) -> Vec<u64> {
    let rivals = measured.iter().filter(|(process, _)| *process > 0);
    let mut waits: Vec<u64> = rivals
        .clone()
        .map(|(_, record)| record.start - record.queued)
        .collect();
    for process in 1..workload.processes {
        for task in 0..workload.rival_tasks.unwrap_or(workload.tasks) as u64 {
            let holds = rivals
                .clone()
                .filter(|(p, record)| (*p, record.task) == (process, task));
            let last = holds
                .map(|(_, record)| record.end)
                .max()
                .unwrap_or(plan.warmup_end);
            waits.push(plan.end.saturating_sub(last));
        }
    }
    waits.sort_unstable();
    waits
}

fn sorted(values: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut values: Vec<u64> = values.collect();
    values.sort_unstable();
    values
}

fn check_locks(holds: &[ProcessRecord], workload: &Workload) -> Vec<String> {
    let mut locks: HashMap<(usize, u64), Vec<Record>> = HashMap::new();
    for (process, record) in holds {
        let lock = if workload.one_key {
            (0, 0)
        } else {
            (*process, record.task)
        };
        locks.entry(lock).or_default().push(*record);
    }
    locks
        .values()
        .flat_map(|holds| check::find_violations(holds))
        .collect()
}

/// Returns Jain's index over all tasks, and the longest time that any task went without the lock.
fn fairness(measured: &[ProcessRecord], plan: &Plan, workload: &Workload) -> (f64, u64) {
    // For each task: its number of holds, the end of its last hold, and its longest gap. Tasks that
    // never got the lock count, too.
    let mut per_task: BTreeMap<(usize, u64), (u64, u64, u64)> = BTreeMap::new();
    for process in 0..workload.processes {
        let tasks = match workload.rival_tasks {
            Some(tasks) if process > 0 => tasks,
            _ => workload.tasks,
        };
        per_task.extend((0..tasks).map(|task| ((process, task as u64), (0, plan.warmup_end, 0))));
    }
    for (process, record) in measured {
        let Some((count, last, longest)) = per_task.get_mut(&(*process, record.task)) else {
            continue;
        };
        *count += 1;
        *longest = (*longest).max(record.start.saturating_sub(*last));
        *last = record.end;
    }
    let counts: Vec<u64> = per_task.values().map(|(count, ..)| *count).collect();
    let starved = per_task
        .values()
        .map(|(_, last, longest)| (*longest).max(plan.end.saturating_sub(*last)));
    (jain_index(&counts), starved.max().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(processes: usize) -> Workload {
        Workload {
            placement: Placement::Same,
            processes,
            tasks: 2,
            rival_tasks: None,
            one_key: true,
            hold: HoldTime::NONE,
            warmup: Duration::ZERO,
            duration: Duration::from_secs(1),
        }
    }

    fn plan() -> Plan {
        Plan {
            start: 0,
            warmup_end: 0,
            end: 1_000_000_000,
            hold: HoldTime::NONE,
        }
    }

    fn record(task: u64, start: u64, token: u64) -> Record {
        Record {
            task,
            queued: start.saturating_sub(100),
            start,
            end: start + 10,
            token,
        }
    }

    #[test]
    fn overlap_between_processes_is_detected() {
        let a = vec![record(0, 100, 1), record(1, 200, 3)];
        let b = vec![record(0, 150, 2), record(1, 205, 4)];

        assert_eq!(
            evaluate(&[a.clone(), b.clone()], &plan(), &workload(2))
                .violations
                .len(),
            1
        );
        let separate_keys = Workload {
            one_key: false,
            ..workload(2)
        };
        assert!(
            evaluate(&[a, b], &plan(), &separate_keys)
                .violations
                .is_empty()
        );
    }

    #[test]
    fn non_increasing_token_across_processes_is_detected() {
        let outcome = evaluate(
            &[vec![record(0, 100, 2)], vec![record(0, 200, 1)]],
            &plan(),
            &workload(2),
        );

        assert_eq!(outcome.violations, ["token 1 was granted after 2"]);
    }

    #[test]
    fn hand_offs_are_per_task_and_latencies_per_process() {
        let a = vec![record(0, 100, 0), record(0, 200, 0), record(1, 300, 0)];
        let b = vec![record(0, 400, 0)];
        let outcome = evaluate(&[a, b], &plan(), &workload(2));

        assert_eq!((outcome.cycles, outcome.hand_offs), (4.0, 2.0));
        assert_eq!(outcome.latencies, [90]);
        assert_eq!(outcome.waits.len(), 4);
        // The first task's completed and unfinished waits, and the second task's unfinished wait.
        assert_eq!(outcome.rival_waits, [100, 999_999_590, 1_000_000_000]);
    }

    #[test]
    fn task_without_grant_counts_as_starved_and_unfair() {
        let outcome = evaluate(&[vec![record(0, 100, 0)]], &plan(), &workload(1));

        assert_eq!((outcome.jain, outcome.max_starvation), (0.5, 1_000_000_000));
    }
}

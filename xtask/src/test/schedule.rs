//! Runs test groups concurrently, as far as the machine has spare capacity.
//!
//! Most tests wait for a lease to expire, but some keep every core busy. So one job per core always
//! runs, and more start only while the CPUs are partly idle.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fs, thread};

/// How long the CPU load is sampled before an additional job starts.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(600);

/// An additional job starts if the CPUs were idle for more than this share of the time.
const IDLE_PERCENT: u64 = 25;

/// How many jobs run concurrently.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The number at any load.
    pub min: usize,
    /// The number on an idle machine.
    pub max: usize,
}

impl Limits {
    pub const SERIAL: Limits = Limits { min: 1, max: 1 };

    /// Returns the limits for this machine, with at most `max` jobs (default: two per core).
    pub fn for_host(max: Option<usize>) -> Limits {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let max = max.unwrap_or(2 * cores).max(1);
        Limits { min: cores.min(max), max }
    }
}

/// A unit of work for the scheduler.
pub trait Job: Sync {
    /// Returns true if the job keeps all CPUs busy. Two such jobs never run at once.
    fn is_cpu_bound(&self) -> bool;
}

/// Starts the jobs in order, and passes each result to `on_done` on this thread.
pub fn run<J: Job, R: Send>(
    jobs: &[J],
    limits: Limits,
    work: impl Fn(&J) -> R + Sync,
    mut on_done: impl FnMut(&J, thread::Result<R>),
) {
    let (sender, receiver) = mpsc::channel();
    let mut waiting: Vec<&J> = jobs.iter().collect();
    let (mut running, mut is_idle, mut has_cpu_bound) = (0, false, false);
    thread::scope(|scope| {
        loop {
            let may_start = running < limits.min || is_idle && running < limits.max;
            let next = waiting.iter().position(|job| !(has_cpu_bound && job.is_cpu_bound()));
            if may_start && let Some(job) = next.map(|i| waiting.remove(i)) {
                has_cpu_bound |= job.is_cpu_bound();
                let (sender, work) = (sender.clone(), &work);
                let task = std::panic::AssertUnwindSafe(move || work(job));
                scope.spawn(move || sender.send((job, std::panic::catch_unwind(task))).ok());
                (running, is_idle) = (running + 1, false);
                continue;
            }
            if running == 0 {
                return;
            }
            let before = CpuTicks::now();
            match receiver.recv_timeout(SAMPLE_INTERVAL) {
                Ok((job, result)) => {
                    running -= 1;
                    has_cpu_bound &= !job.is_cpu_bound();
                    on_done(job, result);
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    is_idle = CpuTicks::now().was_idle_since(before);
                }
            }
        }
    });
}

/// The time of all CPUs since boot. Zero on a system without `/proc`.
#[derive(Clone, Copy, Debug)]
struct CpuTicks {
    /// Includes the time of low-priority processes, which yield to others.
    idle: u64,
    total: u64,
}

impl CpuTicks {
    fn now() -> CpuTicks {
        CpuTicks::parse(&fs::read_to_string("/proc/stat").unwrap_or_default())
    }

    fn parse(stat: &str) -> CpuTicks {
        // user, nice, system, idle, iowait, irq, softirq, steal
        let fields = stat.split_whitespace().skip(1).take(8);
        let fields: Vec<u64> = fields.map_while(|field| field.parse().ok()).collect();
        let idle = [1, 3].iter().filter_map(|i| fields.get(*i)).sum();
        CpuTicks { idle, total: fields.iter().sum() }
    }

    fn was_idle_since(self, before: CpuTicks) -> bool {
        100 * self.idle.saturating_sub(before.idle)
            > IDLE_PERCENT * self.total.saturating_sub(before.total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::sync::{Barrier, Mutex};

    impl Job for u32 {
        fn is_cpu_bound(&self) -> bool {
            *self >= 100
        }
    }

    #[test]
    fn cpu_bound_jobs_run_only_beside_light_jobs() {
        let (events, barrier) = (Mutex::new(Vec::new()), Barrier::new(2));
        let work = |job: &u32| {
            events.lock().unwrap().push(*job);
            // The first CPU-bound job finishes only after the light one has started.
            if *job != 101 {
                barrier.wait();
            }
        };

        run(&[100, 101, 1], Limits { min: 2, max: 2 }, work, |_, result| result.unwrap());

        assert_eq!(events.into_inner().unwrap().last(), Some(&101));
    }

    #[test]
    fn every_job_runs_once_within_limits() {
        let (running, peak, barrier) = (AtomicUsize::new(0), AtomicUsize::new(0), Barrier::new(2));
        let work = |job: &u32| {
            peak.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
            barrier.wait();
            running.fetch_sub(1, SeqCst);
            job * 10
        };
        let mut results = Vec::new();

        let limits = Limits { min: 2, max: 2 };
        run(&[1, 2, 3, 4, 5, 6], limits, work, |_, result| results.push(result.unwrap()));

        results.sort_unstable();
        assert_eq!((results, peak.into_inner()), (vec![10, 20, 30, 40, 50, 60], 2));
    }

    #[test]
    fn panicking_job_does_not_stop_others() {
        let mut passed = Vec::new();

        let work = |job: &u32| assert_ne!(*job, 1, "on purpose");
        run(&[1, 2], Limits::SERIAL, work, |_, result| passed.push(result.is_ok()));

        assert_eq!(passed, [false, true]);
    }

    #[test]
    fn idle_and_low_priority_time_count_as_idle() {
        let before = CpuTicks::parse("cpu  100 0 50 1000 5 0 0 0 0 0\ncpu0 1 1 1 1");
        let is_idle = |stat| CpuTicks::parse(stat).was_idle_since(before);

        assert!(is_idle("cpu  140 0 60 1050 5 0 0 0 0 0"));
        assert!(is_idle("cpu  140 50 60 1000 5 0 0 0 0 0"));
        assert!(!is_idle("cpu  180 0 60 1010 5 0 0 0 0 0"));
        assert!(!CpuTicks::parse("").was_idle_since(CpuTicks::parse("")));
    }
}

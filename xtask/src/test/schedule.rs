//! Runs test groups concurrently, as far as the machine has spare capacity.
//!
//! Most tests wait for a lease to expire, but some keep every core busy. So one job per core always
//! runs, and more start only while the CPUs are partly idle.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fs, thread};

/// How long the CPU load is sampled before an additional job starts.
const OBSERVATION: Duration = Duration::from_millis(600);

/// An additional job starts if the CPUs were idle for more than this share of the time.
const IDLE_PERCENT: u64 = 25;

/// How many jobs run concurrently.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The number at any load.
    pub always: usize,
    /// The number on an idle machine.
    pub most: usize,
}

impl Limits {
    pub const ONE: Limits = Limits { always: 1, most: 1 };

    /// Returns the limits for this machine, with at most `max` jobs (default: two per core).
    pub fn of_machine(most: Option<usize>) -> Limits {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let most = most.unwrap_or(2 * cores).max(1);
        Limits { always: cores.min(most), most }
    }
}

/// A unit of work for the scheduler.
pub trait Job: Sync {
    /// Returns true if the job keeps all CPUs busy. Two such jobs never run at once.
    fn is_busy(&self) -> bool;
}

/// Starts the jobs in order, and passes each result to `on_done` on this thread.
pub fn run<J: Job, R: Send>(
    jobs: &[J],
    limits: Limits,
    work: impl Fn(&J) -> R + Sync,
    mut done: impl FnMut(&J, thread::Result<R>),
) {
    let (results, finished) = mpsc::channel();
    let mut waiting: Vec<&J> = jobs.iter().collect();
    let (mut running, mut has_room, mut has_busy) = (0, false, false);
    thread::scope(|scope| {
        loop {
            let may_start = running < limits.always || has_room && running < limits.most;
            let next = waiting.iter().position(|job| !(has_busy && job.is_busy()));
            if may_start && let Some(job) = next.map(|at| waiting.remove(at)) {
                has_busy |= job.is_busy();
                let (results, work) = (results.clone(), &work);
                let caught = std::panic::AssertUnwindSafe(move || work(job));
                scope.spawn(move || results.send((job, std::panic::catch_unwind(caught))).ok());
                (running, has_room) = (running + 1, false);
                continue;
            }
            if running == 0 {
                return;
            }
            let before = Ticks::now();
            match finished.recv_timeout(OBSERVATION) {
                Ok((job, result)) => {
                    running -= 1;
                    has_busy &= !job.is_busy();
                    done(job, result);
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    has_room = Ticks::now().was_idle_since(before);
                }
            }
        }
    });
}

/// The time of all CPUs since boot. Zero on a system without `/proc`.
#[derive(Clone, Copy, Debug)]
struct Ticks {
    /// Includes the time of low-priority processes, which yield to others.
    idle: u64,
    total: u64,
}

impl Ticks {
    fn now() -> Ticks {
        Ticks::parse(&fs::read_to_string("/proc/stat").unwrap_or_default())
    }

    fn parse(stat: &str) -> Ticks {
        // user, nice, system, idle, iowait, irq, softirq, steal
        let fields = stat.split_whitespace().skip(1).take(8);
        let fields: Vec<u64> = fields.map_while(|field| field.parse().ok()).collect();
        let idle = [1, 3].iter().filter_map(|at| fields.get(*at)).sum();
        Ticks { idle, total: fields.iter().sum() }
    }

    fn was_idle_since(self, before: Ticks) -> bool {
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
        fn is_busy(&self) -> bool {
            *self >= 100
        }
    }

    #[test]
    fn a_busy_job_runs_beside_other_jobs_but_not_beside_a_busy_one() {
        let (events, pair) = (Mutex::new(Vec::new()), Barrier::new(2));
        let work = |job: &u32| {
            events.lock().unwrap().push(*job);
            // The first CPU-bound job finishes only after the light one has started.
            if *job != 101 {
                pair.wait();
            }
        };

        run(&[100, 101, 1], Limits { always: 2, most: 2 }, work, |_, result| result.unwrap());

        assert_eq!(events.into_inner().unwrap().last(), Some(&101));
    }

    #[test]
    fn every_job_runs_once_within_the_limits() {
        let (running, most, pair) = (AtomicUsize::new(0), AtomicUsize::new(0), Barrier::new(2));
        let work = |job: &u32| {
            most.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
            pair.wait();
            running.fetch_sub(1, SeqCst);
            job * 10
        };
        let mut results = Vec::new();

        let limits = Limits { always: 2, most: 2 };
        run(&[1, 2, 3, 4, 5, 6], limits, work, |_, result| results.push(result.unwrap()));

        results.sort_unstable();
        assert_eq!((results, most.into_inner()), (vec![10, 20, 30, 40, 50, 60], 2));
    }

    #[test]
    fn a_job_that_panics_does_not_stop_the_others() {
        let mut passed = Vec::new();

        let work = |job: &u32| assert_ne!(*job, 1, "on purpose");
        run(&[1, 2], Limits::ONE, work, |_, result| passed.push(result.is_ok()));

        assert_eq!(passed, [false, true]);
    }

    #[test]
    fn there_is_room_only_if_the_processors_were_partly_idle() {
        let before = Ticks::parse("cpu  100 0 50 1000 5 0 0 0 0 0\ncpu0 1 1 1 1");
        let has_room = |stat| Ticks::parse(stat).was_idle_since(before);

        assert!(has_room("cpu  140 0 60 1050 5 0 0 0 0 0"));
        assert!(has_room("cpu  140 50 60 1000 5 0 0 0 0 0"));
        assert!(!has_room("cpu  180 0 60 1010 5 0 0 0 0 0"));
        assert!(!Ticks::parse("").was_idle_since(Ticks::parse("")));
    }
}

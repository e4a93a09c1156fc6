//! Runs test groups concurrently, up to a limit.
//!
//! A better schedule would gain little: the CPU time is spread over unoptimized Rust, the servers
//! and the clients' runtimes.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::thread;

/// A unit of work for the scheduler.
pub trait Job: Sync {
    /// Returns true if the job keeps all CPUs busy. Two such jobs never run at once.
    fn is_cpu_bound(&self) -> bool;
}

/// Starts the jobs in order, at most `limit` at once, and passes each result to `on_done` on this
/// thread.
pub fn run<J: Job, R: Send>(
    jobs: &[J],
    limit: usize,
    work: impl Fn(&J) -> R + Sync,
    mut on_done: impl FnMut(&J, thread::Result<R>),
) {
    let (sender, receiver) = mpsc::channel();
    let mut waiting: Vec<&J> = jobs.iter().collect();
    let mut running = 0;
    let mut has_cpu_bound = false;

    thread::scope(|scope| {
        loop {
            let next = waiting
                .iter()
                .position(|job| !(has_cpu_bound && job.is_cpu_bound()));
            if let Some(index) = next
                && running < limit
            {
                let job = waiting.remove(index);
                running += 1;
                has_cpu_bound |= job.is_cpu_bound();

                let sender = sender.clone();
                let task = AssertUnwindSafe(|| work(job));
                scope.spawn(move || sender.send((job, catch_unwind(task))).ok());
                continue;
            }
            if running == 0 {
                return;
            }

            let (job, result) = receiver.recv().expect("this thread has a sender");
            running -= 1;
            has_cpu_bound &= !job.is_cpu_bound();
            on_done(job, result);
        }
    });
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
        let events = Mutex::new(Vec::new());
        let barrier = Barrier::new(2);
        let work = |job: &u32| {
            events.lock().unwrap().push(*job);
            // The first CPU-bound job finishes only after the light one has started.
            if *job != 101 {
                barrier.wait();
            }
        };

        run(&[100, 101, 1], 2, work, |_, result| result.unwrap());

        assert_eq!(events.into_inner().unwrap().last(), Some(&101));
    }

    #[test]
    fn every_job_runs_once_within_limits() {
        let running = AtomicUsize::new(0);
        let peak = AtomicUsize::new(0);
        let barrier = Barrier::new(2);
        let work = |job: &u32| {
            peak.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
            barrier.wait();
            running.fetch_sub(1, SeqCst);
            job * 10
        };
        let mut results = Vec::new();

        run(&[1, 2, 3, 4, 5, 6], 2, work, |_, result| {
            results.push(result.unwrap())
        });

        results.sort_unstable();
        assert_eq!(
            (results, peak.into_inner()),
            (vec![10, 20, 30, 40, 50, 60], 2)
        );
    }

    #[test]
    fn panicking_job_does_not_stop_others() {
        let mut passed = Vec::new();

        let work = |job: &u32| assert_ne!(*job, 1, "on purpose");
        run(&[1, 2], 1, work, |_, result| passed.push(result.is_ok()));

        assert_eq!(passed, [false, true]);
    }
}

//! The deadline thread. It reports a lost lease in time, even if all other threads are blocked.
//!
//! One thread serves all clients of the process. A queue schedules a timer here for the deadline of
//! its lease. When it is due, the thread *ticks* the queue: it passes the current time to the
//! queue's state machine, which then reports the loss unless the lease was renewed.

use super::Driver;
use super::queue::LockQueue;
use super::timers::{TimerKey, Timers};
use crate::runtime::{self, Alarm, Runtime, Unpoisoned};
use leasehold_core::Instant;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, Weak};

struct WatchedQueue {
    driver: Weak<Driver>,
    queue: Weak<LockQueue>,
}

impl WatchedQueue {
    /// Detects an expired lease. Runs no user code.
    fn tick(&self) {
        if let (Some(driver), Some(queue)) = (self.driver.upgrade(), self.queue.upgrade()) {
            driver.tick(&queue);
        }
    }
}

struct DeadlineThread {
    timers: Timers<WatchedQueue>,
    alarm: Alarm,
}

/// Schedules a tick of `queue` on the deadline thread.
pub(super) fn schedule(at: Instant, driver: &Arc<Driver>, queue: &Arc<LockQueue>) -> TimerKey {
    let watched = WatchedQueue {
        driver: Arc::downgrade(driver),
        queue: Arc::downgrade(queue),
    };

    #[cfg(feature = "_simulation")]
    if let Some(task) = &driver.deadline_task {
        return task
            .timers
            .insert(at, watched, |_| task.changed.notify_one());
    }

    let thread = thread();
    thread.timers.insert(at, watched, |at| thread.alarm.set(at))
}

#[cfg_attr(not(feature = "_simulation"), allow(unused_variables))]
pub(super) fn cancel(timer: TimerKey, driver: &Driver) {
    #[cfg(feature = "_simulation")]
    if let Some(task) = &driver.deadline_task {
        return task.timers.cancel(timer);
    }
    thread().timers.cancel(timer);
}

/// Starts the thread unless it is running. A client calls this before it creates any lock.
pub(super) fn start() -> io::Result<()> {
    static STARTED: Mutex<bool> = Mutex::new(false);

    let mut started = STARTED.locked();
    if !*started {
        let alarm = Alarm::new()?;
        let thread = THREAD.get_or_init(|| DeadlineThread {
            timers: Timers::new(),
            alarm,
        });
        Runtime::thread("leasehold-watch", || run(thread))?;
        *started = true;
    }

    Ok(())
}

static THREAD: OnceLock<DeadlineThread> = OnceLock::new();

fn thread() -> &'static DeadlineThread {
    THREAD
        .get()
        .expect("the client has started the deadline thread")
}

fn run(thread: &DeadlineThread) {
    loop {
        while let Some(watched) = thread.timers.pop_due(runtime::boottime()) {
            watched.tick();
        }

        thread.timers.arm(|next| thread.alarm.set(next));
        thread.alarm.wait();
    }
}

/// Replaces the thread in a simulation, where each client has its own clock.
#[cfg(feature = "_simulation")]
pub(super) struct DeadlineTask {
    timers: Timers<WatchedQueue>,
    changed: tokio::sync::Notify,
}

#[cfg(feature = "_simulation")]
impl DeadlineTask {
    /// `None` outside of a simulation.
    pub(super) fn start(runtime: &Runtime) -> Option<Arc<DeadlineTask>> {
        runtime::hooks::current()?;
        let task = Arc::new(DeadlineTask {
            timers: Timers::new(),
            changed: Default::default(),
        });

        let spawned = Arc::clone(&task);
        let clock = runtime.clone();
        runtime.spawn(async move {
            spawned
                .timers
                .run(&clock, &spawned.changed, |watched| watched.tick())
                .await;
        });

        Some(task)
    }
}

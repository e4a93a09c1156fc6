//! The deadline thread. It reports a lost lease in time, even if all other threads are blocked.

use super::Driver;
use super::queue::LockQueue;
use super::timers::{Planned, Timers};
use crate::world::{self, Alarm, Unpoisoned, World};
use leasehold_core::Instant;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, Weak};

struct Watched {
    driver: Weak<Driver>,
    queue: Weak<LockQueue>,
}

impl Watched {
    /// Detects an expired lease. Runs no user code.
    fn look(&self) {
        if let (Some(driver), Some(queue)) = (self.driver.upgrade(), self.queue.upgrade()) {
            driver.tick(&queue);
        }
    }
}

struct DeadlineThread {
    timers: Timers<Watched>,
    alarm: Alarm,
}

/// Schedules a tick of `queue` on the deadline thread.
pub(super) fn plan(at: Instant, driver: &Arc<Driver>, queue: &Arc<LockQueue>) -> Planned {
    let watched = Watched { driver: Arc::downgrade(driver), queue: Arc::downgrade(queue) };
    #[cfg(feature = "_simulation")]
    if let Some(task) = &driver.deadline_task {
        return task.timers.plan(at, watched, |_| task.changed.notify_one());
    }
    let thread = thread();
    thread.timers.plan(at, watched, |at| thread.alarm.set(at))
}

#[cfg_attr(not(feature = "_simulation"), allow(unused_variables))]
pub(super) fn forget(planned: Planned, driver: &Driver) {
    #[cfg(feature = "_simulation")]
    if let Some(task) = &driver.deadline_task {
        return task.timers.forget(planned);
    }
    thread().timers.forget(planned);
}

/// Starts the thread unless it is running. A client calls this before it creates any lock.
pub(super) fn start() -> io::Result<()> {
    static RUNS: Mutex<bool> = Mutex::new(false);
    let mut runs = RUNS.locked();
    if !*runs {
        let alarm = Alarm::new()?;
        let thread = THREAD.get_or_init(|| DeadlineThread { timers: Timers::new(), alarm });
        World::thread("leasehold-watch", || run(thread))?;
        *runs = true;
    }
    Ok(())
}

static THREAD: OnceLock<DeadlineThread> = OnceLock::new();

fn thread() -> &'static DeadlineThread {
    THREAD.get().expect("the client has started the deadline thread")
}

fn run(thread: &DeadlineThread) {
    loop {
        while let Some(watched) = thread.timers.pop_due(world::boottime()) {
            watched.look();
        }
        thread.timers.arm(|next| thread.alarm.set(next));
        thread.alarm.wait();
    }
}

/// Replaces the thread in a simulation, where each client has its own clock.
#[cfg(feature = "_simulation")]
pub(super) struct DeadlineTask {
    timers: Timers<Watched>,
    changed: tokio::sync::Notify,
}

#[cfg(feature = "_simulation")]
impl DeadlineTask {
    /// `None` outside of a simulation.
    pub(super) fn start(world: &World) -> Option<Arc<DeadlineTask>> {
        world::simulation::current()?;
        let task = Arc::new(DeadlineTask { timers: Timers::new(), changed: Default::default() });
        let (running, clock) = (Arc::clone(&task), world.clone());
        world.spawn(async move {
            running.timers.run(&clock, &running.changed, |watched| watched.look()).await;
        });
        Some(task)
    }
}

//! The holds of this process's own tasks and threads.
//!
//! A wait inside a blocking `using` certainly blocks its hold. Any other hold of the same task is
//! only likely blocked: its guard may have moved to another task, or belong to a sibling future.

use super::caller::{CallerFacts, HoldRef};
use crate::driver::{ActiveHold, Driver};
use crate::runtime::{Runtime, TaskKey, Unpoisoned};
use leasehold_core::Instant;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::cell::RefCell;
use std::collections::hash_map::Entry;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};

thread_local! {
    /// The holds of the blocking `using` calls on this thread's stack, the outermost first.
    static SCOPED_HOLDS: RefCell<Vec<Arc<ActiveHold>>> = const { RefCell::new(Vec::new()) };
}

/// Marks holds as those of a blocking `using` on this thread, until it is dropped.
pub(crate) struct OpenScope {
    outer_count: usize,
    stays_on_thread: PhantomData<*const ()>,
}

impl OpenScope {
    pub(crate) fn new(holds: impl Iterator<Item = Arc<ActiveHold>>) -> OpenScope {
        // The list is gone if a destructor of another thread-local variable takes a lock.
        let outer_count = SCOPED_HOLDS.try_with(|scoped| {
            let mut scoped = scoped.borrow_mut();
            let outer_count = scoped.len();
            scoped.extend(holds);
            outer_count
        });

        OpenScope {
            outer_count: outer_count.unwrap_or(0),
            stays_on_thread: PhantomData,
        }
    }
}

impl Drop for OpenScope {
    fn drop(&mut self) {
        let _ = SCOPED_HOLDS.try_with(|scoped| scoped.borrow_mut().truncate(self.outer_count));
    }
}

/// The holds of one client, by the task that acquired them.
#[derive(Default)]
pub(crate) struct TaskHolds {
    by_task: Mutex<FxHashMap<TaskKey, SmallVec<Arc<ActiveHold>, 2>>>,
}

impl TaskHolds {
    /// Records a hold of the calling task, and returns the key for [`TaskHolds::remove`].
    pub(crate) fn add(&self, hold: &Arc<ActiveHold>) -> Option<TaskKey> {
        let task = Runtime::current_task()?;
        let mut by_task = self.by_task.locked();
        let holds = by_task.entry(task).or_default();
        if holds.len() == CallerFacts::MAX_HOLDS {
            return None;
        }

        holds.push(Arc::clone(hold));
        Some(task)
    }

    pub(crate) fn remove(&self, task: TaskKey, hold: &Arc<ActiveHold>) {
        if let Entry::Occupied(mut holds) = self.by_task.locked().entry(task) {
            holds.get_mut().retain(|other| !Arc::ptr_eq(other, hold));
            if holds.get().is_empty() {
                holds.remove();
            }
        }
    }

    /// Returns the holds that the calling task had when its wait began, the innermost first.
    pub(super) fn of_caller(&self, driver: &Driver, began_at: Instant) -> Vec<HoldRef> {
        let is_blocking = Runtime::is_blocking();
        let scoped = SCOPED_HOLDS.try_with(|scoped| scoped.borrow().clone());
        let scoped = scoped.unwrap_or_default().into_iter().rev();
        // Another client may have another store.
        let scoped = scoped.filter(|hold| hold.claim.client() == driver.client_id());

        let task = Runtime::current_task();
        let acquired = task.and_then(|task| self.by_task.locked().get(&task).cloned());
        let acquired = acquired.into_iter().flatten().rev();
        let acquired = acquired.filter(|hold| hold.granted_at() <= began_at);

        scoped
            .map(|hold| HoldRef::new(hold, is_blocking))
            .chain(acquired.map(|hold| HoldRef::new(hold, false)))
            .collect()
    }
}

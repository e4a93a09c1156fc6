//! Warns when a task waits for a lock that it already holds (feature `tracing`).

use crate::driver::ActiveHold;
use crate::runtime::{Runtime, TaskKey, Unpoisoned};
use futures_util::future::{Either, select};
use leasehold_core::ResourceName;
use rustc_hash::FxHashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The holds of one client, by the task that acquired them.
#[derive(Default)]
pub(crate) struct HeldByTask {
    holds_by_task: Mutex<FxHashMap<(TaskKey, ResourceName), Arc<ActiveHold>>>,
}

impl HeldByTask {
    /// Records a hold of the calling task, and returns the key for [`HeldByTask::remove`].
    pub(crate) fn add(&self, active: &Arc<ActiveHold>) -> TaskKey {
        let task = Runtime::current_task();
        self.holds_by_task
            .locked()
            .insert((task, active.resource().clone()), Arc::clone(active));
        task
    }

    pub(crate) fn remove(&self, task: TaskKey, active: &ActiveHold) {
        self.holds_by_task
            .locked()
            .remove(&(task, active.resource().clone()));
    }

    /// Awaits `acquire`, and warns if the calling task still holds `resource` after `delay`. This
    /// is no error, since the task may have passed its guard to another task, which releases it.
    pub(crate) async fn warn_on_self_wait<F: Future>(
        &self,
        resource: &ResourceName,
        delay: Duration,
        runtime: &Runtime,
        acquire: F,
    ) -> F::Output {
        let acquire = pin!(acquire);
        let key = (Runtime::current_task(), resource.clone());
        if !self.is_held(&key, runtime) {
            return acquire.await;
        }

        // The caller's runtime may have no timers, so the driver thread sleeps.
        let clock = runtime.clone();
        let timer = pin!(runtime.spawn_with_output(async move { clock.sleep(delay).await }));
        match select(acquire, timer).await {
            Either::Left((acquired, _)) => acquired,
            Either::Right((_, acquire)) => {
                if self.is_held(&key, runtime) {
                    tracing::warn!(target: "leasehold", resource = resource.as_str(), "this task waits for a lock that it acquired before and that is still held: if no other task releases it, this wait does not end");
                }
                acquire.await
            }
        }
    }

    fn is_held(&self, key: &(TaskKey, ResourceName), runtime: &Runtime) -> bool {
        let deadline = self
            .holds_by_task
            .locked()
            .get(key)
            .and_then(|active| active.deadline());
        deadline.is_some_and(|deadline| deadline > runtime.now())
    }
}

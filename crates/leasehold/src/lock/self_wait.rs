//! Warns when a task waits for a lock that it already holds (feature `tracing`).

use crate::driver::ActiveHold;
use crate::world::{TaskKey, Unpoisoned, World};
use futures_util::future::{Either, select};
use leasehold_core::ResourceName;
use rustc_hash::FxHashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The holds of one client, by the task that acquired them.
#[derive(Default)]
pub(crate) struct HeldByTask {
    claims: Mutex<FxHashMap<(TaskKey, ResourceName), Arc<ActiveHold>>>,
}

impl HeldByTask {
    /// Records a hold of the calling task, and returns the key for [`HeldByTask::remove`].
    pub(crate) fn add(&self, active: &Arc<ActiveHold>) -> TaskKey {
        let task = World::current_task();
        self.claims.locked().insert((task, active.resource().clone()), Arc::clone(active));
        task
    }

    pub(crate) fn remove(&self, task: TaskKey, active: &ActiveHold) {
        self.claims.locked().remove(&(task, active.resource().clone()));
    }

    /// Awaits `acquire`, and warns if the calling task still holds `resource` after `delay`.
    pub(crate) async fn warn<F: Future>(
        &self,
        resource: &ResourceName,
        beat: Duration,
        world: &World,
        acquire: F,
    ) -> F::Output {
        let acquire = pin!(acquire);
        let key = (World::current_task(), resource.clone());
        if !self.holds(&key, world) {
            return acquire.await;
        }
        let clock = world.clone();
        let beat_is_over = pin!(world.run(async move { clock.sleep(beat).await }));
        match select(acquire, beat_is_over).await {
            Either::Left((acquired, _)) => acquired,
            Either::Right((_, acquire)) => {
                if self.holds(&key, world) {
                    tracing::warn!(target: "leasehold", resource = resource.as_str(), "this task waits for a lock that it acquired before and that is still held: if no other task releases it, this wait does not end");
                }
                acquire.await
            }
        }
    }

    fn holds(&self, key: &(TaskKey, ResourceName), world: &World) -> bool {
        let deadline = self.claims.locked().get(key).and_then(|active| active.deadline());
        deadline.is_some_and(|deadline| deadline > world.now())
    }
}

//! Warns of a task that waits for a lock which it acquired before (feature `tracing`).

use crate::driver::ActiveHold;
use crate::world::{TaskKey, World};
use futures_util::future::{Either, select};
use leasehold_core::ResourceName;
use rustc_hash::FxHashMap;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;

/// The claims by which the tasks of one client hold locks.
#[derive(Default)]
pub(crate) struct HeldByTask {
    claims: Mutex<FxHashMap<(TaskKey, ResourceName), Arc<ActiveHold>>>,
}

impl HeldByTask {
    /// Notes that the calling task holds by this claim. Returns the task, for
    /// [`HeldByTask::remove`].
    pub(crate) fn add(&self, active: &Arc<ActiveHold>) -> TaskKey {
        let task = World::current_task();
        self.claims().insert((task, active.resource().clone()), Arc::clone(active));
        task
    }

    /// Notes that the hold has ended.
    pub(crate) fn remove(&self, task: TaskKey, active: &ActiveHold) {
        self.claims().remove(&(task, active.resource().clone()));
    }

    /// Awaits `acquire`. Logs a warning if that takes longer than `beat` while the calling task
    /// holds `resource`.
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
        let (told, beat_is_over) = oneshot::channel();
        let clock = world.clone();
        world.spawn(async move {
            clock.sleep(beat).await;
            let _ = told.send(());
        });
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
        let deadline = self.claims().get(key).and_then(|active| active.deadline());
        deadline.is_some_and(|deadline| deadline > world.now())
    }

    fn claims(&self) -> MutexGuard<'_, FxHashMap<(TaskKey, ResourceName), Arc<ActiveHold>>> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

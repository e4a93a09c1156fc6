//! The caller's async runtime, on which the library can spawn its own tasks.

use super::Runtime;
use futures_util::FutureExt;
use tokio::runtime::{EnterGuard, Handle};
use tokio::sync::oneshot;

/// A runtime that a task can be spawned on from any thread.
#[derive(Clone, Debug)]
pub(crate) enum CallerRuntime {
    Real(Handle),
    /// A thread of the simulator.
    #[cfg(feature = "_simulation")]
    Simulated(u64),
}

impl CallerRuntime {
    /// The runtime of the calling task, under the conditions of [`Runtime::current_handle`](super::Runtime::current_handle).
    pub(crate) fn current() -> Option<CallerRuntime> {
        #[cfg(feature = "_simulation")]
        if let Some(simulator) = super::hooks::current() {
            return Some(CallerRuntime::Simulated(simulator.current_thread()));
        }
        Runtime::current_handle().map(CallerRuntime::Real)
    }

    /// True if the calling task runs on this runtime.
    pub(crate) fn is_current(&self) -> bool {
        match self {
            CallerRuntime::Real(handle) => Runtime::current_runtime() == Some(handle.id()),
            #[cfg(feature = "_simulation")]
            CallerRuntime::Simulated(thread) => super::hooks::current()
                .is_some_and(|simulator| simulator.current_thread() == *thread),
        }
    }

    /// Makes this the calling thread's current runtime until the guard is dropped, if possible.
    pub(crate) fn enter(&self) -> Option<EnterGuard<'_>> {
        // Tokio would panic on a thread that is exiting.
        if Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed()) {
            return None;
        }

        match self {
            CallerRuntime::Real(handle) => Some(handle.enter()),
            #[cfg(feature = "_simulation")]
            CallerRuntime::Simulated(_) => None,
        }
    }

    /// Spawns `future`, and returns its output: an error if the runtime shuts down first.
    pub(crate) fn spawn_with_output<F>(&self, future: F) -> oneshot::Receiver<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let (sender, output) = oneshot::channel();
        let task: super::BoxedTask = Box::pin(future.map(|output| drop(sender.send(output))));

        match self {
            CallerRuntime::Real(handle) => drop(handle.spawn(task)),
            #[cfg(feature = "_simulation")]
            CallerRuntime::Simulated(thread) => {
                if let Some(simulator) = super::hooks::current() {
                    simulator.spawn(*thread, task);
                }
            }
        }
        output
    }
}

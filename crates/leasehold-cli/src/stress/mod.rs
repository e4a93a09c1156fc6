//! What `bench`, `demo` and `verify` share: child processes, the flash sale, and statistics.

pub mod children;
pub mod overlap;
pub mod progress;
pub mod sale;
pub mod stats;

use crate::os::signals::{self, ReceivedSignal};
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use std::hash::{BuildHasher, Hasher, RandomState};
use tokio::task::JoinSet;

/// Returns 64 random bits as text, for lock names that no other run uses.
pub fn random_hex() -> String {
    format!("{:016x}", random_number())
}

/// Returns 64 random bits. The standard library seeds its hashers from the operating system.
pub fn random_number() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Returns the fault of a run that a signal has aborted.
pub fn interrupted(signal: ReceivedSignal) -> Fault {
    let message = format!("ended by {}", signals::name(signal.signal));
    Fault {
        code: Code::from_received(signal),
        message,
    }
}

/// Waits for all tasks, and returns their results.
///
/// # Errors
/// The first error of any task.
pub async fn join_tasks<T: 'static>(mut tasks: JoinSet<Result<T, Fault>>) -> Result<Vec<T>, Fault> {
    let mut results = Vec::with_capacity(tasks.len());
    while let Some(joined) = tasks.join_next().await {
        let to_fault = |error| Fault::new(exit::LOST, format!("a task failed: {error}"));
        results.push(joined.map_err(to_fault)??);
    }
    Ok(results)
}

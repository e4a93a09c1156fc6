//! The system calls of processes, signals, files and clocks. Only this folder has `unsafe`.
//!
//! `unix` and `windows` export the same items, except for those that only their keeper needs.

pub mod command_line;
pub mod json_lines;
pub mod peer;
pub mod procfs;
#[cfg_attr(unix, path = "unix/mod.rs")]
#[cfg_attr(windows, path = "windows/mod.rs")]
mod system;

pub use system::*;

use futures_util::FutureExt;
use leasehold::internal::Runtime;
use std::io;
use tokio::runtime::Builder;
use tokio::task::JoinHandle;

/// Creates a single-threaded runtime.
///
/// # Errors
/// Fails if too many files are open.
pub fn new_runtime() -> io::Result<tokio::runtime::Runtime> {
    Runtime::check_files()?;
    Builder::new_current_thread().enable_all().build()
}

/// Spawns a task on the current `LocalSet`. The future is boxed, so that Tokio's code for a task is
/// not compiled again for each type of future.
pub fn spawn_local<T: 'static>(future: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    tokio::task::spawn_local(future.boxed_local())
}

/// The process name of `leasehold entrypoint` once its command has exited.
pub const EXITING_ENTRYPOINT_NAME: &str = "leasehold-exit";

/// Is set for an agent that has restarted itself in the background.
pub const DAEMON_VARIABLE: &str = "_LEASEHOLD_DAEMON";

//! The system calls of processes, signals, files and clocks. Only this folder has `unsafe`.
//!
//! `unix` and `windows` offer the same items to the rest of the program. What only one of them has
//! is for the keeper of that system.

pub mod json_lines;
pub mod peer;
#[cfg_attr(unix, path = "unix/mod.rs")]
#[cfg_attr(windows, path = "windows/mod.rs")]
mod system;

pub use system::*;

use leasehold::world::World;
use std::io;
use tokio::runtime::{Builder, Runtime};

/// Returns a runtime for this thread.
///
/// # Errors
/// Errors of the operating system, if too many files are open.
pub fn runtime() -> io::Result<Runtime> {
    World::check_files()?;
    Builder::new_current_thread().enable_all().build()
}

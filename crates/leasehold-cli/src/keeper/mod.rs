//! The keeper: a small process that terminates the command's process tree before the lease expires.
//!
//! It does so even if everything else fails. `kill_rules` and `messages` are portable. `unix` and
//! `windows` each have the process (`main`), its `handle`, and the `tree` that inner runs search.

mod abandoned_holds;
pub mod kill_rules;
pub mod messages;
pub mod standby;
#[cfg_attr(unix, path = "unix/mod.rs")]
#[cfg_attr(windows, path = "windows/mod.rs")]
mod system;

pub use system::{SUBCOMMAND, handle, main, tree};

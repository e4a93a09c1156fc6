//! The keeper: a small process that owns the command's process tree and ends it in time.
//! It ends the tree before the lease ends, even if everything else fails.
//!
//! All systems share its `rules` and `messages`. `unix` and `windows` each have the process itself
//! (`main`), its `handle` for `leasehold run`, and the `tree` in which inner runs look for it.

mod abandoned;
pub mod messages;
pub mod rules;
pub mod standby;
#[cfg_attr(unix, path = "unix/mod.rs")]
#[cfg_attr(windows, path = "windows/mod.rs")]
mod system;

pub use system::{HIDDEN, handle, main, tree};

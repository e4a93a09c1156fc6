//! The lock handles, their guards, and the state that they share.

pub(crate) mod detached_hold;
pub(crate) mod guard;
pub(crate) mod kinds;
pub(crate) mod notice;
mod probe_budget;
pub(crate) mod session;
#[cfg(feature = "tracing")]
mod spans;
pub(crate) mod waits;

//! The lock handles, their guards, and the state that they share.

pub(crate) mod detached_hold;
pub(crate) mod guard;
pub(crate) mod kinds;
pub(crate) mod notice;
mod probe_budget;
#[cfg(feature = "tracing")]
mod self_wait;
pub(crate) mod session;
#[cfg(feature = "tracing")]
mod spans;

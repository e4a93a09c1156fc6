//! The locks of `run`, `acquire` and the agent: from options to leases.

pub mod acquire;
pub mod detached;
pub mod lock;
mod nested;
mod pool;
pub mod run;
mod set;
pub mod steps;

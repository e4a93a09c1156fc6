//! The figures that repeated inspections of a store give, for `top`, the page and the metrics.

mod filter;
mod history;
mod look;

pub use filter::{Filter, matches};
pub use history::{
    ChangeRate, ClaimEnd, ClaimRole, EndedClaim, History, LockHistory, SeenClaim, SnapshotTime,
};
pub use look::{Snapshot, look};

//! The figures that repeated inspections of a store give, for `top`, the page and the metrics.

mod ending;
mod filter;
mod history;
mod look;

pub use ending::{ClaimEnd, EndCause, Ending};
pub use filter::{Filter, matches};
pub use history::{
    ChangeRate, ClaimRole, EndedClaim, History, LockHistory, SeenClaim, SnapshotTime,
};
pub use look::{PROBE, Snapshot, look};

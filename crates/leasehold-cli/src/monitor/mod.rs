//! Tracks the locks of a store across polls, for `top`, the dashboard and the metrics.

mod claims;
mod ending;
mod filter;
#[cfg(test)]
pub mod fixtures;
mod history;
mod lock_history;
mod look;
mod reports;

pub use claims::{ClaimRole, EndedClaim, SeenClaim};
pub use ending::{ClaimEnd, EndCause, Ending};
pub use filter::{Filter, matches};
pub use history::History;
pub use lock_history::LockHistory;
pub use look::{Progress, Snapshot, SnapshotTime, look};

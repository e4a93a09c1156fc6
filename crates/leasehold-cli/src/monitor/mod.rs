//! Tracks the locks of a store across polls, for `top`, the dashboard and the metrics.

mod claims;
mod ending;
mod filter;
#[cfg(test)]
pub mod fixtures;
mod lock_tracker;
mod recovery;
mod reports;
mod snapshot;
mod tracker;

pub use claims::{ClaimRole, EndedClaim, TrackedClaim};
pub use ending::{ClaimEnd, EndCause, Ending};
pub use filter::Filter;
pub use lock_tracker::LockTracker;
pub use recovery::Restore;
pub use snapshot::{PollTime, Progress, Snapshot, poll_store, wait_for_next_poll};
pub use tracker::Tracker;

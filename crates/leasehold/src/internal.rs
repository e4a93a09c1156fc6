//! What the CLI uses beyond the stable API. It may change in any release.

pub use crate::engine::generation::{
    DataLoss, Flushes, Generation, RecoveryPhase, ServerGeneration, Shard, Survivors,
};
pub use crate::engine::{ClientUsage, FirstPause, LockUsage, Usage};
#[cfg(feature = "redis")]
pub use crate::engines::redis::redlock::servers as redlock_servers;
#[cfg(feature = "sqlite")]
pub use crate::engines::sqlite::{default_path, second_default_file};
pub use crate::error::ErrorCause;
#[cfg(feature = "diagnose")]
pub use crate::finding::text;
pub use crate::lock::kinds::PoolMembers;
pub use crate::lock::notice::{Notice, StoreSnapshot};
pub use crate::lock::waits::{Caller, CallerFacts, Cycle, CycleStep, HoldRef, OuterRuns, RunTerms};
pub use crate::net::file::open_text;
pub use crate::runtime::{ClientLookups, Runtime, slow_lookup};

//! The kinds of lock, each of which claims permits and is independent of the engine.

mod election;
mod lock;
mod lock_set;
mod pool;
mod pool_search;
mod rw_lock;
mod scope;

pub use election::{Election, LeaderChanges};
pub use lock::{Lock, Mutex};
pub use lock_set::{GuardSet, LockSet};
pub use pool::LockPool;
pub use rw_lock::RwLock;
pub(crate) use scope::HoldScope;

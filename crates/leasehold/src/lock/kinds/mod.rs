//! The kinds of lock, each of which claims permits and is independent of the engine.

mod election;
mod lock;
mod lock_set;
mod pool;
mod pool_members;
pub(super) mod pool_queue;
mod pool_round;
mod pool_search;
mod pool_set;
mod rw_lock;
mod scope;

pub use election::{Election, LeaderChanges};
pub use lock::{Lock, Mutex};
pub use lock_set::{GuardSet, LockSet};
pub use pool::LockPool;
pub use pool_members::PoolMembers;
pub use pool_set::MemberSet;
pub use rw_lock::RwLock;
pub(crate) use scope::HoldScope;

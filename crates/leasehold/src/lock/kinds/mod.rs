//! The kinds of lock: each is a way to claim permits; no kind knows an engine.

mod election;
mod lock;
mod lock_set;
mod rw_lock;

pub use election::{Election, LeaderChanges};
pub use lock::{Lock, Mutex};
pub use lock_set::{GuardSet, LockSet};
pub use rw_lock::RwLock;

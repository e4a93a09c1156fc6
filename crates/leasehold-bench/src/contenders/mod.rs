//! The lock implementations under test. Each is used as an application would use it.

pub mod bare;
#[cfg(feature = "rivals")]
pub mod etcd_lock;
pub mod fifo;
pub mod ours;
pub mod pool;
#[cfg(feature = "rivals")]
pub mod sql;

use crate::Error;
use std::future::Future;
use std::time::Duration;

/// The TTL of every contender's lock.
pub const TTL: Duration = Duration::from_secs(30);

/// How often a lock without notifications usually retries. This is the default of redis-py.
pub const USUAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One task's handle to one lock.
pub trait Locker: Send + 'static {
    /// Acquires the lock. Returns its fencing token, or 0 if the contender has no tokens.
    fn acquire(&mut self) -> impl Future<Output = Result<u64, Error>> + Send;

    /// Releases the lock and waits for the reply.
    fn release(&mut self) -> impl Future<Output = Result<(), Error>> + Send;

    /// Returns how long the next hold lasts.
    fn hold_time(&self, mean: Duration) -> Duration {
        mean
    }
}

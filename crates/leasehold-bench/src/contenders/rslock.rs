//! The `rslock` crate, with its default retry delay or with immediate retries.

use super::{Locker, TTL};
use crate::Error;
use rslock::{Lock, LockManager};
use std::time::Duration;

pub struct Rslock {
    manager: LockManager,
    key: String,
    lock: Option<Lock>,
}

/// Creates one manager for all tasks of the process, as the crate's documentation does. Between
/// attempts it sleeps for a random number of whole milliseconds below `max_delay`.
pub fn connect(url: &str, keys: &[String], max_delay: Option<Duration>) -> Vec<Rslock> {
    let mut manager = LockManager::new(vec![url]);
    if let Some(delay) = max_delay {
        manager.set_retry(u32::MAX, delay);
    }
    keys.iter()
        .map(|key| Rslock {
            manager: manager.clone(),
            key: key.clone(),
            lock: None,
        })
        .collect()
}

impl Locker for Rslock {
    async fn acquire(&mut self) -> Result<u64, Error> {
        self.lock = Some(
            self.manager
                .acquire_no_guard(self.key.as_str(), TTL)
                .await?,
        );
        Ok(0)
    }

    async fn release(&mut self) -> Result<(), Error> {
        let lock = self.lock.take().ok_or("the lock is not held")?;
        self.manager.unlock(&lock).await;
        Ok(())
    }
}

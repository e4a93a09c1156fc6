//! Leasehold, through its public API.

use super::Locker;
use crate::Error;
use leasehold::{Guard, Mutex};

pub struct Ours {
    lock: Mutex,
    guard: Option<Guard>,
}

impl Ours {
    pub fn new(lock: Mutex) -> Ours {
        Ours { lock, guard: None }
    }
}

impl Locker for Ours {
    async fn acquire(&mut self) -> Result<u64, Error> {
        let guard = self.lock.acquire().await?;
        let token = guard.token().as_u64();
        self.guard = Some(guard);
        Ok(token)
    }

    async fn release(&mut self) -> Result<(), Error> {
        let guard = self.guard.take().ok_or("the lock is not held")?;
        match guard.release().await? {
            leasehold::Released::Released => Ok(()),
            other => Err(format!("unexpected result of a release: {other:?}").into()),
        }
    }
}

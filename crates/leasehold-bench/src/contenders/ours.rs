//! Leasehold, through its public API.

use super::Locker;
use crate::Error;
use leasehold::{ErrorKind, Guard, Mutex};
use std::time::Duration;

pub struct Ours {
    lock: Mutex,
    timeout: Option<Duration>,
    guard: Option<Guard>,
}

impl Ours {
    pub fn new(lock: Mutex) -> Ours {
        Ours {
            lock,
            timeout: None,
            guard: None,
        }
    }

    /// Makes it start a new acquire after each timeout.
    pub fn with_timeout(self, timeout: Duration) -> Ours {
        Ours {
            timeout: Some(timeout),
            ..self
        }
    }

    async fn wait_for_guard(&self) -> Result<Guard, Error> {
        let Some(timeout) = self.timeout else {
            return Ok(self.lock.acquire().await?);
        };

        loop {
            match self.lock.acquire_timeout(timeout).await {
                Ok(Some(guard)) => return Ok(guard),
                Ok(None) => {}
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    eprintln!("warning: an acquire failed: {error}")
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Locker for Ours {
    async fn acquire(&mut self) -> Result<u64, Error> {
        let guard = self.wait_for_guard().await?;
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

//! The negative control: no lock at all, so the safety check must fail in every run.

use super::Locker;
use crate::Error;

/// Grants at once, always with the same token.
pub struct NoLock;

impl Locker for NoLock {
    async fn acquire(&mut self) -> Result<u64, Error> {
        Ok(7)
    }

    async fn release(&mut self) -> Result<(), Error> {
        Ok(())
    }
}

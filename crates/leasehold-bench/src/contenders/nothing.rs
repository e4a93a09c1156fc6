//! The negative control: no lock at all, so the safety check must fail in every run.

use super::Seat;
use crate::Fault;

/// Grants at once, always with the same token.
pub struct Nothing;

impl Seat for Nothing {
    async fn acquire(&mut self) -> Result<u64, Fault> {
        Ok(7)
    }

    async fn release(&mut self) -> Result<(), Fault> {
        Ok(())
    }
}

//! The read-write lock: a reader takes one of its permits, a writer all.

use super::Lock;
use crate::error::Error;
use crate::lock::session::ClientSession;
use leasehold_core::PermitRequest;
use std::sync::Arc;

/// A lock with one writer or many readers. [`RwLock::read`] and [`RwLock::write`] each return a
/// [`Lock`], with all of its options.
///
/// # Guarantees
/// Claims are normally served in [arrival order][order], so that neither side starves: new readers
/// queue behind a waiting writer. A mutex of the same name acts as a writer.
///
/// [order]: https://github.com/OWNER/leasehold/blob/main/docs/reference/guarantees.md#arrival-order
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), leasehold::Error> {
/// let client = leasehold::Client::connect("memory:").await?; // or redis://localhost
/// let prices = client.rw_lock("prices")?;
///
/// let one = prices.read().acquire().await?;
/// let other = prices.read().acquire().await?;
/// assert!(prices.write().try_acquire().await?.is_none());
/// drop((one, other));
///
/// let guard = prices.write().acquire().await?;
/// guard.downgrade().await?; // continues as a reader, with no other writer in between
/// assert!(prices.read().try_acquire().await?.is_some());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct RwLock {
    reader: Lock,
}

impl RwLock {
    pub(crate) fn new(session: &Arc<ClientSession>, name: &str) -> Result<RwLock, Error> {
        let one_permit =
            PermitRequest::new(1, PermitRequest::READERS).expect("a read-write lock has a permit");
        Ok(RwLock {
            reader: Lock::new(session, name, one_permit)?,
        })
    }

    /// Returns the lock for shared read access.
    pub fn read(&self) -> Lock {
        self.reader.clone()
    }

    /// Returns the lock for exclusive write access.
    pub fn write(&self) -> Lock {
        self.read().permits(PermitRequest::READERS)
    }
}

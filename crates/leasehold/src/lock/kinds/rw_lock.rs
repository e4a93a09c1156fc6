//! The read-write lock: a reader takes one of its permits, a writer all.

use super::Lock;
use crate::error::Error;
use crate::lock::session::ClientSession;
use leasehold_core::Want;
use std::sync::Arc;

/// A lock with one writer or many readers. [`RwLock::read`] and [`RwLock::write`] return it as a
/// [`Lock`], with all options of one.
///
/// # Guarantees
/// Claims are served in the order in which they came, so that neither side starves: readers that
/// come after a waiting writer wait behind it. A mutex of the same name is a writer.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), leasehold::Error> {
/// let client = leasehold::Client::connect("memory:").await?; // or redis://localhost
/// let prices = client.rw_lock("prices")?;
///
/// let (one, other) = (prices.read().acquire().await?, prices.read().acquire().await?);
/// assert!(prices.write().try_acquire().await?.is_none());
/// drop((one, other));
///
/// let guard = prices.write().acquire().await?;
/// guard.downgrade().await?; // goes on as a reader, and no other writer came in between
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
        let one = Want::new(1, Want::READERS).expect("a read-write lock has a permit");
        Ok(RwLock { reader: Lock::new(session, name, one)? })
    }

    /// The lock for a reader, which shares it with other readers.
    pub fn read(&self) -> Lock {
        self.reader.clone()
    }

    /// The lock for a writer, which holds it alone.
    pub fn write(&self) -> Lock {
        self.read().permits(Want::READERS)
    }
}

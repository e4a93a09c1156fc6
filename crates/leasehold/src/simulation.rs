//! What the crate `leasehold-sim` needs of the library. Not a part of the public API.

use crate::engine::{Context, Engine};
use crate::error::Error;
use std::sync::Arc;

pub use crate::engines::simulated::{Row, RowOutcome, Statement};
pub use crate::world::simulation::{Boxed, NetworkRequest, NetworkResponse, Simulator, install};

/// Opens the engine that `url` names, so that a negative control can wrap it.
///
/// # Errors
/// Those of [`Client::connect`](crate::Client::connect).
///
/// # Cancel safety
/// If the future is dropped, nothing stays behind.
pub async fn open(url: &str, context: Context) -> Result<Arc<dyn Engine>, Error> {
    crate::engines::open(url, context).await
}

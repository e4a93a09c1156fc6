//! Internals for the `leasehold-sim` crate, which are not part of the public API.

use crate::engine::{Context, Engine};
use crate::error::Error;
use std::sync::Arc;

pub use crate::engines::model_database::{Row, RowOutcome, Statement};
pub use crate::runtime::hooks::{Boxed, NetworkRequest, NetworkResponse, Simulator, install};

/// Opens the engine for `url`, so that a negative control can wrap it.
///
/// # Errors
/// Same as [`Client::connect`](crate::Client::connect).
///
/// # Cancel safety
/// Dropping the future leaves nothing behind.
pub async fn open(url: &str, context: Context) -> Result<Arc<dyn Engine>, Error> {
    crate::engines::open(url, context).await
}

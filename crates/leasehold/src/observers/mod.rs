//! Built-in observers, which report lock events to the `metrics` and `tracing` crates.
//!
//! ```
//! # #[cfg(all(feature = "metrics", feature = "tracing"))]
//! # async fn example() -> Result<(), leasehold::Error> {
//! use leasehold::Client;
//! use leasehold::observers::{Metrics, Tracing};
//! use std::sync::Arc;
//!
//! // Install the recorder and the subscriber first.
//! let builder = Client::builder().observer(Arc::new(Metrics::new())).observer(Arc::new(Tracing));
//! let client = builder.connect("memory:").await?;
//! # let _ = client;
//! # Ok(())
//! # }
//! ```

#[cfg(feature = "metrics")]
mod metrics;
pub(crate) mod observer;
#[cfg(any(feature = "metrics", feature = "tracing"))]
pub(crate) mod outcome_labels;
#[cfg(feature = "tracing")]
mod tracing;

#[cfg(feature = "metrics")]
pub use self::metrics::Metrics;
#[cfg(feature = "tracing")]
pub use self::tracing::Tracing;

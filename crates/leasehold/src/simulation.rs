//! Internals for the `leasehold-sim` crate, which are not part of the public API.

pub use crate::engines::model_database::{Row, RowOutcome, Statement};
pub use crate::runtime::hooks::{Boxed, NetworkRequest, NetworkResponse, Simulator, install};

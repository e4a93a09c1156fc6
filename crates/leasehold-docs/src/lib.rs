//! Runs the Rust code of the README and the documents as tests.
//!
//! It is not a part of `leasehold`, since a package cannot include files from outside of its folder.
//! So in this one, only the tests read them.

/// `README.md`
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
pub mod readme {}

/// `docs/getting-started/quick-start.md`
#[cfg(doctest)]
#[doc = include_str!("../../../docs/getting-started/quick-start.md")]
pub mod quick_start {}

/// `docs/clients/rust.md`
#[cfg(doctest)]
#[doc = include_str!("../../../docs/clients/rust.md")]
pub mod rust {}

/// `docs/getting-started/choosing.md`
#[cfg(doctest)]
#[doc = include_str!("../../../docs/getting-started/choosing.md")]
pub mod choosing {}

/// `docs/guides/transactions.md`
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/transactions.md")]
pub mod transactions {}

/// `docs/guides/fencing.md`
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/fencing.md")]
pub mod fencing {}

/// `docs/operations/operating.md`
#[cfg(doctest)]
#[doc = include_str!("../../../docs/operations/operating.md")]
pub mod operating {}

/// `docs/stores/fallback.md`
#[cfg(doctest)]
#[doc = include_str!("../../../docs/stores/fallback.md")]
pub mod fallback {}

//! Runs the Rust examples in the README and the manual as doctests.
//!
//! This is a separate crate because `leasehold`, as a published package, cannot include files from
//! outside its directory. The files are only read when the doctests are built.

#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
pub mod readme {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/getting-started/quick-start.md")]
pub mod quick_start {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/clients/rust.md")]
pub mod rust {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/getting-started/choosing.md")]
pub mod choosing {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/transactions.md")]
pub mod transactions {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/fencing.md")]
pub mod fencing {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/operations/operating.md")]
pub mod operating {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/stores/fallback.md")]
pub mod fallback {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/operations/upgrading.md")]
pub mod upgrading {}

#[cfg(doctest)]
#[doc = include_str!("../checks.md")]
pub mod checks {}

//! Runs the Rust examples in the README and the manual as doctests.
//!
//! This is a separate crate because `leasehold`, as a published package, cannot include files from
//! outside its directory. `build.rs` collects the examples.

#[cfg(doctest)]
include!(concat!(env!("OUT_DIR"), "/examples.rs"));

//! Lets `cargo run` and `cargo test` share one build.
//!
//! The tests enable more features of Tokio and of the library than the CLI does, so `cargo test`
//! would compile both again, with everything that depends on them. Cargo unifies the features of
//! the workspace's default members, and this empty one enables them from the start. Shipped binaries
//! are built with `--package` or `cargo install`, which ignore it.

use leasehold as _;
use tokio as _;

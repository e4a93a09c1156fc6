//! The integration tests of `leasehold-sim`. Each module is a group of `cargo xtask test`.

mod crowds;
mod redis_model;
mod simulation;
mod support;

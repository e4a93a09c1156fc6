//! The integration tests of `leasehold-wire`, as one binary. Each module is a group of `cargo xtask test`.

mod edits;
mod queue;
mod quorum;
mod record;
mod registry;
mod script_replies;
mod scripts;
mod support;

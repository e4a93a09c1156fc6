//! The integration tests of `leasehold-core`, as one binary. Each module is a group of `cargo xtask test`.

mod all_kinds;
mod record_text;
mod table_invariants;

//! The integration tests of `leasehold-cli`, as one binary. Each module is a group of `cargo xtask test`.

mod bench;
#[cfg(all(feature = "kubernetes", feature = "objects"))]
mod clouds;
mod commands;
mod databases;
mod doctor;
mod fallback;
mod faults;
mod first_hour;
mod host;
mod max_runtime;
mod metrics_file;
mod migrations;
mod min_hold;
mod mixed_fleet;
mod nested;
mod page;
mod portable;
mod read_only;
mod redlock;
mod released_bebb3f0;
mod released_f572e2c;
mod rivals;
mod run;
mod serve;
mod server;
mod service_manager;
mod sharing;
mod signals;
mod stores;
mod support;
mod terminal;
mod top;

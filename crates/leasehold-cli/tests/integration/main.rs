//! The integration tests of `leasehold-cli`, as one binary. Each module is a group of `cargo xtask test`.
#![cfg(unix)]
#![cfg_attr(
    not(feature = "_servers"),
    allow(unused, reason = "only some tests are built")
)]

mod agent_detach;
#[cfg(target_os = "linux")]
mod agent_orphans;
#[cfg(feature = "_servers")]
mod agent_outage;
#[cfg(feature = "_servers")]
mod agent_tickets;
mod bench;
#[cfg(feature = "objects")]
mod cloud_credentials;
#[cfg(all(feature = "kubernetes", feature = "objects"))]
#[cfg(feature = "_servers")]
mod clouds;
mod commands;
#[cfg(feature = "_servers")]
mod commands_on_redis;
mod common_mistakes;
mod compatibility;
#[cfg(feature = "_servers")]
mod cooldown_outage;
#[cfg(feature = "_servers")]
mod databases;
mod deadlocks;
mod default_file;
mod demo;
mod doctor;
#[cfg(target_os = "linux")]
mod entrypoint;
#[cfg(feature = "_servers")]
mod fallback;
mod faults;
mod host_limits;
#[cfg(feature = "_servers")]
mod lagging_replica;
#[cfg(feature = "_servers")]
mod libpq_tls;
mod lock_kinds;
#[cfg(feature = "_servers")]
mod many_locks;
mod max_runtime;
mod metrics_file;
#[cfg(feature = "_servers")]
mod migrations;
mod min_hold;
mod mixed_fleet;
mod nested;
#[cfg(feature = "_servers")]
mod page;
mod pools;
mod portable;
#[cfg(feature = "_servers")]
mod read_only;
#[cfg(feature = "_servers")]
mod recovery;
#[cfg(feature = "_servers")]
mod redlock;
#[cfg(feature = "_servers")]
mod rivals;
mod run;
mod running_steps;
mod serve;
mod service_manager;
#[cfg(feature = "_servers")]
mod shared_store;
mod shell_setups;
mod shell_warnings;
mod signals;
#[cfg(feature = "objects")]
mod slow_list;
#[cfg(all(target_os = "linux", target_env = "gnu", feature = "_servers"))]
mod slow_lookups;
mod stalled_log;
mod stored_data;
#[cfg(feature = "_servers")]
mod stores;
mod support;
mod terminal;
#[cfg(all(target_os = "linux", feature = "_servers"))]
mod time_namespaces;
mod top;
#[cfg(feature = "_servers")]
mod url_file;
mod verify;
#[cfg(feature = "_servers")]
mod verify_restarts;
mod waiting_tasks;

//! The integration tests of `leasehold`, as one binary. Each module is a group of `cargo xtask test`.
#![cfg(unix)]
#![cfg_attr(
    not(feature = "_servers"),
    allow(unused, reason = "only some tests are built")
)]

#[cfg(feature = "_servers")]
mod ageing;
mod broken_engines;
mod client_api;
#[cfg(feature = "_servers")]
mod cluster;
mod compatibility;
#[cfg(feature = "_servers")]
mod compatible_servers;
mod conformance;
mod connect;
#[cfg(feature = "_servers")]
mod credentials;
#[cfg(feature = "_servers")]
mod cross_process;
#[cfg(feature = "_servers")]
mod database_errors;
#[cfg(feature = "_servers")]
mod database_failovers;
#[cfg(feature = "_servers")]
mod database_limits;
#[cfg(feature = "_servers")]
mod database_settings;
mod deadlocks;
#[cfg(feature = "_servers")]
mod deleted_records;
#[cfg(feature = "_servers")]
mod durable;
#[cfg(feature = "_servers")]
mod etcd;
#[cfg(feature = "_servers")]
mod etcd_restarts;
#[cfg(feature = "_servers")]
mod examples;
mod fallback;
#[cfg(feature = "_servers")]
mod faults;
mod fence;
#[cfg(feature = "_servers")]
mod floods;
#[cfg(feature = "_servers")]
mod free_rows;
#[cfg(feature = "_servers")]
mod galera;
#[cfg(feature = "_servers")]
mod group_commit;
#[cfg(feature = "_servers")]
mod idle_clients;
mod killed_clients;
mod kinds;
#[cfg(feature = "_servers")]
mod kubernetes;
#[cfg(feature = "_servers")]
mod kubernetes_config;
mod local_queue;
#[cfg(feature = "_servers")]
mod lock_sets;
#[cfg(feature = "_servers")]
mod many_locks;
#[cfg(feature = "_servers")]
mod mysql;
#[cfg(feature = "_servers")]
mod mysql_snapshots;
#[cfg(feature = "_servers")]
mod mysql_takes;
#[cfg(feature = "_servers")]
mod mysql_triggers;
#[cfg(feature = "_servers")]
mod mysql_versions;
#[cfg(feature = "_servers")]
mod network;
mod objects;
#[cfg(feature = "_servers")]
mod performance;
mod permits;
mod pools;
#[cfg(feature = "_servers")]
mod postgres;
#[cfg(feature = "_servers")]
mod postgres_standby;
#[cfg(feature = "_servers")]
mod preferred_tls;
#[cfg(feature = "_servers")]
mod read_floods;
#[cfg(feature = "_servers")]
mod records;
#[cfg(feature = "_servers")]
mod redis;
#[cfg(feature = "_servers")]
mod redlock;
#[cfg(feature = "_servers")]
mod redlock_quarantine;
#[cfg(feature = "_servers")]
mod redlock_speed;
#[cfg(feature = "_servers")]
mod restores;
mod resume;
mod scopes;
#[cfg(feature = "_servers")]
mod sentinel;
#[cfg(feature = "_servers")]
mod slow_names;
mod sqlite;
mod support;
#[cfg(feature = "_servers")]
mod tls;
#[cfg(feature = "_servers")]
mod tls_renewal;
#[cfg(feature = "_servers")]
mod transactions;
#[cfg(feature = "_servers")]
mod urls;
mod window;
#[cfg(feature = "_servers")]
mod zookeeper;

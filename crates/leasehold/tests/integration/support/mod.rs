//! Test fixtures, one per engine, and helpers that several test modules share.
#![cfg_attr(
    not(feature = "_simulation"),
    allow(dead_code, reason = "not all engines are built")
)]

pub mod broken;
pub mod capabilities;
#[cfg(feature = "redis")]
pub mod cluster;
#[cfg(feature = "_servers")]
pub mod databases;
#[cfg(feature = "etcd")]
pub mod etcd;
pub mod fallback;
#[cfg(feature = "kubernetes")]
pub mod kubernetes;
pub mod memory;
#[cfg(feature = "mysql")]
pub mod mysql;
#[cfg(feature = "objects")]
pub mod objects;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "redis")]
pub mod redis;
#[cfg(feature = "redis")]
pub mod redis_client;
#[cfg(feature = "redis")]
pub mod redlock;
pub mod scenarios;
#[cfg(feature = "sqlite")]
pub mod sqlite;
pub mod stopwatch;
#[cfg(feature = "_servers")]
pub mod tickets;
#[cfg(feature = "zookeeper")]
pub mod zookeeper;

//! The stores that the tests run against, one fixture per engine.
#![allow(dead_code, reason = "each test target uses a part of it")]

pub mod broken;
pub mod clock;
#[cfg(feature = "redis")]
pub mod cluster;
#[cfg(feature = "redis")]
pub mod crowd;
#[cfg(feature = "etcd")]
pub mod etcd;
#[cfg(any(feature = "etcd", feature = "kubernetes"))]
pub mod etcd_server;
#[cfg(feature = "objects")]
pub mod fake_bucket;
pub mod fallback;
#[cfg(feature = "kubernetes")]
pub mod kube_server;
#[cfg(feature = "kubernetes")]
pub mod kubernetes;
pub mod memory;
#[cfg(feature = "objects")]
pub mod minio;
#[cfg(feature = "mysql")]
pub mod mysql;
#[cfg(feature = "mysql")]
pub mod mysql_server;
#[cfg(feature = "objects")]
pub mod objects;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "postgres")]
pub mod postgres_server;
#[cfg(any(
    feature = "etcd",
    feature = "kubernetes",
    feature = "mysql",
    feature = "objects",
    feature = "postgres",
    feature = "zookeeper"
))]
pub mod process;
pub mod proxy;
#[cfg(feature = "redis")]
pub mod redis;
#[cfg(feature = "redis")]
pub mod redis_client;
#[cfg(feature = "redis")]
pub mod redlock;
#[cfg(feature = "redis")]
pub mod rounds;
pub mod scenes;
#[cfg(feature = "redis")]
pub mod sentinel;
#[cfg(feature = "sqlite")]
pub mod sqlite;
pub mod web;
#[cfg(feature = "zookeeper")]
pub mod zookeeper;
#[cfg(feature = "zookeeper")]
pub mod zookeeper_server;

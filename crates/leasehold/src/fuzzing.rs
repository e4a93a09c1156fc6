//! The parsers that the programs in `fuzz/` cannot reach otherwise. No other build has this module.

use crate::engine::{ClientInfo, Context, EventSender};
use crate::engines::{redis, zookeeper};
use crate::urls::destination;
use crate::world::World;
use std::sync::OnceLock;

/// Reads the URL of any store.
pub fn url(url: &str) {
    static CONTEXT: OnceLock<Context> = OnceLock::new();
    let context = CONTEXT.get_or_init(|| Context {
        world: World::with_thread("fuzzing").expect("the system has room for a thread"),
        client: 1,
        about: ClientInfo::this_process(None),
        events: EventSender::new(|_| {}),
    });
    let _ = destination(url, context);
}

/// Reads what a ZooKeeper server sends.
pub fn zookeeper(bytes: &[u8]) {
    zookeeper::read_any(bytes);
}

/// Reads the certificate of a server.
pub fn certificate(bytes: &[u8]) {
    crate::net::tls::read_any(bytes);
}

/// Reads what a node of a Redis Cluster says about its slots.
pub fn cluster(bytes: &[u8]) {
    redis::read_any(bytes);
}

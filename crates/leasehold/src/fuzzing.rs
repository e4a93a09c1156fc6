//! Exposes private parsers to the targets in `fuzz/`, in fuzzing builds only.

use crate::destination::destination;
use crate::engine::{ClientInfo, Context, EventSender};
use crate::engines::{redis, zookeeper};
use crate::runtime::Runtime;
use crate::url::Url;
use std::sync::OnceLock;

/// Parses the URL of any store.
pub fn url(url: &str) {
    static CONTEXT: OnceLock<Context> = OnceLock::new();
    let context = CONTEXT.get_or_init(|| {
        Context::new(
            Runtime::with_thread("fuzzing").expect("a thread can be spawned"),
            1,
            ClientInfo::this_process(None),
            EventSender::new(|_| {}),
        )
    });
    let Ok(url) = Url::parse(url) else { return };
    let _ = (destination(&url, context), url.warnings(), url.title());
    let _ = (url.redacted(), url.identity(), url.exact_identity());
}

/// Parses a message from a ZooKeeper server.
pub fn zookeeper(bytes: &[u8]) {
    zookeeper::read_any(bytes);
}

/// Parses a server certificate.
pub fn certificate(bytes: &[u8]) {
    crate::net::tls::read_any(bytes);
}

/// Parses the slot map of a Redis Cluster node.
pub fn cluster(bytes: &[u8]) {
    redis::read_any(bytes);
}

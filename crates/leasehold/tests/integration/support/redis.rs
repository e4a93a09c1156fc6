//! The Redis fixture for the conformance suites, and helpers that inspect a server.

use leasehold::ResourceName;
use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines;
use leasehold::runtime::Runtime;
pub use leasehold_testkit::redis::RedisServer;
use leasehold_wire::{Call, Space};
use std::collections::HashMap;
use std::sync::Arc;

/// Opens an isolated store on a fresh server.
pub fn open() -> impl Store {
    Fixture {
        server: RedisServer::start(),
        runtime: Runtime::with_thread("redis").unwrap(),
    }
}

struct Fixture {
    server: RedisServer,
    runtime: Runtime,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async move {
            let engine = engines::open(&self.server.url(), context).await;
            engine.unwrap_or_else(|error| panic!("the server must be reachable: {error}"))
        })
    }

    fn residue<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, Vec<String>> {
        let keys = Space::new(Space::DEFAULT_PREFIX).unwrap().keys(resource);
        let existing = [keys.lock, keys.queue, keys.places]
            .into_iter()
            .filter(|key| self.server.query::<u32>(&["EXISTS", key]) > 0);
        let existing = existing.collect();
        Box::pin(async { existing })
    }
}

/// Calls a script directly, without an engine.
pub fn call_script(server: &RedisServer, call: &Call) -> redis::Value {
    let mut eval = redis::cmd("EVAL");
    eval.arg(call.script.source)
        .arg(call.keys().len())
        .arg(call.keys())
        .arg(call.args());
    eval.query(&mut server.connection())
        .unwrap_or_else(|error| panic!("{call:?}: {error}"))
}

/// Returns how often each command was called, by clients and by scripts.
pub fn call_counts(server: &RedisServer) -> HashMap<String, u64> {
    let text: String = server.query(&["INFO", "commandstats"]);
    let lines = text
        .lines()
        .filter_map(|line| line.strip_prefix("cmdstat_")?.split_once(":calls="));
    lines
        .map(|(name, rest)| {
            (
                name.to_owned(),
                rest.split(',').next().unwrap().parse().unwrap(),
            )
        })
        .collect()
}

pub fn count(counts: &HashMap<String, u64>, command: &str) -> u64 {
    counts.get(command).copied().unwrap_or(0)
}

/// Returns all keys except the permanent ones and the client registry.
pub fn residue(server: &RedisServer) -> Vec<String> {
    let space = Space::new(Space::DEFAULT_PREFIX).unwrap();
    let clients = space.clients();
    let keys: Vec<String> = server.query(&["KEYS", "*"]);
    let permanent = [space.counter().to_owned(), space.recovery(0).state];
    let is_metadata =
        |key: &String| permanent.contains(key) || key.starts_with(clients.trim_end_matches('s'));
    keys.into_iter().filter(|key| !is_metadata(key)).collect()
}

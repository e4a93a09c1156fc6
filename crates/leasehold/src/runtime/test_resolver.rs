//! Replaces the system's resolver for single names, so that tests can make their lookups slow.
//!
//! Only builds with the feature `_servers` have it. It affects the whole process, so each test uses
//! names of its own.

use super::Unpoisoned;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

type Resolver = Arc<dyn Fn() -> io::Result<Ipv4Addr> + Send + Sync>;

static RESOLVERS: Mutex<BTreeMap<String, Resolver>> = Mutex::new(BTreeMap::new());

/// Makes each later lookup of `host` call `resolver`, which may block.
pub fn replace(host: &str, resolver: impl Fn() -> io::Result<Ipv4Addr> + Send + Sync + 'static) {
    RESOLVERS
        .locked()
        .insert(host.to_owned(), Arc::new(resolver));
}

/// Returns `None` if the system's resolver is in charge of `host`.
pub(super) fn resolve(host: &str) -> Option<io::Result<Vec<SocketAddr>>> {
    let resolver = RESOLVERS.locked().get(host).cloned()?;
    Some(resolver().map(|address| vec![(address, 0).into()]))
}

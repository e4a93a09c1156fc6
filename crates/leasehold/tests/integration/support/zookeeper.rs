//! The ZooKeeper fixture for the conformance suites.

use leasehold::ResourceName;
use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines;
use leasehold::runtime::Runtime;
pub use leasehold_testkit::zookeeper::ZookeeperServer;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

/// Opens an isolated store: a fresh path on a server that all tests of this process share.
pub fn open() -> impl Store {
    static SERVER: OnceLock<ZookeeperServer> = OnceLock::new();
    static NEXT_PATH: AtomicU32 = AtomicU32::new(0);
    let path = format!("/p{}", NEXT_PATH.fetch_add(1, Ordering::Relaxed));
    Fixture {
        server: SERVER.get_or_init(ZookeeperServer::start),
        path,
        runtime: Runtime::with_thread("zookeeper").unwrap(),
    }
}

struct Fixture {
    server: &'static ZookeeperServer,
    path: String,
    runtime: Runtime,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async move {
            let url = format!(
                "{}{}",
                self.server.url().replace("//", "//app:right@"),
                self.path
            );
            engines::open(&url, context)
                .await
                .unwrap_or_else(|error| panic!("the server must be reachable: {error:?}"))
        })
    }

    fn residue<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, Vec<String>> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_:".contains(&byte);
        let escape = |byte: u8| {
            if is_plain(byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        };
        let name: String = resource.as_str().bytes().map(escape).collect();
        let data = self.server.data(&format!("{}/leasehold/{name}", self.path));
        Box::pin(async {
            if data.is_empty() {
                Vec::new()
            } else {
                vec![data]
            }
        })
    }
}

//! The etcd fixture for the conformance suites.

use leasehold::ResourceName;
use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines;
use leasehold::runtime::Runtime;
pub use leasehold_testkit::etcd::EtcdServer;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

/// Opens an isolated store: a fresh prefix on a server that all tests of this process share.
pub fn open() -> impl Store {
    static SERVER: OnceLock<EtcdServer> = OnceLock::new();
    static NEXT_PREFIX: AtomicU32 = AtomicU32::new(0);
    let prefix = format!("p{}/", NEXT_PREFIX.fetch_add(1, Ordering::Relaxed));
    let server = SERVER.get_or_init(|| {
        let server = EtcdServer::start_with(&["--bcrypt-cost", "4"]);
        server.enable_auth("p");
        server
    });
    Fixture {
        server,
        prefix,
        runtime: Runtime::with_thread("etcd").unwrap(),
    }
}

struct Fixture {
    server: &'static EtcdServer,
    prefix: String,
    runtime: Runtime,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async move {
            let url = format!(
                "{}?prefix={}",
                self.server.url().replace("//", "//app:right@"),
                self.prefix
            );
            engines::open(&url, context)
                .await
                .unwrap_or_else(|error| panic!("the server must be reachable: {error:?}"))
        })
    }

    fn residue<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, Vec<String>> {
        let keys = self.server.ctl(&[
            "--user",
            "root:secret",
            "get",
            "--prefix",
            "--keys-only",
            &format!("{}r/{resource}\n", self.prefix),
        ]);
        Box::pin(async { keys })
    }
}

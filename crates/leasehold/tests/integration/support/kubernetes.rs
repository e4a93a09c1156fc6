//! The Kubernetes fixture for the conformance suites.

use leasehold::ResourceName;
use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines;
use leasehold::runtime::Runtime;
pub use leasehold_testkit::kubernetes::KubeServer;
use std::sync::{Arc, OnceLock};

/// Opens the namespace that all tests of this process share. Each suite uses its own lock names.
pub fn open() -> impl Store {
    static SERVER: OnceLock<KubeServer> = OnceLock::new();
    let server = SERVER.get_or_init(KubeServer::start);
    Fixture {
        server,
        runtime: Runtime::with_thread("kubernetes").unwrap(),
    }
}

struct Fixture {
    server: &'static KubeServer,
    runtime: Runtime,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async move {
            engines::open(&self.server.url(), context)
                .await
                .unwrap_or_else(|error| panic!("the server must be reachable: {error:?}"))
        })
    }

    fn residue<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, Vec<String>> {
        let text = format!("\"leasehold/name\": {:?}", resource.as_str());
        let leases = self.server.leases("default", "GET", "", "");
        let hits = leases
            .lines()
            .filter(|line| line.contains(&text))
            .map(str::to_owned)
            .collect();
        Box::pin(async { hits })
    }
}

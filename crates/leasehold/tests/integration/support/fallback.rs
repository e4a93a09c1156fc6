//! The fallback fixture: two in-memory stores, one of which is the other's fallback.

use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines::memory::MemoryStore;
use leasehold::engines::open_with_fallback;
use leasehold::runtime::Runtime;
use leasehold::{Instant, ResourceName};
use std::sync::Arc;

pub fn open() -> impl Store {
    Fixture {
        name: format!("fallback {:x}", Runtime::unique_id()),
        runtime: Runtime::with_thread("fallback").unwrap(),
    }
}

struct Fixture {
    name: String,
    runtime: Runtime,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async move {
            // The suites use leases of up to several hours.
            let backup = format!("memory:{} database?access_lease_ms=86400000", self.name);
            let primary = format!("memory:{}", self.name);
            let engine = open_with_fallback(&primary, backup.into(), context).await;
            engine.unwrap_or_else(|error| panic!("both stores must open: {error}"))
        })
    }

    fn residue<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, Vec<String>> {
        Box::pin(async move {
            let runtime = self.runtime.clone();
            let client_info = leasehold::ClientInfo::this_process(None);
            let events = leasehold::engine::EventSender::new(|_| {});
            let store = MemoryStore::named(&self.name).engine(Context::new(
                runtime,
                1,
                client_info,
                events,
            ));
            let lock = store.inspect(resource.clone(), Instant::FAR).await.unwrap();
            lock.holders
                .iter()
                .chain(&lock.waiters)
                .map(|claim| format!("{claim:?}"))
                .collect()
        })
    }
}

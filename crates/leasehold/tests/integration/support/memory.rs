//! The in-memory fixture for the conformance suites.

use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines::memory::MemoryStore;
use leasehold::runtime::Runtime;
use std::sync::Arc;

pub fn open() -> impl Store {
    Fixture {
        store: MemoryStore::new(),
        runtime: Runtime::with_thread("memory").unwrap(),
    }
}

struct Fixture {
    store: MemoryStore,
    runtime: Runtime,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        let engine = self.store.engine(context);
        Box::pin(async { engine })
    }
}

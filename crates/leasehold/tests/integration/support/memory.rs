//! The in-memory fixture for the conformance suites.

use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines::memory::MemoryStore;
use leasehold::world::World;
use std::sync::Arc;

pub fn open() -> impl Store {
    Fixture { store: MemoryStore::new(), world: World::with_thread("memory").unwrap() }
}

struct Fixture {
    store: MemoryStore,
    world: World,
}

impl Store for Fixture {
    fn world(&self) -> &World {
        &self.world
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        let engine = self.store.engine(context);
        Box::pin(async { engine })
    }
}

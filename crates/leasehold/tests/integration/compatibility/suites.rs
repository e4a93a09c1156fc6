//! The conformance suites, as the author of an engine runs them.

use crate::compatibility::TIMEOUT;
use crate::compatibility::engine::{OwnEngine, WatchingEngine};
use leasehold::conformance::{Pending, Requester, SUITES, Store, Suite, permits, readers};
use leasehold::engine::{Context, Engine};
use leasehold::engines::memory::MemoryStore;
use leasehold::world::World;
use leasehold::{ClientInfo, ResourceName};
use std::sync::Arc;
use std::time::Duration;

/// Opens an engine on an in-memory store.
type OpenEngine = fn(&MemoryStore, Context) -> Arc<dyn Engine>;

struct Fixture(MemoryStore, World, OpenEngine);

impl Store for Fixture {
    fn world(&self) -> &World {
        &self.1
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        let engine = (self.2)(&self.0, context);
        Box::pin(async { engine })
    }

    fn patience(&self) -> Duration {
        TIMEOUT
    }

    fn residue<'a>(&'a self, _: &'a ResourceName) -> Pending<'a, Vec<String>> {
        Box::pin(async { Vec::new() })
    }
}

/// Expands to an array of the suites' names, as `topic::suite`.
macro_rules! names_of {
    ($($topic:ident: [$($suite:ident),* $(,)?])*) => {
        [$($(concat!(stringify!($topic), "::", stringify!($suite))),*),*]
    };
}

#[tokio::test]
async fn conformance_suites_run_on_custom_engine() {
    let fixture = Fixture(
        MemoryStore::new(),
        World::with_thread("released suites").unwrap(),
        OwnEngine::open,
    );
    let names: Vec<&str> = SUITES.iter().map(|(name, _)| *name).collect();
    assert_eq!(leasehold::for_each_suite!(names_of! {}).as_slice(), names);
    let quick = SUITES
        .iter()
        .filter(|(name, _)| name.starts_with("idempotence::"));
    let quick: Vec<Suite> = quick.map(|(_, suite)| *suite).collect();
    assert!(!quick.is_empty());

    for suite in quick {
        suite(&fixture).await;
    }
    let store: &dyn Store = &fixture;
    let about = ClientInfo::this_process(None);
    let open = |context| async { Ok(store.connect(context).await) };
    let (requester, _events) = Requester::open((store.world(), 1, about), open)
        .await
        .unwrap();
    assert_eq!(requester.capabilities().name, "own");
}

/// Checks that each suite exists in its topic's module and in `SUITES`. `conformance` runs them.
macro_rules! are_listed {
    ($store:expr, $topic:ident: $($suite:ident),*) => {$(
        drop($topic::$suite($store));
        let name = concat!(stringify!($topic), "::", stringify!($suite));
        assert!(SUITES.iter().any(|(listed, _)| *listed == name), "{name}");
    )*};
}

#[tokio::test]
async fn permit_and_reader_suites_are_listed() {
    let fixture = Fixture(
        MemoryStore::new(),
        World::with_thread("released suites").unwrap(),
        WatchingEngine::open,
    );

    are_listed!(&fixture, permits:
        claims_follow_the_number_in_use,
        a_resize_lets_waiters_in_and_ends_no_hold,
        only_permits_in_use_are_resized,
        detached_permits_outlive_their_client
    );
    are_listed!(&fixture, readers:
        a_mutex_among_readers_is_the_writer,
        readers_share_the_lock_after_a_mutex,
        nobody_holds_beside_a_writer_or_a_mutex,
        a_detached_writer_stays_one
    );
    permits::claims_follow_the_number_in_use(&fixture).await;
}

//! The API for engine authors: the methods and conformance suites for permits and watches.

use crate::released_bebb3f0::{LONG_TTL, TIMEOUT};
use leasehold::conformance::{Pending, SUITES, Store, permits, readers};
use leasehold::engine::{
    Answer, Capabilities, Context, Engine, EventSender, Inspection, Reach, Reply, Request,
};
use leasehold::engines::memory::MemoryStore;
use leasehold::world::World;
use leasehold::{ClaimId, Client, HoldPolicy, Instant, ResourceName};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// An engine that reports a warning and delegates everything else to an in-memory store.
#[derive(Debug)]
struct OwnEngine(Arc<dyn Engine>);

impl OwnEngine {
    fn open(store: &MemoryStore, context: Context) -> Arc<dyn Engine> {
        let Context {
            world,
            client,
            about,
            events: outer,
        } = context;
        let inner = outer.clone();
        let events = EventSender::new(move |event| inner.send(event)).and_capacity_to(&outer);
        Arc::new(OwnEngine(store.engine(Context {
            world,
            client,
            about,
            events,
        })))
    }
}

impl Engine for OwnEngine {
    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    fn send(&self, request: Request) -> Option<Reply> {
        self.0.send(request)
    }

    fn forget(&self, claim: ClaimId) {
        self.0.forget(claim);
    }

    fn inspect(&self, resource: ResourceName, deadline: Instant) -> Answer<Inspection> {
        self.0.inspect(resource, deadline)
    }

    fn list(&self, deadline: Instant) -> Answer<Vec<Inspection>> {
        self.0.list(deadline)
    }

    fn watch(&self, resource: ResourceName, seen: Inspection) -> Answer<Inspection> {
        self.0.watch(resource, seen)
    }

    fn resize(
        &self,
        resource: ResourceName,
        permits: u32,
        deadline: Instant,
    ) -> Answer<Option<u32>> {
        self.0.resize(resource, permits, deadline)
    }

    fn warnings(&self) -> Vec<String> {
        vec!["it forgets".to_owned()]
    }

    fn close(&self) -> Answer<()> {
        self.0.close()
    }
}

#[tokio::test]
async fn custom_engine_can_watch_resize_and_warn() {
    let store = MemoryStore::new();
    let open = |context| async move { Ok(OwnEngine::open(&store, context)) };
    let client = Client::builder().connect_with(open).await.unwrap();
    let free = client.inspect("a").await.unwrap();

    let _guard = client
        .semaphore("a", 2)
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();

    let held = timeout(TIMEOUT, client.changed("a", &free))
        .await
        .unwrap()
        .unwrap();
    assert_eq!((held.holders.len(), held.permits), (1, Some(2)));
    assert_eq!(client.resize("a", 3).await.unwrap(), Some(2));
    assert_eq!(client.warnings(), ["it forgets"]);
}

#[test]
fn engine_can_report_heartbeat_limit_and_capacity() {
    let mut custom = Capabilities::new("own", Reach::Network);
    assert_eq!(custom.longest_beat, HoldPolicy::LONGEST_BEAT);
    custom.longest_beat = Duration::from_secs(10);
    assert_ne!(custom, Capabilities::new("own", Reach::Network));

    EventSender::new(|_| panic!("a capacity is not an event")).capacity(ClaimId::new(7, 1), 2);
}

struct Fixture(MemoryStore, World);

impl Store for Fixture {
    fn world(&self) -> &World {
        &self.1
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        let engine = OwnEngine::open(&self.0, context);
        Box::pin(async { engine })
    }

    fn patience(&self) -> Duration {
        TIMEOUT
    }

    fn residue<'a>(&'a self, _: &'a ResourceName) -> Pending<'a, Vec<String>> {
        Box::pin(async { Vec::new() })
    }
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

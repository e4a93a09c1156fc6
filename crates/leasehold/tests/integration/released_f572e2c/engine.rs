//! The API for engine authors: the `Engine` trait, clock and threads, and conformance suites.

use crate::released_f572e2c::TIMEOUT;
use leasehold::conformance::{Pending, Requester, SUITES, Store, Suite};
use leasehold::engine::{
    Answer, Capabilities, Context, Engine, Event, EventSender, Inspection, Operation, Reach, Reply,
    Request,
};
use leasehold::engines::memory::MemoryStore;
use leasehold::world::{ThreadKey, World};
use leasehold::{
    ClaimId, ClaimInfo, ClaimState, Client, ClientInfo, Durability, Error, ErrorKind, Instant,
    ResourceName,
};
use std::future::pending;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

/// An engine that rejects one lock and delegates all others to an in-memory store.
#[derive(Debug)]
struct OwnEngine(Arc<dyn Engine>);

impl OwnEngine {
    fn open(store: &MemoryStore, context: Context) -> Arc<dyn Engine> {
        let Context {
            world,
            client,
            about,
            events,
        } = context;
        let events = EventSender::new(move |event| {
            assert!(!event_name(&event).is_empty());
            events.send(event);
        });
        Arc::new(OwnEngine(store.engine(Context {
            world,
            client,
            about,
            events,
        })))
    }
}

/// The match has no wildcard, because a new variant would break engines that match exhaustively.
fn event_name(event: &Event) -> &'static str {
    match event {
        Event::Reply {
            claim: _,
            number: _,
            reply: _,
        } => "reply",
        Event::Granted(_) => "granted",
        Event::AskAgain(_) => "ask again",
        Event::Revoked(_) => "revoked",
        Event::ServerFailed(_, _) => "server failed",
        Event::Unprotected(_) => "unprotected",
    }
}

impl Engine for OwnEngine {
    fn capabilities(&self) -> Capabilities {
        let mut custom = Capabilities::with_queue("own", Reach::Process);
        custom.permits = true;
        custom.push = true;
        custom.durability = false;
        custom
    }

    fn send(&self, request: Request) -> Option<Reply> {
        let Request {
            resource,
            claim,
            number: _,
            want,
            terms,
            durability,
            operation,
            awaited: _,
            deadline,
        } = &request;
        assert!(want.is_exclusive() && *durability == Durability::Server && !terms.ttl.is_zero());
        assert!(claim.client() != 0 && *deadline > Instant::from_nanos(0));
        let is_claim = match operation {
            Operation::Claim(_) => true,
            Operation::Renew {
                detached: _,
                tokens: _,
            }
            | Operation::Release(_) => false,
        };
        if is_claim && resource.as_str() == "refused" {
            return Some(request.refuse(Error::permission("this lock is for others")));
        }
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

    fn transaction_check(&self) -> Option<String> {
        Some("a statement".to_owned())
    }

    fn close(&self) -> Answer<()> {
        self.0.close()
    }
}

#[tokio::test]
async fn custom_engine_serves_and_rejects_locks() {
    let store = MemoryStore::new();
    let open = |context| async move { Ok(OwnEngine::open(&store, context)) };
    let client = Client::builder().connect_with(open).await.unwrap();

    let guard = client.mutex("a").unwrap().acquire().await.unwrap();
    assert_eq!(guard.transaction_check().unwrap().sql, "a statement");
    let error = client
        .mutex("refused")
        .unwrap()
        .try_acquire()
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Permission);
    assert_eq!(client.list().await.unwrap().len(), 1);
}

#[test]
fn capabilities_have_stable_defaults() {
    let mut plain = Capabilities::new("own", Reach::Network);
    assert_eq!((plain.name, plain.reach), ("own", Reach::Network));
    assert!(plain.detached_holds && !plain.queue && !plain.one_token_order);
    plain.queue = true;
    plain.hand_off = true;
    plain.spare_tokens = true;
    plain.one_token_order = true;
    assert_eq!(plain, Capabilities::with_queue("own", Reach::Network));
    assert!(Reach::Process < Reach::Host && Reach::Host < Reach::Network);
}

#[test]
fn inspection_types_keep_their_fields_and_json() {
    let client = ClientInfo {
        host: "h".into(),
        pid: 7,
        program: "p".into(),
        label: None,
    };
    // Other versions read this JSON from the store.
    let text = r#"{"host":"h","pid":7,"program":"p"}"#;
    assert_eq!(serde_json::to_string(&client).unwrap(), text);
    assert_eq!(serde_json::from_str::<ClientInfo>(text).unwrap(), client);
    assert_eq!(ClientInfo::this_process(None).pid, std::process::id());

    let mut holder = ClaimInfo::default();
    assert_eq!(
        (holder.claim, holder.token, holder.since),
        (None, None, None)
    );
    holder.foreign = Some("x".into());
    holder.about = Some(client);
    holder.lease_left = Some(TIMEOUT);
    let mut lock = Inspection::free(ResourceName::new("a").unwrap());
    lock.holders.push(holder);
    assert!(lock.waiters.is_empty() && lock.resource.as_str() == "a");

    let states = [
        (ClaimState::Live, "live"),
        (ClaimState::Detached, "detached"),
        (ClaimState::Cooldown, "cooldown"),
        (ClaimState::Revoked, "revoked"),
        (ClaimState::Unreachable, "unreachable"),
    ];
    assert!(
        states
            .iter()
            .all(|(state, name)| serde_json::json!(state) == *name)
    );
    assert_eq!(lock.holders[0].state, ClaimState::default());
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

#[tokio::test]
async fn runtime_provides_clock_timers_and_threads() {
    let tick = Duration::from_millis(1);
    let world = World::with_thread("released world").unwrap();
    let (sender, receiver) = channel();
    let task_world = world.clone();
    world.spawn(async move {
        let start = task_world.now();
        task_world.sleep(tick).await;
        task_world.sleep_until(start + tick * 2).await;
        let timed_out = task_world.until(start + tick * 3, pending::<()>()).await;
        let elapsed = task_world.now().since(start);
        sender
            .send((task_world.on_driver(), timed_out, elapsed >= tick * 2))
            .unwrap();
    });
    assert_eq!(receiver.recv_timeout(TIMEOUT).unwrap(), (true, None, true));
    assert!(!world.on_driver() && world.wall_micros() > 0);
    assert_ne!(world.random(), World::unique());
    assert_eq!(World::within(tick, pending::<()>()).await, None);
    assert!(World::current_runtime().is_some() && World::current_handle().is_some());

    let (sender, task_result) = tokio::sync::oneshot::channel();
    World::spawn_beside(async { sender.send(7).unwrap() });
    assert_eq!(task_result.await.unwrap(), 7);

    let (sender, thread_key) = channel::<ThreadKey>();
    let work = move || {
        World::pause(tick);
        sender.send(World::current_thread()).unwrap();
    };
    World::thread("released thread", work).unwrap();
    assert_ne!(
        thread_key.recv_timeout(TIMEOUT).unwrap(),
        World::current_thread()
    );
    world.stop();
}

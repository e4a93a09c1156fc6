//! The `Engine` trait, and the types that the author of an engine uses.

use crate::compatibility::{LONG_TTL, TIMEOUT};
use leasehold::engine::{
    Answer, Capabilities, Context, Engine, EngineFuture, Event, EventSender, Inspection, Operation,
    Reach, Reply, Request,
};
use leasehold::engines::memory::MemoryStore;
use leasehold::runtime::Runtime;
use leasehold::{
    ClaimId, ClaimInfo, ClaimState, Client, ClientInfo, Durability, Error, ErrorKind, HoldPolicy,
    Instant, LossReason, PermitRequest, ResourceName,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// An engine that rejects one lock and delegates all others to an in-memory store.
///
/// It implements only the methods of the first release, so any later method needs a default.
#[derive(Debug)]
pub struct OwnEngine(Arc<dyn Engine>);

impl OwnEngine {
    pub fn open(store: &MemoryStore, context: Context) -> Arc<dyn Engine> {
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

/// An engine that reports a warning and delegates everything else to an in-memory store.
#[derive(Debug)]
pub struct WatchingEngine(Arc<dyn Engine>);

impl WatchingEngine {
    pub fn open(store: &MemoryStore, context: Context) -> Arc<dyn Engine> {
        let Context {
            world,
            client,
            about,
            events: outer,
        } = context;
        let inner = outer.clone();
        let events = EventSender::new(move |event| inner.send(event)).and_capacity_to(&outer);
        Arc::new(WatchingEngine(store.engine(Context {
            world,
            client,
            about,
            events,
        })))
    }
}

impl Engine for WatchingEngine {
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
    let open = |context| async move { Ok(WatchingEngine::open(&store, context)) };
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
fn engine_can_report_heartbeat_limit_and_capacity() {
    let mut custom = Capabilities::new("own", Reach::Network);
    assert_eq!(custom.longest_beat, HoldPolicy::LONGEST_BEAT);
    custom.longest_beat = Duration::from_secs(10);
    assert_ne!(custom, Capabilities::new("own", Reach::Network));

    EventSender::new(|_| panic!("a capacity is not an event")).capacity(ClaimId::new(7, 1), 2);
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

/// This only has to compile.
#[expect(dead_code, reason = "it pins names and signatures")]
fn engine_and_policy_names_exist() {
    let _: fn(&Context) -> &Runtime = Context::runtime;
    let _: fn(&Context) -> &ClientInfo = Context::client_info;
    let _: fn(&HoldPolicy) -> Duration = HoldPolicy::heartbeat_interval;
    let _: fn(&HoldPolicy) -> Duration = HoldPolicy::max_heartbeat_interval;
    let _: Option<(EngineFuture<()>, LossReason, PermitRequest)> = None;
}

//! The `memory` engine: the lock table behind a mutex, for one process and for tests.
//!
//! `Table` from the core has all rules of locking. This file adds the clients, delivers their
//! events, and injects faults for tests.

use crate::engine::changes::{Subscribers, wait_for_change};
use crate::engine::labels::Labels;
use crate::engine::{
    Capabilities, ClaimInfo, ClientInfo, Context, Engine, EngineFuture, Event, EventSender,
    Inspection, Operation, Reach, Reply, Request,
};
use crate::error::Error;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::access::{AccessRecord, AccessReply, AccessRequest};
use leasehold_core::table::{ClaimView, Outcome, RecordRequest, Table, View};
use leasehold_core::{ClaimId, Grant, Instant, ResourceName};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;

const NAME: &str = "memory";

/// Opens `memory:NAME`. Clients with the same name share a store; an empty name gets a new one.
pub(crate) fn open(name: &str, context: Context) -> Arc<dyn Engine> {
    let store = if name.is_empty() {
        MemoryStore::new()
    } else {
        MemoryStore::named(name)
    };
    store.engine(context)
}

/// A store in the memory of this process. Clones share the same store.
///
/// Tests can inject faults: [`expire`](MemoryStore::expire) expires leases,
/// [`freeze`](MemoryStore::freeze) and [`thaw`](MemoryStore::thaw) pause and resume the store, and
/// [`fail`](MemoryStore::fail) makes it return an error.
#[derive(Clone)]
pub struct MemoryStore {
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    frozen: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    table: Table,
    /// Decides which store is in use, if this store serves as the database of a fallback.
    access: AccessRecord,
    clients: BTreeMap<u64, StoreClient>,
    failure: Option<Error>,
    /// Requests that arrived while the store was frozen. `None` unless it is frozen.
    deferred: Option<Vec<(EventSender, Request)>>,
    /// The number of locks in the table after expired ones were last removed.
    len_after_sweep: usize,
    subscribers: Subscribers,
    /// Events that are delivered once the state is unlocked.
    outbox: Vec<(EventSender, Event)>,
}

struct StoreClient {
    info: ClientInfo,
    labels: Labels,
    /// `None` once the engine is dropped. `info` then still describes its remaining holds.
    events: Option<EventSender>,
}

impl MemoryStore {
    /// Creates a store that is not shared yet.
    pub fn new() -> MemoryStore {
        MemoryStore {
            shared: Arc::new(Shared {
                state: Mutex::default(),
                frozen: watch::Sender::new(false),
            }),
        }
    }

    /// Returns the process-wide store with this name. It lives as long as the process.
    pub fn named(name: &str) -> MemoryStore {
        static NAMED: Mutex<BTreeMap<String, MemoryStore>> = Mutex::new(BTreeMap::new());
        let mut named = NAMED.locked();
        named.entry(name.to_owned()).or_default().clone()
    }

    /// Creates a client of this store.
    #[doc(hidden)]
    pub fn engine(&self, context: Context) -> Arc<dyn Engine> {
        let Context {
            runtime,
            client,
            client_info: info,
            events,
            labels,
            ..
        } = context;

        let mut state = self.state();
        // Advance the token counter to the clock, so that tokens also increase across processes
        // that run one after another.
        state.table.raise(runtime.wall_micros());
        state.prune_clients(runtime.now());
        state.clients.insert(
            client,
            StoreClient {
                info,
                labels,
                events: Some(events.clone()),
            },
        );
        drop(state);

        Arc::new(MemoryEngine {
            store: self.clone(),
            runtime,
            client,
            events,
        })
    }

    /// Expires the leases of all holders of `resource`. Their next renewals report a loss, and the
    /// next waiter gets the lock after the `lock_delay`. As with a store that has lost its data,
    /// the holders are not notified.
    pub fn expire(&self, resource: &ResourceName) {
        let now = crate::runtime::boottime();
        let mut state = self.state();
        let grants = state.table.expire(now, resource);
        state.subscribers.notify(resource.as_str());
        state.notify_grants(grants);

        deliver_outbox(state);
    }

    /// Pauses the store: no request is executed until [`thaw`](MemoryStore::thaw).
    pub fn freeze(&self) {
        self.state().deferred.get_or_insert_default();
        self.shared.frozen.send_replace(true);
    }

    /// Resumes the store, and executes the requests that arrived while it was frozen.
    pub fn thaw(&self) {
        let mut state = self.state();
        for (events, request) in state.deferred.take().unwrap_or_default() {
            let claim = request.claim;
            let number = request.number;
            let reply = state.execute(crate::runtime::boottime(), request);
            state.outbox.push((
                events,
                Event::Reply {
                    claim,
                    number,
                    reply,
                },
            ));
        }

        deliver_outbox(state);
        self.shared.frozen.send_replace(false);
    }

    /// Makes every request fail with this error and have no effect. `None` restores the store.
    pub fn fail(&self, error: Option<Error>) {
        self.state().failure = error;
    }

    /// Waits while the store is frozen. Returns the error that [`MemoryStore::fail`] has set.
    async fn wait_until_thawed(&self) -> Result<(), Error> {
        let mut frozen = self.shared.frozen.subscribe();
        // `self` owns the sender, so only a thaw ends this wait.
        let _ = frozen.wait_for(|frozen| !frozen).await;
        self.state().failure.clone().map_or(Ok(()), Err)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The table is consistent after every request, so a panic under the lock cannot have
        // damaged it.
        self.shared.state.locked()
    }
}

impl Default for MemoryStore {
    fn default() -> MemoryStore {
        MemoryStore::new()
    }
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStore").finish_non_exhaustive()
    }
}

/// One client of a [`MemoryStore`].
struct MemoryEngine {
    store: MemoryStore,
    runtime: Runtime,
    client: u64,
    events: EventSender,
}

impl Engine for MemoryEngine {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            permits: true,
            push: true,
            ..Capabilities::with_queue(NAME, Reach::Process)
        }
    }

    fn send(&self, request: Request) -> Option<Reply> {
        let mut state = self.store.state();
        if let Some(deferred) = &mut state.deferred {
            deferred.push((self.events.clone(), request));
            return None;
        }

        // Read the clock with the state locked, so that the table's time never runs backwards.
        let now = self.runtime.now();
        let reply = state.execute(now, request);
        deliver_outbox(state);
        Some(reply)
    }

    fn inspect(&self, resource: ResourceName, _deadline: Instant) -> EngineFuture<Inspection> {
        self.with_state(move |state, now| {
            let view = state.table.inspect(now, &resource);
            state.inspection(resource, view)
        })
    }

    fn watch(&self, resource: ResourceName, previous: Inspection) -> EngineFuture<Inspection> {
        let store = self.store.clone();
        let runtime = self.runtime.clone();

        Box::pin(async move {
            let subscribe_and_read = || async {
                store.wait_until_thawed().await?;
                let state = store.state();
                let change = state.subscribers.subscribe(resource.as_str());
                let view = state.table.inspect(runtime.now(), &resource);
                Ok((change, state.inspection(resource.clone(), view)))
            };

            wait_for_change(&runtime, &previous, subscribe_and_read).await
        })
    }

    fn list(&self, _deadline: Instant) -> EngineFuture<Vec<Inspection>> {
        self.with_state(move |state, now| {
            let views = state.table.list(now);
            views
                .into_iter()
                .map(|(resource, view)| state.inspection(resource, view))
                .collect()
        })
    }

    fn resize(
        &self,
        resource: ResourceName,
        permits: u32,
        _deadline: Instant,
    ) -> EngineFuture<Option<u32>> {
        self.with_state(move |state, now| {
            let resized = state.table.resize(now, &resource, permits);
            state.subscribers.notify(resource.as_str());
            state.finish_request(now, resized)
        })
    }

    fn access(&self, request: AccessRequest, _deadline: Instant) -> EngineFuture<AccessReply> {
        self.with_state(move |state, now| state.access.apply(now, &request))
    }

    fn close(&self) -> EngineFuture<()> {
        self.store.state().disconnect(self.client);
        Box::pin(std::future::ready(Ok(())))
    }
}

impl MemoryEngine {
    fn with_state<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut State, Instant) -> T + Send + 'static,
    ) -> EngineFuture<T> {
        let store = self.store.clone();
        let runtime = self.runtime.clone();

        Box::pin(async move {
            store.wait_until_thawed().await?;
            let mut state = store.state();
            let output = action(&mut state, runtime.now());
            deliver_outbox(state);
            Ok(output)
        })
    }
}

impl Drop for MemoryEngine {
    fn drop(&mut self) {
        self.store.state().disconnect(self.client);
    }
}

impl fmt::Debug for MemoryEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memory")
            .field("client", &self.client)
            .finish_non_exhaustive()
    }
}

/// Unlocks the state, then delivers the events. A delivery may drop a client, and that locks the
/// state again.
fn deliver_outbox(mut state: MutexGuard<'_, State>) {
    let outbox = std::mem::take(&mut state.outbox);
    drop(state);
    outbox
        .into_iter()
        .for_each(|(events, event)| events.send(event));
}

impl State {
    fn execute(&mut self, now: Instant, request: Request) -> Reply {
        if let Some(error) = self.failure.clone() {
            return request.refuse(error);
        }

        let Request {
            resource,
            claim,
            want,
            terms,
            operation,
            ..
        } = request;
        let request = RecordRequest {
            claim,
            want,
            terms,
            operation,
        };

        let outcome = self.table.execute(now, &resource, &request);
        self.subscribers.notify(resource.as_str());

        // Tell a new claim if the lock is in use with another number of permits than it expects.
        if matches!(operation, Operation::Claim(options) if options.first)
            && let Some(capacity) = self.table.other_capacity(&resource, want)
            && let Some(StoreClient {
                events: Some(events),
                ..
            }) = self.clients.get(&claim.client())
        {
            events.send(Event::Capacity {
                claim,
                in_use: capacity,
            });
        }

        // A release with a cooldown grants nothing, so a waiter must repeat its request to learn
        // when that cooldown ends.
        if let Some(claim) = self.table.waiter_to_notify(&resource, operation) {
            self.notify(claim, Event::AskAgain(claim));
        }

        self.finish_request(now, outcome).into()
    }

    /// Notifies the other claims that a request has affected, and returns its reply.
    fn finish_request<R>(&mut self, now: Instant, outcome: Outcome<R>) -> R {
        for claim in outcome.revoked {
            self.notify(claim, Event::Revoked(claim));
        }
        self.notify_grants(outcome.grants);

        // A request only removes the expired records of its own resource. So sweep all records
        // whenever their number has doubled, which takes amortized constant time per request.
        if self.table.len() > 2 * self.len_after_sweep + 64 {
            let grants = self.table.sweep(now);
            self.notify_grants(grants);
            self.subscribers.notify_all();
            self.len_after_sweep = self.table.len();
        }

        outcome.reply
    }

    fn notify_grants(&mut self, grants: Vec<Grant>) {
        for grant in grants {
            self.notify(grant.claim, Event::Granted(grant));
        }
    }

    fn notify(&mut self, claim: ClaimId, event: Event) {
        if let Some(StoreClient {
            events: Some(events),
            ..
        }) = self.clients.get(&claim.client())
        {
            self.outbox.push((events.clone(), event));
        }
    }

    fn disconnect(&mut self, client: u64) {
        if let Some(client) = self.clients.get_mut(&client) {
            client.events = None;
        }
    }

    /// Forgets dropped clients that have no records left.
    fn prune_clients(&mut self, now: Instant) {
        let State { table, clients, .. } = self;
        let has_dropped = clients.values().any(|client| client.events.is_none());
        if !has_dropped {
            return;
        }

        let views = table.list(now);
        let claims = views
            .iter()
            .flat_map(|(_, view)| view.holders.iter().chain(&view.waiters));
        let present: BTreeSet<u64> = claims.map(|view| view.claim.client()).collect();
        clients.retain(|id, client| client.events.is_some() || present.contains(id));
    }

    fn inspection(&self, resource: ResourceName, view: View) -> Inspection {
        let describe = |claim: &ClaimView| self.describe(&resource, claim);
        Inspection {
            permits: self.table.permits(&resource),
            holders: view.holders.iter().map(describe).collect(),
            waiters: view.waiters.iter().map(describe).collect(),
            ..Inspection::free(resource)
        }
    }

    fn describe(&self, resource: &ResourceName, view: &ClaimView) -> ClaimInfo {
        let info =
            self.clients
                .get(&view.claim.client())
                .map(|StoreClient { info, labels, .. }| {
                    let custom = labels.get(resource, view.claim);
                    let label = custom
                        .map(|label| label.to_string())
                        .or_else(|| info.label.clone());
                    ClientInfo {
                        label,
                        ..info.clone()
                    }
                });

        let client = self.clients.get(&view.claim.client());
        let count = client.and_then(|client| {
            let counts = &client.events.as_ref()?.monitoring().task_counts;
            counts.get(resource.as_str(), view.claim)
        });
        let waited = (client.filter(|_| view.token.is_some()))
            .map(|client| client.labels.waited(resource.as_str(), view.claim));
        ClaimInfo {
            since: Some(view.since + waited.unwrap_or_default()),
            stored_task_count: count.unwrap_or(0),
            ..ClaimInfo::new(view, info)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::Requester;
    use crate::error::ErrorKind;
    use futures_util::FutureExt;
    use leasehold_core::{
        ClaimOptions, ClaimReply, HoldPolicy, LeaseTerms, ReleaseMode, ReleaseReply, RenewReply,
        ReqNo,
    };
    use std::assert_matches;
    use std::future::Future;
    use std::time::Duration;
    use tokio::sync::mpsc::UnboundedReceiver;
    use tokio::sync::mpsc::error::TryRecvError;

    const CLIENT: u64 = 7;

    fn client_info(pid: u32) -> ClientInfo {
        ClientInfo {
            host: "h".into(),
            pid,
            program: "p".into(),
            label: None,
        }
    }

    fn open(store: &MemoryStore, client: u64, pid: u32) -> (Requester, UnboundedReceiver<Event>) {
        let runtime = Runtime::with_thread("memory").unwrap();
        let opened = Requester::open(&runtime, client, client_info(pid), async |context| {
            Ok(store.engine(context))
        });
        opened
            .now_or_never()
            .expect("opening does not wait")
            .unwrap()
    }

    fn engine(store: &MemoryStore) -> Requester {
        open(store, CLIENT, 1).0
    }

    fn name() -> ResourceName {
        ResourceName::new("r").unwrap()
    }

    fn terms() -> LeaseTerms {
        let policy = HoldPolicy::default();
        let entry_ttl = policy.entry_ttl();
        let heartbeat_interval = policy.heartbeat_interval();
        LeaseTerms {
            ttl: policy.ttl,
            lock_delay: Duration::ZERO,
            entry_ttl,
            heartbeat_interval,
        }
    }

    fn request(serial: u64, operation: Operation) -> Request {
        Request::new(name(), ClaimId::new(CLIENT, serial), terms(), operation)
    }

    fn claim(
        engine: &Requester,
        serial: u64,
    ) -> impl Future<Output = Result<ClaimReply, Error>> + use<> {
        let options = ClaimOptions {
            no: ReqNo(1),
            first: true,
            wait: true,
            spare: 0,
        };
        engine.claim(request(serial, Operation::Claim(options)))
    }

    fn renew(engine: &Requester, serial: u64) -> Result<RenewReply, Error> {
        poll_once(engine.renew(request(
            serial,
            Operation::Renew {
                detached: false,
                tokens: 0,
            },
        )))
    }

    fn release(engine: &Requester, serial: u64) -> Result<ReleaseReply, Error> {
        poll_once(engine.release(request(
            serial,
            Operation::Release(ReleaseMode::Own {
                keep: Duration::ZERO,
            }),
        )))
    }

    fn poll_once<T>(future: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        future
            .now_or_never()
            .expect("a store that is not frozen replies at once")
    }

    fn is_granted(reply: Result<ClaimReply, Error>) -> bool {
        matches!(reply, Ok(ClaimReply::Granted(_)))
    }

    #[test]
    fn requests_need_no_runtime() {
        let engine = engine(&MemoryStore::new());
        assert!(is_granted(poll_once(claim(&engine, 1))));
        assert_matches!(renew(&engine, 1), Ok(RenewReply::Renewed(_)));
        assert_eq!(poll_once(engine.list(Instant::FAR)).unwrap().len(), 1);
    }

    #[test]
    fn waiter_is_granted_when_holder_expires() {
        let store = MemoryStore::new();
        let (engine, mut events) = open(&store, CLIENT, 1);
        poll_once(claim(&engine, 1)).unwrap();
        poll_once(claim(&engine, 2)).unwrap();
        store.expire(&name());
        assert_eq!(renew(&engine, 1).unwrap(), RenewReply::Lost);
        assert_matches!(
            events.try_recv(),
            Ok(Event::Granted(grant)) if grant.claim == ClaimId::new(CLIENT, 2)
        );
        assert_matches!(renew(&engine, 2), Ok(RenewReply::Renewed(_)));
    }

    #[test]
    fn event_handler_may_call_back_into_store() {
        let (sender, done) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let store = MemoryStore::new();
            let clone = store.clone();
            let events = EventSender::new(move |_| clone.fail(None));
            let runtime = Runtime::with_thread("memory").unwrap();
            let context = Context::new(runtime, CLIENT, client_info(1), events);
            let engine = store.engine(context);
            let options = ClaimOptions {
                no: ReqNo(1),
                first: true,
                wait: true,
                spare: 0,
            };
            for serial in [1, 2] {
                engine.send(request(serial, Operation::Claim(options)));
            }
            store.expire(&name());
            engine.send(request(
                2,
                Operation::Release(ReleaseMode::Own {
                    keep: Duration::ZERO,
                }),
            ));
            sender.send(()).unwrap();
        });
        done.recv_timeout(Duration::from_secs(20))
            .expect("the store must not be locked while it delivers events");
    }

    #[test]
    fn frozen_store_executes_requests_after_thaw() {
        let store = MemoryStore::new();
        let engine = engine(&store);
        store.freeze();

        let mut future = Box::pin(claim(&engine, 1));
        assert!((&mut future).now_or_never().is_none());
        assert!(
            engine
                .inspect(name(), Instant::FAR)
                .now_or_never()
                .is_none()
        );

        store.thaw();
        assert!(is_granted(poll_once(future)));
        assert_eq!(
            poll_once(engine.inspect(name(), Instant::FAR))
                .unwrap()
                .holders
                .len(),
            1
        );
    }

    #[test]
    fn failing_store_returns_error_and_changes_nothing() {
        let store = MemoryStore::new();
        let engine = engine(&store);
        store.fail(Some(Error::unavailable("on demand")));
        assert_eq!(
            poll_once(claim(&engine, 1)).unwrap_err().kind(),
            ErrorKind::Unavailable
        );
        store.fail(None);
        assert!(
            is_granted(poll_once(claim(&engine, 2))),
            "the failed claim must have no effect"
        );
    }

    #[test]
    fn only_stores_with_same_name_share_locks() {
        let one = engine(&MemoryStore::named("tests: a"));
        let same_name = engine(&MemoryStore::named("tests: a"));
        let others = [
            engine(&MemoryStore::named("tests: b")),
            engine(&MemoryStore::new()),
        ];
        assert!(is_granted(poll_once(claim(&one, 1))));
        assert!(!is_granted(poll_once(claim(&same_name, 2))));
        assert!(
            others
                .iter()
                .all(|other| is_granted(poll_once(claim(other, 2))))
        );
    }

    #[test]
    fn dropped_client_is_pruned_once_it_holds_nothing() {
        let store = MemoryStore::new();
        let dropped = engine(&store);
        poll_once(claim(&dropped, 1)).unwrap();
        drop(dropped);

        let (other, _events) = open(&store, 8, 2);
        assert_eq!(
            poll_once(other.inspect(name(), Instant::FAR))
                .unwrap()
                .holders[0]
                .client_info
                .as_ref()
                .unwrap()
                .pid,
            1
        );

        store.expire(&name());
        let _third = open(&store, 9, 2);
        assert_eq!(
            store.state().clients.keys().copied().collect::<Vec<_>>(),
            [8, 9]
        );
    }

    #[test]
    fn expired_records_do_not_accumulate() {
        let store = MemoryStore::new();
        let engine = engine(&store);

        for serial in 0..1000 {
            let mut terms = LeaseTerms {
                ttl: Duration::from_nanos(1),
                ..terms()
            };
            terms.entry_ttl = terms.ttl;
            let options = ClaimOptions {
                no: ReqNo(1),
                first: true,
                wait: false,
                spare: 0,
            };
            let request = request(serial, Operation::Claim(options));
            let resource = ResourceName::new(&format!("r{serial}")).unwrap();
            poll_once(engine.claim(Request {
                resource,
                terms,
                ..request
            }))
            .unwrap();
        }

        assert!(store.state().table.len() < 100);
    }

    #[test]
    fn closed_client_receives_no_events() {
        let store = MemoryStore::new();
        let (engine, mut events) = open(&store, CLIENT, 1);
        poll_once(claim(&engine, 1)).unwrap();
        poll_once(claim(&engine, 2)).unwrap();
        poll_once(engine.close()).unwrap();
        store.expire(&name());
        assert_eq!(events.try_recv().unwrap_err(), TryRecvError::Empty);
        assert_eq!(release(&engine, 2).unwrap(), ReleaseReply::Released);
    }
}

//! The test clients of the suites, and their attempts to acquire a lock.
//!
//! A `TestClient` talks to an engine directly, without the driver, so nothing is renewed or retried
//! unless a suite does it. An `Attempt` is one claim. Each of its `expect_` methods sends one
//! request and panics on an unexpected reply.
//!
//! A *place* is a waiter's queue entry: it lasts `entry_ttl` after each request, and is granted only
//! with at least `heartbeat_interval` left. A *pushed* grant arrives as an event, and not in a reply.

use super::Requester;
use super::Store;
use crate::engine::{
    Capabilities, ClaimInfo, ClaimState, ClientInfo, Event, Inspection, Operation, Request,
};
use crate::error::Error;
use crate::runtime::Runtime;
use leasehold_core::{
    Blocker, ClaimId, ClaimOptions, ClaimReply, Grant, Instant, LeaseSpan, LeaseTerms,
    PermitRequest, ReleaseMode, ReleaseReply, RenewReply, Renewed, ReqNo, ResourceName, Token,
};
use std::assert_matches;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) const SHORT_TTL: Duration = Duration::from_millis(600);

/// Terms under which nothing expires while a suite runs, even on a slow machine.
pub(super) fn long_terms() -> LeaseTerms {
    let second = Duration::from_secs(1);
    LeaseTerms {
        ttl: second * 90,
        lock_delay: Duration::ZERO,
        entry_ttl: second * 60,
        heartbeat_interval: second,
    }
}

/// Terms under which a lease and a queue entry expire soon.
pub(super) fn short_terms() -> LeaseTerms {
    LeaseTerms {
        ttl: SHORT_TTL,
        lock_delay: Duration::ZERO,
        entry_ttl: SHORT_TTL / 4 * 3,
        heartbeat_interval: SHORT_TTL / 4,
    }
}

pub(super) fn permits_and_queue(caps: Capabilities) -> bool {
    caps.permits && caps.queue
}

/// One client of the store under test.
pub(super) struct TestClient {
    pub(super) id: u64,
    pub(super) engine: Requester,
    timer: Timer,
    inbox: UnboundedReceiver<Event>,
    /// Events that arrived during the wait for another one.
    pending: Vec<Event>,
}

impl TestClient {
    pub(super) async fn new(store: &dyn Store) -> TestClient {
        let timer = Timer {
            runtime: store.runtime().clone(),
            timeout: store.timeout(),
        };
        let id = timer.runtime.random();
        let open = |context| async { Ok(store.connect(context).await) };
        let opened = Requester::open(&timer.runtime, id, client_info(id), open).await;
        let (engine, inbox) = opened.expect("the fixture connects or panics");

        TestClient {
            id,
            engine,
            timer,
            inbox,
            pending: Vec::new(),
        }
    }

    /// Returns a new client, or `None` if the engine lacks what the suite `needs`.
    pub(super) async fn new_if(
        store: &dyn Store,
        needs: fn(Capabilities) -> bool,
    ) -> Option<TestClient> {
        Some(TestClient::new(store).await).filter(|client| needs(client.capabilities()))
    }

    pub(super) fn capabilities(&self) -> Capabilities {
        self.engine.capabilities()
    }

    /// Returns a new, unsent attempt to acquire `resource` as a mutex, with [`long_terms`].
    pub(super) fn attempt(&self, resource: &ResourceName) -> Attempt {
        Attempt {
            engine: self.engine.clone(),
            timer: self.timer.clone(),
            resource: resource.clone(),
            claim: ClaimId::new(self.id, self.timer.runtime.random()),
            want: PermitRequest::MUTEX,
            terms: long_terms(),
            req_no: 0,
        }
    }

    pub(super) async fn acquire(&self, resource: &ResourceName) -> Attempt {
        self.attempt(resource).acquire().await
    }

    pub(super) async fn inspect(&self, resource: &ResourceName) -> Inspection {
        let reply = self.engine.inspect(resource.clone(), self.timer.deadline());
        expect_ok(self.timer.run(reply).await)
    }

    pub(super) async fn watch(
        &self,
        resource: &ResourceName,
        seen: Inspection,
    ) -> Result<Inspection, Error> {
        self.timer
            .run(self.engine.watch(resource.clone(), seen))
            .await
    }

    pub(super) async fn list(&self) -> Vec<Inspection> {
        let reply = self.engine.list(self.timer.deadline());
        expect_ok(self.timer.run(reply).await)
    }

    /// Changes the number of permits. Returns the previous number.
    pub(super) async fn resize(&self, resource: &ResourceName, permits: u32) -> Option<u32> {
        let reply = self
            .engine
            .resize(resource.clone(), permits, self.timer.deadline());
        expect_ok(self.timer.run(reply).await)
    }

    /// Waits for a hand-off to `attempt`: for a push if the engine pushes, otherwise by polling.
    pub(super) async fn await_hand_off(&mut self, attempt: &mut Attempt) -> Grant {
        if !self.capabilities().push {
            return attempt.poll_until_granted().await;
        }

        let grant = self.recv_grant(attempt.claim).await;
        assert_eq!(
            grant.bound,
            LeaseSpan::FromClaim(attempt.last_request()),
            "a pushed grant must name the last request that reached the queue entry"
        );
        grant
    }

    pub(super) async fn recv_grant(&mut self, claim: ClaimId) -> Grant {
        let pick = |event: &Event| match event {
            Event::Granted(grant) if grant.claim == claim => Some(*grant),
            _ => None,
        };
        self.recv_event("a pushed grant", pick).await
    }

    pub(super) async fn recv_revoked(&mut self, claim: ClaimId) {
        let pick = |event: &Event| {
            matches!(event, Event::Revoked(revoked) if *revoked == claim).then_some(())
        };
        self.recv_event("a revocation event", pick).await;
    }

    pub(super) fn drain_events(&mut self) -> Vec<Event> {
        while let Ok(event) = self.inbox.try_recv() {
            self.pending.push(event);
        }
        std::mem::take(&mut self.pending)
    }

    async fn recv_event<T>(&mut self, label: &str, pick: impl Fn(&Event) -> Option<T>) -> T {
        let timeout = self.timer.timeout;
        let deadline = self.timer.deadline();
        loop {
            if let Some(at) = self.pending.iter().position(|event| pick(event).is_some()) {
                return pick(&self.pending.remove(at)).expect("the event has just matched");
            }

            match self
                .timer
                .runtime
                .timeout_at(deadline, self.inbox.recv())
                .await
            {
                Some(Some(event)) => self.pending.push(event),
                Some(None) => panic!("the event stream closed before {label}"),
                None => panic!(
                    "{label} did not arrive within {timeout:?}; got {:?}",
                    self.pending
                ),
            }
        }
    }
}

#[derive(Clone)]
struct Timer {
    runtime: Runtime,
    timeout: Duration,
}

impl Timer {
    fn deadline(&self) -> Instant {
        self.runtime.now() + self.timeout
    }

    async fn run<T>(&self, reply: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        // Wait past the request's own deadline, so that the engine can report its timeout first.
        let limit = self.timeout * 2;
        let reply = self
            .runtime
            .timeout_at(self.runtime.now() + limit, reply)
            .await;
        reply.unwrap_or_else(|| panic!("a request did not complete within {limit:?}"))
    }
}

pub(super) fn client_info(client_id: u64) -> ClientInfo {
    ClientInfo {
        host: "host of the suite".to_owned(),
        pid: std::process::id(),
        program: "conformance".to_owned(),
        label: Some(format!("client {client_id:x}")),
    }
}

/// One claim of a client, with methods that send its requests and check the replies.
pub(super) struct Attempt {
    engine: Requester,
    timer: Timer,
    pub(super) resource: ResourceName,
    pub(super) claim: ClaimId,
    pub(super) want: PermitRequest,
    pub(super) terms: LeaseTerms,
    req_no: u32,
}

impl Attempt {
    pub(super) fn with(mut self, terms: LeaseTerms) -> Attempt {
        self.terms = terms;
        self
    }

    /// Requests `permits` of `capacity`.
    pub(super) fn permits(mut self, permits: u32, capacity: u32) -> Attempt {
        self.want = PermitRequest::new(permits, capacity).expect("suites request valid permits");
        self
    }

    pub(super) fn last_request(&self) -> ReqNo {
        ReqNo(self.req_no)
    }

    /// Skips a request number, and returns a copy of the claim that can send that request later.
    pub(super) fn delay_next_request(&mut self) -> Attempt {
        let delayed = Attempt {
            engine: self.engine.clone(),
            timer: self.timer.clone(),
            resource: self.resource.clone(),
            ..*self
        };
        self.req_no += 1;
        delayed
    }

    fn new_request(&self, operation: Operation) -> Request {
        let request = Request::new(self.resource.clone(), self.claim, self.terms, operation);
        Request {
            want: self.want,
            deadline: self.timer.deadline(),
            ..request
        }
    }

    pub(super) async fn send_claim(&mut self, wait: bool) -> ClaimReply {
        expect_ok(self.try_send_claim(wait).await)
    }

    pub(super) async fn try_send_claim(&mut self, wait: bool) -> Result<ClaimReply, Error> {
        let first = self.req_no == 0;
        self.req_no += 1;
        let claim = Operation::Claim(ClaimOptions {
            no: ReqNo(self.req_no),
            first,
            wait,
            spare: 0,
        });
        let req = Request {
            awaited: first,
            ..self.new_request(claim)
        };
        self.timer.run(self.engine.claim(req)).await
    }

    pub(super) async fn expect_granted(&mut self) -> Token {
        match self.send_claim(true).await {
            ClaimReply::Granted(grant) => self.check_grant(grant),
            other => {
                panic!(
                    "{:?} of {:?} must be granted, got {other:?}",
                    self.claim, self.resource
                )
            }
        }
    }

    pub(super) async fn acquire(mut self) -> Attempt {
        self.expect_granted().await;
        self
    }

    pub(super) async fn expect_queued(&mut self) -> Blocker {
        match self.expect_queued_or_granted().await {
            ClaimReply::Queued(blocker) => blocker,
            other => {
                panic!(
                    "{:?} of {:?} must be queued, got {other:?}",
                    self.claim, self.resource
                )
            }
        }
    }

    pub(super) async fn expect_queued_or_granted(&mut self) -> ClaimReply {
        let reply = self.send_claim(true).await;
        let is_ok = matches!(reply, ClaimReply::Queued(_) | ClaimReply::Granted(_));
        assert!(
            is_ok,
            "{:?} of {:?} must be queued or granted, got {reply:?}",
            self.claim, self.resource
        );
        reply
    }

    /// Sends a non-blocking claim, whose reply must be busy.
    pub(super) async fn expect_busy(&mut self) -> Blocker {
        match self.send_claim(false).await {
            ClaimReply::Busy(blocker) => blocker,
            other => panic!(
                "{:?} of {:?} must be busy, got {other:?}",
                self.claim, self.resource
            ),
        }
    }

    pub(super) async fn poll_until_granted(&mut self) -> Grant {
        let timeout = self.timer.timeout;
        let deadline = self.timer.deadline();
        loop {
            match self.send_claim(true).await {
                ClaimReply::Granted(grant) => {
                    self.check_grant(grant);
                    return grant;
                }
                ClaimReply::Stale => panic!("{:?} is stale, but was not released", self.claim),
                ClaimReply::Queued(_) | ClaimReply::Busy(_) => {}
            }

            assert!(
                self.timer.runtime.now() < deadline,
                "{:?} was not granted {:?} within {timeout:?}",
                self.claim,
                self.resource
            );
            self.timer.runtime.sleep(POLL_INTERVAL).await;
        }
    }

    fn check_grant(&self, grant: Grant) -> Token {
        assert_eq!(
            grant.claim, self.claim,
            "the grant must be for the requesting claim"
        );

        // Without hand-offs, a waiter's poll may have taken the lock shortly before this request.
        let may_have_polled = self.req_no > 1 && !self.engine.capabilities().hand_off;
        let LeaseTerms {
            ttl,
            heartbeat_interval,
            ..
        } = self.terms;
        let shortest = if may_have_polled {
            ttl.saturating_sub(heartbeat_interval)
        } else {
            ttl
        };
        assert!(
            matches!(grant.bound, LeaseSpan::FromSend(left) if (shortest..=ttl).contains(&left)),
            "a grant in a reply must last the full TTL from the write that made it: {grant:?}"
        );
        grant.token
    }

    pub(super) async fn renew(&self) -> RenewReply {
        self.renew_as(false).await
    }

    pub(super) async fn renew_as(&self, detached: bool) -> RenewReply {
        self.send_renewal(detached, 0).await
    }

    pub(super) async fn renew_with_tokens(&self, tokens: u32) -> Renewed {
        match self.send_renewal(false, tokens).await {
            RenewReply::Renewed(renewed) => renewed,
            RenewReply::Lost => panic!("a holder's renewal must succeed"),
        }
    }

    async fn send_renewal(&self, detached: bool, tokens: u32) -> RenewReply {
        let req = self.new_request(Operation::Renew { detached, tokens });
        expect_ok(self.timer.run(self.engine.renew(req)).await)
    }

    pub(super) async fn expect_renewed(&self) {
        assert_eq!(
            self.renew().await.bound(),
            Some(LeaseSpan::FromSend(self.terms.ttl)),
            "a holder's renewal must succeed"
        );
    }

    /// Sends a renewal, which must report that the claim does not hold the lock.
    pub(super) async fn expect_lost(&self) {
        assert_eq!(
            self.renew().await,
            RenewReply::Lost,
            "{:?} must not hold {:?}",
            self.claim,
            self.resource
        );
    }

    pub(super) async fn release(&self, mode: ReleaseMode) -> ReleaseReply {
        // An engine may choose the connection by `awaited`. All earlier requests have their
        // replies, so either value is valid, and this condition makes the suites use both.
        let req = Request {
            awaited: self.req_no <= 2,
            ..self.new_request(Operation::Release(mode))
        };
        expect_ok(self.timer.run(self.engine.release(req)).await)
    }

    /// Releases the hold or the queue entry, which must exist.
    pub(super) async fn expect_released(&self) {
        let reply = self
            .release(ReleaseMode::Own {
                keep: Duration::ZERO,
            })
            .await;
        let Attempt {
            claim, resource, ..
        } = self;
        assert_eq!(
            reply,
            ReleaseReply::Released,
            "release of {claim:?} on {resource:?}"
        );
    }

    /// Revokes this claim as `operator`, which must find it.
    pub(super) async fn revoke_by(&self, operator: &TestClient, mode: ReleaseMode) {
        assert_eq!(
            self.via(operator).release(mode).await,
            ReleaseReply::Released
        );
    }

    /// Sends a release, which must report that another claim holds the lock.
    pub(super) async fn expect_taken(&self) {
        let reply = self
            .release(ReleaseMode::Own {
                keep: Duration::ZERO,
            })
            .await;
        assert_matches!(
            reply,
            ReleaseReply::Taken(_),
            "another claim must hold {:?}, got {reply:?}",
            self.resource
        );
    }

    /// Returns the same claim, with its requests sent by another client, such as an operator.
    pub(super) fn via(&self, client: &TestClient) -> Attempt {
        Attempt {
            claim: self.claim,
            want: self.want,
            terms: self.terms,
            req_no: self.req_no,
            ..client.attempt(&self.resource)
        }
    }
}

pub(super) fn unique_name(store: &dyn Store) -> ResourceName {
    name(&format!(
        "conformance:{:016x}:run",
        store.runtime().random()
    ))
}

pub(super) fn name(text: &str) -> ResourceName {
    ResourceName::new(text).expect("suites use valid names")
}

/// Asserts that `resource` has no holders or waiters, and that the store keeps nothing of it.
pub(super) async fn assert_clean(store: &dyn Store, client: &TestClient, resource: &ResourceName) {
    store.settle(resource).await;

    let inspection = client.inspect(resource).await;
    assert!(
        inspection.holders.is_empty() && inspection.waiters.is_empty(),
        "{resource:?} must have no holders or waiters: {inspection:?}"
    );

    // An engine may write the entries for `list` in the background.
    let is_unlisted = async || {
        !client
            .list()
            .await
            .iter()
            .any(|inspection| inspection.resource == *resource)
    };
    eventually(store, "an unused resource leaves the list", is_unlisted).await;

    let residue = store.residue(resource).await;
    assert!(
        residue.is_empty(),
        "the store must keep nothing of an unused resource: {residue:?}"
    );
}

pub(super) async fn eventually(store: &dyn Store, label: &str, condition: impl AsyncFn() -> bool) {
    let timeout = store.timeout();
    let deadline = store.runtime().now() + store.timeout();
    while !condition().await {
        assert!(
            store.runtime().now() < deadline,
            "{label}: not within {timeout:?}"
        );
        store.runtime().sleep(POLL_INTERVAL).await;
    }
}

/// Asserts that at least `duration` has passed since `sent`. Call it right after a grant.
pub(super) fn assert_elapsed(store: &dyn Store, sent: Instant, duration: Duration) {
    // Sound on any machine: the store's timer started after `sent` and fired before now. The margin
    // is for stores that count in milliseconds.
    let waited = store.runtime().now().since(sent);
    assert!(
        waited + Duration::from_millis(20) >= duration,
        "others must wait for {duration:?}, but one was granted after {waited:?}"
    );
}

pub(super) fn states(claims: &[ClaimInfo]) -> Vec<(Option<ClaimId>, ClaimState)> {
    claims.iter().map(|info| (info.claim, info.state)).collect()
}

fn expect_ok<T>(reply: Result<T, Error>) -> T {
    reply.unwrap_or_else(|error| panic!("the request failed: {error}"))
}

//! The test clients of the suites, and their attempts to acquire a lock.

use super::Requester;
use super::Store;
use crate::engine::{
    Capabilities, ClaimInfo, ClaimState, ClientInfo, Event, Inspection, Operation, Request,
};
use crate::error::Error;
use crate::world::World;
use leasehold_core::{
    Blocker, ClaimId, ClaimOptions, ClaimReply, Grant, Instant, LeaseSpan, LeaseTerms, ReleaseMode,
    ReleaseReply, RenewReply, Renewed, ReqNo, ResourceName, Token, Want,
};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;

pub(super) const GLANCE: Duration = Duration::from_millis(20);

pub(super) const BRIEF: Duration = Duration::from_millis(600);

/// Terms under which nothing expires while a suite runs, even on a slow machine.
pub(super) fn lasting() -> LeaseTerms {
    let second = Duration::from_secs(1);
    LeaseTerms {
        ttl: second * 90,
        lock_delay: Duration::ZERO,
        place_life: second * 60,
        place_margin: second,
    }
}

/// Terms under which a lease and a queue entry expire soon.
pub(super) fn brief() -> LeaseTerms {
    LeaseTerms {
        ttl: BRIEF,
        lock_delay: Duration::ZERO,
        place_life: BRIEF / 4 * 3,
        place_margin: BRIEF / 4,
    }
}

pub(super) fn permits_and_queue(can: Capabilities) -> bool {
    can.permits && can.queue
}

/// One client of the store under test.
pub(super) struct Actor {
    pub(super) client: u64,
    pub(super) engine: Requester,
    pace: Pace,
    inbox: UnboundedReceiver<Event>,
    /// Events that arrived during the wait for another one.
    heard: Vec<Event>,
}

impl Actor {
    pub(super) async fn join(store: &dyn Store) -> Actor {
        let pace = Pace { world: store.world().clone(), patience: store.patience() };
        let client = pace.world.random();
        let open = |context| async { Ok(store.connect(context).await) };
        let opened = Requester::open((&pace.world, client, about(client)), open).await;
        let (engine, inbox) = opened.expect("the fixture connects or panics");
        Actor { client, engine, pace, inbox, heard: Vec::new() }
    }

    /// Returns a new client, or `None` if the engine lacks what the suite `needs`.
    pub(super) async fn join_if(
        store: &dyn Store,
        needs: fn(Capabilities) -> bool,
    ) -> Option<Actor> {
        Some(Actor::join(store).await).filter(|actor| needs(actor.capabilities()))
    }

    pub(super) fn capabilities(&self) -> Capabilities {
        self.engine.capabilities()
    }

    /// Returns a new, unsent attempt to acquire `resource` as a mutex, with [`long_terms`].
    pub(super) fn attempt(&self, resource: &ResourceName) -> Attempt {
        Attempt {
            engine: self.engine.clone(),
            pace: self.pace.clone(),
            resource: resource.clone(),
            claim: ClaimId::new(self.client, self.pace.world.random()),
            want: Want::ALL_OF_ONE,
            terms: lasting(),
            asked: 0,
        }
    }

    pub(super) async fn holder(&self, resource: &ResourceName) -> Attempt {
        self.attempt(resource).holding().await
    }

    pub(super) async fn inspect(&self, resource: &ResourceName) -> Inspection {
        let answer = self.engine.inspect(resource.clone(), self.pace.io_deadline());
        expect(self.pace.within(answer).await)
    }

    pub(super) async fn watched(
        &self,
        resource: &ResourceName,
        seen: Inspection,
    ) -> Result<Inspection, Error> {
        self.pace.within(self.engine.watch(resource.clone(), seen)).await
    }

    pub(super) async fn list(&self) -> Vec<Inspection> {
        let answer = self.engine.list(self.pace.io_deadline());
        expect(self.pace.within(answer).await)
    }

    /// Changes the number of permits. Returns the previous number.
    pub(super) async fn resized(&self, resource: &ResourceName, permits: u32) -> Option<u32> {
        let answer = self.engine.resize(resource.clone(), permits, self.pace.io_deadline());
        expect(self.pace.within(answer).await)
    }

    /// Waits for a hand-off to `attempt`: for a push if the engine pushes, otherwise by polling.
    pub(super) async fn handed(&mut self, attempt: &mut Attempt) -> Grant {
        if !self.capabilities().push {
            return attempt.until_granted().await;
        }
        let grant = self.hear_grant(attempt.claim).await;
        assert_eq!(
            grant.bound,
            LeaseSpan::FromClaim(attempt.last_ask()),
            "a pushed grant must name the last request that reached the queue entry"
        );
        grant
    }

    pub(super) async fn hear_grant(&mut self, claim: ClaimId) -> Grant {
        let pick = |notice: &Event| match notice {
            Event::Granted(grant) if grant.claim == claim => Some(*grant),
            _ => None,
        };
        self.hear("a pushed grant", pick).await
    }

    pub(super) async fn hear_revoked(&mut self, claim: ClaimId) {
        let pick = |notice: &Event| {
            matches!(notice, Event::Revoked(revoked) if *revoked == claim).then_some(())
        };
        self.hear("a revocation event", pick).await;
    }

    pub(super) fn left_over(&mut self) -> Vec<Event> {
        while let Ok(notice) = self.inbox.try_recv() {
            self.heard.push(notice);
        }
        std::mem::take(&mut self.heard)
    }

    async fn hear<T>(&mut self, what: &str, pick: impl Fn(&Event) -> Option<T>) -> T {
        let (patience, deadline) = (self.pace.patience, self.pace.io_deadline());
        loop {
            if let Some(at) = self.heard.iter().position(|notice| pick(notice).is_some()) {
                return pick(&self.heard.remove(at)).expect("the event has just matched");
            }
            match self.pace.world.until(deadline, self.inbox.recv()).await {
                Some(Some(notice)) => self.heard.push(notice),
                Some(None) => panic!("the event stream closed before {what}"),
                None => panic!("{what} did not arrive within {patience:?}; got {:?}", self.heard),
            }
        }
    }
}

#[derive(Clone)]
struct Pace {
    world: World,
    patience: Duration,
}

impl Pace {
    fn io_deadline(&self) -> Instant {
        self.world.now() + self.patience
    }

    async fn within<T>(&self, answer: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let limit = self.patience * 2;
        let answer = self.world.until(self.world.now() + limit, answer).await;
        answer.unwrap_or_else(|| panic!("a request did not complete within {limit:?}"))
    }
}

pub(super) fn about(client: u64) -> ClientInfo {
    ClientInfo {
        host: "host of the suite".to_owned(),
        pid: std::process::id(),
        program: "conformance".to_owned(),
        label: Some(format!("client {client:x}")),
    }
}

/// One claim of a client, with methods that send its requests and check the replies.
pub(super) struct Attempt {
    engine: Requester,
    pace: Pace,
    pub(super) resource: ResourceName,
    pub(super) claim: ClaimId,
    pub(super) want: Want,
    pub(super) terms: LeaseTerms,
    asked: u32,
}

impl Attempt {
    pub(super) fn with(mut self, terms: LeaseTerms) -> Attempt {
        self.terms = terms;
        self
    }

    /// Requests `permits` of `capacity`.
    pub(super) fn wanting(mut self, permits: u32, capacity: u32) -> Attempt {
        self.want = Want::new(permits, capacity).expect("suites request valid permits");
        self
    }

    pub(super) fn last_ask(&self) -> ReqNo {
        ReqNo(self.asked)
    }

    fn request(&self, operation: Operation) -> Request {
        let request = Request::new(self.resource.clone(), self.claim, self.terms, operation);
        Request { want: self.want, deadline: self.pace.io_deadline(), ..request }
    }

    pub(super) async fn ask(&mut self, wait: bool) -> ClaimReply {
        expect(self.ask_or_error(wait).await)
    }

    pub(super) async fn ask_or_error(&mut self, wait: bool) -> Result<ClaimReply, Error> {
        let first = self.asked == 0;
        self.asked += 1;
        let claim = Operation::Claim(ClaimOptions { no: ReqNo(self.asked), first, wait, spare: 0 });
        let call = Request { awaited: first, ..self.request(claim) };
        self.pace.within(self.engine.claim(call)).await
    }

    pub(super) async fn granted(&mut self) -> Token {
        match self.ask(true).await {
            ClaimReply::Granted(grant) => self.check(grant),
            other => {
                panic!("{:?} of {:?} must be granted, got {other:?}", self.claim, self.resource)
            }
        }
    }

    pub(super) async fn holding(mut self) -> Attempt {
        self.granted().await;
        self
    }

    pub(super) async fn queued(&mut self) -> Blocker {
        match self.queued_or_granted().await {
            ClaimReply::Queued(contention) => contention,
            other => {
                panic!("{:?} of {:?} must be queued, got {other:?}", self.claim, self.resource)
            }
        }
    }

    pub(super) async fn queued_or_granted(&mut self) -> ClaimReply {
        let reply = self.ask(true).await;
        let fine = matches!(reply, ClaimReply::Queued(_) | ClaimReply::Granted(_));
        assert!(
            fine,
            "{:?} of {:?} must be queued or granted, got {reply:?}",
            self.claim, self.resource
        );
        reply
    }

    /// Sends a non-blocking claim, whose reply must be busy.
    pub(super) async fn busy(&mut self) -> Blocker {
        match self.ask(false).await {
            ClaimReply::Busy(contention) => contention,
            other => panic!("{:?} of {:?} must be busy, got {other:?}", self.claim, self.resource),
        }
    }

    pub(super) async fn until_granted(&mut self) -> Grant {
        let (patience, deadline) = (self.pace.patience, self.pace.io_deadline());
        loop {
            match self.ask(true).await {
                ClaimReply::Granted(grant) => {
                    self.check(grant);
                    return grant;
                }
                ClaimReply::Stale => panic!("{:?} is stale, but was not released", self.claim),
                ClaimReply::Queued(_) | ClaimReply::Busy(_) => {}
            }
            assert!(
                self.pace.world.now() < deadline,
                "{:?} was not granted {:?} within {patience:?}",
                self.claim,
                self.resource
            );
            self.pace.world.sleep(GLANCE).await;
        }
    }

    fn check(&self, grant: Grant) -> Token {
        assert_eq!(grant.claim, self.claim, "the grant must be for the requesting claim");
        assert_eq!(
            grant.bound,
            LeaseSpan::FromSend(self.terms.ttl),
            "a grant in a reply must last the full TTL from when the request was sent"
        );
        grant.token
    }

    pub(super) async fn renew(&self) -> RenewReply {
        self.renew_as(false).await
    }

    pub(super) async fn renew_as(&self, detached: bool) -> RenewReply {
        self.renew_for(detached, 0).await
    }

    pub(super) async fn renewed_with(&self, tokens: u32) -> Renewed {
        match self.renew_for(false, tokens).await {
            RenewReply::Renewed(renewed) => renewed,
            RenewReply::Lost => panic!("a holder's renewal must succeed"),
        }
    }

    async fn renew_for(&self, detached: bool, tokens: u32) -> RenewReply {
        let call = self.request(Operation::Renew { detached, tokens });
        expect(self.pace.within(self.engine.renew(call)).await)
    }

    pub(super) async fn renewed(&self) {
        assert_eq!(
            self.renew().await.bound(),
            Some(LeaseSpan::FromSend(self.terms.ttl)),
            "a holder's renewal must succeed"
        );
    }

    /// Sends a renewal, which must report that the claim does not hold the lock.
    pub(super) async fn lost(&self) {
        assert_eq!(
            self.renew().await,
            RenewReply::Lost,
            "{:?} must not hold {:?}",
            self.claim,
            self.resource
        );
    }

    pub(super) async fn release(&self, manner: ReleaseMode) -> ReleaseReply {
        // All earlier requests have their replies, so the release may take either path.
        let call = Request { awaited: self.asked <= 2, ..self.request(Operation::Release(manner)) };
        expect(self.pace.within(self.engine.release(call)).await)
    }

    /// Releases the hold or the queue entry, which must exist.
    pub(super) async fn released(&self) {
        let reply = self.release(ReleaseMode::Own { keep: Duration::ZERO }).await;
        let Attempt { claim, resource, .. } = self;
        assert_eq!(reply, ReleaseReply::Released, "release of {claim:?} on {resource:?}");
    }

    /// Revokes this claim as `operator`, which must find it.
    pub(super) async fn revoked_by(&self, operator: &Actor, manner: ReleaseMode) {
        assert_eq!(self.seen_by(operator).release(manner).await, ReleaseReply::Released);
    }

    /// Sends a release, which must report that another claim holds the lock.
    pub(super) async fn taken(&self) {
        let reply = self.release(ReleaseMode::Own { keep: Duration::ZERO }).await;
        assert!(
            matches!(reply, ReleaseReply::Taken(_)),
            "another claim must hold {:?}, got {reply:?}",
            self.resource
        );
    }

    /// Returns the same claim, with its requests sent by another client, such as an operator.
    pub(super) fn seen_by(&self, actor: &Actor) -> Attempt {
        Attempt {
            claim: self.claim,
            want: self.want,
            terms: self.terms,
            asked: self.asked,
            ..actor.attempt(&self.resource)
        }
    }
}

pub(super) fn fresh_name(store: &dyn Store) -> ResourceName {
    name(&format!("conformance:{:016x}:run", store.world().random()))
}

pub(super) fn name(text: &str) -> ResourceName {
    ResourceName::new(text).expect("suites use valid names")
}

/// Asserts that `resource` has no holders or waiters, and that the store keeps nothing of it.
pub(super) async fn no_residue(store: &dyn Store, actor: &Actor, resource: &ResourceName) {
    let shown = actor.inspect(resource).await;
    assert!(
        shown.holders.is_empty() && shown.waiters.is_empty(),
        "{resource:?} must have no holders or waiters: {shown:?}"
    );
    // An engine may write the entries for `list` in the background.
    let gone =
        async || !actor.list().await.iter().any(|inspection| inspection.resource == *resource);
    eventually(store, "an unused resource leaves the list", gone).await;
    let residue = store.residue(resource).await;
    assert!(residue.is_empty(), "the store must keep nothing of an unused resource: {residue:?}");
}

pub(super) async fn eventually(store: &dyn Store, what: &str, condition: impl AsyncFn() -> bool) {
    let (patience, deadline) = (store.patience(), store.world().now() + store.patience());
    while !condition().await {
        assert!(store.world().now() < deadline, "{what}: not within {patience:?}");
        store.world().sleep(GLANCE).await;
    }
}

/// Asserts that at least `duration` has passed since `sent`. Call it right after a grant.
pub(super) fn not_before(store: &dyn Store, sent: Instant, span: Duration) {
    // Sound on any machine: the store's timer started after `sent` and fired before now. The margin
    // is for stores that count in milliseconds.
    let waited = store.world().now().since(sent);
    assert!(
        waited + Duration::from_millis(20) >= span,
        "others must wait for {span:?}, but one was granted after {waited:?}"
    );
}

pub(super) fn claims(parties: &[ClaimInfo]) -> Vec<(Option<ClaimId>, ClaimState)> {
    parties.iter().map(|party| (party.claim, party.state)).collect()
}

fn expect<T>(answer: Result<T, Error>) -> T {
    answer.unwrap_or_else(|error| panic!("the request failed: {error}"))
}

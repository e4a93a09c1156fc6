//! A test client that sends requests directly to the Redis engine, without the driver.

use leasehold::conformance::Requester;
use leasehold::engine::{ClientInfo, Engine, Event, Operation, Request};
use leasehold::engines::redis::{RedisEngine, RedisOptions};
use leasehold::world::World;
use leasehold::{ClaimId, Error, Instant, ResourceName, Token};
use leasehold_core::{
    ClaimOptions, ClaimReply, Grant, LeaseTerms, ReleaseMode, ReleaseReply, RenewReply, ReqNo,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;

/// How long a test waits for an expected reply, event or condition.
pub const PATIENCE: Duration = Duration::from_secs(20);
pub const PLAIN: ReleaseMode = ReleaseMode::Own { keep: Duration::ZERO };

/// Returns lease terms under which nothing expires during a test.
pub fn lasting() -> LeaseTerms {
    let second = Duration::from_secs(1);
    LeaseTerms {
        ttl: second * 90,
        lock_delay: Duration::ZERO,
        place_life: second * 60,
        place_margin: second,
    }
}

pub fn name(text: &str) -> ResourceName {
    ResourceName::new(text).unwrap()
}

pub struct Client {
    pub engine: Requester,
    pub redis: Arc<RedisEngine>,
    pub world: World,
    pub id: u64,
    inbox: UnboundedReceiver<Event>,
}

impl Client {
    pub async fn join(url: &str) -> Client {
        Client::try_join(url)
            .await
            .unwrap_or_else(|error| panic!("the server must be reachable: {error}"))
    }

    pub async fn try_join(url: &str) -> Result<Client, Error> {
        Client::join_with(url, RedisOptions::new()).await
    }

    pub async fn join_with(url: &str, options: RedisOptions) -> Result<Client, Error> {
        let world = World::with_thread("redis").unwrap();
        let id = world.random();
        let about = ClientInfo { host: "here".into(), pid: 1, program: "test".into(), label: None };
        let mut opened = None;
        let open = async |context| {
            let redis = RedisEngine::connect(url, options, context).await?;
            Ok(opened.insert(redis).clone() as Arc<dyn Engine>)
        };
        let (engine, inbox) = Requester::open((&world, id, about), open).await?;
        let redis = opened.expect("the closure has opened the engine");
        Ok(Client { engine, redis, world, id, inbox })
    }

    pub fn fresh(&self) -> ClaimId {
        ClaimId::new(self.id, self.world.random())
    }

    pub fn within(&self, span: Duration) -> Instant {
        self.world.now() + span
    }

    /// Builds claim request number `no`. A task awaits the first; later ones are driver retries.
    pub fn call(&self, resource: &str, claim: ClaimId, (no, wait): (u32, bool)) -> Request {
        let ask = ClaimOptions { no: ReqNo(no), first: no == 1, wait, spare: 0 };
        Request { awaited: no == 1, ..self.request(resource, claim, Operation::Claim(ask)) }
    }

    pub fn request(&self, resource: &str, claim: ClaimId, operation: Operation) -> Request {
        Request {
            deadline: self.within(PATIENCE),
            ..Request::new(name(resource), claim, lasting(), operation)
        }
    }

    pub async fn ask(
        &self,
        resource: &str,
        claim: ClaimId,
        (no, wait): (u32, bool),
    ) -> Result<ClaimReply, Error> {
        self.engine.claim(self.call(resource, claim, (no, wait))).await
    }

    /// Sends a new claim, which must be granted immediately.
    pub async fn hold(&self, resource: &str) -> (ClaimId, Token) {
        let claim = self.fresh();
        match self.ask(resource, claim, (1, true)).await.unwrap() {
            ClaimReply::Granted(grant) => (claim, grant.token),
            other => panic!("{resource} must be granted, got {other:?}"),
        }
    }

    /// Sends a new claim, which must be queued. Returns its id and the number of its last request.
    pub async fn wait_for(&self, resource: &str) -> (ClaimId, ReqNo) {
        let claim = self.fresh();
        for no in 1..=2 {
            if let ClaimReply::Queued(_) = self.ask(resource, claim, (no, true)).await.unwrap() {
                return (claim, ReqNo(no));
            }
        }
        panic!("{resource} must be held, so that the claim is queued");
    }

    pub async fn renew(&self, resource: &str, claim: ClaimId) -> Result<RenewReply, Error> {
        self.renew_as(resource, claim, false).await
    }

    pub async fn renew_as(
        &self,
        resource: &str,
        claim: ClaimId,
        detached: bool,
    ) -> Result<RenewReply, Error> {
        self.engine
            .renew(self.request(resource, claim, Operation::Renew { detached, tokens: 0 }))
            .await
    }

    pub async fn release(&self, resource: &str, claim: ClaimId) -> Result<ReleaseReply, Error> {
        self.release_as(resource, claim, false).await
    }

    /// `awaited` is true for `guard.release().await`, and false for a dropped guard.
    pub async fn release_as(
        &self,
        resource: &str,
        claim: ClaimId,
        awaited: bool,
    ) -> Result<ReleaseReply, Error> {
        let request = self.request(resource, claim, Operation::Release(PLAIN));
        self.engine.release(Request { awaited, ..request }).await
    }

    /// Waits for the first event that `filter` accepts.
    pub async fn hear<T>(&mut self, what: &str, pick: impl Fn(Event) -> Option<T>) -> T {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            let notice = tokio::time::timeout_at(deadline, self.inbox.recv()).await;
            let notice = notice.unwrap_or_else(|_| panic!("timed out after {PATIENCE:?}: {what}"));
            if let Some(found) = pick(notice.expect("the engine keeps the channel open")) {
                return found;
            }
        }
    }

    pub async fn hear_grant(&mut self, claim: ClaimId) -> Grant {
        let pick = |notice| match notice {
            Event::Granted(grant) if grant.claim == claim => Some(grant),
            _ => None,
        };
        self.hear("a pushed grant", pick).await
    }

    /// Waits until the engine has reconnected, which it reports to each of its claims.
    pub async fn hear_reconnect(&mut self) {
        self.hear("a reconnect", |event| matches!(event, Event::AskAgain(_)).then_some(())).await;
    }
}

/// Polls until `condition` is true.
pub async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + PATIENCE;
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "{what}: not within {PATIENCE:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

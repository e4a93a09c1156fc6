//! A test client that sends requests directly to the Redis engine, without the driver.

use futures_util::future::{join, join_all};
use leasehold::conformance::Requester;
use leasehold::engine::{ClientInfo, Event, Operation, Request};
use leasehold::engines;
use leasehold::runtime::Runtime;
use leasehold::{ClaimId, Error, Instant, ResourceName, Token};
use leasehold_core::{
    ClaimOptions, ClaimReply, Grant, LeaseTerms, ReleaseMode, ReleaseReply, RenewReply, ReqNo,
};
use std::sync::mpsc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;

/// How long a test waits for an expected reply, event or condition.
pub const TIMEOUT: Duration = Duration::from_secs(20);
pub const NO_COOLDOWN: ReleaseMode = ReleaseMode::Own {
    keep: Duration::ZERO,
};

/// Returns lease terms under which nothing expires during a test.
pub fn long_terms() -> LeaseTerms {
    let second = Duration::from_secs(1);
    LeaseTerms {
        ttl: second * 90,
        lock_delay: Duration::ZERO,
        entry_ttl: second * 60,
        heartbeat_interval: second,
    }
}

pub fn name(text: &str) -> ResourceName {
    ResourceName::new(text).unwrap()
}

pub struct Client {
    pub engine: Requester,
    pub runtime: Runtime,
    pub id: u64,
    events: UnboundedReceiver<Event>,
}

impl Client {
    pub async fn open(url: &str) -> Client {
        Client::try_open(url)
            .await
            .unwrap_or_else(|error| panic!("the server must be reachable: {error}"))
    }

    pub async fn try_open(url: &str) -> Result<Client, Error> {
        let runtime = Runtime::with_thread("redis").unwrap();
        let id = runtime.random();
        let info = ClientInfo {
            host: "here".into(),
            pid: 1,
            program: "test".into(),
            label: None,
        };
        let open = |context| engines::open(url, context);
        let (engine, events) = Requester::open(&runtime, id, info, open).await?;
        Ok(Client {
            engine,
            runtime,
            id,
            events,
        })
    }

    pub fn new_id(&self) -> ClaimId {
        ClaimId::new(self.id, self.runtime.random())
    }

    pub fn deadline(&self, timeout: Duration) -> Instant {
        self.runtime.now() + timeout
    }

    /// Builds claim request number `no`. A task awaits the first; later ones are driver retries.
    pub fn claim_req(&self, resource: &str, claim: ClaimId, no: u32, wait: bool) -> Request {
        let options = ClaimOptions {
            no: ReqNo(no),
            first: no == 1,
            wait,
            spare: 0,
        };
        Request {
            awaited: no == 1,
            ..self.request(resource, claim, Operation::Claim(options))
        }
    }

    pub fn request(&self, resource: &str, claim: ClaimId, operation: Operation) -> Request {
        Request {
            deadline: self.deadline(TIMEOUT),
            ..Request::new(name(resource), claim, long_terms(), operation)
        }
    }

    pub async fn claim(
        &self,
        resource: &str,
        claim: ClaimId,
        no: u32,
        wait: bool,
    ) -> Result<ClaimReply, Error> {
        self.engine
            .claim(self.claim_req(resource, claim, no, wait))
            .await
    }

    /// Sends a new claim, which must be granted immediately.
    pub async fn hold(&self, resource: &str) -> (ClaimId, Token) {
        let claim = self.new_id();
        match self.claim(resource, claim, 1, true).await.unwrap() {
            ClaimReply::Granted(grant) => (claim, grant.token),
            other => panic!("{resource} must be granted, got {other:?}"),
        }
    }

    /// Acquires the locks `0`, `1` and so on. On a runtime with one thread, the first request leaves
    /// alone, and the others in a batch.
    pub async fn hold_together(&self, count: usize) -> Vec<(ClaimId, Token)> {
        join_all((0..count).map(async |lock| self.hold(&lock.to_string()).await)).await
    }

    /// Renews the locks of [`Client::hold_together`], and returns which of them are still held.
    pub async fn renew_together(&self, holds: &[(ClaimId, Token)]) -> Vec<Option<bool>> {
        let renew = async |lock: usize| {
            let reply = self.renew(&lock.to_string(), holds[lock].0).await.ok()?;
            Some(matches!(reply, RenewReply::Renewed(_)))
        };

        // Renewals use the connection of the driver thread. If that thread ran meanwhile, it could
        // write each of them before the next one is sent.
        let pause = self.pause_driver().await;
        let renewals = join_all((0..holds.len()).map(renew));
        join(renewals, async move { drop(pause) }).await.0
    }

    /// Blocks the driver thread until the result is dropped.
    async fn pause_driver(&self) -> mpsc::Sender<()> {
        let (pause, resumed) = mpsc::channel();
        let (report_paused, paused) = oneshot::channel();
        self.runtime.spawn(async move {
            report_paused.send(()).unwrap();
            resumed.recv().unwrap_err();
        });

        paused.await.unwrap();
        pause
    }

    /// Releases the locks of [`Client::hold_together`].
    pub async fn release_together(
        &self,
        holds: &[(ClaimId, Token)],
    ) -> Vec<Result<ReleaseReply, Error>> {
        let release = async |lock: usize| {
            self.release_with(&lock.to_string(), holds[lock].0, true)
                .await
        };
        join_all((0..holds.len()).map(release)).await
    }

    /// Sends a new claim, which must be queued. Returns its id and the number of its last request.
    pub async fn enqueue(&self, resource: &str) -> (ClaimId, ReqNo) {
        let claim = self.new_id();
        for no in 1..=2 {
            if let ClaimReply::Queued(_) = self.claim(resource, claim, no, true).await.unwrap() {
                return (claim, ReqNo(no));
            }
        }
        panic!("{resource} must be held, so that the claim is queued");
    }

    pub async fn renew(&self, resource: &str, claim: ClaimId) -> Result<RenewReply, Error> {
        self.renew_with(resource, claim, false).await
    }

    pub async fn renew_with(
        &self,
        resource: &str,
        claim: ClaimId,
        detached: bool,
    ) -> Result<RenewReply, Error> {
        self.engine
            .renew(self.request(
                resource,
                claim,
                Operation::Renew {
                    detached,
                    tokens: 0,
                },
            ))
            .await
    }

    pub async fn release(&self, resource: &str, claim: ClaimId) -> Result<ReleaseReply, Error> {
        self.release_with(resource, claim, false).await
    }

    /// `awaited` is true for `guard.release().await`, and false for a dropped guard.
    pub async fn release_with(
        &self,
        resource: &str,
        claim: ClaimId,
        awaited: bool,
    ) -> Result<ReleaseReply, Error> {
        let request = self.request(resource, claim, Operation::Release(NO_COOLDOWN));
        self.engine.release(Request { awaited, ..request }).await
    }

    /// Waits for the first event that `filter` accepts.
    pub async fn recv<T>(&mut self, label: &str, filter: impl Fn(Event) -> Option<T>) -> T {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            let event = tokio::time::timeout_at(deadline, self.events.recv()).await;
            let event = event.unwrap_or_else(|_| panic!("timed out after {TIMEOUT:?}: {label}"));
            if let Some(found) = filter(event.expect("the engine keeps the channel open")) {
                return found;
            }
        }
    }

    pub async fn recv_grant(&mut self, claim: ClaimId) -> Grant {
        let filter = |event| match event {
            Event::Granted(grant) if grant.claim == claim => Some(grant),
            _ => None,
        };
        self.recv("a pushed grant", filter).await
    }

    /// Waits until the engine has reconnected, which it reports to each of its claims.
    pub async fn recv_reconnect(&mut self) {
        self.recv("a reconnect", |event| {
            matches!(event, Event::AskAgain(_)).then_some(())
        })
        .await;
    }
}

/// Polls until `condition` is true.
pub async fn eventually(label: &str, mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !condition() {
        assert!(
            tokio::time::Instant::now() < deadline,
            "{label}: not within {TIMEOUT:?}"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

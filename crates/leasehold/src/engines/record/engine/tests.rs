//! Follows requests through the engine, on stores with a short queue or a backlog.

use super::RecordEngine;
use crate::engine::{ClientInfo, Context, Engine, Event, EventSender, Operation, Reply, Request};
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{
    Change, Page, PageRequest, RecordStore, StoreProperties, Stored, Write,
};
use crate::error::Error;
use crate::runtime::{Runtime, Unpoisoned};
use async_trait::async_trait;
use leasehold_core::{
    ClaimId, ClaimOptions, ClaimReply, LeaseTerms, ReleaseMode, ReqNo, ResourceName,
};
use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// With so long a heartbeat interval, no store counts as slow.
const TERMS: LeaseTerms = LeaseTerms {
    ttl: Duration::from_hours(10),
    lock_delay: Duration::ZERO,
    entry_ttl: Duration::from_hours(3),
    heartbeat_interval: Duration::from_hours(1),
};

/// One record, with a clock that stands still. Its notifications are lost.
#[derive(Clone)]
struct OneRecord(Arc<Mutex<Stored>>);

impl OneRecord {
    fn write_if(&self, text: &str, condition: impl Fn(&Stored) -> bool) -> Write {
        let mut stored = self.0.locked();
        if !condition(&stored) {
            return Write::Conflict(stored.clone());
        }

        stored.version += 16;
        stored.token_base = stored.version;
        text.clone_into(&mut stored.text);
        Write::Done(stored.version)
    }
}

#[async_trait]
impl RecordStore for OneRecord {
    fn properties(&self) -> StoreProperties {
        StoreProperties::new("test")
    }

    fn limits_writes(&self) -> bool {
        true
    }

    fn notifies(&self) -> bool {
        true
    }

    async fn create(&self, _: &ResourceName, text: &str, _: &str) -> Result<Write, Error> {
        Ok(self.write_if(text, |stored| stored.text.is_empty()))
    }

    async fn swap(&self, _: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        Ok(self.write_if(change.text, |stored| stored.version == change.version))
    }

    async fn load(&self, _: &ResourceName) -> Result<Stored, Error> {
        Ok(self.0.locked().clone())
    }

    async fn list(&self, _: PageRequest<'_>) -> Result<Page, Error> {
        Ok(Page::default())
    }

    fn on_timeout(&self, _: &ResourceName) {}

    fn close(&self) {}
}

struct TestClient {
    id: u64,
    engine: Arc<dyn Engine>,
    events: UnboundedReceiver<Event>,
    /// The claims that were told to repeat their request.
    woken: Vec<ClaimId>,
}

impl TestClient {
    fn start(id: u64, store: &OneRecord) -> TestClient {
        TestClient::start_on(id, store.clone(), Runtime::with_thread("waiters").unwrap())
    }

    fn start_on(id: u64, store: impl RecordStore, runtime: Runtime) -> TestClient {
        let (sender, events) = unbounded_channel();
        let context = Context::new(
            runtime,
            id,
            ClientInfo::this_process(None),
            EventSender::new(move |event| drop(sender.send(event))),
        );
        let claims = Claims::new(context.events.clone(), &context.runtime);

        TestClient {
            id,
            engine: RecordEngine::start(store, &context, claims),
            events,
            woken: Vec::new(),
        }
    }

    async fn claim(&mut self, serial: u64, number: u32) -> ClaimReply {
        let options = ClaimOptions {
            no: ReqNo(number),
            first: number == 1,
            wait: true,
            spare: 0,
        };
        match self.send(serial, Operation::Claim(options)).await {
            Reply::Claim(reply) => reply.unwrap(),
            other => panic!("{other:?}"),
        }
    }

    async fn release(&mut self, serial: u64) {
        let keep = Duration::ZERO;
        self.send(serial, Operation::Release(ReleaseMode::Own { keep }))
            .await;
    }

    async fn send(&mut self, serial: u64, operation: Operation) -> Reply {
        let name = ResourceName::new("a").unwrap();
        let claim = ClaimId::new(self.id, serial);
        self.engine
            .send(Request::new(name, claim, TERMS, operation));

        loop {
            match self.events.recv().await.unwrap() {
                Event::Reply { reply, .. } => return reply,
                Event::AskAgain(claim) => self.woken.push(claim),
                other => panic!("{other:?}"),
            }
        }
    }
}

#[tokio::test]
async fn refill_wakes_the_oldest_waiters_that_are_still_outside() {
    let store = OneRecord(Arc::new(Mutex::new(Stored::absent())));
    let mut client = TestClient::start(1, &store);
    let mut other = TestClient::start(2, &store);
    client.claim(0, 1).await;
    other.claim(0, 1).await;
    for serial in 1..=4 {
        assert_matches!(client.claim(serial, 1).await, ClaimReply::Busy(_));
    }

    // The first of them joins by a swap once there is room.
    other.release(0).await;
    assert_matches!(client.claim(1, 2).await, ClaimReply::Queued(_));
    client.release(0).await;

    assert_eq!(client.woken, [2, 3].map(|serial| ClaimId::new(1, serial)));
}

/// Never responds for the lock `stuck`, and responds slowly for all others.
struct Backlogged(Runtime);

impl Backlogged {
    async fn respond<T>(&self, name: &ResourceName, response: T) -> Result<T, Error> {
        if name.as_str() == "stuck" {
            std::future::pending::<()>().await;
        }
        self.0.sleep(Duration::from_secs(3)).await;
        Ok(response)
    }
}

#[async_trait]
impl RecordStore for Backlogged {
    fn properties(&self) -> StoreProperties {
        StoreProperties::new("test")
    }

    fn notifies(&self) -> bool {
        true
    }

    async fn create(&self, name: &ResourceName, _: &str, _: &str) -> Result<Write, Error> {
        self.respond(name, Write::Done(16)).await
    }

    async fn swap(&self, name: &ResourceName, _: Change<'_>) -> Result<Write, Error> {
        self.respond(name, Write::Done(16)).await
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        self.respond(name, Stored::absent()).await
    }

    async fn list(&self, _: PageRequest<'_>) -> Result<Page, Error> {
        Ok(Page::default())
    }

    fn on_timeout(&self, _: &ResourceName) {}

    fn close(&self) {}
}

#[tokio::test]
async fn late_renewal_is_given_up_by_its_own_ttl() {
    let runtime = Runtime::with_thread("backlog").unwrap();
    let mut client = TestClient::start_on(1, Backlogged(runtime.clone()), runtime.clone());
    let claim = Operation::Claim(ClaimOptions {
        no: ReqNo(1),
        first: true,
        wait: false,
        spare: 0,
    });
    let renew = Operation::Renew {
        detached: false,
        tokens: 0,
    };
    let request = |name: &str, serial, ttl, operation| {
        let terms = LeaseTerms {
            ttl,
            heartbeat_interval: Duration::from_secs(6),
            ..TERMS
        };
        Request::new(
            ResourceName::new(name).unwrap(),
            ClaimId::new(1, serial),
            terms,
            operation,
        )
    };
    let deadline = runtime.now() + Duration::from_secs(4);
    let batch = [
        request("stuck", 0, TERMS.ttl, claim),
        request("stuck", 1, Duration::from_secs(9), renew),
    ];

    // On the driver's thread, both are queued before the first is executed.
    let engine = Arc::clone(&client.engine);
    runtime.spawn(async move {
        for request in batch {
            engine.send(Request {
                deadline,
                ..request
            });
        }
    });

    // The slow successes of other locks keep showing a backlog.
    for serial in 2..100 {
        client
            .engine
            .send(request(&serial.to_string(), serial, TERMS.ttl, claim));
        tokio::time::sleep(Duration::from_millis(200)).await;
        while let Ok(event) = client.events.try_recv() {
            if matches!(
                event,
                Event::Reply {
                    reply: Reply::Renew(Err(_)),
                    ..
                }
            ) {
                return;
            }
        }
    }
    panic!("the renewal is still awaited after twice its TTL");
}

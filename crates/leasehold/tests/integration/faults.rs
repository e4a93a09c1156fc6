//! A guard reports its loss before another client holds, under the faults that the simulator lacks.
#![cfg(feature = "redis")]

use crate::support::redis::RedisServer;
use leasehold::{Client, Guard, GuardState, LossReason};
use leasehold_testkit::clock;
use leasehold_testkit::proxy::Proxy;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

const TTL: Duration = Duration::from_secs(3);

/// A holder behind a proxy, and a contender with a direct connection. Each has its own runtime.
struct Fixture {
    server: RedisServer,
    proxy: Proxy,
    holder_runtime: Runtime,
    contender_runtime: Runtime,
    guard: Guard,
}

/// The contender's grant, and the state of the old guard at that time.
struct ContenderGrant {
    guard: Guard,
    granted_at: u64,
    old_state: GuardState,
    old_deadline: u64,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture::with_server(RedisServer::start(), "")
    }

    /// `user` is `name:password@`, or empty.
    fn with_server(server: RedisServer, user: &str) -> Fixture {
        let proxy = Proxy::for_port(server.port());
        let holder_runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let contender_runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let url = format!("redis://{user}127.0.0.1:{}", proxy.port());
        let guard = holder_runtime.block_on(async {
            let client = Client::connect(&url).await.unwrap();
            client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap()
        });
        Fixture {
            server,
            proxy,
            holder_runtime,
            contender_runtime,
            guard,
        }
    }

    fn contender_lock(&self) -> leasehold::Mutex {
        self.contender_runtime.block_on(async {
            let client = Client::connect(&self.server.url()).await.unwrap();
            client.mutex("a").unwrap().ttl(TTL)
        })
    }

    /// Injects a fault while the contender waits.
    fn assert_loss_precedes_grant(mut self, inject_fault: impl FnOnce(&mut Fixture)) {
        let lock = self.contender_lock();
        let old_guard = self.guard.clone();
        let (lost_tx, lost_rx) = channel();
        self.guard
            .on_lost(move |reason| lost_tx.send((reason, clock::now())).unwrap());
        let (grant_tx, grant_rx) = channel();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let contender = thread::spawn(move || {
            let guard = runtime.block_on(lock.acquire()).unwrap();
            let grant = ContenderGrant {
                granted_at: clock::now(),
                old_state: old_guard.state(),
                old_deadline: old_guard.deadline().as_nanos(),
                guard,
            };
            grant_tx.send(grant).unwrap();
        });
        self.await_waiter();
        assert_ne!(
            self.guard.state(),
            GuardState::Lost,
            "nothing is broken yet"
        );
        inject_fault(&mut self);
        let (reason, lost_at) = lost_rx
            .recv_timeout(TTL * 20)
            .expect("the loss is reported");
        let grant = grant_rx
            .recv_timeout(TTL * 40)
            .expect("the contender is granted");
        contender.join().unwrap();
        assert_eq!(grant.old_state, GuardState::Lost);
        assert!(
            grant.old_deadline <= grant.granted_at,
            "the old deadline must have passed"
        );
        // The callback has run by then, unless a busy machine delays its thread.
        assert!(
            lost_at <= grant.granted_at + 1_000_000_000,
            "the loss was reported {} µs after the contender's grant",
            (lost_at - grant.granted_at) / 1_000
        );
        assert_eq!(reason, LossReason::Expired);
        assert!(grant.guard.token() > self.guard.token());
        // Its threads may still be blocked.
        self.holder_runtime.shutdown_background();
    }

    fn await_waiter(&self) {
        self.contender_runtime.block_on(async {
            let client = Client::connect(&self.server.url()).await.unwrap();
            while client.inspect("a").await.unwrap().waiters.is_empty() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
    }
}

#[test]
fn loss_precedes_next_grant_when_renewals_fail() {
    let server = RedisServer::start();
    server.query::<()>(&[
        "ACL", "SETUSER", "holder", "on", ">secret", "~*", "&*", "+@all",
    ]);
    let deny_scripts = |fixture: &mut Fixture| {
        fixture
            .server
            .query::<()>(&["ACL", "SETUSER", "holder", "-evalsha", "-eval"])
    };
    Fixture::with_server(server, "holder:secret@").assert_loss_precedes_grant(deny_scripts);
}

#[test]
fn loss_precedes_next_grant_when_blocked_and_partitioned() {
    let mut blocked = None;
    let block = |fixture: &mut Fixture| {
        blocked = Some(block_every_thread(&fixture.holder_runtime));
        fixture.proxy.black_hole(true);
    };
    Fixture::new().assert_loss_precedes_grant(block);
}

#[test]
fn lock_stays_held_while_runtime_threads_are_blocked() {
    let fixture = Fixture::new();
    let lock = fixture.contender_lock();
    let _blocked = block_every_thread(&fixture.holder_runtime);
    let acquired = fixture
        .contender_runtime
        .block_on(lock.acquire_timeout(TTL * 2))
        .unwrap();
    assert!(acquired.is_none(), "the lock must still be held");
    assert_ne!(fixture.guard.state(), GuardState::Lost);
    fixture.holder_runtime.shutdown_background();
}

/// Blocks every worker until the result is dropped.
fn block_every_thread(runtime: &Runtime) -> Sender<()> {
    let (unblock, blocked) = channel::<()>();
    let blocked = Arc::new(Mutex::new(blocked));
    let (entered_tx, entered_rx) = channel();
    for _ in 0..2 {
        let blocked = Arc::clone(&blocked);
        let entered_tx = entered_tx.clone();
        runtime.spawn(async move {
            entered_tx.send(()).unwrap();
            // The first thread waits until the sender is dropped, the second for the mutex.
            let _ = blocked.lock().unwrap().recv();
        });
    }
    (0..2).for_each(|_| entered_rx.recv().unwrap());
    unblock
}

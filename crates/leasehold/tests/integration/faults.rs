//! A guard reports its loss before another client holds, under the faults that the simulator lacks.
#![cfg(feature = "redis")]

use crate::support::redis::RedisServer;
use leasehold::{Client, Guard, GuardState, LostWhy};
use leasehold_testkit::clock;
use leasehold_testkit::proxy::Proxy;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

const TTL: Duration = Duration::from_secs(3);

/// A holder behind a proxy, and a contender with a direct connection. Each has its own runtime.
struct Scene {
    server: RedisServer,
    proxy: Proxy,
    holder_runtime: Runtime,
    rival_runtime: Runtime,
    guard: Guard,
}

/// The contender's grant, and the state of the old guard at that time.
struct Grant {
    rival: Guard,
    at: u64,
    old_state: GuardState,
    old_deadline: u64,
}

impl Scene {
    fn new() -> Scene {
        Scene::of(RedisServer::start(), "")
    }

    /// `user` is `name:password@`, or empty.
    fn of(server: RedisServer, user: &str) -> Scene {
        let proxy = Proxy::for_port(server.port());
        let holder_runtime =
            Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let rival_runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let url = format!("redis://{user}127.0.0.1:{}", proxy.port());
        let guard = holder_runtime.block_on(async {
            let client = Client::connect(&url).await.unwrap();
            client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap()
        });
        Scene { server, proxy, holder_runtime, rival_runtime, guard }
    }

    fn rival(&self) -> leasehold::Mutex {
        self.rival_runtime.block_on(async {
            let client = Client::connect(&self.server.url()).await.unwrap();
            client.mutex("a").unwrap().ttl(TTL)
        })
    }

    /// Injects a fault while the contender waits.
    fn play(mut self, break_it: impl FnOnce(&mut Scene)) {
        let lock = self.rival();
        let old = self.guard.clone();
        let (told, lost) = channel();
        self.guard.on_lost(move |why| told.send((why, clock::now())).unwrap());
        let (granted, grant) = channel();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let rival_thread = thread::spawn(move || {
            let rival = runtime.block_on(lock.acquire()).unwrap();
            let seen = Grant {
                at: clock::now(),
                old_state: old.state(),
                old_deadline: old.deadline().as_nanos(),
                rival,
            };
            granted.send(seen).unwrap();
        });
        self.await_waiter();
        assert_ne!(self.guard.state(), GuardState::Lost, "nothing is broken yet");
        break_it(&mut self);
        let (why, lost_at) = lost.recv_timeout(TTL * 20).expect("the loss is reported");
        let grant = grant.recv_timeout(TTL * 40).expect("the contender is granted");
        rival_thread.join().unwrap();
        assert_eq!(grant.old_state, GuardState::Lost);
        assert!(grant.old_deadline <= grant.at, "the old deadline must have passed");
        // The callback has run by then, unless a busy machine delays its thread.
        assert!(
            lost_at <= grant.at + 1_000_000_000,
            "the loss was reported {} µs after the contender's grant",
            (lost_at - grant.at) / 1_000
        );
        assert_eq!(why, LostWhy::Expired);
        assert!(grant.rival.token() > self.guard.token());
        // Its threads may still be blocked.
        self.holder_runtime.shutdown_background();
    }

    fn await_waiter(&self) {
        self.rival_runtime.block_on(async {
            let client = Client::connect(&self.server.url()).await.unwrap();
            while client.inspect("a").await.unwrap().waiters.is_empty() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
    }
}

#[test]
fn renewals_are_answered_with_errors() {
    let server = RedisServer::start();
    server.query::<()>(&["ACL", "SETUSER", "holder", "on", ">secret", "~*", "&*", "+@all"]);
    let forbid = |scene: &mut Scene| {
        scene.server.query::<()>(&["ACL", "SETUSER", "holder", "-evalsha", "-eval"])
    };
    Scene::of(server, "holder:secret@").play(forbid);
}

#[test]
fn the_runtimes_threads_are_blocked_and_the_link_is_cut() {
    let mut blocked = None;
    let block = |scene: &mut Scene| {
        blocked = Some(block_every_thread(&scene.holder_runtime));
        scene.proxy.black_hole(true);
    };
    Scene::new().play(block);
}

#[test]
fn the_runtimes_threads_are_blocked_and_nothing_else_so_the_lock_stays_held() {
    let scene = Scene::new();
    let lock = scene.rival();
    let _blocked = block_every_thread(&scene.holder_runtime);
    let waited = scene.rival_runtime.block_on(lock.acquire_timeout(TTL * 2)).unwrap();
    assert!(waited.is_none(), "the lock must still be held");
    assert_ne!(scene.guard.state(), GuardState::Lost);
    scene.holder_runtime.shutdown_background();
}

/// Blocks every worker until the result is dropped.
fn block_every_thread(runtime: &Runtime) -> Sender<()> {
    let (unblock, blocked) = channel::<()>();
    let blocked = Arc::new(Mutex::new(blocked));
    let (inside, entered) = channel();
    for _ in 0..2 {
        let (blocked, inside) = (Arc::clone(&blocked), inside.clone());
        runtime.spawn(async move {
            inside.send(()).unwrap();
            // The first thread waits until the sender is dropped, the second for the mutex.
            let _ = blocked.lock().unwrap().recv();
        });
    }
    (0..2).for_each(|_| entered.recv().unwrap());
    unblock
}

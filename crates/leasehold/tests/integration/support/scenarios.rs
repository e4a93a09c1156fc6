//! Scenarios that the tests of several stores share, most of them with injected faults.

use super::stopwatch::Stopwatch;
use leasehold::{Client, ErrorKind, EventKind, Guard, GuardState, LockEvent, Observer};
use leasehold_testkit::proxy::Proxy;
use rustix::process::Signal;
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// For tests of expiry and renewal. A lease survives a stall of two thirds of its TTL.
pub const TTL: Duration = Duration::from_secs(4);

/// Returns the kind and message of the error with which connecting to `url` must fail.
pub async fn open_error(url: &str) -> (ErrorKind, String) {
    let error = Client::connect(url)
        .await
        .expect_err("the client must not connect");
    (error.kind(), error.to_string())
}

/// Acquires a lock whose lease no stall ends.
pub async fn acquire(client: &Client, name: &str) -> Guard {
    acquire_with_ttl(client, name, Duration::from_secs(30)).await
}

/// Acquires a lock for [`TTL`], so that a test sees it renewed or expire.
pub async fn acquire_short(client: &Client, name: &str) -> Guard {
    acquire_with_ttl(client, name, TTL).await
}

async fn acquire_with_ttl(client: &Client, name: &str, ttl: Duration) -> Guard {
    let lock = client.mutex(name).unwrap().ttl(ttl);
    let granted = lock.acquire_timeout(Duration::from_mins(1)).await.unwrap();
    granted.unwrap_or_else(|| panic!("{name} was not granted within a minute"))
}

/// Waits until the store has no holders or waiters. An orphaned lock would outlast the timeout.
pub async fn assert_no_locks(url: &str) {
    let client = Client::connect(url).await.unwrap();
    let start = Stopwatch::start();
    while !client.list().await.unwrap().is_empty() {
        assert!(
            start.elapsed() < TTL / 2,
            "a lock was left behind: {:?}",
            client.list().await.unwrap()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Polls `condition` until it is true. Panics with `message` after a minute.
pub async fn until(message: &str, mut condition: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < Duration::from_mins(1), "{message}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A dead reader expires although every writing client is too short-lived to time its lease.
pub async fn expire_dead_reader(url: &str) {
    let lock = async || {
        Client::connect(url)
            .await
            .unwrap()
            .rw_lock("prices")
            .unwrap()
    };
    let dead = lock()
        .await
        .read()
        .ttl(TTL)
        .acquire()
        .await
        .unwrap()
        .detach()
        .await
        .unwrap();
    let start = Instant::now();
    let writer = loop {
        lock()
            .await
            .read()
            .acquire()
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
        if let Some(writer) = lock().await.write().try_acquire().await.unwrap() {
            break writer;
        }
        assert!(
            start.elapsed() < Duration::from_secs(40),
            "the dead reader still holds"
        );
        tokio::time::sleep(Duration::from_millis(300)).await;
    };
    assert!(writer.token() > dead.token);
    assert!(leasehold_testkit::clock::now() >= dead.deadline.as_nanos());
}

/// Four clients contend for one lock while `inject_fault` is called every 100 ms. The lock never
/// has two holders, every client gets it, and nothing is left in the store.
pub fn take_turns(url: &str, inject_fault: impl Fn()) {
    let runtime = Runtime::new().unwrap();
    let held = Arc::new(AtomicBool::new(false));
    let stop = Arc::new(AtomicBool::new(false));
    let tasks: Vec<_> = (0..4)
        .map(|_| {
            let client = runtime.block_on(Client::connect(url)).unwrap();
            runtime.spawn(hold_repeatedly(
                client,
                Arc::clone(&held),
                Arc::clone(&stop),
            ))
        })
        .collect();
    for _ in 0..40 {
        sleep(Duration::from_millis(100));
        inject_fault();
    }
    stop.store(true, Ordering::Release);
    for task in tasks {
        let grants = runtime.block_on(task).unwrap();
        assert!(grants > 0, "every client must get the lock");
    }
    runtime.block_on(assert_no_locks(url));
}

/// Returns a fault that freezes the leader for a second, once, and then waits for recovery.
pub fn freeze_leader(leader: impl Fn() -> usize, signal: impl Fn(usize, Signal)) -> impl Fn() {
    let has_run = Cell::new(false);
    move || {
        if !has_run.replace(true) {
            let leader = leader();
            signal(leader, Signal::STOP);
            sleep(Duration::from_secs(1));
            signal(leader, Signal::CONT);
            sleep(TTL);
        }
    }
}

async fn hold_repeatedly(client: Client, held: Arc<AtomicBool>, stop: Arc<AtomicBool>) -> u32 {
    let mut grants = 0;
    while !stop.load(Ordering::Acquire) {
        let guard = acquire_short(&client, "a").await;
        assert!(
            !held.swap(true, Ordering::AcqRel),
            "two clients hold the lock"
        );
        tokio::time::sleep(Duration::from_millis(1)).await;
        held.store(false, Ordering::Release);
        // A release whose connection was killed is retried in the background.
        let _ = guard.release().await;
        grants += 1;
    }
    client.shutdown().await;
    grants
}

/// While the server is frozen, timeouts still apply and the guard reports its loss in time. Locking
/// works again once the server resumes.
pub async fn freeze(url: &str, signal: impl Fn(Signal)) {
    let client = Client::connect(url).await.unwrap();
    let guard = acquire_short(&client, "a").await;
    signal(Signal::STOP);
    // The server's last thread stops slightly later.
    tokio::time::sleep(Duration::from_millis(100)).await;
    let start = Stopwatch::start();
    let result = client
        .mutex("b")
        .unwrap()
        .acquire_timeout(Duration::from_millis(500))
        .await;
    assert!(result.is_err() || result.unwrap().is_none());
    // The request itself would time out after 2 s.
    assert!(
        start.elapsed() < Duration::from_millis(1_500),
        "the caller's timeout must apply"
    );
    tokio::time::sleep(TTL).await;
    assert_eq!(guard.state(), GuardState::Lost);
    signal(Signal::CONT);
    let next = acquire(&client, "a").await;
    assert!(next.token() > guard.token());
    next.release().await.unwrap();
    assert_no_locks(url).await;
}

/// A partitioned holder's guard reports the loss before another client can acquire the lock.
pub fn isolate_holder(url: &str, proxy_url: &str, proxy: &Proxy) {
    let runtime = Runtime::new().unwrap();
    let holder = runtime.block_on(Client::connect(proxy_url)).unwrap();
    let contender = runtime.block_on(Client::connect(url)).unwrap();
    for run in 0..3 {
        let guard = runtime.block_on(acquire_short(&holder, "a"));
        let contender = contender.clone();
        let old = guard.clone();
        let waiting = runtime.spawn(async move {
            let next = acquire_short(&contender, "a").await;
            assert_eq!(old.state(), GuardState::Lost);
            assert!(next.token() > old.token());
            next.release().await.unwrap();
        });
        sleep(TTL * run / 5);
        assert_ne!(guard.state(), GuardState::Lost);
        proxy.black_hole(true);
        runtime.block_on(waiting).unwrap();
        proxy.black_hole(false);
    }
    runtime.block_on(assert_no_locks(url));
}

/// The store executes a renewal, but the connection is reset before the reply. The lock stays held.
pub async fn lose_reply(url: &str, proxy_url: &str, proxy: &Proxy) {
    // Only writes contain the label. MySQL may receive it in hex, where each `3` becomes `33`.
    let label = "3333333333333333333333333333333333333333";
    let holder = Client::builder()
        .label(label.to_owned())
        .connect(proxy_url)
        .await
        .unwrap();
    let other = Client::connect(url).await.unwrap();
    let guard = holder
        .mutex("a")
        .unwrap()
        .ttl(TTL * 3 / 2)
        .acquire()
        .await
        .unwrap();
    proxy.lose_reply_to(label.as_bytes());
    until("no renewal", async || proxy.has_lost_reply()).await;
    // Wait until the lease from that renewal would have expired.
    tokio::time::sleep(TTL * 3 / 2).await;
    assert_eq!(guard.state(), GuardState::Held);
    assert!(
        other
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
    guard.release().await.unwrap();
    assert_no_locks(url).await;
}

/// A holder and a waiter survive when the server stops abruptly and restarts with its data.
pub async fn survive_restart(url: &str, restart: impl AsyncFnOnce()) {
    let holder = Client::connect(url).await.unwrap();
    let waiter = Client::connect(url).await.unwrap();
    // A server may take seconds to start. The next renewal then shows that the lock is still held.
    let guard = holder
        .mutex("a")
        .unwrap()
        .ttl(Duration::from_secs(24))
        .acquire()
        .await
        .unwrap();
    let waiting = tokio::spawn(async move { acquire_short(&waiter, "a").await.token() });
    until("no waiter", async || {
        holder.inspect("a").await.unwrap().waiters.len() == 1
    })
    .await;
    restart().await;
    let mut shortest = Duration::MAX;
    until("no renewal", async || {
        let Ok(lock) = holder.inspect("a").await else {
            return false;
        };
        let remaining = lock.holders[0].lease_left.unwrap();
        shortest = shortest.min(remaining);
        remaining > shortest + Duration::from_secs(2)
    })
    .await;
    assert_eq!(guard.state(), GuardState::Held);
    assert!(!waiting.is_finished());
    let token = guard.token();
    guard.release().await.unwrap();
    assert!(waiting.await.unwrap() > token);
}

/// While the disk is full, a new claim fails with that cause and an existing lock stays held.
pub async fn fill_disk(url: &str, fill: impl Fn(), free: impl Fn()) {
    let client = Client::connect(url).await.unwrap();
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(Duration::from_mins(1))
        .acquire()
        .await
        .unwrap();
    fill();
    let error = client.mutex("b").unwrap().try_acquire().await.unwrap_err();
    assert!(
        error.kind() == ErrorKind::Unavailable && error.to_string().contains("full disk"),
        "{error}"
    );
    assert_eq!(guard.state(), GuardState::Held);
    free();
    acquire(&client, "b").await.release().await.unwrap();
    guard.release().await.unwrap();
    assert_no_locks(url).await;
}

/// Requests that miss their deadline do not affect other locks on the same connection.
pub async fn miss_deadlines(proxy_url: &str, proxy: &Proxy) {
    let client = Client::connect(proxy_url).await.unwrap();
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(TTL * 3 / 2)
        .acquire()
        .await
        .unwrap();
    // This lock occupies the second connection, so the next one shares the first with "a".
    let _other = client
        .mutex("b")
        .unwrap()
        .ttl(TTL * 20)
        .acquire()
        .await
        .unwrap();
    // With a TTL of 400 ms, a request times out after 100 ms.
    proxy.set_delay(Duration::from_millis(80));
    let start = Instant::now();
    while start.elapsed() < TTL * 7 / 4 {
        let late = client
            .mutex("c")
            .unwrap()
            .ttl(Duration::from_millis(400))
            .try_acquire()
            .await;
        assert!(late.is_err(), "{late:?}");
        assert_eq!(guard.state(), GuardState::Held);
    }
}

/// A stalled commit leaves no orphaned lock after its connection is lost and the caller cancels.
/// The server must stall the commit until `resume` is called.
pub async fn stall_commit(
    url: &str,
    proxy_url: &str,
    proxy: &Proxy,
    stalls: impl Fn() -> bool,
    resume: impl AsyncFnOnce(),
) {
    let client = Client::connect(proxy_url).await.unwrap();
    let lock = client.mutex("a").unwrap().ttl(Duration::from_mins(1));
    let waiting = tokio::spawn(async move { lock.acquire().await });
    until("the commit does not stall", async || stalls()).await;

    waiting.abort();
    proxy.reset_connections();

    // Meanwhile, the client's release reaches the server on a new connection.
    tokio::time::sleep(Duration::from_secs(1)).await;
    resume().await;

    until("the commit stays stalled", async || !stalls()).await;
    assert_no_locks(url).await;
}

/// A record in an unknown, newer format is left unchanged.
pub async fn keep_newer_record(url: &str, write: impl Fn(&str), read: impl Fn() -> String) {
    let client = Client::connect(url).await.unwrap();
    acquire(&client, "a").await.release().await.unwrap();
    let newer = "2 of a later version\n";
    write(newer);
    let error = client.mutex("a").unwrap().acquire().await.unwrap_err();
    assert!(
        error.kind() == ErrorKind::Unsupported && error.to_string().contains("newer version"),
        "{error}"
    );
    assert_eq!(read().trim_end(), newer.trim_end());
    let listed = client.list().await.unwrap();
    assert!(
        listed[0].holders[0]
            .foreign
            .as_ref()
            .unwrap()
            .contains("newer version"),
        "{listed:?}"
    );
}

/// Collects the errors of requests that are retried.
#[derive(Default)]
struct Failures(Mutex<Vec<String>>);

impl Observer for Failures {
    fn on_event(&self, event: &LockEvent) {
        if let EventKind::RequestFailed(error) = event.kind() {
            self.0.lock().unwrap().push(error.to_string());
        }
    }
}

/// While the store rejects every write with an unknown error, a claim keeps retrying and its
/// observer is notified. The error's message must contain `code`.
pub async fn retry_unknown_error(url: &str, code: &str, begin: impl Fn(), end: impl Fn()) {
    let failures = Arc::new(Failures::default());
    let client = Client::builder()
        .observer(failures.clone())
        .connect(url)
        .await
        .unwrap();
    acquire(&client, "a").await.release().await.unwrap();
    begin();
    let error = client.mutex("a").unwrap().try_acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    let lock = client.mutex("a").unwrap().ttl(TTL);
    let waiting = tokio::spawn(async move { lock.acquire().await });
    until("no request fails", async || {
        !failures.0.lock().unwrap().is_empty()
    })
    .await;
    assert!(
        failures.0.lock().unwrap()[0].contains(code),
        "{failures:?}",
        failures = failures.0
    );
    assert!(!waiting.is_finished());
    end();
    waiting.await.unwrap().unwrap().release().await.unwrap();
    assert_no_locks(url).await;
}

/// A client that holds one lock at a time needs only one connection, whatever the lock names.
pub async fn use_one_connection(url: &str, connections: impl Fn() -> usize) {
    let client = Client::connect(url).await.unwrap();
    for name in ["a", "b", "deploy:prod", "migrate"] {
        let guard = acquire(&client, name).await;
        let contender = client.mutex(name).unwrap().local_queue(false);
        assert!(
            contender
                .acquire_timeout(Duration::from_secs(2))
                .await
                .unwrap()
                .is_none()
        );
        assert_eq!(connections(), 1, "{name}");
        guard.release().await.unwrap();
    }
    let _guards = [acquire(&client, "a").await, acquire(&client, "b").await];
    assert_eq!(
        connections(),
        2,
        "locks that are held together must use separate connections"
    );
}

/// Short-lived processes that use each name once do not make the table grow. `add(n)` inserts `n`
/// old, free records with names like those used here, and `n` records that sort before them.
/// `count` counts the first kind.
pub async fn sweep_old_names(url: &str, add: impl Fn(u32), count: impl Fn() -> usize) {
    Client::connect(url).await.unwrap();
    add(1500);
    let before = count();
    for run in 0..60 {
        let client = Client::connect(url).await.unwrap();
        acquire(&client, &format!("upload:{:04}", run * 25))
            .await
            .release()
            .await
            .unwrap();
        // The sweep runs after the request.
        tokio::time::sleep(Duration::from_millis(50)).await;
        if count() < before / 2 {
            return;
        }
    }
    panic!("{} of {before} records are left", count());
}

/// Defines the tests that disturb a holder's connection. `$start` starts a server, and `$url`
/// returns its URL.
#[cfg(feature = "_servers")]
macro_rules! connection_fault_tests {
    ($start:expr, $url:expr) => {
        #[test]
        fn partitioned_holder_detects_loss_before_next_grant() {
            let server = $start();
            let url = $url(&server);
            let (proxy, proxy_url) = scenarios::proxy_for(&url, server.port());
            scenarios::isolate_holder(&url, &proxy_url, &proxy);
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn lock_survives_lost_renewal_reply() {
            let server = $start();
            let url = $url(&server);
            let (proxy, proxy_url) = scenarios::proxy_for(&url, server.port());
            scenarios::lose_reply(&url, &proxy_url, &proxy).await;
        }
    };
}
#[cfg(feature = "_servers")]
pub(crate) use connection_fault_tests;

/// Starts a proxy for the server at `port`, and returns it with the URL that leads through it.
pub fn proxy_for(url: &str, port: u16) -> (Proxy, String) {
    let proxy = Proxy::for_port(port);
    let proxy_url = url.replace(&format!(":{port}"), &format!(":{}", proxy.port()));
    (proxy, proxy_url)
}

//! The guarantees of the client API, on the in-memory engine, which can expire, freeze and fail.

mod leases;
mod shutdown;
mod threads;

use leasehold::engines::memory::MemoryStore;
use leasehold::{
    Client, Error, ErrorKind, GuardState, LockEvent, LossReason, Observer, Owner, Released,
    Renewal, blocking,
};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::timeout;

/// For leases that must survive a stall of the test.
const TTL: Duration = Duration::from_secs(4);
/// For leases that only have to expire.
const SHORT_TTL: Duration = Duration::from_millis(600);
const MAX_WAIT: Duration = Duration::from_secs(20);

async fn connect(store: &MemoryStore) -> Client {
    let store = store.clone();
    let engine = |context: leasehold::engine::Context| async move { Ok(store.engine(context)) };
    Client::builder().connect_with(engine).await.unwrap()
}

async fn lock_count(client: &Client) -> usize {
    client.list().await.unwrap().len()
}

async fn await_empty(client: &Client) {
    for _ in 0..200 {
        if lock_count(client).await == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("left behind: {:?}", client.list().await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_excludes_contender_until_released() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;

    let guard = one
        .mutex("order:1:pay")
        .unwrap()
        .try_acquire()
        .await
        .unwrap()
        .unwrap();
    assert_eq!(guard.state(), GuardState::Held);
    assert!(
        two.mutex("order:1:pay")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
    let first = guard.token();
    assert_eq!(guard.release().await.unwrap(), Released::Released);

    let next = two
        .mutex("order:1:pay")
        .unwrap()
        .try_acquire()
        .await
        .unwrap()
        .unwrap();
    assert!(next.token() > first);
    drop(next);
    await_empty(&one).await;
}

/// If the compiler does not warn at one of these lines, its `expect` fails the build.
#[tokio::test]
#[deny(unfulfilled_lint_expectations)]
async fn compiler_warns_about_unused_guard_and_lock() {
    let client = connect(&MemoryStore::new()).await;
    #[expect(unused_must_use)]
    client.mutex("a").unwrap().acquire().await.unwrap();
    #[expect(unused_must_use)]
    client.mutex("a").unwrap();

    let client = blocking::Client::connect("memory:").unwrap();
    #[expect(unused_must_use)]
    client.mutex("a").unwrap().acquire().unwrap();
    #[expect(unused_must_use)]
    client.mutex("a").unwrap();
}

#[tokio::test]
async fn waiter_times_out_or_is_granted_on_release() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;
    let guard = one.mutex("a").unwrap().acquire().await.unwrap();

    let timed_out = two
        .mutex("a")
        .unwrap()
        .acquire_timeout(Duration::from_millis(30))
        .await
        .unwrap();
    assert!(timed_out.is_none());

    let lock = two.mutex("a").unwrap();
    let waiting = tokio::spawn(async move { lock.acquire().await });
    while one.inspect("a").await.unwrap().waiters.is_empty() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    guard.release().await.unwrap();
    let granted = timeout(MAX_WAIT, waiting).await.unwrap().unwrap().unwrap();
    assert_eq!(granted.state(), GuardState::Held);
}

#[tokio::test]
async fn owner_reenters_without_request_to_store() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let owner = Owner::new();
    let lock = client.mutex("a").unwrap().owner(owner);
    let outer = lock.acquire().await.unwrap();
    store.fail(Some(Error::unavailable("no request is expected")));
    let inner = lock.clone().ttl(SHORT_TTL).acquire().await.unwrap();

    store.fail(None);

    assert_eq!(inner.token(), outer.token());
    assert_eq!(inner.release().await.unwrap(), Released::StillHeld(1));
    assert!(
        outer.remaining() > Duration::from_secs(10),
        "a nested shorter TTL does not shorten the outer one"
    );
    assert!(
        client
            .mutex("a")
            .unwrap()
            .owner(Owner::new())
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
    assert_eq!(outer.release().await.unwrap(), Released::Released);
}

#[tokio::test]
async fn inner_guard_cannot_end_the_outer_hold() {
    let client = connect(&MemoryStore::new()).await;
    let lock = client.mutex("a").unwrap().owner(Owner::new());
    let outer = lock.acquire().await.unwrap();

    drop(lock.acquire().await.unwrap());
    let detached = lock.acquire().await.unwrap().detach().await;

    assert_eq!(detached.unwrap_err().kind(), ErrorKind::Config);
    let rival = client.mutex("a").unwrap();
    assert!(rival.try_acquire().await.unwrap().is_none());
    assert_eq!(outer.release().await.unwrap(), Released::Released);
}

#[tokio::test]
async fn cancelled_acquire_leaves_nothing_behind() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;
    let guard = one.mutex("a").unwrap().acquire().await.unwrap();
    for n in 0..50 {
        let lock = two.mutex("a").unwrap();
        let acquire = async move { lock.acquire().await };
        assert!(
            timeout(Duration::from_micros(n * 100), acquire)
                .await
                .is_err()
        );
    }
    guard.release().await.unwrap();
    await_empty(&one).await;
}

#[tokio::test]
async fn detached_hold_is_renewed_and_released_by_claim_id() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;
    let detached = one
        .mutex("a")
        .unwrap()
        .ttl(TTL)
        .acquire()
        .await
        .unwrap()
        .detach()
        .await
        .unwrap();
    one.shutdown().await;

    let hold = two.detached_hold("a", detached.claim).unwrap();
    assert!(hold.renew(Duration::from_secs(30)).await.unwrap().is_some());

    tokio::time::sleep(TTL).await;
    assert!(
        two.mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
    assert_eq!(hold.release().await.unwrap(), Released::Released);
    assert_eq!(hold.renew(TTL).await.unwrap(), None);
    assert!(
        two.mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test]
async fn invalid_input_is_config_error() {
    let client = Client::connect("memory:").await.unwrap();
    assert_eq!(client.mutex("").unwrap_err().kind(), ErrorKind::Config);
    assert_eq!(client.mutex("a\0b").unwrap_err().kind(), ErrorKind::Config);

    for ttl in [Duration::ZERO, Duration::from_millis(1), Duration::MAX] {
        let error = client
            .mutex("a")
            .unwrap()
            .ttl(ttl)
            .acquire()
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains("ttl"), "{error}");
    }

    for url in ["", "nonsense", "mongodb://user:secret@host"] {
        let error = Client::connect(url).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(!error.to_string().contains("secret"));
    }
}

#[tokio::test]
async fn outage_fails_try_acquire_at_once_and_wait_at_timeout() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    store.fail(Some(Error::unavailable("the store is loading")));

    let lock = client.mutex("a").unwrap();
    assert_eq!(
        lock.try_acquire().await.unwrap_err().kind(),
        ErrorKind::Unavailable
    );

    let error = lock
        .acquire_timeout(Duration::from_millis(100))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);

    store.fail(Some(Error::permission("access denied")));
    let error = timeout(MAX_WAIT, lock.acquire())
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Permission);

    store.fail(None);
    store.freeze();
    let acquire = lock.acquire_timeout(Duration::from_millis(100));
    let error = timeout(MAX_WAIT, acquire).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.outcome_unknown());

    store.thaw();
    await_empty(&client).await;
}

struct Recorder(Mutex<Sender<LockEvent>>);

impl Observer for Recorder {
    fn on_event(&self, event: &LockEvent) {
        // The test may have finished.
        let _ = self.0.lock().unwrap().send(event.clone());
    }
}

#[tokio::test]
async fn observer_sees_attempt_grant_and_release_in_order() {
    let (sender, events) = channel();
    let recorder = Arc::new(Recorder(Mutex::new(sender)));
    let client = Client::builder()
        .observer(recorder)
        .connect("memory:")
        .await
        .unwrap();
    let lock = client.mutex("a").unwrap();

    let guard = lock.acquire().await.unwrap();
    assert!(lock.try_acquire().await.unwrap().is_none());

    guard.release().await.unwrap();
    let mut names = Vec::new();
    for _ in 0..5 {
        names.push(format!(
            "{:?}",
            events.recv_timeout(MAX_WAIT).unwrap().kind()
        ));
    }
    let kinds: Vec<_> = names
        .iter()
        .map(|name| name.split('(').next().unwrap())
        .collect();
    assert_eq!(
        kinds,
        ["Attempt", "Granted", "Attempt", "Failed", "Released"]
    );
}

#[tokio::test]
async fn zero_timeout_tries_once() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;

    let guard = one
        .mutex("a")
        .unwrap()
        .acquire_timeout(Duration::ZERO)
        .await
        .unwrap()
        .unwrap();
    assert!(
        two.mutex("a")
            .unwrap()
            .acquire_timeout(Duration::ZERO)
            .await
            .unwrap()
            .is_none()
    );

    guard.release().await.unwrap();
    let guard = two
        .mutex("a")
        .unwrap()
        .acquire_timeout(Duration::MAX)
        .await
        .unwrap();
    assert!(guard.is_some());
}

#[tokio::test]
async fn timing_that_consumes_whole_lease_is_rejected() {
    for (drift_ppm, margin) in [
        (2_000_000, Duration::ZERO),
        (10_000, Duration::from_secs(1)),
    ] {
        let builder = Client::builder().timing(leasehold::Timing { drift_ppm, margin });
        let client = builder.connect("memory:").await.unwrap();
        let error = client
            .mutex("a")
            .unwrap()
            .ttl(SHORT_TTL)
            .acquire()
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
    }
}

async fn check_late_claim_is_released(local_queue: bool) {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let lock = client
        .mutex("a")
        .unwrap()
        .ttl(MAX_WAIT * 3)
        .local_queue(local_queue);
    store.freeze();
    let outcome = lock.acquire_timeout(Duration::from_millis(300)).await;
    assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Unavailable);
    // Longer than the timeout of the request.
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    store.thaw();
    let thawed_at = std::time::Instant::now();
    await_empty(&connect(&store).await).await;
    assert!(
        thawed_at.elapsed() < MAX_WAIT,
        "expired instead of released"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claim_executed_after_timeout_is_released() {
    check_late_claim_is_released(false).await;
    check_late_claim_is_released(true).await;
}

#[tokio::test]
async fn url_whitespace_bom_and_scheme_case_are_ignored() {
    let first = Client::builder()
        .fallback("memory:spelt-second")
        .connect("memory:spelt-first");
    let guard = first
        .await
        .unwrap()
        .mutex("a")
        .unwrap()
        .acquire()
        .await
        .unwrap();
    let other = Client::builder()
        .fallback("\u{feff}memory:spelt-second\r\n")
        .connect(" MEMORY:spelt-first\t\n");

    let lock = other.await.unwrap().mutex("a").unwrap();

    assert!(lock.try_acquire().await.unwrap().is_none());
    guard.release().await.unwrap();
    assert!(lock.try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn read_only_client_sees_locks_and_changes_none() {
    let writer = Client::connect("memory:read-only").await.unwrap();
    let reader = Client::builder()
        .read_only(true)
        .connect("memory:read-only")
        .await
        .unwrap();
    let guard = writer.semaphore("a", 2).unwrap().acquire().await.unwrap();
    let hold = reader.detached_hold("a", guard.claim()).unwrap();

    let errors = [
        reader.mutex("b").unwrap().acquire().await.unwrap_err(),
        reader.revoke_now("a").await.unwrap_err(),
        reader.resize("a", 3).await.unwrap_err(),
        hold.renew(TTL).await.unwrap_err(),
        hold.release().await.unwrap_err(),
    ];

    for error in errors {
        assert!(
            error.kind() == ErrorKind::Config && error.to_string().contains("read-only"),
            "{error}"
        );
    }
    assert_eq!(
        (lock_count(&reader).await, guard.state()),
        (1, GuardState::Held)
    );
}

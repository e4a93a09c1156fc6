//! The guarantees of the client API, on the in-memory engine, which can expire, freeze and fail.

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
async fn hold_is_renewed_repeatedly() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    let first = guard.deadline();
    for _ in 0..3 {
        timeout(MAX_WAIT, guard.changed()).await.unwrap();
    }
    assert!(guard.deadline() > first);
    assert_eq!(guard.state(), GuardState::Held);
}

#[tokio::test]
async fn guard_reports_loss_while_store_is_frozen() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(SHORT_TTL)
        .acquire()
        .await
        .unwrap();

    store.freeze();
    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Expired
    );
    assert_eq!(guard.state(), GuardState::Lost);
    assert_eq!(
        guard.check(Duration::ZERO).unwrap_err().kind(),
        ErrorKind::Lost
    );
    assert_eq!(
        timeout(MAX_WAIT, guard.release()).await.unwrap().unwrap(),
        Released::Expired
    );

    store.thaw();
    await_empty(&client).await;
}

#[tokio::test]
async fn stale_guard_reports_loss_and_cannot_release_successor() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;
    let guard = one
        .mutex("a")
        .unwrap()
        .ttl(TTL * 2)
        .acquire()
        .await
        .unwrap();
    store.expire(guard.resource());

    let next = two
        .mutex("a")
        .unwrap()
        .try_acquire()
        .await
        .unwrap()
        .unwrap();

    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Store
    );
    assert_eq!(
        guard.release().await.unwrap(),
        Released::Taken {
            by: Some(next.claim())
        }
    );
    assert_eq!(next.state(), GuardState::Held);
    assert_eq!(next.release().await.unwrap(), Released::Released);
}

#[tokio::test]
async fn release_of_lost_record_reports_gone() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();
    store.expire(guard.resource());
    assert_eq!(guard.release().await.unwrap(), Released::Gone);
}

#[tokio::test]
async fn guard_is_in_doubt_until_renewals_recover() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(TTL * 2)
        .acquire()
        .await
        .unwrap();
    store.fail(Some(Error::unavailable("the store is loading")));

    while guard.state() != GuardState::InDoubt {
        assert_ne!(guard.state(), GuardState::Lost);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    store.fail(None);

    while guard.state() != GuardState::Held {
        assert_ne!(guard.state(), GuardState::Lost);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn fixed_lease_is_not_renewed_and_reports_loss_on_expiry() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(SHORT_TTL)
        .renew(Renewal::Off)
        .acquire()
        .await
        .unwrap();

    let deadline = guard.deadline();

    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Ended
    );
    assert_eq!(guard.deadline(), deadline);
}

#[tokio::test]
async fn max_hold_lets_current_lease_expire() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let lock = client.mutex("a").unwrap().ttl(TTL).max_hold(TTL * 9 / 10);
    let guard = lock.acquire().await.unwrap();
    let first = guard.deadline();
    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Ended
    );
    assert!(
        guard.deadline() > first,
        "the lease is renewed until max_hold"
    );
}

#[tokio::test]
async fn min_hold_causes_cooldown_after_short_job() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let lock = client.mutex("a").unwrap().min_hold(TTL);
    assert_eq!(
        lock.acquire().await.unwrap().release().await.unwrap(),
        Released::Released
    );
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert!(timeout(MAX_WAIT, lock.acquire()).await.unwrap().is_ok());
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
async fn run_returns_result_or_cancels_work_on_loss() {
    let store = MemoryStore::new();
    let client = connect(&store).await;

    let guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    assert_eq!(guard.run(async { 7 }).await.unwrap(), 7);

    let token = guard.cancellation_token();
    let (loss_tx, loss_rx) = channel();
    guard.on_lost(move |reason| loss_tx.send(reason).unwrap());
    store.freeze();
    let error = timeout(MAX_WAIT, guard.run(std::future::pending::<()>()))
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);

    timeout(MAX_WAIT, token.cancelled()).await.unwrap();
    assert_eq!(loss_rx.recv_timeout(MAX_WAIT).unwrap(), LossReason::Expired);

    store.thaw();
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
async fn revoked_holder_is_notified_and_blocks_until_release() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;

    let guard = one.mutex("a").unwrap().acquire().await.unwrap();
    assert_eq!(two.revoke("a", false).await.unwrap(), 1);
    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Revoked
    );
    assert!(
        two.mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );

    drop(guard);
    assert!(
        timeout(MAX_WAIT, two.mutex("a").unwrap().acquire())
            .await
            .unwrap()
            .is_ok()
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

#[test]
fn blocking_api_needs_no_runtime() {
    let client = blocking::Client::connect("memory:blocking-api").unwrap();
    let contender = blocking::Client::connect("memory:blocking-api").unwrap();
    let lock = client.mutex("a").unwrap().owner(Owner::current_thread());
    let guard = lock.acquire().unwrap();

    let reentered = lock.acquire().unwrap();
    assert_eq!(guard.token(), reentered.token());

    drop(reentered);
    assert!(
        contender
            .mutex("a")
            .unwrap()
            .acquire_timeout(Duration::from_millis(20))
            .unwrap()
            .is_none()
    );

    let waiting =
        std::thread::spawn(move || contender.mutex("a").unwrap().acquire().unwrap().token());
    assert_eq!(guard.state(), GuardState::Held);

    let token = guard.token();
    assert_eq!(guard.release().unwrap(), Released::Released);
    assert!(waiting.join().unwrap() > token);

    client.shutdown();
}

#[test]
fn loss_is_reported_while_runtime_is_blocked() {
    let store = MemoryStore::new();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let (loss_tx, loss_rx) = channel();

    runtime.block_on(async {
        let client = connect(&store).await;
        let guard = client
            .mutex("a")
            .unwrap()
            .ttl(SHORT_TTL)
            .acquire()
            .await
            .unwrap();
        guard.on_lost(move |reason| loss_tx.send(reason).unwrap());

        store.freeze();

        // This blocks the runtime's only thread.
        assert_eq!(loss_rx.recv_timeout(MAX_WAIT).unwrap(), LossReason::Expired);
        store.thaw();
    });
}

#[test]
fn blocked_runtime_loses_no_lock() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let client = Client::connect("memory:").await.unwrap();
        let guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
        std::thread::sleep(TTL * 3 / 2);
        assert_ne!(guard.state(), GuardState::Lost);
    });
}

#[tokio::test]
async fn dropping_last_handle_waits_for_releases() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();
    drop(client);
    drop(guard);
    let other = connect(&store).await;
    assert_eq!(lock_count(&other).await, 0);
}

#[tokio::test]
async fn shutdown_releases_holds_and_cancels_waits() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;
    let guard = one
        .mutex("a")
        .unwrap()
        .local_queue(false)
        .acquire()
        .await
        .unwrap();
    let lock = one.mutex("a").unwrap().local_queue(false);
    let waiting = tokio::spawn(async move { lock.acquire().await });
    while two.inspect("a").await.unwrap().waiters.is_empty() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }

    one.shutdown().await;
    assert_eq!(guard.state(), GuardState::Released);

    let error = timeout(MAX_WAIT, waiting)
        .await
        .unwrap()
        .unwrap()
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert_eq!(lock_count(&two).await, 0);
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
        names.push(format!("{:?}", events.recv_timeout(MAX_WAIT).unwrap().what));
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
async fn acquire_after_shutdown_fails() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let lock = client.mutex("a").unwrap();
    client.clone().shutdown().await;
    let error = timeout(MAX_WAIT, lock.acquire())
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(lock.try_acquire().await.is_err());
}

#[tokio::test]
async fn shutdown_cancels_work_and_keeps_min_hold() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;
    let guard = one
        .mutex("a")
        .unwrap()
        .min_hold(Duration::from_secs(3600))
        .acquire()
        .await
        .unwrap();
    let work = tokio::spawn(async move { guard.run(std::future::pending::<()>()).await });
    tokio::task::yield_now().await;
    one.shutdown().await;

    let error = timeout(MAX_WAIT, work).await.unwrap().unwrap().unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Lost);
    assert!(
        two.mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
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

#[tokio::test]
async fn guard_reports_doubt_while_driver_thread_is_blocked() {
    let store = MemoryStore::new();
    let (runtime_tx, runtime_rx) = channel();
    let engine_store = store.clone();
    let engine = |context: leasehold::engine::Context| async move {
        runtime_tx.send(context.runtime().clone()).unwrap();
        Ok(engine_store.engine(context))
    };
    let client = Client::builder().connect_with(engine).await.unwrap();
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(Duration::from_secs(6))
        .acquire()
        .await
        .unwrap();
    // The store is frozen, so that no renewal succeeds.
    store.freeze();
    let (resume, resumed) = channel::<()>();
    runtime_rx
        .recv()
        .unwrap()
        .spawn(async move { resumed.recv().unwrap_or_default() });

    while guard.remaining() > Duration::from_millis(1900) {
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(guard.state(), GuardState::InDoubt);

    resume.send(()).unwrap();
}

#[tokio::test]
async fn live_hold_renewed_by_claim_id_is_revoked_not_released() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;
    let guard = one.mutex("a").unwrap().acquire().await.unwrap();

    let hold = two.detached_hold("a", guard.claim()).unwrap();
    assert!(hold.renew(Duration::from_secs(60)).await.unwrap().is_some());

    hold.release().await.unwrap();
    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Revoked
    );

    let acquired = two.mutex("a").unwrap().try_acquire().await.unwrap();
    assert!(
        acquired.is_none(),
        "the holder has not released the lock yet"
    );
}

#[test]
fn blocking_api_does_not_stall_inside_async_task() {
    let (done_tx, done_rx) = channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async move {
            let work = tokio::spawn(async move {
                let client = blocking::Client::connect("memory:").unwrap();
                for _ in 0..300 {
                    client
                        .mutex("a")
                        .unwrap()
                        .acquire()
                        .unwrap()
                        .release()
                        .unwrap();
                    client.inspect("a").unwrap();
                }
            });
            done_tx.send(work.await.is_ok()).unwrap();
        });
    });

    assert!(
        done_rx
            .recv_timeout(MAX_WAIT)
            .expect("a call waits for the scheduler that it blocks")
    );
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_connect_leaks_no_thread() {
    let (sender, runtime_rx) = channel();
    let engine = |context: leasehold::engine::Context| async move {
        sender.send(context.runtime().clone()).unwrap();
        std::future::pending().await
    };
    assert!(
        timeout(
            Duration::from_millis(10),
            Client::builder().connect_with(engine)
        )
        .await
        .is_err()
    );

    let runtime = runtime_rx.recv().unwrap();
    let is_running = || {
        let (sender, ran) = channel();
        runtime.spawn(async move { sender.send(()).unwrap() });
        ran.recv().is_ok()
    };
    for _ in 0..1_000 {
        if !is_running() {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("the driver's thread still runs");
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

#[test]
#[allow(deprecated)]
fn deprecated_aliases_keep_their_meaning() {
    use leasehold::{About, ClaimState, Failure, Party, PartyState};
    let view = |party: &Party| {
        (
            party.state,
            party.client_info().map(|about: &About| about.pid),
        )
    };
    assert_eq!(view(&Party::default()), (PartyState::Live, None));
    assert_eq!(
        serde_json::from_str::<ClaimState>("\"ghost\"").unwrap(),
        PartyState::Ghost
    );
    assert!(matches!(Failure::GrantTooLate, Failure::Spent));
}

#[tokio::test]
async fn std_deadline_follows_lease_and_passes_on_loss() {
    let client = Client::connect("memory:std-deadline").await.unwrap();
    let ttl = Duration::from_secs(600);
    let guard = client.mutex("a").unwrap().ttl(ttl).acquire().await.unwrap();
    let left = || {
        guard
            .std_deadline()
            .saturating_duration_since(std::time::Instant::now())
    };
    assert!((ttl / 2..ttl).contains(&left()), "{:?}", left());

    assert_eq!(client.revoke_now("a").await.unwrap(), 1);
    guard.lost().await;

    assert_eq!(left(), Duration::ZERO);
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

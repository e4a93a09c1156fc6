//! Tasks of one client share one claim in the store, and pass the lock on in a local queue.
#![cfg(all(feature = "redis", feature = "sqlite"))]

mod lost_claims;
mod redis_requests;
mod stress;

use crate::support::stopwatch::Stopwatch;
use futures_util::FutureExt;
use futures_util::future::join_all;
use leasehold::engines::memory::MemoryStore;
use leasehold::{
    Client, ErrorKind, EventKind, Failure, Guard, GuardState, LockEvent, Mutex, Observer, Released,
    Renewal, ResourceName,
};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const MAX_WAIT: Duration = Duration::from_secs(30);

/// Runs each test on the memory, SQLite and Redis stores.
macro_rules! on_each_store {
    ($($test:ident),* $(,)?) => {
        mod memory {
            $(#[test]
            fn $test() {
                static STORES: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
                let n = STORES.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                super::run_test(super::$test(&format!("memory:{}{n}", stringify!($test))));
            })*
        }
        mod sqlite {
            $(#[test]
            fn $test() {
                let database = crate::support::sqlite::open();
                super::run_test(super::$test(&database.url()));
            })*
        }
        #[cfg(feature = "_servers")]
        mod redis {
            $(#[test]
            fn $test() {
                let server = crate::support::redis::RedisServer::start();
                super::run_test(super::$test(&server.url()));
            })*
        }
    };
}

on_each_store! {
    hold_is_handed_off_in_queue_order,
    local_queue_is_one_waiter_in_store,
    without_local_queue_each_task_waits_in_store,
    different_options_use_separate_queues,
    clients_and_tasks_exclude_each_other_fairly,
    cancelled_waiter_does_not_leak_grant,
    unpolled_grant_goes_to_next_task_on_drop,
    queued_acquire_respects_its_timeout,
    try_acquire_fails_while_another_task_holds,
    fixed_lease_restarts_at_each_hand_off,
    min_hold_also_blocks_queued_tasks,
    detached_hold_is_not_handed_off,
    revoked_hold_is_lost_and_queue_claims_again,
    shutdown_fails_queued_tasks,
    shutdown_is_observed_as_cancellation,
    outcome_of_every_attempt_is_observed,
    uncontended_acquire_and_release_each_wake_task_once,
}

fn run_test(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        timeout(MAX_WAIT * 2, test)
            .await
            .expect("the test timed out")
    });
}

async fn connect(url: &str) -> Client {
    Client::connect(url).await.unwrap()
}

fn lock(client: &Client) -> Mutex {
    client.mutex("a").unwrap()
}

/// Starts a task that waits in the queue, behind all earlier ones.
async fn enqueue(lock: Mutex) -> JoinHandle<Guard> {
    let (queued_tx, queued_rx) = tokio::sync::oneshot::channel();
    let task = tokio::spawn(async move {
        let mut acquire = Box::pin(lock.acquire());
        // The first task of the queue sends its request at once, and may get the reply at once.
        let first_poll = (&mut acquire).now_or_never();
        queued_tx.send(()).unwrap();
        match first_poll {
            Some(guard) => guard.unwrap(),
            None => acquire.await.unwrap(),
        }
    });
    queued_rx.await.unwrap();
    task
}

/// Like [`enqueue`], for a task that waits at most `max_wait`.
async fn enqueue_timeout(
    lock: Mutex,
    max_wait: Duration,
) -> JoinHandle<Result<Option<Guard>, leasehold::Error>> {
    let (queued_tx, queued_rx) = tokio::sync::oneshot::channel();
    let task = tokio::spawn(async move {
        let mut acquire = Box::pin(lock.acquire_timeout(max_wait));
        assert!((&mut acquire).now_or_never().is_none());
        queued_tx.send(()).unwrap();
        acquire.await
    });
    queued_rx.await.unwrap();
    task
}

async fn granted(task: JoinHandle<Guard>) -> Guard {
    timeout(MAX_WAIT, task)
        .await
        .expect("the queued task was not granted")
        .unwrap()
}

async fn wait_for(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    for _ in 0..3_000 {
        if condition().await {
            return;
        }
        sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting for {description}");
}

async fn await_waiters(client: &Client, count: usize) {
    let is_queued = async || client.inspect("a").await.unwrap().waiters.len() == count;
    wait_for("the waiters in the store", is_queued).await;
}

async fn await_empty(client: &Client) {
    wait_for("an empty store", async || {
        client.list().await.unwrap().is_empty()
    })
    .await;
}

async fn hold_is_handed_off_in_queue_order(url: &str) {
    let one = connect(url).await;
    let other = connect(url).await;
    let mut held = lock(&one).acquire().await.unwrap();
    let mut queue = Vec::new();
    for _ in 0..40 {
        queue.push(enqueue(lock(&one)).await);
    }
    let mut same_claim = 0;
    for next in queue {
        let before = held.token();
        let claim = held.claim();
        assert_eq!(held.release().await.unwrap(), Released::Released);
        held = granted(next).await;
        assert!(
            held.token() > before,
            "each hold has a larger token than the one before"
        );
        assert_eq!(held.state(), GuardState::Held);
        same_claim += usize::from(held.claim() == claim);
        let inspection = other.inspect("a").await.unwrap();
        assert_eq!(
            inspection.holders[0].claim,
            Some(held.claim()),
            "the store has the same claim"
        );
    }
    // On a busy machine the first tenure is over before the queue is full, so all claims count.
    assert!(
        same_claim >= 16,
        "only {same_claim} hand-offs stayed in the process"
    );
    let last = held.token();
    held.release().await.unwrap();
    let next = lock(&other).acquire().await.unwrap();
    assert!(
        next.token() > last,
        "the store's next token exceeds all local ones"
    );
    next.release().await.unwrap();
    await_empty(&other).await;
}

async fn local_queue_is_one_waiter_in_store(url: &str) {
    let one = connect(url).await;
    let other = connect(url).await;
    let held = lock(&other).acquire().await.unwrap();
    let mut queue = Vec::new();
    for _ in 0..20 {
        queue.push(enqueue(lock(&one)).await);
    }
    await_waiters(&other, 1).await;
    sleep(Duration::from_millis(50)).await;
    assert_eq!(other.inspect("a").await.unwrap().waiters.len(), 1);
    held.release().await.unwrap();
    for next in queue {
        granted(next).await.release().await.unwrap();
    }
    await_empty(&other).await;
}

async fn without_local_queue_each_task_waits_in_store(url: &str) {
    let one = connect(url).await;
    let held = lock(&one).acquire().await.unwrap();
    let queue: Vec<_> = join_all((0..5).map(|_| enqueue(lock(&one).local_queue(false)))).await;
    await_waiters(&one, 5).await;
    held.release().await.unwrap();
    let all = queue
        .into_iter()
        .map(|next| async { granted(next).await.release().await.unwrap() });
    assert_eq!(join_all(all).await.len(), 5);
    await_empty(&one).await;
}

async fn different_options_use_separate_queues(url: &str) {
    let one = connect(url).await;
    let other = connect(url).await;
    let held = lock(&other).acquire().await.unwrap();
    let mut queue = Vec::new();
    for _ in 0..3 {
        queue.push(enqueue(lock(&one)).await);
        queue.push(enqueue(lock(&one).ttl(Duration::from_secs(20))).await);
    }
    await_waiters(&other, 2).await;
    held.release().await.unwrap();
    // Either queue may reach the store first. All tasks get the lock, one after the other.
    let all = queue
        .into_iter()
        .map(|next| async { granted(next).await.release().await.unwrap() });
    assert_eq!(join_all(all).await.len(), 6);
    await_empty(&other).await;
}

/// A protected resource that asserts mutual exclusion and rising tokens.
#[derive(Default)]
struct Resource {
    last_token: std::sync::Mutex<u64>,
}

impl Resource {
    async fn access(&self, guard: &Guard) {
        let token = guard.token().as_u64();
        {
            let mut last_token = self.last_token.lock().unwrap();
            // A stall may end a short lease at any point. Only a valid guard excludes others.
            if guard.state() == GuardState::Lost {
                return;
            }
            assert!(
                *last_token < token,
                "tokens rise: {last_token}, then {token}"
            );
            *last_token = token;
        }

        tokio::task::yield_now().await;

        let is_alone = *self.last_token.lock().unwrap() == token;
        assert!(
            is_alone || guard.state() == GuardState::Lost,
            "two holders at once"
        );
    }
}

async fn clients_and_tasks_exclude_each_other_fairly(url: &str) {
    let resource = Arc::new(Resource::default());
    let clients = [connect(url).await, connect(url).await, connect(url).await];
    let turns: Vec<_> = clients
        .iter()
        .map(|_| Arc::new(AtomicUsize::new(0)))
        .collect();
    let stopwatch = Arc::new(Stopwatch::start());
    let mut tasks = Vec::new();
    for (client, turns) in clients.iter().zip(&turns) {
        for _ in 0..8 {
            let lock = lock(client);
            let resource = Arc::clone(&resource);
            let turns = Arc::clone(turns);
            let stopwatch = Arc::clone(&stopwatch);
            tasks.push(tokio::spawn(async move {
                while stopwatch.elapsed() < Duration::from_millis(1_500) {
                    let guard = lock.acquire().await.unwrap();
                    resource.access(&guard).await;
                    turns.fetch_add(1, Ordering::SeqCst);
                    guard.release().await.unwrap();
                }
            }));
        }
    }
    for task in tasks {
        timeout(MAX_WAIT, task).await.unwrap().unwrap();
    }
    let turns: Vec<_> = turns
        .iter()
        .map(|turns| turns.load(Ordering::SeqCst))
        .collect();
    let min = turns.iter().min().unwrap();
    let max = turns.iter().max().unwrap();
    assert!(min * 3 >= *max, "a client is starved: {turns:?}");
    await_empty(&clients[0]).await;
}

async fn cancelled_waiter_does_not_leak_grant(url: &str) {
    let resource = Arc::new(Resource::default());
    let clients = [connect(url).await, connect(url).await];
    let mut tasks = Vec::new();
    for n in 0..16u64 {
        let lock = lock(&clients[n as usize % 2]);
        let resource = Arc::clone(&resource);
        tasks.push(tokio::spawn(async move {
            for round in 0..60u64 {
                let max_wait = Duration::from_micros((n * 7 + round * 13) % 40 * 50);
                if let Ok(guard) = timeout(max_wait, lock.acquire()).await {
                    let guard = guard.unwrap();
                    resource.access(&guard).await;
                    if round % 2 == 0 {
                        guard.release().await.unwrap();
                    }
                }
            }
        }));
    }
    for task in tasks {
        timeout(MAX_WAIT, task).await.unwrap().unwrap();
    }
    let lock = lock(&clients[0]);
    let guard = timeout(MAX_WAIT, lock.acquire())
        .await
        .expect("a grant was leaked")
        .unwrap();
    resource.access(&guard).await;
    guard.release().await.unwrap();
    await_empty(&clients[1]).await;
}

async fn unpolled_grant_goes_to_next_task_on_drop(url: &str) {
    let one = connect(url).await;
    let held = lock(&one).acquire().await.unwrap();
    let second = lock(&one);
    let mut acquire = Box::pin(second.acquire());
    assert!((&mut acquire).now_or_never().is_none(), "it is held");
    let third = enqueue(lock(&one)).await;
    held.release().await.unwrap();
    // The second task has the lock by now, or will get it, but it is never polled.
    sleep(Duration::from_millis(100)).await;
    assert!(!third.is_finished());
    drop(acquire);
    granted(third).await.release().await.unwrap();
    await_empty(&one).await;
}

async fn queued_acquire_respects_its_timeout(url: &str) {
    let one = connect(url).await;
    let held = lock(&one).acquire().await.unwrap();
    let waiter = enqueue(lock(&one)).await;
    let start = std::time::Instant::now();
    let timed_out = timeout(
        MAX_WAIT,
        lock(&one).acquire_timeout(Duration::from_millis(80)),
    )
    .await;
    assert!(timed_out.unwrap().unwrap().is_none());
    assert!(start.elapsed() >= Duration::from_millis(80));
    held.release().await.unwrap();
    let held = granted(waiter).await;
    let lock = lock(&one);
    let acquire = lock.acquire_timeout(MAX_WAIT);
    let (acquired, _) = tokio::join!(acquire, async {
        sleep(Duration::from_millis(30)).await;
        held.release().await.unwrap();
    });
    acquired
        .unwrap()
        .expect("it is granted in time")
        .release()
        .await
        .unwrap();
    await_empty(&one).await;
}

async fn try_acquire_fails_while_another_task_holds(url: &str) {
    let one = connect(url).await;
    let held = lock(&one).acquire().await.unwrap();
    assert!(lock(&one).try_acquire().await.unwrap().is_none());
    held.release().await.unwrap();
    let guard = lock(&one).try_acquire().await.unwrap().expect("it is free");
    let waiter = enqueue(lock(&one)).await;
    guard.release().await.unwrap();
    granted(waiter).await.release().await.unwrap();
    await_empty(&one).await;
}

async fn fixed_lease_restarts_at_each_hand_off(url: &str) {
    let one = connect(url).await;
    let ttl = Duration::from_secs(20);
    let fixed_lock = || lock(&one).ttl(ttl).renew(Renewal::Off);
    let mut held = fixed_lock().acquire().await.unwrap();
    for _ in 0..3 {
        let next = enqueue(fixed_lock()).await;
        let before = held.deadline();
        sleep(Duration::from_millis(20)).await;
        assert_eq!(
            held.deadline(),
            before,
            "a fixed lease is not renewed while it is held"
        );
        held.release().await.unwrap();
        held = granted(next).await;
        assert!(
            held.deadline() >= before + Duration::from_millis(15),
            "each hold has a new lease"
        );
    }
    held.release().await.unwrap();
    await_empty(&one).await;
}

async fn min_hold_also_blocks_queued_tasks(url: &str) {
    let one = connect(url).await;
    let min_hold = Duration::from_millis(400);
    let new_lock = || lock(&one).min_hold(min_hold);
    let start = std::time::Instant::now();
    let held = new_lock().acquire().await.unwrap();
    let next = enqueue(new_lock()).await;
    held.release().await.unwrap();
    let next = granted(next).await;
    assert!(start.elapsed() >= min_hold, "{:?}", start.elapsed());
    drop(next);
}

async fn detached_hold_is_not_handed_off(url: &str) {
    let one = connect(url).await;
    let other = connect(url).await;
    let held = lock(&one).acquire().await.unwrap();
    let next = enqueue(lock(&one)).await;
    let detached = held.detach().await.unwrap();
    await_waiters(&other, 1).await;
    assert!(!next.is_finished());
    let hold = other.detached_hold("a", detached.claim).unwrap();
    assert_eq!(hold.release().await.unwrap(), Released::Released);
    let next = granted(next).await;
    assert!(next.token() > detached.token);
    next.release().await.unwrap();
    await_empty(&other).await;
}

async fn revoked_hold_is_lost_and_queue_claims_again(url: &str) {
    let one = connect(url).await;
    let other = connect(url).await;
    let first = lock(&one).acquire().await.unwrap();
    let losses = Arc::new(AtomicUsize::new(0));
    let cancellation = first.cancellation_token();
    let counter = Arc::clone(&losses);
    first.on_lost(move |_| {
        counter.fetch_add(1, Ordering::SeqCst);
    });
    let second = enqueue(lock(&one)).await;
    let third = enqueue(lock(&one)).await;
    first.release().await.unwrap();
    let second = granted(second).await;
    assert_eq!(other.revoke("a", false).await.unwrap(), 1);
    timeout(MAX_WAIT, second.lost()).await.unwrap();
    assert!(second.cancellation_token().is_cancelled());
    assert!(
        !third.is_finished(),
        "the next task waits until the lost guard is released"
    );
    let lost_token = second.token();
    drop(second);
    let third = granted(third).await;
    assert!(third.token() > lost_token);
    third.release().await.unwrap();
    assert_eq!(
        losses.load(Ordering::SeqCst),
        0,
        "a released guard reports no loss"
    );
    assert!(!cancellation.is_cancelled());
    await_empty(&other).await;
}

async fn shutdown_fails_queued_tasks(url: &str) {
    let one = connect(url).await;
    let other = connect(url).await;
    let held = lock(&one).acquire().await.unwrap();
    let waiters = join_all((0..4).map(|_| enqueue_timeout(lock(&one), MAX_WAIT))).await;
    one.shutdown().await;
    for waiter in waiters {
        let error = timeout(MAX_WAIT, waiter)
            .await
            .unwrap()
            .unwrap()
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }
    assert_eq!(held.state(), GuardState::Released);
    await_empty(&other).await;
}

#[derive(Default)]
struct EventCounts {
    attempts: AtomicUsize,
    grants: AtomicUsize,
    timeouts: AtomicUsize,
    cancelled: AtomicUsize,
    releases: AtomicUsize,
}

impl Observer for EventCounts {
    fn on_event(&self, event: &LockEvent) {
        let count = match event.kind() {
            EventKind::Attempt => &self.attempts,
            EventKind::Granted(_) => &self.grants,
            EventKind::Failed(Failure::TimedOut) => &self.timeouts,
            EventKind::Failed(Failure::Cancelled) => &self.cancelled,
            EventKind::Released(_) => &self.releases,
            _ => return,
        };
        count.fetch_add(1, Ordering::SeqCst);
    }
}

async fn outcome_of_every_attempt_is_observed(url: &str) {
    let counts = Arc::new(EventCounts::default());
    let observer = Arc::clone(&counts) as Arc<dyn Observer>;
    let one = Client::builder()
        .observer(observer)
        .connect(url)
        .await
        .unwrap();
    let held = lock(&one).acquire().await.unwrap();
    let mut queue = Vec::new();
    for _ in 0..20 {
        queue.push(enqueue(lock(&one)).await);
    }
    assert!(
        lock(&one)
            .acquire_timeout(Duration::from_millis(50))
            .await
            .unwrap()
            .is_none()
    );
    assert!(
        timeout(Duration::from_millis(50), lock(&one).acquire())
            .await
            .is_err()
    );
    held.release().await.unwrap();
    for next in queue {
        granted(next).await.release().await.unwrap();
    }
    let load = |count: &AtomicUsize| count.load(Ordering::SeqCst);
    let totals = || {
        [
            &counts.attempts,
            &counts.grants,
            &counts.timeouts,
            &counts.cancelled,
            &counts.releases,
        ]
        .map(load)
    };
    wait_for("every event", async || totals() == [23, 21, 1, 1, 21]).await;
    await_empty(&one).await;
    assert_eq!(
        totals(),
        [23, 21, 1, 1, 21],
        "attempts, grants, timeouts, cancelled, releases"
    );
}

async fn shutdown_is_observed_as_cancellation(url: &str) {
    let counts = Arc::new(EventCounts::default());
    let observer = Arc::clone(&counts) as Arc<dyn Observer>;
    let one = Client::builder()
        .observer(observer)
        .connect(url)
        .await
        .unwrap();
    let other = connect(url).await;
    let held = lock(&one).acquire().await.unwrap();
    let waiters = join_all((0..4).map(|_| enqueue_timeout(lock(&one), MAX_WAIT))).await;
    let direct_waiter = enqueue_timeout(lock(&one).local_queue(false), MAX_WAIT).await;
    wait_for("a waiter", async || {
        !other.inspect("a").await.unwrap().waiters.is_empty()
    })
    .await;
    one.shutdown().await;
    let load = |count: &AtomicUsize| count.load(Ordering::SeqCst);
    wait_for("all outcomes", async || {
        [&counts.attempts, &counts.grants, &counts.cancelled].map(load) == [6, 1, 5]
    })
    .await;
    drop((held, waiters, direct_waiter));
}

/// Counts how often a future is polled: once at first, then once per wake-up.
async fn count_polls<T>(future: impl Future<Output = T>) -> (T, usize) {
    let mut future = std::pin::pin!(future);
    let mut polls = 0;
    let output = std::future::poll_fn(|cx| {
        polls += 1;
        future.as_mut().poll(cx)
    });
    (output.await, polls)
}

async fn uncontended_acquire_and_release_each_wake_task_once(url: &str) {
    let lock = lock(&connect(url).await);
    // An extra poll would schedule the task needlessly, and wake another worker.
    let mut max_polls = (0, 0);
    for _ in 0..20 {
        let (guard, acquire_polls) = count_polls(lock.acquire()).await;
        let (released, release_polls) = count_polls(guard.unwrap().release()).await;
        assert_eq!(released.unwrap(), Released::Released);
        max_polls = (
            max_polls.0.max(acquire_polls),
            max_polls.1.max(release_polls),
        );
    }
    assert!(
        max_polls.0 <= 2 && max_polls.1 <= 2,
        "polls to acquire and release: {max_polls:?}"
    );
}

async fn connect_memory(store: &MemoryStore) -> Client {
    let engine = store.clone();
    let connect = |context: leasehold::engine::Context| async move { Ok(engine.engine(context)) };
    Client::builder().connect_with(connect).await.unwrap()
}

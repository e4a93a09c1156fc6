//! Semaphores, read-write locks, lock sets and elections on the in-memory engine.

use leasehold::engine::{Capabilities, Context, Engine, EngineFuture, Inspection, Reply, Request};
use leasehold::engines::memory::MemoryStore;
use leasehold::{
    Client, ClientBuilder, ErrorKind, EventKind, Guard, Instant, LockEvent, LossReason, Observer,
    Owner, Released, ResourceName, blocking,
};
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::timeout;

const TTL: Duration = Duration::from_secs(4);
const MAX_WAIT: Duration = Duration::from_mins(1);

async fn new_client(store: &MemoryStore) -> Client {
    connect(store, Client::builder()).await
}

async fn connect(store: &MemoryStore, builder: ClientBuilder) -> Client {
    let store = store.clone();
    let engine = |context: Context| async move { Ok(store.engine(context)) };
    builder.connect_with(engine).await.unwrap()
}

async fn wait_until(mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(MAX_WAIT, wait)
        .await
        .expect("the condition becomes true");
}

async fn wait_for_waiters(client: &Client, name: &str, count: usize) {
    wait_until(async || client.inspect(name).await.unwrap().waiters.len() == count).await;
}

async fn wait_until_empty(client: &Client) {
    wait_until(async || client.list().await.unwrap().is_empty()).await;
}

#[tokio::test]
async fn semaphore_limits_holders_within_and_across_clients() {
    let store = MemoryStore::new();
    let one = new_client(&store).await;
    let two = new_client(&store).await;
    let local = one.semaphore("s", 3).unwrap();
    let remote = two.semaphore("s", 3).unwrap();

    let first = timeout(MAX_WAIT, local.acquire()).await.unwrap().unwrap();
    let _second = timeout(MAX_WAIT, local.acquire()).await.unwrap().unwrap();
    let _third = timeout(MAX_WAIT, remote.acquire()).await.unwrap().unwrap();
    assert!(local.try_acquire().await.unwrap().is_none());
    assert!(
        remote
            .acquire_timeout(Duration::from_millis(10))
            .await
            .unwrap()
            .is_none()
    );

    assert_eq!(first.release().await.unwrap(), Released::Released);
    assert!(remote.try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn acquire_many_is_limited_by_capacity() {
    let client = new_client(&MemoryStore::new()).await;
    let lock = client.semaphore("s", 5).unwrap();

    let guard = lock.acquire_many(3).await.unwrap();
    let inspection = client.inspect("s").await.unwrap();
    assert_eq!(inspection.holders[0].permits, Some(3));
    assert!(
        lock.clone()
            .permits(3)
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
    assert!(
        lock.clone()
            .permits(2)
            .try_acquire()
            .await
            .unwrap()
            .is_some()
    );
    drop(guard);

    for permits in [0, 6] {
        let error = lock.acquire_many(permits).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
    }
    assert_eq!(
        client.semaphore("s", 0).unwrap_err().kind(),
        ErrorKind::Config
    );
    assert!(
        timeout(MAX_WAIT, lock.acquire_many(5))
            .await
            .unwrap()
            .is_ok(),
        "all were released"
    );
}

#[tokio::test]
async fn readers_share_lock_and_queue_behind_writer() {
    let store = MemoryStore::new();
    let one = new_client(&store).await;
    let two = new_client(&store).await;
    let local = one.rw_lock("a").unwrap();
    let remote = two.rw_lock("a").unwrap();
    let readers = [
        local.read().acquire().await.unwrap(),
        local.read().acquire().await.unwrap(),
    ];
    let remote_reader = remote.read().acquire().await.unwrap();

    let write = remote.write();
    let writing = tokio::spawn(async move { write.acquire().await.unwrap() });
    wait_for_waiters(&one, "a", 1).await;
    assert!(
        local.read().try_acquire().await.unwrap().is_none(),
        "the writer came first"
    );
    let read = local.read();
    let reading = tokio::spawn(async move { read.acquire().await.unwrap() });
    wait_for_waiters(&one, "a", 2).await;
    drop((readers, remote_reader));

    let writer = timeout(MAX_WAIT, writing).await.unwrap().unwrap();
    assert!(
        one.mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
    assert!(!reading.is_finished());
    writer.release().await.unwrap();
    let _reader = timeout(MAX_WAIT, reading).await.unwrap().unwrap();
}

#[tokio::test]
async fn mutex_acts_as_writer_among_readers() {
    let client = new_client(&MemoryStore::new()).await;
    let reader = client.rw_lock("a").unwrap().read().acquire().await.unwrap();
    let lock = client.mutex("a").unwrap().ttl(TTL);
    assert!(lock.try_acquire().await.unwrap().is_none());
    let writing = tokio::spawn(async move { lock.acquire().await.unwrap() });
    wait_for_waiters(&client, "a", 1).await;
    drop(reader);

    let _writer = timeout(MAX_WAIT, writing).await.unwrap().unwrap();

    // Its renewals keep all permits.
    tokio::time::sleep(TTL * 5 / 4).await;
    assert!(
        client
            .rw_lock("a")
            .unwrap()
            .read()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
}

#[tokio::test]
async fn downgraded_writer_remains_reader() {
    let client = new_client(&MemoryStore::new()).await;
    let lock = client.rw_lock("a").unwrap();
    let guard = lock.write().ttl(TTL).acquire().await.unwrap();
    assert!(lock.read().try_acquire().await.unwrap().is_none());

    guard.downgrade().await.unwrap();

    let reader = lock.read().try_acquire().await.unwrap();
    tokio::time::sleep(TTL * 5 / 4).await;
    guard.check(Duration::ZERO).unwrap();
    assert!(reader.is_some() && lock.write().try_acquire().await.unwrap().is_none());
    let mutex = client.mutex("b").unwrap().acquire().await.unwrap();
    assert_eq!(
        mutex.downgrade().await.unwrap_err().kind(),
        ErrorKind::Config
    );
}

#[tokio::test]
async fn upgrade_from_read_to_write_fails_immediately() {
    let client = new_client(&MemoryStore::new()).await;
    let lock = client.rw_lock("a").unwrap();
    let owner = Owner::new();
    let reader = lock.read().owner(owner).acquire().await.unwrap();

    let write = lock.write().owner(owner);
    let error = timeout(MAX_WAIT, write.acquire())
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    let reentered = lock.read().owner(owner).acquire().await.unwrap();
    assert_eq!(reentered.token(), reader.token());
    drop((reader, reentered));

    let writer = timeout(MAX_WAIT, write.acquire()).await.unwrap().unwrap();
    let inner = lock.read().owner(owner).acquire().await.unwrap();
    assert_eq!(
        inner.token(),
        writer.token(),
        "a write lock includes the read lock"
    );
    drop(inner);
    writer.downgrade().await.unwrap();
    assert_eq!(
        write.try_acquire().await.unwrap_err().kind(),
        ErrorKind::Config
    );
}

#[tokio::test]
async fn detached_hold_keeps_its_permits() {
    let store = MemoryStore::new();
    let one = new_client(&store).await;
    let two = new_client(&store).await;
    let lock = two.rw_lock("a").unwrap();
    let write = one.rw_lock("a").unwrap().write().acquire().await.unwrap();
    let writer = write.detach().await.unwrap();
    one.shutdown().await;

    let hold = two.detached_hold("a", writer.claim).unwrap();
    assert!(hold.renew(MAX_WAIT).await.unwrap().is_some());

    assert!(
        lock.read().try_acquire().await.unwrap().is_none(),
        "it is still a writer"
    );
    assert_eq!(hold.release().await.unwrap(), Released::Released);
    assert!(lock.read().try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn repeated_release_frees_permit_once() {
    let client = new_client(&MemoryStore::new()).await;
    let lock = client.semaphore("s", 2).unwrap();
    let _held = lock.acquire().await.unwrap();
    let detached = lock.acquire().await.unwrap().detach().await.unwrap();
    let hold = client.detached_hold("s", detached.claim).unwrap();

    for _ in 0..3 {
        hold.release().await.unwrap();
    }

    let next = lock.try_acquire().await.unwrap();
    assert!(next.is_some() && lock.try_acquire().await.unwrap().is_none());
}

/// Sends the fields of each [`EventKind::Capacity`].
struct CapacityObserver(Mutex<Sender<(u32, u32)>>);

impl Observer for CapacityObserver {
    fn on_event(&self, event: &LockEvent) {
        if let EventKind::Capacity { in_use, wanted } = *event.kind() {
            // The test may have finished.
            let _ = self.0.lock().unwrap().send((in_use, wanted));
        }
    }
}

#[tokio::test]
async fn capacity_in_use_wins_and_mismatch_is_reported_once() {
    let store = MemoryStore::new();
    let (sender, capacities) = channel();
    let observer = Arc::new(CapacityObserver(Mutex::new(sender)));
    let newer = connect(&store, Client::builder().observer(observer)).await;
    let older = new_client(&store).await.semaphore("s", 2).unwrap();
    let first = older.acquire().await.unwrap();

    let lock = newer.semaphore("s", 5).unwrap();
    let second = timeout(MAX_WAIT, lock.acquire()).await.unwrap().unwrap();
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert!(older.try_acquire().await.unwrap().is_none());
    assert_eq!(capacities.recv_timeout(MAX_WAIT).unwrap(), (2, 5));
    drop((first, second));
    wait_until_empty(&newer).await;

    assert!(
        lock.acquire_many(5).await.is_ok(),
        "the first claim sets the capacity"
    );
    newer.shutdown().await;
    assert!(
        capacities.try_recv().is_err(),
        "the mismatch is reported only once"
    );
}

#[tokio::test]
async fn resize_admits_waiters_immediately() {
    let client = new_client(&MemoryStore::new()).await;
    let lock = client.semaphore("s", 2).unwrap();
    assert_eq!(
        client.resize("s", 3).await.unwrap(),
        None,
        "no claim uses it"
    );
    let _held = [lock.acquire().await.unwrap(), lock.acquire().await.unwrap()];
    let waiting = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire().await.unwrap() }
    });
    wait_for_waiters(&client, "s", 1).await;

    assert_eq!(client.resize("s", 3).await.unwrap(), Some(2));

    let _third = timeout(MAX_WAIT, waiting).await.unwrap().unwrap();
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert_eq!(
        client.resize("s", 1).await.unwrap_err().kind(),
        ErrorKind::Config
    );
}

#[tokio::test]
async fn partial_holder_admits_others_after_shrink_and_regrow() {
    let client = new_client(&MemoryStore::new()).await;
    let lock = client.semaphore("s", 8).unwrap().ttl(TTL);
    let _half = lock.acquire_many(4).await.unwrap();

    assert_eq!(client.resize("s", 4).await.unwrap(), Some(8));
    assert_eq!(client.resize("s", 8).await.unwrap(), Some(4));

    let _other = timeout(MAX_WAIT, lock.acquire_many(4))
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test]
async fn lock_set_is_all_or_nothing() {
    let store = MemoryStore::new();
    let one = new_client(&store).await;
    let two = new_client(&store).await;
    let set = one
        .lock_all(["b", "a", "b"])
        .unwrap()
        .with(|lock| lock.ttl(MAX_WAIT));
    let guard_b = two.mutex("b").unwrap().acquire().await.unwrap();

    assert!(set.try_acquire().await.unwrap().is_none());
    assert!(
        set.acquire_timeout(Duration::from_millis(20))
            .await
            .unwrap()
            .is_none()
    );
    let lock_a = two.mutex("a").unwrap();
    drop(timeout(MAX_WAIT, lock_a.acquire()).await.unwrap().unwrap());
    drop(guard_b);

    let guards = timeout(MAX_WAIT, set.acquire()).await.unwrap().unwrap();
    let names: Vec<_> = guards
        .guards()
        .iter()
        .map(|guard| guard.resource().as_str())
        .collect();
    assert_eq!(names, ["a", "b"]);
    assert!(lock_a.try_acquire().await.unwrap().is_none());
    assert_eq!(guards.run(async { 7 }).await.unwrap(), 7);
    assert_eq!(guards.release().await.unwrap(), [Released::Released; 2]);
    wait_until_empty(&two).await;
    assert_eq!(one.lock_all([""; 0]).unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
async fn failed_lock_set_causes_no_min_hold_cooldown() {
    let store = MemoryStore::new();
    let one = new_client(&store).await;
    let two = new_client(&store).await;
    let set = one
        .lock_all(["a", "b"])
        .unwrap()
        .with(|lock| lock.min_hold(MAX_WAIT * 10));
    let _guard_b = two.mutex("b").unwrap().acquire().await.unwrap();
    let lock_a = two.mutex("a").unwrap();

    assert!(
        set.acquire_timeout(Duration::from_millis(20))
            .await
            .unwrap()
            .is_none()
    );
    drop(timeout(MAX_WAIT, lock_a.acquire()).await.unwrap().unwrap());

    assert!(
        timeout(Duration::from_millis(20), set.acquire())
            .await
            .is_err()
    );
    drop(timeout(MAX_WAIT, lock_a.acquire()).await.unwrap().unwrap());
}

#[tokio::test]
async fn lock_set_cancels_work_and_releases_all_on_loss() {
    let store = MemoryStore::new();
    let one = new_client(&store).await;
    let two = new_client(&store).await;
    let set = one.lock_all(["a", "b"]).unwrap();
    let guard_b = two.mutex("b").unwrap().acquire().await.unwrap();
    let waiting = tokio::spawn({
        let set = set.clone();
        async move { set.acquire().await }
    });
    wait_for_waiters(&two, "b", 1).await;
    assert_eq!(two.revoke_now("a").await.unwrap(), 1);

    let error = timeout(MAX_WAIT, waiting)
        .await
        .unwrap()
        .unwrap()
        .unwrap_err();
    assert_eq!(
        error.kind(),
        ErrorKind::Lost,
        "the wait for the other lock is cancelled"
    );
    drop(guard_b);
    wait_until_empty(&two).await;

    let guards = set.acquire().await.unwrap();
    let work = tokio::spawn(async move { guards.run(pending::<()>()).await });
    tokio::task::yield_now().await;
    two.revoke("b", false).await.unwrap();
    let error = timeout(MAX_WAIT, work).await.unwrap().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);
    wait_until_empty(&two).await;
}

#[tokio::test]
async fn overlapping_lock_sets_do_not_deadlock() {
    let store = MemoryStore::new();
    let mut tasks = Vec::new();
    for names in [["a", "b"], ["b", "c"], ["c", "a"], ["b", "a"]] {
        let set = new_client(&store).await.lock_all(names).unwrap();
        tasks.push(tokio::spawn(async move {
            for _ in 0..25 {
                let guards = set.acquire().await.unwrap();
                tokio::task::yield_now().await;
                guards.release().await.unwrap();
            }
        }));
    }
    for task in tasks {
        timeout(MAX_WAIT, task).await.unwrap().unwrap();
    }
}

/// Waits for a leader with client info, and returns its label.
async fn next_label(leaders: &mut leasehold::LeaderChanges) -> String {
    loop {
        let leader = timeout(MAX_WAIT, leaders.next()).await.unwrap().unwrap();
        if let Some(label) = leader.and_then(|leader| leader.client_info?.label) {
            return label;
        }
    }
}

#[tokio::test]
async fn follower_sees_current_and_next_leader() {
    let store = MemoryStore::new();
    let labelled = |label: &str| Client::builder().label(label.to_owned());
    let one = connect(&store, labelled("one"))
        .await
        .election("e")
        .unwrap();
    let two = connect(&store, labelled("two"))
        .await
        .election("e")
        .unwrap();
    let follower = new_client(&store).await;
    let election = follower.election("e").unwrap();
    let mut leaders = election.changes();
    assert!(leaders.next().await.unwrap().is_none());
    assert!(election.leader().await.unwrap().is_none());

    let run = |candidate: &leasehold::Election| {
        let candidate = candidate.clone();
        tokio::spawn(async move { candidate.run(|_term| pending::<()>()).await })
    };
    let first_run = run(&one);
    assert_eq!(next_label(&mut leaders).await, "one");
    let second_run = run(&two);
    wait_for_waiters(&follower, "e", 1).await;
    one.resign();

    let result = timeout(MAX_WAIT, first_run).await.unwrap().unwrap();
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Lost);
    assert_eq!(next_label(&mut leaders).await, "two");
    follower.revoke("e", false).await.unwrap();
    let result = timeout(MAX_WAIT, second_run).await.unwrap().unwrap();
    assert_eq!(
        result.unwrap_err().kind(),
        ErrorKind::Lost,
        "a loss cancels the work"
    );
}

#[tokio::test]
async fn leader_steps_down_when_work_completes() {
    let store = MemoryStore::new();
    let one = new_client(&store).await;
    let two = new_client(&store).await;
    let work = async |term: Guard| term.token();
    let first_token = one.election("e").unwrap().run(work).await.unwrap();
    let term = timeout(MAX_WAIT, two.election("e").unwrap().campaign())
        .await
        .unwrap()
        .unwrap();
    assert!(term.token() > first_token);
    two.revoke("e", false).await.unwrap();
    assert_eq!(
        timeout(MAX_WAIT, term.lost()).await.unwrap(),
        LossReason::Revoked
    );
}

#[tokio::test]
async fn follower_survives_outage_and_stops_on_shutdown() {
    let store = MemoryStore::new();
    let client = new_client(&store).await;
    let other = new_client(&store).await;
    let mut leaders = client.election("e").unwrap().changes();
    assert!(leaders.next().await.unwrap().is_none());
    store.fail(Some(leasehold::Error::unavailable("the store is loading")));
    let following = tokio::spawn(async move {
        let leader = leaders.next().await.unwrap();
        (leader.is_some(), leaders)
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    store.fail(None);

    let _term = other.election("e").unwrap().campaign().await.unwrap();
    let (has_leader, mut leaders) = timeout(MAX_WAIT, following).await.unwrap().unwrap();
    assert!(has_leader);
    client.shutdown().await;
    assert!(timeout(MAX_WAIT, leaders.next()).await.unwrap().is_err());
}

/// An in-memory engine whose requests cost money, as on object storage. Counts `inspect` calls.
#[derive(Debug)]
struct CostlyEngine {
    inner: Arc<dyn Engine>,
    polls: Arc<AtomicUsize>,
}

impl Engine for CostlyEngine {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = self.inner.capabilities();
        capabilities.max_heartbeat_interval = Duration::from_secs(10);
        capabilities
    }

    fn send(&self, request: Request) -> Option<Reply> {
        self.inner.send(request)
    }

    fn inspect(&self, resource: ResourceName, deadline: Instant) -> EngineFuture<Inspection> {
        self.polls.fetch_add(1, Ordering::Relaxed);
        self.inner.inspect(resource, deadline)
    }

    fn list(&self, deadline: Instant) -> EngineFuture<Vec<Inspection>> {
        self.inner.list(deadline)
    }

    fn close(&self) -> EngineFuture<()> {
        self.inner.close()
    }
}

#[tokio::test]
async fn follower_polls_rarely_if_requests_cost_money() {
    let store = MemoryStore::new();
    let polls = Arc::new(AtomicUsize::new(0));
    let costly = |context: Context| {
        let engine = CostlyEngine {
            inner: store.engine(context),
            polls: Arc::clone(&polls),
        };
        async move { Ok(Arc::new(engine) as Arc<dyn Engine>) }
    };
    let client = Client::builder().connect_with(costly).await.unwrap();
    let mut leaders = client.election("e").unwrap().changes();
    assert!(leaders.next().await.unwrap().is_none());

    let start = std::time::Instant::now();
    let following = tokio::spawn(async move { leaders.next().await });
    wait_until(async || polls.load(Ordering::Relaxed) >= 3).await;

    assert!(
        start.elapsed() > Duration::from_secs(1),
        "the follower polls too often"
    );
    following.abort();
}

#[test]
fn blocking_api_has_same_lock_kinds() {
    let client = blocking::Client::connect("memory:the-blocking-kinds").unwrap();
    let permits = client.semaphore("s", 3).unwrap();
    let two = permits.acquire_many(2).unwrap();
    assert!(permits.clone().permits(2).try_acquire().unwrap().is_none());
    assert_eq!(client.resize("s", 4).unwrap(), Some(3));
    assert!(permits.permits(2).try_acquire().unwrap().is_some());
    drop(two);

    let lock = client.rw_lock("a").unwrap();
    let writer = lock.write().acquire().unwrap();
    writer.downgrade().unwrap();
    assert!(lock.read().try_acquire().unwrap().is_some());

    let set = client
        .lock_all(["x", "y"])
        .unwrap()
        .with(|lock| lock.ttl(MAX_WAIT));
    let guards = set.acquire().unwrap();
    assert!(set.try_acquire().unwrap().is_none());
    assert!(set.acquire_timeout(Duration::ZERO).unwrap().is_none());
    guards.check(Duration::ZERO).unwrap();
    assert_eq!(guards.guards().len(), 2);
    assert_eq!(guards.release().unwrap(), [Released::Released; 2]);

    let election = client
        .election("e")
        .unwrap()
        .with(|lock| lock.ttl(MAX_WAIT));
    let term = election.campaign().unwrap();
    assert_eq!(
        election.leader().unwrap().unwrap().claim,
        Some(term.claim())
    );
    assert!(election.changes().next().unwrap().unwrap().is_some());
    assert_eq!(term.fence().token, term.token());
}

#[tokio::test]
async fn shutdown_wakes_waiting_follower() {
    let client = new_client(&MemoryStore::new()).await;
    let mut leaders = client.election("e").unwrap().changes();
    leaders.next().await.unwrap();
    let mut next = std::pin::pin!(leaders.next());
    assert!(timeout(Duration::from_millis(20), &mut next).await.is_err());

    client.shutdown().await;

    let result = futures_util::FutureExt::now_or_never(next).expect("it needs no timer");
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Unavailable);
}

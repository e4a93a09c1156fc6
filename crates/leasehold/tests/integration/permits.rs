//! Semaphores, read-write locks, lock sets and elections on the in-memory engine.

use leasehold::engine::{Answer, Capabilities, Context, Engine, Inspection, Reply, Request};
use leasehold::engines::memory::MemoryStore;
use leasehold::{
    Client, ClientBuilder, ErrorKind, Guard, Instant, LostWhy, Observed, Observer, Owner, Released,
    ResourceName, What, blocking,
};
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::timeout;

const TTL: Duration = Duration::from_secs(1);
const SOON: Duration = Duration::from_secs(60);

async fn client_of(store: &MemoryStore) -> Client {
    connect(store, Client::builder()).await
}

async fn connect(store: &MemoryStore, builder: ClientBuilder) -> Client {
    let store = store.clone();
    let engine = |context: Context| async move { Ok(store.engine(context)) };
    builder.connect_with(engine).await.unwrap()
}

async fn until(mut is_so: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(SOON, wait).await.expect("the condition becomes true");
}

async fn waiters(client: &Client, name: &str, count: usize) {
    until(async || client.inspect(name).await.unwrap().waiters.len() == count).await;
}

async fn nothing_left(client: &Client) {
    until(async || client.list().await.unwrap().is_empty()).await;
}

#[tokio::test]
async fn a_semaphore_has_as_many_holders_as_permits_in_one_client_or_in_many() {
    let store = MemoryStore::new();
    let (one, two) = (client_of(&store).await, client_of(&store).await);
    let (here, there) = (one.semaphore("s", 3).unwrap(), two.semaphore("s", 3).unwrap());

    let first = timeout(SOON, here.acquire()).await.unwrap().unwrap();
    let _second = timeout(SOON, here.acquire()).await.unwrap().unwrap();
    let _third = timeout(SOON, there.acquire()).await.unwrap().unwrap();
    assert!(here.try_acquire().await.unwrap().is_none());
    assert!(there.acquire_timeout(Duration::from_millis(10)).await.unwrap().is_none());

    assert_eq!(first.release().await.unwrap(), Released::Released);
    assert!(there.try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn several_permits_are_acquired_at_once_and_never_more_than_there_are() {
    let client = client_of(&MemoryStore::new()).await;
    let lock = client.semaphore("s", 5).unwrap();

    let three = lock.acquire_many(3).await.unwrap();
    let shown = client.inspect("s").await.unwrap();
    assert_eq!(shown.holders[0].permits, Some(3));
    assert!(lock.clone().permits(3).try_acquire().await.unwrap().is_none());
    assert!(lock.clone().permits(2).try_acquire().await.unwrap().is_some());
    drop(three);

    for permits in [0, 6] {
        let error = lock.acquire_many(permits).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
    }
    assert_eq!(client.semaphore("s", 0).unwrap_err().kind(), ErrorKind::Config);
    assert!(timeout(SOON, lock.acquire_many(5)).await.unwrap().is_ok(), "all were released");
}

#[tokio::test]
async fn readers_share_a_lock_and_wait_behind_a_writer() {
    let store = MemoryStore::new();
    let (one, two) = (client_of(&store).await, client_of(&store).await);
    let (here, there) = (one.rw_lock("a").unwrap(), two.rw_lock("a").unwrap());
    let readers = [here.read().acquire().await.unwrap(), here.read().acquire().await.unwrap()];
    let other = there.read().acquire().await.unwrap();

    let write = there.write();
    let writing = tokio::spawn(async move { write.acquire().await.unwrap() });
    waiters(&one, "a", 1).await;
    assert!(here.read().try_acquire().await.unwrap().is_none(), "the writer came first");
    let read = here.read();
    let reading = tokio::spawn(async move { read.acquire().await.unwrap() });
    waiters(&one, "a", 2).await;
    drop((readers, other));

    let writer = timeout(SOON, writing).await.unwrap().unwrap();
    assert!(one.mutex("a").unwrap().try_acquire().await.unwrap().is_none());
    assert!(!reading.is_finished());
    writer.release().await.unwrap();
    let _reader = timeout(SOON, reading).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_mutex_beside_readers_is_the_writer() {
    let client = client_of(&MemoryStore::new()).await;
    let reader = client.rw_lock("a").unwrap().read().acquire().await.unwrap();
    let lock = client.mutex("a").unwrap().ttl(TTL);
    assert!(lock.try_acquire().await.unwrap().is_none());
    let writing = tokio::spawn(async move { lock.acquire().await.unwrap() });
    waiters(&client, "a", 1).await;
    drop(reader);

    let _writer = timeout(SOON, writing).await.unwrap().unwrap();

    // Its renewals keep all permits.
    tokio::time::sleep(TTL * 2).await;
    assert!(client.rw_lock("a").unwrap().read().try_acquire().await.unwrap().is_none());
}

#[tokio::test]
async fn a_writer_becomes_a_reader_and_stays_one() {
    let client = client_of(&MemoryStore::new()).await;
    let lock = client.rw_lock("a").unwrap();
    let guard = lock.write().ttl(TTL).acquire().await.unwrap();
    assert!(lock.read().try_acquire().await.unwrap().is_none());

    guard.downgrade().await.unwrap();

    let reader = lock.read().try_acquire().await.unwrap();
    tokio::time::sleep(TTL * 2).await;
    guard.check(Duration::ZERO).unwrap();
    assert!(reader.is_some() && lock.write().try_acquire().await.unwrap().is_none());
    let mutex = client.mutex("b").unwrap().acquire().await.unwrap();
    assert_eq!(mutex.downgrade().await.unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
async fn an_owner_that_reads_and_asks_to_write_gets_an_error_at_once() {
    let client = client_of(&MemoryStore::new()).await;
    let (lock, owner) = (client.rw_lock("a").unwrap(), Owner::new());
    let reader = lock.read().owner(owner).acquire().await.unwrap();

    let write = lock.write().owner(owner);
    let error = timeout(SOON, write.acquire()).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    let again = lock.read().owner(owner).acquire().await.unwrap();
    assert_eq!(again.token(), reader.token());
    drop((reader, again));

    let writer = timeout(SOON, write.acquire()).await.unwrap().unwrap();
    let inner = lock.read().owner(owner).acquire().await.unwrap();
    assert_eq!(inner.token(), writer.token(), "a write lock includes the read lock");
    drop(inner);
    writer.downgrade().await.unwrap();
    assert_eq!(write.try_acquire().await.unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
async fn a_hold_that_outlives_its_client_keeps_its_permits() {
    let store = MemoryStore::new();
    let (one, two) = (client_of(&store).await, client_of(&store).await);
    let lock = two.rw_lock("a").unwrap();
    let write = one.rw_lock("a").unwrap().write().acquire().await.unwrap();
    let writer = write.detach().await.unwrap();
    one.shutdown().await;

    let claimed = two.claimed("a", writer.claim).unwrap();
    assert!(claimed.renew(SOON).await.unwrap().is_some());

    assert!(lock.read().try_acquire().await.unwrap().is_none(), "it is still a writer");
    assert_eq!(claimed.release().await.unwrap(), Released::Released);
    assert!(lock.read().try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn a_permit_that_is_released_twice_is_given_back_once() {
    let client = client_of(&MemoryStore::new()).await;
    let lock = client.semaphore("s", 2).unwrap();
    let _held = lock.acquire().await.unwrap();
    let detached = lock.acquire().await.unwrap().detach().await.unwrap();
    let claimed = client.claimed("s", detached.claim).unwrap();

    for _ in 0..3 {
        claimed.release().await.unwrap();
    }

    let next = lock.try_acquire().await.unwrap();
    assert!(next.is_some() && lock.try_acquire().await.unwrap().is_none());
}

/// Sends the fields of each [`What::Capacity`].
struct Capacities(Mutex<Sender<(u32, u32)>>);

impl Observer for Capacities {
    fn saw(&self, event: &Observed) {
        if let What::Capacity { in_use, wanted } = event.what {
            // The test may have finished.
            let _ = self.0.lock().unwrap().send((in_use, wanted));
        }
    }
}

#[tokio::test]
async fn clients_that_disagree_about_the_permits_follow_those_in_use_and_are_told_once() {
    let store = MemoryStore::new();
    let (told, capacities) = channel();
    let observer = Arc::new(Capacities(Mutex::new(told)));
    let newer = connect(&store, Client::builder().observer(observer)).await;
    let older = client_of(&store).await.semaphore("s", 2).unwrap();
    let first = older.acquire().await.unwrap();

    let lock = newer.semaphore("s", 5).unwrap();
    let second = timeout(SOON, lock.acquire()).await.unwrap().unwrap();
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert!(older.try_acquire().await.unwrap().is_none());
    assert_eq!(capacities.recv_timeout(SOON).unwrap(), (2, 5));
    drop((first, second));
    nothing_left(&newer).await;

    assert!(lock.acquire_many(5).await.is_ok(), "the first claim sets the capacity");
    newer.shutdown().await;
    assert!(capacities.try_recv().is_err(), "the mismatch is reported only once");
}

#[tokio::test]
async fn a_resize_lets_waiters_in_at_once() {
    let client = client_of(&MemoryStore::new()).await;
    let lock = client.semaphore("s", 2).unwrap();
    assert_eq!(client.resize("s", 3).await.unwrap(), None, "no claim uses it");
    let _held = [lock.acquire().await.unwrap(), lock.acquire().await.unwrap()];
    let waiting = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire().await.unwrap() }
    });
    waiters(&client, "s", 1).await;

    assert_eq!(client.resize("s", 3).await.unwrap(), Some(2));

    let _third = timeout(SOON, waiting).await.unwrap().unwrap();
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert_eq!(client.resize("s", 1).await.unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
async fn who_holds_a_part_lets_others_in_after_there_were_fewer_permits_for_a_while() {
    let client = client_of(&MemoryStore::new()).await;
    let lock = client.semaphore("s", 8).unwrap().ttl(TTL);
    let _half = lock.acquire_many(4).await.unwrap();

    assert_eq!(client.resize("s", 4).await.unwrap(), Some(8));
    assert_eq!(client.resize("s", 8).await.unwrap(), Some(4));

    let _other = timeout(SOON, lock.acquire_many(4)).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_set_of_locks_is_held_as_a_whole_or_not_at_all() {
    let store = MemoryStore::new();
    let (one, two) = (client_of(&store).await, client_of(&store).await);
    let set = one.lock_all(["b", "a", "b"]).unwrap().with(|lock| lock.ttl(SOON));
    let last = two.mutex("b").unwrap().acquire().await.unwrap();

    assert!(set.try_acquire().await.unwrap().is_none());
    assert!(set.acquire_timeout(Duration::from_millis(20)).await.unwrap().is_none());
    let first = two.mutex("a").unwrap();
    drop(timeout(SOON, first.acquire()).await.unwrap().unwrap());
    drop(last);

    let guards = timeout(SOON, set.acquire()).await.unwrap().unwrap();
    let names: Vec<_> = guards.guards().iter().map(|guard| guard.resource().as_str()).collect();
    assert_eq!(names, ["a", "b"]);
    assert!(first.try_acquire().await.unwrap().is_none());
    assert_eq!(guards.run(async { 7 }).await.unwrap(), 7);
    assert_eq!(guards.release().await.unwrap(), [Released::Released; 2]);
    nothing_left(&two).await;
    assert_eq!(one.lock_all([""; 0]).unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
async fn a_set_that_is_not_acquired_leaves_no_lock_closed_for_its_min_hold() {
    let store = MemoryStore::new();
    let (one, two) = (client_of(&store).await, client_of(&store).await);
    let set = one.lock_all(["a", "b"]).unwrap().with(|lock| lock.min_hold(SOON * 10));
    let _last = two.mutex("b").unwrap().acquire().await.unwrap();
    let first = two.mutex("a").unwrap();

    assert!(set.acquire_timeout(Duration::from_millis(20)).await.unwrap().is_none());
    drop(timeout(SOON, first.acquire()).await.unwrap().unwrap());

    assert!(timeout(Duration::from_millis(20), set.acquire()).await.is_err());
    drop(timeout(SOON, first.acquire()).await.unwrap().unwrap());
}

#[tokio::test]
async fn a_set_that_loses_one_lock_ends_its_work_and_gives_all_back() {
    let store = MemoryStore::new();
    let (one, two) = (client_of(&store).await, client_of(&store).await);
    let set = one.lock_all(["a", "b"]).unwrap();
    let last = two.mutex("b").unwrap().acquire().await.unwrap();
    let waiting = tokio::spawn({
        let set = set.clone();
        async move { set.acquire().await }
    });
    waiters(&two, "b", 1).await;
    assert_eq!(two.revoke("a", true).await.unwrap(), 1);

    let error = timeout(SOON, waiting).await.unwrap().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost, "the wait for the other lock is cancelled");
    drop(last);
    nothing_left(&two).await;

    let guards = set.acquire().await.unwrap();
    let work = tokio::spawn(async move { guards.run(pending::<()>()).await });
    tokio::task::yield_now().await;
    two.revoke("b", false).await.unwrap();
    let error = timeout(SOON, work).await.unwrap().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);
    nothing_left(&two).await;
}

#[tokio::test]
async fn sets_with_the_same_locks_never_wait_for_each_other_in_a_circle() {
    let store = MemoryStore::new();
    let mut tasks = Vec::new();
    for names in [["a", "b"], ["b", "c"], ["c", "a"], ["b", "a"]] {
        let set = client_of(&store).await.lock_all(names).unwrap();
        tasks.push(tokio::spawn(async move {
            for _ in 0..25 {
                let guards = set.acquire().await.unwrap();
                tokio::task::yield_now().await;
                guards.release().await.unwrap();
            }
        }));
    }
    for task in tasks {
        timeout(SOON, task).await.unwrap().unwrap();
    }
}

/// Waits for a leader with client info, and returns its label.
async fn next_label(leaders: &mut leasehold::LeaderChanges) -> String {
    loop {
        let leader = timeout(SOON, leaders.next()).await.unwrap().unwrap();
        if let Some(label) = leader.and_then(|leader| leader.about?.label) {
            return label;
        }
    }
}

#[tokio::test]
async fn others_see_the_leader_and_the_next_one() {
    let store = MemoryStore::new();
    let labelled = |label: &str| Client::builder().label(label.to_owned());
    let one = connect(&store, labelled("one")).await.election("e").unwrap();
    let two = connect(&store, labelled("two")).await.election("e").unwrap();
    let follower = client_of(&store).await;
    let election = follower.election("e").unwrap();
    let mut leaders = election.changes();
    assert!(leaders.next().await.unwrap().is_none());
    assert!(election.leader().await.unwrap().is_none());

    let run = |candidate: &leasehold::Election| {
        let candidate = candidate.clone();
        tokio::spawn(async move { candidate.run(|_term| pending::<()>()).await })
    };
    let leads = run(&one);
    assert_eq!(next_label(&mut leaders).await, "one");
    let stands = run(&two);
    waiters(&follower, "e", 1).await;
    one.resign();

    let ended = timeout(SOON, leads).await.unwrap().unwrap();
    assert_eq!(ended.unwrap_err().kind(), ErrorKind::Lost);
    assert_eq!(next_label(&mut leaders).await, "two");
    follower.revoke("e", false).await.unwrap();
    let ended = timeout(SOON, stands).await.unwrap().unwrap();
    assert_eq!(ended.unwrap_err().kind(), ErrorKind::Lost, "a loss cancels the work");
}

#[tokio::test]
async fn a_leader_whose_work_has_ended_leads_no_more() {
    let store = MemoryStore::new();
    let (one, two) = (client_of(&store).await, client_of(&store).await);
    let work = async |term: Guard| term.token();
    let first = one.election("e").unwrap().run(work).await.unwrap();
    let term = timeout(SOON, two.election("e").unwrap().campaign()).await.unwrap().unwrap();
    assert!(term.token() > first);
    two.revoke("e", false).await.unwrap();
    assert_eq!(timeout(SOON, term.lost()).await.unwrap(), LostWhy::Revoked);
}

#[tokio::test]
async fn a_follower_waits_while_the_store_is_down_and_ends_with_its_client() {
    let store = MemoryStore::new();
    let (client, other) = (client_of(&store).await, client_of(&store).await);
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
    let (found, mut leaders) = timeout(SOON, following).await.unwrap().unwrap();
    assert!(found);
    client.shutdown().await;
    assert!(timeout(SOON, leaders.next()).await.unwrap().is_err());
}

/// An in-memory engine whose requests cost money, as on object storage. Counts `inspect` calls.
#[derive(Debug)]
struct CostlyEngine {
    inner: Arc<dyn Engine>,
    looks: Arc<AtomicUsize>,
}

impl Engine for CostlyEngine {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = self.inner.capabilities();
        capabilities.longest_beat = Duration::from_secs(10);
        capabilities
    }

    fn send(&self, request: Request) -> Option<Reply> {
        self.inner.send(request)
    }

    fn inspect(&self, resource: ResourceName, deadline: Instant) -> Answer<Inspection> {
        self.looks.fetch_add(1, Ordering::Relaxed);
        self.inner.inspect(resource, deadline)
    }

    fn list(&self, deadline: Instant) -> Answer<Vec<Inspection>> {
        self.inner.list(deadline)
    }

    fn close(&self) -> Answer<()> {
        self.inner.close()
    }
}

#[tokio::test]
async fn a_follower_looks_rarely_where_requests_cost_money() {
    let (store, looks) = (MemoryStore::new(), Arc::new(AtomicUsize::new(0)));
    let costly = |context: Context| {
        let engine = CostlyEngine { inner: store.engine(context), looks: Arc::clone(&looks) };
        async move { Ok(Arc::new(engine) as Arc<dyn Engine>) }
    };
    let client = Client::builder().connect_with(costly).await.unwrap();
    let mut leaders = client.election("e").unwrap().changes();
    assert!(leaders.next().await.unwrap().is_none());

    let began = std::time::Instant::now();
    let following = tokio::spawn(async move { leaders.next().await });
    until(async || looks.load(Ordering::Relaxed) >= 3).await;

    assert!(began.elapsed() > Duration::from_secs(1), "the follower polls too often");
    following.abort();
}

#[test]
fn the_blocking_face_has_the_same_kinds() {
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

    let set = client.lock_all(["x", "y"]).unwrap().with(|lock| lock.ttl(SOON));
    let guards = set.acquire().unwrap();
    assert!(set.try_acquire().unwrap().is_none());
    assert!(set.acquire_timeout(Duration::ZERO).unwrap().is_none());
    guards.check(Duration::ZERO).unwrap();
    assert_eq!(guards.guards().len(), 2);
    assert_eq!(guards.release().unwrap(), [Released::Released; 2]);

    let election = client.election("e").unwrap().with(|lock| lock.ttl(SOON));
    let term = election.campaign().unwrap();
    assert_eq!(election.leader().unwrap().unwrap().claim, Some(term.claim()));
    assert!(election.changes().next().unwrap().unwrap().is_some());
    assert_eq!(term.fence().token, term.token());
}

#[tokio::test]
async fn a_shutdown_ends_the_wait_of_a_follower() {
    let client = client_of(&MemoryStore::new()).await;
    let mut leaders = client.election("e").unwrap().changes();
    leaders.next().await.unwrap();
    let mut next = std::pin::pin!(leaders.next());
    assert!(timeout(Duration::from_millis(20), &mut next).await.is_err());

    client.shutdown().await;

    let ended = futures_util::FutureExt::now_or_never(next).expect("it needs no timer");
    assert_eq!(ended.unwrap_err().kind(), ErrorKind::Unavailable);
}

//! What callers see of the window that limits a client's unanswered claims.

use leasehold::engines::memory::MemoryStore;
use leasehold::{Client, Error, ErrorKind, Guard, HoldPolicy, Lock, LockSet};
use std::future::ready;
use std::time::Duration;
use tokio::task::{JoinHandle, yield_now};

/// More than a new window has slots.
const TASKS: usize = 500;

const TIMEOUT: Duration = Duration::from_millis(500);

async fn connect(store: &MemoryStore) -> Client {
    let engine = |context| ready(Ok(store.engine(context)));
    Client::builder().connect_with(engine).await.unwrap()
}

fn orders(client: &Client) -> impl Iterator<Item = Lock> {
    (0..TASKS).map(|number| client.mutex(format!("order:{number}")).unwrap())
}

/// Starts one acquire per lock, in this order.
async fn start_acquires(locks: impl Iterator<Item = Lock>) -> Vec<JoinHandle<Guard>> {
    let mut tasks = Vec::new();
    for lock in locks {
        tasks.push(tokio::spawn(async move { lock.acquire().await.unwrap() }));
        yield_now().await;
    }
    tasks
}

fn assert_overloaded(result: Result<Option<Guard>, Error>) {
    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(
        error.to_string().contains("the client is overloaded"),
        "{error}"
    );
}

#[tokio::test]
async fn unsent_acquire_is_overloaded_and_leaves_nothing() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let unsent = client.mutex("unsent").unwrap();
    store.freeze();
    let tasks = start_acquires(orders(&client)).await;

    assert_overloaded(unsent.acquire_timeout(TIMEOUT).await);
    assert_overloaded(unsent.try_acquire().await);

    store.thaw();
    for task in tasks {
        drop(task.await.unwrap());
    }
    assert!(unsent.try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn overload_after_own_hold_is_not_reported_as_busy() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    // A cooldown rules out a hand-off, so the next task needs a new claim.
    let lock = client.mutex("a").unwrap().min_hold(Duration::from_mins(1));
    let guard = lock.acquire().await.unwrap();
    store.freeze();
    let _tasks = start_acquires(orders(&client)).await;

    let release = async { drop(guard) };
    let (result, ()) = tokio::join!(biased; lock.acquire_timeout(TIMEOUT * 6), release);

    assert_overloaded(result);
}

#[tokio::test]
async fn waiters_keep_their_order_and_block_no_other_lock() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let lock = client.mutex("a").unwrap().local_queue(false);
    store.freeze();
    let tasks = start_acquires(std::iter::repeat_n(lock, TASKS)).await;

    store.thaw();

    assert!(
        client
            .mutex("b")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_some()
    );
    for task in tasks {
        // A waiter that has overtaken this one would keep the lock forever.
        let guard = tokio::time::timeout(Duration::from_mins(1), task).await;
        drop(guard.unwrap().unwrap());
    }
}

#[tokio::test]
async fn cancelled_acquires_leak_no_slot_and_no_lock() {
    let store = MemoryStore::new();
    let client = connect(&store).await;

    for _ in 0..5 {
        store.freeze();
        for task in start_acquires(orders(&client)).await {
            task.abort();
            assert!(task.await.is_err());
        }
        store.thaw();
    }

    for lock in orders(&client) {
        assert!(lock.try_acquire().await.unwrap().is_some());
    }
}

#[tokio::test]
async fn set_waits_for_no_slot_after_its_timeout() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    // With these, a non-blocking acquire would wait for its slot for ten minutes.
    let mut policy = HoldPolicy::with_ttl(Duration::from_hours(1));
    policy.max_heartbeat_interval = Duration::from_mins(10);
    let idle_client = connect(&MemoryStore::new()).await;
    let locks = [idle_client.mutex("a"), client.mutex("b")];
    let set = LockSet::new(locks.map(|lock| lock.unwrap().policy(policy))).unwrap();
    store.freeze();
    let _tasks = start_acquires(orders(&client)).await;

    let acquire = set.acquire_timeout(Duration::from_nanos(1));
    let result = tokio::time::timeout(Duration::from_mins(1), acquire).await;

    assert!(result.unwrap().unwrap_err().is_overloaded());
}

#[tokio::test]
async fn claims_that_end_without_a_reply_free_their_slots() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    store.freeze();
    for task in start_acquires(orders(&client).map(|lock| lock.ttl(TIMEOUT))).await {
        task.abort();
    }

    // A withdrawal gives up after one TTL.
    tokio::time::sleep(TIMEOUT * 4).await;
    store.thaw();

    let lock = client.mutex("a").unwrap();
    assert!(lock.try_acquire().await.unwrap().is_some());
}

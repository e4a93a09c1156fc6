//! A set tries its locks at once, and never waits while it holds a later one.

use crate::support::databases::Database;
use crate::support::redis::{RedisServer, call_counts, count, residue};
use leasehold::{Client, HoldPolicy, LockSet};
use leasehold_testkit::proxy::Proxy;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const MAX_WAIT: Duration = Duration::from_secs(30);

fn name(number: usize) -> String {
    format!("item:{number:03}")
}

fn set_of(client: &Client, size: usize) -> LockSet {
    client.lock_all((0..size).map(name)).unwrap()
}

async fn wait_until(mut condition: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !condition().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(MAX_WAIT, poll).await.unwrap();
}

async fn wait_for_waiters(client: &Client, name: &str, count: usize) {
    wait_until(async || client.inspect(name).await.unwrap().waiters.len() == count).await;
}

/// Returns the names of the locks that have a holder or a cooldown.
fn taken(server: &RedisServer) -> Vec<String> {
    let mut keys = residue(server);
    keys.retain(|key| !key.contains('\u{1}'));
    keys.sort();
    keys.iter()
        .map(|key| key.replace("leasehold:", ""))
        .collect()
}

/// The benchmarks have the exact number. This bound leaves room for a client that is descheduled
/// between its writes, and for background requests.
async fn assert_few_round_trips(proxy: &Proxy, url: &str) {
    let client = Client::connect(url).await.unwrap();
    // After a probe that times out, the set would take its locks one by one.
    let mut policy = HoldPolicy::with_ttl(MAX_WAIT * 10);
    policy.max_heartbeat_interval = MAX_WAIT;
    let set = set_of(&client, 100).with(|lock| lock.policy(policy));
    // This opens all of the client's connections.
    set.acquire().await.unwrap().release().await.unwrap();
    proxy.set_delay(Duration::from_millis(20));
    let before = proxy.round_trips();

    let guards = set.acquire().await.unwrap();

    let round_trips = proxy.round_trips() - before;
    assert!(round_trips <= 25, "{round_trips}");
    let names = guards
        .guards()
        .iter()
        .map(|guard| guard.resource().as_str());
    assert!(names.eq((0..100).map(name)));
}

#[tokio::test]
async fn free_set_takes_few_round_trips_on_redis() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());

    assert_few_round_trips(&proxy, &proxy.url()).await;
}

#[tokio::test]
async fn free_set_takes_few_round_trips_on_postgres() {
    let database = Database::postgres();
    let (proxy, url) = database.proxy();

    assert_few_round_trips(&proxy, &url).await;
}

#[tokio::test]
async fn free_set_takes_few_round_trips_on_mysql() {
    let database = Database::mysql();
    let (proxy, url) = database.proxy();

    assert_few_round_trips(&proxy, &url).await;
}

#[tokio::test]
async fn waiting_set_gives_later_locks_back_without_cooldown() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let other = Client::connect(&server.url()).await.unwrap();
    let busy = other.mutex(name(3)).unwrap();
    let guard = busy.acquire().await.unwrap();
    let set = set_of(&client, 300).with(|lock| lock.min_hold(MAX_WAIT * 10));

    let acquire = tokio::spawn(async move { set.acquire().await });
    wait_for_waiters(&other, &name(3), 1).await;
    wait_until(async || taken(&server) == [0, 1, 2, 3].map(name)).await;
    drop(guard);

    let guards = timeout(MAX_WAIT, acquire).await.unwrap().unwrap().unwrap();
    assert_eq!(guards.guards().len(), 300);
    assert_eq!(taken(&server).len(), 300);
}

#[tokio::test]
async fn set_overtakes_no_waiter() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let other = Client::connect(&server.url()).await.unwrap();
    let lock = other.mutex(name(5)).unwrap().local_queue(false);
    let guard = lock.acquire().await.unwrap();
    let earlier = lock.clone();
    let earlier = tokio::spawn(async move { earlier.acquire().await.unwrap().token() });
    wait_for_waiters(&other, &name(5), 1).await;

    let set = set_of(&client, 10);
    let acquire = tokio::spawn(async move { set.acquire().await.unwrap() });
    wait_for_waiters(&other, &name(5), 2).await;
    drop(guard);

    let guards = timeout(MAX_WAIT, acquire).await.unwrap().unwrap();
    assert!(earlier.await.unwrap() < guards.guards()[5].token());
}

#[tokio::test]
async fn set_with_many_busy_locks_tries_each_at_most_twice() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let other = Client::connect(&server.url()).await.unwrap();
    let busy = other.lock_all((1..100).step_by(10).map(name)).unwrap();
    let guards = busy.acquire().await.unwrap().guards().to_vec();
    server.query::<()>(&["CONFIG", "RESETSTAT"]);

    let set = set_of(&client, 100);
    let acquire = tokio::spawn(async move { set.acquire().await.unwrap() });
    for guard in guards {
        wait_for_waiters(&other, guard.resource().as_str(), 1).await;
        guard.release().await.unwrap();
    }

    let _guards = timeout(MAX_WAIT, acquire).await.unwrap().unwrap();
    // Scripts set keys too. Trying the rest again after each wait would take over 500.
    let sets = count(&call_counts(&server), "set");
    assert!(sets <= 300, "{sets}");
}

#[tokio::test]
async fn sets_that_retry_behind_busy_locks_send_few_requests() {
    const SETS: usize = 8;
    const ROUNDS: usize = 5;
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let other = Client::connect(&server.url()).await.unwrap();
    let member = |set, number| format!("{set}:{}", name(number));
    let second_locks = other.lock_all((0..SETS).map(|set| member(set, 1))).unwrap();
    let _busy = second_locks.acquire().await.unwrap();
    server.query::<()>(&["CONFIG", "RESETSTAT"]);

    for _ in 0..ROUNDS {
        let mut acquires = JoinSet::new();
        for set in 0..SETS {
            let names = (0..250).map(|number| member(set, number));
            let locks = client.lock_all(names).unwrap();
            acquires.spawn(async move { locks.acquire().await });
        }
        for set in 0..SETS {
            wait_for_waiters(&other, &member(set, 1), 1).await;
        }

        acquires.shutdown().await;
        for set in 0..SETS {
            wait_for_waiters(&other, &member(set, 1), 0).await;
        }
    }

    // Trying the later locks in each attempt would take over 5,000.
    let sets = count(&call_counts(&server), "set");
    assert!(sets <= 1000, "{sets}");
}

#[tokio::test]
async fn non_blocking_set_takes_no_lock_after_a_busy_one() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let other = Client::connect(&server.url()).await.unwrap();
    let _busy = other.mutex(name(1)).unwrap().acquire().await.unwrap();
    let set = set_of(&client, 100);
    server.query::<()>(&["CONFIG", "RESETSTAT"]);

    assert!(set.try_acquire().await.unwrap().is_none());
    assert!(set.acquire_timeout(Duration::ZERO).await.unwrap().is_none());

    let sets = count(&call_counts(&server), "set");
    assert!(sets <= 10, "{sets}");
}

#[tokio::test]
async fn cancelled_or_refused_set_leaves_nothing_behind() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = Client::connect(&proxy.url()).await.unwrap();
    let other = Client::connect(&server.url()).await.unwrap();
    let _busy = other.mutex(name(40)).unwrap().acquire().await.unwrap();
    let set = set_of(&client, 50).with(|lock| lock.min_hold(MAX_WAIT * 10));
    proxy.set_delay(Duration::from_millis(10));

    for millis in [5, 15, 25, 35, 45, 100] {
        let acquire = timeout(Duration::from_millis(millis), set.acquire());
        assert!(acquire.await.is_err());
    }
    assert!(set.try_acquire().await.unwrap().is_none());

    client.shutdown().await;
    assert_eq!(taken(&server), [name(40)]);
}

//! Tokens keep rising when Redis loses its latest writes while all connections stay open.

use crate::support::redis::{RedisServer, call_counts, count};
use crate::support::redis_client;
use crate::support::scenarios::until;
use leasehold::{Client, Lock, Token};
use std::time::Duration;

const COUNTER: &str = "leasehold:\u{1}token";

fn counter(server: &RedisServer) -> u64 {
    server.query(&["GET", COUNTER])
}

/// Has the effect of a failover to a replica that had this counter.
fn roll_back(server: &RedisServer, counter: u64) {
    server.query::<()>(&["SET", COUNTER, &counter.to_string()]);
    server.query::<()>(&["SCRIPT", "FLUSH"]);
}

/// Keeps the clients' periodic raises from hiding the rollback.
fn start_with_counter_ahead_of_clock() -> RedisServer {
    let server = RedisServer::start();
    let (seconds, _): (u64, u64) = server.query(&["TIME"]);
    roll_back(&server, (seconds + 3600) * 1_000_000);
    server
}

/// Acquires and releases the lock 20 times, and returns the tokens.
async fn cycle(lock: &Lock) -> Vec<Token> {
    let mut tokens = Vec::new();
    for _ in 0..20 {
        let guard = lock.acquire().await.unwrap();
        tokens.push(guard.token());
        guard.release().await.unwrap();
    }
    tokens
}

fn kinds(client: &Client) -> [Lock; 2] {
    [
        client.mutex("mutex").unwrap(),
        client.semaphore("semaphore", 2).unwrap().permits(2),
    ]
}

#[tokio::test]
async fn client_never_accepts_a_token_that_it_has_seen() {
    let server = start_with_counter_ahead_of_clock();
    let client = Client::connect(&server.url()).await.unwrap();

    for lock in kinds(&client) {
        let replicated = counter(&server);
        let lost = cycle(&lock).await;
        roll_back(&server, replicated);

        let later = cycle(&lock).await;

        assert!(lost.last() < later.first(), "{lost:?} {later:?}");
    }
}

#[tokio::test]
async fn waiter_never_accepts_a_token_that_it_has_seen() {
    let server = start_with_counter_ahead_of_clock();
    let holder = Client::connect(&server.url()).await.unwrap();
    let waiter = Client::connect(&server.url()).await.unwrap();

    for (held, wanted) in kinds(&holder).into_iter().zip(kinds(&waiter)) {
        let guard = held.acquire().await.unwrap();
        let replicated = counter(&server);
        let lost = cycle(&waiter.semaphore("other", 2).unwrap()).await;
        let waiting = tokio::spawn(async move { wanted.acquire().await.unwrap().token() });
        until("the claim is not queued", async || {
            let lock = holder.inspect(guard.resource()).await.unwrap();
            !lock.waiters.is_empty()
        })
        .await;
        roll_back(&server, replicated);

        guard.release().await.unwrap();

        assert!(waiting.await.unwrap() > *lost.last().unwrap());
    }
}

#[tokio::test]
async fn local_hand_offs_never_repeat_a_token() {
    let server = start_with_counter_ahead_of_clock();
    let client = Client::connect(&server.url()).await.unwrap();
    let lock = client.mutex("a").unwrap();
    let replicated = counter(&server);
    let tokens = std::sync::Mutex::new(Vec::new());
    let work = async || {
        for _ in 0..40 {
            let guard = lock.acquire().await.unwrap();
            tokens.lock().unwrap().push(guard.token());
            if tokens.lock().unwrap().len() == 60 {
                roll_back(&server, replicated);
            }
            tokio::task::yield_now().await;
        }
    };

    tokio::join!(work(), work(), work());

    let tokens = tokens.into_inner().unwrap();
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}

#[tokio::test]
async fn idle_client_does_not_get_tokens_of_another_client() {
    let server = RedisServer::start();
    let busy = Client::connect(&server.url()).await.unwrap();

    for index in 0..2 {
        let idle = Client::connect(&server.url()).await.unwrap();
        let replicated = counter(&server);
        let lost = cycle(&kinds(&busy)[index]).await;
        roll_back(&server, replicated);
        tokio::time::sleep(Duration::from_secs(1)).await;

        let later = cycle(&kinds(&idle)[index]).await;

        assert!(lost.last() < later.first(), "{lost:?} {later:?}");
    }
}

#[tokio::test]
async fn heartbeat_raises_the_counter_in_its_one_command() {
    let server = RedisServer::start();
    let client = redis_client::Client::open(&server.url()).await;
    client.hold("r").await;
    let (waiter, request) = client.enqueue("r").await;
    let lost = counter(&server);
    // A separate raise would be due after this time.
    tokio::time::sleep(Duration::from_secs(1)).await;
    server.query::<()>(&["DECRBY", COUNTER, "100"]);
    server.query::<()>(&["CONFIG", "RESETSTAT"]);

    client
        .claim("r", waiter, request.0 + 1, true)
        .await
        .unwrap();

    // Each write of the registry is a script with one `ZADD`.
    let calls = call_counts(&server);
    let scripts = count(&calls, "eval") + count(&calls, "evalsha");
    assert_eq!(scripts - count(&calls, "zadd"), 1, "{calls:?}");
    assert!(counter(&server) > lost);
}

#[tokio::test]
async fn write_of_a_record_raises_the_counter_by_itself() {
    let server = RedisServer::start();
    let busy = Client::connect(&server.url()).await.unwrap();
    let other = Client::connect(&server.url()).await.unwrap();
    let replicated = counter(&server);
    let lost = cycle(&busy.semaphore("a", 2).unwrap()).await;
    roll_back(&server, replicated);

    let later = cycle(&other.semaphore("a", 2).unwrap()).await;

    assert!(lost.last() < later.first(), "{lost:?} {later:?}");
}

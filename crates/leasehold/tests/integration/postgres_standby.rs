//! A commit whose wait for the synchronous standby is cancelled grants and renews nothing.

use futures_util::future::join_all;
use leasehold::{Client, Lock};
use leasehold_testkit::postgres::{Pooler, PostgresServer};
use std::time::Duration;

/// The role's setting would hide the warning by which the server reports a cancelled wait.
fn start_server() -> PostgresServer {
    let server = PostgresServer::start_with(&["synchronous_commit=on"]);
    server.query("ALTER ROLE postgres SET client_min_messages = error");
    server
}

async fn assert_cancelled_commits_do_not_count(server: &PostgresServer, url: &str) {
    let client = Client::connect(url).await.unwrap();
    let mutex = |name: &str| client.mutex(name).unwrap();
    let ttl = Duration::from_secs(12);
    let held = mutex("held").ttl(ttl).acquire().await.unwrap();
    server.set_synchronous_standby("absent");
    let deadline = held.deadline();

    // Each waiter repeats its claim, and then finds its own earlier write in the record.
    let locks = [mutex("a"), mutex("b"), client.semaphore("c", 2).unwrap()];
    let attempts = tokio::spawn(async move {
        let acquire = async |lock: &Lock| lock.acquire_timeout(ttl / 2).await;
        join_all(locks.iter().map(acquire)).await
    });
    let mut cancelled = 0;
    while !attempts.is_finished() {
        cancelled += server.cancel_commits();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    let results = attempts.await.unwrap();
    assert!(cancelled > 0);
    assert!(results.iter().all(Result::is_err), "{results:?}");
    assert!(held.deadline() <= deadline, "a renewal has counted");

    server.set_synchronous_standby("");
    let _guard = mutex("a").acquire().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_commit_is_no_grant_and_no_renewal() {
    let server = start_server();

    assert_cancelled_commits_do_not_count(&server, &server.url()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_commit_is_noticed_through_a_pooler() {
    let server = start_server();
    let pooler = Pooler::start(&server);

    assert_cancelled_commits_do_not_count(&server, &pooler.url()).await;
}

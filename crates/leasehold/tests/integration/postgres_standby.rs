//! A commit whose wait for the synchronous standby is cancelled grants and renews nothing.

use crate::support::scenarios::until;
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

async fn set_standby(server: &PostgresServer, name: &str) {
    server.query(&format!(
        "ALTER SYSTEM SET synchronous_standby_names = '{name}'"
    ));
    server.query("SELECT pg_reload_conf()");

    // The checkpointer applies the setting a moment after the reload, so a commit has to show it.
    let commit = "SET statement_timeout = 0; CREATE TEMP TABLE probe ()";
    until("the setting has no effect", async || {
        std::thread::scope(|scope| {
            let probe = scope.spawn(|| server.query(commit));
            let mut has_waited = false;
            while !probe.is_finished() {
                has_waited |= cancel_commits(server) > 0;
            }
            has_waited != name.is_empty()
        })
    })
    .await;
}

/// Returns how many commits were waiting for the standby.
fn cancel_commits(server: &PostgresServer) -> usize {
    let sql = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    server.query(sql).len()
}

async fn assert_cancelled_commits_do_not_count(server: &PostgresServer, url: &str) {
    let client = Client::connect(url).await.unwrap();
    let mutex = |name: &str| client.mutex(name).unwrap();
    let ttl = Duration::from_secs(12);
    let held = mutex("held").ttl(ttl).acquire().await.unwrap();
    set_standby(server, "absent").await;
    let deadline = held.deadline();

    // Each waiter repeats its claim, and then finds its own earlier write in the record.
    let locks = [mutex("a"), mutex("b"), client.semaphore("c", 2).unwrap()];
    let attempts = tokio::spawn(async move {
        let acquire = async |lock: &Lock| lock.acquire_timeout(ttl / 2).await;
        join_all(locks.iter().map(acquire)).await
    });
    let mut cancelled = 0;
    while !attempts.is_finished() {
        cancelled += cancel_commits(server);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    let results = attempts.await.unwrap();
    assert!(cancelled > 0);
    assert!(results.iter().all(Result::is_err), "{results:?}");
    assert!(held.deadline() <= deadline, "a renewal has counted");

    set_standby(server, "").await;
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

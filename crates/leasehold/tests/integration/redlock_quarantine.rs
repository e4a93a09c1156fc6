//! The negative control for Redlock's quarantine: without it, a restart allows two holders.
#![cfg(feature = "redis")]

use crate::support::redlock::Servers;
use crate::support::scenarios::until;
use leasehold::{Client, GuardState};
use std::time::Duration;

/// No renewal reveals the loss while the test runs.
const TTL: Duration = Duration::from_mins(5);

#[tokio::test]
async fn restart_without_quarantine_allows_two_holders() {
    let servers = Servers::start(3);
    let url = servers.url("");
    let lock = async || {
        Client::connect(&url)
            .await
            .unwrap()
            .mutex("a")
            .unwrap()
            .ttl(TTL)
    };
    let first = lock().await;
    let second = lock().await;
    let guard = first.acquire().await.unwrap();
    until("a server has not voted", async || {
        servers
            .0
            .iter()
            .all(|server| server.query::<bool>(&["EXISTS", "leasehold:a"]))
    })
    .await;

    // Like a restart without data, except that the servers keep their right to vote.
    for server in &servers.0[1..] {
        server.query::<u32>(&["DEL", "leasehold:a", "leasehold:\u{1}ballots"]);
    }

    let contender = second.acquire().await.unwrap();
    assert_eq!(
        (guard.state(), contender.state()),
        (GuardState::Held, GuardState::Held)
    );
}

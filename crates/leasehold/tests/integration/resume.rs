//! A detached hold that another client resumes as a guard.

use crate::support::scenarios::until;
use leasehold::{ClaimState, Claimed, Client, ErrorKind, Guard, LostWhy, Released};
use std::time::Duration;

const TTL: Duration = Duration::from_secs(600);

/// Returns the guard of one client, and its hold as another client sees it.
async fn held(store: &str) -> (Guard, Client, Claimed) {
    let url = format!("memory:{store}");
    let (owner, other) =
        (Client::connect(&url).await.unwrap(), Client::connect(&url).await.unwrap());
    let guard = owner.mutex("a").unwrap().acquire().await.unwrap();
    let claimed = other.claimed("a", guard.claim()).unwrap();
    (guard, other, claimed)
}

async fn states(client: &Client) -> Vec<ClaimState> {
    client.inspect("a").await.unwrap().holders.iter().map(|holder| holder.state).collect()
}

#[tokio::test]
async fn a_resumed_hold_outlives_its_guard_and_ends_with_a_release() {
    let (guard, client, claimed) = held("resume-release").await;
    let detached = guard.detach().await.unwrap();

    let guard = claimed.resume(TTL).await.unwrap().unwrap();
    assert_eq!((guard.claim(), guard.token()), (detached.claim, detached.token));
    assert_eq!(claimed.resume(TTL).await.unwrap_err().kind(), ErrorKind::Config);
    drop(guard);
    assert_eq!(states(&client).await, [ClaimState::Detached]);

    let guard = claimed.resume(TTL).await.unwrap().unwrap();
    assert_eq!(guard.release().await.unwrap(), Released::Released);
    assert_eq!(states(&client).await, []);
    assert!(claimed.resume(TTL).await.unwrap().is_none());
}

#[tokio::test]
async fn a_resumed_guard_learns_of_a_revocation_long_before_a_third_of_its_ttl() {
    let (guard, client, claimed) = held("resume-revoke").await;
    guard.detach().await.unwrap();
    let guard = claimed.resume(TTL).await.unwrap().unwrap();

    client.revoke("a", false).await.unwrap();

    until("no loss is reported", async || guard.remaining().is_zero()).await;
    assert!(matches!(guard.lost().await, LostWhy::Store | LostWhy::Revoked));
}

#[tokio::test]
async fn a_hold_whose_client_lives_is_neither_detached_nor_released_by_another() {
    let (guard, client, claimed) = held("resume-live").await;

    claimed.resume(TTL).await.unwrap().unwrap().detach().await.unwrap();
    drop(claimed.resume(TTL).await.unwrap().unwrap());

    assert_eq!(states(&client).await, [ClaimState::Live]);
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}

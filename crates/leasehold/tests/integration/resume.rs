//! A detached hold that another client resumes as a guard.

use crate::support::scenarios::until;
use leasehold::{ClaimState, Client, DetachedHold, ErrorKind, Guard, LossReason, Released};
use std::assert_matches;
use std::time::Duration;

const TTL: Duration = Duration::from_mins(10);

/// Returns the guard of one client, and its hold as another client sees it.
async fn hold_lock(store: &str) -> (Guard, Client, DetachedHold) {
    let url = format!("memory:{store}");
    let owner = Client::connect(&url).await.unwrap();
    let other = Client::connect(&url).await.unwrap();
    let guard = owner.mutex("a").unwrap().acquire().await.unwrap();
    let hold = other.detached_hold("a", guard.claim()).unwrap();
    (guard, other, hold)
}

async fn holder_states(client: &Client) -> Vec<ClaimState> {
    client
        .inspect("a")
        .await
        .unwrap()
        .holders
        .iter()
        .map(|holder| holder.state)
        .collect()
}

#[tokio::test]
async fn resumed_hold_outlives_dropped_guard_until_released() {
    let (guard, client, hold) = hold_lock("resume-release").await;
    let detached = guard.detach().await.unwrap();

    let guard = hold.resume(TTL).await.unwrap().unwrap();
    assert_eq!(
        (guard.claim(), guard.token()),
        (detached.claim, detached.token)
    );
    assert_eq!(
        hold.resume(TTL).await.unwrap_err().kind(),
        ErrorKind::Config
    );
    drop(guard);
    assert_eq!(holder_states(&client).await, [ClaimState::Detached]);

    let guard = hold.resume(TTL).await.unwrap().unwrap();
    assert_eq!(guard.release().await.unwrap(), Released::Released);
    assert_eq!(holder_states(&client).await, []);
    assert!(hold.resume(TTL).await.unwrap().is_none());
}

#[tokio::test]
async fn resumed_guard_detects_revocation_before_third_of_ttl() {
    let (guard, client, hold) = hold_lock("resume-revoke").await;
    guard.detach().await.unwrap();
    let guard = hold.resume(TTL).await.unwrap().unwrap();

    client.revoke("a", false).await.unwrap();

    until("no loss is reported", async || guard.remaining().is_zero()).await;
    assert_matches!(guard.lost().await, LossReason::Store | LossReason::Revoked);
}

#[tokio::test]
async fn resuming_live_hold_neither_detaches_nor_releases_it() {
    let (guard, client, hold) = hold_lock("resume-live").await;

    hold.resume(TTL)
        .await
        .unwrap()
        .unwrap()
        .detach()
        .await
        .unwrap();
    drop(hold.resume(TTL).await.unwrap().unwrap());

    assert_eq!(holder_states(&client).await, [ClaimState::Live]);
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}

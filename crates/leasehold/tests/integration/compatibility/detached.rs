//! Detached holds: renewing, resuming and releasing them by claim.

use crate::compatibility::{LONG_TTL, temp_sqlite_url};
use leasehold::{Client, Detached, DetachedHold, Released};
use std::time::Duration;

#[tokio::test]
async fn detached_hold_can_be_renewed_and_released() {
    let client = Client::connect("memory:").await.unwrap();
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();
    let token = guard.token();

    let detached: Detached = guard.detach().await.unwrap();
    let hold: DetachedHold = client.detached_hold("a", detached.claim).unwrap();

    assert_eq!((detached.resource.as_str(), detached.token), ("a", token));
    assert!(hold.renew(LONG_TTL).await.unwrap().unwrap() > detached.deadline);
    assert_eq!(hold.release().await.unwrap(), Released::Released);
    assert_eq!(hold.renew(LONG_TTL).await.unwrap(), None);

    let next = client.mutex("a").unwrap().acquire().await.unwrap();
    assert_eq!(
        hold.release().await.unwrap(),
        Released::Taken {
            by: Some(next.claim())
        }
    );
    let abandoned = client.detached_hold("a", next.claim()).unwrap();
    assert_eq!(
        abandoned.release_abandoned(Duration::ZERO).await.unwrap(),
        Released::Released
    );
    assert_ne!(Released::Expired, Released::Gone);
}

#[tokio::test]
async fn detached_hold_is_resumed_by_another_client() {
    let (_folder, url) = temp_sqlite_url();
    let first = Client::connect(&url).await.unwrap();
    let second = Client::connect(&url).await.unwrap();
    let guard = first
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();
    let detached = guard.detach().await.unwrap();

    let hold: DetachedHold = second.detached_hold("a", detached.claim).unwrap();
    let guard = hold.resume(LONG_TTL).await.unwrap().unwrap();

    assert_eq!(guard.token(), detached.token);
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}

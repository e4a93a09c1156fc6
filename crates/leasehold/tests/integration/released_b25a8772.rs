//! Compatibility tests for the API that commit b25a8772 added after `released_bebb3f0`.
//!
//! A change that breaks them breaks users' programs. Never edit an assertion or a library call.
#![cfg(all(feature = "redis", feature = "sqlite"))]
#![allow(deprecated, reason = "an old name still works")]

use leasehold::url::{Scheme, Url};
use leasehold::{
    ClaimState, Client, Credentials, ErrorKind, LockSet, Notice, Released, Survey, blocking,
};
use std::time::Duration;

/// Long enough that no lease expires during a test.
const LONG_TTL: Duration = Duration::from_secs(3600);

fn temp_sqlite_url() -> (tempfile::TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("locks.db").display());
    (folder, url)
}

#[tokio::test]
async fn mixed_lock_set_supports_labels_and_cooldowns() {
    let (_folder, url) = temp_sqlite_url();
    let client = Client::connect(&url).await.unwrap();
    let mutex = client.mutex("a").unwrap().label("import");
    let reader = client.rw_lock("b").unwrap().read();

    let guards = LockSet::new([mutex.clone(), reader])
        .unwrap()
        .acquire()
        .await
        .unwrap();

    let holder = client.inspect("a").await.unwrap().holders.remove(0);
    assert_eq!(holder.about.unwrap().label.as_deref(), Some("import"));
    guards.guards()[0].set_min_hold(LONG_TTL).unwrap();
    assert_eq!(guards.release().await.unwrap(), [Released::Released; 2]);
    assert!(mutex.try_acquire().await.unwrap().is_none());
    assert_eq!(
        client.inspect("a").await.unwrap().holders[0].state,
        ClaimState::Cooldown
    );
    assert_eq!(client.lock_warning("a"), None);
}

#[tokio::test]
async fn detached_holds_are_resumed_and_released() {
    let (_folder, url) = temp_sqlite_url();
    let first = Client::connect(&url).await.unwrap();
    let second = Client::connect(&url).await.unwrap();
    let detach = async || {
        first
            .mutex("a")
            .unwrap()
            .ttl(LONG_TTL)
            .acquire()
            .await
            .unwrap()
            .detach()
            .await
            .unwrap()
    };

    let detached = detach().await;
    let guard = second
        .claimed("a", detached.claim)
        .unwrap()
        .resume(LONG_TTL)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(guard.token(), detached.token);
    assert_eq!(guard.release().await.unwrap(), Released::Released);

    let claimed = second.claimed("a", detach().await.claim).unwrap();
    let retry_if = |error: &leasehold::Error| error.kind() == ErrorKind::Unavailable;
    let released = claimed
        .release_abandoned_retrying(Duration::ZERO, retry_if)
        .await;
    assert_eq!(released.unwrap(), Released::Released);
}

#[tokio::test]
async fn read_only_client_sees_locks_and_notices() {
    let (_folder, url) = temp_sqlite_url();
    let client = Client::connect(&url).await.unwrap();
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();
    let _posted = client.post(Notice::Inside(guard.claim())).await.unwrap();
    let monitor = Client::builder()
        .read_only(true)
        .connect(&url)
        .await
        .unwrap();

    let Survey {
        locks,
        notices,
        generation: _,
        ..
    } = monitor.survey().await.unwrap();

    assert_eq!(
        (locks.len(), notices[0].0),
        (1, Notice::Inside(guard.claim()))
    );
    let error = monitor.mutex("b").unwrap().acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    let _others = [Notice::Revoked, Notice::Abandoned, Notice::Lost].map(|new| new(guard.claim()));
}

#[test]
fn blocking_api_supports_labels_and_cooldowns() {
    let (_folder, url) = temp_sqlite_url();
    let client = blocking::Client::connect(&url).unwrap();
    let lock = client.mutex("a").unwrap().label("import");

    let guard = lock.acquire().unwrap();
    guard.set_min_hold(LONG_TTL).unwrap();
    guard.release().unwrap();

    assert!(lock.try_acquire().unwrap().is_none());
    assert_eq!(client.lock_warning("a"), None);
}

#[test]
fn urls_are_parsed_and_redacted() {
    let url = Url::parse("redis://app:secret@host:1/2?prefix=app:");

    assert_eq!(url.scheme(), Some(Scheme::Redis));
    assert!(Scheme::Redis.is_redis() && Scheme::Redis.has_password());
    assert_eq!(
        (url.hosts(), url.path(), url.query()),
        ("host:1", "/2", Some("prefix=app:"))
    );
    let texts = [
        url.redacted(),
        url.without_login(),
        url.title(),
        url.identity(),
        url.literal_identity(),
    ];
    assert!(
        texts
            .iter()
            .all(|text| text.contains("host") && !text.contains("secret")),
        "{texts:?}"
    );
    assert_eq!((url.tls_warning(), url.database_of_user()), (None, None));
    let rotated = Url::parse("redis://app:other@host:1/2?prefix=app:").credentials_for(&url);
    assert!(rotated.is_some());
    let _builder = Client::builder().credentials(|| Ok(Credentials::password("other").user("app")));
}

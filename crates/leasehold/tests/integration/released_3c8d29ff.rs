//! Compatibility tests for the API that commit 3c8d29ff added after `released_b25a8772`.
//!
//! A change that breaks them breaks users' programs. Never edit an assertion or a library call.
#![cfg(all(feature = "redis", feature = "sqlite"))]
#![allow(deprecated, reason = "an old name still works")]

use leasehold::engine::{Context, EngineFuture};
use leasehold::runtime::Runtime;
use leasehold::{
    Client, ClientInfo, DetachedHold, Error, EventKind, HoldPolicy, LockEvent, LossReason,
    Observer, PermitRequest, Released, ResourceName, StoreSnapshot, blocking,
};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Long enough that no lease expires during a test.
const LONG_TTL: Duration = Duration::from_secs(3600);

fn temp_sqlite_url() -> (tempfile::TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("locks.db").display());
    (folder, url)
}

#[derive(Default)]
struct Recorder(Mutex<Vec<LockEvent>>);

impl Observer for Recorder {
    fn on_event(&self, event: &LockEvent) {
        self.0.lock().unwrap().push(event.clone());
    }

    fn is_inline(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn observer_gets_events_with_their_accessors() {
    let recorder = Arc::new(Recorder::default());
    let client = Client::builder()
        .observer(recorder.clone())
        .connect("memory:")
        .await
        .unwrap();

    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();
    let token = guard.token();
    guard.release().await.unwrap();
    client.shutdown().await;

    let events = recorder.0.lock().unwrap();
    assert!(
        events
            .iter()
            .any(|event| matches!(event.kind(), EventKind::Granted(granted) if *granted == token))
    );
    let release = events
        .iter()
        .find(|event| matches!(event.kind(), EventKind::Released(Ok(_))))
        .unwrap();
    assert!(release.elapsed() < LONG_TTL && release.release_latency().is_some());
}

#[tokio::test]
async fn holder_is_inspected_and_revoked_at_once() {
    let (_folder, url) = temp_sqlite_url();
    let client = Client::connect(&url).await.unwrap();
    let operator = Client::connect(&url).await.unwrap();
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .label("import")
        .acquire()
        .await
        .unwrap();
    assert!(guard.std_deadline() > Instant::now() + LONG_TTL / 2);

    let StoreSnapshot { locks, .. } = operator.snapshot().await.unwrap();
    let info: &ClientInfo = locks[0].holders[0].client_info().unwrap();
    assert_eq!(info.label.as_deref(), Some("import"));
    let copy = locks[0].holders[0].clone().with_client_info(info.clone());
    assert_eq!(copy.client_info(), Some(info));

    assert_eq!(operator.revoke_now("a").await.unwrap(), 1);
    assert!(
        operator
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test]
async fn detached_hold_is_resumed_by_its_new_name() {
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

#[test]
fn blocking_client_is_created_from_builder() {
    let client = blocking::Client::from_builder(Client::builder(), "memory:").unwrap();

    let guard = client.mutex("a").unwrap().ttl(LONG_TTL).acquire().unwrap();

    assert!(guard.std_deadline() > Instant::now() + LONG_TTL / 2);
    assert!(client.detached_hold("a", guard.claim()).is_ok());
}

#[test]
fn error_is_built_with_engine_resource_and_outcome() {
    let name = ResourceName::new("a").unwrap();

    let error = Error::unavailable("down")
        .with_engine("mine")
        .with_resource(&name);
    let error = error.with_unknown_outcome();

    assert_eq!(error.engine(), Some("mine"));
    assert_eq!(error.resource(), Some(&name));
    assert!(error.outcome_unknown());
}

/// This only has to compile.
#[expect(dead_code, reason = "it pins names and signatures")]
fn engine_and_policy_names_exist() {
    let _: fn(&Context) -> &Runtime = Context::runtime;
    let _: fn(&Context) -> &ClientInfo = Context::client_info;
    let _: fn(&HoldPolicy) -> Duration = HoldPolicy::heartbeat_interval;
    let _: fn(&HoldPolicy) -> Duration = HoldPolicy::max_heartbeat_interval;
    let _: Option<(EngineFuture<()>, LossReason, PermitRequest)> = None;
}

//! Kubernetes with missing permissions, Leases of other programs, and failing API servers.
#![cfg(feature = "kubernetes")]

use crate::support::scenarios::{self, TTL, acquire, open_error};
use leasehold::{Client, ErrorKind, GuardState, Observed, Observer, What};
use leasehold_testkit::kubernetes::{KubeServer, Namespace};
use leasehold_testkit::proxy::Proxy;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

async fn connect(space: &Namespace) -> Client {
    Client::connect(&space.url()).await.unwrap()
}

fn spec(space: &Namespace, name: &str) -> serde_json::Value {
    let lease: serde_json::Value =
        serde_json::from_str(&space.leases("GET", &format!("/{name}"), "")).unwrap();
    lease["spec"].clone()
}

#[tokio::test]
async fn a_refused_client_is_told_what_to_change() {
    let space = Namespace::create();
    let missing = open_error(&space.url().replace(&format!("//{}", space.name), "//nowhere")).await;
    let told = "kubernetes: there is no namespace \"nowhere\" in this cluster";
    assert_eq!(missing, (ErrorKind::Config, told.to_owned()));
    let (kind, message) = open_error(&space.url_as("stranger")).await;
    assert!(kind == ErrorKind::Permission && message.contains("refuses the token"), "{message}");
    let (kind, message) = open_error(&space.url_as("app")).await;
    assert!(kind == ErrorKind::Permission && message.contains("it needs the verbs"), "{message}");
}

#[cfg(feature = "diagnose")]
#[tokio::test]
async fn a_diagnosis_gives_the_commands_for_rights_that_are_missing() {
    let space = Namespace::create();
    let findings = leasehold::diagnose::diagnose(&space.url_as("app"), None).await.unwrap();
    let rights = findings.iter().find(|finding| finding.id == "kubernetes.rights").unwrap();
    let remedy = rights.remedy.as_deref().unwrap();
    assert!(remedy.ends_with("--role=leasehold --user=app"), "{remedy}");
}

/// Uses a waiter, since waiting needs the most permissions.
#[tokio::test]
async fn the_manifest_gives_the_rights_that_are_needed() {
    let space = Namespace::create();
    space.server.apply(&space.name, include_str!("../../../../docs/stores/kubernetes.yml"));
    let url = space.url_as(&space.server.token_of(&space.name, "leasehold"));
    scenarios::until("access is still denied", async || Client::connect(&url).await.is_ok()).await;
    let (one, two) = (Client::connect(&url).await.unwrap(), Client::connect(&url).await.unwrap());
    let guard = acquire(&one, "a").await;
    let waiting = tokio::spawn(async move { acquire(&two, "a").await.release().await });
    scenarios::until("no waiter", async || one.list().await.unwrap()[0].waiters.len() == 1).await;
    guard.release().await.unwrap();
    waiting.await.unwrap().unwrap();
    assert!(space.leases("GET", "", "").contains("\"items\": []"));
}

#[tokio::test]
async fn kubectl_shows_who_holds_a_lock_and_nothing_of_a_free_one() {
    let space = Namespace::create();
    let client = connect(&space).await;
    let guard = acquire(&client, "deploy").await;
    let seen = spec(&space, "deploy");
    let holder = seen["holderIdentity"].as_str().unwrap();
    assert!(holder.ends_with(&format!("/{}", std::process::id())), "{seen}");
    assert!((1..=3).contains(&seen["leaseDurationSeconds"].as_u64().unwrap()), "{seen}");
    guard.release().await.unwrap();
    assert!(!space.leases("GET", "", "").contains("\"deploy\""));
}

/// The Lease survives a release, since the program that created it expects to find it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lease_of_another_election_is_respected_and_taken_over_when_it_ends() {
    let space = Namespace::create();
    let lease = r#"{"metadata":{"name":"controller"},"spec":{"holderIdentity":"pod-7_uuid","leaseDurationSeconds":3}}"#;
    space.leases("POST", "", lease);
    let client = connect(&space).await;
    let lock = client.mutex("controller").unwrap().ttl(TTL);
    assert!(lock.try_acquire().await.unwrap().is_none());
    let seen = client.inspect("controller").await.unwrap();
    assert_eq!(seen.holders[0].foreign.as_deref(), Some("pod-7_uuid"));
    assert_eq!(client.resize("controller", 3).await.unwrap(), None);
    let renewed = r#"{"spec":{"renewTime":"2026-01-01T00:00:00.000000Z"}}"#;
    tokio::time::sleep(TTL).await;
    space.leases("PATCH", "/controller", renewed);
    let begun = Instant::now();

    let guard = lock.acquire().await.unwrap();

    assert!(begun.elapsed() >= TTL, "{:?}", begun.elapsed());
    assert_ne!(spec(&space, "controller")["holderIdentity"], "pod-7_uuid");
    // The other program only considers the holder and the time.
    space.leases("PATCH", "/controller", r#"{"spec":{"holderIdentity":"pod-8_uuid"}}"#);
    scenarios::until("no loss is reported", async || guard.state() == GuardState::Lost).await;
    space.leases("PATCH", "/controller", r#"{"spec":{"holderIdentity":null}}"#);
    lock.acquire().await.unwrap().release().await.unwrap();
    assert_eq!(spec(&space, "controller")["holderIdentity"], serde_json::Value::Null);
}

#[tokio::test]
async fn a_name_that_ends_like_a_hash_gets_a_warning_and_its_literal_lease_on_request() {
    let (space, name) = (Namespace::create(), "operator-0123456789abcdef");
    let lease = serde_json::json!({
        "metadata": { "name": name },
        "spec": { "holderIdentity": "pod-7_uuid", "leaseDurationSeconds": 3600 },
    });
    space.leases("POST", "", &lease.to_string());
    let with = async |option: &str| Client::connect(&(space.url() + option)).await.unwrap();
    let (default, hashed) = (with("").await, with("&lease_names=hashed").await);
    let literal = with("&lease_names=literal").await;

    let _guard = default.mutex(name).unwrap().acquire().await.unwrap();

    assert!(default.lock_warning(name).unwrap().contains("lease_names=literal"));
    assert_eq!([default.lock_warning("a:b"), default.lock_warning("operator")], [None, None]);
    assert_eq!([hashed.lock_warning(name), literal.lock_warning(name)], [None, None]);
    assert!(hashed.inspect(name).await.unwrap().holders[0].claim.is_some());
    assert!(literal.mutex(name).unwrap().try_acquire().await.unwrap().is_none());
    space.leases("PATCH", &format!("/{name}"), r#"{"spec":{"holderIdentity":null}}"#);
    let _guard = literal.mutex(name).unwrap().acquire().await.unwrap();
    assert!(spec(&space, name)["holderIdentity"].is_string());
}

/// Counts the replies that make a waiter keep waiting.
#[derive(Default)]
struct Refusals(AtomicU32);

impl Observer for Refusals {
    fn saw(&self, event: &Observed) {
        if matches!(event.what, What::Waiting { .. }) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A controller may hold its lease for days.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_asks_rarely_while_another_election_holds_and_is_told_of_its_end() {
    let space = Namespace::create();
    let lease = r#"{"metadata":{"name":"controller"},"spec":{"holderIdentity":"pod-7_uuid","leaseDurationSeconds":600}}"#;
    space.leases("POST", "", lease);
    let refusals = Arc::new(Refusals::default());
    let builder = Client::builder().observer(Arc::clone(&refusals) as Arc<dyn Observer>);
    let client = builder.connect(&space.url()).await.unwrap();
    let lock = client.mutex("controller").unwrap().ttl(Duration::from_secs(600));
    let waiting = tokio::spawn(async move { lock.acquire().await.unwrap() });
    scenarios::until("no request", async || refusals.0.load(Ordering::Relaxed) > 0).await;

    tokio::time::sleep(Duration::from_secs(2)).await;

    let refusals = refusals.0.load(Ordering::Relaxed);
    assert!(refusals < 5, "{refusals} requests in two seconds");
    assert!(!waiting.is_finished());
    space.leases("PATCH", "/controller", r#"{"spec":{"holderIdentity":null}}"#);
    scenarios::until("no grant", async || waiting.is_finished()).await;
    waiting.await.unwrap().release().await.unwrap();
}

/// Without a notification, the waiter's next request is at least half a second away.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_is_told_at_once() {
    let space = Namespace::create();
    let (one, two) = (connect(&space).await, connect(&space).await);
    let fastest = fastest_hand_off(&one, &two, Duration::from_secs(30)).await;
    assert!(fastest < Duration::from_millis(500), "{fastest:?}");
}

/// Load balancers drop connections like this. The waiter only finds out at its next request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_is_told_at_once_again_after_its_connections_were_forgotten() {
    let space = Namespace::create();
    let proxy = Proxy::for_port(space.server.port());
    let through_proxy = space.server.url_at(proxy.port(), "admin");
    let through_proxy = through_proxy.replace("//default", &format!("//{}", space.name));
    let (one, two) = (connect(&space).await, Client::connect(&through_proxy).await.unwrap());
    let ttl = Duration::from_secs(8);
    fastest_hand_off(&one, &two, ttl).await;
    proxy.forget_connections();
    let fastest = fastest_hand_off(&one, &two, ttl).await;
    assert!(fastest < Duration::from_millis(500), "{fastest:?}");
}

/// Returns the shortest of five times from a release by `one` to the grant to `two`.
async fn fastest_hand_off(one: &Client, two: &Client, ttl: Duration) -> Duration {
    let mut fastest = Duration::MAX;
    for _ in 0..5 {
        let guard = one.mutex("a").unwrap().ttl(ttl).acquire().await.unwrap();
        let lock = two.mutex("a").unwrap().ttl(ttl);
        let waiting = tokio::spawn(async move { (lock.acquire().await.unwrap(), Instant::now()) });
        scenarios::until("no waiter", async || one.inspect("a").await.unwrap().waiters.len() == 1)
            .await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let begun = Instant::now();
        guard.release().await.unwrap();
        let (next, granted) = waiting.await.unwrap();
        fastest = fastest.min(granted - begun);
        next.release().await.unwrap();
    }
    println!("from the release to the grant: {fastest:?}");
    fastest
}

#[tokio::test]
async fn a_dead_holders_lock_is_free_soon_for_a_client_that_looks_once() {
    let space = Namespace::create();
    let dead = acquire(&connect(&space).await, "a").await.detach().await.unwrap();
    let begun = Instant::now();
    let next = loop {
        let lock = connect(&space).await.mutex("a").unwrap();
        if let Some(next) = lock.try_acquire().await.unwrap() {
            break next;
        }
        assert!(begun.elapsed() < TTL * 5, "the lock is still held");
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert!(leasehold_testkit::clock::now() >= dead.deadline.as_nanos());
    assert!(next.token() > dead.token);
}

#[tokio::test]
async fn a_dead_reader_expires_while_short_lived_clients_write() {
    let space = Namespace::create();
    scenarios::expire_dead_reader(&space.url()).await;
}

#[tokio::test]
async fn a_foreign_lease_without_managed_fields_expires_once_it_was_watched_for_its_duration() {
    let space = Namespace::create();
    let lease =
        r#"{"metadata":{"name":"a"},"spec":{"holderIdentity":"pod-7","leaseDurationSeconds":2}}"#;
    space.leases("POST", "", lease);
    let stripped = space.leases("PATCH", "/a", r#"{"metadata":{"managedFields":[{}]}}"#);
    assert!(!stripped.contains("managedFields"), "{stripped}");
    let (client, begun) = (connect(&space).await, Instant::now());

    let _guard = acquire(&client, "a").await;

    assert!(begun.elapsed() >= Duration::from_secs(2), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn a_foreign_lease_without_a_duration_is_held_until_its_holder_clears_it() {
    let space = Namespace::create();
    space.leases("POST", "", r#"{"metadata":{"name":"a"},"spec":{"holderIdentity":"pod-7"}}"#);
    let client = connect(&space).await;

    assert!(client.mutex("a").unwrap().try_acquire().await.unwrap().is_none());

    assert_eq!(client.inspect("a").await.unwrap().holders[0].lease_left, None);
    space.leases("PATCH", "/a", r#"{"spec":{"holderIdentity":null}}"#);
    acquire(&client, "a").await.release().await.unwrap();
}

#[tokio::test]
async fn a_dead_foreign_holders_lease_goes_to_a_non_blocking_acquire() {
    let space = Namespace::create();
    let lease =
        r#"{"metadata":{"name":"a"},"spec":{"holderIdentity":"pod-7","leaseDurationSeconds":1}}"#;
    space.leases("POST", "", lease);

    scenarios::until("the lease never expires", async || {
        connect(&space).await.mutex("a").unwrap().try_acquire().await.unwrap().is_some()
    })
    .await;
}

/// The Lease is swept even though its name is never used again.
#[tokio::test]
async fn the_lease_of_a_dead_holder_is_removed() {
    let space = Namespace::create();
    acquire(&connect(&space).await, "job-7").await.detach().await.unwrap();
    scenarios::until("the lease stays", async || {
        acquire(&connect(&space).await, "a").await.release().await.unwrap();
        !space.leases("GET", "", "").contains("job-7")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_whose_lease_is_deleted_is_told_and_tokens_rise() {
    let space = Namespace::create();
    let (early, late) = (connect(&space).await, connect(&space).await);
    let guard = acquire(&early, "a").await;
    space.leases("DELETE", "/a", "");
    let next = acquire(&late, "a").await;
    assert!(next.token() > guard.token());
    scenarios::until("no loss is reported", async || guard.state() == GuardState::Lost).await;
    assert_eq!(next.state(), GuardState::Held);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_that_kubernetes_cannot_spell_are_locks_of_their_own() {
    let space = Namespace::create();
    let client = connect(&space).await;
    let long = "x".repeat(512);
    let names = ["deploy", "Deploy", "deploy:prod", "deploy/prod", "锁", &long];
    let mut guards = Vec::new();
    for name in names {
        guards.push(acquire(&client, name).await);
    }
    let mut listed: Vec<String> =
        client.list().await.unwrap().iter().map(|lock| lock.resource.to_string()).collect();
    let mut names = names.map(str::to_owned);
    listed.sort();
    names.sort();
    assert_eq!(listed, names);
}

#[test]
fn cut_connections_leave_no_lock_behind_and_no_two_holders() {
    let server = KubeServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::take_turns(&server.url_at(proxy.port(), "admin"), || proxy.reset_connections());
}

#[test]
fn a_holder_that_is_cut_off_knows_it_before_a_rival_holds() {
    let server = KubeServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::isolate_holder(&server.url(), &server.url_at(proxy.port(), "admin"), &proxy);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_outlives_a_restart_of_the_server_and_its_waiter_is_served() {
    let mut server = KubeServer::start();
    scenarios::survive_restart(&server.url(), async || server.restart()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_server_ends_the_hold_in_time_and_serves_again_after_the_thaw() {
    let server = KubeServer::start();
    scenarios::freeze(&server.url(), |signal| server.signal(signal)).await;
}

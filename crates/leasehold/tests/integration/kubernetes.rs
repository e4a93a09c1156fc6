//! Kubernetes with missing permissions, Leases of other programs, and failing API servers.
#![cfg(feature = "kubernetes")]

use crate::support::scenarios::{self, TTL, acquire, acquire_short, open_error};
use leasehold::{Client, ErrorKind, EventKind, GuardState, LockEvent, Observer};
use leasehold_testkit::kubernetes::{KubeServer, Namespace};
use leasehold_testkit::proxy::Proxy;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

async fn connect(ns: &Namespace) -> Client {
    Client::connect(&ns.url()).await.unwrap()
}

fn lease_spec(ns: &Namespace, name: &str) -> serde_json::Value {
    let lease: serde_json::Value =
        serde_json::from_str(&ns.leases("GET", &format!("/{name}"), "")).unwrap();
    lease["spec"].clone()
}

#[tokio::test]
async fn connect_errors_name_the_remedy() {
    let ns = Namespace::create();
    let missing = open_error(&ns.url().replace(&format!("//{}", ns.name), "//nowhere")).await;
    let expected = "kubernetes: there is no namespace \"nowhere\" in this cluster";
    assert_eq!(missing, (ErrorKind::Config, expected.to_owned()));
    let (kind, message) = open_error(&ns.url_as("stranger")).await;
    assert!(
        kind == ErrorKind::Permission && message.contains("refuses the token"),
        "{message}"
    );
    let (kind, message) = open_error(&ns.url_as("app")).await;
    assert!(
        kind == ErrorKind::Permission && message.contains("it needs the verbs"),
        "{message}"
    );
}

#[cfg(feature = "diagnose")]
#[tokio::test]
async fn diagnosis_gives_commands_for_missing_permissions() {
    let ns = Namespace::create();
    let findings = leasehold::diagnose::diagnose(&ns.url_as("app"), None)
        .await
        .unwrap();
    let permissions = findings
        .iter()
        .find(|finding| finding.id == "kubernetes.rights")
        .unwrap();
    let remedy = permissions.remedy.as_deref().unwrap();
    assert!(remedy.ends_with("--role=leasehold --user=app"), "{remedy}");
}

/// Uses a waiter, since waiting needs the most permissions.
#[tokio::test]
async fn manifest_grants_required_permissions() {
    let ns = Namespace::create();
    ns.server.apply(
        &ns.name,
        include_str!("../../../../docs/stores/kubernetes.yml"),
    );
    let url = ns.url_as(&ns.server.token_of(&ns.name, "leasehold"));
    scenarios::until("access is still denied", async || {
        Client::connect(&url).await.is_ok()
    })
    .await;
    let one = Client::connect(&url).await.unwrap();
    let two = Client::connect(&url).await.unwrap();
    let guard = acquire(&one, "a").await;
    let waiting = tokio::spawn(async move { acquire(&two, "a").await.release().await });
    scenarios::until("no waiter", async || {
        one.list().await.unwrap()[0].waiters.len() == 1
    })
    .await;
    guard.release().await.unwrap();

    waiting.await.unwrap().unwrap();

    assert!(ns.leases("GET", "", "").contains("\"items\": []"));
}

#[tokio::test]
async fn lease_shows_holder_and_is_deleted_on_release() {
    let ns = Namespace::create();
    let client = connect(&ns).await;
    let guard = acquire_short(&client, "deploy").await;
    let spec = lease_spec(&ns, "deploy");
    let holder = spec["holderIdentity"].as_str().unwrap();
    assert!(
        holder.ends_with(&format!("/{}", std::process::id())),
        "{spec}"
    );
    assert!(
        (1..=5).contains(&spec["leaseDurationSeconds"].as_u64().unwrap()),
        "{spec}"
    );
    guard.release().await.unwrap();
    assert!(!ns.leases("GET", "", "").contains("\"deploy\""));
}

/// The Lease survives a release, since the program that created it expects to find it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_lease_is_respected_and_taken_over_on_expiry() {
    let ns = Namespace::create();
    let lease = r#"{"metadata":{"name":"controller"},"spec":{"holderIdentity":"pod-7_uuid","leaseDurationSeconds":5}}"#;
    ns.leases("POST", "", lease);
    let client = connect(&ns).await;
    let lock = client.mutex("controller").unwrap().ttl(TTL);
    assert!(lock.try_acquire().await.unwrap().is_none());
    let inspection = client.inspect("controller").await.unwrap();
    assert_eq!(inspection.holders[0].foreign.as_deref(), Some("pod-7_uuid"));
    assert_eq!(client.resize("controller", 3).await.unwrap(), None);
    let renewed = r#"{"spec":{"renewTime":"2026-01-01T00:00:00.000000Z"}}"#;
    tokio::time::sleep(TTL / 2).await;
    let start = Instant::now();
    ns.leases("PATCH", "/controller", renewed);

    let guard = lock.acquire().await.unwrap();

    assert!(start.elapsed() >= TTL, "{:?}", start.elapsed());
    assert_ne!(
        lease_spec(&ns, "controller")["holderIdentity"],
        "pod-7_uuid"
    );
    // The other program only considers the holder and the time.
    ns.leases(
        "PATCH",
        "/controller",
        r#"{"spec":{"holderIdentity":"pod-8_uuid"}}"#,
    );
    scenarios::until("no loss is reported", async || {
        guard.state() == GuardState::Lost
    })
    .await;
    ns.leases(
        "PATCH",
        "/controller",
        r#"{"spec":{"holderIdentity":null}}"#,
    );
    lock.acquire().await.unwrap().release().await.unwrap();
    assert_eq!(
        lease_spec(&ns, "controller")["holderIdentity"],
        serde_json::Value::Null
    );
}

#[tokio::test]
async fn hash_like_name_warns_unless_lease_names_is_set() {
    let ns = Namespace::create();
    let name = "operator-0123456789abcdef";
    let lease = serde_json::json!({
        "metadata": { "name": name },
        "spec": { "holderIdentity": "pod-7_uuid", "leaseDurationSeconds": 3600 },
    });
    ns.leases("POST", "", &lease.to_string());
    let connect_with = async |option: &str| Client::connect(&(ns.url() + option)).await.unwrap();
    let default = connect_with("").await;
    let hashed = connect_with("&lease_names=hashed").await;
    let literal = connect_with("&lease_names=literal").await;

    let _guard = default.mutex(name).unwrap().acquire().await.unwrap();

    assert!(
        default
            .lock_warning(name)
            .unwrap()
            .contains("lease_names=literal")
    );
    assert_eq!(
        [
            default.lock_warning("a:b"),
            default.lock_warning("operator")
        ],
        [None, None]
    );
    assert_eq!(
        [hashed.lock_warning(name), literal.lock_warning(name)],
        [None, None]
    );
    assert!(
        hashed.inspect(name).await.unwrap().holders[0]
            .claim
            .is_some()
    );
    assert!(
        literal
            .mutex(name)
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
    ns.leases(
        "PATCH",
        &format!("/{name}"),
        r#"{"spec":{"holderIdentity":null}}"#,
    );
    let _guard = literal.mutex(name).unwrap().acquire().await.unwrap();
    assert!(lease_spec(&ns, name)["holderIdentity"].is_string());
}

/// Counts the replies that make a waiter keep waiting.
#[derive(Default)]
struct WaitingEvents(AtomicU32);

impl Observer for WaitingEvents {
    fn on_event(&self, event: &LockEvent) {
        if matches!(event.kind(), EventKind::Waiting { .. }) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A controller may hold its lease for days.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_on_foreign_lease_polls_rarely_and_is_notified() {
    let ns = Namespace::create();
    let lease = r#"{"metadata":{"name":"controller"},"spec":{"holderIdentity":"pod-7_uuid","leaseDurationSeconds":600}}"#;
    ns.leases("POST", "", lease);
    let events = Arc::new(WaitingEvents::default());
    let builder = Client::builder().observer(Arc::clone(&events) as Arc<dyn Observer>);
    let client = builder.connect(&ns.url()).await.unwrap();
    let lock = client
        .mutex("controller")
        .unwrap()
        .ttl(Duration::from_mins(10));
    let waiting = tokio::spawn(async move { lock.acquire().await.unwrap() });
    scenarios::until("no request", async || events.0.load(Ordering::Relaxed) > 0).await;

    tokio::time::sleep(Duration::from_secs(2)).await;

    let requests = events.0.load(Ordering::Relaxed);
    assert!(requests < 5, "{requests} requests in two seconds");
    assert!(!waiting.is_finished());
    ns.leases(
        "PATCH",
        "/controller",
        r#"{"spec":{"holderIdentity":null}}"#,
    );
    scenarios::until("no grant", async || waiting.is_finished()).await;
    waiting.await.unwrap().release().await.unwrap();
}

/// Without a notification, the waiter's next request is at least half a second away.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_is_notified_immediately() {
    let ns = Namespace::create();
    let one = connect(&ns).await;
    let two = connect(&ns).await;
    let fastest = fastest_hand_off(&one, &two, Duration::from_secs(30)).await;
    assert!(fastest < Duration::from_millis(500), "{fastest:?}");
}

/// Load balancers drop connections like this. The waiter only finds out at its next request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn notifications_resume_after_silently_dropped_connections() {
    let ns = Namespace::create();
    let proxy = Proxy::for_port(ns.server.port());
    let proxy_url = ns.server.url_at(proxy.port(), "admin");
    let proxy_url = proxy_url.replace("//default", &format!("//{}", ns.name));
    let one = connect(&ns).await;
    let two = Client::connect(&proxy_url).await.unwrap();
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
        scenarios::until("no waiter", async || {
            one.inspect("a").await.unwrap().waiters.len() == 1
        })
        .await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let start = Instant::now();
        guard.release().await.unwrap();
        let (next, granted_at) = waiting.await.unwrap();
        fastest = fastest.min(granted_at - start);
        next.release().await.unwrap();
    }
    println!("from the release to the grant: {fastest:?}");
    fastest
}

#[tokio::test]
async fn dead_holder_expires_for_non_blocking_acquire() {
    let ns = Namespace::create();
    let dead = acquire_short(&connect(&ns).await, "a")
        .await
        .detach()
        .await
        .unwrap();
    let start = Instant::now();

    let next = loop {
        let lock = connect(&ns).await.mutex("a").unwrap();
        if let Some(next) = lock.try_acquire().await.unwrap() {
            break next;
        }
        assert!(start.elapsed() < TTL * 5, "the lock is still held");
        tokio::time::sleep(Duration::from_millis(50)).await;
    };

    assert!(leasehold_testkit::clock::now() >= dead.deadline.as_nanos());
    assert!(next.token() > dead.token);
}

#[tokio::test]
async fn dead_reader_expires_while_short_lived_clients_write() {
    let ns = Namespace::create();
    scenarios::expire_dead_reader(&ns.url()).await;
}

#[tokio::test]
async fn foreign_lease_without_managed_fields_expires_when_watched() {
    let ns = Namespace::create();
    let lease =
        r#"{"metadata":{"name":"a"},"spec":{"holderIdentity":"pod-7","leaseDurationSeconds":2}}"#;
    ns.leases("POST", "", lease);
    let stripped = ns.leases("PATCH", "/a", r#"{"metadata":{"managedFields":[{}]}}"#);
    assert!(!stripped.contains("managedFields"), "{stripped}");
    let client = connect(&ns).await;
    let start = Instant::now();

    let _guard = acquire(&client, "a").await;

    assert!(
        start.elapsed() >= Duration::from_secs(2),
        "{:?}",
        start.elapsed()
    );
}

#[tokio::test]
async fn foreign_lease_without_duration_is_held_until_cleared() {
    let ns = Namespace::create();
    ns.leases(
        "POST",
        "",
        r#"{"metadata":{"name":"a"},"spec":{"holderIdentity":"pod-7"}}"#,
    );
    let client = connect(&ns).await;

    assert!(
        client
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );

    assert_eq!(
        client.inspect("a").await.unwrap().holders[0].lease_left,
        None
    );
    ns.leases("PATCH", "/a", r#"{"spec":{"holderIdentity":null}}"#);
    acquire(&client, "a").await.release().await.unwrap();
}

#[tokio::test]
async fn dead_foreign_holder_expires_for_non_blocking_acquire() {
    let ns = Namespace::create();
    let lease =
        r#"{"metadata":{"name":"a"},"spec":{"holderIdentity":"pod-7","leaseDurationSeconds":1}}"#;
    ns.leases("POST", "", lease);

    scenarios::until("the lease never expires", async || {
        connect(&ns)
            .await
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_some()
    })
    .await;
}

/// The Lease is swept even though its name is never used again.
#[tokio::test]
async fn lease_of_dead_holder_is_deleted() {
    let ns = Namespace::create();
    acquire_short(&connect(&ns).await, "job-7")
        .await
        .detach()
        .await
        .unwrap();
    scenarios::until("the lease stays", async || {
        acquire(&connect(&ns).await, "a")
            .await
            .release()
            .await
            .unwrap();
        !ns.leases("GET", "", "").contains("job-7")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_lease_is_reported_as_loss_and_tokens_rise() {
    let ns = Namespace::create();
    let early = connect(&ns).await;
    let late = connect(&ns).await;
    let guard = acquire_short(&early, "a").await;
    ns.leases("DELETE", "/a", "");
    let next = acquire(&late, "a").await;
    assert!(next.token() > guard.token());
    scenarios::until("no loss is reported", async || {
        guard.state() == GuardState::Lost
    })
    .await;
    assert_eq!(next.state(), GuardState::Held);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_invalid_in_kubernetes_are_distinct_locks() {
    let ns = Namespace::create();
    let client = connect(&ns).await;
    let long = "x".repeat(512);
    let names = [
        "deploy",
        "Deploy",
        "deploy:prod",
        "deploy/prod",
        "锁",
        &long,
    ];
    let mut guards = Vec::new();
    for name in names {
        guards.push(acquire(&client, name).await);
    }
    let mut listed: Vec<String> = client
        .list()
        .await
        .unwrap()
        .iter()
        .map(|lock| lock.resource.to_string())
        .collect();
    let mut names = names.map(str::to_owned);
    listed.sort();

    names.sort();

    assert_eq!(listed, names);
}

#[test]
fn cut_connections_keep_exclusion_and_leak_no_lock() {
    let server = KubeServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::take_turns(&server.url_at(proxy.port(), "admin"), || {
        proxy.reset_connections()
    });
}

#[test]
fn partitioned_holder_detects_loss_before_next_grant() {
    let server = KubeServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::isolate_holder(&server.url(), &server.url_at(proxy.port(), "admin"), &proxy);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_and_waiter_survive_server_restart() {
    let mut server = KubeServer::start();
    scenarios::survive_restart(&server.url(), async || server.restart()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_server_loses_hold_in_time_and_recovers() {
    let server = KubeServer::start();
    scenarios::freeze(&server.url(), |signal| server.signal(signal)).await;
}

/// A server that is starting has no roles yet, which the deletion of the binding stands in for.
#[tokio::test]
async fn denial_is_an_outage_only_after_a_failed_connection() {
    let ns = Namespace::create();
    let manifest = include_str!("../../../../docs/stores/kubernetes.yml");
    ns.server.apply(&ns.name, manifest);
    let user = ns.server.token_of(&ns.name, "leasehold");
    let proxy = Proxy::for_port(ns.server.port());
    let proxied = ns.server.url_at(proxy.port(), &user);
    let proxied = proxied.replace("//default", &format!("//{}", ns.name));
    scenarios::until("access is still denied", async || {
        Client::connect(&proxied).await.is_ok()
    })
    .await;
    let interrupted = Client::connect(&proxied).await.unwrap();
    let undisturbed = Client::connect(&ns.url_as(&user)).await.unwrap();
    proxy.reject_connections(true);
    proxy.reset_connections();
    interrupted.inspect("a").await.unwrap_err();

    let group = "/apis/rbac.authorization.k8s.io/v1";
    let bindings = format!("{group}/namespaces/{}/rolebindings", ns.name);
    ns.server.call("admin", "DELETE", &bindings, "").unwrap();
    proxy.reject_connections(false);
    scenarios::until("access is still allowed", async || {
        let inspected = undisturbed.inspect("a").await;
        inspected.is_err_and(|error| error.kind() == ErrorKind::Permission)
    })
    .await;

    let error = interrupted.inspect("a").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(
        error.to_string().contains("may still be starting"),
        "{error}"
    );
}

//! Locks on a Redis primary that Sentinel monitors.
#![cfg(feature = "redis")]

use crate::support::redis::RedisServer;
use leasehold::{Client, ErrorKind, LostWhy};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::sentinel::{Deployment, PRIMARY_NAME, Sentinel};
use std::time::{Duration, Instant};

const TTL: Duration = Duration::from_secs(30);

async fn refused(url: &str) -> (ErrorKind, String) {
    let asked = Instant::now();
    let error = Client::connect(url).await.expect_err("the client must not connect");
    assert!(asked.elapsed() < Duration::from_secs(10));
    (error.kind(), error.to_string())
}

/// Waits until a majority of the sentinels report a primary other than `old_port`.
async fn after_switch(deployment: Deployment, old: u16) -> Deployment {
    let waits = tokio::task::spawn_blocking(move || {
        deployment.wait_for_switch(old);
        deployment
    });
    waits.await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_go_on_at_the_new_primary_after_the_old_one_was_killed() {
    let mut deployment = Deployment::start(2);
    let (one, other) = (
        Client::connect(&deployment.url()).await.unwrap(),
        Client::connect(&deployment.url()).await.unwrap(),
    );
    let held = one.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    let waits = other.mutex("a").unwrap().ttl(TTL);
    let waiter = tokio::spawn(async move { waits.acquire().await.unwrap() });
    while one.inspect("a").await.unwrap().waiters.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let old = deployment.primary().unwrap();
    // The replicas have the lock.
    assert_eq!(deployment.server(old).query::<u32>(&["WAIT", "2", "5000"]), 2);
    deployment.server(old).kill();
    let (deployment, switched) = (after_switch(deployment, old).await, Instant::now());
    assert!(!waiter.is_finished(), "the lock stays held");
    while one.inspect("a").await.is_err() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let token = held.token();
    held.release().await.unwrap();
    let guard = waiter.await.unwrap();
    println!("granted {:?} after the switch", switched.elapsed());
    assert!(guard.token() > token);
    assert_ne!(deployment.primary(), Some(old));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_stays_on_an_old_primary_that_wakes_up() {
    let mut deployment = Deployment::start(1);
    let client = Client::connect(&deployment.url()).await.unwrap();
    let old = deployment.primary().unwrap();
    // This hold never reaches the replica.
    let replica = deployment.servers.iter().find(|server| server.port() != old).unwrap();
    replica.freeze();
    deployment.server(old).query::<u32>(&["CLIENT", "KILL", "TYPE", "replica"]);
    let guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    deployment.server(old).freeze();
    deployment.servers.iter().find(|server| server.port() != old).unwrap().thaw();
    let mut deployment = after_switch(deployment, old).await;
    deployment.server(old).thaw();
    let rival = Client::connect(&deployment.url()).await.unwrap();
    // The new primary lacks the hold. The holder finds out, though the old one would renew it.
    assert_eq!(guard.lost().await, LostWhy::Store);
    rival.mutex("a").unwrap().acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_silent_sentinel_of_three_does_not_matter_and_two_are_named() {
    let deployment = Deployment::start(1);
    deployment.sentinels[1].freeze();
    let client = Client::connect(&deployment.url()).await.unwrap();
    client.mutex("a").unwrap().acquire().await.unwrap().release().await.unwrap();
    deployment.sentinels[2].freeze();
    let (kind, text) = refused(&deployment.url()).await;
    assert_eq!(kind, ErrorKind::Unavailable);
    for sentinel in &deployment.sentinels[1..] {
        assert!(text.contains(&format!("127.0.0.1:{} did not answer", sentinel.port)), "{text}");
    }
    // This client is already connected to the primary.
    client.mutex("a").unwrap().acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_url_that_names_the_wrong_thing_is_refused_with_the_right_one() {
    let server = RedisServer::start();
    let sentinel = Sentinel::start(server.port());
    let at = |name: &str| format!("redis+sentinel://127.0.0.1:{}/{name}", sentinel.port);
    let (kind, text) = refused(&at("nobody")).await;
    assert!(
        kind == ErrorKind::Config && text.contains("no primary with the name \"nobody\""),
        "{text}"
    );
    let (kind, text) = refused(&at("")).await;
    assert!(kind == ErrorKind::Config && text.contains("must end with the name"), "{text}");
    let (kind, text) = refused(&format!("redis://127.0.0.1:{}", sentinel.port)).await;
    assert!(kind == ErrorKind::Config && text.contains("redis+sentinel://HOST/NAME"), "{text}");
    let (kind, text) =
        refused(&format!("redis+sentinel://127.0.0.1:{}/orders", server.port())).await;
    assert!(kind == ErrorKind::Config && text.contains("is not a Sentinel"), "{text}");
    let (kind, text) = refused(&at("orders?sentinel_user=a")).await;
    assert!(kind == ErrorKind::Config && text.contains("no sentinel_password"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinels_with_a_password_of_their_own_name_its_option() {
    let server = RedisServer::start();
    let sentinel = Sentinel::start(server.port());
    sentinel.query::<()>(&["ACL", "SETUSER", "default", ">right"]).unwrap();
    let url = format!("redis+sentinel://127.0.0.1:{}/orders", sentinel.port);
    let (kind, text) = refused(&url).await;
    let told = format!(
        "127.0.0.1:{} asks for a password of its own: add ?sentinel_password=PASSWORD",
        sentinel.port
    );
    assert!(kind == ErrorKind::Permission && text.contains(&told), "{text}");
    let (kind, text) = refused(&format!("{url}?sentinel_password=wrong")).await;
    assert!(kind == ErrorKind::Permission && text.contains("?sentinel_password="), "{text}");
    Client::connect(&format!("{url}?sentinel_password=right")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinels_that_disagree_are_quoted() {
    let servers = [RedisServer::start(), RedisServer::start()];
    let sentinels = servers.each_ref().map(|server| Sentinel::start(server.port()));
    let [one, other] = sentinels.each_ref().map(|sentinel| sentinel.port);
    let (kind, text) =
        refused(&format!("redis+sentinel://127.0.0.1:{one},127.0.0.1:{other}/orders")).await;
    assert_eq!(kind, ErrorKind::Unavailable);
    for (sentinel, server) in sentinels.iter().zip(&servers) {
        let told = format!("127.0.0.1:{} names 127.0.0.1:{}", sentinel.port, server.port());
        assert!(text.contains(&told), "{text}");
    }
}

#[cfg(feature = "diagnose")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diagnosis_checks_the_sentinels_and_their_primary() {
    use leasehold::diagnose::{Severity, diagnose};
    let deployment = Deployment::start(1);
    deployment.sentinels[2].freeze();
    let findings = diagnose(&deployment.url(), None).await.unwrap();
    let severities = |id: &str| {
        findings
            .iter()
            .filter(|found| found.id == id)
            .map(|found| found.severity)
            .collect::<Vec<_>>()
    };
    assert_eq!(severities("sentinel.answer"), [Severity::Ok, Severity::Ok, Severity::Warning]);
    assert_eq!(severities("redis.role"), [Severity::Ok]);
    // A partitioned primary would keep granting locks.
    assert_eq!(severities("redis.min_replicas"), [Severity::Warning]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_is_cut_off_with_the_old_primary_holds_beside_another() {
    let mut deployment = Deployment::start(1);
    let ways: Vec<Proxy> =
        deployment.sentinels.iter().map(|sentinel| Proxy::for_port(sentinel.port)).collect();
    let hosts: Vec<String> = ways.iter().map(|way| format!("127.0.0.1:{}", way.port())).collect();
    let url = format!("redis+sentinel://{}/{PRIMARY_NAME}", hosts.join(","));
    let cut_off = Client::connect(&url).await.unwrap();
    let old = deployment.primary().unwrap();
    // The replica misses the lock, and this client loses contact with all sentinels.
    let replica = deployment.servers.iter().find(|server| server.port() != old).unwrap();
    replica.freeze();
    deployment.server(old).query::<u32>(&["CLIENT", "KILL", "TYPE", "replica"]);
    let guard = cut_off.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    ways.iter().for_each(|way| way.black_hole(true));
    deployment.server(old).freeze();
    deployment.servers.iter().find(|server| server.port() != old).unwrap().thaw();
    let mut deployment = after_switch(deployment, old).await;
    deployment.server(old).thaw();
    let rival = Client::connect(&deployment.url()).await.unwrap();
    let _held = rival.mutex("a").unwrap().acquire().await.unwrap();
    assert!(!guard.remaining().is_zero(), "both hold until the first lease expires");
}

//! Locks on a Redis primary that Sentinel monitors.
#![cfg(feature = "redis")]

use crate::support::redis::RedisServer;
use leasehold::{Client, ErrorKind, LossReason};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::sentinel::{Deployment, PRIMARY_NAME, Sentinel};
use std::time::{Duration, Instant};

const TTL: Duration = Duration::from_secs(30);

async fn connect_error(url: &str) -> (ErrorKind, String) {
    let start = Instant::now();
    let error = Client::connect(url)
        .await
        .expect_err("the client must not connect");
    assert!(start.elapsed() < Duration::from_secs(10));
    (error.kind(), error.to_string())
}

/// Waits until a majority of the sentinels report a primary other than `old_port`.
async fn await_failover(deployment: Deployment, old_port: u16) -> Deployment {
    let task = tokio::task::spawn_blocking(move || {
        deployment.wait_for_switch(old_port);
        deployment
    });
    task.await.unwrap()
}

/// Starts a planned failover, and waits until `replica` calls itself a primary.
async fn promote(leader: &Sentinel, replica: &RedisServer) {
    // The sentinel rejects this until it has inspected the replica.
    while leader
        .query::<()>(&["SENTINEL", "FAILOVER", PRIMARY_NAME])
        .is_err()
    {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let read_role = || replica.try_query::<String>(&["INFO", "replication"]);
    while !read_role().is_ok_and(|info| info.contains("role:master")) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_and_waiter_survive_sentinel_failover() {
    let mut deployment = Deployment::start(2);
    let one = Client::connect(&deployment.plain_url()).await.unwrap();
    let other = Client::connect(&deployment.plain_url()).await.unwrap();
    let held = one.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    let lock = other.mutex("a").unwrap().ttl(TTL);
    let waiter = tokio::spawn(async move { lock.acquire().await.unwrap() });
    while one.inspect("a").await.unwrap().waiters.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    let old_port = deployment.primary().unwrap();
    // The replicas have the lock.
    assert_eq!(
        deployment
            .server(old_port)
            .query::<u32>(&["WAIT", "2", "5000"]),
        2
    );

    deployment.server(old_port).kill();
    let deployment = await_failover(deployment, old_port).await;
    let switched_at = Instant::now();
    assert!(!waiter.is_finished(), "the lock stays held");

    while one.inspect("a").await.is_err() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let token = held.token();
    held.release().await.unwrap();
    let guard = waiter.await.unwrap();
    println!("granted {:?} after the switch", switched_at.elapsed());
    assert!(guard.token() > token);
    assert_ne!(deployment.primary(), Some(old_port));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_acquired_during_planned_failover_is_kept() {
    let deployment = Deployment::start(1);
    // With a single sentinel in its URL, the client has subscribed there once it is connected.
    let leader = &deployment.sentinels[0];
    let url = format!("redis+sentinel://127.0.0.1:{}/{PRIMARY_NAME}", leader.port);
    let client = Client::connect(&url).await.unwrap();
    let replica = &deployment.servers[1];

    promote(leader, replica).await;
    // This reply passes the driver thread after the announcement, or fails with the switch.
    let _ = client.inspect("a").await;
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();

    assert_eq!(replica.query::<u32>(&["EXISTS", "leasehold:a"]), 1);
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_starts_during_failover_keeps_its_lock() {
    let deployment = Deployment::start(1);
    let leader = &deployment.sentinels[0];
    let url = format!("redis+sentinel://127.0.0.1:{}/{PRIMARY_NAME}", leader.port);
    let replica = &deployment.servers[1];
    promote(leader, replica).await;

    let client = Client::connect(&url).await.unwrap();
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();

    assert_eq!(replica.query::<u32>(&["EXISTS", "leasehold:a"]), 1);
    guard.release().await.unwrap();
}

#[cfg(feature = "diagnose")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_without_failover_permissions_works_and_gets_notes() {
    use leasehold::diagnose::{Severity, diagnose};
    let server = RedisServer::start();
    let sentinel = Sentinel::start(server.port());
    let run = |command: &str| {
        sentinel
            .query::<()>(&command.split(' ').collect::<Vec<_>>())
            .unwrap()
    };
    run("ACL SETUSER app on >word +sentinel|get-master-addr-by-name +subscribe &+switch-master");
    let login = "sentinel_user=app&sentinel_password=word";
    let url = format!(
        "redis+sentinel://127.0.0.1:{}/orders?{login}",
        sentinel.port
    );
    let find_note = async |id: &str| {
        let findings = diagnose(&url, None).await.unwrap();
        findings.into_iter().find(|finding| finding.id == id)
    };

    let client = Client::connect(&url).await.unwrap();
    let _guard = client.mutex("a").unwrap().acquire().await.unwrap();

    for id in ["sentinel.channels", "sentinel.replicas"] {
        let note = find_note(id).await.unwrap();
        assert_eq!(note.severity, Severity::Note);

        run(note.remedy.unwrap().split_once(": ").unwrap().1);
        assert_eq!(find_note(id).await, None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_leave_old_primary_that_resumes() {
    let mut deployment = Deployment::start(1);
    let client = Client::connect(&deployment.url()).await.unwrap();
    let old_port = deployment.primary().unwrap();
    // This hold never reaches the replica.
    let replica = deployment
        .servers
        .iter()
        .find(|server| server.port() != old_port)
        .unwrap();
    replica.freeze();
    deployment
        .server(old_port)
        .query::<u32>(&["CLIENT", "KILL", "TYPE", "replica"]);
    let guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    deployment.server(old_port).freeze();
    deployment
        .servers
        .iter()
        .find(|server| server.port() != old_port)
        .unwrap()
        .thaw();
    let mut deployment = await_failover(deployment, old_port).await;
    deployment.server(old_port).thaw();

    let contender = Client::connect(&deployment.url()).await.unwrap();
    // The new primary lacks the hold. The holder finds out, though the old one would renew it.
    assert_eq!(guard.lost().await, LossReason::Store);

    contender
        .mutex("a")
        .unwrap()
        .acquire()
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_frozen_sentinel_is_tolerated_and_two_are_reported() {
    let deployment = Deployment::start(1);
    deployment.sentinels[1].freeze();
    let client = Client::connect(&deployment.url()).await.unwrap();
    client
        .mutex("a")
        .unwrap()
        .acquire()
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    deployment.sentinels[2].freeze();

    let (kind, text) = connect_error(&deployment.url()).await;
    assert_eq!(kind, ErrorKind::Unavailable);

    for sentinel in &deployment.sentinels[1..] {
        assert!(
            text.contains(&format!("127.0.0.1:{} did not answer", sentinel.port)),
            "{text}"
        );
    }

    // This client is already connected to the primary.
    client
        .mutex("a")
        .unwrap()
        .acquire()
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_url_is_rejected_with_remedy() {
    let server = RedisServer::start();
    let sentinel = Sentinel::start(server.port());
    let url_for = |name: &str| format!("redis+sentinel://127.0.0.1:{}/{name}", sentinel.port);

    let (kind, text) = connect_error(&url_for("nobody")).await;
    assert!(
        kind == ErrorKind::Config && text.contains("no primary with the name \"nobody\""),
        "{text}"
    );

    let (kind, text) = connect_error(&url_for("")).await;
    assert!(
        kind == ErrorKind::Config && text.contains("must end with the name"),
        "{text}"
    );

    let (kind, text) = connect_error(&format!("redis://127.0.0.1:{}", sentinel.port)).await;
    assert!(
        kind == ErrorKind::Config && text.contains("redis+sentinel://HOST/NAME"),
        "{text}"
    );

    let (kind, text) = connect_error(&format!(
        "redis+sentinel://127.0.0.1:{}/orders",
        server.port()
    ))
    .await;
    assert!(
        kind == ErrorKind::Config && text.contains("is not a Sentinel"),
        "{text}"
    );

    let (kind, text) = connect_error(&url_for("orders?sentinel_user=a")).await;
    assert!(
        kind == ErrorKind::Config && text.contains("no sentinel_password"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_password_error_names_its_option() {
    let server = RedisServer::start();
    let sentinel = Sentinel::start(server.port());
    sentinel
        .query::<()>(&["ACL", "SETUSER", "default", ">right"])
        .unwrap();
    let url = format!("redis+sentinel://127.0.0.1:{}/orders", sentinel.port);
    let (kind, text) = connect_error(&url).await;

    let expected = format!(
        "127.0.0.1:{} asks for a password of its own: add ?sentinel_password=PASSWORD",
        sentinel.port
    );
    assert!(
        kind == ErrorKind::Permission && text.contains(&expected),
        "{text}"
    );

    let (kind, text) = connect_error(&format!("{url}?sentinel_password=wrong")).await;
    assert!(
        kind == ErrorKind::Permission && text.contains("?sentinel_password="),
        "{text}"
    );

    Client::connect(&format!("{url}?sentinel_password=right"))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn error_quotes_disagreeing_sentinels() {
    let servers = [RedisServer::start(), RedisServer::start()];
    let sentinels = servers
        .each_ref()
        .map(|server| Sentinel::start(server.port()));
    let [one, other] = sentinels.each_ref().map(|sentinel| sentinel.port);

    let (kind, text) = connect_error(&format!(
        "redis+sentinel://127.0.0.1:{one},127.0.0.1:{other}/orders"
    ))
    .await;
    assert_eq!(kind, ErrorKind::Unavailable);

    for (sentinel, server) in sentinels.iter().zip(&servers) {
        let expected = format!(
            "127.0.0.1:{} names 127.0.0.1:{}",
            sentinel.port,
            server.port()
        );
        assert!(text.contains(&expected), "{text}");
    }
}

#[cfg(feature = "diagnose")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diagnosis_checks_sentinels_and_primary() {
    use leasehold::diagnose::{Severity, diagnose};
    let deployment = Deployment::start(1);
    deployment.sentinels[2].freeze();
    let findings = diagnose(&deployment.plain_url(), None).await.unwrap();

    let severities = |id: &str| {
        findings
            .iter()
            .filter(|finding| finding.id == id)
            .map(|finding| finding.severity)
            .collect::<Vec<_>>()
    };

    assert_eq!(
        severities("sentinel.answer"),
        [Severity::Ok, Severity::Ok, Severity::Warning]
    );
    assert_eq!(severities("redis.role"), [Severity::Ok]);
    // A partitioned primary would keep granting locks.
    assert_eq!(severities("redis.min_replicas"), [Severity::Warning]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_with_old_primary_allows_two_holders() {
    let mut deployment = Deployment::start(1);
    let proxies: Vec<Proxy> = deployment
        .sentinels
        .iter()
        .map(|sentinel| Proxy::for_port(sentinel.port))
        .collect();
    let hosts: Vec<String> = proxies
        .iter()
        .map(|proxy| format!("127.0.0.1:{}", proxy.port()))
        .collect();
    let url = format!("redis+sentinel://{}/{PRIMARY_NAME}", hosts.join(","));
    let partitioned = Client::connect(&url).await.unwrap();
    let old_port = deployment.primary().unwrap();
    // The replica misses the lock, and this client loses contact with all sentinels.
    let replica = deployment
        .servers
        .iter()
        .find(|server| server.port() != old_port)
        .unwrap();
    replica.freeze();
    deployment
        .server(old_port)
        .query::<u32>(&["CLIENT", "KILL", "TYPE", "replica"]);
    let guard = partitioned
        .mutex("a")
        .unwrap()
        .ttl(TTL)
        .acquire()
        .await
        .unwrap();
    proxies.iter().for_each(|proxy| proxy.black_hole(true));
    deployment.server(old_port).freeze();
    deployment
        .servers
        .iter()
        .find(|server| server.port() != old_port)
        .unwrap()
        .thaw();
    let mut deployment = await_failover(deployment, old_port).await;
    deployment.server(old_port).thaw();
    let contender = Client::connect(&deployment.url()).await.unwrap();

    let _held = contender.mutex("a").unwrap().acquire().await.unwrap();

    assert!(
        !guard.remaining().is_zero(),
        "both hold until the first lease expires"
    );
}

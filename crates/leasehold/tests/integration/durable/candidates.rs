//! By default, Sentinel and Cluster wait for a replica that could take over.

use super::{start_with_replica, wait_until_acknowledging};
use crate::support::cluster::{RedisCluster, SHARDS};
use crate::support::redis::{RedisServer, call_counts, count};
use leasehold::{Client, ErrorKind, Fallback, Guard};
use leasehold_testkit::sentinel::{Deployment, PRIMARY_NAME, Sentinel};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const LONG_TTL: Duration = Duration::from_mins(10);
const LIMIT: Duration = Duration::from_mins(1);

fn url_of(sentinel: &Sentinel) -> String {
    format!(
        "redis+sentinel://127.0.0.1:{}/{PRIMARY_NAME}?recovery=off",
        sentinel.port
    )
}

fn set_down_after(sentinel: &Sentinel, millis: &str) {
    let command = [
        "SENTINEL",
        "SET",
        PRIMARY_NAME,
        "down-after-milliseconds",
        millis,
    ];
    sentinel.query::<()>(&command).unwrap();
}

/// Keeps a sentinel from reporting any server as down, and waits until it has read the replica.
async fn prepare(sentinel: &Sentinel) {
    set_down_after(sentinel, "600000");
    let deadline = Instant::now() + LIMIT;
    let list = || sentinel.query::<Vec<Vec<String>>>(&["SENTINEL", "REPLICAS", PRIMARY_NAME]);
    while !list().is_ok_and(|list| list.concat().join(" ").contains("master-link-status ok")) {
        assert!(Instant::now() < deadline, "{:?}", list());
        sleep(Duration::from_millis(20)).await;
    }
}

async fn acquire(client: &Client, name: &str) -> Guard {
    let lock = client.mutex(name).unwrap().ttl(LONG_TTL);
    lock.acquire_timeout(LIMIT).await.unwrap().unwrap()
}

async fn is_granted(client: &Client, name: &str) -> bool {
    let lock = client.mutex(name).unwrap().ttl(LONG_TTL);
    match lock.try_acquire().await {
        Ok(guard) => guard.is_some(),
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Unavailable);
            assert!(error.to_string().contains("no replica of"), "{error}");
            false
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vanished_replica_counts_until_sentinels_report_it() {
    let mut deployment = Deployment::start(1);
    for sentinel in &deployment.sentinels {
        prepare(sentinel).await;
    }
    let url = deployment.url();
    let client = Client::connect(&url).await.unwrap();
    let held = acquire(&client, "held").await;

    deployment.servers[1].kill();

    let newcomer = Client::connect(&url).await.unwrap();
    assert!(!is_granted(&client, "a").await);
    assert!(!is_granted(&newcomer, "b").await);

    let opted_out = Client::connect(&format!("{url}&replicas=0")).await.unwrap();
    let with_fallback = Client::builder().fallback(Fallback::LocalUnsafe);
    assert!(is_granted(&opted_out, "c").await);
    assert!(is_granted(&with_fallback.connect(&url).await.unwrap(), "d").await);

    // One sentinel may be cut off together with the primary.
    set_down_after(&deployment.sentinels[0], "1");
    sleep(Duration::from_millis(300)).await;
    assert!(!is_granted(&client, "e").await);

    set_down_after(&deployment.sentinels[0], "1000");
    set_down_after(&deployment.sentinels[1], "1000");
    drop(acquire(&client, "f").await);
    assert!(!held.remaining().is_zero());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lone_sentinel_needs_its_quorum_to_end_the_wait() {
    let (primary, replica) = start_with_replica();
    let sentinel = Sentinel::start(primary.port());
    prepare(&sentinel).await;
    let client = Client::connect(&url_of(&sentinel)).await.unwrap();

    replica.freeze();
    set_down_after(&sentinel, "1000");
    sleep(Duration::from_secs(4)).await;
    assert!(!is_granted(&client, "a").await);

    let command = ["SENTINEL", "SET", PRIMARY_NAME, "quorum", "1"];
    sentinel.query::<()>(&command).unwrap();
    drop(acquire(&client, "b").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_priority_zero_stops_no_grant() {
    let (primary, replica) = start_with_replica();
    replica.query::<()>(&["CONFIG", "SET", "replica-priority", "0"]);
    let sentinel = Sentinel::start(primary.port());
    prepare(&sentinel).await;

    replica.freeze();
    let client = Client::connect(&url_of(&sentinel)).await.unwrap();

    drop(acquire(&client, "a").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_cluster_replica_stops_no_grant() {
    let cluster = RedisCluster::start(1);
    let client = Client::connect(&cluster.url()).await.unwrap();
    let name = |shard, number| cluster.name_on_shard(shard, number);
    let held = acquire(&client, &name(0, 0)).await;

    cluster.nodes[SHARDS].freeze();
    assert!(!is_granted(&client, &name(0, 1)).await);
    drop(acquire(&client, &name(1, 1)).await);

    RedisCluster::set_node_timeout_of(&cluster.nodes[..SHARDS], Duration::from_secs(2));
    drop(acquire(&client, &name(0, 2)).await);
    assert!(!held.remaining().is_zero());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_replica_that_cannot_replicate_stops_no_grant() {
    let cluster = RedisCluster::start(1);
    RedisCluster::set_node_timeout_of(&cluster.nodes[..1], Duration::from_secs(6));
    let client = Client::connect(&cluster.url()).await.unwrap();
    drop(acquire(&client, &cluster.name_on_shard(0, 0)).await);

    cluster.nodes[SHARDS].query::<()>(&["CONFIG", "SET", "masteruser", "nobody"]);
    cluster.nodes[SHARDS].query::<()>(&["CONFIG", "SET", "masterauth", "wrong"]);
    cluster.nodes[0].query::<()>(&["CLIENT", "KILL", "TYPE", "replica"]);

    drop(acquire(&client, &cluster.name_on_shard(0, 1)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_without_wait_or_info_gets_locks() {
    for rule in ["-wait", "-info"] {
        let (primary, replica) = start_with_replica();
        let sentinel = Sentinel::start(primary.port());
        prepare(&sentinel).await;
        let set_user = ["ACL", "SETUSER", "app", "on", ">word", "~*", "&*", "+@all"];
        primary.query::<()>(&[&set_user[..], &[rule]].concat());
        let url = url_of(&sentinel).replace("//", "//app:word@");
        replica.freeze();

        let client = Client::connect(&url).await.unwrap();
        drop(acquire(&client, "a").await);

        let explicit = Client::connect(&format!("{url}&replicas=auto"))
            .await
            .unwrap();
        let error = explicit.mutex("b").unwrap().acquire().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Permission);

        #[cfg(feature = "diagnose")]
        {
            let findings = leasehold::diagnose::diagnose(&url, None).await.unwrap();
            let finding = findings.iter().find(|one| one.id == "redis.replicas.wait");
            assert_eq!(finding.unwrap().title, "grants do not wait for a replica");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permission_that_is_withdrawn_stops_no_grant() {
    let (primary, _replica) = start_with_replica();
    let sentinel = Sentinel::start(primary.port());
    prepare(&sentinel).await;
    let client = Client::connect(&url_of(&sentinel)).await.unwrap();
    drop(acquire(&client, "a").await);

    primary.query::<()>(&["ACL", "SETUSER", "default", "-wait"]);

    drop(acquire(&client, "b").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grant_waits_only_once_there_is_a_replica() {
    let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let url = format!("{}&replicas=auto", primary.url());
    let client = Client::connect(&url).await.unwrap();
    // The first grant may precede the survey on a slow machine.
    acquire(&client, "a").await.release().await.unwrap();
    let before = call_counts(&primary);

    for number in 0..10 {
        let guard = acquire(&client, &number.to_string()).await;
        guard.release().await.unwrap();
    }

    let added = |command| count(&call_counts(&primary), command) - count(&before, command);
    assert_eq!(["wait", "hello"].map(added), [0, 0]);

    let _replica =
        RedisServer::start_with(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    wait_until_acknowledging(&primary);
    let waits = count(&call_counts(&primary), "wait");
    let deadline = Instant::now() + LIMIT;
    while count(&call_counts(&primary), "wait") == waits {
        assert!(Instant::now() < deadline, "the replica was not noticed");
        acquire(&client, "a").await.release().await.unwrap();
        sleep(Duration::from_millis(50)).await;
    }
}

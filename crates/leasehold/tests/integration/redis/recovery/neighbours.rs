//! What must keep working beside recoveries.

use super::{acquire, assert_released, connect, flush, is_busy, job, space};
use crate::support::cluster::RedisCluster;
use crate::support::redis::{RedisServer, call_counts, count};
use crate::support::redis_client::eventually;
use leasehold::{Client, ErrorKind, Fallback};
use leasehold_testkit::proxy::Proxy;
use leasehold_wire::slot;
use std::time::Duration;

const RIGHTS: &str = "+@read +@write +@scripting +@connection +time";

fn url_with_rights(server: &RedisServer, rights: &str) -> String {
    let rules = format!("ACL SETUSER app reset on >pw {RIGHTS} {rights}");
    server.query::<()>(&rules.split(' ').collect::<Vec<_>>());
    server.plain_url().replace("//", "//app:pw@")
}

fn listeners(server: &RedisServer) -> u32 {
    let channel = space().recovery(0).roll_call;
    let (_, count): (String, u32) = server.query(&["PUBSUB", "NUMSUB", &channel]);
    count
}

#[tokio::test]
async fn flush_frees_lock_with_empty_prefix_or_recovery_off() {
    let server = RedisServer::start();
    for options in [
        "?prefix=",
        "?recovery=off",
        "?recovery=OFF",
        "?recovery=false",
    ] {
        let client = connect(&(server.plain_url() + options)).await;
        let _guard = acquire(job(&client)).await;
        assert!(server.keys().iter().all(|key| !key.contains("recovery")));

        flush(&server);

        assert!(!is_busy(job(&client).local_queue(false)).await, "{options}");
    }
}

#[tokio::test]
async fn option_selects_no_other_locks_and_rejects_typos() {
    let server = RedisServer::start();
    let _guard = acquire(job(&connect(&server.url()).await)).await;

    assert!(is_busy(job(&connect(&server.plain_url()).await)).await);
    let error = Client::connect(&(server.plain_url() + "?recovery=of")).await;
    assert_eq!(error.unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
async fn user_without_key_channel_or_info_still_locks() {
    let old_keys = "~leasehold:job ~leasehold:\u{1}[tqpc]*";
    let exact_keys = format!("{old_keys} +@pubsub +info");
    for rights in [&exact_keys, "~leasehold:* +info", "~leasehold:* +@pubsub"] {
        let server = RedisServer::start();
        let client = connect(&url_with_rights(&server, rights)).await;
        assert_released(acquire(job(&client)).await).await;

        flush(&server);

        assert_released(acquire(job(&client)).await).await;
    }
}

#[tokio::test]
async fn free_lock_takes_two_round_trips() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = connect(&proxy.plain_url()).await;
    let started = std::time::Instant::now();
    let before = proxy.round_trips();

    for _ in 0..200 {
        assert_released(acquire(job(&client)).await).await;
    }

    // Each second may add a ping, a raise and a write of the registry.
    let limit = 400 + 3 * (started.elapsed().as_secs() + 2);
    assert!(proxy.round_trips() - before <= limit);
}

#[tokio::test]
async fn only_a_holder_pings() {
    let server = RedisServer::start();
    let client = connect(&server.plain_url()).await;
    let reads = || count(&call_counts(&server), "get");

    let before = reads();
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert_eq!(reads(), before);
    let _guard = acquire(job(&client)).await;

    let before = reads();
    eventually("it pings", || reads() > before).await;
}

#[tokio::test]
async fn only_a_client_with_claims_listens() {
    let server = RedisServer::start();
    let client = connect(&server.plain_url()).await;

    eventually("it stops listening", || listeners(&server) == 0).await;
    let guard = acquire(job(&client)).await;
    assert_eq!(listeners(&server), 1);

    assert_released(guard).await;
    eventually("it stops again", || listeners(&server) == 0).await;
}

#[tokio::test]
async fn client_listens_again_after_a_failed_subscription() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = connect(&proxy.plain_url()).await;
    eventually("it stops listening", || listeners(&server) == 0).await;
    proxy.fake_reply_to(b"roll-call:0\r\n", "-BUSY Redis is busy running a script");

    let _guard = acquire(job(&client)).await;

    assert!(proxy.has_faked_reply());
    eventually("it listens", || listeners(&server) == 1).await;
}

#[tokio::test]
async fn claim_that_a_cluster_redirects_listens_on_its_new_node() {
    let cluster = RedisCluster::start(0);
    let client = connect(&cluster.plain_url()).await;
    let name = cluster.name_on_shard(0, 0);
    let new_node = &cluster.nodes[1];
    eventually("it stops listening", || listeners(new_node) == 0).await;
    cluster.move_slot(slot(&format!("leasehold:{name}")), 0, 1);

    let _guard = acquire(client.mutex(name).unwrap()).await;

    assert_eq!(listeners(new_node), 1);
}

#[tokio::test]
async fn new_slot_of_a_cluster_needs_no_second_claim() {
    let cluster = RedisCluster::start(0);
    let client = connect(&cluster.plain_url()).await;
    let lock = |number| client.mutex(cluster.name_on_shard(0, number)).unwrap();
    assert_released(acquire(lock(0)).await).await;
    let checks = || count(&call_counts(&cluster.nodes[0]), "info");
    let before = checks();

    for number in 1..=100 {
        assert_released(acquire(lock(number)).await).await;
    }

    // Each check for a recovery calls `INFO`, as do the surveys of replicas and this test.
    assert!(checks() - before < 50);
}

#[tokio::test]
async fn force_release_still_frees_a_lock() {
    let server = RedisServer::start();
    let _guard = acquire(job(&connect(&server.plain_url()).await)).await;
    let operator = connect(&server.plain_url()).await;

    operator.revoke("job", true).await.unwrap();

    assert!(!is_busy(job(&operator)).await);
}

#[tokio::test]
async fn fallback_takes_a_pause_for_a_store_that_is_up() {
    let server = RedisServer::start();
    let builder = Client::builder().fallback(Fallback::LocalUnsafe);
    let rival = builder.connect(&server.plain_url()).await.unwrap();
    let _guard = acquire(job(&connect(&server.plain_url()).await)).await;
    let mut silent = server.connection();
    let mut silent = silent.as_pubsub();
    silent.subscribe(space().recovery(0).roll_call).unwrap();

    // Each of these pauses lasts as long as a fallback tolerates failures.
    for _ in 0..2 {
        flush(&server);
        assert!(is_busy(job(&rival)).await);
    }
}

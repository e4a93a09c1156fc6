//! Keys that another library or an earlier schema wrote under a lock's name.

use crate::support::redis::{RedisServer, residue};
use crate::support::redis_client::{Client, name};
use leasehold::ErrorKind;
use leasehold_core::{ClaimReply, ReleaseReply, RenewReply};
use std::assert_matches;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_lock_without_expiry_excludes_claims() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    server.query::<()>(&["SET", "leasehold:r", "somebody else"]);
    let claim = client.new_id();
    let reply = client.claim("r", claim, 1, false).await.unwrap();

    let ClaimReply::Busy(contention) = reply else {
        panic!("{reply:?}")
    };
    assert_eq!((contention.by, contention.lease_left), (None, None));

    let inspection = client
        .engine
        .inspect(name("r"), client.deadline(Duration::from_secs(10)))
        .await
        .unwrap();
    assert_eq!(
        inspection.holders[0].foreign.as_deref(),
        Some("somebody else")
    );
    assert_matches!(
        client.claim("r", claim, 2, true).await.unwrap(),
        ClaimReply::Queued(_)
    );

    server.query::<()>(&["DEL", "leasehold:r"]);
    assert_matches!(
        client.claim("r", claim, 3, true).await.unwrap(),
        ClaimReply::Granted(_)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_polls_foreign_holder_between_heartbeats() {
    let server = RedisServer::start();
    let client = leasehold::Client::connect(&server.url()).await.unwrap();
    server.query::<()>(&["SET", "leasehold:r", "another library", "PX", "600000"]);
    server.query::<()>(&["CONFIG", "RESETSTAT"]);
    let script_calls = || {
        let stats: String = server.query(&["INFO", "commandstats"]);
        let calls = stats.split("cmdstat_evalsha:calls=").nth(1);
        calls.map_or(0, |rest| {
            rest.split(',').next().unwrap().parse::<u128>().unwrap()
        })
    };

    let started = std::time::Instant::now();
    let lock = client.mutex("r").unwrap();
    let waiter = tokio::spawn(async move { lock.acquire().await });
    while script_calls() < 20 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let calls = script_calls();
    let waited = started.elapsed();
    server.query::<()>(&["DEL", "leasehold:r"]);

    // Heartbeats alone would need more than 30 s for these calls.
    assert!(waited < Duration::from_secs(20), "{waited:?}");
    assert!(
        calls <= waited.as_millis() / 100 + 6,
        "{calls} calls in {waited:?}"
    );
    assert!(waiter.await.unwrap().unwrap().check(Duration::ZERO).is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redisson_lock_is_reported_with_migration_advice() {
    let server = RedisServer::start();
    let client = leasehold::Client::connect(&server.url()).await.unwrap();
    server.query::<()>(&["HSET", "leasehold:r", "owner:1", "1"]);

    let error = client
        .mutex("r")
        .unwrap()
        .acquire()
        .await
        .unwrap_err()
        .to_string();

    assert!(
        error.contains("Redisson") && error.contains("take both locks"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_value_that_resembles_claim_id_is_not_modified() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    // redis-py and node-redlock write 32 hexadecimal digits. They compare before they delete.
    let foreign = "0a1b2c3d4e5f60718293a4b5c6d7e8f9";
    server.query::<()>(&["SET", "leasehold:r", foreign]);

    let (waiter, _) = client.enqueue("r").await;
    assert_eq!(
        server.query::<String>(&["GET", "leasehold:r"]),
        foreign,
        "its owner must be able to release it"
    );

    let inspection = client
        .engine
        .inspect(name("r"), client.deadline(Duration::from_secs(10)))
        .await
        .unwrap();
    assert_eq!(inspection.holders[0].foreign.as_deref(), Some(foreign));

    server.query::<()>(&["DEL", "leasehold:r"]);
    assert_matches!(
        client.claim("r", waiter, 3, true).await.unwrap(),
        ClaimReply::Granted(_)
    );
    assert_eq!(
        client.release("r", waiter).await.unwrap(),
        ReleaseReply::Released
    );
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claim_script_marks_leasehold_lock_but_not_foreign_lock() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let other = Client::open(&server.url()).await;
    let contended_claim = async |resource: &str| {
        // After contention on this lock, the client's next claim uses the script immediately.
        let (queued, _) = client.enqueue(resource).await;
        client.release(resource, queued).await.unwrap();
        server.query::<u64>(&["DEL", &format!("leasehold:{resource}")]);
        client.new_id()
    };
    other.hold("ours").await;
    let waiter = contended_claim("ours").await;
    let (holder, _) = other.hold("ours").await;
    assert_matches!(
        client.claim("ours", waiter, 1, true).await.unwrap(),
        ClaimReply::Queued(_)
    );
    assert_eq!(
        other.release("ours", holder).await.unwrap(),
        ReleaseReply::Released
    );
    let renewal = client.renew("ours", waiter).await.unwrap();
    assert_matches!(renewal, RenewReply::Renewed(_), "the lock was handed off");
    client.release("ours", waiter).await.unwrap();

    other.hold("theirs").await;
    let waiter = contended_claim("theirs").await;
    for foreign in ["0a1b2c3d4e5f60718293a4b5c6d7e8f9", "anything"] {
        server.query::<()>(&["SET", "leasehold:theirs", foreign]);
        let reply = client.claim("theirs", waiter, 1, true).await.unwrap();
        assert_matches!(reply, ClaimReply::Queued(_));
        assert_eq!(
            server.query::<String>(&["GET", "leasehold:theirs"]),
            foreign
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hold_without_plus_suffix_is_renewed_and_handed_off() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let (holder, _) = client.hold("r").await;
    let (waiter, _) = client.enqueue("r").await;

    // The first schema version wrote the value like this.
    server.query::<()>(&["SET", "leasehold:r", &holder.to_string(), "KEEPTTL"]);
    assert_matches!(
        client.renew("r", holder).await.unwrap(),
        RenewReply::Renewed(_)
    );
    assert_eq!(
        client.release("r", holder).await.unwrap(),
        ReleaseReply::Released
    );

    let renewal = client.renew("r", waiter).await.unwrap();
    assert_matches!(renewal, RenewReply::Renewed(_), "the lock was handed off");
    assert_eq!(
        client.release("r", waiter).await.unwrap(),
        ReleaseReply::Released
    );
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_of_wrong_type_is_config_error() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    server.query::<()>(&["HSET", "leasehold:r", "a", "b"]);

    // A waiter gets this error from its second request, which would queue and is sent at once.
    for (number, wait) in [(1, false), (2, true)] {
        let error = client
            .claim("r", client.new_id(), number, wait)
            .await
            .unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome_unknown()),
            (ErrorKind::Config, false),
            "{error}"
        );
        assert_eq!(error.resource(), Some(&name("r")));
    }

    assert_eq!(server.query::<u32>(&["EXISTS", "leasehold:r"]), 1);
}

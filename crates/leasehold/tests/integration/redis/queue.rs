//! The queue of a lock on a Redis server, as its clients see it.
//!
//! The module `queue` of the tests of `leasehold-wire` covers the scripts in isolation.

use crate::support::redis::{RedisServer, call_counts, count, residue};
use crate::support::redis_client::{Client, long_terms, name};
use leasehold::ClaimId;
use leasehold_core::{ClaimReply, ReleaseReply, RenewReply};
use leasehold_wire::{Keys, Space};
use std::assert_matches;

fn keys() -> Keys {
    Space::new(Space::DEFAULT_PREFIX).unwrap().keys(&name("r"))
}

fn queue_key() -> String {
    keys().queue
}

fn places_key() -> String {
    keys().places
}

fn now_us(server: &RedisServer) -> u64 {
    let (seconds, micros): (u64, u64) = server.query(&["TIME"]);
    seconds * 1_000_000 + micros
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_queue_entries_are_skipped_in_bounded_steps() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let (holder, _) = client.hold("r").await;
    let (waiter, _) = client.enqueue("r").await;

    for index in 0..450 {
        // Half of the entries have expired, and the others are missing.
        let dead_claim = format!("{index:032x}");
        server.query::<u64>(&["LPUSH", &queue_key(), &dead_claim]);
        if index % 2 == 0 {
            server.query::<u64>(&["HSET", &places_key(), &dead_claim, "1 1 0 0 0"]);
        }
    }
    assert_eq!(
        client.release("r", holder).await.unwrap(),
        ReleaseReply::Released
    );

    let renewal = client.renew("r", waiter).await.unwrap();
    assert_matches!(
        renewal,
        RenewReply::Renewed(_),
        "the waiter behind them is granted"
    );

    client.release("r", waiter).await.unwrap();
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overtaking_holder_hands_off_after_waiter_heartbeat() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let newcomer = Client::open(&server.url()).await;
    client.hold("r").await;
    let (waiter, _) = client.enqueue("r").await;
    // Simulates an expired lease. The new client uses native commands, which ignore the queue.
    server.query::<u64>(&["DEL", "leasehold:r"]);
    let (overtaker, _) = newcomer.hold("r").await;

    let heartbeat = client.claim("r", waiter, 2, true).await.unwrap();
    assert_matches!(heartbeat, ClaimReply::Queued(_));
    assert_eq!(
        newcomer.release("r", overtaker).await.unwrap(),
        ReleaseReply::Released
    );

    let renewal = client.renew("r", waiter).await.unwrap();
    assert_matches!(renewal, RenewReply::Renewed(_), "the lock was handed off");

    client.release("r", waiter).await.unwrap();
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_is_normal_after_last_waiter_withdraws() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let (holder, _) = client.hold("r").await;
    let (waiter, _) = client.enqueue("r").await;

    client.release("r", waiter).await.unwrap();

    assert_matches!(
        client.renew("r", holder).await.unwrap(),
        RenewReply::Renewed(_)
    );
    assert_eq!(
        client.release("r", holder).await.unwrap(),
        ReleaseReply::Released
    );
    assert_eq!(
        client.release("r", holder).await.unwrap(),
        ReleaseReply::Absent
    );
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_waiters_are_skipped_in_bounded_steps_and_keep_order() {
    for waiters in [10, 1_000] {
        let server = RedisServer::start();
        let client = Client::open(&server.url()).await;
        let (holder, _) = client.hold("r").await;
        client.enqueue("r").await;
        server.query::<u64>(&["DEL", &queue_key()]);
        enqueue_late_waiters(&server, waiters);
        for key in [queue_key(), places_key()] {
            server.query::<()>(&["PEXPIRE", &key, "40000"]);
        }
        let entries = || server.query::<Vec<String>>(&["LRANGE", &queue_key(), "0", "-1"]);
        let before = entries();

        server.query::<()>(&["CONFIG", "RESETSTAT"]);
        assert_eq!(
            client.release("r", holder).await.unwrap(),
            ReleaseReply::Released
        );

        let examined = count(&call_counts(&server), "lindex");
        assert!((1..=101).contains(&examined), "{examined}");
        assert_eq!(entries(), before);
        assert_eq!(
            server.query::<u32>(&["EXISTS", "leasehold:r"]),
            0,
            "no waiter is granted"
        );

        for key in [queue_key(), places_key()] {
            assert!(
                server.query::<i64>(&["PTTL", &key]) > 30_000,
                "{key:?} expires too early"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_outlives_latest_entry_by_ttl_but_expires() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    client.hold("r").await;
    let entry_ttl = u64::try_from(long_terms().entry_ttl.as_micros()).unwrap();
    let ttl = u64::try_from(long_terms().ttl.as_micros()).unwrap();
    let expiry = || {
        // Redis 6.2 has no PEXPIRETIME. A server pause between the two calls increases the sum.
        let script = "local left, t = redis.call('PTTL', KEYS[1]), redis.call('TIME') return t[1] * 1000 + math.floor(t[2] / 1000) + left";
        let [queue, places] = [queue_key(), places_key()]
            .map(|key| server.query::<u64>(&["EVAL", script, "1", &key]));
        assert!(queue.abs_diff(places) <= 900, "both keys expire together");
        (queue + 1) * 1_000
    };
    let mut waiter = None;

    for is_new in [true, true, true, false] {
        let before = now_us(&server);
        if is_new {
            waiter = Some(client.enqueue("r").await.0);
        } else {
            client.claim("r", waiter.unwrap(), 3, true).await.unwrap();
        }
        assert!(
            expiry() >= before + entry_ttl + ttl,
            "{before} {}",
            expiry()
        );
        assert!(
            expiry() <= now_us(&server) + 2 * entry_ttl + ttl + 1_000_000,
            "{}",
            expiry()
        );

        // Simulates the passing of time, so that the next entry expires later than these keys.
        for key in [queue_key(), places_key()] {
            server.query::<()>(&["PEXPIRE", &key, &(entry_ttl / 1_000 - 1_000).to_string()]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_keep_order_after_pause_longer_than_entry_ttl() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    client.hold("r").await;
    let entry_ttl = std::time::Duration::from_millis(200);
    let send_claim = async |claim, req_no| {
        let mut request = client.claim_req("r", claim, req_no, true);
        request.terms.entry_ttl = entry_ttl;
        request.terms.heartbeat_interval = entry_ttl / 3;
        assert_matches!(
            client.engine.claim(request).await,
            Ok(ClaimReply::Queued(_))
        );
    };
    let waiters = [(); 6].map(|()| client.new_id());
    for claim in waiters {
        send_claim(claim, 1).await;
    }

    tokio::time::sleep(entry_ttl * 3).await;
    for claim in waiters.into_iter().rev() {
        send_claim(claim, 2).await;
    }

    let order: Vec<String> = server.query(&["LRANGE", &queue_key(), "0", "-1"]);
    assert_eq!(order, waiters.map(|claim| claim.to_string()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn withdrawals_leave_nothing_in_queue() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let (holder, _) = client.hold("r").await;
    let mut waiters = Vec::new();
    for _ in 0..200 {
        waiters.push(client.enqueue("r").await.0);
    }
    let kept = waiters.remove(100);

    for waiter in waiters {
        assert_eq!(
            client.release("r", waiter).await.unwrap(),
            ReleaseReply::Released
        );
    }

    assert_eq!(server.query::<u32>(&["LLEN", &queue_key()]), 1);
    assert_eq!(server.query::<u32>(&["HLEN", &places_key()]), 1);

    client.release("r", holder).await.unwrap();
    assert_eq!(
        client.release("r", kept).await.unwrap(),
        ReleaseReply::Released
    );
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_rejoin_evicted_queue() {
    // A server that is low on memory may evict either key.
    for lost_key in [queue_key(), places_key()] {
        let server = RedisServer::start();
        let mut client = Client::open(&server.url()).await;
        let (holder, _) = client.hold("r").await;
        let (first, req_no) = client.enqueue("r").await;
        let (second, _) = client.enqueue("r").await;
        server.query::<()>(&["DEL", &lost_key]);

        for claim in [second, first] {
            assert_matches!(
                client.claim("r", claim, req_no.0 + 1, true).await.unwrap(),
                ClaimReply::Queued(_)
            );
        }

        client.release("r", holder).await.unwrap();
        client.recv_grant(second).await;
        client.release("r", second).await.unwrap();
        client.recv_grant(first).await;
        client.release("r", first).await.unwrap();
        assert!(residue(&server).is_empty());
    }
}

/// Adds queue entries that have 30 s left, which is less than their margin of 90 s.
fn enqueue_late_waiters(server: &RedisServer, waiters: u64) {
    let ids: Vec<String> = (1..=waiters)
        .map(|serial| ClaimId::new(1, serial).to_string())
        .collect();
    let entry = format!("1 {} 90000000 0 0", now_us(server) + 30_000_000);
    let keys = keys();

    // With a connection for each waiter, the first entries could expire on a slow machine.
    let mut push = vec!["RPUSH", &keys.queue];
    let mut set = vec!["HSET", &keys.places];
    for id in &ids {
        push.push(id);
        set.extend([id.as_str(), &entry]);
    }
    server.query::<u64>(&push);
    server.query::<u64>(&set);
}

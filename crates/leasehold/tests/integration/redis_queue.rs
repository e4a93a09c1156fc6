//! The queue of a lock on a Redis server, as its clients see it.
//!
//! The module `queue` of the tests of `leasehold-wire` covers the scripts in isolation.
#![cfg(feature = "redis")]

use crate::support::redis::{RedisServer, call_counts, count, residue};
use crate::support::redis_client::{Client, long_terms, name};
use leasehold::ClaimId;
use leasehold_core::{ClaimReply, ReleaseReply, RenewReply};
use leasehold_wire::{Keys, Space};

fn keys() -> Keys {
    Space::new(Space::DEFAULT_PREFIX).unwrap().keys(&name("r"))
}

fn queue() -> String {
    keys().queue
}

fn places() -> String {
    keys().places
}

fn now_us(server: &RedisServer) -> u64 {
    let (seconds, micros): (u64, u64) = server.query(&["TIME"]);
    seconds * 1_000_000 + micros
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_full_of_dead_entries_is_passed_in_bounded_steps() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let (holder, _) = client.hold("r").await;
    let (waiter, _) = client.enqueue("r").await;
    for at in 0..450 {
        // Half of the entries have expired, and the others are missing.
        let dead = format!("{at:032x}");
        server.query::<u64>(&["LPUSH", &queue(), &dead]);
        if at % 2 == 0 {
            server.query::<u64>(&["HSET", &places(), &dead, "1 1 0 0 0"]);
        }
    }
    assert_eq!(client.release("r", holder).await.unwrap(), ReleaseReply::Released);
    let renewal = client.renew("r", waiter).await.unwrap();
    assert!(matches!(renewal, RenewReply::Renewed(_)), "the waiter behind them is granted");
    client.release("r", waiter).await.unwrap();
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newcomer_that_passed_the_queue_hands_over_to_it_once_a_waiter_has_asked_again() {
    let server = RedisServer::start();
    let (client, newcomer) = (Client::open(&server.url()).await, Client::open(&server.url()).await);
    client.hold("r").await;
    let (waiter, _) = client.enqueue("r").await;
    // Simulates an expired lease. The new client uses native commands, which ignore the queue.
    server.query::<u64>(&["DEL", "leasehold:r"]);
    let (passed, _) = newcomer.hold("r").await;
    let beat = client.claim("r", waiter, (2, true)).await.unwrap();
    assert!(matches!(beat, ClaimReply::Queued(_)), "{beat:?}");
    assert_eq!(newcomer.release("r", passed).await.unwrap(), ReleaseReply::Released);
    let renewal = client.renew("r", waiter).await.unwrap();
    assert!(matches!(renewal, RenewReply::Renewed(_)), "the lock was handed off");
    client.release("r", waiter).await.unwrap();
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_that_nobody_waits_for_any_more_is_released_like_any_other() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let (holder, _) = client.hold("r").await;
    let (waiter, _) = client.enqueue("r").await;
    client.release("r", waiter).await.unwrap();
    assert!(matches!(client.renew("r", holder).await.unwrap(), RenewReply::Renewed(_)));
    assert_eq!(client.release("r", holder).await.unwrap(), ReleaseReply::Released);
    assert_eq!(client.release("r", holder).await.unwrap(), ReleaseReply::Absent);
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_that_are_all_late_are_passed_in_bounded_steps_and_keep_their_order() {
    for waiters in [10, 1_000] {
        let server = RedisServer::start();
        let client = Client::open(&server.url()).await;
        let (holder, _) = client.hold("r").await;
        client.enqueue("r").await;
        server.query::<u64>(&["DEL", &queue()]);
        for serial in 1..=waiters {
            enter(&server, serial, (30_000_000, 90_000_000));
        }
        for key in [queue(), places()] {
            server.query::<()>(&["PEXPIRE", &key, "40000"]);
        }
        let entries = || server.query::<Vec<String>>(&["LRANGE", &queue(), "0", "-1"]);
        let before = entries();
        server.query::<()>(&["CONFIG", "RESETSTAT"]);
        assert_eq!(client.release("r", holder).await.unwrap(), ReleaseReply::Released);
        let looked_at = count(&call_counts(&server), "lindex");
        assert!((1..=101).contains(&looked_at), "{looked_at}");
        assert_eq!(entries(), before);
        assert_eq!(server.query::<u32>(&["EXISTS", "leasehold:r"]), 0, "no waiter is granted");
        for key in [queue(), places()] {
            assert!(server.query::<i64>(&["PTTL", &key]) > 30_000, "{key:?} expires too early");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_lives_a_ttl_longer_than_its_latest_place_but_not_for_ever() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    client.hold("r").await;
    let life = u64::try_from(long_terms().place_life.as_micros()).unwrap();
    let ttl = u64::try_from(long_terms().ttl.as_micros()).unwrap();
    let end = || {
        // Redis 6.2 has no PEXPIRETIME. A server pause between the two calls increases the sum.
        let time = "local left, t = redis.call('PTTL', KEYS[1]), redis.call('TIME') return t[1] * 1000 + math.floor(t[2] / 1000) + left";
        let [queue, places] =
            [queue(), places()].map(|key| server.query::<u64>(&["EVAL", time, "1", &key]));
        assert!(queue.abs_diff(places) <= 900, "both keys expire together");
        (queue + 1) * 1_000
    };
    let mut waiter = None;
    for first in [true, true, true, false] {
        let before = now_us(&server);
        if first {
            waiter = Some(client.enqueue("r").await.0);
        } else {
            client.claim("r", waiter.unwrap(), (3, true)).await.unwrap();
        }
        assert!(end() >= before + life + ttl, "{before} {}", end());
        assert!(end() <= now_us(&server) + 2 * life + ttl + 1_000_000, "{}", end());
        // Simulates the passing of time, so that the next entry expires later than these keys.
        for key in [queue(), places()] {
            server.query::<()>(&["PEXPIRE", &key, &(life / 1_000 - 1_000).to_string()]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_keep_their_order_over_a_pause_that_outlasts_their_places() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    client.hold("r").await;
    let life = std::time::Duration::from_millis(200);
    let ask = async |claim, no| {
        let mut request = client.claim_req("r", claim, (no, true));
        (request.terms.place_life, request.terms.place_margin) = (life, life / 3);
        assert!(matches!(client.engine.claim(request).await, Ok(ClaimReply::Queued(_))));
    };
    let waiters = [(); 6].map(|()| client.new_id());
    for claim in waiters {
        ask(claim, 1).await;
    }

    tokio::time::sleep(life * 3).await;
    for claim in waiters.into_iter().rev() {
        ask(claim, 2).await;
    }

    let order: Vec<String> = server.query(&["LRANGE", &queue(), "0", "-1"]);
    assert_eq!(order, waiters.map(|claim| claim.to_string()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn withdrawals_leave_nothing_in_the_queue() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let (holder, _) = client.hold("r").await;
    let mut waiters = Vec::new();
    for _ in 0..200 {
        waiters.push(client.enqueue("r").await.0);
    }
    let last = waiters.remove(100);
    for waiter in waiters {
        assert_eq!(client.release("r", waiter).await.unwrap(), ReleaseReply::Released);
    }
    assert_eq!(server.query::<u32>(&["LLEN", &queue()]), 1);
    assert_eq!(server.query::<u32>(&["HLEN", &places()]), 1);
    client.release("r", holder).await.unwrap();
    assert_eq!(client.release("r", last).await.unwrap(), ReleaseReply::Released);
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_that_was_lost_takes_every_waiter_in_again() {
    // A server that is low on memory may evict either key.
    for lost in [queue(), places()] {
        let server = RedisServer::start();
        let mut client = Client::open(&server.url()).await;
        let (holder, _) = client.hold("r").await;
        let ((first, no), (second, _)) = (client.enqueue("r").await, client.enqueue("r").await);
        server.query::<()>(&["DEL", &lost]);
        for claim in [second, first] {
            assert!(matches!(
                client.claim("r", claim, (no.0 + 1, true)).await.unwrap(),
                ClaimReply::Queued(_)
            ));
        }
        client.release("r", holder).await.unwrap();
        client.recv_grant(second).await;
        client.release("r", second).await.unwrap();
        client.recv_grant(first).await;
        client.release("r", first).await.unwrap();
        assert!(residue(&server).is_empty());
    }
}

/// Queues a claim whose entry has `remaining` µs left, and needs `margin` µs to be granted.
fn enter(server: &RedisServer, serial: u64, (left, margin): (u64, u64)) {
    let (id, until) = (ClaimId::new(1, serial).to_string(), now_us(server) + left);
    server.query::<u64>(&["RPUSH", &queue(), &id]);
    server.query::<u64>(&["HSET", &places(), &id, &format!("1 {until} {margin} 0 0")]);
}

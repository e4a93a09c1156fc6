//! The requests that acquiring, releasing and handing off a lock take.

use crate::support::redis::{RedisServer, call_counts, count, residue};
use crate::support::redis_client::Client;
use leasehold_core::{ClaimReply, LeaseSpan, ReleaseReply};
use std::assert_matches;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uncontended_cycle_takes_two_requests() {
    let server = RedisServer::start();
    let started = std::time::Instant::now();
    let client = Client::open(&server.url()).await;
    server.query::<()>(&["CONFIG", "RESETSTAT"]);

    for index in 0..100 {
        let (claim, _) = client.hold(&format!("r{index}")).await;
        assert_eq!(
            client
                .release_with(&format!("r{index}"), claim, true)
                .await
                .unwrap(),
            ReleaseReply::Released
        );
    }

    let requests = call_counts(&server);
    // Once per second, a script raises the token counter with a `GET` and a `SET`.
    let raises = count(&requests, "eval");
    assert!(raises <= started.elapsed().as_secs(), "{requests:?}");
    // Both are in one write. No `GET` is needed, since a message would report a revocation.
    assert_eq!(
        (count(&requests, "set") - raises, count(&requests, "incr")),
        (100, 100),
        "{requests:?}"
    );

    // Valkey 9 and Redis 8.4 delete the lock without a script.
    let deletes = count(&requests, "delifeq") + count(&requests, "delex");
    // The release script calls `GET`. One more may come before the other connection subscribes.
    let reads = count(&requests, "get") - raises + deletes;
    assert!((100..=101).contains(&reads), "{requests:?}");

    // The registry is also written once per second.
    let scripts = count(&requests, "evalsha");
    assert!((100..=130).contains(&(scripts + deletes)), "{requests:?}");

    let commands: Vec<redis::Value> = server.query(&["COMMAND", "INFO", "DELIFEQ", "DELEX"]);
    let has_native_delete = commands.iter().any(|info| *info != redis::Value::Nil);
    assert_eq!(deletes == 100, has_native_delete);
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hand_off_works_with_any_name_and_prefix() {
    let server = RedisServer::start();

    for prefix in ["leasehold:", "", "app:", "{app}:"] {
        let url = format!(
            "{}&prefix={}",
            server.url(),
            prefix.replace('{', "%7B").replace('}', "%7D")
        );
        let one = Client::open(&url).await;
        let mut other = Client::open(&url).await;

        for name in [
            "order:123:pay",
            "{a}b",
            "b{a}",
            "a}",
            "1}",
            "{leasehold:a}",
            "a{}b{c}",
            "ключ",
        ] {
            let (holder, _) = one.hold(name).await;
            let (waiter, _) = other.enqueue(name).await;
            assert_eq!(
                one.release(name, holder).await.unwrap(),
                ReleaseReply::Released
            );

            other.recv_grant(waiter).await;
            assert_eq!(
                other.release(name, waiter).await.unwrap(),
                ReleaseReply::Released
            );
        }

        let keys: Vec<String> = server.query(&["KEYS", "*"]);
        let leftover = keys
            .iter()
            .filter(|key| !key.contains("\u{1}token") && !key.contains("\u{1}client"));
        assert_eq!(
            leftover.collect::<Vec<_>>(),
            Vec::<&String>::new(),
            "{prefix}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hand_off_takes_two_requests_after_first_contention() {
    let server = RedisServer::start();
    let mut one = Client::open(&server.url()).await;
    let mut other = Client::open(&server.url()).await;
    let (mut holder, _) = one.hold("r").await;
    // Each client encounters contention once.
    let (mut waiter, _) = other.enqueue("r").await;
    let (third, _) = one.enqueue("r").await;
    one.release("r", third).await.unwrap();
    server.query::<()>(&["CONFIG", "RESETSTAT"]);

    for _ in 0..50 {
        one.release("r", holder).await.unwrap();
        other.recv_grant(waiter).await;
        holder = waiter;
        waiter = one.new_id();
        assert_matches!(
            one.claim("r", waiter, 1, true).await.unwrap(),
            ClaimReply::Queued(_)
        );
        std::mem::swap(&mut one, &mut other);
    }

    let requests = call_counts(&server);
    assert_eq!(count(&requests, "multi"), 0, "{requests:?}");

    let scripts = count(&requests, "evalsha");
    assert!((100..=140).contains(&scripts), "{requests:?}");

    one.release("r", holder).await.unwrap();
    other.recv_grant(waiter).await;
    other.release("r", waiter).await.unwrap();
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushed_grant_has_latest_request_number_and_higher_token() {
    let server = RedisServer::start();
    let first = Client::open(&server.url()).await;
    let mut second = Client::open(&server.url()).await;
    let (holder, token) = first.hold("r").await;

    let (waiter, req_no) = second.enqueue("r").await;
    assert_matches!(
        second.claim("r", waiter, req_no.0 + 5, true).await.unwrap(),
        ClaimReply::Queued(_)
    );
    // A late request changes nothing.
    assert_matches!(
        second.claim("r", waiter, req_no.0 + 2, true).await.unwrap(),
        ClaimReply::Queued(_)
    );

    first.release("r", holder).await.unwrap();
    let grant = second.recv_grant(waiter).await;
    assert_eq!(
        grant.bound,
        LeaseSpan::FromClaim(leasehold_core::ReqNo(req_no.0 + 5))
    );
    assert!(grant.token > token);
}

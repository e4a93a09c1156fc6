//! The Redis engine under faults: full memory, replicas, proxies and blocked runtimes.

use crate::support::redis::RedisServer;
use crate::support::redis_client::{Client, NO_COOLDOWN, TIMEOUT, eventually, long_terms, name};
use crate::support::stopwatch::Stopwatch;
use leasehold::engine::{Event, Operation, Request};
use leasehold::{ErrorKind, Released, Token};
use leasehold_core::{ClaimReply, LeaseSpan, ReleaseReply};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::skip;
use leasehold_wire::Space;
use std::assert_matches;
use std::time::Duration;

const COUNTER_KEY: &str = "leasehold:\u{1}token";

fn has_keys(server: &RedisServer, resource: &str) -> bool {
    let keys = Space::new(Space::DEFAULT_PREFIX)
        .unwrap()
        .keys(&name(resource));
    server.query::<u32>(&["EXISTS", &keys.lock, &keys.queue, &keys.places]) > 0
}

fn token_of(reply: ClaimReply) -> Token {
    match reply {
        ClaimReply::Granted(grant) => grant.token,
        other => panic!("must be granted, got {other:?}"),
    }
}

/// Polls once.
async fn is_pending<F: Future + Unpin>(future: &mut F) -> bool {
    std::future::poll_fn(|context| {
        std::task::Poll::Ready(std::pin::Pin::new(&mut *future).poll(context).is_pending())
    })
    .await
}

const FULL_LEASE: fn() -> Option<LeaseSpan> = || Some(LeaseSpan::FromSend(long_terms().ttl));

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_hold_release_is_retried_if_callback_agrees() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let owner = leasehold::Client::connect(&server.url()).await.unwrap();
    let client = leasehold::Client::connect(&proxy.url()).await.unwrap();
    for retry in [true, false] {
        let lock = owner
            .mutex(format!("r{retry}"))
            .unwrap()
            .ttl(Duration::from_mins(10));
        let hold = lock.acquire().await.unwrap().detach().await.unwrap();
        let detached = client.detached_hold(&hold.resource, hold.claim).unwrap();
        proxy.lose_reply_to(hold.claim.to_string().as_bytes());
        let mut errors = 0;

        let released = detached.release_abandoned_retrying(Duration::ZERO, |_| {
            errors += 1;
            retry
        });
        let released = released.await.map_err(|error| error.kind());

        let expected = if retry {
            Ok(Released::Released)
        } else {
            Err(ErrorKind::Unavailable)
        };
        assert_eq!((released, errors > 0), (expected, true));
    }
    assert!(!has_keys(&server, "rtrue"));
}

#[tokio::test]
async fn thousands_of_abandoned_releases_back_off_further() {
    let server = RedisServer::start();
    let client = leasehold::Client::connect(&server.url()).await.unwrap();
    let hold = client
        .detached_hold("a", leasehold::ClaimId::new(1, 1))
        .unwrap();
    drop(server);
    let start = std::time::Instant::now();

    let releases = (0..4000).map(async |_| {
        let mut attempts = 0;
        let release = hold.release_abandoned_retrying(Duration::ZERO, |_| {
            attempts += 1;
            start.elapsed() < Duration::from_secs(5)
        });
        release.await.unwrap_err();
        attempts
    });
    let attempts = futures_util::future::join_all(releases).await;

    // A single release makes 13 attempts.
    assert!(attempts.iter().sum::<usize>() <= 8 * attempts.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_ttl_on_slow_network_causes_no_reconnect() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    proxy.set_delay(Duration::from_millis(70));
    let client = leasehold::Client::connect(&proxy.url()).await.unwrap();
    let connections = proxy.connection_count();
    let held = client
        .mutex("long")
        .unwrap()
        .ttl(Duration::from_secs(30))
        .acquire()
        .await
        .unwrap();
    // A heartbeat of this lock is shorter than a round trip to the server.
    let short = client
        .mutex("short")
        .unwrap()
        .ttl(Duration::from_millis(400));

    let _ = short.acquire_timeout(Duration::from_secs(3)).await;

    assert_eq!(held.state(), leasehold::GuardState::Held);
    assert_eq!(proxy.connection_count(), connections);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_fail_fast_during_outage_and_client_reconnects() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let mut client = Client::open(&proxy.url()).await;
    client.hold("held").await;
    proxy.reject_connections(true);
    proxy.reset_connections();
    let claim = client.new_id();
    let deadline = client.deadline(TIMEOUT);

    let error = loop {
        let error = client.renew("r", claim).await.unwrap_err();
        if !error.outcome_unknown() {
            break error;
        }
        assert!(
            client.deadline(Duration::ZERO) < deadline,
            "the loss must be noticed: {error}"
        );
    };
    assert_eq!(
        (error.kind(), error.outcome_unknown()),
        (ErrorKind::Unavailable, false),
        "nothing was sent: {error}"
    );

    proxy.reject_connections(false);
    client.recv_reconnect().await;
    client.hold("r").await;
}

#[test]
fn driver_sends_release_while_caller_runtime_is_blocked() {
    let server = RedisServer::start();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let client = Client::open(&server.url()).await;
        let (claim, _) = client.hold("r").await;

        let deadline = client.deadline(Duration::from_millis(300));
        let request = Request {
            awaited: true,
            deadline,
            ..client.request("r", claim, Operation::Release(NO_COOLDOWN))
        };
        let mut release = Box::pin(client.engine.release(request));
        assert!(is_pending(&mut release).await);

        // This thread runs the caller's connection, which makes no progress during this wait.
        let give_up_at = std::time::Instant::now() + Duration::from_secs(20);
        while has_keys(&server, "r") {
            assert!(
                std::time::Instant::now() < give_up_at,
                "the driver must send the release"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        assert_eq!(release.await.unwrap(), ReleaseReply::Released);
    });
}

#[test]
fn release_dropped_before_write_is_still_sent() {
    let server = RedisServer::start();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let client = runtime.block_on(async {
        let client = Client::open(&server.url()).await;
        let (claim, _) = client.hold("r").await;
        let deadline = client.deadline(Duration::from_mins(1));
        let request = Request {
            awaited: true,
            deadline,
            ..client.request("r", claim, Operation::Release(NO_COOLDOWN))
        };
        assert!(is_pending(&mut Box::pin(client.engine.release(request))).await);
        client
    });
    // The runtime has stopped, so it never writes the requests that are still in its buffer.
    let give_up_at = std::time::Instant::now() + Duration::from_secs(20);

    while has_keys(&server, "r") {
        assert!(
            std::time::Instant::now() < give_up_at,
            "the release must be sent"
        );
        std::thread::sleep(Duration::from_millis(20));
    }

    drop(client);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flushed_scripts_are_resent() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let (claim, _) = client.hold("r").await;
    server.query::<()>(&["SCRIPT", "FLUSH"]);
    assert_eq!(
        client.renew("r", claim).await.unwrap().bound(),
        FULL_LEASE()
    );
    server.query::<()>(&["SCRIPT", "FLUSH"]);
    assert_eq!(
        client.release("r", claim).await.unwrap(),
        ReleaseReply::Released
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushed_grant_with_token_below_floor_is_not_accepted() {
    let server = RedisServer::start();
    let first = Client::open(&server.url()).await;
    let mut second = Client::open(&server.url()).await;
    let (holder, old_token) = first.hold("r").await;
    let (waiter, req_no) = second.enqueue("r").await;
    server.query::<()>(&["SET", COUNTER_KEY, "5"]);
    first.release("r", holder).await.unwrap();
    let filter = |event| match event {
        Event::AskAgain(claim) => Some(claim),
        Event::Granted(grant) => panic!("{grant:?} must not be accepted"),
        _ => None,
    };
    assert_eq!(second.recv("the hint to retry", filter).await, waiter);
    assert!(token_of(second.claim("r", waiter, req_no.0 + 1, true).await.unwrap()) > old_token);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_granted_while_store_clock_is_behind_tokens() {
    let server = RedisServer::start();
    let time: Vec<u64> = server.query(&["TIME"]);
    let future_counter = (time[0] + 3600) * 1_000_000;
    server.query::<()>(&["SET", COUNTER_KEY, &future_counter.to_string()]);
    let client = Client::open(&server.url()).await;

    let (claim, token) = client.hold("r").await;
    assert!(token.counter() > future_counter);

    client.release("r", claim).await.unwrap();
    server.query::<()>(&["DEL", COUNTER_KEY]);
    let claim = client.new_id();

    for req_no in 1..=2 {
        let error = client.claim("r", claim, req_no, true).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome_unknown()),
            (ErrorKind::Unavailable, false),
            "{error}"
        );
        assert!(
            error
                .to_string()
                .contains("the store's clock went back by 35"),
            "{error}"
        );
        assert!(!has_keys(&server, "r"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_memory_rejects_new_claims_but_serves_existing_ones() {
    let server = RedisServer::start_with(&["--maxmemory-policy", "noeviction"]);
    let first = Client::open(&server.url()).await;
    let mut second = Client::open(&server.url()).await;
    let (holder, old_token) = first.hold("r").await;
    let (waiter, _) = second.enqueue("r").await;
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);

    for req_no in 1..=2 {
        let error = first
            .claim("s", first.new_id(), req_no, true)
            .await
            .unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome_unknown()),
            (ErrorKind::Unavailable, false),
            "{error}"
        );
    }

    assert!(!has_keys(&server, "s"));
    assert_eq!(
        first.renew("r", holder).await.unwrap().bound(),
        FULL_LEASE()
    );
    assert_eq!(
        first.release("r", holder).await.unwrap(),
        ReleaseReply::Released
    );

    let grant = second.recv_grant(waiter).await;
    assert!(grant.token > old_token);
    assert_eq!(
        second.renew("r", waiter).await.unwrap().bound(),
        FULL_LEASE()
    );
    assert_eq!(
        second.release("r", waiter).await.unwrap(),
        ReleaseReply::Released
    );
    assert!(!has_keys(&server, "r"));

    // New clients can still connect.
    Client::open(&server.url()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_is_unavailable_with_reason() {
    let server = RedisServer::start();
    let mut client = Client::open(&server.url()).await;
    let (claim, _) = client.hold("r").await;

    // This primary does not exist, so the server is a read-only replica from now on.
    server.query::<()>(&["REPLICAOF", "127.0.0.1", "1"]);
    // A rejected registry write also closes the connection, possibly during this renewal.
    assert_eq!(
        client.renew("r", claim).await.unwrap_err().kind(),
        ErrorKind::Unavailable
    );

    for error in [
        client.renew("r", claim).await.unwrap_err(),
        client
            .claim("s", client.new_id(), 1, true)
            .await
            .unwrap_err(),
    ] {
        assert_eq!(
            (error.kind(), error.outcome_unknown()),
            (ErrorKind::Unavailable, false),
            "{error}"
        );
        assert!(error.to_string().contains("replica"), "{error}");
    }

    let error = Client::try_open(&server.url()).await.err().unwrap();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");

    server.query::<()>(&["REPLICAOF", "NO", "ONE"]);
    client.recv_reconnect().await;
    assert_eq!(
        client.renew("r", claim).await.unwrap().bound(),
        FULL_LEASE()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connect_to_frozen_server_times_out() {
    let server = RedisServer::start();
    server.freeze();
    let start = std::time::Instant::now();
    let error = Client::try_open(&server.url()).await.err().unwrap();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(start.elapsed() < Duration::from_secs(15));
    server.thaw();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_name_is_resolved_again_after_failover() {
    let old = RedisServer::start();
    let new = RedisServer::start();
    let proxy = Proxy::for_port(old.port());
    let client = leasehold::Client::connect(&proxy.url()).await.unwrap();
    let lock = client.mutex("a").unwrap();
    lock.acquire().await.unwrap().release().await.unwrap();
    proxy.redirect_to(new.port());
    // The old server keeps the client's connections open.
    old.query::<()>(&["REPLICAOF", "127.0.0.1", &new.port().to_string()]);
    let _guard = lock.acquire().await.unwrap();
    assert!(has_keys(&new, "a"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_with_too_few_replicas_is_unavailable() {
    let server = RedisServer::start();
    if server
        .query::<String>(&["INFO", "server"])
        .contains("redis_version:6.0.")
    {
        // `doctor` reports that.
        return skip::server_lacks("min-replicas-to-write in scripts");
    }
    let client = Client::open(&server.url()).await;
    let (claim, _) = client.hold("held").await;
    server.query::<()>(&["CONFIG", "SET", "min-replicas-to-write", "1"]);

    for error in [
        client
            .claim("r", client.new_id(), 1, true)
            .await
            .unwrap_err(),
        client
            .claim("r", client.new_id(), 2, true)
            .await
            .unwrap_err(),
        client.renew("held", claim).await.unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(error.to_string().contains("too few replicas"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proxy_generated_reply_aborts_no_wait_or_hold() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = leasehold::Client::connect(&proxy.url()).await.unwrap();
    let lock = client.mutex("r").unwrap().ttl(Duration::from_secs(6));

    for reply in [
        "-upstream failure",
        "-ERR Connection timed out",
        "-UNBLOCKED force",
        "+hello",
    ] {
        proxy.fake_reply_to(b"$3\r\nSET\r\n", reply);
        let guard = lock.acquire().await.unwrap();
        assert!(proxy.has_faked_reply());

        // The next request that names the claim is a renewal.
        proxy.fake_reply_to(guard.claim().to_string().as_bytes(), reply);
        eventually("it is renewed", || proxy.has_faked_reply()).await;
        // The renewal is retried immediately, and the next one comes two seconds later.
        let is_renewed = || guard.remaining() > Duration::from_millis(4_500);
        eventually("the renewal is retried", is_renewed).await;
        proxy.fake_reply_to(guard.claim().to_string().as_bytes(), reply);
        // The client's registry entry also names the claim, and may get the reply instead.
        let released = guard.release().await.map_err(|error| error.kind());
        assert_matches!(released, Ok(_) | Err(ErrorKind::Unavailable));

        eventually("the release is retried", || !has_keys(&server, "r")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_handshake_reply_aborts_no_wait() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = leasehold::Client::connect(&proxy.url()).await.unwrap();
    let lock = client.mutex("r").unwrap();
    for reply in ["-upstream failure", "HTTP/1.1 503 Service Unavailable"] {
        proxy.fake_reply_to(b"HELLO", reply);
        proxy.reset_connections();
        let waiter = lock.clone();
        let waiting = tokio::spawn(async move { waiter.acquire().await });
        eventually("it connects again", || proxy.has_faked_reply()).await;
        waiting.await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silently_dropped_connections_time_out_only_once() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = leasehold::Client::connect(&proxy.url()).await.unwrap();
    let lock = client.mutex("r").unwrap();
    lock.acquire().await.unwrap().release().await.unwrap();

    proxy.forget_connections();
    assert_eq!(
        lock.try_acquire().await.unwrap_err().kind(),
        ErrorKind::Unavailable
    );

    // Until it has reconnected, the client fails fast. A second timeout would take 2 s.
    let mut attempt_start = Stopwatch::start();

    while let Err(error) = lock.try_acquire().await {
        assert!(
            attempt_start.elapsed() < Duration::from_millis(1_500),
            "{error}"
        );
        attempt_start = Stopwatch::start();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

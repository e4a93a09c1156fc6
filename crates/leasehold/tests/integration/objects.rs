//! Object storage with missing buckets, rejected credentials, throttling and failing servers.
#![cfg(feature = "objects")]

use crate::support::scenarios::{self, TTL, acquire, acquire_short, open_error};
use leasehold::{Client, ErrorKind, GuardState};
use leasehold_testkit::fake_bucket::{BucketState, FakeBucket, status};
use leasehold_testkit::minio::MinioServer;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::web::{WebRequest, WebResponse, serve_fixed_responses};
use std::time::{Duration, Instant};

async fn connect(server: &MinioServer) -> Client {
    Client::connect(&server.url()).await.unwrap()
}

#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn connect_errors_name_the_remedy() {
    let server = MinioServer::start();
    let url = server.url();
    let no_bucket = open_error(&url.replace("//locks", "//nowhere")).await;

    let expected = format!(
        "objects: 127.0.0.1:{} has no bucket of this name",
        server.port()
    );
    assert_eq!(no_bucket, (ErrorKind::Config, expected));

    let no_server = open_error(&server.url_at(1, "")).await;
    let expected = "objects: no connection to 127.0.0.1:1: no server listens there";
    assert_eq!(no_server, (ErrorKind::Unavailable, expected.to_owned()));

    let (kind, message) = open_error(&url.replace("credentials=", "credentials=/nowhere")).await;
    assert!(
        kind == ErrorKind::Permission && message.contains("has no key in /nowhere"),
        "{message}"
    );

    server.write_credentials("wrong");
    let (kind, message) = open_error(&url).await;
    assert!(
        kind == ErrorKind::Permission && message.contains("this key or its secret"),
        "{message}"
    );
}

/// Login tools write the refreshed credentials to the same file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn lock_survives_refresh_of_expired_credentials() {
    let server = MinioServer::start();
    let client = connect(&server).await;
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(TTL * 3 / 2)
        .acquire()
        .await
        .unwrap();

    server.write_credentials("wrong");
    scenarios::until("no renewal failed", async || {
        guard.state() == GuardState::InDoubt
    })
    .await;
    server.write_credentials("right");
    scenarios::until("no renewal succeeds", async || {
        guard.state() == GuardState::Held
    })
    .await;

    tokio::time::sleep(TTL * 3 / 2).await;
    assert_eq!(guard.state(), GuardState::Held);
    server.write_credentials("wrong");
    scenarios::until("no loss is reported", async || {
        guard.state() == GuardState::Lost
    })
    .await;
}

/// Such a store would allow two holders.
#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn store_without_conditional_writes_is_rejected() {
    let server = MinioServer::start();
    let unsafe_port = serve_fixed_responses("404 Not Found", "200 OK\r\nETag: \"1\"");
    let (kind, message) = open_error(&server.url_at(unsafe_port, "")).await;
    assert!(
        kind == ErrorKind::Unsupported && message.contains("two processes could hold one lock"),
        "{message}"
    );
    let outdated_port = serve_fixed_responses("404 Not Found", "501 Not Implemented");
    assert_eq!(
        open_error(&server.url_at(outdated_port, "")).await.0,
        ErrorKind::Unsupported
    );
}

/// Connects, then acquires, renews and releases a lock, and checks that it is free.
async fn run_lock_cycle(url: &str, name: &str) {
    let client = Client::connect(url).await.unwrap();
    let guard = client.mutex(name).unwrap().acquire().await.unwrap();
    let claim = guard.detach().await.unwrap().claim;
    client
        .detached_hold(name, claim)
        .unwrap()
        .release()
        .await
        .unwrap();
    assert!(client.inspect(name).await.unwrap().holders.is_empty());
}

/// Google Cloud Storage and Cloudflare R2 have this limit.
fn allow_one_write_per_second(contents: &mut BucketState, request: &WebRequest) -> WebResponse {
    match contents.objects.get(&request.path) {
        Some(old) if request.method == "PUT" && old.written.elapsed().as_secs() < 1 => status(429),
        _ => contents.execute(request),
    }
}

#[tokio::test]
async fn throttled_waiters_stay_out_of_queue() {
    let bucket = FakeBucket::start();
    let holder = Client::connect(&bucket.url()).await.unwrap();
    let _guard = holder
        .mutex("a")
        .unwrap()
        .ttl(Duration::from_hours(1))
        .acquire()
        .await
        .unwrap();
    let mut tasks = Vec::new();
    for name in ["b", "c", "d"] {
        let client = Client::connect(&bucket.url()).await.unwrap();
        let mut rejection = Some(status(429));
        bucket.set_quirk(move |contents, request| {
            rejection
                .take_if(|_| request.method == "PUT")
                .unwrap_or_else(|| contents.execute(request))
        });
        client
            .mutex(name)
            .unwrap()
            .acquire()
            .await
            .unwrap()
            .release()
            .await
            .unwrap();

        tasks.push(tokio::spawn(async move {
            client.mutex("a").unwrap().acquire().await
        }));
    }

    let waiters = async || holder.inspect("a").await.unwrap().waiters.len();
    scenarios::until("no waiter is queued", async || waiters().await > 0).await;
    assert_eq!(waiters().await, 1);
}

#[tokio::test]
async fn concurrent_first_connects_survive_write_rate_limit() {
    let bucket = FakeBucket::start();
    bucket.set_quirk(allow_one_write_per_second);
    let url = bucket.url();

    let clients = ["a", "b", "c", "d", "e", "f"].map(|name| run_lock_cycle(&url, name));

    futures_util::future::join_all(clients).await;
}

fn reject_quoted_etags(contents: &mut BucketState, request: &WebRequest) -> WebResponse {
    let is_quoted = request
        .headers
        .get("if-match")
        .is_some_and(|tag| tag.starts_with('"'));
    if is_quoted {
        status(412)
    } else {
        contents.execute(request)
    }
}

/// Some versions of Ceph reject them. An older Leasehold has already probed this bucket.
#[tokio::test]
async fn locks_work_on_store_that_rejects_quoted_etags() {
    let bucket = FakeBucket::start();
    bucket.set_quirk(reject_quoted_etags);
    bucket.put_marker_without_form();

    run_lock_cycle(&bucket.url(), "a").await;

    bucket.set_quirk(|contents, request| {
        if request.path.ends_with(".trial") {
            status(400)
        } else {
            reject_quoted_etags(contents, request)
        }
    });
    run_lock_cycle(&bucket.url(), "a").await;
}

#[tokio::test]
async fn unquoted_etags_are_not_used_if_store_ignores_them() {
    let bucket = FakeBucket::start();
    bucket.set_quirk(|contents, request| match request.headers.get("if-match") {
        Some(tag) if !tag.starts_with('"') => ("200 OK\r\nETag: \"1\"".into(), String::new()),
        _ => reject_quoted_etags(contents, request),
    });

    let (kind, message) = open_error(&bucket.url()).await;

    assert!(
        kind == ErrorKind::Unsupported && message.contains("two processes"),
        "{message}"
    );
}

#[tokio::test]
async fn store_that_never_overwrites_is_rejected() {
    let bucket = FakeBucket::start();
    bucket.set_quirk(
        |contents, request| match contents.objects.get(&request.path) {
            Some(_) if request.method == "PUT" => status(409),
            _ => contents.execute(request),
        },
    );

    let (kind, message) = open_error(&bucket.url()).await;

    assert!(
        kind == ErrorKind::Unsupported && message.contains("never be renewed"),
        "{message}"
    );
}

#[tokio::test]
async fn locks_work_if_policy_allows_only_conditional_writes() {
    let bucket = FakeBucket::start();
    bucket.set_quirk(|contents, request| {
        let has_condition = request.headers.keys().any(|name| name.starts_with("if-"));
        if request.method == "GET" || has_condition {
            contents.execute(request)
        } else {
            status(403)
        }
    });

    run_lock_cycle(&bucket.url(), "a").await;
}

#[tokio::test]
async fn read_only_user_lists_prefix_whose_marker_has_no_form() {
    let bucket = FakeBucket::start();
    bucket.put_marker_without_form();
    bucket.set_quirk(|contents, request| match &*request.method {
        "GET" => contents.execute(request),
        _ => status(403),
    });

    let client = Client::connect(&bucket.url()).await.unwrap();

    assert!(client.list().await.unwrap().is_empty());
}

#[tokio::test]
async fn error_after_completed_write_leaks_no_lock() {
    for code in [500, 502, 503, 504] {
        let bucket = FakeBucket::start();
        let client = Client::connect(&bucket.url()).await.unwrap();
        let mut error = Some(status(code));
        bucket.set_quirk(move |contents, request| {
            let response = contents.execute(request);
            error
                .take_if(|_| request.method == "PUT")
                .unwrap_or(response)
        });

        let lock = client.mutex("a").unwrap().ttl(Duration::from_hours(1));
        assert!(
            lock.try_acquire().await.unwrap_err().outcome_unknown(),
            "{code}"
        );

        scenarios::until("the lock stays held", async || {
            client.list().await.unwrap().is_empty()
        })
        .await;
    }
}

#[tokio::test]
async fn list_fails_if_lock_is_unreadable() {
    let bucket = FakeBucket::start();
    let client = Client::connect(&bucket.url()).await.unwrap();
    let _guard = client.mutex("a").unwrap().acquire().await.unwrap();
    assert_eq!(client.list().await.unwrap().len(), 1);

    for code in [400, 403, 409, 429, 500, 503] {
        bucket.set_quirk(move |contents, request| {
            if request.path.ends_with("/a") {
                status(code)
            } else {
                contents.execute(request)
            }
        });

        assert!(client.list().await.is_err(), "{code}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn lock_survives_throttling() {
    let server = MinioServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = Client::connect(&server.url_at(proxy.port(), ""))
        .await
        .unwrap();
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(TTL * 3 / 2)
        .acquire()
        .await
        .unwrap();

    for rejection in ["503 Slow Down", "429 Too Many Requests\r\nRetry-After: 1"] {
        proxy.redirect_to(serve_fixed_responses(rejection, rejection));
        proxy.reset_connections();
        scenarios::until("the throttling is not reported", async || {
            let error = client.mutex("b").unwrap().try_acquire().await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
            error.to_string().contains("too many requests")
        })
        .await;
        proxy.redirect_to(server.port());
        proxy.reset_connections();
        tokio::time::sleep(TTL * 3 / 2).await;
        assert_eq!(guard.state(), GuardState::Held);
    }
    client
        .mutex("b")
        .unwrap()
        .acquire()
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
}

/// A non-blocking acquire can take over, since leases expire by the store's clock.
#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn dead_holder_expires_for_non_blocking_acquire() {
    let server = MinioServer::start();
    let dead = acquire_short(&connect(&server).await, "a")
        .await
        .detach()
        .await
        .unwrap();
    let start = Instant::now();

    let next = loop {
        let lock = connect(&server).await.mutex("a").unwrap();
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
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn dead_reader_expires_while_short_lived_clients_write() {
    let server = MinioServer::start();
    scenarios::expire_dead_reader(&server.url()).await;
}

#[tokio::test]
async fn proxy_altering_timestamps_is_safe_and_diagnosed() {
    for (from, to) in [
        ("Date: Thu, 01", "Date: Fri, 02"),
        ("Last-Modified", "Removed"),
    ] {
        let bucket = FakeBucket::start();
        bucket.set_quirk(move |contents, request| {
            let (head, body) = contents.execute(request);
            (head.replace(from, to), body)
        });
        let lock = async || {
            Client::connect(&bucket.url())
                .await
                .unwrap()
                .mutex("a")
                .unwrap()
        };
        let _holder = lock()
            .await
            .ttl(Duration::from_mins(10))
            .acquire()
            .await
            .unwrap();

        assert!(lock().await.try_acquire().await.unwrap().is_none(), "{to}");

        let observer = Client::connect(&bucket.url()).await.unwrap();
        assert_eq!(observer.list().await.unwrap().len(), 1, "{to}");
        #[cfg(feature = "diagnose")]
        {
            let findings = leasehold::diagnose::diagnose(&bucket.url(), None)
                .await
                .unwrap();
            let clock = findings
                .iter()
                .find(|finding| finding.id == "objects.proxy_clock")
                .unwrap();
            assert_eq!(
                clock.severity,
                leasehold::diagnose::Severity::Warning,
                "{clock:?}"
            );
        }
    }
}

/// An operator or a lifecycle rule may delete it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn deleted_object_is_reported_as_loss_and_tokens_rise() {
    let server = MinioServer::start();
    let first = connect(&server).await;
    let second = connect(&server).await;
    let guard = acquire_short(&first, "a").await;
    server.delete("leasehold/a");
    let next = acquire(&second, "a").await;
    assert!(next.token() > guard.token());
    scenarios::until("no loss is reported", async || {
        guard.state() == GuardState::Lost
    })
    .await;
    assert_eq!(next.state(), GuardState::Held);
}

#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn foreign_object_is_not_modified() {
    let server = MinioServer::start();
    let client = connect(&server).await;
    client
        .mutex("a")
        .unwrap()
        .acquire()
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    server.put("leasehold/b", "{\"version\": 4}");

    let error = client.mutex("b").unwrap().try_acquire().await.unwrap_err();

    assert!(
        error.to_string().contains("leasehold/b is not a lock"),
        "{error}"
    );
    assert_eq!(server.get("leasehold/b"), "{\"version\": 4}");
    assert!(client.list().await.unwrap().is_empty());
}

/// They repeat a lock's name, so a listing that resumes after the last name would loop forever.
#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn list_skips_nested_prefixes_and_copied_objects() {
    let server = MinioServer::start();
    let client = connect(&server).await;
    let nested = Client::connect(&server.url_at(server.port(), "/leasehold"))
        .await
        .unwrap();
    let _guards = (acquire(&client, "a").await, acquire(&nested, "a").await);
    server.put("leasehold/a.copy", &server.get("leasehold/a"));

    let listed = client.list().await.unwrap();

    assert_eq!(listed.len(), 1, "{listed:?}");
    assert_eq!(nested.list().await.unwrap().len(), 1);
}

#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn acquire_and_release_take_two_requests() {
    let server = MinioServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = Client::connect(&server.url_at(proxy.port(), ""))
        .await
        .unwrap();
    let lock = client.mutex("a").unwrap();
    let before = proxy.round_trips();

    lock.acquire().await.unwrap().release().await.unwrap();
    assert_eq!(
        proxy.round_trips() - before,
        3,
        "the first acquire also reads the lock"
    );

    for _ in 0..10 {
        lock.acquire().await.unwrap().release().await.unwrap();
    }
    assert_eq!(proxy.round_trips() - before, 23);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn cut_connections_keep_exclusion_and_leak_no_lock() {
    let server = MinioServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::take_turns(&server.url_at(proxy.port(), ""), || {
        proxy.reset_connections()
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn partitioned_holder_detects_loss_before_next_grant() {
    let server = MinioServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::isolate_holder(&server.url(), &server.url_at(proxy.port(), ""), &proxy);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn lock_survives_lost_renewal_reply() {
    let server = MinioServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::lose_reply(&server.url(), &server.url_at(proxy.port(), ""), &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn holder_and_waiter_survive_server_restart() {
    let mut server = MinioServer::start();
    scenarios::survive_restart(&server.url(), async || server.restart()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn frozen_server_loses_hold_in_time_and_recovers() {
    let server = MinioServer::start();
    scenarios::freeze(&server.url(), |signal| server.signal(signal)).await;
}

/// Makes the object with this name unreadable, as a lifecycle rule does.
fn archive(bucket: &FakeBucket, name: &'static str, status: &'static str, code: &'static str) {
    bucket.set_quirk(move |contents, request| {
        if request.method == "GET" && request.path.ends_with(name) {
            return (status.into(), format!("<Error><Code>{code}</Code></Error>"));
        }
        contents.execute(request)
    });
}

#[tokio::test]
async fn archived_object_is_a_config_error_for_its_lock_alone() {
    for (status, code) in [("409 -", "BlobArchived"), ("403 -", "InvalidObjectState")] {
        let bucket = FakeBucket::start();
        let old = Client::connect(&bucket.url()).await.unwrap();
        acquire(&old, "old").await.detach().await.unwrap();
        archive(&bucket, "/old", status, code);
        let client = Client::connect(&bucket.url()).await.unwrap();

        let error = client.mutex("old").unwrap().acquire().await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains("lifecycle rules"), "{error}");
        let _guard = acquire(&client, "new").await;
        assert_eq!(client.list().await.unwrap().len(), 1);

        archive(&bucket, "/.checked", status, code);
        let (kind, message) = open_error(&bucket.url()).await;
        assert_eq!(kind, ErrorKind::Config);
        assert!(message.contains(".checked"), "{message}");
    }
}

#[tokio::test]
async fn renewal_and_release_by_claim_outlast_write_rate_limit() {
    let bucket = FakeBucket::start();
    let client = Client::connect(&bucket.url()).await.unwrap();
    let claim = acquire(&client, "a").await.detach().await.unwrap().claim;
    let hold = client.detached_hold("a", claim).unwrap();

    // Each write waits after a 429, then meets a conflict, and waits after another 429.
    let mut responses = [Some(429), Some(412), Some(429), None].into_iter().cycle();
    bucket.set_quirk(move |contents, request| {
        let is_write = request.method == "PUT" && request.path.ends_with("/a");
        if is_write && let Some(code) = responses.next().flatten() {
            return status(code);
        }
        contents.execute(request)
    });

    assert!(hold.renew(Duration::from_mins(1)).await.unwrap().is_some());
    hold.release().await.unwrap();
    assert!(client.inspect("a").await.unwrap().holders.is_empty());
}

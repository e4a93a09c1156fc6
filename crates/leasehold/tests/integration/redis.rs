//! The Redis engine on a real server: its requests, the keys that it leaves, and its errors.
#![cfg(feature = "redis")]

use crate::support::redis::{RedisServer, call_counts, count, residue};
use crate::support::redis_client::{Client, NO_COOLDOWN, eventually, long_terms, name};
use crate::support::stopwatch::Stopwatch;
use futures_util::FutureExt;
use leasehold::engine::{ClaimState, Operation, Request};
use leasehold::engines::redis::RedisOptions;
use leasehold::{ErrorKind, ResourceName};
use leasehold_core::{ClaimReply, LeaseSpan, ReleaseMode, ReleaseReply, RenewReply};
use leasehold_testkit::process::free_port;
use std::collections::HashSet;
use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::{Id, try_id};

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

    // Valkey 9 deletes the lock without a script.
    let deletes = count(&requests, "delifeq");
    // The release script calls `GET`. One more may come before the other connection subscribes.
    let reads = count(&requests, "get") - raises + deletes;
    assert!((100..=101).contains(&reads), "{requests:?}");

    // The registry is also written once per second.
    let scripts = count(&requests, "evalsha");
    assert!((100..=130).contains(&(scripts + deletes)), "{requests:?}");

    let is_valkey_9 = server
        .query::<String>(&["INFO", "server"])
        .contains("valkey_version:9");
    assert_eq!(deletes == 100, is_valkey_9);
    assert!(residue(&server).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hand_off_works_with_any_name_and_prefix() {
    let server = RedisServer::start();

    for prefix in ["leasehold:", "", "app:", "{app}:"] {
        let url = format!(
            "{}?prefix={}",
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
        assert!(matches!(
            one.claim("r", waiter, 1, true).await.unwrap(),
            ClaimReply::Queued(_)
        ));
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
    assert!(matches!(
        second.claim("r", waiter, req_no.0 + 5, true).await.unwrap(),
        ClaimReply::Queued(_)
    ));
    // A late request changes nothing.
    assert!(matches!(
        second.claim("r", waiter, req_no.0 + 2, true).await.unwrap(),
        ClaimReply::Queued(_)
    ));

    first.release("r", holder).await.unwrap();
    let grant = second.recv_grant(waiter).await;
    assert_eq!(
        grant.bound,
        LeaseSpan::FromClaim(leasehold_core::ReqNo(req_no.0 + 5))
    );
    assert!(grant.token > token);
}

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
    assert!(matches!(
        client.claim("r", claim, 2, true).await.unwrap(),
        ClaimReply::Queued(_)
    ));

    server.query::<()>(&["DEL", "leasehold:r"]);
    assert!(matches!(
        client.claim("r", claim, 3, true).await.unwrap(),
        ClaimReply::Granted(_)
    ));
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
    assert!(matches!(
        client.claim("r", waiter, 3, true).await.unwrap(),
        ClaimReply::Granted(_)
    ));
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
    assert!(matches!(
        client.claim("ours", waiter, 1, true).await.unwrap(),
        ClaimReply::Queued(_)
    ));
    assert_eq!(
        other.release("ours", holder).await.unwrap(),
        ReleaseReply::Released
    );
    let renewal = client.renew("ours", waiter).await.unwrap();
    assert!(
        matches!(renewal, RenewReply::Renewed(_)),
        "the lock was handed off"
    );
    client.release("ours", waiter).await.unwrap();

    other.hold("theirs").await;
    let waiter = contended_claim("theirs").await;
    for foreign in ["0a1b2c3d4e5f60718293a4b5c6d7e8f9", "anything"] {
        server.query::<()>(&["SET", "leasehold:theirs", foreign]);
        let reply = client.claim("theirs", waiter, 1, true).await.unwrap();
        assert!(matches!(reply, ClaimReply::Queued(_)), "{reply:?}");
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
    assert!(matches!(
        client.renew("r", holder).await.unwrap(),
        RenewReply::Renewed(_)
    ));
    assert_eq!(
        client.release("r", holder).await.unwrap(),
        ReleaseReply::Released
    );

    let renewal = client.renew("r", waiter).await.unwrap();
    assert!(
        matches!(renewal, RenewReply::Renewed(_)),
        "the lock was handed off"
    );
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acl_error_names_missing_permission() {
    let server = RedisServer::start();
    let cases = [
        ("~other:* &* +@all", 1, &["the keys ~leasehold:*"][..]),
        ("~* &* +@all -evalsha -eval", 1, &["the command EVALSHA"]),
        ("~* &* +@all -incr", 1, &["the command INCR"]),
        // The second request uses a script. Only newer servers name the denied command.
        (
            "~* &* +@all -incrby",
            2,
            &["The user executing the script", "the command INCRBY"],
        ),
        (
            "~* &* +@all -set",
            1,
            &["The user executing the script", "the command SET"],
        ),
    ];

    for (index, (rules, req_no, missing)) in cases.into_iter().enumerate() {
        let user = format!("u{index}");
        add_user(&server, &user, rules);
        let url = format!("redis://{user}:secret@127.0.0.1:{}", server.port());

        let error = match Client::try_open(&url).await {
            Err(error) => error,
            Ok(client) => client
                .claim("r", client.new_id(), req_no, false)
                .await
                .unwrap_err(),
        };
        assert_eq!(error.kind(), ErrorKind::Permission, "{error}");

        let is_named = missing
            .iter()
            .any(|missing| error.to_string().contains(missing));
        assert!(is_named, "{error} must name one of {missing:?}");
        assert_eq!(
            server.query::<u32>(&["EXISTS", "leasehold:r"]),
            0,
            "{missing:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acl_without_publish_prevents_immediate_revocation() {
    let server = RedisServer::start();
    add_user(&server, "app", "~* &* +@all -publish");
    let holder = Client::open(&server.url()).await;
    let revoker = Client::open(&format!("redis://app:secret@127.0.0.1:{}", server.port())).await;
    let (claim, _) = holder.hold("r").await;

    let error = revoker
        .engine
        .release(revoker.request("r", claim, Operation::Release(ReleaseMode::RevokeNow)))
        .await
        .unwrap_err();

    assert_eq!(
        (error.kind(), error.outcome_unknown()),
        (ErrorKind::Permission, false),
        "{error}"
    );
    assert_eq!(
        holder.renew("r", claim).await.unwrap().bound(),
        Some(LeaseSpan::FromSend(long_terms().ttl))
    );
    assert_eq!(
        holder.release("r", claim).await.unwrap(),
        ReleaseReply::Released
    );
}

/// False on Redis 6.0, where every user has all channels.
fn has_channel_permissions(server: &RedisServer) -> bool {
    !server
        .query::<String>(&["INFO", "server"])
        .contains("redis_version:6.0.")
}

/// Adds a user with the password `secret`.
fn add_user(server: &RedisServer, name: &str, rules: &str) {
    let has_channels = has_channel_permissions(server);
    let is_known = |rule: &&str| has_channels || !rule.starts_with('&') && *rule != "resetchannels";
    let command = ["ACL", "SETUSER", name, "on", ">secret"].into_iter();
    server.query::<()>(
        &command
            .chain(rules.split(' ').filter(is_known))
            .collect::<Vec<_>>(),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documented_acl_is_sufficient() {
    let server = RedisServer::start();
    let rules = "~leasehold:* &leasehold:* -@all +@read +@write +@scripting +@connection +@pubsub +time +info";
    // In Redis 6.2, a new user has all channels.
    add_user(&server, "app", &format!("resetchannels {rules}"));
    let url = format!("redis://app:secret@127.0.0.1:{}", server.port());
    let first = Client::open(&url).await;

    let mut second = Client::open(&url).await;
    assert!(second.engine.capabilities().push);

    let (holder, _) = first.hold("r").await;
    let (waiter, _) = second.enqueue("r").await;
    first.release("r", holder).await.unwrap();
    second.recv_grant(waiter).await;
    assert_eq!(
        first
            .engine
            .list(first.deadline(Duration::from_secs(10)))
            .await
            .unwrap()
            .len(),
        1
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acl_without_pubsub_falls_back_to_polling() {
    let server = RedisServer::start();
    let users = [
        ("nosub", "-subscribe"),
        ("nochan", "resetchannels"),
        ("nopub", "-publish"),
    ];

    for (user, rules) in users {
        if rules == "resetchannels" && !has_channel_permissions(&server) {
            continue;
        }
        add_user(&server, user, &format!("~* &* +@all {rules}"));
        let url = format!("redis://{user}:secret@127.0.0.1:{}", server.port());
        let first = Client::open(&url).await;

        let second = Client::open(&url).await;
        assert_eq!(second.engine.capabilities().push, user == "nopub");

        let (holder, _) = first.hold("r").await;
        let (waiter, req_no) = second.enqueue("r").await;
        assert_eq!(
            first.release("r", holder).await.unwrap(),
            ReleaseReply::Released
        );

        let reply = second.claim("r", waiter, req_no.0 + 1, true).await.unwrap();
        assert!(matches!(reply, ClaimReply::Granted(_)), "{user}: {reply:?}");

        second.release("r", waiter).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_are_required_but_resp3_and_subscribe_are_not() {
    let server = RedisServer::start_with(&["--rename-command", "EVALSHA", ""]);
    let error = Client::try_open(&server.url()).await.err().unwrap();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(
        error
            .to_string()
            .ends_with(", or a proxy before it, does not know EVALSHA"),
        "{error}"
    );

    for command in ["HELLO", "SUBSCRIBE"] {
        let server = RedisServer::start_with(&["--rename-command", command, ""]);
        let client = Client::open(&server.url()).await;
        assert!(!client.engine.capabilities().push, "{command}");
        let (claim, _) = client.hold("r").await;
        assert_eq!(
            client.release("r", claim).await.unwrap(),
            ReleaseReply::Released
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caller_can_supply_connections() {
    let server = RedisServer::start();
    let port = server.port();
    let options = RedisOptions::new()
        .prefix("app:")
        .existing_connections(move || tokio::net::TcpStream::connect(("127.0.0.1", port)));
    let client = Client::open_with("redis://ignored", options).await.unwrap();
    client.hold("r").await;
    assert_eq!(server.query::<u32>(&["EXISTS", "app:r"]), 1);
}

/// A stream that records which tasks write to it.
struct WriteSpy(tokio::net::TcpStream, Arc<Mutex<HashSet<Option<Id>>>>);

impl AsyncRead for WriteSpy {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for WriteSpy {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.1.lock().unwrap().insert(try_id());
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn supplied_connection_is_not_written_by_caller_tasks() {
    let server = RedisServer::start();
    let port = server.port();
    let [tasks, writers]: [Arc<Mutex<HashSet<Option<Id>>>>; 2] = Default::default();
    let ids = Arc::clone(&writers);
    let connect = move || {
        let ids = Arc::clone(&ids);
        async move {
            Ok(WriteSpy(
                tokio::net::TcpStream::connect(("127.0.0.1", port)).await?,
                ids,
            ))
        }
    };
    let options = RedisOptions::new().existing_connections(connect);
    let client = Arc::new(Client::open_with("redis://ignored", options).await.unwrap());
    let callers = (1..=20).map(|serial| {
        let client = Arc::clone(&client);
        let tasks = Arc::clone(&tasks);
        tokio::spawn(async move {
            client.hold(&format!("r{serial}")).await;
            tasks.lock().unwrap().insert(try_id());
        })
    });
    for caller in callers {
        caller.await.unwrap();
    }
    let tasks = tasks.lock().unwrap();

    let writers = writers.lock().unwrap();

    assert!(
        !writers.is_empty() && tasks.is_disjoint(&writers),
        "{tasks:?} {writers:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_password_is_permission_error_and_is_redacted() {
    let server = RedisServer::start_with(&["--requirepass", "right"]);
    let port = server.port();

    for url in [
        format!("redis://127.0.0.1:{port}"),
        format!("redis://:wr0ng@127.0.0.1:{port}"),
        format!("redis://u:wr0ng@127.0.0.1:{port}"),
    ] {
        let error = Client::try_open(&url)
            .await
            .err()
            .expect("the server rejects it");
        assert_eq!(error.kind(), ErrorKind::Permission, "{error}");
        assert!(!format!("{error} {error:?}").contains("wr0ng"));
    }

    let client = Client::open(&format!("redis://:right@127.0.0.1:{port}")).await;
    client.hold("r").await;
    assert!(!format!("{:?}", client.engine).contains("right"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_server_is_rejected_with_its_version() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        let mut buffer = [0; 65536];
        let hello = "%2\r\n$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n$5\r\n5.0.9\r\n";
        // Send this reply to every request.
        while let Ok(len @ 1..) = socket.read(&mut buffer) {
            let requests = buffer[..len]
                .windows(2)
                .filter(|pair| pair == b"\n*")
                .count()
                + 1;
            socket.write_all(hello.repeat(requests).as_bytes()).unwrap();
        }
    });

    let error = Client::try_open(&url).await.err().expect("it is too old");

    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert_eq!(
        error.to_string(),
        "redis: redis 6.0 or newer is needed, this server is 5.0.9"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_node_is_rejected_at_connect() {
    let server = RedisServer::start_with(&["--cluster-enabled", "yes"]);
    let error = Client::try_open(&server.url())
        .await
        .err()
        .expect("its scripts would fail");
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    let expected = "is a node of a cluster: write redis+cluster://";
    assert_eq!(
        error.to_string(),
        format!("redis: 127.0.0.1:{} {expected}", server.port())
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_port_and_wrong_database_fail_at_connect() {
    let port = free_port();
    let error = Client::try_open(&format!("redis://127.0.0.1:{port}"))
        .await
        .err()
        .unwrap();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert_eq!(
        error.to_string(),
        format!("redis: no connection to 127.0.0.1:{port}: no server listens there")
    );

    let server = RedisServer::start();
    let error = Client::try_open(&format!("{}/99", server.url()))
        .await
        .err()
        .unwrap();
    assert_eq!(
        (error.kind(), error.to_string()),
        (
            ErrorKind::Config,
            format!("redis: 127.0.0.1:{} has no database 99", server.port())
        )
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsafe_eviction_policy_causes_warning() {
    let server =
        RedisServer::start_with(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let client = Client::open(&server.url()).await;
    assert!(client.redis.warnings()[0].contains("allkeys-lru"));
    let server = RedisServer::start();
    assert!(
        Client::open(&server.url())
            .await
            .redis
            .warnings()
            .is_empty()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_over_unix_socket() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("redis.sock").to_str().unwrap().to_owned();
    let _server = RedisServer::start_with(&["--unixsocket", &path]);
    let client = Client::open(&format!("redis+unix://{path}?db=3&prefix=app:")).await;
    let (claim, _) = client.hold("r").await;
    assert_eq!(
        client.renew("r", claim).await.unwrap().bound(),
        Some(LeaseSpan::FromSend(long_terms().ttl))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_detached_holds_stay_listed_after_close() {
    let server = RedisServer::start();
    let first = Client::open(&server.url()).await;
    let second = Client::open(&server.url()).await;
    let names = async || {
        let locks = second
            .engine
            .list(second.deadline(Duration::from_secs(10)))
            .await
            .unwrap();
        locks
            .into_iter()
            .map(|lock| (lock.resource, lock.holders[0].state, lock.waiters.len()))
            .collect::<Vec<_>>()
    };
    let (detached, _) = first.hold("kept").await;
    first.hold("left").await;

    first.renew_with("kept", detached, true).await.unwrap();
    assert_eq!(
        names().await[0],
        (name("kept"), ClaimState::Detached, 0),
        "listed before the reply"
    );

    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);

    while names().await.len() < 2 {
        assert!(tokio::time::Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    first.engine.close().await.unwrap();
    let resources: Vec<ResourceName> = names()
        .await
        .into_iter()
        .map(|(resource, ..)| resource)
        .collect();
    assert_eq!(resources, [name("kept")]);
    assert_eq!(
        first
            .engine
            .claim(first.claim_req("x", first.new_id(), 1, true))
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Unavailable
    );
    assert_eq!(
        second.release("kept", detached).await.unwrap(),
        ReleaseReply::Released
    );
    assert!(names().await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn min_hold_cooldown_stays_listed_after_shutdown() {
    let server = RedisServer::start();
    let connect = async || leasehold::Client::connect(&server.url()).await.unwrap();
    let first = connect().await;
    let second = connect().await;
    let guard = first
        .mutex("nightly")
        .unwrap()
        .min_hold(Duration::from_secs(300))
        .acquire()
        .await
        .unwrap();

    guard.release().await.unwrap();
    first.shutdown().await;

    let listed = second.list().await.unwrap();
    assert_eq!(listed.len(), 1, "{listed:?}");
    assert_eq!(
        (&listed[0].resource, listed[0].holders[0].state),
        (&name("nightly"), ClaimState::Cooldown)
    );
    assert!(
        listed[0].holders[0].lease_left.unwrap() > Duration::from_secs(200),
        "{listed:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_claims_leave_no_keys_after_release() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let (holder, _) = client.hold("held").await;
    for index in 0..200u64 {
        for resource in ["held", "free"] {
            let claim = client.new_id();
            let req_no = 1 + u32::try_from(index % 2).unwrap();
            let reply = client.claim(resource, claim, req_no, true);
            // Dropped before its first poll, after it, or while in flight.
            let _ = tokio::time::timeout(Duration::from_micros(index * 3), reply).await;
            client
                .release_with(resource, claim, req_no == 1)
                .await
                .unwrap();
        }
    }

    client.release("held", holder).await.unwrap();

    assert_eq!(residue(&server), Vec::<String>::new());
}

#[tokio::test]
async fn shutdown_does_not_wait_for_dropped_claims() {
    let server = RedisServer::start();
    let holder = leasehold::Client::connect(&server.url()).await.unwrap();
    let guard = holder.mutex("held").unwrap().acquire().await.unwrap();

    // Dropped after the first poll, with the request in flight, or a mix of both.
    for delays in [[0, 0], [100, 300], [0, 200]] {
        for resource in ["free", "held"] {
            let client = leasehold::Client::connect(&server.url()).await.unwrap();
            drop_acquires(&client, resource, delays).await;
            let start = Stopwatch::start();
            client.shutdown().await;
            let elapsed = start.elapsed();
            assert!(
                elapsed < Duration::from_millis(1_500),
                "{resource} {delays:?}: {elapsed:?}"
            );
        }
    }

    guard.release().await.unwrap();
    assert_eq!(residue(&server), Vec::<String>::new());
}

/// Drops twenty acquires. The `delays` after the first poll alternate, and are in microseconds.
async fn drop_acquires(client: &leasehold::Client, resource: &str, delays: [u64; 2]) {
    for index in 0..20 {
        let lock = client.mutex(resource).unwrap();
        let mut acquire = Box::pin(lock.acquire());
        assert!((&mut acquire).now_or_never().is_none());
        let delay = Duration::from_micros(delays[index % 2]);
        if !delay.is_zero() {
            let _ = tokio::time::timeout(delay, acquire).await;
        }
    }
}

#[test]
fn request_can_be_polled_without_runtime() {
    let server = RedisServer::start();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let client = runtime.block_on(Client::open(&server.url()));
    // The runtime that connected is not running, so the engine must not use its connection.
    let claim = client.new_id();

    let reply = block_on(client.engine.claim(client.claim_req("r", claim, 1, true))).unwrap();
    assert!(matches!(reply, ClaimReply::Granted(_)));

    let release = Request {
        awaited: true,
        ..client.request("r", claim, Operation::Release(NO_COOLDOWN))
    };
    assert_eq!(
        block_on(client.engine.release(release)).unwrap(),
        ReleaseReply::Released
    );

    drop(runtime);
    let reply = block_on(
        client
            .engine
            .claim(client.claim_req("r", client.new_id(), 1, true)),
    )
    .unwrap();
    assert!(matches!(reply, ClaimReply::Granted(_)));

    let connections = || {
        server
            .query::<String>(&["CLIENT", "LIST"])
            .lines()
            .filter(|line| line.contains("name=leasehold"))
            .count()
    };
    // The server takes a moment to notice a closed socket.
    leasehold_testkit::process::wait_until("a dead runtime keeps no connection open", || {
        connections() == 1
    });
}

/// Runs a future on this thread, without a runtime.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(std::thread::Thread);
    impl std::task::Wake for Unpark {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = std::sync::Arc::new(Unpark(std::thread::current())).into();
    let mut context = std::task::Context::from_waker(&waker);
    let mut future = std::pin::pin!(future);
    loop {
        if let std::task::Poll::Ready(value) = future.as_mut().poll(&mut context) {
            return value;
        }
        std::thread::park();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_uses_at_most_two_connections() {
    let server = RedisServer::start();
    let mut client = Client::open(&server.url()).await;
    client.hold("r").await;

    let connections = || server.query::<String>(&["CLIENT", "LIST"]).lines().count() - 1;
    assert_eq!(connections(), 2);

    for index in 0..20 {
        server.query::<u32>(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
        server.query::<u32>(&["CLIENT", "KILL", "TYPE", "pubsub", "SKIPME", "yes"]);
        client.recv_reconnect().await;
        assert!(connections() <= 2);
        let (claim, _) = client.hold(&format!("r{index}")).await;
        client.release(&format!("r{index}"), claim).await.unwrap();
        client.engine.forget(claim);
    }

    let is_bounded = || {
        server
            .query::<String>(&["CLIENT", "LIST"])
            .lines()
            .filter(|line| line.contains("name=leasehold"))
            .count()
            <= 2
    };
    eventually("no connection is leaked", is_bounded).await;
    drop(client);
    eventually("the last client closes its connections", || {
        connections() == 0
    })
    .await;
}

#[test]
fn blocking_api_works_inside_current_thread_runtime() {
    let server = RedisServer::start();
    let url = server.url();
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let client = leasehold::blocking::Client::connect(&url).unwrap();
            let guard = client.mutex("r").unwrap().acquire().unwrap();
            let released = guard.release().unwrap();
            client.shutdown();
            sender.send(released).unwrap();
        });
    });

    let released = receiver
        .recv_timeout(Duration::from_secs(20))
        .expect("it must not wait for the thread that it blocks");

    assert_eq!(released, leasehold::Released::Released);
}

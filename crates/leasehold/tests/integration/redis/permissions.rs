//! Users, passwords and ACLs.

use crate::support::redis::RedisServer;
use crate::support::redis_client::{Client, long_terms};
use leasehold::ErrorKind;
use leasehold::engine::Operation;
use leasehold_core::{ClaimReply, LeaseSpan, ReleaseMode, ReleaseReply};
use std::assert_matches;
use std::time::Duration;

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
        assert_matches!(reply, ClaimReply::Granted(_), "{user}: {reply:?}");

        second.release("r", waiter).await.unwrap();
    }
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

/// False on Redis 6.0, where every user has all channels.
fn has_channel_permissions(server: &RedisServer) -> bool {
    !server
        .query::<String>(&["INFO", "server"])
        .contains("redis_version:6.0.")
}

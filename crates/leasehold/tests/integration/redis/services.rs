//! Locks behind proxies and on compatible servers: they work, or the error says what to change.

use crate::support::redis::RedisServer;
use crate::support::redis_client::{self, TIMEOUT};
use crate::support::scenarios::{acquire, open_error};
use crate::support::tickets;
use leasehold::{Client, ErrorKind, HoldPolicy, Lock, Released};
use leasehold_core::{ClaimReply, LeaseSpan, ReleaseReply, ReqNo};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis_service::{REJECTION, RedisService, Restriction};
use std::assert_matches;
use std::time::Duration;

const SHARDED: [Restriction; 3] = [
    Restriction::FirstKeyRouting {
        has_hash_tags: true,
    },
    Restriction::OneSlot("CROSSSLOT Keys in request don't hash to the same slot"),
    Restriction::OneSlot("ERR 'EVALSHA' command keys must in same slot"),
];

/// Passes a mutex and a semaphore back and forth between two clients, and checks their tokens.
/// The heartbeat is longer than the test waits, so only a message or a poll finds a grant in time.
async fn assert_hand_offs(url: &str, name: &str) {
    let clients = [
        Client::connect(url).await.unwrap(),
        Client::connect(url).await.unwrap(),
    ];
    let mut policy = HoldPolicy::with_ttl(TIMEOUT * 30);
    policy.max_heartbeat_interval = TIMEOUT * 3;
    let kinds: [fn(&Client, &str) -> Lock; 2] = [
        |client, name| client.mutex(name).unwrap(),
        |client, name| client.semaphore(name, 3).unwrap().permits(2),
    ];
    for kind in kinds {
        let locks = clients
            .each_ref()
            .map(|client| kind(client, name).policy(policy));
        let mut holder = locks[0].try_acquire().await.unwrap().unwrap();
        for next in [&locks[1], &locks[0]] {
            let next = next.clone();
            let token = holder.token();
            let waiter = tokio::spawn(async move { next.acquire().await });
            let queued = async {
                while clients[0].inspect(name).await.unwrap().waiters.is_empty() {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::time::timeout(TIMEOUT, queued).await.unwrap();
            assert_eq!(holder.release().await.unwrap(), Released::Released);
            holder = tokio::time::timeout(TIMEOUT, waiter)
                .await
                .unwrap()
                .unwrap()
                .unwrap();
            assert!(
                holder.token() > token,
                "{url}: {} after {token}",
                holder.token()
            );
        }
        holder.release().await.unwrap();
    }
}

#[tokio::test]
async fn sharded_endpoint_error_suggests_working_url() {
    for restriction in SHARDED {
        let service = RedisService::start(restriction);

        let (kind, message) = open_error(&service.plain_url()).await;

        let url = format!("{}?prefix={{leasehold}}:", service.plain_url());
        assert_eq!(kind, ErrorKind::Unsupported, "{message}");
        assert!(
            message.contains(&format!("use the URL '{url}'")),
            "{message}"
        );
        assert!(
            message.contains("selects other locks, so stop all clients"),
            "{message}"
        );
        assert!(
            message.contains("grant ~{leasehold}:* &{leasehold}:*"),
            "{message}"
        );
        for name in ["a", "b", "c"] {
            assert_hand_offs(&url, name).await;
        }
    }
}

#[tokio::test]
async fn stale_counter_does_not_hide_second_shard() {
    let service = RedisService::start(SHARDED[0]);
    for shard in &service.shards {
        shard.query::<()>(&["SET", "leasehold:\u{1}token", "1700000000000000"]);
    }

    let (_, message) = open_error(&service.url()).await;

    assert!(
        message.contains("fencing tokens would decrease"),
        "{message}"
    );
}

#[tokio::test]
async fn proxy_that_ignores_hash_tags_is_rejected() {
    let service = RedisService::start(Restriction::FirstKeyRouting {
        has_hash_tags: false,
    });

    let (_, message) = open_error(&format!("{}?prefix={{app}}:", service.plain_url())).await;

    assert!(message.contains("ignores the hash tag"), "{message}");
}

#[tokio::test]
async fn per_lock_acl_needs_no_probe_keys() {
    let server = RedisServer::start();
    let keys = ["job", "\u{1}token", "\u{1}queue:job", "\u{1}places:job"];
    server.query::<()>(&["ACL", "SETUSER", "app", "on", ">pw", "+@all"]);
    for key in keys {
        server.query::<()>(&["ACL", "SETUSER", "app", &format!("~leasehold:{key}")]);
    }

    let client = Client::connect(&server.url().replace("//", "//app:pw@"))
        .await
        .unwrap();

    assert_eq!(
        acquire(&client, "job").await.release().await.unwrap(),
        Released::Released
    );
}

#[test]
fn probes_add_no_round_trip() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());

    let client = leasehold::blocking::Client::connect(&proxy.url()).unwrap();

    // HELLO, the name, the scripts, the token counter and the subscription, on one connection.
    assert_eq!((proxy.connection_count(), proxy.round_trips()), (1, 5));
    drop(client);
}

#[tokio::test]
async fn waiters_poll_where_scripts_cannot_publish() {
    let service = RedisService::start(Restriction::NotInScripts("PUBLISH"));

    assert_hand_offs(&service.url(), "a").await;
}

#[tokio::test]
async fn immediate_revocation_without_publish_has_no_effect() {
    let service = RedisService::start(Restriction::NotInScripts("PUBLISH"));
    let client = Client::connect(&service.url()).await.unwrap();
    let holder = acquire(&client, "a").await;

    let error = client.revoke_now("a").await.unwrap_err();

    assert_eq!(
        (error.kind(), error.outcome_unknown()),
        (ErrorKind::Unsupported, false)
    );
    let message = error.to_string();
    assert!(
        message.contains(REJECTION) && message.contains("without --now"),
        "{message}"
    );
    assert!(
        client
            .detached_hold("a", holder.claim())
            .unwrap()
            .renew(TIMEOUT)
            .await
            .unwrap()
            .is_some()
    );
    assert_eq!(client.revoke("a", false).await.unwrap(), 1);
}

#[tokio::test]
async fn unknown_error_quotes_server_message() {
    let service = RedisService::start(Restriction::NotInScripts("TIME"));

    let (_, message) = open_error(&service.url()).await;

    assert!(message.contains(REJECTION), "{message}");
}

#[tokio::test]
async fn proxy_that_closes_on_hello_is_identified() {
    let service = RedisService::start(Restriction::ClosesOnKeyless);

    let (kind, message) = open_error(&service.url()).await;

    assert_eq!(kind, ErrorKind::Unsupported);
    assert!(
        message.contains("twemproxy") && !message.contains("TLS"),
        "{message}"
    );
}

#[tokio::test]
async fn proxy_may_require_auth_before_hello() {
    let server = RedisServer::start_with(&["--requirepass", "pw"]);
    let proxy = Proxy::for_port(server.port());
    proxy.fake_reply_to(b"HELLO", "-NOAUTH Authentication required.");

    let client = Client::connect(&proxy.url().replace("//", "//:pw@"))
        .await
        .unwrap();

    assert!(proxy.has_faked_reply());
    acquire(&client, "a").await.release().await.unwrap();
}

/// Runs hand-offs and a burst on a server with this field in `HELLO`. Returns its command statistics.
async fn commands_on(field: &'static str) -> String {
    let service = RedisService::start(Restriction::NamedInHello(field));

    assert_hand_offs(&service.url(), "a").await;
    let client = redis_client::Client::open(&service.url()).await;
    client
        .release_together(&client.hold_together(8).await)
        .await;

    let has_batched = service.has_executed(leasehold_wire::release_batch([]).script.source);
    assert_eq!(has_batched, field == "other_version");
    service.shards[0].query(&["INFO", "commandstats"])
}

#[tokio::test]
async fn dragonfly_and_garnet_get_only_what_is_safe_there() {
    // No script calls `INCR`, so it shows a native claim.
    for (field, claims_natively, subscribes) in [
        ("other_version", true, true),
        ("dragonfly_version", false, true),
        ("garnet_version", true, false),
    ] {
        let commands = commands_on(field).await;

        assert_eq!(
            commands.contains("cmdstat_incr:"),
            claims_natively,
            "{field}"
        );
        assert_eq!(
            commands.contains("cmdstat_subscribe:"),
            subscribes,
            "{field}"
        );
    }
}

#[tokio::test]
async fn batches_work_behind_sharded_endpoint() {
    for restriction in SHARDED {
        let service = RedisService::start(restriction);
        let client =
            redis_client::Client::open(&format!("{}?prefix={{a}}:", service.plain_url())).await;

        let replies = client
            .release_together(&client.hold_together(8).await)
            .await;

        assert!(
            replies
                .iter()
                .all(|reply| matches!(reply, Ok(ReleaseReply::Released))),
            "{replies:?}"
        );
    }
}

#[tokio::test]
async fn every_script_runs_on_lua_5_4() {
    let services = [Restriction::Lua54; 3].map(RedisService::start);
    let hosts = services
        .each_ref()
        .map(|service| format!("127.0.0.1:{}", service.port()))
        .join(",");

    assert_hand_offs(&services[0].url(), "a").await;
    for url in [
        services[0].url(),
        format!("redlock://{hosts}?prefix=quorum:"),
    ] {
        let client = Client::connect(&url).await.unwrap();
        let lock = client
            .mutex("b")
            .unwrap()
            .ttl(TIMEOUT)
            .lock_delay(Duration::from_secs(1));
        let ticket = tickets::detach(lock.acquire().await.unwrap()).await;
        drop(tickets::resume(lock, ticket).await);
        let hold = client.detached_hold("b", ticket.claim).unwrap();
        assert!(hold.renew(TIMEOUT).await.unwrap().is_some());
        assert_eq!(client.list().await.unwrap().len(), 1);
        assert_eq!(
            hold.release_abandoned(TIMEOUT).await.unwrap(),
            Released::Released
        );
        assert!(client.reopen("b").await.unwrap());
        client.shutdown().await;
    }

    let client = redis_client::Client::open(&services[0].url()).await;
    let holds = client.hold_together(8).await;
    assert_eq!(client.renew_together(&holds).await, [Some(true); 8]);
    client.release_together(&holds).await;

    // Ordinary claims edit a record, whereas a resize reads and swaps it.
    let client = Client::connect(&services[0].url()).await.unwrap();
    let _permit = client.semaphore("c", 2).unwrap().acquire().await.unwrap();
    assert_eq!(client.resize("c", 3).await.unwrap(), Some(2));

    let client = Client::connect(&services[0].plain_url()).await.unwrap();
    let _hold = client.mutex("d").unwrap().acquire().await.unwrap();
    let _permit = client.semaphore("e", 2).unwrap().acquire().await.unwrap();
    services[0].shards[0].query::<()>(&["FLUSHALL"]);
    let rival = Client::connect(&services[0].plain_url()).await.unwrap();
    assert_eq!(rival.inspect("d").await.unwrap().holders.len(), 1);
    assert_eq!(rival.inspect("e").await.unwrap().holders.len(), 1);

    // Redlock needs only a majority, which may leave out any one server.
    for script in leasehold_wire::scripts() {
        let has_executed = |service: &RedisService| service.has_executed(script.source);
        assert!(services.iter().any(has_executed), "{}", script.name);
    }
}

#[tokio::test]
async fn lua_5_4_compares_request_numbers_as_numbers() {
    let service = RedisService::start(Restriction::Lua54);
    let first = redis_client::Client::open(&service.url()).await;
    let mut second = redis_client::Client::open(&service.url()).await;
    let (holder, _) = first.hold("a").await;
    let (waiter, _) = second.enqueue("a").await;

    for number in [9, 10] {
        second.claim("a", waiter, number, true).await.unwrap();
    }
    let renewal = leasehold::engine::Operation::Renew {
        detached: false,
        tokens: 3,
    };
    first
        .engine
        .renew(first.request("a", holder, renewal))
        .await
        .unwrap();
    first.release("a", holder).await.unwrap();

    assert_eq!(
        second.recv_grant(waiter).await.bound,
        LeaseSpan::FromClaim(ReqNo(10))
    );
    let reply = second.claim("a", waiter, 11, true).await.unwrap();
    assert_matches!(reply, ClaimReply::Granted(_));
}

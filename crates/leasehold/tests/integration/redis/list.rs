//! The registry through which Redis clients list each other's locks, also with thousands of them.

use crate::support::cluster::{RedisCluster, SHARDS};
use crate::support::redis::{RedisServer, call_counts, call_script, count};
use crate::support::redis_client::{Client, name};
use crate::support::scenarios::until;
use futures_util::future::join_all;
use leasehold::engine::Inspection;
use leasehold::{ClaimId, ClaimState};
use leasehold_wire::{Change, ClientRegistry, Detach, HoldState, Space, detach, registry};
use std::time::{Duration, Instant};

fn hset_calls(server: &RedisServer) -> u64 {
    let stats: String = server.query(&["INFO", "commandstats"]);
    let calls = stats
        .lines()
        .find_map(|line| line.strip_prefix("cmdstat_hset:calls="));
    calls.map_or(0, |rest| rest.split(',').next().unwrap().parse().unwrap())
}

#[tokio::test]
async fn large_registry_is_extended_without_rewrite_and_repaired() {
    let server = RedisServer::start();
    let client = leasehold::Client::connect(&server.url()).await.unwrap();
    let lock = |n: usize| {
        client
            .mutex(format!("held:{n:04}"))
            .unwrap()
            .ttl(Duration::from_secs(12))
    };
    let mut held = Vec::new();
    for n in 0..1_200 {
        held.push(lock(n).acquire().await.unwrap());
    }
    // On a busy machine a long list may time out. That must not break the connection of the holder.
    let reader = leasehold::Client::connect(&server.url()).await.unwrap();
    let count_listed = async || {
        let mut locks = Vec::new();
        until("listing keeps failing", async || {
            reader.list().await.map(|listed| locks = listed).is_ok()
        })
        .await;
        locks
            .iter()
            .filter(|lock| lock.holders[0].client_info().is_some())
            .count()
    };
    let wait_until_listed = async || {
        for _ in 0..120 {
            if count_listed().await == 1_200 {
                return;
            }
            assert!(
                held.iter().all(|guard| guard.check(Duration::ZERO).is_ok()),
                "a lock is lost"
            );
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        panic!("{} of 1200 locks are listed", count_listed().await);
    };
    wait_until_listed().await;
    // A reconnect, as on a busy machine, rewrites the whole registry. An extension never does.
    let start = Instant::now();
    let mut previous = hset_calls(&server);
    let mut extensions = 0;

    while extensions < 3 {
        assert!(
            start.elapsed() < Duration::from_mins(2),
            "no three small writes in a row"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
        let current = hset_calls(&server);
        match current - std::mem::replace(&mut previous, current) {
            0 => {}
            1..=20 => extensions += 1,
            _ => extensions = 0,
        }
    }

    let registry: Vec<String> = server.query(&["KEYS", "*client:*"]);
    let field = leasehold_wire::registry_field(held[7].claim());
    assert_eq!(server.query::<u64>(&["HDEL", &registry[0], &field]), 1);

    wait_until_listed().await;
}

/// Redis disconnects a subscribed client whose pending replies exceed that limit.
#[tokio::test]
async fn list_may_exceed_pubsub_output_buffer_limit() {
    const LOCKS: u64 = 20_000;
    let limit = ["--client-output-buffer-limit", "pubsub", "1mb", "1mb", "1"];
    let server = RedisServer::start_with(&limit);
    let space = Space::new(Space::DEFAULT_PREFIX).unwrap();
    let ttl = Duration::from_mins(10);
    let client_entry = ClientRegistry {
        client: 7,
        life: ttl,
        client_info: "{}",
    };
    let change = |serial| Change {
        claim: ClaimId::new(7, serial),
        age: Duration::ZERO,
        state: HoldState::Held,
        token: None,
        resource: name(&format!("{serial:0200}")),
    };
    let changes: Vec<Change> = (0..LOCKS).map(change).collect();
    let mut locks = redis::pipe();
    for Change {
        claim, resource, ..
    } in &changes
    {
        locks
            .set(space.keys(resource).lock, format!("{claim}+"))
            .ignore();
    }
    locks.query::<()>(&mut server.connection()).unwrap();
    for chunk in changes.chunks(1_000) {
        call_script(&server, &registry(&space, client_entry, &[], chunk));
    }

    let client = leasehold::Client::connect(&server.url()).await.unwrap();
    let listed = client.list().await.unwrap();

    assert_eq!(listed.len() as u64, LOCKS);
    assert!(listed.iter().all(|lock| lock.holders.len() == 1));
}

/// With a search through all registries for each lock, this would take many minutes.
#[tokio::test]
async fn list_shows_50_000_locks_of_a_dead_cluster_shard() {
    const LOCKS: usize = 50_000;
    let mut cluster = RedisCluster::start(0);
    let client = leasehold::Client::connect(&cluster.url()).await.unwrap();
    let _guard = client.mutex("a").unwrap().acquire().await.unwrap();
    let has_registry = |node: &RedisServer| node.keys().iter().any(|key| key.contains("clients"));
    until("no registry", async || {
        cluster.nodes.iter().any(has_registry)
    })
    .await;
    let main = cluster.nodes.iter().position(has_registry).unwrap();
    let dead = (main + 1) % SHARDS;

    let space = Space::new(Space::DEFAULT_PREFIX).unwrap().on_cluster();
    let header = ClientRegistry {
        client: 7,
        life: Duration::from_mins(10),
        client_info: "{}",
    };
    let change = |serial: usize| Change {
        claim: ClaimId::new(7, serial as u64),
        age: Duration::ZERO,
        state: HoldState::Held,
        token: None,
        resource: name(&cluster.name_on_shard(dead, serial)),
    };
    let changes: Vec<Change> = (0..LOCKS).map(change).collect();
    for chunk in changes.chunks(1_000) {
        call_script(&cluster.nodes[main], &registry(&space, header, &[], chunk));
    }
    cluster.nodes[dead].kill();

    let listed = tokio::time::timeout(Duration::from_mins(1), client.list()).await;

    let listed = listed.expect("the time is quadratic").unwrap();
    let is_registered = |lock: &&Inspection| lock.holders[0].claim.unwrap().client() == 7;
    let locks: Vec<&Inspection> = listed.iter().filter(is_registered).collect();
    assert_eq!(locks.len(), LOCKS);
    assert!(
        locks
            .iter()
            .all(|lock| lock.holders[0].state == ClaimState::Unreachable)
    );
}

#[tokio::test]
async fn inspection_says_when_the_queue_is_longer_than_shown() {
    let server = RedisServer::start();
    server.query::<()>(&[
        "ACL",
        "SETUSER",
        "reader",
        "on",
        ">pw",
        "~*",
        "+@read",
        "+@connection",
    ]);
    let engine = Client::open(&server.url()).await;
    let with_scripts = leasehold::Client::connect(&server.url()).await.unwrap();
    let reader_url = server.url().replace("//", "//reader:pw@");
    let read_only = leasehold::Client::builder().read_only(true);
    let without_scripts = read_only.connect(&reader_url).await.unwrap();
    engine.hold("a").await;
    join_all((0..999).map(|_| engine.enqueue("a"))).await;

    for has_more in [false, true] {
        engine.enqueue("a").await;

        for client in [&with_scripts, &without_scripts] {
            let lock = client.inspect("a").await.unwrap();
            assert_eq!(
                (lock.waiters.len(), lock.has_more_waiters),
                (1000, has_more)
            );
        }
    }
}

#[test]
fn registry_expires_with_its_longest_ttl() {
    let server = RedisServer::start();
    let space = Space::new(Space::DEFAULT_PREFIX).unwrap();
    let short = Duration::from_millis(400);
    let long = Duration::from_hours(1);
    let hold = |client, ttl| Detach {
        claim: ClaimId::new(client, 7),
        life: ttl,
        token: None,
        resource: name("r"),
    };
    let write = |client| {
        let client = ClientRegistry {
            client,
            life: short,
            client_info: "{}",
        };
        call_script(&server, &registry(&space, client, &[], &[]));
    };
    let pttl = |key: &str| server.query::<i64>(&["PTTL", key]);
    let start = Instant::now();
    for client in 1..=2 {
        write(client);
        call_script(&server, &detach(&space, &hold(client, short)));
    }
    let remaining_ms = pttl(&space.clients());

    // After a stall, the key may have expired already.
    let has_expired = remaining_ms == -2 && start.elapsed() >= short;
    assert!(
        (0..=400).contains(&remaining_ms) || has_expired,
        "{remaining_ms}"
    );

    let deadline = Instant::now() + Duration::from_secs(20);

    while !server.keys().is_empty() {
        assert!(Instant::now() < deadline, "{:?}", server.keys());
        std::thread::sleep(Duration::from_millis(10));
    }

    // A set without an expiry gets one. A longer expiry is never shortened.
    server.query::<()>(&["ZADD", &space.clients(), "1", "0000000000000009"]);
    call_script(&server, &detach(&space, &hold(1, long)));
    write(1);
    write(2);
    call_script(&server, &detach(&space, &hold(2, short)));

    for key in [space.clients(), space.client(1)] {
        assert!(
            (3_500_000..=3_600_000).contains(&pttl(&key)),
            "{key:?} {}",
            pttl(&key)
        );
    }

    std::thread::sleep(short * 2);
    write(3);
    let clients: Vec<String> = server.query(&["ZRANGE", &space.clients(), "0", "-1"]);
    // These two are alive, although client 1 has since written a shorter TTL.
    assert_eq!(clients, ["0000000000000003", "0000000000000001"]);
}

#[tokio::test]
async fn registry_drops_only_expired_cooldowns_and_detached_holds() {
    let server = RedisServer::start();
    let client = leasehold::Client::connect(&server.url()).await.unwrap();
    let other = leasehold::Client::connect(&server.url()).await.unwrap();
    let short = Duration::from_secs(2);
    let long = Duration::from_mins(10);
    let held = client
        .mutex("held")
        .unwrap()
        .ttl(long)
        .acquire()
        .await
        .unwrap();
    for lock in [client.mutex("renewed:1"), client.semaphore("renewed:2", 2)] {
        let detached = lock
            .unwrap()
            .ttl(short)
            .acquire()
            .await
            .unwrap()
            .detach()
            .await
            .unwrap();
        other
            .detached_hold(&detached.resource, detached.claim)
            .unwrap()
            .renew(long)
            .await
            .unwrap();
    }
    for i in 0..20 {
        let cooldown = client
            .mutex(format!("cooldown:{i}"))
            .unwrap()
            .min_hold(short);
        cooldown.acquire().await.unwrap().release().await.unwrap();
        let detached = client
            .semaphore(format!("detached:{i}"), 1 + i % 2)
            .unwrap()
            .ttl(short);
        detached.acquire().await.unwrap().detach().await.unwrap();
    }
    let registry = Space::new(Space::DEFAULT_PREFIX).unwrap();
    let registry = registry.client(held.claim().client());

    until(
        "more than the client info and three entries remain",
        async || server.query::<u64>(&["HLEN", &registry]) <= 4,
    )
    .await;

    let listed = other.list().await.unwrap();
    let names: Vec<&str> = listed.iter().map(|lock| lock.resource.as_str()).collect();
    assert_eq!(names, ["held", "renewed:1", "renewed:2"]);
}

#[tokio::test]
async fn usage_report_includes_released_local_queue_holds() {
    let server = RedisServer::start();
    let client = leasehold::Client::connect(&server.url()).await.unwrap();
    let lock = client.mutex("hot").unwrap();
    let work = async || {
        for _ in 0..100 {
            let _guard = lock.acquire().await.unwrap();
            tokio::task::yield_now().await;
        }
    };

    tokio::join!(work(), work(), work());

    until("the holds are not reported", async || {
        let usage = client.snapshot().await.unwrap().usage.unwrap();
        let mut locks = usage.clients.iter().flat_map(|(_, report)| &report.locks);
        locks.any(|lock| (&*lock.name, lock.holds) == ("hot", 300) && lock.waited_us > 0)
    })
    .await;
}

#[tokio::test]
async fn client_info_without_usage_has_no_report() {
    let server = RedisServer::start();
    let space = Space::new(Space::DEFAULT_PREFIX).unwrap();
    let info = r#"{"host":"h","pid":1,"program":"earlier"}"#;
    let client = ClientRegistry {
        client: 7,
        life: Duration::from_mins(10),
        client_info: info,
    };
    let claim = ClaimId::new(7, 1);
    let age = Duration::ZERO;
    let state = HoldState::Held;
    let hold = Change {
        claim,
        age,
        state,
        token: None,
        resource: name("hot"),
    };
    call_script(&server, &registry(&space, client, &[], &[hold]));
    let client = leasehold::Client::connect(&server.url()).await.unwrap();

    let usage = client.snapshot().await.unwrap().usage.unwrap();

    assert_eq!(usage.clients, []);
}

/// Follows a free lock for 3 s, until it gets a holder. Returns how often the follower read the
/// lock and requested tracking in those 3 s.
async fn count_follower_requests(server: &RedisServer) -> (u64, u64) {
    let follower = leasehold::Client::connect(&server.url()).await.unwrap();
    let inspection = follower.inspect("a").await.unwrap();
    // This opens the connection for tracking, whose handshake calls scripts too.
    follower.list().await.unwrap();
    server.query::<()>(&["CONFIG", "RESETSTAT"]);
    let mut changed = std::pin::pin!(follower.changed("a", &inspection));
    assert!(
        tokio::time::timeout(Duration::from_secs(3), &mut changed)
            .await
            .is_err()
    );
    let requests = call_counts(server);

    let _guard = follower.mutex("a").unwrap().acquire().await.unwrap();

    assert_eq!(changed.await.unwrap().holders.len(), 1);
    (count(&requests, "evalsha"), count(&requests, "exists"))
}

#[tokio::test]
async fn follower_does_not_poll_while_server_tracks_lock() {
    let (reads, _) = count_follower_requests(&RedisServer::start()).await;

    assert!(reads <= 4, "{reads}");
}

#[tokio::test]
async fn follower_polls_with_backoff_if_tracking_is_denied() {
    let server = RedisServer::start();
    server.query::<()>(&["ACL", "SETUSER", "default", "-client"]);

    let (reads, subscriptions) = count_follower_requests(&server).await;

    assert!(
        reads <= 25 && subscriptions <= 1,
        "{reads} reads, {subscriptions} subscriptions"
    );
}

#[tokio::test]
async fn age_of_a_hold_excludes_its_wait() {
    let server = RedisServer::start();
    let client = leasehold::Client::connect(&server.url()).await.unwrap();
    let other = leasehold::Client::connect(&server.url()).await.unwrap();
    let first = other.mutex("a").unwrap().acquire().await.unwrap();
    let lock = client.mutex("a").unwrap();
    let waiter = tokio::spawn(async move { lock.acquire().await });
    until("the wait is not listed", async || {
        let waiters = other.inspect("a").await.unwrap().waiters;
        waiters.first().and_then(|waiter| waiter.since) > Some(Duration::from_millis(300))
    })
    .await;

    let released_at = Instant::now();
    first.release().await.unwrap();
    let second = waiter.await.unwrap().unwrap();

    let assert_age = async || {
        let age = other.inspect("a").await.unwrap().holders[0].since;
        let rounding = Duration::from_millis(5);
        assert!(age <= Some(released_at.elapsed() + rounding), "{age:?}");
    };
    assert_age().await;
    second.detach().await.unwrap();
    assert_age().await;
}

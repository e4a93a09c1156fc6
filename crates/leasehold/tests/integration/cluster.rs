//! Locks on a Redis Cluster.
#![cfg(feature = "redis")]

use crate::support::cluster::{RedisCluster, SHARDS};
use crate::support::redis::RedisServer;
use futures_util::future::join_all;
use leasehold::engine::ClaimState;
use leasehold::{Client, Durability, ErrorKind, Guard};
use leasehold_testkit::process::free_port;
use leasehold_wire::slot;
use std::time::{Duration, Instant};

const TTL: Duration = Duration::from_secs(30);

async fn acquire(client: &Client, name: &str) -> Guard {
    client
        .mutex(name)
        .unwrap()
        .ttl(TTL)
        .acquire()
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_on_every_shard_are_handed_off_and_listed() {
    let cluster = RedisCluster::start(0);
    let one = Client::connect(&cluster.url()).await.unwrap();
    let other = Client::connect(&cluster.url()).await.unwrap();

    for shard in 0..SHARDS {
        let name = cluster.name_on_shard(shard, 1);
        let held = acquire(&one, &name).await;
        let lock = other.mutex(&*name).unwrap().ttl(TTL);
        let waiter = tokio::spawn(async move { lock.acquire().await.unwrap() });
        while one.inspect(&*name).await.unwrap().waiters.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let token = held.token();
        let released_at = Instant::now();
        held.release().await.unwrap();
        let guard = waiter.await.unwrap();

        println!("handed off after {:?}", released_at.elapsed());
        assert!(guard.token() > token);

        // The registry is written in the background.
        while !one
            .list()
            .await
            .unwrap()
            .iter()
            .any(|info| info.resource.as_str() == name)
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_and_waiters_survive_slot_migration() {
    let cluster = RedisCluster::start(0);
    let one = Client::connect(&cluster.plain_url()).await.unwrap();
    let other = Client::connect(&cluster.plain_url()).await.unwrap();
    let names: Vec<String> = (0..60).map(|n| format!("r{n}")).collect();
    // Short, so that the locks are renewed many times while the slots move.
    let ttl = Duration::from_secs(4);
    let held = join_all(names.iter().map(|name| async {
        one.mutex(&**name)
            .unwrap()
            .ttl(ttl)
            .acquire()
            .await
            .unwrap()
    }));
    let held = held.await;
    let waiters: Vec<_> = names[..20]
        .iter()
        .map(|name| {
            let lock = other.mutex(&**name).unwrap().ttl(ttl);
            tokio::spawn(async move { lock.acquire().await.unwrap() })
        })
        .collect();
    let slots: Vec<u16> = names
        .iter()
        .map(|name| slot(&format!("leasehold:{name}")))
        .collect();
    let cluster = tokio::task::spawn_blocking(move || {
        let deadline = Instant::now() + ttl * 2;
        // Move all slots to one shard, then all to the next, and so on.
        let owner = |slot: u16| usize::from(slot) * SHARDS / leasehold_wire::SLOTS;
        let mut owners: std::collections::BTreeMap<u16, usize> =
            slots.iter().map(|slot| (*slot, owner(*slot))).collect();
        for target in (0..SHARDS).cycle() {
            for (slot, shard) in &mut owners {
                if *shard != target {
                    cluster.move_slot(*slot, *shard, target);
                    *shard = target;
                }
            }
            if Instant::now() > deadline {
                return cluster;
            }
        }
        unreachable!()
    });
    let _cluster = cluster.await.unwrap();
    let tokens: Vec<_> = held.iter().map(Guard::token).collect();

    for guard in held {
        assert!(!guard.remaining().is_zero(), "{guard:?}");
        guard.release().await.unwrap();
    }

    for (index, waiter) in waiters.into_iter().enumerate() {
        let guard = waiter.await.unwrap();
        assert!(
            guard.token() > tokens[index],
            "{} after {}",
            guard.token(),
            tokens[index]
        );
        guard.release().await.unwrap();
    }

    for name in &names {
        acquire(&one, name).await.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrating_slot_renews_holds_and_delays_new_locks() {
    let cluster = RedisCluster::start(0);
    let client = Client::connect(&cluster.plain_url()).await.unwrap();
    let ttl = Duration::from_secs(4);
    // The hash tag puts both locks in the same slot.
    let moving_slot = slot("x");
    let from = usize::from(slot("x")) * SHARDS / leasehold_wire::SLOTS;
    let to = (from + 1) % SHARDS;
    let held = client
        .mutex("{x}held")
        .unwrap()
        .ttl(ttl)
        .acquire()
        .await
        .unwrap();
    cluster.start_migration(moving_slot, from, to);
    let lock = client.mutex("{x}free").unwrap().ttl(ttl);
    let waiter = tokio::spawn(async move { lock.acquire().await.unwrap() });

    tokio::time::sleep(ttl * 5 / 4).await;
    assert!(!held.remaining().is_zero() && !waiter.is_finished());

    // This fails if a key was created on the new node while it still exists on the old one.
    cluster.finish_migration(moving_slot, from, to);
    assert!(waiter.await.unwrap().token() > held.token());

    held.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_shard_does_not_affect_locks_on_other_shards() {
    let mut cluster = RedisCluster::start(0);
    for node in &cluster.nodes {
        node.query::<()>(&["CONFIG", "SET", "cluster-require-full-coverage", "no"]);
    }
    let client = Client::connect(&cluster.plain_url()).await.unwrap();
    let ttl = Duration::from_secs(8);
    // The registries of all clients are on one shard, which must stay up.
    let dead = (0..SHARDS)
        .find(|shard| usize::from(slot("{r}")) * SHARDS / leasehold_wire::SLOTS != *shard)
        .unwrap();
    let held = join_all((0..300).map(|n| {
        let lock = client.mutex(format!("r{n}")).unwrap().ttl(ttl);
        async move { lock.acquire().await.unwrap() }
    }));
    let held = held.await;
    let is_dead = |guard: &Guard| {
        usize::from(slot(&format!("leasehold:{}", guard.resource()))) * SHARDS
            / leasehold_wire::SLOTS
            == dead
    };
    // The registry is written once a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.set_node_timeout(Duration::from_secs(1));
    cluster.nodes[dead].kill();
    let deadline = Instant::now() + ttl * 2;
    let mut min_remaining = ttl;
    while Instant::now() < deadline {
        let live = held.iter().filter(|guard| !is_dead(guard));
        min_remaining = min_remaining.min(live.map(Guard::remaining).min().unwrap());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    println!("the shortest lease had {min_remaining:?} left of {ttl:?}");
    assert!(!min_remaining.is_zero());

    let listed = client.list().await.unwrap();
    let is_unreachable = |info: &&leasehold::engine::Inspection| {
        info.holders
            .iter()
            .any(|holder| holder.state == ClaimState::Unreachable)
    };
    assert!(
        listed.iter().filter(|info| !is_unreachable(info)).count()
            >= held.iter().filter(|guard| !is_dead(guard)).count()
    );

    let name = cluster.name_on_shard(dead, 1);
    let error = client
        .mutex(name)
        .unwrap()
        .acquire_timeout(Duration::from_secs(1))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_is_granted_by_promoted_replica_after_failover() {
    let mut cluster = RedisCluster::start(1);
    let one = Client::connect(&cluster.plain_url()).await.unwrap();
    let other = Client::connect(&cluster.plain_url()).await.unwrap();
    let name = cluster.name_on_shard(0, 1);
    let held = acquire(&one, &name).await;
    let lock = other.mutex(&*name).unwrap().ttl(TTL);
    let waiter = tokio::spawn(async move { lock.acquire().await.unwrap() });

    while one.inspect(&*name).await.unwrap().waiters.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(cluster.nodes[0].query::<u32>(&["WAIT", "1", "5000"]), 1);

    cluster.set_node_timeout(Duration::from_secs(1));
    cluster.nodes[0].kill();
    let replica = &cluster.nodes[SHARDS];
    while !replica
        .query::<String>(&["INFO", "replication"])
        .contains("role:master")
    {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let promoted_at = Instant::now();
    while one.inspect(&*name).await.is_err() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(!waiter.is_finished(), "the lock stays held");

    let token = held.token();
    held.release().await.unwrap();
    let guard = waiter.await.unwrap();
    println!("granted {:?} after the promotion", promoted_at.elapsed());
    assert!(guard.token() > token);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_slot_has_its_own_tokens() {
    let cluster = RedisCluster::start(0);
    let client = Client::connect(&cluster.url()).await.unwrap();
    // Simulate a shard whose clock was a day ahead.
    let name = cluster.name_on_shard(0, 1);
    let first = acquire(&client, &name).await;
    let token = first.token().counter();
    first.release().await.unwrap();
    let counter: Vec<String> = cluster.nodes[0].query(&["KEYS", "leasehold:\u{1}token*"]);
    cluster.nodes[0].query::<()>(&["SET", &counter[0], &(token + 86_400_000_000).to_string()]);

    let client = Client::connect(&cluster.url()).await.unwrap();

    assert!(acquire(&client, &name).await.token().counter() > token + 86_400_000_000);
    assert!(
        acquire(&client, &cluster.name_on_shard(1, 1))
            .await
            .token()
            .counter()
            < token + 86_400_000_000
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_and_url_errors_name_the_remedy() {
    let cluster = RedisCluster::start(0);
    let rejection = async |url: String| {
        let error = Client::connect(&url)
            .await
            .expect_err("the URL must be rejected");
        (error.kind(), error.to_string())
    };

    let (kind, text) = rejection(format!("redis://127.0.0.1:{}", cluster.nodes[0].port())).await;
    assert!(text.contains("write redis+cluster://"), "{kind:?} {text}");

    let single = RedisServer::start();
    let (kind, text) = rejection(format!("redis+cluster://127.0.0.1:{}", single.port())).await;
    assert!(
        kind == ErrorKind::Config && text.contains("write redis://"),
        "{text}"
    );

    let (kind, text) = rejection(format!("{}/3", cluster.plain_url())).await;
    assert!(
        kind == ErrorKind::Config && text.contains("no databases"),
        "{text}"
    );

    let client = Client::connect(&cluster.url()).await.unwrap();
    let name = cluster.name_on_shard(1, 1);
    let missing_slot = slot(&format!("leasehold:{name}")).to_string();
    for node in &cluster.nodes {
        node.query::<()>(&["CLUSTER", "DELSLOTS", &missing_slot]);
    }
    let error = client
        .mutex(name)
        .unwrap()
        .acquire_timeout(Duration::from_secs(3))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(
        error.to_string().contains("redis-cli --cluster check"),
        "{error}"
    );
}

/// One of several stores on the same Cluster.
#[cfg(feature = "conformance")]
struct Fixture<'a> {
    cluster: &'a RedisCluster,
    url: String,
    prefix: String,
    runtime: leasehold::runtime::Runtime,
}

#[cfg(feature = "conformance")]
impl leasehold::conformance::Store for Fixture<'_> {
    fn runtime(&self) -> &leasehold::runtime::Runtime {
        &self.runtime
    }

    fn connect(
        &self,
        context: leasehold::engine::Context,
    ) -> leasehold::conformance::Pending<'_, std::sync::Arc<dyn leasehold::engine::Engine>> {
        Box::pin(async move {
            let url = format!("{}&prefix={}", self.url, self.prefix);
            leasehold::engines::open(&url, context).await.unwrap()
        })
    }

    fn residue<'a>(
        &'a self,
        resource: &'a leasehold::ResourceName,
    ) -> leasehold::conformance::Pending<'a, Vec<String>> {
        let keys = leasehold_wire::Space::new(&self.prefix)
            .unwrap()
            .on_cluster()
            .keys(resource);
        let lock_keys = [keys.lock, keys.queue, keys.places];
        let all_keys = self.cluster.nodes.iter().flat_map(|node| node.keys());
        let leftover = all_keys.filter(|key| lock_keys.contains(key)).collect();
        Box::pin(async { leftover })
    }
}

#[cfg(feature = "conformance")]
#[tokio::test]
async fn cluster_passes_every_suite() {
    use futures_util::{StreamExt, stream};

    /// The suites mostly wait for leases to expire, but all at once would starve the servers.
    const CONCURRENT_SUITES: usize = 4;

    let cluster = &RedisCluster::start(0);

    stream::iter(leasehold::conformance::SUITES)
        .for_each_concurrent(CONCURRENT_SUITES, |(name, suite)| async move {
            // Each new prefix begins with a pause, which would be too slow for all suites.
            let recovery = name.starts_with("exclusion");
            let store = Fixture {
                cluster,
                url: format!("{}?recovery={recovery}", cluster.plain_url()),
                prefix: format!("{name}:"),
                runtime: leasehold::runtime::Runtime::with_thread("cluster").unwrap(),
            };
            println!("{name}");
            suite(&store).await;
        })
        .await;
}

#[cfg(feature = "diagnose")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diagnosis_checks_slots_and_each_node() {
    use leasehold::diagnose::{Severity, diagnose};
    let cluster = RedisCluster::start(0);
    let findings = diagnose(&cluster.plain_url(), None).await.unwrap();
    // These servers keep nothing on disk.
    let dangers = findings
        .iter()
        .filter(|finding| finding.severity == Severity::Danger);

    let dangers: Vec<_> = dangers
        .filter(|finding| finding.id != "redis.persistence")
        .collect();
    assert!(dangers.is_empty(), "{dangers:?}");

    let titles = |id: &'static str| {
        findings
            .iter()
            .filter(move |finding| finding.id == id)
            .map(|finding| &*finding.title)
    };
    assert_eq!(titles("cluster.slots").count(), 1);

    for node in &cluster.nodes {
        let prefix = format!("127.0.0.1:{}: ", node.port());
        assert!(
            titles("redis.cluster").any(|title| title.starts_with(&prefix)),
            "{findings:?}"
        );
        assert!(
            node.keys().iter().all(|key| !key.contains("doctor")),
            "{:?}",
            node.keys()
        );
    }
}

/// Closes all client connections, as a failover does.
fn disconnect_clients(node: &RedisServer) {
    for kind in ["pubsub", "normal"] {
        node.query::<u32>(&["CLIENT", "KILL", "TYPE", kind]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_rise_if_promoted_replica_first_rejects_writes() {
    let cluster = RedisCluster::start(0);
    let client = Client::connect(&cluster.url()).await.unwrap();
    let node = &cluster.nodes[0];
    let name = cluster.name_on_shard(0, 1);
    let first = acquire(&client, &name).await;
    let token = first.token().counter();
    first.release().await.unwrap();
    // Simulate a promoted replica that lacks the last grants and has no replica of its own yet.
    let counter: Vec<String> = node.query(&["KEYS", "leasehold:\u{1}token*"]);
    node.query::<()>(&["SET", &counter[0], &(token - 5).to_string()]);
    node.query::<()>(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    disconnect_clients(node);
    let lock = client.mutex(&*name).unwrap();
    while !lock
        .try_acquire()
        .await
        .is_err_and(|error| error.to_string().contains("replicas"))
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    node.query::<()>(&["CONFIG", "SET", "min-replicas-to-write", "0"]);

    assert!(acquire(&client, &name).await.token().counter() > token);
}

/// Such nodes report `?` as their host, and their address in another field or not at all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_their_preferred_hostname_are_found() {
    let cluster = RedisCluster::start(0);
    for node in &cluster.nodes {
        node.query::<()>(&[
            "CONFIG",
            "SET",
            "cluster-preferred-endpoint-type",
            "hostname",
        ]);
    }
    let client = Client::connect(&cluster.url()).await.unwrap();
    for shard in 0..SHARDS {
        acquire(&client, &cluster.name_on_shard(shard, 1))
            .await
            .release()
            .await
            .unwrap();
    }

    let name = cluster.name_on_shard(0, 1);
    cluster.move_slot(slot(&format!("leasehold:{name}")), 0, 1);

    acquire(&client, &name).await.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_announced_address_names_the_remedy() {
    let node = RedisCluster::start_node();
    node.query::<()>(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let port = free_port().to_string();
    node.query::<()>(&["CONFIG", "SET", "cluster-announce-port", &port]);

    let error = Client::connect(&format!("redis+cluster://127.0.0.1:{}", node.port())).await;

    let error = error.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let text = error.to_string();
    assert!(
        text.contains(&format!("127.0.0.1:{port}")) && text.contains("set cluster-announce-ip"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seed_node_without_cluster_state_is_ignored() {
    let cluster = RedisCluster::start(0);
    let lone_node = RedisCluster::start_node();
    for node in &cluster.nodes {
        node.query::<()>(&[
            "CONFIG",
            "SET",
            "cluster-preferred-endpoint-type",
            "unknown-endpoint",
        ]);
    }
    let url = format!("{},127.0.0.1:{}", cluster.plain_url(), lone_node.port());

    for _ in 0..10 {
        let client = Client::connect(&url).await.unwrap();
        let guard = client.mutex("a").unwrap().acquire().await.unwrap();
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrating_durable_lock_does_not_block_others() {
    let cluster = RedisCluster::start(1);
    let client = Client::connect(&cluster.url()).await.unwrap();
    let moving_slot = slot("x");
    let from = usize::from(slot("x")) * SHARDS / leasehold_wire::SLOTS;
    let durable = |name: String| {
        let lock = client.mutex(name).unwrap();
        lock.durable(Durability::Replicas(1))
    };

    // Short, so that it is renewed during the loop below.
    let _held = durable("{x}held".to_owned())
        .ttl(Duration::from_secs(3))
        .acquire()
        .await
        .unwrap();

    cluster.start_migration(moving_slot, from, (from + 1) % SHARDS);
    let port = cluster.nodes[(from + 1) % SHARDS].port().to_string();
    let key = "leasehold:{x}held";
    cluster.nodes[from].query::<String>(&["MIGRATE", "127.0.0.1", &port, key, "0", "5000"]);

    let deadline = Instant::now() + Duration::from_secs(3);
    for n in 0.. {
        let name = cluster.name_on_shard(from, n);
        if slot(&format!("leasehold:{name}")) == moving_slot {
            continue;
        }
        let lock = durable(name);
        let timeout = Duration::from_secs(10);
        lock.acquire_timeout(timeout)
            .await
            .unwrap()
            .unwrap()
            .release()
            .await
            .unwrap();
        if Instant::now() > deadline {
            break;
        }
    }
}

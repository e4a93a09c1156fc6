//! The URL option `replicas`, which applies to every lock of a client.

use super::{TTL, await_empty, start_with_replica, wait_until_acknowledging};
use crate::support::cluster::{RedisCluster, SHARDS};
use crate::support::redis::{RedisServer, call_counts, count};
use futures_util::future::join_all;
use leasehold::{Client, Durability, Error, ErrorKind, Lock, LossReason};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::skip;
use std::assert_matches;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const LONG_TTL: Duration = Duration::from_mins(10);

async fn connect(server: &RedisServer, replicas: &str) -> Client {
    let url = format!("{}?replicas={replicas}", server.plain_url());
    Client::connect(&url).await.unwrap()
}

fn every_kind(client: &Client, prefix: &str) -> [Lock; 4] {
    [
        client.mutex(format!("{prefix}mutex")).unwrap(),
        client.semaphore(format!("{prefix}permit"), 2).unwrap(),
        client.rw_lock(format!("{prefix}read")).unwrap().read(),
        client.rw_lock(format!("{prefix}write")).unwrap().write(),
    ]
}

fn assert_names_replica(error: &Error, replica: &RedisServer) {
    let text = error.to_string();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(text.contains(&format!(":{}", replica.port())), "{text}");
    // A replica that has only just stopped looks like one that lags.
    assert!(
        text.contains("repl-timeout") || text.contains("lag"),
        "{text}"
    );
}

async fn await_replication_state(primary: &RedisServer, state: &str) {
    let deadline = Instant::now() + Duration::from_mins(1);
    let info = || primary.query::<String>(&["INFO", "replication"]);
    while !info().contains(state) {
        assert!(Instant::now() < deadline, "{}", info());
        sleep(Duration::from_millis(10)).await;
    }
}

async fn remove_replica(cluster: &mut RedisCluster, shard: usize) {
    let id: String = cluster.nodes[SHARDS + shard].query(&["CLUSTER", "MYID"]);
    cluster.nodes[SHARDS + shard].kill();
    cluster.nodes[shard].query::<()>(&["CLUSTER", "FORGET", &id]);
    await_replication_state(&cluster.nodes[shard], "connected_slaves:0").await;
}

async fn await_waiter(client: &Client, lock: &Lock) {
    let name = lock.resource().as_str();
    while client.inspect(name).await.unwrap().waiters.is_empty() {
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_has_every_kind_of_lock_at_its_grant() {
    let (primary, replica) = start_with_replica();

    for replicas in ["auto", "1"] {
        let client = connect(&primary, replicas).await;
        for lock in (0..10).flat_map(|n| every_kind(&client, &format!("{replicas}{n}"))) {
            let guard = lock.acquire().await.unwrap();

            let key = format!("leasehold:{}", lock.resource());
            let replicated: String = replica.query(&["GET", &key]);
            assert!(replicated.contains(&guard.claim().to_string()));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_replica_stops_grants_but_no_holder() {
    let (primary, replica) = start_with_replica();
    let client = connect(&primary, "auto").await;
    let acquire = async |lock: Lock| lock.ttl(TTL).acquire().await.unwrap();
    let guards = join_all(every_kind(&client, "held:").map(acquire)).await;
    replica.freeze();

    // Each task that joins a holder makes it prepare a hand-off.
    let end = Instant::now() + TTL + Duration::from_secs(1);
    let joining = async |lock: Lock| {
        while Instant::now() < end {
            let timeout = Duration::from_millis(50);
            let _ = lock.clone().ttl(TTL).acquire_timeout(timeout).await;
        }
    };
    let refused = async |lock: Lock| {
        assert_names_replica(&lock.try_acquire().await.unwrap_err(), &replica);
        assert_names_replica(&lock.acquire_timeout(TTL).await.unwrap_err(), &replica);
    };
    tokio::join!(
        join_all(every_kind(&client, "held:").map(joining)),
        join_all(every_kind(&client, "new:").map(refused))
    );

    for guard in guards {
        assert!(!guard.remaining().is_zero());
        guard.release().await.unwrap();
    }
    await_empty(&primary).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grant_from_the_queue_waits_for_replica() {
    let (primary, replica) = start_with_replica();
    let plain = Client::connect(&primary.url()).await.unwrap();
    let mut guards = Vec::new();
    let mut waiters = Vec::new();
    // With the shortest TTL, a queue entry is a full lease, which otherwise needs no renewal.
    for (replicas, ttl) in [("auto", 400), ("auto", 600_000), ("1", 400), ("1", 600_000)] {
        let client = connect(&primary, replicas).await;
        let prefix = format!("{replicas}{ttl}");
        for lock in every_kind(&client, &prefix) {
            let writer = plain.rw_lock(lock.resource().as_str()).unwrap().write();
            let is_mutex = lock.resource().as_str().ends_with("mutex");
            let holder = if is_mutex {
                plain.mutex(lock.resource().as_str()).unwrap()
            } else {
                writer
            };
            guards.push(holder.acquire().await.unwrap());

            let waiting = lock.clone().ttl(Duration::from_millis(ttl));
            waiters.push(tokio::spawn(
                async move { waiting.acquire().await.map(drop) },
            ));
            await_waiter(&plain, &lock).await;
        }
    }

    replica.freeze();
    for guard in guards {
        guard.release().await.unwrap();
    }
    sleep(Duration::from_secs(2)).await;
    assert!(!waiters.iter().any(|waiter| waiter.is_finished()));

    // The unconfirmed grants do not block a client that needs no replica.
    let other = plain.mutex("auto600000mutex").unwrap();
    let guard = other.acquire_timeout(LONG_TTL / 20).await.unwrap();
    guard.unwrap().release().await.unwrap();

    replica.thaw();
    for waiter in waiters {
        waiter.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_task_does_not_inherit_unconfirmed_renewal() {
    let (primary, replica) = start_with_replica();
    let client = connect(&primary, "auto").await;
    let lock = client.mutex("a").unwrap().ttl(TTL);
    let blocker = client.mutex("a").unwrap().acquire().await.unwrap();
    // Several tasks wait, so that their grant comes with spare tokens.
    let (sender, mut guards) = tokio::sync::mpsc::unbounded_channel();
    for _ in 0..3 {
        let lock = lock.clone();
        let sender = sender.clone();
        tokio::spawn(async move { sender.send(lock.acquire().await.unwrap()) });
    }
    await_waiter(&client, &lock).await;
    blocker.release().await.unwrap();
    let first = guards.recv().await.unwrap();

    replica.freeze();
    let deadline = first.deadline();
    while first.deadline() == deadline {
        sleep(Duration::from_millis(1)).await;
    }
    first.release().await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert!(guards.is_empty());

    replica.thaw();
    guards.recv().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn detached_hold_is_renewed_only_with_replica() {
    let (primary, replica) = start_with_replica();
    let client = connect(&primary, "auto").await;
    let mut holds = Vec::new();
    for lock in every_kind(&client, "") {
        let guard = lock.clone().ttl(LONG_TTL).acquire().await.unwrap();
        let hold = client.detached_hold(lock.resource().as_str(), guard.claim());
        guard.detach().await.unwrap();
        holds.push(hold.unwrap());
    }
    let resumed = holds[0].resume(TTL).await.unwrap().unwrap();
    let live = client.mutex("live").unwrap().ttl(TTL);
    let live = live.acquire().await.unwrap();

    replica.freeze();
    for hold in &holds {
        assert_names_replica(&hold.renew(LONG_TTL).await.unwrap_err(), &replica);
    }
    let error = live.detach().await.unwrap_err();
    assert!(error.to_string().contains("repl-timeout"), "{error}");

    // The failed detach has outlasted a lease.
    assert!(!resumed.remaining().is_zero());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_replica_gets_one_warning_and_no_waits() {
    let (primary, mut replica) = start_with_replica();
    let client = connect(&primary, "auto").await;
    let acquire = async |name: String| {
        let guard = client.mutex(name).unwrap().try_acquire().await.unwrap();
        guard.unwrap().release().await
    };
    acquire("before".into()).await.unwrap();
    assert_eq!(client.warnings(), [""; 0]);

    replica.kill();
    await_replication_state(&primary, "connected_slaves:0").await;
    acquire("first".into()).await.unwrap();
    acquire("second".into()).await.unwrap();
    let connections = count(&call_counts(&primary), "hello");
    for n in 0..20 {
        acquire(format!("later{n}")).await.unwrap();
    }

    assert_eq!(count(&call_counts(&primary), "hello"), connections);
    let warnings = client.warnings();
    assert_matches!(&warnings[..], [warning] if warning.contains("without an online replica"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_warns_only_of_shards_that_lose_a_replica() {
    let mut cluster = RedisCluster::start(1);
    for primary in &cluster.nodes[..SHARDS] {
        await_replication_state(primary, "state=online").await;
    }
    remove_replica(&mut cluster, 0).await;
    let url = format!("{}?replicas=auto", cluster.plain_url());
    let client = Client::connect(&url).await.unwrap();
    let lock_each_shard = async |cluster: &RedisCluster, number| {
        for shard in (0..SHARDS).rev() {
            let lock = client.mutex(cluster.name_on_shard(shard, number)).unwrap();
            lock.acquire().await.unwrap().release().await.unwrap();
        }
    };
    lock_each_shard(&cluster, 0).await;
    assert_eq!(client.warnings(), [""; 0]);

    // One shard loses its replica, and another one its primary.
    remove_replica(&mut cluster, 1).await;
    cluster.nodes[2].kill();
    cluster.nodes[SHARDS + 2].query::<()>(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
    lock_each_shard(&cluster, 1).await;
    lock_each_shard(&cluster, 2).await;

    let warnings = client.warnings();
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    for index in [1, SHARDS + 2] {
        let port = format!(":{} ", cluster.nodes[index].port());
        assert!(warnings.concat().contains(&port), "{warnings:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_lock_is_busy_while_replica_hangs() {
    let (primary, replica) = start_with_replica();
    let plain = Client::connect(&primary.url()).await.unwrap();
    let mut guards = Vec::new();
    for n in 0..3 {
        let lock = plain.mutex(format!("held{n}")).unwrap().ttl(LONG_TTL);
        guards.push(lock.acquire().await.unwrap());
    }

    for replicas in ["auto", "1"] {
        let client = connect(&primary, replicas).await;
        for _ in 0..5 {
            let guard = client.mutex("free").unwrap().acquire().await.unwrap();
            guard.release().await.unwrap();
        }

        replica.freeze();
        for guard in &guards {
            let lock = client.mutex(guard.resource().as_str()).unwrap();
            assert!(lock.try_acquire().await.unwrap().is_none(), "{replicas}");
            // A wait for the replica would time out meanwhile.
            sleep(Duration::from_millis(700)).await;
        }
        replica.thaw();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_lock_wastes_no_wait_for_a_slow_replica() {
    let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let link = Proxy::for_port(primary.port());
    let _replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &link.port().to_string()]);
    wait_until_acknowledging(&primary);
    link.set_delay(Duration::from_millis(50));
    let plain = Client::connect(&primary.url()).await.unwrap();
    let _held = plain.mutex("held").unwrap().acquire().await.unwrap();

    for replicas in ["auto", "1"] {
        let client = connect(&primary, replicas).await;
        let _free = client
            .mutex(replicas)
            .unwrap()
            .ttl(LONG_TTL)
            .acquire()
            .await
            .unwrap();
        let waits = count(&call_counts(&primary), "wait");

        let attempt = client.mutex("held").unwrap().try_acquire().await;

        assert!(attempt.unwrap().is_none());
        sleep(Duration::from_millis(200)).await;
        assert_eq!(count(&call_counts(&primary), "wait"), waits, "{replicas}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_outlasts_the_lag_of_a_healthy_replica() {
    let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let link = Proxy::for_port(primary.port());
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &link.port().to_string()]);
    wait_until_acknowledging(&primary);
    let client = connect(&primary, "auto").await;
    // The round trip is longer than the timeout of an ordinary request.
    link.set_delay(Duration::from_millis(1200));

    let error = client.mutex("a").unwrap().try_acquire().await.unwrap_err();
    assert!(
        error.to_string().contains("the lag of 127.0.0.1"),
        "{error}"
    );

    let acquire = async |lock: Lock| {
        let guard = lock.ttl(LONG_TTL).acquire_timeout(LONG_TTL / 10).await;
        let guard = guard.unwrap().unwrap();
        let replicated: String =
            replica.query(&["GET", &format!("leasehold:{}", guard.resource())]);
        assert!(replicated.contains(&guard.claim().to_string()));
    };
    join_all(every_kind(&client, "").map(acquire)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_with_short_ttl_learns_of_hung_replica() {
    let (primary, replica) = start_with_replica();
    let client = connect(&primary, "auto").await;
    replica.freeze();
    // The waits of the other lock outlast the requests of the one with the short TTL.
    let other = client.mutex("long").unwrap();
    let other = tokio::spawn(async move { other.acquire().await.map(drop) });
    let short = client.mutex("short").unwrap();

    let result = short
        .ttl(Duration::from_millis(600))
        .acquire_timeout(TTL)
        .await;

    assert_names_replica(&result.unwrap_err(), &replica);
    other.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_counts_only_after_its_first_sync() {
    let primary = RedisServer::start_with(&["--repl-diskless-sync", "no"]);
    // The snapshot takes as long as this setting makes it.
    primary.query::<()>(&["CONFIG", "SET", "rdb-key-save-delay", "600000000"]);
    let client = connect(&primary, "auto").await;
    let lock = client.mutex("a").unwrap().ttl(LONG_TTL);
    let port = primary.port().to_string();
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &port]);
    await_replication_state(&primary, "state=wait_bgsave").await;

    let granted = lock.try_acquire().await;

    // This also ends the process that writes the snapshot.
    primary.query::<()>(&["CONFIG", "SET", "rdb-key-save-delay", "0"]);
    primary.query::<()>(&["FLUSHALL"]);
    assert!(granted.unwrap().is_some());
    assert_eq!(client.warnings(), [""; 0]);

    wait_until_acknowledging(&primary);
    replica.freeze();
    let deadline = Instant::now() + Duration::from_secs(30);
    for number in 0.. {
        if let Err(error) = client
            .mutex(number.to_string())
            .unwrap()
            .try_acquire()
            .await
        {
            return assert_names_replica(&error, &replica);
        }
        assert!(Instant::now() < deadline, "the replica was not noticed");
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_loads_its_snapshot_stops_no_grant() {
    let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let fill = "for n = 1, 3000 do redis.call('SET', n, string.rep(redis.sha1hex(n), 2)) end";
    primary.query::<()>(&["EVAL", fill, "0"]);
    let replica = RedisServer::start();
    let interval = ["loading-process-events-interval-bytes", "1024"];
    let is_supported = replica.try_query::<()>(&["CONFIG", "SET", interval[0], interval[1]]);
    if is_supported.is_err() {
        return skip::server_lacks(interval[0]);
    }
    // Loading takes a minute.
    replica.query::<()>(&["CONFIG", "SET", "key-load-delay", "20000"]);
    replica.query::<()>(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
    await_replication_state(&primary, "state=online").await;
    let client = connect(&primary, "auto").await;

    let lock = client.mutex("a").unwrap();
    let guard = lock.acquire_timeout(Duration::from_secs(30)).await;

    assert!(guard.unwrap().is_some());
    let info: String = replica.query(&["INFO", "persistence"]);
    assert!(info.contains("\nloading:1"), "{info}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn number_is_strict_and_own_durability_wins() {
    let (primary, replica) = start_with_replica();
    let strict = connect(&primary, "2").await;
    let auto = connect(&primary, "auto").await;
    let own = |client: &Client, name| {
        let lock = client.mutex(name).unwrap().ttl(TTL);
        lock.durable(Durability::Replicas(1))
    };

    let error = strict.mutex("a").unwrap().try_acquire().await.unwrap_err();
    assert!(error.to_string().contains("on 2 replicas"), "{error}");
    drop(own(&strict, "b").acquire().await.unwrap());

    let with_own = own(&auto, "c").acquire().await.unwrap();
    let one = connect(&primary, "1").await;
    let with_url = one.mutex("d").unwrap().ttl(TTL).acquire().await.unwrap();
    replica.freeze();
    assert_eq!(with_own.lost().await, LossReason::Expired);
    assert_eq!(with_url.lost().await, LossReason::Expired);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forbidden_command_is_a_clear_error() {
    let denying = |rule| {
        let server = RedisServer::start();
        server.query::<()>(&["ACL", "SETUSER", "default", rule]);
        server
    };
    let lacking = RedisServer::start_with(&["--rename-command", "WAIT", ""]);

    for (server, command, kind) in [
        (denying("-wait"), "WAIT", ErrorKind::Permission),
        (denying("-info"), "INFO", ErrorKind::Permission),
        (lacking, "WAIT", ErrorKind::Unsupported),
    ] {
        let client = connect(&server, "auto").await;
        for lock in every_kind(&client, "") {
            let error = lock.acquire().await.unwrap_err();

            let expected = format!("replicas=auto needs the command {command}");
            assert!(error.to_string().contains(&expected), "{error}");
            assert_eq!(error.kind(), kind);
        }
    }
}

#[tokio::test]
async fn option_is_never_ignored() {
    let server = RedisServer::start();
    let url = server.plain_url();
    let address = format!("127.0.0.1:{}", server.port());
    let with_fallback = Client::builder().fallback(leasehold::Fallback::LocalUnsafe);

    let redlock = format!("redlock://{address},{address},{address}?replicas=auto");
    for (result, expected) in [
        (Client::connect(&redlock).await, "cannot wait for replicas"),
        (
            with_fallback.connect(&format!("{url}?replicas=1")).await,
            "cannot wait for replicas",
        ),
        (
            Client::connect(&format!("{url}?lazy=1,replicas=auto")).await,
            "lazy",
        ),
        (
            Client::connect(&format!("{url}?replica=auto")).await,
            "valid ones are replicas",
        ),
    ] {
        let error = result.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn zero_is_off_with_redlock_and_a_fallback() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let hosts = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port()));

    for zero in ["0", "%220%22"] {
        let redlock = format!("redlock://{}?replicas={zero}", hosts.join(","));
        let single = format!("{}?replicas={zero}", servers[0].plain_url());
        let with_fallback = Client::builder().fallback(leasehold::Fallback::LocalUnsafe);

        Client::connect(&redlock).await.unwrap();
        with_fallback.connect(&single).await.unwrap();
    }
}

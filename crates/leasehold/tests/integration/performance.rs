//! The cost of a lock according to the server's counters, and the latency of hand-offs.
#![cfg(feature = "redis")]

use crate::support::redis::RedisServer;
use leasehold::{Client, Mutex, ResourceName};
use leasehold_core::{ClaimId, Token};
use leasehold_testkit::clock;
use leasehold_wire::{Change, ClientRegistry, HoldState, Space, registry};
use redis::cmd;
use std::collections::HashMap;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;

fn runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap()
}

/// How often each command was called by clients or by scripts since the last reset.
fn calls(server: &RedisServer) -> HashMap<String, u64> {
    let stats: String = server.query(&["INFO", "commandstats"]);
    let parse_line = |parse_line: &str| {
        let (name, rest) = parse_line
            .trim()
            .strip_prefix("cmdstat_")?
            .split_once(":calls=")?;
        Some((name.to_owned(), rest.split(',').next()?.parse().ok()?))
    };
    stats.lines().filter_map(parse_line).collect()
}

/// Counts native claims and top-level script calls since the last reset, except for registry
/// writes. It never undercounts.
fn requests(server: &RedisServer) -> u64 {
    let calls = calls(server);
    let sum = |names: &[&str]| {
        names
            .iter()
            .filter_map(|name| calls.get(*name))
            .sum::<u64>()
    };
    // A native claim is counted by its `INCR`, which no script calls. Each registry write stores
    // its expiry in the set of clients with one `ZADD`; nothing else touches that set.
    sum(&["evalsha", "eval", "incr"]) - sum(&["zadd"])
}

fn reset_stats(server: &RedisServer) {
    server.query::<()>(&["CONFIG", "RESETSTAT"]);
}

#[test]
fn uncontended_cycle_takes_two_requests() {
    let server = RedisServer::start();
    runtime().block_on(async {
        let client = Client::connect(&server.url()).await.unwrap();
        reset_stats(&server);
        for n in 0..500 {
            let lock = client.mutex(format!("order:{n}:pay")).unwrap();
            lock.acquire().await.unwrap().release().await.unwrap();
        }
        // On a slow machine this takes seconds, so the sweep for dead clients adds requests.
        assert!(
            (1_000..1_010).contains(&requests(&server)),
            "in 500 cycles: {:?}",
            calls(&server)
        );
    });
}

/// The textbook lock executes the same commands, except for the `INCR` of the token.
#[test]
fn uncontended_cycle_adds_one_command_to_textbook_lock() {
    const CYCLES: u64 = 500;
    let server = RedisServer::start();
    runtime().block_on(async {
        let client = Client::connect(&server.url()).await.unwrap();
        reset_stats(&server);
        for n in 0..CYCLES {
            let lock = client.mutex(format!("order:{n}:pay")).unwrap();
            lock.acquire().await.unwrap().release().await.unwrap();
        }
    });

    // The client's registry adds a few commands per second, so the division rounds them away.
    let calls = calls(&server);
    let per_cycle = calls
        .iter()
        .map(|(name, count)| (name.as_str(), count / CYCLES));
    let mut per_cycle: Vec<_> = per_cycle.filter(|(_, count)| *count > 0).collect();
    per_cycle.sort_unstable();
    assert_eq!(
        per_cycle,
        [
            ("del", 1),
            ("evalsha", 1),
            ("get", 1),
            ("incr", 1),
            ("set", 1)
        ]
    );
}

/// A claim, the renewal of its grant, and a release.
#[test]
fn hand_off_takes_at_most_three_requests() {
    let server = RedisServer::start();
    runtime().block_on(async {
        let one = Client::connect(&server.url()).await.unwrap();
        let two = Client::connect(&server.url()).await.unwrap();
        let one = one.mutex("stock:shoes:sell").unwrap();
        let two = two.mutex("stock:shoes:sell").unwrap();

        // The first contention costs one more request, until both clients know of it.
        ping_pong(&one, &two, 4).await;
        reset_stats(&server);

        ping_pong(&one, &two, 300).await;

        let count = requests(&server);
        // On a busy machine, a waiter may find the lock free and need no renewal.
        assert!(
            (600..=960).contains(&count),
            "{count} requests in 300 hand-offs: {:?}",
            calls(&server)
        );
    });
}

/// Passes the lock back and forth between two clients.
async fn ping_pong(one: &Mutex, two: &Mutex, hand_offs: usize) {
    let mut held = one.acquire().await.unwrap();
    for n in 0..hand_offs {
        let next = if n % 2 == 0 { two.clone() } else { one.clone() };
        let waiting = tokio::spawn(async move { next.acquire().await.unwrap() });
        // Give the waiter time to queue. A check of the store would count as a request.
        tokio::time::sleep(Duration::from_millis(3)).await;
        held.release().await.unwrap();
        held = waiting.await.unwrap();
    }
    held.release().await.unwrap();
}

#[test]
fn idle_waiters_send_only_heartbeats() {
    let server = RedisServer::start();
    runtime().block_on(async {
        let holder = Client::connect(&server.url()).await.unwrap();
        let client = Client::connect(&server.url()).await.unwrap();
        let guard = holder
            .mutex("a")
            .unwrap()
            .ttl(Duration::from_mins(1))
            .acquire()
            .await
            .unwrap();

        let locks: Vec<_> = (0..32)
            .map(|_| client.mutex("a").unwrap().local_queue(false))
            .collect();
        let tasks: Vec<_> = locks
            .into_iter()
            .map(|lock| tokio::spawn(async move { lock.acquire().await }))
            .collect();
        while holder.inspect("a").await.unwrap().waiters.len() < 32 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }

        reset_stats(&server);
        let start = clock::now();
        tokio::time::sleep(Duration::from_secs(5)).await;
        let heartbeats = requests(&server);
        let seconds = (clock::now() - start) as f64 / 1e9;

        // One heartbeat per waiter every 2 s to 2.2 s. No renewal of the holder is due.
        let max = 32.0 * (seconds / 2.0).ceil();
        assert!(
            (heartbeats as f64) <= max,
            "{heartbeats} requests in {seconds} s, at most {max}"
        );

        drop(guard);
        tasks.iter().for_each(tokio::task::JoinHandle::abort);
    });
}

const LOCK_COUNT: u64 = 100_000;

#[test]
fn registry_entry_takes_at_most_130_bytes() {
    let server = RedisServer::start();
    let space = Space::new(Space::DEFAULT_PREFIX).unwrap();
    let mut connection = server.connection();
    for first in (0..LOCK_COUNT).step_by(1_000) {
        let changes: Vec<Change> = (first..first + 1_000).map(hold_entry).collect();
        let client = ClientRegistry {
            client: 7,
            life: Duration::from_mins(1),
            client_info: "{}",
        };
        let call = registry(&space, client, &[], &changes);
        let mut eval = cmd("EVAL");
        eval.arg(call.script.source)
            .arg(call.keys().len())
            .arg(call.keys())
            .arg(call.args());
        eval.exec(&mut connection).unwrap();
    }
    let bytes = server.query::<u64>(&["MEMORY", "USAGE", &space.client(7), "SAMPLES", "0"]) as f64
        / LOCK_COUNT as f64;

    println!("a held lock in its client's registry: {bytes:.1} bytes");

    assert!(bytes <= 130.0, "{bytes}");
}

fn hold_entry(n: u64) -> Change {
    // Digits that look random, as those of a real claim do.
    let claim = ClaimId::new(7, (n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let resource = ResourceName::new(&format!("order:{n}:pay")).unwrap();
    Change {
        claim,
        age: Duration::ZERO,
        state: HoldState::Held,
        token: Token::new(0, 1_700_000_000_000_000 + n),
        resource,
    }
}

const RELEASE_DELAY: Duration = Duration::from_millis(20);

/// Measures hand-offs through a list and `BLPOP`. No hand-off through this server can be faster.
async fn blpop_hand_offs(server: &RedisServer, count: usize) -> Vec<u64> {
    let client = redis::Client::open(server.url()).unwrap();
    let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
    let mut sender = client
        .get_multiplexed_async_connection_with_config(&config)
        .await
        .unwrap();
    let mut receiver = client
        .get_multiplexed_async_connection_with_config(&config)
        .await
        .unwrap();
    let (times_tx, mut times_rx) = mpsc::unbounded_channel();
    let receiving = tokio::spawn(async move {
        for _ in 0..count {
            let _: redis::Value = redis::cmd("BLPOP")
                .arg("baton")
                .arg(0)
                .query_async(&mut receiver)
                .await
                .unwrap();
            times_tx.send(clock::now()).unwrap();
        }
    });
    let mut latencies = Vec::new();
    for _ in 0..count {
        tokio::time::sleep(RELEASE_DELAY).await;
        let start = clock::now();
        let _: redis::Value = redis::cmd("RPUSH")
            .arg("baton")
            .arg("x")
            .query_async(&mut sender)
            .await
            .unwrap();
        latencies.push(times_rx.recv().await.unwrap().saturating_sub(start));
    }
    receiving.await.unwrap();
    latencies
}

/// The time from the call of a release to the return of the waiter's acquire.
async fn lock_hand_offs(url: &str, count: usize) -> Vec<u64> {
    let one = Client::connect(url).await.unwrap();
    let two = Client::connect(url).await.unwrap();
    let locks = [one.mutex("a").unwrap(), two.mutex("a").unwrap()];
    let mut held = locks[0].acquire().await.unwrap();
    let mut latencies = Vec::new();
    for n in 0..count {
        let next = locks[(n + 1) % 2].clone();
        let (grant_tx, mut grant_rx) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let guard = next.acquire().await.unwrap();
            grant_tx.send((clock::now(), guard)).unwrap();
        });
        tokio::time::sleep(RELEASE_DELAY).await;
        let start = clock::now();
        held.release().await.unwrap();
        let (granted_at, guard) = grant_rx.recv().await.unwrap();
        latencies.push(granted_at.saturating_sub(start));
        held = guard;
    }
    held.release().await.unwrap();
    latencies
}

fn median(latencies: &mut [u64]) -> u64 {
    latencies.sort_unstable();
    latencies[latencies.len() / 2]
}

#[test]
fn hand_off_takes_at_most_10_times_as_long_as_blpop() {
    let server = RedisServer::start();
    let runtime = runtime();

    // The two alternate, so that both see the same load. Load can disturb a run, so one passing run
    // is enough: a waiter that polls takes more than a hundred times as long.
    let passes = || {
        let mut baseline = Vec::new();
        let mut measured = Vec::new();
        for _ in 0..4 {
            baseline.extend(runtime.block_on(blpop_hand_offs(&server, 50)));
            measured.extend(runtime.block_on(lock_hand_offs(&server.url(), 50)));
        }
        let baseline = median(&mut baseline);
        let measured = median(&mut measured);
        println!(
            "release to grant: {} µs, BLPOP {} µs",
            measured / 1_000,
            baseline / 1_000
        );
        measured as f64 / baseline as f64 <= 10.0
    };

    assert!((0..4).any(|_| passes()), "see above");
}

#[cfg(feature = "sqlite")]
#[test]
fn sqlite_hand_off_takes_at_most_20_ms() {
    let database = crate::support::sqlite::open();
    let mut latencies = runtime().block_on(lock_hand_offs(&database.url(), 200));
    let median = median(&mut latencies);
    println!("release to grant: {} µs", median / 1_000);
    assert!(median <= 20_000_000, "{median} ns");
}

/// Returns the library's connections, which differ from the test's own by their name.
fn connections(server: &RedisServer) -> Vec<String> {
    let list: String = server.query(&["CLIENT", "LIST"]);
    list.lines()
        .filter(|line| line.contains("name=leasehold"))
        .map(str::to_owned)
        .collect()
}

#[test]
fn many_locks_and_reconnects_use_at_most_three_connections() {
    let server = RedisServer::start();
    runtime().block_on(async {
        let client = Client::connect(&server.url()).await.unwrap();
        let mut guards = Vec::new();
        for n in 0..1_000 {
            guards.push(
                client
                    .mutex(format!("held:{n}"))
                    .unwrap()
                    .acquire()
                    .await
                    .unwrap(),
            );
        }
        let waiting: Vec<_> = (0..128)
            .map(|n| {
                let lock = client
                    .mutex(format!("held:{n}"))
                    .unwrap()
                    .local_queue(false);
                tokio::spawn(async move { lock.acquire().await })
            })
            .collect();
        while client
            .list()
            .await
            .unwrap()
            .iter()
            .filter(|info| !info.waiters.is_empty())
            .count()
            < 128
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(
            connections(&server).len() <= 3,
            "{:?}",
            connections(&server)
        );
        for _ in 0..100 {
            server.query::<()>(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
            server.query::<()>(&["CLIENT", "KILL", "TYPE", "pubsub"]);
            tokio::time::sleep(Duration::from_millis(20)).await;
            assert!(
                connections(&server).len() <= 3,
                "{:?}",
                connections(&server)
            );
        }
        drop(guards);
        for task in waiting {
            let result = tokio::time::timeout(Duration::from_mins(1), task).await;
            let _ = result.unwrap().unwrap().unwrap();
        }
        assert!(connections(&server).len() <= 3);
        client.shutdown().await;
    });

    assert_eq!(server.keys(), ["leasehold:\u{1}token"]);
}

#[test]
fn cancelled_acquires_leave_nothing_behind() {
    let server = RedisServer::start();
    runtime().block_on(async {
        let holder = Client::connect(&server.url()).await.unwrap();
        let canceller = Client::connect(&server.url()).await.unwrap();
        let guard = holder.mutex("held").unwrap().acquire().await.unwrap();
        for n in 0..100u64 {
            // Cancel acquires of a free and a held lock, after zero to a few round trips.
            let lock = canceller
                .mutex(if n % 3 == 0 { "free" } else { "held" })
                .unwrap();
            let timeout = Duration::from_micros(n * n * 37 % 1_500);
            let acquire = async move { lock.acquire().await };
            let _ = tokio::time::timeout(timeout, acquire).await;
        }
        guard.release().await.unwrap();
        let has_no_locks = |keys: &[String]| {
            keys.iter()
                .all(|key| key.contains("\u{1}client") || key.ends_with("\u{1}token"))
        };
        for _ in 0..400 {
            if has_no_locks(&server.keys()) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(has_no_locks(&server.keys()), "{:?}", server.keys());
        let channels: Vec<String> = server.query(&["PUBSUB", "CHANNELS"]);
        assert_eq!(channels.len(), 2, "one per client: {channels:?}");
        holder.shutdown().await;
        canceller.shutdown().await;
    });

    assert_eq!(server.keys(), ["leasehold:\u{1}token"]);
}

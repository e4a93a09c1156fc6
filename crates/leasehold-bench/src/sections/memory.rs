//! The server's memory per held lock and per waiter, and the memory that remains after release.
//!
//! The *registry* is the set of keys in which clients describe their claims for `list` and
//! `inspect`. It is counted apart from the locks. A `StepWorker` is a client process that acquires,
//! waits or releases on command.

use super::{Section, StepWorker, prepare_server, row};
use crate::contenders::{Kind, TTL};
use crate::server::Server;
use crate::thresholds::Check;
use crate::{Error, Options, table};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Matches the keys in which Leasehold describes its clients.
const REGISTRY_PATTERN: &str = "leasehold:\u{1}client*";

/// How many bytes count as noise: without clients, and while waiters send heartbeats.
const IDLE_TOLERANCE: f64 = 1_000.0;
const ACTIVE_TOLERANCE: f64 = 30_000.0;

/// How long memory usage must be stable. A registry is written at most once a second.
const SETTLE_DELAY: Duration = Duration::from_millis(500);
const LONG_SETTLE_DELAY: Duration = Duration::from_millis(1_200);

fn key(n: usize) -> String {
    format!("order:{n}:pay")
}

/// Measures waiters, and held locks against a bare `SET` of the same name and id.
pub fn measure(_: &mut Server, options: &Options) -> Result<Section, Error> {
    let (count, waiters) = if options.quick {
        (10_000, 1_000)
    } else {
        (100_000, 10_000)
    };
    // These can run in parallel: each has its own server, and byte counts do not depend on timing.
    let (bare, held, waiting) = std::thread::scope(|scope| {
        let bare = scope.spawn(|| measure_bare(count));
        let held = scope.spawn(|| measure_held(count, options));
        let waiting = measure_waiters(waiters, options);
        (bare.join(), held.join(), waiting)
    });
    let panicked = |_| "a memory measurement panicked";
    let bare = bare.map_err(panicked)??;
    let held = held.map_err(panicked)??;
    let waiting = waiting?;
    let intro = format!(
        "`used_memory` without connection buffers and Lua garbage, on a dedicated server, in the last of several rounds: {count} held locks of one client, {waiters} waiters of one \
         client for one lock. The registry tells `list` and `inspect` who holds and waits."
    );
    let mut rows = vec![row([
        "bytes",
        "of the lock",
        "of the registry",
        "left after release",
        "keys left",
    ])];
    rows.push(row([
        "bare `SET key id NX PX`",
        &table::number(bare),
        "–",
        "–",
        "–",
    ]));
    for (name, mem) in [("a held lock", &held), ("a waiter", &waiting)] {
        let [lock, registry, residue] = [mem.lock, mem.registry, mem.residue].map(table::number);
        rows.push(row([
            name,
            &lock,
            &registry,
            &residue,
            &mem.keys_left.join(" ").replace('\u{1}', "·"),
        ]));
    }
    let ratio = held.lock / bare;
    // The token counter is the only key that may remain.
    let is_counter = |key: &String| key.ends_with("token");
    let is_clean = |mem: &MemoryUsage| mem.residue < 1.0 && mem.keys_left.iter().all(is_counter);
    let [residue, actual, registry, waiter] = [
        held.residue.max(waiting.residue),
        ratio,
        held.registry,
        waiting.lock,
    ]
    .map(table::number);
    let checks = vec![
        Check::new(
            "bytes left for each lock or waiter after a release".into(),
            "0 (< 1)".into(),
            residue,
            is_clean(&held) && is_clean(&waiting),
        ),
        Check::new(
            "a held lock against a bare SET".into(),
            "≤ 1.1 ×".into(),
            actual,
            ratio <= 1.1,
        ),
        Check::new(
            "its bytes in the registry".into(),
            "≤ 130".into(),
            registry,
            held.registry <= 130.0,
        ),
        Check::new(
            "bytes of a waiter, registry apart".into(),
            "≤ 250".into(),
            waiter,
            waiting.lock <= 250.0,
        ),
    ];
    Ok(Section {
        name: "memory/cross".into(),
        intro,
        rows,
        checks,
        violations: Vec::new(),
    })
}

/// Bytes per lock or waiter. `residue` and `keys_left` are what remains after the release.
struct MemoryUsage {
    lock: f64,
    registry: f64,
    residue: f64,
    keys_left: Vec<String>,
}

/// Returns the memory used by data, excluding transient connection buffers and Lua garbage.
fn used_memory(server: &mut Server) -> Result<f64, Error> {
    server.query::<()>(&["EVAL", "collectgarbage()", "0"])?;
    let info = |server: &mut Server, field: &str| -> Result<f64, Error> {
        Ok(server.info("memory", field)?.parse()?)
    };
    Ok(info(server, "used_memory")? - info(server, "mem_clients_normal")?)
}

fn registry_bytes(server: &mut Server) -> Result<f64, Error> {
    let keys: Vec<String> = server.query(&["KEYS", REGISTRY_PATTERN])?;
    let mut bytes = 0.0;
    for key in keys {
        bytes += server
            .query::<Option<f64>>(&["MEMORY", "USAGE", &key, "SAMPLES", "0"])?
            .unwrap_or(0.0);
    }
    Ok(bytes)
}

/// Waits until background writes and the rehashing of resized hash tables have finished.
fn wait_until_stable(server: &mut Server, tolerance: f64, period: Duration) -> Result<(), Error> {
    let deadline = Instant::now() + Duration::from_secs(8);
    let mut last = (0.0, 0.0);
    let mut stable_since = Instant::now();
    while Instant::now() < deadline && stable_since.elapsed() < period {
        sleep(Duration::from_millis(100));
        let current = (registry_bytes(server)?, used_memory(server)?);
        if current.0 != last.0 || (current.1 - last.1).abs() > tolerance {
            last = current;
            stable_since = Instant::now();
        }
    }
    Ok(())
}

fn measure_bare(count: usize) -> Result<f64, Error> {
    let mut server = Server::start()?;
    prepare_server(&mut server)?;
    let before = used_memory(&mut server)?;
    for start in (0..count).step_by(1_000) {
        let mut batch = redis::pipe();
        for n in start..(start + 1_000).min(count) {
            let id = format!("{n:032x}");
            batch
                .cmd("SET")
                .arg(format!("leasehold:{}", key(n)))
                .arg(id)
                .arg("NX")
                .arg("PX")
                .arg(TTL.as_millis() as u64 * 10)
                .ignore();
        }
        batch.exec(server.connection())?;
    }
    wait_until_stable(&mut server, IDLE_TOLERANCE, SETTLE_DELAY)?;
    Ok((used_memory(&mut server)? - before) / count as f64)
}

fn measure_held(count: usize, options: &Options) -> Result<MemoryUsage, Error> {
    let keys: Vec<String> = (0..count).map(key).collect();
    measure_warm(count, options, |server| {
        let mut worker = StepWorker::start(server, Kind::Ours, keys.clone(), options)?;
        let growth = run_step(server, &mut worker, "acquire")?;
        worker.step("release")?;
        worker.finish()?;
        Ok(growth)
    })
}

fn measure_waiters(count: usize, options: &Options) -> Result<MemoryUsage, Error> {
    measure_warm(count, options, |server| {
        let mut holder = StepWorker::start(server, Kind::OursViaRedis, vec![key(0)], options)?;
        holder.step("acquire")?;
        let mut waiters =
            StepWorker::start(server, Kind::OursViaRedis, vec![key(0); count], options)?;
        let growth = run_step(server, &mut waiters, "wait")?;
        waiters.step("release")?;
        waiters.finish()?;
        holder.step("release")?;
        holder.finish()?;
        Ok(growth)
    })
}

/// Runs a step. Returns the bytes that it adds in total, and to the registries alone.
fn run_step(server: &mut Server, worker: &mut StepWorker, step: &str) -> Result<(f64, f64), Error> {
    wait_until_stable(server, ACTIVE_TOLERANCE, SETTLE_DELAY)?;
    let before = (used_memory(server)?, registry_bytes(server)?);
    worker.step(step)?;
    wait_until_stable(server, ACTIVE_TOLERANCE, LONG_SETTLE_DELAY)?;
    Ok((
        used_memory(server)? - before.0,
        registry_bytes(server)? - before.1,
    ))
}

/// Runs `round` until a new server has grown its own buffers. Then runs it once more to measure the
/// cost of `count` items and the memory that remains.
fn measure_warm(
    count: usize,
    options: &Options,
    round: impl Fn(&mut Server) -> Result<(f64, f64), Error>,
) -> Result<MemoryUsage, Error> {
    let mut server = Server::start()?;
    prepare_server(&mut server)?;
    for _ in 0..if options.quick { 1 } else { 2 } {
        round(&mut server)?;
    }
    // The server checks the buffers of its connections once a second.
    wait_until_stable(&mut server, IDLE_TOLERANCE, LONG_SETTLE_DELAY)?;
    let before = used_memory(&mut server)?;
    let (total, registry) = round(&mut server)?;
    wait_until_stable(&mut server, IDLE_TOLERANCE, LONG_SETTLE_DELAY)?;
    let per_item = |bytes: f64| bytes / count as f64;
    let residue = (used_memory(&mut server)? - before).max(0.0);
    let mut keys_left: Vec<String> = server.query(&["KEYS", "*"])?;
    keys_left.sort();
    Ok(MemoryUsage {
        lock: per_item(total - registry),
        registry: per_item(registry),
        residue: per_item(residue),
        keys_left,
    })
}

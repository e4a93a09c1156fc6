//! Measures contention for one lock, with Leasehold or with the published Redlock algorithm.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Acquires the lock, works and releases it. Returns the waiting time.
pub type Cycle = Box<dyn FnMut() -> Duration>;

/// The throughput and tail latency of a contended lock.
#[derive(Debug)]
pub struct ContentionStats {
    /// Grants per second.
    pub grants_per_s: f64,
    /// The 99th percentile of the waiting time.
    pub p99: Duration,
    /// The 99th percentile of grants to other clients during a wait. Independent of machine load.
    pub p99_overtaken: u64,
}

/// Runs `count` clients for `duration`, each in a loop on its own thread.
pub fn contend(
    count: usize,
    duration: Duration,
    new_cycle: impl Fn(usize) -> Cycle + Send + Sync,
) -> ContentionStats {
    let new_cycle = &new_cycle;
    let end = Instant::now() + duration;
    let grants = &AtomicU64::new(0);
    let waits: Vec<(Duration, u64)> = std::thread::scope(|scope| {
        let spawn_client = |number| {
            scope.spawn(move || {
                let mut cycle = new_cycle(number);
                let mut measure = || {
                    let before = grants.load(Ordering::SeqCst);
                    let waited = cycle();
                    (waited, grants.fetch_add(1, Ordering::SeqCst) - before)
                };
                std::iter::from_fn(|| (Instant::now() < end).then(&mut measure)).collect::<Vec<_>>()
            })
        };
        let clients: Vec<_> = (0..count).map(spawn_client).collect();
        clients
            .into_iter()
            .flat_map(|client| client.join().unwrap())
            .collect()
    });
    let p99_index = waits.len() * 99 / 100;
    let (mut times, mut overtaken): (Vec<Duration>, Vec<u64>) = waits.into_iter().unzip();
    times.sort_unstable();
    overtaken.sort_unstable();
    let grants_per_s = times.len() as f64 / duration.as_secs_f64();
    ContentionStats {
        grants_per_s,
        p99: times[p99_index],
        p99_overtaken: overtaken[p99_index],
    }
}

/// Returns a cycle that holds any kind of lock for 10 ms.
pub fn client<G>(acquire: impl Fn() -> G + 'static, release: impl Fn(G) + 'static) -> Cycle {
    Box::new(move || {
        let started = Instant::now();
        let guard = acquire();
        let waited = started.elapsed();
        std::thread::sleep(Duration::from_millis(10));
        release(guard);
        waited
    })
}

/// Returns a 10 ms cycle of the published algorithm, with the usual backoff of 50 to 250 ms.
pub fn textbook_redlock(ports: &[u16], number: usize) -> Cycle {
    let connect = |port: &u16| {
        redis::Client::open(format!("redis://127.0.0.1:{port}"))
            .unwrap()
            .get_connection()
            .unwrap()
    };
    let mut servers: Vec<redis::Connection> = ports.iter().map(connect).collect();
    let mut broadcast = move |command: &redis::Cmd| {
        let packed = command.get_packed_command();
        servers
            .iter_mut()
            .for_each(|server| server.send_packed_command(&packed).unwrap());
        let replies = servers
            .iter_mut()
            .map(|server| server.recv_response().unwrap());
        replies
            .collect::<Vec<_>>()
            .iter()
            .filter(|reply| **reply == redis::Value::Okay)
            .count()
    };
    let mut set = redis::cmd("SET");
    let mut release = redis::cmd("EVAL");
    set.arg("textbook")
        .arg(number)
        .arg("NX")
        .arg("PX")
        .arg(30_000);
    let delete_own =
        "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end";
    release.arg(delete_own).arg(1).arg("textbook").arg(number);
    let majority = ports.len() / 2 + 1;
    let mut rng_state = number as u64 + 1;
    Box::new(move || {
        let started = Instant::now();
        while broadcast(&set) < majority {
            broadcast(&release);
            // A linear congruential generator, whose high bits are the random ones.
            rng_state = rng_state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            std::thread::sleep(Duration::from_millis(50 + (rng_state >> 33) % 200));
        }
        let waited = started.elapsed();
        std::thread::sleep(Duration::from_millis(10));
        broadcast(&release);
        waited
    })
}

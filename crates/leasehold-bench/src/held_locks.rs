//! Measures the CPU time and memory that many held locks cost the client and Redis.

use crate::comparisons::rust_worker::new_runtime;
use crate::contenders::TTL;
use crate::server::Server;
use crate::table::{self, Section};
use crate::targets::Check;
use crate::{Error, Options, clock};
use leasehold::{Client, Guard};
use std::time::Instant;
use std::{fs, thread};

pub const NAME: &str = "held-locks";

const LOCKS: usize = 100_000;
const QUICK_LOCKS: usize = 10_000;

const MAX_CLIENT_CORES: f64 = 0.15;

/// What the client or the server has used so far.
struct Usage {
    cpu_seconds: f64,
    bytes: f64,
}

/// This process is the client, so its heap must not have grown in another benchmark.
pub fn measure(options: &Options) -> Result<Section, Error> {
    let count = if options.quick { QUICK_LOCKS } else { LOCKS };
    let mut server = Server::start()?;
    let runtime = new_runtime(options.workers)?;
    let client = runtime.block_on(Client::connect(&server.url()))?;

    let idle = read_usage(&mut server)?;
    let guards = runtime.block_on(acquire_all(&client, count))?;

    // In one TTL, each lock is renewed three times, and would have expired otherwise.
    let before = read_usage(&mut server)?;
    let started = Instant::now();
    thread::sleep(TTL);
    let after = read_usage(&mut server)?;
    let seconds = started.elapsed().as_secs_f64();

    if guards.iter().any(|guard| guard.remaining() < TTL / 3) {
        return Err("a lock was lost, or is in doubt".into());
    }

    let cores = |side: usize| (after[side].cpu_seconds - before[side].cpu_seconds) / seconds;
    let mut rows = vec![
        ["", "CPU, cores", "bytes per lock"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for (side, name) in ["client", "Redis"].into_iter().enumerate() {
        let bytes = (after[side].bytes - idle[side].bytes) / count as f64;
        rows.push(vec![
            name.into(),
            table::number(cores(side)),
            table::number(bytes),
        ]);
    }

    Ok(Section {
        name: NAME.into(),
        intro: format!("one client holds {count} locks for their TTL of {TTL:?}"),
        rows,
        checks: vec![Check::new(
            format!("{NAME}: client CPU"),
            format!("≤ {MAX_CLIENT_CORES} cores"),
            table::number(cores(0)),
            cores(0) <= MAX_CLIENT_CORES,
        )],
    })
}

async fn acquire_all(client: &Client, count: usize) -> Result<Vec<Guard>, Error> {
    let mut guards = Vec::with_capacity(count);
    for order in 0..count {
        let lock = client.mutex(format!("order:{order}:pay"))?.ttl(TTL);
        guards.push(lock.acquire().await?);
    }
    Ok(guards)
}

/// Returns the client's usage, and then the server's.
fn read_usage(server: &mut Server) -> Result<[Usage; 2], Error> {
    let status = fs::read_to_string("/proc/self/status")?;
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let resident = resident.ok_or("the kernel reports no resident memory")?;
    let kibibytes: f64 = resident.trim_end_matches("kB").trim().parse()?;

    Ok([
        Usage {
            cpu_seconds: clock::cpu_time() as f64 / 1e9,
            bytes: kibibytes * 1024.0,
        },
        Usage {
            cpu_seconds: server.cpu_seconds()?,
            bytes: server.used_bytes()?,
        },
    ])
}

//! What the renewals of many short leases cost the client and the server.

use super::{Section, StepWorker, prepare_server, row};
use crate::contenders::Kind;
use crate::server::Server;
use crate::thresholds::Check;
use crate::worker::Spec;
use crate::{Error, Options, table};
use std::thread::sleep;
use std::time::{Duration, Instant};

pub const NAME: &str = "renewals/cross";

const LOCK_COUNT: usize = 20_000;
const TTL: Duration = Duration::from_secs(10);

/// Holds the locks, and measures CPU time once their renewals have spread out.
pub fn measure(server: &mut Server, options: &Options) -> Result<Section, Error> {
    let duration = if options.quick { TTL } else { TTL * 3 };
    prepare_server(server)?;
    let mut worker = StepWorker::start_with(&Spec {
        kind: Kind::Ours,
        url: server.url(),
        keys: (0..LOCK_COUNT).map(|n| format!("order:{n}:pay")).collect(),
        workers: options.workers,
        ttl: TTL,
    })?;
    worker.step("acquire")?;
    sleep(duration / 3);

    let started = Instant::now();
    let server_before = server.cpu_time()?;
    let before = worker.step("status")?;
    sleep(duration);
    let after = worker.step("status")?;
    let cores = |cpu: u64| cpu as f64 / started.elapsed().as_nanos() as f64;
    let server_cores = cores(server.cpu_time()? - server_before);
    let client_cores = cores(after.cpu - before.cpu);

    worker.step("release")?;
    worker.finish()?;

    let [client_text, server_text] = [client_cores, server_cores].map(table::number);
    let lost = after.lost.to_string();
    let check = |side: &str, cores: f64, limit: f64| {
        Check::new(
            format!("{side} CPU for {LOCK_COUNT} locks with a TTL of {TTL:?}"),
            format!("≤ {limit} core"),
            table::number(cores),
            cores <= limit && after.lost == 0,
        )
    };
    Ok(Section {
        name: NAME.into(),
        intro: format!(
            "{LOCK_COUNT} locks of one client, TTL {TTL:?}, held for {duration:?}, one run."
        ),
        rows: vec![
            row(["client CPU, cores", "server CPU, cores", "lost"]),
            row([&client_text, &server_text, &lost]),
        ],
        checks: vec![
            check("client", client_cores, 0.077),
            check("server", server_cores, 0.058),
        ],
        violations: Vec::new(),
    })
}

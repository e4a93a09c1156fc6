//! Redlock with distant servers, with failed servers, and against the published algorithm.

use super::{Section, row};
use crate::delay::DelayProxy;
use crate::server::Server;
use crate::stats::{percentile, spread};
use crate::thresholds::Check;
use crate::{Error, Options, table};
use leasehold::Client;
use leasehold_testkit::crowd::{self, Cycle, contend, textbook_redlock};
use std::time::{Duration, Instant};

const DELAY: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    Frozen,
    Killed,
}

/// Each case: name, number of servers, failure of a minority, and index of its baseline case.
const CASES: [(&str, usize, Option<Failure>, usize); 6] = [
    ("one, by `redis://`", 1, None, 0),
    ("three", 3, None, 0),
    ("five", 5, None, 0),
    ("three, one of them frozen", 3, Some(Failure::Frozen), 1),
    ("three, one of them killed", 3, Some(Failure::Killed), 1),
    ("five, two of them frozen", 5, Some(Failure::Frozen), 2),
];

/// Measures an uncontended acquire and release on distant servers.
pub fn measure_distance(server: &mut Server, options: &Options) -> Result<Section, Error> {
    let round_trip = DelayProxy::start(server.port(), DELAY)?.measure_round_trip()?;
    let mut section = Section {
        name: "redlock-distance/cross".into(),
        intro: format!(
            "An uncontended acquire and release across a round trip of {round_trip:.1?}. The best p50 of all repetitions."
        ),
        rows: vec![row(["servers", "p50", "×", "of"])],
        ..Section::default()
    };
    let mut best = [f64::MAX; CASES.len()];
    for _ in 0..options.repeats() {
        for (best, (_, count, failure, _)) in best.iter_mut().zip(CASES) {
            *best = best.min(median_cycle(count, failure, options)?);
        }
    }
    for (p50, (servers, _, _, base)) in best.into_iter().zip(CASES) {
        let ratio = p50 / best[base];
        let base = CASES[base].0;
        section.rows.push(row([
            servers,
            &table::time(p50),
            &table::number(ratio),
            base,
        ]));
        if servers != base {
            let name = format!("redlock: {servers}, against {base}, lock and release");
            section.checks.push(Check::new(
                name,
                "≤ 1.2 ×".into(),
                table::number(ratio),
                ratio <= 1.2,
            ));
        }
    }
    Ok(section)
}

/// Returns the median nanoseconds per cycle on `count` servers. `failure` affects a minority.
fn median_cycle(count: usize, failure: Option<Failure>, options: &Options) -> Result<f64, Error> {
    let mut servers = (0..count)
        .map(|_| Server::start())
        .collect::<Result<Vec<Server>, Error>>()?;
    let proxies = servers
        .iter()
        .map(|server| DelayProxy::start(server.port(), DELAY))
        .collect::<Result<Vec<_>, _>>()?;
    let hosts: Vec<String> = proxies
        .iter()
        .map(|proxy| format!("127.0.0.1:{}", proxy.port()))
        .collect();
    let scheme = if count == 1 { "redis" } else { "redlock" };
    let url = format!("{scheme}://{}", hosts.join(","));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(options.workers)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let lock = Client::connect(&url).await?.mutex("a")?;
        lock.acquire().await?.release().await?;
        let minority = (count - 1) / 2;
        match failure {
            Some(Failure::Frozen) => servers[..minority].iter().for_each(Server::freeze),
            Some(Failure::Killed) => drop(servers.drain(..minority)),
            None => {}
        }
        let mut times = Vec::new();
        for _ in 0..if options.quick { 50 } else { 100 } {
            let started = Instant::now();
            lock.acquire().await?.release().await?;
            times.push(u64::try_from(started.elapsed().as_nanos())?);
        }
        times.sort_unstable();
        Ok(percentile(&times, 0.5) as f64)
    })
}

/// Measures many clients that contend for one lock, alternating with the published algorithm.
pub fn measure_crowd(_: &mut Server, options: &Options) -> Result<Section, Error> {
    let mut section = Section {
        name: "redlock-crowd/cross".into(),
        intro: "Clients hold one lock on three servers for 10 ms each. The peer is the published algorithm, which pauses for 50 to \
                 250 ms after a failed round."
            .into(),
        rows: vec![row(["clients", "grants/s", "× published", "p99 wait", "published", "×"])],
        ..Section::default()
    };
    let duration = Duration::from_secs(if options.quick { 2 } else { 10 });
    for count in [8, 64] {
        let servers = (0..3)
            .map(|_| Server::start())
            .collect::<Result<Vec<Server>, Error>>()?;
        let ports: Vec<u16> = servers.iter().map(Server::port).collect();
        let hosts: Vec<String> = ports
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        let url = format!("redlock://{}", hosts.join(","));
        let runs = (0..options.repeats()).map(|_| {
            let published = contend(count, duration, |number| textbook_redlock(&ports, number));
            (contend(count, duration, |_| our_client(&url)), published)
        });
        let runs: Vec<_> = runs.collect();
        let median = |values: Vec<f64>| spread(&values).map_or(0.0, |spread| spread.median);
        let grants: Vec<f64> = runs
            .iter()
            .map(|(ours, published)| ours.grants_per_s / published.grants_per_s)
            .collect();
        let waits: Vec<f64> = runs
            .iter()
            .map(|(ours, published)| ours.p99.div_duration_f64(published.p99))
            .collect();
        let [ours_p99, published_p99] = [
            median(
                runs.iter()
                    .map(|(ours, _)| ours.p99.as_nanos() as f64)
                    .collect(),
            ),
            median(
                runs.iter()
                    .map(|(_, published)| published.p99.as_nanos() as f64)
                    .collect(),
            ),
        ];
        section.rows.push(row([
            &count.to_string(),
            &table::median(
                &runs
                    .iter()
                    .map(|(ours, _)| ours.grants_per_s)
                    .collect::<Vec<_>>(),
            ),
            &table::ratio(&grants),
            &table::time(ours_p99),
            &table::time(published_p99),
            &table::ratio(&waits),
        ]));
        let name =
            |metric| format!("redlock: {count} clients against the published algorithm, {metric}");
        let actual = table::ratio(&grants);
        let passed = median(grants) >= 0.8;
        section.checks.push(Check::new(
            name("grants/s"),
            "≥ 0.8 ×".into(),
            actual,
            passed,
        ));
        let actual = table::ratio(&waits);
        let passed = median(waits) <= 0.5;
        section.checks.push(Check::new(
            name("p99 wait"),
            "≤ 0.5 ×".into(),
            actual,
            passed,
        ));
    }
    Ok(section)
}

fn our_client(url: &str) -> Cycle {
    let client = leasehold::blocking::Client::connect(url).expect("the test servers are up");
    let lock = client.mutex("ours").expect("the name is valid");
    crowd::client(
        move || lock.acquire().expect("the test servers are up"),
        |guard| {
            guard.release().expect("the test servers are up");
        },
    )
}

//! How long another process waits for a lock that 16 tasks of one process hand off to each other.

use super::{Section, row};
use crate::contenders::Kind;
use crate::placement::Placement;
use crate::record::HoldTime;
use crate::run::{Workload, run};
use crate::server::Server;
use crate::stats::percentile;
use crate::thresholds::Check;
use crate::{Error, Options, table};
use std::time::Duration;

/// How long a process may hand a lock off between its own tasks before it yields to others.
const MAX_LOCAL_TENURE: Duration = Duration::from_millis(50);

/// Measures the waits for hold times of 0, 1 and 100 ms.
pub fn measure(server: &mut Server, options: &Options) -> Result<Section, Error> {
    let mut section = Section {
        name: "rival/cross".into(),
        intro: "16 tasks of one process hand a lock to each other, while one task of another process waits at the head of the server's queue."
            .into(),
        rows: vec![row(["hold", "rival's waits", "p50", "p99", "max", "bound"])],
        ..Section::default()
    };
    let rtt = measure_rtt(server, options)?;
    for hold_ms in [0, 1, 100] {
        // The rival waits for the other process's tenure, its last hold, and two round trips.
        let bound = MAX_LOCAL_TENURE + Duration::from_millis(hold_ms) + 2 * rtt;
        let waits = measure_waits(server, options, hold_ms, &mut section.violations)?;
        let wait_at = |quantile: f64| percentile(&waits, quantile) as f64;
        let count = waits.len().to_string();
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| table::time(wait_at(quantile)));
        let limit = table::time(bound.as_nanos() as f64);
        section.rows.push(row([
            &format!("{hold_ms} ms"),
            &count,
            &p50,
            &p99,
            &max,
            &limit,
        ]));
        let name = format!("p99 wait of a rival process, holds of {hold_ms} ms");
        let passed = !waits.is_empty() && wait_at(0.99) <= bound.as_nanos() as f64;
        section
            .checks
            .push(Check::new(name, format!("≤ {limit}"), p99, passed));
    }
    Ok(section)
}

fn workload(hold_ms: u64, duration: Duration) -> Workload {
    Workload {
        placement: Placement::Cross,
        processes: 2,
        tasks: 16,
        rival_tasks: Some(1),
        one_key: true,
        hold: HoldTime::ms(hold_ms, hold_ms),
        warmup: Duration::from_millis(100),
        duration,
    }
}

/// Returns the round-trip time: the median time of an uncontended `SET NX`.
fn measure_rtt(server: &mut Server, options: &Options) -> Result<Duration, Error> {
    let workload = Workload {
        processes: 1,
        tasks: 1,
        rival_tasks: None,
        ..workload(0, Duration::from_millis(200))
    };
    let outcome = run(server, Kind::Bare, &workload, options)?;
    Ok(Duration::from_nanos(percentile(&outcome.waits, 0.5)))
}

fn measure_waits(
    server: &mut Server,
    options: &Options,
    hold_ms: u64,
    violations: &mut Vec<String>,
) -> Result<Vec<u64>, Error> {
    let (repeats, millis) = match (options.quick, hold_ms) {
        (true, 100) => (1, 1_500),
        (true, _) => (1, 500),
        (false, 100) => (5, 3_000),
        (false, _) => (5, 1_000),
    };
    let mut waits = Vec::new();
    for _ in 0..options.repeat.map_or(repeats, usize::from) {
        let outcome = run(
            server,
            Kind::Ours,
            &workload(hold_ms, Duration::from_millis(millis)),
            options,
        )?;
        waits.extend(outcome.rival_waits);
        violations.extend(
            outcome
                .violations
                .iter()
                .map(|violation| format!("rival/cross, hold {hold_ms} ms: {violation}")),
        );
    }
    waits.sort_unstable();
    Ok(waits)
}

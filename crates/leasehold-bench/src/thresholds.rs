//! The performance targets of the library, checked against the medians.
//!
//! The numbers are the project's own goals. Most are ratios to another lock in the same *group*, a
//! workload whose name is `WORKLOAD/PLACEMENT/SIZE`. `Ours` is Leasehold, and `OursViaRedis` is
//! Leasehold without in-memory hand-offs. `Bare` is a plain `SET NX` lock; `Blpop` and `Fifo` are
//! minimal queues on the server.

use crate::contenders::Kind;
use crate::groups::{GroupRuns, Metric};
use crate::run::Outcome;
use crate::stats::{percentile, spread};
use crate::table;

/// One target, and whether the run met it.
#[derive(Clone, Debug)]
pub struct Check {
    pub name: String,
    pub target: String,
    pub actual: String,
    pub passed: bool,
}

impl Check {
    pub fn new(name: String, target: String, actual: String, passed: bool) -> Check {
        Check {
            name,
            target,
            actual,
            passed,
        }
    }
}

/// Renders the table of all checks.
pub fn render(checks: &[Check]) -> String {
    let mut rows = vec![
        ["check", "target", "measured", "result"]
            .map(str::to_owned)
            .to_vec(),
    ];
    let verdict = |check: &Check| if check.passed { "PASS" } else { "MISS" };
    rows.extend(checks.iter().map(|check| {
        vec![
            check.name.clone(),
            check.target.clone(),
            check.actual.clone(),
            verdict(check).to_owned(),
        ]
    }));
    table::render(&rows)
}

/// Checks the targets of one group whose contenders ran.
pub fn check_group(runs: &GroupRuns) -> Vec<Check> {
    let group = &runs.group;
    let parts: Vec<&str> = group.name.split('/').collect();
    let tasks = parts[2].trim_end_matches("-tasks");
    match parts[0] {
        "uncontended" => check_uncontended(runs, tasks),
        // With many tasks the CPU is saturated, so recording metrics costs more of the throughput.
        "observed" => {
            let min = if tasks == "1" { 0.97 } else { 0.9 };
            min_ratio(runs, [Kind::OursWithMetrics, Kind::Ours], min)
                .into_iter()
                .collect()
        }
        "one-key" => check_one_key(runs, tasks),
        "latency" => check_latency(runs, parts[1]),
        _ => Vec::new(),
    }
}

fn min_ratio(runs: &GroupRuns, kinds: [Kind; 2], min: f64) -> Option<Check> {
    let [kind, baseline] = kinds;
    let metric = runs.group.metric;
    let ratios = runs.ratios(kind, baseline, |outcome| metric.value(outcome));
    let median = spread(&ratios)?.median;
    let name = format!(
        "{}: {kind} against {baseline}, {}",
        runs.group.name,
        metric.name()
    );
    Some(Check::new(
        name,
        format!("≥ {min} ×"),
        table::ratio(&ratios),
        median >= min,
    ))
}

fn check_uncontended(runs: &GroupRuns, tasks: &str) -> Vec<Check> {
    // Concurrent claims share one command for their tokens. A single task needs one for each claim.
    let (min_speed, max_server_cpu) = match tasks {
        "64" => (1.15, 0.8),
        "16" => (1.0, 1.45),
        _ => (0.85, 1.45),
    };

    let checks = [
        min_ratio(runs, [Kind::Ours, Kind::Bare], min_speed),
        check_server_cpu(runs, max_server_cpu),
        if tasks == "16" {
            check_lead_over_rslock(runs)
        } else {
            None
        },
    ];
    checks.into_iter().flatten().collect()
}

fn check_server_cpu(runs: &GroupRuns, max: f64) -> Option<Check> {
    let ratios = runs.ratios(Kind::Ours, Kind::Bare, |outcome| outcome.server_cpu);
    let passed = spread(&ratios)?.median <= max;
    let name = format!("{}: ours against bare, server CPU", runs.group.name);
    Some(Check::new(
        name,
        format!("≤ {max} ×"),
        table::ratio(&ratios),
        passed,
    ))
}

fn check_lead_over_rslock(runs: &GroupRuns) -> Option<Check> {
    let ratios = runs.ratios(Kind::Ours, Kind::Rslock, |outcome| outcome.cycles);
    let ratio = spread(&ratios)?.median;

    let name = format!("{}: ours against rslock, cycles/s", runs.group.name);
    Some(Check::new(
        name,
        "> 1 ×".into(),
        table::number(ratio),
        ratio > 1.0,
    ))
}

fn check_one_key(runs: &GroupRuns, tasks: &str) -> Vec<Check> {
    let is_multi_process = tasks == "4x16";
    let min = match tasks {
        "2" => 3.0,
        "4x16" => 2.0,
        _ => 10.0,
    };
    let mut checks: Vec<Check> = min_ratio(runs, [Kind::Ours, Kind::Blpop], min)
        .into_iter()
        .collect();
    checks.extend(
        median_of(runs, Kind::Ours, "Jain", |outcome| outcome.jain).map(|check| check(is_fair)),
    );
    if is_multi_process {
        checks.extend(min_ratio(runs, [Kind::OursViaRedis, Kind::Fifo], 0.35));
        checks.extend(
            median_of(runs, Kind::OursViaRedis, "Jain", |outcome| outcome.jain)
                .map(|check| check(is_fair)),
        );
        let longest = |outcome: &Outcome| outcome.wait_percentile(1.0) / outcome.mean_wait();
        let longest = median_of(
            runs,
            Kind::OursViaRedis,
            "longest wait against the mean",
            longest,
        );
        checks.extend(longest.map(|check| check(|value| ("≤ 3 ×", value <= 3.0))));
        let requests = median_of(
            runs,
            Kind::OursViaRedis,
            "requests per hand-off",
            |outcome| outcome.requests,
        );
        // A claim, the renewal of its grant, and a release.
        checks.extend(requests.map(|check| check(|value| ("≤ 3.2", value <= 3.2))));
    }
    checks
}

fn is_fair(value: f64) -> (&'static str, bool) {
    ("≥ 0.99", value >= 0.99)
}

/// Returns a function that completes the check of a median, or `None` if `kind` did not run. Its
/// argument gets the median, and returns the text of the target and whether it is met.
fn median_of<J: FnOnce(f64) -> (&'static str, bool)>(
    runs: &GroupRuns,
    kind: Kind,
    label: &str,
    metric: impl Fn(&Outcome) -> f64,
) -> Option<impl FnOnce(J) -> Check> {
    let stats = spread(&runs.values(kind, metric))?;
    let name = format!("{}: {kind}, {label}", runs.group.name);
    Some(move |threshold: J| {
        let (target, passed) = threshold(stats.median);
        Check::new(name, target.into(), table::number(stats.median), passed)
    })
}

fn check_latency(runs: &GroupRuns, placement: &str) -> Vec<Check> {
    let metric = Metric::Latency;
    let ratios = runs.ratios(Kind::OursViaRedis, Kind::Blpop, |outcome| {
        metric.value(outcome)
    });
    let Some(p50) = spread(&ratios) else {
        return Vec::new();
    };
    let name = |label: &str| format!("latency/{placement}: release to grant {label} against BLPOP");
    let max = if placement == "same" { 4.0 } else { 3.5 };
    let p99 =
        |kind: Kind| percentile(&runs.samples(kind, |outcome| &outcome.latencies), 0.99) as f64;
    let p99_ratio = p99(Kind::OursViaRedis) / p99(Kind::Blpop);
    vec![
        Check::new(
            name("p50"),
            format!("≤ {max} ×"),
            table::ratio(&ratios),
            p50.median <= max,
        ),
        Check::new(
            name("p99"),
            "≤ 4 ×".into(),
            table::number(p99_ratio),
            p99_ratio <= 4.0,
        ),
    ]
}

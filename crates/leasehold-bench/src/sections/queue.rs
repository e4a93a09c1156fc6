//! The server's cost per hand-off with a short queue and with a long queue.

use super::{Section, row};
use crate::contenders::Kind;
use crate::placement::Placement;
use crate::record::HoldTime;
use crate::run::{Outcome, Workload, run};
use crate::server::Server;
use crate::stats::{ratios, spread};
use crate::thresholds::Check;
use crate::{Error, Options, table};
use std::time::Duration;

const SHORT_QUEUE: usize = 10;
const LONG_QUEUE: usize = 10_000;

/// Measures both queue lengths in alternating runs.
pub fn measure(server: &mut Server, options: &Options) -> Result<Section, Error> {
    let mut section = Section {
        name: "queue/cross".into(),
        intro: "Server CPU time per hand-off, with 10 and with 10 000 tasks of one process in its queue \
                (no local queue), including their heartbeats."
            .into(),
        rows: vec![row([
            "contender",
            "µs, 10 waiters",
            "µs, 10 000",
            "ratio",
            "requests/hand-off, 10",
            "10 000",
            "hand-offs/s, 10",
            "10 000",
        ])],
        ..Section::default()
    };
    for kind in [Kind::OursViaRedis, Kind::Fifo]
        .into_iter()
        .take(if options.quick { 1 } else { 2 })
    {
        let mut short = Vec::new();
        let mut long = Vec::new();
        let repeats = match (options.quick, kind) {
            (true, _) => 1,
            (false, Kind::Fifo) => 2,
            (false, _) => 5,
        };
        for _ in 0..options.repeat.map_or(repeats, usize::from) {
            short.push(run(
                server,
                kind,
                &workload(SHORT_QUEUE, options.quick),
                options,
            )?);
            long.push(run(
                server,
                kind,
                &workload(LONG_QUEUE, options.quick),
                options,
            )?);
        }
        let violations = short
            .iter()
            .chain(&long)
            .flat_map(|outcome| &outcome.violations);
        section
            .violations
            .extend(violations.map(|violation| format!("queue/cross, {kind}: {violation}")));
        let values = |outcomes: &[Outcome], metric: fn(&Outcome) -> f64| {
            outcomes.iter().map(metric).collect::<Vec<f64>>()
        };
        // `server_cpu` is in seconds per 10 000 cycles, so 100 times that is µs per cycle.
        let cost = |outcome: &Outcome| outcome.server_cpu * 100.0;
        let ratio = ratios(&values(&long, cost), &values(&short, cost));
        let costs = [(&short, cost as fn(&Outcome) -> f64), (&long, cost)]
            .map(|(r, metric)| table::median(&values(r, metric)));
        let requests =
            [&short, &long].map(|r| table::median(&values(r, |outcome| outcome.requests)));
        let rate = [&short, &long].map(|r| table::median(&values(r, |outcome| outcome.hand_offs)));
        let ratio_text = table::ratio(&ratio);
        section.rows.push(row([
            kind.name(),
            &costs[0],
            &costs[1],
            &ratio_text,
            &requests[0],
            &requests[1],
            &rate[0],
            &rate[1],
        ]));
        if kind == Kind::OursViaRedis {
            let passed = spread(&ratio).is_some_and(|ratio| ratio.median <= 1.5);
            let name = "server time per hand-off, 10 000 waiters against 10";
            section.checks.push(Check::new(
                name.into(),
                "≤ 1.5 ×".into(),
                ratio_text,
                passed,
            ));
        }
    }
    Ok(section)
}

fn workload(tasks: usize, quick: bool) -> Workload {
    let ms = Duration::from_millis;
    let warmup = match tasks {
        // By then every waiter must be in the queue.
        LONG_QUEUE => ms(1_800),
        _ => ms(200),
    };
    let duration = if quick { ms(500) } else { ms(1_000) };
    Workload {
        placement: Placement::Cross,
        processes: 1,
        tasks,
        rival_tasks: None,
        one_key: true,
        hold: HoldTime::NONE,
        warmup,
        duration,
    }
}

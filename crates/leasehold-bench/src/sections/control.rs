//! The negative control: a run without any lock, which the safety check must detect.

use super::{Section, row};
use crate::contenders::Kind;
use crate::placement::Placement;
use crate::record::HoldTime;
use crate::run::{Workload, run};
use crate::server::Server;
use crate::{Error, Options};
use std::time::Duration;

/// Runs without a lock. Each kind of error that goes undetected is reported as a violation.
pub fn measure(server: &mut Server, options: &Options) -> Result<Section, Error> {
    let workload = Workload {
        placement: Placement::Cross,
        processes: 2,
        tasks: 1,
        rival_tasks: None,
        one_key: true,
        hold: HoldTime::ms(1, 2),
        warmup: Duration::from_millis(20),
        duration: Duration::from_millis(80),
    };
    let outcome = run(server, Kind::NoLock, &workload, options)?;
    let hits = |text: &str| {
        outcome
            .violations
            .iter()
            .filter(|violation| violation.contains(text))
            .count()
    };
    let [overlaps, tokens] = ["holds overlapped", "was granted after"].map(hits);
    let missed = [
        (overlaps, "overlapping holds"),
        (tokens, "non-increasing tokens"),
    ]
    .into_iter()
    .filter(|(count, _)| *count == 0);
    Ok(Section {
        name: "control/cross".into(),
        intro: "The negative control: two processes work without a lock, and the checker must catch them."
            .into(),
        rows: vec![
            row(["overlaps caught", "tokens caught"]),
            row([&overlaps.to_string(), &tokens.to_string()]),
        ],
        checks: Vec::new(),
        violations: missed
            .map(|(_, kind)| format!("control/cross: {kind} were not caught"))
            .collect(),
    })
}

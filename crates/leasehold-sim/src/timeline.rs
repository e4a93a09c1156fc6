//! Formats a run as text, with one lane for each client.

use crate::history::History;
use crate::scenario::{LockOptions, Scenario};
use std::collections::BTreeSet;
use std::fmt;

/// A longer entry overflows into the lanes to its right.
const LANE_WIDTH: usize = 26;

/// With more clients, each entry names its client instead.
const MAX_LANES: usize = 8;

/// A scenario and its run, for printing.
pub struct Timeline<'a>(pub &'a Scenario, pub &'a History);

impl fmt::Display for Timeline<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Timeline(scenario, history) = self;
        let operators = history
            .interventions
            .iter()
            .map(|record| record.intervention.host);
        let hosts: BTreeSet<_> = scenario
            .jobs
            .iter()
            .map(|job| job.host)
            .chain(operators)
            .collect();
        let hosts = Vec::from_iter(hosts);
        write_header(f, scenario, &hosts)?;
        history
            .faults
            .iter()
            .try_for_each(|fault| writeln!(f, "{fault:?}"))?;
        history
            .fast_since
            .iter()
            .try_for_each(|at| writeln!(f, "the network is fast from {at:?}"))?;

        let has_lanes = hosts.len() <= MAX_LANES;
        if has_lanes {
            let header: String = hosts
                .iter()
                .map(|host| format!("{:LANE_WIDTH$}", format!("| client {host}")))
                .collect();
            writeln!(f, "\n{:>9} {}", "seconds", header.trim_end())?;
        }
        for event in &history.events {
            let Ok(lane) = hosts.binary_search(&event.host) else {
                continue;
            };
            let indent = if has_lanes {
                format!("{:LANE_WIDTH$}", "|").repeat(lane)
            } else {
                format!("client {:<4}", event.host)
            };
            writeln!(f, "{:9.3} {indent}| {}", event.at.as_secs_f64(), event.text)?;
        }
        for violation in &history.violations {
            let at = violation.at.as_secs_f64();
            writeln!(
                f,
                "{at:9.3} VIOLATION {:?}: {}",
                violation.guarantee, violation.details
            )?;
        }
        Ok(())
    }
}

fn write_header(f: &mut fmt::Formatter<'_>, scenario: &Scenario, hosts: &[usize]) -> fmt::Result {
    let Scenario {
        store,
        round_trip,
        handshake_rtts,
        permits,
        ..
    } = scenario;
    write!(f, "{store:?}, round trip {round_trip:?}, ")?;
    writeln!(
        f,
        "{handshake_rtts} more to connect, semaphores of {permits}"
    )?;
    for index in hosts.iter().take(MAX_LANES) {
        writeln!(f, "client {index}: {:?}", scenario.hosts[*index])?;
    }
    let jobs = scenario.jobs.iter().enumerate();
    for (index, job) in jobs.filter(|(_, job)| job.options != LockOptions::default()) {
        writeln!(f, "#{index}: {:?}", job.options)?;
    }
    scenario
        .aimed_faults
        .iter()
        .try_for_each(|fault| writeln!(f, "{fault:?}"))
}

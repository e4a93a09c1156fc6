//! Turns the cumulative counts that clients report into the number of recent holds.
//!
//! Polls miss short holds, so Redis clients publish their own counts. `Tracker` keeps one
//! `ClientReports` per client, and computes rates from the differences between its reports.

use super::lock_tracker::LockTracker;
use leasehold::ResourceName;
use leasehold::internal::{ClientUsage, LockUsage};
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// A busy client reports within this time. After it, the client counts as idle.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);

/// The last report of one client, and the differences between its recent reports.
#[derive(Debug, Default)]
pub(super) struct ClientReports {
    last: ClientUsage,
    /// When `last` was first seen.
    pub seen: Duration,
    deltas: VecDeque<ReportDelta>,
}

/// The holds between two reports. Times are on the client's clock.
#[derive(Debug)]
struct ReportDelta {
    from_ms: u64,
    to_ms: u64,
    holds: u64,
    locks: Vec<(ResourceName, u64)>,
}

type Locks = HashMap<ResourceName, LockTracker>;

impl ClientReports {
    /// Starts from this report, whose holds are not counted.
    pub fn since(last: ClientUsage, seen: Duration) -> ClientReports {
        ClientReports {
            last,
            seen,
            deltas: VecDeque::new(),
        }
    }

    /// Adds the holds that are new in `report` to `locks`, and returns their number. `polls` has
    /// the times of the previous poll and of this one.
    pub fn update(&mut self, report: &ClientUsage, polls: [Duration; 2], locks: &mut Locks) -> u64 {
        let [before, now] = polls;
        if report.at_ms <= self.last.at_ms {
            return 0;
        }

        let mut per_lock = Vec::new();
        let zero = LockUsage::default();
        for new in &report.locks {
            // A lock's counts began at `since_ms`. If that has changed, they have restarted from
            // zero.
            let is_same = |old: &&LockUsage| (&old.name, old.since_ms) == (&new.name, new.since_ms);
            let old = self.last.locks.iter().find(is_same).unwrap_or(&zero);
            let holds = new.holds.saturating_sub(old.holds);
            let (Ok(resource), 1..) = (ResourceName::new(&new.name), holds) else {
                continue;
            };

            let lock = locks.entry(resource.clone()).or_default();
            let add = |sum: u64, new: u64, old| sum.saturating_add(new.saturating_sub(old));
            lock.reported.holds = lock.reported.holds.saturating_add(holds);
            lock.reported.held_us = add(lock.reported.held_us, new.held_us, old.held_us);
            lock.reported.waited_us = add(lock.reported.waited_us, new.waited_us, old.waited_us);
            lock.last_seen = now;
            per_lock.push((resource, holds));
        }

        // A report lists only the client's busiest locks, so its total may be larger than their
        // sum. The total is zero if `serve` hides locks by a pattern.
        let lock_sum = per_lock
            .iter()
            .fold(0_u64, |sum, (_, holds)| sum.saturating_add(*holds));
        let holds = report.holds.saturating_sub(self.last.holds).max(lock_sum);

        // After a long pause between two reports, the holds must not be spread over all of it. The
        // previous poll would have shown any hold from more than `IDLE_TIMEOUT` before it.
        let active_ms = (now.saturating_sub(before) + IDLE_TIMEOUT).as_millis() as u64;
        let from_ms = self.last.at_ms.max(report.at_ms.saturating_sub(active_ms));
        self.deltas.push_back(ReportDelta {
            from_ms,
            to_ms: report.at_ms,
            holds,
            locks: per_lock,
        });

        self.last = report.clone();
        self.seen = now;
        holds
    }

    /// Adds the holds of the last `period` to `recent_holds` in `locks`, and returns their total.
    pub fn add_recent(&mut self, now: Duration, period: Duration, locks: &mut Locks) -> f64 {
        // On the client's clock, the period ends at its last report. It moves on only once the
        // client counts as idle, so that the rate does not dip between two reports.
        let end =
            Duration::from_millis(self.last.at_ms) + now.saturating_sub(self.seen + IDLE_TIMEOUT);
        let start_ms = end.saturating_sub(period).as_millis() as u64;
        self.deltas.retain(|step| step.to_ms > start_ms);

        let mut total = 0.0;
        for ReportDelta {
            from_ms,
            to_ms,
            holds,
            locks: per_lock,
        } in &self.deltas
        {
            // For a delta that began before the period, the holds are assumed to be evenly spread.
            let fraction = (to_ms - start_ms.max(*from_ms)) as f64 / (to_ms - from_ms) as f64;
            total += *holds as f64 * fraction;
            for (resource, holds) in per_lock {
                locks.entry(resource.clone()).or_default().recent_holds += *holds as f64 * fraction;
            }
        }

        total
    }
}

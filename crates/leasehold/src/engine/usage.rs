//! Counts of a client's holds, which it reports to monitors inside its client info.
//!
//! The report is an extra JSON field, `"usage":{…}`. All counts are cumulative, so a monitor may
//! miss reports.
//!
//! The driver calls `record_hold` whenever a task releases a lock. The Redis engine calls
//! `update_report` when a report is due, and adds the result to the client info with
//! `append_report`.
//!
//! Clients count because a poll sees at most one hold of a mutex, and no local hand-off. The report
//! is no field of its own in the registry, whose readers count the fields of that hash.
#![cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only Redis has reports")
)]

use super::labels::append_field;
use crate::runtime::Unpoisoned;
use leasehold_core::{Instant, ResourceName};
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

const MAX_REPORTED_LOCKS: usize = 32;

/// How many locks are counted by name between two reports.
const MAX_COUNTED_LOCKS: usize = 1024;

/// The delay from the end of a hold to its report. It saves the write for a process that exits
/// right after its work.
const REPORT_DELAY: Duration = Duration::from_millis(500);

/// What the clients of a store report about their holds. The counts are lower bounds: a process
/// that exits omits its last second.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Usage {
    /// The latest report of each client, with its client id.
    pub clients: Vec<(u64, ClientUsage)>,
}

/// The completed holds of one client, which reports them at most once a second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ClientUsage {
    /// The time of the report, counted from the end of the client's first hold.
    pub at_ms: u64,
    /// The holds of all its locks.
    pub holds: u64,
    /// Its 32 busiest locks.
    pub locks: Vec<LockUsage>,
}

/// The holds of one lock by one client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LockUsage {
    /// The lock's name.
    pub name: String,
    /// The [`ClientUsage::at_ms`] after which these counts began.
    pub since_ms: u64,
    /// The number of holds.
    pub holds: u64,
    /// Their total hold time.
    pub held_us: u64,
    /// Their total wait time.
    pub waited_us: u64,
}

/// Counts the holds of one client. The driver writes, and the engine reads.
#[derive(Debug, Default)]
pub(crate) struct UsageCounter {
    is_enabled: AtomicBool,
    state: Mutex<CounterState>,
    /// Notified of the first hold after each report.
    pub(crate) changed: Notify,
}

#[derive(Debug, Default)]
struct CounterState {
    first_hold: Option<Instant>,
    report_due: Option<Instant>,
    holds: u64,
    /// The counts of each lock, whose `name` is left empty, and its `holds` at the last report.
    locks: FxHashMap<ResourceName, (LockUsage, u64)>,
    report: ClientUsage,
}

impl UsageCounter {
    /// Starts counting. Stores without reports never pay for it.
    pub(crate) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn record_hold(
        &self,
        name: &ResourceName,
        held: Duration,
        waited: Duration,
        now: Instant,
    ) {
        // A notice is an internal lock with a reserved name, so its hold is not the user's work.
        if !self.is_enabled.load(Ordering::Relaxed)
            || name.as_str().starts_with(ResourceName::NOTICE)
        {
            return;
        }

        let add = |lock: &mut LockUsage| {
            lock.holds += 1;
            lock.held_us += held.as_micros() as u64;
            lock.waited_us += waited.as_micros() as u64;
        };

        let state = &mut *self.state.locked();
        state.holds += 1;
        if let Some((lock, _)) = state.locks.get_mut(name) {
            add(lock);
        } else if state.locks.len() < MAX_COUNTED_LOCKS {
            let mut lock = LockUsage {
                since_ms: state.report.at_ms,
                ..LockUsage::default()
            };
            add(&mut lock);
            state.locks.insert(name.clone(), (lock, 0));
        }

        if state.report_due.is_none() {
            state.first_hold.get_or_insert(now);
            state.report_due = Some(now + REPORT_DELAY);
            self.changed.notify_one();
        }
    }

    pub(crate) fn report_due(&self) -> Instant {
        self.state.locked().report_due.unwrap_or(Instant::FAR)
    }

    /// Builds the next report and returns true, if one is due. Locks that do not fit are dropped.
    pub(crate) fn update_report(&self, now: Instant) -> bool {
        let state = &mut *self.state.locked();
        if state
            .report_due
            .take_if(|report_due| *report_due <= now)
            .is_none()
        {
            return false;
        }

        // Keep the locks with the most holds since the last report. Among equals, prefer those with
        // the most holds before it.
        let mut locks: Vec<_> = state.locks.drain().collect();
        locks.sort_unstable_by_key(|(_, (lock, reported_holds))| {
            (
                Reverse(lock.holds - reported_holds),
                Reverse(*reported_holds),
            )
        });
        locks.truncate(MAX_REPORTED_LOCKS);

        let at_ms = now.since(state.first_hold.unwrap_or(now)).as_millis() as u64;
        let mut report = ClientUsage {
            at_ms,
            holds: state.holds,
            locks: Vec::new(),
        };
        for (name, (lock, _)) in locks {
            report.locks.push(LockUsage {
                name: name.to_string(),
                ..lock.clone()
            });
            let reported = lock.holds;
            state.locks.insert(name, (lock, reported));
        }

        state.report = report;
        true
    }

    pub(crate) fn append_report(&self, client_json: &str) -> Option<String> {
        let report = self.state.locked().report.clone();
        let report = serde_json::to_string(&report).ok()?;
        append_field(client_json, "usage", &report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::ClientInfo;
    use crate::engine::labels::StoredClient;

    const CLIENT_JSON: &str = r#"{"host":"h","pid":1,"program":"p"}"#;

    #[test]
    fn hot_lock_is_counted_exactly_in_bounded_report() {
        let counter = UsageCounter::default();
        let mut now = Instant::from_nanos(1);
        let held = Duration::from_micros(3);
        let waited = Duration::from_micros(5);
        counter.enable();

        for second in 0..3 {
            for order in 0..5_000 {
                for name in ["hot", &format!("order:{second}:{order}")] {
                    counter.record_hold(&ResourceName::new(name).unwrap(), held, waited, now);
                }
            }
            assert!(!counter.update_report(now));
            now = now + Duration::from_secs(1);
            assert!(counter.update_report(now) && counter.report_due() == Instant::FAR);
        }

        let stored = counter.append_report(CLIENT_JSON).unwrap();
        let report = StoredClient::from_json(stored.as_bytes())
            .unwrap()
            .usage
            .unwrap();
        assert_eq!((report.at_ms, report.holds), (3_000, 30_000));
        let LockUsage {
            name,
            holds,
            held_us,
            waited_us,
            ..
        } = &report.locks[0];
        assert_eq!(
            (&**name, *holds, *held_us, *waited_us),
            ("hot", 15_000, 45_000, 75_000)
        );
        assert_eq!(report.locks.len(), MAX_REPORTED_LOCKS);
        let parse_as_old = |json| serde_json::from_str::<ClientInfo>(json).unwrap();
        assert_eq!(parse_as_old(&stored), parse_as_old(CLIENT_JSON));
    }
}

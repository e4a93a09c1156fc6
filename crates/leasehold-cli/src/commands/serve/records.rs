//! The current state and the recent history of a store's locks, without I/O.
//!
//! `watcher` feeds each poll into `Records`, and the dashboard and the metrics read from it. The
//! `Tracker` finds the holds and waits that have ended. This file keeps them as the timeline's
//! *bars*, corrects them when a client's notice arrives late, and derives the incidents.
//!
//! A *standby* is a waiter for which a long wait is normal, such as a candidate of an election. A
//! store cannot tell it from a waiter that is held up. So a waiter counts as *blocked* only if its
//! client has published a `Notice::Blocked`, or if the lock is usually held too briefly to be an
//! election.

use super::bars::ClaimBar;
use super::deadlocks::Deadlocks;
use super::history::{History, MAX_AGE};
use super::incidents::{IncidentKind, Incidents, MAX_GAP, Observation};
use super::pools::PoolGrants;
use super::samples::Samples;
use crate::monitor::{
    ClaimEnd, ClaimRole, EndCause, EndedClaim, Ending, PollTime, Progress, Restore, Snapshot,
    Tracker,
};
use crate::output::view::{self, millis};
use leasehold::internal::text::format_duration;
use leasehold::internal::{Generation, Notice};
use leasehold::{ClaimInfo, ClaimState, Inspection, ResourceName};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// A queue with this many waiters is an incident, unless they may be standbys.
const MIN_LONG_QUEUE: usize = 10;

/// A longer hand-off or listing is slow. Waiters send a heartbeat within this time.
const MAX_NORMAL_DELAY: Duration = Duration::from_secs(2);

/// A shorter hold is never reported as too long.
const MIN_LONG_HOLD_TIME: Duration = Duration::from_secs(30);

/// A hold is too long if it exceeds the lock's 99th percentile by this factor.
const LONG_HOLD_FACTOR: u32 = 3;

/// With fewer earlier holds, a lock has no usual hold time, so no hold is reported as too long.
const MIN_EARLIER_HOLDS: u64 = 5;

/// A lock with this many holds, nearly all shorter than [`MIN_LONG_HOLD_TIME`], is not an election.
const MIN_BRIEF_HOLDS: u64 = 20;

/// While no dashboard is open, `watcher` polls only every 2 s. A lease with less time left than
/// this may expire between two such polls.
const MIN_SAFE_LEASE_LEFT: Duration = Duration::from_secs(3);

/// The state that is restored from a history file.
#[derive(Debug, Default)]
pub struct SavedState {
    /// The holds and waits that have ended.
    pub history: History,
    /// The incidents of the last hours.
    pub incidents: Incidents,
    /// The totals of the last hour.
    pub samples: Samples,
    /// The holds that were ongoing, by lock name. Their bars end when they were last seen.
    pub open_holds: Vec<(String, ClaimBar)>,
    /// The start and the last observation of an outage that was ongoing.
    pub outage: Option<[Duration; 2]>,
}

/// The locks of a store as of the last poll, and their history.
#[derive(Debug, Default)]
pub struct Records {
    /// The current locks, and the changes of their holders.
    pub tracker: Tracker,
    /// The holds and waits that have ended.
    pub history: History,
    /// The incidents of the last hours.
    pub incidents: Incidents,
    /// The totals of the last hour.
    pub samples: Samples,
    /// The deadlocks that clients have found.
    pub deadlocks: Deadlocks,
    /// The number of holds per ending other than a plain release, since startup.
    pub endings: Vec<(Ending, u64)>,
    /// The time of the last successful poll, and the round trip to the store.
    pub last_poll: Option<(PollTime, Duration)>,
    /// Since when polls have been failing, and the last error.
    pub down: Option<(Duration, String)>,
    /// For each primary whose replicas stop its grants, the explanation.
    pub replica_stalls: Vec<String>,
    /// The progress of a slow listing.
    pub progress: Option<Progress>,
    pool_grants: PoolGrants,
    /// The clients that had published a `Notice::Blocked` at the last poll.
    blocked_clients: HashSet<u64>,
    /// The notices of the last poll. A notice stays in the store for many polls, and must correct
    /// the history only once.
    notices: HashSet<Notice>,
    /// The claims that the store still lists, and whose revocation already has its incident.
    revoked: HashSet<String>,
    /// [`SavedState::open_holds`], until the first successful poll.
    saved_holds: Vec<(String, ClaimBar)>,
    /// [`SavedState::outage`], until the first poll.
    saved_outage: Option<[Duration; 2]>,
}

impl Records {
    /// Starts from the state in a history file. `interval` is the time between two polls.
    pub fn new(interval: Duration, saved: SavedState) -> Records {
        let revoked = saved.open_holds.iter().filter(|(_, bar)| bar.is_revoked());
        Records {
            revoked: revoked.filter_map(|(_, bar)| bar.claim.clone()).collect(),
            tracker: Tracker::new(interval),
            history: saved.history,
            incidents: saved.incidents,
            samples: saved.samples,
            saved_holds: saved.open_holds,
            saved_outage: saved.outage,
            ..Records::default()
        }
    }

    /// Applies a snapshot of all locks.
    pub fn update(&mut self, snapshot: &Snapshot) {
        let ended = self.tracker.update(snapshot);
        let now = snapshot.time.received;

        self.end_saved_holds(snapshot);
        self.add_ended(now, &ended);
        self.pool_grants
            .update(now, &ended, &self.tracker, &mut self.history);
        self.apply_late_notices(snapshot);
        self.record_revocations(now);

        // The dashboard shows since when its history is complete. After a start or an outage, holds
        // until now may have been missed. Otherwise the history reaches back `MAX_AGE` at most, a
        // limit that moves forward with each poll.
        let has_gap = self.last_poll.is_none() || self.down.is_some();
        self.history.mark_incomplete(if has_gap {
            now
        } else {
            now.saturating_sub(MAX_AGE)
        });

        let blocked = (snapshot.notices.iter()).filter(|(notice, _)| *notice == Notice::Blocked);
        let blocked = blocked.filter_map(|(_, publisher)| Some(publisher.claim?.client()));
        self.blocked_clients = blocked.collect();

        let mut observed = self.observations(now);
        observed.extend(self.deadlocks.update(&snapshot.cycles, now));
        observed.extend(self.observe_replica_stalls(now));
        observed.extend(self.observe_recovery());
        self.incidents.update(now, observed);
        if !self.tracker.is_recovering() {
            self.incidents.end_all(IncidentKind::Recovery);
        }

        let (held, waiting) = self.tracker.totals();
        // `held` includes the locks that are only in cooldown.
        let active = held - self.tracker.locks_in_cooldown();
        let sample = self.samples.current(now);
        sample.held = sample.held.max(held);
        sample.active = sample.active.max(Some(active));
        sample.waiting = sample.waiting.max(waiting);

        self.last_poll = Some((snapshot.time, snapshot.round_trip));
        self.down = None;
        self.saved_outage = None;
        self.progress = None;
    }

    fn observe_replica_stalls(&self, now: Duration) -> Option<Observation> {
        (!self.replica_stalls.is_empty()).then(|| Observation {
            kind: IncidentKind::ReplicaStall,
            name: String::new(),
            since: now,
            text: self.replica_stalls.join("; "),
        })
    }

    fn observe_recovery(&self) -> Option<Observation> {
        let recovery = self.tracker.recovery()?;
        Some(Observation {
            kind: IncidentKind::Recovery,
            name: String::new(),
            since: recovery.began,
            text: recovery.summary()?,
        })
    }

    /// Applies an inspection of one lock. `generation` must have been read after it.
    pub fn update_lock(&mut self, time: PollTime, lock: &Inspection, generation: &Generation) {
        let ended = self.tracker.update_lock(time, lock, generation);
        self.add_ended(time.received, &ended);
    }

    /// Records that a poll sent at `requested` failed at `now`. The locks keep their last state.
    pub fn on_failure(&mut self, requested: Duration, now: Duration, reason: String) {
        // An outage that began before a restart of `serve` keeps its original start.
        let saved = self
            .saved_outage
            .take()
            .filter(|&[_, end]| end + MAX_GAP > requested);
        let start = saved.map_or(requested, |[start, _]| start);
        let since = self.down.as_ref().map_or(start, |(since, _)| *since);

        let kind = IncidentKind::StoreDown;
        let name = String::new();
        self.incidents.record(
            now,
            Observation {
                kind,
                name,
                since,
                text: reason.clone(),
            },
        );

        self.down = Some((since, reason));
        self.progress = None;
        self.tracker.on_failure();
    }

    /// Returns true if a delayed poll could miss the expiry of a lease, the end of an outage, or a
    /// restored hold.
    pub fn is_urgent(&self) -> bool {
        let mut holds = self.tracker.locks().flat_map(|(_, lock)| &lock.holds);
        self.down.is_some()
            || self.tracker.is_recovering()
            || holds.any(|hold| {
                hold.info
                    .lease_left
                    .is_some_and(|left| left < MIN_SAFE_LEASE_LEFT)
            })
    }

    /// Returns true if listing the locks takes too long to do it for each scrape.
    pub fn is_slow(&self) -> bool {
        let elapsed = self
            .last_poll
            .map(|(time, _)| time.received - time.requested);
        self.progress.is_some() || elapsed.is_some_and(|elapsed| elapsed > MAX_NORMAL_DELAY)
    }

    /// Counts the waiters that are known not to be standbys: all of them if the lock is usually
    /// held briefly, and otherwise those whose client has published a `Notice::Blocked`. The tasks
    /// behind a claim are judged like it, since the candidates of one process may share a claim.
    pub fn count_blocked<'w>(
        &self,
        name: &str,
        holders: impl IntoIterator<Item = &'w ClaimInfo>,
        waiters: impl IntoIterator<Item = &'w ClaimInfo>,
    ) -> usize {
        let is_brief = self
            .p99_hold_time(name, MIN_BRIEF_HOLDS)
            .is_some_and(|usual| usual < MIN_LONG_HOLD_TIME);
        // A pool has no standbys.
        let lock = ResourceName::new(name)
            .ok()
            .and_then(|name| self.tracker.lock(&name));
        let is_pool = lock.is_some_and(|lock| lock.pool_size.is_some());

        let holders = holders.into_iter().map(|hold| (hold, hold.waiting_tasks()));
        let waiters = waiters
            .into_iter()
            .map(|wait| (wait, 1 + wait.waiting_tasks()));
        holders
            .chain(waiters)
            .filter(|(claim, _)| is_brief || is_pool || self.is_blocked(claim))
            .map(|(_, count)| count)
            .sum()
    }

    fn is_blocked(&self, waiter: &ClaimInfo) -> bool {
        let client = waiter.claim.map(|claim| claim.client());
        client.is_some_and(|client| self.blocked_clients.contains(&client))
    }

    /// Returns [`SavedState::open_holds`] for a history file.
    pub fn open_holds(&self) -> Vec<(String, ClaimBar)> {
        let mut open = self.saved_holds.clone();
        let last_seen = self.last_poll.map(|(time, _)| millis(time.received));

        for (resource, lock) in self.tracker.locks() {
            for hold in lock
                .holds
                .iter()
                .filter(|hold| hold.info.state != ClaimState::Cooldown)
            {
                let mut bar = ClaimBar::new(ClaimRole::Holds, hold);
                bar.to = last_seen.max(Some(bar.from));
                open.push((resource.to_string(), bar));
            }
        }

        open
    }

    /// Ends the saved holds that disappeared while `serve` was not running.
    fn end_saved_holds(&mut self, snapshot: &Snapshot) {
        if self.saved_holds.is_empty() {
            return;
        }

        let now = snapshot.time.received;
        let holders = snapshot.locks.iter().flat_map(|lock| &lock.holders);
        let held: HashSet<_> = holders
            .map(|holder| holder.claim.map(|claim| claim.to_string()))
            .collect();
        let endings = notice_endings(snapshot.notices.iter().map(|(notice, _)| *notice));

        for (name, mut bar) in std::mem::take(&mut self.saved_holds) {
            if held.contains(&bar.claim) {
                continue;
            }

            let ending = bar
                .claim
                .as_ref()
                .and_then(|claim| endings.get(claim))
                .copied();
            let fallback = if bar.is_revoked() {
                ClaimEnd::Revoked
            } else {
                ClaimEnd::Unknown
            };
            bar.set_ending(ending.unwrap_or(fallback.into()));
            self.record_ending(now, name.clone(), &bar);

            if ending.is_none() && !bar.is_revoked() {
                let holder = bar.client_text();
                let text = format!("ended while the dashboard was down; holder: {holder}");
                let kind = IncidentKind::Unknown;
                let name = name.clone();
                self.incidents.record(
                    now,
                    Observation {
                        kind,
                        name,
                        since: now,
                        text,
                    },
                );
            }

            self.history.push(name, bar);
        }
    }

    fn add_ended(&mut self, now: Duration, ended: &[EndedClaim]) {
        for claim in ended.iter().filter(|claim| claim.role == ClaimRole::Holds) {
            if claim.ending != ClaimEnd::Released.into() {
                self.record_ending(
                    now,
                    claim.resource.to_string(),
                    &ClaimBar::from_ended(claim),
                );
            }
        }

        self.history.add(ended);
    }

    /// Applies the notices that were published after their holds had ended.
    fn apply_late_notices(&mut self, snapshot: &Snapshot) {
        let notices = snapshot.notices.iter().map(|(notice, _)| *notice).collect();
        let previous = std::mem::replace(&mut self.notices, notices);

        // The tracker applies the notices about holds that the store still lists.
        let is_late = |notice: &Notice| {
            let mut holders = snapshot.locks.iter().flat_map(|lock| &lock.holders);
            Ending::from_notice(*notice)
                .is_some_and(|(claim, _)| !holders.any(|holder| holder.claim == Some(claim)))
        };
        let endings = notice_endings(self.notices.difference(&previous).copied().filter(is_late));

        if !endings.is_empty() {
            self.amend(snapshot.time.received, &|bar| {
                // A holder's report does not say why it has lost the lock.
                let ending = *endings.get(bar.claim.as_ref()?)?;
                Some(match (ending.cause, bar.cause) {
                    (Some(EndCause::Reported), Some(EndCause::DataLoss)) => {
                        ClaimEnd::Lost.due_to(EndCause::DataLoss)
                    }
                    _ => ending,
                })
            });
        }
    }

    /// Records the incidents of newly revoked holds, which may stay in the store for a whole TTL.
    fn record_revocations(&mut self, now: Duration) {
        let known = std::mem::take(&mut self.revoked);
        let mut found = Vec::new();
        for (resource, lock) in self.tracker.locks() {
            // A revoked hold may go on as a cooldown.
            let holds = lock.holds.iter().filter(|hold| {
                matches!(hold.info.state, ClaimState::Revoked | ClaimState::Cooldown)
                    && hold.restore != Restore::Failed
            });
            for mut bar in holds.map(|hold| ClaimBar::new(ClaimRole::Holds, hold)) {
                let claim = bar.claim.clone().unwrap_or_default();
                if known.contains(&claim) {
                    self.revoked.insert(claim);
                } else if bar.is_revoked() {
                    self.revoked.insert(claim);
                    bar.to = Some(millis(now));
                    bar.set_ending(ClaimEnd::Revoked.into());
                    found.push((resource.to_string(), bar));
                }
            }
        }

        for (name, bar) in found {
            self.record_incident(now, name, &bar);
        }
    }

    /// Corrects the endings of holds in the history, and counts them.
    fn amend(&mut self, now: Duration, ending: &dyn Fn(&ClaimBar) -> Option<Ending>) {
        for (name, bar) in self.history.amend(ending) {
            if bar.is_loss()
                && let Ok(resource) = ResourceName::new(&name)
            {
                self.tracker.count_loss(&resource);
            }
            self.record_ending(now, name, &bar);
        }
    }

    /// Counts a hold that was not certainly released, and records its incident.
    fn record_ending(&mut self, now: Duration, name: String, bar: &ClaimBar) {
        let ending = bar.ending();
        match self.endings.iter_mut().find(|(known, _)| *known == ending) {
            Some((_, count)) => *count += 1,
            None => self.endings.push((ending, 1)),
        }

        let is_recorded = bar
            .claim
            .as_ref()
            .is_some_and(|claim| self.revoked.contains(claim));
        if !is_recorded {
            self.record_incident(now, name, bar);
        }
    }

    /// Adds the ending of a hold to the chart and to the incidents.
    fn record_incident(&mut self, now: Duration, name: String, bar: &ClaimBar) {
        self.samples.current(now).lost += u64::from(bar.is_loss());

        if let Some((kind, summary)) = incident_for(bar.ending()) {
            let since = bar.to.map_or(now, Duration::from_millis);
            let text = format!("{summary}; holder: {}", bar.client_text());
            self.incidents.record(
                now,
                Observation {
                    kind,
                    name,
                    since,
                    text,
                },
            );
        }
    }

    /// Returns the problems that the current holders and waiters show, other than deadlocks.
    fn observations(&self, now: Duration) -> Vec<Observation> {
        let mut found = Vec::new();
        for (resource, lock) in self.tracker.locks() {
            let name = resource.as_str();
            let mut add = |kind, since, text| {
                found.push(Observation {
                    kind,
                    name: name.into(),
                    since,
                    text,
                })
            };

            let is_mutex = lock.permits.is_none();
            // The candidates of an election wait for as long as its leader is healthy. So if a
            // mutex has waiters and none is blocked, neither a long queue nor a long hold is an
            // incident.
            let may_be_election = || {
                let holders = lock.holds.iter().map(|hold| &hold.info);
                let waiters = lock.waits.iter().map(|wait| &wait.info);
                is_mutex && self.count_blocked(name, holders, waiters) == 0
            };
            let may_stand_by = !lock.waits.is_empty() && may_be_election();
            if lock.is_overloaded() && !may_stand_by {
                let text = "overloaded: more requests wait than the queue shows".into();
                add(IncidentKind::ManyWait, now, text);
            } else if lock.waiter_count() >= MIN_LONG_QUEUE && !may_be_election() {
                add(
                    IncidentKind::ManyWait,
                    lock.waits.first().map_or(now, |wait| wait.began),
                    format!("{} waiters", lock.waiter_count()),
                );
            }

            if let Some(idle) = lock
                .idle_since
                .filter(|&idle| idle + MAX_NORMAL_DELAY <= now)
            {
                let text = "the lock is free, but the first waiter has not acquired it".into();
                add(IncidentKind::SlowHandOver, idle, text);
            }

            let mut listed = lock.holds.iter().filter(|hold| !hold.is_pending());
            if let Some(hold) = listed.find(|hold| hold.has_stopped_renewing()) {
                let text = format!("{} has stopped renewing", view::client_text(&hold.info));
                add(IncidentKind::NotRenewing, now, text);
            }

            let active = lock
                .holds
                .iter()
                .filter(|hold| hold.info.state != ClaimState::Cooldown);
            if let Some(hold) = active.min_by_key(|hold| hold.began)
                && hold.began + MIN_LONG_HOLD_TIME <= now
                && let Some(usual) = self.p99_hold_time(name, MIN_EARLIER_HOLDS)
                && now - hold.began > usual * LONG_HOLD_FACTOR
                && !may_stand_by
            {
                let age = format_duration(now - hold.began);
                let usual = format_duration(usual);
                let holder = view::client_text(&hold.info);
                let text = format!("held for {age} by {holder}; holds usually take up to {usual}");
                add(IncidentKind::HeldLong, hold.began, text);
            }
        }

        found
    }

    /// Estimates the 99th percentile of a lock's hold times; `None` with fewer than `min_count`
    /// holds.
    ///
    /// There are two sources. The history has the time of each hold that a poll saw: the long ones,
    /// but few of the short ones. Redis clients also *report* the number and the total time of
    /// their holds. Lost holds in the history are left out.
    fn p99_hold_time(&self, name: &str, min_count: u64) -> Option<Duration> {
        let reported = &self.tracker.lock(&ResourceName::new(name).ok()?)?.reported;
        let holds = self
            .history
            .bars(name)
            .filter(|bar| bar.role == ClaimRole::Holds && !bar.is_loss());
        let mut times: Vec<u64> = holds.map(ClaimBar::duration_ms).collect();
        times.sort_unstable();

        // The longest 1 % of all holds are assumed to be among the polled ones. So skip that many
        // from the top, and take the next.
        let count = reported.holds.max(times.len() as u64);
        let polled = times
            .into_iter()
            .nth_back((count / 100) as usize)
            .unwrap_or(0);
        // If the holds are so short that polls saw fewer than that, `polled` is zero, and the mean
        // of the reported holds is the only estimate.
        let mean = Duration::from_micros(reported.held_us / reported.holds.max(1));
        (count >= min_count).then(|| mean.max(Duration::from_millis(polled)))
    }
}

/// Returns the endings that notices report, by claim. A force-release overrides any other notice.
fn notice_endings(notices: impl Iterator<Item = Notice>) -> HashMap<String, Ending> {
    let mut endings = HashMap::new();
    for (claim, ending) in notices.filter_map(Ending::from_notice) {
        let known = endings.entry(claim.to_string()).or_insert(ending);
        if ending.end == ClaimEnd::Revoked {
            *known = ending;
        }
    }
    endings
}

/// Returns the incident kind and the message for an ending. An unknown ending on a healthy store is
/// not an incident: leases shorter than the poll interval always end that way.
fn incident_for(Ending { end, cause }: Ending) -> Option<(IncidentKind, &'static str)> {
    use IncidentKind::{Crashed, Lost, Revoked, Terminated, Unknown};
    Some(match (end, cause) {
        (ClaimEnd::Revoked, _) => (Revoked, "an operator force-released the lock"),
        (_, None) => return None,
        (_, Some(EndCause::Crashed)) => (Crashed, "the holder crashed, was killed or hung"),
        (_, Some(EndCause::TimedOut)) => (Crashed, "the command reached --max-runtime"),
        (_, Some(EndCause::Terminated)) => (
            Terminated,
            "a signal terminated the holder, which released the lock",
        ),
        (_, Some(EndCause::Expired)) => (Lost, "the lease expired without a release"),
        (_, Some(EndCause::Reported)) => (Lost, "the holder reported that it lost the lock"),
        (ClaimEnd::Lost, Some(EndCause::Outage)) => (Lost, "the lease expired during an outage"),
        (ClaimEnd::Lost, Some(EndCause::DataLoss)) => (Lost, "the store lost its data"),
        (_, Some(EndCause::Outage)) => (Unknown, "released or lost during an outage"),
        (_, Some(EndCause::DataLoss)) => (Unknown, "released, or lost with the store's data"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::fixtures::{claim, generation, lock_with, snapshot, usage};
    use leasehold::ClaimId;
    use leasehold::internal::RecoveryPhase;

    fn lock(holder: Option<u64>, waiters: u64) -> Vec<Inspection> {
        let new_claim = |serial| claim(1, serial, 0, 0);
        let waiters = (1000..1000 + waiters).map(new_claim).collect();
        vec![lock_with(
            "a",
            Vec::from_iter(holder.map(new_claim)),
            waiters,
        )]
    }

    fn records(polls: &[(u64, Vec<Inspection>)]) -> Records {
        let mut records = Records::new(Duration::from_secs(1), SavedState::default());
        for (seconds, locks) in polls {
            records.update(&snapshot(seconds * 1000, locks.clone()));
        }
        records
    }

    fn incidents(records: &Records) -> Vec<(IncidentKind, bool)> {
        records
            .incidents
            .sorted()
            .iter()
            .map(|incident| (incident.kind, incident.is_now))
            .collect()
    }

    #[test]
    fn long_queue_is_incident_unless_waiters_may_be_standbys() {
        let mut polls = vec![(1, lock(Some(1), 10)), (2, lock(Some(2), 10))];
        assert_eq!(incidents(&records(&polls)), []);
        polls.extend((3..=21).map(|at| (at, lock(Some(at), 10))));
        assert_eq!(
            incidents(&records(&polls)),
            [(IncidentKind::ManyWait, true)]
        );
        polls.push((22, lock(Some(21), 9)));
        assert_eq!(
            incidents(&records(&polls)),
            [(IncidentKind::ManyWait, false)]
        );
    }

    #[test]
    fn tasks_behind_a_holder_are_a_long_queue_unless_they_may_be_standbys() {
        let poll = |at| {
            let mut locks = lock(Some(at), 0);
            locks[0].holders[0].stored_task_count = 10;
            (at, locks)
        };

        assert_eq!(incidents(&records(&[poll(1), poll(2)])), []);
        assert_eq!(
            incidents(&records(&Vec::from_iter((1..=21).map(poll)))),
            [(IncidentKind::ManyWait, true)]
        );
    }

    #[test]
    fn waiters_without_holder_are_slow_hand_off() {
        let mut polls = vec![(1, lock(None, 1)), (2, lock(None, 1))];
        assert_eq!(incidents(&records(&polls)), []);
        polls.push((3, lock(None, 1)));
        assert_eq!(
            incidents(&records(&polls)),
            [(IncidentKind::SlowHandOver, true)]
        );
    }

    #[test]
    fn hold_is_too_long_if_earlier_holds_were_short() {
        let mut polls: Vec<_> = (0..7).map(|at| (at * 20, lock(Some(at), 0))).collect();
        polls.push((120 + 60, lock(Some(6), 0)));
        assert_eq!(incidents(&records(&polls)), []);
        polls.push((120 + 61, lock(Some(6), 0)));
        assert_eq!(
            incidents(&records(&polls)),
            [(IncidentKind::HeldLong, true)]
        );
    }

    #[test]
    fn reported_holds_distinguish_hung_holder_from_leader() {
        let after = |holds| {
            let mut records = records(&[(1, vec![])]);
            records.update(&Snapshot {
                usage: usage(1, holds),
                ..snapshot(2000, lock(Some(1), 1))
            });
            records.update(&snapshot(40_000, lock(Some(1), 1)));
            (
                incidents(&records),
                records.count_blocked("a", [], &[ClaimInfo::default()]),
            )
        };

        assert_eq!(after(25), (vec![(IncidentKind::HeldLong, true)], 1));
        assert_eq!(after(9), (vec![], 0));
    }

    #[test]
    fn late_notice_corrects_release_once() {
        let mut records = records(&[(1, lock(Some(1), 0)), (2, lock(Some(2), 0))]);
        let notices = vec![(Notice::Revoked(ClaimId::new(1, 1)), ClaimInfo::default())];

        for ms in [3000, 4000] {
            let notices = notices.clone();
            records.update(&Snapshot {
                notices,
                ..snapshot(ms, lock(Some(2), 0))
            });
        }

        assert_eq!(
            records.history.bars("a").next().unwrap().end,
            Some(ClaimEnd::Revoked)
        );
        assert_eq!(incidents(&records), [(IncidentKind::Revoked, false)]);
        assert_eq!(
            (records.samples.total_lost(), records.tracker.losses),
            (1, 1)
        );
    }

    #[test]
    fn late_report_confirms_a_loss_with_the_data() {
        let mut records = records(&[]);
        let notice = (Notice::Lost(ClaimId::new(1, 1)), ClaimInfo::default());

        for (at, run) in [(1, "old"), (2, "new"), (8, "new"), (9, "new")] {
            records.update(&Snapshot {
                generation: generation(run, 1, RecoveryPhase::Closed),
                notices: Vec::from_iter((at == 9).then(|| notice.clone())),
                ..snapshot(at * 1000, lock((at == 1).then_some(1), 0))
            });
        }

        let ending = records.history.bars("a").next().unwrap().ending();
        assert_eq!(ending, ClaimEnd::Lost.due_to(EndCause::DataLoss));
    }

    #[test]
    fn revocation_is_one_incident_from_its_first_poll() {
        let mut revoked = lock(Some(1), 0);
        revoked[0].holders[0].state = ClaimState::Revoked;
        let mut polls = vec![(1, lock(Some(1), 0))];

        for (at, locks) in [(2, revoked.clone()), (3, revoked), (4, vec![])] {
            polls.push((at, locks));
            let records = records(&polls);

            let all = records.incidents.sorted();
            let found = Vec::from_iter(all.iter().map(|item| (item.kind, item.to, item.times)));
            assert_eq!(found, [(IncidentKind::Revoked, 2000, 1)]);
            assert_eq!(records.samples.total_lost(), 1);
        }
    }

    #[test]
    fn termination_is_one_incident_and_no_loss() {
        for poll in [2, 3] {
            let mut records = records(&[(1, lock(Some(1), 0))]);
            let notice = (Notice::Terminated(ClaimId::new(1, 1)), ClaimInfo::default());

            for at in 2..5 {
                let notices = Vec::from_iter((at >= poll).then(|| notice.clone()));
                records.update(&Snapshot {
                    notices,
                    ..snapshot(at * 1000, vec![])
                });
            }

            let all = records.incidents.sorted();
            let found = Vec::from_iter(all.iter().map(|item| (item.kind, item.times)));
            assert_eq!(found, [(IncidentKind::Terminated, 1)]);
            assert_eq!(
                (records.samples.total_lost(), records.tracker.losses),
                (0, 0)
            );
        }
    }

    #[test]
    fn history_of_busy_locks_stays_bounded() {
        let mut records = Records::new(Duration::from_secs(1), SavedState::default());
        let mut sizes = Vec::new();

        for poll in 0..400 {
            // Each lock has a new holder at each poll.
            let locks = (0..200).map(|number| {
                let mut lock = lock(Some(poll), 3).remove(0);
                lock.resource = ResourceName::new(&format!("stock:{number}")).unwrap();
                lock
            });
            records.update(&snapshot(poll * 216_000, locks.collect()));
            sizes.push(
                records
                    .history
                    .locks
                    .values()
                    .map(|bars| bars.len())
                    .sum::<usize>(),
            );
        }

        assert_eq!((sizes[250], sizes[399]), (40_000, 40_000));
    }

    #[test]
    fn outage_starts_at_first_failure_and_keeps_locks() {
        let mut records = records(&[(1, lock(Some(1), 2))]);
        for at in [3, 4] {
            let at = Duration::from_secs(at);
            records.on_failure(at, at + Duration::from_secs(1), "refused".into());
        }
        assert_eq!(
            records.down,
            Some((Duration::from_secs(3), "refused".into()))
        );
        assert_eq!(
            (records.tracker.totals(), incidents(&records)),
            ((1, 2), vec![(IncidentKind::StoreDown, true)])
        );
        records.update(&snapshot(6000, vec![]));
        assert_eq!(records.history.complete_since, [6000; 2]);
    }

    #[test]
    fn hold_ended_during_restart_is_unknown_without_notice() {
        let after = |holder, notices: &[Notice]| {
            let open_holds = records(&[(1, lock(Some(1), 0))]).open_holds();
            let saved = SavedState {
                open_holds,
                ..SavedState::default()
            };
            let mut records = Records::new(MAX_NORMAL_DELAY, saved);
            let notices = notices
                .iter()
                .map(|notice| (*notice, ClaimInfo::default()))
                .collect();
            records.update(&Snapshot {
                locks: lock(holder, 0),
                notices,
                ..Snapshot::default()
            });
            let outcomes = Vec::from_iter(records.history.bars("a").filter_map(|bar| bar.end));
            (outcomes, incidents(&records))
        };
        let notices = [Notice::Lost, Notice::Revoked].map(|notice| notice(ClaimId::new(1, 1)));

        assert_eq!(after(Some(1), &[]), (vec![], vec![]));
        assert_eq!(
            after(None, &[]),
            (
                vec![ClaimEnd::Unknown],
                vec![(IncidentKind::Unknown, false)]
            )
        );
        assert_eq!(
            after(None, &notices),
            (
                vec![ClaimEnd::Revoked],
                vec![(IncidentKind::Revoked, false)]
            )
        );
    }

    #[test]
    fn outage_continues_across_restart() {
        let [start, seen, later] = [3, 4, 9].map(Duration::from_secs);
        let mut before = records(&[]);
        before.on_failure(start, seen, "refused".into());
        let saved = Incidents::from_saved(before.incidents.sorted().into_iter().cloned().collect());
        let outage = Some([start, seen]);
        let saved = SavedState {
            incidents: saved,
            outage,
            ..SavedState::default()
        };
        let mut records = Records::new(MAX_NORMAL_DELAY, saved);

        records.on_failure(later, later, "refused".into());

        assert_eq!(incidents(&records), [(IncidentKind::StoreDown, true)]);
        assert_eq!(records.down, Some((start, "refused".into())));
    }
}

//! Follows a store's recovery, in which holders restore their locks after a loss of data.
//!
//! When a poll shows a possible loss, each known claim becomes *pending*: it stays with its lock,
//! even if the store lacks it. A hold that a poll shows again goes on as the same hold. The others
//! end when the recovery is over. A listing on Redis may lack a lock that the store has, so the
//! polls also inspect those locks by name.

use super::claims::{ClaimRole, EndedClaim, TrackedClaim};
use super::ending::{ClaimEnd, EndCause, PollWindow};
use super::lock_tracker::LockTracker;
use super::snapshot::{PollTime, Snapshot};
use leasehold::internal::{DataLoss, Generation, RecoveryPhase, ServerGeneration, Survivors};
use leasehold::{ClaimInfo, ClaimState, ResourceName};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// A holder needs up to 3 s to reach a new server, and must then restore its claims.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A client lists its claims again within a second after a recovery.
const RELIST_TIMEOUT: Duration = Duration::from_secs(2);

/// A recovery lasts at most 30 s, but stays open if no client is left to close it.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(35);

/// A holder that runs notices a loss of data within a second, and opens the recovery.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// A younger hold may well end before the next poll.
const MIN_LASTING_AGE: Duration = Duration::from_secs(1);

type Locks = HashMap<ResourceName, LockTracker>;

/// What has become of a claim since the store may have lost it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Restore {
    /// It has seen no loss of data.
    #[default]
    NotNeeded,
    /// The store has lacked it since this poll.
    Pending(PollWindow),
    /// The store has kept it, or its client has restored it.
    Done,
    /// Its holder has lost the lock, and keeps others out until its work has stopped.
    Failed,
}

/// Compares the generations of consecutive polls.
#[derive(Debug, Default)]
pub(super) struct RecoveryWatch {
    /// The last known state of each server, also of one that has stopped responding.
    generation: Generation,
    was_open: bool,
    /// The recovery that is under way, or that the last poll has ended.
    recovery: Option<Recovery>,
    /// The locks that the last poll found only by name.
    unlisted: Vec<ResourceName>,
}

/// One recovery, from the poll that has shown it.
#[derive(Debug, Default)]
pub struct Recovery {
    /// When a poll first showed it.
    pub began: Duration,
    /// True once each claim is back or has ended.
    pub is_over: bool,
    /// `None` if no earlier poll has shown any data.
    loss: Option<DataLoss>,
    /// The servers that may have lost data, by name.
    servers: HashMap<String, ServerGeneration>,
    phase: RecoveryPhase,
    /// True if the clients of these servers restore their locks.
    has_restores: bool,
    /// True if a poll has shown that it waits for a holder.
    has_waited: bool,
    /// True if a poll has shown it open, or has lacked a hold.
    was_noticeable: bool,
    /// When the latest loss was noticed.
    noticed_at: Duration,
    /// A claim that is still missing in a poll after this time has ended.
    deadline: Duration,
    /// The locks that were in use.
    known: HashSet<ResourceName>,
    /// Those of them that had a holder on the `servers`.
    held: HashSet<ResourceName>,
    /// Those of `held` with a hold that has ended without coming back.
    unrestored: HashSet<ResourceName>,
    /// How many others of `held` still lack a hold.
    pending: usize,
}

/// What a recovery means for the pending claims of one lock.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct RecoveryTerms {
    /// True while they may yet come back.
    pub is_under_way: bool,
    /// True if another holder may be one that the store had before, and not a new one.
    pub is_paused: bool,
    loss: Option<DataLoss>,
    /// True if holders may have restored their locks and finished, all between two polls.
    may_hide_restores: bool,
}

impl RecoveryWatch {
    /// Applies a snapshot, before the locks do. `window` is the time since the previous one.
    pub fn update(&mut self, snapshot: &Snapshot, window: PollWindow, locks: &mut Locks) {
        self.recovery.take_if(|recovery| recovery.is_over);
        self.unlisted.clone_from(&snapshot.unlisted);

        let generation = &snapshot.generation;
        let is_open = generation.is_recovering();
        let losses = generation.losses_since(&self.generation, |server| {
            find_survivors(server, snapshot, locks)
        });
        let is_under_way = self.recovery.is_some();
        if !is_under_way && (!losses.is_empty() || is_open && !self.was_open) {
            self.recovery = Some(Recovery::new(window.time));
        }

        if let Some(recovery) = &mut self.recovery {
            let mut is_new_loss = false;
            for (name, loss) in losses {
                let before = &self.generation.servers[name];
                // A recovery that was due and has now opened is still that of the same loss.
                is_new_loss |= !is_under_way
                    || loss == DataLoss::Certain
                    || before.recovery == RecoveryPhase::Closed;
                recovery.loss = recovery.loss.max(Some(loss));
                recovery.has_restores |= before.has_recoveries;
                recovery.servers.insert(name.to_owned(), before.clone());
            }

            if is_new_loss {
                recovery.suspend_claims(window, locks);
            }
            recovery.confirm_claims(snapshot, locks);
            recovery.advance(snapshot, locks);
        }

        self.generation.servers.extend(generation.servers.clone());
        self.was_open = is_open;
    }

    /// Counts the locks that were not restored, once the locks have applied the snapshot.
    pub fn on_ended(&mut self, ended: &[EndedClaim], locks: &Locks) {
        let Some(recovery) = &mut self.recovery else {
            return;
        };

        let holds = ended.iter().filter(|ended| ended.role == ClaimRole::Holds);
        for hold in holds.filter(|hold| hold.claim.is_pending()) {
            if recovery.held.contains(&hold.resource) {
                recovery.unrestored.insert(hold.resource.clone());
            }
        }

        let others = recovery.held.difference(&recovery.unrestored);
        let lacks_hold = |lock: &&LockTracker| lock.holds.iter().any(TrackedClaim::is_pending);
        recovery.pending = others
            .filter_map(|resource| locks.get(resource))
            .filter(lacks_hold)
            .count();
    }

    /// Returns the recovery that is under way, or that the last poll has ended.
    pub fn recovery(&self) -> Option<&Recovery> {
        self.recovery.as_ref()
    }

    /// True while a recovery is under way.
    pub fn is_under_way(&self) -> bool {
        self.recovery().is_some_and(|recovery| !recovery.is_over)
    }

    /// True if a claim that was read before `generation` may have vanished with the store's data.
    pub fn may_explain_absence(&self, generation: &Generation) -> bool {
        self.is_under_way() || generation.may_have_lost_since(&self.generation)
    }

    /// Returns the locks that the next poll must inspect if its listing lacks them.
    pub fn locks_to_inspect(&self) -> Vec<ResourceName> {
        let under_way = self.recovery().filter(|recovery| !recovery.is_over);
        let known = under_way.into_iter().flat_map(|recovery| &recovery.known);
        let names: HashSet<_> = known.chain(&self.unlisted).collect();
        names.into_iter().cloned().collect()
    }

    pub fn terms_for(&self, resource: &ResourceName) -> RecoveryTerms {
        let Some(recovery) = &self.recovery else {
            return RecoveryTerms::default();
        };

        RecoveryTerms {
            is_under_way: !recovery.is_over,
            is_paused: recovery.phase != RecoveryPhase::Closed,
            loss: recovery.loss.filter(|_| recovery.affects(resource)),
            may_hide_restores: recovery.has_restores && !recovery.has_waited,
        }
    }
}

/// Returns what a snapshot has of the holds that `server` had at the previous poll.
fn find_survivors(server: &ServerGeneration, snapshot: &Snapshot, locks: &Locks) -> Survivors {
    let listed = snapshot.locks.iter();
    let kept = listed
        .filter(|lock| server.contains(&lock.resource))
        .flat_map(|lock| {
            let holds = locks
                .get(&lock.resource)
                .map_or(&[][..], |known| &known.holds);
            let is_known = |holder: &&ClaimInfo| holds.iter().any(|hold| hold.same_claim(holder));
            lock.holders.iter().filter(is_known)
        });

    let is_lasting = |hold: &TrackedClaim| {
        hold.info.state == ClaimState::Detached || hold.began + MIN_LASTING_AGE <= hold.last_seen
    };
    let mut known = locks.iter().filter(|(name, _)| server.contains(name));

    match kept.map(|holder| holder.is_original).max() {
        Some(true) => Survivors::Original,
        Some(false) => Survivors::MaybeRestored,
        None if known.any(|(_, lock)| lock.holds.iter().any(is_lasting)) => Survivors::None,
        None => Survivors::NoneExpected,
    }
}

impl Recovery {
    fn new(time: PollTime) -> Recovery {
        Recovery {
            began: time.received,
            noticed_at: time.received,
            ..Recovery::default()
        }
    }

    /// Says what the store has lost, and how many locks are back. `None` if nothing shows that any
    /// lock was at risk.
    pub fn summary(&self) -> Option<String> {
        let (event, outcome) = match self.loss? {
            DataLoss::Certain => ("the store lost its data", "restored"),
            DataLoss::Possible if self.was_noticeable => (
                "the store may have lost data in a restart, a failover or a flush",
                "kept or restored",
            ),
            DataLoss::Possible => return None,
        };

        let total = self.held.len();
        let restored = total - self.unrestored.len() - self.pending;
        let locks = if total == 1 { "lock" } else { "locks" };
        Some(match (total, self.is_over) {
            (0, _) => format!("{event}; no lock was known to be held"),
            (_, false) => format!("{event}; {restored} of {total} {locks} {outcome} so far"),
            (_, true) => format!("{event}; {restored} of {total} {locks} {outcome}"),
        })
    }

    fn affects(&self, resource: &ResourceName) -> bool {
        (self.servers.values()).any(|server| server.contains(resource))
    }

    /// Makes all claims pending. That includes those on the other nodes of a Cluster, since the
    /// node that has lost its data may be the one that lists them.
    fn suspend_claims(&mut self, window: PollWindow, locks: &mut Locks) {
        self.noticed_at = window.time.received;
        self.deadline = self.noticed_at + RECONNECT_TIMEOUT;

        for (resource, lock) in locks.iter_mut().filter(|(_, lock)| !lock.is_free()) {
            self.known.insert(resource.clone());
            if lock.holds.len() > lock.cooldowns() && self.affects(resource) {
                self.held.insert(resource.clone());
            }

            // An inspection that has overtaken this poll was still one of the old data.
            lock.inspected_at = None;
            for claim in lock.holds.iter_mut().chain(&mut lock.waits) {
                if matches!(claim.restore, Restore::NotNeeded | Restore::Done) {
                    claim.restore = Restore::Pending(window);
                }
            }
        }
    }

    /// Finds the pending claims that the store has.
    fn confirm_claims(&mut self, snapshot: &Snapshot, locks: &mut Locks) {
        for listed in &snapshot.locks {
            let Some(lock) = locks.get_mut(&listed.resource) else {
                continue;
            };

            for wait in lock.waits.iter_mut().filter(|wait| wait.is_pending()) {
                let mut claims = listed.holders.iter().chain(&listed.waiters);
                if claims.any(|claim| wait.same_claim(claim)) {
                    wait.restore = Restore::Done;
                }
            }

            for hold in lock.holds.iter_mut().filter(|hold| hold.is_pending()) {
                if let Some(holder) = listed.holders.iter().find(|one| hold.same_claim(one)) {
                    self.confirm_hold(&listed.resource, hold, holder, snapshot);
                }
            }
        }
    }

    fn confirm_hold(
        &mut self,
        resource: &ResourceName,
        hold: &mut TrackedClaim,
        holder: &ClaimInfo,
        snapshot: &Snapshot,
    ) {
        let was_missing =
            matches!(hold.restore, Restore::Pending(window) if window.time != snapshot.time);
        hold.restore = Restore::Done;
        if !self.held.contains(resource) {
            return;
        }

        // A store counts the age of a hold that it lacked from its restore.
        if was_missing || hold.was_rewritten(holder, snapshot.time) {
            self.loss = Some(DataLoss::Certain);
            self.was_noticeable = true;
        }

        // A restore that comes too late is stored like a force-release, but has no notice.
        let was_revoked = hold.ending.is_some_and(|it| it.end == ClaimEnd::Revoked);
        if holder.state == ClaimState::Revoked && !was_revoked {
            hold.restore = Restore::Failed;
            hold.ending = Some(ClaimEnd::Lost.due_to(EndCause::DataLoss));
            self.unrestored.insert(resource.clone());
        }
    }

    /// Decides whether the recovery is over.
    fn advance(&mut self, snapshot: &Snapshot, locks: &Locks) {
        let PollTime {
            requested,
            received,
        } = snapshot.time;

        self.phase = RecoveryPhase::Closed;
        for (name, server) in &snapshot.generation.servers {
            if self.servers.contains_key(name) || server.recovery == RecoveryPhase::Open {
                self.phase = self.phase.max(server.recovery);
                self.has_restores |= server.has_recoveries;
            }
        }

        let known = || self.known.iter().filter_map(|resource| locks.get(resource));
        let holds = || known().flat_map(|lock| &lock.holds);
        let lacks_hold = holds().any(TrackedClaim::is_pending);
        let lacks_wait = (known().flat_map(|lock| &lock.waits)).any(TrackedClaim::is_pending);

        // This monitor may have reached the new server before any holder.
        let may_restore = |hold: &TrackedClaim| {
            let is_valid = hold.lease_end.is_some_and(|end| received < end);
            hold.is_pending() && hold.info.state == ClaimState::Live && is_valid
        };
        let is_paused = match self.phase {
            RecoveryPhase::Closed => false,
            RecoveryPhase::Due => self.has_restores && holds().any(may_restore),
            RecoveryPhase::Open => true,
        };
        let is_paused = is_paused && requested < self.noticed_at + RECOVERY_TIMEOUT;
        if is_paused {
            self.deadline = self.deadline.max(received + RELIST_TIMEOUT);
        }

        self.has_waited |= match self.phase {
            RecoveryPhase::Closed => false,
            RecoveryPhase::Due => self.noticed_at + NOTICE_TIMEOUT <= requested,
            RecoveryPhase::Open => true,
        };
        self.was_noticeable |= lacks_hold || self.phase == RecoveryPhase::Open;
        self.is_over = !is_paused && (!lacks_hold && !lacks_wait || self.deadline <= requested);
    }
}

impl RecoveryTerms {
    /// Returns the ending that the loss of data implies for a hold that has not come back.
    pub fn end_of(self, hold: &TrackedClaim) -> Option<ClaimEnd> {
        // If the recovery was over at once, all holders that it could reach have restored their
        // locks. This one may then have finished, so only its report shows a loss.
        let has_reported = hold.ending.and_then(|it| it.cause) == Some(EndCause::Reported);
        let may_have_finished =
            self.may_hide_restores && hold.info.state != ClaimState::Detached && !has_reported;

        Some(match self.loss? {
            DataLoss::Certain if !may_have_finished => ClaimEnd::Lost,
            _ => ClaimEnd::Unknown,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::fixtures::{claim, generation, lock_with, snapshot};
    use crate::monitor::{Ending, Tracker};
    use RecoveryPhase::{Closed, Due, Open};
    use leasehold::Inspection;
    use leasehold::internal::Shard;
    use std::sync::Arc;

    const LOST: Ending = Ending {
        end: ClaimEnd::Lost,
        cause: Some(EndCause::DataLoss),
    };

    /// A tracker that has seen the locks `job` and `deploy`, of which the latter is detached.
    struct Scenario {
        tracker: Tracker,
        ended: Vec<(String, Ending)>,
    }

    /// Returns a lock whose hold began at the second `began`, as a poll at `second` shows it.
    fn held(name: &str, began: u64, second: u64) -> Inspection {
        let mut holder = claim(name.len() as u64, 1, (second - began) * 1000, 60_000);
        if name == "deploy" {
            holder.state = ClaimState::Detached;
        }
        lock_with(name, vec![holder], vec![])
    }

    impl Scenario {
        fn new() -> Scenario {
            let mut scenario = Scenario {
                tracker: Tracker::new(Duration::from_secs(1)),
                ended: Vec::new(),
            };
            let locks = vec![held("deploy", 1, 10), held("job", 1, 10)];
            scenario.poll(10, generation("old", 100, Closed), locks);
            scenario
        }

        fn poll(&mut self, second: u64, generation: Generation, locks: Vec<Inspection>) {
            let ended = self.tracker.update(&Snapshot {
                generation,
                ..snapshot(second * 1000, locks)
            });
            let endings = ended.iter().map(|it| (it.resource.to_string(), it.ending));
            self.ended.extend(endings);
            self.ended.sort_by(|one, other| one.0.cmp(&other.0));
        }

        fn summary(&self) -> String {
            self.tracker.recovery().unwrap().summary().unwrap()
        }
    }

    #[test]
    fn restored_hold_goes_on_and_detached_one_is_lost_at_the_end() {
        let mut scenario = Scenario::new();

        scenario.poll(11, generation("old", 0, Due), vec![]);
        scenario.poll(12, generation("old", 0, Open), vec![held("job", 11, 12)]);
        scenario.poll(20, generation("old", 0, Open), vec![held("job", 11, 20)]);
        scenario.poll(
            21,
            generation("old", 900, Closed),
            vec![held("job", 11, 21)],
        );
        assert_eq!(scenario.ended, []);
        assert_eq!(scenario.tracker.totals(), (2, 0));
        scenario.poll(
            22,
            generation("old", 900, Closed),
            vec![held("job", 11, 22)],
        );

        assert_eq!(scenario.ended, [("deploy".into(), LOST)]);
        assert_eq!(
            scenario.summary(),
            "the store lost its data; 1 of 2 locks restored"
        );
        let (_, job) = scenario.tracker.locks().next().unwrap();
        assert_eq!(job.holds[0].began, Duration::from_secs(1));
        assert_eq!(scenario.tracker.hand_offs(), 0);
    }

    #[test]
    fn recovery_waits_for_a_holder_that_reconnects_late() {
        let mut scenario = Scenario::new();

        for second in 11..30 {
            scenario.poll(second, generation("new", 100, Due), vec![]);
        }
        assert_eq!(scenario.ended, []);
        for second in [30, 31] {
            let locks = vec![held("job", 1, second)];
            scenario.poll(second, generation("new", 900, Closed), locks);
        }

        assert_eq!(scenario.ended, [("deploy".into(), LOST)]);
    }

    #[test]
    fn rewritten_hold_proves_a_loss_in_a_failover() {
        let after = |job_began| {
            let mut scenario = Scenario::new();
            for second in [20, 25] {
                let locks = vec![held("job", job_began, second)];
                scenario.poll(second, generation("new", 900, Closed), locks);
            }
            scenario.ended[0].1
        };

        assert_eq!(after(15), LOST);
        assert_eq!(after(1), ClaimEnd::Unknown.due_to(EndCause::DataLoss));
    }

    #[test]
    fn running_holder_is_lost_if_the_recovery_waits_in_vain() {
        for phase in [Due, Open] {
            let mut scenario = Scenario::new();

            for second in 11..50 {
                scenario.poll(second, generation("old", 0, phase), vec![]);
            }

            assert_eq!(
                scenario.ended,
                [("deploy".into(), LOST), ("job".into(), LOST)]
            );
            assert!(scenario.tracker.recovery().is_none());
        }
    }

    #[test]
    fn running_holder_may_have_finished_after_a_quick_recovery() {
        let mut scenario = Scenario::new();

        scenario.poll(11, generation("old", 0, Due), vec![]);
        for second in 12..20 {
            scenario.poll(second, generation("old", 900, Closed), vec![]);
        }

        let unknown = ClaimEnd::Unknown.due_to(EndCause::DataLoss);
        assert_eq!(
            scenario.ended,
            [("deploy".into(), LOST), ("job".into(), unknown)]
        );
    }

    #[test]
    fn hold_that_is_restored_as_revoked_is_lost() {
        let mut scenario = Scenario::new();
        let mut revoked = held("job", 1, 11);
        revoked.holders[0].state = ClaimState::Revoked;

        scenario.poll(11, generation("new", 50, Open), vec![revoked]);
        scenario.poll(20, generation("new", 900, Closed), vec![]);

        assert_eq!(
            scenario.ended,
            [("deploy".into(), LOST), ("job".into(), LOST)]
        );
        assert!(scenario.summary().ends_with("0 of 2 locks restored"));
    }

    #[test]
    fn new_holder_ends_a_pending_hold_at_once() {
        let mut scenario = Scenario::new();
        let taken = lock_with("deploy", vec![claim(9, 9, 0, 0)], vec![]);

        scenario.poll(11, generation("old", 0, Due), vec![]);
        scenario.poll(12, generation("old", 900, Closed), vec![taken]);

        assert_eq!(scenario.ended, [("deploy".into(), LOST)]);
    }

    #[derive(Debug)]
    struct OnlyJob;

    impl Shard for OnlyJob {
        fn contains(&self, resource: &ResourceName) -> bool {
            resource.as_str() == "job"
        }
    }

    #[test]
    fn loss_of_one_node_spares_the_holds_on_the_others() {
        let node = |mark| {
            let mut node = generation("old", mark, Closed);
            for server in node.servers.values_mut() {
                server.shard = Some(Arc::new(OnlyJob));
            }
            node
        };
        let mut scenario = Scenario::new();
        let locks = vec![held("deploy", 1, 11), held("job", 1, 11)];
        scenario.poll(11, node(100), locks);

        for second in [12, 17] {
            scenario.poll(second, node(0), vec![held("job", 1, second)]);
        }

        assert_eq!(
            scenario.ended,
            [("deploy".into(), ClaimEnd::Released.into())]
        );
        assert!(scenario.summary().ends_with("1 of 1 lock restored"));
    }

    #[test]
    fn inspection_that_overtakes_the_poll_ends_no_hold() {
        let mut scenario = Scenario::new();
        let free = lock_with("job", vec![], vec![]);
        let time = snapshot(10_100, vec![]).time;

        let ended = (scenario.tracker).update_lock(time, &free, &generation("old", 0, Due));

        assert_eq!((ended, scenario.tracker.totals()), (vec![], (2, 0)));
    }
}

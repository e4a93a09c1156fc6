//! Infers how a hold ended.
//!
//! No store records a release. So a hold counts as released only if everything else is ruled out:
//! its lease was valid, the store was up and kept its data, and no notice says otherwise.

use super::claims::TrackedClaim;
use super::recovery::{RecoveryTerms, Restore};
use super::snapshot::PollTime;
use leasehold::ClaimState;
use leasehold::internal::Notice;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// In a busy store, a hold that was younger than this at its last poll was probably released right
/// afterwards. So an outage or a data loss makes its ending unknown, instead of lost.
const MAX_YOUNG_AGE: Duration = Duration::from_secs(1);

/// For this long after an outage, a holder may still be releasing a lock that it has lost.
const MAX_RELEASE_DELAY: Duration = Duration::from_secs(3);

/// How a hold or a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClaimEnd {
    /// The holder released the lock.
    Released,
    /// The hold ended without a release.
    Lost,
    /// An operator force-released the lock.
    Revoked,
    /// The hold may have been released or lost.
    Unknown,
    /// The wait ended with a grant.
    Granted,
    /// The waiter gave up, or held the lock only between two polls.
    Gone,
}

/// Why a hold was lost or released early, or why its ending is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EndCause {
    /// Its lease expired.
    Expired,
    /// The store was unreachable.
    Outage,
    /// The store lost its data.
    DataLoss,
    /// Its holder crashed, was killed or hung.
    Crashed,
    /// Its command reached `--max-runtime`.
    TimedOut,
    /// A signal terminated its holder, which released it.
    Terminated,
    /// Its holder reported the loss.
    Reported,
}

/// How a claim ended, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ending {
    /// How it ended.
    pub end: ClaimEnd,
    /// Why, unless there is no sign of a fault.
    pub cause: Option<EndCause>,
}

/// What happened to the store between two polls.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PollWindow {
    /// The time of the later poll.
    pub time: PollTime,
    /// When the last outage ended.
    pub recovered_at: Option<Duration>,
    /// [`ClaimEnd::Lost`] if the store has lost its data, [`ClaimEnd::Unknown`] if it may have.
    pub data_loss: Option<ClaimEnd>,
    /// True if holders change frequently.
    pub is_busy: bool,
    /// What a recovery means for the lock at hand.
    pub(super) recovery: RecoveryTerms,
}

impl From<ClaimEnd> for Ending {
    fn from(end: ClaimEnd) -> Ending {
        Ending { end, cause: None }
    }
}

impl ClaimEnd {
    /// Returns true if the hold was lost or revoked.
    pub fn is_loss(self) -> bool {
        matches!(self, ClaimEnd::Lost | ClaimEnd::Revoked)
    }

    /// Adds a cause.
    pub fn due_to(self, cause: EndCause) -> Ending {
        Ending {
            end: self,
            cause: Some(cause),
        }
    }
}

impl Ending {
    /// Returns the claim whose ending a notice reports, and that ending.
    pub fn from_notice(notice: Notice) -> Option<(leasehold::ClaimId, Ending)> {
        match notice {
            Notice::Revoked(claim) => Some((claim, ClaimEnd::Revoked.into())),
            Notice::Abandoned(claim) => Some((claim, ClaimEnd::Lost.due_to(EndCause::Crashed))),
            Notice::TimedOut(claim) => Some((claim, ClaimEnd::Lost.due_to(EndCause::TimedOut))),
            Notice::Terminated(claim) => {
                Some((claim, ClaimEnd::Released.due_to(EndCause::Terminated)))
            }
            Notice::Lost(claim) => Some((claim, ClaimEnd::Lost.due_to(EndCause::Reported))),
            _ => None,
        }
    }

    /// Returns the ending of a hold that disappeared during `window`.
    pub(super) fn determine(hold: &TrackedClaim, window: PollWindow) -> Ending {
        let window = match hold.restore {
            Restore::Pending(vanished) => PollWindow {
                data_loss: window.recovery.end_of(hold),
                ..vanished
            },
            _ => window,
        };

        let inferred = Ending::infer(hold, window);
        // `hold.ending` is already known from a notice or from the hold's state, and usually wins.
        // But a holder's own report of a loss does not say why, and the release of a terminated
        // holder may have failed, so an inferred loss replaces these.
        let is_more_specific = |known: &Ending| {
            !matches!(known.cause, Some(EndCause::Reported | EndCause::Terminated))
                || inferred.end != ClaimEnd::Lost
        };
        hold.ending.filter(is_more_specific).unwrap_or(inferred)
    }

    fn infer(hold: &TrackedClaim, window: PollWindow) -> Ending {
        let is_young = window.is_busy && hold.last_seen.saturating_sub(hold.began) < MAX_YOUNG_AGE;
        let probably_lost = if is_young {
            ClaimEnd::Unknown
        } else {
            ClaimEnd::Lost
        };

        let may_have_expired = hold
            .valid_until
            .is_some_and(|end| end <= window.time.received);
        // An outage explains the ending only if the hold began before the recovery, and was no
        // longer seen once `MAX_RELEASE_DELAY` had passed after it.
        let outage = window
            .recovered_at
            .filter(|&at| hold.began < at && hold.last_seen < at + MAX_RELEASE_DELAY);

        // The first arm that fits wins, so a proven fault comes before a suspected one.
        match (hold.info.state, window.data_loss) {
            (ClaimState::Cooldown, _) => ClaimEnd::Released.into(),
            (_, Some(ClaimEnd::Lost)) => probably_lost.due_to(EndCause::DataLoss),
            (ClaimState::Unreachable, _) => ClaimEnd::Unknown.due_to(EndCause::Outage),
            _ if outage.is_some() && may_have_expired => probably_lost.due_to(EndCause::Outage),
            _ if outage.is_some() => ClaimEnd::Unknown.due_to(EndCause::Outage),
            _ if may_have_expired && hold.has_missed_renewal() => {
                ClaimEnd::Lost.due_to(EndCause::Expired)
            }
            (_, Some(end)) => end.due_to(EndCause::DataLoss),
            _ if may_have_expired => ClaimEnd::Unknown.into(),
            _ => ClaimEnd::Released.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::fixtures::{claim, generation, lock_with, snapshot};
    use crate::monitor::{Snapshot, Tracker};
    use leasehold::internal::{Generation, RecoveryPhase};
    use leasehold::{ClaimId, ClaimInfo};

    /// Returns a snapshot with one lock and one client per hold. Times are in seconds.
    fn poll(second: u64, holds: impl IntoIterator<Item = u64>, left: u64) -> Snapshot {
        let lock = |id: u64| lock_with(&id.to_string(), vec![claim(id, 1, 0, left * 1000)], vec![]);
        let locks = holds.into_iter().map(lock).collect();
        Snapshot {
            generation: without_recoveries("first", 1),
            ..snapshot(second * 1000, locks)
        }
    }

    fn without_recoveries(run: &str, mark: u64) -> Generation {
        let mut generation = generation(run, mark, RecoveryPhase::Closed);
        for server in generation.servers.values_mut() {
            server.has_recoveries = false;
        }
        generation
    }

    /// Returns the endings that the last snapshot shows. `None` is a failed poll.
    fn endings<const N: usize>(polls: [Option<Snapshot>; N]) -> Vec<Ending> {
        let mut tracker = Tracker::new(Duration::from_secs(1));
        let mut ended = Vec::new();
        for poll in polls {
            match poll {
                Some(snapshot) => ended = tracker.update(&snapshot),
                None => tracker.on_failure(),
            }
        }
        ended.iter().map(|claim| claim.ending).collect()
    }

    fn flushed(snapshot: Snapshot) -> Option<Snapshot> {
        Some(Snapshot {
            generation: without_recoveries("first", 0),
            ..snapshot
        })
    }

    #[test]
    fn hold_is_released_only_if_lease_cannot_have_expired() {
        let after = |second| endings([Some(poll(0, [1], 9)), Some(poll(second, [], 0))]);

        assert_eq!(after(8), [ClaimEnd::Released.into()]);
        assert_eq!(after(9), [ClaimEnd::Unknown.into()]);
    }

    #[test]
    fn hold_is_lost_if_outage_outlasts_lease() {
        let after = |second| endings([Some(poll(0, [1], 9)), None, Some(poll(second, [], 0))]);

        assert_eq!(after(11), [ClaimEnd::Lost.due_to(EndCause::Outage)]);
        assert_eq!(after(7), [ClaimEnd::Unknown.due_to(EndCause::Outage)]);
    }

    #[test]
    fn hold_that_survives_outage_counts_as_released() {
        let [first, recovered, later] = [0, 5, 9].map(|second| Some(poll(second, [1], 9)));

        let found = endings([first, None, recovered, later, Some(poll(10, [], 0))]);

        assert_eq!(found, [ClaimEnd::Released.into()]);
    }

    #[test]
    fn flush_loses_each_hold_that_does_not_come_back() {
        let after = |holds: &[u64]| {
            let [first, second] = [1, 6].map(|at| flushed(poll(at, holds.to_vec(), 9)));
            endings([Some(poll(0, [1, 2], 9)), first, second])
        };

        let lost = ClaimEnd::Lost.due_to(EndCause::DataLoss);
        assert_eq!(after(&[]), [lost; 2]);
        assert_eq!(after(&[2]), [lost]);
    }

    #[test]
    fn short_holds_on_busy_store_never_count_as_lost() {
        let [first, second] = [0, 1].map(|at| move || Some(poll(at, at * 50..at * 50 + 50, 9)));

        let healthy = endings([first(), second(), Some(poll(2, [], 0))]);
        let [flush, end] = [2, 20].map(|at| flushed(poll(at, [], 0)));
        let wiped = endings([first(), second(), flush, end]);

        assert_eq!(healthy, [ClaimEnd::Released.into(); 50]);
        assert_eq!(wiped, [ClaimEnd::Unknown.due_to(EndCause::DataLoss); 50]);
    }

    #[test]
    fn many_holds_vanishing_without_generation_are_unknown() {
        let after = |clients| {
            let polls = [
                poll(0, 0..clients, 30),
                poll(20, 0..clients, 30),
                poll(21, [], 0),
            ];
            endings(polls.map(|poll| {
                Some(Snapshot {
                    generation: Generation::default(),
                    ..poll
                })
            }))
        };

        assert_eq!(after(3), [ClaimEnd::Unknown.due_to(EndCause::DataLoss); 3]);
        assert_eq!(after(2), [ClaimEnd::Released.into(); 2]);
    }

    #[test]
    fn notice_determines_ending() {
        let after = |notice: fn(ClaimId) -> Notice| {
            let notices = vec![(notice(ClaimId::new(1, 1)), ClaimInfo::default())];
            endings([
                Some(poll(0, [1], 9)),
                Some(Snapshot {
                    notices,
                    ..poll(1, [], 0)
                }),
            ])
        };

        assert_eq!(after(Notice::Revoked), [ClaimEnd::Revoked.into()]);
        assert_eq!(
            after(Notice::Abandoned),
            [ClaimEnd::Lost.due_to(EndCause::Crashed)]
        );
        assert_eq!(after(Notice::Inside), [ClaimEnd::Released.into()]);
    }

    #[test]
    fn restart_is_data_loss_only_if_token_counter_is_gone() {
        let restarted = |mark, second| {
            Some(Snapshot {
                generation: without_recoveries("second", mark),
                ..poll(second, [], 0)
            })
        };
        let first = || Some(poll(0, [1], 9));
        let after = |mark| endings([first(), restarted(mark, 1), restarted(mark, 6)]);

        assert_eq!(after(1), [ClaimEnd::Unknown.due_to(EndCause::DataLoss)]);
        assert_eq!(after(0), [ClaimEnd::Lost.due_to(EndCause::DataLoss)]);
        let long_outage = endings([first(), None, restarted(1, 37), restarted(1, 42)]);
        assert_eq!(long_outage, [ClaimEnd::Lost.due_to(EndCause::Outage)]);
    }
}

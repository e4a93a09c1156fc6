//! Infers how a hold ended.
//!
//! No store records a release. So a hold counts as released only if everything else is ruled out:
//! its lease was valid, the store was up and kept its data, and no notice says otherwise.

use super::claims::SeenClaim;
use super::look::SnapshotTime;
use leasehold::{ClaimState, Notice};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// In a busy store, a younger hold was probably released right after it was seen.
const YOUNG: Duration = Duration::from_secs(1);

/// For this long after an outage, a holder may still be releasing a lock that it has lost.
const AFTERMATH: Duration = Duration::from_secs(3);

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

/// Why a hold was lost, or why its ending is unknown.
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
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Interval {
    /// The time of the later poll.
    pub when: SnapshotTime,
    /// When the last outage ended.
    pub recovered: Option<Duration>,
    /// [`ClaimEnd::Lost`] if the store has lost its data, [`ClaimEnd::Unknown`] if it may have.
    pub wiped: Option<ClaimEnd>,
    /// True if holders change frequently.
    pub is_busy: bool,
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
    pub fn by(self, cause: EndCause) -> Ending {
        Ending { end: self, cause: Some(cause) }
    }
}

impl Ending {
    /// Returns the claim whose ending a notice reports, and that ending.
    pub fn noticed(notice: Notice) -> Option<(leasehold::ClaimId, Ending)> {
        match notice {
            Notice::Revoked(claim) => Some((claim, ClaimEnd::Revoked.into())),
            Notice::Abandoned(claim) => Some((claim, ClaimEnd::Lost.by(EndCause::Crashed))),
            Notice::Lost(claim) => Some((claim, ClaimEnd::Lost.by(EndCause::Reported))),
            _ => None,
        }
    }

    /// Returns the ending of a hold that disappeared during `window`.
    pub(super) fn of(hold: &SeenClaim, interval: Interval) -> Ending {
        let inferred = Ending::inferred(hold, interval);
        // A holder's report does not say why it lost the lock.
        let tells_more = |known: &Ending| {
            known.cause != Some(EndCause::Reported) || inferred.end != ClaimEnd::Lost
        };
        hold.ending.filter(tells_more).unwrap_or(inferred)
    }

    fn inferred(hold: &SeenClaim, interval: Interval) -> Ending {
        let is_young = interval.is_busy && hold.answered.saturating_sub(hold.began) < YOUNG;
        let probably_lost = if is_young { ClaimEnd::Unknown } else { ClaimEnd::Lost };
        let may_have_expired = hold.valid_until.is_some_and(|end| end <= interval.when.answered);
        let outage = interval
            .recovered
            .filter(|&recovered| hold.began < recovered && hold.answered < recovered + AFTERMATH);
        match (hold.info.state, interval.wiped) {
            (ClaimState::Cooldown, _) => ClaimEnd::Released.into(),
            (ClaimState::Unreachable, _) => ClaimEnd::Unknown.by(EndCause::Outage),
            (_, Some(ClaimEnd::Lost)) => probably_lost.by(EndCause::DataLoss),
            _ if outage.is_some() && may_have_expired => probably_lost.by(EndCause::Outage),
            _ if outage.is_some() => ClaimEnd::Unknown.by(EndCause::Outage),
            _ if may_have_expired && hold.has_missed_renewal() => {
                ClaimEnd::Lost.by(EndCause::Expired)
            }
            (_, Some(end)) => end.by(EndCause::DataLoss),
            _ if may_have_expired => ClaimEnd::Unknown.into(),
            _ => ClaimEnd::Released.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::fixtures::{claim, lock_of, snapshot};
    use crate::monitor::{History, Snapshot};
    use leasehold::{ClaimId, ClaimInfo};

    /// Returns a snapshot with one lock and one client per hold. Times are in seconds.
    fn look(second: u64, holds: impl IntoIterator<Item = u64>, left: u64) -> Snapshot {
        let lock = |at: u64| lock_of(&at.to_string(), vec![claim(at, 1, [0, left * 1000])], vec![]);
        let all = holds.into_iter().map(lock).collect();
        Snapshot { generation: Some("first".into()), ..snapshot(second * 1000, all) }
    }

    /// Returns the endings that the last snapshot shows. `None` is a failed poll.
    fn endings<const N: usize>(looks: [Option<Snapshot>; N]) -> Vec<Ending> {
        let (mut history, mut ended) = (History::new(Duration::from_secs(1)), Vec::new());
        for look in looks {
            match look {
                Some(snapshot) => ended = history.absorb(&snapshot),
                None => history.fail(),
            }
        }
        ended.iter().map(|one| one.ending).collect()
    }

    fn flushed(snapshot: Snapshot) -> Option<Snapshot> {
        Some(Snapshot { generation: Some("second".into()), ..snapshot })
    }

    #[test]
    fn a_hold_is_released_only_if_its_lease_cannot_have_expired() {
        let after = |second| endings([Some(look(0, [1], 9)), Some(look(second, [], 0))]);

        assert_eq!(after(8), [ClaimEnd::Released.into()]);
        assert_eq!(after(9), [ClaimEnd::Unknown.into()]);
    }

    #[test]
    fn a_hold_is_lost_in_an_outage_that_outlasts_its_lease() {
        let after = |second| endings([Some(look(0, [1], 9)), None, Some(look(second, [], 0))]);

        assert_eq!(after(11), [ClaimEnd::Lost.by(EndCause::Outage)]);
        assert_eq!(after(7), [ClaimEnd::Unknown.by(EndCause::Outage)]);
    }

    #[test]
    fn a_hold_that_survives_an_outage_is_released_as_usual() {
        let [first, back, later] = [0, 5, 9].map(|second| Some(look(second, [1], 9)));

        let found = endings([first, None, back, later, Some(look(10, [], 0))]);

        assert_eq!(found, [ClaimEnd::Released.into()]);
    }

    #[test]
    fn a_new_generation_is_a_data_loss_unless_a_hold_survives_it() {
        let after = |holds| endings([Some(look(0, [1, 2], 9)), flushed(look(1, holds, 9))]);

        assert_eq!(after(vec![]), [ClaimEnd::Lost.by(EndCause::DataLoss); 2]);
        assert_eq!(after(vec![2]), [ClaimEnd::Released.into()]);
    }

    #[test]
    fn the_short_holds_of_a_busy_store_are_released_or_unknown_but_never_lost() {
        let [first, second] = [0, 1].map(|at| move || Some(look(at, at * 50..at * 50 + 50, 9)));

        let healthy = endings([first(), second(), Some(look(2, [], 0))]);
        let wiped = endings([first(), second(), flushed(look(2, [], 0))]);

        assert_eq!(healthy, [ClaimEnd::Released.into(); 50]);
        assert_eq!(wiped, [ClaimEnd::Unknown.by(EndCause::DataLoss); 50]);
    }

    #[test]
    fn without_a_generation_the_lasting_holds_of_many_clients_do_not_end_at_once() {
        let after = |clients| {
            let looks = [look(0, 0..clients, 30), look(20, 0..clients, 30), look(21, [], 0)];
            endings(looks.map(|look| Some(Snapshot { generation: None, ..look })))
        };

        assert_eq!(after(3), [ClaimEnd::Unknown.by(EndCause::DataLoss); 3]);
        assert_eq!(after(2), [ClaimEnd::Released.into(); 2]);
    }

    #[test]
    fn a_notice_tells_how_a_hold_ended() {
        let after = |notice: fn(ClaimId) -> Notice| {
            let notices = vec![(notice(ClaimId::new(1, 1)), ClaimInfo::default())];
            endings([Some(look(0, [1], 9)), Some(Snapshot { notices, ..look(1, [], 0) })])
        };

        assert_eq!(after(Notice::Revoked), [ClaimEnd::Revoked.into()]);
        assert_eq!(after(Notice::Abandoned), [ClaimEnd::Lost.by(EndCause::Crashed)]);
        assert_eq!(after(Notice::Inside), [ClaimEnd::Released.into()]);
    }

    #[test]
    fn a_restart_is_a_data_loss_only_if_the_token_counter_is_gone() {
        let of =
            |generation: &str, look| Some(Snapshot { generation: Some(generation.into()), ..look });
        let first = || of("1run_id:a", look(0, [1], 9));
        let after = |generation| endings([first(), of(generation, look(1, [], 0))]);
        let lost = [ClaimEnd::Lost.by(EndCause::DataLoss)];

        assert_eq!(after("1run_id:b"), [ClaimEnd::Unknown.by(EndCause::DataLoss)]);
        assert_eq!(after("0run_id:b"), lost);
        assert_eq!(after("1run_id:acmdstat_flushall:calls=1"), lost);
        let long_outage = endings([first(), None, of("1run_id:b", look(37, [], 0))]);
        assert_eq!(long_outage, [ClaimEnd::Lost.by(EndCause::Outage)]);
    }
}

//! One holder or waiter, tracked across polls.

use super::ending::{ClaimEnd, EndCause, Ending, Interval};
use super::look::SnapshotTime;
use leasehold::{ClaimInfo, ClaimState, ResourceName};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Two polls report the start of one hold, or the expiry of one lease, within this margin.
const JITTER: Duration = Duration::from_millis(300);

/// A holder or a waiter as of the last poll.
#[derive(Clone, Debug, PartialEq)]
pub struct SeenClaim {
    pub info: ClaimInfo,
    /// When it began to hold or to wait.
    pub began: Duration,
    /// When its lease expires, unless it is renewed.
    pub lease_end: Option<Duration>,
    /// Its lease cannot expire before this.
    pub(super) valid_until: Option<Duration>,
    /// Its ending, if that is known while the store still lists it.
    pub(super) ending: Option<Ending>,
    /// The end of the last poll that showed it.
    pub(super) answered: Duration,
    /// The longest remaining lease that any poll showed: an estimate of the TTL.
    most: Duration,
    was_renewed: bool,
}

/// The two ways in which a claim uses a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClaimRole {
    /// It holds.
    Holds,
    /// It waits.
    Waits,
}

/// A hold or a wait that has disappeared from the store.
#[derive(Clone, Debug, PartialEq)]
pub struct EndedClaim {
    /// The lock.
    pub resource: ResourceName,
    /// Whether it held or waited.
    pub role: ClaimRole,
    /// The claim as it was last seen.
    pub claim: SeenClaim,
    /// When it ended, or when that was noticed.
    pub at: Duration,
    /// How it ended.
    pub ending: Ending,
}

impl SeenClaim {
    /// Returns true if a holder that renewed its lease before has stopped doing so.
    pub fn has_stopped_renewing(&self) -> bool {
        let is_overdue = self.info.lease_left.is_some_and(|left| left < self.most / 3);
        self.info.state == ClaimState::Live && self.was_renewed && is_overdue
    }

    /// Returns true if a renewal was overdue. A holder renews when two thirds of its TTL are left.
    pub(super) fn has_missed_renewal(&self) -> bool {
        let least = self.most / if self.was_renewed { 2 } else { 3 };
        self.info.lease_left.is_some_and(|left| left < least)
    }

    /// Applies the data of a poll. `previous` is the same claim in the previous poll.
    pub(super) fn new(
        when: SnapshotTime,
        info: &ClaimInfo,
        before: Option<SeenClaim>,
    ) -> SeenClaim {
        let left = info.lease_left.unwrap_or_default();
        let lease_end = info.lease_left.map(|left| when.answered + left);
        let valid_until = info.lease_left.map(|left| when.requested + left);
        let began = when.answered.saturating_sub(info.since.unwrap_or_default());
        let Some(mut seen) = before else {
            return SeenClaim {
                info: info.clone(),
                began,
                lease_end,
                valid_until,
                ending: None,
                was_renewed: false,
                most: left,
                answered: when.answered,
            };
        };
        // Some stores report a token and a client a moment after the hold, so known ones are kept.
        seen.info.token = info.token.or(seen.info.token);
        if seen.info.about.is_none() {
            seen.info.about.clone_from(&info.about);
        }
        seen.info.permits = info.permits;
        seen.info.since = info.since;
        seen.info.lease_left = info.lease_left;
        seen.info.state = info.state;
        if info.since.is_some() && began > seen.began + JITTER {
            seen.began = began;
        }
        if !is_near(seen.lease_end, lease_end) {
            seen.was_renewed |= valid_until > seen.lease_end;
            seen.lease_end = lease_end;
        }
        seen.valid_until = valid_until;
        seen.most = seen.most.max(left);
        seen.answered = when.answered;
        seen
    }

    pub(super) fn is_of(&self, holder: &ClaimInfo) -> bool {
        self.info.claim == holder.claim && self.info.foreign == holder.foreign
    }

    pub(super) fn has_token_of(&self, holder: &ClaimInfo) -> bool {
        self.info.token.is_none() || holder.token.is_none() || self.info.token == holder.token
    }

    /// Marks this hold as the successor of an earlier hold of the same claim.
    pub(super) fn follow(&mut self, earlier: &SeenClaim) {
        self.most = self.most.max(earlier.most);
        self.began = self.began.max(earlier.answered).min(self.answered);
    }

    /// Returns how this hold ended, now that the store shows it in cooldown.
    pub(super) fn cools_down(&self, cooldown: &ClaimInfo, interval: Interval) -> Ending {
        let end = cooldown.lease_left.map(|left| interval.when.answered + left);
        // On Redis, a lease includes its lock delay, so an expiry does not move the reported end.
        // Nor does a release with a `min_hold` that is as long as the TTL.
        let has_same_end = self.info.state != ClaimState::Cooldown && is_near(self.lease_end, end);
        match has_same_end {
            true if self.was_renewed => ClaimEnd::Lost.by(EndCause::Expired),
            true => ClaimEnd::Unknown.into(),
            false => Ending::of(self, interval),
        }
    }

    pub(super) fn ended(
        self,
        resource: &ResourceName,
        role: ClaimRole,
        at: Duration,
        ending: Ending,
    ) -> EndedClaim {
        EndedClaim { resource: resource.clone(), role, claim: self, at, ending }
    }
}

fn is_near(one: Option<Duration>, other: Option<Duration>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.abs_diff(other) < JITTER,
        (one, other) => one == other,
    }
}

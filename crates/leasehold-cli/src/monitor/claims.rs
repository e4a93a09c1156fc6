//! One holder or waiter, tracked across polls.
//!
//! `top` and `serve` see a store only through snapshots, which give a claim's age and remaining
//! lease. This file turns those into times on the monitor's clock, and notices renewals.

use super::ending::{ClaimEnd, EndCause, Ending, PollWindow};
use super::recovery::Restore;
use super::snapshot::PollTime;
use leasehold::{ClaimInfo, ClaimState, ResourceName};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Two polls report the start of one hold, or the expiry of one lease, at most this far apart.
const MAX_POLL_JITTER: Duration = Duration::from_millis(300);

/// A holder or a waiter as of the last poll.
#[derive(Clone, Debug, PartialEq)]
pub struct TrackedClaim {
    pub info: ClaimInfo,
    /// When it began to hold or to wait.
    pub began: Duration,
    /// When its lease expires, unless it is renewed.
    pub lease_end: Option<Duration>,
    /// What has become of it since the store may have lost its data.
    pub restore: Restore,
    /// Its lease cannot expire before this.
    pub(super) valid_until: Option<Duration>,
    /// Its ending, if that is known while the store still lists it.
    pub(super) ending: Option<Ending>,
    /// The end of the last poll that showed it.
    pub last_seen: Duration,
    /// The longest remaining lease that any poll showed: an estimate of the TTL.
    max_lease: Duration,
    /// True once a poll has shown a later end of its lease.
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
    pub claim: TrackedClaim,
    /// When it ended, or when that was noticed.
    pub at: Duration,
    /// How it ended.
    pub ending: Ending,
}

impl TrackedClaim {
    /// Returns true if the store lacks it, but its client may yet restore it.
    pub fn is_pending(&self) -> bool {
        matches!(self.restore, Restore::Pending(_))
    }

    /// Returns true if a holder that renewed its lease before has stopped doing so. It should renew
    /// when two thirds of its TTL are left, and now has less than one third.
    pub fn has_stopped_renewing(&self) -> bool {
        let is_overdue = self
            .info
            .lease_left
            .is_some_and(|left| left < self.max_lease / 3);
        self.info.state == ClaimState::Live && self.was_renewed && is_overdue
    }

    /// Returns true if a renewal was overdue at the last poll. A holder renews when two thirds of
    /// its TTL are left. One that was seen to renew is overdue below half of its TTL, and any other
    /// below a third.
    pub(super) fn has_missed_renewal(&self) -> bool {
        let threshold = self.max_lease / if self.was_renewed { 2 } else { 3 };
        self.info.lease_left.is_some_and(|left| left < threshold)
    }

    /// Applies the data of a poll. `previous` is the same claim in the previous poll.
    pub(super) fn new(
        role: ClaimRole,
        time: PollTime,
        info: &ClaimInfo,
        previous: Option<TrackedClaim>,
    ) -> TrackedClaim {
        let left = info.lease_left.unwrap_or_default();

        // The store read the lease at some time during the poll, which gives an upper and a lower
        // bound of its end.
        let lease_end = info.lease_left.map(|left| time.received + left);
        let valid_until = info.lease_left.map(|left| time.requested + left);
        let began = time.received.saturating_sub(info.since.unwrap_or_default());

        let Some(mut claim) = previous else {
            return TrackedClaim {
                info: info.clone(),
                began,
                lease_end,
                valid_until,
                restore: Restore::NotNeeded,
                ending: None,
                was_renewed: false,
                max_lease: left,
                last_seen: time.received,
            };
        };

        // Some stores report the token and the client's description (`about`) a moment after the
        // grant, so a poll without them does not erase the known ones.
        claim.info.token = info.token.or(claim.info.token);
        if claim.info.client_info().is_none() {
            claim.info.client_info.clone_from(&info.client_info);
        }

        claim.info.permits = info.permits;
        claim.info.since = info.since;
        claim.info.lease_left = info.lease_left;
        claim.info.state = info.state;
        claim.info.stored_task_count = info.stored_task_count;

        // Times that differ only by the jitter of the polls keep their earlier values.
        // A wait lasts as long as its claim, and a restore does not begin a new hold.
        let is_new_start = match role {
            ClaimRole::Waits => began + MAX_POLL_JITTER < claim.began,
            ClaimRole::Holds => {
                claim.restore == Restore::NotNeeded && began > claim.began + MAX_POLL_JITTER
            }
        };
        if info.since.is_some() && is_new_start {
            claim.began = began;
        }
        if !is_near(claim.lease_end, lease_end) {
            // Only a renewal puts the earliest possible new end after the latest possible old one.
            claim.was_renewed |= valid_until > claim.lease_end;
            claim.lease_end = lease_end;
        }

        claim.valid_until = valid_until;
        claim.max_lease = claim.max_lease.max(left);
        claim.last_seen = time.received;
        claim
    }

    pub(super) fn same_claim(&self, holder: &ClaimInfo) -> bool {
        self.info.claim == holder.claim && self.info.foreign == holder.foreign
    }

    pub(super) fn matches_token(&self, holder: &ClaimInfo) -> bool {
        self.info.token.is_none() || holder.token.is_none() || self.info.token == holder.token
    }

    /// Returns true if the store shows this very hold as younger than it is.
    pub(super) fn was_rewritten(&self, holder: &ClaimInfo, time: PollTime) -> bool {
        let began = holder.since.map(|age| time.requested.saturating_sub(age));
        self.matches_token(holder) && began > Some(self.last_seen + MAX_POLL_JITTER)
    }

    /// Marks this hold as the successor of an earlier hold of the same claim, as after a hand-off
    /// inside one client. It cannot have begun before the earlier one was last seen.
    pub(super) fn continue_from(&mut self, earlier: &TrackedClaim) {
        self.max_lease = self.max_lease.max(earlier.max_lease);
        self.began = self.began.max(earlier.last_seen).min(self.last_seen);
    }

    /// Returns how this hold ended, now that the store shows it in cooldown.
    pub(super) fn cooldown_ending(&self, cooldown: &ClaimInfo, interval: PollWindow) -> Ending {
        let end = cooldown
            .lease_left
            .map(|left| interval.time.received + left);

        // On Redis, a lease includes its lock delay. So a cooldown that ends when the lease would
        // have ended suggests an expiry. A release with a `min_hold` as long as the TTL looks the
        // same, unless a renewal had moved the end of the lease.
        let has_same_end = self.info.state != ClaimState::Cooldown && is_near(self.lease_end, end);
        if !has_same_end {
            return Ending::determine(self, interval);
        }

        if self.was_renewed {
            ClaimEnd::Lost.due_to(EndCause::Expired)
        } else {
            ClaimEnd::Unknown.into()
        }
    }

    pub(super) fn into_ended(
        self,
        resource: &ResourceName,
        role: ClaimRole,
        at: Duration,
        ending: Ending,
    ) -> EndedClaim {
        EndedClaim {
            resource: resource.clone(),
            role,
            claim: self,
            at,
            ending,
        }
    }
}

fn is_near(a: Option<Duration>, b: Option<Duration>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => a.abs_diff(b) < MAX_POLL_JITTER,
        (a, b) => a == b,
    }
}

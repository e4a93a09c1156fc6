//! What `inspect` and `list` report about the holders and waiters of a lock.

use super::ClientInfo;
use super::labels::StoredClient;
use leasehold_core::table::{ClaimView, HoldState};
use leasehold_core::{ClaimId, ResourceName, Token};
use std::time::Duration;

/// A snapshot of the holders and waiters of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// The resource.
    pub resource: ResourceName,
    /// The claims that hold it.
    pub holders: Vec<ClaimInfo>,
    /// The claims that wait for it, in queue order.
    pub waiters: Vec<ClaimInfo>,
    /// True if the queue is longer than `waiters`. Redis lists only its first 1,000 entries.
    pub has_more_waiters: bool,
    /// True if one of its clients has recently reported waiters that poll outside the queue, or
    /// tasks that keep timing out behind the claim that they share.
    pub is_overloaded: bool,
    /// The total number of permits; `None` for a mutex, or if there is no holder.
    pub permits: Option<u32>,
    /// In a listing: the number of members, if `waiters` wait for a pool of this name. The
    /// `permits` of each are then the members that it needs.
    pub pool_size: Option<u32>,
}

impl Inspection {
    /// Returns the inspection of a resource without holders or waiters.
    pub fn free(resource: ResourceName) -> Inspection {
        Inspection {
            resource,
            holders: Vec::new(),
            waiters: Vec::new(),
            has_more_waiters: false,
            is_overloaded: false,
            permits: None,
            pool_size: None,
        }
    }

    /// Counts the claims that wait, and the [tasks](ClaimInfo::waiting_tasks) behind all claims.
    pub fn waiter_count(&self) -> usize {
        let claims = self.holders.iter().chain(&self.waiters);
        self.waiters.len() + claims.map(ClaimInfo::waiting_tasks).sum::<usize>()
    }

    /// Returns the clients whose info is current. That of a cooldown or a detached hold may be old.
    pub(crate) fn live_clients(&self) -> impl Iterator<Item = u64> {
        let claims = self.holders.iter().chain(&self.waiters);
        claims
            .filter(|info| info.state == ClaimState::Live)
            .filter_map(|info| Some(info.claim?.client()))
    }

    /// True if both have the same holders in the same states, and agree on whether each holder's
    /// client and token are known. For [`Engine::watch`](super::Engine::watch). Redis records those
    /// two shortly after the grant, and a watcher should see that as a change.
    pub fn has_holders_of(&self, other: &Inspection) -> bool {
        fn comparison_key(
            holder: &ClaimInfo,
        ) -> (Option<ClaimId>, Option<&str>, ClaimState, [bool; 2]) {
            let known = [holder.client_info().is_some(), holder.token.is_some()];
            (holder.claim, holder.foreign.as_deref(), holder.state, known)
        }

        self.holders
            .iter()
            .map(comparison_key)
            .eq(other.holders.iter().map(comparison_key))
    }
}

/// What the store knows about a holder or a waiter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClaimInfo {
    /// The claim id; `None` if the record was not written by a Leasehold client.
    pub claim: Option<ClaimId>,
    /// The raw record, if it was not written by a Leasehold client.
    pub foreign: Option<String>,
    /// How many permits it holds or waits for, if the store knows.
    pub permits: Option<u32>,
    /// The fencing token of a holder, if the store knows it.
    pub token: Option<Token>,
    /// How long it has held or waited.
    pub since: Option<Duration>,
    /// The remaining time of its lease or queue entry; `None` if it never expires.
    pub lease_left: Option<Duration>,
    /// Its client, if the store knows.
    pub client_info: Option<ClientInfo>,
    /// Its state: live, detached, in cooldown, revoked or unreachable.
    pub state: ClaimState,
    /// The last count that its client has stored. See [`ClaimInfo::waiting_tasks`].
    #[doc(hidden)]
    pub stored_task_count: u32,
    /// True if the form of its record shows that no recovery has written it.
    #[doc(hidden)]
    pub is_original: bool,
}

impl ClaimInfo {
    /// Its client, if the store knows.
    pub fn client_info(&self) -> Option<&ClientInfo> {
        self.client_info.as_ref()
    }

    /// How many more tasks of its client share this claim, and wait for their turn.
    ///
    /// They are counted once the first has waited for a second. The count may be a third of the
    /// TTL old: on Redis, of the longest TTL among that client's locks.
    pub fn waiting_tasks(&self) -> usize {
        match self.state {
            ClaimState::Live | ClaimState::Unreachable => self.stored_task_count as usize,
            // No task gets the lock through this claim any more, but its last count stays stored.
            ClaimState::Detached | ClaimState::Cooldown | ClaimState::Revoked => 0,
        }
    }

    /// Adds what the stored info of its client says about this claim.
    pub(crate) fn with_client(self, client: Option<&StoredClient>) -> ClaimInfo {
        let (Some(claim), Some(client)) = (self.claim, client) else {
            return self;
        };

        // Only a holder has a token. The age of a waiter already is its whole wait.
        let waited = self.token.map_or(Duration::ZERO, |_| client.waited(claim));
        ClaimInfo {
            since: self.since.map(|since| since + waited),
            client_info: Some(client.info_for_claim(claim)),
            stored_task_count: client.waiting_tasks(claim),
            ..self
        }
    }

    /// Describes a holder or waiter of a [`Record`](leasehold_core::table::Record).
    pub fn new(view: &ClaimView, client_info: Option<ClientInfo>) -> ClaimInfo {
        let state = match view.state {
            HoldState::Live => ClaimState::Live,
            HoldState::Detached => ClaimState::Detached,
            HoldState::Cooldown => ClaimState::Cooldown,
            HoldState::Revoked => ClaimState::Revoked,
        };

        let since = Some(view.since);
        let lease_left = Some(view.left);
        ClaimInfo {
            claim: Some(view.claim),
            foreign: None,
            permits: Some(view.permits),
            token: view.token,
            since,
            lease_left,
            client_info,
            state,
            stored_task_count: 0,
            is_original: false,
        }
    }
}

/// The state of a holder or waiter, according to the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ClaimState {
    /// An ordinary holder or waiter.
    #[default]
    Live,
    /// A hold that outlives its client, and is renewed or released by its claim id.
    Detached,
    /// The holder is gone, but the lock cannot be acquired yet (`min_hold`, `lock_delay`).
    Cooldown,
    /// An operator revoked the hold. It remains until its holder releases it or its lease expires.
    Revoked,
    /// The lock's server is unreachable. The data is what the claim's client last registered.
    Unreachable,
}

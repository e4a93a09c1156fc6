//! The stored form of a long wait.
//!
//! A wait posts one notice for each hold that it blocks: a read lock named after the key of the
//! *held* lock, whose label is a [`WaitNotice`] in JSON. So the waiters of that lock know where to
//! look. A notice without a hold is posted under the key of the *wanted* lock. It shows later
//! waiters that this one stays in the queue, and asks the holders of permits to post theirs.

use crate::engine::ClientInfo;
use leasehold_core::deadlock::{BlockedHold, LockKey, Wait, WaitGraph, WaitId};
use leasehold_core::{ClaimId, ResourceName, fnv1a};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The notices under each key.
pub(super) type Notices = BTreeMap<LockKey, Vec<WaitNotice>>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WaitNotice {
    pub(super) wait: WaitId,
    /// When the wait began, in Unix milliseconds.
    pub(super) since: u64,
    pub(super) client: ClientInfo,
    /// The name of the lock or pool that it waits for, and its key.
    pub(super) name: String,
    pub(super) wants: LockKey,
    pub(super) room: u32,
    pub(super) certain: bool,
    /// The wait's own claim, if it can hold up later waiters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) claim: Option<StoredClaim>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) behind: Option<WaitId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) hold: Option<HoldNotice>,
    /// The checksum of the knot in which the wait has found itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) vote: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HoldNotice {
    pub(super) claim: StoredClaim,
    /// `u32::MAX` for all.
    pub(super) permits: u32,
    pub(super) certain: bool,
    /// The holder, unless that is the wait's own client with its own label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) holder: Option<ClientInfo>,
}

/// The two halves of a claim ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct StoredClaim(u64, u64);

impl From<ClaimId> for StoredClaim {
    fn from(claim: ClaimId) -> StoredClaim {
        StoredClaim(claim.client(), claim.serial())
    }
}

impl From<StoredClaim> for ClaimId {
    fn from(claim: StoredClaim) -> ClaimId {
        ClaimId::new(claim.0, claim.1)
    }
}

impl WaitNotice {
    pub(super) fn to_label(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers always serialize")
    }

    pub(super) fn from_label(label: &str) -> Option<WaitNotice> {
        serde_json::from_str(label).ok()
    }
}

pub(super) fn to_graph(notices: &Notices) -> WaitGraph {
    let mut graph = WaitGraph::default();
    for (key, notice) in each_notice(notices) {
        let wait = Wait {
            wants: notice.wants,
            room: notice.room,
            behind: notice.behind,
            began_at: notice.since,
            is_certain: notice.certain,
        };
        graph.add_wait(notice.wait, wait);

        if let Some(hold) = &notice.hold {
            graph.add_hold(BlockedHold {
                lock: key,
                claim: hold.claim.into(),
                permits: hold.permits,
                wait: notice.wait,
                is_certain: hold.certain,
            });
        }
    }
    graph
}

pub(super) fn each_notice(notices: &Notices) -> impl Iterator<Item = (LockKey, &WaitNotice)> {
    let by_key = notices.iter();
    by_key.flat_map(|(key, found)| found.iter().map(|notice| (*key, notice)))
}

/// Returns the vote for a knot with these notices. It covers all that they say but their votes.
pub(super) fn vote_for<'n>(notices: impl Iterator<Item = (LockKey, &'n WaitNotice)>) -> u64 {
    let line = |(key, notice): (LockKey, &WaitNotice)| {
        let facts = WaitNotice {
            vote: None,
            ..notice.clone()
        };
        format!("{key:x}{}", facts.to_label())
    };

    // A notice is there twice while its vote changes.
    let mut lines: Vec<String> = notices.map(line).collect();
    lines.sort_unstable();
    lines.dedup();
    fnv1a(lines.concat().bytes())
}

pub(super) fn lock_key(name: &ResourceName) -> LockKey {
    fnv1a(name.as_str().bytes())
}

/// Returns the name of the read lock for the notices under a key.
pub(super) fn notice_lock(key: LockKey) -> ResourceName {
    reserved_name(format_args!("{key:016x}"))
}

pub(super) fn reserved_name(suffix: std::fmt::Arguments<'_>) -> ResourceName {
    let name = format!("{}{suffix}", ResourceName::WAIT_NOTICE);
    ResourceName::stored(&name).expect("this is a notice's name")
}

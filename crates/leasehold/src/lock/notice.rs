//! Notices for monitors: facts about a claim that no store records.
//!
//! A notice is an ordinary lock with a reserved name, so it needs no format of its own and expires
//! by itself. The name encodes the fact. A *monitor* is `leasehold top` or the dashboard, which
//! uses notices to tell how a hold ended, and to show the deadlocks that `waits` finds.

use super::kinds::pool_queue::list_as_pool;
use super::waits::Cycle;
use crate::engine::generation::Generation;
use crate::engine::{ClaimInfo, Inspection, Usage};
use leasehold_core::{ClaimId, ResourceName};

const PREFIX: &str = ResourceName::NOTICE;

const TIMEOUT_SUFFIX: &str = ":timeout";

/// A fact about a claim, from [`Client::publish_notice`](crate::Client::publish_notice). Its
/// *publisher* is the client that made that call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Notice {
    /// An operator force-released this hold.
    Revoked(ClaimId),
    /// The holder crashed or hung, and another process released this hold for it.
    Abandoned(ClaimId),
    /// The command of this hold reached its maximum runtime.
    TimedOut(ClaimId),
    /// A signal terminated the holder before its command had finished, and it released this hold.
    Terminated(ClaimId),
    /// The holder lost this hold, or released it because its lease was about to expire.
    Lost(ClaimId),
    /// The publisher is nested in the command of the `leasehold run` that has this claim. Stores
    /// can have this notice, but no client publishes it.
    Inside(ClaimId),
    /// The publisher does nothing else while it waits for a lock, unlike a standby.
    Blocked,
}

/// A monitor's snapshot of a store, from [`Client::snapshot`](crate::Client::snapshot).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct StoreSnapshot {
    /// The result of [`Client::list`](crate::Client::list).
    pub locks: Vec<Inspection>,
    /// The current notices, each with the claim that published it.
    pub notices: Vec<(Notice, ClaimInfo)>,
    /// The likely deadlocks, and those that have recently ended with a victim.
    pub cycles: Vec<Cycle>,
    /// Shows, beside an earlier one, whether the store has lost data.
    pub generation: Generation,
    /// The clients' counts of their holds; `None` on stores other than Redis, and with Redlock.
    pub usage: Option<Usage>,
}

impl Notice {
    /// `nonce` keeps equal notices from contending for the same lock.
    pub(crate) fn lock_name(self, nonce: u64) -> String {
        let (kind, claim) = match self {
            Notice::Revoked(claim) => ("revoked", claim),
            Notice::Abandoned(claim) => ("abandoned", claim),
            // An older monitor ignores the suffix, and still counts the hold as lost.
            Notice::TimedOut(claim) => {
                return Notice::Abandoned(claim).lock_name(nonce) + TIMEOUT_SUFFIX;
            }
            Notice::Terminated(claim) => ("terminated", claim),
            Notice::Lost(claim) => ("lost", claim),
            Notice::Inside(claim) => ("inside", claim),
            Notice::Blocked => return format!("{PREFIX}blocked:{nonce:x}"),
        };
        format!("{PREFIX}{kind}:{claim}:{nonce:x}")
    }

    /// Parses a lock name without its prefix. `None` for a notice from a newer version.
    fn parse(name: &str) -> Option<Notice> {
        if name.starts_with("blocked:") {
            return Some(Notice::Blocked);
        }

        let mut parts = name.split(':');
        let kind = parts.next()?;
        let claim = parts.next()?.parse().ok()?;
        match kind {
            "revoked" => Some(Notice::Revoked(claim)),
            "abandoned" if name.ends_with(TIMEOUT_SUFFIX) => Some(Notice::TimedOut(claim)),
            "abandoned" => Some(Notice::Abandoned(claim)),
            "terminated" => Some(Notice::Terminated(claim)),
            "lost" => Some(Notice::Lost(claim)),
            "inside" => Some(Notice::Inside(claim)),
            _ => None,
        }
    }
}

impl StoreSnapshot {
    /// Separates the notices of a store from its locks, and gives the waiters of pools their names.
    pub(crate) fn from_locks(mut locks: Vec<Inspection>) -> StoreSnapshot {
        let is_hidden = |lock: &mut Inspection| lock.resource.is_notice();
        let hidden: Vec<Inspection> = locks.extract_if(.., is_hidden).collect();

        let cycles = hidden.iter().filter_map(Cycle::from_notice).collect();
        let mut notices = Vec::new();
        for mut lock in hidden {
            match Notice::parse(&lock.resource.as_str()[PREFIX.len()..]) {
                Some(notice) => notices.extend(lock.holders.pop().map(|holder| (notice, holder))),
                None => list_as_pool(lock, &mut locks),
            }
        }

        StoreSnapshot {
            locks,
            notices,
            cycles,
            ..StoreSnapshot::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_separates_notices_and_skips_unknown_ones() {
        let claim = ClaimId::new(1, 2);
        let kinds: [fn(ClaimId) -> Notice; 7] = [
            Notice::Revoked,
            Notice::Abandoned,
            Notice::TimedOut,
            Notice::Terminated,
            Notice::Lost,
            Notice::Inside,
            |_| Notice::Blocked,
        ];
        let notices = kinds.map(|kind| kind(claim));
        let others = [format!("{PREFIX}later:{claim}:7"), "order:1".into()];
        let held = |name: String| Inspection {
            holders: vec![ClaimInfo::default()],
            ..Inspection::free(ResourceName::stored(&name).unwrap())
        };

        let names = notices
            .iter()
            .map(|notice| notice.lock_name(7))
            .chain(others);
        let snapshot = StoreSnapshot::from_locks(names.map(held).collect());

        assert_eq!(
            snapshot.notices,
            notices.map(|notice| (notice, ClaimInfo::default()))
        );
        assert_eq!(snapshot.locks, [held("order:1".into())]);
    }
}

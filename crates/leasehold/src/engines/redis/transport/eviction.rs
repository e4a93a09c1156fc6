//! Reads a server's eviction policy, and notices when it changes.

use super::config::Target;
use super::connection::Connection;
use super::features::Product;
use super::info::Info;
use super::node::IO_TIMEOUT;
use super::script::to_replies;
use crate::runtime::Runtime;
use leasehold_wire::Reply;
use leasehold_wire::copies::WANTED_FIELD;
use redis::{Cmd, cmd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// What a server does when its memory is full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// The server hides its policy, or this user cannot see it. Most managed services evict by
    /// default, so this counts as a policy that does.
    Unknown,
    /// The product has no eviction.
    Unsupported,
    Never,
    /// It does not evict, but some locks have copies. It has evicted keys before, or another client
    /// cannot see the policy.
    NeverButHasCopies,
    /// The name of the policy.
    Policy(String),
}

impl Eviction {
    /// Returns the requests for [`Eviction::read`]. They must follow `SELECT`.
    pub(super) fn queries(target: &Target) -> Vec<Cmd> {
        let mut queries = vec![Info::query("memory"), Info::query("stats")];
        if let Some(copies) = target.space.shared_copies()
            && target.may_keep_copies
        {
            queries.push(cmd("HGET").arg(copies).arg(WANTED_FIELD).clone());
        }
        queries
    }

    pub(super) fn read(replies: &[Reply], product: Product) -> Eviction {
        if product == Product::Garnet {
            return Eviction::Unsupported;
        }
        let [memory, stats, wanted @ ..] = replies else {
            return Eviction::Unknown;
        };

        // A limit that the server does not show may still exist.
        let memory = Info::read(memory);
        let is_unlimited = memory.number("maxmemory") == Some(0);
        let policy = memory.field("maxmemory_policy");
        if !is_unlimited && policy != Some("noeviction") {
            let policy = policy.filter(|policy| !policy.is_empty());
            return policy.map_or(Eviction::Unknown, |name| Eviction::Policy(name.to_owned()));
        }

        if has_evicted(stats) == Some(true) || matches!(wanted, [Reply::Bytes(_)]) {
            return Eviction::NeverButHasCopies;
        }
        Eviction::Never
    }

    pub(super) fn needs_copies(&self) -> bool {
        !matches!(self, Eviction::Never | Eviction::Unsupported)
    }

    /// True if a change would show in `INFO`.
    pub(super) fn is_visible(&self) -> bool {
        !matches!(self, Eviction::Unknown | Eviction::Unsupported)
    }

    /// Returns a warning if an eviction can give a lock a second holder. The copies depend on the
    /// recovery, so there are none if that `is_denied`.
    pub(super) fn warning(&self, target: &Target, is_denied: bool) -> Option<String> {
        let Eviction::Policy(policy) = self else {
            return None;
        };

        (is_denied || !target.survives_eviction(policy)).then(|| {
            format!(
                "the server may evict locks when memory is short (maxmemory-policy is {policy}; noeviction keeps them)"
            )
        })
    }
}

/// Reads the reply to `INFO stats`.
pub(crate) fn has_evicted(stats: &Reply) -> Option<bool> {
    let stats = Info::read(stats);
    stats.field("evicted_keys").map(|count| count != "0")
}

impl Target {
    /// True if the [copies](leasehold_wire::copies) keep locks exclusive under this policy. On a
    /// Cluster, nothing shows that they were evicted themselves.
    pub(crate) fn survives_eviction(&self, policy: &str) -> bool {
        self.may_keep_copies && (!self.in_cluster || policy.starts_with("volatile"))
    }
}

/// Keeps `needs_copies` up to date with the replies to `queries`, until the future is dropped.
pub(super) async fn poll_policy(
    runtime: &Runtime,
    conn: &Connection,
    queries: Vec<Cmd>,
    needs_copies: &AtomicBool,
) {
    loop {
        runtime.sleep(POLL_INTERVAL).await;

        let values = conn.request(&queries, runtime.now() + IO_TIMEOUT);
        if let Ok(replies @ [Reply::Bytes(_), ..]) = to_replies(values.await).as_deref() {
            let eviction = Eviction::read(replies, Product::Redis);
            needs_copies.store(eviction.needs_copies(), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(memory: &str, product: Product) -> Eviction {
        let replies = [memory, "evicted_keys:0"].map(|text| Reply::Bytes(text.into()));
        Eviction::read(&replies, product)
    }

    #[test]
    fn server_needs_copies_unless_it_is_known_not_to_evict() {
        for (memory, needs_copies) in [
            ("maxmemory:9\nmaxmemory_policy:volatile-lru", true),
            ("maxmemory_policy:volatile-lru", true),
            ("maxmemory:9\nmaxmemory_policy:", true),
            ("maxmemory:9", true),
            ("used_memory:9", true),
            ("", true),
            ("maxmemory:9\nmaxmemory_policy:noeviction", false),
            ("maxmemory_policy:noeviction", false),
            ("maxmemory:0\nmaxmemory_policy:volatile-lru", false),
            ("maxmemory:0", false),
        ] {
            let eviction = read(memory, Product::Redis);

            assert_eq!(eviction.needs_copies(), needs_copies, "{memory:?}");
        }
    }

    #[test]
    fn garnet_needs_no_copies() {
        assert!(!read("", Product::Garnet).needs_copies());
    }
}

//! The option `replicas` of a Redis URL, which makes every lock of a client durable.

use leasehold_core::{Durability, HoldPolicy};

/// The value of the option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only Redis has the option")
)]
pub(crate) enum UrlReplicas {
    /// A grant waits for one replica, if one is online.
    Auto,
    /// Each grant and each renewal waits for this many replicas.
    Count(u8),
}

impl UrlReplicas {
    /// The durability of the requests that [`UrlReplicas::Auto`] confirms. The public enum cannot
    /// get another variant, so this one stands for "no fixed number" if the URL has `auto`.
    pub(crate) const AUTO_DURABILITY: Durability = Durability::Replicas(0);

    /// Returns the policy with this option, unless it has a durability of its own.
    pub(crate) fn apply(self, mut policy: HoldPolicy) -> HoldPolicy {
        if !matches!(
            policy.durability,
            Durability::Server | Durability::Replicas(0)
        ) {
            return policy;
        }

        policy.confirms_only_grants = self == UrlReplicas::Auto;
        policy.durability = match self {
            UrlReplicas::Auto => UrlReplicas::AUTO_DURABILITY,
            UrlReplicas::Count(count) => Durability::Replicas(count),
        };
        policy
    }
}

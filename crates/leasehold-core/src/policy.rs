//! The hold policy: how long a hold lasts, how it is renewed, and which cooldown follows it.

use core::fmt;
use core::time::Duration;

/// Whether a hold is renewed in the background.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Renewal {
    /// Renewed at a third of the TTL until it is released or `max_hold` is reached.
    #[default]
    Auto,
    /// A fixed lease: it expires one TTL after the grant, and is then reported as lost.
    Off,
}

/// Where a lock must be stored before it counts as held.
///
/// Higher durability makes it less likely that a failover loses the lock. It is no guarantee: a
/// replica that does not have the lock may be promoted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Durability {
    /// On the server that grants it.
    #[default]
    Server,
    /// Also on this many replicas.
    Replicas(u8),
    /// Also on the server's disk.
    Fsync,
}

/// How long a hold lasts, how it is renewed, and which cooldown follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct HoldPolicy {
    /// How long the store keeps the hold without a renewal; 400 ms to 24 h, default 30 s.
    pub ttl: Duration,
    /// Whether the hold is renewed; default [`Renewal::Auto`].
    pub renew: Renewal,
    /// Renewals stop this long after the grant, and the lease then expires. Default: no limit.
    pub max_hold: Option<Duration>,
    /// After a release, the lock is in cooldown until this long after the grant. This does not
    /// apply if the lease was lost. Default: zero.
    pub min_hold: Duration,
    /// The cooldown after a lost hold. It does not apply after a release. Default: zero.
    pub lock_delay: Duration,
    /// Where the lock must be stored before it counts as held; default [`Durability::Server`].
    pub durability: Durability,
    /// A waiter repeats its request every quarter of the TTL, and at least this often. A longer
    /// interval means fewer requests, but a dead waiter stays in the queue for longer. Default: 2 s,
    /// or 10 s on stores that charge per request.
    pub max_heartbeat_interval: Duration,
    /// A holder renews after a third of its lease, and at least this often. Default: no limit.
    #[doc(hidden)]
    pub longest_renewal_interval: Duration,
}

impl Default for HoldPolicy {
    fn default() -> HoldPolicy {
        HoldPolicy {
            ttl: Duration::from_secs(30),
            renew: Renewal::Auto,
            max_hold: None,
            min_hold: Duration::ZERO,
            lock_delay: Duration::ZERO,
            durability: Durability::Server,
            max_heartbeat_interval: HoldPolicy::DEFAULT_MAX_HEARTBEAT_INTERVAL,
            longest_renewal_interval: Duration::MAX,
        }
    }
}

impl HoldPolicy {
    /// The minimum TTL. Three heartbeat intervals of a waiter must fit in it, and an interval below
    /// 100 ms is lost in the jitter of a real network.
    pub const MIN_TTL: Duration = Duration::from_millis(400);
    /// The maximum TTL, `min_hold` and `lock_delay`. With more, a crashed holder would in practice
    /// block all clients until an operator acts.
    pub const MAX_TTL: Duration = Duration::from_hours(24);
    /// The default of [`HoldPolicy::max_heartbeat_interval`].
    pub const DEFAULT_MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

    /// The default policy with this TTL.
    pub fn with_ttl(ttl: Duration) -> HoldPolicy {
        HoldPolicy {
            ttl,
            ..HoldPolicy::default()
        }
    }

    /// Checks every duration against its limits.
    ///
    /// # Errors
    /// A [`PolicyError`] that names the first duration that is out of range.
    pub fn check(&self) -> Result<(), PolicyError> {
        let invalid = |what, got, at_least, at_most| {
            Err(PolicyError {
                what,
                got,
                at_least,
                at_most,
            })
        };

        if self.ttl < Self::MIN_TTL || self.ttl > Self::MAX_TTL {
            return invalid("ttl", self.ttl, Self::MIN_TTL, Self::MAX_TTL);
        }

        // The heartbeat interval of the shortest TTL.
        let min_interval = Self::MIN_TTL / 4;
        if self.max_heartbeat_interval < min_interval {
            return invalid(
                "max_heartbeat_interval",
                self.max_heartbeat_interval,
                min_interval,
                Duration::MAX,
            );
        }

        if let Some(max_hold) = self.max_hold
            && max_hold.is_zero()
        {
            return invalid(
                "max_hold",
                max_hold,
                Duration::from_millis(1),
                Duration::MAX,
            );
        }

        if self.min_hold > Self::MAX_TTL {
            return invalid("min_hold", self.min_hold, Duration::ZERO, Self::MAX_TTL);
        }
        if self.lock_delay > Self::MAX_TTL {
            return invalid("lock_delay", self.lock_delay, Duration::ZERO, Self::MAX_TTL);
        }

        Ok(())
    }

    /// How often a waiter repeats its request: a quarter of the TTL, up to the maximum.
    pub fn heartbeat_interval(&self) -> Duration {
        (self.ttl / 4).min(self.max_heartbeat_interval)
    }

    /// How long a queue entry lives after its last request arrived: three heartbeat intervals.
    pub fn entry_ttl(&self) -> Duration {
        self.heartbeat_interval() * 3
    }
}

/// A duration in a [`HoldPolicy`] is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PolicyError {
    /// The name of the field.
    pub what: &'static str,
    /// The value that was given.
    pub got: Duration,
    /// The minimum value.
    pub at_least: Duration,
    /// The maximum value.
    pub at_most: Duration,
}

impl fmt::Display for PolicyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} must be at least {:?}", self.what, self.at_least)?;
        if self.at_most < Duration::MAX {
            write!(f, " and at most {:?}", self.at_most)?;
        }
        write!(f, ", got {:?}", self.got)
    }
}

impl core::error::Error for PolicyError {}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::ToString;

    #[test]
    fn out_of_range_durations_are_rejected_by_name() {
        let with = |ttl| HoldPolicy {
            ttl,
            ..HoldPolicy::default()
        };

        for ttl in [
            Duration::ZERO,
            Duration::from_millis(399),
            Duration::from_secs(86_401),
        ] {
            assert_eq!(with(ttl).check().unwrap_err().what, "ttl");
        }

        assert_eq!(
            with(Duration::ZERO).check().unwrap_err().to_string(),
            "ttl must be at least 400ms and at most 86400s, got 0ns"
        );

        let zero_hold = HoldPolicy {
            max_hold: Some(Duration::ZERO),
            ..HoldPolicy::default()
        };
        assert_eq!(zero_hold.check().unwrap_err().what, "max_hold");

        let delay = HoldPolicy {
            lock_delay: Duration::MAX,
            ..HoldPolicy::default()
        };
        assert_eq!(delay.check().unwrap_err().what, "lock_delay");

        let zero_interval = HoldPolicy {
            max_heartbeat_interval: Duration::ZERO,
            ..HoldPolicy::default()
        };
        assert_eq!(
            zero_interval.check().unwrap_err().what,
            "max_heartbeat_interval"
        );
    }

    #[test]
    fn queue_entry_expires_sooner_than_ttl() {
        for ms in [400, 1000, 8000, 86_400_000] {
            let policy = HoldPolicy {
                ttl: Duration::from_millis(ms),
                ..HoldPolicy::default()
            };
            policy.check().unwrap();
            assert!(policy.entry_ttl() < policy.ttl);
        }
    }
}

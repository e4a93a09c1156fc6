//! The parameters and timeouts of a fallback.
//!
//! The *first* store is Redis. A process may use it, or the fallback database, only while it has an
//! *access lease* from that database. A *failback* is an attempt to move the locks back to Redis.

use crate::engine::{Capabilities, Context, Engine, EngineFuture, Reach};
use crate::error::Error;
use leasehold_core::Timing;
use std::sync::Arc;
use std::time::Duration;

/// Opens the first store. Called again after a failure.
pub(crate) type OpenFirst = Box<dyn Fn(Context) -> EngineFuture<Arc<dyn Engine>> + Send + Sync>;

pub(crate) struct FallbackParams {
    /// The first store's address without secrets. It must be the same for all clients.
    pub(crate) first_name: Arc<str>,
    pub(crate) open_first: OpenFirst,
    pub(crate) timing: Timing,
    pub(crate) timeouts: Timeouts,
    /// Which processes can share the locks of the first store.
    pub(crate) reach: Reach,
    /// True if the fallback is in-memory locks, without the access protocol.
    pub(crate) local_unsafe: bool,
}

impl FallbackParams {
    /// Rejects a second store that is not shared by the same processes as the first.
    pub(super) fn check_reach(&self, second: Capabilities) -> Result<(), Error> {
        if self.local_unsafe || second.reach == self.reach {
            return Ok(());
        }

        let first = self.first_name.split(':').next().unwrap_or_default();
        let second = second.name;
        Err(Error::config(format!(
            "{second} cannot stand in for {first}: other hosts do not share it"
        )))
    }
}

/// All durations derive from that of the access lease, so that tests can shorten them together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(super) access_lease: Duration,
}

impl Timeouts {
    pub(crate) const DEFAULT: Timeouts = Timeouts {
        access_lease: Duration::from_mins(1),
    };

    pub(crate) fn new(access_lease: Duration) -> Timeouts {
        Timeouts { access_lease }
    }

    /// How often the access lease is renewed, and how long the process keeps it after its last
    /// lock.
    pub(super) fn renew_interval(self) -> Duration {
        self.access_lease / 4
    }

    /// How long the first store must keep failing before it counts as down.
    pub(super) fn failure_timeout(self) -> Duration {
        self.access_lease / 30
    }

    pub(super) fn probe_interval(self) -> Duration {
        self.access_lease / 60
    }

    /// How long the first store must respond before a failback, and the interval between failbacks.
    pub(super) fn recovery_period(self) -> Duration {
        self.access_lease
    }

    /// How long a failback may delay new claims.
    pub(super) fn failback_window(self) -> Duration {
        (self.access_lease / 30).max(Duration::from_secs(1))
    }
}

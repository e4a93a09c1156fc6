//! The parts and the timeouts of a fallback.

use crate::engine::{Answer, Capabilities, Context, Engine, Reach};
use crate::error::Error;
use leasehold_core::Timing;
use std::sync::Arc;
use std::time::Duration;

/// Opens the first store, also again.
pub(crate) type OpenFirst = Box<dyn Fn(Context) -> Answer<Arc<dyn Engine>> + Send + Sync>;

/// The parts of a fallback.
pub(crate) struct Parts {
    /// The first store's address without secrets: all clients must use the same.
    pub(crate) first_name: Arc<str>,
    pub(crate) open_first: OpenFirst,
    pub(crate) timing: Timing,
    pub(crate) spans: Spans,
    /// Which processes can share the locks of the first store.
    pub(crate) reach: Reach,
    /// Goes on alone with locks in this process, without the protocol.
    pub(crate) alone: bool,
}

impl Parts {
    /// Refuses a second store that excludes fewer processes than the first.
    pub(super) fn check_reach(&self, second: Capabilities) -> Result<(), Error> {
        if self.alone || second.reach == self.reach {
            return Ok(());
        }
        let (first, second) = (self.first_name.split(':').next().unwrap_or_default(), second.name);
        Err(Error::config(format!(
            "{second} cannot stand in for {first}: other hosts do not share it"
        )))
    }
}

/// How long things last. All follow from the access lease, so that tests can have a short one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spans {
    pub(super) access_lease: Duration,
}

impl Spans {
    pub(crate) const DEFAULT: Spans = Spans { access_lease: Duration::from_secs(60) };

    /// For tests.
    pub(crate) fn new(access_lease: Duration) -> Spans {
        Spans { access_lease }
    }

    /// Between two renewals of the access lease; it is given up as long after the last lock.
    pub(super) fn renewal(self) -> Duration {
        self.access_lease / 4
    }

    /// How long the first store must fail until it counts as down.
    pub(super) fn patience(self) -> Duration {
        self.access_lease / 30
    }

    /// Between two looks at a first store that failed.
    pub(super) fn look(self) -> Duration {
        self.access_lease / 60
    }

    /// How long the first store must answer until locks may move back, and the time between two
    /// attempts.
    pub(super) fn settled(self) -> Duration {
        self.access_lease
    }

    /// How long new claims wait at most while locks move back.
    pub(super) fn pause(self) -> Duration {
        (self.access_lease / 30).max(Duration::from_secs(1))
    }
}

//! The earlier names of renamed methods and constants.

use crate::access::{AccessLease, AccessReply};
use crate::quorum::Ballots;
use crate::table::{Record, Table};
use crate::{
    ClaimId, HoldPolicy, Instant, LocalQueue, Operation, PermitRequest, RequestError, ResourceName,
    Timing,
};
use core::time::Duration;

impl AccessLease {
    #[doc(hidden)]
    #[deprecated = "renamed to on_reply"]
    pub fn answered(&mut self, number: u64, reply: &AccessReply, terms: (Timing, Duration)) {
        self.on_reply(number, reply, terms.0, terms.1);
    }
}

impl Ballots {
    #[doc(hidden)]
    #[deprecated = "renamed to observe"]
    pub fn saw(&mut self, now: Instant, ballot: u64) {
        self.observe(now, ballot);
    }
}

impl HoldPolicy {
    #[doc(hidden)]
    #[deprecated = "renamed to DEFAULT_MAX_HEARTBEAT_INTERVAL"]
    pub const LONGEST_BEAT: Duration = Self::DEFAULT_MAX_HEARTBEAT_INTERVAL;

    #[doc(hidden)]
    #[deprecated = "renamed to entry_ttl"]
    pub fn place_life(&self) -> Duration {
        self.entry_ttl()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to heartbeat_interval"]
    pub fn beat(&self) -> Duration {
        self.heartbeat_interval()
    }
}

impl<T, E: RequestError> LocalQueue<T, E> {
    #[doc(hidden)]
    #[deprecated = "renamed to release"]
    pub fn give_back(&mut self, now: Instant, claim: ClaimId, used: bool) -> bool {
        self.release(now, claim, used)
    }
}

impl PermitRequest {
    #[doc(hidden)]
    #[deprecated = "renamed to MUTEX"]
    pub const ALL_OF_ONE: PermitRequest = Self::MUTEX;
}

impl Record {
    #[doc(hidden)]
    #[deprecated = "renamed to waiter_to_notify"]
    pub fn to_ask_again(&self, operation: Operation) -> Option<ClaimId> {
        self.waiter_to_notify(operation)
    }
}

impl Table {
    #[doc(hidden)]
    #[deprecated = "renamed to waiter_to_notify"]
    pub fn to_ask_again(&self, resource: &ResourceName, operation: Operation) -> Option<ClaimId> {
        self.waiter_to_notify(resource, operation)
    }
}

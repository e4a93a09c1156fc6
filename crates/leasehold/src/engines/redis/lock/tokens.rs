//! Keeps tokens increasing when a server loses its token counter, or the latest writes to it.
//!
//! Tokens come from a counter in Redis. To *raise* the counter is to set it to at least the
//! server's time in microseconds. That puts it above the tokens from before the loss, unless the
//! clock went back. A client also remembers the tokens that it has seen, and rejects a grant whose
//! token is not larger.
//!
//! A raise erases the evidence of a loss. So a client with [recoveries](super::recovery) raises only
//! through their script, or leaves a low counter as it is.

use super::locks::Locks;
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::counter_raises::CounterBounds;
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::engines::redis::transport::recovery::RecoveryTracker;
use crate::engines::redis::transport::script::{eval_cmd, single_reply};
use crate::engines::redis::transport::servers::Servers;
use crate::error::Error;
use leasehold_core::{Block, Instant, ResourceName, Token};
use leasehold_wire::recovery::MIN_COUNTER;
use leasehold_wire::{Call, counter, raise, raise_to, raise_unless_low};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a connection's claims may rely on its last raise of the counter.
const RAISE_INTERVAL: Duration = Duration::from_secs(1);

impl Locks {
    pub(crate) fn counter_bounds(&self, resource: &ResourceName) -> &CounterBounds {
        self.bounds_of(self.slot(resource))
    }

    pub(super) fn bounds_of(&self, slot: Option<u16>) -> &CounterBounds {
        // Handshakes need the bounds of a single server's counter, so its tracker has them.
        match self.single_tracker() {
            Some(tracker) => &tracker.counter,
            None => &self.counters[usize::from(slot.unwrap_or(0))],
        }
    }

    fn single_tracker(&self) -> Option<&Arc<RecoveryTracker>> {
        match &self.servers {
            Servers::One(node) => node.recovery.as_ref(),
            Servers::Cluster(_) => None,
        }
    }

    /// The largest token so far. The tokens of a request that is sent now must be larger.
    pub(crate) fn seen_token(&self, resource: &ResourceName) -> u64 {
        self.counter_bounds(resource).seen.load(Ordering::Acquire)
    }

    /// Records a value of a lock's counter that gave this client no token.
    pub(super) fn note_counter(&self, resource: &ResourceName, counter: u64) {
        let bounds = self.counter_bounds(resource);
        bounds.read.fetch_max(counter, Ordering::AcqRel);
    }

    /// Returns `count` tokens from `first` on, unless the store may have issued them before.
    ///
    /// `seen` is the [`Locks::seen_token`] from before the request was sent. The current one would
    /// be too strict, since replies on different connections overtake each other.
    pub(crate) fn accept_tokens(
        &self,
        resource: &ResourceName,
        first: u64,
        count: u32,
        seen: u64,
    ) -> Option<Token> {
        let bounds = self.counter_bounds(resource);
        let floor = bounds.floor.load(Ordering::Acquire);
        if floor == 0 || first < floor || first <= seen {
            return None;
        }

        let token = Token::new(0, first)?;
        let last = first + u64::from(count.saturating_sub(1));
        bounds.seen.fetch_max(last, Ordering::AcqRel);
        Some(token)
    }

    /// Like [`Locks::accept_tokens`], for the `count` tokens up to `last`.
    pub(crate) fn accept_block(
        &self,
        resource: &ResourceName,
        last: u64,
        count: u32,
        seen: u64,
    ) -> Option<Block> {
        self.note_counter(resource, last);
        let first = last.checked_sub(u64::from(count).checked_sub(1)?)?;
        let first = self.accept_tokens(resource, first, count, seen)?;
        Some(Block { first, count })
    }

    /// True if a connection may move to another server without being closed.
    pub(crate) fn may_have_proxy(&self) -> bool {
        !matches!(self.servers, Servers::Cluster(_))
    }

    /// Raises the counter ahead of a claim on this connection, unless it has done so recently.
    ///
    /// A proxy may have moved the connection to a replica that lacks the latest grants, and this
    /// client need not have seen their tokens. A Cluster's connections lead to its nodes themselves,
    /// and there nearly every claim would pay, since each slot has its own counter.
    pub(crate) fn raise_if_due(&self, conn: &Connection, now: Instant) {
        if !self.may_have_proxy() || !conn.counter_raises().start_raise(now, RAISE_INTERVAL) {
            return;
        }

        let tracker = self.single_tracker().filter(|tracker| !tracker.is_denied());
        let call = tracker.and_then(|tracker| tracker.open_call());
        let call = call.unwrap_or_else(|| raise(self.space.counter()));

        // If this request fails, so does the claim that follows it.
        let tracker = tracker.cloned();
        let on_reply = Box::new(move |values| {
            if let (Some(tracker), Ok(reply)) = (tracker, single_reply(values, "EVAL")) {
                let _ = tracker.on_open_reply(&reply);
            }
        });

        // Send the script's source, since such a replica may not have it cached.
        let _ = conn.send(&[eval_cmd(&call, true)], now + IO_TIMEOUT, on_reply);
    }

    /// Builds the write that precedes a wait for replicas or the disk, which covers only a
    /// connection's own writes. It raises the lock's token counter to at least `minimum`.
    pub(super) fn write_before_wait(&self, resource: &ResourceName, minimum: u64) -> Call {
        let counter = self.space.counter_of(resource);

        // A low counter shows a loss of data, so raising it would skip or end a recovery.
        let takes_part_in_recoveries = self.tracked_node(resource).is_some();
        if takes_part_in_recoveries {
            raise_unless_low(&counter, minimum)
        } else {
            raise_to(&counter, minimum)
        }
    }

    /// Raises the token counter to the server's clock and past the tokens that this client has seen,
    /// and the floor to the counter. Fails if the clock is behind the previous floor, or if a
    /// recovery is open.
    pub(crate) async fn raise_counter(
        self: &Arc<Locks>,
        conn: &Arc<Connection>,
        resource: &ResourceName,
        deadline: Instant,
    ) -> Result<(), Error> {
        if let Some(server) = self.tracked_node(resource) {
            self.check_recovery(&server).await?;
            // The check has raised a single server's counter, but not that of a slot.
            if self.single_tracker().is_some() && !server.tracker.is_denied() {
                return Ok(());
            }
        }

        // Read these before sending. By the time of the reply, they may reflect a later request.
        let bounds = self.counter_bounds(resource);
        let floor = bounds.floor.load(Ordering::Acquire);
        let seen = self.seen_token(resource);

        let key = self.space.keys(resource).counter;
        let call = self.raise_slot_call(resource);
        let mut counter = self.call_raise(conn, &call, deadline).await?;
        // Either a flush has just followed the check, or the script cannot read the node's counter.
        if counter < MIN_COUNTER {
            if let Some(server) = self.tracked_node(resource) {
                self.check_recovery(&server).await?;
            }
            counter = self.call_raise(conn, &raise(&key), deadline).await?;
        }
        check_clock(counter, floor)?;

        // A new primary's clock may be slightly behind the old one's.
        if counter < seen {
            self.call_raise(conn, &raise_to(&key, seen), deadline)
                .await?;
        }

        bounds.floor.fetch_max(counter, Ordering::AcqRel);
        Ok(())
    }

    async fn call_raise(
        &self,
        conn: &Arc<Connection>,
        call: &Call,
        deadline: Instant,
    ) -> Result<u64, Error> {
        let reply = self.eval(conn, call, deadline).await;
        reply
            .and_then(|reply| Ok(counter(reply)?))
            .map_err(|error| error.into_error(&self.space))
    }
}

/// A raise returns at least the server's time, so a counter below the previous floor means that
/// this clock went back.
pub(super) fn check_clock(counter: u64, floor: u64) -> Result<(), Error> {
    if counter >= floor {
        return Ok(());
    }

    let skew = Duration::from_micros(floor - counter);
    Err(Error::unavailable(format!(
        "the store's clock went back by {skew:?}, so fencing tokens would decrease"
    )))
}

//! What the engine remembers about a claim between its requests.

use super::cached_record::CachedRecord;
use super::restorable::Restorable;
use super::uncontended::UncontendedHold;
use super::waiter::{WaiterEvent, WaiterState};
use leasehold_core::table::LineEdit;
use leasehold_core::{Instant, PermitRequest, ResourceName, Token};

#[derive(Debug)]
pub(crate) struct OpenClaim {
    pub(super) name: ResourceName,
    pub(super) arrived_at: Instant,
    pub(crate) want: PermitRequest,
    /// The highest version that its client had seen before its first request, or 0.
    pub(crate) min_token: u64,
    /// When the next of its tasks times out.
    pub(crate) wait_deadline: Instant,
    state: WaiterState,
    pub(crate) foreign_queue: ForeignQueue,
    known_record: Option<KnownRecord>,
    /// The line with which a poll takes its permit, once it waits.
    pub(crate) take: Option<LineEdit>,
    /// When its last claim request started, unless that request's outcome is unknown.
    pub(crate) requested_at: Option<Instant>,
    /// Set while its position in the queue depends on its first appended request, which may expire.
    /// It has the record's token base, which changes when the record is rewritten, and the time at
    /// which that request was sent.
    pub(crate) first_append: Option<(u64, Instant)>,
    /// True if one of its requests got no reply, and may still be executed.
    pub(crate) lost_reply: bool,
    /// True once it has asked for spare tokens, with which the tasks of its client take turns.
    pub(super) is_shared: bool,
    /// `None` in a store without recoveries.
    pub(super) restorable: Option<Restorable>,
}

/// A claim's relation to the queue of another engine, whose client holds the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForeignQueue {
    Absent,
    /// It may have an entry, or its turn, there.
    Joined,
    /// Like `Joined`, and the reply to its current request comes from there.
    Replied,
}

/// The record from which a holder's next write can start without a read.
#[derive(Debug)]
enum KnownRecord {
    /// It has written a record in which it is the only claim.
    Uncontended(UncontendedHold),
    /// It has seen its hold in a record that other claims have wanted too.
    Contended(Box<CachedRecord>),
    /// A poll has taken its permit, and no reply has reported that yet.
    Taken(TakenPermit),
}

/// A hold whose lease lasts for a full TTL from `sent_at`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TakenPermit {
    pub(crate) token: Token,
    pub(crate) sent_at: Instant,
}

impl OpenClaim {
    pub(super) fn new(
        name: ResourceName,
        want: PermitRequest,
        arrived_at: Instant,
        min_token: u64,
    ) -> OpenClaim {
        OpenClaim {
            name,
            arrived_at,
            want,
            min_token,
            wait_deadline: Instant::FAR,
            state: WaiterState::New,
            foreign_queue: ForeignQueue::Absent,
            known_record: None,
            take: None,
            requested_at: None,
            first_append: None,
            lost_reply: false,
            is_shared: false,
            restorable: None,
        }
    }

    pub(super) fn on_event(&mut self, event: WaiterEvent) {
        self.state = self.state.after(event);
    }

    pub(crate) fn is_granted(&self) -> bool {
        self.state.is_granted()
    }

    pub(crate) fn is_outside_queue(&self) -> bool {
        self.state == WaiterState::Outside
    }

    /// When the notification of its grant arrived, if there was one.
    pub(super) fn pushed_at(&self) -> Option<Instant> {
        match self.state {
            WaiterState::Granted { pushed_at } => pushed_at,
            _ => None,
        }
    }

    /// Keeps a claim that is in the foreign queue there after its current reply.
    pub(crate) fn on_foreign_reply(&mut self) {
        if self.foreign_queue == ForeignQueue::Joined {
            self.foreign_queue = ForeignQueue::Replied;
        }
    }

    pub(crate) fn uncontended(&self) -> Option<&UncontendedHold> {
        match &self.known_record {
            Some(KnownRecord::Uncontended(hold)) => Some(hold),
            _ => None,
        }
    }

    /// `None` leaves a contended record in place.
    pub(crate) fn set_uncontended(&mut self, hold: Option<UncontendedHold>) {
        if hold.is_some() || !self.has_contended_record() {
            self.known_record = hold.map(KnownRecord::Uncontended);
        }
    }

    /// Makes its next request read the record.
    pub(super) fn forget_record(&mut self) {
        self.known_record = None;
        self.requested_at = None;
    }

    pub(crate) fn has_contended_record(&self) -> bool {
        self.contended_record().is_some()
    }

    pub(crate) fn contended_record(&self) -> Option<&CachedRecord> {
        match &self.known_record {
            Some(KnownRecord::Contended(record)) => Some(record),
            _ => None,
        }
    }

    /// Leaves a taken permit in place.
    pub(crate) fn set_contended_record(&mut self, record: CachedRecord) {
        if !matches!(self.known_record, Some(KnownRecord::Taken(_))) {
            self.known_record = Some(KnownRecord::Contended(Box::new(record)));
        }
    }

    pub(crate) fn set_taken_permit(&mut self, permit: TakenPermit) {
        self.known_record = Some(KnownRecord::Taken(permit));
    }

    pub(crate) fn remove_taken_permit(&mut self) -> Option<TakenPermit> {
        let Some(KnownRecord::Taken(permit)) = self.known_record else {
            return None;
        };
        self.known_record = None;
        Some(permit)
    }

    pub(crate) fn take_contended_record(&mut self) -> Option<CachedRecord> {
        match self.known_record.take() {
            Some(KnownRecord::Contended(record)) => Some(*record),
            other => {
                self.known_record = other;
                None
            }
        }
    }
}

//! Where a claim is on its way through a record's queue. `ARCHITECTURE.md` has the diagram.

use leasehold_core::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaiterState {
    /// It has not been admitted or turned away yet.
    New,
    /// An overload keeps it out of the queue. Afterwards it joins as a new claim would.
    Restricted,
    /// It found the queue full, and so polls and refreshes no entry.
    Outside,
    /// It was outside, and a refill lets it join as a new claim would.
    Invited,
    /// It has an entry, and refreshes it.
    Queued,
    /// `pushed_at` is when a notification of the grant arrived.
    Granted { pushed_at: Option<Instant> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaiterEvent {
    /// The record has its entry, and it may keep that.
    Admitted,
    /// The queue is full, or its entry is too far back.
    TurnedAway,
    /// The queue is too long for its restriction.
    Restricted,
    /// A release has left room in the queue.
    Invited,
    /// A reply has reported its grant or renewal.
    Granted,
    /// A notification has reported its grant, at this time.
    Pushed(Instant),
}

impl WaiterState {
    pub(super) fn after(self, event: WaiterEvent) -> WaiterState {
        match event {
            WaiterEvent::Pushed(at) => WaiterState::Granted {
                pushed_at: Some(at),
            },
            // A notification can overtake a reply.
            _ if self.is_granted() => self,
            WaiterEvent::Granted => WaiterState::Granted { pushed_at: None },
            WaiterEvent::Admitted => WaiterState::Queued,
            WaiterEvent::TurnedAway => WaiterState::Outside,
            WaiterEvent::Restricted => WaiterState::Restricted,
            WaiterEvent::Invited => WaiterState::Invited,
        }
    }

    pub(crate) fn is_granted(self) -> bool {
        matches!(self, WaiterState::Granted { .. })
    }
}

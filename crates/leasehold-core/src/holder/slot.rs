//! Which of a claim's requests need a slot in the client's [window](crate::window).

use super::{Holder, Phase, Request, RequestError};
use crate::time::Instant;
use crate::window::SlotRequest;

impl<E: RequestError> Holder<E> {
    /// Like [`Holder::poll_request`], but holds back a request for which `take_slot` gets no slot.
    /// Its lease and its timeout therefore start only when it is sent.
    pub(crate) fn poll_request_with_slot(
        &mut self,
        now: Instant,
        take_slot: impl FnOnce(SlotRequest) -> bool,
    ) -> Option<Request> {
        let is_due = self.next_request_at().is_some_and(|due| due <= now);
        self.was_denied_slot = is_due && self.slot_request().is_some_and(|kind| !take_slot(kind));

        if !is_due || self.was_denied_slot {
            return None;
        }
        self.poll_request(now)
    }

    /// The request that waits for a slot, if any.
    pub fn awaited_slot(&self) -> Option<SlotRequest> {
        if !self.was_denied_slot {
            return None;
        }
        self.slot_request()
    }

    /// Renewals, holders' releases and waiters' heartbeats need no slot, since a delay would cost a
    /// lease or a queue entry, or keep a lock idle.
    fn slot_request(&self) -> Option<SlotRequest> {
        match &self.phase {
            Phase::Acquiring(state) if !state.is_waiter => Some(SlotRequest::Claim),
            Phase::Releasing(state) if state.is_withdrawal => Some(SlotRequest::Withdrawal),
            _ => None,
        }
    }
}

//! The rules for claims that disagree about the kind of lock.
//!
//! A claim's capacity shows its kind: 1 for a mutex, `PermitRequest::READERS` for a read-write lock,
//! and any other for a semaphore. A waiter's permits are converted to the capacity in use. Some
//! waiters also keep their original request, so that their own capacity can apply once no
//! claim holds. Otherwise a single mutex would serialise a steady stream of readers forever.
//!
//! | In use | A waiter keeps its request if it is |
//! |---|---|
//! | a mutex | not a mutex; or a mutex, while some waiter keeps its request |
//! | a semaphore | a reader |
//! | a read-write lock | a claim for only some permits of a semaphore |
//!
//! For example, a claim for 1 of 5 permits waits behind a mutex as 1 of 1, and keeps "1 of 5".
//! When the mutex is released, the capacity becomes 5, and the claim takes one permit.
//!
//! Each client applies these rules itself, so all clients of a store must agree on them. An entry
//! may lack its original request, as after an appended line. The special cases below keep the
//! capacity while such an entry could be granted as a kind of lock that its claim did not ask for.

use super::record::{QueueEntry, Record};
use crate::claim::{ClaimId, PermitRequest};

impl Record {
    /// The capacity in use, if a non-exclusive request specifies a different one. A mutex's
    /// capacity is not reported, because other claims simply wait until the mutex is gone.
    pub fn other_capacity(&self, want: PermitRequest) -> Option<u32> {
        let differs = self.capacity != want.capacity() && !want.is_exclusive();
        (differs && self.capacity > 1 && !self.is_idle()).then_some(self.capacity)
    }

    /// True if the record has all that other clients need to serve this waiter, after it has
    /// [appended its line](Record::place_line). That line has no original request, and counts only for the
    /// capacity in use. If it is not enough, the waiter must write the whole record.
    pub fn knows_waiter(&self, claim: ClaimId, want: PermitRequest) -> bool {
        let entry = self.queue.iter().find(|entry| entry.claim == claim);
        let is_complete = |entry: &QueueEntry| entry.original_request.is_some() || !self.is_mixed();
        self.capacity == want.capacity() && entry.is_some_and(is_complete)
    }

    /// True if a waiter's entry must keep its original request.
    pub(super) fn must_keep_request(&self, want: PermitRequest) -> bool {
        match self.capacity {
            // Once one waiter keeps its request, `adopt_next_capacity` requires that of all.
            1 => want.capacity() > 1 || self.is_mixed(),
            capacity => want.is_other_kind(capacity),
        }
    }

    /// True if a mutex is in use while claims of other kinds wait.
    fn is_mixed(&self) -> bool {
        self.capacity == 1
            && self
                .queue
                .iter()
                .any(|entry| entry.original_request.is_some())
    }

    /// Once no claim holds, the next waiter determines the kind of lock and its capacity. Waiters
    /// of the previous kind then keep their requests.
    pub(super) fn adopt_next_capacity(&mut self, is_eligible: impl Fn(&QueueEntry) -> bool) {
        if !self.holds.is_empty() {
            return;
        }

        let before = self.capacity;
        let next = self
            .queue
            .iter()
            .find(|entry| is_eligible(entry))
            .and_then(|entry| entry.original_request);
        let Some(want) = next.filter(|want| want.capacity() > 1) else {
            return;
        };

        // A waiter without an original request may be a mutex that renews just one permit. With a
        // larger capacity, that would free the others while it believes that it holds alone. So the
        // capacity stays 1 until no such waiter is left.
        if before == 1
            && self
                .queue
                .iter()
                .any(|entry| entry.original_request.is_none())
        {
            return;
        }

        // A waiter for some of a semaphore's permits must not continue as a reader, which would lift
        // its limit. So the semaphore's capacity stays, and readers use its permits, until no such
        // waiter is left.
        let is_partial =
            |entry: &QueueEntry| entry.original_request.is_none() && entry.permits < before;
        if before != PermitRequest::READERS && self.queue.iter().any(is_partial) {
            return;
        }

        let capacity = want.capacity();
        self.capacity = capacity;
        for entry in &mut self.queue {
            let asked = entry
                .original_request
                .or(PermitRequest::new(entry.permits, before));
            entry.permits = asked.map_or(capacity, |asked| asked.permits_of(capacity));
            entry.original_request = asked.filter(|asked| asked.is_other_kind(capacity));
        }
    }
}

//! Lets the poll of a waiter take its permit, in a store whose edits grant only to their own claims.
//!
//! A poll is no request of the claim, so it cannot reply. It keeps the permit for the claim's next
//! request instead, which the poller asks for, and which needs no round trip. The core's `take.rs`
//! has the rules.

use super::edit_plan;
use super::locks::Locks;
use crate::engine::{Operation, Reply, Request};
use crate::engines::record::claims::{CachedRecord, TakenPermit};
use crate::engines::record::store::{EditSupport, Stored, Write, text};
use crate::error::Error;
use leasehold_core::table::{EditAction, LineEdit};
use leasehold_core::{ClaimId, ClaimReply, Grant, Instant, LeaseSpan, ResourceName};

/// The waiters of one client that are at the front of a queue, in its order.
#[derive(Debug)]
pub(super) struct Takers {
    pub(super) capacity: u32,
    pub(super) claims: Vec<ClaimId>,
}

impl Locks {
    /// Keeps the line with which a poll can take a permit for this waiter.
    pub(super) fn prepare_take(&self, request: &Request) {
        if self.edit_support == EditSupport::Takes
            && let Some(open) = self.claims.open().get_mut(&request.claim)
        {
            open.take = Some(LineEdit {
                action: EditAction::Take,
                claim: request.claim,
                permits: 1,
                no: request.number,
                terms: request.terms,
            });
        }
    }

    /// True if the waiters of this record take their permits.
    pub(super) fn has_takes(&self, stored: &Stored) -> bool {
        self.edit_support == EditSupport::Takes && self.edit_support.is_open(stored)
    }

    /// Returns the record that this client has last edited or read, if it is open to takes.
    pub(super) fn record_with_takes(&self, name: &ResourceName) -> Option<CachedRecord> {
        let locks = self.claims.locks();
        let cached = locks.cached(name, self.runtime.now())?;
        self.has_takes(&cached.stored).then(|| cached.clone())
    }

    /// Polls a record, and takes the permits of those waiters that are due. `None` if nothing was
    /// sent.
    pub(super) async fn take(
        &self,
        name: &ResourceName,
        takers: &Takers,
    ) -> Result<Option<Stored>, Error> {
        let lines = {
            let claims = self.claims.open();
            edit_plan::combine(takers.claims.iter().filter_map(|id| claims.get(id)?.take))
        };
        if lines.is_empty() {
            return Ok(None);
        }
        let edit = self.new_edit(name, takers.capacity, lines);

        let generation = self.claims.recovery.generation();
        let sent_at = self.runtime.now();
        let write = self.store.take(name, &edit).await?;
        let request_window = (sent_at, self.runtime.now());
        let stored = match write {
            Some(Write::Appended(stored)) => stored,
            Some(Write::Conflict(stored)) => return Ok(Some(stored)),
            Some(Write::Done(_)) | None => return Ok(None),
        };

        // A new server may lack what the old one has granted.
        if self.claims.recovery.generation() == generation {
            self.keep_permits(&edit.lines, &stored, sent_at)?;
            let cached = CachedRecord::from_reply(stored.clone(), request_window);
            self.claims.locks().cache(name, cached);
        }
        Ok(Some(stored))
    }

    fn keep_permits(
        &self,
        lines: &[LineEdit],
        edited: &Stored,
        sent_at: Instant,
    ) -> Result<(), Error> {
        let record = text::read(edited)?;
        let mut claims = self.claims.open();

        for line in lines {
            if let Reply::Claim(Ok(ClaimReply::Granted(Grant { token, .. }))) =
                edit_plan::reply_to(line, &record, edited.now, true)
                && let Some(open) = claims.get_mut(&line.claim)
            {
                open.set_taken_permit(TakenPermit { token, sent_at });
            }
        }
        Ok(())
    }

    /// Replies to the prefix of these requests for which a poll has taken a permit. The others are
    /// granted again by their own write.
    pub(super) fn reply_to_takers(&self, requests: &[Request]) -> Vec<Reply> {
        if self.edit_support != EditSupport::Takes {
            return Vec::new();
        }

        let now = self.runtime.now();
        let mut claims = self.claims.open();
        let reply_to = |request: &Request| {
            let permit = claims.get_mut(&request.claim)?.remove_taken_permit()?;
            grant_of(request, permit, now)
        };

        let grants: Vec<Option<Grant>> = requests.iter().map(reply_to).collect();
        let prefix = grants.into_iter().map_while(|grant| grant);
        prefix
            .map(|grant| Reply::Claim(Ok(ClaimReply::Granted(grant))))
            .collect()
    }
}

/// `None` if the request is no claim, or so much of the lease is over that it needs a new one.
fn grant_of(request: &Request, permit: TakenPermit, now: Instant) -> Option<Grant> {
    let age = now.since(permit.sent_at);
    if !matches!(request.operation, Operation::Claim(_))
        || age > request.terms.heartbeat_interval / 2
    {
        return None;
    }

    // The holder counts from its request, which it has sent by now. It allows for the drift of the
    // clocks only from then on, and their rates differ by 1 % at most.
    let lease_left = request.terms.ttl.checked_sub(age + age / 100)?;
    Some(Grant {
        claim: request.claim,
        token: permit.token,
        spare: 0,
        bound: LeaseSpan::FromSend(lease_left),
    })
}

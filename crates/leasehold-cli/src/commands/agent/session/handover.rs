//! The requests that pass locks between agents: `detach`, `resume` and `free`.

use super::Session;
use crate::commands::agent::claims::SessionClaim;
use crate::commands::agent::detached::DetachedLocks;
use crate::commands::agent::hold::AgentHold;
use crate::commands::agent::instance;
use crate::commands::agent::requests::{DetachRequest, FreeRequest};
use crate::commands::agent::responses::DetachResponse;
use crate::commands::agent::ticket::Ticket;
use futures_util::future::join_all;
use leasehold::{Client, DetachedHold, Error, HoldPolicy, Instant, Released};
use std::rc::Rc;
use std::time::Duration;
use tokio::task::spawn_local;

/// How long after a `detach` a `release` of its hold still releases the locks.
const UNDO_TIMEOUT: Duration = Duration::from_secs(30);

/// A `detach` whose client may still stop waiting for the ticket.
pub(super) struct RecentDetach {
    hold: u64,
    read_at: Instant,
    locks: Rc<DetachedLocks>,
}

impl Session {
    /// Ends a hold, but leaves its locks in the store. After an error they are released. For a
    /// `resume` in progress, cancels it instead, and its ticket stays valid.
    pub(super) fn detach(self: &Rc<Session>, id: u64, request: &DetachRequest, read_at: Instant) {
        let lost = || Error::lost("the lock is no longer held");
        let Some(mut hold) = self.claims.borrow_mut().remove_hold(request.hold) else {
            if self.claims.borrow().is_waiting(request.hold) {
                let claim = self.claims.borrow_mut().remove(request.hold);
                self.cancel(request.hold, claim);
            }
            return self.outbox.fail(id, lost());
        };
        let locks = match hold.to_detached(&self.client()) {
            Ok(locks) => Rc::new(locks),
            Err(error) => return self.outbox.fail(id, error),
        };
        if self.time_left(request.hold, &mut hold, read_at).is_zero() {
            self.release_in_background(locks);
            return self.outbox.fail(id, lost());
        }
        let mut recent = self.recent_detaches.borrow_mut();
        while recent.front().is_some_and(|it| read_at.since(it.read_at) > UNDO_TIMEOUT) {
            recent.pop_front();
        }
        recent.push_back(RecentDetach { hold: request.hold, read_at, locks: Rc::clone(&locks) });
        let (session, ttl) = (Rc::clone(self), Duration::from_millis(request.ttl_ms));
        spawn_local(async move {
            let fingerprint = session.link.key().store.fingerprint();
            match hold.detach(&locks, ttl, &fingerprint).await {
                Ok(ticket) => {
                    session.outbox.respond(id, DetachResponse { ticket: ticket.encode() })
                }
                Err(error) => {
                    // Try once before responding, because the client may exit after the response.
                    locks.release(|| false).await;
                    session.outbox.fail(id, error);
                    session.release_in_background(locks);
                }
            }
        });
    }

    /// Releases the locks of a recent `detach` whose client did not receive the ticket.
    pub(super) fn undo_detach(self: &Rc<Session>, hold: u64, read_at: Instant) {
        let recent = self.recent_detaches.borrow();
        let mut undoable =
            recent.iter().rev().take_while(|it| read_at.since(it.read_at) <= UNDO_TIMEOUT);
        if let Some(detach) = undoable.find(|detach| detach.hold == hold) {
            self.release_in_background(Rc::clone(&detach.locks));
        }
    }

    /// Retries for as long as this session lasts.
    pub(super) fn release_in_background(self: &Rc<Session>, locks: Rc<DetachedLocks>) {
        let session = Rc::downgrade(self);
        spawn_local(async move { locks.release(|| session.strong_count() > 0).await });
    }

    /// Takes over the locks of a ticket, as if an `acquire` had been granted.
    pub(super) fn resume(self: &Rc<Session>, id: u64, text: &str, read_at: Instant) {
        let ticket = match Ticket::decode(text) {
            Ok(ticket) => ticket,
            Err(error) => return self.outbox.fail(id, error),
        };
        let session = Rc::clone(self);
        let task = spawn_local(async move {
            // No await follows the grant, so a `release` finds either the wait or the hold.
            match session.take_over(&ticket).await {
                Ok(hold) => return session.on_granted(id, hold, read_at),
                Err(error) => session.outbox.fail(id, error),
            }
            session.claims.borrow_mut().remove(id);
        });
        self.claims.borrow_mut().insert(id, SessionClaim::Waiting(task.abort_handle()));
        self.reschedule();
    }

    async fn take_over(&self, ticket: &Ticket) -> Result<AgentHold, Error> {
        let store = &self.link.key().store;
        if store.has_fallback() {
            return Err(Error::unsupported("with a fallback, a detached lock cannot be resumed"));
        }
        let request = Box::new(ticket.to_request());
        request.validate(self.version)?;
        let locks = request.locks(&self.link.connect(Duration::ZERO).await?.client)?;
        if let Some(guards) = locks.resume(|name| ticket.fence_of(name)).await? {
            return Ok(AgentHold::new(guards, request));
        }
        // One store may have several URLs, so a different fingerprint is only a hint.
        let hint = if ticket.is_from_store(&store.fingerprint()) {
            ""
        } else {
            ", or is in another store: it was detached with another URL"
        };
        Err(Error::lost(format!("the detached lock has expired, was released or revoked{hint}")))
    }
}

/// Releases the locks of an agent that has exited. Returns false if it may still be running, or if
/// the store had already lost one of the locks.
///
/// # Errors
/// An invalid name or claim id, or a store error.
pub(super) async fn free(client: &Client, request: &FreeRequest) -> Result<bool, Error> {
    let to_hold = |(name, claim): (&String, &String)| {
        client
            .detached_hold(name, claim.parse().map_err(|error| Error::config(format!("{error}")))?)
    };
    let claims =
        request.claims.iter().map(to_hold).collect::<Result<Vec<DetachedHold>, Error>>()?;
    if !instance::has_exited(&request.instance).await {
        return Ok(false);
    }
    let cooldown = Duration::from_millis(request.min_hold_ms).min(HoldPolicy::MAX_TTL);
    let results = join_all(claims.iter().map(|hold| hold.release_abandoned(cooldown))).await;
    results.into_iter().try_fold(true, |all_ok, result| Ok(result? == Released::Released && all_ok))
}

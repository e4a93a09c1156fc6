//! The requests that pass locks between agents: `detach` and `free`.
//!
//! `detach` leaves a hold's locks in the store, and returns a *ticket* with which another process
//! resumes them. `free` releases the locks of an agent that has died, on behalf of its client.
//!
//! A client that has resumed a ticket is its *worker*, and the locks are then its *reservation*. A
//! worker also holds a mutex for the ticket, so that a job that is delivered twice runs only once
//! at a time.

use super::Session;
use crate::commands::agent::detached::DetachedLocks;
use crate::commands::agent::hold::AgentHold;
use crate::commands::agent::instance;
use crate::commands::agent::requests::{DetachRequest, FreeRequest};
use crate::commands::agent::responses::DetachResponse;
use crate::commands::agent::worker::{HoldEnd, WorkerId};
use crate::os::{now, spawn_local};
use leasehold::{ClaimState, Client, DetachedHold, Error, HoldPolicy, Instant};
use std::rc::Rc;
use std::time::Duration;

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
        let Some(mut hold) = self.claims.borrow_mut().remove_hold(request.hold) else {
            if self.claims.borrow().is_waiting(request.hold) {
                let claim = self.claims.borrow_mut().remove(request.hold);
                self.cancel(request.hold, claim);
            }
            return self.outbox.fail(id, lost());
        };

        let is_lost = self.time_left(request.hold, &mut hold, read_at).is_zero();
        let ttl = Duration::from_millis(request.ttl_ms);

        if let Some(worker) = hold.worker() {
            // This lets the next `resume` of this process wait for the release of the mutex.
            worker.announce_exit();
            spawn_local(Rc::clone(self).detach_again(id, hold, (!is_lost).then_some(ttl)));
            return;
        }

        let locks = Rc::new(hold.to_detached(&self.client()));
        if is_lost {
            self.release_in_background(locks);
            return self.outbox.fail(id, lost());
        }

        // A client that stops waiting for the ticket sends a `release`. Without this record, the
        // locks would stay until `ttl` expires, with no ticket to resume them.
        let mut recent = self.recent_detaches.borrow_mut();
        while recent
            .front()
            .is_some_and(|request| read_at.since(request.read_at) > UNDO_TIMEOUT)
        {
            recent.pop_front();
        }
        recent.push_back(RecentDetach {
            hold: request.hold,
            read_at,
            locks: Rc::clone(&locks),
        });

        let session = Rc::clone(self);
        spawn_local(async move {
            let fingerprint = session.link.key().store.fingerprint();
            match hold.detach(&locks, ttl, &fingerprint).await {
                Ok(ticket) => session.outbox.respond(
                    id,
                    DetachResponse {
                        ticket: ticket.encode(),
                    },
                ),
                Err(error) => {
                    // Try once before responding, because the client may exit after the response.
                    locks.release(|| false).await;
                    session.outbox.fail(id, error);
                    session.release_in_background(locks);
                }
            }
        });
    }

    /// Detaches a resumed hold. `ttl` is `None` if the hold is lost. A job queue may still have
    /// copies of its ticket, which remain valid. So unlike in a first `detach`, neither a store
    /// error nor a later `release` releases the locks.
    async fn detach_again(
        self: Rc<Session>,
        id: u64,
        mut hold: Box<AgentHold>,
        ttl: Option<Duration>,
    ) {
        let Some(ttl) = ttl else {
            hold.release(&self.client(), HoldEnd::Lost).await;
            return self.outbox.fail(id, lost());
        };

        let worker = hold.take_worker();
        let locks = hold.to_detached(&self.client());
        let result = hold
            .detach(&locks, ttl, &self.link.key().store.fingerprint())
            .await;

        // The next worker must not find the ticket busy. After an error, the mutex expires.
        if let Some(worker) = worker {
            let _ = worker.leave(Duration::ZERO).await;
        }

        match result {
            Ok(ticket) => self.outbox.respond(
                id,
                DetachResponse {
                    ticket: ticket.encode(),
                },
            ),
            Err(error) => self.outbox.fail(id, error),
        }
    }

    /// Releases the locks of a recent `detach` whose client did not receive the ticket.
    pub(super) fn undo_detach(self: &Rc<Session>, hold: u64, read_at: Instant) {
        let recent = self.recent_detaches.borrow();
        let mut undoable = recent
            .iter()
            .rev()
            .take_while(|request| read_at.since(request.read_at) <= UNDO_TIMEOUT);
        if let Some(detach) = undoable.find(|detach| detach.hold == hold) {
            self.release_in_background(Rc::clone(&detach.locks));
        }
    }

    /// Retries for as long as this session lasts.
    fn release_in_background(self: &Rc<Session>, locks: Rc<DetachedLocks>) {
        let session = Rc::downgrade(self);
        spawn_local(async move { locks.release(|| session.strong_count() > 0).await });
    }
}

fn lost() -> Error {
    Error::lost("the lock is no longer held")
}

/// Releases the locks of an agent that has exited. Returns false if it may still be running, or if
/// the store had already lost one of the locks.
///
/// # Errors
/// An invalid name or claim id, or a store error.
pub(super) async fn free(client: &Client, request: &FreeRequest) -> Result<bool, Error> {
    let to_hold = |(name, claim): (&String, &String)| {
        client.detached_hold(
            name,
            claim
                .parse()
                .map_err(|error| Error::config(format!("{error}")))?,
        )
    };
    let claims = request
        .claims
        .iter()
        .map(to_hold)
        .collect::<Result<Vec<DetachedHold>, Error>>()?;

    // An agent that still runs may still be using these claims.
    if !instance::has_exited(&request.instance).await {
        return Ok(false);
    }

    let cooldown = Duration::from_millis(request.min_hold_ms).min(HoldPolicy::MAX_TTL);
    let locks = DetachedLocks::from_claims(claims, now() + cooldown);

    if let Some(worker) = &request.worker {
        return worker.parse::<WorkerId>()?.free(client, &locks).await;
    }

    // A resumed hold is not freed without its worker. The store shows such a hold as detached, and
    // another worker may have resumed it by now, so it is left alone.
    if let Some(first) = locks.claims().first()
        && first
            .inspect()
            .await?
            .is_some_and(|holder| holder.state == ClaimState::Detached)
    {
        return Ok(false);
    }

    locks.release_once().await
}

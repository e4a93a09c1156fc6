//! Locks that change hands between agents: `detach`, `resume` and `free`.

use super::Session;
use crate::commands::agent::answers::DetachAnswer;
use crate::commands::agent::claims::SessionClaim;
use crate::commands::agent::hold::AgentHold;
use crate::commands::agent::instance;
use crate::commands::agent::requests::{DetachOrder, FreeOrder};
use crate::commands::agent::ticket::Ticket;
use futures_util::future::join_all;
use leasehold::{Claimed, Client, Error, HoldPolicy, Instant, Released};
use std::rc::Rc;
use std::time::Duration;
use tokio::task::spawn_local;

impl Session {
    /// Ends a hold, and leaves its locks in the store. After an error they are released.
    pub(super) fn detach(self: &Rc<Session>, id: u64, order: &DetachOrder, read_at: Instant) {
        let lost = || Error::lost("the lock is no longer held");
        let Some(mut hold) = self.claims.borrow_mut().remove_hold(order.hold) else {
            return self.outbox.fail(id, lost());
        };
        if self.time_left(order.hold, &mut hold, read_at).is_zero() {
            return self.outbox.fail(id, lost());
        }
        let (session, ttl) = (Rc::clone(self), Duration::from_millis(order.ttl_ms));
        spawn_local(async move {
            let store = session.store.key().store.fingerprint();
            match hold.detach(&session.client(), ttl, &store).await {
                Ok(ticket) => session.outbox.answer(id, DetachAnswer { ticket: ticket.encode() }),
                Err(error) => session.outbox.fail(id, error),
            }
        });
    }

    /// Takes over the locks of a ticket, as if an `acquire` had been granted.
    pub(super) fn resume(self: &Rc<Session>, id: u64, text: &str, read_at: Instant) {
        let ticket = match Ticket::decode(text) {
            Ok(ticket) => ticket,
            Err(error) => return self.outbox.fail(id, error),
        };
        let session = Rc::clone(self);
        let task = spawn_local(async move {
            // No await follows the grant: a release finds either the wait or the lock.
            match session.take_over(&ticket).await {
                Ok(hold) => return session.hold(id, hold, read_at),
                Err(error) => session.outbox.fail(id, error),
            }
            session.claims.borrow_mut().remove(id);
        });
        self.claims.borrow_mut().insert(id, SessionClaim::Waits(task.abort_handle()));
        self.wake_if_late();
    }

    async fn take_over(&self, ticket: &Ticket) -> Result<AgentHold, Error> {
        let store = &self.store.key().store;
        if store.has_fallback() {
            return Err(Error::unsupported("with a fallback, a detached lock cannot be resumed"));
        }
        let order = Box::new(ticket.order());
        order.check(self.version)?;
        let locks = order.locks(&self.store.wait(Duration::ZERO).await?.client)?;
        if let Some(guards) = locks.resume(|name| ticket.hold_of(name)).await? {
            return Ok(AgentHold::new(guards, order));
        }
        // One store may have several URLs, so another fingerprint is only a hint.
        let hint = if ticket.is_from(&store.fingerprint()) {
            ""
        } else {
            ", or is in another store: it was detached with another URL"
        };
        Err(Error::lost(format!("the detached lock has expired, was released or revoked{hint}")))
    }
}

/// Releases the locks of an agent that has exited. Returns false if it may still run, or if the
/// store no longer had one of the locks.
///
/// # Errors
/// An invalid name or claim, and errors of the store.
pub(super) async fn free(client: &Client, order: &FreeOrder) -> Result<bool, Error> {
    let claimed = |(name, claim): (&String, &String)| {
        client.claimed(name, claim.parse().map_err(|error| Error::config(format!("{error}")))?)
    };
    let claims = order.claims.iter().map(claimed).collect::<Result<Vec<Claimed>, Error>>()?;
    if !instance::has_exited(&order.instance).await {
        return Ok(false);
    }
    let keep = Duration::from_millis(order.min_hold_ms).min(HoldPolicy::MAX_TTL);
    let results = join_all(claims.iter().map(|claimed| claimed.release_abandoned(keep))).await;
    results.into_iter().try_fold(true, |all, result| Ok(result? == Released::Released && all))
}

//! The request `resume`, which makes its client the one worker of a ticket.
//!
//! A *ticket* names locks that a `detach` has left in the store, the *reservation*. A job queue may
//! deliver it twice, so the client first takes a mutex for the ticket (see `worker`), and only then
//! resumes the locks. They get new tokens, so that a fence rejects a paused earlier worker.

use super::Session;
use crate::commands::agent::claims::SessionClaim;
use crate::commands::agent::detached::DetachedLocks;
use crate::commands::agent::hold::AgentHold;
use crate::commands::agent::requests::{AcquireRequest, ResumeRequest};
use crate::commands::agent::responses::BusyResponse;
use crate::commands::agent::ticket::Ticket;
use crate::commands::agent::worker::{HoldEnd, RETRY_DELAY, TicketWorker, is_outage};
use crate::os::{now, spawn_local};
use leasehold::internal::Caller;
use leasehold::{Client, Error, GuardSet, Instant, LockSet, ResourceName};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

impl Session {
    /// Takes over the locks of a ticket, as if an `acquire` had been granted.
    pub(super) fn resume(self: &Rc<Session>, id: u64, request: ResumeRequest, read_at: Instant) {
        let session = Rc::clone(self);
        let task = spawn_local(async move {
            // No await follows the grant, so a `release` finds either the wait or the hold.
            match session.take_over(&request, read_at).await {
                Ok(Some(hold)) => return session.on_granted(id, hold, read_at),
                Ok(None) => session.outbox.respond(id, BusyResponse::new(Vec::new())),
                Err(error) => session.outbox.fail(id, error),
            }
            session.claims.borrow_mut().remove(id);
        });

        self.claims.borrow_mut().insert(
            id,
            SessionClaim::Waiting(task.abort_handle(), Caller::default()),
        );
        self.reschedule();
    }

    /// Returns `None` if another worker has the ticket until the timeout.
    async fn take_over(
        &self,
        resume: &ResumeRequest,
        read_at: Instant,
    ) -> Result<Option<AgentHold>, Error> {
        let ticket = Ticket::decode(&resume.ticket)?;
        if self.link.key().store.has_fallback() {
            return Err(Error::unsupported(
                "with a fallback, a detached lock cannot be resumed",
            ));
        }

        let mut request = AcquireRequest {
            keep_on_failure: resume.keep_on_failure,
            ..ticket.to_request()
        };
        request.validate()?;

        let deadline = read_at + Duration::from_millis(resume.wait_ms);
        loop {
            match self.try_take_over(&ticket, &request, deadline).await {
                Ok(Some((guards, worker))) => {
                    return Ok(Some(AgentHold::resumed(guards, Box::new(request), worker)));
                }
                Ok(None) => return Ok(None),
                Err(error) if is_outage(&error) && now() + RETRY_DELAY < deadline => {
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Takes the mutex first, so that a worker without it never touches the reservation.
    async fn try_take_over(
        &self,
        ticket: &Ticket,
        request: &AcquireRequest,
        deadline: Instant,
    ) -> Result<Option<(GuardSet, TicketWorker)>, Error> {
        let connected = self.link.connect(deadline.since(now())).await?;
        let client = &connected.client;
        let locks = request.locks(client)?;
        let name = ResourceName::new(request.first_name())?;

        let mut worker =
            TicketWorker::new(client, ticket.id(), request, Rc::clone(&connected.exits))?;
        if !worker
            .enter(deadline.since(now()))
            .await
            .map_err(|error| error.with_resource(&name))?
        {
            return Ok(None);
        }

        let (guards, worker) = self
            .resume_reservation(client, ticket, &locks, worker)
            .await?;

        match worker.mutex() {
            // The mutex was lost while the locks were resumed, so the next worker may have smaller
            // tokens. The ticket is still valid, so the error is not `lost`, which would look like a
            // job that is done.
            Some(mutex) if mutex.remaining().is_zero() => {
                return Err(Error::unavailable("the store responded too late").with_resource(&name));
            }
            Some(_) => {}
            // The store's permissions deny the mutex, so the worker continues without one.
            None => connected.warn_of_denied_ticket_mutex(),
        }

        Ok(Some((guards, worker)))
    }

    /// Resumes all locks of the ticket, or fails with `lost`. If only some are left, releases
    /// those.
    async fn resume_reservation(
        &self,
        client: &Client,
        ticket: &Ticket,
        locks: &LockSet,
        worker: TicketWorker,
    ) -> Result<(GuardSet, TicketWorker), Error> {
        // Both failing arms wait for the release of the mutex, so that the next delivery of the
        // ticket gets "lost" and not "busy".
        let _ = match locks.resume(|name| ticket.fence_of(name)).await? {
            Some(all) if all.guards().len() == ticket.lock_count() => return Ok((all, worker)),
            Some(rest) => {
                let rest = DetachedLocks::new(client, rest.guards(), now());
                worker.finish(rest, HoldEnd::Released, now()).await
            }
            None => worker.leave(Duration::ZERO).await,
        };

        // One store may have several URLs, so a different fingerprint is only a hint.
        let hint = if ticket.is_from_store(&self.link.key().store.fingerprint()) {
            ""
        } else {
            ", or is in another store: it was detached with another URL"
        };
        Err(Error::lost(format!(
            "the detached lock has expired, was released or revoked{hint}"
        )))
    }
}

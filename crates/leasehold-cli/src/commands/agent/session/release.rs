//! Ends the holds of a session: on request, or because their client is overdue or gone.

use super::Session;
use crate::commands::agent::claims::SessionClaim;
use crate::commands::agent::hold::{AgentHold, ReleaseResult};
use crate::commands::agent::orphans::Orphans;
use crate::commands::agent::presence::CounterGuard;
use crate::commands::agent::requests::ReleaseRequest;
use crate::commands::agent::responses::LeaseResponse;
use crate::commands::agent::worker::HoldEnd;
use crate::os::{now, spawn_local};
use crate::store::notices;
use futures_util::future::join_all;
use leasehold::Instant;
use leasehold::internal::Notice;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

const ORPHAN_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Session {
    pub(super) fn release(self: &Rc<Session>, id: u64, req: &ReleaseRequest, read_at: Instant) {
        let hold_id = req.hold;
        let removed = self.claims.borrow_mut().remove(hold_id);
        let Some(SessionClaim::Holding(mut hold)) = removed else {
            // A client that stops waiting for the response to `detach` sends a `release`, whose id
            // is no longer known here. It will never read the ticket, so release the detached
            // locks, which would otherwise stay until they expire.
            if removed.is_none() {
                self.undo_detach(hold_id, read_at);
            }
            self.cancel(hold_id, removed);
            return self.outbox.respond(id, LeaseResponse::from(Duration::ZERO));
        };

        let remaining = self.time_left(hold_id, &mut hold, read_at);
        let session = Rc::clone(self);
        // The ticket's mutex is released in the task below. If this process resumes the ticket
        // again before that, it must wait for the release instead of reporting another worker.
        hold.worker().inspect(|worker| worker.announce_exit());

        // `Done` and `Released` differ only for a hold that was resumed with `keep_on_failure`.
        // `Done` releases its locks, while `Released` frees only the ticket's mutex, so that the
        // job can be retried.
        let ending = if remaining.is_zero() {
            HoldEnd::Lost
        } else if req.done {
            HoldEnd::Done
        } else {
            HoldEnd::Released
        };

        spawn_local(async move {
            let _pending = session.presence.releases.add(hold.guards().len());
            let sole_claim = if let [guard] = hold.guards() {
                Some(guard.claim())
            } else {
                None
            };

            let ReleaseResult { was_held, warning } = hold.release(&session.client(), ending).await;
            if warning.is_some() {
                session.link.has_unconfirmed_release.set(true);
            }
            let reported = if was_held { remaining } else { Duration::ZERO };
            session
                .outbox
                .respond(id, LeaseResponse::from(reported).with_warning(warning));

            // The lease looked valid, but the store no longer had the lock, so monitors do not know
            // of this loss yet. For a set, the result does not say which lock was lost.
            if let Some(claim) = sole_claim
                && !was_held
                && !remaining.is_zero()
            {
                session.publish(vec![Notice::Lost(claim)]);
            }
        });
    }

    /// Starts to release holds without their client's request, and then notifies monitors.
    pub(super) fn abandon(&self, holds: Vec<AgentHold>) -> JoinHandle<()> {
        let client = self.client();
        let presence = Rc::clone(&self.presence);
        let abandoned = holds.iter().flat_map(AgentHold::abandon_notices).collect();

        spawn_local(async move {
            let abandon = async |hold: AgentHold| {
                let _pending = presence.releases.add(hold.guards().len());
                hold.abandon(&client).await;
            };

            // Concurrently, so that a lock that the store cannot release now delays no other.
            join_all(holds.into_iter().map(abandon)).await;
            notices::post(&client, abandoned).await;
        })
    }

    fn leave_taken(&self, hold: AgentHold) -> JoinHandle<()> {
        let client = self.client();
        let pending = self.presence.releases.add(hold.guards().len());

        spawn_local(async move {
            hold.leave_taken(&client).await;
            drop(pending);
        })
    }

    /// Abandons each hold once the client's orphans have exited, or once its current lease is over.
    async fn abandon_after_orphans(&self, holds: Vec<AgentHold>) -> Vec<JoinHandle<()>> {
        let origin = self.origin.as_ref();
        let mut orphans = origin.and_then(|origin| origin.orphans(self.subprocesses.as_ref()));
        let mut waiting = Vec::from_iter(holds.into_iter().map(|hold| (hold.lease_end(), hold)));
        let mut releases = Vec::new();

        loop {
            let horizon = orphans.as_mut().and_then(Orphans::horizon);
            let is_over = |(lease_end, hold): &mut (Instant, AgentHold)| {
                horizon.is_none_or(|horizon| horizon < hold.granted_at()) || *lease_end <= now()
            };

            let over = Vec::from_iter(waiting.extract_if(.., is_over).map(|(_, hold)| hold));
            if !over.is_empty() {
                releases.push(self.abandon(over));
            }
            if waiting.is_empty() {
                return releases;
            }
            sleep(ORPHAN_POLL_INTERVAL).await;
        }
    }

    /// Cancels the waits and watches of a disconnected client, and abandons its holds.
    pub(super) async fn close(&self, present: CounterGuard) {
        let mut holds = Vec::new();
        for claim in self.claims.take().into_claims() {
            match claim {
                SessionClaim::Holding(hold) => holds.push(*hold),
                SessionClaim::Waiting(task, _) | SessionClaim::Watching(task) => task.abort(),
            }
        }

        let (kept, holds): (Vec<_>, Vec<_>) =
            holds.into_iter().partition(AgentHold::outlives_client);
        let mut releases = Vec::from_iter(kept.into_iter().map(|hold| self.leave_taken(hold)));

        if !holds.is_empty() {
            if let Some(subprocesses) = &self.subprocesses {
                subprocesses.wait_for_exit().await;
            }
            releases.extend(self.abandon_after_orphans(holds).await);
        }
        drop(present);
        join_all(releases).await;

        // A client often exits right after a loss, and disconnecting would cancel its notice.
        if let Some(task) = self.notice_task.take() {
            let _ = task.await;
        }
    }
}

//! Protects reservations and cooldowns, which no running process would restore after a failover.
//!
//! A detach and a release with a cooldown leave such an *unattended* lock. Their reply is held back
//! for a [brief wait](crate::engines::redis::transport::brief_wait) for a replica. Until that wait has
//! ended, and beyond it if the primary may have died, the client still restores the lock.
//!
//! This layer lies between the driver and the gate of the recovery, so it sees every kind of lock.

use super::locks::Locks;
use crate::engine::{Event, EventSender, Operation, Reply, Request};
use crate::engines::redis::transport::brief_wait::BRIEF_WAIT_TIMEOUT;
use crate::engines::redis::transport::confirmations::time_for_wait;
use crate::runtime::Unpoisoned;
use futures_util::future::maybe_done;
use leasehold_core::{
    ClaimId, Confirmation, Instant, ReleaseMode, ReleaseReply, RenewReply, ReqNo,
};
use leasehold_wire::recovery::Restore;
use rustc_hash::FxHashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// How long after a request its client puts off a shutdown, to restore the lock on a new primary.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(5);

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The unattended locks of one client that no replica is known to have.
#[derive(Default)]
pub(crate) struct Unattended {
    pending: Mutex<FxHashMap<(ClaimId, ReqNo), Leaving>>,
    /// Each lock that a shutdown waits for has a receiver.
    unsettled: watch::Sender<()>,
}

/// A request that leaves an unattended lock if it succeeds.
pub(super) struct Leaving {
    pub(super) request: Request,
    /// The claim's hold before the request; `None` if this client does not know it.
    pub(super) hold: Option<Restore>,
    /// True if the engine for locks with several permits has served it.
    pub(super) is_in_record: bool,
}

impl Unattended {
    /// Returns once no lock needs this client any more.
    pub(crate) fn settled(&self) -> impl Future<Output = ()> + use<> {
        let unsettled = self.unsettled.clone();
        async move { unsettled.closed().await }
    }

    pub(super) fn mark_in_record(&self, request: &Request) {
        let mut pending = self.pending.locked();
        if let Some(leaving) = pending.get_mut(&(request.claim, request.number)) {
            leaving.is_in_record = true;
        }
    }

    fn take(&self, claim: ClaimId, number: ReqNo) -> Option<Leaving> {
        self.pending.locked().remove(&(claim, number))
    }
}

impl Locks {
    /// See [`Engine::send`](crate::engine::Engine::send).
    pub(crate) fn send_from_driver(self: &Arc<Locks>, request: Request) -> Option<Reply> {
        let (claim, number) = (request.claim, request.number);
        let is_leaving = needs_brief_wait(&request) && self.servers.target().has_brief_waits();
        if is_leaving {
            self.prepare_to_leave(&request);
        }

        let reply = match self.recovery.get() {
            Some(recovery) => recovery.send(self, request),
            None => self.send(request),
        };
        // Only a failure is known at once.
        if is_leaving && reply.is_some() {
            self.unattended.take(claim, number);
        }
        reply
    }

    fn prepare_to_leave(&self, request: &Request) {
        if let Ok(node) = self.servers.node_for(self.slot(&request.resource)) {
            node.prepare_brief_wait();
        }

        let is_in_record = self.has_permits(request.claim);
        let hold = self
            .recovery
            .get()
            .and_then(|recovery| recovery.hold_of(request.claim, is_in_record, self.runtime.now()));
        let leaving = Leaving {
            request: request.clone(),
            hold,
            is_in_record,
        };
        let mut pending = self.unattended.pending.locked();
        pending.insert((request.claim, request.number), leaving);
    }

    /// Passes an event on to the driver. A reply that reports an unattended lock may follow later.
    pub(super) fn send_to_driver(self: &Arc<Locks>, event: Event, driver: &EventSender) {
        if let Event::Reply {
            claim,
            number,
            reply: reply @ (Reply::Renew(_) | Reply::Release(_)),
        } = &event
            && let Some(leaving) = self.unattended.take(*claim, *number)
            && has_left_lock(reply)
            && let resource = &leaving.request.resource
            && let Ok(node) = self.servers.node_for(self.slot(resource))
            && let Some(wait) = node.wait_briefly(self.write_before_wait(resource, 0))
        {
            return self.reply_after(wait, leaving, event, driver.clone());
        }
        driver.send(event);
    }

    fn reply_after(
        self: &Arc<Locks>,
        wait: oneshot::Receiver<()>,
        leaving: Leaving,
        reply: Event,
        driver: EventSender,
    ) {
        let now = self.runtime.now();
        let unsettled = self.unattended.unsettled.subscribe();
        if let Some(recovery) = self.recovery.get() {
            recovery.attend(&leaving, now);
        }

        let request = leaving.request;
        let reply_at = now + max_delay(&request, now);
        let locks = Arc::clone(self);
        self.runtime.spawn(async move {
            let mut attending = pin!(maybe_done(locks.attend(wait, &request)));
            locks.runtime.timeout_at(reply_at, &mut attending).await;
            driver.send(reply);

            let give_up_at = now + max_useful_delay(&request).min(RESTORE_TIMEOUT);
            locks.runtime.timeout_at(give_up_at, &mut attending).await;
            drop(unsettled);
            attending.await;
        });
    }

    /// Returns once the lock is no longer this client's to restore. That must be soon, since another
    /// process may release it, and a later restore would undo that.
    async fn attend(self: &Arc<Locks>, wait: oneshot::Receiver<()>, request: &Request) {
        // A new primary may have answered the wait.
        let mut is_in_doubt = wait.await.is_err() || self.is_paused(&request.resource);
        let Some(recovery) = self.recovery.get() else {
            return;
        };

        // A check restores the lock if a recovery is open, and succeeds once none is.
        while is_in_doubt
            && !self.is_closing()
            && recovery.has_time_left(request.claim, self.runtime.now())
        {
            is_in_doubt = match self.tracked_node(&request.resource) {
                Some(server) => self.check_recovery(&server).await.is_err(),
                None => self.servers.node_for(self.slot(&request.resource)).is_err(),
            };
            if is_in_doubt {
                self.runtime.sleep(CHECK_INTERVAL).await;
            }
        }
        recovery.stop_attending(request.claim);
    }
}

fn needs_brief_wait(request: &Request) -> bool {
    match request.operation {
        // A durable lock has a wait of its own.
        Operation::Renew { .. } => {
            request.detach_by.is_some() && request.confirmation == Confirmation::None
        }
        Operation::Release(ReleaseMode::Own { keep }) => !keep.is_zero(),
        _ => false,
    }
}

/// The wait must make neither the request nor the old lease time out.
fn max_delay(request: &Request, now: Instant) -> Duration {
    let deadline = request
        .detach_by
        .unwrap_or(Instant::FAR)
        .min(request.deadline);
    let limit = max_useful_delay(request).min(BRIEF_WAIT_TIMEOUT);
    time_for_wait(deadline.since(now)).min(limit)
}

/// How long it is worth putting off a reply or a shutdown for the lock that a request has left.
fn max_useful_delay(request: &Request) -> Duration {
    match request.operation {
        Operation::Release(ReleaseMode::Own { keep }) => keep,
        // A script gets its reservation only when `leasehold acquire` exits, and needs most of it.
        _ => request.terms.ttl / 5,
    }
}

fn has_left_lock(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::Renew(Ok(RenewReply::Renewed(_))) | Reply::Release(Ok(ReleaseReply::Released))
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::{LeaseTerms, ResourceName};

    const NOW: Instant = Instant::from_nanos(0);

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn detach(ttl: Duration) -> Request {
        let terms = LeaseTerms {
            ttl,
            lock_delay: ms(0),
            entry_ttl: ms(6000),
            heartbeat_interval: ms(2000),
        };
        let renewal = Operation::Renew {
            detached: true,
            tokens: 0,
        };
        let name = ResourceName::new("a").unwrap();
        Request::new(name, ClaimId::new(1, 1), terms, renewal)
    }

    #[test]
    fn reply_precedes_the_timeout_and_the_end_of_the_lease() {
        for (timeout, lease_left, delay) in [(2000, 9000, 1000), (400, 9000, 300), (2000, 400, 300)]
        {
            let request = Request {
                deadline: NOW + ms(timeout),
                detach_by: Some(NOW + ms(lease_left)),
                ..detach(ms(30_000))
            };

            assert_eq!(max_delay(&request, NOW), ms(delay));
        }
    }

    #[test]
    fn short_reservation_or_cooldown_shortens_the_wait() {
        let release = Request {
            operation: Operation::Release(ReleaseMode::Own { keep: ms(300) }),
            ..detach(ms(30_000))
        };

        assert_eq!(max_delay(&detach(ms(1000)), NOW), ms(200));
        assert_eq!(max_delay(&release, NOW), ms(300));
    }
}

//! Delays requests during a Sentinel failover, so that they reach the new primary.
//!
//! Claims and releases wait until the failover is over. So do renewals, as long as their leases can
//! afford it. After that they go to the old primary, since the failover may yet be aborted, unless
//! the replica is known to be promoted: the holder would then trust a lease that no longer counts.

use super::locks::Locks;
use crate::engine::{Operation, Request};
use crate::engines::redis::transport::failover::Failover;
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::error::Error;
use crate::runtime::Unpoisoned;
use leasehold_core::Instant;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const RESUME_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The delayed requests, oldest first. `Some` until the last of them has been sent, so that no
/// release overtakes its claim.
#[derive(Default)]
pub(crate) struct DelayedRequests(Mutex<Option<Vec<DelayedRequest>>>);

struct DelayedRequest {
    request: Request,
    /// When the failover began for which it waits.
    failover_at: Option<Instant>,
}

impl Locks {
    pub(super) fn current_failover(&self) -> Option<Failover> {
        let failover = self.servers.failovers()?.current(self.runtime.now());
        failover.filter(|failover| !failover.is_stuck)
    }

    /// Keeps the request for later if a failover is in progress. Otherwise returns it.
    pub(super) fn delay_during_failover(self: &Arc<Locks>, request: Request) -> Option<Request> {
        if self.servers.failovers().is_none() || self.is_closing() {
            return Some(request);
        }

        let failover_at = self.current_failover().map(|failover| failover.began_at);
        let mut delayed = self.delayed.0.locked();
        if delayed.is_none() {
            if failover_at.is_none() {
                return Some(request);
            }
            self.runtime.spawn(Arc::clone(self).resume_requests());
        }

        delayed.get_or_insert_default().push(DelayedRequest {
            request,
            failover_at,
        });
        None
    }

    async fn resume_requests(self: Arc<Locks>) {
        while let Some(due) = self.take_due_requests() {
            if due.is_empty() {
                self.runtime.sleep(RESUME_CHECK_INTERVAL).await;
            }
            for delayed in due {
                self.resume(delayed.request);
            }
        }
    }

    /// Returns `None`, and ends the pause, once no request is left.
    fn take_due_requests(&self) -> Option<Vec<DelayedRequest>> {
        let mut delayed = self.delayed.0.locked();
        delayed.take_if(|requests| requests.is_empty());

        let now = self.runtime.now();
        let failover = self.current_failover();
        let is_due = |delayed: &mut DelayedRequest| match &failover {
            Some(failover) => !delayed.must_wait(failover, now),
            None => true,
        };
        Some(delayed.as_mut()?.extract_if(.., is_due).collect())
    }

    fn resume(self: &Arc<Locks>, mut request: Request) {
        // A late renewal or release still counts, but no task would accept a late grant.
        let now = self.runtime.now();
        if matches!(request.operation, Operation::Claim(_)) && request.deadline <= now {
            let error = Error::unavailable("a failover is in progress");
            return self.reply(&request, request.refuse(error));
        }

        // A connection counts as stalled if a reply misses its deadline.
        request.deadline = request.deadline.max(now + IO_TIMEOUT);
        if let Some(reply) = self.send_now(request.clone()) {
            self.reply(&request, reply);
        }
    }

    /// Sends the delayed releases of a client that closes. They count if the failover is aborted.
    pub(crate) fn send_delayed_releases(self: &Arc<Locks>) {
        let requests = self.delayed.0.locked().as_mut().map(std::mem::take);

        for DelayedRequest { request, .. } in requests.into_iter().flatten() {
            if matches!(request.operation, Operation::Release(_)) {
                self.resume(request);
            } else {
                self.reply(
                    &request,
                    request.refuse(Error::unavailable("the engine is closed")),
                );
            }
        }
    }
}

impl DelayedRequest {
    fn must_wait(&self, failover: &Failover, now: Instant) -> bool {
        // The next failover can begin right after an abort, and must not add to the delay.
        if self.failover_at != Some(failover.began_at) {
            return false;
        }

        // A renewal is due with two thirds of its lease left, and in doubt with one third.
        let is_urgent = matches!(self.request.operation, Operation::Renew { .. })
            && now.since(failover.began_at) >= self.request.terms.ttl / 4;
        failover.is_promoted || !is_urgent
    }
}

//! Tracks whether the first store is available.
//!
//! A failed request makes it `Failing`, and it is `Down` once probes have kept failing for the
//! failure timeout. After a successful probe it is `Recovering`, and it is `Up` again only after a
//! whole recovery period without a failure.
//!
//! The *first store* is Redis. A process may use it only while it has an *access lease* from the
//! fallback database. Each change of health wakes the task for that lease (`lease_wakeup`), which
//! decides whether to switch stores.

use super::{Shared, State};
use crate::engine::{Operation, Reply, Request};
use crate::error::{Error, ErrorCause, ErrorKind};
use leasehold_core::access::WhichStore;
use leasehold_core::{
    ClaimId, ClaimOptions, Instant, LeaseTerms, ReleaseMode, ReqNo, RequestError, ResourceName,
};
use std::sync::Arc;
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The health of the first store.
#[derive(Clone, Debug)]
pub(super) enum Health {
    Up,
    /// It has been failing since this instant, but does not count as down yet.
    Failing(Error, Instant),
    Down(Error),
    /// It was down, and has been responding again since this instant.
    Recovering(Instant),
}

impl Health {
    pub(super) fn is_down(&self) -> bool {
        matches!(self, Health::Down(_))
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(self, Health::Up)
    }

    /// True if the last request failed.
    pub(super) fn is_failing(&self) -> bool {
        matches!(self, Health::Failing(..) | Health::Down(_))
    }

    pub(super) fn error(&self) -> Error {
        match self {
            Health::Failing(error, _) | Health::Down(error) => error.clone(),
            Health::Up | Health::Recovering(_) => Error::unanswered(),
        }
    }

    pub(super) fn on_failure(&mut self, error: &Error, now: Instant) {
        match self {
            Health::Up => *self = Health::Failing(error.clone(), now),
            Health::Recovering(_) => *self = Health::Down(error.clone()),
            Health::Failing(..) | Health::Down(_) => {}
        }
    }

    fn on_probe(
        &mut self,
        result: Result<(), Error>,
        now: Instant,
        timeout: Duration,
        recovery: Duration,
    ) {
        *self = match (std::mem::replace(self, Health::Up), result) {
            (Health::Up | Health::Failing(..), Ok(())) => Health::Up,
            (Health::Up, Err(error)) => Health::Failing(error, now),
            (Health::Failing(_, since), Err(error)) if now.since(since) < timeout => {
                Health::Failing(error, since)
            }
            (_, Err(error)) => Health::Down(error),
            (Health::Down(_), Ok(())) => Health::Recovering(now),
            (Health::Recovering(since), Ok(())) if now.since(since) < recovery => {
                Health::Recovering(since)
            }
            (Health::Recovering(_), Ok(())) => Health::Up,
        };
    }
}

/// Probes the first store periodically while it is not up, or is in use but gets no requests.
pub(super) async fn monitor(shared: Arc<Shared>) {
    let timeouts = shared.params.timeouts;
    while !shared.state().closed {
        if shared.state().health.is_up() {
            let next = shared.runtime().now() + timeouts.failure_timeout();
            if shared
                .runtime()
                .timeout_at(next, shared.health_wakeup.notified())
                .await
                .is_none()
            {
                shared.probe_if_idle().await;
            }
            continue;
        }

        let result = shared.probe().await;
        shared.state().health.on_probe(
            result,
            shared.runtime().now(),
            timeouts.failure_timeout(),
            timeouts.recovery_period(),
        );
        shared.lease_wakeup.notify_one();

        shared.runtime().sleep(timeouts.probe_interval()).await;
    }
}

impl Shared {
    /// Reads from the first store if this process has an access lease for it but sends no requests.
    /// Otherwise it would not notice a failure, and its lease would keep other processes there.
    async fn probe_if_idle(&self) {
        let now = self.runtime().now();
        let is_idle = {
            let state = self.state();
            let access = state.lease.access(now);
            access.is_some_and(|access| access.store == WhichStore::First)
                && !self.is_lease_needed(&state, now)
        };

        if !is_idle {
            return;
        }
        let Some(store) = self.first.get() else {
            return;
        };
        // Any name will do, since only the success of the read matters.
        let Ok(name) = ResourceName::new("leasehold-look") else {
            return;
        };

        let deadline = now + PROBE_TIMEOUT;
        let read = self
            .runtime()
            .timeout_at(deadline, store.inspect(name, deadline))
            .await;

        if let Err(error) = read.unwrap_or_else(|| Err(Error::unanswered()))
            && error.kind() == ErrorKind::Unavailable
        {
            self.state().health.on_failure(&error, self.runtime().now());
            self.lease_wakeup.notify_one();
        }
    }

    /// Acquires and releases a lock in the first store. A read would not do, since a server may
    /// respond but reject writes.
    async fn probe(self: &Arc<Shared>) -> Result<(), Error> {
        let Some(store) = self.first.get() else {
            return self.open_first().await;
        };

        let started = self.runtime().now();
        let client = self.context.client;
        let deadline = started + PROBE_TIMEOUT;
        if self.context.events.is_read_only() {
            return store
                .inspect(ResourceName::new("leasehold-look")?, deadline)
                .await
                .map(drop);
        }

        let claim = ClaimId::new(client, self.runtime().random());
        // The claim never queues, so the two durations of a queue entry do not matter.
        let terms = LeaseTerms {
            ttl: PROBE_TIMEOUT,
            lock_delay: Duration::ZERO,
            entry_ttl: PROBE_TIMEOUT,
            heartbeat_interval: PROBE_TIMEOUT,
        };
        let acquire = Operation::Claim(ClaimOptions {
            no: ReqNo(1),
            first: true,
            wait: false,
            spare: 0,
        });
        let release = Operation::Release(ReleaseMode::Own {
            keep: Duration::ZERO,
        });

        for (number, operation) in [(ReqNo(1), acquire), (ReqNo(2), release)] {
            let name = ResourceName::new(&format!("leasehold-look:{client:x}"))?;
            let request = Request {
                number,
                deadline,
                ..Request::new(name, claim, terms, operation)
            };
            if let Some(reply) = store.send(request) {
                self.update_health(&mut self.state(), &reply);
            }
        }

        // Replies arrive as events, and `update_health` stores their result in `last_outcome`. Any
        // result since the probe started will do: a reply to another claim proves just as much.
        let outcome = loop {
            if let Some((_, outcome)) = self
                .state()
                .last_outcome
                .clone()
                .filter(|(at, _)| *at >= started)
            {
                break outcome;
            }

            if self
                .runtime()
                .timeout_at(deadline, self.health_wakeup.notified())
                .await
                .is_none()
            {
                break Err(Error::unanswered());
            }
        };

        store.forget(claim);
        outcome
    }

    /// Records a reply of the first store. A failure changes the health at once, but only `monitor`
    /// declares the store healthy again.
    pub(super) fn update_health(&self, state: &mut State, reply: &Reply) {
        let outcome = match reply {
            Reply::Claim(reply) => reply.as_ref().map(drop),
            Reply::Renew(reply) => reply.as_ref().map(drop),
            // A server that is out of memory still deletes keys, so a release proves nothing.
            Reply::Release(Ok(_)) => return,
            Reply::Release(Err(error)) => Err(error),
        };

        // Switching stores would end the protection that this pause gives to the holders.
        let outcome = match outcome {
            Err(error) if error.has_cause(ErrorCause::Recovering) => Ok(()),
            outcome => outcome,
        };

        let now = self.runtime().now();
        match outcome {
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                state.health.on_failure(error, now)
            }
            _ if state.health.is_up() => return,
            _ => {}
        }

        state.last_outcome = Some((now, outcome.map_err(Error::clone)));
        self.health_wakeup.notify_one();
        self.lease_wakeup.notify_one();
    }
}

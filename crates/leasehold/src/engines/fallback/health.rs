//! Tracks whether the first store is available.

use super::{Shared, State};
use crate::engine::{Operation, Reply, Request};
use crate::error::{Error, ErrorKind};
use leasehold_core::access::WhichStore;
use leasehold_core::{
    ClaimId, ClaimOptions, Instant, LeaseTerms, ReleaseMode, ReqNo, RequestError, ResourceName,
};
use std::sync::Arc;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(1);

/// The health of the first store.
#[derive(Clone, Debug)]
pub(super) enum Health {
    Up,
    /// It has been failing since this instant, but does not count as down yet.
    Failing(Error, Instant),
    Down(Error),
    /// It was down, and has been responding again since this instant.
    Back(Instant),
}

impl Health {
    pub(super) fn is_down(&self) -> bool {
        matches!(self, Health::Down(_))
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(self, Health::Up)
    }

    /// True if the last request failed.
    pub(super) fn fails(&self) -> bool {
        matches!(self, Health::Failing(..) | Health::Down(_))
    }

    pub(super) fn error(&self) -> Error {
        match self {
            Health::Failing(error, _) | Health::Down(error) => error.clone(),
            Health::Up | Health::Back(_) => Error::unanswered(),
        }
    }

    pub(super) fn failed(&mut self, error: &Error, now: Instant) {
        match self {
            Health::Up => *self = Health::Failing(error.clone(), now),
            Health::Back(_) => *self = Health::Down(error.clone()),
            Health::Failing(..) | Health::Down(_) => {}
        }
    }

    fn looked(
        &mut self,
        looked: Result<(), Error>,
        now: Instant,
        (patience, settled): (Duration, Duration),
    ) {
        *self = match (std::mem::replace(self, Health::Up), looked) {
            (Health::Up | Health::Failing(..), Ok(())) => Health::Up,
            (Health::Up, Err(error)) => Health::Failing(error, now),
            (Health::Failing(_, since), Err(error)) if now.since(since) < patience => {
                Health::Failing(error, since)
            }
            (_, Err(error)) => Health::Down(error),
            (Health::Down(_), Ok(())) => Health::Back(now),
            (Health::Back(since), Ok(())) if now.since(since) < settled => Health::Back(since),
            (Health::Back(_), Ok(())) => Health::Up,
        };
    }
}

/// Probes the first store periodically while it is not up, or is in use but gets no requests.
pub(super) async fn keep(shared: Arc<Shared>) {
    let spans = shared.parts.spans;
    while !shared.state().closed {
        if shared.state().health.is_up() {
            let next = shared.world().now() + spans.patience();
            if shared.world().until(next, shared.suspected.notified()).await.is_none() {
                shared.look_if_idle().await;
            }
            continue;
        }
        let looked = shared.look().await;
        shared.state().health.looked(
            looked,
            shared.world().now(),
            (spans.patience(), spans.settled()),
        );
        shared.changed.notify_one();
        shared.world().sleep(spans.look()).await;
    }
}

impl Shared {
    /// Reads from the first store if this process has an access lease for it but sends no requests.
    /// Otherwise it would not notice a failure, and its lease would keep other processes there.
    async fn look_if_idle(&self) {
        let now = self.world().now();
        let is_idle = {
            let state = self.state();
            let access = state.lease.access(now);
            access.is_some_and(|access| access.store == WhichStore::First)
                && !self.is_needed(&state, now)
        };
        let Some(store) = self.first.get().filter(|_| is_idle) else { return };
        let Ok(name) = ResourceName::new("leasehold-look") else { return };
        let deadline = now + PATIENCE;
        let read = self.world().until(deadline, store.inspect(name, deadline)).await;
        if let Err(error) = read.unwrap_or_else(|| Err(Error::unanswered()))
            && error.kind() == ErrorKind::Unavailable
        {
            self.state().health.failed(&error, self.world().now());
            self.changed.notify_one();
        }
    }

    /// Acquires and releases a lock in the first store, which may respond but reject writes.
    async fn look(self: &Arc<Shared>) -> Result<(), Error> {
        let Some(store) = self.first.get() else { return self.open_first().await };
        let begun = self.world().now();
        let (client, deadline) = (self.context.client, begun + PATIENCE);
        if self.context.events.is_read_only() {
            return store.inspect(ResourceName::new("leasehold-look")?, deadline).await.map(drop);
        }
        let claim = ClaimId::new(client, self.world().random());
        let terms = LeaseTerms {
            ttl: PATIENCE,
            lock_delay: Duration::ZERO,
            place_life: PATIENCE,
            place_margin: PATIENCE,
        };
        let acquire =
            Operation::Claim(ClaimOptions { no: ReqNo(1), first: true, wait: false, spare: 0 });
        let release = Operation::Release(ReleaseMode::Own { keep: Duration::ZERO });
        for (number, operation) in [(ReqNo(1), acquire), (ReqNo(2), release)] {
            let name = ResourceName::new(&format!("leasehold-look:{client:x}"))?;
            let request =
                Request { number, deadline, ..Request::new(name, claim, terms, operation) };
            if let Some(reply) = store.send(request) {
                self.note_health(&mut self.state(), &reply);
            }
        }
        let served = loop {
            // A reply to any other claim proves just as much.
            if let Some((_, served)) = self.state().served.clone().filter(|(at, _)| *at >= begun) {
                break served;
            }
            if self.world().until(deadline, self.suspected.notified()).await.is_none() {
                break Err(Error::unanswered());
            }
        };
        store.forget(claim);
        served
    }

    pub(super) fn note_health(&self, state: &mut State, reply: &Reply) {
        let served = match reply {
            Reply::Claim(reply) => reply.as_ref().map(drop),
            Reply::Renew(reply) => reply.as_ref().map(drop),
            // A server that is out of memory still deletes keys, so a release proves nothing.
            Reply::Release(Ok(_)) => return,
            Reply::Release(Err(error)) => Err(error),
        };
        let now = self.world().now();
        match served {
            Err(error) if error.kind() == ErrorKind::Unavailable => state.health.failed(error, now),
            _ if state.health.is_up() => return,
            _ => {}
        }
        state.served = Some((now, served.map_err(Error::clone)));
        self.suspected.notify_one();
        self.changed.notify_one();
    }
}

//! Negative controls: deliberate bugs that the checkers must catch. Most wrap the real engine.

use crate::executor::now;
use crate::promise::Promise;
use leasehold::engine::{
    Answer, Capabilities, Context, Engine, Event, EventSender, Inspection, Operation, Reply,
    Request,
};
use leasehold::{ClaimId, Durability, Error, Instant, ResourceName, Token};
use leasehold_core::{
    ClaimOptions, ClaimReply, LeaseSpan, ReleaseMode, ReleaseReply, RenewReply, Renewed,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Control {
    /// A lease counts from the arrival of the reply, not from the sending of the request.
    DeadlineFromReply,
    /// A release removes the claim that held the lock last time, whoever owns it.
    ReleaseWithoutOwnerCheck,
    /// A renewal is never sent.
    ForgottenRenewal,
    /// A renewal is reported as done without asking the store.
    FakedRenewal,
    /// The store keeps a lease five times as long as its TTL.
    OverlongLease,
    /// Tokens wrap around.
    WrappingTokens,
    /// A waiter repeats its request as soon as it is answered.
    BusyPolling,
    /// A waiter polls instead of joining the queue.
    NoQueue,
    /// A renewal never reports that other clients wait.
    HiddenWaiters,
    /// A release leaves no cooldown.
    IgnoredMinHold,
    /// The store is not given the `lock_delay`.
    IgnoredLockDelay,
    /// The lock is not given its `max_hold`.
    IgnoredMaxHold,
    /// A force-release is reported as done without asking the store.
    IgnoredRevocation,
    /// A resize is reported as done without asking the store.
    IgnoredResize,
    /// A durable lock is not confirmed by a replica.
    IgnoredDurability,
    /// A renewal that the store rejects is reported as done.
    RevivedLease,
    /// A holder counts on a fifth of its lease only.
    ShortLease,
    /// The store keeps a lease for nine tenths of its TTL.
    EarlyExpiry,
    /// A job does not run its work under the guard.
    UncancelledWork,
}

impl Control {
    /// The guarantees that this bug violates.
    pub fn breaks(self) -> &'static [Promise] {
        match self {
            Control::DeadlineFromReply | Control::ReleaseWithoutOwnerCheck => &[Promise::Exclusion],
            Control::FakedRenewal => &[Promise::Exclusion, Promise::DataLossIsNoticed],
            Control::ForgottenRenewal => &[Promise::HolderKeepsLock],
            Control::OverlongLease => &[Promise::LockIsFreeInTime],
            Control::WrappingTokens => &[Promise::TokensRise],
            Control::BusyPolling => &[Promise::Cost],
            Control::NoQueue => &[Promise::ArrivalOrder],
            Control::HiddenWaiters => &[Promise::BoundedOvertaking],
            Control::IgnoredMinHold => &[Promise::MinHold],
            Control::IgnoredLockDelay => &[Promise::LockDelay],
            Control::IgnoredMaxHold => &[Promise::MaxHold],
            Control::IgnoredRevocation => &[Promise::Revocation],
            Control::IgnoredResize => &[Promise::LoweredLimit, Promise::RaisedLimit],
            Control::IgnoredDurability => &[Promise::Durability],
            Control::RevivedLease => &[Promise::ExpiryIsFinal],
            Control::ShortLease => &[Promise::HolderSurvivesOutage],
            Control::EarlyExpiry => &[Promise::StoreKeepsLease],
            Control::UncancelledWork => &[Promise::WorkIsCancelled],
        }
    }
}

#[derive(Debug, Default)]
struct Notes {
    /// The send time and TTL of each claim's last request.
    sent: BTreeMap<ClaimId, (Duration, Duration)>,
    blocker: Option<ClaimId>,
}

#[derive(Debug)]
struct BuggyEngine {
    bug: Control,
    engine: Arc<dyn Engine>,
    notes: Arc<Mutex<Notes>>,
}

/// Opens the engine for `url`, wrapped so that it has the bug.
pub(crate) async fn open(
    bug: Control,
    url: &str,
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let notes = Arc::<Mutex<Notes>>::default();
    let (outer, seen) = (context.events.clone(), Arc::clone(&notes));
    let events = EventSender::new(move |mut event| {
        let next = falsify(bug, &mut lock(&seen), &mut event);
        outer.send(event);
        next.into_iter().for_each(|event| outer.send(event));
    });
    let engine = leasehold::simulation::open(url, Context { events, ..context }).await?;
    Ok(Arc::new(BuggyEngine { bug, engine, notes }))
}

fn lock(notes: &Mutex<Notes>) -> MutexGuard<'_, Notes> {
    notes.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Applies the bug to a reply. Returns an extra event to send after it.
fn falsify(bug: Control, notes: &mut Notes, event: &mut Event) -> Option<Event> {
    let Event::Reply { claim, reply, .. } = event else { return None };
    match (bug, &mut *reply) {
        (Control::HiddenWaiters, Reply::Renew(Ok(RenewReply::Renewed(renewed)))) => {
            renewed.others_wait = false;
        }
        (Control::RevivedLease, Reply::Renew(Ok(lost @ RenewReply::Lost))) => {
            *lost = RenewReply::Renewed(Renewed::plain(LeaseSpan::FromSend(Duration::ZERO)));
        }
        _ => {}
    }
    let (bound, token) = match reply {
        Reply::Claim(Ok(ClaimReply::Granted(grant))) => (&mut grant.bound, Some(&mut grant.token)),
        Reply::Renew(Ok(RenewReply::Renewed(renewed))) => (&mut renewed.bound, None),
        Reply::Claim(Ok(ClaimReply::Queued(blocker))) => {
            notes.blocker = blocker.by;
            return (bug == Control::BusyPolling).then_some(Event::AskAgain(*claim));
        }
        _ => return None,
    };
    let (sent, ttl) = *notes.sent.get(claim)?;
    match (bug, bound, token) {
        (Control::DeadlineFromReply, LeaseSpan::FromSend(span), _) => *span += now() - sent,
        (Control::OverlongLease | Control::EarlyExpiry, LeaseSpan::FromSend(span), _) => {
            *span = ttl
        }
        (Control::ShortLease, LeaseSpan::FromSend(span), _) => *span /= 5,
        (Control::WrappingTokens, _, Some(token)) => {
            *token = Token::new(0, token.counter() % 61 + 1)?
        }
        _ => {}
    }
    None
}

impl Engine for BuggyEngine {
    fn capabilities(&self) -> Capabilities {
        self.engine.capabilities()
    }

    fn send(&self, mut request: Request) -> Option<Reply> {
        let ttl = request.terms.ttl;
        lock(&self.notes).sent.insert(request.claim, (now(), ttl));
        match (self.bug, request.operation) {
            (Control::ForgottenRenewal, Operation::Renew { .. }) => return None,
            (Control::FakedRenewal, Operation::Renew { .. }) => {
                let renewed = Renewed::plain(LeaseSpan::FromSend(ttl));
                return Some(Reply::Renew(Ok(RenewReply::Renewed(renewed))));
            }
            (Control::OverlongLease, _) => request.terms.ttl *= 5,
            (Control::EarlyExpiry, _) => request.terms.ttl = ttl * 9 / 10,
            (Control::IgnoredLockDelay, _) => request.terms.lock_delay = Duration::ZERO,
            (Control::IgnoredDurability, _) => request.durability = Durability::Server,
            (Control::NoQueue, Operation::Claim(ask)) => {
                request.operation = Operation::Claim(ClaimOptions { wait: false, ..ask });
            }
            (Control::IgnoredMinHold, Operation::Release(ReleaseMode::Own { .. })) => {
                request.operation = Operation::Release(ReleaseMode::Own { keep: Duration::ZERO });
            }
            (Control::IgnoredRevocation, Operation::Release(ReleaseMode::Revoke)) => {
                return Some(Reply::Release(Ok(ReleaseReply::Released)));
            }
            (Control::ReleaseWithoutOwnerCheck, Operation::Release(_)) => {
                let blocker = lock(&self.notes).blocker;
                if let Some(claim) = blocker {
                    let operation = Operation::Release(ReleaseMode::Own { keep: Duration::ZERO });
                    self.engine.send(Request { claim, operation, ..request.clone() });
                }
            }
            _ => {}
        }
        self.engine.send(request)
    }

    fn forget(&self, claim: ClaimId) {
        self.engine.forget(claim);
    }

    fn inspect(&self, resource: ResourceName, deadline: Instant) -> Answer<Inspection> {
        self.engine.inspect(resource, deadline)
    }

    fn list(&self, deadline: Instant) -> Answer<Vec<Inspection>> {
        self.engine.list(deadline)
    }

    fn resize(&self, name: ResourceName, permits: u32, deadline: Instant) -> Answer<Option<u32>> {
        if self.bug == Control::IgnoredResize {
            return Box::pin(async move { Ok(Some(permits)) });
        }
        self.engine.resize(name, permits, deadline)
    }

    fn close(&self) -> Answer<()> {
        self.engine.close()
    }
}

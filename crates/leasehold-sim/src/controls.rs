//! Negative controls: deliberate bugs that the checkers must catch. Each wraps the real engine.

use crate::check::Promise;
use crate::executor::now;
use leasehold::engine::{
    Answer, Capabilities, Context, Engine, Event, EventSender, Inspection, Operation, Reply,
    Request,
};
use leasehold::{ClaimId, Error, Instant, ResourceName, Token};
use leasehold_core::{ClaimReply, LeaseSpan, ReleaseMode, RenewReply, Renewed};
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
}

impl Control {
    /// The promise that this bug breaks.
    pub fn breaks(self) -> Promise {
        match self {
            Control::DeadlineFromReply | Control::FakedRenewal => Promise::Exclusion,
            Control::ReleaseWithoutOwnerCheck => Promise::Exclusion,
            Control::ForgottenRenewal => Promise::HolderKeepsLock,
            Control::OverlongLease => Promise::LockIsFreeInTime,
            Control::WrappingTokens => Promise::TokensRise,
            Control::BusyPolling => Promise::Cost,
        }
    }
}

/// What a buggy engine remembers.
#[derive(Debug, Default)]
struct Notes {
    /// The last request of each claim: when it was sent, and its TTL.
    sent: BTreeMap<ClaimId, (Duration, Duration)>,
    /// The last claim that blocked this client.
    blocker: Option<ClaimId>,
}

#[derive(Debug)]
struct BuggyEngine {
    bug: Control,
    engine: Arc<dyn Engine>,
    notes: Arc<Mutex<Notes>>,
}

/// Opens the engine of `url` with a bug.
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

/// Applies the bug to a reply. Returns an event that is to follow it.
fn falsify(bug: Control, notes: &mut Notes, event: &mut Event) -> Option<Event> {
    let Event::Reply { claim, reply, .. } = event else { return None };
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
        (Control::OverlongLease, LeaseSpan::FromSend(span), _) => *span = ttl,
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

    fn close(&self) -> Answer<()> {
        self.engine.close()
    }
}

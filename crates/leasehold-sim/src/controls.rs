//! Negative controls: deliberate bugs that the checkers must catch. Most wrap the real engine.
//!
//! They test the checkers: a scenario (one simulated run) with a `Control` should violate a
//! guarantee. `BuggyEngine` changes or fakes requests on their way to the store, and
//! `corrupt_reply` changes the replies. The remaining bugs are in `jobs` and `redis/interruption`.
//!
//! `EarlyToken` and `SilentRevocation` concern a *batch*: a Redis client takes several free locks
//! with one `SET` each, and then draws all their tokens with one `INCRBY`. A scenario can *interrupt*
//! a batch: the simulated server then pauses between these steps, and serves other clients.

use crate::executor::now;
use crate::guarantee::Guarantee;
use crate::scenario::lock_index;
use leasehold::engine::{
    Capabilities, Confirmation, Context, Engine, EngineFuture, Event, Inspection, Operation, Reply,
    Request,
};
use leasehold::{ClaimId, Error, Instant, ResourceName, Token};
use leasehold_core::{
    ClaimOptions, ClaimReply, LeaseSpan, ReleaseMode, ReleaseReply, RenewReply, Renewed, ReqNo,
};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Control {
    /// A lease counts from the arrival of the reply, not from the sending of the request.
    DeadlineFromReply,
    /// A grant from the queue counts from the claim's latest request, not from the one it names.
    DeadlineFromWrongRequest,
    /// A grant from the queue counts from an extension that a later request has ended.
    DeadlineFromOlderRequest,
    /// A release also removes the holder that last blocked this client, without owning its claim.
    ReleaseWithoutOwnerCheck,
    /// A renewal is never sent.
    ForgottenRenewal,
    /// The reply to a renewal is discarded if it arrives after the request has timed out.
    DiscardedLateRenewal,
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
    /// A durable lock is not confirmed by a replica, and the URL lacks `replicas=auto`.
    IgnoredDurability,
    /// A renewal that the store rejects is reported as done.
    RevivedLease,
    /// A holder counts on a fifth of its lease only.
    ShortLease,
    /// The store keeps a lease for nine tenths of its TTL.
    EarlyExpiry,
    /// A job does not run its work under the guard.
    UncancelledWork,
    /// A release is reported as done without asking the store.
    FakedRelease,
    /// Redis draws the tokens for a batch of claims, pauses, and only then takes their locks.
    EarlyToken,
    /// A client is not notified of a force-release between taking its locks and drawing its tokens.
    SilentRevocation,
    /// A client sends the claims for all its locks at once.
    NoWindow,
    /// The URL has `recovery=off`.
    NoRecovery,
    /// A holder writes its lock back before each renewal, although no recovery is open.
    RestoreOutsideRecovery,
    /// A client takes its own vote on a deadlock for that of all others. It needs `--deadlocks`.
    SkippedVote,
}

impl Control {
    /// The guarantees that this bug violates.
    pub fn violates(self) -> &'static [Guarantee] {
        match self {
            Control::DeadlineFromReply
            | Control::ReleaseWithoutOwnerCheck
            | Control::NoRecovery => &[Guarantee::Exclusion],
            Control::FakedRenewal => &[Guarantee::Exclusion, Guarantee::DataLossIsNoticed],
            Control::RestoreOutsideRecovery => &[Guarantee::DataLossIsNoticed],
            Control::ForgottenRenewal => &[Guarantee::HolderKeepsLock],
            Control::OverlongLease => &[Guarantee::LockIsFreeInTime],
            Control::SilentRevocation => &[Guarantee::StoreKeepsLease],
            Control::WrappingTokens | Control::EarlyToken => &[Guarantee::TokensRise],
            Control::BusyPolling => &[Guarantee::Cost],
            Control::NoQueue => &[Guarantee::ArrivalOrder],
            Control::HiddenWaiters => &[Guarantee::BoundedOvertaking],
            Control::IgnoredMinHold => &[Guarantee::MinHold],
            Control::IgnoredLockDelay => &[Guarantee::LockDelay],
            Control::IgnoredMaxHold => &[Guarantee::MaxHold],
            Control::IgnoredRevocation => &[Guarantee::Revocation],
            Control::IgnoredResize => &[Guarantee::LoweredLimit, Guarantee::RaisedLimit],
            Control::IgnoredDurability => &[Guarantee::Durability],
            Control::RevivedLease => &[Guarantee::ExpiryIsFinal],
            Control::ShortLease | Control::DiscardedLateRenewal => {
                &[Guarantee::HolderSurvivesOutage]
            }
            Control::EarlyExpiry
            | Control::DeadlineFromWrongRequest
            | Control::DeadlineFromOlderRequest => &[Guarantee::StoreKeepsLease],
            Control::FakedRelease => &[Guarantee::NothingLeftBehind],
            // No checker judges throughput, so the tests of floods catch this one.
            Control::NoWindow => &[],
            // A job holds nothing while it waits, so the tests of nested workloads catch this one.
            Control::SkippedVote => &[],
            Control::UncancelledWork => &[Guarantee::WorkIsCancelled],
        }
    }
}

#[derive(Debug, Default)]
struct BugState {
    /// The send time and TTL of each claim's last request.
    last_requests: BTreeMap<ClaimId, (Duration, Duration)>,
    /// The number of each claim's extension.
    extensions: BTreeMap<ClaimId, ReqNo>,
    /// The request that each claim's grant is made to name.
    wrong_numbers: BTreeMap<ClaimId, ReqNo>,
    /// The *blocker*, the claim that held the lock, in this client's latest "queued" reply.
    last_blocker: Option<ClaimId>,
    /// When each renewal request times out. Only `DiscardedLateRenewal` adds entries.
    renewal_deadlines: BTreeMap<(ClaimId, ReqNo), Instant>,
    /// The vote in the last notice of this client that it has read back.
    own_vote: Option<Value>,
}

#[derive(Debug)]
struct BuggyEngine {
    bug: Control,
    engine: Arc<dyn Engine>,
    state: Arc<Mutex<BugState>>,
}

/// Opens the engine for `url`, wrapped so that it has the bug.
pub(crate) async fn open(
    bug: Control,
    url: &str,
    mut context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let state = Arc::<Mutex<BugState>>::default();
    let sender = context.events.clone();
    let shared_state = Arc::clone(&state);
    let runtime = context.runtime.clone();
    context.events = context.events.redirected(move |mut event| {
        if event.is_immediate() {
            return sender.send(event);
        }
        if is_late_renewal(&lock(&shared_state), &event, runtime.now()) {
            return;
        }
        let follow_up = corrupt_reply(bug, &mut lock(&shared_state), &mut event);
        sender.send(event);
        follow_up.into_iter().for_each(|event| sender.send(event));
    });
    let engine = leasehold::engines::open(url, context).await?;
    Ok(Arc::new(BuggyEngine { bug, engine, state }))
}

fn lock(state: &Mutex<BugState>) -> MutexGuard<'_, BugState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// True if the event replies to a renewal that has timed out. This needs no check of the bug: with
/// any bug but `DiscardedLateRenewal`, `renewal_deadlines` is empty.
fn is_late_renewal(state: &BugState, event: &Event, now: Instant) -> bool {
    let Event::Reply { claim, number, .. } = event else {
        return false;
    };
    let deadline = state.renewal_deadlines.get(&(*claim, *number));
    deadline.is_some_and(|deadline| now >= *deadline)
}

/// With `WrappingTokens`, the counter of a token cycles from 1 to this number, which is small so
/// that it wraps within a scenario.
const TOKEN_CYCLE_LEN: u64 = 61;

/// Applies the bug to a reply or a pushed grant. Returns an extra event to send after it.
fn corrupt_reply(bug: Control, state: &mut BugState, event: &mut Event) -> Option<Event> {
    if let Event::Granted(grant) = event
        && let Some(number) = state.wrong_numbers.get(&grant.claim)
    {
        grant.bound = LeaseSpan::FromClaim(*number);
    }

    let Event::Reply { claim, reply, .. } = event else {
        return None;
    };
    match (bug, &mut *reply) {
        (Control::HiddenWaiters, Reply::Renew(Ok(RenewReply::Renewed(renewed)))) => {
            renewed.others_wait = false;
        }
        (Control::RevivedLease, Reply::Renew(Ok(lost @ RenewReply::Lost))) => {
            // A lease of length zero extends no holder's deadline. So the only error is the
            // reported success, which is what the check of `ExpiryIsFinal` looks for.
            *lost = RenewReply::Renewed(Renewed::plain(LeaseSpan::FromSend(Duration::ZERO)));
        }
        _ => {}
    }
    // A reply's `bound` is its lease span: how long the lease lasts, and from when it counts.
    let (lease_span, token) = match reply {
        Reply::Claim(Ok(ClaimReply::Granted(grant))) => (&mut grant.bound, Some(&mut grant.token)),
        Reply::Renew(Ok(RenewReply::Renewed(renewed))) => (&mut renewed.bound, None),
        Reply::Claim(Ok(ClaimReply::Queued(blocker_info))) => {
            state.last_blocker = blocker_info.by;
            return (bug == Control::BusyPolling).then_some(Event::AskAgain(*claim));
        }
        _ => return None,
    };
    let (sent, ttl) = *state.last_requests.get(claim)?;
    match (bug, lease_span, token) {
        (Control::DeadlineFromReply, LeaseSpan::FromSend(lease), _) => *lease += now() - sent,
        // The store got a wrong TTL. Hide that from the holder, which keeps the real one.
        (Control::OverlongLease | Control::EarlyExpiry, LeaseSpan::FromSend(lease), _) => {
            *lease = ttl
        }
        (Control::ShortLease, LeaseSpan::FromSend(lease), _) => *lease /= 5,
        (Control::WrappingTokens, _, Some(token)) => {
            // With a fixed epoch, only the counter orders tokens. A valid counter is at least 1.
            let epoch = 0;
            *token = Token::new(epoch, token.counter() % TOKEN_CYCLE_LEN + 1)?
        }
        _ => {}
    }
    None
}

/// Makes the notices of other clients agree with this one, whatever they have voted for.
fn forge_votes(state: &mut BugState, lock: &mut Inspection) {
    for holder in &mut lock.holders {
        let info = holder.client_info.as_mut();
        let (Some(claim), Some(label)) = (holder.claim, info.and_then(|info| info.label.as_mut()))
        else {
            continue;
        };
        let Ok(Value::Object(mut notice)) = serde_json::from_str(label) else {
            continue;
        };

        if state.last_requests.contains_key(&claim) {
            state.own_vote = notice.remove("vote").or(state.own_vote.take());
        } else if let Some(vote) = &state.own_vote {
            notice.insert("vote".to_owned(), vote.clone());
            *label = Value::Object(notice).to_string();
        }
    }
}

impl Engine for BuggyEngine {
    fn capabilities(&self) -> Capabilities {
        self.engine.capabilities()
    }

    fn send(&self, mut request: Request) -> Option<Reply> {
        let ttl = request.terms.ttl;
        lock(&self.state)
            .last_requests
            .insert(request.claim, (now(), ttl));
        match (self.bug, request.operation) {
            // `None` promises the reply as a later event, which never comes.
            (Control::ForgottenRenewal, Operation::Renew { .. }) => return None,
            (Control::DiscardedLateRenewal, Operation::Renew { .. }) => {
                let deadlines = &mut lock(&self.state).renewal_deadlines;
                deadlines.insert((request.claim, request.number), request.deadline);
            }
            (Control::FakedRenewal, Operation::Renew { .. }) => {
                let renewed = Renewed::plain(LeaseSpan::FromSend(ttl));
                return Some(Reply::Renew(Ok(RenewReply::Renewed(renewed))));
            }
            (Control::RestoreOutsideRecovery, Operation::Renew { .. }) => {
                // The driver ignores the reply, whose number it does not know.
                let number = ReqNo(request.number.0 + (1 << 20));
                let operation = Operation::Claim(ClaimOptions {
                    no: number,
                    first: false,
                    wait: false,
                    spare: 0,
                });
                self.engine.send(Request {
                    number,
                    operation,
                    ..request.clone()
                });
            }
            (Control::DeadlineFromWrongRequest, Operation::Claim(_)) => {
                let numbers = &mut lock(&self.state).wrong_numbers;
                numbers.insert(request.claim, request.number);
            }
            (Control::DeadlineFromOlderRequest, Operation::Claim(_)) => {
                let mut state = lock(&self.state);
                if request.terms.entry_ttl == ttl {
                    state.extensions.insert(request.claim, request.number);
                } else if let Some(extension) = state.extensions.remove(&request.claim) {
                    state.wrong_numbers.insert(request.claim, extension);
                }
            }
            (Control::OverlongLease, _) => request.terms.ttl *= 5,
            (Control::EarlyExpiry, _) => request.terms.ttl = ttl * 9 / 10,
            (Control::IgnoredLockDelay, _) => request.terms.lock_delay = Duration::ZERO,
            (Control::IgnoredDurability, _) => request.confirmation = Confirmation::None,
            (Control::NoQueue, Operation::Claim(options)) => {
                request.operation = Operation::Claim(ClaimOptions {
                    wait: false,
                    ..options
                });
            }
            (Control::IgnoredMinHold, Operation::Release(ReleaseMode::Own { .. })) => {
                request.operation = Operation::Release(ReleaseMode::Own {
                    keep: Duration::ZERO,
                });
            }
            (Control::IgnoredRevocation, Operation::Release(ReleaseMode::Revoke))
            | (Control::FakedRelease, Operation::Release(_)) => {
                return Some(Reply::Release(Ok(ReleaseReply::Released)));
            }
            (Control::ReleaseWithoutOwnerCheck, Operation::Release(_)) => {
                // Release the blocker's claim first. The client's own release follows below.
                let last_blocker = lock(&self.state).last_blocker;
                if let Some(claim) = last_blocker {
                    let operation = Operation::Release(ReleaseMode::Own {
                        keep: Duration::ZERO,
                    });
                    self.engine.send(Request {
                        claim,
                        operation,
                        ..request.clone()
                    });
                }
            }
            _ => {}
        }
        self.engine.send(request)
    }

    fn confirmation(&self, resource: &ResourceName) -> Confirmation {
        self.engine.confirmation(resource)
    }

    fn shard_of(&self, resource: &ResourceName) -> u64 {
        if self.bug == Control::NoWindow && !resource.is_notice() {
            return lock_index(resource.as_str()) as u64;
        }
        self.engine.shard_of(resource)
    }

    fn replies_to_every_request(&self) -> bool {
        // Other bugs swallow replies.
        self.bug == Control::NoWindow && self.engine.replies_to_every_request()
    }

    fn forget(&self, claim: ClaimId) {
        self.engine.forget(claim);
    }

    fn inspect(&self, resource: ResourceName, deadline: Instant) -> EngineFuture<Inspection> {
        let inspection = self.engine.inspect(resource, deadline);
        if self.bug != Control::SkippedVote {
            return inspection;
        }

        let state = Arc::clone(&self.state);
        Box::pin(async move {
            let mut inspection = inspection.await?;
            forge_votes(&mut lock(&state), &mut inspection);
            Ok(inspection)
        })
    }

    fn list(&self, deadline: Instant) -> EngineFuture<Vec<Inspection>> {
        self.engine.list(deadline)
    }

    fn resize(
        &self,
        name: ResourceName,
        permits: u32,
        deadline: Instant,
    ) -> EngineFuture<Option<u32>> {
        if self.bug == Control::IgnoredResize {
            return Box::pin(async move { Ok(Some(permits)) });
        }
        self.engine.resize(name, permits, deadline)
    }

    fn close(&self) -> EngineFuture<()> {
        self.engine.close()
    }
}

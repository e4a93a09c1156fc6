//! An in-memory engine with one deliberate bug, which the conformance suites must detect.

use futures_util::FutureExt;
use leasehold::conformance::{Pending, Store};
use leasehold::engine::{
    Capabilities, Context, Engine, EngineFuture, Event, EventSender, Inspection, Operation, Reply,
    Request,
};
use leasehold::engines::memory::MemoryStore;
use leasehold::runtime::Runtime;
use leasehold::{ClaimId, Error, Instant, ResourceName, Token};
use leasehold_core::{
    Block, Blocker, ClaimReply, Grant, LeaseSpan, PermitRequest, ReleaseMode, ReleaseReply,
    RenewReply, Renewed, ReqNo,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The rule that the engine violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// No bug: the wrapper itself must pass the suites.
    None,
    GrantsEveryClaim,
    BusyClaimIsQueued,
    ReleasesWithoutOwnerCheck,
    RenewsWithoutOwnerCheck,
    RenewalRevives,
    RenewalShortens,
    RepeatKeepsItsToken,
    TokensPerResource,
    TokensPerClient,
    GrantEndsWithQueueEntry,
    ExpiresEarly,
    NeverExpires,
    WaitersNeverExpire,
    MarginIsIgnored,
    HandOffLastsFullTtl,
    HeartbeatLosesPosition,
    WithdrawalIsForgotten,
    PushNamesFirstRequest,
    PushCountsFromReceipt,
    PushIsLost,
    MinHoldIsIgnored,
    LockDelayIsIgnored,
    LateReleaseStartsCooldown,
    ReleasedClaimIsGrantedAgain,
    RevokeIsImmediate,
    RevokeIsSilent,
    RevokeNowWaits,
    SecondReleaseIsAbsent,
    HidesWaiters,
    ListIsEmpty,
    ListIsUnsorted,
    DetachIsForgotten,
    CloseReleasesHolds,
    NamesFoldCase,
    NamesAreTrimmed,
    NamesAreTruncated,
    AllowsOnlyOneHolder,
    RenewalKeepsOnePermit,
    CapacityIsNotReported,
    ReservesSameTokensTwice,
    RenewalHidesWaiters,
}

/// Opens a fresh store whose clients all have the same flaw.
pub fn open(flaw: Flaw) -> impl Store {
    let state = Arc::new(Mutex::new(SharedState::default()));
    Fixture {
        store: MemoryStore::new(),
        runtime: Runtime::with_thread("broken").unwrap(),
        flaw,
        state,
    }
}

struct Fixture {
    store: MemoryStore,
    runtime: Runtime,
    flaw: Flaw,
    state: Arc<Mutex<SharedState>>,
}

#[derive(Default)]
struct SharedState {
    last_requests: BTreeMap<ClaimId, Request>,
    first_tokens: BTreeMap<ClaimId, Token>,
    counters: BTreeMap<String, u64>,
    /// The lease expiry of each claim, for `RenewalShortens`.
    expiries: BTreeMap<ClaimId, Instant>,
    grants: u64,
    first_token_block: Option<Block>,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, mut context: Context) -> Pending<'_, Arc<dyn Engine>> {
        let client = context.client;
        context.events = break_events(context.events, self.flaw);
        let inner = self.store.engine(context);
        let store = self.store.clone();
        let runtime = self.runtime.clone();
        let state = self.state.clone();
        let broken = BrokenEngine {
            inner,
            store,
            runtime,
            state,
            flaw: self.flaw,
            client,
        };
        Box::pin(async { Arc::new(broken) as Arc<dyn Engine> })
    }
}

#[derive(Clone)]
struct BrokenEngine {
    inner: Arc<dyn Engine>,
    store: MemoryStore,
    runtime: Runtime,
    state: Arc<Mutex<SharedState>>,
    flaw: Flaw,
    client: u64,
}

impl std::fmt::Debug for BrokenEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BrokenEngine")
            .field("flaw", &self.flaw)
            .finish_non_exhaustive()
    }
}

impl Engine for BrokenEngine {
    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    fn send(&self, mut request: Request) -> Option<Reply> {
        request.resource = self.mangle_name(&request.resource);
        Some(match request.operation {
            Operation::Claim(_) => Reply::Claim(self.broken_claim(request)),
            Operation::Renew { .. } => Reply::Renew(self.broken_renew(request)),
            Operation::Release(mode) => Reply::Release(self.broken_release(request, mode)),
        })
    }

    fn inspect(&self, resource: ResourceName, deadline: Instant) -> EngineFuture<Inspection> {
        let flaw = self.flaw;
        let reply = self.inner.inspect(self.mangle_name(&resource), deadline);
        Box::pin(async move {
            let mut inspection = reply.await?;
            inspection.resource = resource;
            if flaw == Flaw::HidesWaiters {
                inspection.waiters.clear();
            }
            Ok(inspection)
        })
    }

    fn list(&self, deadline: Instant) -> EngineFuture<Vec<Inspection>> {
        let flaw = self.flaw;
        let reply = self.inner.list(deadline);
        Box::pin(async move {
            let mut list = reply.await?;
            match flaw {
                Flaw::ListIsEmpty => list.clear(),
                Flaw::ListIsUnsorted => list.reverse(),
                Flaw::HidesWaiters => list
                    .iter_mut()
                    .for_each(|inspection| inspection.waiters.clear()),
                _ => {}
            }
            Ok(list)
        })
    }

    fn resize(
        &self,
        resource: ResourceName,
        permits: u32,
        deadline: Instant,
    ) -> EngineFuture<Option<u32>> {
        self.inner
            .resize(self.mangle_name(&resource), permits, deadline)
    }

    fn close(&self) -> EngineFuture<()> {
        if self.flaw == Flaw::CloseReleasesHolds {
            self.expire_own_holds();
        }
        self.inner.close()
    }
}

fn break_events(events: EventSender, flaw: Flaw) -> EventSender {
    events.clone().redirected(move |mut event| {
        match (flaw, &mut event) {
            (Flaw::CapacityIsNotReported, Event::Capacity { .. })
            | (Flaw::PushIsLost, Event::Granted(_))
            | (Flaw::RevokeIsSilent, Event::Revoked(_)) => {
                return;
            }
            (Flaw::PushNamesFirstRequest, Event::Granted(grant)) => {
                grant.bound = LeaseSpan::FromClaim(ReqNo(1))
            }
            (Flaw::PushCountsFromReceipt, Event::Granted(grant)) => {
                grant.bound = LeaseSpan::FromSend(Duration::from_secs(90));
            }
            _ => {}
        }
        events.send(event);
    })
}

impl BrokenEngine {
    fn claim(&self, request: Request) -> Result<ClaimReply, Error> {
        match self.inner.send(request) {
            Some(Reply::Claim(reply)) => reply,
            other => panic!("the in-memory store must reply immediately, got {other:?}"),
        }
    }

    fn renew(&self, request: Request) -> Result<RenewReply, Error> {
        match self.inner.send(request) {
            Some(Reply::Renew(reply)) => reply,
            other => panic!("the in-memory store must reply immediately, got {other:?}"),
        }
    }

    fn release(&self, request: Request) -> Result<ReleaseReply, Error> {
        match self.inner.send(request) {
            Some(Reply::Release(reply)) => reply,
            other => panic!("the in-memory store must reply immediately, got {other:?}"),
        }
    }

    fn snapshot(&self, resource: &ResourceName) -> Result<Inspection, Error> {
        self.inner
            .inspect(resource.clone(), Instant::FAR)
            .now_or_never()
            .expect("the in-memory store replies immediately")
    }

    fn broken_claim(&self, mut req: Request) -> Result<ClaimReply, Error> {
        let ttl = req.terms.ttl;
        self.state
            .lock()
            .unwrap()
            .last_requests
            .insert(req.claim, req.clone());
        match self.flaw {
            Flaw::GrantsEveryClaim => return Ok(ClaimReply::Granted(self.fake_grant(&req))),
            Flaw::BusyClaimIsQueued => req = with_wait(req, true),
            Flaw::ExpiresEarly => req.terms.ttl = ttl / 4,
            Flaw::NeverExpires => req.terms.ttl = Duration::from_hours(24),
            Flaw::WaitersNeverExpire => req.terms.entry_ttl = Duration::from_hours(24),
            Flaw::MarginIsIgnored => req.terms.heartbeat_interval = Duration::ZERO,
            Flaw::HandOffLastsFullTtl => req.terms.entry_ttl = ttl,
            Flaw::LockDelayIsIgnored => req.terms.lock_delay = Duration::ZERO,
            Flaw::AllowsOnlyOneHolder if self.is_held_by_other(&req)? => {
                return Ok(ClaimReply::Busy(Blocker::default()));
            }
            Flaw::HeartbeatLosesPosition if self.is_queued(&req)? => self.withdraw(&req)?,
            _ => {}
        }
        let wait = is_blocking(&self.state.lock().unwrap().last_requests[&req.claim]);
        let reply = self.claim(req.clone())?;
        Ok(match (self.flaw, reply) {
            (Flaw::BusyClaimIsQueued, ClaimReply::Queued(info)) if !wait => ClaimReply::Busy(info),
            (Flaw::ReleasedClaimIsGrantedAgain, ClaimReply::Stale) => {
                ClaimReply::Granted(self.fake_grant(&req))
            }
            (_, ClaimReply::Granted(grant)) => {
                ClaimReply::Granted(self.break_grant(&req, grant, ttl))
            }
            (_, reply) => reply,
        })
    }

    fn break_grant(&self, req: &Request, mut grant: Grant, ttl: Duration) -> Grant {
        let mut state = self.state.lock().unwrap();
        grant.bound = LeaseSpan::FromSend(ttl);
        match self.flaw {
            Flaw::RepeatKeepsItsToken => {
                grant.token = *state.first_tokens.entry(req.claim).or_insert(grant.token)
            }
            Flaw::TokensPerResource => grant.token = state.next_token(req.resource.as_str()),
            Flaw::TokensPerClient => grant.token = state.next_token(&self.client.to_string()),
            Flaw::GrantEndsWithQueueEntry => grant.bound = LeaseSpan::FromClaim(req.number),
            Flaw::RenewalShortens => {
                state.expiries.insert(req.claim, self.runtime.now() + ttl);
            }
            _ => {}
        }
        grant
    }

    fn broken_renew(&self, mut req: Request) -> Result<RenewReply, Error> {
        let ttl = req.terms.ttl;
        let last_claim = self
            .state
            .lock()
            .unwrap()
            .last_requests
            .get(&req.claim)
            .cloned();
        match self.flaw {
            Flaw::RenewsWithoutOwnerCheck => {
                if let Some(holder) = self.holder(&req.resource)? {
                    req.claim = holder;
                }
            }
            Flaw::RenewalShortens => {
                let expiry = self
                    .state
                    .lock()
                    .unwrap()
                    .expiries
                    .insert(req.claim, self.runtime.now() + ttl);
                if expiry.is_some_and(|expiry| expiry < self.runtime.now()) {
                    return Ok(RenewReply::Lost);
                }
            }
            Flaw::ExpiresEarly => req.terms.ttl = ttl / 4,
            Flaw::NeverExpires => req.terms.ttl = Duration::from_hours(24),
            Flaw::LockDelayIsIgnored => req.terms.lock_delay = Duration::ZERO,
            Flaw::DetachIsForgotten => req.operation = without_detach(req.operation),
            Flaw::RenewalKeepsOnePermit => req.want = PermitRequest::new(1, u32::MAX).unwrap(),
            Flaw::GrantsEveryClaim => {
                return Ok(RenewReply::Renewed(Renewed::plain(LeaseSpan::FromSend(
                    ttl,
                ))));
            }
            _ => {}
        }
        let reply = self.renew(req)?;
        match (self.flaw, reply, last_claim) {
            (Flaw::RenewalRevives, RenewReply::Lost, Some(mut retry)) => {
                retry = with_wait(retry, false);
                retry.terms.ttl = ttl;
                let revived = matches!(self.claim(retry)?, ClaimReply::Granted(_));
                Ok(if revived {
                    RenewReply::Renewed(Renewed::plain(LeaseSpan::FromSend(ttl)))
                } else {
                    RenewReply::Lost
                })
            }
            (Flaw::ReservesSameTokensTwice, RenewReply::Renewed(renewed), _) => {
                let mut state = self.state.lock().unwrap();
                state.first_token_block = state.first_token_block.or(renewed.block);
                Ok(RenewReply::Renewed(Renewed {
                    block: if renewed.block.is_some() {
                        state.first_token_block
                    } else {
                        None
                    },
                    ..renewed
                }))
            }
            (Flaw::RenewalHidesWaiters, RenewReply::Renewed(renewed), _) => {
                Ok(RenewReply::Renewed(Renewed {
                    others_wait: false,
                    ..renewed
                }))
            }
            (_, RenewReply::Renewed(renewed), _) => Ok(RenewReply::Renewed(Renewed {
                bound: LeaseSpan::FromSend(ttl),
                ..renewed
            })),
            (_, reply, _) => Ok(reply),
        }
    }

    fn broken_release(&self, mut req: Request, mode: ReleaseMode) -> Result<ReleaseReply, Error> {
        let cooldown = matches!(mode, ReleaseMode::Own { keep } if !keep.is_zero());
        match self.flaw {
            Flaw::ReleasesWithoutOwnerCheck => {
                if let Some(holder) = self.holder(&req.resource)? {
                    req.claim = holder;
                }
            }
            Flaw::WithdrawalIsForgotten => {
                let inspection = self.snapshot(&req.resource)?;
                if inspection
                    .waiters
                    .iter()
                    .any(|waiter| waiter.claim == Some(req.claim))
                {
                    return Ok(ReleaseReply::Released);
                }
            }
            Flaw::MinHoldIsIgnored if cooldown => {
                req = releasing(
                    req,
                    ReleaseMode::Own {
                        keep: Duration::ZERO,
                    },
                )
            }
            Flaw::LateReleaseStartsCooldown if cooldown => return self.force_cooldown(req),
            Flaw::RevokeIsImmediate if mode == ReleaseMode::Revoke => {
                req = releasing(req, ReleaseMode::RevokeNow)
            }
            Flaw::RevokeNowWaits if mode == ReleaseMode::RevokeNow => {
                req = releasing(req, ReleaseMode::Revoke)
            }
            _ => {}
        }
        let reply = self.release(req)?;
        Ok(match (self.flaw, reply) {
            (Flaw::SecondReleaseIsAbsent, ReleaseReply::Taken(_)) => ReleaseReply::Absent,
            (_, reply) => reply,
        })
    }

    /// Starts a cooldown even though the lease has already expired.
    fn force_cooldown(&self, req: Request) -> Result<ReleaseReply, Error> {
        let mut retry = self.state.lock().unwrap().last_requests[&req.claim].clone();
        self.release(releasing(req.clone(), ReleaseMode::RevokeNow))?;
        retry.terms.ttl = Duration::from_mins(1);
        self.claim(retry)?;
        self.release(req)
    }

    fn withdraw(&self, req: &Request) -> Result<(), Error> {
        self.release(releasing(
            req.clone(),
            ReleaseMode::Own {
                keep: Duration::ZERO,
            },
        ))
        .map(|_| ())
    }

    fn is_queued(&self, req: &Request) -> Result<bool, Error> {
        let inspection = self.snapshot(&req.resource)?;
        Ok(inspection
            .waiters
            .iter()
            .any(|waiter| waiter.claim == Some(req.claim)))
    }

    /// Returns true if another claim holds the resource, with any number of permits.
    fn is_held_by_other(&self, req: &Request) -> Result<bool, Error> {
        let holder = self.holder(&req.resource)?;
        Ok(holder.is_some_and(|holder| holder != req.claim))
    }

    fn holder(&self, resource: &ResourceName) -> Result<Option<ClaimId>, Error> {
        let inspection = self.snapshot(resource)?;
        Ok(inspection.holders.first().and_then(|holder| holder.claim))
    }

    fn expire_own_holds(&self) {
        let state = self.state.lock().unwrap();
        for req in state
            .last_requests
            .values()
            .filter(|req| req.claim.client() == self.client)
        {
            self.store.expire(&req.resource);
        }
    }

    fn fake_grant(&self, req: &Request) -> Grant {
        let mut state = self.state.lock().unwrap();
        state.grants += 1;
        let token = Token::new(0, state.grants).unwrap();
        Grant {
            claim: req.claim,
            token,
            spare: 0,
            bound: LeaseSpan::FromSend(req.terms.ttl),
        }
    }

    fn mangle_name(&self, resource: &ResourceName) -> ResourceName {
        let name = resource.as_str();
        let mangled = match self.flaw {
            Flaw::NamesFoldCase => name.to_lowercase(),
            Flaw::NamesAreTrimmed => name.trim().to_owned(),
            Flaw::NamesAreTruncated => name.chars().take(250).collect(),
            _ => name.to_owned(),
        };
        ResourceName::new(&mangled).unwrap()
    }
}

fn releasing(request: Request, mode: ReleaseMode) -> Request {
    Request {
        operation: Operation::Release(mode),
        ..request
    }
}

fn is_blocking(request: &Request) -> bool {
    matches!(request.operation, Operation::Claim(options) if options.wait)
}

fn with_wait(mut request: Request, wait: bool) -> Request {
    if let Operation::Claim(options) = &mut request.operation {
        options.wait = wait;
    }
    request
}

fn without_detach(operation: Operation) -> Operation {
    let Operation::Renew { tokens, .. } = operation else {
        return operation;
    };
    Operation::Renew {
        detached: false,
        tokens,
    }
}

impl SharedState {
    fn next_token(&mut self, counter: &str) -> Token {
        let last = self.counters.entry(counter.to_owned()).or_default();
        *last += 1;
        Token::new(0, *last).unwrap()
    }
}

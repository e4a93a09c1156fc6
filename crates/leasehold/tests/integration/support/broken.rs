//! An in-memory engine with one deliberate bug, which the conformance suites must detect.

use futures_util::FutureExt;
use leasehold::conformance::{Pending, Store};
use leasehold::engine::{
    Answer, Capabilities, Context, Engine, Event, EventSender, Inspection, Operation, Reply,
    Request,
};
use leasehold::engines::memory::MemoryStore;
use leasehold::world::World;
use leasehold::{ClaimId, Error, Instant, ResourceName, Token};
use leasehold_core::{
    Block, Blocker, ClaimReply, Grant, LeaseSpan, ReleaseMode, ReleaseReply, RenewReply, Renewed,
    ReqNo, Want,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The rule that the engine violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// No bug: the wrapper itself must pass the suites.
    None,
    GrantsEverybody,
    BusyTakesAPlace,
    ReleasesWithoutOwnerCheck,
    RenewsWithoutOwnerCheck,
    RenewalRevives,
    RenewalShortens,
    RepeatKeepsItsToken,
    TokensPerResource,
    TokensPerClient,
    AnswersTheRestOfThePlace,
    ExpiresEarly,
    NeverExpires,
    PlacesNeverEnd,
    MarginIsIgnored,
    HandOffLastsTheFullTtl,
    BeatLosesItsPlace,
    WithdrawalIsForgotten,
    PushNamesTheFirstAsk,
    PushCountsFromItsReceipt,
    PushIsLost,
    MinHoldIsIgnored,
    LockDelayIsIgnored,
    LateReleaseKeepsOthersOut,
    ReleasedClaimIsGrantedAgain,
    RevokeIsAtOnce,
    RevokeIsNotTold,
    RevokeNowWaits,
    SecondReleaseIsAbsent,
    HidesWaiters,
    ListIsEmpty,
    ListIsUnsorted,
    DetachIsForgotten,
    GoodbyeReleases,
    NamesFoldCase,
    NamesAreTrimmed,
    NamesAreCut,
    OnlyOneHolds,
    RenewalKeepsOnePermit,
    CapacityIsNotReported,
    SetsTheSameTokensAside,
    NeverSaysThatOthersWait,
}

/// Opens a fresh store whose clients all have the same flaw.
pub fn open(flaw: Flaw) -> impl Store {
    let ledger = Arc::new(Mutex::new(Ledger::default()));
    Fixture {
        store: MemoryStore::new(),
        world: World::with_thread("broken").unwrap(),
        flaw,
        ledger,
    }
}

struct Fixture {
    store: MemoryStore,
    world: World,
    flaw: Flaw,
    ledger: Arc<Mutex<Ledger>>,
}

#[derive(Default)]
struct Ledger {
    calls: BTreeMap<ClaimId, Request>,
    first: BTreeMap<ClaimId, Token>,
    counters: BTreeMap<String, u64>,
    /// The lease expiry of each claim, for `RenewalShortens`.
    ends: BTreeMap<ClaimId, Instant>,
    grants: u64,
    block: Option<Block>,
}

impl Store for Fixture {
    fn world(&self) -> &World {
        &self.world
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        let client = context.client;
        let inner = self
            .store
            .engine(Context { events: bent(context.events.clone(), self.flaw), ..context });
        let (store, world, ledger) = (self.store.clone(), self.world.clone(), self.ledger.clone());
        let broken = Broken { inner, store, world, ledger, flaw: self.flaw, client };
        Box::pin(async { Arc::new(broken) as Arc<dyn Engine> })
    }

    fn patience(&self) -> Duration {
        match self.flaw {
            Flaw::None => Duration::from_secs(30),
            // Suites wait for events that this engine never sends, so keep the timeout short.
            _ => Duration::from_secs(3),
        }
    }
}

#[derive(Clone)]
struct Broken {
    inner: Arc<dyn Engine>,
    store: MemoryStore,
    world: World,
    ledger: Arc<Mutex<Ledger>>,
    flaw: Flaw,
    client: u64,
}

impl std::fmt::Debug for Broken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BrokenEngine").field("flaw", &self.flaw).finish_non_exhaustive()
    }
}

impl Engine for Broken {
    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    fn send(&self, mut request: Request) -> Option<Reply> {
        request.resource = self.named(&request.resource);
        Some(match request.operation {
            Operation::Claim(_) => Reply::Claim(self.broken_claim(request)),
            Operation::Renew { .. } => Reply::Renew(self.broken_renew(request)),
            Operation::Release(mode) => Reply::Release(self.broken_release(request, mode)),
        })
    }

    fn inspect(&self, resource: ResourceName, deadline: Instant) -> Answer<Inspection> {
        let (flaw, answer) = (self.flaw, self.inner.inspect(self.named(&resource), deadline));
        Box::pin(async move {
            let mut inspection = answer.await?;
            inspection.resource = resource;
            if flaw == Flaw::HidesWaiters {
                inspection.waiters.clear();
            }
            Ok(inspection)
        })
    }

    fn list(&self, deadline: Instant) -> Answer<Vec<Inspection>> {
        let (flaw, answer) = (self.flaw, self.inner.list(deadline));
        Box::pin(async move {
            let mut list = answer.await?;
            match flaw {
                Flaw::ListIsEmpty => list.clear(),
                Flaw::ListIsUnsorted => list.reverse(),
                Flaw::HidesWaiters => {
                    list.iter_mut().for_each(|inspection| inspection.waiters.clear())
                }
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
    ) -> Answer<Option<u32>> {
        self.inner.resize(self.named(&resource), permits, deadline)
    }

    fn close(&self) -> Answer<()> {
        if self.flaw == Flaw::GoodbyeReleases {
            self.end_all();
        }
        self.inner.close()
    }
}

fn bent(events: EventSender, flaw: Flaw) -> EventSender {
    let outer = events.clone();
    let bent = EventSender::new(move |mut event| {
        match (flaw, &mut event) {
            (Flaw::PushIsLost, Event::Granted(_)) | (Flaw::RevokeIsNotTold, Event::Revoked(_)) => {
                return;
            }
            (Flaw::PushNamesTheFirstAsk, Event::Granted(grant)) => {
                grant.bound = LeaseSpan::FromClaim(ReqNo(1))
            }
            (Flaw::PushCountsFromItsReceipt, Event::Granted(grant)) => {
                grant.bound = LeaseSpan::FromSend(Duration::from_secs(90));
            }
            _ => {}
        }
        events.send(event);
    });
    if flaw == Flaw::CapacityIsNotReported { bent } else { bent.and_capacity_to(&outer) }
}

impl Broken {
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

    fn look(&self, resource: &ResourceName) -> Result<Inspection, Error> {
        self.inner
            .inspect(resource.clone(), Instant::FAR)
            .now_or_never()
            .expect("the in-memory store replies immediately")
    }

    fn broken_claim(&self, mut call: Request) -> Result<ClaimReply, Error> {
        let ttl = call.terms.ttl;
        self.ledger.lock().unwrap().calls.insert(call.claim, call.clone());
        match self.flaw {
            Flaw::GrantsEverybody => return Ok(ClaimReply::Granted(self.made_up_grant(&call))),
            Flaw::BusyTakesAPlace => call = waiting(call, true),
            Flaw::ExpiresEarly => call.terms.ttl = ttl / 4,
            Flaw::NeverExpires => call.terms.ttl = Duration::from_secs(86_400),
            Flaw::PlacesNeverEnd => call.terms.place_life = Duration::from_secs(86_400),
            Flaw::MarginIsIgnored => call.terms.place_margin = Duration::ZERO,
            Flaw::HandOffLastsTheFullTtl => call.terms.place_life = ttl,
            Flaw::LockDelayIsIgnored => call.terms.lock_delay = Duration::ZERO,
            Flaw::OnlyOneHolds if self.holds(&call)? => {
                return Ok(ClaimReply::Busy(Blocker::default()));
            }
            Flaw::BeatLosesItsPlace if self.waits(&call)? => self.withdraw(&call)?,
            _ => {}
        }
        let wait = waits(&self.ledger.lock().unwrap().calls[&call.claim]);
        let reply = self.claim(call.clone())?;
        Ok(match (self.flaw, reply) {
            (Flaw::BusyTakesAPlace, ClaimReply::Queued(by)) if !wait => ClaimReply::Busy(by),
            (Flaw::ReleasedClaimIsGrantedAgain, ClaimReply::Stale) => {
                ClaimReply::Granted(self.made_up_grant(&call))
            }
            (_, ClaimReply::Granted(grant)) => ClaimReply::Granted(self.bent(&call, grant, ttl)),
            (_, reply) => reply,
        })
    }

    fn bent(&self, call: &Request, mut grant: Grant, ttl: Duration) -> Grant {
        let mut ledger = self.ledger.lock().unwrap();
        grant.bound = LeaseSpan::FromSend(ttl);
        match self.flaw {
            Flaw::RepeatKeepsItsToken => {
                grant.token = *ledger.first.entry(call.claim).or_insert(grant.token)
            }
            Flaw::TokensPerResource => grant.token = ledger.next(call.resource.as_str()),
            Flaw::TokensPerClient => grant.token = ledger.next(&self.client.to_string()),
            Flaw::AnswersTheRestOfThePlace => grant.bound = LeaseSpan::FromClaim(call.number),
            Flaw::RenewalShortens => {
                ledger.ends.insert(call.claim, self.world.now() + ttl);
            }
            _ => {}
        }
        grant
    }

    fn broken_renew(&self, mut call: Request) -> Result<RenewReply, Error> {
        let ttl = call.terms.ttl;
        let told = self.ledger.lock().unwrap().calls.get(&call.claim).cloned();
        match self.flaw {
            Flaw::RenewsWithoutOwnerCheck => {
                if let Some(holder) = self.holder(&call.resource)? {
                    call.claim = holder;
                }
            }
            Flaw::RenewalShortens => {
                let end =
                    self.ledger.lock().unwrap().ends.insert(call.claim, self.world.now() + ttl);
                if end.is_some_and(|end| end < self.world.now()) {
                    return Ok(RenewReply::Lost);
                }
            }
            Flaw::ExpiresEarly => call.terms.ttl = ttl / 4,
            Flaw::NeverExpires => call.terms.ttl = Duration::from_secs(86_400),
            Flaw::LockDelayIsIgnored => call.terms.lock_delay = Duration::ZERO,
            Flaw::DetachIsForgotten => call.operation = attached(call.operation),
            Flaw::RenewalKeepsOnePermit => call.want = Want::new(1, u32::MAX).unwrap(),
            Flaw::GrantsEverybody => {
                return Ok(RenewReply::Renewed(Renewed::plain(LeaseSpan::FromSend(ttl))));
            }
            _ => {}
        }
        let reply = self.renew(call)?;
        match (self.flaw, reply, told) {
            (Flaw::RenewalRevives, RenewReply::Lost, Some(mut again)) => {
                again = waiting(again, false);
                again.terms.ttl = ttl;
                let revived = matches!(self.claim(again)?, ClaimReply::Granted(_));
                Ok(if revived {
                    RenewReply::Renewed(Renewed::plain(LeaseSpan::FromSend(ttl)))
                } else {
                    RenewReply::Lost
                })
            }
            (Flaw::SetsTheSameTokensAside, RenewReply::Renewed(renewed), _) => {
                let mut ledger = self.ledger.lock().unwrap();
                ledger.block = ledger.block.or(renewed.block);
                Ok(RenewReply::Renewed(Renewed {
                    block: ledger.block.filter(|_| renewed.block.is_some()),
                    ..renewed
                }))
            }
            (Flaw::NeverSaysThatOthersWait, RenewReply::Renewed(renewed), _) => {
                Ok(RenewReply::Renewed(Renewed { others_wait: false, ..renewed }))
            }
            (_, RenewReply::Renewed(renewed), _) => {
                Ok(RenewReply::Renewed(Renewed { bound: LeaseSpan::FromSend(ttl), ..renewed }))
            }
            (_, reply, _) => Ok(reply),
        }
    }

    fn broken_release(&self, mut call: Request, mode: ReleaseMode) -> Result<ReleaseReply, Error> {
        let cooldown = matches!(mode, ReleaseMode::Own { keep } if !keep.is_zero());
        match self.flaw {
            Flaw::ReleasesWithoutOwnerCheck => {
                if let Some(holder) = self.holder(&call.resource)? {
                    call.claim = holder;
                }
            }
            Flaw::WithdrawalIsForgotten => {
                let inspection = self.look(&call.resource)?;
                if inspection.waiters.iter().any(|waiter| waiter.claim == Some(call.claim)) {
                    return Ok(ReleaseReply::Released);
                }
            }
            Flaw::MinHoldIsIgnored if cooldown => {
                call = ending(call, ReleaseMode::Own { keep: Duration::ZERO })
            }
            Flaw::LateReleaseKeepsOthersOut if cooldown => return self.haunt(call),
            Flaw::RevokeIsAtOnce if mode == ReleaseMode::Revoke => {
                call = ending(call, ReleaseMode::RevokeNow)
            }
            Flaw::RevokeNowWaits if mode == ReleaseMode::RevokeNow => {
                call = ending(call, ReleaseMode::Revoke)
            }
            _ => {}
        }
        let reply = self.release(call)?;
        Ok(match (self.flaw, reply) {
            (Flaw::SecondReleaseIsAbsent, ReleaseReply::Taken(_)) => ReleaseReply::Absent,
            (_, reply) => reply,
        })
    }

    /// Starts a cooldown even though the lease has already expired.
    fn haunt(&self, call: Request) -> Result<ReleaseReply, Error> {
        let mut again = self.ledger.lock().unwrap().calls[&call.claim].clone();
        self.release(ending(call.clone(), ReleaseMode::RevokeNow))?;
        again.terms.ttl = Duration::from_secs(60);
        self.claim(again)?;
        self.release(call)
    }

    fn withdraw(&self, call: &Request) -> Result<(), Error> {
        self.release(ending(call.clone(), ReleaseMode::Own { keep: Duration::ZERO })).map(|_| ())
    }

    fn waits(&self, call: &Request) -> Result<bool, Error> {
        let inspection = self.look(&call.resource)?;
        Ok(inspection.waiters.iter().any(|waiter| waiter.claim == Some(call.claim)))
    }

    /// Returns true if another claim holds the resource, with any number of permits.
    fn holds(&self, call: &Request) -> Result<bool, Error> {
        let holder = self.holder(&call.resource)?;
        Ok(holder.is_some_and(|holder| holder != call.claim))
    }

    fn holder(&self, resource: &ResourceName) -> Result<Option<ClaimId>, Error> {
        let inspection = self.look(resource)?;
        Ok(inspection.holders.first().and_then(|holder| holder.claim))
    }

    fn end_all(&self) {
        let ledger = self.ledger.lock().unwrap();
        for call in ledger.calls.values().filter(|call| call.claim.client() == self.client) {
            self.store.expire(&call.resource);
        }
    }

    fn made_up_grant(&self, call: &Request) -> Grant {
        let mut ledger = self.ledger.lock().unwrap();
        ledger.grants += 1;
        let token = Token::new(0, ledger.grants).unwrap();
        Grant { claim: call.claim, token, spare: 0, bound: LeaseSpan::FromSend(call.terms.ttl) }
    }

    fn named(&self, resource: &ResourceName) -> ResourceName {
        let name = resource.as_str();
        let taken_for = match self.flaw {
            Flaw::NamesFoldCase => name.to_lowercase(),
            Flaw::NamesAreTrimmed => name.trim().to_owned(),
            Flaw::NamesAreCut => name.chars().take(250).collect(),
            _ => name.to_owned(),
        };
        ResourceName::new(&taken_for).unwrap()
    }
}

fn ending(request: Request, mode: ReleaseMode) -> Request {
    Request { operation: Operation::Release(mode), ..request }
}

fn waits(request: &Request) -> bool {
    matches!(request.operation, Operation::Claim(ask) if ask.wait)
}

fn waiting(mut request: Request, wait: bool) -> Request {
    if let Operation::Claim(ask) = &mut request.operation {
        ask.wait = wait;
    }
    request
}

fn attached(operation: Operation) -> Operation {
    let Operation::Renew { tokens, .. } = operation else { return operation };
    Operation::Renew { detached: false, tokens }
}

impl Ledger {
    fn next(&mut self, counter: &str) -> Token {
        let last = self.counters.entry(counter.to_owned()).or_default();
        *last += 1;
        Token::new(0, *last).unwrap()
    }
}

//! Invariants of the lock table under random operations and clock jumps.

use leasehold_core::table::{
    ClaimRequest, ClaimView, HoldState, Outcome, RenewRequest, Table, View,
};
use leasehold_core::{
    ClaimId, ClaimOptions, ClaimReply, Grant, Instant, LeaseSpan, LeaseTerms, ReleaseMode,
    ReleaseReply, RenewReply, Renewed, ReqNo, ResourceName, Token, Want,
};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::time::Duration;

const CAPACITIES: [u32; 2] = [1, 4];
const CLIENTS: usize = 5;

#[derive(Clone, Debug)]
enum Step {
    Claim { who: usize, at: usize, permits: u32, wait: bool, spans: Spans },
    Renew { who: usize, at: usize, permits: u32, spans: Spans, tokens: u32 },
    Release { who: usize, at: usize, manner: ReleaseMode },
    Expire { at: usize },
    Sweep,
    Pass { ms: u64 },
}

#[derive(Clone, Copy, Debug)]
struct Spans {
    ttl: u64,
    delay: u64,
    life: u64,
}

impl Spans {
    fn terms(self) -> LeaseTerms {
        let ms = Duration::from_millis;
        LeaseTerms {
            ttl: ms(self.ttl),
            lock_delay: ms(self.delay),
            place_life: ms(self.life),
            place_margin: ms(self.life / 3),
        }
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let (who, at) = (0..CLIENTS, 0..CAPACITIES.len());
    let spans = (1u64..600, prop_oneof![3 => Just(0u64), 1 => 1u64..300], 1u64..450)
        .prop_map(|(ttl, delay, life)| Spans { ttl, delay, life });
    let manner = prop_oneof![
        5 => Just(ReleaseMode::Own { keep: Duration::ZERO }),
        2 => (1u64..300).prop_map(|ms| ReleaseMode::Own { keep: Duration::from_millis(ms) }),
        1 => Just(ReleaseMode::Revoke),
        1 => Just(ReleaseMode::RevokeNow),
    ];
    let claim = (who.clone(), at.clone(), 1u32..=4, any::<bool>(), spans.clone()).prop_map(
        |(who, at, permits, wait, spans)| Step::Claim {
            who,
            at,
            permits,
            wait: wait || permits > 1,
            spans,
        },
    );
    let renew =
        (who.clone(), at.clone(), 1u32..=4, spans, prop_oneof![Just(0), 1u32..20]).prop_map(
            |(who, at, permits, spans, tokens)| Step::Renew { who, at, permits, spans, tokens },
        );
    let release =
        (who, at.clone(), manner).prop_map(|(who, at, manner)| Step::Release { who, at, manner });
    let step = prop_oneof![
        10 => claim,
        3 => renew,
        5 => release,
        1 => at.prop_map(|at| Step::Expire { at }),
        1 => Just(Step::Sweep),
        6 => (0u64..400).prop_map(|ms| Step::Pass { ms }),
    ];
    prop::collection::vec(step, 1..120)
}

/// A client, and the resource that it uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct User {
    client: usize,
    resource: usize,
}

/// A table, and what its replies so far imply.
struct Witness {
    table: Table,
    now: Instant,
    last: Option<Token>,
    /// The serial of each client's attempt at each resource, and the number of permits.
    attempts: BTreeMap<User, (u64, u32)>,
    asks: u32,
    terms: BTreeMap<ClaimId, LeaseTerms>,
    numbers: BTreeMap<ClaimId, ReqNo>,
}

impl Witness {
    fn new() -> Witness {
        Witness {
            table: Table::new(7),
            now: Instant::from_nanos(1_000_000_000),
            last: Token::new(0, 7),
            attempts: BTreeMap::new(),
            asks: 0,
            terms: BTreeMap::new(),
            numbers: BTreeMap::new(),
        }
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Claim { who, at, permits, wait, spans } => {
                self.claim(User { client: who, resource: at }, permits, wait, spans.terms())
            }
            Step::Renew { who, at, permits, spans, tokens } => {
                let user = User { client: who, resource: at };
                self.renew(user, permits, tokens, spans.terms())
            }
            Step::Release { who, at, manner } => {
                self.release(User { client: who, resource: at }, manner)
            }
            Step::Expire { at } => self.expire(at),
            Step::Sweep => self.sweep(),
            Step::Pass { ms } => self.now = self.now + Duration::from_millis(ms),
        }
        self.listed_as_inspected();
    }

    fn claim(&mut self, user: User, permits: u32, wait: bool, terms: LeaseTerms) {
        let (claim, permits) = self.attempt(user, permits.min(CAPACITIES[user.resource]));
        let before = self.view(user.resource);
        let want = Want::new(permits, CAPACITIES[user.resource]).unwrap();
        let wish = self.wish(claim, want, wait, terms);
        let told = self.table.claim(self.now, &name(user.resource), &wish).unwrap();
        self.check(user.resource, &before, &told, Some(claim));
        let after = self.view(user.resource);
        let (held, waits) = (held(&after, claim), waits(&after, claim));
        let revoked = before
            .holders
            .iter()
            .any(|seat| seat.claim == claim && seat.standing == HoldState::Revoked);
        assert!(
            !revoked || told.reply == ClaimReply::Stale,
            "a revoked claim is never granted again"
        );
        match told.reply {
            ClaimReply::Granted(grant) => {
                assert_eq!(grant.bound, LeaseSpan::FromSend(terms.ttl));
                let seat = held.expect("a granted claim holds");
                assert_eq!(Some(grant.token), seat.token);
                assert!(seat.left >= terms.ttl, "the lease is the full TTL at least");
                assert!(waits.is_none(), "a holder does not wait");
            }
            ClaimReply::Queued(_) => {
                assert!(wait, "a non-blocking claim does not queue");
                let left = waits.expect("a queued claim waits").left;
                let old = before
                    .waiters
                    .iter()
                    .find(|seat| seat.claim == claim)
                    .map_or(Duration::ZERO, |seat| seat.left);
                assert!(left >= terms.place_life && left >= old, "a repeat never shortens an entry");
            }
            ClaimReply::Busy(contention) => {
                assert!(!wait && waits.is_none());
                assert!(contention.by.is_some(), "a busy lock has a holder");
            }
            ClaimReply::Stale => {
                assert!(matches!(
                    held.expect("a stale claim still has a hold entry").standing,
                    HoldState::Cooldown | HoldState::Revoked
                ));
            }
        }
        self.claim_is_idempotent(user.resource, &wish, told.reply);
    }

    /// Repeating a claim at the same instant gives the same reply and view, except for tokens.
    fn claim_is_idempotent(&mut self, at: usize, wish: &ClaimRequest, first: ClaimReply) {
        let before = self.view(at);
        let again = self.table.claim(self.now, &name(at), wish).unwrap();
        self.check(at, &before, &again, Some(wish.claim));
        assert_eq!(core::mem::discriminant(&first), core::mem::discriminant(&again.reply));
        assert_eq!(again.grants, [], "a repeat changes nothing for others");
        assert_eq!(without_tokens(before), without_tokens(self.view(at)));
    }

    fn renew(&mut self, user: User, permits: u32, tokens: u32, terms: LeaseTerms) {
        let (claim, _) = self.attempt(user, 1);
        let before = self.view(user.resource);
        let want =
            Want::new(permits.min(CAPACITIES[user.resource]), CAPACITIES[user.resource]).unwrap();
        let last = self.last;
        let told = self.table.renew(
            self.now,
            &name(user.resource),
            &RenewRequest { claim, want, terms, detached: false, tokens },
        );
        self.check(user.resource, &before, &told, None);
        let live = held(&before, claim).filter(|seat| seat.standing == HoldState::Live);
        match told.reply {
            RenewReply::Renewed(Renewed { bound, block, others_wait }) => {
                let before = live.expect("a renewal never acquires and never revives");
                let after = held(&self.view(user.resource), claim).expect("it still holds");
                assert_eq!(bound, LeaseSpan::FromSend(terms.ttl));
                assert!(
                    after.left >= terms.ttl && after.left >= before.left,
                    "a renewal never shortens"
                );
                assert_eq!(
                    (after.token, after.permits),
                    (before.token, before.permits.min(want.permits()))
                );
                self.attempts.insert(user, (claim.serial(), after.permits));
                assert_eq!(
                    others_wait,
                    !self.view(user.resource).waiters.is_empty(),
                    "a renewal reports whether others wait"
                );
                assert_eq!(block.map_or(0, |block| block.count), tokens);
                if let Some(block) = block {
                    let end = block.first.after(tokens - 1);
                    assert!(
                        Some(block.first) > last
                            && told.grants.iter().all(|grant| Some(grant.token) > end)
                    );
                    self.last = self.last.max(end);
                }
            }
            RenewReply::Lost => assert_eq!(live, None, "a live hold is renewed"),
        }
    }

    fn release(&mut self, user: User, manner: ReleaseMode) {
        let (claim, _) = self.attempt(user, 1);
        let before = self.view(user.resource);
        let told = self.table.release(self.now, &name(user.resource), claim, manner);
        self.check(user.resource, &before, &told, Some(claim));
        let known = held(&before, claim).is_some() || waits(&before, claim).is_some();
        assert_eq!(told.reply == ReleaseReply::Released, known);
        let after = self.view(user.resource);
        assert!(waits(&after, claim).is_none(), "a released claim does not wait");
        let left = held(&after, claim).map(|seat| seat.standing);
        match manner {
            ReleaseMode::Own { .. } => assert!(matches!(left, None | Some(HoldState::Cooldown))),
            ReleaseMode::Revoke => {
                assert!(matches!(left, None | Some(HoldState::Cooldown | HoldState::Revoked)))
            }
            ReleaseMode::RevokeNow => assert_eq!(left, None),
        }
        let again = self.table.release(self.now, &name(user.resource), claim, manner);
        assert_eq!(again.grants, [], "a second release changes nothing");
        assert_eq!(after, self.view(user.resource));
        if matches!(manner, ReleaseMode::Own { .. }) {
            let cooldown = left.is_some();
            let (serial, permits) = self.attempts[&user];
            // A released id is only reused during its cooldown, to check that it is stale.
            self.attempts.insert(user, (serial + u64::from(!cooldown), permits));
        }
    }

    fn expire(&mut self, at: usize) {
        let before = self.view(at);
        let grants = self.table.expire(self.now, &name(at));
        self.check_grants(at, &before, &grants, None);
        self.settled(at, None);
    }

    fn sweep(&mut self) {
        let before = [self.view(0), self.view(1)];
        let grants = self.table.sweep(self.now);
        for (at, before) in before.iter().enumerate() {
            let here = |grant: &&Grant| waits(before, grant.claim).is_some();
            let grants: Vec<Grant> = grants.iter().filter(here).copied().collect();
            self.check_order(at, before, &grants, None);
            self.settled(at, None);
        }
        self.rise(&grants);
        assert_eq!(
            self.table.len(),
            self.table.list(self.now).len(),
            "a sweep leaves no unused record"
        );
    }

    fn check<R>(&mut self, at: usize, before: &View, told: &Outcome<R>, asker: Option<ClaimId>)
    where
        R: Copy + Into<Answered>,
    {
        let answered: Answered = told.reply.into();
        let mut grants = told.grants.clone();
        self.check_order(at, before, &grants, asker);
        grants.extend(answered.0);
        grants.sort_by_key(|grant| grant.token);
        self.rise(&grants);
        self.settled(at, asker);
        self.nobody_is_thrown_out(at, before, asker);
    }

    fn check_grants(&mut self, at: usize, before: &View, grants: &[Grant], asker: Option<ClaimId>) {
        self.check_order(at, before, grants, asker);
        self.rise(grants);
    }

    fn rise(&mut self, grants: &[Grant]) {
        for grant in grants {
            assert!(Some(grant.token) > self.last, "{grant:?} after {:?}", self.last);
            self.last = Some(grant.token);
        }
    }

    /// Checks that each waiter ahead of a granted one also holds, or had less than its margin left,
    /// and that the grant expires when the queue entry would have.
    fn check_order(&self, at: usize, before: &View, grants: &[Grant], asker: Option<ClaimId>) {
        let after = self.view(at);
        assert!(grants.is_sorted_by(|a, b| a.token < b.token), "grants are reported in order");
        for grant in grants {
            assert_ne!(Some(grant.claim), asker, "the caller's grant is in the reply");
            let rank = before
                .waiters
                .iter()
                .position(|seat| seat.claim == grant.claim)
                .expect("a granted claim was waiting");
            let place = before.waiters[rank];
            assert!(
                place.left >= self.terms[&grant.claim].place_margin,
                "no waiter is granted below its margin"
            );
            let hold = held(&after, grant.claim).unwrap();
            assert_eq!(hold.token, Some(grant.token));
            assert_eq!(
                hold.left,
                place.left + self.terms[&grant.claim].lock_delay,
                "the grant expires with the queue entry"
            );
            assert_eq!(grant.bound, LeaseSpan::FromClaim(self.numbers[&grant.claim]));
            let earlier =
                before.waiters[..rank].iter().filter(|seat| waits(&after, seat.claim).is_some());
            for seat in earlier.filter(|seat| Some(seat.claim) != asker) {
                assert!(
                    seat.left < self.terms[&seat.claim].place_margin,
                    "{seat:?} was passed over by {grant:?}"
                );
            }
        }
    }

    /// After a write, the held permits fit the capacity, and the first eligible waiter does not.
    fn settled(&self, at: usize, asker: Option<ClaimId>) {
        let view = self.view(at);
        let taken: u32 = view.holders.iter().map(|seat| seat.permits).sum();
        assert!(taken <= CAPACITIES[at], "{taken} of {} permits are held", CAPACITIES[at]);
        let able = |seat: &&ClaimView| {
            Some(seat.claim) == asker || seat.left >= self.terms[&seat.claim].place_margin
        };
        if let Some(head) = view.waiters.iter().find(able) {
            assert!(
                taken + head.permits > CAPACITIES[at],
                "{head:?} is eligible, first in the queue, and fits"
            );
        }
    }

    /// A hold ends only when it expires or is released.
    fn nobody_is_thrown_out(&self, at: usize, before: &View, asker: Option<ClaimId>) {
        let after = self.view(at);
        for seat in before.holders.iter().filter(|seat| Some(seat.claim) != asker) {
            let kept =
                after.holders.iter().any(|kept| kept.claim == seat.claim && kept.left >= seat.left);
            assert!(kept, "{seat:?} has neither expired nor been released");
        }
        let order = |view: &View| view.waiters.iter().map(|seat| seat.claim).collect::<Vec<_>>();
        let stayed: Vec<_> =
            order(&after).into_iter().filter(|claim| waits(before, *claim).is_some()).collect();
        let expected: Vec<_> =
            order(before).into_iter().filter(|claim| stayed.contains(claim)).collect();
        assert_eq!(stayed, expected, "waiters keep their order");
    }

    fn listed_as_inspected(&self) {
        let inspected = (0..CAPACITIES.len()).map(|at| (name(at), self.view(at)));
        let inspected: Vec<_> = inspected.filter(|(_, view)| !view.is_free()).collect();
        assert_eq!(self.table.list(self.now), inspected);
    }

    fn attempt(&mut self, user: User, permits: u32) -> (ClaimId, u32) {
        let client = (user.client * 10 + user.resource) as u64;
        let view = self.view(user.resource);
        let (serial, wanted) = self.attempts.entry(user).or_insert((1, permits));
        // A claim may change its number of permits only with a fresh id. An id that the table does
        // not know counts as fresh.
        let claim = ClaimId::new(client, *serial);
        let held = held(&view, claim).filter(|seat| seat.standing == HoldState::Live);
        *wanted = held.or(waits(&view, claim)).map_or(permits, |seat| seat.permits);
        (claim, *wanted)
    }

    fn wish(&mut self, claim: ClaimId, want: Want, wait: bool, terms: LeaseTerms) -> ClaimRequest {
        self.asks += 1;
        self.terms.insert(claim, terms);
        self.numbers.insert(claim, ReqNo(self.asks));
        let ask = ClaimOptions { no: ReqNo(self.asks), first: false, wait, spare: 0 };
        ClaimRequest { claim, want, terms, ask }
    }

    fn view(&self, at: usize) -> View {
        self.table.inspect(self.now, &name(at))
    }
}

struct Answered(Option<Grant>);

impl From<ClaimReply> for Answered {
    fn from(reply: ClaimReply) -> Answered {
        Answered(if let ClaimReply::Granted(grant) = reply { Some(grant) } else { None })
    }
}

impl From<RenewReply> for Answered {
    fn from(_: RenewReply) -> Answered {
        Answered(None)
    }
}

impl From<ReleaseReply> for Answered {
    fn from(_: ReleaseReply) -> Answered {
        Answered(None)
    }
}

fn name(at: usize) -> ResourceName {
    ResourceName::new(["a", "b"][at]).unwrap()
}

fn held(view: &View, claim: ClaimId) -> Option<ClaimView> {
    // During the lock delay of its own lost lease, a claim can be granted a second hold.
    view.holders.iter().rev().find(|seat| seat.claim == claim).copied()
}

fn waits(view: &View, claim: ClaimId) -> Option<ClaimView> {
    view.waiters.iter().find(|seat| seat.claim == claim).copied()
}

fn without_tokens(mut view: View) -> View {
    view.holders.iter_mut().for_each(|seat| seat.token = None);
    view
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_table_keeps_its_laws_under_random_commands(steps in steps()) {
        let mut witness = Witness::new();
        for step in &steps {
            witness.take(step);
        }
    }
}

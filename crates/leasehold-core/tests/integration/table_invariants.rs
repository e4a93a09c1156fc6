//! Invariants of the lock table under random operations and clock jumps.

use leasehold_core::table::{
    ClaimRequest, ClaimView, HoldState, Outcome, RenewRequest, Table, View,
};
use leasehold_core::{
    ClaimId, ClaimOptions, ClaimReply, Grant, Instant, LeaseSpan, LeaseTerms, PermitRequest,
    ReleaseMode, ReleaseReply, RenewReply, Renewed, ReqNo, ResourceName, Token,
};
use proptest::prelude::*;
use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

const CAPACITIES: [u32; 2] = [1, 4];
const CLIENTS: usize = 5;

#[derive(Clone, Debug)]
enum Step {
    Claim {
        client: usize,
        lock: usize,
        permits: u32,
        wait: bool,
        terms_ms: TermsMs,
    },
    Renew {
        client: usize,
        lock: usize,
        permits: u32,
        terms_ms: TermsMs,
        tokens: u32,
    },
    Release {
        client: usize,
        lock: usize,
        mode: ReleaseMode,
    },
    Expire {
        lock: usize,
    },
    Sweep,
    Advance {
        ms: u64,
    },
}

#[derive(Clone, Copy, Debug)]
struct TermsMs {
    ttl: u64,
    delay: u64,
    entry_ttl: u64,
}

impl TermsMs {
    fn terms(self) -> LeaseTerms {
        let ms = Duration::from_millis;
        LeaseTerms {
            ttl: ms(self.ttl),
            lock_delay: ms(self.delay),
            entry_ttl: ms(self.entry_ttl),
            heartbeat_interval: ms(self.entry_ttl / 3),
        }
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let client = 0..CLIENTS;
    let lock = 0..CAPACITIES.len();
    let terms_ms = (
        1u64..600,
        prop_oneof![3 => Just(0u64), 1 => 1u64..300],
        1u64..450,
    )
        .prop_map(|(ttl, delay, entry_ttl)| TermsMs {
            ttl,
            delay,
            entry_ttl,
        });
    let mode = prop_oneof![
        5 => Just(ReleaseMode::Own { keep: Duration::ZERO }),
        2 => (1u64..300).prop_map(|ms| ReleaseMode::Own { keep: Duration::from_millis(ms) }),
        1 => Just(ReleaseMode::Revoke),
        1 => Just(ReleaseMode::RevokeNow),
    ];
    let claim = (
        client.clone(),
        lock.clone(),
        1u32..=4,
        any::<bool>(),
        terms_ms.clone(),
    )
        .prop_map(|(client, lock, permits, wait, terms_ms)| Step::Claim {
            client,
            lock,
            permits,
            wait: wait || permits > 1,
            terms_ms,
        });
    let renew = (
        client.clone(),
        lock.clone(),
        1u32..=4,
        terms_ms,
        prop_oneof![Just(0), 1u32..20],
    )
        .prop_map(|(client, lock, permits, terms_ms, tokens)| Step::Renew {
            client,
            lock,
            permits,
            terms_ms,
            tokens,
        });
    let release = (client, lock.clone(), mode).prop_map(|(client, lock, mode)| Step::Release {
        client,
        lock,
        mode,
    });
    let step = prop_oneof![
        10 => claim,
        3 => renew,
        5 => release,
        1 => lock.prop_map(|lock| Step::Expire { lock }),
        1 => Just(Step::Sweep),
        6 => (0u64..400).prop_map(|ms| Step::Advance { ms }),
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
struct Checker {
    table: Table,
    now: Instant,
    last_token: Option<Token>,
    /// The serial of each client's attempt at each resource, and the number of permits.
    attempts: BTreeMap<User, (u64, u32)>,
    last_req_no: u32,
    terms: BTreeMap<ClaimId, LeaseTerms>,
    numbers: BTreeMap<ClaimId, ReqNo>,
}

impl Checker {
    fn new() -> Checker {
        Checker {
            table: Table::new(7),
            now: Instant::from_nanos(1_000_000_000),
            last_token: Token::new(0, 7),
            attempts: BTreeMap::new(),
            last_req_no: 0,
            terms: BTreeMap::new(),
            numbers: BTreeMap::new(),
        }
    }

    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Claim {
                client,
                lock,
                permits,
                wait,
                terms_ms,
            } => self.claim(
                User {
                    client,
                    resource: lock,
                },
                permits,
                wait,
                terms_ms.terms(),
            ),
            Step::Renew {
                client,
                lock,
                permits,
                terms_ms,
                tokens,
            } => {
                let user = User {
                    client,
                    resource: lock,
                };
                self.renew(user, permits, tokens, terms_ms.terms())
            }
            Step::Release { client, lock, mode } => self.release(
                User {
                    client,
                    resource: lock,
                },
                mode,
            ),
            Step::Expire { lock } => self.expire(lock),
            Step::Sweep => self.sweep(),
            Step::Advance { ms } => self.now = self.now + Duration::from_millis(ms),
        }
        self.check_list_matches_inspect();
    }

    fn claim(&mut self, user: User, permits: u32, wait: bool, terms: LeaseTerms) {
        let (claim, permits) = self.current_claim(user, permits.min(CAPACITIES[user.resource]));
        let before = self.view(user.resource);
        let want = PermitRequest::new(permits, CAPACITIES[user.resource]).unwrap();
        let request = self.new_request(claim, want, wait, terms);
        let outcome = self
            .table
            .claim(self.now, &name(user.resource), &request)
            .unwrap();
        self.check(user.resource, &before, &outcome, Some(claim));
        let after = self.view(user.resource);
        let hold = find_hold(&after, claim);
        let waiter = find_waiter(&after, claim);
        let revoked = before
            .holders
            .iter()
            .any(|entry| entry.claim == claim && entry.state == HoldState::Revoked);
        assert!(
            !revoked || outcome.reply == ClaimReply::Stale,
            "a revoked claim is never granted again"
        );
        match outcome.reply {
            ClaimReply::Granted(grant) => {
                assert_eq!(grant.bound, LeaseSpan::FromSend(terms.ttl));
                let entry = hold.expect("a granted claim holds");
                assert_eq!(Some(grant.token), entry.token);
                assert!(
                    entry.left >= terms.ttl,
                    "the lease is the full TTL at least"
                );
                assert!(waiter.is_none(), "a holder does not wait");
            }
            ClaimReply::Queued(_) => {
                assert!(wait, "a non-blocking claim does not queue");
                let left = waiter.expect("a queued claim waits").left;
                assert_eq!(left, terms.entry_ttl, "an entry lasts as requested");
            }
            ClaimReply::Busy(blocker) => {
                assert!(!wait && waiter.is_none());
                assert!(blocker.by.is_some(), "a busy lock has a holder");
            }
            ClaimReply::Stale => {
                assert_matches!(
                    hold.expect("a stale claim still has a hold entry").state,
                    HoldState::Cooldown | HoldState::Revoked
                );
            }
        }
        self.check_idempotent(user.resource, &request, outcome.reply);
    }

    /// Repeating a claim at the same instant gives the same reply and view, except for tokens.
    fn check_idempotent(&mut self, lock: usize, request: &ClaimRequest, first: ClaimReply) {
        let before = self.view(lock);
        let again = self.table.claim(self.now, &name(lock), request).unwrap();
        self.check(lock, &before, &again, Some(request.claim));
        assert_eq!(
            core::mem::discriminant(&first),
            core::mem::discriminant(&again.reply)
        );
        assert_eq!(again.grants, [], "a repeat changes nothing for others");
        assert_eq!(without_tokens(before), without_tokens(self.view(lock)));
    }

    fn renew(&mut self, user: User, permits: u32, tokens: u32, terms: LeaseTerms) {
        let (claim, _) = self.current_claim(user, 1);
        let before = self.view(user.resource);
        let want = PermitRequest::new(
            permits.min(CAPACITIES[user.resource]),
            CAPACITIES[user.resource],
        )
        .unwrap();
        let last_token = self.last_token;
        let outcome = self.table.renew(
            self.now,
            &name(user.resource),
            &RenewRequest {
                claim,
                want,
                terms,
                detached: false,
                tokens,
            },
        );
        self.check(user.resource, &before, &outcome, None);
        let live = find_hold(&before, claim).filter(|entry| entry.state == HoldState::Live);
        match outcome.reply {
            RenewReply::Renewed(Renewed {
                bound,
                block,
                others_wait,
            }) => {
                let before = live.expect("a renewal never acquires and never revives");
                let after = find_hold(&self.view(user.resource), claim).expect("it still holds");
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
                        Some(block.first) > last_token
                            && outcome.grants.iter().all(|grant| Some(grant.token) > end)
                    );
                    self.last_token = self.last_token.max(end);
                }
            }
            RenewReply::Lost => assert_eq!(live, None, "a live hold is renewed"),
        }
    }

    fn release(&mut self, user: User, mode: ReleaseMode) {
        let (claim, _) = self.current_claim(user, 1);
        let before = self.view(user.resource);
        let outcome = self
            .table
            .release(self.now, &name(user.resource), claim, mode);
        self.check(user.resource, &before, &outcome, Some(claim));
        let known = find_hold(&before, claim).is_some() || find_waiter(&before, claim).is_some();
        assert_eq!(outcome.reply == ReleaseReply::Released, known);
        let after = self.view(user.resource);
        assert!(
            find_waiter(&after, claim).is_none(),
            "a released claim does not wait"
        );
        let state = find_hold(&after, claim).map(|entry| entry.state);
        match mode {
            ReleaseMode::Own { .. } => assert_matches!(state, None | Some(HoldState::Cooldown)),
            ReleaseMode::Revoke => {
                assert_matches!(state, None | Some(HoldState::Cooldown | HoldState::Revoked))
            }
            ReleaseMode::RevokeNow => assert_eq!(state, None),
        }
        let again = self
            .table
            .release(self.now, &name(user.resource), claim, mode);
        assert_eq!(again.grants, [], "a second release changes nothing");
        assert_eq!(after, self.view(user.resource));
        if matches!(mode, ReleaseMode::Own { .. }) {
            let cooldown = state.is_some();
            let (serial, permits) = self.attempts[&user];
            // A released id is only reused during its cooldown, to check that it is stale.
            self.attempts
                .insert(user, (serial + u64::from(!cooldown), permits));
        }
    }

    fn expire(&mut self, lock: usize) {
        let before = self.view(lock);
        let grants = self.table.expire(self.now, &name(lock));
        self.check_grants(lock, &before, &grants, None);
        self.check_settled(lock, None);
    }

    fn sweep(&mut self) {
        let before = [self.view(0), self.view(1)];
        let grants = self.table.sweep(self.now);
        for (lock, before) in before.iter().enumerate() {
            let on_this_lock = |grant: &&Grant| find_waiter(before, grant.claim).is_some();
            let grants: Vec<Grant> = grants.iter().filter(on_this_lock).copied().collect();
            self.check_order(lock, before, &grants, None);
            self.check_settled(lock, None);
        }
        self.check_tokens_increase(&grants);
        assert_eq!(
            self.table.len(),
            self.table.list(self.now).len(),
            "a sweep leaves no unused record"
        );
    }

    fn check<R>(
        &mut self,
        lock: usize,
        before: &View,
        outcome: &Outcome<R>,
        caller: Option<ClaimId>,
    ) where
        R: Copy + Into<GrantInReply>,
    {
        let own_grant: GrantInReply = outcome.reply.into();
        let mut grants = outcome.grants.clone();
        self.check_order(lock, before, &grants, caller);
        grants.extend(own_grant.0);
        grants.sort_by_key(|grant| grant.token);
        self.check_tokens_increase(&grants);
        self.check_settled(lock, caller);
        self.check_no_eviction(lock, before, caller);
    }

    fn check_grants(
        &mut self,
        lock: usize,
        before: &View,
        grants: &[Grant],
        caller: Option<ClaimId>,
    ) {
        self.check_order(lock, before, grants, caller);
        self.check_tokens_increase(grants);
    }

    fn check_tokens_increase(&mut self, grants: &[Grant]) {
        for grant in grants {
            assert!(
                Some(grant.token) > self.last_token,
                "{grant:?} after {:?}",
                self.last_token
            );
            self.last_token = Some(grant.token);
        }
    }

    /// Checks that each waiter ahead of a granted one also holds, or had less than its margin left,
    /// and that the grant expires when the queue entry would have.
    fn check_order(&self, lock: usize, before: &View, grants: &[Grant], caller: Option<ClaimId>) {
        let after = self.view(lock);
        assert!(
            grants.is_sorted_by(|a, b| a.token < b.token),
            "grants are reported in order"
        );
        for grant in grants {
            assert_ne!(
                Some(grant.claim),
                caller,
                "the caller's grant is in the reply"
            );
            let position = before
                .waiters
                .iter()
                .position(|entry| entry.claim == grant.claim)
                .expect("a granted claim was waiting");
            let waiter = before.waiters[position];
            assert!(
                waiter.left >= self.terms[&grant.claim].heartbeat_interval,
                "no waiter is granted below its margin"
            );
            let hold = find_hold(&after, grant.claim).unwrap();
            assert_eq!(hold.token, Some(grant.token));
            assert_eq!(
                hold.left,
                waiter.left + self.terms[&grant.claim].lock_delay,
                "the grant expires with the queue entry"
            );
            assert_eq!(
                grant.bound,
                LeaseSpan::FromClaim(self.numbers[&grant.claim])
            );
            let earlier = before.waiters[..position]
                .iter()
                .filter(|entry| find_waiter(&after, entry.claim).is_some());
            for entry in earlier.filter(|entry| Some(entry.claim) != caller) {
                assert!(
                    entry.left < self.terms[&entry.claim].heartbeat_interval,
                    "{entry:?} was passed over by {grant:?}"
                );
            }
        }
    }

    /// After a write, the held permits fit the capacity, and the first eligible waiter does not.
    fn check_settled(&self, lock: usize, caller: Option<ClaimId>) {
        let view = self.view(lock);
        let taken: u32 = view.holders.iter().map(|entry| entry.permits).sum();
        assert!(
            taken <= CAPACITIES[lock],
            "{taken} of {} permits are held",
            CAPACITIES[lock]
        );
        let is_eligible = |entry: &&ClaimView| {
            Some(entry.claim) == caller || entry.left >= self.terms[&entry.claim].heartbeat_interval
        };
        if let Some(head) = view.waiters.iter().find(is_eligible) {
            assert!(
                taken + head.permits > CAPACITIES[lock],
                "{head:?} is eligible, first in the queue, and fits"
            );
        }
    }

    /// A hold ends only when it expires or is released.
    fn check_no_eviction(&self, lock: usize, before: &View, caller: Option<ClaimId>) {
        let after = self.view(lock);
        for entry in before
            .holders
            .iter()
            .filter(|entry| Some(entry.claim) != caller)
        {
            let kept = after
                .holders
                .iter()
                .any(|kept| kept.claim == entry.claim && kept.left >= entry.left);
            assert!(kept, "{entry:?} has neither expired nor been released");
        }
        let order = |view: &View| {
            view.waiters
                .iter()
                .map(|entry| entry.claim)
                .collect::<Vec<_>>()
        };
        let stayed: Vec<_> = order(&after)
            .into_iter()
            .filter(|claim| find_waiter(before, *claim).is_some())
            .collect();
        let expected: Vec<_> = order(before)
            .into_iter()
            .filter(|claim| stayed.contains(claim))
            .collect();
        assert_eq!(stayed, expected, "waiters keep their order");
    }

    fn check_list_matches_inspect(&self) {
        let inspected = (0..CAPACITIES.len()).map(|lock| (name(lock), self.view(lock)));
        let inspected: Vec<_> = inspected.filter(|(_, view)| !view.is_free()).collect();
        assert_eq!(self.table.list(self.now), inspected);
    }

    fn current_claim(&mut self, user: User, permits: u32) -> (ClaimId, u32) {
        let client = (user.client * 10 + user.resource) as u64;
        let view = self.view(user.resource);
        let (serial, wanted) = self.attempts.entry(user).or_insert((1, permits));
        // A claim may change its number of permits only with a fresh id. An id that the table does
        // not know counts as fresh.
        let claim = ClaimId::new(client, *serial);
        let hold = find_hold(&view, claim).filter(|entry| entry.state == HoldState::Live);
        *wanted = hold
            .or(find_waiter(&view, claim))
            .map_or(permits, |entry| entry.permits);
        (claim, *wanted)
    }

    fn new_request(
        &mut self,
        claim: ClaimId,
        want: PermitRequest,
        wait: bool,
        terms: LeaseTerms,
    ) -> ClaimRequest {
        self.last_req_no += 1;
        self.terms.insert(claim, terms);
        self.numbers.insert(claim, ReqNo(self.last_req_no));
        let ask = ClaimOptions {
            no: ReqNo(self.last_req_no),
            first: false,
            wait,
            spare: 0,
        };
        ClaimRequest {
            claim,
            want,
            terms,
            ask,
        }
    }

    fn view(&self, lock: usize) -> View {
        self.table.inspect(self.now, &name(lock))
    }
}

struct GrantInReply(Option<Grant>);

impl From<ClaimReply> for GrantInReply {
    fn from(reply: ClaimReply) -> GrantInReply {
        GrantInReply(if let ClaimReply::Granted(grant) = reply {
            Some(grant)
        } else {
            None
        })
    }
}

impl From<RenewReply> for GrantInReply {
    fn from(_: RenewReply) -> GrantInReply {
        GrantInReply(None)
    }
}

impl From<ReleaseReply> for GrantInReply {
    fn from(_: ReleaseReply) -> GrantInReply {
        GrantInReply(None)
    }
}

fn name(lock: usize) -> ResourceName {
    ResourceName::new(["a", "b"][lock]).unwrap()
}

fn find_hold(view: &View, claim: ClaimId) -> Option<ClaimView> {
    // During the lock delay of its own lost lease, a claim can be granted a second hold.
    view.holders
        .iter()
        .rev()
        .find(|entry| entry.claim == claim)
        .copied()
}

fn find_waiter(view: &View, claim: ClaimId) -> Option<ClaimView> {
    view.waiters
        .iter()
        .find(|entry| entry.claim == claim)
        .copied()
}

fn without_tokens(mut view: View) -> View {
    view.holders.iter_mut().for_each(|entry| entry.token = None);
    view
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn table_invariants_hold_for_random_operations(steps in steps()) {
        let mut checker = Checker::new();
        for step in &steps {
            checker.apply(step);
        }
    }
}

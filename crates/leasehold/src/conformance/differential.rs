//! Sends random commands to the engine and to [`leasehold_core::Table`], and compares the replies.

use super::Store;
use super::actor::{Actor, Attempt, claims, fresh_name, no_residue};
use crate::engine::{ClaimState, Event};
use leasehold_core::table::{ClaimRequest, ClaimView, HoldState, Outcome, RenewRequest, Table};
use leasehold_core::{
    Blocker, ClaimId, ClaimOptions, ClaimReply, Grant, Instant, LeaseTerms, ReleaseMode,
    ReleaseReply, RenewReply, ReqNo, ResourceName, Token,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

/// Three random walks of 300 commands. The environment variable `LEASEHOLD_SEED` sets the first
/// one's seed.
pub async fn random_commands_are_answered_as_by_the_reference(store: &dyn Store) {
    let asked_for = std::env::var("LEASEHOLD_SEED").ok().map(|seed| read_seed(&seed));
    let first = asked_for.unwrap_or_else(|| store.world().random());
    for turn in 0..3 {
        differential(store, first.wrapping_add(turn), 300).await;
    }
}

fn read_seed(text: &str) -> u64 {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    u64::from_str_radix(digits, 16)
        .unwrap_or_else(|_| panic!("LEASEHOLD_SEED must be hexadecimal, got {text:?}"))
}

/// Sends `steps` random commands from several clients to the engine and to the reference, one at a
/// time, and compares the replies. Tokens are compared only by order, and remaining times not at
/// all. Nothing expires during a run.
///
/// # Panics
/// If a reply differs from the reference. The seed is on stderr, to repeat the same commands.
pub async fn differential(store: &dyn Store, seed: u64, steps: usize) {
    eprintln!("differential: {steps} steps; reproduce with LEASEHOLD_SEED={seed:#x}");
    let mut twin = Twin::new(store, seed).await;
    for _ in 0..steps {
        twin.step().await;
    }
    twin.end(store).await;
}

/// The engine and the reference side by side.
#[derive(Default)]
struct Twin {
    dice: Dice,
    step: u32,
    actors: Vec<Actor>,
    resources: Vec<(ResourceName, u32)>,
    attempts: Vec<Known>,
    table: Table,
    /// The engine's last token of each claim.
    tokens: BTreeMap<ClaimId, Token>,
    granted: BTreeSet<(ClaimId, Token)>,
    /// The last token per resource, or under `None` if the engine has one order for all resources.
    last: BTreeMap<Option<ResourceName>, Token>,
}

struct Known {
    attempt: Attempt,
    actor: usize,
    /// Released, or withdrawn by an operator: its client never claims with this id again.
    over: bool,
}

impl Twin {
    async fn new(store: &dyn Store, seed: u64) -> Twin {
        let mut actors = Vec::new();
        for _ in 0..3 {
            actors.push(Actor::join(store).await);
        }
        let permits = actors[0].capabilities().permits;
        let resources =
            vec![(fresh_name(store), 1), (fresh_name(store), if permits { 4 } else { 1 })];
        let (dice, table) = (Dice(seed), Table::new(0));
        Twin { dice, actors, resources, table, ..Twin::default() }
    }

    async fn step(&mut self) {
        self.step += 1;
        match self.dice.below(100) {
            0..30 => self.claim_afresh().await,
            30..45 => self.claim_again().await,
            45..55 => self.renew().await,
            55..80 => self.release(ReleaseMode::Own { keep: Duration::ZERO }).await,
            80..83 => self.release(ReleaseMode::Own { keep: terms().ttl }).await,
            83..87 => self.release(ReleaseMode::Revoke).await,
            87..92 => self.release(ReleaseMode::RevokeNow).await,
            _ => self.inspect().await,
        }
    }

    async fn claim_afresh(&mut self) {
        let actor = self.dice.below(self.actors.len());
        let (resource, capacity) = &self.resources[self.dice.below(self.resources.len())];
        let permits = 1 + self.dice.below(*capacity as usize) as u32;
        let attempt =
            self.actors[actor].attempt(resource).with(terms()).wanting(permits, *capacity);
        self.attempts.push(Known { attempt, actor, over: false });
        self.claim(self.attempts.len() - 1).await;
    }

    async fn claim_again(&mut self) {
        if let Some(at) = self.pick()
            && !self.attempts[at].over
        {
            self.claim(at).await;
        }
    }

    async fn claim(&mut self, at: usize) {
        let wait = self.dice.below(4) > 0 && self.actors[0].capabilities().hand_off;
        let reply = self.attempts[at].attempt.ask(wait).await;
        let told = self.reference_claim(at, wait);
        match (reply, told.reply) {
            (ClaimReply::Granted(grant), ClaimReply::Granted(reference)) => {
                self.same_grant(grant, reference)
            }
            (ClaimReply::Queued(by), ClaimReply::Queued(reference))
            | (ClaimReply::Busy(by), ClaimReply::Busy(reference)) => {
                self.same_rival(at, by, reference)
            }
            (ClaimReply::Stale, ClaimReply::Stale) => {}
            (reply, reference) => self.differ(at, "claim", &reply, &reference),
        }
        self.hear(told).await;
    }

    fn reference_claim(&mut self, at: usize, wait: bool) -> Outcome<ClaimReply> {
        let (now, attempt) = (self.now(), &self.attempts[at].attempt);
        let ask = ClaimOptions {
            no: attempt.last_ask(),
            first: attempt.last_ask() == ReqNo(1),
            wait,
            spare: 0,
        };
        let wish =
            ClaimRequest { claim: attempt.claim, want: attempt.want, terms: attempt.terms, ask };
        self.table.claim(now, &attempt.resource, &wish).expect("the reference rejects no claim")
    }

    async fn renew(&mut self) {
        let Some(at) = self.pick() else { return };
        let now = self.now();
        let attempt = &self.attempts[at].attempt;
        let upkeep = RenewRequest {
            claim: attempt.claim,
            want: attempt.want,
            terms: attempt.terms,
            detached: false,
            tokens: 0,
        };
        let reply = attempt.renew().await;
        let told = self.table.renew(now, &attempt.resource, &upkeep);
        match (reply, told.reply) {
            // A store that is not sure may report waiters where there are none.
            (RenewReply::Renewed(renewed), RenewReply::Renewed(reference))
                if renewed.bound == reference.bound
                    && renewed.others_wait >= reference.others_wait => {}
            (RenewReply::Lost, RenewReply::Lost) => {}
            (reply, reference) => self.differ(at, "renewal", &reply, &reference),
        }
        self.hear(told).await;
    }

    async fn release(&mut self, manner: ReleaseMode) {
        if let Some(at) = self.pick() {
            self.release_of(at, manner).await;
        }
    }

    async fn release_of(&mut self, at: usize, manner: ReleaseMode) {
        let now = self.now();
        let by_owner = matches!(manner, ReleaseMode::Own { .. });
        let by =
            if by_owner { self.attempts[at].actor } else { self.dice.below(self.actors.len()) };
        let attempt = self.attempts[at].attempt.seen_by(&self.actors[by]);
        let before = self.table.inspect(now, &attempt.resource);
        let waited = before.waiters.iter().any(|seat| seat.claim == attempt.claim);
        let held = before
            .holders
            .iter()
            .any(|seat| seat.claim == attempt.claim && seat.standing == HoldState::Live);
        let reply = attempt.release(manner).await;
        let told = self.table.release(now, &attempt.resource, attempt.claim, manner);
        match (reply, told.reply) {
            (ReleaseReply::Taken(by), ReleaseReply::Taken(reference)) => {
                self.same_rival(at, by, reference)
            }
            // A store may remember claims that the reference forgets.
            (ReleaseReply::Released, ReleaseReply::Absent | ReleaseReply::Taken(_))
                if self.attempts[at].over => {}
            (reply, reference) if reply == reference => {}
            (reply, reference) => self.differ(at, "release", &reply, &reference),
        }
        // The client of a revoked hold may still repeat its claim, which is then not granted.
        self.attempts[at].over |= by_owner || matches!(manner, ReleaseMode::RevokeNow) || waited;
        if held && !by_owner {
            let claim = self.attempts[at].attempt.claim;
            self.hear_revoked(claim).await;
        }
        self.hear(told).await;
    }

    async fn inspect(&mut self) {
        let which = self.dice.below(self.resources.len());
        let by = self.dice.below(self.actors.len());
        self.same_view(which, by).await;
    }

    async fn same_view(&mut self, which: usize, by: usize) {
        let now = self.now();
        let resource = &self.resources[which].0;
        let shown = self.actors[by].inspect(resource).await;
        let view = self.table.inspect(now, resource);
        // Holders of several permits have no order among themselves.
        let set = |parties: Vec<_>| parties.into_iter().collect::<BTreeMap<Option<ClaimId>, _>>();
        let (holders, reference) = (set(claims(&shown.holders)), set(standings(&view.holders)));
        let waiters = (claims(&shown.waiters), standings(&view.waiters));
        let step = self.step;
        assert_eq!(
            holders, reference,
            "step {step}: the holders of {resource:?}, by the engine and by the reference"
        );
        assert_eq!(
            waiters.0, waiters.1,
            "step {step}: the waiters of {resource:?}, by the engine and by the reference"
        );
        for party in &shown.holders {
            let known = party.claim.and_then(|claim| self.tokens.get(&claim));
            let same = party.token.zip(known).is_none_or(|(shown, known)| shown == *known);
            // Redis keeps the token in its client's registry, which is written a little later.
            let lags = matches!(self.actors[0].capabilities().name, "redis" | "redlock");
            let is_own = party.claim.zip(party.token).is_some_and(|it| self.granted.contains(&it));
            assert!(
                same || lags && is_own,
                "step {step}: the token shown must be the last one, {known:?}: {party:?}"
            );
        }
    }

    /// Expects the engine to make each grant that the reference made to another claim.
    async fn hear<R>(&mut self, told: Outcome<R>) {
        for reference in told.grants {
            // Without a push, the token stays unknown until the claim's next request.
            self.tokens.remove(&reference.claim);
            if self.actors[0].capabilities().push {
                let actor = self.known(reference.claim).actor;
                let grant = self.actors[actor].hear_grant(reference.claim).await;
                self.same_grant(grant, reference);
            }
        }
    }

    async fn hear_revoked(&mut self, claim: ClaimId) {
        if self.actors[0].capabilities().push {
            let actor = self.known(claim).actor;
            self.actors[actor].hear_revoked(claim).await;
        }
    }

    fn same_grant(&mut self, grant: Grant, reference: Grant) {
        let step = self.step;
        assert_eq!(grant.claim, reference.claim, "step {step}: the granted claim");
        assert_eq!(
            grant.bound, reference.bound,
            "step {step}: how long the grant to {:?} lasts",
            grant.claim
        );
        let resource = self.known(grant.claim).attempt.resource.clone();
        let one_order = self.actors[0].capabilities().one_token_order;
        let last = self.last.insert((!one_order).then_some(resource), grant.token);
        assert!(
            Some(grant.token) > last,
            "step {step}: token {} is not larger than {last:?}",
            grant.token
        );
        self.tokens.insert(grant.claim, grant.token);
        self.granted.insert((grant.claim, grant.token));
    }

    fn same_rival(&self, at: usize, engine: Blocker, reference: Blocker) {
        // The engine may name any of several holders, or none.
        let alone = self.attempts[at].attempt.want.capacity() == 1;
        if alone && engine.by.is_some() && engine.by != reference.by {
            self.differ(at, "blocker", &engine.by, &reference.by);
        }
    }

    fn differ(&self, at: usize, what: &str, engine: &dyn Debug, reference: &dyn Debug) -> ! {
        let Attempt { claim, resource, .. } = &self.attempts[at].attempt;
        let step = self.step;
        panic!(
            "step {step}: the {what} of {claim} on {resource:?} is {engine:?} by the engine, {reference:?} by the reference"
        )
    }

    fn known(&self, claim: ClaimId) -> &Known {
        let known = self.attempts.iter().find(|known| known.attempt.claim == claim);
        known.expect("only attempts of the walk are granted")
    }

    /// Usually picks an attempt that holds or waits, otherwise one of the latest.
    fn pick(&mut self) -> Option<usize> {
        let views =
            self.resources.iter().map(|(resource, _)| self.table.inspect(self.now(), resource));
        let present: Vec<ClaimId> = views
            .flat_map(|view| view.holders.into_iter().chain(view.waiters))
            .map(|seat| seat.claim)
            .collect();
        if !present.is_empty() && self.dice.below(4) > 0 {
            let claim = present[self.dice.below(present.len())];
            return self.attempts.iter().position(|known| known.attempt.claim == claim);
        }
        let recent = self.attempts.len().min(10);
        (recent > 0).then(|| self.attempts.len() - 1 - self.dice.below(recent))
    }

    /// The reference's clock advances by only 1 ns per step.
    fn now(&self) -> Instant {
        Instant::from_nanos(1 + u64::from(self.step))
    }

    /// Revokes every claim, in order, and checks that nothing is left in the store.
    async fn end(mut self, store: &dyn Store) {
        for (which, by) in [(0, 1), (1, 2)] {
            self.same_view(which, by).await;
        }
        for at in 0..self.attempts.len() {
            self.step += 1;
            self.release_of(at, ReleaseMode::RevokeNow).await;
        }
        assert!(self.table.is_empty(), "the reference must end up empty");
        for (resource, _) in &self.resources {
            no_residue(store, &self.actors[0], resource).await;
        }
        for actor in &mut self.actors {
            for notice in actor.left_over() {
                if let Event::Granted(Grant { claim, token, .. }) = notice {
                    assert!(
                        self.granted.contains(&(claim, token)),
                        "the engine pushed an unexpected grant: {claim} {token}"
                    );
                }
            }
        }
    }
}

/// Terms under which nothing expires during a walk.
fn terms() -> LeaseTerms {
    let hour = Duration::from_secs(3600);
    LeaseTerms {
        ttl: hour * 2,
        lock_delay: Duration::ZERO,
        place_life: hour,
        place_margin: Duration::from_secs(1),
    }
}

fn standings(seats: &[ClaimView]) -> Vec<(Option<ClaimId>, ClaimState)> {
    let state = |standing| match standing {
        HoldState::Live => ClaimState::Live,
        HoldState::Detached => ClaimState::Detached,
        HoldState::Cooldown => ClaimState::Cooldown,
        HoldState::Revoked => ClaimState::Revoked,
    };
    seats.iter().map(|seat| (Some(seat.claim), state(seat.standing))).collect()
}

/// SplitMix64: the same numbers for the same seed, on every platform and in every version.
#[derive(Default)]
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % bound as u64) as usize
    }
}

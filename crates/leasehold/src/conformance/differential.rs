//! Sends random commands to the engine and to [`leasehold_core::Table`], and compares the replies.
//!
//! The table is the *reference*, and one sequence of commands is a *walk*. An `Attempt` is one
//! claim, which sends only the requests that the walk tells it to. The walk follows the engine's
//! capabilities: with `hand_off`, a release itself grants the lock to the next waiter, and with
//! `push`, that waiter's client receives the grant as an event.

use super::Store;
use super::test_client::{Attempt, TestClient, assert_clean, states, unique_name};
use crate::engine::{ClaimState, Event};
use leasehold_core::table::{ClaimRequest, ClaimView, HoldState, Outcome, RenewRequest, Table};
use leasehold_core::{
    Blocker, ClaimId, ClaimOptions, ClaimReply, Grant, Instant, LeaseTerms, ReleaseMode,
    ReleaseReply, RenewReply, ReqNo, ResourceName, Token,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

/// Three random walks of 300 commands, or only the one whose seed is in the environment variable
/// `LEASEHOLD_SEED`.
pub async fn random_commands_are_answered_as_by_the_reference(store: &dyn Store) {
    let seeds = match std::env::var("LEASEHOLD_SEED") {
        Ok(seed) => vec![parse_seed(&seed)],
        Err(_) => (0..3).map(|_| store.runtime().random()).collect(),
    };

    for seed in seeds {
        differential(store, seed, 300).await;
    }
}

fn parse_seed(text: &str) -> u64 {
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
    let mut harness = Harness::new(store, seed).await;
    for _ in 0..steps {
        harness.step().await;
    }
    harness.finish(store).await;
}

/// The engine and the reference side by side.
#[derive(Default)]
struct Harness {
    rng: SplitMix,
    step: u32,
    clients: Vec<TestClient>,
    /// Each resource with its capacity.
    resources: Vec<(ResourceName, u32)>,
    attempts: Vec<AttemptState>,
    table: Table,
    /// The engine's last token of each claim.
    tokens: BTreeMap<ClaimId, Token>,
    /// Every grant that the engine has made, to check pushed grants and the tokens that it shows.
    granted: BTreeSet<(ClaimId, Token)>,
    /// The last token per resource, or under `None` if the engine has one order for all resources.
    last_token: BTreeMap<Option<ResourceName>, Token>,
}

struct AttemptState {
    attempt: Attempt,
    client: usize,
    /// Released, or withdrawn by an operator: its client never claims with this id again.
    is_done: bool,
}

impl Harness {
    async fn new(store: &dyn Store, seed: u64) -> Harness {
        let mut clients = Vec::new();
        for _ in 0..3 {
            clients.push(TestClient::new(store).await);
        }

        let permits = clients[0].capabilities().permits;
        let resources = vec![
            (unique_name(store), 1),
            (unique_name(store), if permits { 4 } else { 1 }),
        ];
        let rng = SplitMix(seed);
        let table = Table::new(0);
        Harness {
            rng,
            clients,
            resources,
            table,
            ..Harness::default()
        }
    }

    async fn step(&mut self) {
        self.step += 1;
        match self.rng.below(100) {
            0..30 => self.new_claim().await,
            30..45 => self.repeat_claim().await,
            45..55 => self.renew().await,
            55..80 => {
                self.release(ReleaseMode::Own {
                    keep: Duration::ZERO,
                })
                .await
            }
            80..83 => self.release(ReleaseMode::Own { keep: terms().ttl }).await,
            83..87 => self.release(ReleaseMode::Revoke).await,
            87..92 => self.release(ReleaseMode::RevokeNow).await,
            _ => self.inspect().await,
        }
    }

    async fn new_claim(&mut self) {
        let client = self.rng.below(self.clients.len());
        let (resource, capacity) = &self.resources[self.rng.below(self.resources.len())];
        let permits = 1 + self.rng.below(*capacity as usize) as u32;
        let attempt = self.clients[client]
            .attempt(resource)
            .with(terms())
            .permits(permits, *capacity);

        self.attempts.push(AttemptState {
            attempt,
            client,
            is_done: false,
        });
        self.claim(self.attempts.len() - 1).await;
    }

    async fn repeat_claim(&mut self) {
        if let Some(idx) = self.pick_attempt()
            && !self.attempts[idx].is_done
        {
            self.claim(idx).await;
        }
    }

    async fn claim(&mut self, idx: usize) {
        // The reference always grants at a release, so claims queue only if the engine does so too.
        let wait = self.rng.below(4) > 0 && self.clients[0].capabilities().hand_off;
        self.attempts[idx].attempt.terms.heartbeat_interval = self.heartbeat_interval(idx);
        let reply = self.attempts[idx].attempt.send_claim(wait).await;
        let outcome = self.reference_claim(idx, wait);

        match (reply, outcome.reply) {
            (ClaimReply::Granted(grant), ClaimReply::Granted(reference)) => {
                self.check_grant(grant, reference)
            }
            (ClaimReply::Queued(blocker), ClaimReply::Queued(reference))
            | (ClaimReply::Busy(blocker), ClaimReply::Busy(reference)) => {
                self.check_blocker(idx, blocker, reference)
            }
            (ClaimReply::Stale, ClaimReply::Stale) => {}
            (reply, reference) => self.mismatch(idx, "claim", &reply, &reference),
        }

        self.expect_grants(outcome).await;
    }

    /// Unlike the reference, a store admits only as many waiters as it can serve heartbeats, though
    /// at least two. So the later waiters announce an interval that even a slow store can serve.
    fn heartbeat_interval(&self, idx: usize) -> Duration {
        let attempt = &self.attempts[idx].attempt;
        let waiters = self.table.inspect(self.now(), &attempt.resource).waiters;
        let ahead = waiters
            .iter()
            .take_while(|waiter| waiter.claim != attempt.claim);

        if ahead.count() < 2 {
            terms().heartbeat_interval
        } else {
            terms().entry_ttl / 4
        }
    }

    fn reference_claim(&mut self, idx: usize, wait: bool) -> Outcome<ClaimReply> {
        let now = self.now();
        let attempt = &self.attempts[idx].attempt;
        let ask = ClaimOptions {
            no: attempt.last_request(),
            first: attempt.last_request() == ReqNo(1),
            wait,
            spare: 0,
        };
        let request = ClaimRequest {
            claim: attempt.claim,
            want: attempt.want,
            terms: attempt.terms,
            ask,
        };

        self.table
            .claim(now, &attempt.resource, &request)
            .expect("the reference rejects no claim")
    }

    async fn renew(&mut self) {
        let Some(idx) = self.pick_attempt() else {
            return;
        };

        let now = self.now();
        let attempt = &self.attempts[idx].attempt;
        let request = RenewRequest {
            claim: attempt.claim,
            want: attempt.want,
            terms: attempt.terms,
            detached: false,
            tokens: 0,
        };

        let reply = attempt.renew().await;
        let outcome = self.table.renew(now, &attempt.resource, &request);
        match (reply, outcome.reply) {
            // A store that is not sure may report waiters where there are none.
            (RenewReply::Renewed(renewed), RenewReply::Renewed(reference))
                if renewed.bound == reference.bound
                    && renewed.others_wait >= reference.others_wait => {}
            (RenewReply::Lost, RenewReply::Lost) => {}
            (reply, reference) => self.mismatch(idx, "renewal", &reply, &reference),
        }

        self.expect_grants(outcome).await;
    }

    async fn release(&mut self, mode: ReleaseMode) {
        if let Some(idx) = self.pick_attempt() {
            self.release_at(idx, mode).await;
        }
    }

    async fn release_at(&mut self, idx: usize, mode: ReleaseMode) {
        let now = self.now();
        let by_owner = matches!(mode, ReleaseMode::Own { .. });
        let sender = if by_owner {
            self.attempts[idx].client
        } else {
            self.rng.below(self.clients.len())
        };
        let attempt = self.attempts[idx].attempt.via(&self.clients[sender]);

        let before = self.table.inspect(now, &attempt.resource);
        let waited = before
            .waiters
            .iter()
            .any(|info| info.claim == attempt.claim);
        let held = before
            .holders
            .iter()
            .any(|info| info.claim == attempt.claim && info.state == HoldState::Live);

        let reply = attempt.release(mode).await;
        let outcome = self
            .table
            .release(now, &attempt.resource, attempt.claim, mode);
        match (reply, outcome.reply) {
            (ReleaseReply::Taken(blocker), ReleaseReply::Taken(reference)) => {
                self.check_blocker(idx, blocker, reference)
            }
            // A store may remember claims that the reference forgets.
            (ReleaseReply::Released, ReleaseReply::Absent | ReleaseReply::Taken(_))
                if self.attempts[idx].is_done => {}
            (reply, reference) if reply == reference => {}
            (reply, reference) => self.mismatch(idx, "release", &reply, &reference),
        }

        // A hold that `Revoke` has marked is not done: its client may still repeat the claim, which
        // is then not granted.
        self.attempts[idx].is_done |= by_owner || matches!(mode, ReleaseMode::RevokeNow) || waited;
        if held && !by_owner {
            let claim = self.attempts[idx].attempt.claim;
            self.expect_revoked(claim).await;
        } else if !outcome.revoked.is_empty() {
            self.let_owner_catch_up(idx).await;
        }

        self.expect_grants(outcome).await;
    }

    async fn inspect(&mut self) {
        let lock = self.rng.below(self.resources.len());
        let client = self.rng.below(self.clients.len());
        self.check_view(lock, client).await;
    }

    async fn check_view(&mut self, lock: usize, client: usize) {
        let now = self.now();
        let resource = &self.resources[lock].0;
        let actual = self.clients[client].inspect(resource).await;
        let view = self.table.inspect(now, resource);

        // Holders of several permits have no order among themselves.
        let map = |claims: Vec<_>| claims.into_iter().collect::<BTreeMap<Option<ClaimId>, _>>();
        let holders = map(states(&actual.holders));
        let reference = map(view_states(&view.holders));
        let waiters = (states(&actual.waiters), view_states(&view.waiters));
        let step = self.step;

        assert_eq!(
            holders, reference,
            "step {step}: the holders of {resource:?}, by the engine and by the reference"
        );
        assert_eq!(
            waiters.0, waiters.1,
            "step {step}: the waiters of {resource:?}, by the engine and by the reference"
        );

        for holder in &actual.holders {
            let last = holder.claim.and_then(|claim| self.tokens.get(&claim));
            let is_last = holder
                .token
                .zip(last)
                .is_none_or(|(shown, last)| shown == *last);
            // Redis keeps the token in its client's registry, which is written a little later.
            let lags = matches!(self.clients[0].capabilities().name, "redis" | "redlock");
            let is_own = holder
                .claim
                .zip(holder.token)
                .is_some_and(|grant| self.granted.contains(&grant));
            assert!(
                is_last || lags && is_own,
                "step {step}: the token shown must be the last one, {last:?}: {holder:?}"
            );
        }
    }

    /// Expects the engine to make each grant that the reference made to another claim.
    async fn expect_grants<R>(&mut self, outcome: Outcome<R>) {
        for reference in outcome.grants {
            // Without a push, the token stays unknown until the claim's next request.
            self.tokens.remove(&reference.claim);
            if self.clients[0].capabilities().push {
                let client = self.state_of(reference.claim).client;
                let grant = self.clients[client].recv_grant(reference.claim).await;
                self.check_grant(grant, reference);
            }
        }
    }

    async fn expect_revoked(&mut self, claim: ClaimId) {
        if self.clients[0].capabilities().push {
            let client = self.state_of(claim).client;
            self.clients[client].recv_revoked(claim).await;
        }
    }

    /// Gives a claim's client time to read a revocation that no step awaits: one round trip to
    /// learn of the notification, and one to fetch it. On ZooKeeper, the next notification would
    /// otherwise overwrite it, and the client would get [`Event::AskAgain`] instead of either.
    async fn let_owner_catch_up(&self, idx: usize) {
        let AttemptState {
            attempt, client, ..
        } = &self.attempts[idx];
        for _ in 0..2 {
            self.clients[*client].inspect(&attempt.resource).await;
        }
    }

    fn check_grant(&mut self, grant: Grant, reference: Grant) {
        let step = self.step;
        assert_eq!(
            grant.claim, reference.claim,
            "step {step}: the granted claim"
        );
        assert_eq!(
            grant.bound, reference.bound,
            "step {step}: how long the grant to {:?} lasts",
            grant.claim
        );

        let resource = self.state_of(grant.claim).attempt.resource.clone();
        let is_global = self.clients[0].capabilities().one_token_order;
        let last = self
            .last_token
            .insert((!is_global).then_some(resource), grant.token);
        assert!(
            Some(grant.token) > last,
            "step {step}: token {} is not larger than {last:?}",
            grant.token
        );

        self.tokens.insert(grant.claim, grant.token);
        self.granted.insert((grant.claim, grant.token));
    }

    fn check_blocker(&self, idx: usize, engine: Blocker, reference: Blocker) {
        // The engine may name any of several holders, or none.
        let is_mutex = self.attempts[idx].attempt.want.capacity() == 1;
        if is_mutex && engine.by.is_some() && engine.by != reference.by {
            self.mismatch(idx, "blocker", &engine.by, &reference.by);
        }
    }

    fn mismatch(&self, idx: usize, label: &str, engine: &dyn Debug, reference: &dyn Debug) -> ! {
        let Attempt {
            claim, resource, ..
        } = &self.attempts[idx].attempt;
        let step = self.step;
        panic!(
            "step {step}: the {label} of {claim} on {resource:?} is {engine:?} by the engine, {reference:?} by the reference"
        )
    }

    fn state_of(&self, claim: ClaimId) -> &AttemptState {
        let state = self
            .attempts
            .iter()
            .find(|state| state.attempt.claim == claim);
        state.expect("only attempts of the walk are granted")
    }

    /// Usually picks an attempt that holds or waits, otherwise one of the latest.
    fn pick_attempt(&mut self) -> Option<usize> {
        let views = self
            .resources
            .iter()
            .map(|(resource, _)| self.table.inspect(self.now(), resource));
        let present: Vec<ClaimId> = views
            .flat_map(|view| view.holders.into_iter().chain(view.waiters))
            .map(|info| info.claim)
            .collect();

        if !present.is_empty() && self.rng.below(4) > 0 {
            let claim = present[self.rng.below(present.len())];
            return self
                .attempts
                .iter()
                .position(|state| state.attempt.claim == claim);
        }

        let recent = self.attempts.len().min(10);
        (recent > 0).then(|| self.attempts.len() - 1 - self.rng.below(recent))
    }

    /// The reference's clock. It advances by only 1 ns per step, so that nothing expires.
    fn now(&self) -> Instant {
        Instant::from_nanos(1 + u64::from(self.step))
    }

    /// Revokes every claim, in order, and checks that nothing is left in the store.
    async fn finish(mut self, store: &dyn Store) {
        for (lock, client) in [(0, 1), (1, 2)] {
            self.check_view(lock, client).await;
        }

        for idx in 0..self.attempts.len() {
            self.step += 1;
            self.release_at(idx, ReleaseMode::RevokeNow).await;
        }

        assert!(self.table.is_empty(), "the reference must end up empty");
        for (resource, _) in &self.resources {
            assert_clean(store, &self.clients[0], resource).await;
        }

        for client in &mut self.clients {
            for event in client.drain_events() {
                if let Event::Granted(Grant { claim, token, .. }) = event {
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
    let hour = Duration::from_hours(1);
    LeaseTerms {
        ttl: hour * 2,
        lock_delay: Duration::ZERO,
        entry_ttl: hour,
        heartbeat_interval: Duration::from_secs(1),
    }
}

fn view_states(views: &[ClaimView]) -> Vec<(Option<ClaimId>, ClaimState)> {
    let state = |hold_state| match hold_state {
        HoldState::Live => ClaimState::Live,
        HoldState::Detached => ClaimState::Detached,
        HoldState::Cooldown => ClaimState::Cooldown,
        HoldState::Revoked => ClaimState::Revoked,
    };
    views
        .iter()
        .map(|info| (Some(info.claim), state(info.state)))
        .collect()
}

/// SplitMix64: the same numbers for the same seed, on every platform and in every version.
#[derive(Default)]
struct SplitMix(u64);

impl SplitMix {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % bound as u64) as usize
    }
}

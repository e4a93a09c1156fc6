//! Compares the scripts on real servers with the reference [`Table`], using random requests.

use crate::support::{Connection, Server};
use leasehold_core::table::{ClaimRequest, HoldState, Outcome, RenewRequest, Table};
use leasehold_core::{
    ClaimId, ClaimOptions, ClaimReply, Grant, Instant, LeaseSpan, LeaseTerms, ReleaseMode,
    ReleaseReply, RenewReply, ReqNo, ResourceName, Want,
};
use leasehold_wire::{
    ClaimOutcome, Keys, LockState, LockView, Push, Record, ReleaseOutcome, RenewOutcome, Reply,
    Space, claim, inspect, raise, release, renew, slot,
};
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread::sleep;
use std::time::{Duration, SystemTime};

/// Requests are sent only in the first part of each window, and leases expire only in the middle of
/// one. It is therefore certain whether a lease has expired when a request arrives.
const WINDOW: Duration = Duration::from_millis(60);
const REQUESTS: Duration = Duration::from_millis(12);
const WINDOWS: u128 = 40;

const CLIENTS: u64 = 3;

#[test]
fn random_requests_are_answered_as_by_the_reference() {
    walk(&Server::start(), |space| space);
}

#[test]
fn random_requests_are_answered_as_by_the_reference_on_a_cluster() {
    walk(&Server::start_cluster(), Space::on_cluster);
}

#[test]
fn a_lease_is_renewed_while_a_cluster_moves_its_slot() {
    let source = Server::start_cluster();
    let target = source.start_second_node();
    let (mut from, mut to) = (source.connect(), target.connect());
    let keys = Space::new(Space::DEFAULT_PREFIX)
        .unwrap()
        .on_cluster()
        .keys(&ResourceName::new("a").unwrap());
    let [holder, waiter] = [1, 2].map(|serial| ClaimId::new(1, serial));
    let second = Duration::from_secs(1);
    let terms = LeaseTerms {
        ttl: second * 60,
        lock_delay: Duration::ZERO,
        place_life: second * 60,
        place_margin: second,
    };
    from.call(&raise(&keys.counter));
    for id in [holder, waiter] {
        from.call(&claim(
            keys.clone(),
            id,
            terms,
            ClaimOptions { no: ReqNo(1), first: true, wait: true, spare: 0 },
        ));
    }
    let slot = slot(&keys.lock).to_string();
    let id = |connection: &mut Connection| match connection.send(&["CLUSTER", "MYID"]) {
        Reply::Bytes(id) => String::from_utf8(id).unwrap(),
        other => panic!("{other:?}"),
    };
    let (source_id, target_id) = (id(&mut from), id(&mut to));
    assert_eq!(to.send(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &source_id]), Reply::Ok);
    assert_eq!(from.send(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &target_id]), Reply::Ok);

    let renewal = renew(keys.clone(), holder, terms, 16);
    let before = RenewOutcome::read(&from.call(&renewal)).unwrap();
    assert!(
        matches!(before, RenewOutcome::Renewed { others_wait: true, tokens: (1.., 16) }),
        "{before:?}"
    );
    let port = target.port.to_string();
    assert_eq!(from.send(&["MIGRATE", "127.0.0.1", &port, &keys.lock, "0", "5000"]), Reply::Ok);
    to.send(&["ASKING"]);
    let between = RenewOutcome::read(&to.call(&renewal)).unwrap();
    assert!(matches!(between, RenewOutcome::Renewed { tokens: (0, 0), .. }), "{between:?}");
    assert_eq!(
        to.send(&["CLUSTER", "COUNTKEYSINSLOT", &slot]),
        Reply::Int(1),
        "no second counter was made"
    );
}

/// Sends random requests, and retries until one walk finishes without a stall of the machine.
fn walk(server: &Server, spread: fn(Space) -> Space) {
    let seed = std::env::var("LEASEHOLD_SEED")
        .ok()
        .map(|seed| seed.parse().expect("LEASEHOLD_SEED is a number"));
    for attempt in 0..30 {
        let seed = seed.unwrap_or_else(|| u64::try_from(now().as_nanos()).unwrap()) + attempt;
        eprintln!("LEASEHOLD_SEED={seed} makes the same requests");
        if Walk::new(server, spread, seed).run() {
            return;
        }
    }
    panic!("the machine was too slow for each of 30 walks");
}

fn now() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap()
}

fn instant(time: Duration) -> Instant {
    Instant::from_nanos(time.as_nanos().try_into().unwrap())
}

/// Runs the same requests against the server and the reference.
struct Walk {
    connection: Connection,
    messages: Connection,
    table: Table,
    resources: Vec<Resource>,
    dice: u64,
}

struct Resource {
    name: ResourceName,
    keys: Keys,
    /// Each claim that was ever made, with the number of its last request.
    claims: Vec<(ClaimId, u32)>,
    last_token: u64,
}

impl Walk {
    fn new(server: &Server, spread: fn(Space) -> Space, seed: u64) -> Walk {
        let space = spread(Space::new(Space::DEFAULT_PREFIX).unwrap());
        let (mut connection, mut messages) = (server.connect(), server.connect());
        for client in 1..=CLIENTS {
            messages.send(&["SUBSCRIBE", &space.channel(client)]);
        }
        let resource = |name: &str| {
            let name = ResourceName::new(&format!("{name}{seed}")).unwrap();
            Resource { keys: space.keys(&name), name, claims: Vec::new(), last_token: 0 }
        };
        let resources = Vec::from(["order:123:pay", "{a}b", "b}"].map(resource));
        let slots: BTreeSet<u16> =
            resources.iter().map(|resource| slot(&resource.keys.lock)).collect();
        assert!(slots.len() > 1, "the names must be in different slots");
        for resource in &resources {
            connection.call(&raise(&resource.keys.counter));
        }
        Walk { connection, messages, table: Table::new(0), resources, dice: seed }
    }

    /// Returns false if the machine was too slow to know which replies are correct.
    fn run(mut self) -> bool {
        let first = now().as_nanos() / WINDOW.as_nanos() + 1;
        for window in first..first + WINDOWS {
            let begin = Duration::from_nanos(u64::try_from(window * WINDOW.as_nanos()).unwrap());
            sleep(begin.saturating_sub(now()));
            for _ in 0..12 {
                let at = now();
                if at >= begin + REQUESTS {
                    break;
                }
                let step = catch_unwind(AssertUnwindSafe(|| self.step(instant(at))));
                // If the machine stalled, a lease may have expired before the request arrived.
                if now() >= begin + REQUESTS * 2 {
                    return false;
                }
                step.unwrap_or_else(|panic| resume_unwind(panic));
            }
        }
        true
    }

    fn step(&mut self, now: Instant) {
        let at = self.below(self.resources.len());
        match self.below(20) {
            0..10 => self.claim(now, at),
            10..13 => self.renew(now, at),
            13..17 => self.release(now, at, ReleaseMode::Own { keep: Duration::ZERO }),
            17 => {
                let keep = self.span();
                self.release(now, at, ReleaseMode::Own { keep });
            }
            18 => self.release(now, at, ReleaseMode::Revoke),
            _ => self.release(now, at, ReleaseMode::RevokeNow),
        }
        self.same_view(now, at);
    }

    fn claim(&mut self, now: Instant, at: usize) {
        let (terms, wait, overtaken) = (self.terms(), self.below(4) > 0, self.below(4) == 0);
        let which = if self.below(2) == 0 { self.pick(now, at) } else { None };
        let which = which.unwrap_or_else(|| {
            let client = 1 + self.below(CLIENTS as usize) as u64;
            let claims = &mut self.resources[at].claims;
            claims.push((ClaimId::new(client, claims.len() as u64 + 1), 0));
            claims.len() - 1
        });
        let resource = &mut self.resources[at];
        let (id, number) = &mut resource.claims[which];
        *number += 1;
        // As if this request had been sent before the last two.
        let no = ReqNo(if overtaken { number.saturating_sub(2) } else { *number });
        let (id, ask) = (*id, ClaimOptions { no, first: false, wait, spare: 0 });

        // Only on Redis does an expired entry regain its position, which `queue.rs` tests. The
        // reference has dropped the entry, so the server must drop it too.
        let waiters = self.table.inspect(now, &resource.name).waiters;
        if waiters.iter().all(|waiter| waiter.claim != id) {
            self.connection.send(&["LREM", &resource.keys.queue, "1", &id.to_string()]);
            self.connection.send(&["HDEL", &resource.keys.places, &id.to_string()]);
        }

        let wish = ClaimRequest { claim: id, want: Want::ALL_OF_ONE, terms, ask };
        let expected = self.table.claim(now, &resource.name, &wish).unwrap();
        let reply = self.connection.call(&claim(resource.keys.clone(), id, terms, ask));
        match (ClaimOutcome::read(&reply).unwrap(), expected.reply) {
            (ClaimOutcome::Granted { counter, .. }, ClaimReply::Granted(_)) => {
                assert!(counter > resource.last_token, "tokens rise");
                resource.last_token = counter;
            }
            (ClaimOutcome::Queued(holder), ClaimReply::Queued(blocker)) => {
                assert_eq!(holder.record.claim(), blocker.by)
            }
            (ClaimOutcome::Busy(holder), ClaimReply::Busy(blocker)) => {
                assert_eq!(holder.record.claim(), blocker.by)
            }
            (ClaimOutcome::Stale, ClaimReply::Stale) => {}
            (outcome, expected) => panic!("claim {id}: {outcome:?}, by the reference {expected:?}"),
        }
        self.hear(at, &expected);
    }

    fn renew(&mut self, now: Instant, at: usize) {
        let (Some(which), terms) = (self.pick(now, at), self.terms()) else { return };
        let tokens = if self.below(2) == 0 { 0 } else { 16 };
        let resource = &mut self.resources[at];
        let id = resource.claims[which].0;
        let upkeep =
            RenewRequest { claim: id, want: Want::ALL_OF_ONE, terms, detached: false, tokens };
        let expected = self.table.renew(now, &resource.name, &upkeep);
        let reply = self.connection.call(&renew(resource.keys.clone(), id, terms, tokens));
        match (RenewOutcome::read(&reply).unwrap(), expected.reply) {
            (RenewOutcome::Lost, RenewReply::Lost) => {}
            (RenewOutcome::Free, RenewReply::Lost) => {
                // Any release grants the lock to the next waiter. Releasing this claim would also
                // remove its queue entry.
                self.connection.call(&release(
                    resource.keys.clone(),
                    ClaimId::new(9, 9),
                    ReleaseMode::Own { keep: Duration::ZERO },
                ));
            }
            (
                RenewOutcome::Renewed { others_wait, tokens: (last, count) },
                RenewReply::Renewed(expected),
            ) => {
                assert!(others_wait >= expected.others_wait, "an expired entry may still count");
                assert_eq!(count, tokens);
                assert!(
                    count == 0 || last >= resource.last_token + u64::from(count),
                    "tokens rise"
                );
                resource.last_token = resource.last_token.max(last);
            }
            (outcome, expected) => {
                panic!("renewal of {id}: {outcome:?}, by the reference {expected:?}")
            }
        }
        self.hear(at, &expected);
    }

    fn release(&mut self, now: Instant, at: usize, mode: ReleaseMode) {
        let Some(which) = self.pick(now, at) else { return };
        let resource = &self.resources[at];
        let id = resource.claims[which].0;
        let has_place = self.connection.send(&["HEXISTS", &resource.keys.places, &id.to_string()])
            == Reply::Int(1);
        let mut expected = self.table.release(now, &resource.name, id, mode);
        let reply = self.connection.call(&release(resource.keys.clone(), id, mode));
        match (ReleaseOutcome::read(&reply).unwrap(), expected.reply) {
            (ReleaseOutcome::Released, ReleaseReply::Released)
            | (ReleaseOutcome::Absent, ReleaseReply::Absent) => {}
            // The queue entry has expired, but no request has removed it yet.
            (ReleaseOutcome::Released, _) if has_place => {
                expected.revoked.extend((!matches!(mode, ReleaseMode::Own { .. })).then_some(id));
            }
            (ReleaseOutcome::Taken(holder), ReleaseReply::Taken(blocker)) => {
                assert_eq!(holder.record.claim(), blocker.by)
            }
            (outcome, expected) => {
                panic!("release of {id}: {outcome:?}, by the reference {expected:?}")
            }
        }
        self.hear(at, &expected);
    }

    /// Receives every message that the reference expects, in any order of revocations and grants.
    fn hear<R>(&mut self, at: usize, expected: &Outcome<R>) {
        let resource = &mut self.resources[at];
        for _ in 0..expected.grants.len() + expected.revoked.len() {
            // The first waiter is notified of a cooldown, which the reference does not model.
            let next = || message(&mut self.messages);
            match std::iter::repeat_with(next).find(|push| !matches!(push, Push::AskAgain(_))) {
                None | Some(Push::AskAgain(_)) => unreachable!("these are skipped"),
                Some(Push::Revoked(claim)) => {
                    assert!(expected.revoked.contains(&claim), "{claim} was not revoked")
                }
                Some(Push::Granted { claim, ask, counter, .. }) => {
                    let is_it = |grant: &&Grant| {
                        (grant.claim, grant.bound) == (claim, LeaseSpan::FromClaim(ask))
                    };
                    assert!(
                        expected.grants.iter().any(|grant| is_it(&grant)),
                        "{claim} by {ask:?}, not {:?}",
                        expected.grants
                    );
                    assert!(counter > resource.last_token, "tokens rise");
                    resource.last_token = counter;
                }
            }
        }
    }

    fn same_view(&mut self, now: Instant, at: usize) {
        let resource = &self.resources[at];
        let expected = self.table.inspect(now, &resource.name);
        let seen =
            LockView::read(&self.connection.call(&inspect(resource.keys.clone(), 1_000))).unwrap();
        let holder = expected.holders.first().map(|holder| (holder.claim, holder.standing));
        let LockState { record, left } = seen.holder;
        let seen_holder = match record {
            Record::Free => None,
            Record::Held(claim, delay) if left <= Some(delay) => Some((claim, HoldState::Cooldown)),
            Record::Held(claim, _) => Some((claim, HoldState::Live)),
            Record::Cooldown(claim) => Some((claim, HoldState::Cooldown)),
            Record::Revoked(claim) => Some((claim, HoldState::Revoked)),
            Record::Foreign(value) => panic!("{value:?}"),
        };
        assert_eq!(seen_holder, holder, "the holder, by the server and by the reference");
        let waiters: Vec<ClaimId> = expected.waiters.iter().map(|waiter| waiter.claim).collect();
        let seen: Vec<ClaimId> = seen.waiters.iter().map(|waiter| waiter.claim).collect();
        assert_eq!(seen, waiters, "the waiters, by the server and by the reference");
    }

    /// Usually picks a current holder or waiter, and otherwise one of the latest claims.
    fn pick(&mut self, now: Instant, at: usize) -> Option<usize> {
        let view = self.table.inspect(now, &self.resources[at].name);
        let present: Vec<ClaimId> =
            view.holders.iter().chain(&view.waiters).map(|seen| seen.claim).collect();
        if !present.is_empty() && self.below(4) > 0 {
            let claim = present[self.below(present.len())];
            return self.resources[at].claims.iter().position(|(id, _)| *id == claim);
        }
        let count = self.resources[at].claims.len();
        (count > 0).then(|| count - 1 - self.below(count.min(10)))
    }

    /// Returns whole windows minus a half, so that a lease expires between two request periods.
    fn span(&mut self) -> Duration {
        WINDOW * (1 + self.below(4) as u32) - WINDOW / 2
    }

    fn terms(&mut self) -> LeaseTerms {
        let (lock_delay, place_margin) =
            (WINDOW * self.below(3) as u32, WINDOW * self.below(2) as u32);
        LeaseTerms { ttl: self.span(), lock_delay, place_life: self.span(), place_margin }
    }

    /// Returns a number below `bound`, using SplitMix64.
    fn below(&mut self, bound: usize) -> usize {
        self.dice = self.dice.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.dice;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % bound as u64) as usize
    }
}

/// The next message that is not empty.
fn message(messages: &mut Connection) -> Push {
    loop {
        let Reply::List(items) = messages.receive() else { panic!("only messages come here") };
        if let Some(Reply::Bytes(text)) = items.last()
            && !text.is_empty()
        {
            return Push::read(text).expect("a message of ours");
        }
    }
}

//! Compares the scripts on real servers with the reference [`Table`], using random requests.

use crate::support::{Connection, Server};
use leasehold_core::table::{ClaimRequest, HoldState, Outcome, RenewRequest, Table};
use leasehold_core::{
    ClaimId, ClaimOptions, ClaimReply, Grant, Instant, LeaseSpan, LeaseTerms, PermitRequest,
    ReleaseMode, ReleaseReply, RenewReply, ReqNo, ResourceName,
};
use leasehold_wire::{
    ClaimOutcome, Keys, LockState, LockView, Push, Record, ReleaseOutcome, RenewOutcome, Reply,
    Space, claim, inspect, raise, release, renew, slot,
};
use std::assert_matches;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread::sleep;
use std::time::{Duration, SystemTime};

/// Requests are sent only in the first part of each window, and leases expire only in the middle of
/// one. It is therefore certain whether a lease has expired when a request arrives.
const MIN_WINDOW_INTERVAL: Duration = Duration::from_millis(60);
const MAX_WINDOW_INTERVAL: Duration = Duration::from_millis(1_920);
const WINDOW_COUNT: u128 = 40;

const CLIENTS: u64 = 3;

#[test]
fn random_requests_match_reference() {
    run_random_walk(&Server::start(), |space| space);
}

#[test]
fn random_requests_match_reference_on_cluster() {
    run_random_walk(&Server::start_cluster(), Space::on_cluster);
}

#[test]
fn lease_is_renewed_during_cluster_slot_migration() {
    let source = Server::start_cluster();
    let target = source.start_second_node();
    let mut source_conn = source.connect();
    let mut target_conn = target.connect();
    let keys = Space::new(Space::DEFAULT_PREFIX)
        .unwrap()
        .on_cluster()
        .keys(&ResourceName::new("a").unwrap());
    let [holder, waiter] = [1, 2].map(|serial| ClaimId::new(1, serial));
    let second = Duration::from_secs(1);
    let terms = LeaseTerms {
        ttl: second * 60,
        lock_delay: Duration::ZERO,
        entry_ttl: second * 60,
        heartbeat_interval: second,
    };
    source_conn.call(&raise(&keys.counter));
    for id in [holder, waiter] {
        source_conn.call(&claim(
            keys.clone(),
            id,
            terms,
            ClaimOptions {
                no: ReqNo(1),
                first: true,
                wait: true,
                spare: 0,
            },
        ));
    }
    let slot = slot(&keys.lock).to_string();
    let node_id = |connection: &mut Connection| match connection.send(&["CLUSTER", "MYID"]) {
        Reply::Bytes(id) => String::from_utf8(id).unwrap(),
        other => panic!("{other:?}"),
    };
    let source_id = node_id(&mut source_conn);
    let target_id = node_id(&mut target_conn);
    assert_eq!(
        target_conn.send(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &source_id]),
        Reply::Ok
    );
    assert_eq!(
        source_conn.send(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &target_id]),
        Reply::Ok
    );

    let renewal = renew(keys.clone(), holder, terms, 16);
    let before = RenewOutcome::read(&source_conn.call(&renewal)).unwrap();
    assert_matches!(
        before,
        RenewOutcome::Renewed {
            others_wait: true,
            tokens: (1.., 16)
        }
    );
    let port = target.port.to_string();
    assert_eq!(
        source_conn.send(&["MIGRATE", "127.0.0.1", &port, &keys.lock, "0", "5000"]),
        Reply::Ok
    );
    target_conn.send(&["ASKING"]);
    let during = RenewOutcome::read(&target_conn.call(&renewal)).unwrap();
    assert_matches!(during, RenewOutcome::Renewed { tokens: (0, 0), .. });
    assert_eq!(
        target_conn.send(&["CLUSTER", "COUNTKEYSINSLOT", &slot]),
        Reply::Int(1),
        "no second counter was made"
    );
}

/// Sends random requests. If the machine stalls for too much of a window, the expected replies are
/// unknown, so a new walk begins with longer windows.
fn run_random_walk(server: &Server, layout: fn(Space) -> Space) {
    let seed = std::env::var("LEASEHOLD_SEED")
        .ok()
        .map(|seed| seed.parse().expect("LEASEHOLD_SEED is a number"));

    let mut window = MIN_WINDOW_INTERVAL;
    for attempt in 0..30 {
        let seed = seed.unwrap_or_else(|| u64::try_from(now().as_nanos()).unwrap()) + attempt;
        eprintln!("LEASEHOLD_SEED={seed} makes the same requests");
        if RandomWalk::new(server, layout, seed, window).run() {
            return;
        }

        window = (window * 2).min(MAX_WINDOW_INTERVAL);
    }

    panic!("the machine was too slow for each of 30 walks");
}

fn now() -> Duration {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap()
}

fn to_instant(time: Duration) -> Instant {
    Instant::from_nanos(time.as_nanos().try_into().unwrap())
}

/// Runs the same requests against the server and the reference.
struct RandomWalk {
    connection: Connection,
    messages: Connection,
    table: Table,
    resources: Vec<Resource>,
    rng_state: u64,
    window: Duration,
}

struct Resource {
    name: ResourceName,
    keys: Keys,
    /// Each claim that was ever made, with the number of its last request.
    claims: Vec<(ClaimId, u32)>,
    last_token: u64,
}

impl RandomWalk {
    fn new(server: &Server, layout: fn(Space) -> Space, seed: u64, window: Duration) -> RandomWalk {
        let space = layout(Space::new(Space::DEFAULT_PREFIX).unwrap());
        let mut connection = server.connect();
        let mut messages = server.connect();
        for client in 1..=CLIENTS {
            messages.send(&["SUBSCRIBE", &space.channel(client)]);
        }
        let resource = |name: &str| {
            let name = ResourceName::new(&format!("{name}{seed}")).unwrap();
            Resource {
                keys: space.keys(&name),
                name,
                claims: Vec::new(),
                last_token: 0,
            }
        };
        let resources = Vec::from(["order:123:pay", "{a}b", "b}"].map(resource));
        let slots: BTreeSet<u16> = resources
            .iter()
            .map(|resource| slot(&resource.keys.lock))
            .collect();
        assert!(slots.len() > 1, "the names must be in different slots");
        for resource in &resources {
            connection.call(&raise(&resource.keys.counter));
        }
        RandomWalk {
            connection,
            messages,
            table: Table::new(0),
            resources,
            rng_state: seed,
            window,
        }
    }

    /// Returns false if the machine was too slow to know which replies are correct.
    fn run(mut self) -> bool {
        let max_send_delay = self.window / 5;
        let first = now().as_nanos() / self.window.as_nanos() + 1;
        for window in first..first + WINDOW_COUNT {
            let start =
                Duration::from_nanos(u64::try_from(window * self.window.as_nanos()).unwrap());
            sleep(start.saturating_sub(now()));
            for _ in 0..12 {
                let sent_at = now();
                if sent_at >= start + max_send_delay {
                    break;
                }
                let step = catch_unwind(AssertUnwindSafe(|| self.step(to_instant(sent_at))));
                // If the machine stalled, a lease may have expired before the request arrived.
                if now() >= start + max_send_delay * 2 {
                    return false;
                }
                step.unwrap_or_else(|panic| resume_unwind(panic));
            }
        }
        true
    }

    fn step(&mut self, now: Instant) {
        let index = self.random(self.resources.len());
        match self.random(20) {
            0..10 => self.claim(now, index),
            10..13 => self.renew(now, index),
            13..17 => self.release(
                now,
                index,
                ReleaseMode::Own {
                    keep: Duration::ZERO,
                },
            ),
            17 => {
                let keep = self.random_duration();
                self.release(now, index, ReleaseMode::Own { keep });
            }
            18 => self.release(now, index, ReleaseMode::Revoke),
            _ => self.release(now, index, ReleaseMode::RevokeNow),
        }
        self.assert_same_state(now, index);
    }

    fn claim(&mut self, now: Instant, index: usize) {
        let terms = self.terms();
        let wait = self.random(4) > 0;
        let overtaken = self.random(4) == 0;
        let claim_index = if self.random(2) == 0 {
            self.pick_claim(now, index)
        } else {
            None
        };
        let claim_index = claim_index.unwrap_or_else(|| {
            let client = 1 + self.random(CLIENTS as usize) as u64;
            let claims = &mut self.resources[index].claims;
            claims.push((ClaimId::new(client, claims.len() as u64 + 1), 0));
            claims.len() - 1
        });
        let resource = &mut self.resources[index];
        let (id, number) = &mut resource.claims[claim_index];
        *number += 1;
        // As if this request had been sent before the last two.
        let no = ReqNo(if overtaken {
            number.saturating_sub(2)
        } else {
            *number
        });
        let id = *id;
        let options = ClaimOptions {
            no,
            first: false,
            wait,
            spare: 0,
        };

        // Only on Redis does an expired entry regain its position, which `queue.rs` tests. The
        // reference has dropped the entry, so the server must drop it too.
        let waiters = self.table.inspect(now, &resource.name).waiters;
        if waiters.iter().all(|waiter| waiter.claim != id) {
            self.connection
                .send(&["LREM", &resource.keys.queue, "1", &id.to_string()]);
            self.connection
                .send(&["HDEL", &resource.keys.places, &id.to_string()]);
        }

        let request = ClaimRequest {
            claim: id,
            want: PermitRequest::MUTEX,
            terms,
            ask: options,
        };
        let expected = self.table.claim(now, &resource.name, &request).unwrap();
        let reply = self
            .connection
            .call(&claim(resource.keys.clone(), id, terms, options));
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
        self.expect_pushes(index, &expected);
    }

    fn renew(&mut self, now: Instant, index: usize) {
        let (Some(claim_index), terms) = (self.pick_claim(now, index), self.terms()) else {
            return;
        };
        let tokens = if self.random(2) == 0 { 0 } else { 16 };
        let resource = &mut self.resources[index];
        let id = resource.claims[claim_index].0;
        let renewal = RenewRequest {
            claim: id,
            want: PermitRequest::MUTEX,
            terms,
            detached: false,
            tokens,
        };
        let expected = self.table.renew(now, &resource.name, &renewal);
        let reply = self
            .connection
            .call(&renew(resource.keys.clone(), id, terms, tokens));
        match (RenewOutcome::read(&reply).unwrap(), expected.reply) {
            (RenewOutcome::Lost, RenewReply::Lost) => {}
            (RenewOutcome::Free, RenewReply::Lost) => {
                // Any release grants the lock to the next waiter. Releasing this claim would also
                // remove its queue entry.
                self.connection.call(&release(
                    resource.keys.clone(),
                    ClaimId::new(9, 9),
                    ReleaseMode::Own {
                        keep: Duration::ZERO,
                    },
                ));
            }
            (
                RenewOutcome::Renewed {
                    others_wait,
                    tokens: (last, count),
                },
                RenewReply::Renewed(expected),
            ) => {
                assert!(
                    others_wait >= expected.others_wait,
                    "an expired entry may still count"
                );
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
        self.expect_pushes(index, &expected);
    }

    fn release(&mut self, now: Instant, index: usize, mode: ReleaseMode) {
        let Some(claim_index) = self.pick_claim(now, index) else {
            return;
        };
        let resource = &self.resources[index];
        let id = resource.claims[claim_index].0;
        let has_entry = self
            .connection
            .send(&["HEXISTS", &resource.keys.places, &id.to_string()])
            == Reply::Int(1);
        let mut expected = self.table.release(now, &resource.name, id, mode);
        let reply = self
            .connection
            .call(&release(resource.keys.clone(), id, mode));
        match (ReleaseOutcome::read(&reply).unwrap(), expected.reply) {
            (ReleaseOutcome::Released, ReleaseReply::Released)
            | (ReleaseOutcome::Absent, ReleaseReply::Absent) => {}
            // The queue entry has expired, but no request has removed it yet.
            (ReleaseOutcome::Released, _) if has_entry => {
                expected
                    .revoked
                    .extend((!matches!(mode, ReleaseMode::Own { .. })).then_some(id));
            }
            (ReleaseOutcome::Taken(holder), ReleaseReply::Taken(blocker)) => {
                assert_eq!(holder.record.claim(), blocker.by)
            }
            (outcome, expected) => {
                panic!("release of {id}: {outcome:?}, by the reference {expected:?}")
            }
        }
        self.expect_pushes(index, &expected);
    }

    /// Receives every message that the reference expects, in any order of revocations and grants.
    fn expect_pushes<R>(&mut self, index: usize, expected: &Outcome<R>) {
        let resource = &mut self.resources[index];
        for _ in 0..expected.grants.len() + expected.revoked.len() {
            // The first waiter is notified of a cooldown, which the reference does not model.
            let next = || next_push(&mut self.messages);
            match std::iter::repeat_with(next).find(|push| !matches!(push, Push::AskAgain(_))) {
                None | Some(Push::AskAgain(_)) => unreachable!("these are skipped"),
                Some(Push::NextInLine(claim)) => panic!("{claim} is next after a plain release"),
                Some(Push::Lost(claim)) => panic!("{claim} is displaced without a recovery"),
                Some(Push::Revoked(claim)) => {
                    assert!(expected.revoked.contains(&claim), "{claim} was not revoked")
                }
                Some(Push::Granted {
                    claim,
                    ask: request_no,
                    counter,
                    ..
                }) => {
                    let is_match = |grant: &&Grant| {
                        (grant.claim, grant.bound) == (claim, LeaseSpan::FromClaim(request_no))
                    };
                    assert!(
                        expected.grants.iter().any(|grant| is_match(&grant)),
                        "{claim} by {request_no:?}, not {:?}",
                        expected.grants
                    );
                    assert!(counter > resource.last_token, "tokens rise");
                    resource.last_token = counter;
                }
            }
        }
    }

    fn assert_same_state(&mut self, now: Instant, index: usize) {
        let resource = &self.resources[index];
        let expected = self.table.inspect(now, &resource.name);
        let actual =
            LockView::read(&self.connection.call(&inspect(resource.keys.clone(), 1_000))).unwrap();
        let holder = expected
            .holders
            .first()
            .map(|holder| (holder.claim, holder.state));
        let LockState { record, left } = actual.holder;
        let actual_holder = match record {
            Record::Free => None,
            Record::Held(claim, delay) if left <= Some(delay) => Some((claim, HoldState::Cooldown)),
            Record::Held(claim, _) => Some((claim, HoldState::Live)),
            Record::Cooldown(claim) => Some((claim, HoldState::Cooldown)),
            Record::Revoked(claim) => Some((claim, HoldState::Revoked)),
            Record::Foreign(value) => panic!("{value:?}"),
        };
        assert_eq!(
            actual_holder, holder,
            "the holder, by the server and by the reference"
        );
        let waiters: Vec<ClaimId> = expected.waiters.iter().map(|waiter| waiter.claim).collect();
        let actual: Vec<ClaimId> = actual.waiters.iter().map(|waiter| waiter.claim).collect();
        assert_eq!(
            actual, waiters,
            "the waiters, by the server and by the reference"
        );
    }

    /// Usually picks a current holder or waiter, and otherwise one of the latest claims.
    fn pick_claim(&mut self, now: Instant, index: usize) -> Option<usize> {
        let view = self.table.inspect(now, &self.resources[index].name);
        let present: Vec<ClaimId> = view
            .holders
            .iter()
            .chain(&view.waiters)
            .map(|seen| seen.claim)
            .collect();
        if !present.is_empty() && self.random(4) > 0 {
            let claim = present[self.random(present.len())];
            return self.resources[index]
                .claims
                .iter()
                .position(|(id, _)| *id == claim);
        }
        let count = self.resources[index].claims.len();
        (count > 0).then(|| count - 1 - self.random(count.min(10)))
    }

    /// Returns whole windows minus a half, so that a lease expires between two request periods.
    fn random_duration(&mut self) -> Duration {
        self.window * (1 + self.random(4) as u32) - self.window / 2
    }

    fn terms(&mut self) -> LeaseTerms {
        let lock_delay = self.window * self.random(3) as u32;
        let heartbeat_interval = self.window * self.random(2) as u32;
        LeaseTerms {
            ttl: self.random_duration(),
            lock_delay,
            entry_ttl: self.random_duration(),
            heartbeat_interval,
        }
    }

    /// Returns a number below `bound`, using SplitMix64.
    fn random(&mut self, bound: usize) -> usize {
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.rng_state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % bound as u64) as usize
    }
}

/// The next message that is not empty.
fn next_push(messages: &mut Connection) -> Push {
    loop {
        let Reply::List(items) = messages.receive() else {
            panic!("only messages come here")
        };
        if let Some(Reply::Bytes(text)) = items.last()
            && !text.is_empty()
        {
            return Push::read(text).expect("a message of ours");
        }
    }
}

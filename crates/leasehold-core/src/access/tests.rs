//! An exhaustive search over two processes and two stores: the two never hold at once.
//!
//! Any message may be late, lost, or executed after its sender gave up, and a process may stop at
//! any point. This covers all pauses, and all partitions: their messages have not arrived yet.
//!
//! The protocol under test is that of a fallback: a process may lock in a store only while it has
//! an *access lease* for it, which the database grants for one store at a time. Each change of
//! store increments the *epoch*, the high part of every token. The search runs the real
//! `AccessRecord` and `AccessLease`, and models one lock in each store, with time in whole ticks.

use super::*;
use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::vec;

/// Fixed: a tick moves all other instants back, so that equal situations are equal states.
const NOW: Instant = Instant::from_nanos(1 << 40);
const TICK_INTERVAL: Duration = Duration::from_secs(1);
const ACCESS_TTL: Duration = TICK_INTERVAL;
const TIMING: Timing = Timing {
    drift_ppm: 0,
    margin: Duration::ZERO,
};
const MAX_STORE_CHANGES: u16 = 1;

/// The protocol, and each way to weaken it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    Protocol,
    /// "The first store does not reply, so acquire the lock in the second."
    NoAccessLeases,
    HoldOutlivesAccess,
    LeaveWhileHolding,
    CountFromReply,
    SwitchWhileInUse,
    AcceptOldEpochs,
}

/// A claim in flight to a store or, once granted, back from it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Claim {
    /// The epoch in which it was sent.
    epoch: u16,
    /// The ticks that remain of its lease, which counts from when it was sent.
    ttl: u8,
    granted: bool,
}

/// A process's belief that it holds the lock in `store`, for `ttl` more ticks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct StoreHold {
    store: usize,
    epoch: u16,
    ttl: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ProcessState {
    lease: AccessLease,
    request: Option<AccessRequest>,
    reply: Option<(u64, AccessReply)>,
    /// A request that its sender gave up on, and that may still arrive.
    abandoned: Option<AccessRequest>,
    claims: [Option<Claim>; 2],
    hold: Option<StoreHold>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct SearchState {
    processes: [ProcessState; 2],
    record: AccessRecord,
    /// The holder in each store, and its remaining ticks.
    locks: [Option<(usize, u8)>; 2],
    max_grant_epoch: u16,
    /// In ticks.
    lock_ttl: u8,
    /// How many more access requests may be abandoned and arrive late.
    late_requests_left: u8,
}

fn index(store: WhichStore) -> usize {
    usize::from(store == WhichStore::Second)
}

fn count_down(ttl: u8) -> Option<u8> {
    ttl.checked_sub(1).filter(|ttl| *ttl > 0)
}

impl SearchState {
    fn successors(&self, variant: Variant) -> Vec<SearchState> {
        let mut states = vec![self.after_tick(variant)];
        for id in 0..self.processes.len() {
            self.access_steps(variant, id, &mut states);
            for store in 0..2 {
                self.claim_steps(variant, id, store, &mut states);
            }
            if self.processes[id].hold.is_some() {
                states.push(self.with(id, |process| process.hold = None));
            }
        }
        states.retain(|next| next != self && next.record.epoch <= 1 + MAX_STORE_CHANGES);
        states
    }

    fn with(&self, id: usize, change: impl FnOnce(&mut ProcessState)) -> SearchState {
        let mut next = self.clone();
        change(&mut next.processes[id]);
        next
    }

    fn after_tick(&self, variant: Variant) -> SearchState {
        let mut next = self.clone();
        for entry in &mut next.record.clients {
            entry.end = entry.end.before(TICK_INTERVAL);
        }
        next.record.clients.retain(|entry| entry.end > NOW);
        for process in &mut next.processes {
            let lease = &mut process.lease;
            lease.sent_at = lease
                .sent_at
                .map(|at| at.before(TICK_INTERVAL))
                .filter(|at| *at + ACCESS_TTL > NOW);
            if lease.sent_at.is_none() && variant != Variant::CountFromReply {
                process.reply = None;
            }
            lease.access = lease
                .access
                .map(|access| Access {
                    end: access.end.before(TICK_INTERVAL),
                    ..access
                })
                .filter(|access| access.end > NOW);
            process.hold = process.hold.take().and_then(|hold| {
                Some(StoreHold {
                    ttl: count_down(hold.ttl)?,
                    ..hold
                })
            });
            for claim in &mut process.claims {
                // A claim that is too old to count may still arrive.
                *claim = claim
                    .take()
                    .map(|claim| Claim {
                        ttl: claim.ttl.saturating_sub(1),
                        ..claim
                    })
                    .filter(|claim| !claim.granted || claim.ttl > 0);
            }
        }
        next.locks = next
            .locks
            .map(|lock| lock.and_then(|(owner, ttl)| Some((owner, count_down(ttl)?))));
        next
    }

    /// Adds the states in which process `id` sends an access request, or in which its request or
    /// the reply is lost or delivered.
    fn access_steps(&self, variant: Variant, id: usize, states: &mut Vec<SearchState>) {
        let process = &self.processes[id];
        let may_leave = process.hold.is_none() || variant == Variant::LeaveWhileHolding;
        let mut operations = Vec::new();
        if may_leave && variant != Variant::NoAccessLeases {
            operations.push(AccessOperation::Join {
                store: WhichStore::First,
                either: true,
            });
            operations.push(AccessOperation::Join {
                store: WhichStore::Second,
                either: false,
            });
            operations.extend(process.lease.access(NOW).map(|_| AccessOperation::Leave));
        }
        operations.extend(
            process
                .lease
                .access(NOW)
                .map(|access| AccessOperation::Renew {
                    epoch: access.epoch,
                }),
        );
        for operation in operations {
            let mut state = self.clone();
            if let Some(request) = state.processes[id].request.take() {
                // The previous request is abandoned, and may still arrive.
                let Some(late_requests_left) = self.late_requests_left.checked_sub(1) else {
                    continue;
                };
                state.late_requests_left = late_requests_left;
                state.processes[id].abandoned = Some(request);
            }
            states.push(state.with(id, |process| {
                process.reply = None;
                let number = process.lease.send(NOW, operation);
                process.request = Some(AccessRequest {
                    client: id as u64,
                    number,
                    first: "".into(),
                    operation,
                    span: ACCESS_TTL,
                    history: "".into(),
                });
            }));
        }
        if process.request.is_some() || process.reply.is_some() {
            states.push(self.with(id, |process| {
                process.request = None;
                process.reply = None;
            }));
        }
        if let Some(request) = &process.request {
            let mut next = self.with(id, |process| process.request = None);
            next.processes[id].reply = Some((request.number, next.execute(variant, request)));
            states.push(next);
        }
        if let Some(request) = &process.abandoned {
            let mut next = self.with(id, |process| process.abandoned = None);
            next.execute(variant, request);
            states.push(next);
        }
        if let Some((number, reply)) = &process.reply {
            states.push(self.with(id, |process| {
                process.reply = None;
                if variant == Variant::CountFromReply {
                    process.lease.sent_at = Some(NOW);
                }
                process.lease.on_reply(*number, reply, TIMING, ACCESS_TTL);
            }));
        }
    }

    fn execute(&mut self, variant: Variant, request: &AccessRequest) -> AccessReply {
        let others = self.record.clients.clone();
        if variant == Variant::SwitchWhileInUse {
            self.record
                .clients
                .retain(|entry| entry.client == request.client);
        }
        let reply = AccessReply {
            others: 0,
            ..self.record.apply(NOW, request)
        };
        if variant == Variant::SwitchWhileInUse {
            self.record.clients.extend(
                others
                    .into_iter()
                    .filter(|entry| entry.client != request.client),
            );
        }
        reply
    }

    /// Adds the states in which process `id` sends a claim to `store` or releases its lock there,
    /// or in which its claim is lost, granted, or accepted as a hold.
    fn claim_steps(
        &self,
        variant: Variant,
        id: usize,
        store: usize,
        states: &mut Vec<SearchState>,
    ) {
        let process = &self.processes[id];
        let access = process.lease.access(NOW);
        let usable = access.filter(|access| index(access.store) == store);
        let same_store = process.hold.as_ref().is_none_or(|hold| hold.store == store);
        let Some(claim) = &process.claims[store] else {
            if same_store && (usable.is_some() || variant == Variant::NoAccessLeases) {
                let epoch = usable.map_or(0, |access| access.epoch);
                states.push(self.with(id, |process| {
                    process.claims[store] = Some(Claim {
                        epoch,
                        ttl: self.lock_ttl,
                        granted: false,
                    })
                }));
            }
            if process.hold.is_none() && self.locks[store].is_some_and(|(owner, _)| owner == id) {
                // The release may arrive at any time after the hold has ended.
                let mut next = self.clone();
                next.locks[store] = None;
                states.push(next);
            }
            return;
        };
        // The claim or its grant is lost.
        let mut next = self.with(id, |process| process.claims[store] = None);
        states.push(next.clone());
        if !claim.granted {
            if self.locks[store].is_none_or(|(owner, _)| owner == id) {
                next.locks[store] = Some((id, self.lock_ttl));
                next.processes[id].claims[store] = Some(Claim {
                    granted: true,
                    ..claim.clone()
                })
                .filter(|claim| claim.ttl > 0);
                states.push(next);
            }
            return;
        }
        // The grant arrives. The hold lasts no longer than the access lease of the claim's epoch.
        let any_epoch = access.map_or(Duration::ZERO, |access| access.end.since(NOW));
        let access_left = match variant {
            Variant::NoAccessLeases => Duration::MAX,
            Variant::AcceptOldEpochs => any_epoch,
            _ => process.lease.left(NOW, claim.epoch),
        };
        let ticks = u8::try_from(access_left.as_secs()).unwrap_or(u8::MAX);
        let hold_ttl = if variant == Variant::HoldOutlivesAccess && ticks > 0 {
            claim.ttl
        } else {
            claim.ttl.min(ticks)
        };
        if same_store && hold_ttl > 0 {
            let ttl = process
                .hold
                .as_ref()
                .map_or(hold_ttl, |hold| hold.ttl.max(hold_ttl));
            next.processes[id].hold = Some(StoreHold {
                store,
                epoch: claim.epoch,
                ttl,
            });
            states.push(next);
        }
    }

    /// Returns the invariant that this state violates, given the previous state.
    fn violation(&mut self, before: &SearchState) -> Option<&'static str> {
        if self.processes.iter().all(|process| process.hold.is_some()) {
            return Some("two holders");
        }
        for (process, old) in self.processes.iter().zip(&before.processes) {
            if let (Some(hold), None) = (&process.hold, &old.hold) {
                if hold.epoch < self.max_grant_epoch {
                    return Some("token decreased");
                }
                self.max_grant_epoch = hold.epoch;
            }
        }
        None
    }

    /// This state with the two processes swapped.
    fn mirrored(&self) -> SearchState {
        let mut state = self.clone();
        state.processes.swap(0, 1);
        for process in &mut state.processes {
            for request in process.request.iter_mut().chain(&mut process.abandoned) {
                request.client = 1 - request.client;
            }
        }
        state
            .record
            .clients
            .iter_mut()
            .for_each(|entry| entry.client = 1 - entry.client);
        state.record.clients.reverse();
        state.locks = state
            .locks
            .map(|lock| lock.map(|(owner, ttl)| (1 - owner, ttl)));
        state
    }

    /// Replaces each process's request numbers by their ranks. Only their order matters, and
    /// numbers that kept growing would make the search endless.
    fn normalize(&mut self) {
        self.record.clients.sort_by_key(|entry| entry.client);
        for (id, process) in self.processes.iter_mut().enumerate() {
            let entry = self
                .record
                .clients
                .iter_mut()
                .find(|entry| entry.client == id as u64);
            let mut numbers: Vec<&mut u64> = vec![&mut process.lease.last_request];
            numbers.extend(entry.map(|entry| &mut entry.number));
            numbers.extend(process.request.as_mut().map(|request| &mut request.number));
            numbers.extend(
                process
                    .abandoned
                    .as_mut()
                    .map(|request| &mut request.number),
            );
            numbers.extend(process.reply.as_mut().map(|(number, _)| number));
            let mut sorted: Vec<u64> = numbers.iter().map(|number| **number).collect();
            sorted.sort_unstable();
            sorted.dedup();
            for number in numbers {
                *number = sorted
                    .binary_search(number)
                    .expect("all numbers are listed") as u64;
            }
        }
    }
}

/// Visits every reachable state. Returns the first violation and the number of states.
fn search(variant: Variant, lock_ttl: u8, late_requests_left: u8) -> (Option<&'static str>, usize) {
    let start = SearchState {
        lock_ttl,
        late_requests_left,
        ..SearchState::default()
    };
    // Store only hashes: the states themselves would take gigabytes.
    let hasher = RandomState::new();
    let mut seen = HashSet::from([hasher.hash_one(&start)]);
    let mut queue = VecDeque::from([start]);
    while let Some(state) = queue.pop_front() {
        for mut next in state.successors(variant) {
            if let Some(broken) = next.violation(&state) {
                return (Some(broken), seen.len());
            }
            next.normalize();
            // The two processes are alike, so a state and its mirror image count as one.
            if seen.insert(hasher.hash_one(&next).min(hasher.hash_one(next.mirrored()))) {
                queue.push_back(next);
            }
        }
    }
    (None, seen.len())
}

#[test]
fn protocol_never_allows_two_holders() {
    // Leases of 2 ticks, or late requests, give 10 times as many states and no violation.
    let (broken, states) = search(Variant::Protocol, 1, 0);
    assert_eq!(broken, None);
    assert!(states > 100_000, "only {states} states were searched");
}

#[test]
fn every_weakened_protocol_is_caught() {
    let weaker = [
        (Variant::NoAccessLeases, "two holders"),
        (Variant::HoldOutlivesAccess, "two holders"),
        (Variant::LeaveWhileHolding, "two holders"),
        (Variant::CountFromReply, "two holders"),
        (Variant::SwitchWhileInUse, "two holders"),
        (Variant::AcceptOldEpochs, "token decreased"),
    ];
    for (variant, expected) in weaker {
        assert_eq!(search(variant, 2, 0).0, Some(expected), "{variant:?}");
    }
}

fn request(number: u64, client: u64, operation: AccessOperation) -> AccessRequest {
    AccessRequest {
        client,
        number,
        first: "redis://a".into(),
        operation,
        span: TICK_INTERVAL * 60,
        history: "1".into(),
    }
}

fn join(store: WhichStore) -> AccessOperation {
    AccessOperation::Join {
        store,
        either: false,
    }
}

#[test]
fn second_store_stays_active_when_epochs_run_out() {
    let mut record = AccessRecord::default();
    let mut number = 0;
    let mut change = |store| {
        number += 1;
        record.apply(NOW, &request(number, 1, join(store)))
    };
    let mut last = change(WhichStore::First);

    while last.granted {
        last = change(if last.store == WhichStore::First {
            WhichStore::Second
        } else {
            WhichStore::First
        });
    }

    assert_eq!(
        (last.store, last.epoch),
        (WhichStore::Second, Token::MAX_EPOCH - 1)
    );
    assert!(last.is_final());
    assert!(change(WhichStore::Second).granted);
}

#[test]
fn out_of_order_request_is_ignored() {
    let mut record = AccessRecord::default();
    assert!(
        record
            .apply(NOW, &request(2, 1, join(WhichStore::Second)))
            .granted
    );
    for late in [join(WhichStore::First), AccessOperation::Leave] {
        assert!(!record.apply(NOW, &request(1, 1, late)).granted);
    }
    let other = record.apply(NOW, &request(1, 2, join(WhichStore::First)));
    assert_eq!(
        (other.granted, other.store, other.others),
        (false, WhichStore::Second, 1)
    );
}

#[test]
fn database_failover_blocks_joins_until_leases_expire() {
    let mut record = AccessRecord::default();
    let failed_over = |request| AccessRequest {
        history: "2".into(),
        ..request
    };
    assert!(
        record
            .apply(NOW, &request(1, 1, join(WhichStore::First)))
            .granted
    );

    let rejected = record.apply(NOW, &failed_over(request(1, 2, join(WhichStore::First))));
    assert_eq!(
        (rejected.granted, rejected.closed_for),
        (false, TICK_INTERVAL * 60)
    );

    let text = record.write(NOW);
    let mut record = AccessRecord::read(&text, NOW).unwrap();
    let mut grants = |ticks: u32, next| {
        record
            .apply(NOW + TICK_INTERVAL * ticks, &failed_over(next))
            .granted
    };
    assert!(grants(
        1,
        request(2, 1, AccessOperation::Renew { epoch: 1 })
    ));
    assert!(!grants(59, request(2, 2, join(WhichStore::First))));
    assert!(grants(60, request(3, 2, join(WhichStore::First))));
}

#[test]
fn read_applies_appended_requests() {
    let mut record = AccessRecord::default();
    record.apply(NOW, &request(1, 1, join(WhichStore::Second)));
    let mut text = record.write(NOW);
    let operations = [
        join(WhichStore::Second),
        AccessOperation::Renew { epoch: 2 },
        AccessOperation::Leave,
    ];
    for (number, operation) in (1..).zip(operations) {
        let request = request(number, 2, operation);
        text += &alloc::format!("+{} {}", number * 1_000_000, request.line());
        record.apply(NOW + TICK_INTERVAL * number as u32, &request);
        assert_eq!(AccessRecord::read(&text, NOW), Ok(record.clone()), "{text}");
    }
    assert!(AccessRecord::read("2 later", NOW).is_err());
}

//! An exhaustive search over two processes and two stores: the two never hold at once.
//!
//! Any message may be late, lost, or executed after its sender gave up, and a process may stop at
//! any point. This covers all pauses, and all partitions: their messages have not arrived yet.

use super::*;
use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::vec;

/// Fixed: a tick moves all other instants back, so that equal situations are equal states.
const NOW: Instant = Instant::from_nanos(1 << 40);
const TICK: Duration = Duration::from_secs(1);
const ACCESS: Duration = TICK;
const TIMING: Timing = Timing { drift_ppm: 0, margin: Duration::ZERO };
const CHANGES: u16 = 1;

/// The protocol, and each way to weaken it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rules {
    Protocol,
    /// "The first store does not reply, so acquire the lock in the second."
    NoAccessLeases,
    HoldsOutliveTheAccessLease,
    AccessIsGivenUpByAHolder,
    AccessCountsFromTheReply,
    TheStoreChangesUnderOthers,
    GrantsOfEarlierEpochsCount,
}

/// A claim in flight to a store or, once granted, back from it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Claim {
    epoch: u16,
    left: u8,
    granted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct StoreHold {
    store: usize,
    epoch: u16,
    left: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ProcessState {
    lease: AccessLease,
    request: Option<AccessRequest>,
    reply: Option<(u64, AccessReply)>,
    /// A request that its sender gave up on, and that may still arrive.
    late: Option<AccessRequest>,
    claims: [Option<Claim>; 2],
    hold: Option<StoreHold>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct SearchState {
    processes: [ProcessState; 2],
    record: AccessRecord,
    /// The holder in each store, and its remaining ticks.
    locks: [Option<(usize, u8)>; 2],
    granted_in: u16,
    /// In ticks.
    lease: u8,
    /// How many more access requests may be abandoned and arrive late.
    late: u8,
}

fn index(store: WhichStore) -> usize {
    usize::from(store == WhichStore::Second)
}

fn tick(left: u8) -> Option<u8> {
    left.checked_sub(1).filter(|left| *left > 0)
}

impl SearchState {
    fn next(&self, rules: Rules) -> Vec<SearchState> {
        let mut all = vec![self.later(rules)];
        for at in 0..self.processes.len() {
            self.access_steps(rules, at, &mut all);
            for store in 0..2 {
                self.claim_steps(rules, (at, store), &mut all);
            }
            if self.processes[at].hold.is_some() {
                all.push(self.with(at, |process| process.hold = None));
            }
        }
        all.retain(|next| next != self && next.record.epoch <= 1 + CHANGES);
        all
    }

    fn with(&self, at: usize, change: impl FnOnce(&mut ProcessState)) -> SearchState {
        let mut next = self.clone();
        change(&mut next.processes[at]);
        next
    }

    fn later(&self, rules: Rules) -> SearchState {
        let mut next = self.clone();
        for entry in &mut next.record.clients {
            entry.end = entry.end.before(TICK);
        }
        next.record.clients.retain(|entry| entry.end > NOW);
        for process in &mut next.processes {
            let lease = &mut process.lease;
            lease.sent_at = lease.sent_at.map(|at| at.before(TICK)).filter(|at| *at + ACCESS > NOW);
            if lease.sent_at.is_none() && rules != Rules::AccessCountsFromTheReply {
                process.reply = None;
            }
            lease.access = lease
                .access
                .map(|access| Access { end: access.end.before(TICK), ..access })
                .filter(|access| access.end > NOW);
            process.hold = process
                .hold
                .take()
                .and_then(|hold| Some(StoreHold { left: tick(hold.left)?, ..hold }));
            for claim in &mut process.claims {
                // A claim that is too old to count may still arrive.
                *claim = claim
                    .take()
                    .map(|claim| Claim { left: claim.left.saturating_sub(1), ..claim })
                    .filter(|claim| !claim.granted || claim.left > 0);
            }
        }
        next.locks = next.locks.map(|lock| lock.and_then(|(by, left)| Some((by, tick(left)?))));
        next
    }

    fn access_steps(&self, rules: Rules, at: usize, all: &mut Vec<SearchState>) {
        let process = &self.processes[at];
        let free = process.hold.is_none() || rules == Rules::AccessIsGivenUpByAHolder;
        let mut wishes = Vec::new();
        if free && rules != Rules::NoAccessLeases {
            wishes.push(AccessWish::Join { store: WhichStore::First, either: true });
            wishes.push(AccessWish::Join { store: WhichStore::Second, either: false });
            wishes.extend(process.lease.access(NOW).map(|_| AccessWish::Leave));
        }
        wishes.extend(
            process.lease.access(NOW).map(|access| AccessWish::Renew { epoch: access.epoch }),
        );
        for wish in wishes {
            let mut world = self.clone();
            if let Some(request) = world.processes[at].request.take() {
                // The previous request is abandoned, and may still arrive.
                let Some(late) = self.late.checked_sub(1) else { continue };
                (world.late, world.processes[at].late) = (late, Some(request));
            }
            all.push(world.with(at, |process| {
                process.reply = None;
                let number = process.lease.send(NOW, wish);
                process.request = Some(AccessRequest {
                    client: at as u64,
                    number,
                    first: "".into(),
                    wish,
                    span: ACCESS,
                    history: "".into(),
                });
            }));
        }
        if process.request.is_some() || process.reply.is_some() {
            all.push(self.with(at, |process| (process.request, process.reply) = (None, None)));
        }
        if let Some(request) = &process.request {
            let mut next = self.with(at, |process| process.request = None);
            next.processes[at].reply = Some((request.number, next.execute(rules, request)));
            all.push(next);
        }
        if let Some(request) = &process.late {
            let mut next = self.with(at, |process| process.late = None);
            next.execute(rules, request);
            all.push(next);
        }
        if let Some((number, reply)) = &process.reply {
            all.push(self.with(at, |process| {
                process.reply = None;
                if rules == Rules::AccessCountsFromTheReply {
                    process.lease.sent_at = Some(NOW);
                }
                process.lease.answered(*number, reply, (TIMING, ACCESS));
            }));
        }
    }

    fn execute(&mut self, rules: Rules, request: &AccessRequest) -> AccessReply {
        let others = self.record.clients.clone();
        if rules == Rules::TheStoreChangesUnderOthers {
            self.record.clients.retain(|entry| entry.client == request.client);
        }
        let reply = AccessReply { others: 0, ..self.record.apply(NOW, request) };
        if rules == Rules::TheStoreChangesUnderOthers {
            self.record
                .clients
                .extend(others.into_iter().filter(|entry| entry.client != request.client));
        }
        reply
    }

    fn claim_steps(&self, rules: Rules, (at, store): (usize, usize), all: &mut Vec<SearchState>) {
        let process = &self.processes[at];
        let access = process.lease.access(NOW);
        let here = access.filter(|access| index(access.store) == store);
        let fits = process.hold.as_ref().is_none_or(|hold| hold.store == store);
        let Some(claim) = &process.claims[store] else {
            if fits && (here.is_some() || rules == Rules::NoAccessLeases) {
                let epoch = here.map_or(0, |access| access.epoch);
                all.push(self.with(at, |process| {
                    process.claims[store] = Some(Claim { epoch, left: self.lease, granted: false })
                }));
            }
            if process.hold.is_none() && self.locks[store].is_some_and(|(by, _)| by == at) {
                // The release may arrive at any time after the hold has ended.
                let mut next = self.clone();
                next.locks[store] = None;
                all.push(next);
            }
            return;
        };
        let mut next = self.with(at, |process| process.claims[store] = None);
        all.push(next.clone());
        if !claim.granted {
            if self.locks[store].is_none_or(|(by, _)| by == at) {
                next.locks[store] = Some((at, self.lease));
                next.processes[at].claims[store] =
                    Some(Claim { granted: true, ..claim.clone() }).filter(|claim| claim.left > 0);
                all.push(next);
            }
            return;
        }
        let any = access.map_or(Duration::ZERO, |access| access.end.since(NOW));
        let left = match rules {
            Rules::NoAccessLeases => Duration::MAX,
            Rules::GrantsOfEarlierEpochsCount => any,
            _ => process.lease.left(NOW, claim.epoch),
        };
        let ticks = u8::try_from(left.as_secs()).unwrap_or(u8::MAX);
        let bound = if rules == Rules::HoldsOutliveTheAccessLease && ticks > 0 {
            claim.left
        } else {
            claim.left.min(ticks)
        };
        if fits && bound > 0 {
            let left = process.hold.as_ref().map_or(bound, |hold| hold.left.max(bound));
            next.processes[at].hold = Some(StoreHold { store, epoch: claim.epoch, left });
            all.push(next);
        }
    }

    /// Returns the invariant that this state violates, given the previous state.
    fn fault(&mut self, before: &SearchState) -> Option<&'static str> {
        if self.processes.iter().all(|process| process.hold.is_some()) {
            return Some("two holders");
        }
        for (process, old) in self.processes.iter().zip(&before.processes) {
            if let (Some(hold), None) = (&process.hold, &old.hold) {
                if hold.epoch < self.granted_in {
                    return Some("token decreased");
                }
                self.granted_in = hold.epoch;
            }
        }
        None
    }

    /// This state with the two processes swapped.
    fn mirrored(&self) -> SearchState {
        let mut world = self.clone();
        world.processes.swap(0, 1);
        for process in &mut world.processes {
            for request in process.request.iter_mut().chain(&mut process.late) {
                request.client = 1 - request.client;
            }
        }
        world.record.clients.iter_mut().for_each(|entry| entry.client = 1 - entry.client);
        world.record.clients.reverse();
        world.locks = world.locks.map(|lock| lock.map(|(by, left)| (1 - by, left)));
        world
    }

    /// Only the order of a process's request numbers matters.
    fn simplify(&mut self) {
        self.record.clients.sort_by_key(|entry| entry.client);
        for (at, process) in self.processes.iter_mut().enumerate() {
            let entry = self.record.clients.iter_mut().find(|entry| entry.client == at as u64);
            let mut numbers: Vec<&mut u64> = vec![&mut process.lease.number];
            numbers.extend(entry.map(|entry| &mut entry.number));
            numbers.extend(process.request.as_mut().map(|request| &mut request.number));
            numbers.extend(process.late.as_mut().map(|request| &mut request.number));
            numbers.extend(process.reply.as_mut().map(|(number, _)| number));
            let mut sorted: Vec<u64> = numbers.iter().map(|number| **number).collect();
            sorted.sort_unstable();
            sorted.dedup();
            for number in numbers {
                *number = sorted.binary_search(number).expect("all numbers are listed") as u64;
            }
        }
    }
}

/// Visits every reachable state. Returns the first violation and the number of states.
fn search(rules: Rules, (lease, late): (u8, u8)) -> (Option<&'static str>, usize) {
    let start = SearchState { lease, late, ..SearchState::default() };
    // Store only hashes: the states themselves would take gigabytes.
    let hasher = RandomState::new();
    let mut seen = HashSet::from([hasher.hash_one(&start)]);
    let mut queue = VecDeque::from([start]);
    while let Some(world) = queue.pop_front() {
        for mut next in world.next(rules) {
            if let Some(fault) = next.fault(&world) {
                return (Some(fault), seen.len());
            }
            next.simplify();
            if seen.insert(hasher.hash_one(&next).min(hasher.hash_one(next.mirrored()))) {
                queue.push_back(next);
            }
        }
    }
    (None, seen.len())
}

#[test]
fn the_protocol_never_lets_two_hold() {
    // Leases of 2 ticks, or late requests, give 10 times as many states and no violation.
    let (fault, states) = search(Rules::Protocol, (1, 0));
    assert_eq!(fault, None);
    assert!(states > 100_000, "only {states} states were searched");
}

#[test]
fn each_weaker_protocol_is_caught() {
    let weaker = [
        (Rules::NoAccessLeases, "two holders"),
        (Rules::HoldsOutliveTheAccessLease, "two holders"),
        (Rules::AccessIsGivenUpByAHolder, "two holders"),
        (Rules::AccessCountsFromTheReply, "two holders"),
        (Rules::TheStoreChangesUnderOthers, "two holders"),
        (Rules::GrantsOfEarlierEpochsCount, "token decreased"),
    ];
    for (rules, fault) in weaker {
        assert_eq!(search(rules, (2, 0)).0, Some(fault), "{rules:?}");
    }
}

fn request(number: u64, client: u64, wish: AccessWish) -> AccessRequest {
    AccessRequest {
        client,
        number,
        first: "redis://a".into(),
        wish,
        span: TICK * 60,
        history: "1".into(),
    }
}

fn join(store: WhichStore) -> AccessWish {
    AccessWish::Join { store, either: false }
}

#[test]
fn after_the_last_change_locks_stay_in_the_database() {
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
    assert_eq!((last.store, last.epoch), (WhichStore::Second, Token::MAX_EPOCH - 1));
    assert!(last.is_final());
    assert!(change(WhichStore::Second).granted);
}

#[test]
fn a_request_that_comes_behind_a_later_one_does_nothing() {
    let mut record = AccessRecord::default();
    assert!(record.apply(NOW, &request(2, 1, join(WhichStore::Second))).granted);
    for late in [join(WhichStore::First), AccessWish::Leave] {
        assert!(!record.apply(NOW, &request(1, 1, late)).granted);
    }
    let other = record.apply(NOW, &request(1, 2, join(WhichStore::First)));
    assert_eq!((other.granted, other.store, other.others), (false, WhichStore::Second, 1));
}

#[test]
fn after_a_fail_over_of_the_database_all_access_leases_end_before_a_new_one_is_granted() {
    let mut record = AccessRecord::default();
    let after = |request| AccessRequest { history: "2".into(), ..request };
    assert!(record.apply(NOW, &request(1, 1, join(WhichStore::First))).granted);
    let refused = record.apply(NOW, &after(request(1, 2, join(WhichStore::First))));
    assert_eq!((refused.granted, refused.closed_for), (false, TICK * 60));
    let text = record.write(NOW);
    let mut record = AccessRecord::read(&text, NOW).unwrap();
    let mut grants = |ticks: u32, next| record.apply(NOW + TICK * ticks, &after(next)).granted;
    assert!(grants(1, request(2, 1, AccessWish::Renew { epoch: 1 })));
    assert!(!grants(59, request(2, 2, join(WhichStore::First))));
    assert!(grants(60, request(3, 2, join(WhichStore::First))));
}

#[test]
fn a_record_is_read_with_the_requests_that_were_appended() {
    let mut record = AccessRecord::default();
    record.apply(NOW, &request(1, 1, join(WhichStore::Second)));
    let mut text = record.write(NOW);
    let wishes = [join(WhichStore::Second), AccessWish::Renew { epoch: 2 }, AccessWish::Leave];
    for (number, wish) in (1..).zip(wishes) {
        let request = request(number, 2, wish);
        text += &alloc::format!("+{} {}", number * 1_000_000, request.line());
        record.apply(NOW + TICK * number as u32, &request);
        assert_eq!(AccessRecord::read(&text, NOW), Ok(record.clone()), "{text}");
    }
    assert!(AccessRecord::read("2 later", NOW).is_err());
}

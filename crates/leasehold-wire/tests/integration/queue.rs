//! The queue that the scripts maintain: order, entries, grants, and the cost of each call.

use crate::support::{Connection, Server};
use leasehold_core::{ClaimId, ClaimOptions, LeaseTerms, ReleaseMode, ReqNo, ResourceName};
use leasehold_wire::{
    ClaimOutcome, Keys, LockView, Push, ReleaseOutcome, RenewOutcome, Reply, Space, claim, inspect,
    release, renew,
};
use std::time::Duration;

const SECOND: i64 = 1_000_000;

/// Terms under which nothing expires during a test.
const LASTING: LeaseTerms = LeaseTerms {
    ttl: Duration::from_secs(90),
    lock_delay: Duration::ZERO,
    place_life: Duration::from_secs(60),
    place_margin: Duration::from_secs(1),
};

/// A lock on a dedicated server. Claims are identified by their serial numbers.
struct Lock {
    connection: Connection,
    keys: Keys,
    server: Server,
}

impl Lock {
    /// Held by a foreign client.
    fn held() -> Lock {
        Lock::held_on(Server::start())
    }

    fn held_on(server: Server) -> Lock {
        let keys =
            Space::new(Space::DEFAULT_PREFIX).unwrap().keys(&ResourceName::new("r").unwrap());
        let mut lock = Lock { connection: server.connect(), keys, server };
        lock.set("foreign");
        lock
    }

    /// Held by claim 1, with the value that allows for waiters.
    fn held_by_one() -> Lock {
        let mut lock = Lock::held();
        lock.set(&held_by(1));
        lock
    }

    fn set(&mut self, value: &str) {
        self.connection.send(&["SET", &self.keys.lock, value, "PX", "60000"]);
    }

    /// Sends a request that must be queued.
    fn wait(&mut self, serial: u64, no: u32) {
        self.wait_for_spare(serial, no, 0);
    }

    fn wait_for_spare(&mut self, serial: u64, no: u32, spare: u32) {
        let ask = ClaimOptions { no: ReqNo(no), first: no == 1, wait: true, spare };
        let reply = self.connection.call(&claim(self.keys.clone(), id(serial), LASTING, ask));
        assert!(
            matches!(ClaimOutcome::read(&reply), Ok(ClaimOutcome::Queued(_))),
            "{serial}: {reply:?}"
        );
    }

    fn release(&mut self, serial: u64) -> ReleaseOutcome {
        let call =
            release(self.keys.clone(), id(serial), ReleaseMode::Own { keep: Duration::ZERO });
        ReleaseOutcome::read(&self.connection.call(&call)).unwrap()
    }

    /// Appends a queue entry with the given remaining time and grant margin. Returns its expiry.
    /// All times are in µs.
    fn enter(&mut self, serial: u64, (left, margin): (i64, i64)) -> u64 {
        let until = self.now_us().checked_add_signed(left).unwrap();
        self.connection.send(&["RPUSH", &self.keys.queue, &id(serial).to_string()]);
        self.set_place(serial, &format!("1 {until} {margin} 0 0"));
        until
    }

    fn set_place(&mut self, serial: u64, place: &str) {
        self.connection.send(&["HSET", &self.keys.places, &id(serial).to_string(), place]);
    }

    fn now_us(&mut self) -> u64 {
        let Reply::List(time) = self.connection.send(&["TIME"]) else { panic!("TIME is a list") };
        let [seconds, micros] =
            [&time[0], &time[1]].map(|number| text(number).parse::<u64>().unwrap());
        seconds * 1_000_000 + micros
    }

    /// The claims in the queue, in order.
    fn queue(&mut self) -> Vec<u64> {
        let Reply::List(claims) = self.connection.send(&["LRANGE", &self.keys.queue, "0", "-1"])
        else {
            panic!("a list")
        };
        claims.iter().map(|claim| text(claim).parse::<ClaimId>().unwrap().serial()).collect()
    }

    fn value(&mut self) -> String {
        text(&self.connection.send(&["GET", &self.keys.lock]))
    }

    fn has_no_queue(&mut self) -> bool {
        self.connection.send(&["EXISTS", &self.keys.queue, &self.keys.places]) == Reply::Int(0)
    }

    /// Runs `work` and returns how often it called each command.
    fn commands(&mut self, work: impl FnOnce(&mut Lock)) -> Vec<String> {
        self.connection.send(&["CONFIG", "RESETSTAT"]);
        work(self);
        let stats = text(&self.connection.send(&["INFO", "commandstats"]));
        let mut calls: Vec<String> =
            stats.lines().filter_map(|line| Some(line.split_once(",usec")?.0.to_owned())).collect();
        calls.sort();
        calls
    }
}

fn id(serial: u64) -> ClaimId {
    ClaimId::new(1, serial)
}

/// The lock's value after a queued claim was granted.
fn held_by(serial: u64) -> String {
    format!("{}+0", id(serial))
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bytes(bytes) => String::from_utf8(bytes.clone()).unwrap(),
        Reply::Nil => String::new(),
        other => panic!("{other:?} is not a string"),
    }
}

#[test]
fn a_waiter_keeps_its_rank_and_a_withdrawal_removes_it_wherever_it_stands() {
    let mut lock = Lock::held();
    let mut left: Vec<u64> = (1..=200).collect();
    left.iter().for_each(|serial| lock.wait(*serial, 1));
    for step in 0..200 {
        let serial = (step * 7 + 3) % 200 + 1;
        lock.wait(serial, 2);
        assert_eq!(lock.queue(), left, "{serial} keeps its position");
        assert_eq!(lock.release(serial), ReleaseOutcome::Released);
        assert!(matches!(lock.release(serial), ReleaseOutcome::Taken(_)));
        left.retain(|other| *other != serial);
        assert_eq!(lock.queue(), left);
    }
    assert!(lock.has_no_queue());
}

#[test]
fn a_waiters_next_request_runs_the_same_commands_however_long_the_queue_is() {
    let commands = [2, 2_000].map(|waiters| {
        let mut lock = Lock::held();
        (1..=waiters).for_each(|serial| lock.wait(serial, 1));
        lock.commands(|lock| lock.wait(waiters / 2, 2))
    });
    assert_eq!(commands[0], commands[1]);
    assert!(
        !commands[0].iter().any(|calls| calls.contains("lrem")),
        "nothing searches the queue: {:?}",
        commands[0]
    );
}

#[test]
fn of_two_requests_that_overtake_each_other_one_place_is_left() {
    let mut lock = Lock::held();
    // The first request of claim 1 arrives after its second.
    lock.wait(1, 2);
    lock.wait(2, 1);
    lock.wait(1, 1);
    assert_eq!(lock.queue(), [1, 2]);
    assert_eq!(lock.release(1), ReleaseOutcome::Released);
    assert_eq!(lock.queue(), [2]);
}

#[test]
fn a_claim_whose_place_has_expired_regains_its_rank_unless_a_grant_has_passed_it() {
    let mut lock = Lock::held_by_one();
    lock.enter(8, (-SECOND, 0));
    lock.enter(9, (-SECOND, 0));
    lock.wait(2, 1);

    lock.wait(9, 2);
    assert_eq!(lock.queue(), [8, 9, 2]);
    lock.release(1);
    assert_eq!(lock.value(), held_by(9), "an expired entry is never granted");
    lock.wait(8, 2);
    assert_eq!(lock.queue(), [2, 8]);
}

#[test]
fn a_waiter_is_shown_as_long_as_its_place_lives() {
    let mut lock = Lock::held();
    lock.enter(1, (-SECOND, 0));
    let shown = |lock: &mut Lock| {
        LockView::read(&lock.connection.call(&inspect(lock.keys.clone(), 9))).unwrap().waiters.len()
    };
    assert_eq!(shown(&mut lock), 0);
    lock.wait(1, 2);
    assert_eq!(shown(&mut lock), 1);
}

#[test]
fn a_place_never_gets_shorter_and_keeps_its_largest_number_but_takes_the_rest_from_the_last_request()
 {
    let (soon, long) = (20 * SECOND, 600 * SECOND);
    for (number, left) in [(9, long), (9, soon), (1, long), (1, soon)] {
        let mut lock = Lock::held();
        let until = lock.enter(1, (left, 5));
        lock.set_place(1, &format!("{number} {until} 5 7 3"));
        let least = lock.now_us() + 60 * SECOND as u64;
        lock.wait_for_spare(1, 2, 16);
        let place = text(&lock.connection.send(&["HGET", &lock.keys.places, &id(1).to_string()]));
        let [no, now_until, rest] = place.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("{place}")
        };
        assert_eq!((no, rest), (&*number.max(2).to_string(), "1000000 0 16"));
        let now_until: u64 = now_until.parse().unwrap();
        assert!(
            if left == long { now_until == until } else { now_until >= least },
            "{now_until} after {until}"
        );
    }
}

#[test]
fn a_place_that_no_client_of_ours_wrote_counts_for_nothing() {
    let mut lock = Lock::held_by_one();
    for serial in [2, 3] {
        lock.enter(serial, (60 * SECOND, 0));
        lock.set_place(serial, "foreign");
    }
    lock.wait(2, 2);
    assert_eq!(lock.queue(), [3, 2]);
    assert_eq!(lock.release(1), ReleaseOutcome::Released);
    assert_eq!(lock.value(), held_by(2));
}

#[test]
fn a_granted_waiter_holds_for_the_rest_of_its_place() {
    let mut lock = Lock::held_by_one();
    let until = lock.enter(2, (50 * SECOND, SECOND));
    assert_eq!(lock.release(1), ReleaseOutcome::Released);
    assert_eq!(lock.value(), held_by(2));
    // Redis 6.2 has no PEXPIRETIME.
    let time = "local t = redis.call('TIME') return t[1] * 1000 + math.floor(t[2] / 1000) + redis.call('PTTL', KEYS[1])";
    let Reply::Int(end_ms) = lock.connection.send(&["EVAL", time, "1", &lock.keys.lock]) else {
        panic!("a number")
    };
    let end = end_ms.unsigned_abs() * 1_000;
    assert!((until - 1_000..until + 5_000).contains(&end), "{end}, expected {until}");
    assert!(lock.has_no_queue());
}

#[test]
fn a_granted_waiter_has_enough_of_its_place_left() {
    // The first entry's remaining time and margin in seconds, and the expected holder and waiters.
    for (left, margin, holder, waits) in
        [(-5, 0, 3, vec![]), (9, 10, 3, vec![2]), (11, 10, 2, vec![3])]
    {
        let mut lock = Lock::held_by_one();
        lock.enter(2, (left * SECOND, margin * SECOND));
        lock.enter(3, (50 * SECOND, SECOND));
        assert_eq!(lock.release(1), ReleaseOutcome::Released);
        assert_eq!((lock.value(), lock.queue()), (held_by(holder), waits), "{left}");
    }
}

#[test]
fn a_release_that_is_cut_short_still_holds_whether_the_first_waiter_is_dead_or_late() {
    for first in [(-1, 0), (5 * SECOND, 10 * SECOND)] {
        let mut lock = Lock::held_by_one();
        let places = [first].into_iter().chain([(-1, 0); 100]).chain([(60 * SECOND, 0)]);
        (2..).zip(places).for_each(|(serial, place)| _ = lock.enter(serial, place));
        assert_eq!(lock.release(1), ReleaseOutcome::Again);
        assert_eq!(lock.value(), held_by(1));
        assert_eq!(lock.release(1), ReleaseOutcome::Released);
        assert_eq!(lock.value(), held_by(103));
    }
}

#[test]
fn a_request_for_a_free_lock_is_granted_behind_any_number_of_late_waiters() {
    let mut lock = Lock::held();
    (2..=150).for_each(|serial| _ = lock.enter(serial, (5 * SECOND, 10 * SECOND)));
    lock.connection.send(&["DEL", &lock.keys.lock]);
    let ask = ClaimOptions { no: ReqNo(1), first: true, wait: true, spare: 0 };
    let reply = lock.connection.call(&claim(lock.keys.clone(), id(1), LASTING, ask));
    assert!(matches!(ClaimOutcome::read(&reply), Ok(ClaimOutcome::Granted { .. })), "{reply:?}");
    assert_eq!(lock.queue(), (2..=150).collect::<Vec<_>>(), "they keep their positions");
}

#[test]
fn a_grant_names_the_counter_however_large_and_what_was_set_aside_behind_it() {
    for counter in [0, 9_999_998, 9_999_999, 1_699_999_999_999_999, (1 << 53) - 3] {
        let mut lock = Lock::held_by_one();
        lock.connection.send(&["SET", &lock.keys.counter, &counter.to_string()]);
        let mut messages = lock.server.connect();
        messages.send(&["SUBSCRIBE", &format!("{}{:016x}", lock.keys.channels, 1)]);
        lock.wait_for_spare(2, 1, 16);
        // No spare tokens if the counter would overtake the clock.
        let spare = if counter < lock.now_us() { 16 } else { 0 };
        assert_eq!(lock.release(1), ReleaseOutcome::Released);
        let Reply::List(message) = messages.receive() else { panic!("a message") };
        let granted = Push::Granted { claim: id(2), ask: ReqNo(1), counter: counter + 1, spare };
        assert_eq!(Push::read(text(&message[2]).as_bytes()), Some(granted));
        let last = text(&lock.connection.send(&["GET", &lock.keys.counter]));
        assert_eq!(last, (counter + 1 + u64::from(spare)).to_string());
    }
}

#[test]
fn a_claim_that_gives_back_is_not_granted_by_a_place_that_it_left_behind() {
    for others in [0, 1] {
        let mut lock = Lock::held_by_one();
        (1..=1 + others).for_each(|serial| _ = lock.enter(serial, (60 * SECOND, 0)));
        assert_eq!(lock.release(1), ReleaseOutcome::Released);
        assert_eq!(lock.value(), if others > 0 { held_by(2) } else { String::new() });
        assert!(lock.has_no_queue());
    }
}

#[test]
fn with_memory_short_holders_renew_and_release_and_waiters_are_granted_but_nobody_new() {
    let mut lock = Lock::held_on(Server::start());
    lock.set(&held_by(1));
    lock.wait(2, 1);
    lock.connection.send(&["SET", &lock.keys.counter, "1"]);
    lock.connection.send(&["CONFIG", "SET", "maxmemory", "1"]);

    let renewal = lock.connection.call(&renew(lock.keys.clone(), id(1), LASTING, 16));
    assert_eq!(
        RenewOutcome::read(&renewal),
        Ok(RenewOutcome::Renewed { others_wait: true, tokens: (17, 16) })
    );
    assert_eq!(lock.release(1), ReleaseOutcome::Released);
    assert_eq!(lock.value(), held_by(2));
    assert_eq!(lock.release(2), ReleaseOutcome::Released);
    let ask = ClaimOptions { no: ReqNo(1), first: true, wait: true, spare: 0 };
    let refused = lock.connection.try_call(&claim(lock.keys.clone(), id(3), LASTING, ask));
    assert!(matches!(&refused, Reply::Error(code, _) if code == "OOM"), "{refused:?}");
    assert!(lock.value().is_empty() && lock.has_no_queue());
}

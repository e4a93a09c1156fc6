//! The queue that the scripts maintain: order, entries, grants, and the cost of each call.

use crate::support::{Connection, Server};
use leasehold_core::{ClaimId, ClaimOptions, LeaseTerms, ReleaseMode, ReqNo, ResourceName};
use leasehold_wire::recovery::MIN_COUNTER;
use leasehold_wire::{
    ClaimOutcome, Keys, LockCall, LockView, Push, ReleaseOutcome, RenewOutcome, Reply, Space,
    claim, inspect, raise, release, renew,
};
use std::assert_matches;
use std::time::Duration;

const SECOND_US: i64 = 1_000_000;

/// Terms under which nothing expires during a test.
const LONG_TERMS: LeaseTerms = LeaseTerms {
    ttl: Duration::from_secs(90),
    lock_delay: Duration::ZERO,
    entry_ttl: Duration::from_mins(1),
    heartbeat_interval: Duration::from_secs(1),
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
        let keys = Space::new(Space::DEFAULT_PREFIX)
            .unwrap()
            .keys(&ResourceName::new("r").unwrap());
        let mut lock = Lock {
            connection: server.connect(),
            keys,
            server,
        };
        lock.connection.call(&raise(&lock.keys.counter));
        lock.set("foreign");
        lock
    }

    /// Held by claim 1, with the value that allows for waiters.
    fn held_by_first_claim() -> Lock {
        let mut lock = Lock::held();
        lock.set(&held_by(1));
        lock
    }

    fn set(&mut self, value: &str) {
        self.connection
            .send(&["SET", &self.keys.lock, value, "PX", "60000"]);
    }

    /// Sends a request that must be queued.
    fn enqueue(&mut self, serial: u64, request_no: u32) {
        self.enqueue_with_spare(serial, request_no, 0);
    }

    fn enqueue_with_spare(&mut self, serial: u64, request_no: u32, spare: u32) {
        let options = ClaimOptions {
            no: ReqNo(request_no),
            first: request_no == 1,
            wait: true,
            spare,
        };
        let reply = self.connection.call(&claim(
            self.keys.clone(),
            claim_id(serial),
            LONG_TERMS,
            options,
        ));
        assert_matches!(
            ClaimOutcome::read(&reply),
            Ok(ClaimOutcome::Queued(_)),
            "{serial}: {reply:?}"
        );
    }

    fn release(&mut self, serial: u64) -> ReleaseOutcome {
        let call = release(
            self.keys.clone(),
            claim_id(serial),
            ReleaseMode::Own {
                keep: Duration::ZERO,
            },
        );
        ReleaseOutcome::read(&self.connection.call(&call)).unwrap()
    }

    /// Appends a queue entry with the given remaining time and grant margin. Returns its expiry.
    /// All times are in µs.
    fn insert_entry(&mut self, serial: u64, (remaining, margin): (i64, i64)) -> u64 {
        let expiry = self.now_us().checked_add_signed(remaining).unwrap();
        self.connection
            .send(&["RPUSH", &self.keys.queue, &claim_id(serial).to_string()]);
        self.set_entry(serial, &format!("1 {expiry} {margin} 0 0"));
        expiry
    }

    fn set_entry(&mut self, serial: u64, entry: &str) {
        self.connection.send(&[
            "HSET",
            &self.keys.places,
            &claim_id(serial).to_string(),
            entry,
        ]);
    }

    fn now_us(&mut self) -> u64 {
        let Reply::List(time) = self.connection.send(&["TIME"]) else {
            panic!("TIME is a list")
        };
        let [seconds, micros] =
            [&time[0], &time[1]].map(|number| text(number).parse::<u64>().unwrap());
        seconds * 1_000_000 + micros
    }

    /// The claims in the queue, in order.
    fn queue(&mut self) -> Vec<u64> {
        let Reply::List(claims) = self
            .connection
            .send(&["LRANGE", &self.keys.queue, "0", "-1"])
        else {
            panic!("a list")
        };
        claims
            .iter()
            .map(|claim| text(claim).parse::<ClaimId>().unwrap().serial())
            .collect()
    }

    fn value(&mut self) -> String {
        text(&self.connection.send(&["GET", &self.keys.lock]))
    }

    fn has_no_queue(&mut self) -> bool {
        self.connection
            .send(&["EXISTS", &self.keys.queue, &self.keys.places])
            == Reply::Int(0)
    }

    /// Runs `work` and returns how often it called each command.
    fn count_commands(&mut self, work: impl FnOnce(&mut Lock)) -> Vec<String> {
        self.connection.send(&["CONFIG", "RESETSTAT"]);
        work(self);
        let stats = text(&self.connection.send(&["INFO", "commandstats"]));
        let mut calls: Vec<String> = stats
            .lines()
            .filter_map(|line| Some(line.split_once(",usec")?.0.to_owned()))
            .collect();
        calls.sort();
        calls
    }
}

fn claim_id(serial: u64) -> ClaimId {
    ClaimId::new(1, serial)
}

/// The lock's value after a queued claim was granted.
fn held_by(serial: u64) -> String {
    format!("{}+0", claim_id(serial))
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bytes(bytes) => String::from_utf8(bytes.clone()).unwrap(),
        Reply::Nil => String::new(),
        other => panic!("{other:?} is not a string"),
    }
}

#[test]
fn waiter_keeps_position_until_it_withdraws() {
    let mut lock = Lock::held();
    let mut expected: Vec<u64> = (1..=200).collect();
    expected.iter().for_each(|serial| lock.enqueue(*serial, 1));
    for step in 0..200 {
        let serial = (step * 7 + 3) % 200 + 1;
        lock.enqueue(serial, 2);
        assert_eq!(lock.queue(), expected, "{serial} keeps its position");
        assert_eq!(lock.release(serial), ReleaseOutcome::Released);
        assert_matches!(lock.release(serial), ReleaseOutcome::Taken(_));
        expected.retain(|other| *other != serial);
        assert_eq!(lock.queue(), expected);
    }
    assert!(lock.has_no_queue());
}

#[test]
fn heartbeat_cost_is_independent_of_queue_length() {
    let commands = [2, 2_000].map(|waiters| {
        let mut lock = Lock::held();
        (1..=waiters).for_each(|serial| lock.enqueue(serial, 1));
        lock.count_commands(|lock| lock.enqueue(waiters / 2, 2))
    });
    assert_eq!(commands[0], commands[1]);
    assert!(
        !commands[0].iter().any(|calls| calls.contains("lrem")),
        "nothing searches the queue: {:?}",
        commands[0]
    );
}

#[test]
fn reordered_requests_leave_one_entry() {
    let mut lock = Lock::held();
    // The first request of claim 1 arrives after its second.
    lock.enqueue(1, 2);
    lock.enqueue(2, 1);
    lock.enqueue(1, 1);
    assert_eq!(lock.queue(), [1, 2]);
    assert_eq!(lock.release(1), ReleaseOutcome::Released);
    assert_eq!(lock.queue(), [2]);
}

#[test]
fn expired_entry_keeps_position_until_grant_skips_it() {
    let mut lock = Lock::held_by_first_claim();
    lock.insert_entry(8, (-SECOND_US, 0));
    lock.insert_entry(9, (-SECOND_US, 0));
    lock.enqueue(2, 1);

    lock.enqueue(9, 2);
    assert_eq!(lock.queue(), [8, 9, 2]);
    lock.release(1);
    assert_eq!(
        lock.value(),
        held_by(9),
        "an expired entry is never granted"
    );
    lock.enqueue(8, 2);
    assert_eq!(lock.queue(), [2, 8]);
}

#[test]
fn waiter_is_listed_until_its_entry_expires() {
    let mut lock = Lock::held();
    lock.insert_entry(1, (-SECOND_US, 0));
    let waiter_count = |lock: &mut Lock| {
        LockView::read(&lock.connection.call(&inspect(lock.keys.clone(), 9)))
            .unwrap()
            .waiters
            .len()
    };
    assert_eq!(waiter_count(&mut lock), 0);
    lock.enqueue(1, 2);
    assert_eq!(waiter_count(&mut lock), 1);
}

#[test]
fn only_a_later_request_shortens_an_entry() {
    let short = 20 * SECOND_US;
    let long = 600 * SECOND_US;

    for (number, remaining) in [(9, long), (9, short), (2, long), (1, long), (1, short)] {
        let mut lock = Lock::held();
        let expiry = lock.insert_entry(1, (remaining, 5));
        lock.set_entry(1, &format!("{number} {expiry} 5 7 3"));
        let min_expiry = lock.now_us() + 60 * SECOND_US as u64;
        lock.enqueue_with_spare(1, 2, 16);
        let entry =
            text(
                &lock
                    .connection
                    .send(&["HGET", &lock.keys.places, &claim_id(1).to_string()]),
            );

        let [request_no, new_expiry, rest] = entry.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("{entry}")
        };
        assert_eq!(
            (request_no, rest),
            (&*number.max(2).to_string(), "1000000 0 16")
        );

        let new_expiry: u64 = new_expiry.parse().unwrap();
        assert!(
            if remaining == long && number >= 2 {
                new_expiry == expiry
            } else {
                (min_expiry..min_expiry + 60 * SECOND_US as u64).contains(&new_expiry)
            },
            "{new_expiry} after {expiry}"
        );
    }
}

#[test]
fn foreign_entry_is_ignored() {
    let mut lock = Lock::held_by_first_claim();
    for serial in [2, 3] {
        lock.insert_entry(serial, (60 * SECOND_US, 0));
        lock.set_entry(serial, "foreign");
    }
    lock.enqueue(2, 2);
    assert_eq!(lock.queue(), [3, 2]);
    assert_eq!(lock.release(1), ReleaseOutcome::Released);
    assert_eq!(lock.value(), held_by(2));
}

#[test]
fn granted_waiter_holds_until_its_entry_would_expire() {
    let mut lock = Lock::held_by_first_claim();
    let expiry = lock.insert_entry(2, (50 * SECOND_US, SECOND_US));
    assert_eq!(lock.release(1), ReleaseOutcome::Released);
    assert_eq!(lock.value(), held_by(2));

    // Redis 6.2 has no PEXPIRETIME.
    let script = "local t = redis.call('TIME') return t[1] * 1000 + math.floor(t[2] / 1000) + redis.call('PTTL', KEYS[1])";
    let Reply::Int(lease_end_ms) = lock
        .connection
        .send(&["EVAL", script, "1", &lock.keys.lock])
    else {
        panic!("a number")
    };
    let lease_end = lease_end_ms.unsigned_abs() * 1_000;
    assert!(
        (expiry - 1_000..expiry + 5_000).contains(&lease_end),
        "{lease_end}, expected {expiry}"
    );
    assert!(lock.has_no_queue());
}

#[test]
fn grant_skips_entries_that_expire_within_margin() {
    // The first entry's remaining time and margin in seconds, and the expected holder and waiters.
    for (ttl, margin, holder, waiters) in [
        (-5, 0, 3, vec![]),
        (9, 10, 3, vec![2]),
        (11, 10, 2, vec![3]),
    ] {
        let mut lock = Lock::held_by_first_claim();
        lock.insert_entry(2, (ttl * SECOND_US, margin * SECOND_US));
        lock.insert_entry(3, (50 * SECOND_US, SECOND_US));

        assert_eq!(lock.release(1), ReleaseOutcome::Released);

        assert_eq!(
            (lock.value(), lock.queue()),
            (held_by(holder), waiters),
            "{ttl}"
        );
    }
}

#[test]
fn unfinished_release_keeps_lock_held() {
    for first in [(-1, 0), (5 * SECOND_US, 10 * SECOND_US)] {
        let mut lock = Lock::held_by_first_claim();
        let entries = [first]
            .into_iter()
            .chain([(-1, 0); 100])
            .chain([(60 * SECOND_US, 0)]);
        (2..)
            .zip(entries)
            .for_each(|(serial, entry)| _ = lock.insert_entry(serial, entry));
        assert_eq!(lock.release(1), ReleaseOutcome::Again);
        assert_eq!(lock.value(), held_by(1));
        assert_eq!(lock.release(1), ReleaseOutcome::Released);
        assert_eq!(lock.value(), held_by(103));
    }
}

#[test]
fn free_lock_is_granted_despite_many_late_waiters() {
    let mut lock = Lock::held();
    (2..=150).for_each(|serial| _ = lock.insert_entry(serial, (5 * SECOND_US, 10 * SECOND_US)));
    lock.connection.send(&["DEL", &lock.keys.lock]);
    let options = ClaimOptions {
        no: ReqNo(1),
        first: true,
        wait: true,
        spare: 0,
    };

    let reply = lock
        .connection
        .call(&claim(lock.keys.clone(), claim_id(1), LONG_TERMS, options));

    assert_matches!(
        ClaimOutcome::read(&reply),
        Ok(ClaimOutcome::Granted { .. }),
        "{reply:?}"
    );
    assert_eq!(
        lock.queue(),
        (2..=150).collect::<Vec<_>>(),
        "they keep their positions"
    );
}

#[test]
fn grant_message_has_exact_counter_and_spare_tokens() {
    for counter in [
        MIN_COUNTER,
        MIN_COUNTER + 9_999_998,
        MIN_COUNTER + 9_999_999,
        1_699_999_999_999_999,
        (1 << 53) - 3,
    ] {
        let mut lock = Lock::held_by_first_claim();
        lock.connection
            .send(&["SET", &lock.keys.counter, &counter.to_string()]);
        let mut messages = lock.server.connect();
        messages.send(&["SUBSCRIBE", &format!("{}{:016x}", lock.keys.channels, 1)]);
        lock.enqueue_with_spare(2, 1, 16);

        // No spare tokens if the counter would overtake the clock.
        let spare = if counter < lock.now_us() { 16 } else { 0 };
        assert_eq!(lock.release(1), ReleaseOutcome::Released);

        let Reply::List(message) = messages.receive() else {
            panic!("a message")
        };
        let granted = Push::Granted {
            claim: claim_id(2),
            ask: ReqNo(1),
            counter: counter + 1,
            spare,
        };
        assert_eq!(Push::read(text(&message[2]).as_bytes()), Some(granted));

        let last = text(&lock.connection.send(&["GET", &lock.keys.counter]));
        assert_eq!(last, (counter + 1 + u64::from(spare)).to_string());
    }
}

#[test]
fn releasing_claim_is_not_granted_by_its_stale_entry() {
    for others in [0, 1] {
        let mut lock = Lock::held_by_first_claim();
        (1..=1 + others).for_each(|serial| _ = lock.insert_entry(serial, (60 * SECOND_US, 0)));
        assert_eq!(lock.release(1), ReleaseOutcome::Released);
        assert_eq!(
            lock.value(),
            if others > 0 {
                held_by(2)
            } else {
                String::new()
            }
        );
        assert!(lock.has_no_queue());
    }
}

#[test]
fn out_of_memory_rejects_only_new_claims() {
    let mut lock = Lock::held_on(Server::start());
    lock.set(&held_by(1));
    lock.enqueue(2, 1);
    lock.connection
        .send(&["SET", &lock.keys.counter, &MIN_COUNTER.to_string()]);
    lock.connection.send(&["CONFIG", "SET", "maxmemory", "1"]);

    let renewal = lock
        .connection
        .call(&renew(lock.keys.clone(), claim_id(1), LONG_TERMS, 16));
    assert_eq!(
        RenewOutcome::read(&renewal),
        Ok(RenewOutcome::Renewed {
            others_wait: true,
            tokens: (MIN_COUNTER + 16, 16)
        })
    );
    assert_eq!(lock.release(1), ReleaseOutcome::Released);
    assert_eq!(lock.value(), held_by(2));
    assert_eq!(lock.release(2), ReleaseOutcome::Released);
    let options = ClaimOptions {
        no: ReqNo(1),
        first: true,
        wait: true,
        spare: 0,
    };
    let rejected =
        lock.connection
            .try_call(&claim(lock.keys.clone(), claim_id(3), LONG_TERMS, options));
    assert_matches!(&rejected, Reply::Error(code, _) if code == "OOM");
    assert!(lock.value().is_empty() && lock.has_no_queue());
}

/// Queues a skippable claim of another client, which listens on the returned connection if asked to.
fn enqueue_skippable(lock: &mut Lock, id: ClaimId, listens: bool) -> Connection {
    let mut listener = lock.server.connect();
    if listens {
        let channel = Space::new(Space::DEFAULT_PREFIX)
            .unwrap()
            .channel(id.client());
        listener.send(&["SUBSCRIBE", &channel]);
    }

    let options = ClaimOptions {
        no: ReqNo(1),
        first: true,
        wait: true,
        spare: 0,
    };
    let call = claim(lock.keys.clone(), id, LONG_TERMS, options);
    lock.connection.call(&call.skippable());
    listener
}

#[test]
fn only_waiter_that_stopped_listening_is_skipped() {
    for (next_listens, rule) in [
        (true, "+pubsub"),
        (false, "+pubsub"),
        (true, "-pubsub"),
        (false, "-pubsub"),
    ] {
        let mut lock = Lock::held_by_first_claim();
        lock.connection.send(&["ACL", "SETUSER", "default", rule]);
        let _killed = enqueue_skippable(&mut lock, ClaimId::new(2, 2), true);
        lock.connection.send(&["CLIENT", "KILL", "TYPE", "pubsub"]);
        let next = ClaimId::new(3, 3);
        let _listener = enqueue_skippable(&mut lock, next, next_listens);

        lock.release(1);

        assert_eq!(lock.value(), format!("{next}+0"));
        assert_eq!(lock.queue(), [2]);
    }
}

fn info(lock: &mut Lock, section: &str) -> String {
    match lock.connection.send(&["INFO", section]) {
        Reply::Bytes(text) => String::from_utf8(text).unwrap(),
        other => panic!("{other:?}"),
    }
}

/// A Cluster would send each message to all of its nodes.
#[test]
fn listening_waiter_publishes_only_if_acl_denies_pubsub() {
    for (rule, publishes) in [("+pubsub", false), ("-pubsub", true)] {
        let mut lock = Lock::held_by_first_claim();
        lock.connection.send(&["ACL", "SETUSER", "default", rule]);

        let _listener = enqueue_skippable(&mut lock, ClaimId::new(2, 2), true);

        let commands = info(&mut lock, "commandstats");
        assert_eq!(commands.contains("cmdstat_publish"), publishes, "{rule}");
        if !info(&mut lock, "server").contains("redis_version:6.") {
            assert_eq!(lock.connection.send(&["ACL", "LOG"]), Reply::List(vec![]));
        }
    }
}

#[test]
fn releaser_that_may_not_publish_skips_no_waiter() {
    let mut lock = Lock::held_by_first_claim();
    let next = ClaimId::new(2, 2);
    let _listener = enqueue_skippable(&mut lock, next, true);
    lock.connection
        .send(&["ACL", "SETUSER", "default", "-publish"]);

    lock.release(1);

    assert_eq!(lock.value(), format!("{next}+0"));
}

#[test]
fn queue_limit_holds_behind_a_waiter_that_does_not_listen() {
    let options = ClaimOptions {
        no: ReqNo(1),
        first: true,
        wait: true,
        spare: 0,
    };

    // One client cannot subscribe, and the other has subscribed through a proxy.
    for as_client in [std::convert::identity, LockCall::skippable] {
        let mut lock = Lock::held_by_first_claim();

        for serial in [2, 3] {
            let call = claim(lock.keys.clone(), claim_id(serial), LONG_TERMS, options);
            lock.connection.call(&as_client(call).with_queue_limit(1));
        }

        assert_eq!(lock.queue(), [2]);
    }
}

#[test]
fn queue_limit_keeps_out_only_new_claims() {
    let mut lock = Lock::held_by_first_claim();
    let channel = Space::new(Space::DEFAULT_PREFIX).unwrap().channel(1);
    let mut listener = lock.server.connect();
    listener.send(&["SUBSCRIBE", &channel]);
    let options = ClaimOptions {
        no: ReqNo(1),
        first: true,
        wait: true,
        spare: 0,
    };

    for (serial, limit, is_queued) in [
        (2, 0, false),
        (3, 2, true),
        (4, 2, true),
        (5, 2, false),
        (3, 0, true),
    ] {
        let call = claim(lock.keys.clone(), claim_id(serial), LONG_TERMS, options);
        let reply = lock
            .connection
            .call(&call.skippable().with_queue_limit(limit));

        let outcome = ClaimOutcome::read(&reply).unwrap();
        assert_eq!(
            matches!(outcome, ClaimOutcome::Queued(_)),
            is_queued,
            "{serial}"
        );
    }
    assert_eq!(lock.queue(), [3, 4]);

    // The entry of a claim for permits has no mark, and does not lift the limit.
    lock.enqueue(6, 1);
    for serial in [7, 8] {
        let call = claim(lock.keys.clone(), claim_id(serial), LONG_TERMS, options);
        lock.connection.call(&call.skippable().with_queue_limit(0));
    }
    assert_eq!(lock.queue(), [3, 4, 6]);
}

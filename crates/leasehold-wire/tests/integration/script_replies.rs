//! What the scripts reply, store and publish, for each state in which they can find a lock.
//!
//! In the tables, `A` is the claim that makes the request, and `B` is another client's. `H` is a
//! lock delay of an hour, and `LONG` one that is longer than what is left of the key. `T` is the first token.

use crate::support::{Connection, Server, ToCall, to_text};
use leasehold_core::ReleaseMode::{Revoke, RevokeNow};
use leasehold_core::{ClaimId, ClaimOptions, LeaseTerms, ReleaseMode, ReqNo, ResourceName};
use leasehold_wire::quorum::{
    Membership, QuorumKeys, VoteRequest, ballots_key, join, quorum_release, quorum_renew,
    quorum_withdraw, vote,
};
use leasehold_wire::recovery::MIN_COUNTER;
use leasehold_wire::{
    Keys, LockCall, Push, Reply, Space, claim, probe, raise, raise_and_claim, raise_to, release,
    release_batch, release_hot, renew, renew_batch,
};
use std::assert_matches;
use std::time::Duration;

const HOUR: Duration = Duration::from_hours(1);
const A: ClaimId = ClaimId::new(1, 1);
const B: ClaimId = ClaimId::new(2, 2);
const PLAIN: ReleaseMode = ReleaseMode::Own {
    keep: Duration::ZERO,
};
const KEEP: ReleaseMode = ReleaseMode::Own { keep: HOUR };

const TERMS: LeaseTerms = LeaseTerms {
    ttl: Duration::from_hours(5),
    lock_delay: Duration::ZERO,
    entry_ttl: HOUR,
    heartbeat_interval: Duration::ZERO,
};

struct Lock {
    connection: Connection,
    subscriber: Connection,
    space: Space,
    keys: Keys,
    quorum: QuorumKeys,
    _server: Server,
}

impl Lock {
    fn new() -> Lock {
        let server = Server::start();
        let space = Space::new("p:").unwrap();
        let name = ResourceName::new("a").unwrap();
        let mut subscriber = server.connect();
        subscriber.send(&["PSUBSCRIBE", "*"]);

        let mut lock = Lock {
            connection: server.connect(),
            subscriber,
            keys: space.keys(&name),
            quorum: QuorumKeys::new(&space, &name),
            space,
            _server: server,
        };
        lock.reset("", "");
        lock
    }

    /// Empties the server, and sets the lock and Redlock's gate for three hours.
    fn reset(&mut self, value: &str, gate: &str) {
        self.connection.send(&["FLUSHALL"]);
        self.connection
            .send(&["SET", &self.keys.counter, &MIN_COUNTER.to_string()]);

        for (key, text) in [(&self.keys.lock, value), (&self.quorum.gate.lock, gate)] {
            let text = abbreviations().fold(text.to_owned(), |expanded, (short, long)| {
                expanded.replace(short, &long)
            });
            if !text.is_empty() {
                self.connection.send(&["SET", key, &text, "EX", "10800"]);
            }
        }
    }

    fn claim(&self, id: ClaimId, wait: bool) -> LockCall {
        claim(
            self.keys.clone(),
            id,
            TERMS,
            ClaimOptions {
                no: ReqNo(1),
                first: true,
                wait,
                spare: 0,
            },
        )
    }

    fn enqueue(&mut self, id: ClaimId) {
        self.connection.call(&self.claim(id, true));
    }

    /// Returns the reply's code, the lock with its hours left, and the messages.
    fn outcome(&mut self, call: &impl ToCall) -> String {
        let reply = to_text(&self.connection.try_call(call));
        let lock = match self.connection.text(&["GET", &self.keys.lock]).as_str() {
            "" => "free".to_owned(),
            value => format!("{value} {}h", self.connection.hours_left(&self.keys.lock)),
        };
        let mut parts = vec![reply.split(' ').next().unwrap().to_owned(), lock];

        // The reply to a ping follows all earlier messages.
        let mut message = self.subscriber.send(&["PING"]);
        while let Reply::List(items) = &message
            && let [_, _, _, text] = &items[..]
        {
            parts.push(format!("'{}'", to_text(text)));
            message = self.subscriber.receive();
        }
        abbreviations().fold(parts.join(", "), |text, (short, long)| {
            text.replace(&long, short)
        })
    }
}

fn abbreviations() -> impl Iterator<Item = (&'static str, String)> {
    [
        ("A", A.to_string()),
        ("B", B.to_string()),
        ("T", (MIN_COUNTER + 1).to_string()),
        ("H", "3600000".into()),
        ("LONG", "99999999".into()),
    ]
    .into_iter()
}

#[test]
fn claim_in_each_state() {
    let mut lock = Lock::new();

    for (value, wait, expected) in [
        ("", false, "1, A+0 5h"),
        ("A+H", false, "1, A+H 6h"),
        ("A+LONG", false, "3, A+LONG 3h"),
        ("~A", true, "4, ~A 3h"),
        ("!A+0", true, "4, !A+0 3h"),
        ("B+", false, "3, B+ 3h"),
        ("B+", true, "2, B+0 3h"),
        ("B+H", true, "2, B+H 3h"),
        ("~B", true, "2, ~B 3h"),
    ] {
        lock.reset(value, "");

        assert_eq!(
            lock.outcome(&lock.claim(A, wait)),
            expected,
            "{value} {wait}"
        );
    }
}

#[test]
fn batch_releases_only_a_plain_hold() {
    let mut lock = Lock::new();
    let batch = release_batch([(lock.keys.lock.clone(), A)]);

    for value in ["A+0", "A+H", "~A", "!A+", "B+"] {
        lock.reset(value, "");

        assert_eq!(lock.outcome(&batch), format!("1, {value} 3h"));
    }

    lock.reset("A+", "");
    assert_eq!(lock.outcome(&batch), ", free");
    assert_eq!(lock.outcome(&batch), "1, free");
}

#[test]
fn batch_renews_only_a_hold_without_a_lock_delay() {
    let mut lock = Lock::new();
    let key = lock.keys.lock.clone();

    for (value, ttl, expected) in [
        ("A+", HOUR * 5, ", A+ 5h"),
        ("A+0", HOUR * 5, ", A+0 5h"),
        ("A+", HOUR, ", A+ 3h"),
        ("", HOUR * 5, "1, free"),
        ("A+H", HOUR * 5, "1, A+H 3h"),
        ("~A", HOUR * 5, "1, ~A 3h"),
        ("!A+0", HOUR * 5, "1, !A+0 3h"),
        ("B+", HOUR * 5, "1, B+ 3h"),
    ] {
        lock.reset(value, "");

        let batch = renew_batch([(key.clone(), A, ttl)]);
        assert_eq!(lock.outcome(&batch), expected, "{value}");
    }
}

#[test]
fn batch_renews_each_lock_by_its_own_terms() {
    let mut lock = Lock::new();
    lock.reset("A+", "B+");
    lock.connection.send(&["RPUSH", "list", "another type"]);
    let gate = lock.quorum.gate.lock.clone();
    let batch = renew_batch([
        ("list".to_owned(), A, HOUR * 4),
        (gate.clone(), B, HOUR * 6),
        ("free".to_owned(), A, HOUR * 4),
        (lock.keys.lock.clone(), A, HOUR * 5),
    ]);

    let skipped = lock.connection.call(&batch);

    assert_eq!(to_text(&skipped), "1 3");
    assert_eq!(lock.connection.hours_left(&gate), 6);
    assert_eq!(lock.connection.hours_left(&lock.keys.lock), 5);
}

#[test]
fn renewal_in_each_state() {
    let mut lock = Lock::new();
    let renewal = renew(
        lock.keys.clone(),
        A,
        LeaseTerms {
            lock_delay: HOUR,
            ..TERMS
        },
        0,
    );

    for (value, expected) in [
        ("", "1, free"),
        ("A+", "2, A+H 6h"),
        ("A+7200000", "2, A+7200000 7h"),
        ("A+LONG", "0, A+LONG 3h"),
        ("!A+0", "0, !A+0 3h"),
        ("B+", "0, B+ 3h"),
    ] {
        lock.reset(value, "");

        assert_eq!(lock.outcome(&renewal), expected, "{value}");
    }
}

#[test]
fn release_in_each_state() {
    let mut lock = Lock::new();

    for (value, waiter, mode, expected) in [
        ("", None, PLAIN, "2, free"),
        ("A+", None, PLAIN, "1, free"),
        ("A+", Some(B), PLAIN, "1, B+0 1h, '', 'granted B 1 T 0'"),
        ("A+", None, KEEP, "1, ~A 1h"),
        ("A+", Some(B), KEEP, "1, ~A 1h, 'again B'"),
        ("A+LONG", None, KEEP, "1, free"),
        ("!A+0", None, KEEP, "1, free"),
        ("~A", None, PLAIN, "1, ~A 3h"),
        ("~A", None, RevokeNow, "1, free, 'revoked A'"),
        ("A+H", None, Revoke, "1, !A+H 3h, 'revoked A'"),
        ("A+H", None, RevokeNow, "1, free, 'revoked A'"),
        ("B+0", None, RevokeNow, "3, B+0 3h"),
        ("B+0", Some(A), PLAIN, "1, B+0 3h"),
        ("B+0", Some(A), RevokeNow, "1, B+0 3h, 'revoked A'"),
    ] {
        lock.reset(value, "");
        waiter.into_iter().for_each(|id| lock.enqueue(id));

        assert_eq!(
            lock.outcome(&release(lock.keys.clone(), A, mode)),
            expected,
            "{value} {mode:?}"
        );
    }
}

#[test]
fn redlock_vote_in_each_state() {
    let mut lock = Lock::new();
    let membership = Membership::read(b"q 3 1 r votes 0").unwrap();
    let request = VoteRequest {
        claim: A,
        terms: TERMS,
        ballot: 5,
        spare: 2,
    };
    let ballots = ballots_key(&lock.space);

    for (value, largest, expected, new_largest) in [
        ("", "6", "1, A+0@5 5h", "7"),
        ("A+0@4", "9", "1, A+0@5 5h", "9"),
        ("A+LONG@4", "4", "3, A+LONG@4 3h", "4"),
        ("~A+0@4", "4", "4, ~A+0@4 3h", "4"),
        ("~B+0@4", "4", "3, ~B+0@4 3h", "4"),
    ] {
        lock.reset(value, "");
        lock.connection.call(&join(&lock.space, None, &membership));
        lock.connection
            .send(&["HSET", &ballots, "largest", largest]);

        assert_eq!(
            lock.outcome(&vote(&lock.quorum, request, &membership)),
            expected,
            "{value}"
        );
        assert_eq!(
            lock.connection.text(&["HGET", &ballots, "largest"]),
            new_largest,
            "{value}"
        );
    }
}

#[test]
fn redlock_renewal_in_each_state() {
    let mut lock = Lock::new();

    for (value, gate, expected) in [
        ("A+H@5", "", "1, A+H@5 6h"),
        ("A+0@4", "B+", "2, A+0@5 5h"),
        ("A+LONG@5", "", "0, A+LONG@5 3h"),
    ] {
        lock.reset(value, gate);

        assert_eq!(
            lock.outcome(&quorum_renew(&lock.quorum, A, Some(5), TERMS)),
            expected,
            "{value}"
        );
    }
}

#[test]
fn redlock_release_in_each_state() {
    let mut lock = Lock::new();

    for (value, gate, mode, expected) in [
        ("", "B+", PLAIN, "5, free, 'again B'"),
        ("A+0@5", "B+", PLAIN, "4, free, 'again B'"),
        ("A+0@5", "A+", PLAIN, "1, free"),
        ("A+0@6", "A+", PLAIN, "3, A+0@6 3h"),
        ("B+0@6", "B+", PLAIN, "3, B+0@6 3h, 'again B'"),
        ("B+0@6", "", PLAIN, "3, B+0@6 3h"),
        ("A+H@5", "", KEEP, "1, ~A+0@5 1h"),
        ("A+LONG@5", "", KEEP, "1, free"),
        ("!A+0@5", "", KEEP, "1, free"),
        ("~A+0@5", "", PLAIN, "1, ~A+0@5 3h"),
        ("~A+0@5", "", RevokeNow, "1, free, 'revoked A'"),
        ("A+H@5", "", Revoke, "1, !A+H@5 3h, 'revoked A'"),
    ] {
        lock.reset(value, gate);

        let outcome = lock.outcome(&quorum_release(&lock.quorum, A, Some(5), mode));
        assert_eq!(outcome, expected, "{value} {gate} {mode:?}");
    }
}

#[test]
fn quiet_withdrawal_of_a_vote_notifies_no_waiter() {
    let mut lock = Lock::new();

    for (value, expected) in [("A+0@5", "4, free"), ("B+0@6", "3, B+0@6 3h")] {
        lock.reset(value, "B+");

        let outcome = lock.outcome(&quorum_withdraw(&lock.quorum, A, 5));
        assert_eq!(outcome, expected);
    }
}

#[test]
fn holder_that_cannot_be_notified_is_not_removed_at_once() {
    let mut lock = Lock::new();
    let probe = probe::publish(lock.keys.clone());
    assert_eq!(lock.outcome(&probe), "1, free, ''");

    lock.connection
        .send(&["ACL", "SETUSER", "default", "-publish"]);
    assert_matches!(lock.connection.call(&probe), Reply::Bytes(_));

    let revoke = |mode| {
        release(lock.keys.clone(), A, mode)
            .to_call(None)
            .into_owned()
    };
    for (value, call, expected) in [
        ("A+0", revoke(RevokeNow), "NOPUBLISH, A+0 3h"),
        ("A+0", revoke(Revoke), "1, !A+0 3h"),
        (
            "A+0@5",
            quorum_release(&lock.quorum, A, None, RevokeNow),
            "NOPUBLISH, A+0@5 3h",
        ),
        (
            "A+0@5",
            quorum_release(&lock.quorum, A, None, Revoke),
            "1, !A+0@5 3h",
        ),
    ] {
        lock.reset(value, "");

        assert_eq!(lock.outcome(&call), expected);
    }
}

#[test]
fn queue_expires_by_itself_and_is_rebuilt_if_half_of_it_is_lost() {
    let mut lock = Lock::new();
    let Keys { queue, places, .. } = lock.keys.clone();

    for lost in [&queue, &places] {
        lock.reset("B+", "");
        lock.enqueue(A);
        lock.connection.send(&["DEL", lost]);
        lock.enqueue(A);

        assert_eq!(
            lock.connection.text(&["LRANGE", &queue, "0", "-1"]),
            A.to_string()
        );
        assert_eq!(
            [&queue, &places].map(|key| lock.connection.hours_left(key)),
            [7, 7]
        );
    }
}

#[test]
fn claim_that_stops_waiting_leaves_queue() {
    let mut lock = Lock::new();
    lock.reset("B+", "");
    lock.enqueue(A);

    lock.connection.call(&lock.claim(A, false));

    assert_eq!(
        lock.connection
            .text(&["EXISTS", &lock.keys.queue, &lock.keys.places]),
        "0"
    );
}

#[test]
fn counter_that_is_ahead_of_clock_is_kept_for_good() {
    let Lock {
        connection, keys, ..
    } = &mut Lock::new();
    let ahead = "9000000000000000";
    connection.send(&["SET", &keys.counter, ahead, "EX", "3600"]);

    assert_eq!(to_text(&connection.call(&raise(&keys.counter))), ahead);
    assert_eq!(connection.text(&["TTL", &keys.counter]), "-1");
}

#[test]
fn counter_is_raised_to_a_minimum_but_never_lowered() {
    let server = Server::start();
    let mut connection = server.connect();
    let ahead: u64 = 1 << 52;

    let raised = connection.call(&raise_to("counter", ahead));
    let kept = connection.call(&raise_to("counter", ahead - 1));

    assert_eq!(
        [to_text(&raised), to_text(&kept)],
        [ahead.to_string(), ahead.to_string()]
    );
}

#[test]
fn only_hot_release_notifies_the_waiter_behind_the_new_holder() {
    let mut lock = Lock::new();
    let hot = release_hot(lock.keys.clone(), A);
    let plain = release(lock.keys.clone(), A, PLAIN);
    let waiters = [B, ClaimId::new(3, 3), ClaimId::new(4, 4)];
    let granted = "1, B+0 1h, '', 'granted B 1 T 0'";
    let notified = format!("{granted}, 'next {}'", waiters[1]);

    for (call, waiter_count, permission, expected) in [
        (&hot, 0, "+publish", "6, free"),
        (&hot, 1, "+publish", "6, B+0 1h, '', 'granted B 1 T 0'"),
        (&plain, 0, "+publish", "1, free"),
        (&plain, 1, "+publish", granted),
        (&hot, 3, "+publish", &notified),
        (&plain, 3, "+publish", granted),
        (&hot, 3, "-publish", "1, B+0 1h"),
    ] {
        lock.connection
            .send(&["ACL", "SETUSER", "default", permission]);
        lock.reset("A+0", "");
        for waiter in &waiters[..waiter_count] {
            lock.enqueue(*waiter);
        }

        assert_eq!(lock.outcome(call), expected);
    }
}

#[test]
fn next_in_line_is_notified_on_its_own_channel() {
    let mut lock = Lock::new();
    let next = ClaimId::new(3, 3);
    lock.reset("A+0", "");
    lock.enqueue(B);
    lock.enqueue(next);
    lock.subscriber.send(&["PUNSUBSCRIBE", "*"]);
    lock.subscriber.send(&["SUBSCRIBE", &lock.space.channel(3)]);

    lock.connection.call(&release_hot(lock.keys.clone(), A));

    let Reply::List(items) = lock.subscriber.receive() else {
        panic!("a message")
    };
    let message = to_text(&items[2]);
    assert_eq!(Push::read(message.as_bytes()), Some(Push::NextInLine(next)));
}

#[test]
fn heartbeat_raises_counter_to_clock_and_never_lowers_it() {
    let mut lock = Lock::new();
    let options = ClaimOptions {
        no: ReqNo(2),
        first: false,
        wait: true,
        spare: 0,
    };
    let heartbeat = raise_and_claim(lock.keys.clone(), A, TERMS, options);
    let now_us = |lock: &mut Lock| -> u64 {
        let clock = lock.connection.call(&raise("clock"));
        to_text(&clock).parse().unwrap()
    };

    for old in [MIN_COUNTER, 1 << 52] {
        lock.reset("B+0", "");
        lock.connection
            .send(&["SET", &lock.keys.counter, &old.to_string()]);

        let min = now_us(&mut lock).max(old);
        assert_eq!(lock.outcome(&heartbeat), "2, B+0 3h");
        let max = now_us(&mut lock).max(min);

        let counter = lock.connection.text(&["GET", &lock.keys.counter]);
        assert!((min..=max).contains(&counter.parse().unwrap()), "{counter}");
    }
}

#[test]
fn low_counter_grants_nothing_and_stays_low() {
    let mut lock = Lock::new();
    let options = ClaimOptions {
        no: ReqNo(2),
        first: false,
        wait: true,
        spare: 0,
    };
    let heartbeat = raise_and_claim(lock.keys.clone(), B, TERMS, options);
    let own = ReleaseMode::Own {
        keep: Duration::ZERO,
    };
    lock.reset("A+", "");
    lock.enqueue(B);

    lock.connection.send(&["SET", &lock.keys.counter, "1"]);

    let call = release(lock.keys.clone(), A, own);
    assert_eq!(lock.outcome(&call), "1, free, '', 'again B'");
    assert_eq!(lock.outcome(&heartbeat), "6, free");
    assert_eq!(lock.connection.text(&["GET", &lock.keys.counter]), "1");
}

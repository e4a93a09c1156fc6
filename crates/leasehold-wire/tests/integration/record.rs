//! The record of a lock with several permits and its interaction with mutexes, on a real server.

use crate::support::{Connection, Server};
use leasehold_core::{ClaimId, ClaimOptions, LeaseTerms, ReleaseMode, ReqNo, ResourceName};
use leasehold_wire::record::{
    FoundRecord, NewRecord, RecordMessage, RecordOutcome, RecordSwap, RecordValue, create, swap,
};
use leasehold_wire::recovery::MIN_COUNTER;
use leasehold_wire::{
    ClaimOutcome, Keys, Record, ReleaseOutcome, Reply, Space, claim, raise, release,
};
use std::assert_matches;
use std::time::Duration;

const TTL: Duration = Duration::from_mins(1);

struct Lock {
    connection: Connection,
    keys: Keys,
    server: Server,
}

impl Lock {
    fn new() -> Lock {
        let server = Server::start();
        let keys = Space::new("p:")
            .unwrap()
            .keys(&ResourceName::new("a").unwrap());
        let mut connection = server.connect();
        connection.call(&raise(&keys.counter));
        Lock {
            connection,
            keys,
            server,
        }
    }

    fn create(&mut self, text: &str, place: &str) -> RecordOutcome {
        let new = NewRecord {
            text,
            life: TTL,
            place,
            entry_ttl: TTL,
        };
        RecordOutcome::read(&self.connection.call(&create(self.keys.clone(), new))).unwrap()
    }

    fn swap(
        &mut self,
        write: u64,
        text: &str,
        message: Option<RecordMessage<'_>>,
    ) -> RecordOutcome {
        let change = RecordSwap {
            write,
            base_us: None,
            valid_for: TTL,
            text,
            life: TTL,
        };
        let call = swap(self.keys.clone(), change, message.into_iter());
        RecordOutcome::read(&self.connection.call(&call)).unwrap()
    }

    /// Claims the same name as a mutex.
    fn claim(&mut self, wait: bool) -> ClaimOutcome {
        let terms = LeaseTerms {
            ttl: TTL,
            lock_delay: Duration::ZERO,
            entry_ttl: TTL,
            heartbeat_interval: Duration::ZERO,
        };
        let options = ClaimOptions {
            no: ReqNo(1),
            first: false,
            wait,
            spare: 0,
        };
        let call = claim(self.keys.clone(), ClaimId::new(1, 1), terms, options);
        ClaimOutcome::read(&self.connection.call(&call)).unwrap()
    }
}

fn expect_done(outcome: RecordOutcome) -> u64 {
    let RecordOutcome::Done(write) = outcome else {
        panic!("{outcome:?}")
    };
    write
}

fn record_text(found: &FoundRecord) -> &str {
    RecordValue::read(&found.value).unwrap().text
}

#[test]
fn record_is_created_appended_to_and_swapped() {
    let mut lock = Lock::new();
    assert_eq!(
        lock.create("", ""),
        RecordOutcome::Done(0),
        "a read of a free lock"
    );
    let first = expect_done(lock.create("one\n", "place\n"));
    let RecordOutcome::Appended(found) = lock.create("two\n", "place\n") else {
        panic!("taken")
    };
    let value = RecordValue::read(&found.value).unwrap();
    assert_eq!((value.token_base, value.write > first + 15), (first, true));
    assert!(
        value.text.starts_with("one\n+") && value.text.ends_with(" place\n"),
        "{value:?}"
    );

    let RecordOutcome::Found(late) = lock.swap(first, "late\n", None) else {
        panic!("too late")
    };
    assert_eq!(record_text(&late), value.text);
    let second = expect_done(lock.swap(value.write, "three\n", None));
    let RecordOutcome::Found(found) = lock.create("", "") else {
        panic!("a read")
    };
    assert_eq!(record_text(&found), "three\n");
    // The expiry is rounded up.
    assert!(found.left.unwrap() <= TTL + Duration::from_millis(2));

    expect_done(lock.swap(second, "", None));
    assert_eq!(
        lock.connection.send(&["EXISTS", &lock.keys.lock]),
        Reply::Int(0)
    );
}

#[test]
fn message_carries_token_of_its_write() {
    let mut lock = Lock::new();
    let first = expect_done(lock.create("one\n", ""));
    let mut messages = lock.server.connect();
    let channel = Space::new("p:").unwrap().channel(7);
    messages.send(&["SUBSCRIBE", &channel]);

    let message = RecordMessage {
        client: 7,
        text: "g x ",
        token: 3,
    };
    let write = expect_done(lock.swap(first, "two\n", Some(message)));

    let Reply::List(items) = messages.receive() else {
        panic!("a message")
    };
    let expected = format!("g x {}", write + 3);
    assert_eq!(items.last(), Some(&Reply::Bytes(expected.into_bytes())));
}

#[test]
fn mutex_claim_is_not_queued_behind_record() {
    let mut lock = Lock::new();
    expect_done(lock.create("one\n", ""));

    for wait in [false, true] {
        let ClaimOutcome::Busy(state) = lock.claim(wait) else {
            panic!("it must be busy")
        };
        let Record::Foreign(value) = state.record else {
            panic!("{state:?}")
        };
        assert_eq!(RecordValue::read(&value).unwrap().text, "one\n");
    }

    assert_eq!(
        lock.connection.send(&["EXISTS", &lock.keys.queue]),
        Reply::Int(0)
    );

    let mode = ReleaseMode::Own {
        keep: Duration::ZERO,
    };
    let call = release(lock.keys.clone(), ClaimId::new(1, 1), mode);
    let released = ReleaseOutcome::read(&lock.connection.call(&call)).unwrap();
    assert_matches!(released, ReleaseOutcome::Taken(_));
}

#[test]
fn record_does_not_replace_mutex_or_foreign_lock() {
    let mut lock = Lock::new();
    assert_matches!(lock.claim(false), ClaimOutcome::Granted { .. });
    for _ in 0..2 {
        let RecordOutcome::Found(found) = lock.create("one\n", "place\n") else {
            panic!("held")
        };
        assert_eq!(RecordValue::read(&found.value), None);
        assert_matches!(lock.swap(0, "one\n", None), RecordOutcome::Found(_));
        lock.connection.send(&["SET", &lock.keys.lock, "mine"]);
    }
}

#[test]
fn mutex_holder_writes_record_and_notifies_waiters() {
    let mut lock = Lock::new();
    assert_matches!(lock.claim(true), ClaimOutcome::Granted { .. });
    let waiter = ClaimId::new(7, 1);
    let mut messages = lock.server.connect();
    messages.send(&["SUBSCRIBE", &Space::new("p:").unwrap().channel(7)]);
    lock.connection
        .send(&["RPUSH", &lock.keys.queue, &waiter.to_string()]);
    let held_by = |claim: ClaimId| format!("1 4\nh {claim} 1\n");

    assert_matches!(
        lock.create(&held_by(ClaimId::new(1, 2)), ""),
        RecordOutcome::Found(_)
    );
    expect_done(lock.create(&held_by(ClaimId::new(1, 1)), ""));

    let Reply::List(items) = messages.receive() else {
        panic!("a message")
    };
    assert_eq!(
        items.last(),
        Some(&Reply::Bytes(format!("again {waiter}").into_bytes()))
    );
}

#[test]
fn each_write_raises_counter_that_was_set_back() {
    let mut lock = Lock::new();
    let counter = lock.keys.counter.clone();
    let old = MIN_COUNTER.to_string();
    let first = expect_done(lock.create("one\n", ""));

    lock.connection.send(&["SET", &counter, &old]);
    let second = expect_done(lock.swap(first, "two\n", None));

    assert!(first < second, "{first} {second}");
    assert_eq!(
        lock.connection.text(&["GET", &counter]),
        (second + 15).to_string()
    );
}

/// The missing counter is the evidence for a recovery.
#[test]
fn write_leaves_lost_counter_low() {
    let mut lock = Lock::new();
    let counter = lock.keys.counter.clone();

    lock.connection.send(&["FLUSHALL"]);
    let write = expect_done(lock.create("one\n", ""));

    assert_eq!(write, 1);
    assert_eq!(lock.connection.text(&["GET", &counter]), "16");
}

#[test]
fn tokens_follow_counter_that_is_ahead_of_clock() {
    let mut lock = Lock::new();
    lock.connection
        .send(&["SET", &lock.keys.counter, "9000000000000000"]);

    let first = expect_done(lock.create("one\n", ""));
    let second = expect_done(lock.swap(first, "two\n", None));

    assert_eq!(
        [first, second],
        [9_000_000_000_000_001, 9_000_000_000_000_017]
    );
}

#[test]
fn record_is_swapped_when_out_of_memory() {
    let mut lock = Lock::new();
    let first = expect_done(lock.create("one\n", ""));
    lock.connection.send(&["CONFIG", "SET", "maxmemory", "1"]);

    assert!(expect_done(lock.swap(first, "two\n", None)) > first);
}

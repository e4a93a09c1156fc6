//! The script that edits a record has the core's results, which are those of ordinary requests.

use crate::support::{Connection, Server, to_text};
use leasehold_core::table::{Edit, EditAction, Record, RecordRequest, Tokens};
use leasehold_core::{Operation, ReleaseMode, ResourceName};
use leasehold_testkit::edits::{AGE, BASE, EditCase, cases};
use leasehold_wire::record::{RecordOutcome, RecordValue, edit};
use leasehold_wire::{Keys, Reply, Space, raise};
use std::assert_matches;
use std::time::Duration;

const HOUR: Duration = Duration::from_hours(1);

/// The number of the write that has stored each case's record.
const WRITE: u64 = 1000;

fn keys() -> Keys {
    Space::new("p:")
        .unwrap()
        .keys(&ResourceName::new("a").unwrap())
}

/// How long after the edit the last line of a record expires.
fn time_left(record: &Record) -> Duration {
    let holds = record
        .holds
        .iter()
        .map(|hold| hold.lease_end + hold.lock_delay);
    let ends = holds.chain(record.queue.iter().map(|entry| entry.end));
    ends.max().unwrap().since(BASE + AGE)
}

fn store(connection: &mut Connection, case: &EditCase) -> String {
    let time = connection.text(&["TIME"]);
    let seconds: u64 = time.split(' ').next().unwrap().parse().unwrap();
    let base_us = (Duration::from_secs(seconds) - AGE).as_micros();

    let value = format!("={WRITE} {WRITE} {base_us}\n{}", case.text);
    let life = time_left(&case.record(WRITE))
        .max(HOUR)
        .as_secs()
        .to_string();
    connection.send(&["SET", &keys().lock, &value, "EX", &life]);
    value
}

fn send(connection: &mut Connection, change: &Edit) -> RecordOutcome {
    RecordOutcome::read(&connection.call(&edit(keys(), change, HOUR))).unwrap()
}

/// Returns the messages so far, and checks that each went to the client of its claim.
fn take_messages(connection: &mut Connection, subscriber: &mut Connection) -> Vec<String> {
    connection.send(&["PUBLISH", "end", ""]);

    let mut messages = Vec::new();
    while let Some((channel, grant)) = to_text(&subscriber.receive()).split_once(" g ") {
        assert!(channel.ends_with(&(keys().channels + &grant[..16])));
        messages.push(format!("g {grant}"));
    }
    messages
}

#[test]
fn script_edits_as_the_core_does() {
    let server = Server::start();
    let [mut connection, mut subscriber] = [server.connect(), server.connect()];
    subscriber.send(&["PSUBSCRIBE", "*"]);
    connection.call(&raise(&keys().counter));
    let mut most_grants = 0;

    for case in cases(1000) {
        let before = store(&mut connection, &case);

        let outcome = send(&mut connection, &case.edit);

        let after = connection.text(&["GET", &keys().lock]);
        let value = RecordValue::read(after.as_bytes());
        let (found, edited) = match outcome {
            RecordOutcome::Appended(found) => (found, Some(value.map_or("", |value| value.text))),
            RecordOutcome::Found(found) => (found, None),
            RecordOutcome::Done(_) => panic!("{case:#?}"),
        };
        assert_eq!(found.value, after.as_bytes());
        assert_eq!(after == before, edited.is_none());
        let messages = case.check(WRITE, edited);
        assert_eq!(take_messages(&mut connection, &mut subscriber), messages);
        most_grants = most_grants.max(messages.len());

        if let (Some(value), Some(edited)) = (value, edited) {
            let record = Record::read(edited, BASE, value.token_base).unwrap();
            let counter: u64 = connection.text(&["GET", &keys().counter]).parse().unwrap();
            let hours = (time_left(&record).as_secs() / HOUR.as_secs()) as i64;

            assert!(value.write > WRITE && value.token_base == WRITE);
            let tokens = record.holds.iter().map(|hold| hold.token.counter());
            let last_reserved = value.write + u64::from(Tokens::PER_WRITE) - 1;
            assert_eq!(counter, tokens.fold(last_reserved, u64::max));
            assert!(connection.hours_left(&keys().lock) >= hours, "{case:#?}");
        }
    }
    assert!(most_grants > Tokens::PER_WRITE as usize);
}

#[test]
fn only_new_claims_take_a_free_lock() {
    let server = Server::start();
    let mut connection = server.connect();
    let EditCase { text, edit, .. } = cases(1).next().unwrap();
    let with_record = Edit {
        new_record: text.clone(),
        ..edit.clone()
    };

    assert_matches!(send(&mut connection, &edit), RecordOutcome::Found(_));
    assert_matches!(send(&mut connection, &with_record), RecordOutcome::Done(_));
    assert!(connection.text(&["GET", &keys().lock]).ends_with(&text));

    connection.send(&["SET", &keys().lock, "foreign"]);
    assert_matches!(send(&mut connection, &with_record), RecordOutcome::Found(_));
}

#[test]
fn out_of_memory_rejects_only_new_claims() {
    let server = Server::start();
    let mut connection = server.connect();

    for case in cases(100) {
        store(&mut connection, &case);
        connection.send(&["CONFIG", "SET", "maxmemory", "1"]);
        let reply = connection.try_call(&edit(keys(), &case.edit, HOUR));
        connection.send(&["CONFIG", "SET", "maxmemory", "0"]);

        if !matches!(RecordOutcome::read(&reply), Ok(RecordOutcome::Found(_))) {
            let lines = &case.edit.lines;
            let are_new = !lines.is_empty() && lines.iter().all(|line| line.action.is_new());
            assert_eq!(matches!(reply, Reply::Error(..)), are_new, "{case:#?}");
        }
    }
}

#[test]
fn edit_of_one_line_equals_its_request() {
    let now = BASE + AGE;
    let tokens = || Tokens::after(WRITE * 2);
    let mut compared = 0;

    for case in cases(5000) {
        let outcome = case.edit.apply(&case.text, BASE, WRITE, now, &mut tokens());
        let (Some(edited), [line]) = (outcome, &case.edit.lines[..]) else {
            continue;
        };

        let claim = line.to_claim(case.edit.capacity).unwrap();
        let request = RecordRequest {
            claim: claim.claim,
            want: claim.want,
            terms: claim.terms,
            operation: match line.action {
                EditAction::Renew => Operation::Renew {
                    detached: false,
                    tokens: 0,
                },
                EditAction::Leave => Operation::Release(ReleaseMode::Own {
                    keep: Duration::ZERO,
                }),
                _ => Operation::Claim(claim.ask),
            },
        };
        let mut expected = case.record(WRITE);
        let grants = expected.execute(now, &request, &mut tokens()).grants;

        let Record { holds, queue, .. } = Record::read(&edited.reply, BASE, WRITE).unwrap();
        assert_eq!(
            (holds, queue, edited.grants),
            (expected.holds, expected.queue, grants),
            "{case:#?}"
        );
        compared += 1;
    }
    assert!(compared > 1000, "{compared}");
}

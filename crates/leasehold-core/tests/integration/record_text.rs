//! Encoding and parsing a record after each request does not change its behaviour.

use leasehold_core::table::{ClaimRequest, HoldState, Record, RecordRequest, TextError, Tokens};
use leasehold_core::{
    ClaimId, ClaimOptions, ClaimReply, Instant, LeaseTerms, Operation, PermitRequest, ReleaseMode,
    ReqNo, Token,
};
use proptest::prelude::*;
use std::assert_matches;
use std::time::Duration;

const CAPACITY: u32 = 4;

#[derive(Clone, Debug)]
enum Step {
    /// Zero permits stand for a mutex.
    Claim {
        claim: u64,
        permits: u32,
        wait: bool,
        ms: u64,
    },
    Renew {
        claim: u64,
        permits: u32,
        detached: bool,
        tokens: u32,
    },
    Release {
        claim: u64,
        mode: ReleaseMode,
    },
    Resize {
        capacity: u32,
    },
    Advance {
        ms: u64,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let modes = [Duration::ZERO, Duration::from_millis(90)].map(|keep| ReleaseMode::Own { keep });
    let mode =
        prop::sample::select([&modes[..], &[ReleaseMode::Revoke, ReleaseMode::RevokeNow]].concat());
    let step = prop_oneof![
        4 => (0..9u64, 0..=CAPACITY, any::<bool>(), 1..900u64)
            .prop_map(|(claim, permits, wait, ms)| Step::Claim { claim, permits, wait, ms }),
        2 => (0..9u64, 1..=CAPACITY, any::<bool>(), 0..9u32)
            .prop_map(|(claim, permits, detached, tokens)| Step::Renew { claim, permits, detached, tokens }),
        2 => (0..9u64, mode).prop_map(|(claim, mode)| Step::Release { claim, mode }),
        1 => (0..9u32).prop_map(|capacity| Step::Resize { capacity }),
        2 => (0..400u64).prop_map(|ms| Step::Advance { ms }),
    ];
    prop::collection::vec(step, 1..60)
}

fn terms(ms: u64) -> LeaseTerms {
    let millis = Duration::from_millis;
    LeaseTerms {
        ttl: millis(ms),
        lock_delay: millis(ms % 3 * 50),
        entry_ttl: millis(ms / 2 + 1),
        heartbeat_interval: millis(ms / 6),
    }
}

fn claim_request(claim: u64, permits: u32, wait: bool, ms: u64) -> ClaimRequest {
    let ask = ClaimOptions {
        no: ReqNo(ms as u32),
        first: false,
        wait,
        spare: 0,
    };
    let want = PermitRequest::new(permits, CAPACITY).unwrap();
    ClaimRequest {
        claim: ClaimId::new(claim, claim),
        want,
        terms: terms(ms),
        ask,
    }
}

/// Returns the record's reply, as text.
fn apply_step(record: &mut Record, now: Instant, step: &Step, tokens: &mut Tokens) -> String {
    let (claim, want, terms, operation) = match *step {
        Step::Claim {
            claim,
            permits,
            wait,
            ms,
        } => {
            let ask = ClaimOptions {
                no: ReqNo(ms as u32),
                first: false,
                wait,
                spare: 0,
            };
            let want = PermitRequest::new(permits, CAPACITY).unwrap_or(PermitRequest::MUTEX);
            (claim, want, terms(ms), Operation::Claim(ask))
        }
        Step::Renew {
            claim,
            permits,
            detached,
            tokens,
        } => {
            let want = PermitRequest::new(permits, CAPACITY).unwrap();
            (
                claim,
                want,
                terms(500),
                Operation::Renew { detached, tokens },
            )
        }
        Step::Release { claim, mode } => (
            claim,
            PermitRequest::AS_HELD,
            terms(500),
            Operation::Release(mode),
        ),
        Step::Resize { capacity } => return format!("{:?}", record.resize(now, capacity, tokens)),
        Step::Advance { .. } => return String::new(),
    };
    let claim = ClaimId::new(claim, claim);
    let request = RecordRequest {
        claim,
        want,
        terms,
        operation,
    };
    format!("{:?}", record.execute(now, &request, tokens))
}

fn round_trip(record: &Record, base: Instant) -> Record {
    let mut text = String::new();
    record.write(base, &mut text);
    Record::read(&text, base, 0).unwrap_or_else(|error| panic!("{error}: {text}"))
}

proptest! {
    #[test]
    fn record_behaves_the_same_after_round_trip(steps in steps()) {
        let mut now = Instant::from_nanos(1_800_000_000_000_000_000);
        let mut record = Record::default();
        let mut tokens = Tokens::default();
        let mut copy = Record::default();
        let mut copied_tokens = Tokens::default();

        for step in &steps {
            if let Step::Advance { ms } = step {
                now = now + Duration::from_millis(*ms);
            }
            let expected = apply_step(&mut record, now, step, &mut tokens);
            prop_assert_eq!(apply_step(&mut copy, now, step, &mut copied_tokens), expected);
            let read = round_trip(&copy, now.before(Duration::from_millis(7)));
            if !copy.is_idle() {
                prop_assert_eq!(&read, &copy);
            }
            copy = read;
        }
    }

    #[test]
    fn parser_never_panics(text in "([1hw+] ?[-+0-9a-f lx]{0,80}\n?){0,4}") {
        let _ = Record::read(&text, Instant::from_nanos(5), u64::MAX);
    }
}

#[test]
fn renewal_survives_change_counter_overflow() {
    let now = Instant::from_nanos(9_000_000);
    let text = format!(
        "1 4\nh {} 1 16 0 900000 0 l {}\n",
        ClaimId::new(1, 1),
        u32::MAX
    );
    let mut record = Record::read(&text, now, 0).unwrap();
    let renewal = Step::Renew {
        claim: 1,
        permits: 1,
        detached: false,
        tokens: 0,
    };
    let reply = apply_step(&mut record, now, &renewal, &mut Tokens::default());
    assert!(reply.contains("Renewed"), "{reply}");
}

#[test]
fn pending_token_resolves_from_write_number() {
    let now = Instant::from_nanos(9_000_000);
    let mut record = Record::default();
    let mut tokens = Tokens::of_next_write();
    for claim in 1..=2 {
        record.claim(now, &claim_request(claim, 2, true, 900), &mut tokens);
    }
    let mut text = String::new();
    record.write(now, &mut text);

    let view = Record::read(&text, now, 160).unwrap().view(now);

    assert_eq!(
        view.holders
            .iter()
            .map(|hold| hold.token)
            .collect::<Vec<_>>(),
        [Token::new(0, 160), Token::new(0, 161)]
    );
}

#[test]
fn one_write_grants_only_as_many_as_it_has_tokens() {
    let now = Instant::from_nanos(9_000_000);
    let mut record = Record::default();
    let mut tokens = Tokens::default();
    let want = |permits| PermitRequest::new(permits, 20).unwrap();
    let request = |claim, permits| ClaimRequest {
        want: want(permits),
        ..claim_request(claim, 1, true, 900)
    };
    record.claim(now, &request(0, 20), &mut tokens);
    (1..=20).for_each(|claim| drop(record.claim(now, &request(claim, 1), &mut tokens)));

    let first = record.release(
        now,
        (ClaimId::new(0, 0), ReleaseMode::RevokeNow),
        &mut Tokens::of_next_write(),
    );
    assert_eq!(first.grants.len(), 16);
    assert_eq!(record.settle(now, &mut Tokens::of_next_write()).len(), 4);
}

#[test]
fn appended_waiter_joins_end_of_queue() {
    let now = Instant::from_nanos(9_000_000);
    let mut record = Record::default();
    record.claim(now, &claim_request(1, 4, true, 900), &mut Tokens::default());
    let mut text = String::new();
    record.write(now, &mut text);
    let late = claim_request(2, 3, true, 500);
    text += &format!(
        "+2000 {}i unknown lines are skipped\n",
        Record::place_line(&late)
    );
    let other_capacity = ClaimRequest {
        want: PermitRequest::MUTEX,
        ..claim_request(3, 1, true, 500)
    };
    text += &format!("+2000 {}", Record::place_line(&other_capacity));

    let mut read = Record::read(&text, now, 0).unwrap();
    let later = now + Duration::from_millis(2);
    let reply = record.claim(later, &late, &mut Tokens::default()).reply;
    assert_matches!(reply, ClaimReply::Queued(_));
    assert_eq!(read.view(later), record.view(later));
    assert!(read.knows_waiter(late.claim, late.want));
    assert!(!read.knows_waiter(other_capacity.claim, other_capacity.want));
    assert_matches!(
        read.claim(later, &late, &mut Tokens::default()).reply,
        ClaimReply::Queued(_)
    );
}

#[test]
fn appended_request_extends_queue_entry() {
    let start = Instant::from_nanos(9_000_000);
    let ms = Duration::from_millis;
    let mut record = Record::default();
    (1..=3).for_each(|claim| {
        drop(record.claim(
            start,
            &claim_request(claim, 4, true, 900),
            &mut Tokens::default(),
        ))
    });
    let mut text = String::new();
    record.write(start, &mut text);
    let again = claim_request(2, 4, true, 900);
    for at in [200, 400] {
        text += &format!("+{}000 {}", at, Record::place_line(&again));
        record.claim(start + ms(at), &again, &mut Tokens::default());
    }

    let read = Record::read(&text, start, 0).unwrap();
    assert_eq!(read.view(start + ms(700)), record.view(start + ms(700)));
}

#[test]
fn waiter_behind_mutex_notes_its_original_request() {
    let now = Instant::from_nanos(9_000_000);
    let mut record = Record::default();
    let mutex = |claim| ClaimRequest {
        want: PermitRequest::MUTEX,
        ..claim_request(claim, 1, true, 900)
    };
    record.claim(now, &mutex(1), &mut Tokens::default());
    record.claim(now, &mutex(2), &mut Tokens::default());
    let mut text = String::new();
    record.write(now, &mut text);
    assert!(
        text.ends_with(" 150000 0\n"),
        "mutexes alone need no note: {text}"
    );

    record.claim(now, &claim_request(3, 2, true, 900), &mut Tokens::default());
    text.clear();
    record.write(now, &mut text);
    assert!(text.ends_with(" 150000 0 2 4\n"), "{text}");
    let late = mutex(4);
    text += &format!("+2000 {}", Record::place_line(&late));
    let read = Record::read(&text, now, 0).unwrap();
    assert!(
        !read.knows_waiter(late.claim, late.want),
        "its entry needs the original request"
    );
}

#[test]
fn record_of_newer_format_is_rejected() {
    let read = |text: &str| Record::read(text, Instant::from_nanos(0), 0);
    assert_eq!(read("2 1\n"), Err(TextError::Newer { format: 2 }));
    assert_eq!(read("{}"), Err(TextError::Malformed));
    assert_eq!(read(""), Ok(Record::default()));
}

/// A store's edits treat every hold as live, so they could renew a revoked one or end a cooldown.
#[test]
fn record_is_editable_only_while_all_holds_are_live() {
    let now = Instant::from_nanos(0);
    let keep = Duration::from_millis(90);
    let release = |mode| Step::Release { claim: 2, mode };
    let renew = |detached| Step::Renew {
        claim: 2,
        permits: 1,
        detached,
        tokens: 0,
    };

    for (step, state) in [
        (renew(false), HoldState::Live),
        (renew(true), HoldState::Detached),
        (release(ReleaseMode::Own { keep }), HoldState::Cooldown),
        (release(ReleaseMode::Revoke), HoldState::Revoked),
    ] {
        let mut record = Record::default();
        let mut tokens = Tokens::after(0);
        for claim in [1, 2] {
            record.claim(now, &claim_request(claim, 1, false, 600), &mut tokens);
        }

        apply_step(&mut record, now, &step, &mut tokens);

        assert_eq!(record.holds[1].state, state);
        assert_eq!(
            record.is_editable(now),
            state == HoldState::Live,
            "{state:?}"
        );
    }
}

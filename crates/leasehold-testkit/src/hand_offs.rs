//! Random records of a mutex, and the comparison of a store's hand-off with the core's release.

use crate::edits::{AGE, BASE, CLIENT};
use crate::random::Random;
use leasehold_core::hand_off::{HandOff, HandedOff};
use leasehold_core::table::{Record, Tokens};
use leasehold_core::{ClaimId, Instant, ReleaseMode};
use std::time::Duration;

/// The holder's client. The waiters belong to [`CLIENT`], so that one store gets all notifications.
const HOLDING_CLIENT: u64 = 9;

/// A record that is in use, and a hand-off that it may or may not accept.
#[derive(Clone, Debug)]
pub struct HandOffCase {
    /// The value of `LEASEHOLD_SEED` that replays it.
    pub seed: u64,
    /// The record, whose time base must be [`AGE`] before the hand-off.
    pub text: String,
    /// The hand-off.
    pub hand_off: HandOff,
}

/// Returns so many cases, from the seed in `LEASEHOLD_SEED`.
pub fn cases(count: usize) -> impl Iterator<Item = HandOffCase> {
    let mut random = Random::from_env();
    std::iter::repeat_with(move || random_case(&mut random)).take(count)
}

impl HandOffCase {
    /// Checks the text that a store has made of the record, or `None` if it has rejected the
    /// hand-off. Returns the core's result.
    ///
    /// # Panics
    /// If the core has another result.
    pub fn check(&self, written: Option<&str>) -> Option<HandedOff> {
        // The new hold shows the exact time of the write.
        let record = written.map(read);
        let hold = record.as_ref().and_then(|record| record.holds.first());
        let now = hold.map_or(BASE + AGE + Duration::from_micros(1), |hold| hold.since);
        assert!(now.since(BASE + AGE) < AGE / 4 && now > BASE + AGE);

        let expected = self.hand_off.apply(&self.text, BASE, now);
        let expected_text = expected.as_ref().map(|result| result.text.as_str());
        assert_eq!(written, expected_text, "{self:#?}");

        self.assert_is_release(record?, now);
        expected
    }

    fn assert_is_release(&self, mut written: Record, now: Instant) {
        let mut released = read(&self.text);
        let keep = Duration::ZERO;
        let release = (self.hand_off.claim, ReleaseMode::Own { keep });
        released.release(now, release, &mut Tokens::after(0));

        // A hand-off leaves the expired entries, which readers ignore.
        written.queue.retain(|entry| now < entry.end);
        assert_eq!(written.holds, released.holds, "{self:#?}");
        assert_eq!(written.queue, released.queue, "{self:#?}");
        assert!(written.is_idle() || written.capacity == released.capacity);
    }
}

/// The first token of a write with the number 1 is 1.
fn read(text: &str) -> Record {
    Record::read(text, BASE, 1).expect("the record is valid")
}

fn random_case(random: &mut Random) -> HandOffCase {
    let holder = ClaimId::new(HOLDING_CLIENT, 0);
    let header = random.usually("1 1", &["1 2", "1 10"]);
    let end = random.usually(5, &[1]);
    let end = random.micros(&[end]);
    let delay = random.micros(&[0, 2]);
    let state = random.usually('l', &['d', 'c', 'r']);
    let mut text = format!("{header}\nh {holder} 1 +3 0 {end} {delay} {state} 2\n");

    for serial in 1..=random.pick(&[0, 0, 1, 2, 5]) {
        text += &random_entry(random, serial);
    }
    for client in [CLIENT, HOLDING_CLIENT] {
        text += &format!("i {client:016x} {{\"label\":\"é %1 \\1 $2 '{{name}}' \\nh \"}}\n");
    }

    let limit = HandOff::MAX_APPENDED;
    let appended = random.pick(&[0, 1, 1, 2, 3, 6]);
    for number in 0..random.usually(appended, &[limit, limit + 1]) {
        text += &random_request(random, holder, number + 2);
    }
    if random.is_rare() {
        text += "x from a later version\n";
    }

    let hand_off = HandOff {
        claim: random.usually(holder, &[ClaimId::new(CLIENT, 1), ClaimId::new(7, 7)]),
        is_hot: random.pick(&[true, true, false]),
    };
    HandOffCase {
        seed: random.seed,
        text,
        hand_off,
    }
}

fn random_entry(random: &mut Random, serial: u64) -> String {
    let claim = ClaimId::new(random.usually(CLIENT, &[HOLDING_CLIENT]), serial);
    let number = random.usually(1, &[2, 3, 10]);
    let end = random.micros(&[1, 3, 5, 5, 6, 8]);
    let margin = random.micros(&[0, 0, 2]);
    let delay = random.micros(&[0, 0, 2]);
    let original_request = random.usually("", &[" 1 5", " ?1 5", " 1 1"]);

    format!("w {claim} 1 {number} 0 {end} {margin} {delay}{original_request}\n")
}

/// Returns an appended line. A few waiters share them, so that most refresh an entry.
fn random_request(random: &mut Random, holder: ClaimId, number: usize) -> String {
    let waiter = ClaimId::new(CLIENT, random.pick(&[1, 1, 2, 3, 8]));
    let claim = random.pick(&[waiter, waiter, waiter, waiter, holder]);
    let offset = random.micros(&[0, 1]);
    // The longest records must not all be rejected for their other kinds.
    let capacity = if number < 9 {
        random.usually(1, &[5, 65536])
    } else {
        1
    };
    let number = random.usually(number, &[1, 2]);
    let life = random.micros(&[1, 3, 3, 5, 5, 6, 20]);
    let margin = random.micros(&[0, 0, 2]);
    let delay = random.micros(&[0, 0, 1]);

    format!("+{offset} {capacity} {claim} 1 {number} {life} {margin} {delay}\n")
}

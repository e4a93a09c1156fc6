//! Random edits of random records, and the comparison of a store's results with the core's.

use crate::random::{HOUR, Random};
use leasehold_core::table::{Edit, EditAction, LineEdit, Outcome, Record, TAKES_MARK, Tokens};
use leasehold_core::{ClaimId, Instant, LeaseSpan, LeaseTerms, ReqNo};
use std::collections::BTreeSet;
use std::time::Duration;

/// The client that sends the edits.
pub const CLIENT: u64 = 1;

/// How long before the edit a record's time base must be.
pub const AGE: Duration = Duration::from_hours(2);

/// The time base with which the core reads the records.
pub const BASE: Instant = Instant::from_nanos(1 << 60);

/// A record that is in use, and an edit that it may or may not accept.
#[derive(Clone, Debug)]
pub struct EditCase {
    /// The value of `LEASEHOLD_SEED` that replays it.
    pub seed: u64,
    /// The record.
    pub text: String,
    /// The edit.
    pub edit: Edit,
    /// True if it is for a store whose waiters take their permits.
    pub has_takes: bool,
}

/// Returns so many cases, from the seed in `LEASEHOLD_SEED`.
pub fn cases(count: usize) -> impl Iterator<Item = EditCase> {
    let mut random = Random::from_env();
    std::iter::repeat_with(move || random.case(false)).take(count)
}

/// Like [`cases`], for a store whose waiters take their permits.
pub fn cases_with_takes(count: usize) -> impl Iterator<Item = EditCase> {
    let mut random = Random::from_env();
    std::iter::repeat_with(move || random.case(true)).take(count)
}

impl EditCase {
    /// The record, as the write with this number has stored it.
    pub fn record(&self, write: u64) -> Record {
        Record::read(&self.text, BASE, write).expect("the record is valid")
    }

    /// True if the core executes the edit.
    pub fn is_accepted(&self) -> bool {
        self.expected(1).is_some()
    }

    fn expected(&self, write: u64) -> Option<Outcome<String>> {
        let now = BASE + AGE + Duration::from_micros(1);
        let tokens = &mut Tokens::after(write + u64::from(Tokens::PER_WRITE));
        if !self.has_takes {
            return self.edit.apply(&self.text, BASE, write, now, tokens);
        }

        let edited = (self.edit).apply_with_takes(&self.text, BASE, write, now, tokens)?;
        Some(Outcome {
            reply: edited,
            grants: Vec::new(),
            revoked: Vec::new(),
        })
    }

    /// Checks the text that a store has made of the record, or `None` if it has rejected the edit.
    /// Returns the messages that the store must have sent.
    ///
    /// # Panics
    /// If the core has another result.
    pub fn check(&self, write: u64, edited: Option<&str>) -> Vec<String> {
        let expected = self.expected(write);

        let expected_lines = expected
            .as_ref()
            .map(|outcome| self.normalize(&outcome.reply, write));
        assert_eq!(
            edited.map(|text| self.normalize(text, write)),
            expected_lines,
            "{self:#?}"
        );
        let (Some(expected), Some(edited)) = (expected, edited) else {
            return Vec::new();
        };

        let holds = Record::read(edited, BASE, write)
            .expect("it was compared")
            .holds;
        let tokens: BTreeSet<_> = holds.iter().map(|hold| hold.token).collect();
        let new_holds = holds.iter().filter(|hold| hold.since >= BASE + AGE);
        let is_in_order = self.has_takes || new_holds.is_sorted_by_key(|hold| hold.token);
        assert!(tokens.len() == holds.len() && is_in_order, "{edited}");

        let mut messages = Vec::new();
        for grant in expected.grants {
            let hold = holds
                .iter()
                .find(|hold| hold.claim == grant.claim)
                .expect("it was compared");
            if let LeaseSpan::FromClaim(ReqNo(number)) = grant.bound {
                messages.push(format!("g {} {number} {}", grant.claim, hold.token));
            }
        }
        messages
    }

    fn normalize(&self, text: &str, write: u64) -> Vec<String> {
        let mut lines = normalize(text, write);
        // A take leaves its line where it is, so the holds are in no particular order.
        if self.has_takes {
            let holds = lines.iter().filter(|line| line.starts_with('h')).count();
            let first = lines.partition_point(|line| line.as_str() < "h");
            lines[first..first + holds].sort();
        }
        lines
    }
}

/// Groups the lines by their kind, rounds times to hours, and hides the values of new tokens.
fn normalize(text: &str, write: u64) -> Vec<String> {
    const TOKEN_FIELD: usize = 3;
    let hour_us = HOUR.as_micros() as u64;

    let normalize_line = |line: &str| {
        let fields = line
            .split(' ')
            .enumerate()
            .map(|(index, field)| match field.parse::<u64>() {
                Ok(token) if line.starts_with('h') && index == TOKEN_FIELD => {
                    match token.checked_sub(write) {
                        Some(offset) if offset >= Tokens::PER_WRITE.into() => "new".to_owned(),
                        Some(offset) => format!("+{offset}"),
                        None => field.to_owned(),
                    }
                }
                Ok(micros) if index > 2 && micros >= hour_us => format!("{}h", micros / hour_us),
                _ => field.to_owned(),
            });
        fields.collect::<Vec<_>>().join(" ")
    };

    let mut lines: Vec<String> = text.split('\n').map(normalize_line).collect();
    lines.sort_by_key(|line| line.chars().next());
    lines
}

impl Random {
    fn case(&mut self, has_takes: bool) -> EditCase {
        let smallest = if has_takes { 1 } else { 2 };
        let capacity = self.pick(&[smallest, 2, 3, 5, 65536]);
        let mut text = self.record(capacity, has_takes);
        let record = Record::read(&text, BASE, 1).expect("the record is valid");
        if !self.is_rare() {
            if has_takes {
                record.open_to_takes(BASE, &mut text);
            } else {
                record.open_to_edits(BASE, &mut text);
            }
        }
        for client in record.clients() {
            let mark = if self.is_rare() { "{" } else { TAKES_MARK };
            text += &format!("i {client:016x} {mark}\"program\":\"old\"}}\n");
        }
        if self.is_rare() {
            text += &format!("+0 {capacity} {} 1 1 1 1 0\n", ClaimId::new(9, 9));
        }

        let mut lines: Vec<LineEdit> = Vec::new();
        for _ in 0..self.pick(&[0, 1, 1, 1, 2, 3, 5]) {
            let line = self.line(&record, has_takes);
            if lines.iter().all(|other| other.claim != line.claim) {
                lines.push(line);
            }
        }

        let edit = Edit {
            capacity: capacity + u32::from(self.is_rare()),
            pause: HOUR * u32::from(lines.is_empty()),
            lines,
            client_line: format!(
                "i {CLIENT:016x} {{\"label\":\"é %1 \\1 $2 '{{name}}' \\nh \"}}\n"
            ),
            new_record: String::new(),
        };
        EditCase {
            seed: self.seed,
            text,
            edit,
            has_takes,
        }
    }

    fn record(&mut self, capacity: u32, has_takes: bool) -> String {
        let mut text = format!("1 {capacity}\n");
        let waiters = self.pick(&[0, 0, 0, 1, 2, 4, 24]);
        let fewest_holders = u64::from(!has_takes || waiters == 0);
        let holders = self.pick(&[fewest_holders, 1, 2, 3]);

        for index in 0..holders + waiters {
            let claim = ClaimId::new(self.pick(&[CLIENT, CLIENT, 2]), index);
            let has_one_permit = index >= 6 || has_takes && index >= holders;
            let permits = if has_one_permit {
                1
            } else {
                self.permits(capacity)
            };
            let since = self.micros(&[0, 1]);
            let has_expired = index == 0 && self.is_rare();
            let end = self.micros(if has_expired { &[1] } else { &[3, 5, 6, 8] });
            let delay = self.micros(&[0, 0, 2]);
            let number = self.pick(&[1, 9, 10]);

            text += &if index < holders {
                format!("h {claim} {permits} +{index} {since} {end} {delay} l {number}\n")
            } else {
                let margin = self.micros(&[0, 2]);
                format!("w {claim} {permits} {number} {since} {end} {margin} {delay}\n")
            };
        }
        text
    }

    fn permits(&mut self, capacity: u32) -> u32 {
        self.pick(&[1, 1, 1, 1, 2, capacity]).min(capacity)
    }

    fn line(&mut self, record: &Record, has_takes: bool) -> LineEdit {
        use EditAction::{Join, Leave, Renew, Repeat, Take, Try};
        let frequent = if has_takes { Take } else { Leave };
        let action = self.pick(&[Join, Try, Repeat, Renew, Leave, frequent]);

        let holders = record.holds.iter().map(|hold| hold.claim);
        let waiters = record.queue.iter().map(|entry| entry.claim).take(2);
        let claim = if action.is_new() == self.is_rare() {
            self.pick(&holders.chain(waiters).collect::<Vec<_>>())
        } else {
            ClaimId::new(CLIENT, 100 + self.draws)
        };
        let permits = match record.permits_of(claim) {
            Some(permits) if !self.is_rare() => permits,
            _ => self.permits(record.capacity),
        };

        LineEdit {
            action,
            claim,
            permits,
            no: ReqNo(self.pick(&[1, 9, 10, 11])),
            terms: LeaseTerms {
                ttl: HOUR * self.pick(&[2, 5, 20]),
                lock_delay: HOUR * self.pick(&[0, 1, 3]),
                entry_ttl: HOUR * self.pick(&[1, 4, 15]),
                heartbeat_interval: HOUR * self.pick(&[0, 1]),
            },
        }
    }
}

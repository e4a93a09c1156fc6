//! The release of a contended mutex as a store executes it, without a read.
//!
//! The store removes the holder's lines, and turns those of the first waiter into a hold. It parses
//! no other line, since a long queue would cost more than a round trip. So it knows only the ordinary
//! case, and rejects any other. The client then applies [`Record::release`] itself.
//!
//! [`HandOff::apply`] is the reference for the SQL statement.

use crate::claim::ClaimId;
use crate::request::{Grant, ReleaseMode};
use crate::table::{HoldState, QueueEntry, Record, Tokens};
use crate::time::Instant;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

const MUTEX_HEADER: &str = "1 1\n";

/// A holder's release of a mutex, without a cooldown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandOff {
    /// The holder.
    pub claim: ClaimId,
    /// True if the claim that is next in line should extend its queue entry.
    pub is_hot: bool,
}

/// The result of a [`HandOff`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandedOff {
    /// The new record. It keeps its time base, and its token counts from this write.
    pub text: String,
    /// The grant to the first waiter.
    pub grant: Option<Grant>,
    /// The waiter behind the new holder of a hot mutex. If none is left, this is the released claim,
    /// which stands for its client's next one.
    pub next_in_line: Option<ClaimId>,
}

impl HandOff {
    /// A record with more appended requests is left to its holder, whose swap compacts it. Waiters
    /// would soon try that themselves, and fail among the hand-offs.
    pub const MAX_APPENDED: usize = 48;

    /// Applies the release to a record whose times count from `base`. `None` if it is rejected.
    pub fn apply(self, text: &str, base: Instant, now: Instant) -> Option<HandedOff> {
        let lines: Vec<&str> = text
            .strip_prefix(MUTEX_HEADER)?
            .split_inclusive('\n')
            .collect();
        let (hold_line, other_lines) = lines.split_first()?;
        if !self.is_live_holder(hold_line, base, now) || !self.is_ordinary(other_lines) {
            return None;
        }

        let mut waiters = other_lines
            .iter()
            .filter_map(|line| waiter_of(line))
            .filter(|claim| *claim != self.claim);
        let Some(successor) = waiters.next() else {
            return Some(HandedOff {
                text: String::new(),
                grant: None,
                next_in_line: self.is_hot.then_some(self.claim),
            });
        };
        if !is_ready(successor, other_lines, base, now) {
            return None;
        }

        // No token of the old record remains, so its write number does not matter.
        let mut record = Record::read(text, base, 1).ok()?;
        let keep = Duration::ZERO;
        let release = (self.claim, ReleaseMode::Own { keep });
        let outcome = record.release(now, release, &mut Tokens::of_next_write());
        record.places.clear();

        let mut new_text = String::new();
        record.write(base, &mut new_text);
        for line in other_lines {
            if !self.is_own(line) && waiter_of(line) != Some(successor) {
                new_text += line;
            }
        }

        let next_in_line = match waiters.find(|claim| *claim != successor) {
            Some(next) => entries_of(next, other_lines, base)[0]
                .is_some()
                .then_some(next),
            None => Some(self.claim),
        };
        Some(HandedOff {
            text: new_text,
            grant: outcome.grants.first().copied(),
            next_in_line: next_in_line.filter(|_| self.is_hot),
        })
    }

    fn is_live_holder(self, line: &str, base: Instant, now: Instant) -> bool {
        read_line(line, base).holds.first().is_some_and(|hold| {
            hold.claim == self.claim && hold.state() == HoldState::Live && now < hold.lease_end
        })
    }

    /// True if these lines have only waiters and clients, and the holder's client has no other claim.
    fn is_ordinary(self, lines: &[&str]) -> bool {
        let is_known = |line: &&str| line.starts_with(['w', '+', 'i']);
        let is_sibling =
            |claim: ClaimId| claim.client() == self.claim.client() && claim != self.claim;
        let appended = lines.iter().filter(|line| line.starts_with('+')).count();

        lines.iter().all(is_known)
            && !lines
                .iter()
                .filter_map(|line| waiter_of(line))
                .any(is_sibling)
            && appended <= Self::MAX_APPENDED
    }

    /// True for the client's line, and for a request that the holder has appended after its grant.
    fn is_own(self, line: &str) -> bool {
        let client_line = format!("i {:016x} ", self.claim.client());
        line.starts_with(&client_line) || waiter_of(line) == Some(self.claim)
    }
}

/// True if the waiter's last line alone describes its entry, and that entry can be granted.
fn is_ready(claim: ClaimId, lines: &[&str], base: Instant, now: Instant) -> bool {
    let entries: Option<Vec<QueueEntry>> = entries_of(claim, lines, base).into_iter().collect();
    let Some([earlier @ .., last]) = entries.as_deref() else {
        return false;
    };

    // An entry that has expired in the meantime has lost its position.
    let is_superseded = |entry: &QueueEntry| now < entry.end && entry.no < last.no;
    earlier.iter().all(is_superseded) && now < last.end && last.end.since(now) >= last.margin
}

/// Returns what each line of a waiter requests: `None` unless that is a plain mutex.
fn entries_of(claim: ClaimId, lines: &[&str], base: Instant) -> Vec<Option<QueueEntry>> {
    let read_entry = |line: &&str| {
        let entry = read_line(line, base).places.pop()?;
        (entry.asked.is_none() && entry.permits == 1).then_some(entry)
    };

    let own_lines = lines.iter().filter(|line| waiter_of(line) == Some(claim));
    own_lines.map(read_entry).collect()
}

fn read_line(line: &str, base: Instant) -> Record {
    Record::read(&(MUTEX_HEADER.to_string() + line), base, 1).unwrap_or_default()
}

/// Returns the claim of a queue entry or of an appended request.
fn waiter_of(line: &str) -> Option<ClaimId> {
    let field = match line.as_bytes().first()? {
        b'w' => 1,
        b'+' => 2,
        _ => return None,
    };
    line.split(' ').nth(field)?.parse().ok()
}

//! The release of a contended mutex as a store executes it, without a read.
//!
//! The store removes the holder's lines, and turns those of the first waiter into a hold. It parses
//! no other line, since a long queue would cost more than a round trip. So it knows only the ordinary
//! case, and rejects any other. The client then applies [`Record::release`] itself.
//!
//! A claim for another kind of lock can join the queue only by a swap, for which hand-offs would leave
//! no time. It appends its request first. Readers ignore that line, but it stops the hand-offs.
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
        record.queue.clear();

        let mut new_text = String::new();
        record.write(base, &mut new_text);
        for line in other_lines {
            if !self.is_own(line) && waiter_of(line) != Some(successor) {
                new_text += line;
            }
        }

        let next_in_line = waiters
            .find(|claim| *claim != successor)
            .unwrap_or(self.claim);
        Some(HandedOff {
            text: new_text,
            grant: outcome.grants.first().copied(),
            next_in_line: self.is_hot.then_some(next_in_line),
        })
    }

    fn is_live_holder(self, line: &str, base: Instant, now: Instant) -> bool {
        read_line(line, base).holds.first().is_some_and(|hold| {
            hold.claim == self.claim && hold.state == HoldState::Live && now < hold.lease_end
        })
    }

    /// True if all waiters want a mutex, and the holder's client has no other claim.
    fn is_ordinary(self, lines: &[&str]) -> bool {
        let is_plain = |line: &&str| {
            line.starts_with('i') || mutex_entry_of(line, Instant::from_nanos(0)).is_some()
        };
        let is_sibling =
            |claim: ClaimId| claim.client() == self.claim.client() && claim != self.claim;
        let appended = lines.iter().filter(|line| line.starts_with('+')).count();

        lines.iter().all(is_plain)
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
    let own_lines = lines.iter().filter(|line| waiter_of(line) == Some(claim));
    let entries: Vec<QueueEntry> = own_lines
        .filter_map(|line| mutex_entry_of(line, base))
        .collect();
    let [earlier @ .., last] = &entries[..] else {
        return false;
    };

    // An entry that has expired in the meantime has lost its position.
    let is_superseded = |entry: &QueueEntry| now < entry.end && entry.no < last.no;
    earlier.iter().all(is_superseded) && now < last.end && last.end.since(now) >= last.margin
}

/// Returns the queue entry that a line requests, unless that is not for a plain mutex.
fn mutex_entry_of(line: &str, base: Instant) -> Option<QueueEntry> {
    let entry = read_line(line, base).queue.pop()?;
    (entry.original_request.is_none() && entry.permits == 1).then_some(entry)
}

/// Returns the appended requests in `old_text` of the claims that have yet to join the queue of this
/// mutex by a swap. They belong at the end of the text of `record`, whose times count from `now`.
pub fn pending_joins(old_text: &str, base: Instant, record: &Record, now: Instant) -> String {
    let mut lines = String::new();
    if record.capacity != 1 || record.is_idle() || !old_text.starts_with(MUTEX_HEADER) {
        return lines;
    }

    let pending_join = |line: &str| {
        let fields: Vec<&str> = line.strip_prefix('+')?.split(' ').collect();
        let [
            offset,
            capacity,
            claim,
            permits,
            number,
            life,
            margin,
            delay,
        ] = fields[..]
        else {
            return None;
        };
        if capacity == "1" || record.permits_of(claim.parse().ok()?).is_some() {
            return None;
        }

        let micros = |field: &str| field.parse().ok().map(Duration::from_micros);
        let left = (base + micros(offset)? + micros(life)?)
            .since(now)
            .as_micros();
        if left == 0 {
            return None;
        }
        Some(format!(
            "+0 {capacity} {claim} {permits} {number} {left} {margin} {delay}\n"
        ))
    };
    lines.extend(old_text.lines().filter_map(pending_join));
    lines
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

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: Instant = Instant::from_nanos(0);

    #[test]
    fn only_live_requests_of_absent_claims_stay_pending() {
        let [holder, mutex, queued, expired, reader] =
            [1, 2, 3, 4, 5].map(|id| ClaimId::new(id, 0));
        let text = format!(
            "1 1\nh {holder} 1 +0 0 900 0 l 0\nw {queued} 1 1 0 900 0 0 1 5\n\
            +10 1 {mutex} 1 1 600 200 0\n+10 5 {queued} 1 2 600 200 0\n\
            +10 5 {expired} 1 1 90 30 0\n+20 65536 {reader} 1 3 600 200 7\n"
        );
        let record = Record::read(&text, BASE, 1).unwrap();
        let pending =
            |record| pending_joins(&text, BASE, record, BASE + Duration::from_micros(100));

        assert_eq!(
            pending(&record),
            format!("+0 65536 {reader} 1 3 520 200 7\n")
        );

        // With its own capacity, the line would count as a queue entry.
        let shared = Record {
            capacity: 65536,
            ..record.clone()
        };
        assert_eq!(pending(&shared), "");
        assert_eq!(pending(&Record::default()), "");
    }
}

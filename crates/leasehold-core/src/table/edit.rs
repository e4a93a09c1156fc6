//! Edits: requests that a store applies to their own lines of a record, so that they cannot conflict.
//!
//! A store knows only the ordinary case. So the client that writes a whole record decides whether it
//! is *open* to edits, and says so in its first line:
//!
//! ```text
//! 1 CAPACITY e UNTIL FREE    open: nothing expires before UNTIL, and FREE permits are left
//! 1 CAPACITY p UNTIL FREE    paused: one client is about to swap, and the others wait for that
//! ```
//!
//! A store rejects all edits from `UNTIL` on, or once a line was appended with `+`. The next request
//! then swaps the record, which removes what has expired. A write without these fields closes the
//! record too.
//!
//! [`Edit::apply`] is the reference for the Lua script and PostgreSQL's statement. MySQL's cannot
//! grant to other claims, and follows `take.rs`.

use super::record::Record;
use super::text::offset;
use super::{ClaimRequest, HoldState, Outcome, Tokens};
use crate::claim::{ClaimId, PermitRequest, ReqNo};
use crate::request::{ClaimOptions, Grant, LeaseTerms};
use crate::time::Instant;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

/// The requests of one client for one lock, which a store executes together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edit {
    /// The capacity that the record must have.
    pub capacity: u32,
    /// At most one for each claim.
    pub lines: Vec<LineEdit>,
    /// Unless this is zero, the record is paused for so long.
    pub pause: Duration,
    /// `i CLIENT …`, which replaces the client's old line while the record has one of its claims.
    pub client_line: String,
    /// What to write instead if the lock is free. If it is empty, the edit is then rejected.
    pub new_record: String,
}

/// One request of an [`Edit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LineEdit {
    /// What to do.
    pub action: EditAction,
    /// The claim.
    pub claim: ClaimId,
    /// The permits that it requests, which its line must have.
    pub permits: u32,
    /// The number of the request.
    pub no: ReqNo,
    /// The terms of its lease.
    pub terms: LeaseTerms,
}

/// Only a request that expects no line adds one, so a delayed heartbeat or renewal revives nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EditAction {
    /// A new claim holds or waits.
    Join,
    /// A new claim holds, or leaves no line.
    Try,
    /// A waiter refreshes its entry, or a holder is granted again.
    Repeat,
    /// A waiter holds if it is [due](Record::is_due), and otherwise keeps its line as it is. Only for
    /// [`Edit::apply_with_takes`].
    Take,
    /// A holder extends its lease.
    Renew,
    /// A holder or a waiter leaves, without a cooldown.
    Leave,
}

impl EditAction {
    /// Its name in the script and the statements.
    pub fn as_str(self) -> &'static str {
        match self {
            EditAction::Join => "join",
            EditAction::Try => "try",
            EditAction::Repeat => "repeat",
            EditAction::Take => "take",
            EditAction::Renew => "renew",
            EditAction::Leave => "leave",
        }
    }

    /// True if it adds a line.
    pub fn is_new(self) -> bool {
        matches!(self, EditAction::Join | EditAction::Try)
    }

    /// True if it may be granted.
    pub fn is_claim(self) -> bool {
        !matches!(self, EditAction::Renew | EditAction::Leave)
    }
}

/// Whether a stored record takes edits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EditState {
    /// It does.
    Open {
        /// The capacity in use.
        capacity: u32,
        /// When it closes by itself.
        until: Instant,
    },
    /// No other client should write until then, unless the record changes.
    Paused(Instant),
    /// It can only be swapped, or appended to.
    Closed,
}

impl EditState {
    /// Reads the state of a text whose times count from `base`.
    pub fn of(text: &str, base: Instant, now: Instant) -> EditState {
        let header: Vec<&str> = text.lines().next().unwrap_or_default().split(' ').collect();
        let ["1", capacity, state, until, _] = header[..] else {
            return EditState::Closed;
        };
        let (Ok(capacity), Ok(until)) = (capacity.parse(), until.parse()) else {
            return EditState::Closed;
        };

        let until = base + Duration::from_micros(until);
        match state {
            "e" | "t" if now < until && !text.contains("\n+") => {
                EditState::Open { capacity, until }
            }
            "p" if now < until => EditState::Paused(until),
            _ => EditState::Closed,
        }
    }
}

impl Record {
    /// True if edits cover all that can happen to this record before its next expiry.
    pub fn is_editable(&self, now: Instant) -> bool {
        let mut holds = self.holds.iter();
        self.capacity > 1
            && holds.all(|hold| hold.state == HoldState::Live && now < hold.lease_end)
            && self
                .queue
                .iter()
                .all(|entry| entry.original_request.is_none())
    }

    /// Opens the text that [`Record::write`] has made of an editable record.
    pub fn open_to_edits(&self, base: Instant, text: &mut String) {
        let lease_ends = self.holds.iter().map(|hold| hold.lease_end);
        let entry_ends = self.queue.iter().map(|entry| entry.end);
        if let Some(until) = lease_ends.chain(entry_ends).min() {
            Record::extend_header(text, 'e', offset(until, base), self.free_permits());
        }
    }

    pub(super) fn extend_header(text: &mut String, state: char, until: i64, free: i64) {
        if let Some(end) = text.find('\n') {
            text.insert_str(end, &format!(" {state} {until} {free}"));
        }
    }

    /// Negative if a resize has left too many holders.
    pub fn free_permits(&self) -> i64 {
        let held = self.holds.iter().map(|hold| i64::from(hold.permits));
        i64::from(self.capacity) - held.sum::<i64>()
    }

    /// The permits for which a claim holds or waits.
    pub fn permits_of(&self, claim: ClaimId) -> Option<u32> {
        let holds = self.holds.iter().map(|hold| (hold.claim, hold.permits));
        let entries = self.queue.iter().map(|entry| (entry.claim, entry.permits));
        let (_, permits) = holds.chain(entries).find(|(other, _)| *other == claim)?;
        Some(permits)
    }

    fn is_held_by(&self, claim: ClaimId) -> bool {
        self.holds.iter().any(|hold| hold.claim == claim)
    }

    pub(super) fn remove(&mut self, claim: ClaimId) {
        self.holds.retain(|hold| hold.claim != claim);
        self.queue.retain(|entry| entry.claim != claim);
    }
}

impl LineEdit {
    /// True if the record has the line that this expects, or none for a new claim.
    pub fn matches(&self, record: &Record) -> bool {
        match record.permits_of(self.claim) {
            None => self.action.is_new(),
            Some(permits) if permits != self.permits || self.action.is_new() => false,
            Some(_) => match self.action {
                EditAction::Renew => record.is_held_by(self.claim),
                EditAction::Take => !record.is_held_by(self.claim),
                _ => true,
            },
        }
    }

    /// The request that this stands for if it is a claim. `None` if it has too many permits.
    pub fn to_claim(&self, capacity: u32) -> Option<ClaimRequest> {
        Some(ClaimRequest {
            claim: self.claim,
            want: PermitRequest::new(self.permits, capacity)?,
            terms: self.terms,
            ask: ClaimOptions {
                no: self.no,
                first: self.action.is_new(),
                wait: self.action != EditAction::Try,
                spare: 0,
            },
        })
    }
}

impl Edit {
    /// The ID of the client, with which each of its claim IDs starts.
    pub fn client(&self) -> &str {
        self.client_line.split(' ').nth(1).unwrap_or_default()
    }

    /// A store rejects the edit if fewer permits are free, so that a busy lock costs non-blocking
    /// claims no write.
    pub fn min_free(&self) -> Option<u32> {
        if self.lines.iter().any(|line| line.action != EditAction::Try) {
            return None;
        }
        self.lines.iter().map(|line| line.permits).min()
    }

    /// How many more permits are held or waited for afterwards, if each new claim leaves a line.
    pub fn added_permits(&self) -> i64 {
        let added = |line: &LineEdit| match line.action {
            EditAction::Join | EditAction::Try => i64::from(line.permits),
            EditAction::Repeat | EditAction::Take | EditAction::Renew => 0,
            EditAction::Leave => -i64::from(line.permits),
        };
        self.lines.iter().map(added).sum()
    }

    /// Returns the edited text of a record that is in use, and the grants to other claims. `None`
    /// if a store must reject the edit.
    pub fn apply(
        &self,
        text: &str,
        base: Instant,
        write_number: u64,
        now: Instant,
        tokens: &mut Tokens,
    ) -> Option<Outcome<String>> {
        let EditState::Open { capacity, until } = EditState::of(text, base, now) else {
            return None;
        };
        let mut record = Record::read(text, base, write_number).ok()?;
        let has_room = self
            .min_free()
            .is_none_or(|min| i64::from(min) <= record.free_permits());
        let has_lines = self.lines.iter().all(|line| line.matches(&record));
        if capacity != self.capacity || !has_room || !has_lines {
            return None;
        }

        let grants = self.execute(&mut record, now, tokens)?;

        let mut edited = String::new();
        record.write(base, &mut edited);
        let until = self
            .lifetimes(&record)
            .fold(until, |until, life| until.min(now + life));
        let state = if self.pause.is_zero() { 'e' } else { 'p' };
        let free = record.free_permits();
        Record::extend_header(&mut edited, state, offset(until, base), free);
        self.copy_client_lines(text, &record, &mut edited);

        Some(Outcome::new(edited, grants))
    }

    /// Changes all lines first, and then grants once.
    fn execute(
        &self,
        record: &mut Record,
        now: Instant,
        tokens: &mut Tokens,
    ) -> Option<Vec<Grant>> {
        let mut callers = Vec::new();
        for line in &self.lines {
            let request = line.to_claim(self.capacity)?;
            match (line.action, record.live_hold(now, line.claim)) {
                (EditAction::Leave, _) => record.remove(line.claim),
                (EditAction::Renew, hold) => {
                    hold?.extend_lease(now + line.terms.ttl, line.terms.lock_delay)
                }
                (_, Some(hold)) => {
                    hold.grant_again(now, &request, tokens);
                }
                (_, None) => {
                    record.enqueue(now, &request);
                    callers.push(request);
                }
            }
        }

        let mut grants = record.promote(now, tokens, &callers);
        for caller in callers {
            grants.retain(|grant| grant.claim != caller.claim);
            if !caller.ask.wait {
                record.queue.retain(|entry| entry.claim != caller.claim);
            }
        }
        Some(grants)
    }

    /// How long the pause and the edited lines last at least.
    fn lifetimes(&self, record: &Record) -> impl Iterator<Item = Duration> {
        let lifetime = |line: &LineEdit| {
            if record.is_held_by(line.claim) {
                return Some(line.terms.ttl);
            }
            record.permits_of(line.claim).map(|_| line.terms.entry_ttl)
        };
        let pause = (!self.pause.is_zero()).then_some(self.pause);
        self.lines.iter().filter_map(lifetime).chain(pause)
    }

    pub(super) fn copy_client_lines(&self, old_text: &str, record: &Record, text: &mut String) {
        if record.is_idle() {
            return;
        }

        for line in old_text.split_inclusive('\n') {
            if line
                .strip_prefix("i ")
                .is_some_and(|rest| !rest.starts_with(self.client()))
            {
                text.push_str(line);
            }
        }
        if u64::from_str_radix(self.client(), 16).is_ok_and(|id| record.clients().contains(&id)) {
            text.push_str(&self.client_line);
        }
    }
}

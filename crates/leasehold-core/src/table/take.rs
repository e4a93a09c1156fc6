//! Edits in a store that cannot grant to other claims, so that each waiter *takes* its own permit.
//!
//! A release only removes its line. A waiter is *due* once the free permits suffice for it and for
//! all waiters ahead, and its next edit then makes it a holder. That edit can be its poll, so a
//! hand-off needs no read and no swap, and cannot conflict.
//!
//! ```text
//! 1 CAPACITY t UNTIL UNCLAIMED    open to takes: a mutex, or a lock with too few permits
//! ```
//!
//! `UNCLAIMED` is the number of free permits less that of the waiters, each of which wants one. So an
//! edit changes it by the same amount whether its claims hold or wait. Once it is not negative, a lock
//! with several permits has the state `e` again. Until `UNTIL`, no lease expires, and no waiter must
//! be skipped.
//!
//! A client without [`TAKES_MARK`] would wait for a grant that nobody makes. So a record with such a
//! client has no edit that involves a waiter, and that client does not know the state `t`.
//!
//! [`Edit::apply_with_takes`] is the reference for MySQL's statement.

use super::edit::{Edit, EditAction, EditState, LineEdit};
use super::record::Record;
use super::text::offset;
use super::{HoldState, Tokens};
use crate::claim::ClaimId;
use crate::time::Instant;
use alloc::string::String;
use core::time::Duration;

/// Starts the JSON of a client that edits records, and takes its permits.
pub const TAKES_MARK: &str = r#"{"edits":1,"takes":1,"#;

/// The store scans the record several times for each line of an edit, so longer queues are swapped.
pub const MAX_TAKERS: usize = 256;

/// True if each client line of a record's text has the mark.
pub fn all_clients_take(text: &str) -> bool {
    let mut clients = text.lines().filter_map(|line| line.strip_prefix("i "));
    clients.all(|line| {
        line.split_once(' ')
            .is_some_and(|(_, json)| json.starts_with(TAKES_MARK))
    })
}

impl Record {
    /// True if edits with takes cover all that can happen to this record for some time.
    pub fn allows_takes(&self, now: Instant) -> bool {
        let mut entries = self.queue.iter();
        self.queue.len() <= MAX_TAKERS
            && self.holds.iter().all(|hold| hold.state == HoldState::Live)
            && entries.all(|entry| entry.permits == 1 && entry.original_request.is_none())
            && self.next_change().is_some_and(|until| now < until)
    }

    /// Opens the text that [`Record::write`] has made of a record that allows takes.
    pub fn open_to_takes(&self, base: Instant, text: &mut String) {
        if let Some(until) = self.next_change() {
            self.write_take_state(text, offset(until, base), false);
        }
    }

    /// When the first lease expires, or the first waiter has too little time left for a grant.
    fn next_change(&self) -> Option<Instant> {
        let lease_ends = self.holds.iter().map(|hold| hold.lease_end);
        let entries = self.queue.iter();
        lease_ends
            .chain(entries.map(|entry| entry.end.before(entry.margin)))
            .min()
    }

    fn write_take_state(&self, text: &mut String, until: i64, is_paused: bool) {
        let unclaimed = self.unclaimed_permits();
        let state = match is_paused {
            true => 'p',
            false if self.capacity == 1 || unclaimed < 0 => 't',
            false => 'e',
        };
        Record::extend_header(text, state, until, unclaimed);
    }

    fn unclaimed_permits(&self) -> i64 {
        let wanted = self.queue.iter().map(|entry| i64::from(entry.permits));
        self.free_permits() - wanted.sum::<i64>()
    }

    /// True if the claim may take a permit of a record that allows takes.
    pub fn is_due(&self, claim: ClaimId) -> bool {
        let free = usize::try_from(self.free_permits()).unwrap_or(0);
        let mut due = self.queue.iter().take(free);
        due.any(|entry| entry.claim == claim)
    }
}

impl Edit {
    /// True if a store with takes executes this edit on an open record, whose text is `text`.
    pub fn suits_takes(&self, record: &Record, text: &str) -> bool {
        let has_room = self.has_room_in(record);
        let involves_waiters = record.capacity == 1 || !record.queue.is_empty() || !has_room;

        self.capacity == record.capacity
            && self.lines.iter().all(|line| line.matches(record))
            && (has_room || self.may_queue())
            && (!involves_waiters || all_clients_take(text))
    }

    /// True if the permits suffice for all claims afterwards. The new claims then hold.
    fn has_room_in(&self, record: &Record) -> bool {
        self.added_permits() <= record.unclaimed_permits()
    }

    /// True if all its new claims can wait as ordinary waiters.
    pub fn may_queue(&self) -> bool {
        let mut new_claims = self.lines.iter().filter(|line| line.action.is_new());
        new_claims.all(|line| line.action == EditAction::Join && line.permits == 1)
    }

    /// Like [`Edit::apply`], but grants only to the claims of this edit. `None` if a store must
    /// reject it.
    ///
    /// Each hold that it grants counts as changed. The store may return the record after a later
    /// swap, whose grant to a waiter of this edit has a shorter lease, and no change.
    pub fn apply_with_takes(
        &self,
        text: &str,
        base: Instant,
        write_number: u64,
        now: Instant,
        tokens: &mut Tokens,
    ) -> Option<String> {
        let EditState::Open { until, .. } = EditState::of(text, base, now) else {
            return None;
        };
        let before = Record::read(text, base, write_number).ok()?;
        if !self.suits_takes(&before, text) {
            return None;
        }

        let has_room = self.has_room_in(&before);
        let mut record = before.clone();
        for line in &self.lines {
            let is_granted = before.is_due(line.claim) || line.action.is_new() && has_room;
            line.execute_with_take(&mut record, is_granted, now, tokens)?;
        }

        let is_paused = !self.pause.is_zero();
        let lifetimes = self.lines.iter().filter_map(|line| line.lifetime(has_room));
        let until = lifetimes
            .chain(is_paused.then_some(self.pause))
            .fold(until, |until, lifetime| until.min(now + lifetime));

        let mut edited = String::new();
        record.write(base, &mut edited);
        record.write_take_state(&mut edited, offset(until, base), is_paused);
        self.copy_client_lines(text, &record, &mut edited);
        Some(edited)
    }
}

impl LineEdit {
    /// For how long its line needs no swap, whether it then holds or waits. `has_room` is true if
    /// the permits suffice for all claims afterwards.
    pub fn lifetime(&self, has_room: bool) -> Option<Duration> {
        let terms = self.terms;
        let eligible_for = terms.entry_ttl.saturating_sub(terms.heartbeat_interval);

        match self.action {
            EditAction::Leave => None,
            EditAction::Renew | EditAction::Take => Some(terms.ttl),
            _ if has_room => Some(terms.ttl),
            _ => Some(terms.ttl.min(eligible_for)),
        }
    }

    /// `is_granted` is true if a waiter or a new claim gets its permits.
    fn execute_with_take(
        &self,
        record: &mut Record,
        is_granted: bool,
        now: Instant,
        tokens: &mut Tokens,
    ) -> Option<()> {
        let request = self.to_claim(record.capacity)?;
        let ttl = self.terms.ttl;

        match (self.action, record.live_hold(now, self.claim)) {
            (EditAction::Leave, _) => record.remove(self.claim),
            (EditAction::Renew, hold) => hold?.extend_lease(now + ttl, self.terms.lock_delay),
            (_, Some(hold)) => {
                hold.grant_again(now, &request, tokens);
            }
            (EditAction::Take, None) if !is_granted => {}
            (_, None) => {
                record.enqueue(now, &request);
                if is_granted {
                    record.take(self.claim, now, ttl, tokens)?;
                }
            }
        }
        Some(())
    }
}

impl Record {
    fn take(
        &mut self,
        claim: ClaimId,
        now: Instant,
        ttl: Duration,
        tokens: &mut Tokens,
    ) -> Option<()> {
        let index = self.queue.iter().position(|entry| entry.claim == claim)?;
        let entry = self.queue.remove(index);

        let mut hold = entry.into_hold(now, now + ttl, tokens.next());
        hold.changes = 1;
        self.holds.push(hold);
        Some(())
    }
}

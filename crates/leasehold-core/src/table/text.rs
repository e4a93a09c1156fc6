//! The text form of a record, for stores that keep it as one value.
//!
//! ```text
//! 1 4                                            format 1, capacity 4
//! h CLAIM PERMITS TOKEN SINCE END DELAY STATE CHANGES    a holder
//! w CLAIM PERMITS NUMBER SINCE END MARGIN DELAY          a waiter
//! +OFFSET CAPACITY CLAIM PERMITS NUMBER LIFE MARGIN DELAY
//! ```
//!
//! The first line has three more fields while the record is open to [edits](super::Edit).
//!
//! A waiter for another kind of lock than the one in use ends its line with the permits
//! and capacity that it requested. A stored record may have a `?` before them, which means nothing.
//!
//! Times are microseconds from the time of the write. The last line was appended `OFFSET` later,
//! and adds or refreshes a waiter. A token that the write itself issued is `+N`, its index in that
//! write. Readers skip unknown lines and extra fields, so adding some needs no new format.
//!
//! `+N` exists because tokens count from the *write number*, a version that the store assigns only
//! when it executes the write. `DELAY` is the lock delay, `CHANGES` counts the changes of a lease,
//! and `NUMBER` is that of the waiter's latest request. Its queue entry lasts for
//! `LIFE`, and is granted only with at least `MARGIN` left.

use super::record::{HoldEntry, QueueEntry, Record};
use super::{ClaimRequest, HoldState, Tokens};
use crate::claim::{ClaimId, PermitRequest, ReqNo};
use crate::time::Instant;
use crate::token::Token;
use alloc::string::String;
use core::fmt::{self, Write};
use core::str::{FromStr, SplitAsciiWhitespace};
use core::time::Duration;

const FORMAT: u32 = 1;

/// The error for text that is not a record in a known format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextError {
    /// A newer version wrote it.
    Newer {
        /// The record's format. This version reads formats up to 1.
        format: u32,
    },
    /// The text is malformed.
    Malformed,
}

impl fmt::Display for TextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TextError::Newer { format } => {
                write!(
                    f,
                    "the record has format {format}, and this version reads formats up to {FORMAT}"
                )
            }
            TextError::Malformed => f.write_str("the record is damaged"),
        }
    }
}

impl core::error::Error for TextError {}

impl Record {
    /// Appends the record to `text`, with times relative to `base`. An idle record writes nothing.
    ///
    /// Durations are truncated to whole microseconds.
    pub fn write(&self, base: Instant, text: &mut String) {
        if self.is_idle() {
            return;
        }

        // Writing to a string cannot fail.
        let _ = writeln!(text, "{FORMAT} {}", self.capacity);

        for hold in &self.holds {
            let HoldEntry {
                claim,
                permits,
                token,
                ..
            } = hold;
            let _ = write!(text, "h {claim} {permits} ");
            let _ = match Tokens::place_in_write(*token) {
                Some(index) => write!(text, "+{index}"),
                None => write!(text, "{token}"),
            };

            let since = offset(hold.since, base);
            let end = offset(hold.lease_end, base);
            let delay = hold.lock_delay.as_micros();
            let _ = writeln!(
                text,
                " {since} {end} {delay} {} {}",
                to_letter(hold.state),
                hold.changes
            );
        }

        for entry in &self.queue {
            let QueueEntry {
                claim,
                permits,
                no,
                margin,
                lock_delay,
                ..
            } = entry;
            let since = offset(entry.since, base);
            let end = offset(entry.end, base);
            let margin = margin.as_micros();
            let delay = lock_delay.as_micros();

            let _ = write!(
                text,
                "w {claim} {permits} {} {since} {end} {margin} {delay}",
                no.0
            );
            if let Some(asked) = entry.original_request {
                let _ = write!(text, " {} {}", asked.permits(), asked.capacity());
            }
            text.push('\n');
        }
    }

    /// Encodes a waiter's request as a line to append to a record's text, after `+OFFSET `.
    pub fn place_line(request: &ClaimRequest) -> String {
        let ClaimRequest {
            claim,
            want,
            terms,
            ask,
        } = request;
        let life = terms.entry_ttl.as_micros();
        let margin = terms.heartbeat_interval.as_micros();
        let delay = terms.lock_delay.as_micros();

        alloc::format!(
            "{} {claim} {} {} {life} {margin} {delay}\n",
            want.capacity(),
            want.permits(),
            ask.no.0
        )
    }

    /// Internal: returns the claim and the request that a [`Record::place_line`] names.
    #[doc(hidden)]
    pub fn request_of_line(line: &str) -> Option<(ClaimId, ReqNo)> {
        let mut fields = Fields(line.split_ascii_whitespace());
        let _capacity: u32 = fields.next().ok()?;
        let claim = fields.next().ok()?;
        let _permits: u32 = fields.next().ok()?;
        Some((claim, ReqNo(fields.next().ok()?)))
    }

    /// Parses the output of [`Record::write`], which the write numbered `write_number` stored.
    ///
    /// # Errors
    /// A [`TextError`] if the text is malformed or has a newer format.
    pub fn read(text: &str, base: Instant, write_number: u64) -> Result<Record, TextError> {
        let mut lines = text.lines();
        let Some(header) = lines.next() else {
            return Ok(Record::default());
        };

        let mut fields = Fields(header.split_ascii_whitespace());
        let format = fields.next()?;
        if format != FORMAT {
            return Err(if format > FORMAT {
                TextError::Newer { format }
            } else {
                TextError::Malformed
            });
        }

        let mut record = Record {
            capacity: fields.next()?,
            ..Record::default()
        };

        for line in lines {
            let mut fields = Fields(line.get(1..).unwrap_or_default().split_ascii_whitespace());
            match line.as_bytes().first() {
                Some(b'h') => record.holds.push(fields.hold(base, write_number)?),
                Some(b'w') => record.queue.push(fields.queue_entry(base)?),
                Some(b'+') => fields.append(base, &mut record)?,
                _ => {}
            }
        }

        Ok(record)
    }
}

struct Fields<'a>(SplitAsciiWhitespace<'a>);

impl Fields<'_> {
    fn next<T: FromStr>(&mut self) -> Result<T, TextError> {
        self.0
            .next()
            .and_then(|field| field.parse().ok())
            .ok_or(TextError::Malformed)
    }

    fn duration(&mut self) -> Result<Duration, TextError> {
        self.next().map(Duration::from_micros)
    }

    fn instant(&mut self, base: Instant) -> Result<Instant, TextError> {
        let micros: i64 = self.next()?;
        let distance = Duration::from_micros(micros.unsigned_abs());
        Ok(if micros < 0 {
            base.before(distance)
        } else {
            base + distance
        })
    }

    fn token(&mut self, write: u64) -> Result<Token, TextError> {
        let field = self.0.next().ok_or(TextError::Malformed)?;
        let (base, digits) = field
            .strip_prefix('+')
            .map_or((0, field), |index| (write, index));

        let number = digits
            .parse::<u64>()
            .ok()
            .and_then(|number| number.checked_add(base));
        number
            .and_then(|number| Token::new(0, number))
            .ok_or(TextError::Malformed)
    }

    fn hold(&mut self, base: Instant, write: u64) -> Result<HoldEntry, TextError> {
        let claim = self.next()?;
        let permits = self.next()?;
        let token = self.token(write)?;
        let since = self.instant(base)?;
        let lease_end = self.instant(base)?;
        let lock_delay = self.duration()?;
        let state = parse_state(self.next()?)?;

        Ok(HoldEntry {
            claim,
            permits,
            token,
            since,
            lease_end,
            lock_delay,
            state,
            changes: self.next()?,
        })
    }

    fn queue_entry(&mut self, base: Instant) -> Result<QueueEntry, TextError> {
        let claim = self.next()?;
        let permits = self.next()?;
        let no = ReqNo(self.next()?);
        let since = self.instant(base)?;
        let end = self.instant(base)?;
        let margin = self.duration()?;
        let lock_delay = self.duration()?;
        let original_request = self.original_request();

        Ok(QueueEntry {
            claim,
            permits,
            original_request,
            no,
            since,
            end,
            margin,
            lock_delay,
        })
    }

    fn original_request(&mut self) -> Option<PermitRequest> {
        let permits = self.0.next()?;
        PermitRequest::new(
            permits.strip_prefix('?').unwrap_or(permits).parse().ok()?,
            self.next().ok()?,
        )
    }

    /// Adds or refreshes the queue entry of an appended line, unless its claim holds or expects
    /// another capacity: see [`Record::knows_waiter`].
    fn append(&mut self, base: Instant, record: &mut Record) -> Result<(), TextError> {
        let since = self.instant(base)?;
        let capacity: u32 = self.next()?;
        let claim: ClaimId = self.next()?;
        let permits = self.next()?;
        let no = ReqNo(self.next()?);
        let new = QueueEntry {
            claim,
            permits,
            original_request: None,
            no,
            since,
            end: since + self.duration()?,
            margin: self.duration()?,
            lock_delay: self.duration()?,
        };

        if capacity != record.capacity || record.holds.iter().any(|hold| hold.claim == claim) {
            return Ok(());
        }

        // If the claim's entry had expired by then, it queues again as a new waiter.
        record
            .queue
            .retain(|entry| entry.claim != claim || since < entry.end);
        match record.queue.iter_mut().find(|entry| entry.claim == claim) {
            Some(entry) => entry.refresh(&new),
            None => record.queue.push(new),
        }

        Ok(())
    }
}

/// Returns the microseconds from `base` to `instant`, negative if `instant` is earlier. `since`
/// saturates, so one of the two terms is zero.
pub(super) fn offset(instant: Instant, base: Instant) -> i64 {
    let micros = |duration: Duration| i64::try_from(duration.as_micros()).unwrap_or(i64::MAX);
    micros(instant.since(base)) - micros(base.since(instant))
}

fn to_letter(state: HoldState) -> char {
    match state {
        HoldState::Live => 'l',
        HoldState::Detached => 'd',
        HoldState::Cooldown => 'c',
        HoldState::Revoked => 'r',
    }
}

fn parse_state(letter: char) -> Result<HoldState, TextError> {
    match letter {
        'l' => Ok(HoldState::Live),
        'd' => Ok(HoldState::Detached),
        'c' => Ok(HoldState::Cooldown),
        'r' => Ok(HoldState::Revoked),
        _ => Err(TextError::Malformed),
    }
}

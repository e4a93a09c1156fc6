//! The text form of the access record, for stores that keep it as one value.
//!
//! ```text
//! 1 EPOCH STORE FIRST          format 1, the store in use (1 or 2), the name of the first store
//! d HISTORY CLOSED             the database's history, and how long it grants no new access leases
//! c CLIENT NUMBER END          an access lease
//! +OFFSET CLIENT NUMBER SPAN OPERATION FIRST [HISTORY]
//! ```
//!
//! Times are microseconds from the time of the write. The last line is a request that was appended
//! `OFFSET` later, which a reader executes. Readers skip unknown lines and extra fields.
//!
//! The access record decides whether clients with a fallback use Redis (1) or the database (2). A
//! client may use a store only while it has an *access lease*. Clients append their requests,
//! because a compare-and-swap of this one shared record would conflict constantly.
//!
//! `HISTORY` changes when the database fails over. `NUMBER` is the client's request number, and
//! `SPAN` the length of the lease. `OPERATION` is `leave`, `look`, `rEPOCH` for a renewal, or the
//! digit of the store to join, followed by `?` if the client accepts the other store too.

use super::{AccessOperation, AccessRecord, AccessRequest, LeaseEntry, NEVER_CLOSED, WhichStore};
use crate::table::TextError;
use crate::time::Instant;
use alloc::format;
use alloc::string::String;
use core::fmt::Write;
use core::str::{FromStr, SplitAsciiWhitespace};
use core::time::Duration;

const FORMAT: u32 = 1;

impl AccessRecord {
    /// Encodes the record, with times relative to `base`. Expired leases are omitted.
    pub fn write(&self, base: Instant) -> String {
        let mut text = format!(
            "{FORMAT} {} {} {}\n",
            self.epoch,
            to_digit(self.store),
            self.first_store
        );

        if !self.history.is_empty() {
            // Writing to a string cannot fail.
            let _ = writeln!(
                text,
                "d {} {}",
                self.history,
                self.closed_until.since(base).as_micros()
            );
        }

        for entry in self.clients.iter().filter(|entry| entry.end > base) {
            let _ = writeln!(
                text,
                "c {} {} {}",
                entry.client,
                entry.number,
                entry.end.since(base).as_micros()
            );
        }

        text
    }

    /// Parses what [`AccessRecord::write`] wrote at `base`, and executes any appended requests.
    ///
    /// # Errors
    /// A [`TextError`] if the text is malformed or has a newer format.
    pub fn read(text: &str, base: Instant) -> Result<AccessRecord, TextError> {
        let mut lines = text.lines();
        let Some(header) = lines.next() else {
            return Ok(AccessRecord::default());
        };

        let mut fields = header.split_ascii_whitespace();
        let format = parse_next(&mut fields)?;
        if format != FORMAT {
            return Err(if format > FORMAT {
                TextError::Newer { format }
            } else {
                TextError::Malformed
            });
        }

        let epoch = parse_next(&mut fields)?;
        let store = parse_store(fields.next())?;
        let mut record = AccessRecord {
            epoch,
            store,
            first_store: next_name(&mut fields).into(),
            ..AccessRecord::default()
        };

        for line in lines {
            let mut fields = line.get(1..).unwrap_or_default().split_ascii_whitespace();
            match line.as_bytes().first() {
                Some(b'd') => {
                    record.history = next_name(&mut fields).into();
                    record.closed_until = Some(parse_micros(&mut fields)?)
                        .filter(|delay| !delay.is_zero())
                        .map_or(NEVER_CLOSED, |delay| base + delay);
                }
                Some(b'c') => {
                    let client = parse_next(&mut fields)?;
                    let number = parse_next(&mut fields)?;
                    record.clients.push(LeaseEntry {
                        client,
                        number,
                        end: base + parse_micros(&mut fields)?,
                    });
                }
                Some(b'+') => {
                    // Negative if the store's clock went back.
                    let offset: i64 = parse_next(&mut fields)?;
                    let now = base + Duration::from_micros(offset.try_into().unwrap_or(0));
                    record.apply(now, &parse_request(&mut fields)?);
                }
                _ => {}
            }
        }

        Ok(record)
    }
}

impl AccessRequest {
    /// Encodes this request as a line to append to the record's text, after `+OFFSET `.
    pub fn line(&self) -> String {
        let operation = match self.operation {
            AccessOperation::Join {
                store,
                either: false,
            } => format!("{}", to_digit(store)),
            AccessOperation::Join {
                store,
                either: true,
            } => format!("{}?", to_digit(store)),
            AccessOperation::Renew { epoch } => format!("r{epoch}"),
            AccessOperation::Leave => "leave".into(),
            AccessOperation::Look => "look".into(),
        };

        format!(
            "{} {} {} {operation} {} {}\n",
            self.client,
            self.number,
            self.span.as_micros(),
            self.first,
            self.history
        )
    }
}

fn parse_request(fields: &mut SplitAsciiWhitespace<'_>) -> Result<AccessRequest, TextError> {
    let client = parse_next(fields)?;
    let number = parse_next(fields)?;
    let span = parse_micros(fields)?;

    let field = fields.next().ok_or(TextError::Malformed)?;
    let operation = match field.strip_prefix('r') {
        Some(epoch) => AccessOperation::Renew {
            epoch: epoch.parse().map_err(|_| TextError::Malformed)?,
        },
        None if field == "leave" => AccessOperation::Leave,
        None if field == "look" => AccessOperation::Look,
        None => AccessOperation::Join {
            store: parse_store(field.get(..1))?,
            either: field.ends_with('?'),
        },
    };

    Ok(AccessRequest {
        client,
        number,
        first: next_name(fields).into(),
        operation,
        span,
        history: next_name(fields).into(),
    })
}

fn parse_next<T: FromStr>(fields: &mut SplitAsciiWhitespace<'_>) -> Result<T, TextError> {
    fields
        .next()
        .and_then(|field| field.parse().ok())
        .ok_or(TextError::Malformed)
}

fn parse_micros(fields: &mut SplitAsciiWhitespace<'_>) -> Result<Duration, TextError> {
    parse_next(fields).map(Duration::from_micros)
}

fn next_name<'a>(fields: &mut SplitAsciiWhitespace<'a>) -> &'a str {
    fields.next().unwrap_or_default()
}

fn to_digit(store: WhichStore) -> char {
    match store {
        WhichStore::First => '1',
        WhichStore::Second => '2',
    }
}

fn parse_store(digit: Option<&str>) -> Result<WhichStore, TextError> {
    match digit {
        Some("1") => Ok(WhichStore::First),
        Some("2") => Ok(WhichStore::Second),
        _ => Err(TextError::Malformed),
    }
}

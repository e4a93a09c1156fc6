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

use super::{AccessRecord, AccessRequest, AccessWish, Entry, NEVER, WhichStore};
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
        let mut text = format!("{FORMAT} {} {} {}\n", self.epoch, digit(self.store), self.first);
        if !self.history.is_empty() {
            // Writing to a string cannot fail.
            let _ =
                writeln!(text, "d {} {}", self.history, self.closed_until.since(base).as_micros());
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
        let Some(first) = lines.next() else { return Ok(AccessRecord::default()) };
        let mut fields = first.split_ascii_whitespace();
        let format = next(&mut fields)?;
        if format != FORMAT {
            return Err(if format > FORMAT {
                TextError::Newer { format }
            } else {
                TextError::Malformed
            });
        }
        let (epoch, store) = (next(&mut fields)?, store(fields.next())?);
        let mut record = AccessRecord {
            epoch,
            store,
            first: name(&mut fields).into(),
            ..AccessRecord::default()
        };
        for line in lines {
            let mut fields = line.get(1..).unwrap_or_default().split_ascii_whitespace();
            match line.as_bytes().first() {
                Some(b'd') => {
                    record.history = name(&mut fields).into();
                    record.closed_until = Some(span(&mut fields)?)
                        .filter(|span| !span.is_zero())
                        .map_or(NEVER, |span| base + span);
                }
                Some(b'c') => {
                    let (client, number) = (next(&mut fields)?, next(&mut fields)?);
                    record.clients.push(Entry { client, number, end: base + span(&mut fields)? });
                }
                Some(b'+') => {
                    // Negative if the store's clock went back.
                    let offset: i64 = next(&mut fields)?;
                    let now = base + Duration::from_micros(offset.try_into().unwrap_or(0));
                    record.apply(now, &request(&mut fields)?);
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
        let wish = match self.wish {
            AccessWish::Join { store, either: false } => format!("{}", digit(store)),
            AccessWish::Join { store, either: true } => format!("{}?", digit(store)),
            AccessWish::Renew { epoch } => format!("r{epoch}"),
            AccessWish::Leave => "leave".into(),
            AccessWish::Look => "look".into(),
        };
        format!(
            "{} {} {} {wish} {} {}\n",
            self.client,
            self.number,
            self.span.as_micros(),
            self.first,
            self.history
        )
    }
}

fn request(fields: &mut SplitAsciiWhitespace<'_>) -> Result<AccessRequest, TextError> {
    let (client, number, span) = (next(fields)?, next(fields)?, span(fields)?);
    let wish = fields.next().ok_or(TextError::Malformed)?;
    let wish = match wish.strip_prefix('r') {
        Some(epoch) => {
            AccessWish::Renew { epoch: epoch.parse().map_err(|_| TextError::Malformed)? }
        }
        None if wish == "leave" => AccessWish::Leave,
        None if wish == "look" => AccessWish::Look,
        None => AccessWish::Join { store: store(wish.get(..1))?, either: wish.ends_with('?') },
    };
    Ok(AccessRequest {
        client,
        number,
        first: name(fields).into(),
        wish,
        span,
        history: name(fields).into(),
    })
}

fn next<T: FromStr>(fields: &mut SplitAsciiWhitespace<'_>) -> Result<T, TextError> {
    fields.next().and_then(|field| field.parse().ok()).ok_or(TextError::Malformed)
}

fn span(fields: &mut SplitAsciiWhitespace<'_>) -> Result<Duration, TextError> {
    next(fields).map(Duration::from_micros)
}

fn name<'a>(fields: &mut SplitAsciiWhitespace<'a>) -> &'a str {
    fields.next().unwrap_or_default()
}

fn digit(store: WhichStore) -> char {
    match store {
        WhichStore::First => '1',
        WhichStore::Second => '2',
    }
}

fn store(digit: Option<&str>) -> Result<WhichStore, TextError> {
    match digit {
        Some("1") => Ok(WhichStore::First),
        Some("2") => Ok(WhichStore::Second),
        _ => Err(TextError::Malformed),
    }
}

//! The record of a lock with several permits, which is stored in the lock's key.
//!
//! Semaphores and read-write locks on Redis use it. `edit` executes the ordinary requests. For all
//! others, the client applies the rules to the record's text, and stores it by `create` for a free
//! lock, or else by `swap`, a compare-and-swap. Each write gets a *write number* from the token counter,
//! which is both the record's version and the first token that the write may issue. The times in
//! the text are offsets from its *base time*, an instant on the server's clock.

use crate::call::{Call, LockCall, ceil_micros, ceil_millis};
use crate::keys::Keys;
use crate::reply::{Malformed, Reply, malformed, parse_pttl};
use crate::scripts::{RECORD_CREATE, RECORD_EDIT, RECORD_SWAP};
use leasehold_core::table::Edit;
use std::time::Duration;

/// A new record for a free lock, and the queue entry to append if a record already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewRecord<'a> {
    /// The record. If it is empty, a free lock stays free.
    pub text: &'a str,
    /// How long the record lives.
    pub life: Duration,
    /// The queue entry to append to an existing record. If it is empty, nothing is appended.
    pub place: &'a str,
    /// How long the queue entry lives.
    pub entry_ttl: Duration,
}

/// Writes the record of a free lock, or appends a queue entry to an existing record. If both texts
/// are empty, it only reads.
pub fn create(keys: Keys, new: NewRecord<'_>) -> LockCall {
    let args = vec![
        new.text.to_owned(),
        new.place.to_owned(),
        ceil_millis(new.life).to_string(),
        ceil_millis(new.entry_ttl).to_string(),
        keys.queue,
        keys.channels,
    ];

    LockCall(Call {
        script: &RECORD_CREATE,
        keys: vec![keys.lock, keys.counter],
        args,
    })
}

/// Executes an edit, whose record for a free lock lives for `new_life`.
pub fn edit(keys: Keys, edit: &Edit, new_life: Duration) -> LockCall {
    let mut args = vec![
        edit.new_record.clone(),
        edit.capacity.to_string(),
        ceil_millis(new_life).to_string(),
        edit.min_free()
            .map(|permits| permits.to_string())
            .unwrap_or_default(),
        keys.queue,
        keys.channels,
        edit.client_line.clone(),
        ceil_micros(edit.pause).to_string(),
    ];

    for line in &edit.lines {
        let terms = line.terms;
        let [ttl, life, margin, delay] = [
            terms.ttl,
            terms.entry_ttl,
            terms.heartbeat_interval,
            terms.lock_delay,
        ]
        .map(ceil_micros);
        args.push(format!(
            "{} {} {} {} {ttl} {life} {margin} {delay}",
            line.action.as_str(),
            line.claim,
            line.permits,
            line.no.0
        ));
    }

    LockCall(Call {
        script: &RECORD_EDIT,
        keys: vec![keys.lock, keys.counter],
        args,
    })
}

/// A compare-and-swap of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSwap<'a> {
    /// The expected write number: that of the record that was read.
    pub write: u64,
    /// The base time of the new text, in µs of the server's clock. `None` for the current time.
    pub base_us: Option<u64>,
    /// The swap is rejected once this much time has passed since the old text's base time.
    pub valid_for: Duration,
    /// The new text. Empty if the lock is free now.
    pub text: &'a str,
    /// How long the record lives, counted from its base time.
    pub life: Duration,
}

/// A message to a client. The server appends a token to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMessage<'a> {
    /// The recipient's client id.
    pub client: u64,
    /// The message text.
    pub text: &'a str,
    /// The token's offset from the write number.
    pub token: u64,
}

/// Replaces a record by compare-and-swap, and publishes `messages` if that succeeds.
pub fn swap<'a>(
    keys: Keys,
    change: RecordSwap<'_>,
    messages: impl Iterator<Item = RecordMessage<'a>>,
) -> LockCall {
    let mut args = vec![
        change.write.to_string(),
        change
            .base_us
            .map(|base| base.to_string())
            .unwrap_or_default(),
        ceil_micros(change.valid_for).to_string(),
        change.text.to_owned(),
        ceil_micros(change.life).to_string(),
        keys.channels,
    ];

    for RecordMessage {
        client,
        text,
        token,
    } in messages
    {
        args.extend([format!("{client:016x}"), text.to_owned(), token.to_string()]);
    }

    LockCall(Call {
        script: &RECORD_SWAP,
        keys: vec![keys.lock, keys.counter],
        args,
    })
}

/// The outcome of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordOutcome {
    /// The write succeeded with this number, which is also its first token.
    Done(u64),
    /// The queue entry was appended, or the edit was executed.
    Appended(FoundRecord),
    /// Nothing was written.
    Found(FoundRecord),
}

/// The state of the lock's key after a script ran.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundRecord {
    /// The time until it expires; `None` if it does not.
    pub left: Option<Duration>,
    /// Its value; empty if the lock is free.
    pub value: Vec<u8>,
    /// The server's time, in µs since 1970.
    pub now_us: u64,
}

impl RecordOutcome {
    /// Reads the reply of any of these scripts.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(reply: &Reply) -> Result<RecordOutcome, Malformed> {
        let Reply::List(items) = reply else {
            return Err(malformed(reply));
        };

        // The reply codes are those of `lua/record.lua`: 1 written, 2 appended, 3 conflict.
        match items.as_slice() {
            [Reply::Int(1), Reply::Int(write)] => Ok(RecordOutcome::Done(write.unsigned_abs())),
            [
                Reply::Int(kind),
                Reply::Int(left_ms),
                Reply::Bytes(value),
                Reply::Int(now_us),
            ] => {
                let left = parse_pttl(*left_ms);
                let value = value.clone();
                let now_us = now_us.unsigned_abs();
                let found = FoundRecord {
                    left,
                    value,
                    now_us,
                };

                Ok(if *kind == 2 {
                    RecordOutcome::Appended(found)
                } else {
                    RecordOutcome::Found(found)
                })
            }
            _ => Err(malformed(reply)),
        }
    }
}

/// The parsed value of a lock's key, for a lock with several permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordValue<'a> {
    /// The number of the last write.
    pub write: u64,
    /// The number of the write that the tokens in the text count from.
    pub token_base: u64,
    /// The server's time that the times in the text count from, in µs.
    pub base_us: u64,
    /// The record.
    pub text: &'a str,
}

impl RecordValue<'_> {
    /// Reads the value of a lock's key. `None` if it is a mutex's, or a foreign client's.
    pub fn read(value: &[u8]) -> Option<RecordValue<'_>> {
        let (head, text) = std::str::from_utf8(value)
            .ok()?
            .strip_prefix('=')?
            .split_once('\n')?;

        let mut numbers = head.split(' ').map(|number| number.parse::<u64>().ok());
        let mut next = || numbers.next().flatten();
        Some(RecordValue {
            write: next()?,
            token_base: next()?,
            base_us: next()?,
            text,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutex_value_is_not_parsed_as_record() {
        let value = RecordValue::read(b"=48 32 7\n1 4\nh x\n").unwrap();
        assert_eq!((value.write, value.token_base, value.base_us), (48, 32, 7));
        assert_eq!(value.text, "1 4\nh x\n");
        for other in [
            "",
            "=",
            "=1 2\n",
            "00000000000000010000000000000002+",
            "mine",
        ] {
            assert_eq!(RecordValue::read(other.as_bytes()), None, "{other}");
        }
    }
}

//! The *copies* of the locks, on a server that evicts keys when its memory is full.
//!
//! Every lock has an expiry, which makes it a candidate for eviction. Its copy is a field of a hash
//! that has none. [`LockCall::to_call`] wraps a script, which then first restores a missing lock from
//! its copy, and afterwards saves what it has written. A server that shows that it has evicted
//! nothing restores no lock, so that `DEL` still frees one there. It does restore what another run has
//! saved, since that one may have evicted it.
//!
//! | Field | Value |
//! |---|---|
//! | The key of a lock | `<end_ms> <mark><run> <value>`: when the key expires, `d` for a detached mutex or else `l`, the start of the server's `run_id`, and the key's value |
//! | The empty string | `<evicted> <swept_ms> <cursor>`: 1 once the server has evicted a key or hidden its count, and the time and position of the sweep for expired copies |
//! | `?` | `<end_ms>`: until when a client without `INFO` may have copies. The sweep removes it like a copy |
//!
//! The second keeps the hash from ever being empty. So its absence shows that it was evicted itself,
//! which opens a [recovery](crate::recovery). A Cluster has a hash for each slot in use, whose absence
//! proves nothing.

use crate::call::{Call, LockCall};
use crate::keys::RecoveryKeys;
use crate::reply::{LockState, Reply, to_lock_state};
use crate::scripts::RESTORE;
use std::borrow::Cow;

/// The field of the hash that describes the hash itself.
pub const STATE_FIELD: &str = "";

/// The field that a client without `INFO` writes. While it exists, all clients keep copies, even if
/// they see that the server never evicts. Their releases would otherwise leave copies that this client
/// restores.
pub const WANTED_FIELD: &str = "?";

/// Stands for the `run_id` of a server that hides it. No server has it, so a copy with it is always
/// restored.
pub const UNKNOWN_RUN: &str = "?";

/// How many characters of the server's `run_id` a copy has.
const RUN_LENGTH: usize = 12;

/// How a script keeps its copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copies<'a> {
    /// The key of the hash.
    pub hash: String,
    /// The keys of the recovery that a missing hash opens. `None` on a Cluster.
    pub recovery: Option<RecoveryKeys>,
    /// The server's `run_id`.
    pub run_id: &'a str,
    /// True for the renewal of a detached hold.
    pub is_detached: bool,
}

impl LockCall {
    /// Returns the call to send. `copies` may be `None` only if the server has no copy of the lock,
    /// since the script would otherwise leave an outdated one.
    pub fn to_call(&self, copies: Option<Copies<'_>>) -> Cow<'_, Call> {
        match copies {
            Some(copies) => Cow::Owned(with_copies(self.0.clone(), copies)),
            None => Cow::Borrowed(&self.0),
        }
    }
}

fn with_copies(mut call: Call, copies: Copies<'_>) -> Call {
    let [first_lock, last_lock] = if call.script.name == RESTORE.name {
        [3, call.keys.len()]
    } else {
        [1, 1]
    };

    // A Cluster would reject a call whose declared keys are split by a migration.
    let undeclared = match copies.recovery {
        Some(RecoveryKeys { counter, state, .. }) => {
            call.keys.extend([copies.hash, counter, state]);
            String::new()
        }
        None => copies.hash,
    };
    let mark = if copies.is_detached { "d" } else { "l" };
    call.args.extend([
        undeclared,
        first_lock.to_string(),
        last_lock.to_string(),
        copies.run_id.chars().take(RUN_LENGTH).collect(),
        mark.to_owned(),
    ]);

    let variant = call.script.with_copies;
    Call {
        script: variant.expect("each script that writes locks has this variant"),
        ..call
    }
}

/// The copy of a lock that has not expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockCopy {
    /// The lock's key, as a script would restore it.
    pub state: LockState,
    /// True for a detached mutex. The registry that also says so can be evicted.
    pub is_detached: bool,
    /// True if the server is known to have evicted a key, or another run has saved the copy.
    pub may_be_evicted: bool,
}

impl LockCopy {
    /// Reads the reply to an `HMGET` of [`STATE_FIELD`] and a lock's key.
    pub fn read(reply: &Reply, run_id: &str, now_us: u64) -> Option<LockCopy> {
        let Reply::List(fields) = reply else {
            return None;
        };
        let [Reply::Bytes(state), Reply::Bytes(copy)] = &fields[..] else {
            return None;
        };

        let mut parts = copy.splitn(3, |byte| *byte == b' ');
        let end_ms: i64 = str::from_utf8(parts.next()?).ok()?.parse().ok()?;
        let ((mark, saved_run), value) = (parts.next()?.split_first()?, parts.next()?);
        let left_ms = end_ms - i64::try_from(now_us / 1000).ok()?;

        (left_ms > 0).then(|| LockCopy {
            state: to_lock_state(value, left_ms),
            is_detached: *mark == b'd',
            may_be_evicted: state.starts_with(b"1") || !run_id.as_bytes().starts_with(saved_run),
        })
    }
}

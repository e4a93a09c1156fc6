//! The *recovery*: after a loss of data, a server pauses its grants, and holders restore their locks.
//!
//! [`open`] raises the token counter, unless it is missing, is below a token that the client has seen,
//! or belongs to another *run* of the server. Then it opens a recovery, and sets the counter to 1.
//! No client accepts a token from such a *low* counter. It also publishes the *roll call*, which
//! each listening client answers with [`close`] once it has written its holds back with [`restore`].
//!
//! The recovery closes when all have answered, or after 2 s. After a restart or a failover, holders
//! must first reconnect, so it lasts 2 s in any case, and 4 s once a reconnecting client has proof
//! of a loss. The same goes for a recovery without a roll call. Unless it shows a flush, a server
//! counts as restarted if it is under a minute old, is a former replica, or has had no client yet.
//!
//! Before each batch of holds, a client [`extend`]s the recovery to 2 s from then, and at most to
//! 30 s in all.
//!
//! # The state
//!
//! One hash has the field `run`, the server's `run_id`. While a recovery is open, it also has these:
//!
//! | Field | Value |
//! |---|---|
//! | `id` | The recovery's ID, which a further restart or failover replaces |
//! | `opened`, `pause` | When it was opened, and how long it lasts at least, in µs |
//! | `extension` | The part of `pause` that restores have added |
//! | `found` | The counter before it was lowered. The store has known every token up to this one |
//! | `source` | The earlier run that has written all the data, if this one has granted nothing yet |
//! | `high` | The smallest value that the counter may have afterwards |
//! | `unanswered` | How many listeners have yet to answer |
//! | `answer <client>` | The ID that this client has answered |
//! | `lock <key>` | The largest token that has restored this lock |
//! | `run <run_id>` | Marks a run that has opened it. Servers that replicate to each other would otherwise open it in turns |
//!
//! # On a Cluster
//!
//! A slot's counter is normally missing at first, so it proves nothing. Each node instead has a
//! counter that issues no tokens, and a hash, both in one of its slots. Clients then pause by
//! themselves, and raise no slot's counter meanwhile, so that it can stand in for `found`. A
//! slot's counter that is low is only raised while the node's is not: see [`raise_slot`].

use crate::call::{Call, LockCall, ceil_millis, raise_unless_low};
use crate::keys::{RecoveryKeys, Space};
use crate::reply::{Malformed, Reply, malformed};
use crate::scripts::{RECOVERY_CLOSE, RECOVERY_EXTEND, RECOVERY_OPEN, RESTORE};
use leasehold_core::{ClaimId, PermitRequest, ResourceName};
use std::time::Duration;

/// A smaller token counter is low, as in `counter.lua`.
pub const MIN_COUNTER: u64 = 1_000_000_000_000;

/// What a client knows about a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// The largest token that it has seen.
    pub seen: u64,
    /// The smallest token that it accepts.
    pub floor: u64,
}

/// Raises the counter, or opens a recovery. `known_run` is from the last [`Status`], or empty if the
/// client has connected since.
pub fn open(keys: &RecoveryKeys, evidence: Evidence, known_run: &str) -> Call {
    Call {
        script: &RECOVERY_OPEN,
        keys: vec![keys.counter.clone(), keys.state.clone()],
        args: vec![
            evidence.seen.to_string(),
            evidence.floor.to_string(),
            keys.roll_call.clone(),
            known_run.to_owned(),
        ],
    }
}

/// Like [`open`], for a client that no roll call can reach. Other clients are then likely to miss
/// it too.
pub fn open_without_roll_call(keys: &RecoveryKeys, evidence: Evidence, known_run: &str) -> Call {
    let mut call = open(keys, evidence, known_run);
    call.args.push("deaf".to_owned());
    call
}

/// Raises the counter of a Cluster's slot. A low one stays low unless the counter of its `node`
/// shows that the slot is new, and was not flushed.
pub fn raise_slot(counter: &str, node: &RecoveryKeys) -> Call {
    let mut call = raise_unless_low(counter, 0);
    call.args.push(node.counter.clone());
    call
}

/// The reply to [`open`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Whether the server grants locks.
    pub phase: Phase,
    /// The server's run.
    pub run: String,
    /// The earlier run that has written all the data of an open recovery, if there is one.
    pub source: Option<String>,
}

/// Whether a recovery is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The recovery with this ID is open.
    Open(u64),
    /// None is open, and the counter was raised to this value.
    Closed(u64),
}

impl Status {
    /// Reads the reply to [`open`].
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(reply: &Reply) -> Result<Status, Malformed> {
        let Reply::List(items) = reply else {
            return Err(malformed(reply));
        };
        let [
            Reply::Int(counter),
            Reply::Int(id),
            Reply::Bytes(run),
            source @ ..,
        ] = &items[..]
        else {
            return Err(malformed(reply));
        };

        let phase = match id {
            0 => Phase::Closed(counter.unsigned_abs()),
            _ => Phase::Open(id.unsigned_abs()),
        };
        let run = String::from_utf8_lossy(run).into_owned();
        let source = match source {
            [Reply::Bytes(run)] => Some(String::from_utf8_lossy(run).into_owned()),
            _ => None,
        };
        Ok(Status { phase, run, source })
    }
}

/// Reads the reply to `GET` for a counter. A missing one is zero.
pub fn read_counter(reply: Reply) -> Option<u64> {
    match reply {
        Reply::Nil => Some(0),
        Reply::Bytes(text) => str::from_utf8(&text).ok()?.parse().ok(),
        _ => None,
    }
}

/// Returns the ID of the recovery that a message announces, if it is a roll call.
pub fn roll_call(message: &[u8]) -> Option<u64> {
    let id = message.strip_prefix(b"roll ")?;
    str::from_utf8(id).ok()?.parse().ok()
}

/// Closes the recovery `id` if it is over, after counting the answer of the client `answering`. The
/// reply is 1 if it is still open.
pub fn close(keys: &RecoveryKeys, evidence: Evidence, id: u64, answering: Option<u64>) -> Call {
    Call {
        script: &RECOVERY_CLOSE,
        keys: vec![keys.counter.clone(), keys.state.clone()],
        args: vec![
            evidence.seen.to_string(),
            evidence.floor.to_string(),
            id.to_string(),
            answering.map_or_else(String::new, |client| format!("{client:016x}")),
        ],
    }
}

/// Keeps the recovery `id` open for another batch of holds. The reply is 1 if it is still open.
pub fn extend(keys: &RecoveryKeys, id: u64) -> Call {
    Call {
        script: &RECOVERY_EXTEND,
        keys: vec![keys.counter.clone(), keys.state.clone()],
        args: vec![id.to_string()],
    }
}

/// A hold or a cooldown that a client writes back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The lock's name.
    pub resource: ResourceName,
    /// The claim that holds, or that has left the cooldown.
    pub claim: ClaimId,
    /// What the client knows about it.
    pub kind: RestoreKind,
    /// The token of its grant; zero for another client's cooldown.
    pub token: u64,
    /// A value that the counter had reached before a renewal of it succeeded, or zero. No token up
    /// to this one belongs to a later holder. That must have been on the [`Status::source`], since a
    /// second primary issues tokens of its own.
    pub intact_at: u64,
    /// How long it has left, including its lock delay.
    pub left: Duration,
    /// Its lock delay.
    pub lock_delay: Duration,
    /// Its permits, if it is in a record.
    pub permits: Option<PermitRequest>,
}

/// The state in which a [`Restore`] is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreKind {
    /// The claim holds the lock.
    Live,
    /// The claim holds the lock, and anyone who knows it may release that.
    Detached,
    /// The claim has lost the lock, but its work may still be running.
    Revoked,
    /// The claim has released the lock, with a cooldown.
    Cooldown,
}

/// Writes holds back, if the recovery `id` is open. On a Cluster, there is no `id`, and all holds
/// must be in one slot.
pub fn restore(space: &Space, keys: &RecoveryKeys, id: Option<u64>, holds: &[Restore]) -> LockCall {
    let mut call = Call {
        script: &RESTORE,
        keys: vec![keys.counter.clone(), keys.state.clone()],
        args: vec![
            id.map_or_else(String::new, |id| id.to_string()),
            space.channels(),
        ],
    };

    for hold in holds {
        let Restore {
            claim,
            token,
            intact_at,
            ..
        } = hold;
        let state = match hold.kind {
            RestoreKind::Live => 'l',
            RestoreKind::Detached => 'd',
            RestoreKind::Revoked => 'r',
            RestoreKind::Cooldown => 'c',
        };
        let left_ms = ceil_millis(hold.left);
        let delay_ms = ceil_millis(hold.lock_delay);
        let permits = hold.permits.map_or(0, PermitRequest::permits);
        let capacity = hold.permits.map_or(0, PermitRequest::capacity);

        call.keys.push(space.lock(&hold.resource));
        call.args.push(format!(
            "{state} {claim} {token} {left_ms} {delay_ms} {permits} {capacity} {intact_at}"
        ));
    }
    LockCall(call)
}

/// What has become of a [`Restore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restored {
    /// The store has it.
    Kept,
    /// Another client may have had the lock. If the lock was free, it now has the revoked form.
    Lost,
    /// Like `Lost`, but the claim that has the key may yet be withdrawn, so try again.
    Blocked,
}

impl Restored {
    /// Reads the reply to [`restore`], which is empty if that recovery is not open.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(reply: &Reply) -> Result<Vec<Restored>, Malformed> {
        let Reply::List(items) = reply else {
            return Err(malformed(reply));
        };

        let read_one = |item: &Reply| match item {
            Reply::Int(1) => Ok(Restored::Kept),
            Reply::Int(2) => Ok(Restored::Lost),
            Reply::Int(3) => Ok(Restored::Blocked),
            _ => Err(malformed(reply)),
        };
        items.iter().map(read_one).collect()
    }
}

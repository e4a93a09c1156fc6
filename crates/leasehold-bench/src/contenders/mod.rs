//! The lock implementations under test. Each is used as an application would use it.
//!
//! A *contender* is one implementation. Those named `Ours` are Leasehold; `Kind::description`
//! explains each one.

pub mod bare;
pub mod blpop;
#[cfg(feature = "rivals")]
pub mod etcd_lock;
pub mod fifo;
pub mod no_lock;
pub mod ours;
pub mod poll;
pub mod raw;
#[cfg(feature = "rivals")]
pub mod rslock;
#[cfg(feature = "rivals")]
pub mod sql;

use crate::Error;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::time::Duration;

/// The TTL of every contender's lock.
pub const TTL: Duration = Duration::from_secs(30);

/// How often a lock without notifications usually retries. This is the default of redis-py.
pub const USUAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One task's handle to one lock.
pub trait Locker: Send + 'static {
    /// True if `acquire` blocks its thread, so that the task needs a thread of its own.
    const IS_BLOCKING: bool = false;

    /// Acquires the lock. Returns its fencing token, or 0 if the contender has no tokens.
    fn acquire(&mut self) -> impl Future<Output = Result<u64, Error>> + Send;

    /// Releases the lock and waits for the reply.
    fn release(&mut self) -> impl Future<Output = Result<(), Error>> + Send;
}

/// The contenders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Ours,
    OursViaRedis,
    /// Compared with `Ours` only.
    OursWithMetrics,
    Bare,
    Poll10,
    Poll1,
    Rslock,
    Rslock1,
    Blpop,
    Fifo,
    Raw,
    /// The negative control; not part of any comparison.
    NoLock,
}

impl Kind {
    /// All contenders except the negative control.
    pub const ALL: [Kind; 11] = [
        Kind::Ours,
        Kind::OursViaRedis,
        Kind::OursWithMetrics,
        Kind::Bare,
        Kind::Poll10,
        Kind::Poll1,
        Kind::Rslock,
        Kind::Rslock1,
        Kind::Blpop,
        Kind::Fifo,
        Kind::Raw,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Kind::Ours => "ours",
            Kind::OursViaRedis => "ours, no local queue",
            Kind::OursWithMetrics => "ours, with metrics",
            Kind::Bare => "bare",
            Kind::Poll10 => "poll 10 ms",
            Kind::Poll1 => "poll 1 ms",
            Kind::Rslock => "rslock",
            Kind::Rslock1 => "rslock 1 ms",
            Kind::Blpop => "BLPOP hand-off",
            Kind::Fifo => "FIFO list",
            Kind::Raw => "raw cycle",
            Kind::NoLock => "no lock",
        }
    }

    pub fn description(self) -> &'static str {
        match self {
            Kind::Ours => "Leasehold's public API with default settings",
            Kind::OursViaRedis => {
                "Leasehold with `local_queue(false)`, so that every hand-off goes through the server"
            }
            Kind::OursWithMetrics => {
                "Leasehold with its metrics in a Prometheus recorder whose upkeep runs every second"
            }
            Kind::Bare => {
                "hand-written on the `redis` crate: `SET key id NX PX` and `EVALSHA` compare-and-delete on one \
                 `MultiplexedConnection`; waits by sleeping 1 ms. No renewal, no token, no queue"
            }
            Kind::Poll10 => {
                "a textbook blocking client: a connection and a thread per task, the two commands of `bare`, and a retry every 10 ms"
            }
            Kind::Poll1 => "the textbook client with a retry every 1 ms",
            Kind::Rslock => {
                "the crate `rslock` 0.10 with default settings (three tries, 0 to 200 ms apart), called until it succeeds"
            }
            Kind::Rslock1 => "`rslock` with a retry delay of 2 ms, from which it draws 0 or 1 ms",
            Kind::Blpop => {
                "a baseline, `BLPOP` and `RPUSH` of one token, a connection per waiter. Not crash-safe: a dead holder blocks it forever"
            }
            Kind::Fifo => {
                "a baseline in Lua, `SET NX` or `RPUSH` into a queue; a release compares, pops, sets the key to the next and publishes to \
                 its process by RESP3 push on the same connection. No crash handling of waiters, no tokens"
            }
            Kind::NoLock => "no lock at all: the negative control",
            Kind::Raw => {
                "a baseline, the two commands of `bare` on a blocking socket, with all tasks pipelined in one write"
            }
        }
    }

    /// Counts the client requests, given how often the server ran each command. Those statistics
    /// also include the commands that scripts call, so each request is counted by one command that
    /// only it runs.
    pub fn count_requests(self, calls: &HashMap<String, u64>, is_contended: bool) -> u64 {
        let sum = |names: &[&str]| {
            names
                .iter()
                .filter_map(|name| calls.get(*name))
                .sum::<u64>()
        };
        match self {
            // A *native* claim is a `SET` and an `INCR` without a script, and no script calls
            // `INCR`. The scripts that update the registry for `list` are no lock requests, and are
            // subtracted: each calls `ZADD` once, and no other request does.
            Kind::Ours | Kind::OursViaRedis | Kind::OursWithMetrics => {
                // Claims that are sent together share one `INCRBY` instead. Without contention no
                // script calls `SET`, so there `SET` counts the claims exactly.
                let claims = if is_contended { "incr" } else { "set" };
                sum(&["evalsha", "eval", "delex", "delifeq", claims]).saturating_sub(sum(&["zadd"]))
            }
            Kind::Blpop => sum(&["blpop", "rpush"]),
            Kind::Fifo => sum(&["evalsha", "eval"]),
            _ => sum(&["set", "evalsha", "eval"]),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

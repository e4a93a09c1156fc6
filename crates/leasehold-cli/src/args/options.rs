//! Parsed options, as plain types for the folders that do not see the command line.

pub use super::times::Wait;
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use clap::ValueEnum;
use leasehold::{Durability, Renewal};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The TTL of a lock if none is given.
pub const DEFAULT_TTL: Duration = Duration::from_secs(30);

/// The choice of a store.
#[derive(Clone, Debug, Default)]
pub struct StoreOptions {
    /// The store's URL.
    pub url: Option<String>,
    /// The file whose first line is the URL.
    pub url_file: Option<PathBuf>,
    /// The URL of the fallback store.
    pub fallback: Option<String>,
    /// True if only errors are printed.
    pub quiet: bool,
}

/// The kind and the policy of a lock, from the command line or from a client of the agent.
#[derive(Clone, Copy, Debug)]
pub struct LockOptions {
    /// How much of the lock is acquired.
    pub share: Share,
    /// The TTL, if one was given.
    pub ttl: Option<Duration>,
    /// Whether the lease is renewed.
    pub renew: Renewal,
    /// How long after the grant renewals stop.
    pub max_hold: Option<Duration>,
    /// The cooldown after an early release lasts until this long after the grant.
    pub min_hold: Option<Duration>,
    /// The cooldown after a loss.
    pub lock_delay: Duration,
    /// How many replicas must confirm the grant.
    pub replicas: u8,
    /// True if the grant must be on the server's disk.
    pub fsync: bool,
}

impl LockOptions {
    /// Returns the TTL of a new lock.
    pub fn ttl(&self) -> Duration {
        self.ttl.unwrap_or(DEFAULT_TTL)
    }

    /// Returns the durability that a grant needs before the lock counts as held.
    pub fn durability(&self) -> Durability {
        match self.replicas {
            0 if self.fsync => Durability::Fsync,
            0 => Durability::Server,
            replicas => Durability::Replicas(replicas),
        }
    }
}

/// How much of a lock is acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// A mutex.
    Mutex,
    /// A read-write lock, as a reader.
    Reader,
    /// A read-write lock, as its writer.
    Writer,
    /// Permits of a semaphore.
    Permits(Permits),
}

/// Some of the permits of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permits {
    /// How many are taken.
    pub count: u32,
    /// How many there are.
    pub capacity: u32,
}

impl Share {
    /// Returns the number of permits taken; `None` if the lock is taken exclusively.
    pub fn partial_permits(self) -> Option<u32> {
        match self {
            Share::Reader => Some(1),
            Share::Permits(Permits { count, capacity }) if count < capacity => Some(count),
            _ => None,
        }
    }
}

/// Formats the command-line option with a trailing space, or nothing for an exclusive hold.
impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Share::Reader => f.write_str("--shared "),
            Share::Permits(Permits { count, capacity }) if count < capacity => {
                write!(f, "--permits {count}/{capacity} ")
            }
            _ => Ok(()),
        }
    }
}

/// How to wait for a lock.
#[derive(Clone, Debug)]
pub struct WaitOptions {
    /// The timeout, for all locks together.
    pub wait: Wait,
    /// The exit code if a lock is not granted in time.
    pub busy_exit: Option<u8>,
    /// The label that others see.
    pub label: Option<String>,
}

impl WaitOptions {
    /// Replaces the exit code [`exit::BUSY`] with that of `--busy-exit`.
    pub fn apply_busy_exit(&self, fault: Fault) -> Fault {
        match self.busy_exit {
            Some(code) if fault.code == exit::BUSY => Fault {
                code: Code::new(code.into()),
                ..fault
            },
            _ => fault,
        }
    }

    /// Returns true if a busy lock is not reported, as with `--quiet --busy-exit`.
    pub fn hides_busy(&self, quiet: bool) -> bool {
        quiet && self.busy_exit.is_some()
    }
}

/// A way to lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    /// This library
    Leasehold,
    /// SETNX, then DEL: no expiry
    Setnx,
    /// SETNX, then PEXPIRE; released by DEL, even if another client holds the lock by then
    SetnxExpire,
    /// SET NX PX; a release deletes only the client's own key; no token
    SetNxEx,
    /// SET NX PX on a majority of several servers, as published; no token, and a server that has
    /// lost its data votes again at once
    Redlock,
    /// No lock
    None,
}

impl Protocol {
    /// Returns the protocol's name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map_or(String::new(), |value| value.get_name().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taking_all_permits_is_exclusive() {
        let share = |count, capacity| Share::Permits(Permits { count, capacity });
        assert_eq!(
            (
                share(2, 5).partial_permits(),
                share(5, 5).partial_permits(),
                share(1, 1).partial_permits()
            ),
            (Some(2), None, None)
        );
        assert_eq!(share(2, 5).to_string(), "--permits 2/5 ");
        assert!(share(5, 5).to_string().is_empty() && Share::Mutex.to_string().is_empty());
        assert_eq!(Share::Reader.to_string(), "--shared ");
    }
}

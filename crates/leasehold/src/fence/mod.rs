//! Fencing: makes the protected resource reject writes from stale holders.
//!
//! A process can be paused between checking its lock and writing, while another acquires the lock.
//! [`Guard::fence`](crate::Guard::fence) returns a [`Fence`] to send with each write. The resource
//! checks it in one call, and rejects the write if a newer holder has written:
//!
//! | you write to | use |
//! |---|---|
//! | rows of PostgreSQL, MySQL, MariaDB or SQLite | [`Guard::fence_with`](crate::Guard::fence_with), in your transaction |
//! | a value in Redis | [`Fence::redis`] |
//! | your own service | [`Checker`], in that service |
//!
//! If the lock itself is in the database that you write to,
//! [`Guard::transaction_check`](crate::Guard::transaction_check) needs no table.
//!
//! # Examples
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use leasehold::fence::Dialect::Sqlite;
//!
//! # let mut database = rusqlite::Connection::open_in_memory()?;
//! # database.execute_batch("CREATE TABLE orders (id, paid)")?;
//! let locks = leasehold::Client::connect("memory:").await?; // or redis://localhost
//! let guard = locks.mutex("order:123")?.acquire().await?;
//!
//! database.execute(Sqlite.create_table(), [])?; // once
//! let transaction = database.transaction()?;
//! guard.blocking_fence_with(Sqlite, |sql| transaction.execute_batch(sql))?; // fails if stale
//! transaction.execute("UPDATE orders SET paid = true WHERE id = 123", [])?;
//! transaction.commit()?;
//! # Ok(())
//! # }
//! ```

mod script;
mod snapshot;

pub use script::{Dialect, FenceError};

use crate::error::Error;
use crate::runtime::Unpoisoned;
use leasehold_core::{ClaimId, Token};
use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use tokio::sync::OwnedMutexGuard;

/// The fencing token and claim id of a hold. It converts to and from a string, as for a header.
///
/// # Examples
/// ```
/// # use leasehold::fence::Fence;
/// let text = "1760000000000000-00000000deadbeef0000000000000007";
/// let fence: Fence = text.parse()?;
/// assert_eq!((fence.token.as_u64(), fence.to_string()), (1_760_000_000_000_000, text.to_owned()));
/// # Ok::<(), leasehold::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fence {
    /// The fencing token.
    pub token: Token,
    /// The claim id. It distinguishes equal tokens, which a store that lost its data may issue.
    pub claim: ClaimId,
}

/// A statement for your own transaction, from [`Fence::sql`] or [`Fence::mysql`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SqlFence {
    /// Creates the table `leasehold_fence`, unless it exists. Run it once, not in the transaction.
    pub create_table: &'static str,
    /// The statement. Its parameters are `resource`, `token` and `claim`.
    pub sql: &'static str,
    /// The name of the protected resource.
    pub resource: String,
    /// The token of the writer.
    pub token: i64,
    /// The claim of the writer.
    pub claim: String,
}

/// The scripts that get and set a value, from [`Fence::redis`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RedisFence {
    /// Sets the value, with `EVAL`. It has two keys, then the arguments `token`, `claim` and the value.
    pub script: &'static str,
    /// Gets the value, and shuts out older holders. It has two keys, then `token` and `claim`.
    pub read_script: &'static str,
    /// The first key, which stores the value.
    pub value_key: String,
    /// The second key, which records the newest writer.
    pub fence_key: String,
    /// The token of the writer.
    pub token: String,
    /// The claim of the writer.
    pub claim: String,
}

impl Fence {
    /// Returns the statement for PostgreSQL or SQLite. `resource` names what you write to. Use the
    /// name of the lock, as the clients in other languages do.
    ///
    /// Run it first in the transaction that writes. It fails if a newer holder has written: roll
    /// back then. Other writers of the same resource wait until the transaction ends.
    ///
    /// Outside a transaction, it succeeds and protects nothing. Prefer
    /// [`Guard::fence_with`](crate::Guard::fence_with), which checks that.
    pub fn sql(self, resource: impl Into<String>) -> SqlFence {
        let create_table = Dialect::Postgres.create_table();
        let sql = include_str!("write.sql");
        self.statement(resource.into(), create_table, sql)
    }

    /// Like [`Fence::sql`], for MySQL 8.0.16 or newer and MariaDB.
    ///
    /// It relies on the table's `CHECK` constraint, which a database may ignore.
    /// [`Guard::fence_with`](crate::Guard::fence_with) rejects a stale holder there too.
    pub fn mysql(self, resource: impl Into<String>) -> SqlFence {
        let create_table = Dialect::MySql.create_table();
        let sql = include_str!("mysql_write.sql");
        self.statement(resource.into(), create_table, sql)
    }

    fn statement(
        self,
        resource: String,
        create_table: &'static str,
        sql: &'static str,
    ) -> SqlFence {
        let token = self.token.as_i64();
        let claim = self.claim.to_string();
        SqlFence {
            create_table,
            sql,
            resource,
            token,
            claim,
        }
    }

    /// Returns the scripts that get and set the value at `key` in Redis. Both fail with the error
    /// `STALE` if a newer holder has used the value.
    ///
    /// Read with [`RedisFence::read_script`]: after a plain `GET`, an older holder can still write.
    ///
    /// The newest writer is recorded in `KEY:fence`. In a Cluster, give the key a hash tag, as in
    /// `{stock:7}`, so that both keys have the same slot.
    ///
    /// # Examples
    /// ```no_run
    /// # #[cfg(feature = "redis")]
    /// # fn example(
    /// #     guard: leasehold::Guard,
    /// #     mut connection: redis::Connection,
    /// # ) -> redis::RedisResult<()> {
    /// let fence = guard.fence().redis("stock:7");
    /// let eval = |script: &str| {
    ///     let mut command = redis::cmd("EVAL");
    ///     command.arg(script).arg(2).arg(&fence.value_key).arg(&fence.fence_key);
    ///     command.arg(&fence.token).arg(&fence.claim);
    ///     command
    /// };
    ///
    /// let stock: i64 = eval(fence.read_script).query(&mut connection)?;
    /// eval(fence.script).arg(stock - 1).exec(&mut connection)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn redis(self, key: impl Into<String>) -> RedisFence {
        let value_key = key.into();
        RedisFence {
            script: include_str!("write.lua"),
            read_script: include_str!("read.lua"),
            fence_key: format!("{value_key}:fence"),
            value_key,
            token: self.token.to_string(),
            claim: self.claim.to_string(),
        }
    }

    /// A holder may write repeatedly, but an equal token of another claim is rejected.
    fn may_write_after(self, newest: Fence) -> bool {
        self.token > newest.token || self == newest
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.token, self.claim)
    }
}

impl FromStr for Fence {
    type Err = Error;

    fn from_str(text: &str) -> Result<Fence, Error> {
        let try_parse = || {
            let (token, claim) = text.split_once('-')?;
            let number: u64 = token.parse().ok()?;
            // The low 53 bits are the store's counter, and those above are a fallback's epoch.
            let epoch = u16::try_from(number >> 53).ok()?;
            let token = Token::new(epoch, number & Token::MAX_COUNTER)?;
            Some(Fence {
                token,
                claim: claim.parse().ok()?,
            })
        };

        try_parse().ok_or_else(|| Error::config(format!("{text:?} is not the fence of a lock")))
    }
}

/// Rejects stale holders in a service that a lock protects.
///
/// It keeps the newest writer of each resource in memory, and never evicts one. Use [`Fence::sql`]
/// instead if several processes write to the resource, if the check must survive a restart, or if
/// the set of names is unbounded, such as one per order.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), leasehold::Error> {
/// use leasehold::fence::Checker;
///
/// let checker = Checker::new(); // one for the whole service
/// # let guard = leasehold::Client::connect("memory:").await?.mutex("a")?.acquire().await?;
/// let header = guard.fence().to_string(); // comes with the request
///
/// let writing = checker.enter("order:123", header.parse()?).await?; // on error, reject it
/// // … write …
/// drop(writing);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Default)]
pub struct Checker {
    writers: Mutex<HashMap<String, Arc<NewestWriter>>>,
}

/// Locked by the request that writes.
type NewestWriter = tokio::sync::Mutex<Option<Fence>>;

/// A write that a [`Checker`] admitted. Other writes to the resource wait until it is dropped.
#[derive(Debug)]
#[must_use = "keep it until the write is done, or a newer holder may write in between"]
pub struct FencedWrite {
    _newest: OwnedMutexGuard<Option<Fence>>,
}

impl Checker {
    /// Creates a checker that has seen no holder yet.
    pub fn new() -> Checker {
        Checker::default()
    }

    /// Waits until no other write to `resource` is in progress, then admits this one.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if a newer holder has written.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn enter(&self, resource: &str, fence: Fence) -> Result<FencedWrite, Error> {
        let mut newest = self.writer(resource).lock_owned().await;
        if newest.is_some_and(|newest| !fence.may_write_after(newest)) {
            return Err(Error::lost(format!(
                "a newer holder has written to {resource:?}"
            )));
        }

        *newest = Some(fence);
        Ok(FencedWrite { _newest: newest })
    }

    fn writer(&self, resource: &str) -> Arc<NewestWriter> {
        let mut writers = self.writers.locked();
        if let Some(writer) = writers.get(resource) {
            return Arc::clone(writer);
        }
        Arc::clone(writers.entry(resource.to_owned()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_round_trips_and_rejects_invalid_text() {
        for (epoch, counter) in [(0, 1), (0, Token::MAX_COUNTER), (1023, 7)] {
            let token = Token::new(epoch, counter).unwrap();
            let fence = Fence {
                token,
                claim: ClaimId::new(1, 2),
            };
            assert_eq!(fence.to_string().parse::<Fence>().unwrap(), fence);
        }
        for text in ["", "7", "0-00000000000000010000000000000002", "7-x", "-1-2"] {
            assert!(text.parse::<Fence>().is_err(), "{text}");
        }
    }
}

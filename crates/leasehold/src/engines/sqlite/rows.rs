//! The rows of a lock database: reading and writing.

use super::origin::{LocalClient, Remaining, RowOrigin};
use leasehold_core::table::HoldState;
use leasehold_core::{ClaimId, Instant, ReqNo, Token};
use rusqlite::types::Type;
use rusqlite::{CachedStatement, Connection, OptionalExtension, Params, Result, Row, params};
use std::str::FromStr;
use std::time::Duration;

/// An instant or a duration in nanoseconds.
pub(super) type Nanos = i64;

/// The states of a holder, indexed by their stored number.
const STATES: [HoldState; 4] = [
    HoldState::Live,
    HoldState::Detached,
    HoldState::Cooldown,
    HoldState::Revoked,
];

/// A row of the table `holder`.
#[derive(Clone, Debug)]
pub(super) struct HolderRow {
    pub(super) resource: String,
    /// The token of the claim's first grant. It orders a lock's holders, and is part of the row's
    /// key.
    pub(super) rank: Token,
    pub(super) token: Token,
    pub(super) claim: ClaimId,
    pub(super) permits: u32,
    /// The lock's total number of permits.
    pub(super) capacity: u32,
    pub(super) state: HoldState,
    pub(super) since: Nanos,
    /// When the lease expires. The row expires `lock_delay` later.
    pub(super) expires_at: Nanos,
    /// The time from the row's last write to `expires_at`. Another boot can only use this.
    pub(super) ttl: Nanos,
    pub(super) lock_delay: Nanos,
    pub(super) origin: RowOrigin,
    pub(super) client_info: String,
}

impl HolderRow {
    /// Returns the remaining time of the lease plus the lock delay.
    pub(super) fn row_remaining(&self, local: LocalClient<'_>) -> Remaining {
        self.origin.remaining(
            self.expires_at.saturating_add(self.lock_delay),
            self.ttl.saturating_add(self.lock_delay),
            local,
        )
    }

    pub(super) fn lease_remaining(&self, local: LocalClient<'_>) -> Remaining {
        self.origin.remaining(self.expires_at, self.ttl, local)
    }

    fn from_row(row: &Row<'_>) -> Result<HolderRow> {
        let state: i64 = row.get(6)?;
        let state = usize::try_from(state)
            .ok()
            .and_then(|state| STATES.get(state).copied());

        Ok(HolderRow {
            resource: row.get(0)?,
            rank: read_token(row, 1)?,
            token: read_token(row, 2)?,
            claim: parse_column(row, 3)?,
            permits: row.get(4)?,
            capacity: row.get(5)?,
            state: state.ok_or_else(|| corrupt_column(6, Type::Integer))?,
            since: row.get(7)?,
            expires_at: row.get(8)?,
            ttl: row.get(9)?,
            lock_delay: row.get(10)?,
            origin: RowOrigin::read(row, 11)?,
            client_info: row.get(16)?,
        })
    }
}

/// A row of the table `waiter`.
#[derive(Clone, Debug)]
pub(super) struct WaiterRow {
    pub(super) resource: String,
    /// Orders a lock's queue, and is part of the row's key.
    pub(super) arrival: i64,
    pub(super) claim: ClaimId,
    pub(super) permits: u32,
    pub(super) capacity: u32,
    pub(super) request_no: ReqNo,
    pub(super) since: Nanos,
    pub(super) expires_at: Nanos,
    pub(super) ttl: Nanos,
    /// A waiter with less than this time remaining is not granted the lock.
    pub(super) margin: Nanos,
    pub(super) lock_delay: Nanos,
    pub(super) origin: RowOrigin,
    pub(super) client_info: String,
}

impl WaiterRow {
    pub(super) fn remaining(&self, local: LocalClient<'_>) -> Remaining {
        self.origin.remaining(self.expires_at, self.ttl, local)
    }

    fn from_row(row: &Row<'_>) -> Result<WaiterRow> {
        let permits: u32 = row.get(3)?;
        let capacity: u32 = row.get(4)?;

        Ok(WaiterRow {
            resource: row.get(0)?,
            arrival: row.get(1)?,
            claim: parse_column(row, 2)?,
            // A stored row may have the capacity added to its permits.
            permits: if permits > capacity {
                permits - capacity
            } else {
                permits
            },
            capacity,
            request_no: ReqNo(row.get(5)?),
            since: row.get(6)?,
            expires_at: row.get(7)?,
            ttl: row.get(8)?,
            margin: row.get(9)?,
            lock_delay: row.get(10)?,
            origin: RowOrigin::read(row, 11)?,
            client_info: row.get(16)?,
        })
    }
}

/// Consecutive rows of any locks. An unreadable row must not hide those of other locks.
pub(super) struct Page<T> {
    /// Empty only at the end of the table.
    pub(super) rows: Vec<T>,
    /// The resources of the rows that were skipped.
    pub(super) unreadable: Vec<String>,
}

impl<T> Page<T> {
    fn read(
        mut cursor: rusqlite::Rows<'_>,
        limit: usize,
        parse: fn(&Row<'_>) -> Result<T>,
    ) -> Result<Page<T>> {
        let mut rows = Vec::new();
        let mut unreadable = Vec::new();
        while rows.len() < limit
            && let Some(row) = cursor.next()?
        {
            match parse(row) {
                Ok(parsed) => rows.push(parsed),
                Err(_) => unreadable.extend(row.get::<_, String>(0).ok()),
            }
        }

        Ok(Page { rows, unreadable })
    }
}

/// The statements on one connection, inside the open transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rows<'c>(pub(super) &'c Connection);

impl Rows<'_> {
    pub(super) fn holders(self, resource: &str) -> Result<Vec<HolderRow>> {
        self.prepare(include_str!("sql/holders.sql"))?
            .query_map([resource], HolderRow::from_row)?
            .collect()
    }

    /// Reads the next page of all locks' holders. `after` is the resource and rank of the last row
    /// read.
    pub(super) fn holders_after(self, after: (&str, i64), limit: usize) -> Result<Page<HolderRow>> {
        let mut statement = self.prepare(include_str!("sql/holders_after.sql"))?;
        Page::read(statement.query(after)?, limit, HolderRow::from_row)
    }

    pub(super) fn waiters_after(self, after: (&str, i64), limit: usize) -> Result<Page<WaiterRow>> {
        let mut statement = self.prepare(include_str!("sql/waiters_after.sql"))?;
        Page::read(statement.query(after)?, limit, WaiterRow::from_row)
    }

    pub(super) fn first_waiters(self, resource: &str, limit: u32) -> Result<Vec<WaiterRow>> {
        self.prepare(include_str!("sql/waiters.sql"))?
            .query_map(params![resource, limit], WaiterRow::from_row)?
            .collect()
    }

    pub(super) fn find_waiter(self, resource: &str, claim: ClaimId) -> Result<Option<WaiterRow>> {
        self.prepare(include_str!("sql/waiter_of.sql"))?
            .query_row(params![resource, claim.to_string()], WaiterRow::from_row)
            .optional()
    }

    pub(super) fn last_arrival(self, resource: &str) -> Result<i64> {
        self.prepare(include_str!("sql/last_arrival.sql"))?
            .query_row([resource], |row| row.get(0))
    }

    /// Returns the last token, raised so that the next is at least `floor`, the wall clock in µs.
    pub(super) fn last_token(self, floor: i64) -> Result<u64> {
        let last: i64 = self
            .prepare(include_str!("sql/last_token.sql"))?
            .query_row([floor], |row| row.get(0))?;

        // A counter that leaves no room for further tokens counts as corrupt.
        let is_valid = |last: &u64| *last < Token::MAX_COUNTER - u64::from(u32::MAX);
        let last = u64::try_from(last).ok().filter(is_valid);
        last.ok_or_else(|| corrupt_column(0, Type::Integer))
    }

    pub(super) fn set_last_token(self, last: u64) -> Result<()> {
        self.run(include_str!("sql/set_last_token.sql"), [last.cast_signed()])
    }

    /// Inserts a holder whose rank is its token.
    pub(super) fn insert_holder(self, row: &HolderRow) -> Result<()> {
        self.run(
            include_str!("sql/insert_holder.sql"),
            params![
                row.resource,
                row.token.as_i64(),
                row.claim.to_string(),
                row.permits,
                row.capacity,
                row.since,
                row.expires_at,
                row.ttl,
                row.lock_delay,
                row.origin.boot,
                row.origin.with_clock_note(&row.client_info)
            ],
        )
    }

    pub(super) fn update_holder(self, row: &HolderRow) -> Result<()> {
        let state = STATES
            .iter()
            .zip(0i64..)
            .find(|(state, _)| **state == row.state);
        let values = params![
            row.resource,
            row.rank.as_i64(),
            row.token.as_i64(),
            row.permits,
            row.capacity,
            state.map(|(_, number)| number),
            row.expires_at,
            row.ttl,
            row.lock_delay
        ];
        self.run(include_str!("sql/update_holder.sql"), values)
    }

    pub(super) fn describe_holder(self, row: &HolderRow, client_info: &str) -> Result<()> {
        let about = row.origin.with_clock_note(client_info);
        self.run(
            include_str!("sql/describe_holder.sql"),
            params![row.resource, row.rank.as_i64(), about],
        )
    }

    pub(super) fn delete_holder(self, row: &HolderRow) -> Result<()> {
        self.run(
            include_str!("sql/delete_holder.sql"),
            params![row.resource, row.rank.as_i64()],
        )
    }

    pub(super) fn insert_waiter(self, row: &WaiterRow) -> Result<()> {
        self.run(
            include_str!("sql/insert_waiter.sql"),
            params![
                row.resource,
                row.arrival,
                row.claim.to_string(),
                row.permits,
                row.capacity,
                row.request_no.0,
                row.since,
                row.expires_at,
                row.ttl,
                row.margin,
                row.lock_delay,
                row.origin.boot,
                row.origin.with_clock_note(&row.client_info)
            ],
        )
    }

    pub(super) fn update_waiter(self, row: &WaiterRow) -> Result<()> {
        let values = params![
            row.resource,
            row.arrival,
            row.request_no.0,
            row.expires_at,
            row.ttl,
            row.margin,
            row.lock_delay
        ];
        self.run(include_str!("sql/update_waiter.sql"), values)
    }

    pub(super) fn describe_waiter(self, row: &WaiterRow, client_info: &str) -> Result<()> {
        let about = row.origin.with_clock_note(client_info);
        self.run(
            include_str!("sql/describe_waiter.sql"),
            params![row.resource, row.arrival, about],
        )
    }

    pub(super) fn delete_waiter(self, row: &WaiterRow) -> Result<()> {
        self.run(
            include_str!("sql/delete_waiter.sql"),
            params![row.resource, row.arrival],
        )
    }

    /// Notes in a row from another boot that this boot has seen it now, which starts its countdown.
    pub(super) fn mark_holder_seen(self, row: &HolderRow, local: LocalClient<'_>) -> Result<()> {
        let values = params![
            row.resource,
            row.rank.as_i64(),
            local.boot.id,
            local.now,
            row.origin.version
        ];
        self.run(include_str!("sql/watch_holder.sql"), values)
    }

    pub(super) fn mark_waiter_seen(self, row: &WaiterRow, local: LocalClient<'_>) -> Result<()> {
        let values = params![
            row.resource,
            row.arrival,
            local.boot.id,
            local.now,
            row.origin.version
        ];
        self.run(include_str!("sql/watch_waiter.sql"), values)
    }

    fn prepare(&self, sql: &str) -> Result<CachedStatement<'_>> {
        self.0.prepare_cached(sql)
    }

    fn run(self, sql: &str, values: impl Params) -> Result<()> {
        self.prepare(sql)?.execute(values).map(|_| ())
    }
}

pub(super) fn to_nanos(duration: Duration) -> Nanos {
    // A quarter of the range, so that the sum of an instant and two durations cannot overflow.
    Nanos::try_from(duration.as_nanos())
        .unwrap_or(Nanos::MAX)
        .min(Nanos::MAX / 4)
}

/// Negative values become zero.
pub(super) fn to_duration(nanos: Nanos) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
}

pub(super) fn to_instant(nanos: Nanos) -> Instant {
    Instant::from_nanos(0) + to_duration(nanos)
}

pub(super) fn instant_nanos(instant: Instant) -> Nanos {
    to_nanos(instant.since(Instant::from_nanos(0)))
}

fn read_token(row: &Row<'_>, column: usize) -> Result<Token> {
    let number: i64 = row.get(column)?;
    let corrupt = || corrupt_column(column, Type::Integer);

    // The file stores only a token's counter. Its epoch is always 0.
    let counter = u64::try_from(number).map_err(|_| corrupt())?;
    Token::new(0, counter).ok_or_else(corrupt)
}

fn parse_column<T: FromStr>(row: &Row<'_>, column: usize) -> Result<T> {
    row.get_ref(column)?
        .as_str()?
        .parse()
        .map_err(|_| corrupt_column(column, Type::Text))
}

fn corrupt_column(column: usize, kind: Type) -> rusqlite::Error {
    let message = "a row contains an invalid value";
    rusqlite::Error::FromSqlConversionFailure(column, kind, message.into())
}

//! The rows of a lock database: reading, writing, and expiry.

use leasehold_core::table::HoldState;
use leasehold_core::{ClaimId, Instant, ReqNo, Token};
use rusqlite::types::Type;
use rusqlite::{CachedStatement, Connection, OptionalExtension, Params, Result, Row, params};
use std::str::FromStr;
use std::time::Duration;

/// A row from another boot expires after its TTL plus 1 % for drift, plus this for coarse clocks.
const WATCH_MARGIN_NS: i64 = 2_000_000;

/// An instant or a duration in nanoseconds.
pub(super) type Nanos = i64;

/// The boot whose clock wrote a row, and since when another boot has seen the row unchanged.
#[derive(Clone, Debug)]
pub(super) struct Mark {
    boot: String,
    version: i64,
    watch: Option<(String, Nanos, i64)>,
}

/// The remaining time of a row; zero or less if it has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Left {
    /// The exact time, for a row from this boot.
    Ours(Nanos),
    /// An upper bound, for a row from another boot that this boot has seen unchanged for a while.
    Foreign(Nanos),
    /// An upper bound, for a row from another boot whose current version this boot has not seen.
    Unseen(Nanos),
}

impl Left {
    pub(super) fn nanos(self) -> Nanos {
        match self {
            Left::Ours(left) | Left::Foreign(left) | Left::Unseen(left) => left,
        }
    }

    pub(super) fn has_ended(self) -> bool {
        self.nanos() <= 0
    }
}

impl Mark {
    /// Returns the remaining time of a row whose owner last gave it `ttl`. Another boot's clock
    /// does not show how much time has passed, so its rows expire only after they were seen
    /// unchanged for their full TTL.
    fn left(&self, ends: Nanos, span: Nanos, here: Here<'_>) -> Left {
        if self.is_of(here) {
            return Left::Ours(ends - here.now);
        }
        let full = span.saturating_add(span / 100).saturating_add(WATCH_MARGIN_NS);
        match &self.watch {
            Some((boot, since, version)) if boot == here.boot && *version == self.version => {
                Left::Foreign(since.saturating_add(full) - here.now)
            }
            _ => Left::Unseen(full),
        }
    }
}

/// The clock of the client that runs a transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Here<'a> {
    /// Identifies the boot and the time namespace.
    pub(super) boot: &'a str,
    /// The instant of the transaction.
    pub(super) now: Nanos,
}

/// The states of a holder, indexed by their stored number.
const STATES: [HoldState; 4] =
    [HoldState::Live, HoldState::Detached, HoldState::Cooldown, HoldState::Revoked];

/// A row of the table `holder`.
#[derive(Clone, Debug)]
pub(super) struct Holder {
    pub(super) resource: String,
    /// The token of the first grant, by which holders are ordered.
    pub(super) rank: Token,
    pub(super) token: Token,
    pub(super) claim: ClaimId,
    pub(super) permits: u32,
    pub(super) capacity: u32,
    pub(super) state: HoldState,
    pub(super) since: Nanos,
    /// When the lease expires. The row expires `lock_delay` later.
    pub(super) ends: Nanos,
    pub(super) span: Nanos,
    pub(super) delay: Nanos,
    pub(super) mark: Mark,
    pub(super) about: String,
}

impl Holder {
    /// Returns the remaining time of the lease plus the lock delay.
    pub(super) fn record_left(&self, here: Here<'_>) -> Left {
        self.mark.left(
            self.ends.saturating_add(self.delay),
            self.span.saturating_add(self.delay),
            here,
        )
    }

    pub(super) fn lease_left(&self, here: Here<'_>) -> Left {
        self.mark.left(self.ends, self.span, here)
    }

    fn read(row: &Row<'_>) -> Result<Holder> {
        let state: i64 = row.get(6)?;
        let state = usize::try_from(state).ok().and_then(|state| STATES.get(state).copied());
        Ok(Holder {
            resource: row.get(0)?,
            rank: token(row, 1)?,
            token: token(row, 2)?,
            claim: parsed(row, 3)?,
            permits: row.get(4)?,
            capacity: row.get(5)?,
            state: state.ok_or_else(|| damaged(6, Type::Integer))?,
            since: row.get(7)?,
            ends: row.get(8)?,
            span: row.get(9)?,
            delay: row.get(10)?,
            mark: mark(row, 11)?,
            about: row.get(16)?,
        })
    }
}

/// A row of the table `waiter`.
#[derive(Clone, Debug)]
pub(super) struct Waiter {
    pub(super) resource: String,
    pub(super) arrival: i64,
    pub(super) claim: ClaimId,
    pub(super) permits: u32,
    pub(super) capacity: u32,
    /// True if earlier versions must take this for a claim for all permits: see
    /// [`Record::hides_note`](leasehold_core::table::Record::hides_note).
    pub(super) is_hidden: bool,
    pub(super) ask: ReqNo,
    pub(super) since: Nanos,
    pub(super) ends: Nanos,
    pub(super) span: Nanos,
    /// A waiter with less than this time remaining is not granted the lock.
    pub(super) margin: Nanos,
    pub(super) delay: Nanos,
    pub(super) mark: Mark,
    pub(super) about: String,
}

impl Waiter {
    pub(super) fn left(&self, here: Here<'_>) -> Left {
        self.mark.left(self.ends, self.span, here)
    }

    /// Returns the `permits` column. A hidden row has the capacity added: earlier versions read
    /// more permits than the capacity as all permits.
    fn stored_permits(&self) -> u32 {
        self.permits.checked_add(self.capacity).filter(|_| self.is_hidden).unwrap_or(self.permits)
    }

    fn read(row: &Row<'_>) -> Result<Waiter> {
        let (permits, capacity): (u32, u32) = (row.get(3)?, row.get(4)?);
        let is_hidden = permits > capacity;
        Ok(Waiter {
            resource: row.get(0)?,
            arrival: row.get(1)?,
            claim: parsed(row, 2)?,
            permits: if is_hidden { permits - capacity } else { permits },
            capacity,
            is_hidden,
            ask: ReqNo(row.get(5)?),
            since: row.get(6)?,
            ends: row.get(7)?,
            span: row.get(8)?,
            margin: row.get(9)?,
            delay: row.get(10)?,
            mark: mark(row, 11)?,
            about: row.get(16)?,
        })
    }
}

/// The statements on one connection, inside the open transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rows<'c>(pub(super) &'c Connection);

impl Rows<'_> {
    pub(super) fn holders(self, resource: &str) -> Result<Vec<Holder>> {
        self.prepare(include_str!("sql/holders.sql"))?
            .query_map([resource], Holder::read)?
            .collect()
    }

    pub(super) fn holders_after(self, after: (&str, i64), limit: u32) -> Result<Vec<Holder>> {
        let mut statement = self.prepare(include_str!("sql/holders_after.sql"))?;
        statement.query_map(params![after.0, after.1, limit], Holder::read)?.collect()
    }

    pub(super) fn waiters_after(self, after: (&str, i64), limit: u32) -> Result<Vec<Waiter>> {
        let mut statement = self.prepare(include_str!("sql/waiters_after.sql"))?;
        statement.query_map(params![after.0, after.1, limit], Waiter::read)?.collect()
    }

    pub(super) fn first_waiters(self, resource: &str, limit: u32) -> Result<Vec<Waiter>> {
        self.prepare(include_str!("sql/waiters.sql"))?
            .query_map(params![resource, limit], Waiter::read)?
            .collect()
    }

    pub(super) fn waiter_of(self, resource: &str, claim: ClaimId) -> Result<Option<Waiter>> {
        self.prepare(include_str!("sql/waiter_of.sql"))?
            .query_row(params![resource, claim.to_string()], Waiter::read)
            .optional()
    }

    pub(super) fn last_arrival(self, resource: &str) -> Result<i64> {
        self.prepare(include_str!("sql/last_arrival.sql"))?.query_row([resource], |row| row.get(0))
    }

    /// Returns the last token, raised so that the next is at least `floor`, the wall clock in µs.
    pub(super) fn last_token(self, floor: i64) -> Result<u64> {
        let last: i64 = self
            .prepare(include_str!("sql/last_token.sql"))?
            .query_row([floor], |row| row.get(0))?;
        let is_sound = |last: &u64| *last < Token::MAX_COUNTER - u64::from(u32::MAX);
        let last = u64::try_from(last).ok().filter(is_sound);
        last.ok_or_else(|| damaged(0, Type::Integer))
    }

    pub(super) fn set_last_token(self, last: u64) -> Result<()> {
        self.run(include_str!("sql/set_last_token.sql"), [last.cast_signed()])
    }

    /// Inserts a holder whose rank is its token.
    pub(super) fn insert_holder(self, row: &Holder) -> Result<()> {
        self.run(
            include_str!("sql/insert_holder.sql"),
            params![
                row.resource,
                row.token.as_i64(),
                row.claim.to_string(),
                row.permits,
                row.capacity,
                row.since,
                row.ends,
                row.span,
                row.delay,
                row.mark.boot,
                row.about
            ],
        )
    }

    pub(super) fn update_holder(self, row: &Holder) -> Result<()> {
        let state = STATES.iter().zip(0i64..).find(|(state, _)| **state == row.state);
        let values = params![
            row.resource,
            row.rank.as_i64(),
            row.token.as_i64(),
            row.permits,
            row.capacity,
            state.map(|(_, number)| number),
            row.ends,
            row.span,
            row.delay
        ];
        self.run(include_str!("sql/update_holder.sql"), values)
    }

    pub(super) fn delete_holder(self, row: &Holder) -> Result<()> {
        self.run(include_str!("sql/delete_holder.sql"), params![row.resource, row.rank.as_i64()])
    }

    pub(super) fn insert_waiter(self, row: &Waiter) -> Result<()> {
        self.run(
            include_str!("sql/insert_waiter.sql"),
            params![
                row.resource,
                row.arrival,
                row.claim.to_string(),
                row.stored_permits(),
                row.capacity,
                row.ask.0,
                row.since,
                row.ends,
                row.span,
                row.margin,
                row.delay,
                row.mark.boot,
                row.about
            ],
        )
    }

    pub(super) fn update_waiter(self, row: &Waiter) -> Result<()> {
        let place = params![
            row.resource,
            row.arrival,
            row.ask.0,
            row.ends,
            row.span,
            row.margin,
            row.delay
        ];
        self.run(include_str!("sql/update_waiter.sql"), place)
    }

    pub(super) fn hide_waiter(self, row: &Waiter, is_hidden: bool) -> Result<()> {
        let permits = Waiter { is_hidden, ..row.clone() }.stored_permits();
        self.run(
            include_str!("sql/set_waiter_permits.sql"),
            params![row.resource, row.arrival, permits],
        )
    }

    pub(super) fn delete_waiter(self, row: &Waiter) -> Result<()> {
        self.run(include_str!("sql/delete_waiter.sql"), params![row.resource, row.arrival])
    }

    pub(super) fn watch_holder(self, row: &Holder, here: Here<'_>) -> Result<()> {
        let seen = params![row.resource, row.rank.as_i64(), here.boot, here.now, row.mark.version];
        self.run(include_str!("sql/watch_holder.sql"), seen)
    }

    pub(super) fn watch_waiter(self, row: &Waiter, here: Here<'_>) -> Result<()> {
        let seen = params![row.resource, row.arrival, here.boot, here.now, row.mark.version];
        self.run(include_str!("sql/watch_waiter.sql"), seen)
    }

    fn prepare(&self, sql: &str) -> Result<CachedStatement<'_>> {
        self.0.prepare_cached(sql)
    }

    fn run(self, sql: &str, values: impl Params) -> Result<()> {
        self.prepare(sql)?.execute(values).map(|_| ())
    }
}

impl Mark {
    pub(super) fn ours(here: Here<'_>) -> Mark {
        Mark { boot: here.boot.into(), version: 0, watch: None }
    }

    pub(super) fn is_of(&self, here: Here<'_>) -> bool {
        self.boot == here.boot
    }
}

pub(super) fn nanos(span: Duration) -> Nanos {
    // A quarter of the range, so that the sum of an instant and two durations cannot overflow.
    Nanos::try_from(span.as_nanos()).unwrap_or(Nanos::MAX).min(Nanos::MAX / 4)
}

/// Negative values become zero.
pub(super) fn span(nanos: Nanos) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
}

pub(super) fn instant(nanos: Nanos) -> Instant {
    Instant::from_nanos(0) + span(nanos)
}

pub(super) fn until(instant: Instant) -> Nanos {
    nanos(instant.since(Instant::from_nanos(0)))
}

fn mark(row: &Row<'_>, at: usize) -> Result<Mark> {
    let watch: (Option<String>, Option<Nanos>, Option<i64>) =
        (row.get(at + 2)?, row.get(at + 3)?, row.get(at + 4)?);
    let watch = match watch {
        (Some(boot), Some(since), Some(version)) => Some((boot, since, version)),
        _ => None,
    };
    Ok(Mark { boot: row.get(at)?, version: row.get(at + 1)?, watch })
}

fn token(row: &Row<'_>, at: usize) -> Result<Token> {
    let number: i64 = row.get(at)?;
    let number = u64::try_from(number).unwrap_or(0);
    Token::new(0, number).ok_or_else(|| damaged(at, Type::Integer))
}

fn parsed<T: FromStr>(row: &Row<'_>, at: usize) -> Result<T> {
    row.get_ref(at)?.as_str()?.parse().map_err(|_| damaged(at, Type::Text))
}

fn damaged(at: usize, kind: Type) -> rusqlite::Error {
    let why = "a row contains an invalid value";
    rusqlite::Error::FromSqlConversionFailure(at, kind, why.into())
}

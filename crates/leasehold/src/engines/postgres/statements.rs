//! Executes the reads and writes of records, one at a time or in batches.
//!
//! A record is the state of one lock, in one row. A *create* takes a free lock or appends a queue
//! entry, a *swap* replaces the version that was read, and a *load* reads. All three return a
//! `Write`, whose variant `Conflict` carries the current record, and so is also the result of a
//! load. The parameters and columns are described in the files under `sql/`.

use super::opener::PgOpener;
use super::session::Session;
use super::{error_codes, errors, sql};
use crate::engines::record::claims::recovery::pause_error;
use crate::engines::record::store::{Stored, Write};
use crate::engines::record::support::batch::{BatchDatabase, BatchError};
use crate::engines::record::support::batch_statement::{Statement, StatementKind};
use crate::engines::record::support::link::Link;
use crate::error::{Error, ErrorKind};
use leasehold_core::{Instant, ResourceName};
use rustc_hash::FxHashMap;
use std::sync::atomic::Ordering;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Error as PgError, Row};

pub(super) type Values<'a> = &'a [&'a (dyn ToSql + Sync)];

impl BatchDatabase for PgOpener {
    /// A client of a fallback puts a marker into its entry, to be replaced by the server's
    /// timeline, which changes with each failover. Only a lone create does that replacement.
    fn can_batch(statement: &Statement) -> bool {
        !statement.entry.contains(sql::TIMELINE_MARKER)
    }

    fn is_conflict(error: &Error) -> bool {
        errors::is_conflict(error)
    }

    async fn execute(&self, link: &Link<Session>, statement: &Statement) -> Result<Write, Error> {
        match &statement.kind {
            StatementKind::Edit(edit) => self.edit(link, &statement.name, edit).await,
            StatementKind::HandOff(hand_off) => {
                self.hand_off(link, &statement.name, *hand_off).await
            }
            StatementKind::Load => self.load(link, statement).await,
            StatementKind::Create => self.create(link, statement).await,
            StatementKind::Swap => self.swap(link, statement).await,
        }
    }

    async fn execute_batch(
        &self,
        link: &Link<Session>,
        statements: &[&Statement],
    ) -> Result<Vec<Option<Write>>, BatchError> {
        let rows = match self.query_batch(link, statements).await {
            Err(error) if errors::is_rolled_back(&error) => Err(BatchError::RolledBack(error))?,
            rows => rows?,
        };

        // The server omits a record that may not fit into the socket's buffer, since a frozen
        // client could otherwise block the commit. Those records are loaded afterwards.
        let mut by_name: FxHashMap<&str, (u8, Stored)> = FxHashMap::default();
        let mut oversized = Vec::new();
        for row in &rows {
            let name = row_name(row)?;
            let outcome = row.try_get::<_, i8>(0).map_err(column_error)?;
            let has_body = row
                .try_get::<_, Option<&str>>(4)
                .map_err(column_error)?
                .is_some();

            oversized.extend((!has_body).then_some(name));
            let stored = if has_body {
                parse_row(row)?
            } else {
                Stored::absent()
            };
            by_name.insert(name, (outcome.cast_unsigned(), stored));
        }

        if !oversized.is_empty() {
            // This read may return a newer record than the batch saw. That does no harm, since the
            // engine checks in the record itself whether its queue entry is there.
            let loaded = self.query(link, sql::LOAD_MANY, &[&oversized]).await;
            for row in loaded.map_err(Error::with_unknown_outcome)? {
                if let Some((_, record)) = by_name.get_mut(row_name(&row)?) {
                    *record = parse_row(&row)?;
                }
            }
        }

        Ok(statements
            .iter()
            .map(|statement| batch_result(statement, by_name.get(statement.name.as_str())))
            .collect())
    }
}

impl PgOpener {
    async fn load(&self, link: &Link<Session>, statement: &Statement) -> Result<Write, Error> {
        let rows = self
            .query(link, sql::LOAD, &[&statement.name.as_str()])
            .await?;
        rows.first()
            .map_or(Ok(Stored::absent()), parse_row)
            .map(Write::Conflict)
    }

    /// See [`RecordStore::load_changed`](crate::engines::record::store::RecordStore::load_changed).
    pub(super) async fn load_changed(
        &self,
        link: &Link<Session>,
        versions: &[(ResourceName, u64)],
    ) -> Result<Vec<(ResourceName, Stored)>, Error> {
        let names: Vec<&str> = versions.iter().map(|(name, _)| name.as_str()).collect();
        let rows = self.query(link, sql::LOAD_MANY, &[&names]).await?;

        let mut records = FxHashMap::default();
        for row in &rows {
            records.insert(row_name(row)?, parse_row(row)?);
        }

        let changed = versions.iter().filter_map(|(name, version)| {
            let stored = records.remove(name.as_str()).unwrap_or_else(Stored::absent);
            (stored.version != *version).then(|| (name.clone(), stored))
        });
        Ok(changed.collect())
    }

    async fn create(&self, link: &Link<Session>, statement: &Statement) -> Result<Write, Error> {
        let name = statement.name.as_str();
        let text = &statement.text;
        let entry = &statement.entry;

        let rows = if entry.contains(sql::TIMELINE_MARKER) {
            match self
                .query(link, sql::CREATE_WITH_TIMELINE, &[&name, text, entry])
                .await
            {
                // Some hosted servers do not disclose their timeline. Nothing was written.
                Err(error) if error.kind() != ErrorKind::Unavailable => {
                    let [text, entry] =
                        [text, entry].map(|text| text.replace(sql::TIMELINE_MARKER, ""));
                    self.query(link, sql::CREATE, &[&name, &text, &entry])
                        .await?
                }
                rows => rows?,
            }
        } else {
            self.query(link, sql::CREATE, &[&name, text, entry]).await?
        };

        // `create.sql` returns a row only if it has written. So a row that is not a new record
        // means that the queue entry was appended.
        match rows.first().map(parse_write).transpose()? {
            Some(Write::Conflict(stored)) => Ok(Write::Appended(stored)),
            Some(write) => Ok(write),
            None => self.load(link, statement).await,
        }
    }

    async fn swap(&self, link: &Link<Session>, statement: &Statement) -> Result<Write, Error> {
        let notifications = Notifications::from_statements(&[statement]);
        let values: Values<'_> = &[
            &statement.name.as_str(),
            &(statement.version as i64),
            &statement.time_base_micros().map(u64::cast_signed),
            &statement.text,
            &(statement.valid_for_micros() as i64),
            &notifications.channels,
            &notifications.messages,
            &notifications.tokens,
        ];

        let rows = self.query(link, sql::SWAP, values).await?;
        rows.first()
            .map_or(Ok(Write::Conflict(Stored::absent())), parse_write)
    }

    async fn query_batch(
        &self,
        link: &Link<Session>,
        statements: &[&Statement],
    ) -> Result<Vec<Row>, Error> {
        let names = column(statements, |statement| statement.name.as_str());
        if !statements.iter().any(|statement| statement.is_write()) {
            // This needs no privilege to write.
            return self.query(link, sql::LOAD_MANY, &[&names]).await;
        }

        let notifications = Notifications::from_statements(statements);
        let values: Values<'_> = &[
            &names,
            &column(statements, |statement| {
                statement.is_write().then_some(statement.version as i64)
            }),
            &column(statements, |statement| {
                statement.time_base_micros().map(u64::cast_signed)
            }),
            &column(statements, |statement| statement.text.as_str()),
            &column(statements, |statement| statement.valid_for_micros() as i64),
            &column(statements, |statement| statement.entry.as_str()),
            &notifications.names,
            &notifications.channels,
            &notifications.messages,
            &notifications.tokens,
        ];

        self.query(link, sql::BATCH, values).await
    }

    /// Runs the statement with this index in [`Sql::statements`](sql::Sql::statements).
    pub(super) async fn query(
        &self,
        link: &Link<Session>,
        index: usize,
        values: Values<'_>,
    ) -> Result<Vec<Row>, Error> {
        let session = link.session().await?;
        let cancelled_before = self.cancelled_commits.load(Ordering::Acquire);
        let rows = match session.statements.get(index) {
            Some(statement) => session.direct_client().query(statement, values).await,
            None => query_unprepared(&session, index, values).await,
        };

        // The server warns if a commit stops waiting for its synchronous standby, so that a
        // failover may undo it. The connection's task counts these warnings. One arrives before the
        // end of its response, but does not say which of the statements in flight it is about. So
        // the outcome of each counts as unknown, which is always safe.
        if self.cancelled_commits.load(Ordering::Acquire) != cancelled_before {
            return Err(errors::cancelled_commit_error());
        }

        if self.claims.events.is_read_only() {
            return match rows {
                Err(error) if errors::is_missing_table(&error) => Ok(Vec::new()),
                rows => rows.map_err(|error| errors::read_error(error, &session.sql)),
            };
        }

        rows.map_err(|error| {
            if errors::is_from_other_server(&error) {
                link.reconnect();
                return pause_error();
            }
            if error
                .code()
                .is_some_and(|state| error_codes::needs_reconnect(state.code()))
            {
                link.reconnect();
            }
            errors::statement_error(error, &session.sql)
        })
    }
}

async fn query_unprepared(
    session: &Session,
    index: usize,
    values: Values<'_>,
) -> Result<Vec<Row>, PgError> {
    let (_, types) = &session.sql.statements[index];
    let typed: Vec<_> = values.iter().copied().zip(types.iter().cloned()).collect();
    session.query(&session.sql.unprepared[index], &typed).await
}

/// Executes a create, or a swap without a time base or notifications, while a connection is opened.
pub(super) async fn write_unprepared(session: &Session, write: &Statement) -> Result<(), Error> {
    let name = write.name.as_str();
    let written = if write.kind == StatementKind::Create {
        query_unprepared(session, sql::CREATE, &[&name, &write.text, &write.entry]).await
    } else {
        swap_unprepared(session, name, write.version, &write.text).await
    };
    written
        .map(drop)
        .map_err(|error| errors::setup_error(error, session))
}

async fn swap_unprepared(
    session: &Session,
    name: &str,
    version: u64,
    text: &str,
) -> Result<Vec<Row>, PgError> {
    let none: &[&str] = &[];
    let values: Values<'_> = &[
        &name,
        &version.cast_signed(),
        &None::<i64>,
        &text,
        &i64::MAX,
        &none,
        &none,
        &Vec::<i64>::new(),
    ];
    query_unprepared(session, sql::SWAP, values).await
}

/// Fails if the server lacks what a swap needs, and so what every release and renewal needs. A direct
/// connection learns that when it prepares its statements.
pub(super) async fn try_swap(session: &Session) -> Result<(), Error> {
    // No lock has an empty name, so this writes nothing.
    let rows = swap_unprepared(session, "", 0, "").await;
    match rows.map_err(|error| errors::setup_error(error, session)) {
        Err(error) if errors::is_missing_feature(&error) => Err(error),
        // The first request reports any other error.
        _ => Ok(()),
    }
}

fn column<'a, T>(statements: &[&'a Statement], value: impl Fn(&'a Statement) -> T) -> Vec<T> {
    statements.iter().copied().map(value).collect()
}

/// The notifications of some statements, as array parameters.
#[derive(Default)]
struct Notifications<'a> {
    names: Vec<&'a str>,
    channels: Vec<String>,
    messages: Vec<&'a str>,
    tokens: Vec<i64>,
}

impl<'a> Notifications<'a> {
    fn from_statements(statements: &[&'a Statement]) -> Notifications<'a> {
        let mut all = Notifications::default();
        for statement in statements {
            for notification in &statement.notifications {
                all.names.push(statement.name.as_str());
                all.channels.push(notify_channel(notification.client));
                all.messages.push(&notification.message);
                all.tokens.push(notification.token_offset as i64);
            }
        }
        all
    }
}

/// The channel on which a client is notified about its claims.
pub(super) fn notify_channel(client: u64) -> String {
    format!("leasehold_{client:016x}")
}

/// Interprets a row that `batch.sql` returned. `None` if the statement was skipped. The outcome is
/// `d` (done), `a` (appended), `c` (conflict) or `s` (seen without the row lock).
fn batch_result(statement: &Statement, row: Option<&(u8, Stored)>) -> Option<Write> {
    let (outcome, stored) = row.cloned().unwrap_or_else(|| (b's', Stored::absent()));
    match (outcome, &statement.kind) {
        (b'd', _) => Some(Write::Done(stored.version)),
        (b'a', _) => Some(Write::Appended(stored)),
        (b'c', _) | (_, StatementKind::Load) => Some(Write::Conflict(stored)),

        // These would fail anyway, so they need not wait for their rows.
        (_, StatementKind::Swap) if stored.version != statement.version => {
            Some(Write::Conflict(stored))
        }
        _ if statement.needs_free_lock() && !stored.text.is_empty() => {
            Some(Write::Conflict(stored))
        }
        _ => None,
    }
}

/// Runs a statement of a connection's setup, which has no parameters and returns one row.
pub(super) async fn query_row(session: &Session, sql: &str) -> Result<Row, Error> {
    let rows = session.query(sql, &[]).await;
    let rows = rows.map_err(|error| errors::setup_error(error, session))?;
    only_row(&rows).cloned()
}

pub(super) fn only_row(rows: &[Row]) -> Result<&Row, Error> {
    rows.first()
        .ok_or_else(|| Error::unexpected_reply("the server returned no row"))
}

pub(super) fn row_name(row: &Row) -> Result<&str, Error> {
    row.try_get(6).map_err(column_error)
}

/// Reads a row of `create.sql`, `swap.sql` or `hand_off.sql`.
pub(super) fn parse_write(row: &Row) -> Result<Write, Error> {
    let is_done: bool = row.try_get(0).map_err(column_error)?;
    let stored = parse_row(row)?;
    Ok(if is_done {
        Write::Done(stored.version)
    } else {
        Write::Conflict(stored)
    })
}

/// Reads a record from columns 1 to 5. Column 0 is the outcome, and column 6, if any, the name.
pub(super) fn parse_row(row: &Row) -> Result<Stored, Error> {
    let number = |index| {
        row.try_get::<_, i64>(index)
            .map(i64::cast_unsigned)
            .map_err(column_error)
    };
    let instant =
        |index| number(index).map(|micros| Instant::from_nanos(micros.saturating_mul(1000)));

    let text = row.try_get(4).map_err(column_error)?;
    Ok(Stored {
        version: number(1)?,
        time_base: instant(2)?,
        now: instant(3)?,
        text,
        token_base: number(5)?,
        blocker: None,
    })
}

pub(super) fn column_error(error: PgError) -> Error {
    Error::config("the lock table has unexpected column types").caused_by(error)
}

//! The client of a simulated database, which has a clock and notifications like PostgreSQL.
//!
//! Only the simulator (`leasehold-sim`) uses it, and implements the server. Statements travel as
//! JSON over the simulated network, so that the real record engine and its batching run in virtual
//! time. `place` is the queue entry that a create appends if the lock is not free.

use crate::engine::{Context, Engine, Event};
use crate::engines::record::RecordEngine;
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{
    Change, EditSupport, Page, PageRequest, RecordStore, RecoveryStore, Scheduler, StoreProperties,
    Stored, Write,
};
use crate::engines::record::support::batch::{BatchDatabase, BatchError, Batcher};
use crate::engines::record::support::batch_statement::{self as batch, StatementKind};
use crate::engines::record::support::link::{IoTask, Link, Opener};
use crate::engines::record::support::monitor::{RecoverableDatabase, first_write};
use crate::error::{Error, ErrorCause};
use crate::runtime::hooks::{NetworkResponse, SimulatedPool};
use async_trait::async_trait;
use futures_util::future::{Either, select};
use leasehold_core::hand_off::HandOff;
use leasehold_core::table::{Edit, EditAction, LineEdit};
use leasehold_core::{Instant, LeaseTerms, ReqNo, ResourceName};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A statement of `postgres/sql`, with its parameters. Times are microseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the headers of the SQL files describe them")]
pub enum Statement {
    /// Opens a connection without notifications.
    Connect,
    Listen {
        client: u64,
    },
    Create {
        name: String,
        text: String,
        place: String,
    },
    Swap {
        name: String,
        row: Row,
        valid_for: u64,
        notifications: Vec<(u64, String, u64)>,
    },
    Edit {
        name: String,
        #[serde(with = "SerializedEdit")]
        edit: Edit,
    },
    /// MySQL's `take.sql`.
    Take {
        name: String,
        #[serde(with = "SerializedEdit")]
        edit: Edit,
    },
    HandOff {
        name: String,
        claim: String,
        is_hot: bool,
    },
    Load {
        name: String,
    },
    /// Returns the server row, with the server's identity as its name.
    ReadServerRow,
    RaiseAbove {
        token: u64,
    },
    /// Returns one row for each of its statements.
    Batch(Vec<Statement>),
    List {
        after: String,
    },
    Remove {
        records: Vec<(String, u64)>,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Edit")]
struct SerializedEdit {
    capacity: u32,
    #[serde(
        serialize_with = "serialize_lines",
        deserialize_with = "deserialize_lines"
    )]
    lines: Vec<LineEdit>,
    pause: Duration,
    client_line: String,
    new_record: String,
}

fn serialize_lines<S: Serializer>(lines: &[LineEdit], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(lines.iter().map(|line| {
        let terms = line.terms;
        let durations = [
            terms.ttl,
            terms.lock_delay,
            terms.entry_ttl,
            terms.heartbeat_interval,
        ];
        (
            line.action.as_str(),
            line.claim.to_string(),
            line.permits,
            line.no.0,
            durations,
        )
    }))
}

fn deserialize_lines<'a, D: Deserializer<'a>>(deserializer: D) -> Result<Vec<LineEdit>, D::Error> {
    use EditAction::{Join, Leave, Renew, Repeat, Take, Try};
    type Fields = (String, String, u32, u32, [Duration; 4]);

    let mut lines = Vec::new();
    for (action, claim, permits, number, durations) in Vec::<Fields>::deserialize(deserializer)? {
        let mut actions = [Join, Try, Repeat, Take, Renew, Leave].into_iter();
        let [ttl, lock_delay, entry_ttl, heartbeat_interval] = durations;
        lines.push(LineEdit {
            action: actions
                .find(|known| known.as_str() == action)
                .expect("this file wrote it"),
            claim: claim.parse().expect("this file wrote it"),
            permits,
            no: ReqNo(number),
            terms: LeaseTerms {
                ttl,
                lock_delay,
                entry_ttl,
                heartbeat_interval,
            },
        });
    }
    Ok(lines)
}

/// What a statement did to its row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowOutcome {
    /// It has only read the row, or was rejected.
    #[default]
    Unchanged,
    /// It has replaced the record.
    Replaced,
    /// Like `Replaced`, by a hand-off after which the client's next claim is next in line.
    NextInLine,
    /// It has appended a queue entry, or edited the record.
    Appended,
    /// Its batch found the row locked.
    Skipped,
    /// It has waited for the row until the lock timeout.
    TimedOut,
}

/// A row of the lock table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are those of `Stored`")]
pub struct Row {
    pub name: String,
    pub version: u64,
    pub token_base: u64,
    /// In a swap, `None` means the time of the write. In a result, it means a missing row.
    pub time_base: Option<u64>,
    pub now: u64,
    pub text: String,
    pub outcome: RowOutcome,
}

/// Connects to `simulated://NAME`, which `?recovery=off` may follow.
pub(crate) async fn connect(url: &str, context: Context) -> Result<Arc<dyn Engine>, Error> {
    let without_recovery = url.strip_suffix("?recovery=off");
    let claims = Claims::with_recovery(&context, without_recovery.is_none());
    let url = without_recovery.unwrap_or(url);
    let opener = |listener| {
        Arc::new(SimulatedOpener {
            url: url.into(),
            listener,
            is_notified: AtomicBool::new(false),
            claims: claims.clone(),
        })
    };

    let batcher = Batcher::new(
        opener(Some(context.client)),
        opener(None),
        &context.runtime,
        &claims,
    );
    batcher.link().session().await?;

    let store = SimulatedDatabase { batcher };
    Ok(RecordEngine::start_after_pause(store, &context, claims).await)
}

struct SimulatedOpener {
    url: String,
    /// The client whose notifications arrive on this connection.
    listener: Option<u64>,
    /// False if the database has no notifications, like MySQL.
    is_notified: AtomicBool,
    claims: Claims,
}

impl Opener for SimulatedOpener {
    type Session = SimulatedPool;

    async fn open(self: &Arc<Self>) -> Result<(SimulatedPool, IoTask), Error> {
        let pool = SimulatedPool::new().ok_or_else(|| Error::config("no simulator is running"))?;
        let first = self
            .listener
            .map_or(Statement::Connect, |client| Statement::Listen { client });

        let response = self
            .send(pool, &first)
            .await
            .ok()
            .filter(|response| response.status == 200);
        let response = response.ok_or_else(|| Error::unavailable("the connection was refused"))?;
        if self.claims.recovery.is_enabled {
            self.join_recovery(pool).await?;
        }

        let Some(mut stream) = response.stream else {
            return Ok((pool, Box::pin(pending())));
        };

        self.is_notified.store(true, Ordering::Relaxed);
        let claims = self.claims.clone();
        let io_task = Box::pin(async move {
            while let Some(message) = stream.recv().await {
                claims.on_notification(&String::from_utf8_lossy(&message));
            }
        });

        Ok((pool, io_task))
    }

    fn endpoint(&self) -> String {
        self.url.clone()
    }
}

impl SimulatedOpener {
    async fn send(
        &self,
        pool: SimulatedPool,
        statement: &Statement,
    ) -> io::Result<NetworkResponse> {
        pool.call(&self.url, serde_json::to_vec(statement)?).await
    }

    async fn query(
        &self,
        link: &Link<SimulatedPool>,
        statement: Statement,
    ) -> Result<Vec<Row>, Error> {
        let rows = self.query_on(*link.session().await?, statement).await;
        if rows.as_ref().is_err_and(is_from_dead_server) {
            link.reconnect();
        }
        rows
    }

    async fn query_on(&self, pool: SimulatedPool, statement: Statement) -> Result<Vec<Row>, Error> {
        // A request ends with its connection, which is closed when the client finds a new server.
        let sending = pin!(self.send(pool, &statement));
        let moved = pin!(self.claims.recovery.moved.notified());
        let Either::Left((response, _)) = select(sending, moved).await else {
            return Err(lost_error());
        };

        let response = match response {
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {
                return Err(lost_error().caused_by(error));
            }
            response => response,
        };
        let rows = response
            .ok()
            .and_then(|response| serde_json::from_slice(&response.body).ok());
        let rows: Vec<Row> = rows.ok_or_else(lost_error)?;

        if rows.iter().any(|row| row.outcome == RowOutcome::TimedOut) {
            return Err(Error::unavailable(
                "the server aborted the statement: retry",
            ));
        }
        Ok(rows)
    }
}

impl SimulatedOpener {
    async fn join_recovery(&self, pool: SimulatedPool) -> Result<(), Error> {
        let (identity, mut stored) = self.identify(pool).await?;
        if let Some(write) = first_write(&self.claims, &identity, &stored) {
            self.query_on(pool, to_serializable(&write)).await?;
            (_, stored) = self.identify(pool).await?;
        }
        self.claims.on_connect(&identity, &stored)
    }

    /// Returns the server's identity, and the server row.
    async fn identify(&self, pool: SimulatedPool) -> Result<(String, Stored), Error> {
        let row = self
            .query_on(pool, Statement::ReadServerRow)
            .await?
            .remove(0);
        Ok((row.name.clone(), to_stored(row)))
    }
}

impl RecoverableDatabase for SimulatedOpener {
    async fn read_server_row(&self, pool: &SimulatedPool) -> Result<Option<Stored>, Error> {
        match self.identify(*pool).await {
            Err(error) if is_from_dead_server(&error) => Ok(None),
            identified => Ok(Some(identified?.1)),
        }
    }

    async fn has_new_primary(self: &Arc<Self>, _: &SimulatedPool) -> bool {
        let Some(pool) = SimulatedPool::new() else {
            return false;
        };
        let is_connected = self.query_on(pool, Statement::Connect).await.is_ok();
        let is_other = |(identity, _): (String, _)| self.claims.recovery.is_other_server(&identity);
        is_connected && self.identify(pool).await.is_ok_and(is_other)
    }

    async fn differs_from(&self, pool: &SimulatedPool, identity: &str) -> Result<bool, Error> {
        Ok(self.identify(*pool).await?.0 != identity)
    }

    async fn raise_counter_above(&self, pool: &SimulatedPool, token: u64) -> Result<(), Error> {
        let raise = Statement::RaiseAbove { token };
        self.query_on(*pool, raise).await.map(drop)
    }
}

impl BatchDatabase for SimulatedOpener {
    async fn execute(
        &self,
        link: &Link<SimulatedPool>,
        statement: &batch::Statement,
    ) -> Result<Write, Error> {
        let mut row = self
            .query(link, to_serializable(statement))
            .await?
            .remove(0);

        match (&statement.kind, row.outcome) {
            // PostgreSQL returns no row for a rejected create.
            (StatementKind::Create, RowOutcome::Unchanged)
                if self.is_notified.load(Ordering::Relaxed) =>
            {
                let name = statement.name.as_str().into();
                row = self.query(link, Statement::Load { name }).await?.remove(0);
            }
            (StatementKind::HandOff(hand_off), RowOutcome::NextInLine) => {
                self.claims.events.send(Event::NextInLine(hand_off.claim));
            }
            _ => {}
        }
        Ok(to_write(row).expect("only a batch skips rows"))
    }

    async fn execute_batch(
        &self,
        link: &Link<SimulatedPool>,
        statements: &[&batch::Statement],
    ) -> Result<Vec<Option<Write>>, BatchError> {
        let batch = Statement::Batch(statements.iter().copied().map(to_serializable).collect());
        Ok(self
            .query(link, batch)
            .await?
            .into_iter()
            .map(to_write)
            .collect())
    }
}

fn lost_error() -> Error {
    Error::unavailable("the connection was lost")
        .with_cause(ErrorCause::Disconnected)
        .with_unknown_outcome()
}

/// Any other error loses only one request, and the simulated connection stays usable.
fn is_from_dead_server(error: &Error) -> bool {
    std::error::Error::source(error).is_some()
}

fn to_serializable(statement: &batch::Statement) -> Statement {
    let name = statement.name.as_str().into();
    let text = statement.text.clone();
    let version = statement.version;
    let time_base = statement.time_base_micros();
    let notifications = statement.notifications.iter();

    match &statement.kind {
        StatementKind::Edit(edit) => Statement::Edit {
            name,
            edit: Edit::clone(edit),
        },
        StatementKind::HandOff(hand_off) => Statement::HandOff {
            name,
            claim: hand_off.claim.to_string(),
            is_hot: hand_off.is_hot,
        },
        StatementKind::Load => Statement::Load { name },
        StatementKind::Create => Statement::Create {
            name,
            text,
            place: statement.entry.clone(),
        },
        StatementKind::Swap => Statement::Swap {
            name,
            row: Row {
                version,
                time_base,
                text,
                ..Row::default()
            },
            valid_for: statement.valid_for_micros(),
            notifications: notifications
                .map(|notification| {
                    (
                        notification.client,
                        notification.message.clone(),
                        notification.token_offset,
                    )
                })
                .collect(),
        },
    }
}

fn to_write(row: Row) -> Option<Write> {
    match row.outcome {
        RowOutcome::Unchanged => Some(Write::Conflict(to_stored(row))),
        RowOutcome::Replaced | RowOutcome::NextInLine => Some(Write::Done(row.version)),
        RowOutcome::Appended => Some(Write::Appended(to_stored(row))),
        RowOutcome::Skipped | RowOutcome::TimedOut => None,
    }
}

fn to_stored(row: Row) -> Stored {
    let instant = |micros: u64| Instant::from_nanos(micros * 1000);
    let Row {
        version,
        token_base,
        text,
        time_base,
        now,
        ..
    } = row;
    let Some(time_base) = time_base.map(instant) else {
        return Stored::absent();
    };

    Stored {
        version,
        token_base,
        time_base,
        now: instant(now),
        text,
        blocker: None,
    }
}

struct SimulatedDatabase {
    batcher: Arc<Batcher<SimulatedOpener>>,
}

impl SimulatedDatabase {
    async fn query(&self, statement: Statement) -> Result<Vec<Row>, Error> {
        self.batcher
            .database
            .query(self.batcher.link(), statement)
            .await
    }
}

#[async_trait]
impl RecordStore for SimulatedDatabase {
    fn properties(&self) -> StoreProperties {
        StoreProperties {
            has_cheap_conflicts: true,
            has_costly_edits: self.notifies(),
            hands_off_mutexes: self.notifies(),
            can_arbitrate_fallback: true,
            ..StoreProperties::new("simulated")
        }
    }

    fn notifies(&self) -> bool {
        self.batcher.database.is_notified.load(Ordering::Relaxed)
    }

    fn scheduler(&self) -> Option<&dyn Scheduler> {
        Some(&self.batcher.scheduler)
    }

    fn recovery(&self) -> Option<&dyn RecoveryStore> {
        Some(&self.batcher)
    }

    async fn create(&self, name: &ResourceName, text: &str, entry: &str) -> Result<Write, Error> {
        self.batcher
            .execute(batch::Statement::create(name, text, entry))
            .await
    }

    async fn swap(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        self.batcher
            .execute(batch::Statement::swap(name, change))
            .await
    }

    fn edit_support(&self) -> EditSupport {
        if self.notifies() {
            EditSupport::Grants
        } else {
            EditSupport::Takes
        }
    }

    async fn edit(
        &self,
        name: &ResourceName,
        edit: &Edit,
        max_delay: Duration,
    ) -> Result<Option<Write>, Error> {
        let statement = batch::Statement::edit(name, edit);
        self.batcher.execute_solo(statement, max_delay).await
    }

    async fn take(&self, name: &ResourceName, edit: &Edit) -> Result<Option<Write>, Error> {
        let statement = Statement::Take {
            name: name.as_str().into(),
            edit: edit.clone(),
        };
        let pool = self.batcher.polling_session_for_write().await?;
        let mut rows = self.batcher.database.query_on(*pool, statement).await?;
        Ok(to_write(rows.remove(0)))
    }

    async fn hand_off(
        &self,
        name: &ResourceName,
        hand_off: HandOff,
    ) -> Result<Option<Write>, Error> {
        let statement = batch::Statement::hand_off(name, hand_off);
        self.batcher.execute_solo(statement, Duration::ZERO).await
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        self.batcher.load(name).await
    }

    async fn inspect(&self, name: &ResourceName) -> Result<Stored, Error> {
        self.batcher.inspect(name).await
    }

    async fn list(&self, request: PageRequest<'_>) -> Result<Page, Error> {
        let rows = self
            .query(Statement::List {
                after: request.after.into(),
            })
            .await?;
        let records = rows
            .into_iter()
            .map(|row| (row.name.clone(), to_stored(row)));
        Ok(Page::partial(records.collect()))
    }

    async fn remove(&self, records: &[(&str, u64)]) -> Result<(), Error> {
        let records = records
            .iter()
            .map(|&(name, version)| (name.into(), version))
            .collect();
        self.query(Statement::Remove { records }).await.map(drop)
    }

    fn on_timeout(&self, _: &ResourceName) {
        self.batcher.scheduler.check_connections();
    }

    fn close(&self) {
        self.batcher.close();
    }
}

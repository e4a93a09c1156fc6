//! The client of a simulated database, which has a clock and notifications as PostgreSQL has.

use crate::engine::{Context, Engine};
use crate::engines::record::RecordEngine;
use crate::engines::record::link::{Link, Opener, Work};
use crate::engines::record::store::{Change, Claims, RecordStore, Stored, Write};
use crate::error::Error;
use crate::world::simulation::{NetworkResponse, SimulatedPool};
use leasehold_core::{Instant, ResourceName};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;

/// A statement of `postgres/sql`, with its parameters. Times are microseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the headers of the SQL files describe them")]
pub enum Statement {
    Listen { client: u64 },
    Create { name: String, text: String, place: String },
    Swap { name: String, row: Row, valid_for: u64, notifications: Vec<(u64, String, u64)> },
    Load { name: String },
    List { after: String },
    Remove { name: String, version: u64 },
}

/// A row of the table of locks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are those of `Stored`")]
pub struct Row {
    pub name: String,
    pub version: u64,
    pub token_base: u64,
    /// In a swap, `None` stands for the time of the write.
    pub time_base: Option<u64>,
    pub now: u64,
    pub text: String,
    /// True if the statement has replaced the record.
    pub is_written: bool,
}

/// Connects to `simulated://NAME`.
///
/// # Errors
/// Unavailable if the store cannot be reached.
pub(crate) async fn connect(url: &str, context: Context) -> Result<Arc<dyn Engine>, Error> {
    let claims = Claims::new(context.events.clone());
    let opener =
        SimulatedOpener { url: url.into(), client: context.client, claims: claims.clone() };
    let link = Link::new(Arc::new(opener), &context.world, claims.clone());
    link.session().await?;
    Ok(RecordEngine::start(SimulatedDatabase { url: url.into(), link }, &context, claims))
}

struct SimulatedOpener {
    url: String,
    client: u64,
    claims: Claims,
}

impl Opener for SimulatedOpener {
    type Session = SimulatedPool;

    async fn open(self: &Arc<Self>) -> Result<(SimulatedPool, Work), Error> {
        let pool = SimulatedPool::new().ok_or_else(|| Error::config("no simulator is running"))?;
        let listening = send(pool, &self.url, &Statement::Listen { client: self.client }).await;
        let stream = listening.ok().and_then(|response| response.stream);
        let mut stream = stream.ok_or_else(|| Error::unavailable("the connection was refused"))?;
        let claims = self.claims.clone();
        let work = Box::pin(async move {
            while let Some(message) = stream.recv().await {
                claims.notified(&String::from_utf8_lossy(&message));
            }
        });
        Ok((pool, work))
    }

    fn place(&self) -> String {
        self.url.clone()
    }
}

async fn send(
    pool: SimulatedPool,
    url: &str,
    statement: &Statement,
) -> io::Result<NetworkResponse> {
    pool.call(url, serde_json::to_vec(statement)?).await
}

struct SimulatedDatabase {
    url: String,
    link: Link<SimulatedPool>,
}

impl SimulatedDatabase {
    async fn query(&self, statement: Statement) -> Result<Vec<Row>, Error> {
        let response = send(*self.link.session().await?, &self.url, &statement).await;
        let rows = response.ok().and_then(|response| serde_json::from_slice(&response.body).ok());
        rows.ok_or_else(|| Error::unavailable("the connection was lost").maybe_done())
    }
}

fn stored(row: Row) -> Stored {
    let instant = |micros: u64| Instant::from_nanos(micros * 1000);
    let Row { version, token_base, text, .. } = row;
    let (time_base, now) = (instant(row.time_base.unwrap_or(row.now)), instant(row.now));
    Stored { version, token_base, time_base, now, text, blocker: None }
}

impl RecordStore for SimulatedDatabase {
    const NAME: &'static str = "simulated";
    const DECIDES: bool = true;

    fn notifies(&self) -> bool {
        true
    }

    async fn create(&self, name: &ResourceName, text: &str, place: &str) -> Result<Write, Error> {
        let statement = Statement::Create {
            name: name.as_str().into(),
            text: text.into(),
            place: place.into(),
        };
        Ok(match self.query(statement).await?.pop() {
            Some(row) if row.is_written => Write::Done(row.version),
            Some(row) => Write::Appended(stored(row)),
            None => Write::Conflict(self.load(name).await?),
        })
    }

    async fn swap(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        let time_base = change.time_base.map(|base| base.as_nanos() / 1000);
        let row =
            Row { version: change.version, time_base, text: change.text.into(), ..Row::default() };
        let notifications = change.notifications.iter();
        let statement = Statement::Swap {
            name: name.as_str().into(),
            row,
            valid_for: u64::try_from(change.valid_for.as_micros()).unwrap_or(u64::MAX),
            notifications: notifications
                .map(|it| (it.client, it.message.clone(), it.token))
                .collect(),
        };
        Ok(match self.query(statement).await?.pop() {
            Some(row) if row.is_written => Write::Done(row.version),
            row => Write::Conflict(row.map_or_else(Stored::absent, stored)),
        })
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        let row = self.query(Statement::Load { name: name.as_str().into() }).await?.pop();
        Ok(row.map_or_else(Stored::absent, stored))
    }

    async fn list(&self, after: &str) -> Result<Vec<(String, Stored)>, Error> {
        let rows = self.query(Statement::List { after: after.into() }).await?;
        Ok(rows.into_iter().map(|row| (row.name.clone(), stored(row))).collect())
    }

    async fn remove(&self, name: &str, version: u64) -> Result<(), Error> {
        self.query(Statement::Remove { name: name.into(), version }).await.map(drop)
    }

    fn suspect(&self, _: &ResourceName) {
        self.link.suspect();
    }

    fn close(&self) {
        self.link.close();
    }
}

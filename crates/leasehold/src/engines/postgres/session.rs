//! One connection, which behind a pooler has one statement in flight.
//!
//! Supavisor up to 2.9.10 returns a backend to its pool at the first complete reply. It drops a
//! later one, or passes it to another client (supabase/supavisor#1061).

use super::sql::{self, Sql};
use crate::runtime::Runtime;
use futures_util::StreamExt;
use std::error::Error as StdError;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Error as PgError, Row, Statement};
use tokio_util::bytes::BytesMut;

/// If a statement fails before it starts, the driver returns the error without the end of the reply,
/// which follows at once. The next statement waits this long for it.
const REPLY_END_DELAY: Duration = Duration::from_millis(50);

pub(super) struct Session {
    client: Arc<Client>,
    /// Held from a statement until the end of its reply. `None` once the connection has proved to be
    /// direct.
    turn: Option<Arc<Mutex<()>>>,
    /// The statements, with the grants for this connection's user. A rotation may change the user.
    pub(super) sql: Sql,
    /// The prepared `Sql::statements`. Empty behind a pooler, which loses them, and if read-only.
    pub(super) statements: Vec<Statement>,
    /// The server's `version()`.
    pub(super) version: String,
    /// The result of `identity.sql`, if this connection takes part in recoveries.
    pub(super) identity: Option<String>,
    runtime: Runtime,
}

impl Session {
    pub(super) fn new(client: Client, sql: Sql, version: String, runtime: &Runtime) -> Session {
        Session {
            client: Arc::new(client),
            turn: Some(Arc::default()),
            sql,
            statements: Vec::new(),
            version,
            identity: None,
            runtime: runtime.clone(),
        }
    }

    /// Lets statements overlap, since there is no pooler.
    pub(super) fn set_direct(&mut self) {
        self.turn = None;
    }

    /// The driver's handle, for the prepared statements of a direct connection.
    pub(super) fn direct_client(&self) -> &Client {
        debug_assert!(self.turn.is_none());
        &self.client
    }

    /// Runs statements without parameters in one transaction. Only while the connection is being
    /// opened, when no other task has it.
    pub(super) async fn execute(&self, script: &str) -> Result<(), PgError> {
        let result = self.client.batch_execute(script).await;
        if result.is_err() {
            self.runtime.sleep(REPLY_END_DELAY).await;
        }
        result
    }

    /// Runs a statement without preparing it. A named one would stay on a pooler's connection, and
    /// interfere with other clients.
    ///
    /// # Cancel safety
    /// A statement that still waits for its turn is never sent. One that was sent keeps its turn.
    pub(super) async fn query(
        &self,
        sql: &str,
        values: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>, PgError> {
        let Some(turn) = &self.turn else {
            return self.client.query_typed(sql, values).await;
        };

        let values: Vec<_> = values
            .iter()
            .map(|(value, kind)| (Encoded::new(*value, kind), kind.clone()))
            .collect();
        let sql = sql.to_owned();
        let client = Arc::clone(&self.client);
        let runtime = self.runtime.clone();

        let turn = Arc::clone(turn).lock_owned().await;
        let reply = self.runtime.spawn_with_output(async move {
            let reply = read_whole_reply(&client, &sql, values, &runtime).await;
            drop(turn);
            reply
        });

        match reply.await {
            Some(reply) => reply,
            // The driver thread has stopped, and with it the connection, so this fails as closed.
            None => self.client.query_typed("", &[]).await,
        }
    }

    /// Returns the one text that a query selects, unless the server does not disclose it, as some
    /// hosted ones do not.
    pub(super) async fn disclosed_text(&self, sql: &str) -> Option<String> {
        let rows = self.query(sql, &[]).await.ok()?;
        rows.first()?.try_get(0).ok()
    }
}

/// Returns the columns of [`sql::READ_ONLY`], and the server's version. A user who may not call
/// `version()` gets only the number.
pub(super) async fn read_identity(client: &Client, runtime: &Runtime) -> Result<Row, PgError> {
    let with_version = format!("{}, version()", sql::READ_ONLY);
    match client.query_typed_one(&with_version, &[]).await {
        Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            runtime.sleep(REPLY_END_DELAY).await;
            let with_number = format!("{}, current_setting('server_version')", sql::READ_ONLY);
            client.query_typed_one(&with_number, &[]).await
        }
        result => result,
    }
}

async fn read_whole_reply(
    client: &Client,
    sql: &str,
    values: Vec<(Encoded, Type)>,
    runtime: &Runtime,
) -> Result<Vec<Row>, PgError> {
    let stream = match client.query_typed_raw(sql, values).await {
        Ok(stream) => stream,
        Err(error) => {
            if error.as_db_error().is_some() {
                runtime.sleep(REPLY_END_DELAY).await;
            }
            return Err(error);
        }
    };

    let mut stream = pin!(stream);
    let mut rows = Vec::new();
    while let Some(row) = stream.next().await {
        match row {
            Ok(row) => rows.push(row),
            Err(error) => {
                // The end of the reply follows the server's error.
                if error.as_db_error().is_some() {
                    stream.next().await;
                }
                return Err(error);
            }
        }
    }
    Ok(rows)
}

/// A parameter in its binary form, which can outlive its caller. The error is that of its encoding.
#[derive(Debug)]
struct Encoded(Result<Option<BytesMut>, String>);

impl Encoded {
    fn new(value: &(dyn ToSql + Sync), kind: &Type) -> Encoded {
        let mut bytes = BytesMut::new();
        Encoded(match value.to_sql_checked(kind, &mut bytes) {
            Ok(IsNull::No) => Ok(Some(bytes)),
            Ok(IsNull::Yes) => Ok(None),
            Err(error) => Err(error.to_string()),
        })
    }
}

impl ToSql for Encoded {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn StdError + Sync + Send>> {
        match &self.0 {
            Ok(Some(bytes)) => {
                out.extend_from_slice(bytes);
                Ok(IsNull::No)
            }
            Ok(None) => Ok(IsNull::Yes),
            Err(message) => Err(message.as_str().into()),
        }
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

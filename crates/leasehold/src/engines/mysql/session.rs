//! One connection, which executes one prepared statement or one script at a time.

use super::errors;
use super::quit::QuitOnDrop;
use super::settings::ServerSettings;
use crate::engines::record::support::link::IoTask;
use crate::error::{Error, ErrorCause};
use crate::runtime::{Runtime, Unpoisoned};
use futures_util::future::{Either, select};
use leasehold_core::Instant;
use mysql_async::prelude::Queryable;
use mysql_async::{Error as MyError, Params, Row, Value};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OnceCell, mpsc, oneshot};

/// The server closes a session that is idle this long, such as one left behind by a partition.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(45);

/// How long a healthy connection is idle before a ping, and how long the ping may take.
const PING_INTERVAL: Duration = Duration::from_secs(15);

/// How long a connection is idle before its socket is watched. A busy one thus pays nothing for that.
const WATCH_DELAY: Duration = Duration::from_secs(1);

/// How long a close waits for a statement in flight, if the server has responded that recently too.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// A handle to a connection.
pub(super) struct Session {
    pub(super) settings: ServerSettings,
    /// Whether the user has an hourly quota of statements. Only a client with a long hold asks.
    pub(super) has_quota: OnceCell<bool>,
    requests: mpsc::UnboundedSender<Request>,
    queries_sent: AtomicU64,
    edits_sent: AtomicU64,
    /// False once the server or a proxy has rejected several statements in one request.
    has_multi_statements: Arc<AtomicBool>,
    /// False once a poll that takes a permit has failed.
    allows_takes: AtomicBool,
    /// When the server last responded, by a clock that counts suspend. It is in the far future while
    /// `IDLE_TIMEOUT` does not apply.
    last_used: Arc<Mutex<Instant>>,
    runtime: Runtime,
}

/// The result of a statement.
#[derive(Default)]
pub(super) struct QueryResult {
    pub(super) rows: Vec<Row>,
}

/// The first statement of a script that has no result. If the server rejected it, it has executed
/// none after it. If the connection was lost, any of them may have run.
pub(super) struct ScriptError {
    pub(super) index: usize,
    pub(super) error: Error,
}

type Results = Result<Vec<QueryResult>, ScriptError>;

type Request = (Query, oneshot::Sender<Results>);

enum Query {
    Prepared(String, Vec<Value>),
    Script(Vec<String>),
    Ping,
    /// Sends nothing, and completes after the queries before it.
    Barrier,
}

/// An upper bound on the bytes that frame a request, and each of its statements or values.
const FRAMING_SIZE: usize = 16;

impl Query {
    /// An upper bound on the size of its largest packet.
    fn size(&self) -> usize {
        let value_size = |value: &Value| match value {
            Value::Bytes(bytes) => FRAMING_SIZE + bytes.len(),
            _ => FRAMING_SIZE,
        };

        let content = match self {
            // The statement is prepared by a request of its own.
            Query::Prepared(sql, values) => sql.len().max(values.iter().map(value_size).sum()),
            Query::Script(statements) => {
                statements.iter().map(|sql| FRAMING_SIZE + sql.len()).sum()
            }
            Query::Ping | Query::Barrier => 0,
        };
        FRAMING_SIZE + content
    }
}

impl Session {
    /// Returns the handle, and the task that serves it until the connection becomes unusable. That
    /// task sends no pings while `needs_pings` is false.
    pub(super) fn new(
        conn: QuitOnDrop,
        settings: ServerSettings,
        setup_sql: String,
        needs_pings: impl Fn() -> bool + Send + 'static,
        runtime: &Runtime,
    ) -> (Session, IoTask) {
        let last_used = Arc::new(Mutex::new(runtime.now()));
        let (requests, inbox) = mpsc::unbounded_channel();
        let has_multi_statements = Arc::new(AtomicBool::new(true));
        let connection = Connection {
            conn,
            address: settings.address,
            setup_sql,
            has_multi_statements: Arc::clone(&has_multi_statements),
        };
        let io_task = connection.serve(inbox, needs_pings, Arc::clone(&last_used), runtime.clone());

        (
            Session {
                allows_takes: AtomicBool::new(settings.allows_takes()),
                has_multi_statements,
                settings,
                has_quota: OnceCell::new(),
                requests,
                queries_sent: AtomicU64::new(0),
                edits_sent: AtomicU64::new(0),
                last_used,
                runtime: runtime.clone(),
            },
            Box::pin(io_task),
        )
    }

    /// True if the session has been idle for nearly `IDLE_TIMEOUT`, so that the server may close it
    /// at any moment. Pings prevent that, unless this process was suspended.
    pub(super) fn has_expired(&self) -> bool {
        self.runtime.now().since(*self.last_used.locked()) > IDLE_TIMEOUT - PING_INTERVAL / 3
    }

    /// True if a poll can take a permit in one round trip.
    pub(super) fn may_take(&self) -> bool {
        self.allows_takes.load(Ordering::Relaxed)
            && self.has_multi_statements.load(Ordering::Relaxed)
    }

    /// Returns the number of edits on this connection, including this one.
    pub(super) fn count_edit(&self) -> u64 {
        self.edits_sent.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(super) fn stop_takes(&self) {
        self.allows_takes.store(false, Ordering::Relaxed);
    }

    pub(super) async fn run(&self, sql: &str, values: Vec<Value>) -> Result<QueryResult, Error> {
        let results = self.send(Query::Prepared(sql.to_owned(), values)).await;
        Ok(results
            .map_err(|failure| failure.error)?
            .pop()
            .unwrap_or_default())
    }

    /// Runs one statement without preparing it.
    pub(super) async fn run_text(&self, sql: String) -> Result<QueryResult, Error> {
        let results = self.run_script(vec![sql]).await;
        Ok(results.map_err(|failure| failure.error)?.remove(0))
    }

    /// Runs statements in one round trip, and returns a result for each. Each commits by itself.
    pub(super) async fn run_script(&self, statements: Vec<String>) -> Results {
        self.send(Query::Script(statements)).await
    }

    /// True if the server responds to a ping.
    pub(super) async fn ping(&self) -> bool {
        self.send(Query::Ping).await.is_ok()
    }

    /// Waits briefly for the statements in flight, such as a sweep's, unless the server is silent. It
    /// logs a connection as aborted if it cannot deliver a response.
    pub(super) async fn drain(&self) {
        let now = self.runtime.now();
        let last_used = *self.last_used.locked();
        if (now.before(DRAIN_TIMEOUT)..=now).contains(&last_used) {
            Runtime::timeout(DRAIN_TIMEOUT, self.wait_until_idle()).await;
        }
    }

    async fn wait_until_idle(&self) {
        // The caller of one query may follow it with another.
        loop {
            let with_barrier = self.queries_sent.load(Ordering::Relaxed) + 1;
            let is_open = self.send(Query::Barrier).await.is_ok();
            if !is_open || self.queries_sent.load(Ordering::Relaxed) == with_barrier {
                return;
            }
        }
    }

    /// A query that was sent runs to completion even if the caller gives up, since other locks
    /// share the connection.
    async fn send(&self, query: Query) -> Results {
        let lost_error =
            || Error::unavailable("the connection was lost").with_cause(ErrorCause::Disconnected);
        let to_error = |error| ScriptError { index: 0, error };

        // The server would close the connection, which other locks need.
        let size = query.size();
        if size > self.settings.max_packet {
            return Err(to_error(errors::too_large_error(
                size,
                self.settings.max_packet,
            )));
        }

        self.queries_sent.fetch_add(1, Ordering::Relaxed);
        let (reply, response) = oneshot::channel();
        self.requests
            .send((query, reply))
            .map_err(|_| to_error(lost_error()))?;
        response
            .await
            .unwrap_or_else(|_| Err(to_error(lost_error().with_unknown_outcome())))
    }
}

struct Connection {
    conn: QuitOnDrop,
    #[cfg_attr(
        not(target_os = "linux"),
        allow(dead_code, reason = "only Linux watches the socket")
    )]
    address: SocketAddr,
    /// Never executed here: errors quote it as the remedy for a missing table or privilege.
    setup_sql: String,
    has_multi_statements: Arc<AtomicBool>,
}

impl Connection {
    async fn serve(
        mut self,
        mut inbox: mpsc::UnboundedReceiver<Request>,
        needs_pings: impl Fn() -> bool,
        last_used: Arc<Mutex<Instant>>,
        runtime: Runtime,
    ) {
        loop {
            let mut next = self.next_request(&mut inbox).await;
            if next.is_none() && !needs_pings() {
                *last_used.locked() = Instant::FAR;
                next = Some(self.wait_without_pings(&mut inbox).await);
            }

            let is_usable = match next {
                // The caller has given up, so its query must not take effect later.
                Some(Some((_, reply))) if reply.is_closed() => continue,
                Some(Some((query, reply))) => self.respond(query, reply).await,
                Some(None) => false,
                None => {
                    matches!(
                        Runtime::timeout(PING_INTERVAL, self.conn.ping()).await,
                        Some(Ok(()))
                    )
                }
            };

            if !is_usable {
                return;
            }
            *last_used.locked() = runtime.now();
        }
    }

    /// Returns what `inbox` yields, or `None` if it is time for a ping.
    async fn next_request(
        &mut self,
        inbox: &mut mpsc::UnboundedReceiver<Request>,
    ) -> Option<Option<Request>> {
        if let Some(received) = Runtime::timeout(WATCH_DELAY, inbox.recv()).await {
            return Some(received);
        }

        let received = Runtime::timeout(PING_INTERVAL.saturating_sub(WATCH_DELAY), inbox.recv());
        let Some(closed) = self.watch_socket() else {
            return received.await;
        };

        // If the server closes the connection, the ping fails, and not the next request.
        match select(pin!(closed), pin!(received)).await {
            Either::Left(_) => None,
            Either::Right((received, _)) => received,
        }
    }

    /// Keeps the connection for as long as the server's own timeout allows, since the URL's password
    /// may have expired by the next call. `None` if the connection must be closed, as it must if its
    /// end would go unnoticed.
    async fn wait_without_pings(
        &mut self,
        inbox: &mut mpsc::UnboundedReceiver<Request>,
    ) -> Option<Request> {
        self.set_wait_timeout("DEFAULT").await?;

        let closed = self.watch_socket()?;
        let request = match select(pin!(closed), pin!(inbox.recv())).await {
            Either::Left(_) => return None,
            Either::Right((request, _)) => request?,
        };

        self.set_wait_timeout(&IDLE_TIMEOUT.as_secs().to_string())
            .await?;
        Some(request)
    }

    async fn set_wait_timeout(&mut self, value: &str) -> Option<()> {
        let sql = format!("SET SESSION wait_timeout = {value}");
        Runtime::timeout(PING_INTERVAL, self.conn.query_drop(sql))
            .await?
            .ok()
    }

    /// Completes when the server closes the connection: it speaks unasked for no other reason.
    #[cfg(target_os = "linux")]
    fn watch_socket(&self) -> Option<impl Future<Output = ()> + use<>> {
        super::socket::readable(&self.conn, self.address)
    }

    #[cfg(not(target_os = "linux"))]
    fn watch_socket(&self) -> Option<std::future::Pending<()>> {
        None
    }

    /// Returns false if the connection must be closed.
    async fn respond(&mut self, query: Query, reply: oneshot::Sender<Results>) -> bool {
        let mut results = Vec::new();
        let outcome = match query {
            Query::Prepared(sql, values) => {
                let rows = self.conn.exec(sql, Params::Positional(values)).await;
                rows.map(|rows| results.push(QueryResult { rows }))
            }
            Query::Script(statements) => self.execute_script(&statements, &mut results).await,
            Query::Ping => self.conn.ping().await,
            Query::Barrier => Ok(()),
        };

        let is_usable = !outcome.as_ref().is_err_and(errors::needs_reconnect);
        let index = results.len();
        let to_error = |error| ScriptError {
            index,
            error: errors::statement_error(error, &self.setup_sql),
        };

        // The caller may have given up.
        let _ = reply.send(outcome.map(|()| results).map_err(to_error));
        is_usable
    }

    /// After an error, `results` contains the results of the preceding statements.
    async fn execute_script(
        &mut self,
        statements: &[String],
        results: &mut Vec<QueryResult>,
    ) -> Result<(), MyError> {
        // A lone statement, such as a poll, needs no second one to prove its result.
        if self.has_multi_statements.load(Ordering::Relaxed) && statements.len() > 1 {
            match self.execute_multi_statement(statements, results).await {
                Err(error) if results.is_empty() && errors::rejects_multi_statement(&error) => {
                    self.has_multi_statements.store(false, Ordering::Relaxed);
                }
                outcome => return outcome,
            }
        }

        for statement in statements {
            let rows = self.conn.query(statement).await?;
            results.push(QueryResult { rows });
        }
        Ok(())
    }

    async fn execute_multi_statement(
        &mut self,
        statements: &[String],
        results: &mut Vec<QueryResult>,
    ) -> Result<(), MyError> {
        let mut sets = self
            .conn
            .query_iter(statements.join(";") + ";SELECT 1")
            .await?;

        for _ in statements {
            let mut rows = Vec::new();
            while let Some(row) = sets.next().await? {
                rows.push(row);
            }
            results.push(QueryResult { rows });
        }

        // Past the last result, `mysql_async` returns no rows, which would look like missing
        // records. The final row proves that each statement had a result of its own.
        if sets.next().await.is_ok_and(|row| row.is_some()) && sets.drop_result().await.is_ok() {
            return Ok(());
        }

        Err(std::io::Error::other("the server returned too few results for a script").into())
    }
}

#[cfg(all(test, target_os = "linux", feature = "_servers"))]
mod tests {
    use super::*;
    use leasehold_testkit::mysql::MysqlServer;

    /// Returns a session whose first ping was due a moment ago, and whose server waits for 4 s.
    async fn idle_session(server: &MysqlServer, needs_pings: bool) -> Session {
        let runtime = Runtime::with_thread("session").unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], server.port()));
        let url = server.url("mysql") + "?prefer_socket=false";
        let mut conn = QuitOnDrop::new(mysql_async::Conn::from_url(url).await.unwrap());
        let settings = ServerSettings::read(&mut conn, address).await.unwrap();
        conn.query_drop("SET SESSION wait_timeout = 4")
            .await
            .unwrap();
        let (session, io_task) =
            Session::new(conn, settings, String::new(), move || needs_pings, &runtime);
        tokio::spawn(io_task);

        for delay in [WATCH_DELAY, PING_INTERVAL] {
            tokio::time::sleep(Duration::from_millis(10)).await;
            tokio::time::pause();
            tokio::time::advance(delay).await;
            tokio::time::resume();
        }
        tokio::time::sleep(Duration::from_millis(10)).await;

        runtime.stop();
        session
    }

    async fn read_number(session: &Session, sql: &str, column: usize) -> u64 {
        let results = session.run_script(vec![sql.to_owned()]).await;
        results.ok().unwrap()[0].rows[0].get(column).unwrap()
    }

    #[tokio::test]
    async fn connection_without_need_for_pings_stays_open_silently() {
        let server = MysqlServer::start();
        let pings = "SHOW SESSION STATUS LIKE 'Com_admin_commands'";

        let busy = idle_session(&server, true).await;
        assert_eq!(read_number(&busy, pings, 1).await, 1);

        let idle = idle_session(&server, false).await;
        tokio::time::sleep(Duration::from_secs(5)).await;

        assert!(!idle.has_expired());
        assert_eq!(read_number(&idle, pings, 1).await, 0);
        assert_eq!(
            read_number(&idle, "SELECT @@wait_timeout", 0).await,
            IDLE_TIMEOUT.as_secs()
        );
    }
}

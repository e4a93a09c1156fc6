//! Sends the commands of the textbook protocols to one Redis server.
//!
//! It uses blocking connections, since the async client of the `redis` crate takes long to compile.

use crate::output::exit;
use crate::output::fault::Fault;
use redis::{Cmd, Connection, ErrorKind, RedisError, ServerErrorKind, Value};
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

const MAX_CONNECTIONS: usize = 16;

const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A server, and a pool of connections to it.
pub struct RedisServer {
    client: redis::Client,
    idle: Mutex<Vec<Connection>>,
    slots: Semaphore,
}

impl RedisServer {
    /// Connects.
    ///
    /// # Errors
    /// The URL is invalid, or the server is unreachable or rejects this user.
    pub fn connect(url: &str) -> Result<RedisServer, Fault> {
        // The `redis` crate does not know Leasehold's URL options, such as the prefix.
        let base_url = url.split(['?', '#']).next().unwrap_or_default();
        let client = redis::Client::open(base_url).map_err(to_fault)?;
        let connection = open(&client).map_err(to_fault)?;

        Ok(RedisServer {
            client,
            idle: Mutex::new(vec![connection]),
            slots: Semaphore::new(MAX_CONNECTIONS),
        })
    }

    /// Sends a command, and returns its reply.
    ///
    /// # Errors
    /// A store error.
    pub async fn query(&self, command: &Cmd) -> Result<Value, Fault> {
        let _slot = self.slots.acquire().await;
        let idle = self.idle().pop();
        let client = self.client.clone();
        let command = command.clone();

        let exchange = spawn_blocking(move || {
            let mut connection = idle.map_or_else(|| open(&client), Ok)?;
            Ok((command.query(&mut connection)?, connection))
        });
        let result = exchange.await.expect("the exchange does not panic");
        let (reply, connection) = result.map_err(to_fault)?;

        self.idle().push(connection);
        Ok(reply)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for RedisServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisServer").finish_non_exhaustive()
    }
}

fn open(client: &redis::Client) -> Result<Connection, RedisError> {
    let connection = client.get_connection_with_timeout(REPLY_TIMEOUT)?;
    connection.set_read_timeout(Some(REPLY_TIMEOUT))?;
    Ok(connection)
}

/// Converts an error of the `redis` crate, omitting its text where that may contain a secret.
fn to_fault(error: RedisError) -> Fault {
    let rejected = |subject| Fault::new(exit::PERMISSION, format!("the server rejected {subject}"));
    let unavailable = |message| Fault::new(exit::UNAVAILABLE, message);

    match (error.kind(), error.code()) {
        (ErrorKind::InvalidClientConfig, _) => Fault::usage("invalid URL"),
        (ErrorKind::Server(ServerErrorKind::NoPerm), _) => rejected("a command for this user"),
        (ErrorKind::Io, _) => unavailable(format!("the server cannot be reached: {error}")),
        (ErrorKind::AuthenticationFailed, _) | (_, Some("NOAUTH" | "WRONGPASS")) => {
            rejected("this user or password")
        }
        (_, Some(code)) => unavailable(format!("the server replied with {code}")),
        (_, None) => unavailable("unexpected reply from the server".into()),
    }
}

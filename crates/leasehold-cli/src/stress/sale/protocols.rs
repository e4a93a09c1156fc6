//! The locks that buyers use: Leasehold, and the textbook protocols for comparison.
//!
//! The textbook protocols are common Redis recipes, from a plain `SETNX` to Redlock, with their
//! known flaws: they have no renewal and no token.

use super::messages::BuyerSetup;
use super::shop::FencingProof;
use crate::args::options::Protocol;
use crate::os;
use crate::output::exit;
use crate::output::fault::Fault;
use crate::output::view::millis;
use crate::store::Store;
use crate::store::client::disconnect;
use leasehold::internal::redlock_servers;
use leasehold::{Client, Guard, Instant, Mutex};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, ErrorKind, RedisError, ServerErrorKind, cmd};
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// One lock, with its connection to the store.
#[derive(Clone, Debug)]
pub enum SaleLock {
    /// A Leasehold mutex, and its client.
    Leasehold(Client, Box<Mutex>),
    /// A lock that follows a textbook protocol.
    Textbook(TextbookLock),
    /// No lock: every buyer enters at once.
    None,
}

impl SaleLock {
    /// Connects, and returns the lock that `setup` names.
    ///
    /// # Errors
    /// A store error, or a usage error if the URL's scheme does not suit a textbook protocol.
    pub async fn open(store: &Store, setup: &BuyerSetup) -> Result<SaleLock, Fault> {
        let protocol = setup.protocol;
        let ttl = Duration::from_millis(setup.ttl_ms);
        if protocol == Protocol::None {
            return Ok(SaleLock::None);
        }
        if protocol == Protocol::Leasehold {
            let client = store.connect(Some(&setup.label)).await?;
            let lock = client.mutex(&setup.name)?.ttl(ttl);
            return Ok(SaleLock::Leasehold(client, Box::new(lock)));
        }

        let (scheme, servers) = match protocol {
            Protocol::Redlock => ("redlock://", "three or more Redis servers"),
            _ => ("redis://", "a Redis server"),
        };
        if !store.url().redacted().starts_with(scheme) {
            let needs = format!("{servers}: a URL that starts with {scheme}");
            return Err(Fault::usage(format!(
                "--protocol {} needs {needs}",
                protocol.name()
            )));
        }

        let urls = match protocol {
            Protocol::Redlock => redlock_servers(store.url())?,
            _ => vec![store.url().clone()],
        };
        let mut connections = Vec::new();
        for url in urls {
            connections.push(connect(&url.text()).await.map_err(to_fault)?);
        }

        let key = format!("leasehold:{}", setup.name);
        Ok(SaleLock::Textbook(TextbookLock {
            connections,
            protocol,
            key,
            ttl,
        }))
    }

    /// Disconnects from the store.
    pub async fn close(self) {
        if let SaleLock::Leasehold(client, _) = self {
            disconnect(client).await;
        }
    }

    /// Acquires the lock, without a timeout.
    ///
    /// # Errors
    /// A store error that waiting cannot fix.
    pub async fn acquire(&self) -> Result<SaleHold, Fault> {
        match self {
            SaleLock::Leasehold(_, lock) => Ok(SaleHold::Leasehold(lock.acquire().await?)),
            SaleLock::Textbook(lock) => Ok(SaleHold::Textbook(lock.clone(), lock.acquire().await?)),
            SaleLock::None => Ok(SaleHold::None),
        }
    }
}

/// An acquired lock.
#[derive(Debug)]
pub enum SaleHold {
    /// The guard of a Leasehold mutex.
    Leasehold(Guard),
    /// A textbook lock, and the value that its key was set to.
    Textbook(TextbookLock, String),
    /// The buyer has entered without a lock.
    None,
}

impl SaleHold {
    /// Returns true if the holder believes that it holds the lock. Only a guard can know better.
    pub fn is_held(&self) -> bool {
        match self {
            SaleHold::Leasehold(guard) => guard.check(Duration::ZERO).is_ok(),
            SaleHold::Textbook(..) | SaleHold::None => true,
        }
    }

    /// Returns until when the holder believes that it holds the lock.
    pub fn deadline(&self) -> Instant {
        match self {
            SaleHold::Leasehold(guard) => guard.deadline(),
            SaleHold::Textbook(..) | SaleHold::None => Instant::FAR,
        }
    }

    /// Returns the fencing token and the claim id for the shop to check.
    pub fn proof(&self) -> Option<FencingProof> {
        match self {
            SaleHold::Leasehold(guard) => Some(FencingProof {
                token: guard.token().as_u64(),
                claim: guard.claim().to_string(),
            }),
            SaleHold::Textbook(..) | SaleHold::None => None,
        }
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// A store error, for a textbook lock only. Leasehold retries a release in the background.
    pub async fn release(self) -> Result<(), Fault> {
        match self {
            SaleHold::Leasehold(guard) => {
                let _ = guard.release().await;
                Ok(())
            }
            SaleHold::Textbook(lock, value) => lock.release(&value).await,
            SaleHold::None => Ok(()),
        }
    }
}

async fn connect(url: &str) -> Result<MultiplexedConnection, RedisError> {
    // The `redis` crate does not know Leasehold's URL options, such as the prefix.
    let base_url = url.split(['?', '#']).next().unwrap_or_default();
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(REPLY_TIMEOUT))
        .set_response_timeout(Some(REPLY_TIMEOUT));
    redis::Client::open(base_url)?
        .get_multiplexed_async_connection_with_config(&config)
        .await
}

/// A Redis lock that follows a textbook protocol.
#[derive(Clone, Debug)]
pub struct TextbookLock {
    /// One connection, except for Redlock.
    connections: Vec<MultiplexedConnection>,
    protocol: Protocol,
    key: String,
    ttl: Duration,
}

impl TextbookLock {
    async fn acquire(&self) -> Result<String, Fault> {
        loop {
            let value = crate::stress::random_hex();
            let started = os::now();
            let mut votes = 0;
            for connection in &self.connections {
                votes += usize::from(
                    self.try_acquire(connection, &value)
                        .await
                        .map_err(to_fault)?,
                );
            }

            // As published: the holder has the TTL minus the time that the requests took.
            if votes > self.connections.len() / 2 && os::now().since(started) < self.ttl {
                return Ok(value);
            }

            // The keys of a failed attempt would block others until their TTL expires.
            if votes > 0 {
                self.release(&value).await?;
            }

            // Add jitter: clients that need a majority of servers must not poll in lockstep.
            let jitter = value
                .bytes()
                .next()
                .map_or(1, |digit| u32::from(digit % 16) + 1);
            let factor = if self.protocol == Protocol::Redlock {
                jitter
            } else {
                1
            };
            sleep(POLL_INTERVAL * factor).await;
        }
    }

    async fn try_acquire(
        &self,
        connection: &MultiplexedConnection,
        value: &str,
    ) -> Result<bool, RedisError> {
        let mut connection = connection.clone();
        let ttl_ms = millis(self.ttl);

        if matches!(self.protocol, Protocol::SetNxEx | Protocol::Redlock) {
            let mut set = cmd("SET");
            set.arg(&self.key)
                .arg(value)
                .arg("NX")
                .arg("PX")
                .arg(ttl_ms);
            let reply: Option<String> = set.query_async(&mut connection).await?;
            return Ok(reply.is_some());
        }

        let is_acquired: bool = cmd("SETNX")
            .arg(&self.key)
            .arg(value)
            .query_async(&mut connection)
            .await?;
        if is_acquired && self.protocol == Protocol::SetnxExpire {
            let () = cmd("PEXPIRE")
                .arg(&self.key)
                .arg(ttl_ms)
                .query_async(&mut connection)
                .await?;
        }

        Ok(is_acquired)
    }

    async fn release(&self, value: &str) -> Result<(), Fault> {
        if !matches!(self.protocol, Protocol::SetNxEx | Protocol::Redlock) {
            return self.delete().await;
        }

        let script = include_str!("lua/delete_own.lua");
        self.on_each_server(cmd("EVAL").arg(script).arg(1).arg(&self.key).arg(value))
            .await
    }

    /// Deletes the lock, even if another client holds it.
    ///
    /// # Errors
    /// A store error.
    pub async fn delete(&self) -> Result<(), Fault> {
        self.on_each_server(cmd("DEL").arg(&self.key)).await
    }

    async fn on_each_server(&self, command: &Cmd) -> Result<(), Fault> {
        for connection in &self.connections {
            command
                .exec_async(&mut connection.clone())
                .await
                .map_err(to_fault)?;
        }
        Ok(())
    }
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

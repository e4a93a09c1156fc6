//! The locks that buyers use: Leasehold, and the textbook protocols for comparison.
//!
//! The textbook protocols are common Redis recipes, from a plain `SETNX` to Redlock, with their
//! known flaws: they have no renewal and no token.

use super::messages::BuyerSetup;
use super::redis_server::RedisServer;
use super::shop::FencingProof;
use crate::args::options::Protocol;
use crate::os;
use crate::output::fault::Fault;
use crate::output::view::millis;
use crate::store::Store;
use crate::store::client::disconnect;
use leasehold::engines::redis::quorum::servers as servers_of;
use leasehold::{Client, Guard, Instant, Mutex};
use redis::{Cmd, Value, cmd};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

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
        if !store.url().starts_with(scheme) {
            let needs = format!("{servers}: a URL that starts with {scheme}");
            return Err(Fault::usage(format!(
                "--protocol {} needs {needs}",
                protocol.name()
            )));
        }

        let urls = match protocol {
            Protocol::Redlock => servers_of(store.url())?,
            _ => vec![store.url().to_owned()],
        };
        let servers = urls.iter().map(|url| RedisServer::connect(url));
        let servers = servers.collect::<Result<_, _>>()?;

        let key = format!("leasehold:{}", setup.name);
        Ok(SaleLock::Textbook(TextbookLock {
            servers,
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

/// A Redis lock that follows a textbook protocol.
#[derive(Clone, Debug)]
pub struct TextbookLock {
    /// One server, except for Redlock.
    servers: Rc<[RedisServer]>,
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
            for server in self.servers.iter() {
                votes += usize::from(self.try_acquire(server, &value).await?);
            }

            // As published: the holder has the TTL minus the time that the requests took.
            if votes > self.servers.len() / 2 && os::now().since(started) < self.ttl {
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

    async fn try_acquire(&self, server: &RedisServer, value: &str) -> Result<bool, Fault> {
        let ttl_ms = millis(self.ttl);

        if matches!(self.protocol, Protocol::SetNxEx | Protocol::Redlock) {
            let mut set = cmd("SET");
            set.arg(&self.key)
                .arg(value)
                .arg("NX")
                .arg("PX")
                .arg(ttl_ms);
            return Ok(server.query(&set).await? != Value::Nil);
        }

        let reply = server.query(cmd("SETNX").arg(&self.key).arg(value)).await?;
        let is_acquired = reply == Value::Int(1);
        if is_acquired && self.protocol == Protocol::SetnxExpire {
            server
                .query(cmd("PEXPIRE").arg(&self.key).arg(ttl_ms))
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
        for server in self.servers.iter() {
            server.query(command).await?;
        }
        Ok(())
    }
}

//! A private redis-server on a free loopback port, and its statistics. It exits with this process.

use crate::Error;
use crate::placement::{self, Placement};
use leasehold_testkit::redis::RedisServer;
use redis::{Connection, FromRedisValue};
use std::collections::HashMap;

/// A redis-server without persistence, which is killed on drop.
pub struct Server {
    process: RedisServer,
    control: Connection,
}

impl Server {
    /// Starts a server, and waits until it responds.
    pub fn start() -> Result<Server, Error> {
        let process = RedisServer::start();
        let control = redis::Client::open(process.url())?.get_connection()?;
        Ok(Server { process, control })
    }

    pub fn url(&self) -> String {
        self.process.url()
    }

    pub fn port(&self) -> u16 {
        self.process.port()
    }

    /// Stops the process without closing its connections.
    pub fn freeze(&self) {
        self.process.freeze();
    }

    /// Pins the server to its CPU in `placement`.
    pub fn pin(&self, placement: Placement) -> Result<(), Error> {
        Ok(placement::pin(self.process.pid(), placement.server_cpu())?)
    }

    /// Returns the server's CPU time, in nanoseconds.
    pub fn cpu_time(&self) -> Result<u64, Error> {
        Ok(placement::cpu_time(self.process.pid())?)
    }

    /// Sends one command on the control connection.
    pub fn query<T: FromRedisValue>(&mut self, args: &[&str]) -> Result<T, Error> {
        let mut command = redis::cmd(args[0]);
        for arg in &args[1..] {
            command.arg(arg);
        }
        Ok(command.query(&mut self.control)?)
    }

    pub fn connection(&mut self) -> &mut Connection {
        &mut self.control
    }

    /// Deletes all data, and resets all counters.
    pub fn reset(&mut self) -> Result<(), Error> {
        self.query::<()>(&["FLUSHALL"])?;
        self.query(&["CONFIG", "RESETSTAT"])
    }

    /// Returns how often each command was called since the last reset, by clients or by scripts.
    pub fn command_counts(&mut self) -> Result<HashMap<String, u64>, Error> {
        let stats: String = self.query(&["INFO", "commandstats"])?;
        let line = |line: &str| {
            let (name, rest) = line
                .trim()
                .strip_prefix("cmdstat_")?
                .split_once(":calls=")?;
            Some((name.to_owned(), rest.split(',').next()?.parse().ok()?))
        };
        Ok(stats.lines().filter_map(line).collect())
    }

    /// Returns one field of `INFO section`.
    pub fn info(&mut self, section: &str, field: &str) -> Result<String, Error> {
        let text: String = self.query(&["INFO", section])?;
        let mut lines = text.lines().filter_map(|line| line.trim().split_once(':'));
        let found = lines
            .find(|(name, _)| *name == field)
            .map(|(_, value)| value.to_owned());
        found.ok_or_else(|| format!("INFO {section} has no field {field}").into())
    }
}

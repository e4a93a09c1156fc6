//! A private redis-server on a free loopback port, and its statistics. It exits with this process.

use crate::Error;
use leasehold_testkit::redis::RedisServer;
use redis::Connection;

/// A redis-server without persistence, which is killed on drop.
pub struct Server {
    process: RedisServer,
    control: Connection,
}

impl Server {
    /// Starts a server, and waits until it responds.
    pub fn start() -> Result<Server, Error> {
        Server::start_with(&[])
    }

    pub fn start_with(options: &[&str]) -> Result<Server, Error> {
        let process = RedisServer::start_with(options);
        let control = redis::Client::open(process.plain_url())?.get_connection()?;
        Ok(Server { process, control })
    }

    pub fn url(&self) -> String {
        self.process.plain_url()
    }

    pub fn port(&self) -> u16 {
        self.process.port()
    }

    /// Returns the server's CPU time, in seconds.
    pub fn cpu_seconds(&mut self) -> Result<f64, Error> {
        let user: f64 = self.info("cpu", "used_cpu_user")?.parse()?;
        let system: f64 = self.info("cpu", "used_cpu_sys")?.parse()?;
        Ok(user + system)
    }

    pub fn used_bytes(&mut self) -> Result<f64, Error> {
        Ok(self.info("memory", "used_memory")?.parse()?)
    }

    /// Returns one field of `INFO section`.
    pub fn info(&mut self, section: &str, field: &str) -> Result<String, Error> {
        let text: String = redis::cmd("INFO").arg(section).query(&mut self.control)?;
        let mut lines = text.lines().filter_map(|line| line.trim().split_once(':'));
        let found = lines
            .find(|(name, _)| *name == field)
            .map(|(_, value)| value.to_owned());
        found.ok_or_else(|| format!("INFO {section} has no field {field}").into())
    }
}

//! Redis Sentinel: finds the current primary, and follows failovers.

use super::config::{Address, Hosts, RedisOptions, Secret, Target, decoded};
use super::connection::{Connection, DeadlineWatch};
use super::handshake::open_sentinel;
use super::node::{CONNECT, Node};
use super::script::only_reply;
use crate::error::{Error, ErrorKind};
use crate::net::dial;
use crate::world::Unpoisoned;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::Instant;
use leasehold_wire::Reply;
use redis::cmd;
use std::fmt;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// The sentinels are also polled, since an announcement may be lost.
const POLL: Duration = Duration::from_secs(1);

/// The sentinels of one primary.
pub(crate) struct Sentinels {
    /// The primary's name in the sentinels' configuration.
    name: String,
    sentinels: Vec<Sentinel>,
    announced: Arc<Notify>,
}

struct Sentinel {
    target: Target,
    connection: Mutex<Option<Arc<Connection>>>,
}

/// A sentinel's reply: the primary's host and port, if it knows the name.
pub(crate) type Named = Option<(String, u16)>;

impl Sentinels {
    /// Parses `redis+sentinel://[user:password@]host[:port],…/NAME[/DB]`, with the options of
    /// `redis://`, `sentinel_user` and `sentinel_password`. With TLS it is `rediss+sentinel://`.
    /// Errors never contain a password.
    pub(crate) fn read(url: &str, options: &RedisOptions) -> Result<Target, Error> {
        let mut hosts = Hosts::read(url, "rediss+sentinel")?;
        let user = hosts.take("sentinel_user")?.map(decoded).transpose()?;
        let password = hosts.take("sentinel_password")?.map(decoded).transpose()?.map(Secret);
        if user.is_some() && password.is_none() {
            return Err(Error::config("the URL has a sentinel_user but no sentinel_password"));
        }
        let (name, db) = hosts
            .path
            .trim_matches('/')
            .split_once('/')
            .unwrap_or((hosts.path.trim_matches('/'), ""));
        if name.is_empty() {
            return Err(Error::config(
                "the URL must end with the name of the primary, as the sentinels call it: redis+sentinel://HOST,HOST/mymaster",
            ));
        }
        let mut sentinels = Vec::new();
        for host in &hosts.names {
            if host.is_empty() {
                return Err(Error::config("the URL has an empty host between its commas"));
            }
            let port = if has_port(host) { "" } else { ":26379" };
            let mut target = Target::read(&hosts.url_of(&format!("{host}{port}"), ""), options)?;
            if matches!(target.address, Address::Given(_)) {
                return Err(Error::config(
                    "existing connections only work with a single server, not with sentinels",
                ));
            }
            (target.user, target.password) = (user.clone(), password.clone());
            sentinels.push(Sentinel { target, connection: Mutex::default() });
        }
        let server = Target::read(&hosts.url_of("primary", &format!("/{db}")), options)?;
        let address = Address::Primary(Arc::new(Sentinels {
            name: decoded(name)?,
            sentinels,
            announced: Arc::default(),
        }));
        Ok(Target { address, ..server })
    }

    /// Returns the primary's address, once more than half of the sentinels name the same server.
    pub(crate) async fn locate(
        self: &Arc<Sentinels>,
        watch: &Arc<DeadlineWatch>,
    ) -> Result<Address, Error> {
        let asks = (0..self.sentinels.len()).map(|at| self.ask(at, watch));
        let mut asks: FuturesUnordered<_> = asks.collect();
        let mut answers: Vec<(usize, Result<Named, Error>)> = Vec::new();
        while let Some((at, answer)) = asks.next().await {
            let named = answer.as_ref().ok().cloned().flatten();
            answers.push((at, answer));
            let Some((host, port)) = named else { continue };
            let same = |(_, answer): &&(usize, Result<Named, Error>)| matches!(answer, Ok(Some((other, at))) if *other == host && *at == port);
            if answers.iter().filter(same).count() > self.sentinels.len() / 2 {
                // The primary speaks TLS if the sentinels do.
                return Ok(self.sentinels[0].target.address.beside(host, port));
            }
        }
        answers.sort_by_key(|(at, _)| *at);
        Err(self.no_majority(&answers))
    }

    pub(crate) async fn ask_each(
        self: &Arc<Sentinels>,
        watch: &Arc<DeadlineWatch>,
    ) -> Vec<(String, Result<Named, Error>)> {
        let asks = (0..self.sentinels.len()).map(|at| self.ask(at, watch));
        let answers = futures_util::future::join_all(asks).await.into_iter();
        let place = |at: usize| format!("{:?}", self.sentinels[at].target.address);
        answers.map(|(at, answer)| (place(at), answer)).collect()
    }

    /// Queries one sentinel in its own task, so a slow one still connects after the others decided.
    fn ask(
        self: &Arc<Sentinels>,
        at: usize,
        watch: &Arc<DeadlineWatch>,
    ) -> impl Future<Output = (usize, Result<Named, Error>)> + use<> {
        let (sentinels, watch) = (Arc::clone(self), Arc::clone(watch));
        let answer = watch.world.clone().spawn_with_output(async move {
            let sentinel = &sentinels.sentinels[at];
            let late = || {
                Error::unavailable(format!("{:?} did not answer in time", sentinel.target.address))
            };
            let deadline = watch.world.now() + dial::MAX_CONNECT_DURATION;
            let asked = sentinel.ask(&sentinels, &watch, deadline);
            let answer = dial::with_stall_timeout(&watch.world, CONNECT, asked).await;
            if answer.is_none() {
                sentinel.connection.locked().take().into_iter().for_each(|silent| silent.abandon());
            }
            answer.unwrap_or_else(|| Err(late()))
        });
        async move {
            let gone = || Err(Error::unavailable("the driver thread has exited"));
            (at, answer.await.unwrap_or_else(gone))
        }
    }

    fn no_majority(&self, answers: &[(usize, Result<Named, Error>)]) -> Error {
        if answers.iter().all(|(_, answer)| matches!(answer, Ok(None))) {
            return Error::config(format!(
                "the sentinels watch no primary with the name {:?}: SENTINEL MASTERS lists the names",
                self.name
            ));
        }
        let told = answers.iter().map(|(at, answer)| {
            let sentinel = &self.sentinels[*at].target.address;
            match answer {
                Ok(Some((host, port))) => format!("{sentinel:?} names {host}:{port}"),
                Ok(None) => format!("{sentinel:?} does not know {:?}", self.name),
                Err(error) => error.to_string(),
            }
        });
        let text = format!(
            "more than half of the sentinels must name the same primary, but {}",
            told.collect::<Vec<_>>().join("; ")
        );
        match answers.iter().find_map(|(_, answer)| answer.as_ref().err()) {
            // A wrong password does not fix itself.
            Some(error) if answers.iter().all(|(_, answer)| answer.is_err()) => {
                Error::new(error.kind(), text)
            }
            _ => Error::unavailable(text),
        }
    }
}

impl Sentinel {
    /// Points to `sentinel_password`, since the URL's own password is the primary's.
    fn with_its_option(&self, error: Error) -> Error {
        // Protected mode needs a password to be set on the server, not in the URL.
        if error.kind() != ErrorKind::Permission || error.to_string().contains("protected mode") {
            return error;
        }
        let place = &self.target.address;
        let told = match self.target.password {
            None => {
                format!("{place:?} asks for a password of its own: add ?sentinel_password=PASSWORD")
            }
            Some(_) => format!("{place:?} rejects the user or password of ?sentinel_password="),
        };
        Error::permission(told).caused_by(error)
    }

    async fn ask(
        &self,
        all: &Sentinels,
        watch: &Arc<DeadlineWatch>,
        deadline: Instant,
    ) -> Result<Named, Error> {
        let existing =
            self.connection.locked().clone().filter(|connection| !connection.is_closed());
        let connection = match existing {
            Some(connection) => connection,
            None => {
                let announced = Arc::clone(&all.announced);
                let on_push = Arc::new(move |_| announced.notify_one());
                let opened = open_sentinel(&self.target, watch, on_push, deadline).await;
                let opened = opened.map_err(|error| self.with_its_option(error));
                let opened = self.target.credentials.on_login(opened)?;
                *self.connection.locked() = Some(Arc::clone(&opened));
                opened
            }
        };
        let mut ask = cmd("SENTINEL");
        ask.arg("GET-MASTER-ADDR-BY-NAME").arg(&all.name);
        let reply = only_reply(connection.request(&[ask], deadline).await, "SENTINEL")
            .map_err(|error| error.at_connect(&self.target))?;
        let Reply::List(fields) = reply else { return Ok(None) };
        let text = |field: &Reply| match field {
            Reply::Bytes(text) => String::from_utf8(text.clone()).ok(),
            _ => None,
        };
        let [host, port] = &fields[..] else { return Ok(None) };
        Ok(text(host).zip(text(port).and_then(|port| port.parse().ok())))
    }
}

impl fmt::Debug for Sentinels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the primary {:?}", self.name)
    }
}

fn has_port(host: &str) -> bool {
    // The digits after the last colon of `[::1]` are followed by a bracket.
    host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Disconnects from an old primary as soon as most sentinels name another server. It may still be
/// running, and would renew leases that the new primary does not know.
pub(crate) async fn follow(node: Weak<Node>, sentinels: Arc<Sentinels>, watch: Arc<DeadlineWatch>) {
    let world = watch.world.clone();
    loop {
        world.until(world.now() + POLL, sentinels.announced.notified()).await;
        if node.upgrade().is_none_or(|node| node.is_closed()) {
            return;
        }
        let located = sentinels.locate(&watch).await;
        if let (Ok(primary), Some(node)) = (located, node.upgrade()) {
            node.leave_all_but(&primary);
        }
    }
}

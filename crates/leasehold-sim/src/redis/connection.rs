//! TCP connections to the servers: bytes arrive in order, late or never.
//!
//! Each connection has three tasks. `send_requests` gives the client's bytes an arrival time,
//! `serve` executes the commands once they have arrived, and `deliver_replies` writes the replies
//! back after their own delay.
//!
//! A `Route` names the client's host and the server, and so decides which faults hit a message. An
//! `Interruption` pauses one batch of claims midway, if the run asks for that.

use super::interruption::Interruption;
use super::resp::{Resp, take_command};
use super::shard::ServerState;
use super::{Deployment, ServerId, with};
use crate::executor::{self, now, sleep, sleep_until, with_random};
use crate::fault::{Fault, FaultKind};
use crate::history;
use crate::network::{self, KEEPALIVE_TIMEOUT, Route, SYN_INTERVAL};
use leasehold::simulation::Boxed;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

/// An arrival time and the bytes. `close` sends an empty segment as the last one, which delays the
/// end of the stream until its arrival time.
type Segment = (Duration, Vec<u8>);

/// The server's end of a connection.
pub(super) struct Session {
    /// `None` for a sentinel.
    pub(super) server: Option<ServerId>,
    /// The index of a sentinel.
    pub(super) sentinel: Option<usize>,
    pub(super) channels: BTreeSet<String>,
    /// True after `ASKING`.
    pub(super) is_asking: bool,
    /// The replication offset of the session's last write.
    pub(super) offset: u64,
    route: Route,
    to_client: UnboundedSender<Segment>,
}

/// Connects a client's host to the server or sentinel with this name.
pub(crate) fn connect(host: usize, name: &str) -> Boxed<io::Result<DuplexStream>> {
    let server = ServerId::from_host(name);
    let sentinel = (0..3).find(|index| name == format!("s{index}.invalid"));
    let route = Route {
        host,
        server: server.map(|server| server.shard),
    };
    // The library's connect timeout restarts whenever the attempt is woken, which it takes for
    // progress. So the retries run in a separate task, which wakes the caller only with the result.
    let (sender, connected) = oneshot::channel();
    executor::spawn(None, async move {
        sleep(network::connect_time()).await;
        while !sender.is_closed() {
            network::wait_until_reachable(route).await;
            let result =
                match with(|deployment| server.map(|server| deployment.server(server).state)) {
                    Some(ServerState::Running) | None => Ok(accept(route, server, sentinel)),
                    Some(ServerState::Killed) => Err(io::ErrorKind::ConnectionRefused.into()),
                    Some(ServerState::Vanished) => {
                        sleep(SYN_INTERVAL).await;
                        continue;
                    }
                };
            return drop(sender.send(result));
        }
    });
    Box::pin(async {
        connected
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    })
}

fn accept(route: Route, server: Option<ServerId>, sentinel: Option<usize>) -> DuplexStream {
    let (client_end, server_end) = tokio::io::duplex(1 << 20);
    let (reader, writer) = tokio::io::split(server_end);
    let (to_server, requests) = unbounded_channel();
    let (to_client, replies) = unbounded_channel();
    let session = Session {
        server,
        sentinel,
        channels: BTreeSet::new(),
        is_asking: false,
        offset: 0,
        route,
        to_client,
    };
    let id = executor::new_id();
    with(|deployment| deployment.sessions.insert(id, session));
    executor::spawn(None, send_requests(route, reader, to_server));
    executor::spawn(None, serve(id, route, requests));
    executor::spawn(None, deliver_replies(route, replies, writer));
    client_end
}

async fn send_requests(
    route: Route,
    mut reader: ReadHalf<DuplexStream>,
    to_server: UnboundedSender<Segment>,
) {
    let mut bytes = Vec::new();
    while let Ok(1..) = reader.read_buf(&mut bytes).await {
        let arrival = now() + network::latency(route, FaultKind::DelayRequests);
        // The server may have closed the connection.
        let _ = to_server.send((arrival, bytes.clone()));
        bytes.clear();
        bytes.reserve(1024);
    }
}

async fn deliver_replies(
    route: Route,
    mut replies: UnboundedReceiver<Segment>,
    mut writer: WriteHalf<DuplexStream>,
) {
    while let Some((arrival, bytes)) = replies.recv().await {
        sleep_until(arrival).await;
        network::wait_until_reachable(route).await;
        if writer.write_all(&bytes).await.is_err() {
            return;
        }
    }
    let _ = writer.shutdown().await;
}

async fn serve(session: u64, route: Route, mut requests: UnboundedReceiver<Segment>) {
    let mut input = Vec::new();
    while let Some((arrival, bytes)) = requests.recv().await {
        sleep_until(arrival).await;
        // TCP retransmits after a partition, unless the client has closed the socket.
        if network::wait_until_reachable(route).await && requests.is_closed() {
            break;
        }
        input.extend(bytes);
        let commands: Vec<_> = std::iter::from_fn(|| take_command(&mut input)).collect();
        let mut interruption = Interruption::plan(session, route.host, &commands);

        for (position, args) in commands.iter().enumerate() {
            if is_lock_command(args)
                && let Some(served_at) = network::reserve_service(route)
            {
                with(Deployment::flush_replies);
                sleep_until(served_at).await;
            }

            let reply = match &mut interruption {
                _ if args[0] == "WAIT" => Some(execute_wait(session, args).await),
                Some(interruption) => interruption.before(position, &commands).await,
                None => None,
            };
            with(|deployment| deployment.reply(session, args, reply));
        }
        with(Deployment::flush_replies);
    }
    with(|deployment| deployment.sessions.remove(&session));
}

/// Executes `WAIT replicas timeout`.
async fn execute_wait(session: u64, args: &[String]) -> Resp {
    let number = |index: usize| args[index].parse::<u64>().expect("WAIT takes two numbers");
    let required = number(1);
    let deadline = now() + Duration::from_millis(number(2));
    with(Deployment::flush_replies);
    loop {
        let (replicas, arrival) =
            with(|deployment| deployment.replication_status(session)).unwrap_or_default();
        let confirmed = if arrival <= now() { replicas as u64 } else { 0 };
        if confirmed >= required || now() >= deadline {
            return Resp::Int(confirmed as i64);
        }
        sleep_until(if arrival > now() {
            arrival.min(deadline)
        } else {
            deadline
        })
        .await;
    }
}

impl Deployment {
    pub(super) fn session(&mut self, id: u64) -> &mut Session {
        self.sessions
            .get_mut(&id)
            .expect("only open connections execute commands")
    }

    /// How many replicas follow the session's server, and when they have its last write.
    fn replication_status(&self, session: u64) -> Option<(usize, Duration)> {
        let session = self.sessions.get(&session)?;
        let (shard, index) = session
            .server
            .map(|id| (&self.shards[id.shard], id.index))?;
        Some((shard.replica_count(index), shard.arrival_of(session.offset)))
    }

    /// Sends `reply`, or executes the command if there is none. Ignores closed connections.
    fn reply(&mut self, session: u64, args: &[String], reply: Option<Resp>) {
        let Some(&Session { route, server, .. }) = self.sessions.get(&session) else {
            return;
        };
        let reply = reply.unwrap_or_else(|| self.execute(session, args));
        if is_lock_command(args) || args[0] == "WAIT" && args[1] != "0" {
            history::count_request(route.host, args);
            history::trace(route.host, || {
                let host = server.map(ServerId::host).unwrap_or_default();
                format!("{host} {:?} -> {reply:?}", abbreviate(args))
            });
        }
        self.queue_reply(session, &reply);
    }

    pub(super) fn queue_reply(&mut self, session: u64, value: &Resp) {
        value.encode(self.unsent.entry(session).or_default());
    }

    /// Sends all queued replies, in one segment per connection.
    pub(super) fn flush_replies(&mut self) {
        for (id, bytes) in std::mem::take(&mut self.unsent) {
            let Some(Session {
                route, to_client, ..
            }) = self.sessions.get(&id)
            else {
                continue;
            };
            if network::is_hit_by(*route, FaultKind::LoseReplies) {
                // TCP loses no bytes in the middle of a stream, so a lost reply ends its
                // connection.
                self.close(id, with_random(|random| random.percent(50)));
            } else {
                let arrival = now() + network::latency(*route, FaultKind::DelayReplies);
                let _ = to_client.send((arrival, bytes));
            }
        }
    }

    pub(super) fn disconnect(&mut self, server: ServerId, is_silent: bool) {
        let sessions = self
            .sessions
            .iter()
            .filter(|(_, session)| session.server == Some(server));
        let ids: Vec<u64> = sessions.map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.close(id, is_silent));
    }

    pub(super) fn kill_connections(&mut self, fault: Fault) {
        let sessions = self
            .sessions
            .iter()
            .filter(|(_, session)| fault.affects(session.route.host));
        let ids: Vec<u64> = sessions.map(|(id, _)| *id).collect();
        let is_silent = fault.kind == FaultKind::DeadConnections;
        ids.into_iter().for_each(|id| self.close(id, is_silent));
    }

    /// Closes a connection. If it `is_silent`, the client learns of that only through TCP
    /// keepalive.
    fn close(&mut self, id: u64, is_silent: bool) {
        let Some(Session {
            route, to_client, ..
        }) = self.sessions.remove(&id)
        else {
            return;
        };
        let latency = network::latency(route, FaultKind::DelayReplies);
        let arrival = now()
            + if is_silent {
                KEEPALIVE_TIMEOUT
            } else {
                latency
            };
        let _ = to_client.send((arrival, Vec::new()));
    }
}

/// True for a command on a lock, or on Redlock's gate, which is a lock too. The library marks all
/// its keys but those of ordinary locks with the character U+0001.
fn is_lock_command(args: &[String]) -> bool {
    super::keyspace::keys(args)
        .first()
        .is_some_and(|key| !key.contains('\u{1}') || key.contains("gate"))
}

/// Formats a command for the timeline. A script appears as its name, first key and arguments.
fn abbreviate(args: &[String]) -> String {
    let keys = super::keyspace::keys(args);
    match args[0].as_str() {
        "EVAL" | "EVALSHA" => {
            let rest = keys.iter().take(1).chain(&args[3 + keys.len()..]);
            rest.fold(super::scripts::file_name(&args[1]), |text, arg| {
                text + " " + arg
            })
        }
        _ => args.join(" "),
    }
}

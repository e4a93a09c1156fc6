//! The handshake of a connection: login, protocol, scripts, token counter and subscription.
//!
//! The subscription is to this client's own channel, on which it is notified of grants, and to the
//! roll call of recoveries.

use super::config::Target;
use super::connection::{Connection, DeadlineWatch, OnPush};
use super::errors::CommandError;
use super::eviction::Eviction;
use super::fallback_clients::FallbackClients;
use super::features::{DeleteIfEqual, Product, ServerFeatures};
use super::first_raise::FirstRaise;
use super::info::Info;
use super::node::{NodeEvent, Subscriber};
use super::recovery::RecoveryTracker;
use super::script::to_replies;
use super::socket;
use crate::error::{Error, ErrorKind};
use crate::net::dial;
use crate::runtime::Runtime;
use leasehold_core::Instant;
use leasehold_core::recovery::Participant;
use leasehold_wire::recovery::roll_call;
use leasehold_wire::{Reply, preloaded_scripts, slot};
use redis::{Cmd, PushInfo, PushKind, Value, cmd};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

pub(crate) struct Handshake {
    /// The token counter, raised to the server's clock. `None` for a read-only client, during a
    /// recovery, and on a Cluster, which has a counter in each slot.
    pub(crate) counter: Option<u64>,
    /// True if grants can be pushed.
    pub(crate) subscribed: bool,
    pub(crate) warnings: Vec<String>,
    pub(super) eviction: Eviction,
    /// True if other clients use the same database and prefix with a fallback.
    pub(crate) has_fallback_clients: bool,
}

/// The oldest Redis version that has every command that the scripts use.
const MIN_VERSION: (u32, u32) = (6, 0);

/// Errors that falling back to RESP2 would not fix.
const FATAL_HELLO_ERRORS: [&str; 4] = ["DENIED", "LOADING", "MASTERDOWN", "WRONGPASS"];

/// Connects to the first address of the target that completes the handshake. The connection lives
/// on the current runtime. With a subscriber, it also receives this client's messages. The error is
/// config, permission or unsupported if retrying cannot fix it, and otherwise unavailable.
pub(crate) async fn open(
    target: &Target,
    watch: &Arc<DeadlineWatch>,
    subscriber: Option<&Subscriber>,
    tracker: Option<&Arc<RecoveryTracker>>,
    deadline: Instant,
) -> Result<(Arc<Connection>, Handshake), Error> {
    let listener = subscriber.map(|subscriber| Arc::clone(&subscriber.listener));
    let roll_calls = tracker.cloned();
    let on_push: OnPush = Arc::new(move |push| {
        let (Some(listener), Some(message)) = (&listener, message_payload(push)) else {
            return;
        };
        match (&roll_calls, roll_call(&message)) {
            (Some(tracker), Some(id)) => tracker.on_roll_call(id),
            _ => listener(NodeEvent::Message(message)),
        }
    });

    let runtime = &watch.runtime;
    let on_push = &on_push;
    let target = &target.with_current_login(false).await;
    let attempt = |address| async move {
        let connection = connect(target, watch, on_push, address).await?;
        let handshaker = Handshaker {
            target,
            connection: &connection,
            runtime,
            deadline,
        };

        let started = runtime.now();
        let hello = handshaker.close_on_error(handshaker.authenticate(watch, address).await)?;
        connection.set_round_trip(runtime.now().since(started));
        let handshake = handshaker.run(hello, subscriber, tracker.map(Arc::as_ref));
        let handshake = handshaker.close_on_error(handshake.await)?;
        Ok((connection, handshake))
    };

    let opened = first_ok(
        runtime,
        resolve(runtime, target)
            .await?
            .into_iter()
            .map(attempt)
            .collect(),
    )
    .await;
    // While credentials are being rotated, this turns a rejected login into a temporary error.
    target.credentials.on_login(opened)
}

/// Connects and authenticates, but selects no database and prepares nothing for locks. Also returns
/// the server's reply to `HELLO`, or `None` if it does not support RESP3.
pub(crate) async fn open_authenticated(
    target: &Target,
    watch: &Arc<DeadlineWatch>,
    on_push: OnPush,
    deadline: Instant,
) -> Result<(Arc<Connection>, Option<Reply>), Error> {
    let runtime = &watch.runtime;
    let on_push = &on_push;
    let attempt = |address| async move {
        let connection = connect(target, watch, on_push, address).await?;
        let handshaker = Handshaker {
            target,
            connection: &connection,
            runtime,
            deadline,
        };
        let hello = handshaker.close_on_error(handshaker.authenticate(watch, address).await)?;
        Ok((connection, hello))
    };

    first_ok(
        runtime,
        resolve(runtime, target)
            .await?
            .into_iter()
            .map(attempt)
            .collect(),
    )
    .await
}

/// Connects to a sentinel, whose messages on `channels` go to `on_push`. Also returns the channels
/// that it has denied.
pub(crate) async fn open_sentinel(
    target: &Target,
    watch: &Arc<DeadlineWatch>,
    channels: &[&'static str],
    on_push: OnPush,
    deadline: Instant,
) -> Result<(Arc<Connection>, Vec<&'static str>), Error> {
    let target = &target.with_current_login(true).await;
    let (connection, hello) = open_authenticated(target, watch, on_push, deadline).await?;

    let mode = hello.as_ref().and_then(|hello| hello_field(hello, "mode"));
    if mode.is_some_and(|mode| mode != "sentinel") {
        return Err(Error::config(format!(
            "{:?} is not a Sentinel: sentinels usually listen on port 26379; for a single server write redis://",
            target.address
        )));
    }

    let mut denied = Vec::new();
    if hello.is_some() {
        let handshaker = Handshaker {
            target,
            connection: &connection,
            runtime: &watch.runtime,
            deadline,
        };

        // One denied channel would fail a command for all of them.
        let subscribe = |channel: &&str| command(&["SUBSCRIBE", channel]);
        let commands: Vec<Cmd> = channels.iter().map(subscribe).collect();
        let replies = handshaker.close_on_error(handshaker.send(&commands).await)?;
        for (channel, reply) in channels.iter().zip(replies) {
            if matches!(reply, Reply::Error(..)) {
                denied.push(*channel);
            }
        }
    }

    Ok((connection, denied))
}

async fn connect(
    target: &Target,
    watch: &Arc<DeadlineWatch>,
    on_push: &OnPush,
    address: Option<SocketAddr>,
) -> Result<Arc<Connection>, Error> {
    let opened = socket::open(target, address).await;
    let socket = opened.map_err(|error| connect_error(error).while_connecting(target))?;

    Ok(Connection::new(
        socket,
        Arc::clone(watch),
        Arc::clone(on_push),
    ))
}

async fn resolve(runtime: &Runtime, target: &Target) -> Result<Vec<Option<SocketAddr>>, Error> {
    socket::resolve(runtime, target)
        .await
        .map_err(|error| connect_error(error).while_connecting(target))
}

/// Returns the first successful attempt. An unresponsive address does not hold up the next.
async fn first_ok<T, F>(runtime: &Runtime, attempts: Vec<F>) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let attempt = |attempt: F| async move {
        match attempt.await {
            // No other address would give a better result.
            Err(error) if error.kind() != ErrorKind::Unavailable => Ok(Err(error)),
            connected => connected.map(Ok),
        }
    };

    let attempts: Vec<_> = attempts.into_iter().map(attempt).collect();
    let no_address = || Err(Error::unavailable("the host has no address"));
    dial::first_success(runtime, attempts)
        .await
        .unwrap_or_else(no_address)?
}

fn connect_error(error: io::Error) -> CommandError {
    CommandError::Connect(Arc::new(error))
}

fn message_payload(push: PushInfo) -> Option<Vec<u8>> {
    let PushInfo {
        kind: PushKind::Message,
        data,
    } = push
    else {
        return None;
    };

    match data.into_iter().nth(1)? {
        Value::BulkString(message) => Some(message),
        _ => None,
    }
}

struct Handshaker<'a> {
    target: &'a Target,
    connection: &'a Arc<Connection>,
    runtime: &'a Runtime,
    deadline: Instant,
}

impl Handshaker<'_> {
    async fn run(
        &self,
        hello: Option<Reply>,
        subscriber: Option<&Subscriber>,
        tracker: Option<&RecoveryTracker>,
    ) -> Result<Handshake, CommandError> {
        self.check_mode(hello.as_ref())?;

        // INFO and SCRIPT LOAD may be forbidden. Each script's source is then sent on first use.
        let mut requests = vec![Info::query("server")];
        requests
            .extend(preloaded_scripts().map(|script| command(&["SCRIPT", "LOAD", script.source])));
        requests.push(command(&DeleteIfEqual::QUERY));
        requests.push(command(&["SELECT", &self.target.db.to_string()]));
        let fallback_clients = FallbackClients::new(self.target);
        requests.extend([
            fallback_clients.active_query(),
            fallback_clients.past_query(),
        ]);
        let eviction_start = requests.len();
        requests.extend(Eviction::queries(self.target));
        let mut results = self.send(&requests).await?;

        let eviction_replies = results.split_off(eviction_start);
        let had_fallback_clients = FallbackClients::are_found(results.pop());
        let mut has_fallback_clients = FallbackClients::are_found(results.pop());

        // Connections start in database 0, so a rejected `SELECT` only matters for other databases.
        let selected = results.pop().unwrap_or(Reply::Nil);
        if matches!(selected, Reply::Error(..)) && self.target.db != 0 {
            return Err(self.select_error(selected));
        }
        let delete_command = results.pop().and_then(DeleteIfEqual::from_reply);

        let in_hello = |field: &str| hello_field(hello.as_ref()?, field);
        let info = Info::read(&results[0]);
        let in_info = |field: &str| info.field(field).map(str::to_owned);
        check_version(in_hello("version").or(in_info("redis_version")).as_deref())?;
        if let Some(run_id) = in_info("run_id") {
            self.connection.set_run_id(run_id);
        }
        let product = Product::detect(|field| in_hello(field).or(in_info(field)).is_some());
        let is_cluster_node = in_hello("mode").is_some_and(|mode| mode == "cluster");

        // Subscribe first, so that a recovery is either found below or announced.
        let can_subscribe = hello.is_some() && product != Product::Garnet;
        let hears_roll_call = subscriber.is_some_and(|subscriber| subscriber.hears_roll_call);
        let (subscribed, is_listening) = match subscriber {
            Some(subscriber) if can_subscribe => {
                let with_roll_call = hears_roll_call && tracker.is_some();
                self.subscribe(subscriber, with_roll_call).await?
            }
            _ => (false, false),
        };
        if let (Some(_), Some(tracker)) = (subscriber, tracker) {
            self.notify_tracker(tracker, hears_roll_call, in_info("run_id"));
            if hears_roll_call {
                tracker.with(|participant| participant.on_connect(is_listening));
            }
        }

        // Raising the counter also detects a proxy that spreads the keys over shards. That fails
        // the handshake, so a batch never has keys on several shards.
        let should_raise = !self.target.in_cluster && !self.target.read_only;
        let counter = if should_raise {
            let raise = FirstRaise {
                space: &self.target.space,
                connection: self.connection,
                tracker,
                deadline: self.deadline,
            };
            raise.run().await?
        } else {
            None
        };

        // Only a database that was once used with a fallback pays for this round trip.
        if had_fallback_clients && !has_fallback_clients && subscribed {
            let mut replies = self.send(&[fallback_clients.connected_query()]).await?;
            has_fallback_clients = FallbackClients::are_found(replies.pop());
        }

        let features = ServerFeatures {
            keeps_order: product != Product::Dragonfly,
            may_batch: self.target.may_batch && product == Product::Redis && !is_cluster_node,
            is_subscribed: subscribed,
            delete_command,
        };
        self.connection
            .prepare_for_locks(self.target.space.clone(), features);

        let eviction = Eviction::read(&eviction_replies, product);
        let is_denied = tracker.is_some_and(RecoveryTracker::is_denied);
        Ok(Handshake {
            counter,
            subscribed,
            warnings: Vec::from_iter(eviction.warning(self.target, is_denied)),
            eviction,
            has_fallback_clients,
        })
    }

    /// Authenticates, and switches to RESP3 if the server supports it, since messages need it.
    /// Returns the server's reply in that case.
    async fn authenticate(
        &self,
        watch: &Arc<DeadlineWatch>,
        address: Option<SocketAddr>,
    ) -> Result<Option<Reply>, CommandError> {
        let Target { user, password, .. } = self.target;
        let password = password.as_ref().map(|secret| secret.0.as_str());
        let mut hello = command(&["HELLO", "3"]);
        if let Some(password) = password {
            hello
                .arg("AUTH")
                .arg(user.as_deref().unwrap_or("default"))
                .arg(password);
        }

        let reply = match self.send(&[hello]).await {
            Err(CommandError::Unknown) if self.closes_on_hello(watch, address).await => {
                return Err(CommandError::ClosesOnHello);
            }
            results => results?.remove(0),
        };

        let mut rest = vec![command(&["CLIENT", "SETNAME", "leasehold"])];
        match reply {
            // These errors are final. NOAUTH is final only without a password: a proxy such as
            // Envoy replies NOAUTH to everything but AUTH, even to HELLO with a password.
            Reply::Error(code, detail)
                if FATAL_HELLO_ERRORS.contains(&code.as_str())
                    || code == "NOAUTH" && password.is_none()
                    || detail.starts_with("max number of clients") =>
            {
                Err(CommandError::Rejected {
                    code,
                    detail,
                    name: "HELLO",
                })
            }
            // A proxy that does not know HELLO may still support locks, so log in with AUTH, and
            // stay on RESP2.
            Reply::Error(..) => {
                let args = ["AUTH"]
                    .into_iter()
                    .chain(user.as_deref())
                    .chain(password)
                    .collect::<Vec<_>>();
                rest.extend(password.map(|_| command(&args)));

                let results = self.send(&rest).await?;
                match results.into_iter().nth(1) {
                    Some(rejection @ Reply::Error(..)) => {
                        Err(CommandError::rejected(rejection, "AUTH"))
                    }
                    _ => Ok(None),
                }
            }
            reply => {
                self.send(&rest).await?;
                Ok(Some(reply))
            }
        }
    }

    /// True if a second connection survives `PING`, and is closed after `HELLO` like the first.
    /// That distinguishes a proxy such as twemproxy from a server that expects TLS or restarted.
    async fn closes_on_hello(
        &self,
        watch: &Arc<DeadlineWatch>,
        address: Option<SocketAddr>,
    ) -> bool {
        if self.connection.is_garbled() || self.runtime.now() >= self.deadline {
            return false;
        }

        let on_push: OnPush = Arc::new(|_| {});
        let Ok(second) = connect(self.target, watch, &on_push, address).await else {
            return false;
        };

        let probe = |args| second.request(&[command(args)], self.deadline);
        probe(&["PING"]).await.is_ok() && probe(&["HELLO", "3"]).await.is_err()
    }

    /// Rejects a server of the wrong kind. A sentinel has no locks. A Cluster node accepts `SET`,
    /// but rejects scripts whose keys are in several slots, so the lock could not be released.
    fn check_mode(&self, hello: Option<&Reply>) -> Result<(), CommandError> {
        let mode = hello.and_then(|hello| hello_field(hello, "mode"));
        if mode.as_deref() == Some("sentinel") {
            return Err(CommandError::IsSentinel);
        }

        if self.target.in_cluster {
            let is_node = mode.is_none_or(|mode| mode == "cluster");
            return if is_node {
                Ok(())
            } else {
                Err(CommandError::NotCluster)
            };
        }

        // A replica may lack the latest locks. Other clients detect one on their first write, but a
        // read-only client never writes, so it gets the error that a write would get.
        let role = hello.and_then(|hello| hello_field(hello, "role"));
        if self.target.read_only && role.as_deref() == Some("replica") {
            let code = "READONLY".to_owned();
            let detail = String::new();
            return Err(CommandError::Rejected {
                code,
                detail,
                name: "HELLO",
            });
        }

        // The URL names a single server. A Cluster node is usable as one only if a hash tag in the
        // prefix puts all keys into one slot. Otherwise `MOVED` selects the error message that
        // recommends `redis+cluster://`.
        let space = &self.target.space;
        let one_slot = slot(space.counter()) == slot(&space.clients());
        if !one_slot && mode.as_deref() == Some("cluster") {
            return Err(CommandError::Rejected {
                code: "MOVED".to_owned(),
                detail: String::new(),
                name: "HELLO",
            });
        }

        Ok(())
    }

    /// Tells the tracker of recoveries about a new connection for locks.
    fn notify_tracker(&self, tracker: &RecoveryTracker, is_driver: bool, run_id: Option<String>) {
        if !self.target.in_cluster {
            return tracker.forget_server();
        }

        // Only the Cluster knows which keys this node has, so its check follows the handshake.
        // A second connection to the same run needs none, and a pause would discard grants.
        let is_known_run = run_id.is_some_and(|run_id| tracker.knows_run(&run_id));
        if is_driver || !is_known_run {
            tracker.forget_server();
            tracker.with(Participant::on_alarm);
        }
    }

    /// Returns whether the server has accepted this client's channel, and that of the roll call.
    /// Without the first, waiters find their grants by polling.
    async fn subscribe(
        &self,
        subscriber: &Subscriber,
        with_roll_call: bool,
    ) -> Result<(bool, bool), CommandError> {
        // An ACL may deny only the roll call's channel, so that has a command of its own.
        let mut commands = vec![command(&["SUBSCRIBE", &subscriber.channel])];
        if with_roll_call {
            let channel = self.target.space.recovery(self.target.db).roll_call;
            commands.push(command(&["SUBSCRIBE", &channel]));
        }

        let replies = self.send(&commands).await?;
        let is_accepted = |index| !matches!(replies.get(index), None | Some(Reply::Error(..)));
        Ok((is_accepted(0), is_accepted(1)))
    }

    async fn send(&self, commands: &[Cmd]) -> Result<Vec<Reply>, CommandError> {
        to_replies(self.connection.request(commands, self.deadline).await)
    }

    fn select_error(&self, rejection: Reply) -> CommandError {
        match CommandError::rejected(rejection, "SELECT") {
            CommandError::Rejected { code, .. } if code == "ERR" => {
                CommandError::NoDatabase(self.target.db)
            }
            error => error,
        }
    }

    fn close_on_error<T>(&self, result: Result<T, CommandError>) -> Result<T, Error> {
        result.map_err(|error| {
            let is_garbled = self.connection.is_garbled();
            self.connection.close();
            let error = if is_garbled {
                CommandError::NotRedis
            } else {
                error
            };
            error.while_connecting(self.target)
        })
    }
}

fn command(args: &[&str]) -> Cmd {
    let mut command = cmd(args[0]);
    command.arg(&args[1..]);
    command
}

/// Rejects servers older than 6.0. One that hides its version passes, and fails later if too old.
pub(crate) fn check_version(version: Option<&str>) -> Result<(), CommandError> {
    let version = version.unwrap_or_default();
    let mut numbers = version
        .split('.')
        .map_while(|number| number.parse::<u32>().ok());
    let Some(major) = numbers.next() else {
        return Ok(());
    };

    if (major, numbers.next().unwrap_or(0)) < MIN_VERSION {
        return Err(CommandError::TooOld(version.to_owned()));
    }
    Ok(())
}

pub(crate) fn hello_field(reply: &Reply, field: &str) -> Option<String> {
    let Reply::List(items) = reply else {
        return None;
    };

    items.chunks(2).find_map(|pair| match pair {
        [Reply::Bytes(key), Reply::Bytes(value)] if key == field.as_bytes() => {
            Some(String::from_utf8_lossy(value).into_owned())
        }
        _ => None,
    })
}

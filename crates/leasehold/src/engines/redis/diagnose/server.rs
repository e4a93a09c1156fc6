//! The server being checked: a connection to it, its settings, and `redis-cli` commands for it.

use crate::engines::redis::transport::config::{Address, Target};
use crate::engines::redis::transport::confirmations::wait_cmd;
use crate::engines::redis::transport::connection::{Connection, DeadlineWatch, OnPush};
use crate::engines::redis::transport::errors::{CommandError, to_reply};
use crate::engines::redis::transport::handshake;
use crate::engines::redis::transport::info::Info;
use crate::engines::redis::transport::node::timeout_error;
use crate::engines::redis::transport::online_replicas::{OnlineReplicas, Replicas};
use crate::engines::redis::transport::replica_survey::refusal;
use crate::error::{Error, ErrorCause};
use crate::finding::text;
use crate::net::dial;
use crate::runtime::Runtime;
use crate::url::Url;
use leasehold_core::ResourceName;
use leasehold_wire::{Keys, Reply, Space};
use redis::Cmd;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The TTL of the test keys, in case this process is killed before it removes them.
pub(super) const KEY_TTL_MS: u64 = 30_000;

/// The settings that `CONFIG GET` reads.
const SETTINGS: [&str; 13] = [
    "maxmemory",
    "maxmemory-policy",
    "appendonly",
    "appendfsync",
    "save",
    "min-replicas-to-write",
    "cluster-require-full-coverage",
    "timeout",
    "maxclients",
    "client-output-buffer-limit",
    "stop-writes-on-bgsave-error",
    "slowlog-log-slower-than",
    "maxmemory-clients",
];

pub(super) struct Server {
    /// The URL from the user; it may hold a password.
    pub(super) url: Url,
    pub(super) target: Target,
    pub(super) runtime: Runtime,
    connection: Arc<Connection>,
    /// The reply to `INFO`; empty if the server rejects it.
    info: Info,
    /// The reply to `CONFIG GET`; empty if the server rejects it.
    config: HashMap<String, String>,
    /// Which of `INFO` and `CONFIG GET` were rejected, and why.
    pub(super) unreadable: Vec<(&'static str, Denial)>,
    /// The error that `replicas=auto` gets for `WAIT`. A read-only check does not try the command.
    pub(super) wait_refusal: Option<Error>,
    /// The replicas that `INFO` lists.
    pub(super) replicas: Replicas,
    pub(super) user: String,
    /// The name of a lock that no other client uses.
    name: ResourceName,
    /// A client number that no other client has.
    pub(super) client: u64,
}

/// The reason why a command is not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Denial {
    /// The user may not call the command.
    Command,
    /// The user may not use a key.
    Key,
    /// The user may not use a channel.
    Channel,
    /// The server, or a proxy in front of it, does not know the command.
    Unknown,
}

impl Denial {
    /// Finds the denial in a reply. Any other error means that the command was allowed.
    pub(super) fn from_reply(reply: &Reply) -> Option<Denial> {
        let Reply::Error(code, detail) = reply else {
            return None;
        };

        let detail = detail.to_ascii_lowercase();
        match code.as_str() {
            // Newer servers return this for a command that a script called.
            "NOPERM" if detail.contains("failure in script") => None,
            "NOPERM" if detail.contains("channel") => Some(Denial::Channel),
            "NOPERM" if detail.contains("access") && detail.contains("key") => Some(Denial::Key),
            "NOPERM" => Some(Denial::Command),
            "ERR"
                if detail.starts_with("unknown command")
                    || detail.starts_with("unknown subcommand") =>
            {
                Some(Denial::Unknown)
            }
            _ => None,
        }
    }
}

impl Server {
    /// Connects to the server, and reads its properties. The checks may use the lock `name`.
    ///
    /// # Errors
    /// The server cannot be reached or rejects this user.
    pub(super) async fn connect(
        target: Target,
        name: ResourceName,
        url: &Url,
        runtime: &Runtime,
    ) -> Result<Server, Error> {
        let (connection, hello) = open(&target, runtime, Arc::new(|_| {})).await?;
        let mut server = Server {
            url: url.clone(),
            user: target.user.clone().unwrap_or_else(|| "default".into()),
            target,
            runtime: runtime.clone(),
            connection,
            info: Info::default(),
            config: HashMap::new(),
            unreadable: Vec::new(),
            wait_refusal: None,
            replicas: Replicas::default(),
            name,
            client: Runtime::unique_id(),
        };
        server.select_database().await?;

        // Redis 6.2 takes one setting at a time.
        let settings = SETTINGS
            .iter()
            .map(|setting| cmd(["CONFIG", "GET", setting]));
        let requests = [cmd(["ACL", "WHOAMI"]), cmd(["INFO"])]
            .into_iter()
            .chain(settings);
        let replies = server.request_all(requests.collect()).await?;

        server.user = as_text(&replies[0]).unwrap_or(server.user);
        // The reply for the first setting stands for all `CONFIG GET` requests.
        let results = ["INFO", "CONFIG GET"].into_iter().zip(&replies[1..]);
        let errors = results.filter(|(_, reply)| matches!(reply, Reply::Error(..)));
        server.unreadable = errors
            .map(|(command, reply)| {
                (
                    command,
                    Denial::from_reply(reply).unwrap_or(Denial::Unknown),
                )
            })
            .collect();

        server.info = Info::read(&replies[1]);
        merge_hello(
            &mut server.info,
            &hello.as_ref().map(to_map).unwrap_or_default(),
        );
        server.config = replies[2..].iter().flat_map(to_map).collect();

        server.replicas = OnlineReplicas::default().update(&server.info, runtime.now());
        if !server.target.read_only {
            let probe = wait_cmd("WAIT", &[0], Duration::ZERO);
            server.wait_refusal = refusal(&server.request(probe).await?, "WAIT");
        }

        Ok(server)
    }

    async fn select_database(&self) -> Result<(), Error> {
        let database = self.target.db;
        if database == 0 {
            return Ok(());
        }

        match self.request(cmd(["SELECT", &database.to_string()])).await? {
            Reply::Error(code, _) if code == "NOPERM" => Err(Error::permission(format!(
                "the user has no permission for the command SELECT: ACL SETUSER {} +select",
                self.user
            ))
            .with_cause(ErrorCause::NoPermission)),
            Reply::Error(code, _) if code == "ERR" => {
                Err(CommandError::NoDatabase(database).into_error(self.space()))
            }
            _ => Ok(()),
        }
    }

    /// Opens another connection, whose pushed messages go to `on_push`. Also returns the reply to
    /// `HELLO`, without which the server does not support pushes.
    pub(super) async fn open_subscriber(
        &self,
        on_push: OnPush,
    ) -> Result<(Arc<Connection>, Option<Reply>), Error> {
        open(&self.target, &self.runtime, on_push).await
    }

    /// Connects to one of the server's replicas, as the same user.
    ///
    /// # Errors
    /// It cannot be reached from here, or rejects this user.
    pub(super) async fn open_replica(
        &self,
        host: &str,
        port: u16,
    ) -> Result<Arc<Connection>, Error> {
        let address = self.target.address.with_host(host.to_owned(), port);
        let target = Target {
            address,
            ..self.target.clone()
        };
        Ok(open(&target, &self.runtime, Arc::new(|_| {})).await?.0)
    }

    /// The connection of [`Server::request`].
    pub(super) fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    /// Sends one command, and returns the reply, which may be an error reply.
    ///
    /// # Errors
    /// The connection fails, or the reply times out.
    pub(super) async fn request(&self, command: Cmd) -> Result<Reply, Error> {
        Ok(self.request_all(vec![command]).await?.remove(0))
    }

    /// Sends several commands in one write, and returns one reply for each.
    pub(super) async fn request_all(&self, commands: Vec<Cmd>) -> Result<Vec<Reply>, Error> {
        self.request_on(&self.connection, commands).await
    }

    /// Like [`Server::request_all`], but on `connection`.
    pub(super) async fn request_on(
        &self,
        connection: &Connection,
        commands: Vec<Cmd>,
    ) -> Result<Vec<Reply>, Error> {
        let to_error = |error: CommandError| error.into_error(self.space());
        let deadline = self.runtime.now() + REPLY_TIMEOUT;
        let values = with_timeout(&self.target, connection.request(&commands, deadline)).await?;
        let replies: Vec<Reply> = values
            .map_err(|error| to_error(error.into()))?
            .into_iter()
            .map(to_reply)
            .collect();

        // A server in this state rejects every command.
        let is_unavailable = |reply: &&Reply| matches!(reply, Reply::Error(code, _) if code == "LOADING" || code == "BUSY");
        match replies.iter().find(is_unavailable) {
            Some(rejection) => Err(to_error(CommandError::rejected(rejection.clone(), "INFO"))),
            None => Ok(replies),
        }
    }

    /// True if the URL is that of a Cluster.
    pub(super) fn is_in_cluster(&self) -> bool {
        self.target.in_cluster
    }

    /// Returns the key prefix, from which the names of all keys are built.
    pub(super) fn space(&self) -> &Space {
        &self.target.space
    }

    /// Returns the keys of the test lock.
    pub(super) fn keys(&self) -> Keys {
        self.space().keys(&self.name)
    }

    /// A field of `INFO`.
    pub(super) fn info(&self, field: &str) -> Option<&str> {
        self.info.field(field)
    }

    pub(super) fn info_number(&self, field: &str) -> Option<u64> {
        self.info.number(field)
    }

    /// A setting from `CONFIG GET`.
    pub(super) fn config(&self, name: &str) -> Option<&str> {
        self.config.get(name).map(String::as_str)
    }

    pub(super) fn config_number(&self, name: &str) -> Option<u64> {
        self.config(name)?.parse().ok()
    }

    /// The host that the server runs on, for a message.
    pub(super) fn host(&self) -> &str {
        self.target.address.host().unwrap_or("this host")
    }

    /// Returns a `redis-cli` command line for this server, to be run by a more privileged user.
    pub(super) fn cli_command<S: AsRef<str>>(&self, args: impl IntoIterator<Item = S>) -> String {
        let endpoint = match &self.target.address {
            Address::Unix(path) => vec!["-s".into(), path.display().to_string()],
            #[cfg(feature = "tls")]
            Address::Tls(host, port, _) => {
                vec![
                    "--tls".into(),
                    "-h".into(),
                    host.clone(),
                    "-p".into(),
                    port.to_string(),
                ]
            }
            Address::Tcp(host, port) => {
                vec!["-h".into(), host.clone(), "-p".into(), port.to_string()]
            }
            Address::Sentinel(_) => Vec::new(),
        };

        let mut line = vec!["redis-cli".to_owned()];
        line.extend(endpoint);
        if self.target.db != 0 {
            line.extend(["-n".into(), self.target.db.to_string()]);
        }
        line.extend(args.into_iter().map(|arg| arg.as_ref().to_owned()));

        text::command_line(line)
    }

    /// Returns the command line that changes a setting.
    pub(super) fn config_set(&self, name: &str, value: &str) -> String {
        if self.unreadable.contains(&("CONFIG GET", Denial::Unknown)) {
            return format!(
                "# CONFIG is switched off: where this server is configured, set {name} {value}"
            );
        }
        self.cli_command(["CONFIG", "SET", name, value])
    }

    /// Removes the keys that were written.
    pub(super) async fn clean_up(&self) {
        let lock = self.keys().lock;
        let Ok(reply) = self.request(cmd(["DEL", lock.as_str()])).await else {
            return;
        };

        if Denial::from_reply(&reply).is_some() {
            // Without the permission to delete, the key can be made to expire at once.
            let _ = self
                .request(cmd(["SET", lock.as_str(), "", "XX", "PX", "1"]))
                .await;
        }
    }
}

async fn open(
    target: &Target,
    runtime: &Runtime,
    on_push: OnPush,
) -> Result<(Arc<Connection>, Option<Reply>), Error> {
    let watch = DeadlineWatch::new(runtime.clone());
    let deadline = runtime.now() + dial::MAX_CONNECT_DURATION;
    let opening = handshake::open_authenticated(target, &watch, on_push, deadline);
    dial::with_stall_timeout(runtime, REPLY_TIMEOUT, opening)
        .await
        .ok_or_else(|| timeout_error(target))?
}

async fn with_timeout<T>(target: &Target, work: impl Future<Output = T>) -> Result<T, Error> {
    Runtime::timeout(REPLY_TIMEOUT, work)
        .await
        .ok_or_else(|| timeout_error(target))
}

/// Fills in missing fields of `INFO` from the reply to `HELLO`, which every user may send.
fn merge_hello(info: &mut Info, hello: &HashMap<String, String>) {
    let mut fill = |field: &str, value: Option<&str>| {
        if let Some(value) = value {
            info.add_if_missing(field, value);
        }
    };

    fill("redis_version", hello.get("version").map(String::as_str));
    fill(
        "role",
        hello
            .get("role")
            .map(|role| if role == "replica" { "slave" } else { role }),
    );
    fill("redis_mode", hello.get("mode").map(String::as_str));
    fill(
        "cluster_enabled",
        hello
            .get("mode")
            .map(|mode| if mode == "cluster" { "1" } else { "0" }),
    );
}

pub(super) fn as_text(reply: &Reply) -> Option<String> {
    match reply {
        Reply::Bytes(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        Reply::Ok => Some("OK".into()),
        Reply::Int(number) => Some(number.to_string()),
        _ => None,
    }
}

pub(super) fn as_number(reply: &Reply) -> Option<i64> {
    as_text(reply)?.parse().ok()
}

/// Returns the items of a list, or the alternating keys and values of a map.
pub(super) fn as_list(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::List(items) => items,
        _ => &[],
    }
}

fn to_map(reply: &Reply) -> HashMap<String, String> {
    let pair = |[key, value]: &[Reply; 2]| Some((as_text(key)?, as_text(value)?));
    let (pairs, _) = as_list(reply).as_chunks();
    pairs.iter().filter_map(pair).collect()
}

pub(super) fn cmd<S: AsRef<[u8]>>(args: impl IntoIterator<Item = S>) -> Cmd {
    let mut command = Cmd::new();
    for arg in args {
        command.arg(arg.as_ref());
    }
    command
}

pub(super) fn escape_glob(prefix: &str) -> String {
    let escape = |character| match character {
        '*' | '?' | '[' | ']' | '\\' | '^' => vec!['\\', character],
        other => vec![other],
    };
    prefix.chars().flat_map(escape).collect()
}

pub(super) fn format_bytes(count: u64) -> String {
    match count {
        0..10_000 => format!("{count} B"),
        10_000..10_000_000 => format!("{} kB", count / 1000),
        10_000_000..10_000_000_000 => format!("{} MB", count / 1_000_000),
        _ => format!("{} GB", count / 1_000_000_000),
    }
}

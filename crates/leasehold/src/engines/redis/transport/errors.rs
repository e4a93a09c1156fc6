//! Errors of Redis commands, and their translation into the library's [`Error`].

use super::config::{Address, Target};
use super::connection::NoReply;
use super::shards;
use crate::error::{Error, ErrorCause};
use crate::net::dial;
use leasehold_wire::{Malformed, Reply, Space, scripts};
use redis::Value;
use std::io;
use std::sync::Arc;

/// Why a command has no valid reply.
#[derive(Clone, Debug)]
pub(crate) enum CommandError {
    /// The server rejected the command, and executed nothing.
    Rejected {
        /// The first word of the server's error.
        code: String,
        detail: String,
        /// The rejected command or script.
        name: &'static str,
    },
    Connect(Arc<io::Error>),
    /// The peer does not speak RESP.
    NotRedis,
    IsSentinel,
    NotCluster,
    NotSent,
    /// The connection closed before the reply arrived. The command may have been executed.
    Unknown,
    Malformed(Malformed),
    NoDatabase(u32),
    /// The server lacks commands that the scripts use.
    TooOld(String),
    /// The endpoint has several shards behind it. Contains its error text, if it rejected a script.
    Sharded(Option<String>),
    /// The token counter was gone each time it was read back.
    CounterVanishes,
    /// A proxy closes the connection when it gets a command that it does not know.
    ClosesOnHello,
}

impl From<Malformed> for CommandError {
    fn from(malformed: Malformed) -> CommandError {
        CommandError::Malformed(malformed)
    }
}

impl From<NoReply> for CommandError {
    fn from(error: NoReply) -> CommandError {
        match error {
            NoReply::NotSent => CommandError::NotSent,
            NoReply::Unknown => CommandError::Unknown,
        }
    }
}

impl CommandError {
    /// Converts the server's error reply to the command or script `name`.
    pub(crate) fn rejected(reply: Reply, name: &'static str) -> CommandError {
        match reply {
            Reply::Error(code, detail) => CommandError::Rejected { code, detail, name },
            // Any other reply is malformed. `Malformed` has no public constructor, so it is taken
            // from the parser `counter`, which always rejects a list.
            other => leasehold_wire::counter(Reply::List(vec![other]))
                .err()
                .map_or(CommandError::Unknown, CommandError::Malformed),
        }
    }

    pub(crate) fn has_code(&self, wanted: &str) -> bool {
        matches!(self, CommandError::Rejected { code, .. } if code == wanted)
    }

    /// Converts an error that occurs after the engine has connected. An unexpected reply then
    /// counts as temporary, since the server has worked before. `space` has the key prefix, for
    /// messages.
    pub(crate) fn into_error(self, space: &Space) -> Error {
        self.translate(space).after_connect()
    }

    fn translate(self, space: &Space) -> Error {
        match self {
            CommandError::Rejected { code, detail, name } => {
                rejection_error(&code, &detail, name, space)
            }
            CommandError::Connect(cause) => Error::unavailable("no connection could be opened")
                .with_cause(ErrorCause::Disconnected)
                .caused_by(dial::root_cause(&*cause)),
            CommandError::NotRedis => Error::config(
                "the server does not speak the protocol of Redis: check host and port, or write rediss:// if it expects TLS",
            ),
            CommandError::IsSentinel => Error::config(
                "the server is a sentinel: write redis+sentinel://HOST/NAME, with the name of the primary that it watches",
            ),
            CommandError::NotCluster => {
                Error::config("the server is not a cluster node: write redis://")
            }
            CommandError::NotSent => Error::unavailable("the request could not be sent"),
            CommandError::Unknown => {
                Error::unavailable("the connection ended before the reply arrived")
                    .with_cause(ErrorCause::Disconnected)
                    .with_unknown_outcome()
            }
            CommandError::Malformed(malformed) => {
                Error::unexpected_reply("the server's reply has an unknown format")
                    .caused_by(malformed)
            }
            CommandError::NoDatabase(number) => {
                Error::config(format!("the server has no database {number}"))
            }
            CommandError::TooOld(version) => Error::unsupported(format!(
                "redis 6.0 or newer is needed, this server is {version}"
            )),
            CommandError::Sharded(rejection) => shards::to_error(rejection.as_deref(), space, None),
            CommandError::CounterVanishes => Error::unavailable(
                "the server keeps losing the token counter, as with full memory and an allkeys eviction policy",
            ),
            CommandError::ClosesOnHello => Error::unsupported(
                "the server replies to PING but closes the connection on HELLO, as twemproxy does on unknown commands: connect to one Redis server directly",
            ),
        }
    }

    /// Converts an error that occurs while connecting, and adds the server's address.
    pub(crate) fn while_connecting(self, target: &Target) -> Error {
        let addr = format!("{:?}", target.address);
        match self {
            // Only the TLS handshake reports invalid data here. Retrying cannot fix a certificate.
            #[cfg(feature = "tls")]
            CommandError::Connect(cause) if cause.kind() == io::ErrorKind::InvalidData => {
                crate::net::tls::rejection_error(
                    &crate::net::tls::Remedies::IN_URL,
                    addr.trim_end_matches(" (tls)"),
                    &*cause,
                )
            }
            CommandError::Connect(cause) => {
                dial::no_connection(&addr, cause.kind()).caused_by(dial::root_cause(&*cause))
            }
            CommandError::NotSent | CommandError::Unknown => Error::unavailable(format!(
                "no connection to {addr}: it was closed before the server replied{}",
                close_hint(&target.address)
            )).with_cause(ErrorCause::Disconnected),
            CommandError::Sharded(rejection) => shards::to_error(
                rejection.as_deref(),
                &target.space,
                target.url.as_ref(),
            )
            .with_server(&addr),
            // `redis-cli` reads `redis://PASSWORD@HOST` as a password, and other clients as a user.
            // Released Python clients look for the words "the URL has none".
            error
                if error.has_code("NOAUTH")
                    && target.user.is_some()
                    && target.password.is_none() =>
            {
                Error::permission(format!(
                    "{addr} asks for a password, and the URL has none after its user name; a password alone is written redis://:PASSWORD@HOST"
                )).with_cause(ErrorCause::PasswordMissing)
            }
            error => error.translate(&target.space).with_server(&addr),
        }
    }
}

/// Suggests why a server may close a connection without replying.
fn close_hint(address: &Address) -> &'static str {
    match address {
        Address::Tcp(..) => "; if it expects TLS, write rediss://",
        #[cfg(feature = "tls")]
        Address::Tls(_, _, config) if !config.client_auth_cert_resolver.has_certs() => {
            "; if it asks clients for a certificate, add ?cert=FILE&key=FILE"
        }
        _ => "",
    }
}

/// Returns the error for a write that a replica has rejected.
pub(super) fn read_only_error() -> Error {
    Error::unavailable("the server is a replica and takes no writes: name the primary")
        .with_cause(ErrorCause::Replica)
}

fn rejection_error(code: &str, detail: &str, name: &'static str, space: &Space) -> Error {
    let unavailable = |message: &str| Error::unavailable(message);
    match code {
        "DENIED" => Error::permission(
            "the server is in protected mode and takes only clients on its own host: set requirepass there, and the password in the URL",
        ).with_cause(ErrorCause::ProtectedMode),
        "NOAUTH" => Error::permission("the server asks for a password, and the URL has none").with_cause(ErrorCause::PasswordMissing),
        "WRONGPASS" => Error::permission("the server refuses this user or password"),
        "NOPERM" => permission_error(code, detail, name, space),
        "LOADING" => unavailable("the server is loading its data"),
        "BUSY" => unavailable("the server is busy with a long script"),
        "MASTERDOWN" => unavailable("the server is a replica that has lost its primary"),
        "CLUSTERDOWN" => unavailable(
            "the cluster is down: redis-cli --cluster check shows which slots have no node",
        ),
        "READONLY" => read_only_error(),
        "MISCONF" => unavailable("the server cannot save its data and takes no writes"),
        "OOM" => unavailable("the server is out of memory"),
        "NOREPLICAS" => unavailable("the server has too few replicas to take writes"),
        "MOVED" | "ASK" | "TRYAGAIN" => {
            Error::unsupported("the server is a node of a cluster: write redis+cluster://")
        }
        // This code comes from Leasehold's own release scripts.
        "NOPUBLISH" => no_publish_error(detail),
        "CROSSSLOT" => shards::to_error(Some(&error_text(code, detail)), space, None),
        "WRONGTYPE" => Error::config(
            "this name is in use by a key of another kind, such as a Redisson lock: use another \
             ?prefix=, and take both locks while you migrate (in Java: leasehold-migration)",
        ).with_cause(ErrorCause::WrongKeyType),
        "NOSCRIPT" => Error::unsupported("the server does not cache scripts and rejects EVAL"),
        "ERR"
            if detail.starts_with("The user executing the script")
                || detail.starts_with("ACL failure in script") =>
        {
            permission_error(code, detail, name, space)
        }
        "ERR" if detail.to_ascii_lowercase().starts_with("unknown command") => {
            Error::unsupported(format!(
                "the server, or a proxy before it, does not know {}",
                wire_command(name)
            ))
        }
        "ERR" if detail.starts_with("max number of clients") => {
            unavailable("the server has too many clients").with_cause(ErrorCause::ConnectionLimit)
        }
        // A Cluster aborted the script at a key on another node. The script may already have
        // written something by then.
        "ERR" if detail.contains("non local key") => {
            unavailable("a key of the lock was on another node").with_unknown_outcome()
        }
        "ERR" if detail.contains("not an integer") => {
            Error::config("the token counter's key is in use by something else")
        }
        _ => Error::unexpected_reply(format!(
            "the server, or a proxy before it, replied to {} with {:?}",
            wire_command(name),
            redacted_text(name, code, detail)
        )),
    }
}

/// Returns the error for an immediate revocation that cannot notify the holder.
fn no_publish_error(detail: &str) -> Error {
    let lower = detail.to_ascii_lowercase();
    let is_forbidden = ["permission", "the user executing"]
        .iter()
        .any(|phrase| lower.contains(phrase));

    let text = error_text("", detail);
    let message = format!(
        "the lock was not released at once: the holder must be notified first, and the server rejects PUBLISH from a script ({text:?}); force-release it without --now"
    );
    if is_forbidden {
        return Error::permission(message).with_cause(ErrorCause::NoPermission);
    }
    Error::unsupported(message)
}

const MAX_SHOWN_CHARS: usize = 300;

pub(super) fn error_text(code: &str, detail: &str) -> String {
    format!("{code} {detail}")
        .trim()
        .chars()
        .take(MAX_SHOWN_CHARS)
        .collect()
}

/// Returns the text of an error for the command `name`. A server may echo the arguments of a login,
/// so for a login only fixed phrases are shown.
fn redacted_text(name: &str, code: &str, detail: &str) -> String {
    const HARMLESS: [&str; 4] = [
        "invalid password",
        "invalid username-password pair",
        "Client sent AUTH, but no password is set",
        "AUTH <password> called without any password configured",
    ];

    if !matches!(name, "HELLO" | "AUTH") {
        return error_text(code, detail);
    }

    let phrase = HARMLESS
        .into_iter()
        .find(|phrase| detail.starts_with(phrase));
    error_text(code, phrase.unwrap_or_default())
}

/// Names the missing permission, and quotes the server.
fn permission_error(code: &str, detail: &str, name: &'static str, space: &Space) -> Error {
    let text = redacted_text(name, code, detail);
    let prefix = space.prefix();
    let lower = text.to_ascii_lowercase();

    let missing = if lower.contains("channel") {
        format!("the channels &{prefix}*")
    } else if lower.contains("access") && lower.contains("key") {
        format!("the keys ~{prefix}*")
    } else if lower.contains("executing the script") {
        // Before Redis 7.2, the server does not name the command.
        "a command in a script, which `leasehold doctor` or the server's ACL LOG names".to_owned()
    } else {
        // The server names the command in single quotes.
        let denied = text.split('\'').nth(1).unwrap_or(wire_command(name));
        format!("the command {}", denied.to_ascii_uppercase())
    };

    Error::permission(format!(
        "the user has no permission for {missing} ({text:?})"
    ))
    .with_cause(ErrorCause::NoPermission)
}

/// Returns the command that is actually sent: `EVALSHA` for a script's name.
fn wire_command(name: &'static str) -> &'static str {
    if scripts().any(|script| script.name == name) {
        "EVALSHA"
    } else {
        name
    }
}

pub(crate) fn to_reply(value: Value) -> Reply {
    match value {
        Value::Int(number) => Reply::Int(number),
        Value::BulkString(bytes) => Reply::Bytes(bytes),
        Value::SimpleString(text) => Reply::Bytes(text.into_bytes()),
        Value::VerbatimString { text, .. } => Reply::Bytes(text.into_bytes()),
        Value::Okay => Reply::Ok,
        Value::Boolean(value) => Reply::Int(i64::from(value)),
        Value::Double(number) => Reply::Bytes(number.to_string().into_bytes()),
        Value::Array(items) | Value::Set(items) => {
            Reply::List(items.into_iter().map(to_reply).collect())
        }
        Value::Map(pairs) => Reply::List(
            pairs
                .into_iter()
                .flat_map(|(key, value)| [to_reply(key), to_reply(value)])
                .collect(),
        ),
        Value::Attribute { data, .. } => to_reply(*data),
        Value::Push { data, .. } => Reply::List(data.into_iter().map(to_reply).collect()),
        Value::ServerError(error) => {
            Reply::error(error.code(), error.details().unwrap_or_default())
        }
        _ => Reply::Nil,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;
    use crate::url::CredentialSource;

    #[test]
    fn unknown_reply_is_permanent_only_while_connecting() {
        let rejected = |code: &str, detail: &str| {
            let reply = Reply::error(code, detail);
            CommandError::rejected(reply, "claim")
        };
        let target = Target::parse(
            &crate::url::Url::parse("redis://h").unwrap(),
            &CredentialSource::default(),
        )
        .unwrap();

        for (code, detail, expected) in [
            (
                "UNBLOCKED",
                "force unblock (master -> replica?)",
                "UNBLOCKED force unblock (master -> replica?)",
            ),
            ("upstream", "failure", "upstream failure"),
            ("ERR", "Connection timed out", "ERR Connection timed out"),
            (
                "ERR",
                "no such thing as leasehold:a",
                "ERR no such thing as leasehold:a",
            ),
        ] {
            let later = rejected(code, detail).into_error(&target.space);

            assert_eq!(
                (later.kind(), later.outcome_unknown()),
                (ErrorKind::Unavailable, true)
            );
            assert!(
                later
                    .to_string()
                    .ends_with(&format!("replied to EVALSHA with {expected:?}"))
            );
            assert_eq!(
                rejected(code, detail).while_connecting(&target).kind(),
                ErrorKind::Unsupported
            );
        }
    }

    #[test]
    fn login_error_never_shows_password() {
        let space = Space::new("p:").unwrap();
        for (code, detail, expected) in [
            ("ERR", "no user with password hunter", "\"ERR\""),
            (
                "ERR",
                "invalid password 'hunter'",
                "\"ERR invalid password\"",
            ),
            (
                "NOPERM",
                "not allowed: AUTH 'hunter'",
                "the command AUTH (\"NOPERM\")",
            ),
        ] {
            let error = CommandError::rejected(Reply::error(code, detail), "AUTH");

            let message = error.into_error(&space).to_string();

            assert!(message.ends_with(expected), "{message}");
        }
    }

    #[test]
    fn rejection_has_error_kind_and_remedy() {
        let space = Space::new("p:").unwrap();
        let translate = |code: &str, detail: &str| {
            let error = CommandError::Rejected {
                code: code.to_owned(),
                detail: detail.to_owned(),
                name: "EVALSHA",
            };
            let error = error.into_error(&space);
            assert!(!error.outcome_unknown());
            (error.kind(), error.to_string())
        };

        for code in [
            "LOADING",
            "BUSY",
            "MASTERDOWN",
            "CLUSTERDOWN",
            "READONLY",
            "MISCONF",
            "OOM",
            "NOREPLICAS",
        ] {
            assert_eq!(translate(code, "").0, ErrorKind::Unavailable, "{code}");
        }

        assert_eq!(translate("WRONGTYPE", "").0, ErrorKind::Config);

        for (code, detail, missing) in [
            (
                "NOPERM",
                "this user has no permissions to run the 'set' command",
                "the command SET",
            ),
            ("NOPERM", "No permissions to access a key", "the keys ~p:*"),
            (
                "NOPERM",
                "No permissions to access a channel",
                "the channels &p:*",
            ),
            (
                "ERR",
                "The user executing the script can't run this command",
                "a command in a script",
            ),
        ] {
            let (kind, message) = translate(code, detail);

            assert_eq!(kind, ErrorKind::Permission);
            assert!(
                message.contains(&format!("no permission for {missing}")),
                "{message}"
            );
            assert!(
                message.ends_with(&format!("(\"{code} {detail}\")")),
                "{message}"
            );
        }

        let unknown = translate(
            "ERR",
            "unknown command 'EVALSHA', with args beginning with: ",
        );
        assert_eq!(
            unknown,
            (
                ErrorKind::Unsupported,
                "the server, or a proxy before it, does not know EVALSHA".to_owned()
            )
        );
    }
}

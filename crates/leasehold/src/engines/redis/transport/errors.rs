//! Errors between a request and its reply, and their translation for the caller.

use super::config::{Address, Target};
use super::connection::NoReply;
use super::shards;
use crate::error::{Error, ErrorKind};
use crate::net::dial;
use leasehold_wire::{ALL, Malformed, Reply, Space};
use redis::Value;
use std::io;
use std::sync::Arc;

/// Why a command has no valid reply.
#[derive(Clone, Debug)]
pub(crate) enum CommandError {
    /// The server refused; it has done nothing.
    Refused {
        /// The first word of its error.
        code: String,
        /// The rest of it.
        detail: String,
        /// The command or the script that it refused.
        what: &'static str,
    },
    /// No connection could be opened.
    Unopened(Arc<io::Error>),
    /// The other side does not speak the protocol of Redis.
    NotRedis,
    /// The other side is a sentinel.
    IsSentinel,
    /// The server is no node of a Cluster.
    NoCluster,
    /// The request never left.
    NotSent,
    /// The connection ended before the reply came.
    Unknown,
    /// The reply has an unknown form.
    Malformed(Malformed),
    /// The server has no database with this number.
    NoDatabase(u32),
    /// The server lacks commands that the scripts use.
    TooOld(String),
    /// There are several shards behind the endpoint. Has its error, if it has rejected a script.
    Sharded(Option<String>),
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
    /// Returns the error for a reply to the command `what`.
    pub(crate) fn refused(reply: Reply, what: &'static str) -> CommandError {
        match reply {
            Reply::Error(code, detail) => CommandError::Refused { code, detail, what },
            other => leasehold_wire::counter(Reply::List(vec![other]))
                .err()
                .map_or(CommandError::Unknown, CommandError::Malformed),
        }
    }

    /// True if the server said `code`.
    pub(crate) fn says(&self, wanted: &str) -> bool {
        matches!(self, CommandError::Refused { code, .. } if code == wanted)
    }

    /// Returns the error for the caller, after a successful start.
    pub(crate) fn into_error(self, space: &Space) -> Error {
        self.translated(space).once_started()
    }

    fn translated(self, space: &Space) -> Error {
        match self {
            CommandError::Refused { code, detail, what } => refusal(&code, &detail, (what, space)),
            CommandError::Unopened(cause) => Error::unavailable("no connection could be opened")
                .caused_by(dial::root_cause(&*cause)),
            CommandError::NotRedis => Error::config(
                "the server does not speak the protocol of Redis: check host and port, or write rediss:// if it expects TLS",
            ),
            CommandError::IsSentinel => Error::config(
                "the server is a sentinel: write redis+sentinel://HOST/NAME, with the name of the primary that it watches",
            ),
            CommandError::NoCluster => {
                Error::config("the server is no node of a cluster: write redis://")
            }
            CommandError::NotSent => Error::unavailable("the request could not be sent"),
            CommandError::Unknown => {
                Error::unavailable("the connection ended before the answer came").maybe_done()
            }
            CommandError::Malformed(malformed) => {
                Error::unknown_answer("the server's answer has an unknown form")
                    .caused_by(malformed)
            }
            CommandError::NoDatabase(number) => {
                Error::config(format!("the server has no database {number}"))
            }
            CommandError::TooOld(version) => Error::unsupported(format!(
                "redis 6.0 or newer is needed, this server is {version}"
            )),
            CommandError::Sharded(rejection) => shards::error(rejection.as_deref(), space, None),
            CommandError::ClosesOnHello => Error::unsupported(
                "the server answers PING but closes the connection on HELLO, as twemproxy does on commands that it does not know: connect to one Redis server directly",
            ),
        }
    }

    /// Does the same for an error while connecting, and names the server.
    pub(crate) fn at_connect(self, target: &Target) -> Error {
        let place = format!("{:?}", target.address);
        match self {
            // Only the TLS handshake finds data invalid here. Waiting does not fix a certificate.
            #[cfg(feature = "tls")]
            CommandError::Unopened(cause) if cause.kind() == io::ErrorKind::InvalidData => {
                crate::net::tls::refused(
                    &crate::net::tls::Remedies::IN_URL,
                    place.trim_end_matches(" (tls)"),
                    &*cause,
                )
            }
            CommandError::Unopened(cause) => {
                dial::no_connection(&place, cause.kind()).caused_by(dial::root_cause(&*cause))
            }
            CommandError::NotSent | CommandError::Unknown => Error::unavailable(format!(
                "no connection to {place}: it was closed before the server answered{}",
                why_closed(&target.address)
            )),
            CommandError::Sharded(rejection) => {
                shards::error(rejection.as_deref(), &target.space, target.shown_url.as_deref())
                    .at(&place)
            }
            error => error.translated(&target.space).at(&place),
        }
    }
}

/// What may be wrong if a server closes a connection without an answer.
fn why_closed(address: &Address) -> &'static str {
    match address {
        Address::Tcp(..) => "; if it expects TLS, write rediss://",
        #[cfg(feature = "tls")]
        Address::Tls(_, _, config) if !config.client_auth_cert_resolver.has_certs() => {
            "; if it asks clients for a certificate, add ?cert=FILE&key=FILE"
        }
        _ => "",
    }
}

/// The message for a replica, which refuses writes.
pub(crate) const REPLICA: &str = "the server is a replica and takes no writes: name the primary";

fn refusal(code: &str, detail: &str, (what, space): (&'static str, &Space)) -> Error {
    let unavailable = |message: &str| Error::unavailable(message);
    match code {
        "DENIED" => Error::permission(
            "the server is in protected mode and takes only clients on its own host: set requirepass there, and the password in the URL",
        ),
        "NOAUTH" => Error::permission("the server asks for a password, and the URL has none"),
        "WRONGPASS" => Error::permission("the server refuses this user or password"),
        "NOPERM" => forbidden(code, detail, (what, space)),
        "LOADING" => unavailable("the server is loading its data"),
        "BUSY" => unavailable("the server is busy with a long script"),
        "MASTERDOWN" => unavailable("the server is a replica that has lost its primary"),
        "CLUSTERDOWN" => unavailable(
            "the cluster is down: redis-cli --cluster check shows which slots have no node",
        ),
        "READONLY" => unavailable(REPLICA),
        "MISCONF" => unavailable("the server cannot save its data and takes no writes"),
        "OOM" => unavailable("the server is out of memory"),
        "NOREPLICAS" => unavailable("the server has too few replicas to take writes"),
        "MOVED" | "ASK" | "TRYAGAIN" => {
            Error::unsupported("the server is a node of a cluster: write redis+cluster://")
        }
        "NOPUBLISH" => unpublished(detail),
        "CROSSSLOT" => shards::error(Some(&shown(code, detail)), space, None),
        "WRONGTYPE" => Error::config(
            "this name is in use by a key of another kind, such as a Redisson lock: use another \
             ?prefix=, and take both locks while you migrate (in Java: leasehold-migration)",
        ),
        "NOSCRIPT" => Error::unsupported("the server forgets scripts and refuses EVAL"),
        "ERR"
            if detail.starts_with("The user executing the script")
                || detail.starts_with("ACL failure in script") =>
        {
            forbidden(code, detail, (what, space))
        }
        "ERR" if detail.to_ascii_lowercase().starts_with("unknown command") => Error::unsupported(
            format!("the server, or a proxy before it, does not know {}", command(what)),
        ),
        "ERR" if detail.starts_with("max number of clients") => {
            unavailable("the server has too many clients")
        }
        // The script may have written before.
        "ERR" if detail.contains("non local key") => {
            unavailable("a key of the lock was on another node").maybe_done()
        }
        "ERR" if detail.contains("not an integer") => {
            Error::config("the token counter's key is in use by something else")
        }
        _ => Error::unknown_answer(format!(
            "the server, or a proxy before it, answers {} with {:?}",
            command(what),
            shown_for(what, code, detail)
        )),
    }
}

/// The error of a release that must notify the holder at once, and cannot.
fn unpublished(detail: &str) -> Error {
    let lower = detail.to_ascii_lowercase();
    let is_forbidden = ["permission", "the user executing"].iter().any(|it| lower.contains(it));
    let kind = if is_forbidden { ErrorKind::Permission } else { ErrorKind::Unsupported };
    let text = shown("", detail);
    Error::new(
        kind,
        format!(
            "the lock was not released at once: the holder must be notified first, and the server rejects PUBLISH from a script ({text:?}); force-release it without --now"
        ),
    )
}

/// How many characters of a server's error are shown.
const MAX_SHOWN_CHARS: usize = 300;

/// Returns the text of a server's error.
pub(super) fn shown(code: &str, detail: &str) -> String {
    format!("{code} {detail}").trim().chars().take(MAX_SHOWN_CHARS).collect()
}

/// Returns the text of an error for the command `what`. A server may repeat the arguments of a
/// login, so its text is shown only if it is a fixed phrase about the login.
fn shown_for(what: &str, code: &str, detail: &str) -> String {
    const HARMLESS: [&str; 4] = [
        "invalid password",
        "invalid username-password pair",
        "Client sent AUTH, but no password is set",
        "AUTH <password> called without any password configured",
    ];
    if !matches!(what, "HELLO" | "AUTH") {
        return shown(code, detail);
    }
    shown(code, HARMLESS.into_iter().find(|phrase| detail.starts_with(phrase)).unwrap_or_default())
}

/// Names the missing permission, and quotes the server.
fn forbidden(code: &str, detail: &str, (what, space): (&'static str, &Space)) -> Error {
    let text = shown_for(what, code, detail);
    let (prefix, lower) = (space.prefix(), text.to_ascii_lowercase());
    let missing = if lower.contains("channel") {
        format!("the channels &{prefix}*")
    } else if lower.contains("access") && lower.contains("key") {
        format!("the keys ~{prefix}*")
    } else if lower.contains("executing the script") {
        // Before Redis 7.2, the server does not name the command.
        "a command in a script, which `leasehold doctor` or the server's ACL LOG names".to_owned()
    } else {
        let name = text.split('\'').nth(1).unwrap_or(command(what));
        format!("the command {}", name.to_ascii_uppercase())
    };
    Error::permission(format!("the user has no permission for {missing} ({text:?})"))
}

/// The command that a client sends for it.
fn command(what: &'static str) -> &'static str {
    if ALL.iter().any(|script| script.name == what) { "EVALSHA" } else { what }
}

/// The answer without the driver crate's types.
pub(crate) fn reply(value: Value) -> Reply {
    match value {
        Value::Int(number) => Reply::Int(number),
        Value::BulkString(bytes) => Reply::Bytes(bytes),
        Value::SimpleString(text) => Reply::Bytes(text.into_bytes()),
        Value::VerbatimString { text, .. } => Reply::Bytes(text.into_bytes()),
        Value::Okay => Reply::Ok,
        Value::Boolean(yes) => Reply::Int(i64::from(yes)),
        Value::Double(number) => Reply::Bytes(number.to_string().into_bytes()),
        Value::Array(items) | Value::Set(items) => {
            Reply::List(items.into_iter().map(reply).collect())
        }
        Value::Map(pairs) => Reply::List(
            pairs.into_iter().flat_map(|(key, value)| [reply(key), reply(value)]).collect(),
        ),
        Value::Attribute { data, .. } => reply(*data),
        Value::Push { data, .. } => Reply::List(data.into_iter().map(reply).collect()),
        Value::ServerError(error) => {
            Reply::error(error.code(), error.details().unwrap_or_default())
        }
        _ => Reply::Nil,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::redis::transport::config::RedisOptions;

    #[test]
    fn an_unknown_answer_is_final_at_the_start_only() {
        let refused = |code: &str, detail: &str| {
            let reply = Reply::error(code, detail);
            CommandError::refused(reply, "claim")
        };
        let target = Target::read("redis://h", &RedisOptions::new()).unwrap();
        for (code, detail, shown) in [
            (
                "UNBLOCKED",
                "force unblock (master -> replica?)",
                "UNBLOCKED force unblock (master -> replica?)",
            ),
            ("upstream", "failure", "upstream failure"),
            ("ERR", "Connection timed out", "ERR Connection timed out"),
            ("ERR", "no such thing as leasehold:a", "ERR no such thing as leasehold:a"),
        ] {
            let later = refused(code, detail).into_error(&target.space);
            assert_eq!((later.kind(), later.outcome_unknown()), (ErrorKind::Unavailable, true));
            assert!(later.to_string().ends_with(&format!("answers EVALSHA with {shown:?}")));
            assert_eq!(refused(code, detail).at_connect(&target).kind(), ErrorKind::Unsupported);
        }
    }

    #[test]
    fn an_error_of_a_login_never_shows_the_password() {
        let space = Space::new("p:").unwrap();
        for (code, detail, expected) in [
            ("ERR", "no user with password hunter", "\"ERR\""),
            ("ERR", "invalid password 'hunter'", "\"ERR invalid password\""),
            ("NOPERM", "not allowed: AUTH 'hunter'", "the command AUTH (\"NOPERM\")"),
        ] {
            let error = CommandError::refused(Reply::error(code, detail), "AUTH");

            let message = error.into_error(&space).to_string();

            assert!(message.ends_with(expected), "{message}");
        }
    }

    #[test]
    fn a_refusal_says_what_the_caller_can_do() {
        let space = Space::new("p:").unwrap();
        let told = |code: &str, detail: &str| {
            let error = CommandError::Refused {
                code: code.to_owned(),
                detail: detail.to_owned(),
                what: "EVALSHA",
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
            assert_eq!(told(code, "").0, ErrorKind::Unavailable, "{code}");
        }
        assert_eq!(told("WRONGTYPE", "").0, ErrorKind::Config);
        for (code, detail, missing) in [
            ("NOPERM", "this user has no permissions to run the 'set' command", "the command SET"),
            ("NOPERM", "No permissions to access a key", "the keys ~p:*"),
            ("NOPERM", "No permissions to access a channel", "the channels &p:*"),
            (
                "ERR",
                "The user executing the script can't run this command",
                "a command in a script",
            ),
        ] {
            let (kind, message) = told(code, detail);
            assert_eq!(kind, ErrorKind::Permission);
            assert!(message.contains(&format!("no permission for {missing}")), "{message}");
            assert!(message.ends_with(&format!("(\"{code} {detail}\")")), "{message}");
        }
        let unknown = told("ERR", "unknown command 'EVALSHA', with args beginning with: ");
        assert_eq!(
            unknown,
            (
                ErrorKind::Unsupported,
                "the server, or a proxy before it, does not know EVALSHA".to_owned()
            )
        );
    }
}

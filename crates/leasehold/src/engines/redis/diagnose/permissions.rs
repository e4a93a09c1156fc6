//! Checks the user's permissions by probing each command, key and channel without side effects.
//!
//! A *probe* is a call that changes nothing: it names a missing key or a key of the wrong type, or
//! has invalid arguments. Only a denial matters; any other error shows that the command is allowed.

use super::network::POLLING_IMPACT;
use super::server::{Denial, KEY_TTL_MS, Server, cmd, escape_glob};
use crate::error::Error;
use crate::finding::{Finding, FindingCause, Severity, text};
use leasehold_wire::Reply;
use std::collections::{BTreeMap, BTreeSet};

/// The purpose of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Locks,
    Waiting,
    Listing,
    Optional,
}
use Purpose::{Listing, Locks, Optional, Waiting};

/// Placeholder for a key that does not exist.
const NO_KEY: &str = "{none}";
/// Placeholder for a key that holds a string, so that commands for other types change nothing.
const TEXT_KEY: &str = "{text}";

/// A command, its purpose, and arguments that change nothing.
type CommandProbe = (&'static str, Purpose, &'static [&'static str]);

/// The commands that the library may send, directly or from a script. The first [`SEPARATE_PROBES`]
/// of them are probed separately.
const COMMANDS: [CommandProbe; 35] = [
    ("SET", Locks, &[]),
    ("SUBSCRIBE", Waiting, &[]),
    // The scripts ignore a denied `PUBLISH`.
    ("PUBLISH", Waiting, &[]),
    (
        "EVALSHA",
        Locks,
        &["0000000000000000000000000000000000000000", "1", NO_KEY],
    ),
    ("APPEND", Locks, &[TEXT_KEY, ""]),
    ("DEL", Locks, &[NO_KEY]),
    ("EXISTS", Locks, &[NO_KEY]),
    ("GET", Locks, &[NO_KEY]),
    ("HDEL", Locks, &[NO_KEY, "x"]),
    ("HGET", Locks, &[NO_KEY, "x"]),
    // The last field has no value, so the server rejects this without writing.
    ("HSET", Locks, &[NO_KEY, "x", "y", "z"]),
    ("INCR", Locks, &[TEXT_KEY]),
    ("INCRBY", Locks, &[TEXT_KEY, "1"]),
    ("LINDEX", Locks, &[NO_KEY, "0"]),
    ("LREM", Locks, &[NO_KEY, "0", "x"]),
    ("PERSIST", Locks, &[NO_KEY]),
    ("PEXPIRE", Locks, &[NO_KEY, "1000"]),
    ("PEXPIREAT", Locks, &[NO_KEY, "1000"]),
    ("PTTL", Locks, &[NO_KEY]),
    ("RPUSH", Locks, &[TEXT_KEY, "x"]),
    ("TIME", Locks, &[]),
    ("UNSUBSCRIBE", Waiting, &[NO_KEY]),
    ("HEXISTS", Listing, &[NO_KEY, "x"]),
    ("HGETALL", Listing, &[NO_KEY]),
    ("HLEN", Listing, &[NO_KEY]),
    ("HMGET", Listing, &[NO_KEY, "x"]),
    ("LRANGE", Listing, &[NO_KEY, "0", "0"]),
    // The score is not a number, so the server rejects this without writing.
    ("ZADD", Listing, &[NO_KEY, "x", "y"]),
    ("ZRANGE", Listing, &[NO_KEY, "0", "0"]),
    ("ZREM", Listing, &[NO_KEY, "x"]),
    ("ZREMRANGEBYSCORE", Listing, &[NO_KEY, "0", "0"]),
    ("CLIENT SETNAME", Optional, &["leasehold-doctor"]),
    ("EVAL", Optional, &["return 1", "1", NO_KEY]),
    ("INFO", Optional, &["server"]),
    ("SCRIPT LOAD", Optional, &["return 1"]),
];

/// `SET` is probed by the test write, and `SUBSCRIBE` and `PUBLISH` by the check for pushed
/// messages.
const SEPARATE_PROBES: usize = 3;

/// Returns the commands that the Redis user must be allowed to run.
pub fn commands() -> impl Iterator<Item = &'static str> {
    COMMANDS.into_iter().map(|(name, ..)| name)
}

/// The commands, keys and channels that the server denies.
#[derive(Debug, Default)]
pub(super) struct Denials {
    commands: BTreeMap<&'static str, Denial>,
    keys: BTreeSet<String>,
    channels: bool,
    /// The commands that could not be probed, because the test write failed.
    untried: BTreeSet<&'static str>,
    /// The result of the test write, if it was permitted. An error holds the server's error code.
    pub(super) write_result: Option<Result<(), String>>,
}

/// Probes all commands. `pubsub` has the replies to `SUBSCRIBE` and `PUBLISH`.
pub(super) async fn probe_all(server: &Server, pubsub: &[Reply; 2]) -> Result<Denials, Error> {
    let mut denials = Denials::default();
    for (command, reply) in ["SUBSCRIBE", "PUBLISH"].into_iter().zip(pubsub) {
        denials.record(command, reply, "");
    }

    // Some probes are only harmless on a key that holds a string, so they need the test write.
    let has_text = probe_write(server, &mut denials).await?;
    let lock = server.keys().lock;
    let no_key = format!("{lock}:none");
    let (tried, untried): (Vec<&CommandProbe>, Vec<&CommandProbe>) = COMMANDS[SEPARATE_PROBES..]
        .iter()
        .partition(|(_, _, arguments)| has_text || !arguments.contains(&TEXT_KEY));
    denials.untried = untried.iter().map(|(command, ..)| *command).collect();

    let key_of = |argument: &str| match argument {
        NO_KEY => Some(no_key.as_str()),
        TEXT_KEY => Some(lock.as_str()),
        _ => None,
    };
    let requests = tried.iter().map(|(command, _, arguments)| {
        let arguments = arguments
            .iter()
            .map(|argument| key_of(argument).unwrap_or(argument));
        cmd(command.split(' ').chain(arguments))
    });
    let replies = server.request_all(requests.collect()).await?;

    for ((command, _, arguments), reply) in tried.into_iter().zip(&replies) {
        let key = arguments.iter().find_map(|argument| key_of(argument));
        denials.record(command, reply, key.unwrap_or_default());
    }

    probe_keys(server, &mut denials).await?;
    Ok(denials)
}

impl Denials {
    fn record(&mut self, command: &'static str, reply: &Reply, key: &str) {
        match Denial::from_reply(reply) {
            None => {}
            Some(Denial::Channel) => self.channels = true,
            Some(Denial::Key) => drop(self.keys.insert(key.to_owned())),
            Some(denial) => drop(self.commands.insert(command, denial)),
        }
    }

    /// Returns true if the library can run scripts at all. Either command gets them to the server.
    fn has_scripts(&self) -> bool {
        !(self.commands.contains_key("SCRIPT LOAD") && self.commands.contains_key("EVAL"))
    }
}

/// Writes a string with an expiry. Returns false if the write failed.
async fn probe_write(server: &Server, denials: &mut Denials) -> Result<bool, Error> {
    let lock = server.keys().lock;
    let ttl = KEY_TTL_MS.to_string();
    let reply = server
        .request(cmd([
            "SET",
            &lock,
            "a text of leasehold doctor",
            "PX",
            &ttl,
        ]))
        .await?;

    denials.record("SET", &reply, &lock);
    if Denial::from_reply(&reply).is_some() {
        return Ok(false);
    }

    let write_result = if let Reply::Error(code, _) = reply {
        Err(code)
    } else {
        Ok(())
    };
    let has_text = write_result.is_ok();
    denials.write_result = Some(write_result);
    Ok(has_text)
}

/// Calls a script that the server does not have, with each kind of key that the library uses. The
/// server checks the permission for a key before it looks the script up, so nothing runs.
async fn probe_keys(server: &Server, denials: &mut Denials) -> Result<(), Error> {
    let keys = server.keys();
    let space = server.space();
    let client = space.client(server.client);
    let all_keys = [
        keys.lock,
        keys.queue,
        keys.places,
        keys.counter,
        space.clients(),
        client,
    ];

    let hash = "0".repeat(40);
    let requests = all_keys
        .iter()
        .map(|key| cmd(["EVALSHA", &hash, "1", key]))
        .collect();
    for (key, reply) in all_keys.iter().zip(server.request_all(requests).await?) {
        if Denial::from_reply(&reply) == Some(Denial::Key) {
            denials.keys.insert(key.clone());
        }
    }

    Ok(())
}

/// Reports the missing permissions, and the commands that grant them.
pub(super) fn run_checks(server: &Server, denials: &Denials) -> Vec<Finding> {
    let missing = |wanted: Purpose| {
        // Each of these two commands is optional, but if both are denied, locks do not work.
        let needs_scripts = !denials.has_scripts();
        let is_wanted = |(name, purpose, _): &CommandProbe| match *name {
            "EVAL" | "SCRIPT LOAD" if needs_scripts => wanted == Locks,
            _ => *purpose == wanted,
        };

        let mut missing: Vec<_> = COMMANDS
            .into_iter()
            .filter(is_wanted)
            .filter_map(|(name, ..)| Some((name, *denials.commands.get(name)?)))
            .collect();
        missing.sort_by_key(|(name, _)| *name);
        missing
    };

    let findings = [Locks, Waiting, Listing, Optional]
        .map(|group| check_commands(server, group, missing(group)));
    let others = [check_keys(server, denials), check_channels(server, denials)];
    findings
        .into_iter()
        .chain(others)
        .chain(report_untried(server, denials))
        .collect()
}

/// What does not work without the permissions for a purpose.
fn consequence(purpose: Purpose) -> (&'static str, Severity, &'static str) {
    match purpose {
        Locks => (
            "redis.rights.locks",
            Severity::Danger,
            "locks do not work for this user, or fail under contention: a claim, a renewal or a release is denied",
        ),
        Waiting => ("redis.rights.waiting", Severity::Warning, POLLING_IMPACT),
        Listing => (
            "redis.rights.looking",
            Severity::Warning,
            "locks stay safe; but `list` and `inspect` cannot show holders, and `acquire`, which detaches its hold, fails",
        ),
        Optional => (
            "redis.rights.comfort",
            Severity::Warning,
            "locks work; but without INFO there is no warning about the eviction policy, without EVAL and SCRIPT LOAD locks stop when the \
            server loses its scripts, and without CLIENT SETNAME connections have no name",
        ),
    }
}

fn check_commands(
    server: &Server,
    purpose: Purpose,
    missing: Vec<(&'static str, Denial)>,
) -> Finding {
    let (id, severity, means) = consequence(purpose);
    if missing.is_empty() {
        return Finding::ok(
            id,
            "no permission is missing",
            format!(
                "tried as the user {}, all commands are allowed",
                server.user
            ),
        );
    }

    let names = |wanted: Denial| {
        missing
            .iter()
            .filter(|(_, denial)| *denial == wanted)
            .map(|(name, _)| *name)
            .collect::<Vec<_>>()
    };
    let forbidden = names(Denial::Command);
    let unknown = names(Denial::Unknown);

    let mut details = Vec::new();
    let mut remedy = Vec::new();
    if !forbidden.is_empty() {
        details.push(format!(
            "refused to the user {}: {}",
            server.user,
            forbidden.join(", ")
        ));
        let rules = forbidden
            .iter()
            .map(|name| format!("+{}", name.to_ascii_lowercase().replace(' ', "|")));
        remedy.push(acl_command(server, rules));
    }

    if !unknown.is_empty() {
        let unknown = unknown.join(", ");
        details.push(format!(
            "not known to the server, or to a proxy before it: {unknown}"
        ));
        remedy.push(format!(
            "# remove the rename-command of {unknown} from the server's configuration, or the proxy"
        ));
    }

    let title = match (forbidden.is_empty(), missing.len()) {
        (false, 1) => format!(
            "the user {} has no permission for {}",
            server.user, missing[0].0
        ),
        (false, count) => {
            format!(
                "the user {} has no permission for {count} commands",
                server.user
            )
        }
        (true, _) => format!("the server does not know {}", unknown.join(", ")),
    };

    let finding = Finding::found(id, severity, title, details.join("; "))
        .means(means)
        .remedy(remedy.join("\n"));
    if forbidden.is_empty() {
        return finding;
    }
    finding.caused_by(FindingCause::Denied)
}

fn check_keys(server: &Server, denials: &Denials) -> Finding {
    let id = "redis.rights.keys";
    let pattern = format!("~{}*", escape_glob(server.space().prefix()));
    if denials.keys.is_empty() {
        return Finding::ok(
            id,
            "all keys may be used",
            format!("keys of each kind under {pattern}"),
        );
    }

    let keys: Vec<String> = denials
        .keys
        .iter()
        .map(|key| key.replace('\u{1}', "\\x01"))
        .collect();
    Finding::danger(
        id,
        format!("the user {} has no permission for the keys {pattern}", server.user),
        format!("refused: {}", keys.join(", ")),
    )
    .means("some or all locks do not work: each lock needs its own key, its queue, and the token counter")
    .remedy(acl_command(server, [pattern]))
    .caused_by(FindingCause::Denied)
}

fn check_channels(server: &Server, denials: &Denials) -> Finding {
    let id = "redis.rights.channels";
    let pattern = format!("&{}*", escape_glob(server.space().prefix()));
    if !denials.channels {
        return Finding::ok(
            id,
            "all channels may be used",
            format!("a channel under {pattern}"),
        );
    }

    let title = format!(
        "the user {} has no permission for the channels {pattern}",
        server.user
    );
    Finding::warning(
        id,
        title,
        "SUBSCRIBE or PUBLISH is refused on a test channel",
    )
    .means(POLLING_IMPACT)
    .remedy(acl_command(server, [pattern]))
}

fn report_untried(server: &Server, denials: &Denials) -> Option<Finding> {
    if denials.untried.is_empty() {
        return None;
    }

    let untried: Vec<&str> = denials.untried.iter().copied().collect();
    Some(
        Finding::note(
            "redis.rights.untried",
            "some permissions were not checked",
            format!(
                "the test write failed, so these were skipped: {}",
                untried.join(", ")
            ),
        )
        .means("nothing by itself; once writing works, these may turn out to be missing too")
        .remedy(format!(
            "# once {} is fixed, again: {}",
            if server.info("role") == Some("slave") {
                "the URL"
            } else {
                "SET"
            },
            text::leasehold(&server.url, "doctor", [""; 0])
        )),
    )
}

pub(super) fn acl_command(server: &Server, rules: impl IntoIterator<Item = String>) -> String {
    let head = ["ACL".to_owned(), "SETUSER".into(), server.user.clone()];
    server.cli_command(head.into_iter().chain(rules))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_script_command_is_probed() {
        let calls =
            leasehold_wire::scripts().flat_map(|script| script.source.split("call('").skip(1));
        for command in calls.filter_map(|rest| rest.split('\'').next()) {
            assert!(commands().any(|tried| tried == command), "{command}");
        }
    }
}

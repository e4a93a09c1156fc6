//! Checks the user's permissions by probing each command, key and channel without side effects.

use super::network::POLLING;
use super::server::{Denial, LIFE_MS, Server, escaped, words};
use crate::error::Error;
use crate::finding::{Finding, Severity, text};
use leasehold_wire::Reply;
use std::collections::{BTreeMap, BTreeSet};

/// The purpose of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Locks,
    Waiting,
    Looking,
    Comfort,
}
use Purpose::{Comfort, Locks, Looking, Waiting};

/// Placeholder for a key that does not exist.
const NONE: &str = "{none}";
/// Placeholder for a key that holds a string, so that commands for other types change nothing.
const TEXT: &str = "{text}";

/// A command, its purpose, and arguments that change nothing.
type Trial = (&'static str, Purpose, &'static [&'static str]);

/// The commands that the library may send, directly or from a script. The first [`SEPARATE_PROBES`]
/// of them are probed separately.
const COMMANDS: [Trial; 35] = [
    ("SET", Locks, &[]),
    ("SUBSCRIBE", Waiting, &[]),
    // The scripts ignore a denied `PUBLISH`.
    ("PUBLISH", Waiting, &[]),
    ("EVALSHA", Locks, &["0000000000000000000000000000000000000000", "1", NONE]),
    ("APPEND", Locks, &[TEXT, ""]),
    ("DEL", Locks, &[NONE]),
    ("EXISTS", Locks, &[NONE]),
    ("GET", Locks, &[NONE]),
    ("HDEL", Locks, &[NONE, "x"]),
    ("HGET", Locks, &[NONE, "x"]),
    // An odd number of fields and values.
    ("HSET", Locks, &[NONE, "x", "y", "z"]),
    ("INCR", Locks, &[TEXT]),
    ("INCRBY", Locks, &[TEXT, "1"]),
    ("LINDEX", Locks, &[NONE, "0"]),
    ("LREM", Locks, &[NONE, "0", "x"]),
    ("PERSIST", Locks, &[NONE]),
    ("PEXPIRE", Locks, &[NONE, "1000"]),
    ("PEXPIREAT", Locks, &[NONE, "1000"]),
    ("PTTL", Locks, &[NONE]),
    ("RPUSH", Locks, &[TEXT, "x"]),
    ("TIME", Locks, &[]),
    ("UNSUBSCRIBE", Waiting, &[NONE]),
    ("HEXISTS", Looking, &[NONE, "x"]),
    ("HGETALL", Looking, &[NONE]),
    ("HLEN", Looking, &[NONE]),
    ("HMGET", Looking, &[NONE, "x"]),
    ("LRANGE", Looking, &[NONE, "0", "0"]),
    // A score that is not a number.
    ("ZADD", Looking, &[NONE, "x", "y"]),
    ("ZRANGE", Looking, &[NONE, "0", "0"]),
    ("ZREM", Looking, &[NONE, "x"]),
    ("ZREMRANGEBYSCORE", Looking, &[NONE, "0", "0"]),
    ("CLIENT SETNAME", Comfort, &["leasehold-doctor"]),
    ("EVAL", Comfort, &["return 1", "1", NONE]),
    ("INFO", Comfort, &["server"]),
    ("SCRIPT LOAD", Comfort, &["return 1"]),
];

const ELSEWHERE: usize = 3;

/// Returns the commands that the Redis user must be allowed to run.
pub fn commands() -> impl Iterator<Item = &'static str> {
    COMMANDS.into_iter().map(|(name, ..)| name)
}

/// The commands, keys and channels that the server denies.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    commands: BTreeMap<&'static str, Denial>,
    keys: BTreeSet<String>,
    channels: bool,
    /// The commands that could not be probed, because the test write failed.
    untried: BTreeSet<&'static str>,
    /// The result of the test write, if it was permitted. An error holds the server's error code.
    pub(super) wrote: Option<Result<(), String>>,
}

/// Probes all commands. `pubsub` has the replies to `SUBSCRIBE` and `PUBLISH`.
pub(super) async fn try_all(server: &Server, pushes: &[Reply; 2]) -> Result<Refusals, Error> {
    let mut refused = Refusals::default();
    for (command, reply) in ["SUBSCRIBE", "PUBLISH"].into_iter().zip(pushes) {
        refused.take(command, reply, "");
    }
    let has_text = try_to_write(server, &mut refused).await?;
    let lock = server.keys().lock;
    let none = format!("{lock}:none");
    let (tried, untried): (Vec<&Trial>, Vec<&Trial>) = COMMANDS[ELSEWHERE..]
        .iter()
        .partition(|(_, _, arguments)| has_text || !arguments.contains(&TEXT));
    refused.untried = untried.iter().map(|(command, ..)| *command).collect();
    let key_of = |argument: &str| match argument {
        NONE => Some(none.as_str()),
        TEXT => Some(lock.as_str()),
        _ => None,
    };
    let requests = tried.iter().map(|(command, _, arguments)| {
        let arguments = arguments.iter().map(|argument| key_of(argument).unwrap_or(argument));
        words(command.split(' ').chain(arguments))
    });
    let replies = server.request_all(requests.collect()).await?;
    for ((command, _, arguments), reply) in tried.into_iter().zip(&replies) {
        let key = arguments.iter().find_map(|argument| key_of(argument));
        refused.take(command, reply, key.unwrap_or_default());
    }
    try_keys(server, &mut refused).await?;
    Ok(refused)
}

impl Refusals {
    fn take(&mut self, command: &'static str, reply: &Reply, key: &str) {
        match Denial::of(reply) {
            None => {}
            Some(Denial::Channel) => self.channels = true,
            Some(Denial::Key) => drop(self.keys.insert(key.to_owned())),
            Some(denial) => drop(self.commands.insert(command, denial)),
        }
    }

    /// Returns true if the library can run scripts at all.
    fn has_scripts(&self) -> bool {
        !(self.commands.contains_key("SCRIPT LOAD") && self.commands.contains_key("EVAL"))
    }
}

/// Writes a string with an expiry. Returns false if the write failed.
async fn try_to_write(server: &Server, refused: &mut Refusals) -> Result<bool, Error> {
    let lock = server.keys().lock;
    let life = LIFE_MS.to_string();
    let reply =
        server.request(words(["SET", &lock, "a text of leasehold doctor", "PX", &life])).await?;
    refused.take("SET", &reply, &lock);
    if Denial::of(&reply).is_some() {
        return Ok(false);
    }
    let wrote = if let Reply::Error(code, _) = reply { Err(code) } else { Ok(()) };
    let has_text = wrote.is_ok();
    refused.wrote = Some(wrote);
    Ok(has_text)
}

/// Calls a script that the server does not have, with each kind of key that the library uses.
async fn try_keys(server: &Server, refused: &mut Refusals) -> Result<(), Error> {
    let (keys, space) = (server.keys(), server.space());
    let client = space.client(server.client);
    let all = [keys.lock, keys.queue, keys.places, keys.counter, space.clients(), client];
    let hash = "0".repeat(40);
    let requests = all.iter().map(|key| words(["EVALSHA", &hash, "1", key])).collect();
    for (key, reply) in all.iter().zip(server.request_all(requests).await?) {
        if Denial::of(&reply) == Some(Denial::Key) {
            refused.keys.insert(key.clone());
        }
    }
    Ok(())
}

/// Reports the missing permissions, and the commands that grant them.
pub(super) fn checks(server: &Server, refused: &Refusals) -> Vec<Finding> {
    let missing = |wanted: Purpose| {
        let needs_scripts = !refused.has_scripts();
        let is_wanted = |(name, purpose, _): &Trial| match *name {
            "EVAL" | "SCRIPT LOAD" if needs_scripts => wanted == Locks,
            _ => *purpose == wanted,
        };
        let mut missing: Vec<_> = COMMANDS
            .into_iter()
            .filter(is_wanted)
            .filter_map(|(name, ..)| Some((name, *refused.commands.get(name)?)))
            .collect();
        missing.sort_by_key(|(name, _)| *name);
        missing
    };
    let rights = [Locks, Waiting, Looking, Comfort].map(|it| right(server, it, missing(it)));
    let others = [keys(server, refused), channels(server, refused)];
    rights.into_iter().chain(others).chain(untried(server, refused)).collect()
}

/// What does not work without the permissions for a purpose.
fn consequence(purpose: Purpose) -> (&'static str, Severity, &'static str) {
    match purpose {
        Locks => (
            "redis.rights.locks",
            Severity::Danger,
            "locks do not work for this user, or fail under contention: a claim, a renewal or a release is denied",
        ),
        Waiting => ("redis.rights.waiting", Severity::Warning, POLLING),
        Looking => (
            "redis.rights.looking",
            Severity::Warning,
            "locks stay safe; but `list` and `inspect` cannot show holders, and `acquire`, which detaches its hold, fails",
        ),
        Comfort => (
            "redis.rights.comfort",
            Severity::Warning,
            "locks stay safe; but without INFO there is no warning about the eviction policy, without EVAL and SCRIPT LOAD locks stop when the \
            server loses its scripts, and without CLIENT SETNAME connections have no name",
        ),
    }
}

fn right(server: &Server, purpose: Purpose, missing: Vec<(&'static str, Denial)>) -> Finding {
    let (id, severity, means) = consequence(purpose);
    if missing.is_empty() {
        return Finding::ok(
            id,
            "no permission is missing",
            format!("tried as the user {}, all commands are allowed", server.user),
        );
    }
    let of = |wanted: Denial| {
        missing
            .iter()
            .filter(|(_, denial)| *denial == wanted)
            .map(|(name, _)| *name)
            .collect::<Vec<_>>()
    };
    let (forbidden, unknown) = (of(Denial::Command), of(Denial::Unknown));
    let mut seen = Vec::new();
    let mut remedy = Vec::new();
    if !forbidden.is_empty() {
        seen.push(format!("refused to the user {}: {}", server.user, forbidden.join(", ")));
        let rights = forbidden
            .iter()
            .map(|name| format!("+{}", name.to_ascii_lowercase().replace(' ', "|")));
        remedy.push(grant(server, rights));
    }
    if !unknown.is_empty() {
        let unknown = unknown.join(", ");
        seen.push(format!("not known to the server, or to a proxy before it: {unknown}"));
        remedy.push(format!(
            "# remove the rename-command of {unknown} from the server's configuration, or the proxy"
        ));
    }
    let title = match (forbidden.is_empty(), missing.len()) {
        (false, 1) => format!("the user {} has no permission for {}", server.user, missing[0].0),
        (false, count) => {
            format!("the user {} has no permission for {count} commands", server.user)
        }
        (true, _) => format!("the server does not know {}", unknown.join(", ")),
    };
    Finding::found(id, severity, title, seen.join("; ")).means(means).remedy(remedy.join("\n"))
}

fn keys(server: &Server, refused: &Refusals) -> Finding {
    let id = "redis.rights.keys";
    let pattern = format!("~{}*", escaped(server.space().prefix()));
    if refused.keys.is_empty() {
        return Finding::ok(
            id,
            "all keys may be used",
            format!("keys of each kind under {pattern}"),
        );
    }
    let keys: Vec<String> = refused.keys.iter().map(|key| key.replace('\u{1}', "\\x01")).collect();
    Finding::danger(
        id,
        format!("the user {} has no permission for the keys {pattern}", server.user),
        format!("refused: {}", keys.join(", ")),
    )
    .means("some or all locks do not work: each lock needs its own key, its queue, and the token counter")
    .remedy(grant(server, [pattern]))
}

fn channels(server: &Server, refused: &Refusals) -> Finding {
    let id = "redis.rights.channels";
    let pattern = format!("&{}*", escaped(server.space().prefix()));
    if !refused.channels {
        return Finding::ok(id, "all channels may be used", format!("a channel under {pattern}"));
    }
    let title = format!("the user {} has no permission for the channels {pattern}", server.user);
    Finding::warning(id, title, "SUBSCRIBE or PUBLISH is refused on a test channel")
        .means(POLLING)
        .remedy(grant(server, [pattern]))
}

fn untried(server: &Server, refused: &Refusals) -> Option<Finding> {
    if refused.untried.is_empty() {
        return None;
    }
    let untried: Vec<&str> = refused.untried.iter().copied().collect();
    Some(
        Finding::note(
            "redis.rights.untried",
            "some permissions were not checked",
            format!("the test write failed, so these were skipped: {}", untried.join(", ")),
        )
        .means("nothing by itself; once writing works, these may turn out to be missing too")
        .remedy(format!(
            "# once {} is fixed, again: {}",
            if server.info("role") == Some("slave") { "the URL" } else { "SET" },
            text::leasehold(&server.url, "doctor", [""; 0])
        )),
    )
}

fn grant(server: &Server, rights: impl IntoIterator<Item = String>) -> String {
    let head = ["ACL".to_owned(), "SETUSER".into(), server.user.clone()];
    server.command(head.into_iter().chain(rights))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_of_a_script_is_tried() {
        let calls =
            leasehold_wire::ALL.into_iter().flat_map(|it| it.source.split("call('").skip(1));
        for command in calls.filter_map(|rest| rest.split('\'').next()) {
            assert!(commands().any(|tried| tried == command), "{command}");
        }
    }
}

//! Finds keys under our prefix that belong to another client, have another type, or never expire.

use super::server::{Denial, Server, escaped, items, number, text, words};
use crate::error::Error;
use crate::finding::text::humane;
use crate::finding::{Finding, Severity, text};
use leasehold_wire::record::RecordValue;
use leasehold_wire::{Record, Reply, Space};
use std::time::Duration;

const BATCH: &str = "500";
/// The maximum number of keys to check, and the maximum duration of the scan.
const BOUNDS: (usize, Duration) = (50_000, Duration::from_secs(2));
const NAMED: usize = 5;

#[derive(Debug, Default)]
struct Found {
    seen: usize,
    ours: usize,
    odd: KeyGroup,
    endless: KeyGroup,
    /// Strings of other clients, with an expiry.
    foreign: KeyGroup,
    /// The reason why some keys were not checked.
    cut_short: Option<String>,
}

#[derive(Debug, Default)]
struct KeyGroup {
    count: usize,
    names: Vec<(String, String)>,
}

impl KeyGroup {
    fn add(&mut self, key: &str, what: String) {
        self.count += 1;
        if self.names.len() < NAMED {
            self.names.push((key.to_owned(), what));
        }
    }

    fn shown(&self) -> String {
        let named = self.names.iter().map(|(key, what)| format!("{} ({what})", key.escape_debug()));
        let more = if self.count > NAMED {
            format!(" and {} more", self.count - NAMED)
        } else {
            String::new()
        };
        named.collect::<Vec<_>>().join(", ") + &more
    }
}

/// Checks the keys with our prefix.
pub(super) async fn checks(server: &Server) -> Result<Vec<Finding>, Error> {
    let Some(found) = search(server).await? else {
        let title = "the scan for foreign keys was skipped";
        let rights = ["ACL", "SETUSER", &server.user, "+scan", "+type", "+pttl", "+getrange"];
        let check = Finding::note("redis.names", title, "SCAN, TYPE, PTTL or GETRANGE is refused")
            .means("nothing by itself");
        return Ok(vec![check.remedy(server.command(rights))]);
    };
    let scope = match &found.cut_short {
        Some(why) => format!("; {why}, so there may be more"),
        None => String::new(),
    };
    let looked = format!("{} keys under {:?}{scope}", found.seen, server.space().prefix());
    Ok(vec![
        endless(server, &found, &looked),
        odd(server, &found, &looked),
        foreign(server, &found, &looked),
    ])
}

async fn search(server: &Server) -> Result<Option<Found>, Error> {
    let begun = server.world.now();
    let (mut found, mut cursor) = (Found::default(), "0".to_owned());
    let pattern = format!("{}*", escaped(server.space().prefix()));
    loop {
        let scan = words(["SCAN", &cursor, "MATCH", &pattern, "COUNT", BATCH]);
        let reply = server.request(scan).await?;
        let [next, keys] = items(&reply) else { return Ok(None) };
        if !look(server, &mut found, items(keys)).await? {
            return Ok(None);
        }
        cursor = text(next).unwrap_or_default();
        if cursor == "0" {
            return Ok(Some(found));
        }
        if found.seen >= BOUNDS.0 || server.world.now().since(begun) >= BOUNDS.1 {
            let why = if found.seen >= BOUNDS.0 {
                "the scan reached its limit"
            } else {
                "the search ended after 2 s"
            };
            found.cut_short = Some(why.into());
            return Ok(Some(found));
        }
    }
}

/// Classifies each key that may be a lock. Returns false if the server denies a command.
async fn look(server: &Server, found: &mut Found, keys: &[Reply]) -> Result<bool, Error> {
    let prefix = server.space().prefix().as_bytes();
    // Our other keys contain U+0001, after this prefix or after the prefix of clients with a
    // fallback. `leasehold doctor` may run several times at once.
    let is_lock = |name: &[u8]| {
        !name.is_empty() && !name.contains(&1) && !name.starts_with(b"leasehold-doctor:")
    };
    let keys = keys.iter().filter_map(|key| match key {
        Reply::Bytes(bytes) => Some(bytes),
        _ => None,
    });
    let locks: Vec<&Vec<u8>> =
        keys.filter(|key| key.strip_prefix(prefix).is_some_and(is_lock)).collect();
    if locks.is_empty() {
        return Ok(true);
    }
    let ask = locks.iter().flat_map(|key| {
        [
            words([&b"TYPE"[..], key]),
            words([&b"PTTL"[..], key]),
            // These bytes are enough to recognise our own record. A foreign value may be large.
            words([&b"GETRANGE"[..], key, b"0", b"63"]),
        ]
    });
    let replies = server.request_all(ask.collect()).await?;
    for (key, replies) in locks.iter().zip(replies.chunks_exact(3)) {
        if replies.iter().any(|reply| Denial::of(reply).is_some()) {
            return Ok(false);
        }
        judge(found, &String::from_utf8_lossy(key), replies);
    }
    Ok(true)
}

fn judge(found: &mut Found, key: &str, replies: &[Reply]) {
    let kind = text(&replies[0]).unwrap_or_default();
    let left = number(&replies[1]);
    if kind == "none" || left == Some(-2) {
        return;
    }
    found.seen += 1;
    if kind != "string" {
        found.odd.add(key, kind);
        return;
    }
    let value = if let Reply::Bytes(bytes) = &replies[2] { bytes.as_slice() } else { &[] };
    let ours = RecordValue::read(value).is_some()
        || !matches!(Record::read(value), Record::Foreign(_) | Record::Free);
    found.ours += usize::from(ours);
    match left {
        Some(-1) => found
            .endless
            .add(key, if ours { "a Leasehold claim".into() } else { "of another client".into() }),
        Some(left) if !ours => found
            .foreign
            .add(key, format!("expires in {}", humane(Duration::from_millis(left.unsigned_abs())))),
        _ => {}
    }
}

fn removal(server: &Server, group: &KeyGroup) -> String {
    // Skip names that are not valid UTF-8: with replacement characters, they name another key.
    let keys: Vec<String> = group
        .names
        .iter()
        .map(|(key, _)| key.clone())
        .filter(|key| !key.contains('\u{fffd}'))
        .collect();
    if keys.is_empty() {
        return "# their names are not UTF-8: find them with redis-cli --scan, and delete them from a program".to_owned();
    }
    server.command(["DEL".to_owned()].into_iter().chain(keys))
        + "    # if nobody uses them any more"
}

fn endless(server: &Server, found: &Found, looked: &str) -> Finding {
    let id = "redis.names.endless";
    if found.endless.count == 0 {
        return Finding::ok(id, "every lock has an expiry", looked);
    }
    let title = format!("{} keys with lock names have no expiry", found.endless.count);
    Finding::found(id, severity(server), title, format!("{}; of {looked}", found.endless.shown()))
        .means("locks stay safe; but such a lock stays held until its key is deleted, even if its holder crashes")
        .remedy(removal(server, &found.endless))
}

fn odd(server: &Server, found: &Found, looked: &str) -> Finding {
    let id = "redis.names.type";
    if found.odd.count == 0 {
        return Finding::ok(id, "all lock keys have the right type", looked);
    }
    let title = format!("{} keys with lock names have the wrong type", found.odd.count);
    Finding::found(id, severity(server), title, format!("{}; of {looked}", found.odd.shown()))
        .means("locks stay safe; but acquiring a lock with such a name is an error")
        .remedy(removal(server, &found.odd))
}

/// Without a prefix, keys of other programs are expected among ours.
fn severity(server: &Server) -> Severity {
    if server.space().prefix().is_empty() { Severity::Note } else { Severity::Warning }
}

fn foreign(server: &Server, found: &Found, looked: &str) -> Finding {
    let id = "redis.names.foreign";
    if found.foreign.count == 0 {
        return Finding::ok(
            id,
            "no other client's lock is among ours",
            format!("{looked}, {} of them held by us", found.ours),
        );
    }
    let texts = found.foreign.names.iter().filter(|(key, _)| !key.contains('\u{fffd}'));
    let inspect = texts.map(|(key, _)| {
        let name = key.strip_prefix(server.space().prefix()).unwrap_or(key);
        text::leasehold(&server.url, "inspect", ["--", name])
    });
    let title = format!("{} locks of other clients are among ours", found.foreign.count);
    let seen = format!("{}; of {looked}", found.foreign.shown());
    // A user may have chosen another prefix, or none, in order to share these locks.
    let is_ours_alone = server.space().prefix() == Space::DEFAULT_PREFIX;
    let severity = if is_ours_alone { Severity::Warning } else { Severity::Note };
    Finding::found(id, severity, title, seen)
        .means("Leasehold waits for them as for any holder. Locks stay safe if the other client deletes only keys that it set itself")
        .remedy(inspect.collect::<Vec<_>>().join("\n"))
}

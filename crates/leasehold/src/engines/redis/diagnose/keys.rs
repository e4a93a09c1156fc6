//! Finds keys under our prefix that belong to another client, have another type, or never expire.

use super::server::{Denial, Server, as_list, as_number, as_text, cmd, escape_glob};
use crate::error::Error;
use crate::finding::text::format_duration;
use crate::finding::{Finding, Severity, text};
use leasehold_wire::record::RecordValue;
use leasehold_wire::{Record, Reply, Space};
use std::time::Duration;

const SCAN_COUNT: &str = "500";
/// The maximum number of keys to check, and the maximum duration of the scan.
const SCAN_LIMIT: (usize, Duration) = (50_000, Duration::from_secs(2));
const MAX_EXAMPLES: usize = 5;

#[derive(Debug, Default)]
struct KeyScan {
    total: usize,
    own_locks: usize,
    wrong_type: KeyGroup,
    no_expiry: KeyGroup,
    /// Strings of other clients, with an expiry.
    foreign: KeyGroup,
    /// The reason why some keys were not checked.
    stop_reason: Option<String>,
}

#[derive(Debug, Default)]
struct KeyGroup {
    count: usize,
    examples: Vec<(String, String)>,
}

impl KeyGroup {
    fn add(&mut self, key: &str, label: String) {
        self.count += 1;
        if self.examples.len() < MAX_EXAMPLES {
            self.examples.push((key.to_owned(), label));
        }
    }

    fn describe(&self) -> String {
        let listed = self
            .examples
            .iter()
            .map(|(key, label)| format!("{} ({label})", key.escape_debug()));
        let more = if self.count > MAX_EXAMPLES {
            format!(" and {} more", self.count - MAX_EXAMPLES)
        } else {
            String::new()
        };

        listed.collect::<Vec<_>>().join(", ") + &more
    }
}

/// Checks the keys with our prefix.
pub(super) async fn run_checks(server: &Server) -> Result<Vec<Finding>, Error> {
    let Some(scan) = scan_keys(server).await? else {
        let title = "the scan for foreign keys was skipped";
        let setuser = [
            "ACL",
            "SETUSER",
            &server.user,
            "+scan",
            "+type",
            "+pttl",
            "+getrange",
        ];
        let finding = Finding::note(
            "redis.names",
            title,
            "SCAN, TYPE, PTTL or GETRANGE is refused",
        )
        .means("nothing by itself");
        return Ok(vec![finding.remedy(server.cli_command(setuser))]);
    };

    let caveat = match &scan.stop_reason {
        Some(reason) => format!("; {reason}, so there may be more"),
        None => String::new(),
    };
    let scope = format!(
        "{} keys under {:?}{caveat}",
        scan.total,
        server.space().prefix()
    );

    Ok(vec![
        check_expiry(server, &scan, &scope),
        check_types(server, &scan, &scope),
        check_foreign(server, &scan, &scope),
    ])
}

async fn scan_keys(server: &Server) -> Result<Option<KeyScan>, Error> {
    let start = server.runtime.now();
    let mut scan = KeyScan::default();
    let mut cursor = "0".to_owned();
    let pattern = format!("{}*", escape_glob(server.space().prefix()));

    loop {
        let command = cmd(["SCAN", &cursor, "MATCH", &pattern, "COUNT", SCAN_COUNT]);
        let reply = server.request(command).await?;
        let [next, keys] = as_list(&reply) else {
            return Ok(None);
        };
        if !check_batch(server, &mut scan, as_list(keys)).await? {
            return Ok(None);
        }

        cursor = as_text(next).unwrap_or_default();
        if cursor == "0" {
            return Ok(Some(scan));
        }

        if scan.total >= SCAN_LIMIT.0 || server.runtime.now().since(start) >= SCAN_LIMIT.1 {
            let reason = if scan.total >= SCAN_LIMIT.0 {
                "the scan reached its limit"
            } else {
                "the search ended after 2 s"
            };
            scan.stop_reason = Some(reason.into());
            return Ok(Some(scan));
        }
    }
}

/// Classifies each key that may be a lock. Returns false if the server denies a command.
async fn check_batch(server: &Server, scan: &mut KeyScan, keys: &[Reply]) -> Result<bool, Error> {
    let prefix = server.space().prefix().as_bytes();

    // Leasehold's keys other than locks contain U+0001, though not always right after the prefix:
    // clients with a fallback use a longer one. The test locks of `leasehold doctor` are skipped
    // too, since another run may be in progress.
    let is_lock = |name: &[u8]| {
        !name.is_empty() && !name.contains(&1) && !name.starts_with(b"leasehold-doctor:")
    };
    let keys = keys.iter().filter_map(|key| match key {
        Reply::Bytes(bytes) => Some(bytes),
        _ => None,
    });
    let locks: Vec<&Vec<u8>> = keys
        .filter(|key| key.strip_prefix(prefix).is_some_and(is_lock))
        .collect();
    if locks.is_empty() {
        return Ok(true);
    }

    let requests = locks.iter().flat_map(|key| {
        [
            cmd([&b"TYPE"[..], key]),
            cmd([&b"PTTL"[..], key]),
            // These bytes are enough to recognise our own record. A foreign value may be large.
            cmd([&b"GETRANGE"[..], key, b"0", b"63"]),
        ]
    });
    let replies = server.request_all(requests.collect()).await?;

    for (key, replies) in locks.iter().zip(replies.as_chunks::<3>().0) {
        if replies
            .iter()
            .any(|reply| Denial::from_reply(reply).is_some())
        {
            return Ok(false);
        }
        classify_key(scan, &String::from_utf8_lossy(key), replies);
    }

    Ok(true)
}

fn classify_key(scan: &mut KeyScan, key: &str, replies: &[Reply]) {
    let kind = as_text(&replies[0]).unwrap_or_default();
    let pttl = as_number(&replies[1]);

    // The key was deleted or has expired since the scan returned it. `PTTL` returns -2 for a
    // missing key, and -1 for a key without an expiry.
    if kind == "none" || pttl == Some(-2) {
        return;
    }

    scan.total += 1;
    if kind != "string" {
        scan.wrong_type.add(key, kind);
        return;
    }

    let value = if let Reply::Bytes(bytes) = &replies[2] {
        bytes.as_slice()
    } else {
        &[]
    };
    // A semaphore or a read-write lock stores a `RecordValue`, and a mutex a `Record`.
    let is_ours = RecordValue::read(value).is_some()
        || !matches!(Record::read(value), Record::Foreign(_) | Record::Free);
    scan.own_locks += usize::from(is_ours);

    match pttl {
        Some(-1) => scan.no_expiry.add(
            key,
            if is_ours {
                "a Leasehold claim".into()
            } else {
                "of another client".into()
            },
        ),
        Some(pttl) if !is_ours => scan.foreign.add(
            key,
            format!(
                "expires in {}",
                format_duration(Duration::from_millis(pttl.unsigned_abs()))
            ),
        ),
        _ => {}
    }
}

fn delete_command(server: &Server, group: &KeyGroup) -> String {
    // Skip names that are not valid UTF-8: with replacement characters, they name another key.
    let keys: Vec<String> = group
        .examples
        .iter()
        .map(|(key, _)| key.clone())
        .filter(|key| !key.contains('\u{fffd}'))
        .collect();

    if keys.is_empty() {
        return "# their names are not UTF-8: find them with redis-cli --scan, and delete them from a program".to_owned();
    }

    let command = server.cli_command(["DEL".to_owned()].into_iter().chain(keys));
    if server.space().prefix().is_empty() {
        // Without a prefix, these keys are probably the data of other programs.
        return format!("# only if no program uses them any more: {command}");
    }
    command + "    # if nobody uses them any more"
}

fn check_expiry(server: &Server, scan: &KeyScan, scope: &str) -> Finding {
    let id = "redis.names.endless";
    if scan.no_expiry.count == 0 {
        return Finding::ok(id, "every lock has an expiry", scope);
    }

    let title = format!(
        "{} keys with lock names have no expiry",
        scan.no_expiry.count
    );
    Finding::found(id, severity(server), title, format!("{}; of {scope}", scan.no_expiry.describe()))
        .means("locks stay safe; but such a lock stays held until its key is deleted, even if its holder crashes")
        .remedy(delete_command(server, &scan.no_expiry))
}

fn check_types(server: &Server, scan: &KeyScan, scope: &str) -> Finding {
    let id = "redis.names.type";
    if scan.wrong_type.count == 0 {
        return Finding::ok(id, "all lock keys have the right type", scope);
    }

    let title = format!(
        "{} keys with lock names have the wrong type",
        scan.wrong_type.count
    );
    Finding::found(
        id,
        severity(server),
        title,
        format!("{}; of {scope}", scan.wrong_type.describe()),
    )
    .means("locks stay safe; but acquiring a lock with such a name is an error")
    .remedy(delete_command(server, &scan.wrong_type))
}

/// Without a prefix, keys of other programs are expected among ours.
fn severity(server: &Server) -> Severity {
    if server.space().prefix().is_empty() {
        Severity::Note
    } else {
        Severity::Warning
    }
}

fn check_foreign(server: &Server, scan: &KeyScan, scope: &str) -> Finding {
    let id = "redis.names.foreign";
    if scan.foreign.count == 0 {
        return Finding::ok(
            id,
            "no other client's lock is among ours",
            format!("{scope}, {} of them held by us", scan.own_locks),
        );
    }

    let printable = scan
        .foreign
        .examples
        .iter()
        .filter(|(key, _)| !key.contains('\u{fffd}'));
    let inspect = printable.map(|(key, _)| {
        let name = key.strip_prefix(server.space().prefix()).unwrap_or(key);
        text::leasehold(&server.url, "inspect", ["--", name])
    });
    let title = format!(
        "{} locks of other clients are among ours",
        scan.foreign.count
    );
    let detail = format!("{}; of {scope}", scan.foreign.describe());

    // A user may have chosen another prefix, or none, in order to share these locks.
    let is_default_prefix = server.space().prefix() == Space::DEFAULT_PREFIX;
    let severity = if is_default_prefix {
        Severity::Warning
    } else {
        Severity::Note
    };

    Finding::found(id, severity, title, detail)
        .means("Leasehold waits for them as for any holder. Locks stay safe if the other client deletes only keys that it set itself")
        .remedy(inspect.collect::<Vec<_>>().join("\n"))
}

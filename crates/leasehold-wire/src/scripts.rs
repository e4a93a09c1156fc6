//! The Lua scripts, and the formats of the keys that they use.
//!
//! The formats are explained here, since every connection sends the scripts with their comments.
//!
//! # The value of a lock
//!
//! A lock is a string that expires `delay_ms` after its lease. A claim ID has 32 hexadecimal digits,
//! of which the first 16 are its client's ID.
//!
//! | Value | Meaning |
//! |---|---|
//! | `<claim>+` | Held, and no claim has waited since the grant, so the release can ignore the queue |
//! | `<claim>+<delay_ms>` | Held, and claims may be waiting |
//! | `<claim>+<delay_ms>@<ballot>` | One node's vote on Redlock |
//! | `~<claim>…` | Released, and in cooldown |
//! | `!<claim>…` | Revoked by an operator, or lost in a [recovery](crate::recovery): it can be released, but not renewed |
//! | `=<write> <token_base> <base_us>\n<record>` | The record of a lock with several permits |
//!
//! Every other value belongs to a foreign client. Each write of a record reserves 16 tokens, and is
//! numbered by the first. The record's tokens count from `token_base`, and its times from `base_us`.
//!
//! # Release modes
//!
//! - `keep` starts a cooldown.
//! - `hot` also sends `next <claim>` to the waiter behind the new holder, which may then extend its
//!   queue entry to a full TTL. If no waiter is left, the reply says so.
//! - `revoke` notifies the holder, which keeps the lock until it releases it or its lease expires.
//! - `now` notifies the holder and force-releases the lock.
//! - `quiet`, on Redlock, withdraws a vote without notifying the first waiter.
//!
//! # The queue
//!
//! The *queue* is a list of claims in arrival order. The hash of *queue entries* maps each of them to
//! `<request> <until_us> <margin_us> <delay_ms> <spare>`: the number of its last request, when the
//! entry expires, how much time must be left for a grant, its lock delay, and how many spare tokens
//! it wants.
//!
//! Two leading zeros in `<spare>` mark a mutex waiter whose client this server could reach at its last
//! request. A grant skips that waiter while its channel has no receiver. Redlock's gate and
//! claims for permits are never marked.
//!
//! `PUBSUB NUMSUB` counts the receivers. If it is denied or finds none, an empty message decides,
//! which also reaches subscribers to a pattern. From Redis 7 on, the script checks its permission
//! first, so that heartbeats do not fill the `ACL LOG`. Locks work without it, so `doctor` does not
//! ask for it.
//!
//! A queue indexed by time, and a special path for the ordinary hand-off, would be slightly faster,
//! but need much more Lua and more state in each client. So leaving the queue takes linear time.
//!
//! An expired entry is never granted, and is removed when a grant passes it, at most 100 per call.
//! Until then, a new request restores it at its old position, and the keys outlive the entries by
//! one TTL. So a server pause that the holder survives does not reorder the queue. Requests that
//! arrive out of order update one entry, which keeps the largest number. Only a request with a
//! larger number can shorten it.
//!
//! On a Cluster, a renewal declares only the lock's key, so it cannot grant. If it finds the lock
//! free, the engine sends a release, which grants the lock to the next waiter.
//!
//! A delayed `SET NX` can win the lock while its claim is already queued. A plain release ignores
//! the queue, so that entry stays until it expires, like a dead waiter's.
//!
//! # Redlock
//!
//! The hash of *ballots* maps each slot to the largest token that the node has accepted for it, and
//! `largest` to the largest of all. The *gate* is an ordinary lock on one of the nodes, which the
//! first waiter holds.
//!
//! # The registry
//!
//! The *clients* are a sorted set, by their expiry in ms. Each client has a hash of its *claims*,
//! which maps the last 16 digits of a claim ID to `<since_ms> <state> <token in base 36> <resource>`.
//! The state is `h` (held), `w` (waiting) or `d` (detached). The format is terse because every lock
//! has such a field. The field `about` describes the client, and `gone` marks one that has closed.

/// A Lua script.
#[derive(Debug, PartialEq, Eq)]
pub struct Script {
    /// Its name, for errors.
    pub name: &'static str,
    /// The source text that is sent to the server.
    pub source: &'static str,
    /// The variant that keeps [copies](crate::copies), if the script writes locks.
    pub with_copies: Option<&'static Script>,
}

/// Redis scripts cannot import each other, so shared fragments are put in front of each script.
macro_rules! source {
    ($name:literal $(, after $($fragment:literal),+)?) => {
        concat!(
            $($(include_str!(concat!("lua/", $fragment, ".lua")), "\n",)+)?
            include_str!(concat!("lua/", $name, ".lua"))
        )
    };
}

macro_rules! script {
    ($name:literal $($fragments:tt)*) => {
        Script {
            name: $name,
            source: source!($name $($fragments)*),
            with_copies: None,
        }
    };
}

macro_rules! lock_script {
    ($name:literal $($fragments:tt)*) => {
        Script {
            with_copies: Some(&Script {
                name: concat!($name, " with copies"),
                source: concat!(
                    source!("copies"),
                    "return with_copies(function(redis)\n",
                    source!($name $($fragments)*),
                    "end)\n"
                ),
                with_copies: None,
            }),
            ..script!($name $($fragments)*)
        }
    };
}

pub(crate) static CLAIM: Script = lock_script!("claim", after "value", "counter", "queue");
pub(crate) static RELEASE: Script = lock_script!("release", after "value", "counter", "queue");
pub(crate) static RELEASE_BATCH: Script = script!("release_batch");
pub(crate) static RENEW: Script = lock_script!("renew", after "value");
pub(crate) static RENEW_BATCH: Script = script!("renew_batch");
pub(crate) static RAISE: Script = script!("raise", after "counter");
pub(crate) static RECOVERY_OPEN: Script = script!("recovery_open", after "counter", "recovery");
pub(crate) static RECOVERY_CLOSE: Script = script!("recovery_close", after "counter", "recovery");
pub(crate) static RECOVERY_EXTEND: Script = script!("recovery_extend", after "counter", "recovery");
pub(crate) static RESTORE: Script = lock_script!("restore", after "value", "counter", "recovery");
pub(crate) static INSPECT: Script = script!("inspect");
pub(crate) static REGISTRY: Script = script!("registry");
pub(crate) static DETACH: Script = script!("detach");
pub(crate) static FORGET: Script = script!("forget");
pub(crate) static RECORD_CREATE: Script =
    lock_script!("record_create", after "value", "counter", "record", "record_new");
pub(crate) static RECORD_EDIT: Script =
    lock_script!("record_edit", after "value", "counter", "record", "record_new");
pub(crate) static RECORD_SWAP: Script =
    lock_script!("record_swap", after "value", "counter", "record");
pub(crate) static QUORUM_VOTE: Script = script!("quorum_vote", after "value");
pub(crate) static QUORUM_RELEASE: Script = script!("quorum_release", after "value");
pub(crate) static QUORUM_RENEW: Script = script!("quorum_renew", after "value");
pub(crate) static QUORUM_RESERVE: Script = script!("quorum_reserve");
pub(crate) static QUORUM_JOIN: Script = script!("quorum_join");
pub(crate) static PROBE_SHARD: Script = script!("probe_shard");
pub(crate) static PROBE_PUBLISH: Script = script!("probe_publish");

/// Returns the scripts that each connection loads. The others are needed only in a recovery, or to
/// resume a ticket on Redlock.
pub fn preloaded_scripts() -> impl Iterator<Item = &'static Script> {
    let others = [&RESTORE, &RECOVERY_EXTEND, &RECOVERY_CLOSE, &QUORUM_RESERVE];
    scripts().filter(move |script| others.iter().all(|other| other.name != script.name))
}

/// Returns all scripts.
pub fn scripts() -> impl Iterator<Item = &'static Script> {
    [
        &CLAIM,
        &RELEASE,
        &RENEW,
        &RAISE,
        &INSPECT,
        &REGISTRY,
        &DETACH,
        &FORGET,
        &RECORD_CREATE,
        &RECORD_SWAP,
        &QUORUM_VOTE,
        &QUORUM_RELEASE,
        &QUORUM_RENEW,
        &QUORUM_JOIN,
        &PROBE_SHARD,
        &PROBE_PUBLISH,
        &RELEASE_BATCH,
        &RENEW_BATCH,
        &RECORD_EDIT,
        &RECOVERY_OPEN,
        &RECOVERY_EXTEND,
        &RECOVERY_CLOSE,
        &RESTORE,
        &QUORUM_RESERVE,
    ]
    .into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The comment that describes a script, up to its first line of code.
    fn header(script: &Script) -> &'static str {
        let start = script
            .source
            .find(&format!("-- {}.lua: ", script.name))
            .expect("the name and the purpose come first");
        let header = &script.source[start..];
        &header[..header.find("\nlocal ").expect("there is code")]
    }

    #[test]
    fn script_headers_have_all_sections() {
        for script in scripts() {
            for part in [
                "\n-- KEYS    1 ",
                "\n-- ARGV    ",
                "\n-- returns ",
                "\n-- O(",
            ] {
                assert!(
                    header(script).contains(part),
                    "{} lacks {part:?}",
                    script.name
                );
            }
        }
    }

    #[test]
    fn script_headers_list_every_key_and_argument() {
        for script in scripts() {
            let (keys, args) = header(script)
                .split_once("-- ARGV")
                .expect("a list of arguments");
            for n in 1..20 {
                for (table, list) in [("KEYS", keys), ("ARGV", args)] {
                    let used = script.source.contains(&format!("{table}[{n}]"));
                    assert!(
                        !used || list.contains(&format!("{n} ")),
                        "{}: {table}[{n}]",
                        script.name
                    );
                }
            }
        }
    }

    #[test]
    fn scripts_do_not_build_key_names() {
        for script in scripts() {
            let code: Vec<&str> = script
                .source
                .lines()
                .filter(|line| !line.trim_start().starts_with("--"))
                .collect();
            assert!(!code.concat().contains("\\1"), "{}", script.name);
        }
    }
}

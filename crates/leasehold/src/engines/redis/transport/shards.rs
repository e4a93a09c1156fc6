//! Detects several shards behind one endpoint, and names a URL that keeps all keys on one of them.
//!
//! A script uses a lock's key and the token counter together. A proxy either rejects that, or sends
//! the script to the shard of its first key, where it would count with another counter.
//!
//! To detect that, the handshake raises the counter, and reads it back with *probes*: scripts with
//! different first keys. The remedy is a *hash tag*, a part of the key prefix in braces. Only that
//! part is hashed, so all keys go to one shard.
//!
//! A proxy's hash function is unknown, and it may forward `INFO`, so only probes can tell. The
//! client adds no hash tag by itself, since that would select other locks than the URL names.

use super::errors::{CommandError, error_text};
use crate::error::Error;
use crate::url::{Url, UrlOption};
use leasehold_wire::{Reply, Space};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::ops::Range;

/// How often a handshake raises the counter and reads it back, while it keeps changing in between.
pub(super) const MAX_PROBE_ROUNDS: usize = 5;

const ESCAPED_IN_PREFIX: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'#')
    .add(b'%')
    .add(b'&')
    .add(b'\'')
    .add(b'+')
    .add(b'@');

/// Fails if the probes' replies show a sharded endpoint, or a rejection other than for permissions.
///
/// `expected` has the values that the counter can have on one server, so any other reply comes from
/// another shard. That reply need not be zero, since another client may have left a counter there.
pub(super) fn check_probes(probes: Vec<Reply>, expected: &Range<u64>) -> Result<(), CommandError> {
    probes.into_iter().try_for_each(|reply| match reply {
        Reply::Int(counter) if expected.contains(&counter.unsigned_abs()) => Ok(()),
        // An ACL may allow the keys of certain locks only.
        Reply::Error(code, _) if code == "NOPERM" => Ok(()),
        Reply::Error(code, detail) if is_cross_slot(&code, &detail) => {
            Err(CommandError::Sharded(Some(error_text(&code, &detail))))
        }
        Reply::Int(_) => Err(CommandError::Sharded(None)),
        other => Err(CommandError::rejected(other, "EVALSHA")),
    })
}

/// Like [`check_probes`], but the last reply is that of a *control*: a probe on the counter's own
/// shard. If that one is unexpected too, the counter was evicted or flushed, or a recovery has
/// opened or closed. The probes then prove nothing, and this returns false.
pub(super) fn check_with_control(
    mut replies: Vec<Reply>,
    expected: &Range<u64>,
) -> Result<bool, CommandError> {
    let control = Vec::from_iter(replies.pop());
    match check_probes(replies, expected) {
        Err(CommandError::Sharded(None)) if check_probes(control, expected).is_err() => Ok(false),
        checked => checked.map(|()| true),
    }
}

/// True for the errors with which services reject keys on several shards.
pub(super) fn is_cross_slot(code: &str, detail: &str) -> bool {
    let detail = detail.to_ascii_lowercase();
    let phrases = [
        "crossslot",
        "cross slot",
        "cross-slot",
        "same slot",
        "same shard",
        "same node",
    ];

    code == "CROSSSLOT" || phrases.iter().any(|phrase| detail.contains(phrase))
}

/// Returns the error for a sharded endpoint. `rejection` is the server's text, if it has rejected a
/// script.
pub(super) fn to_error(rejection: Option<&str>, space: &Space, url: Option<&Url>) -> Error {
    let symptom = match rejection {
        Some(text) => format!("rejects scripts with keys on several of them ({text:?})"),
        None => {
            "runs a script on the shard of its first key, so fencing tokens would decrease".into()
        }
    };

    let Some(prefix) = with_hash_tag(space.prefix()) else {
        return Error::unsupported(format!(
            "the server spreads keys over shards and {symptom}; it ignores the hash tag in the prefix: turn hash tags on (Envoy: enable_hashtagging), or connect to one Redis server directly"
        ));
    };

    let encoded = utf8_percent_encode(&prefix, ESCAPED_IN_PREFIX).to_string();
    let option = UrlOption::new("prefix", &encoded);
    let remedy = match url {
        None => format!("set the option {option} in the URL"),
        Some(url) => format!("use the URL '{}'", with_prefix(url, option).redacted()),
    };
    let has_login = url.is_some_and(|url| url.login.is_some());
    let login = if has_login {
        ", with your login in place of the …"
    } else {
        ""
    };

    Error::unsupported(format!(
        "the server spreads keys over shards and {symptom}: {remedy}{login}; that prefix selects other locks, so stop all clients before you switch; if an ACL limits the user, grant ~{prefix}* &{prefix}*"
    ))
}

/// Adds a hash tag to a prefix. `None` if it has one.
fn with_hash_tag(prefix: &str) -> Option<String> {
    let name = prefix.trim_end_matches(':');
    match name {
        _ if name.contains('{') => None,
        _ if name.is_empty() || name.contains('}') => Some(format!("{{leasehold}}:{prefix}")),
        _ => Some(format!("{{{name}}}{}", &prefix[name.len()..])),
    }
}

fn with_prefix(url: &Url, prefix: UrlOption) -> Url {
    let mut url = url.clone();
    url.take_option("prefix");
    url.options.push(prefix);
    url
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::redis::transport::config::Target;
    use crate::url::CredentialSource;
    use std::assert_matches;

    #[test]
    fn probe_proves_a_shard_only_while_the_counter_lasts() {
        let check =
            |replies: [i64; 3]| check_with_control(replies.map(Reply::Int).into(), &(7..99));

        assert_matches!(check([7, 8, 8]), Ok(true));
        assert_matches!(check([7, 8, 0]), Ok(true));
        assert_matches!(check([7, 0, 0]), Ok(false));
        assert_matches!(check([0, 1, 1]), Ok(false));
        assert_matches!(check([7, 0, 7]), Err(CommandError::Sharded(None)));
    }

    #[test]
    fn suggested_url_changes_only_the_prefix() {
        for (url, expected) in [
            ("redis://h", "redis://h?prefix={leasehold}:"),
            ("redis://h?prefix=app:&db=2", "redis://h?db=2&prefix={app}:"),
            ("redis://h/1?prefix=", "redis://h/1?prefix={leasehold}:"),
            (
                "redis://h?Prefix=a%26b}",
                "redis://h?prefix={leasehold}:a%26b}",
            ),
            ("redis://u:secret@h#x", "redis://…@h?prefix={leasehold}:#x"),
        ] {
            let url = Url::parse(url).unwrap();
            let space = Target::parse(&url, &CredentialSource::default())
                .unwrap()
                .space;

            let message = to_error(None, &space, Some(&url)).to_string();

            assert_eq!(message.split('\'').nth(1), Some(expected), "{message}");
        }
    }
}

//! Script calls and replies, between `leasehold-wire` and the `redis` crate.

use super::connection::Values;
use super::errors::{CommandError, to_reply};
use leasehold_wire::{Call, Reply, scripts};
use redis::Cmd;
use rustc_hash::FxHashMap;
use std::sync::LazyLock;

/// The SHA-1 of each script, by name.
static HASHES: LazyLock<FxHashMap<&'static str, String>> = LazyLock::new(|| {
    scripts()
        .flat_map(|script| [script].into_iter().chain(script.with_copies))
        .map(|script| {
            (
                script.name,
                redis::Script::new(script.source).get_hash().to_owned(),
            )
        })
        .collect()
});

/// Builds `EVALSHA`, or `EVAL` with `by_source` for a server that has not cached the script.
pub(crate) fn eval_cmd(call: &Call, by_source: bool) -> Cmd {
    let (command, script) = if by_source {
        ("EVAL", call.script.source)
    } else {
        ("EVALSHA", &*HASHES[call.script.name])
    };

    let texts = call.keys().iter().chain(call.args());
    let size = 16 + script.len() + texts.map(String::len).sum::<usize>();
    let mut cmd = Cmd::with_capacity(3 + call.keys().len() + call.args().len(), size);

    cmd.arg(command)
        .arg(script)
        .arg(call.keys().len())
        .arg(call.keys())
        .arg(call.args());
    cmd
}

pub(crate) fn to_replies(values: Values) -> Result<Vec<Reply>, CommandError> {
    Ok(values?.into_iter().map(to_reply).collect())
}

/// Returns the last reply of a request, which usually has one command. Fails on an error reply.
pub(crate) fn single_reply(values: Values, command: &'static str) -> Result<Reply, CommandError> {
    match to_replies(values)?.pop().unwrap_or(Reply::Nil) {
        rejection @ Reply::Error(..) => Err(CommandError::rejected(rejection, command)),
        reply => Ok(reply),
    }
}

//! Script calls and replies, between `leasehold-wire` and the `redis` crate.

use super::connection::Values;
use super::errors::{CommandError, reply};
use leasehold_wire::{ALL, Call, Reply};
use redis::Cmd;
use rustc_hash::FxHashMap;
use std::sync::LazyLock;

/// The SHA-1 of each script, by name.
static HASHES: LazyLock<FxHashMap<&'static str, String>> = LazyLock::new(|| {
    ALL.iter()
        .map(|script| (script.name, redis::Script::new(script.source).get_hash().to_owned()))
        .collect()
});

/// Builds `EVALSHA`, or `EVAL` with `by_source` for a server that has not cached the script.
pub(crate) fn eval(call: &Call, whole: bool) -> Cmd {
    let (command, script) =
        if whole { ("EVAL", call.script.source) } else { ("EVALSHA", &*HASHES[call.script.name]) };
    let texts = call.keys().iter().chain(call.args());
    let size = 16 + script.len() + texts.map(String::len).sum::<usize>();
    let mut eval = Cmd::with_capacity(3 + call.keys().len() + call.args().len(), size);
    eval.arg(command).arg(script).arg(call.keys().len()).arg(call.keys()).arg(call.args());
    eval
}

pub(crate) fn replies(values: Values) -> Result<Vec<Reply>, CommandError> {
    Ok(values?.into_iter().map(reply).collect())
}

/// Returns the last reply of a request, which usually has one command. Fails on an error reply.
pub(crate) fn only_reply(values: Values, what: &'static str) -> Result<Reply, CommandError> {
    match replies(values)?.pop().unwrap_or(Reply::Nil) {
        refusal @ Reply::Error(..) => Err(CommandError::refused(refusal, what)),
        reply => Ok(reply),
    }
}

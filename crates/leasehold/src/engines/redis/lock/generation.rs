//! Lets a monitor detect that the server may have lost its data.

use super::locks::Locks;
use crate::engines::redis::transport::info::Info;
use crate::engines::redis::transport::script::to_replies;
use crate::error::Error;
use leasehold_core::Instant;
use leasehold_wire::Reply;
use redis::cmd;
use std::sync::atomic::Ordering;

/// See [`Engine::generation`](crate::engine::Engine::generation).
pub(crate) async fn read(locks: &Locks, deadline: Instant) -> Result<String, Error> {
    // A flush also removes the token counter, but the next client restores that.
    let mut commands = vec![cmd("EXISTS").arg(locks.space.counter()).clone()];
    if !locks.rejects_info.load(Ordering::Relaxed) {
        commands.extend(["server", "commandstats"].map(Info::query));
    }

    let connection = locks.servers.node_for(None)?.read_connection().await?;
    let results = to_replies(connection.request(&commands, deadline).await);

    let mut generation = String::new();
    for reply in results.map_err(|error| error.into_error(&locks.space))? {
        match reply {
            Reply::Int(exists) => generation += &exists.to_string(),
            Reply::Bytes(_) => generation += &history(&Info::read(&reply)),
            Reply::Error(code, _) if code == "NOPERM" || code == "ERR" => {
                locks.rejects_info.store(true, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    Ok(generation)
}

/// Returns what changes in `INFO` with a restart, a failover or a flush. The CLI's monitor reads the
/// run between the two labels.
fn history(info: &Info) -> String {
    let run = info.field("run_id").map(|id| format!("run_id:{id}"));
    let flushes = ["flushall", "flushdb"].map(|flush| {
        let calls = info.calls(flush)?;
        Some(format!("cmdstat_{flush}:calls={calls}"))
    });

    run.into_iter()
        .chain(flushes.into_iter().flatten())
        .collect()
}

//! Lets a monitor detect that the server may have lost its data.

use super::locks::Locks;
use crate::engines::redis::transport::script::to_replies;
use crate::error::Error;
use leasehold_core::Instant;
use leasehold_wire::Reply;
use redis::cmd;
use std::sync::atomic::Ordering;

/// The fields of `INFO` that change with a restart, a failover or a flush.
const INFO_KEYS: [&str; 3] = ["run_id:", "cmdstat_flushall:", "cmdstat_flushdb:"];

/// See [`Engine::generation`](crate::engine::Engine::generation).
pub(crate) async fn read(locks: &Locks, deadline: Instant) -> Result<String, Error> {
    // A flush also removes the token counter, but the next client restores that.
    let mut commands = vec![cmd("EXISTS").arg(locks.space.counter()).clone()];
    if !locks.rejects_info.load(Ordering::Relaxed) {
        commands.extend(["server", "commandstats"].map(|part| cmd("INFO").arg(part).clone()));
    }

    let connection = locks.servers.node_for(None)?.read_connection().await?;
    let results = to_replies(connection.request(&commands, deadline).await);

    let mut generation = String::new();
    for reply in results.map_err(|error| error.into_error(&locks.space))? {
        match reply {
            Reply::Int(exists) => generation += &exists.to_string(),
            Reply::Bytes(info) => {
                let info = String::from_utf8_lossy(&info);
                let wanted = |line: &&str| INFO_KEYS.iter().any(|field| line.starts_with(field));
                let lines = info.lines().filter(wanted);
                generation.extend(lines.filter_map(|line| line.split(',').next()));
            }
            Reply::Error(code, _) if code == "NOPERM" || code == "ERR" => {
                locks.rejects_info.store(true, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    Ok(generation)
}

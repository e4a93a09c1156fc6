//! Lets a monitor detect the failover of a SQL database, and follow its recovery.

use super::locks::Locks;
use crate::engine::generation::{Generation, RecoveryPhase, ServerGeneration};
use crate::engines::record::store::server_row::ServerRow;
use crate::error::Error;

/// See [`Engine::generation`](crate::engine::Engine::generation).
pub(super) async fn read(locks: &Locks) -> Result<Generation, Error> {
    let Some(store) = locks.store.recovery() else {
        return Ok(Generation::default());
    };

    let name = ServerRow::name();
    let stored = locks.store.inspect(&name).await?;
    let Some(row) = ServerRow::parse(&stored) else {
        let empty = ServerGeneration {
            recovery: RecoveryPhase::Due,
            ..ServerGeneration::default()
        };
        return Ok(Generation::single(name.as_str(), empty));
    };

    // The row names the old server until a client that writes has connected to the new one.
    let recovery = if !row.pause_left(stored.now).is_zero() {
        RecoveryPhase::Open
    } else if store.differs_from(&row.identity).await? {
        RecoveryPhase::Due
    } else {
        RecoveryPhase::Closed
    };

    let server = ServerGeneration {
        run: Some(row.epoch.to_string()),
        // The versions of two servers cannot be compared, so only a missing row proves a loss.
        mark: 1,
        has_recoveries: true,
        recovery,
        ..ServerGeneration::default()
    };
    Ok(Generation::single(name.as_str(), server))
}

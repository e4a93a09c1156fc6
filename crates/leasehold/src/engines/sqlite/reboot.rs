//! Dates the holds that an earlier boot has left, so that they do not start again.
//!
//! Such a hold began before this boot, so it can count from this boot's start. But another boot ID
//! may also belong to a sandbox that is running now. Three rules protect its holders:
//!
//! - No other process may have the database open. A running holder has, even a stopped one, so its
//!   lock never depends on the wall clock.
//! - A detached hold is left alone, since its owner works without an open database. So is a revoked
//!   hold, which may have been detached.
//! - If the file has changed since this boot's start, a cooldown counts from that change. A lease is
//!   then left alone, since it also covers the last writes of a sandbox that was just killed.
//!
//! The result is stored as the time at which this boot first saw the row. So it outlasts later
//! changes of the file, and all clients follow it.

use super::file::with_suffix;
use super::origin::{LocalClient, RowOrigin};
use super::rows::to_nanos;
use crate::runtime::{BootClock, Runtime};
use rusqlite::{Connection, Result, params};
use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// Some file systems round a modification time down by up to this much.
const MAX_MTIME_ERROR: Duration = Duration::from_secs(2);

pub(super) fn has_undated_holds(db: &Connection, boot: &BootClock) -> Result<bool> {
    Ok(!undated_holds(db, boot)?.is_empty())
}

struct UndatedHold {
    resource: String,
    rank: i64,
    is_cooldown: bool,
    version: i64,
}

fn undated_holds(db: &Connection, boot: &BootClock) -> Result<Vec<UndatedHold>> {
    let mut query = db.prepare(include_str!("sql/undated_holders.sql"))?;
    let mut rows = query.query([&boot.id])?;

    let mut holds = Vec::new();
    while let Some(row) = rows.next()? {
        let origin = RowOrigin::read(row, 3)?;
        if origin.offset(boot).is_none() {
            holds.push(UndatedHold {
                resource: row.get(0)?,
                rank: row.get(1)?,
                is_cooldown: row.get(2)?,
                version: origin.version,
            });
        }
    }
    Ok(holds)
}

/// Fails if another connection is open. Closes `db`, which would keep the database locked.
pub(super) fn date_holds(
    db: Connection,
    path: &Path,
    boot: &BootClock,
    runtime: &Runtime,
) -> Result<()> {
    // In WAL mode, each connection has a shared lock on the file for as long as it is open.
    db.pragma_update_and_check(None, "locking_mode", "exclusive", |_| Ok(()))?;
    db.execute_batch("BEGIN IMMEDIATE")?;

    // The age is read before the clock, so that a stall in between only makes the result later.
    let age = time_since_last_write(path, runtime).unwrap_or_default();
    let now = LocalClient::read(boot, runtime).now;
    let unchanged_since = (now - to_nanos(age)).max(0);
    let predates_boot = unchanged_since <= to_nanos(MAX_MTIME_ERROR);

    for hold in undated_holds(&db, boot)? {
        if hold.is_cooldown || predates_boot {
            let values = params![
                hold.resource,
                hold.rank,
                boot.id,
                unchanged_since,
                hold.version
            ];
            db.prepare_cached(include_str!("sql/watch_holder.sql"))?
                .execute(values)?;
        }
    }

    db.execute_batch("COMMIT")
}

/// Returns how long the database has been unchanged by the wall clock, or `None` if that is unknown.
fn time_since_last_write(path: &Path, runtime: &Runtime) -> Option<Duration> {
    let mut modified = fs::metadata(path).ok()?.modified().ok()?;

    // A commit changes only the WAL. An empty one was just created by opening the database.
    let wal = fs::metadata(with_suffix(path, "-wal")).ok()?;
    if wal.len() > 0 {
        modified = modified.max(wal.modified().ok()?);
    }

    let now = UNIX_EPOCH + Duration::from_micros(runtime.wall_micros());
    now.duration_since(modified)
        .ok()?
        .checked_sub(MAX_MTIME_ERROR)
}

//! Dates the holds that an earlier boot has left, so that they do not start again.
//!
//! Such a hold began before this boot, so it can count from this boot's start. But another boot ID
//! may also belong to a sandbox that is running now. Three rules protect its holders:
//!
//! - No other process may have the database open. A running holder has, even a stopped one, so its
//!   lock never depends on the wall clock.
//! - A detached hold is left alone, since its owner works without an open database. So is a revoked
//!   hold, which may have been detached.
//! - A hold counts from the file's last change, if that was after this boot's start. This keeps the
//!   cooldown of a sandbox that has just exited, and the lease of one that was just killed.
//!
//! The result is stored as the time at which this boot first saw the row. So it outlasts later
//! changes of the file, and earlier versions follow it too.

use super::file::with_suffix;
use super::rows::{LocalClient, is_on_clock, to_nanos};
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

/// Returns the resource, rank and version of each hold that needs a date.
fn undated_holds(db: &Connection, boot: &BootClock) -> Result<Vec<(String, i64, i64)>> {
    let mut query = db.prepare(include_str!("sql/undated_holders.sql"))?;
    let mut rows = query.query([&boot.id])?;

    let mut holds = Vec::new();
    while let Some(row) = rows.next()? {
        let (resource, rank, version, id): (String, i64, i64, String) = row.try_into()?;
        if !is_on_clock(boot, &id, version) {
            holds.push((resource, rank, version));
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

    for (resource, rank, version) in undated_holds(&db, boot)? {
        db.prepare_cached(include_str!("sql/watch_holder.sql"))?
            .execute(params![resource, rank, boot.id, unchanged_since, version])?;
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

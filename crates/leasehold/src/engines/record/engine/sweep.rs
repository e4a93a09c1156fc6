//! Periodically removes records that no client has used for a while.
//!
//! No background task exists for this. After it has served a lock's requests, a client *sweeps* one
//! page of the store's records if a sweep is due, and the next sweep continues after that page.

use super::locks::Locks;
use crate::engines::record::store::text;
use crate::engines::record::store::{RecordStore, Stored};
use crate::error::Error;
use crate::runtime::Unpoisoned;
use leasehold_core::table::Tokens;
use leasehold_core::{Instant, ResourceName};
use std::sync::Mutex;
use std::time::Duration;

const SWEEP_TIMEOUT: Duration = Duration::from_secs(1);

/// A sweep that finds little to remove is followed by a pause of this many times its duration. A
/// page can take hundreds of requests, which an overloaded store needs for its locks.
const PAUSE_FACTOR: u32 = 15;

/// How long the empty record of a free lock is kept. While it exists, a SQL database can make sure
/// that the next claim's version, and so its token, is larger than that of the last write.
const FREE_RECORD_TTL: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Sweeper {
    next: Mutex<NextSweep>,
}

#[derive(Clone, Debug)]
struct NextSweep {
    due: Instant,
    /// The name after which the sweep continues. `None` before the first sweep.
    after: Option<String>,
}

impl Default for NextSweep {
    fn default() -> NextSweep {
        NextSweep {
            due: Instant::from_nanos(0),
            after: None,
        }
    }
}

impl Sweeper {
    /// Sweeps one page if a sweep is due, after a request for `name`. Ignores errors, since the
    /// requests report them too.
    pub(super) async fn run<S: RecordStore>(&self, locks: &Locks<S>, name: &ResourceName) {
        let Some(interval) = S::SWEEP_INTERVAL else {
            return;
        };

        let now = locks.runtime.now();
        let after = {
            let mut next = self.next.locked();
            if now < next.due {
                return;
            }

            // Advance the schedule first, so that concurrent requests do not start the same sweep.
            next.due = now + interval;
            next.after.clone()
        };

        let after = after.unwrap_or_else(|| random_prefix(name, locks.runtime.random()).to_owned());
        let result = locks
            .runtime
            .timeout_at(now + SWEEP_TIMEOUT, sweep(locks, &after))
            .await;

        let took = locks.runtime.now().since(now).min(SWEEP_TIMEOUT);
        let mut next = self.next.locked();
        next.due = next.due.max(now + took * PAUSE_FACTOR);
        let Some(result) = result else {
            return;
        };

        // After an error or an empty page, `after` is empty, so the next sweep starts from the
        // first name.
        let (after, removed_most) = result.unwrap_or_default();
        next.after = Some(after);
        // Continue at once: short-lived names may appear faster than one page per second.
        if removed_most {
            next.due = now;
        }
    }
}

/// Removes the record of a free lock at once; see [`Engine::discard`](crate::engine::Engine::discard).
pub(super) async fn discard<S: RecordStore>(
    locks: &Locks<S>,
    name: &ResourceName,
) -> Result<(), Error> {
    let stored = locks.store.load(name).await?;
    if stored.version == 0 || !stored.text.is_empty() {
        return Ok(());
    }

    locks.store.remove(&[(name.as_str(), stored.version)]).await
}

/// Returns a random prefix of `name`, after which a process's first sweep starts. Many processes
/// exit after one sweep, so they must not all start at the same page. A program that uses a new
/// name each time generates names that share some prefix with this one. So sweeps that start after
/// prefixes of every length reach its old names, wherever they sort.
fn random_prefix(name: &ResourceName, random: u64) -> &str {
    let name = name.as_str();
    let ends: Vec<usize> = name.char_indices().map(|(index, _)| index).collect();
    &name[..ends[random as usize % ends.len()]]
}

/// Sweeps the page after `after`. Returns its last name, and whether most records were removed.
async fn sweep<S: RecordStore>(locks: &Locks<S>, after: &str) -> Result<(String, bool), Error> {
    let records = locks.store.list(after).await?;

    let is_old = |stored: &Stored| {
        stored.text.is_empty() && stored.now.since(stored.time_base) >= FREE_RECORD_TTL
    };
    let old = records.iter().filter(|(_, stored)| is_old(stored));
    let old: Vec<_> = old
        .map(|(name, stored)| (name.as_str(), stored.version))
        .collect();
    if !old.is_empty() {
        locks.store.remove(&old).await?;
    }

    // A record whose claims have all expired is emptied now, and removed by a later sweep.
    for (name, stored) in records.iter().filter(|(_, stored)| !stored.text.is_empty()) {
        // An unreadable record is reported to the clients that use its lock.
        let Ok(resource) = ResourceName::stored(name) else {
            continue;
        };
        let Ok(mut record) = text::read(stored) else {
            continue;
        };

        record.settle(stored.now, &mut Tokens::of_next_write());
        if record.is_idle() {
            locks.write(&resource, stored, "", &[]).await?;
        }
    }

    Ok((
        records
            .last()
            .map(|(name, _)| name.clone())
            .unwrap_or_default(),
        old.len() * 2 > records.len(),
    ))
}

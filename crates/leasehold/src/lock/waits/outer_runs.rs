//! The locks of the `leasehold run` commands above a process.
//!
//! Each run starts its command through a *keeper*, whose environment lists the locks in
//! `LEASEHOLD_HELD`. That variable also travels to other hosts, so only the keepers among the
//! process's own ancestors count. A lock counts for a client once its store shows the run's claim.

use super::board::MAX_CONCURRENCY;
use crate::driver::Driver;
use crate::engine::{ClaimState, ClientInfo};
use crate::error::Error;
use crate::runtime::processes::Process;
use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold_core::{ClaimId, ResourceName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

const HELD_VARIABLE: &str = "LEASEHOLD_HELD";

/// The first argument of a keeper: `leasehold __keeper FD CLAIM… -- COMMAND`.
const KEEPER_SUBCOMMAND: &str = "__keeper";

/// The locks of the runs above one process.
#[derive(Debug)]
pub struct OuterRuns {
    locks: BTreeMap<ResourceName, Vec<RunLock>>,
}

#[derive(Clone, Debug)]
pub(super) struct RunLock {
    pub(super) name: ResourceName,
    pub(super) claim: ClaimId,
    /// The checksum of the pool through which it was acquired.
    pub(super) pool: Option<u64>,
    /// True if neither its run nor one in between ends by itself.
    pub(super) is_unlimited: bool,
    /// False if the process may still be running once the lock is free.
    pub(super) outlasts_process: bool,
    process: Process,
    keeper: Process,
}

/// A lock of an outer run, as a store shows it.
pub(super) struct OuterHold {
    pub(super) lock: RunLock,
    /// `u32::MAX` for all.
    pub(super) permits: u32,
    pub(super) capacity: Option<u32>,
    pub(super) holder: Option<ClientInfo>,
}

/// The part of an entry of `LEASEHOLD_HELD` that matters here.
#[derive(Deserialize)]
struct HeldEntry {
    name: String,
    claim: String,
    kills: bool,
}

/// What a run tells the processes below it about its holds, in [`RunTerms::VARIABLE`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RunTerms {
    /// Its first claim. A nested run of another version passes the variable on unchanged.
    pub claim: String,
    /// The checksum of its pool.
    pub pool: Option<u64>,
    /// True if its locks are held for as long as its command runs, and that has no time limit.
    pub is_unlimited: bool,
    /// True if it releases its locks only once all its processes have ended.
    pub ends_tree: bool,
}

impl RunTerms {
    /// The name of the environment variable, whose value is JSON.
    pub const VARIABLE: &str = "LEASEHOLD_RUN";
}

impl OuterRuns {
    /// Returns `None` if no run is above this process, or the system does not show it.
    pub fn of_process(pid: u32) -> Option<Arc<OuterRuns>> {
        let process = Process::new(pid);
        let mut by_claim = BTreeMap::new();
        let mut is_unlimited = true;
        let mut ends_tree = true;

        for keeper in process.ancestors().filter(is_keeper) {
            let (terms, entries) = read_run(keeper);
            is_unlimited &= terms.is_unlimited;
            ends_tree &= terms.ends_tree;

            // A nested run that has joined a lock has its claim too, so the outermost one wins.
            for entry in entries {
                let (Ok(name), Ok(claim)) = (ResourceName::new(&entry.name), entry.claim.parse())
                else {
                    continue;
                };
                let lock = RunLock {
                    name,
                    claim,
                    pool: terms.pool,
                    is_unlimited: is_unlimited && ends_tree,
                    outlasts_process: ends_tree && entry.kills,
                    process,
                    keeper,
                };
                by_claim.insert(claim, lock);
            }
        }

        let mut locks: BTreeMap<ResourceName, Vec<RunLock>> = BTreeMap::new();
        for lock in by_claim.into_values() {
            locks.entry(lock.name.clone()).or_default().push(lock);
        }
        (!locks.is_empty()).then(|| Arc::new(OuterRuns { locks }))
    }

    /// Like [`OuterRuns::of_process`], for this one.
    pub fn of_this_process() -> Option<&'static Arc<OuterRuns>> {
        static RUNS: LazyLock<Option<Arc<OuterRuns>>> = LazyLock::new(|| {
            std::env::var_os(HELD_VARIABLE)?;
            OuterRuns::of_process(std::process::id())
        });
        RUNS.as_ref()
    }

    /// True if one of the runs holds a lock of this name, in any store.
    pub fn has(&self, name: &ResourceName) -> bool {
        self.locks.contains_key(name)
    }

    /// True if one of the runs now does nothing but wait for the process.
    pub fn await_process(&self) -> bool {
        self.locks().any(RunLock::awaits_process)
    }

    pub(super) fn locks(&self) -> impl Iterator<Item = &RunLock> {
        self.locks.values().flatten()
    }
}

impl RunLock {
    /// True if a shell between the process and the run is active, and so may be about to wait.
    pub(super) fn has_active_ancestor(&self) -> bool {
        let ancestors = self.process.ancestors();
        let mut between = ancestors.take_while(|ancestor| *ancestor != self.keeper);
        between.any(|ancestor| ancestor.is_shell() && ancestor.is_active())
    }

    /// True if its run does nothing but wait for the process: only keepers, their runs, and shells
    /// that wait for their one child lie between. Any other program may be doing other work.
    pub(super) fn awaits_process(&self) -> bool {
        let mut child = self.process;
        for parent in self.process.ancestors() {
            let awaits_child = if is_keeper(&parent) {
                // A keeper also adopts orphans, but its command is its first child.
                parent.children().first() == Some(&child)
            } else {
                is_keeper(&child) || parent.is_shell_waiting_for(child)
            };

            if !awaits_child || parent == self.keeper {
                return awaits_child;
            }
            child = parent;
        }
        false
    }
}

/// Returns those of `locks` that the driver's store has.
pub(super) async fn find_in_store(
    driver: &Driver,
    locks: Vec<&RunLock>,
) -> Result<Vec<OuterHold>, Error> {
    let mut reads = Vec::new();
    for lock in locks {
        reads.push(find_hold(driver, lock));
    }

    let holds: Vec<_> = stream::iter(reads)
        .buffered(MAX_CONCURRENCY)
        .try_collect()
        .await?;
    Ok(holds.into_iter().flatten().collect())
}

async fn find_hold(driver: &Driver, lock: &RunLock) -> Result<Option<OuterHold>, Error> {
    let state = driver.inspect(&lock.name).await?;
    let mut holders = state.holders.into_iter();
    let holder = holders.find(|holder| {
        holder.claim == Some(lock.claim)
            && matches!(holder.state, ClaimState::Live | ClaimState::Detached)
    });

    Ok(holder.map(|holder| {
        let is_part = |permits: &u32| Some(*permits) < state.permits;
        OuterHold {
            lock: lock.clone(),
            permits: holder.permits.filter(is_part).unwrap_or(u32::MAX),
            capacity: state.permits,
            holder: holder.client_info,
        }
    }))
}

fn is_keeper(process: &Process) -> bool {
    process.arguments().get(1).map(String::as_str) == Some(KEEPER_SUBCOMMAND)
}

/// Returns the terms and the locks of a keeper's own run. Its environment also has the locks of the
/// runs above it.
fn read_run(keeper: Process) -> (RunTerms, Vec<HeldEntry>) {
    let arguments = keeper.arguments();
    let environment = keeper.environment();

    // The first claim is in the environment, and the others precede the command.
    let others = arguments.iter().take_while(|argument| *argument != "--");
    let first_claim = environment.get("LEASEHOLD_CLAIM");
    let claims: BTreeSet<&String> = others.chain(first_claim).collect();

    let terms = environment.get(RunTerms::VARIABLE);
    let terms = terms.and_then(|terms| serde_json::from_str::<RunTerms>(terms).ok());
    let terms = terms.filter(|terms| Some(&terms.claim) == first_claim);

    // A long list continues in `LEASEHOLD_HELD_2` and so on.
    let lists = environment
        .iter()
        .filter(|(name, _)| name.starts_with(HELD_VARIABLE));
    let entries = lists.filter_map(|(_, list)| serde_json::from_str::<Vec<HeldEntry>>(list).ok());
    let own = entries
        .flatten()
        .filter(|entry| claims.contains(&entry.claim));
    (terms.unwrap_or_default(), own.collect())
}

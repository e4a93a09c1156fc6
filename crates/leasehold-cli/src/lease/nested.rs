//! Nested runs: a `leasehold run` inside another one joins its lock instead of deadlocking.
//!
//! `LEASEHOLD_HELD` lists the claims of the outer runs. The variable proves nothing, since it also
//! travels to other hosts, containers and users. So an inner run looks for the outer run's keeper
//! among its own ancestors. That keeper terminates all its descendants before the lease expires.

use crate::keeper::tree;
use crate::os::{Pid, own_pid};
use crate::store::Store;
use leasehold::ClaimId;
use serde::{Deserialize, Serialize};
use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::sleep;

const HELD_VARIABLE: &str = "LEASEHOLD_HELD";

/// Linux limits a variable to 128 KiB. A longer list continues in the next variable.
const MAX_VARIABLE_LEN: usize = 131_000;

/// How often an inner run checks on the outer keeper, and an outer run on its inner runs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A lock that an outer run holds: an entry of `LEASEHOLD_HELD`.
///
/// An inner run may be of another version, so the JSON names are fixed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OuterLock {
    pub name: String,
    /// The store, as [`encode_store`] formats it.
    pub store: String,
    /// The store's [`Store::context_hash`].
    #[serde(rename = "place")]
    pub context_hash: String,
    /// The store's [`Store::exact_fingerprint`].
    #[serde(rename = "exact")]
    pub exact_fingerprint: String,
    pub claim: String,
    /// The grant's token.
    pub token: u64,
    pub ttl_ms: u64,
    /// True if the run's keeper terminates its tree in time. False for `--on-lost warn`.
    #[serde(rename = "kills")]
    pub kill_on_loss: bool,
}

impl OuterLock {
    /// Returns the number of permits held; `None` for an exclusive hold.
    pub fn partial_permits(&self) -> Option<u32> {
        self.store
            .split_once('/')
            .map(|(_, permits)| permits.parse().unwrap_or(1))
    }

    /// Returns true if the lock is in `store`.
    fn is_in(&self, store: &Store) -> bool {
        let fingerprint = self.store.split('/').next().unwrap_or_default();

        fingerprint == store.fingerprint()
            && self.context_hash == store.context_hash()
            && self.exact_fingerprint == store.exact_fingerprint()
    }

    /// Returns true if this hold includes the `wanted` permits, where `None` means all.
    pub fn covers(&self, wanted: Option<u32>) -> bool {
        self.partial_permits()
            .is_none_or(|held| wanted.is_some_and(|count| count <= held))
    }
}

/// Returns the store's fingerprint, followed by the number of permits unless the hold is exclusive.
pub fn encode_store(store: &Store, partial_permits: Option<u32>) -> String {
    let permits = partial_permits.map_or(String::new(), |permits| format!("/{permits}"));
    store.fingerprint() + &permits
}

/// Returns the name of the variable with this index: `LEASEHOLD_HELD`, `LEASEHOLD_HELD_2`, …
fn variable_name(index: usize) -> String {
    if index == 0 {
        HELD_VARIABLE.into()
    } else {
        format!("{HELD_VARIABLE}_{}", index + 1)
    }
}

/// Returns the locks of the outer runs, according to the environment.
pub fn outer_locks() -> &'static [OuterLock] {
    static LOCKS: OnceLock<Vec<OuterLock>> = OnceLock::new();
    // A value in another version's format is ignored, so the lock is requested from the store.
    let read =
        |index| serde_json::from_str::<Vec<_>>(&std::env::var(variable_name(index)).ok()?).ok();
    LOCKS.get_or_init(|| (0..).map_while(read).flatten().collect())
}

/// Returns the variables of a command that runs inside `held`, the innermost lock last.
pub fn encode_variables(held: &[OuterLock]) -> Vec<(String, String)> {
    let mut lists: Vec<String> = Vec::new();
    for lock in held {
        let entry = serde_json::to_string(lock).expect("strings and numbers always serialise");
        match lists
            .last_mut()
            .filter(|list| list.len() + entry.len() < MAX_VARIABLE_LEN)
        {
            Some(list) => list.extend([",", &entry]),
            None => lists.push(entry),
        }
    }

    lists
        .iter()
        .enumerate()
        .map(|(index, list)| (variable_name(index), format!("[{list}]")))
        .collect()
}

/// The lock of an outer run, which this run uses.
#[derive(Clone, Debug)]
pub struct OuterRun {
    /// The lock.
    pub held: OuterLock,
    keeper: Pid,
}

impl OuterRun {
    /// Finds the outer run that holds `name` in `store`, if its keeper is our ancestor.
    pub fn find(name: &str, store: &Store) -> Option<OuterRun> {
        let held = outer_locks()
            .iter()
            .rfind(|held| held.name == name && held.is_in(store))?
            .clone();

        // The entry alone proves nothing. Only a keeper among our ancestors guards this process.
        let keeper = tree::ancestors(own_pid())
            .into_iter()
            .find(|&pid| tree::is_keeper_of(pid, &held.claim))?;
        Some(OuterRun { held, keeper })
    }

    /// Counts the other runs that have joined this outer run, by their keepers. `own_keeper` is
    /// left out.
    pub fn parallel_runs(&self, own_keeper: Pid) -> usize {
        let is_keeper = |pid: &Pid| tree::is_keeper_of(*pid, &self.held.claim);
        // A keeper has joined directly if the nearest keeper above it is the outer one. That leaves
        // out more deeply nested runs, and a keeper's child between fork and exec, which still
        // looks like a keeper.
        let has_joined =
            |pid: &Pid| tree::ancestors(*pid).into_iter().find(is_keeper) == Some(self.keeper);

        let others = tree::descendants(self.keeper)
            .into_iter()
            .filter(|pid| *pid != own_keeper);
        others.filter(is_keeper).filter(has_joined).count()
    }

    /// Waits until the outer keeper has exited. Cancel safe.
    pub async fn wait_for_exit(&self) {
        while tree::is_ancestor(self.keeper) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the outer keeper has exited or has lost the lock.
    pub async fn wait_for_loss(&self) {
        while tree::is_ancestor(self.keeper) && tree::is_keeper_of(self.keeper, &self.held.claim) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// True if the run that holds `claim` waits for this process.
pub fn is_outer_claim(claim: ClaimId) -> bool {
    let text = claim.to_string();
    outer_locks().iter().any(|held| held.claim == text) && is_below_run_of(claim)
}

/// True if a run with this claim would terminate this process, whatever its environment says.
pub fn is_below_run_of(claim: ClaimId) -> bool {
    let claim = claim.to_string();
    tree::ancestors(own_pid())
        .into_iter()
        .any(|pid| tree::is_keeper_of(pid, &claim))
}

/// Waits until no inner run below `keeper` uses one of `claims`. Cancel safe.
pub async fn wait_for_inner_runs(keeper: Pid, claims: &[String]) {
    // A walk of the tree can miss a run that is just being re-parented, so two walks in a row must
    // find none.
    let mut misses = 0;
    while misses < 2 {
        let uses_claim = |pid| claims.iter().any(|claim| tree::is_keeper_of(pid, claim));
        let is_used = tree::descendants(keeper).into_iter().any(uses_claim);
        misses = if is_used { 0 } else { misses + 1 };

        if misses < 2 {
            sleep(if is_used {
                POLL_INTERVAL
            } else {
                POLL_INTERVAL / 10
            })
            .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_locks_round_trip_through_environment() {
        let held = OuterLock {
            name: "a \"b\"".into(),
            store: "s".into(),
            context_hash: "p".into(),
            exact_fingerprint: "e".into(),
            claim: "c".into(),
            token: 7,
            ttl_ms: 30_000,
            kill_on_loss: true,
        };
        let (_, text) = encode_variables(std::slice::from_ref(&held)).remove(0);
        assert_eq!(
            serde_json::from_str::<Vec<OuterLock>>(&text).unwrap(),
            [held]
        );
    }

    #[test]
    fn entry_matches_only_its_own_store() {
        let store = Store::from_url("postgres://h/app?user=me@corp").unwrap();
        let entry = serde_json::json!({
            "name": "a",
            "store": store.fingerprint(),
            "place": store.context_hash(),
            "exact": store.exact_fingerprint(),
            "claim": "c",
            "token": 7,
            "ttl_ms": 30_000,
            "kills": true,
        });

        let held: OuterLock = serde_json::from_value(entry).unwrap();

        assert!(held.is_in(&store));
        assert!(!held.is_in(&Store::from_url("postgres://other/app").unwrap()));
        assert!(!held.is_in(&Store::from_url("postgres://other/app?user=me@corp").unwrap()));
    }

    #[test]
    fn inner_run_cannot_take_more_permits_than_outer() {
        let held = |permits| OuterLock {
            name: "a".into(),
            store: encode_store(&Store::from_url("redis://h").unwrap(), permits),
            context_hash: "p".into(),
            exact_fingerprint: "e".into(),
            claim: "c".into(),
            token: 7,
            ttl_ms: 30_000,
            kill_on_loss: true,
        };

        assert_eq!(
            (
                held(None).partial_permits(),
                held(Some(2)).partial_permits()
            ),
            (None, Some(2))
        );
        assert!(held(None).covers(None) && held(None).covers(Some(5)));
        assert!(held(Some(2)).covers(Some(2)));
        assert!(!held(Some(2)).covers(Some(3)) && !held(Some(2)).covers(None));
    }
}

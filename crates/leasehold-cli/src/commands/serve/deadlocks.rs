//! Finds likely deadlocks: cycles of processes that each wait for a lock that the next one holds.
//!
//! A store tracks clients, not threads, and a service may lead one election while it is a standby
//! in another. So a wait counts only if its client has published a notice that it is blocked.

use crate::monitor::{History, LockHistory, SeenClaim, Snapshot};
use leasehold::{ClaimInfo, ClaimState, Notice, ResourceName};
use std::collections::HashMap;
use std::time::Duration;

/// How long each wait in a cycle must last before the cycle is reported.
const STUCK: Duration = Duration::from_secs(10);

/// The tolerance when the start times of two claims are compared.
const SLACK: Duration = Duration::from_millis(500);

/// A waiter, and the holder that it waits for.
#[derive(Clone, Copy, Debug)]
pub struct WaitsFor<'h> {
    /// The lock.
    pub resource: &'h ResourceName,
    /// The waiter. Its client, or an outer run, is the holder of the previous edge.
    pub waiter: &'h SeenClaim,
    /// The holder.
    pub holder: &'h SeenClaim,
}

/// Finds the cycles among the waits that are known to block.
#[derive(Debug, Default)]
pub struct Deadlocks {
    /// For each blocked client, the clients that its wait blocks: itself and its outer runs.
    blocked: HashMap<u64, Vec<u64>>,
}

struct LongWait<'h> {
    resource: &'h ResourceName,
    lock: &'h LockHistory,
    waiter: &'h SeenClaim,
    /// False once it is known that no stuck holder prevents the grant.
    is_stuck: bool,
}

/// The long waits, and for each client the indices of the waits that block it.
#[derive(Default)]
struct WaitGraph<'h> {
    waits: Vec<LongWait<'h>>,
    blocking: HashMap<u64, Vec<usize>>,
}

impl Deadlocks {
    /// Reads the notices of a snapshot.
    pub fn new(snapshot: &Snapshot) -> Deadlocks {
        let notices =
            snapshot.notices.iter().filter_map(|(notice, by)| Some((notice, by.claim?.client())));
        let posters = notices.clone().filter(|(notice, _)| **notice == Notice::Blocked);
        let mut blocked: HashMap<_, _> = posters.map(|(_, own)| (own, vec![own])).collect();
        for (notice, own) in notices {
            // Earlier versions post this alone, also for a run in the background.
            if let (Notice::Inside(outer), Some(all)) = (notice, blocked.get_mut(&own)) {
                all.push(outer.client());
            }
        }
        Deadlocks { blocked }
    }

    /// Returns true if the waiter is known to be blocked. Any other waiter may be a standby.
    pub fn is_blocked(&self, waiter: &ClaimInfo) -> bool {
        waiter.claim.is_some_and(|claim| self.blocked.contains_key(&claim.client()))
    }

    /// Returns the cycles. Each starts with the lock whose name sorts first.
    pub fn cycles<'h>(&self, history: &'h History, now: Duration) -> Vec<Vec<WaitsFor<'h>>> {
        let mut graph = WaitGraph::default();
        for (resource, lock) in history.locks() {
            for waiter in lock.waits.iter().filter(|waiter| waiter.began + STUCK <= now) {
                let Some(all) = client(waiter).and_then(|own| self.blocked.get(&own)) else {
                    continue;
                };
                for &blocked in all {
                    graph.blocking.entry(blocked).or_default().push(graph.waits.len());
                }
                graph.waits.push(LongWait { resource, lock, waiter, is_stuck: true });
            }
        }
        graph.keep_stuck();
        graph.cycles()
    }
}

impl<'h> WaitGraph<'h> {
    /// Unmarks the waits that can finish, until only mutually dependent ones remain.
    fn keep_stuck(&mut self) {
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for at in 0..self.waits.len() {
                if self.waits[at].is_stuck && self.next(at).is_none() {
                    (self.waits[at].is_stuck, has_changed) = (false, true);
                }
            }
        }
    }

    /// Returns a stuck holder that prevents this grant, and the index of the holder's own wait.
    fn next(&self, at: usize) -> Option<(&'h SeenClaim, usize)> {
        let LongWait { lock, waiter, .. } = self.waits[at];
        let stuck = |holder: &'h SeenClaim| {
            let is_alive = matches!(holder.info.state, ClaimState::Live | ClaimState::Detached)
                && !holder.has_stopped_renewing();
            let owner =
                client(holder).filter(|&owner| is_alive && Some(owner) != client(waiter))?;
            let blocks = |&&next: &&usize| {
                self.waits[next].is_stuck && holder.began <= self.waits[next].waiter.began + SLACK
            };
            Some((holder, *self.blocking.get(&owner)?.iter().find(blocks)?))
        };
        let permits = |claim: &SeenClaim| claim.info.permits.unwrap_or(1);
        let mut stuck = lock.holds.iter().filter_map(stuck).peekable();
        let first = *stuck.peek()?;
        let taken: u32 = stuck.map(|(holder, _)| permits(holder)).sum();
        (taken.saturating_add(permits(waiter)) > lock.permits.unwrap_or(1)).then_some(first)
    }

    fn cycles(&self) -> Vec<Vec<WaitsFor<'h>>> {
        let mut cycles = Vec::new();
        // For each wait: the start of the first walk that reached it, and its position in that
        // walk.
        let mut reached = vec![None; self.waits.len()];
        for start in (0..self.waits.len()).filter(|&at| self.waits[at].is_stuck) {
            let (mut at, mut path) = (start, Vec::new());
            while let (None, Some((holder, next))) = (reached[at], self.next(at)) {
                let LongWait { resource, waiter, .. } = self.waits[at];
                reached[at] = Some((start, path.len()));
                path.push(WaitsFor { resource, waiter, holder });
                at = next;
            }
            if let Some((_, entry)) = reached[at].filter(|&(walk, _)| walk == start) {
                let mut cycle = path.split_off(entry);
                let first = (0..cycle.len()).min_by_key(|&at| cycle[at].resource.as_str());
                cycle.rotate_left(first.unwrap_or(0));
                cycles.push(cycle);
            }
        }
        cycles
    }
}

fn client(claim: &SeenClaim) -> Option<u64> {
    Some(claim.info.claim?.client())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::fixtures::{claim, lock_of, snapshot};
    use leasehold::{ClaimId, Inspection};

    /// A client, and the age of its claim in seconds.
    type Aged = (u64, u64);

    fn lock(name: &str, holders: &[Aged], waiters: &[Aged]) -> Inspection {
        let all =
            |aged: &[Aged]| aged.iter().map(|it| claim(it.0, it.1, [it.1 * 1000, 0])).collect();
        lock_of(name, all(holders), all(waiters))
    }

    /// Returns each cycle's locks. Clients below 10 are blocked. `nested` has (outer, inner) pairs.
    fn cycles(all: Vec<Inspection>, nested: &[(u64, u64)]) -> Vec<String> {
        let by = |client| claim(client, 1, [0, 0]);
        let inside = nested.iter().map(|it| (Notice::Inside(ClaimId::new(it.0, 1)), by(it.1)));
        let notices = inside.chain((0..10).map(|client| (Notice::Blocked, by(client)))).collect();
        let snapshot = Snapshot { notices, ..snapshot(1_000_000, all) };
        let mut history = History::new(STUCK);
        history.absorb(&snapshot);
        let names =
            |cycle: Vec<WaitsFor>| cycle.iter().map(|step| step.resource.as_str()).collect();
        let deadlocks = Deadlocks::new(&snapshot);
        deadlocks.cycles(&history, snapshot.when.answered).into_iter().map(names).collect()
    }

    fn crosswise(held: u64, waited: u64) -> Vec<Inspection> {
        vec![lock("b", &[(2, held)], &[(1, waited)]), lock("a", &[(1, held)], &[(2, waited)])]
    }

    #[test]
    fn a_cycle_is_reported_once_it_has_lasted_and_without_its_bystanders() {
        let three = vec![
            lock("c", &[(3, 20)], &[(2, 15), (9, 15)]),
            lock("a", &[(1, 20)], &[(3, 15)]),
            lock("b", &[(2, 20)], &[(1, 15)]),
            lock("d", &[(9, 20)], &[(8, 15)]),
        ];

        assert_eq!(cycles(crosswise(20, 9), &[]), [""; 0]);
        assert_eq!(cycles(crosswise(20, 10), &[]), ["ab"]);
        assert_eq!(cycles(three, &[]), ["abc"]);
    }

    #[test]
    fn a_nested_run_blocks_the_run_around_it() {
        let all = || vec![lock("a", &[(1, 20)], &[(4, 15)]), lock("b", &[(2, 20)], &[(3, 15)])];

        assert_eq!(cycles(all(), &[(1, 3)]), [""; 0]);
        assert_eq!(cycles(all(), &[(1, 3), (2, 4)]), ["ab"]);
    }

    #[test]
    fn a_cycle_through_a_client_that_may_not_be_blocked_is_none() {
        let all = vec![lock("a", &[(1, 900)], &[(11, 800)]), lock("b", &[(11, 900)], &[(1, 800)])];

        assert_eq!(cycles(all, &[(11, 11)]), [""; 0]);
    }

    #[test]
    fn a_semaphore_is_deadlocked_only_if_stuck_holders_leave_too_few_permits() {
        let wanting = |permits| {
            let mut pool = lock("a", &[(1, 20), (3, 20)], &[(2, 15)]);
            (pool.permits, pool.waiters[0].permits) = (Some(2), Some(permits));
            cycles(vec![pool, lock("b", &[(2, 20)], &[(1, 15)])], &[])
        };

        assert_eq!((wanting(1), wanting(2)), (vec![], vec!["ab".to_owned()]));
    }
}

//! Finds likely deadlocks: cycles of processes that each wait for a lock that the next one holds.
//!
//! A store tracks clients, not threads. A service may lead one election while it is a *standby* in
//! another, where it waits without holding up its work. So a wait counts only if its client has
//! published `Notice::Blocked`. A nested `leasehold run` also publishes `Notice::Inside` for each
//! *outer run* that waits for it, and so cannot release its own locks.
//!
//! The search first assumes that every such long wait is *stuck*, and clears each one that no stuck
//! holder prevents. It then follows the remaining waits from holder to holder.

use crate::monitor::{LockTracker, Snapshot, TrackedClaim, Tracker};
use leasehold::internal::Notice;
use leasehold::{ClaimInfo, ClaimState, ResourceName};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

/// How long each wait in a cycle must last before the cycle is reported.
const MIN_WAIT_TIME: Duration = Duration::from_secs(10);

/// The tolerance when the start times of two claims are compared.
const MAX_START_SKEW: Duration = Duration::from_millis(500);

/// A waiter, and the holder that it waits for.
#[derive(Clone, Copy, Debug)]
pub struct WaitEdge<'h> {
    /// The lock.
    pub resource: &'h ResourceName,
    /// The waiter. Its client, or an outer run, is the holder of the previous edge.
    pub waiter: &'h TrackedClaim,
    /// The holder.
    pub holder: &'h TrackedClaim,
}

/// Finds the cycles among the waits that are known to block.
#[derive(Debug, Default)]
pub struct DeadlockDetector {
    /// For each blocked client, the clients that its wait blocks: itself and its outer runs.
    blocked: HashMap<u64, Vec<u64>>,
}

struct LongWait<'h> {
    resource: &'h ResourceName,
    /// The holds of the lock, or of the members of the pool.
    holds: Rc<[&'h TrackedClaim]>,
    /// The permits that those holds share.
    capacity: u32,
    /// How many of them must be free for this waiter.
    needed: u32,
    waiter: &'h TrackedClaim,
    /// False once it is known that no stuck holder prevents the grant.
    is_stuck: bool,
}

/// The long waits, and for each client the indices of the waits that block it.
#[derive(Default)]
struct WaitGraph<'h> {
    waits: Vec<LongWait<'h>>,
    blocking: HashMap<u64, Vec<usize>>,
}

impl DeadlockDetector {
    /// Reads the notices of a snapshot.
    pub fn new(snapshot: &Snapshot) -> DeadlockDetector {
        let notices = snapshot
            .notices
            .iter()
            .filter_map(|(notice, info)| Some((notice, info.claim?.client())));

        let posters = notices
            .clone()
            .filter(|(notice, _)| **notice == Notice::Blocked);
        let mut blocked: HashMap<_, _> = posters.map(|(_, id)| (id, vec![id])).collect();

        for (notice, id) in notices {
            // `Inside` counts only together with `Blocked`, which a run publishes last.
            if let (Notice::Inside(outer), Some(clients)) = (notice, blocked.get_mut(&id)) {
                clients.push(outer.client());
            }
        }

        DeadlockDetector { blocked }
    }

    /// Returns true if the waiter is known to be blocked. Any other waiter may be a standby.
    pub fn is_blocked(&self, waiter: &ClaimInfo) -> bool {
        waiter
            .claim
            .is_some_and(|claim| self.blocked.contains_key(&claim.client()))
    }

    /// Returns the cycles. Each starts with the lock whose name sorts first.
    pub fn cycles<'h>(&self, tracker: &'h Tracker, now: Duration) -> Vec<Vec<WaitEdge<'h>>> {
        let mut graph = WaitGraph::default();
        for (resource, lock) in tracker.locks() {
            let mut rivals = None;
            let mut needed = 0;
            for waiter in &lock.waits {
                // In a pool, one that needs several members also holds up those behind it.
                let ahead = if lock.pool_size.is_some() { needed } else { 0 };
                needed = permits(waiter).max(ahead);
                if now < waiter.began + MIN_WAIT_TIME {
                    continue;
                }

                let Some(clients) = client_id(waiter).and_then(|id| self.blocked.get(&id)) else {
                    continue;
                };

                for &blocked in clients {
                    graph
                        .blocking
                        .entry(blocked)
                        .or_default()
                        .push(graph.waits.len());
                }
                let (holds, capacity) = rivals
                    .get_or_insert_with(|| holds_and_capacity(tracker, resource, lock))
                    .clone();
                graph.waits.push(LongWait {
                    resource,
                    holds,
                    capacity,
                    needed,
                    waiter,
                    is_stuck: true,
                });
            }
        }

        graph.retain_stuck();
        graph.cycles()
    }
}

impl<'h> WaitGraph<'h> {
    /// Unmarks the waits that can finish, until only mutually dependent ones remain.
    fn retain_stuck(&mut self) {
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for index in 0..self.waits.len() {
                if self.waits[index].is_stuck && self.blocker(index).is_none() {
                    self.waits[index].is_stuck = false;
                    has_changed = true;
                }
            }
        }
    }

    /// Returns a stuck holder that prevents this grant, and the index of the holder's own wait.
    fn blocker(&self, index: usize) -> Option<(&'h TrackedClaim, usize)> {
        let LongWait {
            ref holds,
            capacity,
            needed,
            waiter,
            ..
        } = self.waits[index];

        // A holder is stuck if its lease will not just expire, and its client is blocked by a stuck
        // wait that began after this hold. A holder in the waiter's own client does not count.
        let if_stuck = |holder: &'h TrackedClaim| {
            let is_alive = matches!(holder.info.state, ClaimState::Live | ClaimState::Detached)
                && !holder.has_stopped_renewing();
            let owner =
                client_id(holder).filter(|&owner| is_alive && Some(owner) != client_id(waiter))?;
            let blocks = |&&next: &&usize| {
                self.waits[next].is_stuck
                    && holder.began <= self.waits[next].waiter.began + MAX_START_SKEW
            };
            Some((holder, *self.blocking.get(&owner)?.iter().find(blocks)?))
        };

        // The waiter is stuck only if the permits of the stuck holders alone leave too few for it.
        let mut stuck = holds.iter().copied().filter_map(if_stuck).peekable();
        let first = *stuck.peek()?;
        let taken: u32 = stuck.map(|(holder, _)| permits(holder)).sum();
        (taken.saturating_add(needed) > capacity).then_some(first)
    }

    fn cycles(&self) -> Vec<Vec<WaitEdge<'h>>> {
        let mut cycles = Vec::new();
        // For each wait: the start of the first walk that reached it, and its position in that
        // walk.
        let mut visited = vec![None; self.waits.len()];

        for start in (0..self.waits.len()).filter(|&index| self.waits[index].is_stuck) {
            let mut index = start;
            let mut path = Vec::new();
            while let (None, Some((holder, next))) = (visited[index], self.blocker(index)) {
                let LongWait {
                    resource, waiter, ..
                } = self.waits[index];
                visited[index] = Some((start, path.len()));
                path.push(WaitEdge {
                    resource,
                    waiter,
                    holder,
                });
                index = next;
            }

            // A walk that runs into an earlier walk has found no new cycle.
            if let Some((_, entry)) = visited[index].filter(|&(walk, _)| walk == start) {
                let mut cycle = path.split_off(entry);
                let first = (0..cycle.len()).min_by_key(|&index| cycle[index].resource.as_str());
                cycle.rotate_left(first.unwrap_or(0));
                cycles.push(cycle);
            }
        }

        cycles
    }
}

/// A pool counts as a semaphore whose permits are its members. If more locks are named like members
/// than it has, it is unknown which are its own, so all of them count.
fn holds_and_capacity<'h>(
    tracker: &'h Tracker,
    resource: &'h ResourceName,
    lock: &'h LockTracker,
) -> (Rc<[&'h TrackedClaim]>, u32) {
    let Some(size) = lock.pool_size else {
        return (lock.holds.iter().collect(), lock.permits.unwrap_or(1));
    };

    let members = tracker.members(resource.as_str());
    let mutexes = members.filter(|(_, member)| member.permits.is_none());
    let holds: Rc<[_]> = mutexes
        .filter_map(|(_, member)| member.holds.first())
        .collect();
    let capacity = size.max(holds.len().try_into().unwrap_or(u32::MAX));
    (holds, capacity)
}

fn permits(claim: &TrackedClaim) -> u32 {
    claim.info.permits.unwrap_or(1)
}

fn client_id(claim: &TrackedClaim) -> Option<u64> {
    Some(claim.info.claim?.client())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::fixtures::{claim, lock_with, snapshot};
    use leasehold::{ClaimId, Inspection};

    /// A client, and the age of its claim in seconds.
    type IdAge = (u64, u64);

    fn lock(name: &str, holders: &[IdAge], waiters: &[IdAge]) -> Inspection {
        let infos = |ages: &[IdAge]| {
            ages.iter()
                .map(|age| claim(age.0, age.1, age.1 * 1000, 0))
                .collect()
        };
        lock_with(name, infos(holders), infos(waiters))
    }

    /// Returns each cycle's locks. Clients below 10 are blocked. `nested` has (outer, inner) pairs.
    fn cycles(locks: Vec<Inspection>, nested: &[(u64, u64)]) -> Vec<String> {
        let info = |client| claim(client, 1, 0, 0);
        let inside = nested
            .iter()
            .map(|pair| (Notice::Inside(ClaimId::new(pair.0, 1)), info(pair.1)));
        let notices = inside
            .chain((0..10).map(|client| (Notice::Blocked, info(client))))
            .collect();
        let snapshot = Snapshot {
            notices,
            ..snapshot(1_000_000, locks)
        };
        let mut tracker = Tracker::new(MIN_WAIT_TIME);
        tracker.update(&snapshot);
        let names =
            |cycle: Vec<WaitEdge>| cycle.iter().map(|step| step.resource.as_str()).collect();
        let deadlocks = DeadlockDetector::new(&snapshot);
        deadlocks
            .cycles(&tracker, snapshot.time.received)
            .into_iter()
            .map(names)
            .collect()
    }

    fn two_lock_cycle(held: u64, waited: u64) -> Vec<Inspection> {
        vec![
            lock("b", &[(2, held)], &[(1, waited)]),
            lock("a", &[(1, held)], &[(2, waited)]),
        ]
    }

    #[test]
    fn cycle_is_reported_after_delay_without_other_waiters() {
        let three_locks = vec![
            lock("c", &[(3, 20)], &[(2, 15), (9, 15)]),
            lock("a", &[(1, 20)], &[(3, 15)]),
            lock("b", &[(2, 20)], &[(1, 15)]),
            lock("d", &[(9, 20)], &[(8, 15)]),
        ];

        assert_eq!(cycles(two_lock_cycle(20, 9), &[]), [""; 0]);
        assert_eq!(cycles(two_lock_cycle(20, 10), &[]), ["ab"]);
        assert_eq!(cycles(three_locks, &[]), ["abc"]);
    }

    #[test]
    fn nested_run_blocks_outer_run() {
        let locks = || {
            vec![
                lock("a", &[(1, 20)], &[(4, 15)]),
                lock("b", &[(2, 20)], &[(3, 15)]),
            ]
        };

        assert_eq!(cycles(locks(), &[(1, 3)]), [""; 0]);
        assert_eq!(cycles(locks(), &[(1, 3), (2, 4)]), ["ab"]);
    }

    #[test]
    fn cycle_through_possible_standby_is_ignored() {
        let locks = vec![
            lock("a", &[(1, 900)], &[(11, 800)]),
            lock("b", &[(11, 900)], &[(1, 800)]),
        ];

        assert_eq!(cycles(locks, &[(11, 11)]), [""; 0]);
    }

    #[test]
    fn pool_deadlocks_only_if_too_few_members_remain() {
        // Client 1 has a member, and waits for the lock of client 2. Client 30 is not blocked.
        let is_deadlock = |size, count, others: &[&str]| {
            let mut pool = lock("gpu", &[], &[(2, 15)]);
            pool.pool_size = Some(size);
            pool.waiters[0].permits = Some(count);
            let mut locks = vec![
                pool,
                lock("gpu:0", &[(1, 20)], &[]),
                lock("data", &[(2, 20)], &[(1, 15)]),
            ];
            locks.extend(others.iter().map(|name| lock(name, &[(30, 20)], &[])));
            cycles(locks, &[]) == ["datagpu"]
        };

        assert!(is_deadlock(1, 1, &["gpus"]));
        assert!(is_deadlock(2, 2, &["gpu:1"]));
        assert!(!is_deadlock(2, 1, &["gpu:1"]));
        assert!(!is_deadlock(1, 1, &["gpu:1"]), "the list may have either");
    }

    #[test]
    fn nested_run_behind_a_waiter_for_the_whole_pool_deadlocks() {
        let cycles_for = |count| {
            let mut pool = lock("gpu", &[], &[(30, 16), (2, 15)]);
            pool.pool_size = Some(4);
            pool.waiters[0].permits = Some(count);
            cycles(vec![pool, lock("gpu:0", &[(1, 20)], &[])], &[(1, 2)])
        };

        assert_eq!([3, 4].map(cycles_for), [vec![], vec!["gpu"]]);
    }

    #[test]
    fn semaphore_deadlocks_only_if_too_few_permits_remain() {
        let cycles_for = |permits| {
            let mut pool = lock("a", &[(1, 20), (3, 20)], &[(2, 15)]);
            pool.permits = Some(2);
            pool.waiters[0].permits = Some(permits);
            cycles(vec![pool, lock("b", &[(2, 20)], &[(1, 15)])], &[])
        };

        assert_eq!(
            (cycles_for(1), cycles_for(2)),
            (vec![], vec!["ab".to_owned()])
        );
    }
}

//! Finds likely deadlocks: processes that each hold a lock and wait for the next one's. Pure.
//!
//! A store knows clients, not threads. A cycle of clients is a deadlock only if in each of them the
//! waiting thread is also the holding one, so the cycle has to last.

use crate::monitor::{History, LockHistory, SeenClaim, Snapshot};
use leasehold::{ClaimState, Notice, ResourceName};
use std::collections::HashMap;
use std::time::Duration;

/// How long each wait of a cycle has lasted before it is reported.
const STUCK: Duration = Duration::from_secs(10);

/// The same for a client that uses locks from several threads: another one may yet release.
const STUCK_CONCURRENT: Duration = Duration::from_secs(300);

/// How long a client counts as concurrent after it was last seen so.
const REMEMBERED: Duration = Duration::from_secs(600);

/// The start times of two claims may be off by this much.
const SLACK: Duration = Duration::from_millis(500);

/// A waiter, and the holder that it waits for.
#[derive(Clone, Copy, Debug)]
pub struct WaitsFor<'h> {
    /// The lock.
    pub resource: &'h ResourceName,
    /// The waiter. It, or a run around it, is the holder of the previous step.
    pub waiter: &'h SeenClaim,
    /// The holder.
    pub holder: &'h SeenClaim,
}

/// What earlier inspections have shown about clients.
#[derive(Debug, Default)]
pub struct Deadlocks {
    /// When each client was last seen to use locks from several threads.
    concurrent: HashMap<u64, Duration>,
    /// The clients of the runs around each nested run.
    outer_runs: HashMap<u64, Vec<u64>>,
}

/// A wait that has lasted long enough.
struct LongWait<'h> {
    resource: &'h ResourceName,
    lock: &'h LockHistory,
    waiter: &'h SeenClaim,
    /// False once it is known to wait for a holder that is not stuck.
    is_stuck: bool,
}

/// The long waits, and the indices of those that block each client.
#[derive(Default)]
struct WaitGraph<'h> {
    waits: Vec<LongWait<'h>>,
    blocking: HashMap<u64, Vec<usize>>,
}

impl Deadlocks {
    /// Learns about clients from a snapshot that `history` has absorbed.
    pub fn absorb(&mut self, snapshot: &Snapshot, history: &History) {
        let now = snapshot.when.answered;
        self.outer_runs.clear();
        for (notice, poster) in &snapshot.notices {
            if let (Notice::Inside(outer), Some(inner)) = (notice, poster.claim) {
                if inner.client() == outer.client() {
                    // Its agent has seen it acquire other locks while it waits.
                    self.concurrent.insert(inner.client(), now);
                } else {
                    self.outer_runs.entry(inner.client()).or_default().push(outer.client());
                }
            }
        }
        // A client with one thread neither waits twice, nor gets a lock while it waits.
        let mut waiting = HashMap::new();
        for wait in history.locks().flat_map(|(_, lock)| &lock.waits) {
            let twice = client(wait).filter(|&client| waiting.insert(client, wait.began).is_some());
            self.concurrent.extend(twice.map(|client| (client, now)));
        }
        for hold in history.locks().flat_map(|(_, lock)| &lock.holds) {
            let is_later =
                |client: &u64| waiting.get(client).is_some_and(|&wait| wait + SLACK < hold.began);
            self.concurrent.extend(client(hold).filter(is_later).map(|client| (client, now)));
        }
        self.concurrent.retain(|_, seen| *seen + REMEMBERED > now);
    }

    /// Returns the cycles. Each starts with its first lock by name.
    pub fn cycles<'h>(&self, history: &'h History, now: Duration) -> Vec<Vec<WaitsFor<'h>>> {
        let mut graph = WaitGraph::default();
        for (resource, lock) in history.locks() {
            for waiter in &lock.waits {
                let Some(own) = client(waiter) else { continue };
                let least =
                    if self.concurrent.contains_key(&own) { STUCK_CONCURRENT } else { STUCK };
                if waiter.began + least > now {
                    continue;
                }
                for &blocked in self.outer_runs.get(&own).into_iter().flatten().chain([&own]) {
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
    /// Clears the waits that will end, until only those are left that depend on each other.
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

    /// Returns a stuck holder that keeps this wait from ending, and the wait that blocks the holder.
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
        // The start of the walk that reached each wait first.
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
    use crate::monitor::SnapshotTime;
    use leasehold::{ClaimId, ClaimInfo, Inspection};

    /// A client, and the age of its claim in seconds.
    type Aged = (u64, u64);

    fn lock(name: &str, holders: &[Aged], waiters: &[Aged]) -> Inspection {
        let claim = |&(client, age): &Aged| {
            let mut info = ClaimInfo::default();
            info.claim = Some(ClaimId::new(client, age));
            info.since = Some(Duration::from_secs(age));
            info
        };
        let mut lock = Inspection::free(ResourceName::new(name).unwrap());
        lock.holders.extend(holders.iter().map(claim));
        lock.waiters.extend(waiters.iter().map(claim));
        lock
    }

    /// Returns the locks of each cycle. `nested` has an outer and an inner client in each pair.
    fn cycles(all: Vec<Inspection>, nested: &[(u64, u64)]) -> Vec<String> {
        let notice = |&(outer, inner): &(u64, u64)| {
            (
                Notice::Inside(ClaimId::new(outer, 1)),
                lock("n", &[(inner, 1)], &[]).holders.remove(0),
            )
        };
        let now = Duration::from_secs(1000);
        let when = SnapshotTime { requested: now, answered: now };
        let notices = nested.iter().map(notice).collect();
        let snapshot = Snapshot { when, all, notices, ..Snapshot::default() };
        let (mut history, mut deadlocks) = (History::new(STUCK), Deadlocks::default());
        history.absorb(&snapshot);
        deadlocks.absorb(&snapshot, &history);
        let names =
            |cycle: Vec<WaitsFor>| cycle.iter().map(|step| step.resource.as_str()).collect();
        deadlocks.cycles(&history, now).into_iter().map(names).collect()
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
    fn a_client_with_several_threads_is_given_minutes() {
        let with_more = |waited, more| cycles([crosswise(400, waited), vec![more]].concat(), &[]);

        assert_eq!(cycles(crosswise(15, 60), &[]), [""; 0]);
        assert_eq!(with_more(60, lock("c", &[(1, 1)], &[])), [""; 0]);
        assert_eq!(with_more(60, lock("c", &[(7, 90)], &[(2, 1)])), [""; 0]);
        assert_eq!(with_more(300, lock("c", &[(1, 1)], &[])), ["ab"]);
        assert_eq!(cycles(vec![lock("a", &[(1, 400)], &[(1, 350)])], &[]), [""; 0]);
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

    #[test]
    fn a_client_that_its_agent_reports_as_concurrent_is_given_minutes() {
        assert_eq!(cycles(crosswise(400, 60), &[(1, 1)]), [""; 0]);
        assert_eq!(cycles(crosswise(400, 300), &[(1, 1)]), ["ab"]);
    }
}

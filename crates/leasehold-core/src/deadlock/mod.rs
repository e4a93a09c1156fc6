//! Decides which waits are deadlocked, and which of them must fail.
//!
//! A *wait* is an acquire without a timeout. It *blocks* a hold that cannot be released before the
//! wait ends. A wait is *stuck* if the holds that stuck waits block leave too few permits for it,
//! or if it is queued behind a stuck wait. A pool counts as a semaphore, and a wait for the
//! caller's own hold needs no rule of its own.
//!
//! A *knot* is a set of stuck waits that block each other without the help of any other wait. All
//! its members find the same set, since each of them sees all waits that it depends on.

#[cfg(test)]
mod tests;

use crate::claim::ClaimId;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

/// So many of a knot's oldest holders are compared as victims, since each costs a pass over it.
const MAX_VICTIM_CANDIDATES: usize = 16;

/// Identifies a wait among all clients.
pub type WaitId = u64;

/// Identifies a lock or a pool among all clients.
pub type LockKey = u64;

/// An acquire that has waited for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The lock that it waits for.
    pub wants: LockKey,
    /// How many permits others can keep while it is granted.
    pub room: u32,
    /// An earlier waiter for more permits, which it cannot pass.
    pub behind: Option<WaitId>,
    /// When it began, on any clock. This only chooses among equal victims.
    pub began_at: u64,
    /// False if its caller may give up.
    pub is_certain: bool,
}

/// A hold that a wait blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockedHold {
    /// Its lock.
    pub lock: LockKey,
    /// Its claim. Several waits can block one hold.
    pub claim: ClaimId,
    /// Its permits; `u32::MAX` for all.
    pub permits: u32,
    /// The wait that blocks it.
    pub wait: WaitId,
    /// False if the hold may be released before that wait ends.
    pub is_certain: bool,
}

/// Waits that block each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Knot {
    /// Its members.
    pub waits: BTreeSet<WaitId>,
    /// True if it lasts until one of them fails.
    pub is_certain: bool,
}

/// One edge of a cycle: `waiter` cannot be granted before `blocker` has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Edge {
    /// The wait that is held up.
    pub waiter: WaitId,
    /// The wait that holds it up.
    pub blocker: WaitId,
    /// The hold that `blocker` blocks; `None` if it is ahead in the queue instead.
    pub hold: Option<ClaimId>,
}

/// Waits, and the holds that they block.
#[derive(Clone, Debug, Default)]
pub struct WaitGraph {
    waits: BTreeMap<WaitId, Wait>,
    holds: BTreeMap<LockKey, Vec<BlockedHold>>,
}

impl WaitGraph {
    /// Adds a wait, or replaces it.
    pub fn add_wait(&mut self, id: WaitId, wait: Wait) {
        self.waits.insert(id, wait);
    }

    /// Adds a hold. It counts once its wait is added too.
    pub fn add_hold(&mut self, hold: BlockedHold) {
        self.holds.entry(hold.lock).or_default().push(hold);
    }

    /// Returns the certain knots, and then those that need a wait or a hold that is only likely.
    /// No wait is in two of them.
    pub fn knots(&self) -> Vec<Knot> {
        let certain = self.view(true).knots();
        let mut likely = self.view(false).knots();
        likely.retain(|knot| {
            certain
                .iter()
                .all(|other| other.waits.is_disjoint(&knot.waits))
        });

        [certain, likely].concat()
    }

    /// Returns the holder whose failure frees the most waits. Among equals it is the oldest wait, so
    /// that a victim that retries at once is not chosen again.
    pub fn victim(&self, knot: &Knot) -> Option<WaitId> {
        let view = self.view(knot.is_certain);
        let obstacles: BTreeSet<Obstacle> = view.obstacles(&knot.waits).into_values().collect();
        let holders: BTreeSet<(u64, WaitId)> = obstacles
            .into_iter()
            .flat_map(|obstacle| view.blockers(obstacle, &knot.waits))
            .filter(|(_, hold)| hold.is_some())
            .map(|(blocker, _)| (self.waits[&blocker].began_at, blocker))
            .collect();

        let still_stuck = |victim: &WaitId| {
            let mut others = knot.waits.clone();
            others.remove(victim);
            view.keep_stuck(others).len()
        };
        let oldest = holders.into_iter().take(MAX_VICTIM_CANDIDATES);
        oldest.map(|(_, wait)| wait).min_by_key(still_stuck)
    }

    /// Returns the shortest cycle from the wait `start` of a knot back to it.
    pub fn cycle(&self, knot: &Knot, start: WaitId) -> Vec<Edge> {
        let view = self.view(knot.is_certain);
        let reached_by = view.search(start, &knot.waits, &view.obstacles(&knot.waits));

        let mut cycle = Vec::new();
        let mut wait = start;
        while let Some(edge) = reached_by.get(&wait) {
            cycle.push(*edge);
            wait = edge.waiter;
            if wait == start {
                break;
            }
        }

        cycle.reverse();
        cycle
    }

    fn view(&self, is_certain: bool) -> GraphView<'_> {
        GraphView {
            graph: self,
            is_certain,
        }
    }
}

/// What prevents a wait's grant. Hundreds of waits can share one, and a search follows it once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    /// The holds of this lock leave too few permits.
    Holds(LockKey),
    /// This wait is ahead in the queue.
    Ahead(WaitId),
}

/// The whole graph, or only its certain waits and holds.
struct GraphView<'g> {
    graph: &'g WaitGraph,
    is_certain: bool,
}

impl GraphView<'_> {
    fn knots(&self) -> Vec<Knot> {
        let waits = self.graph.waits.iter();
        let counted = waits.filter(|(_, wait)| wait.is_certain || !self.is_certain);
        let mut unsorted = alloc::vec![counted.map(|(id, _)| *id).collect::<BTreeSet<_>>()];

        // Each turn splits off the waits that reach the first one, and that it reaches.
        let mut knots = Vec::new();
        while let Some(waits) = unsorted.pop() {
            let stuck = self.keep_blocking(self.keep_stuck(waits));
            let Some(first) = stuck.first() else {
                continue;
            };

            let component = self.component(*first, &stuck);
            if component == stuck {
                knots.push(Knot {
                    waits: stuck,
                    is_certain: self.is_certain,
                });
            } else {
                unsorted.push(&stuck - &component);
                unsorted.push(component);
            }
        }

        knots
    }

    /// Removes the waits that can end, until each remaining one is held up by the others.
    fn keep_stuck(&self, mut waits: BTreeSet<WaitId>) -> BTreeSet<WaitId> {
        let mut waiters: BTreeMap<LockKey, Vec<WaitId>> = BTreeMap::new();
        for id in &waits {
            let wants = self.graph.waits[id].wants;
            waiters.entry(wants).or_default().push(*id);
        }
        let mut blocked_locks: BTreeMap<WaitId, Vec<LockKey>> = BTreeMap::new();
        for hold in waiters.keys().flat_map(|lock| self.holds_of(*lock, &waits)) {
            blocked_locks.entry(hold.wait).or_default().push(hold.lock);
        }

        // The end of a wait only matters to the waiters of its own lock and of those that it blocks.
        let mut changed: BTreeSet<LockKey> = waiters.keys().copied().collect();
        while let Some(lock) = changed.pop_first() {
            let taken = self.taken(lock, &waits);
            for id in &waiters[&lock] {
                let wait = &self.graph.waits[id];
                let is_behind = wait.behind.is_some_and(|ahead| waits.contains(&ahead));
                if taken <= wait.room && !is_behind && waits.remove(id) {
                    changed.insert(lock);
                    changed.extend(blocked_locks.get(id).into_iter().flatten());
                }
            }
        }

        waits
    }

    /// Removes the bystanders, which hold up no other wait. There can be thousands, and each would
    /// otherwise take a turn of its own.
    fn keep_blocking(&self, stuck: BTreeSet<WaitId>) -> BTreeSet<WaitId> {
        let waits = stuck.iter().map(|id| &self.graph.waits[id]);
        let wanted: BTreeSet<LockKey> = waits.clone().map(|wait| wait.wants).collect();

        let holds = wanted.iter().flat_map(|lock| self.holds_of(*lock, &stuck));
        let ahead = waits.filter_map(|wait| wait.behind);
        let blocking = holds.map(|hold| hold.wait).chain(ahead);
        blocking.filter(|wait| stuck.contains(wait)).collect()
    }

    /// Returns `start`, and the waits that share a cycle with it.
    fn component(&self, start: WaitId, waits: &BTreeSet<WaitId>) -> BTreeSet<WaitId> {
        let obstacles = self.obstacles(waits);
        let mut waiters: BTreeMap<Obstacle, Vec<WaitId>> = BTreeMap::new();
        for wait in self.search(start, waits, &obstacles).into_keys() {
            if let Some(obstacle) = obstacles.get(&wait) {
                waiters.entry(*obstacle).or_default().push(wait);
            }
        }
        let mut caused_by: BTreeMap<WaitId, Vec<Obstacle>> = BTreeMap::new();
        for obstacle in waiters.keys() {
            for (blocker, _) in self.blockers(*obstacle, waits) {
                caused_by.entry(blocker).or_default().push(*obstacle);
            }
        }

        let mut component = BTreeSet::from([start]);
        let mut unvisited = alloc::vec![start];
        while let Some(wait) = unvisited.pop() {
            for obstacle in caused_by.remove(&wait).unwrap_or_default() {
                let found = waiters.remove(&obstacle).unwrap_or_default();
                unvisited.extend(found.into_iter().filter(|wait| component.insert(*wait)));
            }
        }
        component
    }

    /// Searches breadth first. Returns the edge by which each wait is reached from `start`.
    fn search(
        &self,
        start: WaitId,
        waits: &BTreeSet<WaitId>,
        obstacles: &BTreeMap<WaitId, Obstacle>,
    ) -> BTreeMap<WaitId, Edge> {
        let mut reached_by = BTreeMap::new();
        let mut followed = BTreeSet::new();
        let mut unvisited = VecDeque::from([start]);
        while let Some(waiter) = unvisited.pop_front() {
            let obstacle = obstacles.get(&waiter).copied();
            let Some(obstacle) = obstacle.filter(|obstacle| followed.insert(*obstacle)) else {
                continue;
            };

            for (blocker, hold) in self.blockers(obstacle, waits) {
                reached_by.entry(blocker).or_insert_with(|| {
                    unvisited.push_back(blocker);
                    Edge {
                        waiter,
                        blocker,
                        hold,
                    }
                });
            }
        }
        reached_by
    }

    /// Returns the obstacle of each wait that the others hold up.
    fn obstacles(&self, waits: &BTreeSet<WaitId>) -> BTreeMap<WaitId, Obstacle> {
        let mut taken = BTreeMap::new();
        let obstacle_of = |id: &WaitId| {
            let wait = &self.graph.waits[id];
            let taken = taken
                .entry(wait.wants)
                .or_insert_with(|| self.taken(wait.wants, waits));
            if *taken > wait.room {
                return Some((*id, Obstacle::Holds(wait.wants)));
            }

            let ahead = wait.behind.filter(|ahead| waits.contains(ahead))?;
            Some((*id, Obstacle::Ahead(ahead)))
        };
        waits.iter().filter_map(obstacle_of).collect()
    }

    /// Returns those of `waits` that cause an obstacle, each with the hold that it blocks.
    fn blockers(
        &self,
        obstacle: Obstacle,
        waits: &BTreeSet<WaitId>,
    ) -> Vec<(WaitId, Option<ClaimId>)> {
        match obstacle {
            Obstacle::Holds(lock) => {
                let holds = self.holds_of(lock, waits);
                holds.map(|hold| (hold.wait, Some(hold.claim))).collect()
            }
            Obstacle::Ahead(ahead) => alloc::vec![(ahead, None)],
        }
    }

    /// Returns how many permits of a lock stay taken while `waits` last.
    fn taken(&self, lock: LockKey, waits: &BTreeSet<WaitId>) -> u32 {
        let holds = self.holds_of(lock, waits);
        let permits: BTreeMap<ClaimId, u32> =
            holds.map(|hold| (hold.claim, hold.permits)).collect();
        permits.into_values().fold(0, u32::saturating_add)
    }

    fn holds_of(
        &self,
        lock: LockKey,
        waits: &BTreeSet<WaitId>,
    ) -> impl Iterator<Item = &BlockedHold> {
        let holds = self.graph.holds.get(&lock).into_iter().flatten();
        holds.filter(|hold| (hold.is_certain || !self.is_certain) && waits.contains(&hold.wait))
    }
}

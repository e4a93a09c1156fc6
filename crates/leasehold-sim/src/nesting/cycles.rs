//! Finds the cycles that really existed, from the record of all waits.
//!
//! At a given instant, it pretends that each wait that can be granted is, and that its task then
//! releases everything. The waits that remain are *stuck*.

use super::program::WHOLE_LOCK;
use super::record::{HeldLock, WaitRecord};
use crate::scenario::Scenario;
use std::collections::BTreeSet;
use std::time::Duration;

/// How many round trips a claim may need to join the queue of a contended record.
const MAX_JOIN_ROUND_TRIPS: u32 = 10;

/// Which waits and holds count.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Certainty {
    Certain,
    AlsoLikely,
}

/// The waits of a run, each known by its index.
pub(super) struct Cycles<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) waits: &'a [WaitRecord],
    pub(super) certainty: Certainty,
    /// The waits to leave out.
    pub(super) ignored: BTreeSet<usize>,
}

impl Cycles<'_> {
    /// Returns each instant at which `wait` can have entered a cycle and was in one, with the waits
    /// that shared a cycle with it then. A cycle closes only when a wait begins.
    pub(super) fn through(&self, wait: usize) -> impl Iterator<Item = (Duration, BTreeSet<usize>)> {
        let period = self.waits[wait].began..self.waits[wait].ended;
        let beginnings = self.waits.iter().map(|other| other.began);
        let instants = beginnings.filter(move |at| period.contains(at));

        let cycles = instants.map(move |at| (at, self.members(wait, at)));
        cycles.filter(|(_, members)| !members.is_empty())
    }

    /// Returns the waits that share a cycle with `wait` at an instant, itself included.
    pub(super) fn members(&self, wait: usize, at: Duration) -> BTreeSet<usize> {
        let stuck = self.stuck_at(at);
        if !stuck.contains(&wait) {
            return BTreeSet::new();
        }

        let mut members = self.reachable_from(wait, &stuck);
        members.retain(|other| self.reachable_from(*other, &stuck).contains(&wait));
        members
    }

    fn stuck_at(&self, at: Duration) -> BTreeSet<usize> {
        let counts = |index: &usize| {
            let wait = &self.waits[*index];
            (wait.began..wait.ended).contains(&at)
                && !wait.has_timeout()
                && self.counts(wait.acquire.is_wait_certain)
                && !self.ignored.contains(index)
        };
        let mut stuck: BTreeSet<usize> = (0..self.waits.len()).filter(counts).collect();

        let find_free = |stuck: &BTreeSet<usize>| {
            let mut waits = stuck.iter().copied();
            waits.find(|wait| self.blockers(*wait, stuck).is_empty())
        };
        while let Some(free) = find_free(&stuck) {
            stuck.remove(&free);
        }
        stuck
    }

    fn reachable_from(&self, start: usize, stuck: &BTreeSet<usize>) -> BTreeSet<usize> {
        let mut reached = BTreeSet::new();
        let mut next = self.blockers(start, stuck);
        while let Some(wait) = next.pop() {
            if reached.insert(wait) {
                next.extend(self.blockers(wait, stuck));
            }
        }
        reached
    }

    /// Returns those of the `stuck` waits that prevent the grant of a wait.
    fn blockers(&self, index: usize, stuck: &BTreeSet<usize>) -> Vec<usize> {
        let wait = &self.waits[index];
        let is_blocked = |hold: &&HeldLock| {
            hold.name == wait.name
                && hold.acquire.max_hold.is_none()
                && self.counts(hold.acquire.is_hold_certain)
        };
        let held_by = |other: &usize| -> u32 {
            let holds = self.waits[*other].holds.iter().filter(is_blocked);
            holds.map(|hold| hold.acquire.target.share()).sum()
        };
        let taken: u32 = stuck.iter().map(held_by).sum();
        let fits = |wait: &WaitRecord| taken + wait.acquire.target.share() <= WHOLE_LOCK;

        let others = stuck.iter().copied();
        if !fits(wait) {
            return others.filter(|other| held_by(other) > 0).collect();
        }

        let is_in_the_way = |other: &usize| {
            let other = &self.waits[*other];
            other.name == wait.name && !fits(other) && self.may_be_ahead(other, wait)
        };
        others.filter(is_in_the_way).collect()
    }

    /// Waiters are served in arrival order. But a fault can delay a claim, or cost it its place.
    fn may_be_ahead(&self, ahead: &WaitRecord, wait: &WaitRecord) -> bool {
        let Scenario {
            round_trip,
            commit_latency,
            faults,
            ..
        } = self.scenario;
        let join_time = (*round_trip + *commit_latency) * MAX_JOIN_ROUND_TRIPS;

        ahead.began <= wait.began + join_time || faults.iter().any(|fault| fault.affects(wait.host))
    }

    fn counts(&self, is_certain: bool) -> bool {
        is_certain || self.certainty == Certainty::AlsoLikely
    }
}

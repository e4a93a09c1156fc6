//! The vote that proves a knot to be real, and what follows from it.
//!
//! Notices alone prove nothing: a stalled link keeps one whose wait has ended. So the members of a
//! knot *vote*, by adding its checksum to their notices. A vote names every wait of the knot, so its
//! voter was still waiting after all of them had begun. Once all agree, all have waited at one
//! instant, and the deadlock was real.

use super::cycle::Cycle;
use super::long_wait::{LongWait, Vote, WaitEvent};
use super::notice::{Notices, WaitNotice, each_notice, to_graph, vote_for};
use leasehold_core::Instant;
use leasehold_core::deadlock::{Knot, LockKey, WaitGraph, WaitId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// With the second before a wait's first notice, a likely cycle has then lasted for 10 s.
const LIKELY_CYCLE_DELAY: Duration = Duration::from_secs(9);

/// After warnings with so many steps of cycles in all, a round leaves the others to the next.
const MAX_WARNED_STEPS: usize = 64;

/// What one round has found out.
pub(super) struct Ballot<'w> {
    /// All notices under the keys that were read.
    pub(super) notices: Notices,
    /// This client's waits for those keys.
    pub(super) waits: BTreeMap<WaitId, &'w Arc<LongWait>>,
    /// The waits whose present notices, and no others, were in the store before the reading.
    pub(super) may_conclude: BTreeSet<WaitId>,
    /// The waits whose place in the queue is unknown.
    pub(super) unconfirmed: BTreeSet<WaitId>,
}

#[derive(Default)]
struct Outcome {
    victims: Vec<(Arc<LongWait>, Cycle)>,
    warned_steps: usize,
}

impl Ballot<'_> {
    /// Casts the votes of this client's waits. Returns those that must fail, with their cycles.
    pub(super) fn vote(&self, now: Instant) -> Vec<(Arc<LongWait>, Cycle)> {
        let graph = to_graph(&self.notices);
        let mut outside_knots = self.waits.clone();
        let mut outcome = Outcome::default();

        for knot in graph.knots() {
            let (keys, checksum) = self.summarize(&knot);
            let members = knot.waits.iter().filter_map(|id| self.waits.get(id));
            for wait in members.filter(|wait| !self.unconfirmed.contains(&wait.id)) {
                outside_knots.remove(&wait.id);
                let vote = Vote {
                    checksum,
                    keys: Arc::clone(&keys),
                    cast_at: now,
                };
                cast_vote(wait, Some(vote));
            }

            if self.is_agreed(&knot, &keys, checksum) {
                self.conclude(&graph, &knot, checksum, now, &mut outcome);
            }
        }

        outside_knots
            .values()
            .for_each(|wait| cast_vote(wait, None));
        outcome.victims
    }

    /// Acts on a knot that really exists, for those of its members that are this client's.
    fn conclude(
        &self,
        graph: &WaitGraph,
        knot: &Knot,
        id: u64,
        now: Instant,
        outcome: &mut Outcome,
    ) {
        let victim = graph.victim(knot);
        let cycle_of = |wait: &LongWait| {
            let edges = graph.cycle(knot, wait.id);
            Cycle::new(id, knot.is_certain, &edges, &self.notices)
        };

        for wait in knot.waits.iter().filter_map(|id| self.waits.get(id)) {
            let mut progress = wait.progress();
            let is_chosen = victim == Some(wait.id);
            if knot.is_certain {
                if is_chosen && !std::mem::replace(&mut progress.is_victim, true) {
                    outcome.victims.push((Arc::clone(wait), cycle_of(wait)));
                }
                continue;
            }

            if !has_lasted(progress.vote.as_ref(), now) {
                continue;
            }
            if !progress.has_warned && outcome.warned_steps < MAX_WARNED_STEPS {
                let cycle = cycle_of(wait);
                outcome.warned_steps += cycle.steps.len();
                progress.has_warned = true;
                wait.send(WaitEvent::Warning(cycle.to_warning()));
            }
            if is_chosen && progress.shown_cycle.is_none() {
                let cycle = cycle_of(wait);
                progress.planned.insert(cycle.to_posting());
                progress.shown_cycle = Some(cycle);
            }
        }
    }

    /// Returns the keys that the members of a knot wait for, and the knot's checksum.
    fn summarize(&self, knot: &Knot) -> (Arc<BTreeSet<LockKey>>, u64) {
        let members = self.notices_of(knot);
        let keys: BTreeSet<LockKey> = members.map(|(_, notice)| notice.wants).collect();

        let shared = self.notices_of(knot).filter(|(key, _)| keys.contains(key));
        let checksum = vote_for(shared);
        (Arc::new(keys), checksum)
    }

    fn is_agreed(&self, knot: &Knot, keys: &BTreeSet<LockKey>, checksum: u64) -> bool {
        let has_voted = |wait: &LongWait| {
            let progress = wait.progress();
            (progress.vote.as_ref()).is_some_and(|vote| vote.checksum == checksum)
        };
        let own_member = |id| self.waits.get(id);
        if knot.waits.iter().all(|id| own_member(id).is_some()) {
            return knot
                .waits
                .iter()
                .filter_map(own_member)
                .all(|wait| has_voted(wait));
        }

        // This client's votes must have been in the store before it read the others. Two clients
        // could otherwise each see an outdated vote of the other, and choose two victims.
        let mut own = knot.waits.iter().filter_map(own_member);
        let mut shared = self.notices_of(knot).filter(|(key, _)| keys.contains(key));
        own.all(|wait| has_voted(wait) && self.may_conclude.contains(&wait.id))
            && shared.all(|(_, notice)| notice.vote == Some(checksum))
    }

    fn notices_of(&self, knot: &Knot) -> impl Iterator<Item = (LockKey, &WaitNotice)> {
        each_notice(&self.notices).filter(|(_, notice)| knot.waits.contains(&notice.wait))
    }
}

pub(super) fn cast_vote(wait: &LongWait, vote: Option<Vote>) {
    let mut progress = wait.progress();
    let checksum = |vote: &Option<Vote>| vote.as_ref().map(|vote| vote.checksum);

    // A victim that voted for another knot could let that choose a second one.
    if !progress.is_victim && checksum(&progress.vote) != checksum(&vote) {
        progress.vote = vote;
        progress.shown_cycle = None;
    }
}

fn has_lasted(vote: Option<&Vote>, now: Instant) -> bool {
    vote.is_some_and(|vote| now.since(vote.cast_at) >= LIKELY_CYCLE_DELAY)
}

//! One wait that has lasted for a second, and the notices that describe it.

use super::caller::{Caller, CallerFacts, HoldRef};
use super::cycle::Cycle;
use super::demand::Demand;
use super::notice::{HoldNotice, StoredClaim, WaitNotice, lock_key, notice_lock};
use super::outer_runs::OuterHold;
use crate::driver::ActiveHold;
use crate::engine::{ClientInfo, Inspection};
use crate::error::Error;
use crate::runtime::Unpoisoned;
use leasehold_core::deadlock::{LockKey, WaitId};
use leasehold_core::{ClaimId, Instant, ResourceName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::mpsc::UnboundedSender;

pub(super) struct LongWait {
    pub(super) id: WaitId,
    pub(super) began_at: Instant,
    pub(super) unix_millis: u64,
    pub(super) has_timeout: bool,
    pub(super) demand: Demand,
    pub(super) caller: Caller,
    /// The locks that its set has so far.
    pub(super) taken: Vec<HoldRef>,
    pub(super) outer_holds: Arc<[OuterHold]>,
    pub(super) events: UnboundedSender<WaitEvent>,
    pub(super) progress: Mutex<WaitProgress>,
}

pub(super) enum WaitEvent {
    Warning(String),
    Deadlock(Error),
}

/// What the detector has found out about a wait, and has done for it.
#[derive(Default)]
pub(super) struct WaitProgress {
    /// The number of permits with which its lock is in use.
    pub(super) capacity: Option<u32>,
    pub(super) behind: Option<WaitId>,
    /// The keys of its shared holds that a waiter has asked about.
    pub(super) requested_keys: BTreeSet<LockKey>,
    /// True once a waiter for fewer permits has a notice, and so may be queued behind it.
    pub(super) is_followed: bool,
    pub(super) vote: Option<Vote>,
    /// The likely cycle that it shows to monitors.
    pub(super) shown_cycle: Option<Cycle>,
    pub(super) has_warned: bool,
    pub(super) is_victim: bool,
    pub(super) has_ended: bool,
    /// What it had to say in the last round, and the notices that it should have for that.
    pub(super) reported: Vec<(LockKey, WaitNotice)>,
    pub(super) planned: BTreeSet<Posting>,
    pub(super) posted: BTreeMap<Posting, Arc<ActiveHold>>,
    /// Until then, it expects other clients to react, and so reads their notices more often.
    pub(super) urgent_until: Option<Instant>,
}

impl WaitProgress {
    /// Plans these notices, and the one for its shown cycle.
    pub(super) fn plan(&mut self, notices: Vec<(LockKey, WaitNotice)>) {
        let to_posting = |(key, notice): &(LockKey, WaitNotice)| Posting {
            lock: notice_lock(*key),
            label: notice.to_label().into(),
        };
        let cycle = self.shown_cycle.as_ref().map(Cycle::to_posting);

        self.planned = notices.iter().map(to_posting).chain(cycle).collect();
        self.reported = notices;
    }

    /// True if it is in a cycle, or is about to post a notice that may close one.
    pub(super) fn needs_search(&self) -> bool {
        self.vote.is_some() || !self.planned.iter().eq(self.posted.keys())
    }
}

/// A notice as the store has it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Posting {
    pub(super) lock: ResourceName,
    pub(super) label: Arc<str>,
}

pub(super) struct Vote {
    pub(super) checksum: u64,
    /// The keys that the knot's members read. No other notice needs the vote.
    pub(super) keys: Arc<BTreeSet<LockKey>>,
    pub(super) cast_at: Instant,
}

/// What a wait has to say now.
#[derive(Default)]
pub(super) struct WaitReport {
    pub(super) notices: Vec<(LockKey, WaitNotice)>,
    /// The keys of its shared holds, or of its place in a queue, that no waiter has asked about.
    /// They get no notice, since hundreds of clients would write to one record.
    pub(super) unrequested_keys: Vec<LockKey>,
}

/// A hold that a wait blocks, whoever its holder is.
struct WaitHold {
    name: ResourceName,
    /// The checksum of the pool through which it was acquired.
    pool: Option<u64>,
    notice: HoldNotice,
}

impl LongWait {
    pub(super) fn progress(&self) -> MutexGuard<'_, WaitProgress> {
        self.progress.locked()
    }

    pub(super) fn send(&self, event: WaitEvent) {
        // The wait may have ended just now.
        let _ = self.events.send(event);
    }

    /// Describes the wait as it is now. One that ends by itself, or that can hold up no other wait,
    /// has nothing to say.
    pub(super) fn report(&self, client: &ClientInfo, now: Instant) -> WaitReport {
        let mut report = WaitReport::default();
        if self.has_timeout && !self.caller.reports_timed_waits() {
            return report;
        }

        let holds = self.blocked_holds(client, now);
        let claim = self.demand.obstructing_claim();
        let is_certain = self.caller.facts().is_certain && !self.has_timeout;
        let progress = self.progress();
        if progress.has_ended || (holds.is_empty() && claim.is_none()) {
            return report;
        }
        if holds.is_empty() && !progress.is_followed {
            report.unrequested_keys.push(self.demand.key());
            return report;
        }

        let notice = |key: LockKey, hold| WaitNotice {
            wait: self.id,
            since: self.unix_millis,
            client: client.clone(),
            name: self.demand.name().to_string(),
            wants: self.demand.key(),
            room: self.demand.room(progress.capacity),
            certain: is_certain,
            claim: claim.map(StoredClaim::from),
            behind: progress.behind,
            hold,
            vote: (progress.vote.as_ref())
                .filter(|vote| vote.keys.contains(&key))
                .map(|vote| vote.checksum),
        };

        if self.demand.has_permits() {
            let key = self.demand.key();
            report.notices.push((key, notice(key, None)));
        }
        for (key, hold) in holds.into_iter().flat_map(|hold| self.keys_of(hold)) {
            if hold.permits == u32::MAX || progress.requested_keys.contains(&key) {
                report.notices.push((key, notice(key, Some(hold))));
            } else {
                report.unrequested_keys.push(key);
            }
        }
        report
    }

    /// A member of a pool is a mutex, and also one permit of its pool.
    fn keys_of(&self, hold: WaitHold) -> Vec<(LockKey, HoldNotice)> {
        let mut pools = BTreeSet::from_iter(hold.pool);
        if let Demand::Pool(pool) = &self.demand
            && self.demand.includes(&hold.name)
            && hold.notice.permits == u32::MAX
        {
            pools.insert(pool.checksum);
        }

        let one_permit = HoldNotice {
            permits: 1,
            ..hold.notice.clone()
        };
        let mut keys = vec![(lock_key(&hold.name), hold.notice)];
        keys.extend(pools.into_iter().map(|pool| (pool, one_permit.clone())));
        keys
    }

    fn blocked_holds(&self, client: &ClientInfo, now: Instant) -> Vec<WaitHold> {
        let mut holds: Vec<WaitHold> = Vec::new();
        let facts = self.caller.facts();
        let own = self.taken.iter().chain(&facts.holds);
        let own = own.filter(|own| !own.is_limited && own.hold.is_held_at(now));
        holds.extend(own.map(|own| WaitHold::from_own(own, client)));

        let blocks_main_thread = facts.blocks_main_thread;
        drop(facts);
        for outer in self.outer_holds.iter() {
            let is_awaited = blocks_main_thread && outer.lock.awaits_process();
            // A child in the background may rightly wait for the end of its own run.
            if is_awaited || !self.demand.includes(&outer.lock.name) {
                holds.push(WaitHold::from_outer(outer, is_awaited));
            }
        }

        // The limit must not drop the hold of a wait for its own lock, nor a certain one.
        holds.sort_by_key(|hold| (!self.demand.includes(&hold.name), !hold.notice.certain));
        let mut seen = BTreeSet::new();
        holds.retain(|hold| seen.insert(hold.notice.claim));
        holds.truncate(CallerFacts::MAX_HOLDS);
        holds
    }

    /// Returns the names of the locks that its caller holds.
    pub(super) fn held_names(&self, now: Instant) -> BTreeSet<ResourceName> {
        let facts = self.caller.facts();
        let own = self.taken.iter().chain(&facts.holds);
        let own = own.filter(|own| own.hold.is_held_at(now));
        let outer = self.outer_holds.iter().map(|outer| &outer.lock.name);
        let names = own.map(|own| own.hold.resource()).chain(outer);
        names.cloned().collect()
    }

    /// Applies the state of [`Demand::queue_to_read`]. `notices` are those under its own key.
    pub(super) fn apply_queue(&self, lock: &Inspection, notices: &[WaitNotice]) {
        let (capacity, ahead) = match &self.demand {
            Demand::Lock { position, .. } => {
                let own = position.claim();
                let index = lock.waiters.iter().position(|each| each.claim == own);
                (lock.permits, &lock.waiters[..index.unwrap_or(0)])
            }
            // A later waiter of a pool may lose its place, so only the one with the turn counts.
            Demand::Pool(_) => (None, &lock.holders[..]),
        };

        let room = self.demand.room(capacity);
        let is_ahead = |notice: &&WaitNotice| {
            let claim = notice.claim.map(ClaimId::from);
            let is_queued = claim.is_some() && ahead.iter().any(|each| each.claim == claim);
            is_queued && notice.wait != self.id && notice.hold.is_none() && notice.room < room
        };
        // The largest waiter is stuck if any is.
        let larger = notices.iter().filter(is_ahead);
        let largest = larger.min_by_key(|notice| (!notice.certain, notice.room, notice.since));

        let mut progress = self.progress();
        progress.capacity = capacity;
        progress.behind = largest.map(|notice| notice.wait);
    }
}

impl WaitHold {
    fn from_own(own: &HoldRef, client: &ClientInfo) -> WaitHold {
        let permits = own.hold.lock().permits;
        let with_label = |label: &str| ClientInfo {
            label: Some(label.to_owned()),
            ..client.clone()
        };

        WaitHold {
            name: own.hold.resource().clone(),
            pool: own.hold.pool_checksum(),
            notice: HoldNotice {
                claim: own.hold.claim.into(),
                permits: if permits.is_exclusive() {
                    u32::MAX
                } else {
                    permits.permits()
                },
                certain: own.is_certain,
                holder: own.hold.label().map(with_label),
            },
        }
    }

    fn from_outer(outer: &OuterHold, is_awaited: bool) -> WaitHold {
        WaitHold {
            name: outer.lock.name.clone(),
            pool: outer.lock.pool,
            notice: HoldNotice {
                claim: outer.lock.claim.into(),
                permits: outer.permits,
                certain: is_awaited && outer.lock.is_unlimited,
                holder: outer.holder.clone(),
            },
        }
    }
}

//! Compares what clients believe with what the store has.
//!
//! A wrong lease becomes two holders only if a rival arrives at the right moment. Looking into the
//! store finds it in every scenario.
//!
//! These checks run during a scenario: `safety` calls them for each hold, and `check_releases` runs at
//! regular intervals. A lease that the store lacks is `None`, which compares as earlier than any
//! deadline.
//!
//! A *job* is one acquire. A hold is *erased* if a fault,
//! such as a flush or a failover, has removed it from the store. That excuses a missing lease.

use super::data_loss::{is_excused, protects_grants};
use super::{Checker, Guarantee, has_time_for_conflicts};
use crate::executor::{START_TIME, now};
use crate::fault::{Fault, FaultKind};
use crate::history::{self, History, HoldRecord, report};
use crate::scenario::{LockKind, Phase, Scenario, StoreKind, lock_name};
use crate::{network, redis};
use leasehold::LossReason;
use leasehold_core::access::{AccessOperation, AccessRequest, WhichStore};
use leasehold_core::{ClaimId, Instant, Verb};
use std::cell::RefCell;
use std::time::Duration;

/// A claim that its client has started to release, and that must leave no cooldown behind.
struct Release {
    host: usize,
    name: String,
    claim: ClaimId,
    sent: Duration,
}

thread_local! {
    static RELEASES: RefCell<Vec<Release>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn start() {
    drop(RELEASES.take());
}

/// Remembers a release after which the claim must be gone, for `check_releases`.
pub(crate) fn on_request(host: usize, name: &str, claim: ClaimId, verb: Verb) {
    let Verb::Release { keep } = verb else { return };
    let was_used = || history::with(|history| history.holds.iter().any(|hold| hold.claim == claim));

    // `keep` is the cooldown that the release asks for. Only a claim whose guard reached a job may
    // leave one.
    if keep.is_zero() || !was_used() {
        let release = Release {
            host,
            name: name.to_owned(),
            claim,
            sent: now(),
        };
        RELEASES.with_borrow_mut(|releases| releases.push(release));
    }
}

/// Checks a hold whose guard reports it as held.
pub(super) fn check_lease(scenario: &Scenario, hold: &HoldRecord) {
    let HoldRecord {
        job,
        claim,
        deadline,
        ..
    } = *hold;
    let describe = |place, end: Option<Duration>| {
        format!("#{job} holds until {deadline:.3?}, and its lease {place} ends at {end:.3?}")
    };

    if scenario.jobs[job].options.is_durable {
        let end = redis::replicated_lease_end(&lock_name(hold.lock), claim);
        if end < Some(deadline) {
            report(Guarantee::Durability, describe("on the replicas", end));
        }
    }

    let end = stored_lease_end(scenario.store, hold);
    if end < Some(deadline)
        && !is_excused(scenario, job, |checker| checker.may_be_erased(hold, now()))
    {
        report(Guarantee::StoreKeepsLease, describe("in the store", end));
    }

    if scenario.store.has_fallback() {
        check_access_lease(scenario, hold);
    }
}

/// Checks that the replicas have the lease of a new hold, as `replicas=auto` promises.
pub(super) fn check_grant_is_replicated(scenario: &Scenario, hold: &HoldRecord) {
    // A job sees the grant late if it waits for the rest of a set, or if its process is paused.
    // The lease may have been renewed by then, without a confirmation.
    let is_prompt = scenario.jobs[hold.job].kind != LockKind::Set
        && history::with(|history| {
            !history
                .faults
                .iter()
                .any(|fault| fault.kind == FaultKind::Pause)
        });
    if !is_prompt || !protects_grants(scenario) {
        return;
    }

    let HoldRecord { job, deadline, .. } = *hold;
    let end = redis::replicated_lease_end(&lock_name(hold.lock), hold.claim);
    if end < Some(deadline) {
        let details = format!(
            "#{job} starts with the deadline {deadline:.3?}, and its lease on the replicas ends at {end:.3?}"
        );
        report(Guarantee::Durability, details);
    }
}

/// Checks that Redis has counted the token of a new hold. Otherwise it would issue it again.
pub(super) fn check_token_is_counted(scenario: &Scenario, hold: &HoldRecord) {
    let required = match scenario.store {
        StoreKind::Redlock => redis::shard_count(scenario.store) / 2 + 1,
        StoreKind::Redis | StoreKind::Sentinel => 1,
        _ => return,
    };

    let servers = redis::servers_that_counted(hold.token.counter());
    let is_erased = |checker: &Checker| checker.may_be_erased(hold, now());
    if servers < required
        && (protects_grants(scenario) || !is_excused(scenario, hold.job, is_erased))
    {
        report(
            Guarantee::TokensRise,
            format!("#{} has a token beyond the counter", hold.job),
        );
    }
}

/// Checks that the store keeps an expired hold for its `lock_delay`, since its holder may still be
/// working. The factor 0.99 leaves room for clocks that drift.
pub(super) fn check_lock_delay(scenario: &Scenario, hold: &HoldRecord) {
    let end = hold.deadline + scenario.jobs[hold.job].options.lock_delay.mul_f64(0.99);
    let is_erased = |checker: &Checker| checker.may_be_erased(hold, now());

    if now() < end
        && stored_lease_end(scenario.store, hold).is_none()
        && !is_excused(scenario, hold.job, is_erased)
    {
        report(
            Guarantee::LockDelay,
            format!("the store has dropped #{} before {end:.3?}", hold.job),
        );
    }
}

/// Returns when the store lets a hold's lease expire: never in a store without a clock, and `None`
/// if the store does not have the claim.
fn stored_lease_end(store: StoreKind, hold: &HoldRecord) -> Option<Duration> {
    let name = lock_name(hold.lock);
    if !store.has_clock() {
        return network::has_claim(&name, hold.claim).then_some(Duration::MAX);
    }

    let prefix = if store.has_fallback() {
        "fallback:"
    } else {
        ""
    };
    let on_redis = redis::lease_ends(&format!("{prefix}{name}"), hold.claim);

    // The ends are sorted latest first, so the middle one is when the majority is lost.
    if store == StoreKind::Redlock {
        return on_redis.get(redis::shard_count(store) / 2).copied();
    }
    on_redis
        .first()
        .copied()
        .max(network::lease_end(&name, hold.claim))
}

/// Checks that the client's *access lease*, its right to use one of a fallback's two stores, lasts
/// until the hold's deadline. The fallback can switch stores once the last one is over.
fn check_access_lease(scenario: &Scenario, hold: &HoldRecord) {
    let mut record = network::access_record();
    let deadline = Instant::from_nanos(0) + START_TIME + hold.deadline;

    // A reply counts the leases of all clients but the one that asks. So the holder's client has
    // one only if its count differs from that of a client that does not exist.
    let [own, stranger] = [hold.claim.client(), u64::MAX].map(|client| {
        let look = AccessRequest {
            client,
            number: 0,
            first: "".into(),
            operation: AccessOperation::Look,
            span: Duration::ZERO,
            history: "".into(),
        };
        record.apply(deadline, &look)
    });

    let job = hold.job;
    if own.others == stranger.others || own.epoch != hold.token.epoch() {
        report(
            Guarantee::StoreKeepsLease,
            format!("#{job} outlasts its client's access lease"),
        );
    }
    if scenario.jobs[job].phase == Phase::Calm && own.store == WhichStore::Second {
        report(
            Guarantee::Failback,
            format!("#{job} still gets its lock from the fallback"),
        );
    }
}

/// Checks the releases that have had the time to arrive.
pub(crate) fn check_releases(scenario: &Scenario) {
    let mut releases = RELEASES.take();
    let is_calm = |history: &mut History| {
        history
            .attempts
            .iter()
            .any(|attempt| attempt.job.phase == Phase::Calm && attempt.started.is_some())
    };
    // On a slow network, a release may time out in write conflicts. There, the check waits for the
    // scenario's final *calm* phase, in which the network is fast.
    if releases.is_empty() || !(has_time_for_conflicts(scenario) || history::with(is_calm)) {
        return;
    }

    let leftovers: Vec<_> = history::with(|history| {
        let checker = Checker::new(scenario, history);
        let due = releases.extract_if(.., |release| {
            release.sent + checker.max_heartbeat + checker.backlog_delay + checker.slack() < now()
        });
        due.filter(|release| checker.has_left_claim_behind(release))
            .collect()
    });
    RELEASES.set(releases);

    for Release {
        host, name, sent, ..
    } in leftovers
    {
        let details = format!("client {host} released {name} at {sent:.3?}, and its claim is left");
        report(Guarantee::NothingLeftBehind, details);
    }
}

impl Checker<'_> {
    /// True if a server that the release could reach still has the claim, without an excuse.
    fn has_left_claim_behind(&self, release: &Release) -> bool {
        let Release {
            host, claim, sent, ..
        } = *release;
        let mut servers = redis::servers_with_claim(claim);
        servers.extend(network::has_claim(&release.name, claim).then_some(0));
        if servers.is_empty() {
            return false;
        }

        // The release had to reach a server unless a fault was in its way. On Redlock, a fault of
        // another server is no excuse.
        let is_reachable = |server: &usize| {
            let is_elsewhere = |fault: &Fault| {
                self.scenario.store == StoreKind::Redlock
                    && (fault.kind.is_in_store() || fault.kind == FaultKind::Unreachable)
                    && fault.server != *server
            };
            self.delivery_faults(host, sent..now()).all(is_elsewhere)
        };

        // An expired hold gets only a brief release, and a failover can restore an older state.
        let mut holds = self.history.holds.iter().filter(|hold| hold.claim == claim);
        let is_lost = holds.any(|hold| {
            matches!(
                self.attempt(hold).loss,
                Some((_, LossReason::Expired | LossReason::Ended))
            ) || self.may_be_erased(hold, sent)
        });

        // A failover can also bring back the queue entry of a claim that has moved into a permit
        // record. Once it has expired, it blocks no waiter, and it disappears with the queue.
        let is_restored_entry = self
            .history
            .data_losses
            .iter()
            .any(|loss| loss.cause.kind.is_failover())
            && redis::queue_entry_end(claim).is_some_and(|end| end < sent)
            && redis::lease_ends(&release.name, claim).is_empty();

        // With many clients, a waiter that leaves the queue may lose every write conflict, and so
        // fail to remove its entry.
        let is_crowd = self.scenario.hosts.len() > 12 && self.queue_may_overflow(self.job_count());

        self.history.crashes[host].is_none()
            && !is_crowd
            && !is_lost
            && !is_restored_entry
            && servers.iter().any(is_reachable)
    }
}

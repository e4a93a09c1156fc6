//! Counts the requests of a run, and triggers the faults that are aimed at them.
//!
//! An *aimed* fault starts at the n-th request of a kind, such as the second renewal, instead of at
//! a fixed time. `jobs` arms each one at the start of a run, and the library reports its requests
//! to `on_request`. The *victim* is the host and the lock that the fault then hits.
//!
//! A *host* is one simulated client, a *job* is one of its acquires, and an *attempt* is the
//! history's record of a job.

use crate::executor::{now, with_random};
use crate::fault::{AimedFault, Effect, Fault, FaultKind, RequestKind};
use crate::history::{self, History};
use crate::redis;
use crate::scenario::{Scenario, StoreKind, lock_index, lock_name};
use leasehold_core::{ClaimId, Verb};
use std::cell::RefCell;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The host and the lock of a request that a fault has waited for.
#[derive(Clone, Copy)]
pub(crate) struct Victim {
    pub(crate) host: usize,
    pub(crate) lock: usize,
}

/// The victim of an aimed fault, and the faults that were added to the history for it.
type Hit = (Victim, Vec<Fault>);

#[derive(Default)]
struct Triggers {
    store: Option<StoreKind>,
    /// How many requests of each kind have been sent.
    counts: BTreeMap<RequestKind, u32>,
    /// The *armed* faults: those whose requests have not been sent yet. Each has the channel to the
    /// task that waits to inject it.
    armed: Vec<(AimedFault, oneshot::Sender<Hit>)>,
}

thread_local! {
    static TRIGGERS: RefCell<Triggers> = RefCell::default();
}

/// Returns a future that completes when the request is sent.
pub(crate) fn arm(scenario: &Scenario, fault: AimedFault) -> oneshot::Receiver<Hit> {
    let (sender, receiver) = oneshot::channel();

    TRIGGERS.with_borrow_mut(|triggers| {
        triggers.store = Some(scenario.store);
        triggers.armed.push((fault, sender));
    });
    receiver
}

pub(crate) fn disarm_all() {
    drop(TRIGGERS.take());
}

/// Counts a request, and triggers the faults that are aimed at it. They enter the history at once,
/// so that they apply to this very request.
pub(crate) fn on_request(host: usize, name: &str, claim: ClaimId, verb: Verb) {
    TRIGGERS.with_borrow_mut(|triggers| {
        if triggers.armed.is_empty() {
            return;
        }
        let Some(store) = triggers.store else {
            return;
        };
        let sender = Victim {
            host,
            lock: lock_index(name),
        };

        for (kind, victim) in history::with(|history| classify(history, sender, claim, verb)) {
            let count = triggers.counts.entry(kind).or_default();
            *count += 1;

            let due = triggers
                .armed
                .extract_if(.., |(armed, _)| (armed.target, armed.nth) == (kind, *count));
            for (aimed, trigger) in due {
                let faults = faults_of(aimed, victim, store);
                history::with(|history| history.faults.extend(&faults));
                let _ = trigger.send((victim, faults));
            }
        }
    });
}

/// Returns what a request counts as, each kind with its victim. A claim on a held lock counts as
/// nothing. A release also counts as the grant to the first waiter, if there is one.
fn classify(
    history: &History,
    sender: Victim,
    claim: ClaimId,
    verb: Verb,
) -> Vec<(RequestKind, Victim)> {
    // A claim is in the history once a job has received its guard.
    let was_reported = history.holds.iter().any(|hold| hold.claim == claim);
    let mut running = history.attempts.iter().filter(|attempt| {
        attempt.job.uses(sender.lock)
            && attempt.started.is_some()
            && history.crashes[attempt.job.host].is_none()
    });

    let kind = match verb {
        Verb::Claim(_) => {
            let is_held =
                running.any(|attempt| attempt.granted().is_some() && attempt.released.is_none());
            return Vec::from_iter((!is_held).then_some((RequestKind::Grant, sender)));
        }
        Verb::Renew { detached: true, .. } => RequestKind::Detach,
        Verb::Renew { .. } if was_reported => RequestKind::Renewal,
        Verb::Renew { .. } => RequestKind::Confirmation,
        Verb::Release { .. } if was_reported => RequestKind::Release,
        Verb::Release { .. } => RequestKind::Withdrawal,
    };

    let first_waiter = running
        .filter(|attempt| attempt.outcome.is_none())
        .min_by_key(|attempt| attempt.started);

    let mut requests = vec![(kind, sender)];
    if let Some(waiter) = first_waiter
        && kind == RequestKind::Release
    {
        let host = waiter.job.host;
        requests.push((RequestKind::Grant, Victim { host, ..sender }));
    }
    requests
}

/// Turns the effect of an aimed fault into the faults that happen to this victim.
fn faults_of(aimed: AimedFault, victim: Victim, store: StoreKind) -> Vec<Fault> {
    let servers = redis::shard_count(store);
    let server = match store {
        StoreKind::Cluster => redis::initial_shard(&lock_name(victim.lock)),
        _ => with_random(|random| random.between(1, servers as u64)) as usize - 1,
    };
    let new_fault = |kind: FaultKind, length| Fault {
        host: (!kind.is_in_store()).then_some(victim.host),
        server,
        is_certain: true,
        ..Fault::new(kind, now() + aimed.delay, length)
    };

    match aimed.effect {
        Effect::Fault(kind, length) => vec![new_fault(kind, length)],
        Effect::CutOffFromMajority(length) => (0..servers)
            .filter(|other| *other != server)
            .map(|server| Fault {
                server,
                ..new_fault(FaultKind::Unreachable, length)
            })
            .collect(),
        Effect::RollingPartition(length) => {
            let first = new_fault(FaultKind::Unreachable, length);
            let next = |last: &Fault| {
                let server = (last.server + 1) % servers;
                Some(Fault {
                    server,
                    from: last.until,
                    until: last.until + length,
                    ..first
                })
            };
            std::iter::successors(Some(first), next)
                .take(servers)
                .collect()
        }
        Effect::CutOffFromDatabase(length) => {
            vec![Fault {
                // Server 1 is the database of a fallback.
                server: 1,
                ..new_fault(FaultKind::Unreachable, length)
            }]
        }
        Effect::OnAllShards(kind, length) => (0..servers)
            .map(|server| Fault {
                server,
                ..new_fault(kind, length)
            })
            .collect(),
        // A force-release is no fault. The operator's task in `jobs` sends it.
        Effect::Revoke(_) => Vec::new(),
    }
}

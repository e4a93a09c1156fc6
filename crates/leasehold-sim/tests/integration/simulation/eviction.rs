//! A Redis that evicts each lock before every command on it. The checkers excuse nothing for that.

use crate::support::{CAMPAIGN, MS, mutex, one_shot, run_checked};
use leasehold_sim::{Effect, FaultKind, Guarantee, Host, Job, LockKind, Scenario, StoreKind, run};

const STORES: [StoreKind; 3] = [StoreKind::Redis, StoreKind::Sentinel, StoreKind::Cluster];
const KINDS: [LockKind; 3] = [LockKind::Mutex, LockKind::Write, LockKind::Permits(2)];

fn holder_and_rivals(store: StoreKind, kind: LockKind) -> Scenario {
    let job = |at_s, work_s| Job {
        kind,
        ..mutex(at_s, work_s)
    };
    let mut scenario = Scenario::new(store, MS * 5);
    scenario.evicts_locks = true;
    scenario.add_host(Host::default(), [job(0, 45), job(6, 1)]);
    scenario.add_host(Host::default(), [job(5, 20)]);
    scenario.add_host(one_shot(), [job(40, 1)]);
    scenario
}

#[test]
fn eviction_costs_no_lock() {
    for store in STORES {
        for kind in KINDS {
            let history = run_checked(&holder_and_rivals(store, kind));

            for attempt in &history.attempts {
                assert!(attempt.granted().is_some(), "{store:?} {kind:?}");
                assert_eq!(attempt.loss, None, "{store:?} {kind:?}");
            }
        }
    }
}

#[test]
fn lock_without_copy_gets_two_holders() {
    let mut scenario = holder_and_rivals(StoreKind::Redis, LockKind::Mutex);
    scenario.has_recovery = false;

    let violations = run(&scenario).violations;

    let mut broken = violations.iter().map(|violation| violation.guarantee);
    assert!(broken.any(|one| one == Guarantee::Exclusion));
}

#[test]
fn random_scenarios_with_eviction_violate_no_guarantee() {
    // A lock that is evicted while its slot migrates is lost, and a deleted one comes back.
    let excluded = [FaultKind::MigrateSlot, FaultKind::DeleteRecord];
    let is_protected = |scenario: &Scenario| {
        let timed = scenario.faults.iter().map(|fault| fault.kind);
        let aimed = scenario.aimed_faults.iter();
        let aimed = aimed.filter_map(|aimed| match aimed.effect {
            Effect::Fault(kind, ..) => Some(kind),
            _ => None,
        });
        STORES.contains(&scenario.store)
            && scenario.has_recovery
            && !timed.chain(aimed).any(|kind| excluded.contains(&kind))
    };
    let scenarios = (0..).map(|seed| CAMPAIGN.scenario(seed));

    for scenario in scenarios.filter(is_protected).take(12) {
        run_checked(&Scenario {
            evicts_locks: true,
            ..scenario
        });
    }
}

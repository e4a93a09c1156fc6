//! Nested workloads: each real cycle has one victim, and no other wait fails.

use crate::support::{MS, SECOND};
use leasehold_sim::{
    Acquire, Control, Guarantee, Host, Limit, NestedCounts, NestedHistory, NestedSearch,
    NestedTask, NestedWorkload, Scenario, Step, StoreKind, Target, WaitOutcome, WaitRecord,
};
use std::ops::Range;

/// The default run simulates only these, and `--long` the others.
const FIRST_SEEDS: Range<u64> = 0..24;

const LAST_SEED: u64 = 360;

#[test]
fn nested_workloads_violate_no_guarantee() {
    let counts = assert_seeds_pass(FIRST_SEEDS);

    assert!(counts.victims >= 10, "{counts:?}");
    assert!(counts.cycle_warnings >= 5, "{counts:?}");
    assert!(counts.spared_waits >= 50, "{counts:?}");
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn more_nested_workloads_violate_no_guarantee() {
    assert_seeds_pass(FIRST_SEEDS.end..LAST_SEED);
}

fn assert_seeds_pass(seeds: Range<u64>) -> NestedCounts {
    let NestedSearch { failures, counts } = NestedWorkload::search(seeds, None);

    if let Some((seed, violation)) = failures.first() {
        let command = NestedWorkload::replay_command(*seed, None);
        let count = failures.len();
        panic!("{count} workloads failed\nseed {seed}: {violation:?}\nreplay: {command}");
    }
    counts
}

#[test]
fn nested_workload_repeats_exactly() {
    let [first, second] = [(); 2].map(|()| NestedWorkload::generate(5, None).run());

    assert_eq!(first.run.digest(), second.run.digest());
}

#[test]
fn skipped_vote_is_caught() {
    // Only a stalled link keeps an outdated notice for long enough.
    let has_long_stall = |workload: &NestedWorkload| {
        let mut faults = workload.scenario.faults.iter();
        faults.any(|fault| fault.until >= fault.from + SECOND * 6)
    };
    let has_false_victim = |workload: &NestedWorkload| {
        let mut violations = workload.run().run.violations.into_iter();
        violations.any(|violation| violation.guarantee == Guarantee::NoFalseVictim)
    };

    let caught = (0..LAST_SEED)
        .map(|seed| NestedWorkload::generate(seed, Some(Control::SkippedVote)))
        .filter(has_long_stall)
        .find(has_false_victim);

    let seed = caught.expect("a seed has a false victim").scenario.seed;
    println!("caught by seed {seed}");
    assert_seeds_pass(seed..seed + 1);
}

/// One writer of a client speaks for all. That must be the one that the reader is queued behind.
#[test]
fn reader_between_two_writers_of_one_client_fails() {
    let [read, write] = [Target::Read, Target::Write].map(|target| Acquire::new("a", target));
    let at = |millis, acquire: &Acquire| [Step::SleepUntil(MS * millis), acquire.clone().hold([])];
    let tasks = [
        NestedTask::new(0, [read.clone().hold(at(2050, &read))]),
        NestedTask::new(1, at(2000, &write)),
        NestedTask::new(1, at(2100, &write)),
    ];

    for seed in 0..6 {
        let mut workload = workload_of(StoreKind::Etcd, tasks.clone());
        workload.scenario.seed = seed;

        let history = run_checked(&workload);

        let mut waits = history.waits.iter();
        assert!(waits.any(|wait| wait.outcome == WaitOutcome::Deadlock));
    }
}

/// Creates a workload without faults, with as many hosts as its tasks need.
pub fn workload_of(store: StoreKind, tasks: impl Into<Vec<NestedTask>>) -> NestedWorkload {
    let tasks = tasks.into();
    let mut scenario = Scenario::new(store, MS);
    for _ in 0..=tasks.iter().map(|task| task.host).max().unwrap() {
        scenario.add_host(Host::default(), []);
    }
    NestedWorkload { scenario, tasks }
}

pub fn run_checked(workload: &NestedWorkload) -> NestedHistory {
    let history = workload.run();
    let timeline = workload.timeline(&history);
    assert!(history.run.violations.is_empty(), "{timeline}");
    history
}

pub fn mutex(name: &str) -> Acquire {
    Acquire::new(name, Target::Mutex)
}

/// Two clients take two locks in opposite orders. The first waits by `wait`, the second as long.
fn opposite_orders(store: StoreKind, wait: Acquire) -> NestedWorkload {
    let task = |host, held, wanted: Acquire| {
        let inner = [Step::SleepUntil(SECOND * 2), wanted.hold([])];
        NestedTask::new(host, [mutex(held).hold(inner)])
    };
    let other = Acquire {
        limit: wait.limit,
        ..mutex("a")
    };
    workload_of(store, [task(0, "a", wait), task(1, "b", other)])
}

fn likely_wait(limit: Limit) -> Acquire {
    Acquire {
        is_wait_certain: false,
        limit,
        ..mutex("b")
    }
}

/// Returns what the checker finds in a correct run after `falsify` has changed its record.
fn violated_after(wait: Acquire, falsify: impl FnOnce(&mut NestedHistory)) -> Vec<Guarantee> {
    let workload = opposite_orders(StoreKind::Redis, wait);
    let mut history = run_checked(&workload);

    falsify(&mut history);

    let violations = workload.check(&history);
    let mut guarantees: Vec<_> = violations.iter().map(|each| each.guarantee).collect();
    guarantees.dedup();
    guarantees
}

fn nested_waits(history: &mut NestedHistory) -> impl Iterator<Item = &mut WaitRecord> {
    let waits = history.waits.iter_mut();
    waits.filter(|wait| !wait.holds.is_empty())
}

#[test]
fn checker_notices_two_victims() {
    let violated = violated_after(mutex("b"), |history| {
        nested_waits(history).for_each(|wait| wait.outcome = WaitOutcome::Deadlock);
    });

    assert_eq!(violated, [Guarantee::OneVictim]);
}

#[test]
fn checker_notices_a_cycle_without_a_victim() {
    let violated = violated_after(mutex("b"), |history| {
        nested_waits(history).for_each(|wait| wait.outcome = WaitOutcome::Pending);
    });

    assert_eq!(violated, [Guarantee::OneVictim]);
}

#[test]
fn checker_notices_a_late_victim() {
    let violated = violated_after(mutex("b"), |history| {
        nested_waits(history).for_each(|wait| wait.ended += SECOND * 4);
    });

    assert_eq!(violated, [Guarantee::DeadlockEndsInTime]);
}

#[test]
fn checker_notices_a_victim_of_a_likely_cycle() {
    let violated = violated_after(mutex("b"), |history| {
        nested_waits(history).next().unwrap().holds[0]
            .acquire
            .is_hold_certain = false;
    });

    assert_eq!(violated, [Guarantee::NoFalseVictim]);
}

#[test]
fn checker_notices_a_lost_lock() {
    let violated = violated_after(mutex("b"), |history| {
        history.losses.push((SECOND, "a".to_owned()));
    });

    assert_eq!(violated, [Guarantee::HolderKeepsLock]);
}

#[test]
fn checker_notices_missing_early_and_repeated_warnings() {
    let falsifications: [fn(&mut WaitRecord); 3] = [
        |wait| wait.warnings.clear(),
        |wait| wait.warnings[0].0 = SECOND * 11,
        |wait| wait.warnings.push(wait.warnings[0].clone()),
    ];

    for falsify in falsifications {
        let violated = violated_after(likely_wait(Limit::CancelAfter(SECOND * 20)), |history| {
            falsify(nested_waits(history).next().unwrap());
        });

        assert_eq!(violated, [Guarantee::LikelyCycleIsReported]);
    }
}

#[test]
fn checker_finds_the_notices_in_each_store() {
    use StoreKind::{Cluster, Database, Etcd, Kubernetes};

    for store in [Cluster, Database, Etcd, Kubernetes] {
        let mut workload = opposite_orders(store, likely_wait(Limit::CancelAfter(SECOND * 20)));
        workload.scenario.control = Some(Control::FakedRelease);

        let history = workload.run();

        assert!(history.left_notices.len() >= 2, "{store:?}");
        let mut violations = history.run.violations.iter();
        assert!(violations.any(|each| each.guarantee == Guarantee::NothingLeftBehind));
    }
}

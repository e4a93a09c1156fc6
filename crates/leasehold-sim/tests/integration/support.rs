//! Building blocks for scenarios.

use leasehold_sim::{
    Campaign, History, Host, Job, LockKind, Scenario, Size, Timeline, generate, run, vary,
};
use std::time::Duration;

pub const CAMPAIGN: Campaign = Campaign {
    size: Size::Small,
    control: None,
};
pub const SECOND: Duration = Duration::from_secs(1);
pub const MS: Duration = Duration::from_millis(1);

pub fn one_shot() -> Host {
    Host {
        is_one_shot: true,
        ..Host::default()
    }
}

pub fn non_blocking(kind: LockKind, at: Duration) -> Job {
    Job {
        timeout: Some(Duration::ZERO),
        ..Job::new(kind, at, MS * 10)
    }
}

pub fn mutex(at_s: u32, work_s: u32) -> Job {
    Job::new(LockKind::Mutex, SECOND * at_s, SECOND * work_s)
}

pub fn run_checked(scenario: &Scenario) -> History {
    let history = run(scenario);
    assert!(
        history.violations.is_empty(),
        "{}",
        Timeline(scenario, &history)
    );
    history
}

/// The scenario of a seed without aimed faults or a calm phase.
pub fn timed_scenario(seed: u64) -> Scenario {
    vary(generate(seed, Size::Small))
}

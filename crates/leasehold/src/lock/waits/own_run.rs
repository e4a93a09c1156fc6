//! An acquire of a lock that a `leasehold run` above the caller holds.
//!
//! If the run waits for the caller, no timeout helps, and "busy" would make the caller skip its work
//! every time. So such an acquire fails at once, also a non-blocking one.

use super::Waits;
use super::caller::Caller;
use super::cycle::{Cycle, CycleStep, describe_process};
use super::demand::Demand;
use super::outer_runs::{OuterHold, OuterRuns, RunLock, find_in_store};
use crate::error::{Error, ErrorKind};
use leasehold_core::ResourceName;
use std::time::Duration;

const SHELL_CHECK_INTERVAL: Duration = Duration::from_millis(20);
const MAX_SHELL_CHECKS: usize = 100;

impl Waits {
    /// True if a run above the caller holds one of these names, so that an acquire needs
    /// [`Waits::check_own_run`].
    pub(crate) fn is_under_run(caller: Option<&Caller>, names: &[ResourceName]) -> bool {
        let runs = match caller {
            Some(caller) => caller.outer_runs(),
            None => OuterRuns::of_this_process(),
        };
        runs.is_some_and(|runs| names.iter().any(|name| runs.has(name)))
    }

    /// Fails if the caller's own runs leave too little for `demand` and wait for the caller. Warns
    /// if they may end without it.
    pub(crate) async fn check_own_run(
        &self,
        caller: Option<&Caller>,
        demand: Demand,
    ) -> Result<(), Error> {
        let now = self.driver.runtime().now();
        let caller = self.describe_caller(caller, now);
        let locks = caller
            .outer_runs()
            .into_iter()
            .flat_map(|runs| runs.locks());
        let locks = locks.filter(|lock| demand.includes(&lock.name)).collect();

        let holds = find_in_store(&self.driver, locks).await.unwrap_or_default();
        let Some(first) = holds.first().filter(|_| leave_no_room(&holds, &demand)) else {
            return Ok(());
        };

        let name = demand.name();
        let client = self.driver.client_info();
        let holder = first.holder.as_ref().map_or(String::new(), |holder| {
            format!(", for {}", describe_process(holder, client))
        });
        let cause = format!(
            "{:?} is held by the `leasehold run` that started this process{holder}",
            first.lock.name
        );

        let blocks_main_thread = caller.facts().blocks_main_thread;
        if !(blocks_main_thread && self.is_awaited(&holds).await) {
            if self.detector.warnings.may_warn(name, now) {
                caller.warn(name, format!("{cause}, so it is busy until that run ends"));
            }
            return Ok(());
        }

        let step = CycleStep {
            name: name.to_string(),
            waiter: client.clone(),
            since: self.unix_millis_at(now),
            blocker: first.holder.as_ref().unwrap_or(client).clone(),
            hold: Some(first.lock.claim.into()),
        };
        let cycle = Cycle {
            id: self.driver.runtime().random(),
            has_victim: true,
            steps: vec![step],
        };
        self.detector.board.announce_victim(&cycle).await;

        let message = format!("deadlock: {cause}, until this process exits");
        Err(Error::new(ErrorKind::Deadlock, message).with_resource(name))
    }

    /// True if each of these holds lasts until the caller's process has exited.
    async fn is_awaited(&self, holds: &[OuterHold]) -> bool {
        let locks = || holds.iter().map(|hold| &hold.lock);
        if !locks().all(|lock| lock.outlasts_process) {
            return false;
        }

        // On a busy host, the shell that has started this process may not have begun to wait yet.
        for _ in 0..MAX_SHELL_CHECKS {
            let may_change = locks().any(RunLock::has_active_ancestor);
            if locks().all(RunLock::awaits_process) {
                return true;
            }
            if !may_change {
                break;
            }
            self.driver
                .runtime()
                .sleep_anywhere(SHELL_CHECK_INTERVAL)
                .await;
        }
        false
    }
}

fn leave_no_room(holds: &[OuterHold], demand: &Demand) -> bool {
    let permits = holds.iter().map(|hold| match demand {
        Demand::Lock { .. } => hold.permits,
        Demand::Pool(_) => 1,
    });
    let capacity = holds.first().and_then(|hold| hold.capacity);
    permits.fold(0, u32::saturating_add) > demand.room(capacity)
}

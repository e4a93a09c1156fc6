//! Runs a command under a lock, and terminates it before the lease expires.
//!
//! `run` and `elect` both end up here. A run acquires its `locks`, starts a keeper process that
//! starts the command, passes renewals and signals on while it is `running`, and then `releases`
//! the locks. `elect` repeats this after a loss.
//!
//! An *outer run* is a `leasehold run` whose command started this one. If it holds the same lock,
//! this run *joins* its hold, and learns of it from the variables of its `environment`.

mod environment;
mod locks;
mod metrics;
mod missing_interpreter;
mod plan;
mod releases;
mod report;
mod running;

#[cfg(target_os = "linux")]
pub use missing_interpreter::explain_not_found;
pub use plan::{Leftovers, RunPlan, program_name};

use super::acquire::LockClient;
use super::set::{Lease, LeaseSet, LeaseSource};
use crate::args::options::Share;
use crate::keeper::handle::KeeperHandle;
use crate::keeper::kill_rules::KillTimes;
use crate::keeper::messages::{HeldLock, KeeperSetup};
use crate::os::signals::{self, Signals};
use crate::os::{self, Pid};
use crate::output::exit::Code;
use crate::output::fault::{Fault, os_fault};
use crate::output::file::write_file;
use crate::output::stderr::{self, print_message};
use crate::output::stdout::to_json;
use crate::output::view::millis;
use crate::store::client::block_on;
use crate::store::{Store, reject_local_cooldown};
use releases::{exit_notices, post_notices, release_leases};
use report::RunReport;
use running::{RunState, RunningCommand};
use std::io;
use std::path::Path;

/// Runs the command, and returns the exit code.
pub fn run(plan: &RunPlan) -> Code {
    let mut report = RunReport::new(&plan.names);
    let code = try_run(plan, &mut report).unwrap_or_else(|fault| {
        if !(report.was_busy && plan.request.waiting.hides_busy(plan.store.quiet)) {
            print_message(&fault.message);
        }
        report.error = Some(fault.message);
        fault.code
    });

    report.exit_code = Some(code);
    write_files(plan, &report);
    if stderr::has_pending_lines() {
        // The messages are not worth another exit code.
        let _ = block_on(drain_log());
    }
    code
}

/// Waits for a slow log, unless a signal asks this process to exit.
async fn drain_log() -> Result<(), Fault> {
    let signals = Signals::open().map_err(os_fault)?;
    tokio::select! {
        () = stderr::drain() => {}
        _ = signals.next_terminating() => {}
    }
    Ok(())
}

fn try_run(plan: &RunPlan, report: &mut RunReport) -> Result<Code, Fault> {
    plan.validate()?;

    let mask = signals::block(&signals::FORWARDED).map_err(os_fault)?;
    // While the command has the terminal, `stty tostop` would stop us for background output.
    signals::block(&signals::BACKGROUND_OUTPUT).map_err(os_fault)?;

    reject_local_cooldown(&plan.store, plan.request.lock.min_hold)?;
    let store = Store::choose(&plan.store)?;
    environment::check_size(plan, &store)?;

    block_on(async {
        loop {
            let code = run_locked(plan, &store, mask.clone(), report).await?;
            if !(plan.request.is_candidate && report.should_campaign_again(code)) {
                return Ok(code);
            }

            *report = RunReport::new(&plan.names);
        }
    })
}

/// Writes the report and the metrics. A failure does not change the exit code.
fn write_files(plan: &RunPlan, report: &RunReport) {
    let report_error = |option: &str, file: &Path, written: io::Result<()>| {
        if let Err(error) = written {
            print_message(format_args!("{option} {}: {error}", file.display()));
        }
    };

    if let Some(file) = &plan.report {
        report_error(
            "--report",
            file,
            write_file(file, to_json(report).as_bytes(), None),
        );
    }

    if let Some(file) = &plan.metrics_file {
        report_error("--metrics-file", file, metrics::write(report, file));
    }
}

async fn run_locked(
    plan: &RunPlan,
    store: &Store,
    mask: Vec<i32>,
    report: &mut RunReport,
) -> Result<Code, Fault> {
    let signals = Signals::open().map_err(os_fault)?;
    let mut client = LockClient::new(&plan.request, store);
    let mut leases = LeaseSet::default();

    let acquisition = locks::Acquisition {
        plan,
        client: &mut client,
        signals: &signals,
    };
    let acquired = locks::acquire_all(acquisition, &mut leases, report).await;
    let cooldown_end = os::now() + plan.request.lock.min_hold.unwrap_or_default();

    let started =
        acquired.and_then(|()| start_keeper(plan, store, mask, &leases).map_err(os_fault));
    let keeper = match started {
        Ok(keeper) => keeper,
        Err(fault) => {
            // Some of the locks may be held already, so release them. If the store does not reply
            // to that, waiting for the disconnect would only delay the exit.
            tokio::select! {
                has_replied = release_leases(leases, &client, report, cooldown_end) => if has_replied {
                    client.abort().await;
                },
                _ = signals.next_terminating() => {}
            }
            return Err(fault);
        }
    };

    warn_of_parallel_runs(plan, &leases, keeper.pid());

    let mut running = RunningCommand {
        plan,
        signals: &signals,
        leases,
        report,
        started: os::now(),
        state: RunState::default(),
    };
    let code = running.wait(keeper).await;
    let RunningCommand { leases, .. } = running;

    let releasing = async {
        // The notices tell monitors of a loss or a crash. They are built from the guards, which the
        // release consumes.
        let notices = exit_notices(plan, &leases, report, code);
        if release_leases(leases, &client, report, cooldown_end).await {
            post_notices(&client, notices).await;
            client.disconnect().await;
        }
    };

    tokio::select! {
        // A signal that is already pending must not keep the release from starting.
        biased;
        () = releasing => Ok(code),
        signal = signals.next_terminating() => {
            report.was_signalled = true;
            print_message("the release was interrupted; the lock will expire");
            Ok(if signal.is_ctrl_c() { Code::CTRL_C } else { code })
        }
    }
}

/// Warns if more runs share an outer run's lock than its permits allow. Each run checks once its
/// own keeper has started, so of two overlapping runs at least one sees the other.
fn warn_of_parallel_runs(plan: &RunPlan, set: &LeaseSet, keeper: Pid) {
    let (count, capacity) = match plan.request.lock.share {
        Share::Reader => return,
        Share::Permits(permits) => (permits.count, permits.capacity),
        Share::Mutex | Share::Writer => (1, 1),
    };

    for lease in set.iter() {
        let (LeaseSource::Outer(outer) | LeaseSource::Resumed(_, Some(outer))) = &lease.source
        else {
            continue;
        };

        // How many runs like this one fit into the permits that the outer run holds.
        let admitted = outer.held.partial_permits().unwrap_or(capacity) / count;
        if outer.parallel_runs(keeper) >= admitted.max(1) as usize {
            print_message(format_args!(
                "warning: parallel runs share the hold on {} of the `leasehold run` around them, so it does not limit them: give the inner runs another lock name",
                lease.name
            ));
        }
    }
}

fn start_keeper(
    plan: &RunPlan,
    store: &Store,
    mask: Vec<i32>,
    set: &LeaseSet,
) -> io::Result<KeeperHandle> {
    // The grace period is limited by the TTL, so it must fit the shortest one.
    let shortest_ttl = set.iter().map(|lease| lease.ttl).min().unwrap_or_default();
    let (job_group, is_group_leader) = os::shell_job();

    let setup = KeeperSetup {
        deadline_ns: set.next_deadline().1.as_nanos(),
        times: KillTimes::for_ttl(
            shortest_ttl,
            plan.grace.unwrap_or(KillTimes::DEFAULT_KILL_DELAY),
        ),
        kill_on_loss: plan.kill_on_loss,
        max_runtime: plan.max_runtime,
        job_group,
        is_group_leader,
        mask,
        holds: set
            .iter()
            .filter_map(|lease| held_lock(plan, store, lease))
            .collect(),
        // The first claim reaches the keeper in LEASEHOLD_CLAIM.
        more_claims: set.claims().split_off(1),
    };

    KeeperHandle::start(
        &setup,
        &plan.command,
        &environment::variables(plan, store, set),
    )
}

/// Returns the hold to release if this process is killed; `None` for a lock of another process.
fn held_lock(plan: &RunPlan, store: &Store, lease: &Lease) -> Option<HeldLock> {
    let lock = &plan.request.lock;
    matches!(lease.source, LeaseSource::Own(_)).then(|| HeldLock {
        store: store.clone(),
        name: lease.name.clone(),
        claim: lease.claim.clone(),
        cooldown_end_ns: (os::now() + lock.min_hold.unwrap_or_default()).as_nanos(),
        failure_is_done: !plan.reopen_on_failure,
        delay_ms: millis(lock.lock_delay),
    })
}

//! A worker process: connects to the store, runs its tasks, and watches for stalls of the host.
//!
//! The *supervisor*, the parent process of `leasehold verify`, sends it the setup and then each
//! `Stage`: connect, run, stop. The worker reports its holds, and each *disturbance*, a delay that
//! may excuse a lost lock.

use super::LABEL;
use super::choices::{Choices, Role};
use super::history::Cause;
use super::messages::{Stage, WorkerMessage, WorkerSetup};
use super::plan::Plan;
use super::tasks::{Reporter, Tasks};
use crate::os::child_process::ProcessLink;
use crate::os::{self, spawn_local};
use crate::output::exit;
use crate::store::client::{block_on, disconnect};
use crate::stress::children::connect_to_parent;
use leasehold::{Client, ErrorKind, Instant};
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The hidden subcommand that starts a worker: `leasehold __verify FD`.
pub const SUBCOMMAND: &str = "__verify";

const RECONNECT_DELAY: Duration = Duration::from_millis(500);
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a worker until the supervisor closes the socket or dies.
pub fn main(args: &[OsString]) -> ExitCode {
    match connect_to_parent(args).and_then(serve) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("leasehold: internal command, not for use by hand: {error}");
            exit::USAGE.into()
        }
    }
}

fn serve(socket: ProcessLink) -> io::Result<()> {
    let mut lines = BufReader::new(socket.try_clone()?).lines();
    let first_line = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let setup: WorkerSetup = serde_json::from_str(&first_line)?;

    let (stage_sender, stage) = watch::channel(Stage::Connect);
    std::thread::Builder::new().spawn(move || {
        for line in lines.map_while(Result::ok) {
            if let Ok(stage) = serde_json::from_str(&line) {
                stage_sender.send_replace(stage);
            }
        }
    })?;

    let reporter = Rc::new(Reporter::new(socket));
    let result = block_on(async {
        work(setup, stage, Rc::clone(&reporter)).await;
        Ok(())
    });
    if let Err(fault) = result {
        reporter.send(&WorkerMessage::Failed(fault.message));
    }
    Ok(())
}

async fn work(setup: WorkerSetup, mut stage: watch::Receiver<Stage>, reporter: Rc<Reporter>) {
    let client = tokio::select! {
        Some(client) = connect(&setup.plan, &reporter) => client,
        // Before `Connected`, the supervisor sends no stage, so this means that it is gone.
        _ = stage.changed() => return,
    };
    reporter.send(&WorkerMessage::Connected);

    let _ = stage.changed().await;
    let first_stage = *stage.borrow();
    if let Stage::Run { started_ns } = first_stage {
        let ticker = spawn_local(tick(Rc::clone(&reporter), setup.plan.delay_limit()));
        let tasks = Tasks::new(
            setup.plan.clone(),
            client.clone(),
            Rc::clone(&reporter),
            stage.clone(),
            Instant::from_nanos(started_ns),
        );
        run_tasks(Rc::new(tasks), &setup).await;

        // One more tick reports the last counts, and a stall that has just ended.
        sleep(TICK_INTERVAL * 2).await;
        ticker.abort();
    }
    reporter.send(&WorkerMessage::Stopped);

    // The client stays, so that the final check finds any lock that it still renews.
    while stage.changed().await.is_ok() {}
    disconnect(client).await;
}

/// Connects, and retries during an outage: the replacement of a killed worker may start in one.
async fn connect(plan: &Plan, reporter: &Reporter) -> Option<Client> {
    loop {
        let started = os::now();
        match plan.store.connect(Some(LABEL)).await {
            Ok(client) => return Some(client),
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                reporter.send_error(&error);
                reporter.send_disturbance(Cause::Store, started);
                sleep(RECONNECT_DELAY).await;
            }
            Err(error) => {
                reporter.send_error(&error);
                return None;
            }
        }
    }
}

async fn run_tasks(tasks: Rc<Tasks>, setup: &WorkerSetup) {
    let mut running = JoinSet::new();
    for number in 0..setup.plan.load.tasks {
        let role = match number {
            0 => Role::LongHolder,
            1 => Role::Probe,
            2..10 => Role::Contender,
            _ => Role::Sprinter,
        };
        let sequence = ((setup.index as u64) << 32) + u64::from(number);
        let choices = Choices::new(setup.plan.seed, sequence);
        running.spawn_local(Rc::clone(&tasks).run(role, choices));
    }
    running.join_all().await;
}

/// Reports the counts of attempts, and each timer that is later than `delay_limit`.
async fn tick(reporter: Rc<Reporter>, delay_limit: Duration) {
    let mut last_tick = os::now();
    loop {
        sleep(TICK_INTERVAL).await;

        let now = os::now();
        let due = last_tick + TICK_INTERVAL;
        if now.since(due) > delay_limit {
            reporter.send_disturbance(Cause::Host, due);
        }
        last_tick = now;

        reporter.send_counts();
    }
}

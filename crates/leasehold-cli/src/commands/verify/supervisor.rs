//! Runs the workers, kills and pauses some of them, and collects their records.
//!
//! This is the parent process of `leasehold verify`. It leads the worker processes through three
//! stages: connect, run and stop. A worker reports a *long hold* while it lasts, so that a fault
//! can hit a holder, and the hold is still on record after a kill.

use super::choices::Choices;
use super::faults::{FaultSchedule, WorkerFault};
use super::final_state;
use super::history::{Cause, Disturbance, FinalState, Hold, RunHistory};
use super::messages::{AttemptCounts, Stage, WorkerMessage, WorkerSetup};
use super::plan::Plan;
use super::witnesses::Witnesses;
use super::worker::SUBCOMMAND;
use crate::os;
use crate::os::signals::Signals;
use crate::output::fault::{Fault, os_fault};
use crate::output::view::millis;
use crate::stress::children::ChildProcesses;
use crate::stress::interrupted;
use crate::stress::progress::progress_bar;
use indicatif::ProgressBar;
use leasehold::{Client, Instant};
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// How long the workers may take to connect, and to finish their requests at the end.
const WORKER_TIMEOUT: Duration = Duration::from_mins(1);

const TICK_INTERVAL: Duration = Duration::from_millis(50);

/// All that happened in a run.
#[derive(Debug, Default)]
pub struct RunRecord {
    pub history: RunHistory,
    pub started_ns: u64,
    pub elapsed: Duration,
    /// How many names the workers may have used.
    pub names: u64,
    pub attempts: AttemptCounts,
    pub killed: u32,
    pub paused: u32,
    /// The first error that no outage explains.
    pub error: Option<String>,
    /// The error that ended the run, because the store had no connection left.
    pub connection_error: Option<String>,
}

/// Runs the load until its time is up or a signal arrives, and then checks that all locks are free.
///
/// # Errors
/// A witness is not granted, a worker cannot be started, or a signal arrives before the load.
pub async fn run(
    plan: &Plan,
    client: &Client,
    signals: &Signals,
    is_quiet: bool,
) -> Result<RunRecord, Fault> {
    let mut witnesses = tokio::select! {
        started = Witnesses::start(plan, client) => started?,
        signal = signals.next_terminating() => return Err(interrupted(signal)),
    };

    let result = run_workers(plan, client, signals, &mut witnesses, is_quiet).await;
    let witness_history = witnesses.into_history().await;

    let mut record = result?;
    record.history.witnesses = witness_history;
    Ok(record)
}

async fn run_workers(
    plan: &Plan,
    client: &Client,
    signals: &Signals,
    witnesses: &mut Witnesses,
    is_quiet: bool,
) -> Result<RunRecord, Fault> {
    let mut supervisor = Supervisor::new(plan);
    for _ in 0..plan.load.processes {
        supervisor.start_worker().map_err(os_fault)?;
    }
    tokio::select! {
        () = supervisor.wait_for_connections() => {}
        signal = signals.next_terminating() => return Err(interrupted(signal)),
    }

    let bar = progress_bar(is_quiet, millis(plan.duration), "starting");
    tokio::select! {
        () = supervisor.run_load(&bar) => {}
        _ = signals.next_terminating() => {}
    }

    bar.set_message("waiting until every lock is free");
    supervisor.stop_load();
    let final_state = tokio::select! {
        state = supervisor.check_final_state(client, witnesses) => state,
        signal = signals.next_terminating() => FinalState::Unknown(interrupted(signal).message),
    };
    bar.finish_and_clear();

    supervisor.children.shutdown().await;
    supervisor.record.history.final_state = final_state;
    Ok(supervisor.record)
}

struct Supervisor<'a> {
    plan: &'a Plan,
    children: ChildProcesses<WorkerMessage>,
    /// Has the same indices as `children`.
    workers: Vec<WorkerState>,
    stage: Stage,
    pause: Option<Pause>,
    record: RunRecord,
}

#[derive(Debug, Default)]
struct WorkerState {
    is_connected: bool,
    /// True once all its records have arrived.
    is_finished: bool,
    long_hold: Option<Hold>,
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    worker: usize,
    since: Instant,
}

impl Supervisor<'_> {
    fn new(plan: &Plan) -> Supervisor<'_> {
        Supervisor {
            plan,
            children: ChildProcesses::new(SUBCOMMAND),
            workers: Vec::new(),
            stage: Stage::Connect,
            pause: None,
            record: RunRecord::default(),
        }
    }

    fn start_worker(&mut self) -> std::io::Result<()> {
        self.children.start(&WorkerSetup {
            plan: self.plan.clone(),
            index: self.workers.len(),
        })?;
        self.workers.push(WorkerState::default());
        Ok(())
    }

    /// Waits until all workers are connected. One that takes too long joins the load later.
    async fn wait_for_connections(&mut self) {
        let is_pending = |worker: &WorkerState| !worker.is_connected && !worker.is_finished;
        let all_connected = async {
            while !self.has_error() && self.workers.iter().any(is_pending) {
                self.receive().await;
            }
        };
        let _ = timeout(WORKER_TIMEOUT, all_connected).await;
    }

    fn has_error(&self) -> bool {
        self.record.error.is_some() || self.record.connection_error.is_some()
    }

    async fn run_load(&mut self, bar: &ProgressBar) {
        let started_ns = os::now().as_nanos();
        self.record.started_ns = started_ns;
        self.enter(Stage::Run { started_ns });

        let mut schedule = FaultSchedule::new(self.plan.duration, self.plan.may_pause());
        // No task of a worker has this sequence number.
        let mut choices = Choices::new(self.plan.seed, u64::MAX);
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while self.elapsed() < self.plan.duration && self.record.connection_error.is_none() {
            tokio::select! {
                () = self.receive() => {}
                _ = ticks.tick() => {
                    self.inject_faults(&mut schedule, &mut choices);
                    bar.set_position(millis(self.elapsed()));
                    bar.set_message(format!("{} grants", self.record.history.holds.len()));
                }
            }
        }
    }

    fn stop_load(&mut self) {
        if self.stage != Stage::Connect {
            self.record.elapsed = self.elapsed();
        }
        self.enter(Stage::Stop);
        self.resume();

        // These hold nothing, and may be waiting for a store that is down.
        for index in 0..self.workers.len() {
            if !self.workers[index].is_connected {
                self.children.kill(index);
            }
        }
    }

    async fn check_final_state(
        &mut self,
        client: &Client,
        witnesses: &mut Witnesses,
    ) -> FinalState {
        witnesses.stop();
        self.wait_for_last_records().await;

        // The workers would keep their connections during the check, and the application out.
        if let Some(error) = &self.record.connection_error {
            return FinalState::Unknown(error.clone());
        }

        let state = final_state::check(self.plan, client, self.record.names).await;
        if state != FinalState::Free {
            return state;
        }

        match timeout(self.plan.recovery_timeout(), witnesses.wait()).await {
            Ok(()) => FinalState::Free,
            Err(_) => FinalState::Unknown("the requests for a witness lock kept failing".into()),
        }
    }

    async fn wait_for_last_records(&mut self) {
        let all_finished = async {
            while !self.workers.iter().all(|worker| worker.is_finished) {
                self.receive().await;
            }
        };
        if timeout(WORKER_TIMEOUT, all_finished).await.is_err() {
            self.record_error("a worker did not stop".into());
        }

        self.record.names = self.plan.pool(self.elapsed()).end;
    }

    fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        for (index, worker) in self.workers.iter().enumerate() {
            if worker.is_connected {
                self.children.send(index, &stage);
            }
        }
    }

    fn elapsed(&self) -> Duration {
        os::now().since(Instant::from_nanos(self.record.started_ns))
    }

    /// Handles one message. Cancel safe.
    async fn receive(&mut self) {
        let (index, message) = self.children.next_message().await;
        let Some(message) = message else {
            return self.on_exit(index);
        };

        let worker = &mut self.workers[index];
        match message {
            WorkerMessage::Connected => {
                worker.is_connected = true;
                if self.stage != Stage::Connect {
                    self.children.send(index, &self.stage);
                }
            }
            WorkerMessage::Holding(hold) => worker.long_hold = Some(hold),
            WorkerMessage::Ended(hold) => {
                let is_same = |open: &mut Hold| open.lock == hold.lock && open.token == hold.token;
                worker.long_hold.take_if(is_same);
                self.record.history.holds.push(hold);
            }
            WorkerMessage::Disturbed(period) => self.record.history.disturbances.push(period),
            WorkerMessage::Attempted(counts) => self.record.attempts.add(counts),
            WorkerMessage::Failed(message) => self.record_error(message),
            WorkerMessage::OutOfConnections(message) => {
                self.record.connection_error.get_or_insert(message);
            }
            WorkerMessage::Stopped => worker.is_finished = true,
        }
    }

    fn on_exit(&mut self, index: usize) {
        let worker = &mut self.workers[index];
        worker.is_finished = true;
        let long_hold = worker.long_hold.take();

        // `is_dead` means that we killed it, so its long hold lasted until its last deadline. A
        // worker that failed by itself may have released that lock on the way out.
        if self.children.is_dead(index) {
            self.record.history.holds.extend(long_hold);
        } else {
            let pid = self.children.pid(index);
            self.record_error(format!("process {pid} exited unexpectedly"));
        }
    }

    fn record_error(&mut self, message: String) {
        self.record.error.get_or_insert(message);
    }

    /// Hits only a worker with a long hold, and none while another is paused.
    fn inject_faults(&mut self, schedule: &mut FaultSchedule, choices: &mut Choices) {
        if let Some(pause) = self.pause {
            // A pause outlasts the TTL, so that the worker's leases expire.
            if os::now().since(pause.since) > self.plan.load.ttl * 5 / 4 {
                self.resume();
            }
            return;
        }

        let mut holders: Vec<usize> = (0..self.workers.len()).collect();
        holders.retain(|&index| {
            self.workers[index].long_hold.is_some() && !self.children.is_dead(index)
        });
        if holders.is_empty() || !schedule.is_due(self.elapsed()) {
            return;
        }

        let worker = holders[choices.within(0..holders.len() as u64) as usize];
        match schedule.take(self.elapsed()) {
            WorkerFault::Kill => self.replace(worker),
            WorkerFault::Pause => {
                let since = os::now();
                self.children.pause(worker);
                self.pause = Some(Pause { worker, since });
                self.record.paused += 1;
            }
        }
    }

    fn replace(&mut self, worker: usize) {
        self.children.kill(worker);
        self.record.killed += 1;

        if let Err(error) = self.start_worker() {
            self.record_error(os_fault(error).message);
        }
    }

    fn resume(&mut self) {
        let Some(pause) = self.pause.take() else {
            return;
        };

        self.children.resume(pause.worker);
        self.record.history.disturbances.push(Disturbance {
            cause: Cause::Pause,
            pid: self.children.pid(pause.worker),
            from_ns: pause.since.as_nanos(),
            until_ns: os::now().as_nanos(),
        });
    }
}

//! Handles events while the command runs: those of the keeper, changes of the lease, signals.

use super::{Leftovers, RunPlan};
use crate::args::hints;
use crate::keeper::handle::KeeperHandle;
use crate::keeper::messages::{CommandEnd, KeeperEvent, KeeperOrder};
use crate::lease::nested::inner_runs_ended;
use crate::lease::run::report::RunReport;
use crate::lease::set::{LeaseChange, LeaseSet};
use crate::os;
use crate::os::signals::{self, ReceivedSignal, Signals};
use crate::output::exit::{self, Code};
use crate::output::stderr::{print_message, printable};
use crate::output::view::timestamp;
use leasehold::diagnose::text::humane;
use leasehold::{Instant, Renewal};
use std::io;
use std::time::Duration;
use tokio::time::sleep;

/// One run, from the start of the keeper until the command's process tree has exited.
pub struct RunningCommand<'a> {
    /// The plan of the run.
    pub plan: &'a RunPlan,
    /// The signals that reach this process.
    pub signals: &'a Signals,
    /// The leases under which the command runs.
    pub leases: LeaseSet,
    /// The report of the run.
    pub report: &'a mut RunReport,
    /// When the keeper was started.
    pub begun: Instant,
    /// The state of the run.
    pub state: RunState,
}

/// The state of a run.
#[derive(Debug, Default)]
pub struct RunState {
    /// True once the keeper terminates the tree because of the lease.
    ending: bool,
    /// True if the command shares our process group.
    shared: bool,
    /// True if another process, not the terminal, sent a SIGINT.
    interrupted: bool,
    /// The exit code if Ctrl-C terminated the command.
    by_ctrl_c: Option<Code>,
    swept: bool,
    /// The names of the leftover processes that were terminated.
    left_running: Vec<String>,
}

impl RunningCommand<'_> {
    /// Handles events until all processes of the command have exited.
    pub async fn wait(&mut self, mut keeper: KeeperHandle) -> Code {
        let (pid, claims) = (keeper.pid(), self.leases.claims());
        loop {
            let to_sweep = self.report.command.is_some()
                && !self.state.swept
                && !self.report.timed_out
                && self.plan.leftovers != Leftovers::Await;
            tokio::select! {
                // A Ctrl-C from before the command's start has not reached it. So signals must be
                // handled before `KeeperEvent::Shared`, which turns their forwarding off.
                biased;
                arrival = self.signals.next() => self.pass_on(arrival, &mut keeper),
                event = keeper.event() => match event {
                    Some(KeeperEvent::Gone(lost)) => {
                        keeper.finish();
                        return self.tree_ended(lost);
                    }
                    Some(event) => self.handle(event, &mut keeper).await,
                    None => return self.keeper_died(keeper).await,
                },
                change = self.leases.changed() => self.lease_changed(change, &mut keeper),
                () = inner_runs_ended(pid, &claims), if to_sweep => {
                    self.state.swept = true;
                    if self.plan.leftovers == Leftovers::Leave {
                        keeper.send(KeeperOrder::Leave);
                    } else {
                        self.state.left_running = keeper.names();
                        keeper.send(KeeperOrder::Sweep);
                    }
                }
            }
        }
    }

    async fn handle(&mut self, event: KeeperEvent, keeper: &mut KeeperHandle) {
        match event {
            KeeperEvent::Started(_) | KeeperEvent::Gone(_) => {}
            KeeperEvent::NotStarted(errno) => {
                self.report.command = Some(CommandEnd::NotStarted(errno));
                let command = self.plan.command[0].to_string_lossy();
                let advice = hints::to_start(&self.plan.command)
                    .map_or(String::new(), |advice| format!("; {advice}"));
                let error = io::Error::from_raw_os_error(errno);
                print_message(format_args!("{command}: {error}{advice}"));
            }
            KeeperEvent::Shared => self.state.shared = true,
            KeeperEvent::Stopped => {
                signals::stop(true);
                // We were continued, or were never stopped because no shell could continue us. The
                // pause leaves time for the stop.
                sleep(Duration::from_millis(100)).await;
                keeper.send(KeeperOrder::Continue);
            }
            KeeperEvent::Exited(code) => self.report.command = Some(CommandEnd::Exited(code)),
            KeeperEvent::Killed { signal, in_front, borrowed } => {
                let is_interrupt = signal == signals::INTERRUPT;
                let code = if borrowed { Code::CTRL_C_FOR_JOB } else { Code::CTRL_C };
                self.state.by_ctrl_c =
                    (is_interrupt && in_front && !self.state.interrupted).then_some(code);
                self.report.command = Some(CommandEnd::Killed(signal));
            }
            KeeperEvent::Ending => self.lease_ends(),
            KeeperEvent::TimedOut => {
                let limit = humane(self.plan.max_runtime.unwrap_or_default());
                let why = format!("--max-runtime {limit} is reached");
                print_message(format_args!("{why}: terminating the command"));
                (self.report.timed_out, self.report.error) = (true, Some(why));
            }
            KeeperEvent::Killing => {
                if self.state.ending || self.report.timed_out {
                    print_message("killing the command's remaining processes");
                }
            }
            KeeperEvent::Immune(count) => {
                let is_held = self.report.lost.is_none();
                let so = if is_held { "; the lock is held while they run" } else { "" };
                print_message(format_args!(
                    "{count} of the command's processes cannot be killed by this user{so}"
                ));
            }
        }
    }

    fn lease_ends(&mut self) {
        self.state.ending = true;
        if self.report.lost.is_some() {
            print_message("ending the command");
            return;
        }
        let why = self.why_unrenewed();
        let (name, end) = self.leases.next_end();
        let left = humane(end.since(os::now()));
        print_message(format_args!("the lock {name} expires in {left}: {why}; ending the command"));
        self.report.lost = Some(why.into());
    }

    fn why_unrenewed(&self) -> &'static str {
        let held = os::now().since(self.begun);
        let lock = &self.plan.request.lock;
        match lock.max_hold {
            _ if lock.renew == Renewal::Off => "the TTL is nearly over, and --no-renew is set",
            Some(max_hold) if held >= max_hold => "--max-hold is reached",
            _ => "no renewal came through in time",
        }
    }

    fn lease_changed(&mut self, (name, change): (String, LeaseChange), keeper: &mut KeeperHandle) {
        match change {
            LeaseChange::Until(_) => {
                keeper.send(KeeperOrder::Renewed(self.leases.next_end().1.as_nanos()));
            }
            LeaseChange::Lost(why) => {
                self.report.not_held(os::now());
                keeper.send(KeeperOrder::Lost);
                let ends =
                    if self.plan.kills { "" } else { ", and the command continues without it" };
                print_message(format_args!("lost the lock {name}: {why}{ends}"));
                let is_only = self.plan.names.len() == 1;
                self.report.lost = Some(if is_only { why } else { format!("{name}: {why}") });
            }
        }
    }

    fn pass_on(&mut self, arrival: ReceivedSignal, keeper: &mut KeeperHandle) {
        self.report.told_to_end |= arrival.ends();
        self.state.interrupted |= arrival.signal == signals::INTERRUPT && !arrival.from_terminal;
        // In a shared group, the terminal has already signalled the command itself.
        if !(self.state.shared && arrival.from_terminal) {
            keeper.send(KeeperOrder::Signal(arrival.signal));
        }
        if self.state.shared && arrival.suspends() {
            signals::stop(false);
        }
    }

    fn tree_ended(&mut self, lost: bool) -> Code {
        self.report.ended_at = Some(timestamp());
        let with_failures = !self.plan.reopen_on_failure && !self.report.told_to_end;
        let is_done = !lost
            && !self.report.timed_out
            && self.report.command.is_some_and(|end| end.is_done(with_failures));
        self.report.leaves_open &= !is_done;
        if lost && self.report.command.is_none() && !self.state.ending {
            print_message(format_args!(
                "the lease of {} was too close to its expiry to start the command",
                self.leases.next_end().0
            ));
        }
        if !self.state.left_running.is_empty() && !self.plan.store.quiet {
            // `elect` has no such option.
            let advice = if self.plan.request.is_candidate {
                ""
            } else {
                "; --leave-tree spares such processes"
            };
            print_message(left_running_text(&self.state.left_running) + advice);
        }
        match self.report.command {
            _ if lost => exit::LOST,
            _ if self.report.timed_out => exit::TIMED_OUT,
            Some(CommandEnd::Exited(code)) => Code::new(code),
            Some(CommandEnd::Killed(signal)) => {
                self.state.by_ctrl_c.unwrap_or(Code::of_signal(signal))
            }
            Some(CommandEnd::NotStarted(errno)) => Code::of_start(errno),
            None => exit::LOST,
        }
    }

    async fn keeper_died(&mut self, keeper: KeeperHandle) -> Code {
        print_message("the keeper was killed: killing the command");
        self.report.lost.get_or_insert_with(|| "the keeper was killed".into());
        let immune = keeper.clean_up().await;
        if immune > 0 {
            print_message(format_args!(
                "{immune} of the command's processes cannot be killed by this user"
            ));
        }
        self.report.ended_at = Some(timestamp());
        exit::LOST
    }
}

fn left_running_text(names: &[String]) -> String {
    const MOST: usize = 5;
    let shown = names.iter().take(MOST).map(|name| printable(name)).collect::<Vec<_>>().join(", ");
    let more = if names.len() > MOST { ", …" } else { "" };
    let processes = if names.len() == 1 { "process" } else { "processes" };
    format!("terminated {} {processes} that the command left running: {shown}{more}", names.len())
}

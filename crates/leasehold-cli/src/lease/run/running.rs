//! Handles events while the command runs: those of the keeper, changes of the lease, signals.
//!
//! The keeper, a separate process, starts and terminates the command. This loop sends it each new
//! deadline and signal, records its events in the report, and decides the exit code. *Leftovers*
//! are processes that outlive the command.
//!
//! An *inner run* is a `leasehold run` that the command has started, and that uses one of these
//! locks. The locks are kept until the inner runs have exited too.

use super::missing_interpreter::{explain_crlf, explain_not_found};
use super::{Leftovers, RunPlan};
use crate::args::hints;
use crate::keeper::handle::KeeperHandle;
use crate::keeper::messages::{CommandOutcome, KeeperEvent, KeeperRequest};
use crate::lease::nested::wait_for_inner_runs;
use crate::lease::run::report::RunReport;
use crate::lease::set::{LeaseChange, LeaseSet};
use crate::os;
use crate::os::signals::{self, ReceivedSignal, Signals};
use crate::output::exit::{self, Code};
use crate::output::stderr::{print_message, printable};
use crate::output::view::timestamp;
use leasehold::internal::text::format_duration;
use leasehold::{Instant, Renewal};
use std::io;
use std::time::Duration;
use tokio::time::sleep;

/// How long the processes that outlive the command may take to exit, such as a `tee` that writes
/// the end of its log.
const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(1);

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
    pub started: Instant,
    /// The state of the run.
    pub state: RunState,
}

/// The state of a run.
#[derive(Debug, Default)]
pub struct RunState {
    /// True once the keeper terminates the tree because of the lease.
    is_terminating: bool,
    /// True if the command shares our process group.
    shares_group: bool,
    /// True if another process, not the terminal, sent a SIGINT.
    interrupted: bool,
    /// The exit code if Ctrl-C terminated the command.
    ctrl_c_code: Option<Code>,
    /// True once `on_job_end` has decided what happens to the leftovers.
    leftovers_handled: bool,
    /// When the leftover processes are terminated, while they are waited for.
    leftover_deadline: Option<Instant>,
    /// The names of the leftover processes that were terminated.
    leftovers: Vec<String>,
}

impl RunningCommand<'_> {
    /// Handles events until all processes of the command have exited.
    pub async fn wait(&mut self, mut keeper: KeeperHandle) -> Code {
        let pid = keeper.pid();
        let claims = self.leases.claims();

        loop {
            // Once the command has ended, its leftovers need a decision. After a timeout the keeper
            // is already terminating them, and `--wait-tree` lets them run.
            let needs_cleanup = self.report.command.is_some()
                && !self.state.leftovers_handled
                && !self.report.timed_out
                && self.plan.leftovers != Leftovers::Await;
            let leftover_delay = self.state.leftover_deadline.map(|at| at.since(os::now()));

            tokio::select! {
                // A Ctrl-C from before the command's start has not reached it. So signals must be
                // handled before `KeeperEvent::Shared`, which turns their forwarding off.
                biased;
                received = self.signals.next() => self.forward_signal(received, &mut keeper),
                event = keeper.next_event() => match event {
                    Some(KeeperEvent::TreeExited(lost)) => {
                        keeper.wait_for_exit();
                        return self.on_tree_exit(lost);
                    }
                    Some(event) => self.handle(event, &mut keeper).await,
                    None => return self.on_keeper_death(keeper).await,
                },
                change = self.leases.next_change() => self.on_lease_change(change, &mut keeper),
                () = wait_for_inner_runs(pid, &claims), if needs_cleanup => self.on_job_end(&mut keeper),
                () = sleep(leftover_delay.unwrap_or_default()), if leftover_delay.is_some() => {
                    self.kill_leftovers(&mut keeper);
                }
            }
        }
    }

    /// Decides on the processes that are left once the command and its inner runs have exited.
    fn on_job_end(&mut self, keeper: &mut KeeperHandle) {
        self.state.leftovers_handled = true;
        if self.plan.leftovers == Leftovers::Leave {
            keeper.send(KeeperRequest::DetachLeftovers);
            return;
        }

        let was_interrupted = self.report.was_signalled || self.state.ctrl_c_code.is_some();
        if was_interrupted || self.report.lost.is_some() {
            self.kill_leftovers(keeper);
            return;
        }

        // This delays nothing if there are no leftovers: the keeper reports the empty tree at once.
        keeper.send(KeeperRequest::AwaitLeftovers);
        self.state.leftover_deadline = Some(os::now() + LEFTOVER_TIMEOUT);
    }

    fn kill_leftovers(&mut self, keeper: &mut KeeperHandle) {
        self.state.leftover_deadline = None;
        self.state.leftovers = keeper.process_names();
        keeper.send(KeeperRequest::KillLeftovers);
    }

    async fn handle(&mut self, event: KeeperEvent, keeper: &mut KeeperHandle) {
        match event {
            KeeperEvent::Started(_) | KeeperEvent::TreeExited(_) => {}
            KeeperEvent::NotStarted(errno) => self.on_not_started(errno),
            KeeperEvent::Shared => self.state.shares_group = true,
            KeeperEvent::Stopped => {
                // A stop, as by Ctrl-Z, has reached only the command's group. Stop ours too, so
                // that the shell sees it.
                signals::suspend(true);

                // We were continued, or were never stopped because no shell could continue us. The
                // pause leaves time for the stop.
                sleep(Duration::from_millis(100)).await;
                keeper.send(KeeperRequest::Continue);
            }
            KeeperEvent::Exited(code) => self.on_exited(code),
            KeeperEvent::Killed {
                signal,
                in_foreground,
                borrowed,
            } => {
                // A SIGINT counts as Ctrl-C if the terminal's keys reached the command, and we did
                // not forward one from another process. If the command had `borrowed` the terminal,
                // the script around us has not seen that Ctrl-C, and must get it.
                let is_interrupt = signal == signals::INTERRUPT;
                let code = if borrowed {
                    Code::CTRL_C_FOR_JOB
                } else {
                    Code::CTRL_C
                };
                self.state.ctrl_c_code =
                    (is_interrupt && in_foreground && !self.state.interrupted).then_some(code);
                self.report.command = Some(CommandOutcome::Killed(signal));
            }
            KeeperEvent::Terminating => self.on_terminating(),
            KeeperEvent::TimedOut => {
                let limit = format_duration(self.plan.max_runtime.unwrap_or_default());
                let reason = format!("--max-runtime {limit} is reached");
                print_message(format_args!("{reason}: terminating the command"));

                self.report.timed_out = true;
                self.report.error = Some(reason);
            }
            KeeperEvent::Killing => {
                if self.state.is_terminating || self.report.timed_out {
                    print_message("killing the command's remaining processes");
                }
            }
            KeeperEvent::Unkillable(count) => {
                let is_held = self.report.lost.is_none();
                let suffix = if is_held {
                    "; the lock is held while they run"
                } else {
                    ""
                };
                print_message(format_args!(
                    "{count} of the command's processes cannot be killed by this user{suffix}"
                ));
            }
        }
    }

    fn on_not_started(&mut self, errno: i32) {
        self.report.command = Some(CommandOutcome::NotStarted(errno));
        let program = &self.plan.command[0];
        let error = io::Error::from_raw_os_error(errno);

        let is_not_found = error.kind() == io::ErrorKind::NotFound;
        let cause = is_not_found.then(|| explain_not_found(program)).flatten();
        let cause = cause.unwrap_or_else(|| match hints::spawn_hint(&self.plan.command) {
            Some(hint) => format!("{error}; {hint}"),
            None => error.to_string(),
        });
        print_message(format_args!("{}: {cause}", program.display()));
    }

    fn on_exited(&mut self, code: i32) {
        // With `#!/usr/bin/env bash`, it is `env` that does not find the interpreter.
        const NOT_FOUND: i32 = 127;
        self.report.command = Some(CommandOutcome::Exited(code));

        let program = &self.plan.command[0];
        if code == NOT_FOUND
            && let Some(cause) = explain_crlf(program)
        {
            print_message(format_args!("{}: {cause}", program.display()));
        }
    }

    fn on_terminating(&mut self) {
        self.state.is_terminating = true;
        if self.report.lost.is_some() {
            print_message("ending the command");
            return;
        }

        let reason = self.expiry_reason();
        let (name, deadline) = self.leases.next_deadline();
        let left = format_duration(deadline.since(os::now()));
        print_message(format_args!(
            "the lock {name} expires in {left}: {reason}; ending the command"
        ));
        self.report.lost = Some(reason.into());
    }

    fn expiry_reason(&self) -> &'static str {
        let held = os::now().since(self.started);
        let lock = &self.plan.request.lock;
        match lock.max_hold {
            _ if lock.renew == Renewal::Off => "the TTL is nearly over, and --no-renew is set",
            Some(max_hold) if held >= max_hold => "--max-hold is reached",
            _ => "no renewal succeeded in time",
        }
    }

    fn on_lease_change(
        &mut self,
        (name, change): (String, LeaseChange),
        keeper: &mut KeeperHandle,
    ) {
        match change {
            LeaseChange::Renewed(_) => {
                // The command needs all its locks, so the keeper gets the earliest deadline.
                keeper.send(KeeperRequest::Renewed(
                    self.leases.next_deadline().1.as_nanos(),
                ));
            }
            LeaseChange::Lost(reason) => {
                self.report.record_hold_end(os::now());
                keeper.send(KeeperRequest::Lost);

                let suffix = if self.plan.kill_on_loss {
                    ""
                } else {
                    ", and the command continues without it"
                };
                print_message(format_args!("lost the lock {name}: {reason}{suffix}"));

                let is_only_lock = self.plan.names.len() == 1;
                self.report.lost = Some(if is_only_lock {
                    reason
                } else {
                    format!("{name}: {reason}")
                });
            }
        }
    }

    fn forward_signal(&mut self, received: ReceivedSignal, keeper: &mut KeeperHandle) {
        self.report.was_signalled |= received.is_terminating();
        self.state.interrupted |= received.signal == signals::INTERRUPT && !received.from_terminal;

        // In a shared group, the terminal has already signalled the command itself.
        if !(self.state.shares_group && received.from_terminal) {
            keeper.send(KeeperRequest::Signal(received.signal));
        }

        if self.state.shares_group && received.is_suspend() {
            signals::suspend(false);
        }
    }

    fn on_tree_exit(&mut self, lost: bool) -> Code {
        self.report.ended_at = Some(timestamp());

        // A command that fails after a signal was interrupted, so its job is not done.
        let failure_is_done = !self.plan.reopen_on_failure && !self.report.was_signalled;
        let is_done = !lost
            && !self.report.timed_out
            && self
                .report
                .command
                .is_some_and(|outcome| outcome.has_completed_job(failure_is_done));
        self.report.skips_cooldown &= !is_done;

        if lost && self.report.command.is_none() && !self.state.is_terminating {
            print_message(format_args!(
                "the lease of {} was too close to its expiry to start the command",
                self.leases.next_deadline().0
            ));
        }

        if !self.state.leftovers.is_empty() && !self.plan.store.quiet {
            // `elect` has no such option.
            let hint = if self.plan.request.is_candidate {
                ""
            } else {
                "; --leave-tree spares such processes"
            };
            print_message(leftovers_text(&self.state.leftovers) + hint);
        }

        // A terminated command may still exit with 0, so a loss or a timeout takes precedence.
        match self.report.command {
            _ if lost => exit::LOST,
            _ if self.report.timed_out => exit::TIMED_OUT,
            Some(CommandOutcome::Exited(code)) => Code::new(code),
            Some(CommandOutcome::Killed(signal)) => {
                self.state.ctrl_c_code.unwrap_or(Code::from_signal(signal))
            }
            Some(CommandOutcome::NotStarted(errno)) => Code::from_spawn_error(errno),
            None => exit::LOST,
        }
    }

    async fn on_keeper_death(&mut self, keeper: KeeperHandle) -> Code {
        print_message("the keeper was killed: killing the command");
        self.report
            .lost
            .get_or_insert_with(|| "the keeper was killed".into());

        let unkillable = keeper.clean_up().await;
        if unkillable > 0 {
            print_message(format_args!(
                "{unkillable} of the command's processes cannot be killed by this user"
            ));
        }

        self.report.ended_at = Some(timestamp());
        exit::LOST
    }
}

fn leftovers_text(names: &[String]) -> String {
    const MAX_NAMES: usize = 5;

    let shown = names
        .iter()
        .take(MAX_NAMES)
        .map(|name| printable(name))
        .collect::<Vec<_>>()
        .join(", ");
    let more = if names.len() > MAX_NAMES { ", …" } else { "" };
    let processes = if names.len() == 1 {
        "process"
    } else {
        "processes"
    };

    format!(
        "terminated {} {processes} that the command left running: {shown}{more}",
        names.len()
    )
}

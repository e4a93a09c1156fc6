//! The keeper on Unix, where it is the ancestor of the command's process tree.
//!
//! ```text
//! shell ── leasehold run ── keeper ── command ── …
//!            │ renews          │ subreaper: every descendant of the command stays below it
//!            └── requests ────►│ timer on CLOCK_BOOTTIME, armed with the latest deadline
//!            ◄────── events ───┘
//! ```
//!
//! It waits only on its own three descriptors: no store, no runtime, no write that can block. If
//! the socket closes, `leasehold` is dead, so the keeper terminates the tree and, once the tree is
//! empty, releases the lock (`abandoned_holds`). Not covered: a keeper that is itself stopped,
//! descendants that belong to another user, uninterruptible sleep, a paused host. On systems other
//! than Linux, a process group stands in for the tree (`signal_target`).
//!
//! The *tree* is the command with all its descendants. The *job* is the process group in which the
//! shell started `leasehold run`. `TreeRules` decides when the tree is signalled, and this file
//! makes the system calls.

pub mod handle;
mod service_manager;
mod signal_target;
mod terminal;
pub mod tree;

use crate::keeper::abandoned_holds;
use crate::keeper::kill_rules::{TreeAction, TreeRules};
use crate::keeper::messages::{CommandOutcome, HeldLock, KeeperEvent, KeeperRequest, KeeperSetup};
use crate::os::signals::{self, SignalFile};
use crate::os::{self, PollTimer, child_process, json_lines, now};
use leasehold::Instant;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, kill_process_group,
    test_kill_process, wait,
};
use rustix::termios::tcsetpgrp;
use signal_target::SignalTarget;
use std::collections::HashSet;
use std::ffi::OsString;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;
use terminal::{Terminal, TerminalRole};

/// The hidden subcommand that runs a keeper: `leasehold __keeper FD CLAIM… -- COMMAND ARG…`.
pub const SUBCOMMAND: &str = "__keeper";

/// Runs as a keeper until no process of the command's tree is left.
pub fn main(args: &[OsString]) -> ExitCode {
    match start(args) {
        Ok(keeper) => keeper.run(),
        Err(error) => {
            eprintln!("leasehold: internal command, not for use by hand: {error}");
            return crate::output::exit::USAGE.into();
        }
    }
    ExitCode::SUCCESS
}

struct Keeper {
    socket: UnixStream,
    signals: SignalFile,
    timer: PollTimer,
    terminal: Terminal,
    rules: TreeRules,
    /// The command, once it runs. Until then this is the keeper's own ID.
    child: Pid,
    /// The command's process group, which is signalled too where the tree is not visible.
    target: SignalTarget,
    /// The niceness that the command starts with.
    niceness: i32,
    has_exited: bool,
    /// True if the command finished its job, so that `--min-hold` applies.
    has_completed_job: bool,
    /// True while the command is stopped, as by Ctrl-Z.
    is_stopped: bool,
    /// True if the command had no chance to restore the terminal's modes, since a signal ended it.
    was_killed: bool,
    /// How many processes the last round of SIGKILL could not signal, as they are another user's.
    unkillable: usize,
    /// True once this process has renamed itself, so that no nested run joins its lock any more.
    is_marked_lost: bool,
    received: Vec<u8>,
    holds: Vec<HeldLock>,
}

fn start(args: &[OsString]) -> io::Result<Keeper> {
    let mut parts = args.splitn(2, |arg| arg == "--");
    let (Some([fd, ..]), Some(command @ [_, ..])) = (parts.next(), parts.next()) else {
        return Err(ErrorKind::InvalidInput.into());
    };

    let mut socket = child_process::parent_link(fd)?;
    let setup = read_setup(&mut socket)?;

    // Block all signals: one sent to the whole cgroup must not stop the keeper before the tree.
    signals::block_all()?;
    let signals = SignalFile::open(&[libc::SIGCHLD])?;
    os::adopt_orphans()?;
    let timer = PollTimer::new()?;
    socket.set_nonblocking(true)?;

    let job = Pid::from_raw(setup.job_group);
    let terminal = Terminal::inspect(job, setup.is_group_leader);
    let rules = TreeRules::new(
        setup.times,
        setup.kill_on_loss,
        Instant::from_nanos(setup.deadline_ns),
    );

    let mut keeper = Keeper {
        socket,
        signals,
        timer,
        terminal,
        rules,
        child: getpid(),
        target: SignalTarget::Nothing,
        // On a busy machine, a keeper with normal priority could be late for the kill.
        niceness: os::raise_priority(None),
        has_exited: false,
        has_completed_job: false,
        is_stopped: false,
        was_killed: false,
        unkillable: 0,
        is_marked_lost: false,
        received: Vec::new(),
        holds: setup.holds.clone(),
    };

    keeper.launch(command, &setup, job);
    Ok(keeper)
}

fn read_setup(socket: &mut UnixStream) -> io::Result<KeeperSetup> {
    // One byte at a time, because a buffered read could consume the requests that follow.
    let mut line = Vec::new();
    let mut byte = [0];
    while socket.read(&mut byte)? == 1 && byte[0] != b'\n' {
        line.push(byte[0]);
    }
    serde_json::from_slice(&line).map_err(|_| ErrorKind::InvalidData.into())
}

impl Keeper {
    /// Starts the command, unless its lease is about to expire.
    fn launch(&mut self, argv: &[OsString], setup: &KeeperSetup, job: Option<Pid>) {
        if self.rules.tick(now()).is_some() {
            self.mark_exited();
            return;
        }

        let mut command = Command::new(&argv[0]);
        command.args(&argv[1..]);
        // Group 0 makes the command the leader of a new group.
        let group = match job {
            Some(job) if self.terminal.role == TerminalRole::Shared => job.as_raw_nonzero().get(),
            _ => 0,
        };
        command.process_group(group);

        let tty = self.terminal.foreground_fd();
        let niceness = self.niceness;
        let pid_variables = service_manager::variables_naming_parent();
        let mask = signals::to_sigset(setup.mask.iter().copied());
        // If the keeper is killed, the kernel kills the command, and `leasehold` kills the rest.
        os::before_exec(&mut command, mask, move || {
            os::restore_priority(niceness);
            os::set_to_own_pid(&pid_variables);
            if let (Some(tty), Some(group)) = (&tty, os::own_group()) {
                // The keeper blocks SIGTTOU, so a background process may do this.
                let _ = tcsetpgrp(tty, group);
            }
        });

        match command.spawn() {
            Ok(child) => {
                self.child = Pid::from_child(&child);
                self.rules.set_timeout(
                    setup
                        .max_runtime
                        .map_or(Instant::FAR, |duration| now() + duration),
                );

                let is_shared = self.terminal.role == TerminalRole::Shared;
                self.target = SignalTarget::for_command(self.child);
                if let SignalTarget::Group(group) = self.target {
                    self.send(KeeperEvent::Started(group));
                }
                if is_shared {
                    self.send(KeeperEvent::Shared);
                }
            }
            Err(error) => {
                self.terminal.reclaim(getpid(), false);
                self.send(KeeperEvent::NotStarted(
                    error.raw_os_error().unwrap_or(libc::ENOENT),
                ));
                self.mark_exited();
            }
        }
    }

    fn mark_exited(&mut self) {
        self.has_exited = true;
        self.rules.on_command_exit();
    }

    fn run(mut self) {
        let tree_is_empty = loop {
            let tree_is_empty = self.reap();
            if self.rules.is_finished(tree_is_empty) || self.only_unkillable_remain() {
                break tree_is_empty;
            }

            self.wait_for_event();

            // Requests come before the clock, so that a renewal that has arrived still counts.
            self.receive();
            let action = self.rules.tick(now());
            self.perform(action);
            if self.rules.is_killing() {
                self.kill_round();
            }
        };

        self.terminal.reclaim(self.child, self.was_killed);
        self.send(KeeperEvent::TreeExited(self.rules.was_lost()));

        // `leasehold` may have been killed while the last processes exited.
        self.receive();
        if self.rules.may_release(now(), tree_is_empty) {
            abandoned_holds::release(&self.holds, self.has_completed_job, self.rules.deadline());
        }
    }

    /// Waits for a signal, a request or the timer; while killing, for 10 ms at most.
    fn wait_for_event(&self) {
        let mut timeout = self.timer.set(self.rules.next_tick());
        // Group members that are not our children exit without a SIGCHLD, so poll for them.
        if self.rules.is_killing() || (self.has_exited && self.target != SignalTarget::Nothing) {
            timeout = Some(Duration::from_millis(10));
        }
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());

        let mut fds = vec![readable(self.signals.as_fd())];
        fds.extend(self.timer.fd().map(readable));
        // A closed connection is always readable.
        if !self.rules.is_hung_up() {
            fds.push(readable(self.socket.as_fd()));
        }

        let _ = poll(&mut fds, timeout.as_ref());

        // SIGCHLD only serves to wake the poll: `reap` finds out what happened.
        while self.signals.next().is_some() {}
    }

    /// Handles all requests that have arrived.
    fn receive(&mut self) {
        let mut bytes = [0; 1024];
        while !self.rules.is_hung_up() {
            match self.socket.read(&mut bytes) {
                Ok(0) => self.on_hangup(),
                Ok(count) => self.received.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => self.on_hangup(),
            }

            while let Some(request) = json_lines::decode_next(&mut self.received) {
                self.handle(request);
            }
        }
    }

    fn on_hangup(&mut self) {
        let action = self.rules.on_hangup(now());
        self.perform(action);
    }

    fn handle(&mut self, request: KeeperRequest) {
        let action = match request {
            KeeperRequest::Renewed(nanos) => {
                self.rules.on_renewed(Instant::from_nanos(nanos));
                None
            }
            KeeperRequest::Lost => self.rules.on_lost(now()),
            KeeperRequest::AwaitLeftovers => {
                self.rules.await_leftovers();
                None
            }
            KeeperRequest::KillLeftovers => self.rules.kill_leftovers(now()),
            KeeperRequest::DetachLeftovers => {
                self.rules.detach();
                None
            }
            KeeperRequest::Signal(signal) => {
                self.forward_signal(signal);
                None
            }
            KeeperRequest::Continue => {
                self.resume();
                None
            }
        };

        self.perform(action);
    }

    fn perform(&mut self, action: Option<TreeAction>) {
        // Show nested runs that the lease is over before any process is signalled. A signal handler
        // of the command may start a `leasehold run`, which must not join this lock.
        if self.rules.is_lease_over() && !self.is_marked_lost {
            tree::signal_loss_to_nested();
            self.is_marked_lost = true;
        }

        match action {
            Some(TreeAction::Terminate | TreeAction::TimeOut) => {
                if action == Some(TreeAction::TimeOut) {
                    self.send(KeeperEvent::TimedOut);
                } else if self.rules.was_lost() {
                    self.send(KeeperEvent::Terminating);
                }

                self.signal_tree(Signal::TERM);
                // A stopped process handles SIGTERM only after it is continued.
                self.signal_tree(Signal::CONT);
            }
            Some(TreeAction::Kill) => self.send(KeeperEvent::Killing),
            None => {}
        }
    }

    fn kill_round(&mut self) {
        self.was_killed = true;
        let count = tree::kill_all(getpid(), &HashSet::new());
        let denied = self.target.signal(Signal::KILL) && !self.has_exited;
        let previous =
            std::mem::replace(&mut self.unkillable, count.unkillable + usize::from(denied));

        // Report these processes once. The keeper then waits for them for as long as `leasehold`
        // renews the lease.
        if previous == 0 && self.unkillable > 0 {
            self.send(KeeperEvent::Unkillable(
                u32::try_from(self.unkillable).unwrap_or(u32::MAX),
            ));
        }
    }

    /// Returns true if the keeper gives up: it cannot kill some processes, and the lease is over.
    fn only_unkillable_remain(&self) -> bool {
        self.unkillable > 0 && self.rules.is_past_deadline(now())
    }

    /// Sends a terminating signal to the command's whole group, as a terminal would. Other signals
    /// go to the command only.
    fn forward_signal(&mut self, number: i32) {
        let Some(signal) = Signal::from_named_raw(number) else {
            return;
        };

        let terminates = matches!(
            signal,
            Signal::INT | Signal::TERM | Signal::HUP | Signal::QUIT
        );
        let sent = if self.has_exited {
            self.signal_tree(signal);
            Ok(())
        } else if terminates && self.terminal.role == TerminalRole::Shared {
            // The command has no group of its own, and the job's group includes other processes.
            self.signal_tree(signal);
            test_kill_process(self.child)
        } else if terminates || signal == Signal::TSTP {
            kill_process_group(self.child, signal)
        } else {
            kill_process(self.child, signal)
        };

        // The command may run as another user, as with `leasehold run NAME -- sudo COMMAND`.
        if terminates && signal_target::is_denied(sent, self.child) {
            self.send(KeeperEvent::Unkillable(1));
        }

        // A stopped process handles the signal only after it is continued.
        if terminates && self.is_stopped {
            self.signal_tree(Signal::CONT);
        }
    }

    fn resume(&mut self) {
        self.is_stopped = false;
        self.terminal.give_foreground(self.child);
        if !self.has_exited && self.terminal.role != TerminalRole::Shared {
            let _ = kill_process_group(self.child, Signal::CONT);
        }
    }

    fn signal_tree(&self, signal: Signal) {
        tree::signal_all(getpid(), signal);
        self.target.signal(signal);
    }

    /// Handles all children that exited or stopped. Returns true if the tree is empty.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((pid, status))) if pid == self.child && !self.has_exited => {
                    self.on_command_status(status)
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return false,
                // No children, and so no descendants: orphans would have become our children,
                // unless this system has no subreapers.
                Err(_) => return self.target.is_gone(),
            }
        }
    }

    fn on_command_status(&mut self, status: WaitStatus) {
        if let Some(code) = status.exit_status() {
            // A command that exits after `leasehold` died was signalled, so it is not done.
            let failure_is_done = self.holds.iter().any(|hold| hold.failure_is_done);
            self.has_completed_job = !self.rules.is_lease_over()
                && !self.rules.is_timed_out()
                && CommandOutcome::Exited(code).has_completed_job(failure_is_done);

            self.mark_exited();
            self.send(KeeperEvent::Exited(code));
        } else if let Some(signal) = status.terminating_signal() {
            self.mark_exited();
            self.was_killed = true;

            let in_foreground = self.terminal.keys_reach(self.child);
            let borrowed = self.terminal.is_lent(self.child);
            self.send(KeeperEvent::Killed {
                signal,
                in_foreground,
                borrowed,
            });
        } else if status
            .stopping_signal()
            .is_some_and(|stop| self.terminal.lend_foreground(self.child, stop))
        {
            // The command was stopped for using the terminal, and now has the foreground.
            let _ = kill_process_group(self.child, Signal::CONT);
        } else if status.stopped()
            && self.rules.is_unsignalled()
            && self.terminal.has_job_control()
            && self.terminal.role != TerminalRole::Shared
        {
            // A stop, as by Ctrl-Z, has reached only the command's own group. `leasehold` now stops
            // the job too, so that the shell gets the terminal back.
            self.is_stopped = true;
            self.terminal.reclaim(self.child, false);
            self.send(KeeperEvent::Stopped);
        }
    }

    /// Never blocks: if `leasehold` does not read, that must not delay the kill.
    fn send(&mut self, event: KeeperEvent) {
        let _ = self.socket.write(&json_lines::encode(&event));
    }
}

fn readable(fd: BorrowedFd<'_>) -> PollFd<'_> {
    PollFd::from_borrowed_fd(fd, PollFlags::IN)
}

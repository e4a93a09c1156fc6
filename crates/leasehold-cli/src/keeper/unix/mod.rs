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
//! empty, releases the lock (`abandoned`). Not covered: a keeper that is itself stopped,
//! descendants that belong to another user, uninterruptible sleep, a paused host. On systems other
//! than Linux, a process group stands in for the tree (`signal_target`).

pub mod handle;
mod service_manager;
mod signal_target;
mod terminal;
pub mod tree;

use crate::keeper::abandoned;
use crate::keeper::messages::{CommandEnd, HeldLock, KeeperEvent, KeeperOrder, KeeperSetup};
use crate::keeper::rules::{TreeAction, TreeRules};
use crate::os::signals::{self, SignalFile};
use crate::os::{self, PollTimer, child_process, json_lines, now};
use leasehold::Instant;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, kill_process_group, wait,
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
pub const HIDDEN: &str = "__keeper";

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
    /// The command, once it runs.
    main: Pid,
    /// The processes to signal in addition to the tree.
    target: SignalTarget,
    /// The niceness that the command starts with.
    niceness: i32,
    main_ended: bool,
    /// True if the command finished its job, so that `--min-hold` applies.
    is_done: bool,
    stopped: bool,
    killed: bool,
    immune: usize,
    is_marked: bool,
    received: Vec<u8>,
    holds: Vec<HeldLock>,
}

fn start(args: &[OsString]) -> io::Result<Keeper> {
    let mut parts = args.splitn(2, |word| word == "--");
    let (Some([fd, ..]), Some(command @ [_, ..])) = (parts.next(), parts.next()) else {
        return Err(ErrorKind::InvalidInput.into());
    };
    let mut socket = child_process::parent(fd)?;
    let setup = read_setup(&mut socket)?;
    // Block all signals: one sent to the whole cgroup must not stop the keeper before the tree.
    signals::block_all()?;
    let signals = SignalFile::open(&[libc::SIGCHLD])?;
    os::adopt_orphans()?;
    let timer = PollTimer::new()?;
    socket.set_nonblocking(true)?;
    let job = Pid::from_raw(setup.job_group);
    let terminal = Terminal::inspect(job, setup.leads);
    let rules = TreeRules::new(setup.times, setup.kills, Instant::from_nanos(setup.deadline_ns));
    let mut keeper = Keeper {
        socket,
        signals,
        timer,
        terminal,
        rules,
        main: getpid(),
        target: SignalTarget::Nothing,
        // On a busy machine, a keeper with normal priority could be late for the kill.
        niceness: os::raise_priority(None),
        main_ended: false,
        is_done: false,
        stopped: false,
        killed: false,
        immune: 0,
        is_marked: false,
        received: Vec::new(),
        holds: setup.holds.clone(),
    };
    keeper.launch(command, &setup, job);
    Ok(keeper)
}

fn read_setup(socket: &mut UnixStream) -> io::Result<KeeperSetup> {
    let mut line = Vec::new();
    let mut byte = [0];
    while socket.read(&mut byte)? == 1 && byte[0] != b'\n' {
        line.push(byte[0]);
    }
    serde_json::from_slice(&line).map_err(|_| ErrorKind::InvalidData.into())
}

impl Keeper {
    /// Starts the command, unless its lease is about to expire.
    fn launch(&mut self, words: &[OsString], setup: &KeeperSetup, job: Option<Pid>) {
        if self.rules.tick(now()).is_some() {
            self.forget_main();
            return;
        }
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        let group = job
            .filter(|_| self.terminal.role == TerminalRole::Shared)
            .map_or(0, |job| job.as_raw_nonzero().get());
        command.process_group(group);
        let (tty, niceness) = (self.terminal.for_command(), self.niceness);
        let addressed = service_manager::variables();
        let mask = signals::set_of(setup.mask.iter().copied());
        // If the keeper is killed, the kernel kills the command, and `leasehold` kills the rest.
        os::before_exec(&mut command, mask, move || {
            os::restore_priority(niceness);
            os::set_to_own_pid(&addressed);
            if let (Some(tty), Some(group)) = (&tty, os::group()) {
                // The keeper blocks SIGTTOU, so a background process may do this.
                let _ = tcsetpgrp(tty, group);
            }
        });
        match command.spawn() {
            Ok(child) => {
                self.main = Pid::from_child(&child);
                self.rules.limit_time(setup.max_runtime.map_or(Instant::FAR, |span| now() + span));
                let is_shared = self.terminal.role == TerminalRole::Shared;
                self.target = SignalTarget::of(self.main);
                if let SignalTarget::Group(group) = self.target {
                    self.send(KeeperEvent::Started(group));
                }
                if is_shared {
                    self.send(KeeperEvent::Shared);
                }
            }
            Err(error) => {
                self.terminal.take_back(getpid(), false);
                self.send(KeeperEvent::NotStarted(error.raw_os_error().unwrap_or(libc::ENOENT)));
                self.forget_main();
            }
        }
    }

    fn forget_main(&mut self) {
        self.main_ended = true;
        self.rules.main_ended();
    }

    fn run(mut self) {
        let tree_is_empty = loop {
            let tree_is_empty = self.reap();
            if self.rules.is_over(tree_is_empty) || self.only_immune_are_left() {
                break tree_is_empty;
            }
            self.sleep();
            self.receive();
            let action = self.rules.tick(now());
            // Set the mark before any process is signalled, since it may react with an inner run.
            if self.rules.is_lease_over() && !self.is_marked {
                tree::mark_as_lost();
                self.is_marked = true;
            }
            self.perform(action);
            if self.rules.is_killing() {
                self.kill_round();
            }
        };
        self.terminal.take_back(self.main, self.killed);
        self.send(KeeperEvent::Gone(self.rules.was_lost()));
        // `leasehold` may have been killed while the last processes exited.
        self.receive();
        if self.rules.may_release(now(), tree_is_empty) {
            abandoned::release(&self.holds, self.is_done, self.rules.deadline());
        }
    }

    /// Waits for a signal, a request or the timer; while killing, for 10 ms at most.
    fn sleep(&self) {
        let mut pause = self.timer.set(self.rules.wake());
        // Group members that are not our children exit without a SIGCHLD, so poll for them.
        if self.rules.is_killing() || (self.main_ended && self.target != SignalTarget::Nothing) {
            pause = Some(Duration::from_millis(10));
        }
        let pause = pause.and_then(|pause| Timespec::try_from(pause).ok());
        let mut fds = vec![readable(self.signals.as_fd())];
        fds.extend(self.timer.file().map(readable));
        // A closed connection is always readable.
        if !self.rules.is_hung_up() {
            fds.push(readable(self.socket.as_fd()));
        }
        let _ = poll(&mut fds, pause.as_ref());
        while self.signals.next().is_some() {}
    }

    /// Handles all requests that have arrived.
    fn receive(&mut self) {
        let mut bytes = [0; 1024];
        while !self.rules.is_hung_up() {
            match self.socket.read(&mut bytes) {
                Ok(0) => self.hang_up(),
                Ok(count) => self.received.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => self.hang_up(),
            }
            while let Some(order) = json_lines::next(&mut self.received) {
                self.handle(order);
            }
        }
    }

    fn hang_up(&mut self) {
        let action = self.rules.hung_up(now());
        self.perform(action);
    }

    fn handle(&mut self, order: KeeperOrder) {
        let action = match order {
            KeeperOrder::Renewed(nanos) => {
                self.rules.renewed(Instant::from_nanos(nanos));
                None
            }
            KeeperOrder::Lost => self.rules.lost(now()),
            KeeperOrder::Sweep => self.rules.sweep(now()),
            KeeperOrder::Leave => {
                self.rules.leave();
                None
            }
            KeeperOrder::Signal(signal) => {
                self.pass_on(signal);
                None
            }
            KeeperOrder::Continue => {
                self.resume();
                None
            }
        };
        self.perform(action);
    }

    fn perform(&mut self, action: Option<TreeAction>) {
        match action {
            Some(TreeAction::Term | TreeAction::TimeOut) => {
                if action == Some(TreeAction::TimeOut) {
                    self.send(KeeperEvent::TimedOut);
                } else if self.rules.was_lost() {
                    self.send(KeeperEvent::Ending);
                }
                self.to_tree(Signal::TERM);
                // A stopped process handles SIGTERM only after it is continued.
                self.to_tree(Signal::CONT);
            }
            Some(TreeAction::Kill) => self.send(KeeperEvent::Killing),
            None => {}
        }
    }

    fn kill_round(&mut self) {
        self.killed = true;
        let round = tree::kill_all(getpid(), &HashSet::new());
        let refused = self.target.signal(Signal::KILL) && !self.main_ended;
        let before = std::mem::replace(&mut self.immune, round.immune + usize::from(refused));
        // While the lease is renewed, the keeper waits for these processes, however long they run.
        if before == 0 && self.immune > 0 {
            self.send(KeeperEvent::Immune(u32::try_from(self.immune).unwrap_or(u32::MAX)));
        }
    }

    fn only_immune_are_left(&self) -> bool {
        self.immune > 0 && self.rules.is_past_deadline(now())
    }

    /// Sends a terminating signal to the command's whole group, as a terminal would. Other signals
    /// go to the command only.
    fn pass_on(&mut self, number: i32) {
        let Some(signal) = Signal::from_named_raw(number) else { return };
        let ends = matches!(signal, Signal::INT | Signal::TERM | Signal::HUP | Signal::QUIT);
        let sent = if self.main_ended || (ends && self.terminal.role == TerminalRole::Shared) {
            self.to_tree(signal);
            Ok(())
        } else if ends || signal == Signal::TSTP {
            kill_process_group(self.main, signal)
        } else {
            kill_process(self.main, signal)
        };
        // This happens with `leasehold run NAME -- sudo COMMAND`, for example.
        if ends && signal_target::is_refused(sent, self.main) {
            self.send(KeeperEvent::Immune(1));
        }
        if ends && self.stopped {
            self.to_tree(Signal::CONT);
        }
    }

    fn resume(&mut self) {
        self.stopped = false;
        self.terminal.give(self.main);
        if !self.main_ended && self.terminal.role != TerminalRole::Shared {
            let _ = kill_process_group(self.main, Signal::CONT);
        }
    }

    fn to_tree(&self, signal: Signal) {
        tree::signal_all(getpid(), signal, &HashSet::new());
        self.target.signal(signal);
    }

    /// Handles all children that exited or stopped. Returns true if the tree is empty.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((pid, status))) if pid == self.main && !self.main_ended => {
                    self.main_changed(status)
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return false,
                // No children, and so no descendants: orphans would have become our children,
                // unless this system has no subreapers.
                Err(_) => return self.target.is_gone(),
            }
        }
    }

    fn main_changed(&mut self, status: WaitStatus) {
        if let Some(code) = status.exit_status() {
            // A command that exits after `leasehold` died was signalled, so it is not done.
            let with_failures = self.holds.iter().any(|hold| hold.with_failures);
            self.is_done = !self.rules.is_lease_over()
                && !self.rules.is_timed_out()
                && CommandEnd::Exited(code).is_done(with_failures);
            self.forget_main();
            self.send(KeeperEvent::Exited(code));
        } else if let Some(signal) = status.terminating_signal() {
            self.forget_main();
            self.killed = true;
            let in_front = self.terminal.is_at(self.main);
            let borrowed = self.terminal.is_lent(self.main);
            self.send(KeeperEvent::Killed { signal, in_front, borrowed });
        } else if status.stopping_signal().is_some_and(|stop| self.terminal.lend(self.main, stop)) {
            let _ = kill_process_group(self.main, Signal::CONT);
        } else if status.stopped()
            && self.rules.is_watching()
            && self.terminal.has_job_control()
            && self.terminal.role != TerminalRole::Shared
        {
            self.stopped = true;
            self.terminal.take_back(self.main, false);
            self.send(KeeperEvent::Stopped);
        }
    }

    /// Never blocks: if `leasehold` does not read, that must not delay the kill.
    fn send(&mut self, event: KeeperEvent) {
        let _ = self.socket.write(&json_lines::line(&event));
    }
}

fn readable(fd: BorrowedFd<'_>) -> PollFd<'_> {
    PollFd::from_borrowed_fd(fd, PollFlags::IN)
}

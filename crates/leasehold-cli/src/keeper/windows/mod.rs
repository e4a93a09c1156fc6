//! The keeper on Windows, where a job object contains the command's process tree.
//!
//! ```text
//! shell ── leasehold run ── keeper ── command ── …
//!            │ renews          │      └ inner job: terminated by the keeper, or at its death
//!            └── requests ────►└ outer job: named for inner runs; `leasehold` waits until empty
//! ```
//!
//! The keeper leads a process group on the user's console. So Ctrl-C reaches the command directly,
//! and the keeper can send Ctrl-Break, which stands for SIGTERM, to the tree alone. Not covered: a
//! keeper that is itself suspended, and processes that a service starts for the command.
//!
//! The *tree* is the command with all its descendants. `TreeRules` decides when it is signalled. A
//! `leasehold run` inside the command, an *inner run*, finds this keeper by its named `markers`.
//!
//! A job object alone would not do: it terminates the tree when its owner is killed, but not when
//! its owner is suspended, and it releases no lock.

pub mod handle;
pub mod tree;

use crate::keeper::abandoned_holds;
use crate::keeper::kill_rules::{TreeAction, TreeRules};
use crate::keeper::messages::{CommandOutcome, KeeperEvent, KeeperRequest, KeeperSetup};
use crate::os::child_process::{self, ProcessLink};
use crate::os::command::{build_command, is_store_app};
use crate::os::job::JobObject;
use crate::os::json_lines::encode;
use crate::os::{self, now, signals};
use crate::output::stderr::print_message;
use leasehold::Instant;
use serde::de::DeserializeOwned;
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, ErrorKind, PipeWriter, Write};
use std::process::{Child, ExitCode};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Builder;
use std::time::Duration;
use tree::KeeperMarkers;
use windows_sys::Win32::Foundation::{ERROR_BAD_ARGUMENTS, ERROR_FILE_NOT_FOUND};

/// The hidden subcommand that runs a keeper: `leasehold __keeper PIPES -- COMMAND ARG…`.
pub const SUBCOMMAND: &str = "__keeper";

/// Timers stop during suspend, so this bounds how late the keeper is after a resume.
const MAX_WAIT_TIME: Duration = Duration::from_millis(250);

/// How often the keeper checks whether the job is empty, once the command has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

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

enum KeeperInput {
    Request(KeeperRequest),
    /// `leasehold` is dead.
    HungUp,
    Exited(i32),
}

struct Keeper {
    setup: KeeperSetup,
    rules: TreeRules,
    inputs: Receiver<KeeperInput>,
    /// Keeps `inputs` open, so that `recv_timeout` blocks instead of failing.
    sender: Sender<KeeperInput>,
    events: PipeWriter,
    /// Contains the command's processes. No other process has a handle to it.
    job: JobObject,
    markers: KeeperMarkers,
    has_exited: bool,
    /// True if the command finished its job, so that `--min-hold` applies.
    is_done: bool,
}

fn start(args: &[OsString]) -> io::Result<Keeper> {
    let [pipes, _dashes, argv @ ..] = args else {
        return Err(ErrorKind::InvalidInput.into());
    };
    let argv = Some(argv)
        .filter(|argv| !argv.is_empty())
        .ok_or(ErrorKind::InvalidInput)?;

    signals::block_all()?;
    // A new process group ignores Ctrl-C, and the command would inherit that from the keeper.
    signals::allow_ctrl_c();

    let ProcessLink {
        input,
        output: events,
    } = child_process::parent_link(pipes)?;
    let mut requests = BufReader::new(input);
    let mut setup_line = String::new();
    requests.read_line(&mut setup_line)?;
    let setup: KeeperSetup = serde_json::from_str(&setup_line)?;

    let own_claim = std::env::var("LEASEHOLD_CLAIM").ok();
    let markers = KeeperMarkers::create(os::own_pid(), setup.more_claims.iter().chain(&own_claim))?;
    let job = JobObject::create(None)?;

    // If the keeper is killed, its handle closes, and the system kills the tree.
    job.kill_on_close(true)?;

    let (sender, inputs) = channel();
    let forwarder = sender.clone();
    Builder::new().spawn(move || {
        os::raise_priority();
        read_messages(requests, |request| {
            _ = forwarder.send(KeeperInput::Request(request))
        });
        let _ = forwarder.send(KeeperInput::HungUp);
    })?;

    // On a busy machine, a keeper with normal priority could be late for the kill.
    os::raise_priority();

    let rules = TreeRules::new(
        setup.times,
        setup.kill_on_loss,
        Instant::from_nanos(setup.deadline_ns),
    );
    let has_exited = false;
    let is_done = false;
    let mut keeper = Keeper {
        setup,
        rules,
        inputs,
        sender,
        events,
        job,
        markers,
        has_exited,
        is_done,
    };

    keeper.launch(argv)?;
    Ok(keeper)
}

/// Returns all claims of a run with this environment.
fn claims<'a>(
    setup: &'a KeeperSetup,
    env: &'a [(String, String)],
) -> impl Iterator<Item = &'a String> {
    let first_claim = env
        .iter()
        .filter(|(name, _)| name == "LEASEHOLD_CLAIM")
        .map(|(_, claim)| claim);
    setup.more_claims.iter().chain(first_claim)
}

/// Handles the messages of a pipe until it closes.
fn read_messages<T: DeserializeOwned>(pipe: impl BufRead, handle: impl FnMut(T)) {
    let lines = pipe.lines().map_while(Result::ok);
    lines
        .filter_map(|line| serde_json::from_str(&line).ok())
        .for_each(handle);
}

impl Keeper {
    /// Starts the command, unless its lease is about to expire.
    fn launch(&mut self, argv: &[OsString]) -> io::Result<()> {
        if self.rules.tick(now()).is_some() {
            self.mark_exited();
            return Ok(());
        }

        let mut command = build_command(argv);
        if is_store_app(&command) {
            print_message(format_args!(
                "warning: {} is a Microsoft Store app, so the processes that it starts may outlive \
                 the lock; use a version from a regular installer",
                command.get_program().display()
            ));
        }

        match self.job.spawn(&mut command) {
            Ok(child) => {
                let limit = self
                    .setup
                    .max_runtime
                    .map_or(Instant::FAR, |duration| now() + duration);
                self.rules.set_timeout(limit);

                self.send(KeeperEvent::Shared);
                self.watch_exit(child)?;
            }
            Err(error) => {
                // Some errors of `std` have no OS code, such as an invalid batch file argument.
                let is_missing = error.kind() == ErrorKind::NotFound;
                let fallback = if is_missing {
                    ERROR_FILE_NOT_FOUND
                } else {
                    ERROR_BAD_ARGUMENTS
                };
                self.send(KeeperEvent::NotStarted(
                    error.raw_os_error().unwrap_or(fallback as i32),
                ));
                self.mark_exited();
            }
        }

        Ok(())
    }

    fn watch_exit(&self, mut command: Child) -> io::Result<()> {
        let sender = self.sender.clone();
        let report = move || {
            let code = command.wait().ok().and_then(|status| status.code());
            let _ = sender.send(KeeperInput::Exited(code.unwrap_or(1)));
        };
        Builder::new().spawn(report).map(drop)
    }

    fn mark_exited(&mut self) {
        self.has_exited = true;
        self.rules.on_command_exit();
    }

    fn run(mut self) {
        let tree_is_empty = loop {
            let tree_is_empty = self.has_exited && self.job.is_empty();
            if self.rules.is_finished(tree_is_empty) {
                break tree_is_empty;
            }

            let max_wait = if self.has_exited {
                POLL_INTERVAL
            } else {
                MAX_WAIT_TIME
            };
            self.receive(self.rules.next_tick().since(now()).min(max_wait));

            // Inputs come before the clock, so that a renewal that has arrived still counts.
            let action = self.rules.tick(now());
            self.perform(action);
        };

        // Remaining processes may continue, because of `--leave-tree` or `--on-lost warn`.
        let _ = self.job.kill_on_close(false);
        self.markers.signal_loss_to_nested();
        self.send(KeeperEvent::TreeExited(self.rules.was_lost()));

        // `leasehold` may have been killed while the last processes exited.
        self.receive(Duration::ZERO);
        if self.rules.may_release(now(), tree_is_empty) {
            abandoned_holds::release(&self.setup.holds, self.is_done, self.rules.deadline());
        }
    }

    /// Waits up to `timeout` for an input, then handles all that have arrived.
    fn receive(&mut self, mut timeout: Duration) {
        while let Ok(input) = self.inputs.recv_timeout(std::mem::take(&mut timeout)) {
            let action = match input {
                KeeperInput::Request(request) => self.handle(request),
                KeeperInput::HungUp => self.rules.on_hangup(now()),
                KeeperInput::Exited(code) => {
                    self.on_command_exit(code);
                    None
                }
            };
            self.perform(action);
        }
    }

    fn handle(&mut self, request: KeeperRequest) -> Option<TreeAction> {
        match request {
            KeeperRequest::Lost => return self.rules.on_lost(now()),
            KeeperRequest::KillLeftovers => return self.rules.kill_leftovers(now()),
            KeeperRequest::Renewed(nanos) => self.rules.on_renewed(Instant::from_nanos(nanos)),
            KeeperRequest::AwaitLeftovers => self.rules.await_leftovers(),
            KeeperRequest::DetachLeftovers => self.rules.detach(),
            // Ctrl-Break is the only event that can be sent to one process group.
            KeeperRequest::Signal(_) => send_ctrl_break(),
            KeeperRequest::Continue => {}
        }
        None
    }

    fn perform(&mut self, action: Option<TreeAction>) {
        // Show inner runs that the lease is over before any process is signalled. A handler of the
        // command may start a `leasehold run`, which must not join this lock.
        if self.rules.is_lease_over() {
            self.markers.signal_loss_to_nested();
        }

        match action {
            Some(TreeAction::Terminate | TreeAction::TimeOut) => {
                if action == Some(TreeAction::TimeOut) {
                    self.send(KeeperEvent::TimedOut);
                } else if self.rules.was_lost() {
                    self.send(KeeperEvent::Terminating);
                }
                send_ctrl_break();
            }
            Some(TreeAction::Kill) => self.send(KeeperEvent::Killing),
            None => {}
        }

        if self.rules.is_killing() {
            self.job.terminate();
        }
    }

    fn on_command_exit(&mut self, code: i32) {
        // A command that exits after `leasehold` died was signalled, so it is not done.
        let failure_is_done = self.setup.holds.iter().any(|hold| hold.failure_is_done);
        self.is_done = !self.rules.is_lease_over()
            && !self.rules.is_timed_out()
            && CommandOutcome::Exited(code).has_completed_job(failure_is_done);

        self.mark_exited();
        self.send(KeeperEvent::Exited(code));
    }

    /// Never blocks: all events of a run together fit into the pipe.
    fn send(&mut self, event: KeeperEvent) {
        let _ = self.events.write_all(&encode(&event));
    }
}

/// Uses a thread, since an unresponsive console must not delay the kill.
fn send_ctrl_break() {
    let _ = Builder::new().spawn(signals::break_own_group);
}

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

pub mod handle;
pub mod tree;

use crate::keeper::abandoned;
use crate::keeper::messages::{CommandEnd, KeeperEvent, KeeperOrder, KeeperSetup};
use crate::keeper::rules::{TreeAction, TreeRules};
use crate::os::child_process::{self, ProcessLink};
use crate::os::command::command;
use crate::os::job::JobObject;
use crate::os::json_lines::line;
use crate::os::{self, now, signals};
use leasehold::Instant;
use serde::de::DeserializeOwned;
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, ErrorKind, PipeWriter, Write};
use std::process::{Child, ExitCode};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Builder;
use std::time::Duration;
use tree::KeeperSigns;
use windows_sys::Win32::Foundation::{ERROR_BAD_ARGUMENTS, ERROR_FILE_NOT_FOUND};

/// The hidden subcommand that runs a keeper: `leasehold __keeper PIPES -- COMMAND ARG…`.
pub const HIDDEN: &str = "__keeper";

/// Timers stop during suspend, so this bounds how late the keeper is after a resume.
const SLICE: Duration = Duration::from_millis(250);

/// How often the keeper checks whether the job is empty, once the command has exited.
const LOOK: Duration = Duration::from_millis(10);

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
    Order(KeeperOrder),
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
    signs: KeeperSigns,
    main_ended: bool,
    /// True if the command finished its job, so that `--min-hold` applies.
    is_done: bool,
}

fn start(args: &[OsString]) -> io::Result<Keeper> {
    let [pipes, _dashes, words @ ..] = args else { return Err(ErrorKind::InvalidInput.into()) };
    let words = Some(words).filter(|words| !words.is_empty()).ok_or(ErrorKind::InvalidInput)?;
    signals::block_all()?;
    signals::allow_ctrl_c();
    let ProcessLink { input, output: events } = child_process::parent(pipes)?;
    let (mut orders, mut first) = (BufReader::new(input), String::new());
    orders.read_line(&mut first)?;
    let setup: KeeperSetup = serde_json::from_str(&first)?;
    let own_claim = std::env::var("LEASEHOLD_CLAIM").ok();
    let signs = KeeperSigns::create(os::own_pid(), setup.more_claims.iter().chain(&own_claim))?;
    let job = JobObject::create(None)?;
    job.kill_on_close(true)?;
    let (sender, inputs) = channel();
    let of_orders = sender.clone();
    Builder::new().spawn(move || {
        os::raise_priority();
        read_messages(orders, |order| _ = of_orders.send(KeeperInput::Order(order)));
        let _ = of_orders.send(KeeperInput::HungUp);
    })?;
    // On a busy machine, a keeper with normal priority could be late for the kill.
    os::raise_priority();
    let rules = TreeRules::new(setup.times, setup.kills, Instant::from_nanos(setup.deadline_ns));
    let (main_ended, is_done) = (false, false);
    let mut keeper =
        Keeper { setup, rules, inputs, sender, events, job, signs, main_ended, is_done };
    keeper.launch(words)?;
    Ok(keeper)
}

/// Returns all claims of a run with this environment.
fn claims<'a>(
    setup: &'a KeeperSetup,
    env: &'a [(String, String)],
) -> impl Iterator<Item = &'a String> {
    let own = env.iter().filter(|(name, _)| name == "LEASEHOLD_CLAIM").map(|(_, claim)| claim);
    setup.more_claims.iter().chain(own)
}

/// Handles the messages of a pipe until it closes.
fn read_messages<T: DeserializeOwned>(pipe: impl BufRead, handle: impl FnMut(T)) {
    let lines = pipe.lines().map_while(Result::ok);
    lines.filter_map(|line| serde_json::from_str(&line).ok()).for_each(handle);
}

impl Keeper {
    /// Starts the command, unless its lease is about to expire.
    fn launch(&mut self, words: &[OsString]) -> io::Result<()> {
        if self.rules.tick(now()).is_some() {
            self.forget_main();
            return Ok(());
        }
        match self.job.spawn(&mut command(words)) {
            Ok(child) => {
                let limit = self.setup.max_runtime.map_or(Instant::FAR, |span| now() + span);
                self.rules.limit_time(limit);
                self.send(KeeperEvent::Shared);
                self.watch(child)?;
            }
            Err(error) => {
                // Some errors of `std` have no OS code, such as an invalid batch file argument.
                let is_missing = error.kind() == ErrorKind::NotFound;
                let like = if is_missing { ERROR_FILE_NOT_FOUND } else { ERROR_BAD_ARGUMENTS };
                self.send(KeeperEvent::NotStarted(error.raw_os_error().unwrap_or(like as i32)));
                self.forget_main();
            }
        }
        Ok(())
    }

    fn watch(&self, mut command: Child) -> io::Result<()> {
        let sender = self.sender.clone();
        let report = move || {
            let code = command.wait().ok().and_then(|status| status.code());
            let _ = sender.send(KeeperInput::Exited(code.unwrap_or(1)));
        };
        Builder::new().spawn(report).map(drop)
    }

    fn forget_main(&mut self) {
        self.main_ended = true;
        self.rules.main_ended();
    }

    fn run(mut self) {
        let tree_is_empty = loop {
            let tree_is_empty = self.main_ended && self.job.is_empty();
            if self.rules.is_over(tree_is_empty) {
                break tree_is_empty;
            }
            let longest = if self.main_ended { LOOK } else { SLICE };
            self.receive(self.rules.wake().since(now()).min(longest));
            let action = self.rules.tick(now());
            self.perform(action);
        };
        // Remaining processes may continue, because of `--leave-tree` or `--on-lost warn`.
        let _ = self.job.kill_on_close(false);
        self.signs.mark_as_lost();
        self.send(KeeperEvent::Gone(self.rules.was_lost()));
        // `leasehold` may have been killed while the last processes exited.
        self.receive(Duration::ZERO);
        if self.rules.may_release(now(), tree_is_empty) {
            abandoned::release(&self.setup.holds, self.is_done, self.rules.deadline());
        }
    }

    /// Waits up to `timeout` for an input, then handles all that have arrived.
    fn receive(&mut self, mut pause: Duration) {
        while let Ok(input) = self.inputs.recv_timeout(std::mem::take(&mut pause)) {
            let action = match input {
                KeeperInput::Order(order) => self.handle(order),
                KeeperInput::HungUp => self.rules.hung_up(now()),
                KeeperInput::Exited(code) => {
                    self.main_exited(code);
                    None
                }
            };
            self.perform(action);
        }
    }

    fn handle(&mut self, order: KeeperOrder) -> Option<TreeAction> {
        match order {
            KeeperOrder::Lost => return self.rules.lost(now()),
            KeeperOrder::Sweep => return self.rules.sweep(now()),
            KeeperOrder::Renewed(nanos) => self.rules.renewed(Instant::from_nanos(nanos)),
            KeeperOrder::Leave => self.rules.leave(),
            KeeperOrder::Signal(_) => ask_tree_to_end(),
            KeeperOrder::Continue => {}
        }
        None
    }

    fn perform(&mut self, action: Option<TreeAction>) {
        // Set the mark before any process is signalled, since it may react with an inner run.
        if self.rules.is_lease_over() {
            self.signs.mark_as_lost();
        }
        match action {
            Some(TreeAction::Term | TreeAction::TimeOut) => {
                if action == Some(TreeAction::TimeOut) {
                    self.send(KeeperEvent::TimedOut);
                } else if self.rules.was_lost() {
                    self.send(KeeperEvent::Ending);
                }
                ask_tree_to_end();
            }
            Some(TreeAction::Kill) => self.send(KeeperEvent::Killing),
            None => {}
        }
        if self.rules.is_killing() {
            self.job.terminate();
        }
    }

    fn main_exited(&mut self, code: i32) {
        // A command that exits after `leasehold` died was signalled, so it is not done.
        let with_failures = self.setup.holds.iter().any(|hold| hold.with_failures);
        self.is_done = !self.rules.is_lease_over()
            && !self.rules.is_timed_out()
            && CommandEnd::Exited(code).is_done(with_failures);
        self.forget_main();
        self.send(KeeperEvent::Exited(code));
    }

    /// Never blocks: all events of a run together fit into the pipe.
    fn send(&mut self, event: KeeperEvent) {
        let _ = self.events.write_all(&line(&event));
    }
}

/// Uses a thread, since an unresponsive console must not delay the kill.
fn ask_tree_to_end() {
    let _ = Builder::new().spawn(signals::break_own_group);
}

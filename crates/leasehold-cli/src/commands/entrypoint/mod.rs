//! `leasehold entrypoint`: a container's init process, which lets agents release their locks.
//!
//! When process 1 of a container exits, the kernel kills all others, so an agent could not release
//! its locks. This init forwards signals to the command like any other, but afterwards waits for
//! the agents (`leftovers`).

mod forwarding;
mod leftovers;
mod terminal;

use crate::args::Entrypoint;
use crate::lease::run::explain_not_found;
use crate::os::{self, init, signals};
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, os_fault};
use crate::output::stderr::print_message;
use forwarding::{Forwarding, send_or_warn};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{SigSet, Signal as NamedSignal};
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, wait};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use terminal::ContainerTerminal;

/// Names the binary that the language clients start as their agent.
const PROGRAM_VARIABLE: &str = "LEASEHOLD_PROGRAM";

/// Stands for `-g` with any value, as it does for tini.
const GROUP_VARIABLE: &str = "TINI_KILL_PROCESS_GROUP";

/// Runs the command, and returns its exit code once its agents have exited too.
pub fn entrypoint(args: Entrypoint) -> Result<Code, Fault> {
    let mask = init::take_over_signals().map_err(os_fault)?;
    if let Some(name) = &args.parent_death_signal {
        set_pdeathsig(parse_signal(name)?).map_err(|error| os_fault(error.into()))?;
    }

    // Process 1 inherits all orphans anyway.
    if !os::own_pid().is_init() && os::adopt_orphans().is_err() {
        print_message(
            "warning: PR_SET_CHILD_SUBREAPER is unavailable, so locks may stay until their TTL expires: make the entrypoint process 1",
        );
    }

    let terminal = ContainerTerminal::open();
    let command = start(&args.command, mask, &terminal)?;
    let includes_group = args.signal_group || std::env::var_os(GROUP_VARIABLE).is_some();
    let mut forwarding = Forwarding::new(command, includes_group);
    let code = supervise(&mut forwarding, &terminal, args.warn_on_reap);

    // A program may still use the terminal while it shuts down.
    leftovers::terminate(&forwarding, args.grace);
    terminal.reclaim();
    leftovers::clean_up(command);

    let is_success = args
        .success_exit
        .iter()
        .any(|&number| Code::new(number.into()) == code);
    Ok(if is_success { exit::OK } else { code })
}

fn parse_signal(text: &str) -> Result<NamedSignal, Fault> {
    let uppercase = text.trim().to_uppercase();
    let name = uppercase.strip_prefix("SIG").unwrap_or(&uppercase);
    format!("SIG{name}").parse().map_err(|_| {
        Fault::usage(format!(
            "-p needs the name of a signal, such as SIGTERM, not {text:?}"
        ))
    })
}

/// Starts the command as the leader of a new process group. In our group it would get a signal to
/// that group twice: directly, and forwarded by us.
fn start(argv: &[OsString], mask: SigSet, terminal: &ContainerTerminal) -> Result<Pid, Fault> {
    let program = &argv[0];
    let mut command = Command::new(program);
    command.args(&argv[1..]).process_group(0);

    // The clients also treat an empty value as unset.
    if std::env::var_os(PROGRAM_VARIABLE).is_none_or(|value| value.is_empty()) {
        command.env(PROGRAM_VARIABLE, init::own_path());
    }
    os::before_exec(&mut command, mask, terminal.foreground_hook());

    match command.spawn() {
        Ok(child) => Ok(Pid::from_child(&child)),
        Err(error) => {
            terminal.reclaim();
            Err(start_fault(program, &error))
        }
    }
}

fn start_fault(program: &OsStr, error: &io::Error) -> Fault {
    let explanation = match error.kind() {
        io::ErrorKind::NotFound => explain_not_found(program),
        _ => None,
    };
    let cause = explanation.unwrap_or_else(|| error.to_string());

    Fault::new(
        Code::from_spawn_error(error.raw_os_error().unwrap_or_default()),
        format!("{}: {cause}", program.display()),
    )
}

/// Forwards signals and reaps children until the command exits. Returns its exit code.
fn supervise(
    forwarding: &mut Forwarding,
    terminal: &ContainerTerminal,
    warns_on_reap: bool,
) -> Code {
    let command = forwarding.command;
    loop {
        match init::wait_for_signal(None) {
            Some(libc::SIGCHLD) => {
                if let Some(code) = reap(command, terminal, warns_on_reap) {
                    return code;
                }
            }
            Some(libc::SIGCONT) => resume(command, terminal),
            // These concern this process's own use of the terminal.
            Some(libc::SIGTTIN | libc::SIGTTOU) | None => {}
            Some(signal) => forwarding.forward(signal),
        }
    }
}

/// Reaps the children that have exited. Returns the command's exit code if it is one of them.
fn reap(command: Pid, terminal: &ContainerTerminal, warns_on_reap: bool) -> Option<Code> {
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
        if pid != command {
            if warns_on_reap && !status.stopped() {
                let pid = pid.as_raw_nonzero();
                print_message(format_args!("warning: reaped the orphan {pid}"));
            }
            continue;
        }

        if let Some(code) = status.exit_status() {
            return Some(Code::new(code));
        }
        if let Some(signal) = status.terminating_signal() {
            return Some(Code::from_signal(signal));
        }
        if let Some(signal) = status.stopping_signal() {
            on_stopped(command, signal, terminal);
        }
    }

    None
}

/// Passes a stop by the terminal on to the shell that started this process. Without such a shell,
/// as under `docker run -it`, the command continues: nothing else could continue it.
fn on_stopped(command: Pid, signal: i32, terminal: &ContainerTerminal) {
    let is_job_control = [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU].contains(&signal);
    if !is_job_control || !terminal.exists() {
        return;
    }

    // The kernel does not stop process 1. Any other process stops itself here, and continues at the
    // shell's `fg` or `bg`.
    if !os::own_pid().is_init() {
        terminal.reclaim();
        signals::suspend(true);
        terminal.lend(command);
    }

    if terminal.is_foreground(command) {
        resume(command, terminal);
    }
}

/// Continues the command's whole group, as the terminal has stopped all of it.
fn resume(command: Pid, terminal: &ContainerTerminal) {
    terminal.lend(command);

    // This fails only if the command has moved to another group.
    if kill_process_group(command, Signal::CONT).is_err() {
        send_or_warn(command, libc::SIGCONT);
    }
}

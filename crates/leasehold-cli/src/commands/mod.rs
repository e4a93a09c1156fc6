//! The subcommands, one module each.

pub mod acquire;
pub mod agent;
#[cfg_attr(windows, path = "bench/windows.rs")]
pub mod bench;
pub mod completions;
#[cfg_attr(windows, path = "demo/windows.rs")]
pub mod demo;
pub mod doctor;
pub mod elect;
#[cfg_attr(not(target_os = "linux"), path = "entrypoint/unsupported.rs")]
pub mod entrypoint;
pub mod inspect;
pub mod list;
pub mod man;
pub mod release;
pub mod renew;
pub mod resize;
pub mod run;
pub mod serve;
pub mod top;
#[cfg_attr(windows, path = "verify/windows.rs")]
pub mod verify;
pub mod watch;

use crate::args::Command;
use crate::output::exit::Code;
use crate::output::stderr::print_message;

/// Executes the subcommand, and returns the exit code.
pub fn execute(command: Command) -> Code {
    let result = match command {
        Command::Run(args) => Ok(run::run(args)),
        Command::Elect(args) => Ok(elect::elect(args)),
        Command::Acquire(args) => acquire::acquire(args),
        Command::Renew(args) => renew::renew(args),
        Command::Release(args) => release::release(args),
        Command::List(args) => list::list(args),
        Command::Inspect(args) => inspect::inspect(args),
        Command::Watch(args) => watch::watch(args),
        Command::Resize(args) => resize::resize(args),
        Command::Top(args) => top::top(args),
        Command::Serve(args) => serve::serve(args),
        Command::Agent(args) => agent::agent(args),
        Command::Entrypoint(args) => entrypoint::entrypoint(args),
        Command::Demo(args) => demo::demo(args),
        Command::Bench(args) => bench::bench(args),
        Command::Verify(args) => verify::verify(args),
        Command::Doctor(args) => doctor::doctor(args),
        Command::Completions(args) => completions::completions(args),
        Command::Man(args) => man::man(args),
    };

    result.unwrap_or_else(|fault| {
        print_message(fault.message);
        fault.code
    })
}

//! The `leasehold` CLI, which puts any command under a distributed lock.
#![cfg_attr(not(test), warn(clippy::unwrap_used))]
#![cfg_attr(
    windows,
    allow(
        dead_code,
        unused_imports,
        reason = "`bench`, `demo`, `verify` and job control are left out"
    )
)]

mod args;
mod checkup;
mod commands;
mod keeper;
mod lease;
mod monitor;
mod os;
mod output;
mod store;
#[cfg(unix)]
mod stress;

use args::hints;
use clap::Parser;
use output::{exit, stderr};
use std::ffi::OsString;
use std::process::ExitCode;

fn main() -> ExitCode {
    let argv = os::command_line::original();
    #[cfg(target_os = "linux")]
    os::command_line::erase_passwords();

    let code = run(argv);
    stderr::flush_before_exit();
    code
}

fn run(argv: &[OsString]) -> ExitCode {
    // clap does not know the hidden subcommands, so they are handled first.
    if argv.get(1).is_some_and(|arg| arg == keeper::SUBCOMMAND) {
        return keeper::main(&argv[2..]);
    }
    if argv
        .get(1)
        .is_some_and(|arg| arg == keeper::standby::SUBCOMMAND)
    {
        return keeper::standby::main(&argv[2..]);
    }
    #[cfg(unix)]
    if argv
        .get(1)
        .is_some_and(|arg| arg == stress::sale::buyer::SUBCOMMAND)
    {
        return stress::sale::buyer::main(&argv[2..]);
    }
    if let Some(code) = commands::verify::run_hidden(argv) {
        return code;
    }

    match args::Cli::try_parse_from(argv) {
        Ok(cli) => match args::names::check_names(&cli.command, argv) {
            Ok(mut warnings) => {
                warnings.extend(args::names::member_warning(&cli.command));
                for warning in warnings {
                    stderr::print_message(format_args!("warning: {warning}"));
                }

                commands::execute(cli.command).exit()
            }
            Err(message) => {
                stderr::print_message(message);
                usage_error(argv)
            }
        },
        // Help and version are requested output, not errors.
        Err(error) if !error.use_stderr() => {
            let _ = error.print();
            exit::OK.into()
        }
        Err(error) => {
            match hints::usage_hint(argv, &error) {
                Some(hint) => stderr::print_message(hint),
                None => drop(error.print()),
            }
            usage_error(argv)
        }
    }
}

fn usage_error(argv: &[OsString]) -> ExitCode {
    // Scripts pass the output of `acquire` to `eval`, which would succeed if it were empty.
    if argv.get(1).is_some_and(|arg| arg == "acquire") && !argv.iter().any(|arg| arg == "--json") {
        let _ = commands::acquire::fail_eval(exit::USAGE);
    }

    exit::USAGE.into()
}

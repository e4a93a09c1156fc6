//! The `leasehold` CLI, which puts any command under a distributed lock.
#![cfg_attr(
    windows,
    allow(dead_code, unused_imports, reason = "`bench` and job control are left out")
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

use args::hints;
use clap::Parser;
use output::{exit, stderr};
use std::ffi::OsString;
use std::process::ExitCode;

fn main() -> ExitCode {
    let words: Vec<OsString> = std::env::args_os().collect();
    if words.get(1).is_some_and(|word| word == keeper::HIDDEN) {
        return keeper::main(&words[2..]);
    }
    if words.get(1).is_some_and(|word| word == keeper::standby::HIDDEN) {
        return keeper::standby::main(&words[2..]);
    }
    if let Some(code) = commands::bench::hidden(&words) {
        return code;
    }
    match args::Cli::try_parse_from(&words) {
        Ok(cli) => commands::perform(cli.command).exit(),
        // Help and version are requested output, not errors.
        Err(error) if !error.use_stderr() => {
            let _ = error.print();
            exit::OK.into()
        }
        Err(error) => {
            match hints::way_out(&words, &error) {
                Some(advice) => stderr::print_message(advice),
                None => drop(error.print()),
            }
            if words.get(1).is_some_and(|word| word == "acquire")
                && !words.iter().any(|word| word == "--json")
            {
                let _ = commands::acquire::fail_eval(exit::USAGE);
            }
            exit::USAGE.into()
        }
    }
}

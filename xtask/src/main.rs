//! The project's development tasks, which `cargo xtask --help` lists.

mod bench;
mod chaos;
mod cross;
mod dist;
mod docs;
mod page;
mod processes;
mod python;
mod sim;
mod test;
mod tidy;
mod tree;

use clap::{Parser, Subcommand};
use processes::cargo;
use std::process::{Command, ExitCode};

/// The project's own chores.
#[derive(Parser)]
#[command(name = "cargo xtask", disable_help_subcommand = true)]
struct Args {
    #[command(subcommand)]
    task: Chore,
}

#[derive(Subcommand)]
enum Chore {
    /// Installs missing packages, builds, runs every test and prints the results.
    Test(test::TestOptions),
    /// Measures the library against others, on a server of its own.
    Bench(bench::BenchOptions),
    /// Checks the guarantees on replicated stores in network namespaces, under faults. Needs root.
    Chaos(chaos::ChaosOptions),
    /// Plays random scenes in virtual time, and checks the guarantees.
    Sim(sim::SimOptions),
    /// Checks style and architecture: names every line that breaks a rule.
    Tidy,
    /// Checks the style and the types of the Python files.
    Python,
    /// Checks the types of the JavaScript on the page of `leasehold serve`.
    Page,
    /// Type-checks and lints the library and the program for Windows.
    Windows,
    /// Builds the Python package with the program inside, for any Linux of this processor.
    Wheel,
    /// Builds the files of a release for Linux and Windows: archives, wheels, jars, npm packages and an image's content.
    Dist,
    /// Checks the documents: links, the tests that they name, and their commands.
    Docs,
    /// Fails if a file is not formatted.
    FmtCheck,
}

fn main() -> ExitCode {
    let root = tree::root();
    let done = match Args::parse().task {
        Chore::Test(options) => test::run(&root, &options),
        Chore::Bench(options) => bench::run(&root, &options),
        Chore::Chaos(options) => chaos::run(&root, &options),
        Chore::Sim(options) => sim::run(&root, &options),
        Chore::Tidy => tidy::run(&root),
        Chore::Python => python::lint(&root),
        Chore::Page => page::check_types(&root),
        Chore::Windows => cross::lint_for_windows(&root),
        Chore::Wheel => python::wheel(&root),
        Chore::Dist => dist::run(&root),
        Chore::Docs => docs::run(&root),
        Chore::FmtCheck => Command::new(cargo())
            .args(["fmt", "--all", "--check"])
            .current_dir(&root)
            .status()
            .map(|s| s.success()),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::FAILURE
        }
    }
}

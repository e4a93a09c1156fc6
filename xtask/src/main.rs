//! The project's development tasks, which `cargo xtask --help` lists.

mod bench;
mod chaos;
mod cross;
mod dashboard;
mod dist;
mod docs;
mod markdown;
mod mutants;
mod processes;
mod python;
mod release;
mod sim;
mod test;
mod tidy;
mod tools;
mod tree;

use clap::{Parser, Subcommand};
use processes::cargo;
use std::process::{Command, ExitCode};

/// The project's own chores.
#[derive(Parser)]
#[command(name = "cargo xtask", disable_help_subcommand = true)]
struct Args {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Installs missing tools if it may, builds, runs every test that it can, and prints the results.
    Test(test::TestOptions),
    /// Measures the library and the clients against other locks, and writes the benchmark page.
    Bench(bench::BenchOptions),
    /// Checks the guarantees on replicated stores in network namespaces, under faults. Needs root.
    Chaos(chaos::ChaosOptions),
    /// Plays random scenarios in virtual time, and checks the guarantees.
    Sim(sim::SimOptions),
    /// Breaks the Lua scripts in one place at a time, and expects the simulator or a test to fail.
    Mutants(mutants::MutantOptions),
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
    /// Builds one package for this machine, or all files of a release for Linux and Windows.
    Dist(dist::DistOptions),
    /// Prepares a release: writes its version, its owner or both into the manifests and documents.
    Release(release::ReleaseOptions),
    /// Prints the current version's section of the changelog, with links that work on a release page.
    ReleaseNotes,
    /// Checks the documents: the tests that they name, and their commands.
    Docs,
    /// Fails if a file is not formatted.
    FmtCheck,
}

fn main() -> ExitCode {
    let root = tree::root();
    let passed = match Args::parse().task {
        Task::Test(options) => test::run(&root, &options),
        Task::Bench(options) => bench::run(&root, &options),
        Task::Chaos(options) => chaos::run(&root, &options),
        Task::Sim(options) => sim::run(&root, &options),
        Task::Mutants(options) => mutants::run(&root, &options),
        Task::Tidy => tidy::run(&root),
        Task::Python => python::lint(&root),
        Task::Page => dashboard::check_types(&root),
        Task::Windows => {
            cross::clippy_for_windows(&root).and_then(|mut clippy| Ok(clippy.status()?.success()))
        }
        Task::Wheel => python::build_wheel(&root),
        Task::Dist(options) => dist::run(&root, &options).map(|()| true),
        Task::Release(options) => release::run(&root, &options).map(|()| true),
        Task::ReleaseNotes => release::notes::run(&root).map(|()| true),
        Task::Docs => docs::run(&root),
        Task::FmtCheck => Command::new(cargo())
            .args(["fmt", "--all", "--check"])
            .current_dir(&root)
            .status()
            .map(|s| s.success()),
    };
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::FAILURE
        }
    }
}

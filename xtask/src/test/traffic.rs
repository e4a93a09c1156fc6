//! Runs `suites/traffic`, which sends a service's requests to this build and to the last release.

use super::last_release;
use super::runner::GroupRun;
use crate::docs::Check;
use crate::processes::{self, must_run};
use crate::{cargo, python, tree};
use std::io;
use std::process::Command;

/// In debug builds, the processor would limit the rates.
const PROFILE: &str = "measure";

impl GroupRun<'_> {
    pub(super) fn compare_traffic(&mut self) -> io::Result<Check> {
        let root = self.setup.root;
        let last_release = last_release::optimized_binary(root, PROFILE)?;
        let mut build = Command::new(cargo());
        build.args(["build", "--package", "leasehold-cli", "--profile", PROFILE]);
        processes::clear_package_env(&mut build);
        must_run(build.current_dir(root))?;

        let python = python::dev_tools(root)?.join("python");
        let program = tree::target(root).join(PROFILE).join("leasehold");
        let mut compare = processes::with_default_signals(python.as_os_str());
        compare
            .args(["-B", "-m", "traffic"])
            .env("LEASEHOLD_PROGRAM", program)
            .env(last_release::BINARY_VARIABLE, last_release)
            .current_dir(root.join("suites"));
        let outcome = self.execute_silently(&mut compare)?;

        // The table matters also if the comparison passes.
        for line in outcome.stdout.iter().chain(&outcome.stderr) {
            println!("{line}");
        }
        Ok(Check {
            name: "traffic beside the last release".to_owned(),
            failure: (!outcome.success()).then(|| "see its output above".to_owned()),
        })
    }
}

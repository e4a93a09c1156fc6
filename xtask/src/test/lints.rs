//! The lints that compile the library again, with other features or for another system.

use super::runner::GroupRun;
use crate::docs::Check;
use crate::{cargo, cross};
use std::io;
use std::process::Command;

/// Each engine must build without the others.
const FEATURE_SETS: [&str; 9] = [
    "redis",
    "sqlite",
    "postgres",
    "mysql",
    "etcd",
    "zookeeper",
    "objects",
    "kubernetes",
    "conformance,diagnose,metrics,tls,tracing",
];

impl GroupRun<'_> {
    pub(super) fn lint_features(&mut self) -> io::Result<Vec<Check>> {
        let mut checks = Vec::new();
        for features in FEATURE_SETS {
            let mut clippy = Command::new(cargo());
            clippy.args(["clippy", "--package", "leasehold", "--no-default-features"]);
            clippy.args(["--features", features, "--", "-D", "warnings"]);
            checks.push(self.check_command(&format!("Clippy with {features}"), clippy)?);
        }

        // The entry points of `fuzz/` are compiled only with this flag.
        let mut fuzzing = Command::new(cargo());
        fuzzing.args(["rustc", "--package", "leasehold", "--all-features"]);
        fuzzing.args(["--profile", "check", "--", "--cfg", "fuzzing"]);
        checks.push(self.check_command("type-check for fuzzing", fuzzing)?);
        Ok(checks)
    }

    pub(super) fn lint_for_windows(&mut self) -> io::Result<Check> {
        let clippy = cross::clippy_for_windows(self.setup.root)?;
        self.check_command("Clippy for Windows", clippy)
    }

    pub(super) fn check_for_macos(&mut self) -> io::Result<Check> {
        let check = cross::check_for_macos(self.setup.root)?;
        self.check_command("type-check for macOS", check)
    }

    fn check_command(&mut self, name: &str, mut command: Command) -> io::Result<Check> {
        let outcome = self.execute(command.current_dir(self.setup.root))?;
        Ok(Check::of_command(name, &outcome, outcome.success()))
    }
}

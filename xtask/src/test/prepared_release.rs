//! Runs `cargo xtask release` on a clone of the last commit, and then the lints on its result.

use super::runner::GroupRun;
use crate::docs::Check;
use crate::processes::must_run;
use crate::release::{self, ReleaseOptions};
use crate::tree;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

/// As long as GitHub allows, and the last of a Go file's imports from there.
const OWNER: &str = "zz-Example-with-the-longest-valid-name1";

/// The first of those imports.
const OTHER_OWNER: &str = "0-example";

/// Higher than the current version. The major version stays, since Go's module paths depend on it.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".999.0");

impl GroupRun<'_> {
    pub(super) fn check_prepared_release(&mut self) -> io::Result<Vec<Check>> {
        let clone = self.temp_dir.join("leasehold");
        let mut git = Command::new("git");
        must_run(
            git.args(["clone", "--quiet"])
                .arg(self.setup.root)
                .arg(&clone),
        )?;

        let options = ReleaseOptions {
            version: Some(VERSION.into()),
            owner: Some(OWNER.into()),
        };
        release::run(&clone, &options)?;

        // The lock file comes before the lints, which would update it.
        let scripts = [
            (
                "no address has the placeholder",
                "! git grep -E '[/]OWNER|OWNER[/]'",
            ),
            (
                "Cargo.lock is up to date",
                "cargo update --workspace --locked",
            ),
            ("the lints pass", ".ci/run lints"),
        ];
        let mut checks = Vec::new();
        for (name, script) in scripts {
            let mut shell = Command::new("sh");
            shell.args(["-c", script]).env_remove("CARGO_TARGET_DIR");
            let outcome = self.execute(shell.current_dir(&clone))?;
            checks.push(Check::of_command(name, &outcome, outcome.success()));
        }

        checks.push(self.check_unformatted_owner(&clone)?);
        Ok(checks)
    }

    /// The negative control: replacing the owner is not enough for the lints.
    fn check_unformatted_owner(&mut self, clone: &Path) -> io::Result<Check> {
        let mut files = tree::tracked_text_files(clone)?;
        release::owner::set(&mut files, OTHER_OWNER)?;
        for file in files {
            fs::write(clone.join(file.path), file.text)?;
        }

        let outcome = self.execute(&mut Command::new(clone.join("clients/go/dev/lint")))?;

        let names_gofmt = outcome.stderr.iter().any(|line| line.contains("gofmt"));
        let is_caught = !outcome.success() && names_gofmt;
        Ok(Check::of_command(
            "control: unsorted imports fail",
            &outcome,
            is_caught,
        ))
    }
}

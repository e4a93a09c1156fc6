//! Compares the library's API with that of the last release, using cargo-semver-checks.
//!
//! That tool does not follow a re-export into another crate. So it also checks `leasehold-core`,
//! against a copy of the last release in which all that `leasehold` did not re-export is hidden.

mod reexports;

use super::last_release;
use super::runner::GroupRun;
use crate::docs::Check;
use crate::processes::{Outcome, must_run};
use crate::{cargo, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// Must understand the output of rustdoc in the toolchain of `.ci/rust-version`.
const TOOL_VERSION: &str = "0.51.0";

/// Each checked package, with one of its stable types for the negative control.
const PACKAGES: [(&str, &str); 2] = [("leasehold", "Guard"), ("leasehold-core", "Token")];

impl GroupRun<'_> {
    pub(super) fn check_api(&mut self) -> io::Result<Vec<Check>> {
        let root = self.setup.root;
        let baseline = self.temp_dir.join("baseline");
        last_release::unpack_latest(root, &baseline)?;

        let stable = reexports::of_library(&baseline)?;
        let core = crate_root(&baseline, "leasehold-core");
        fs::write(
            &core,
            reexports::hide_others(&fs::read_to_string(&core)?, &stable)?,
        )?;

        let removed = &stable - &reexports::of_library(root)?;
        let mut checks = vec![Check {
            name: "the re-exports of leasehold-core remain".into(),
            failure: (!removed.is_empty()).then(|| format!("missing: {removed:?}")),
        }];

        for (package, stable_type) in PACKAGES {
            let outcome = self.compare(package, &baseline)?;
            let name = format!("{package} is compatible with the last release");
            checks.push(Check::of_command(&name, &outcome, outcome.success()));

            checks.push(self.check_removed_method(package, stable_type, &baseline)?);
        }
        Ok(checks)
    }

    /// The negative control: adds a method to the baseline, which the tool must report as removed.
    fn check_removed_method(
        &mut self,
        package: &str,
        stable_type: &str,
        baseline: &Path,
    ) -> io::Result<Check> {
        let file = crate_root(baseline, package);
        let method = format!("impl {stable_type} {{ pub fn removed_method() {{}} }}\n");
        fs::write(&file, fs::read_to_string(&file)? + &method)?;

        let outcome = self.compare(package, baseline)?;

        let is_named = outcome
            .stdout
            .iter()
            .any(|line| line.contains("::removed_method"));
        let name = format!("control: a method that {package} has lost is reported");
        Ok(Check::of_command(
            &name,
            &outcome,
            !outcome.success() && is_named,
        ))
    }

    fn compare(&mut self, package: &str, baseline: &Path) -> io::Result<Outcome> {
        let root = self.setup.root;
        let mut command = Command::new(install_tool(root)?);
        command.args(["semver-checks", "--color", "never", "--package", package]);
        command.arg("--baseline-root").arg(baseline);

        // By the versions alone, any release from 0.x to 0.y could break the API.
        command.args(["--release-type", "minor"]);

        // In a shared directory, the dependencies of both versions are compiled once.
        command.env("CARGO_BUILD_BUILD_DIR", tree::target(root).join("api"));
        self.execute(command.current_dir(root))
    }
}

fn crate_root(workspace: &Path, package: &str) -> PathBuf {
    workspace.join("crates").join(package).join("src/lib.rs")
}

/// Returns the path of cargo-semver-checks, which is compiled once and then cached.
fn install_tool(root: &Path) -> io::Result<PathBuf> {
    let folder = tree::target(root).join(format!("cargo-semver-checks-{TOOL_VERSION}"));
    let program = folder.join("bin/cargo-semver-checks");
    if program.is_file() {
        return Ok(program);
    }

    let mut install = Command::new(cargo());
    install.args([
        "install",
        "--locked",
        &format!("cargo-semver-checks@{TOOL_VERSION}"),
    ]);

    // The tool runs too briefly for an optimized build to pay off.
    install.args(["--debug", "--config", "profile.dev.debug=false"]);
    install.args(["--config", "profile.dev.package.\"*\".opt-level=0"]);
    must_run(install.arg("--root").arg(folder))?;
    Ok(program)
}

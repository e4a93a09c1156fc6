//! Runs the examples in the manual of the last release against this build.

use super::clients::test_env;
use super::last_release;
use super::report::Counts;
use super::runner::GroupRun;
use crate::docs::{self, Blocks, Check};
use crate::{cargo, processes, python, tree};
use std::path::Path;
use std::{fs, io};

/// Names the folder whose pages `leasehold-docs` turns into doctests.
const MANUAL_VARIABLE: &str = "LEASEHOLD_MANUAL";

const CLIENT_LANGUAGES: [&str; 4] = ["python", "java", "node", "go"];

/// A change to an example of the last release that an upgrade step in the changelog asks for.
struct UpgradeStep {
    page: &'static str,
    before: &'static str,
    after: &'static str,
}

const UPGRADE_STEPS: [UpgradeStep; 0] = [];

impl GroupRun<'_> {
    pub(super) fn check_released_examples(&mut self) -> io::Result<Vec<Check>> {
        let release = self.temp_dir.join("release");
        last_release::unpack_latest(self.setup.root, &release)?;
        apply_upgrade_steps(&release)?;

        let mut checks = self.run_shell_examples(&release)?;
        checks.push(self.run_rust_examples(&release)?);
        for language in CLIENT_LANGUAGES {
            checks.push(self.run_client_examples(&release, language)?);
        }
        Ok(checks)
    }

    fn run_shell_examples(&self, release: &Path) -> io::Result<Vec<Check>> {
        let pages = tree::text_files(release)?;
        let has_redis = true;
        let results = docs::run_commands(
            self.setup.root,
            &pages,
            self.temp_dir,
            Blocks::WithoutCargo,
            has_redis,
        )?;
        Ok(results.checks)
    }

    fn run_rust_examples(&mut self, release: &Path) -> io::Result<Check> {
        // `--package` would build with other features.
        let mut command = processes::with_default_signals(&cargo());
        command.args([
            "test",
            "--workspace",
            "--all-features",
            "--doc",
            "--",
            "leasehold-docs",
        ]);
        command.env(MANUAL_VARIABLE, release);

        let outcome = self.execute(command.current_dir(self.setup.root))?;

        let has_passed = outcome.success() && Counts::from_cargo(&outcome.stdout).passed > 0;
        Ok(Check::of_command("rust", &outcome, has_passed))
    }

    fn run_client_examples(&mut self, release: &Path, language: &str) -> io::Result<Check> {
        let root = self.setup.root;
        let python = python::dev_tools(root)?.join("python");
        let mut command = processes::with_default_signals(python.as_os_str());
        command
            .arg("clients/examples.py")
            .arg(release)
            .arg(language);

        let outcome = self.execute(command.envs(test_env(root)).current_dir(root))?;

        Ok(Check::of_command(language, &outcome, outcome.success()))
    }
}

fn apply_upgrade_steps(release: &Path) -> io::Result<()> {
    for step in &UPGRADE_STEPS {
        let path = release.join(step.page);
        let text = fs::read_to_string(&path)?;
        if !text.contains(step.before) {
            let message = format!("{} needs no upgrade step: remove it", step.page);
            return Err(io::Error::other(message));
        }
        fs::write(&path, text.replace(step.before, step.after))?;
    }
    Ok(())
}

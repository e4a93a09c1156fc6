//! Runs the tests of the clients in other languages, with the program that was built.

use super::report::Tally;
use super::runner::GroupRun;
use crate::{dist, processes, python, tree};
use std::{env, io};

impl GroupRun<'_> {
    pub(super) fn run_python(&mut self) -> io::Result<()> {
        let root = self.setup.root;
        let interpreter = python::environment(root)?.join("python");
        let mut command = processes::heedful(interpreter.as_os_str());
        command.args(["-m", "pytest", "--color=no", "--no-fold-skipped"]);
        command.current_dir(root.join(python::PACKAGE));
        if self.setup.long {
            command.args(["-m", "long or not long"]);
            command.env("LEASEHOLD_SHIPPED_PROGRAM", dist::build(root, env::consts::ARCH)?);
        }
        command.env("LEASEHOLD_PROGRAM", tree::program(root)).env("PYTHONDONTWRITEBYTECODE", "1");
        // Pytest cuts the reason for a skip at the width of the terminal.
        let outcome = self.execute(command.env("COLUMNS", "250"))?;
        self.count(&outcome, Tally::of_pytest(&outcome.lines));
        for line in &outcome.lines {
            if let Some(skipped) = line.strip_prefix("SKIPPED ") {
                let (test, reason) = skipped.split_once(" - ").unwrap_or((skipped, ""));
                self.skip(test, reason.trim_start_matches("Skipped: "));
            } else if line.starts_with("FAILED ") {
                self.remark(line);
            }
        }
        Ok(())
    }
}

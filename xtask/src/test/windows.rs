//! Runs the Windows build under Wine: the library's tests, then the CLI and the clients end to end.

use super::packages;
use super::report::{self, Tally};
use super::runner::GroupRun;
use crate::processes::succeed;
use crate::{cross, tree};
use leasehold_testkit::redis::RedisServer;
use std::io;
use std::path::Path;
use std::process::Command;

/// Selects the unit tests and conformance suites, including those that need a Redis server.
const RUST_TESTS: &str = "--no-fail-fast --lib --bins --test windows -- --include-ignored";

impl GroupRun<'_> {
    pub(super) fn run_windows(&mut self) -> io::Result<()> {
        let root = self.setup.root;
        packages::install_missing(&packages::WINE)?;
        // With a test among the targets, the dependencies get the same features as in the test
        // build.
        let mut build = cross::cargo(root, "zigbuild", cross::WINDOWS)?;
        succeed(build.args(cross::PORTABLE).args(["--bins", "--test", "windows"]))?;
        let built = tree::target(root).join(cross::WINDOWS).join("debug");
        build_shim(root, &built)?;
        self.run_rust_under_wine(&built)?;

        let mut pytest = self.pytest("clients/windows")?;
        pytest.env("LEASEHOLD_WINDOWS_PROGRAM", built.join("leasehold.exe"));
        self.run_pytest(pytest.env("LEASEHOLD_WINDOWS_CACHE", tree::target(root).join("windows")))
    }

    fn run_rust_under_wine(&mut self, shim: &Path) -> io::Result<()> {
        let (root, redis) = (self.setup.root, RedisServer::start());
        let wine = [("WINEPREFIX", self.place.join("wine")), ("WINEPATH", shim.to_path_buf())];
        let mut cargo = cross::cargo(root, "test", cross::WINDOWS)?;
        cargo.args(cross::PORTABLE).args(RUST_TESTS.split(' '));
        cargo.envs(wine).env("WINEDEBUG", "-all");
        cargo.env("CARGO_TARGET_X86_64_PC_WINDOWS_GNU_RUNNER", "wine");
        cargo.env("LEASEHOLD_TEST_REDIS_URL", redis.url());
        // Wine's server outlives its last program by several seconds, so wait for it.
        let mut command = Command::new("sh");
        command.args(["-c", r#""$@"; code=$?; wineserver --wait; exit $code"#, "sh"]);
        command.arg(cargo.get_program()).args(cargo.get_args()).current_dir(root);
        command.envs(cargo.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let outcome = self.execute(&mut command)?;
        report::failures(&outcome.lines).into_iter().for_each(|test| self.remark(test));
        self.count(&outcome, Tally::of_cargo(&outcome.lines));
        Ok(())
    }
}

/// Builds a replacement for the system library that Wine lacks, in `folder`.
fn build_shim(root: &Path, folder: &Path) -> io::Result<()> {
    let mut zig = Command::new(cross::zig(root)?.join("zig"));
    zig.args(["cc", "-target", "x86_64-windows-gnu", "-shared", "-o"]);
    zig.arg(folder.join("bcryptprimitives.dll"));
    succeed(zig.arg(root.join("xtask/src/test/bcryptprimitives.c")).arg("-ladvapi32"))
}

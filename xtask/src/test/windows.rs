//! Runs the Windows build under Wine: the library's tests, then the CLI and the clients end to end.

use super::report::Counts;
use super::runner::GroupRun;
use super::{core_count, libtest};
use crate::processes::must_run;
use crate::{cross, tree};
use leasehold_testkit::redis::RedisServer;
use std::io;
use std::path::Path;
use std::process::Command;

/// Selects the unit tests and conformance suites, including those that need a Redis server.
const CARGO_TEST_ARGS: &str = "--no-fail-fast --lib --bins --test windows -- --include-ignored";

/// The files of `suites/windows` that test the CLI. All others test a client.
const CLI_TESTS: [&str; 2] = ["test_commands.py", "test_run.py"];

/// What a group runs under Wine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowsSuite {
    Library,
    Cli,
    Clients,
}

impl GroupRun<'_> {
    pub(super) fn run_windows(&mut self, suite: WindowsSuite) -> io::Result<()> {
        let root = self.setup.root;
        // With a test among the targets, the dependencies get the same features as in the test
        // build.
        let mut build = cross::cargo_for_tests(root, "zigbuild", cross::WINDOWS_TARGET)?;
        must_run(build.args(["--bins", "--test", "windows"]))?;
        let out_dir = tree::target(root).join(cross::WINDOWS_TARGET).join("debug");
        build_shim(root, &out_dir)?;

        let files = match suite {
            WindowsSuite::Library => return self.run_rust_under_wine(&out_dir),
            WindowsSuite::Cli => CLI_TESTS.map(String::from),
            WindowsSuite::Clients => CLI_TESTS.map(|file| format!("--ignore={file}")),
        };

        let mut pytest = self.pytest_command("suites/windows")?;
        pytest.args(files);
        pytest.env("LEASEHOLD_WINDOWS_PROGRAM", out_dir.join("leasehold.exe"));
        self.run_pytest(pytest.env(
            "LEASEHOLD_WINDOWS_CACHE",
            tree::target(root).join("windows"),
        ))
    }

    fn run_rust_under_wine(&mut self, shim: &Path) -> io::Result<()> {
        let root = self.setup.root;
        let redis = RedisServer::start();
        let wine = [
            ("WINEPREFIX", self.temp_dir.join("wine")),
            ("WINEPATH", shim.to_path_buf()),
        ];
        let mut cargo = cross::cargo_for_tests(root, "test", cross::WINDOWS_TARGET)?;
        cargo.args(CARGO_TEST_ARGS.split(' '));
        cargo.envs(wine).env("WINEDEBUG", "-all");
        cargo.env("CARGO_TARGET_X86_64_PC_WINDOWS_GNU_RUNNER", "wine");
        cargo.env("RUST_TEST_THREADS", core_count().max(2).to_string());
        cargo.env("LEASEHOLD_TEST_REDIS_URL", redis.plain_url());
        // Wine's server outlives its last program by several seconds, so wait for it.
        let mut command = Command::new("sh");
        command.args([
            "-c",
            r#""$@"; code=$?; wineserver --wait; exit $code"#,
            "sh",
        ]);
        command
            .arg(cargo.get_program())
            .args(cargo.get_args())
            .current_dir(root);
        command.envs(
            cargo
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        let outcome = self.execute(&mut command)?;
        libtest::failures(&outcome.stdout)
            .into_iter()
            .for_each(|test| self.note(test));
        self.record(&outcome, Counts::from_cargo(&outcome.stdout));
        Ok(())
    }
}

/// Builds a replacement for the system library that Wine lacks, in `folder`.
fn build_shim(root: &Path, folder: &Path) -> io::Result<()> {
    let mut zig = Command::new(cross::zig_dir(root)?.join("zig"));
    zig.args(["cc", "-target", "x86_64-windows-gnu", "-shared", "-o"]);
    zig.arg(folder.join("bcryptprimitives.dll"));
    must_run(
        zig.arg(root.join("xtask/src/test/bcryptprimitives.c"))
            .arg("-ladvapi32"),
    )
}

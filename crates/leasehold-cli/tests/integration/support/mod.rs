//! Helpers that run the `leasehold` binary in a temporary directory.

pub mod agent;
pub mod browser;
pub mod metrics;
pub mod server;
mod signals;
pub mod verify;

use rustix::fs::{Mode, OFlags, open};
use rustix::pty::{grantpt, unlockpt};
use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Longer than any step takes on a busy machine.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// A temporary working directory, with an SQLite store in it.
pub struct TestDir {
    root: TempDir,
}

impl TestDir {
    pub fn new() -> TestDir {
        leasehold_testkit::terminal::detach();
        signals::reset_for_children();

        TestDir {
            root: TempDir::new().unwrap(),
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Returns the file's text, or an empty string if it does not exist.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    pub fn url(&self) -> String {
        format!("sqlite:{}", self.path("locks.db").display())
    }

    /// Returns a `leasehold` command that uses this directory and its store, and joins no outer
    /// run.
    pub fn leasehold(&self, args: &[&str]) -> Command {
        self.command(env!("CARGO_BIN_EXE_leasehold"), args)
    }

    /// Like [`TestDir::leasehold`], for another binary.
    pub fn command(&self, program: &str, args: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .args(args)
            .current_dir(self.root.path())
            .stdin(Stdio::null());
        command
            .env("LEASEHOLD_URL", self.url())
            .env("LEASEHOLD", program);
        command.env_remove("LEASEHOLD_HELD");

        // The user's own files, such as a default lock file, must not change the outcome.
        command
            .env("HOME", self.path("home"))
            .env_remove("XDG_STATE_HOME")
            .env_remove("KUBERNETES_SERVICE_HOST")
            .env_remove("LEASEHOLD_AGENT");
        command
    }

    pub fn output(&self, args: &[&str]) -> Output {
        self.leasehold(args).output().unwrap()
    }

    /// Starts the command with its output in the files `NAME.out` and `NAME.err`.
    pub fn start(&self, name: &str, args: &[&str]) -> Process {
        self.start_command(name, self.leasehold(args))
    }

    pub fn start_command(&self, name: &str, mut command: Command) -> Process {
        let file =
            |extension: &str| fs::File::create(self.path(&format!("{name}.{extension}"))).unwrap();
        Process(
            command
                .stdout(file("out"))
                .stderr(file("err"))
                .spawn()
                .unwrap(),
        )
    }

    /// Returns the output of `inspect --json`.
    pub fn inspect(&self, name: &str) -> serde_json::Value {
        let output = self.output(&["inspect", name, "--json"]);
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }
}

/// A child process that is killed on drop.
pub struct Process(pub Child);

impl Process {
    pub fn pid(&self) -> i32 {
        i32::try_from(self.0.id()).unwrap()
    }

    pub fn signal(&self, signal: &str) {
        send_signal(self.pid(), signal);
    }

    pub fn has_exited(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }

    pub fn wait(&mut self) -> ExitStatus {
        wait_for("the process to exit", || self.0.try_wait().unwrap())
    }

    /// Waits until this process has a child, and returns the child's pid.
    pub fn only_child(&self) -> i32 {
        wait_for("a child", || children(self.pid()).first().copied())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// Opens the controlling side of a new pseudo-terminal, which no child process inherits.
pub fn open_pty() -> OwnedFd {
    // `posix_openpt` has no flag for that on macOS.
    let pty = open(
        "/dev/ptmx",
        OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC,
        Mode::empty(),
    )
    .unwrap();
    grantpt(&pty).unwrap();
    unlockpt(&pty).unwrap();
    pty
}

pub fn send_signal(pid: i32, signal: &str) {
    let status = Command::new("sh")
        .args(["-c", &format!("kill -{signal} {pid}")])
        .status()
        .unwrap();
    assert!(status.success(), "kill -{signal} {pid}");
}

pub fn children(pid: i32) -> Vec<i32> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let texts =
        tasks.map(|task| fs::read_to_string(task.path().join("children")).unwrap_or_default());
    texts
        .flat_map(|text| {
            text.split_whitespace()
                .map(|pid| pid.parse().unwrap())
                .collect::<Vec<i32>>()
        })
        .collect()
}

/// Calls `poll` until it returns a value. Panics after [`STEP_TIMEOUT`].
pub fn wait_for<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(
            started.elapsed() < STEP_TIMEOUT,
            "timed out waiting for {description}"
        );
        std::thread::sleep(Duration::from_millis(10));
    }
}

pub fn wait_for_file(path: &Path) {
    wait_for(&path.display().to_string(), || path.exists().then_some(()));
}

pub fn code(output: &Output) -> i32 {
    output.status.code().unwrap_or_else(|| panic!("{output:?}"))
}

pub fn out(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn err(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

//! Helpers that run the `leasehold` binary in a temporary directory.

pub mod agent;
pub mod browser;
pub mod metrics;
pub mod server;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Longer than any step takes on a busy machine.
pub const LONG: Duration = Duration::from_secs(30);

/// A temporary working directory, with an SQLite store in it.
pub struct Place {
    dir: TempDir,
}

impl Place {
    pub fn new() -> Place {
        Place { dir: TempDir::new().unwrap() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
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
    pub fn leasehold(&self, words: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_leasehold"));
        command.args(words).current_dir(self.dir.path()).stdin(Stdio::null());
        command.env("LEASEHOLD_URL", self.url()).env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"));
        command.env_remove("LEASEHOLD_HELD");
        command
    }

    pub fn output(&self, words: &[&str]) -> Output {
        self.leasehold(words).output().unwrap()
    }

    /// Starts the command with its output in the files `NAME.out` and `NAME.err`.
    pub fn start(&self, name: &str, words: &[&str]) -> Running {
        self.start_command(name, self.leasehold(words))
    }

    pub fn start_command(&self, name: &str, mut command: Command) -> Running {
        let file = |end: &str| fs::File::create(self.path(&format!("{name}.{end}"))).unwrap();
        Running(command.stdout(file("out")).stderr(file("err")).spawn().unwrap())
    }

    /// Returns the output of `inspect --json`.
    pub fn inspect(&self, name: &str) -> serde_json::Value {
        let output = self.output(&["inspect", name, "--json"]);
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }
}

/// A child process that is killed on drop.
pub struct Running(pub Child);

impl Running {
    pub fn pid(&self) -> i32 {
        i32::try_from(self.0.id()).unwrap()
    }

    pub fn signal(&self, signal: &str) {
        send(self.pid(), signal);
    }

    pub fn has_ended(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }

    pub fn end(&mut self) -> ExitStatus {
        until("the process to exit", || self.0.try_wait().unwrap())
    }

    /// Waits until this process has a child, and returns the child's pid.
    pub fn only_child(&self) -> i32 {
        until("a child", || children(self.pid()).first().copied())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

pub fn send(pid: i32, signal: &str) {
    let sent = Command::new("sh").args(["-c", &format!("kill -{signal} {pid}")]).status().unwrap();
    assert!(sent.success(), "kill -{signal} {pid}");
}

pub fn children(pid: i32) -> Vec<i32> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let texts =
        tasks.map(|task| fs::read_to_string(task.path().join("children")).unwrap_or_default());
    texts
        .flat_map(|text| {
            text.split_whitespace().map(|pid| pid.parse().unwrap()).collect::<Vec<i32>>()
        })
        .collect()
}

/// Calls `poll` until it returns a value. Panics after [`STEP_TIMEOUT`].
pub fn until<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(begun.elapsed() < LONG, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

pub fn until_exists(path: &Path) {
    until(&path.display().to_string(), || path.exists().then_some(()));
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

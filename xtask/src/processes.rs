//! Runs commands with a timeout, and kills the processes that a test run has leaked.
//!
//! All tests share one process group. If a process leaves it while its child stays, the test must
//! start both in a new group. Otherwise its exit can make the kernel wake every frozen server.

use leasehold_testkit::terminal;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::cell::Cell;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, BufRead, BufReader};
use std::ops::ControlFlow;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a process may outlive its test: a little more than the default TTL of 30 s, see
/// `kill_leaked`. It is short in the tests of this file, which leak processes on purpose.
const EXIT_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 35 });

/// The unit of the times in `/proc/PID/stat`.
const CLOCK_TICK_INTERVAL: Duration = Duration::from_millis(10);

thread_local! {
    static CPU_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The result of a command.
#[derive(Debug)]
pub struct Outcome {
    /// `None` if the command timed out or was stopped.
    pub status: Option<ExitStatus>,
    /// The lines of its standard output.
    pub stdout: Vec<String>,
    /// The lines of its standard error.
    pub stderr: Vec<String>,
}

impl Outcome {
    pub fn success(&self) -> bool {
        self.status.is_some_and(|status| status.success())
    }

    /// Returns the last 20 lines of stdout and of stderr, indented for an error message.
    pub fn tail(&self) -> String {
        let last =
            [&self.stdout, &self.stderr].map(|lines| &lines[lines.len().saturating_sub(20)..]);
        last.concat()
            .iter()
            .map(|line| format!("\n    {line}"))
            .collect()
    }
}

/// Returns a command that resets all signals to their default action. A shell's background jobs
/// ignore SIGINT, and `nohup` ignores SIGHUP. Descendants inherit this, including the processes to
/// which tests send these signals.
pub fn with_default_signals(program: &OsStr) -> Command {
    let mut command = Command::new("env");
    command.arg("--default-signal").arg(program);
    command
}

/// Runs `command` for at most `timeout`, and collects its output. Then kills and returns the leaked
/// processes: those that still refer to `temp_dir`.
///
/// # Errors
/// Fails if the command cannot be started.
pub fn run(
    command: &mut Command,
    timeout: Duration,
    temp_dir: &Path,
) -> io::Result<(Outcome, Vec<LeakedProcess>)> {
    run_watched(command, timeout, temp_dir, |_| ControlFlow::Continue(()))
}

/// Like [`run`], but regularly passes the new lines of standard output to `watch`, which may stop
/// the command.
///
/// # Errors
/// Fails if the command cannot be started.
pub fn run_watched(
    command: &mut Command,
    timeout: Duration,
    temp_dir: &Path,
    mut watch: impl FnMut(&[String]) -> ControlFlow<()>,
) -> io::Result<(Outcome, Vec<LeakedProcess>)> {
    clear_package_env(command);
    // Take the controlling terminal away from the command, so that no test can use the developer's.
    let detach = || {
        terminal::detach();
        Ok(())
    };
    // SAFETY: the closure only makes system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(detach) };

    // Use files, because a leaked process would keep a pipe open forever.
    let out = NamedTempFile::new()?;
    let err = NamedTempFile::new()?;
    let append = |file: &NamedTempFile| fs::File::options().append(true).open(file);
    let mut child = command
        .stdin(Stdio::null())
        .stdout(append(&out)?)
        .stderr(append(&err)?)
        .spawn()?;

    let started = Instant::now();
    let mut follower = LineFollower {
        reader: BufReader::new(out.reopen()?),
        line: Vec::new(),
    };
    let must_stop = || watch(&follower.new_lines()).is_break() || started.elapsed() > timeout;
    let status = wait(&mut child, must_stop)?;

    let leaked = kill_leaked(temp_dir);
    Ok((
        Outcome {
            status,
            stdout: read_lines(out.path())?,
            stderr: read_lines(err.path())?,
        },
        leaked,
    ))
}

/// Removes the package variables that `cargo run` has set for xtask. Otherwise, each switch between
/// `cargo` and `cargo xtask` reruns some build scripts and rebuilds all that depends on them.
pub fn clear_package_env(command: &mut Command) {
    let is_package_var = |name: &OsString| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    };
    for name in std::env::vars_os()
        .map(|(name, _)| name)
        .filter(is_package_var)
    {
        command.env_remove(name);
    }
}

fn read_lines(file: &Path) -> io::Result<Vec<String>> {
    Ok(String::from_utf8_lossy(&fs::read(file)?)
        .split_terminator('\n')
        .map(String::from)
        .collect())
}

/// Reads a file that is still being written.
struct LineFollower {
    reader: BufReader<fs::File>,
    /// The start of a line that is not complete yet.
    line: Vec<u8>,
}

impl LineFollower {
    fn new_lines(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        while self.reader.read_until(b'\n', &mut self.line).is_ok() && self.line.ends_with(b"\n") {
            lines.push(String::from_utf8_lossy(&self.line).trim_end().to_owned());
            self.line.clear();
        }
        lines
    }
}

fn wait(child: &mut Child, mut must_stop: impl FnMut() -> bool) -> io::Result<Option<ExitStatus>> {
    loop {
        // Do not reap the process yet, so that its CPU times can still be read.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        if waitid(WaitId::Pid(Pid::from_child(child)), options)?.is_some() {
            let stat = fs::read_to_string(format!("/proc/{}/stat", child.id()));
            CPU_TIME.set(cpu_time() + parse_cpu_time(&stat.unwrap_or_default()));
            return child.wait().map(Some);
        }
        if must_stop() {
            child.kill()?;
            child.wait()?;
            return Ok(None);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the CPU time of the commands that this thread has [`run`], including the descendants
/// that they have waited for. Zero on a system without `/proc`.
pub fn cpu_time() -> Duration {
    CPU_TIME.get()
}

/// Adds up the fields `utime`, `stime`, `cutime` and `cstime`.
fn parse_cpu_time(stat: &str) -> Duration {
    // The process name is in parentheses and may have spaces. `utime` is the 12th field after it.
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let ticks = after_name.split_whitespace().skip(11).take(4);
    CLOCK_TICK_INTERVAL
        * ticks
            .filter_map(|field| field.parse::<u32>().ok())
            .sum::<u32>()
}

/// Runs a command that must succeed.
///
/// # Errors
/// Fails with the command line if it does not.
pub fn must_run(command: &mut Command) -> io::Result<()> {
    clear_package_env(command);
    let status = command.stdin(Stdio::null()).status()?;
    if status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{command:?} failed ({status})")))
}

/// A process that a test run left behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeakedProcess {
    pub pid: i32,
    pub command: String,
}

/// Kills and returns every process that refers to `dir`. First gives them time to exit, because a
/// client whose store is gone tries to release its locks for a whole TTL.
pub fn kill_leaked(dir: &Path) -> Vec<LeakedProcess> {
    let started = Instant::now();
    let mut leaked = find_by_dir(dir);
    while !leaked.is_empty() && started.elapsed() < EXIT_TIMEOUT {
        thread::sleep(POLL_INTERVAL);
        leaked = find_by_dir(dir);
    }
    // A process may start a child just before it is killed, so scan again until none is left.
    for _ in 0..20 {
        let running = find_by_dir(dir);
        if running.is_empty() {
            break;
        }
        for process in &running {
            kill(process.pid);
            if !leaked.iter().any(|known| known.pid == process.pid) {
                leaked.push(process.clone());
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
    leaked
}

fn kill(pid: i32) {
    if let Some(pid) = Pid::from_raw(pid) {
        // An error means that the process has already exited.
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// Returns every process whose command line, environment or working directory mentions `dir`.
///
/// A server may rewrite its command line, so checking only one of the three is not enough.
fn find_by_dir(dir: &Path) -> Vec<LeakedProcess> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
    let own_pid = i32::try_from(std::process::id()).unwrap_or(0);
    pids.filter(|pid| *pid != own_pid)
        .filter_map(|pid| match_process(pid, dir))
        .collect()
}

fn match_process(pid: i32, dir: &Path) -> Option<LeakedProcess> {
    let proc_dir = Path::new("/proc").join(pid.to_string());
    let read = |file: &str| fs::read(proc_dir.join(file)).unwrap_or_default();
    let needle = dir.as_os_str().as_encoded_bytes();
    let mentions = |bytes: &[u8]| bytes.windows(needle.len()).any(|window| window == needle);
    let cmdline = read("cmdline");
    let cwd = fs::read_link(proc_dir.join("cwd")).unwrap_or_default();
    let is_match = mentions(&cmdline)
        || mentions(&read("environ"))
        || mentions(cwd.as_os_str().as_encoded_bytes());
    let command = String::from_utf8_lossy(&cmdline)
        .replace('\0', " ")
        .trim_end()
        .to_string();
    is_match.then_some(LeakedProcess { pid, command })
}

/// Lets Cargo in `command` reuse the tests' build cache, but write its binaries elsewhere. They
/// have different features, and would replace the binaries that tests are running.
pub fn isolate_build_output(command: &mut Command, target: &Path) {
    command
        .env("CARGO_BUILD_BUILD_DIR", target)
        .env("CARGO_TARGET_DIR", target.join("aside"));
}

/// Returns the path of the Cargo that runs xtask.
pub fn cargo() -> std::ffi::OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_counts_grandchildren_but_not_sleep() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("bash");
        command.args(["-c", "(ulimit -c 0 -t 1; while :; do :; done); sleep 1"]);

        run(&mut command, Duration::from_mins(5), dir.path()).unwrap();

        // The CPU limit counts timer ticks, so on a busy machine it stops the loop early.
        assert!(
            (0.3..1.7).contains(&cpu_time().as_secs_f64()),
            "{:?}",
            cpu_time()
        );
    }

    #[test]
    fn leaked_process_is_reported_and_killed() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command
            .args(["-c", "sleep 600 & echo started"])
            .env("TMPDIR", dir.path());

        let (outcome, leaked) = run(&mut command, Duration::from_mins(1), dir.path()).unwrap();
        assert!(outcome.success());
        assert_eq!(outcome.stdout, ["started"]);
        assert_eq!(leaked.len(), 1);
        assert_eq!(leaked[0].command, "sleep 600");
        assert!(find_by_dir(dir.path()).is_empty());
    }

    #[test]
    fn error_names_failed_command() {
        let error = must_run(&mut Command::new("false")).unwrap_err();

        assert!(error.to_string().contains("\"false\""), "{error}");
    }

    #[test]
    fn leaked_process_is_found_by_working_directory() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = Command::new("sleep")
            .arg("600")
            .current_dir(dir.path())
            .spawn()
            .unwrap();

        let leaked = kill_leaked(dir.path());
        assert_eq!(leaked.len(), 1);
        assert_eq!(leaked[0].pid, i32::try_from(child.id()).unwrap());
        assert!(!child.wait().unwrap().success());
    }

    #[test]
    fn ignored_signals_are_reset_to_default() {
        for signal in ["HUP", "INT", "QUIT"] {
            let reset = with_default_signals("sh".as_ref());
            let mut background = Command::new("sh");
            background
                .args(["-c", "trap '' HUP INT QUIT; \"$@\"; exit 0", "sh"])
                .arg(reset.get_program())
                .args(reset.get_args());
            background.args(["-c", "kill -$0 $$; echo ignored", signal]);
            assert_eq!(
                String::from_utf8_lossy(&background.output().unwrap().stdout),
                "",
                "{signal}"
            );
        }
    }

    #[test]
    fn clean_run_leaks_nothing() {
        let dir = tempfile::tempdir().unwrap();

        let (outcome, leaked) = run(
            &mut Command::new("true"),
            Duration::from_mins(1),
            dir.path(),
        )
        .unwrap();
        assert!(outcome.success());
        assert_eq!(leaked, Vec::new());
    }

    #[test]
    fn watcher_sees_whole_lines_and_stops_command() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "printf 'one\\ntw'; sleep 0.2; echo o; exec sleep 600"]);
        let mut seen = Vec::new();
        let watch = |lines: &[String]| {
            seen.extend_from_slice(lines);
            if seen.len() < 2 {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };

        let (outcome, _) = run_watched(&mut command, Duration::MAX, dir.path(), watch).unwrap();

        assert!(outcome.status.is_none());
        assert_eq!(seen, ["one", "two"]);
    }

    #[test]
    fn hanging_command_is_killed_at_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sleep");

        let (outcome, _) = run(command.arg("600"), Duration::from_millis(200), dir.path()).unwrap();
        assert!(outcome.status.is_none());
    }
}

//! Runs commands with a timeout, and kills the processes that a test run has leaked.

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::cell::Cell;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;

const GLANCE: Duration = Duration::from_millis(50);

/// The unit of the times in `/proc/PID/stat`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

thread_local! {
    static CPU_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The result of a command.
#[derive(Debug)]
pub struct Outcome {
    /// `None` if the command timed out.
    pub status: Option<ExitStatus>,
    /// The lines of its standard output.
    pub lines: Vec<String>,
    /// The lines of its standard error.
    pub errors: Vec<String>,
}

impl Outcome {
    pub fn success(&self) -> bool {
        self.status.is_some_and(|status| status.success())
    }

    /// Returns the last 20 lines of stdout and of stderr, indented for an error message.
    pub fn tail(&self) -> String {
        let last =
            [&self.lines, &self.errors].map(|lines| &lines[lines.len().saturating_sub(20)..]);
        last.concat().iter().map(|line| format!("\n    {line}")).collect()
    }
}

/// Returns a command that resets all signals to their default action. A shell's background jobs
/// ignore SIGINT, and `nohup` ignores SIGHUP. Descendants inherit this, including the processes to
/// which tests send these signals.
pub fn heedful(program: &OsStr) -> Command {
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
    limit: Duration,
    traces: &Path,
) -> io::Result<(Outcome, Vec<Process>)> {
    forget_package(command);
    // Use files, because a leaked process would keep a pipe open forever.
    let (out, err) = (NamedTempFile::new()?, NamedTempFile::new()?);
    let append = |file: &NamedTempFile| fs::File::options().append(true).open(file);
    let mut child =
        command.stdin(Stdio::null()).stdout(append(&out)?).stderr(append(&err)?).spawn()?;
    let status = wait(&mut child, limit)?;
    let left = sweep(traces);
    Ok((Outcome { status, lines: read_lines(out.path())?, errors: read_lines(err.path())? }, left))
}

/// Removes the package variables that `cargo run` has set for xtask. Otherwise, each switch between
/// `cargo` and `cargo xtask` reruns some build scripts and rebuilds all that depends on them.
pub fn forget_package(command: &mut Command) {
    let of_package = |name: &OsString| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    };
    for name in std::env::vars_os().map(|(name, _)| name).filter(of_package) {
        command.env_remove(name);
    }
}

fn read_lines(file: &Path) -> io::Result<Vec<String>> {
    Ok(String::from_utf8_lossy(&fs::read(file)?).split_terminator('\n').map(String::from).collect())
}

fn wait(child: &mut Child, limit: Duration) -> io::Result<Option<ExitStatus>> {
    let started = Instant::now();
    loop {
        // Do not reap the process yet, so that its CPU times can still be read.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        if waitid(WaitId::Pid(Pid::from_child(child)), options)?.is_some() {
            let stat = fs::read_to_string(format!("/proc/{}/stat", child.id()));
            CPU_TIME.set(cpu_time() + cpu_time_in(&stat.unwrap_or_default()));
            return child.wait().map(Some);
        }
        if started.elapsed() > limit {
            child.kill()?;
            child.wait()?;
            return Ok(None);
        }
        thread::sleep(GLANCE);
    }
}

/// Returns the CPU time of the commands that this thread has [`run`], including the descendants
/// that they have waited for. Zero on a system without `/proc`.
pub fn cpu_time() -> Duration {
    CPU_TIME.get()
}

/// Adds up the fields `utime`, `stime`, `cutime` and `cstime`.
fn cpu_time_in(stat: &str) -> Duration {
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let ticks = after_name.split_whitespace().skip(11).take(4);
    CLOCK_TICK * ticks.filter_map(|field| field.parse::<u32>().ok()).sum::<u32>()
}

/// Runs a command that must succeed.
///
/// # Errors
/// Fails with the command line if it does not.
pub fn succeed(command: &mut Command) -> io::Result<()> {
    forget_package(command);
    let status = command.stdin(Stdio::null()).status()?;
    if status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{command:?} failed ({status})")))
}

/// A process that a test run left behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub pid: i32,
    pub what: String,
}

/// Kills and returns every process that refers to `dir`. First gives them time to exit, because a
/// client whose store is gone tries to release its locks for a whole TTL.
pub fn sweep(dir: &Path) -> Vec<Process> {
    let started = Instant::now();
    let mut left = with_traces_of(dir);
    while !left.is_empty() && started.elapsed() < Duration::from_secs(35) {
        thread::sleep(GLANCE);
        left = with_traces_of(dir);
    }
    // A process may start a child just before it is killed, so scan again until none is left.
    for _ in 0..20 {
        let now = with_traces_of(dir);
        if now.is_empty() {
            break;
        }
        for process in &now {
            end(process.pid);
            if !left.iter().any(|known| known.pid == process.pid) {
                left.push(process.clone());
            }
        }
        thread::sleep(GLANCE);
    }
    left
}

fn end(pid: i32) {
    if let Some(pid) = Pid::from_raw(pid) {
        // An error means that the process has already exited.
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// Returns every process whose command line, environment or working directory mentions `dir`.
///
/// A server may rewrite its command line, so checking only one of the three is not enough.
fn with_traces_of(dir: &Path) -> Vec<Process> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
    let own = i32::try_from(std::process::id()).unwrap_or(0);
    pids.filter(|pid| *pid != own).filter_map(|pid| look_at(pid, dir)).collect()
}

fn look_at(pid: i32, dir: &Path) -> Option<Process> {
    let proc_dir = Path::new("/proc").join(pid.to_string());
    let read = |file: &str| fs::read(proc_dir.join(file)).unwrap_or_default();
    let needle = dir.as_os_str().as_encoded_bytes();
    let mentions = |bytes: &[u8]| bytes.windows(needle.len()).any(|window| window == needle);
    let cmdline = read("cmdline");
    let cwd = fs::read_link(proc_dir.join("cwd")).unwrap_or_default();
    let traces = mentions(&cmdline)
        || mentions(&read("environ"))
        || mentions(cwd.as_os_str().as_encoded_bytes());
    let what = String::from_utf8_lossy(&cmdline).replace('\0', " ").trim_end().to_string();
    traces.then_some(Process { pid, what })
}

/// Lets Cargo in `command` reuse the tests' build cache, but write its binaries elsewhere. They
/// have different features, and would replace the binaries that tests are running.
pub fn build_aside(command: &mut Command, target: &Path) {
    command.env("CARGO_BUILD_BUILD_DIR", target).env("CARGO_TARGET_DIR", target.join("aside"));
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

        run(&mut command, Duration::from_secs(300), dir.path()).unwrap();

        // The CPU limit counts timer ticks, so on a busy machine it stops the loop early.
        assert!((0.3..1.7).contains(&cpu_time().as_secs_f64()), "{:?}", cpu_time());
    }

    #[test]
    fn a_process_that_was_left_is_named_and_ended() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 600 & echo started"]).env("TMPDIR", dir.path());

        let (outcome, left) = run(&mut command, Duration::from_secs(60), dir.path()).unwrap();
        assert!(outcome.success());
        assert_eq!(outcome.lines, ["started"]);
        assert_eq!(left.len(), 1);
        assert_eq!(left[0].what, "sleep 600");
        assert!(with_traces_of(dir.path()).is_empty());
    }

    #[test]
    fn a_command_that_fails_is_named() {
        let error = succeed(&mut Command::new("false")).unwrap_err();

        assert!(error.to_string().contains("\"false\""), "{error}");
    }

    #[test]
    fn a_working_directory_is_a_trace_too() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = Command::new("sleep").arg("600").current_dir(dir.path()).spawn().unwrap();

        let left = sweep(dir.path());
        assert_eq!(left.len(), 1);
        assert_eq!(left[0].pid, i32::try_from(child.id()).unwrap());
        assert!(!child.wait().unwrap().success());
    }

    #[test]
    fn signals_are_heeded_also_by_what_a_shell_started_in_the_background() {
        for signal in ["HUP", "INT", "QUIT"] {
            let heeds = heedful("sh".as_ref());
            let mut background = Command::new("sh");
            background
                .args(["-c", "trap '' HUP INT QUIT; \"$@\"; exit 0", "sh"])
                .arg(heeds.get_program())
                .args(heeds.get_args());
            background.args(["-c", "kill -$0 $$; echo ignored", signal]);
            assert_eq!(
                String::from_utf8_lossy(&background.output().unwrap().stdout),
                "",
                "{signal}"
            );
        }
    }

    #[test]
    fn a_clean_run_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();

        let (outcome, left) =
            run(&mut Command::new("true"), Duration::from_secs(60), dir.path()).unwrap();
        assert!(outcome.success());
        assert_eq!(left, Vec::new());
    }

    #[test]
    fn a_command_that_hangs_is_ended_at_its_limit() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sleep");

        let (outcome, _) = run(command.arg("600"), Duration::from_millis(200), dir.path()).unwrap();
        assert!(outcome.status.is_none());
    }
}

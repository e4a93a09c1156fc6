//! Server processes and temporary folders that are cleaned up however the test process exits.
//!
//! A destructor does not run if the test process is killed. So a shell does each cleanup: it waits
//! for the end of its stdin, a pipe that closes on drop and also when the test process dies.

use rustix::process::{Pid, Signal, kill_process};
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, UdpSocket};
use std::ops::{Deref, Range};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Runs a command, prints its process ID, and kills it when the script's stdin closes. `CONT` wakes
/// a frozen server, and `QUIT` lets PostgreSQL stop its children before the `KILL`.
const RUN_SCRIPT: &str = r#"log=$1; shift
"$@" > "$log" 2>&1 < /dev/null &
echo $!
read -r _
kill -CONT $!; kill -QUIT $!; sleep 0.1; kill -KILL $!; wait"#;

/// Removes a folder when the script's stdin closes.
const CLEANUP_SCRIPT: &str = r#"echo; read -r _; sleep 0.3; rm -rf "$1""#;

/// A shell whose script cleans up when this is dropped or the test process exits.
struct ShellGuard(Child);

impl ShellGuard {
    fn run(script: &str, arguments: &[&str]) -> (ShellGuard, String) {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", script, "sh"])
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut shell = shell.spawn().unwrap();
        let mut line = String::new();
        BufReader::new(shell.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();
        (ShellGuard(shell), line)
    }
}

impl Drop for ShellGuard {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

/// A server process that is killed on drop.
pub struct Process {
    _shell: ShellGuard,
    pid: Pid,
}

impl Process {
    /// Starts `command`, with its output in the file `log`.
    pub fn start(log: &Path, command: &[&str]) -> Process {
        let (shell, pid) =
            ShellGuard::run(RUN_SCRIPT, &[&[log.to_str().unwrap()], command].concat());
        Process {
            _shell: shell,
            pid: Pid::from_raw(pid.trim().parse().unwrap()).unwrap(),
        }
    }

    /// Sends a signal to the server.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid, signal).unwrap();
    }

    /// Sends a signal to the process and its children.
    pub fn signal_with_children(&self, signal: Signal) {
        let pid = self.pid.as_raw_nonzero();
        let children = read_text(Path::new(&format!("/proc/{pid}/task/{pid}/children")));
        self.signal(signal);
        for child in children.split_ascii_whitespace() {
            // The child may have exited.
            let _ = kill_process(Pid::from_raw(child.parse().unwrap()).unwrap(), signal);
        }
    }

    /// True until the server has exited.
    pub fn is_running(&self) -> bool {
        // An exited process stays a zombie until the shell reaps it.
        let stat = read_text(Path::new(&format!(
            "/proc/{}/stat",
            self.pid.as_raw_nonzero()
        )));
        stat.rsplit_once(") ")
            .is_some_and(|(_, state)| !state.starts_with('Z'))
    }
}

/// A world-writable temporary folder that is removed on drop.
pub struct TempFolder {
    path: PathBuf,
    _cleaner: ShellGuard,
}

impl TempFolder {
    /// Creates an empty folder.
    pub fn new() -> TempFolder {
        let path = tempfile::tempdir().unwrap().keep();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o777)).unwrap();
        let (cleaner, _) = ShellGuard::run(CLEANUP_SCRIPT, &[path.to_str().unwrap()]);
        TempFolder {
            path,
            _cleaner: cleaner,
        }
    }

    /// Creates a folder with the same content, owners and permissions.
    pub fn copy(&self) -> TempFolder {
        let copy = TempFolder::new();
        let copied = Command::new("cp")
            .arg("-pR")
            .arg(self.join("."))
            .arg(&*copy)
            .status();
        assert!(copied.unwrap().success(), "cannot copy {}", self.display());
        copy
    }
}

impl Default for TempFolder {
    fn default() -> TempFolder {
        TempFolder::new()
    }
}

impl Deref for TempFolder {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

/// Returns a loopback port that is free, and that no other test will take.
///
/// The port lies below the ephemeral range. A UDP socket with the same number reserves it among all
/// test processes, even while its server is stopped.
pub fn free_port() -> u16 {
    const PORTS: Range<u64> = 12_000..32_000;
    const MAX_RESERVED: usize = 200;
    static RESERVED: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    loop {
        let random = RandomState::new().hash_one(0);
        let port = u16::try_from(PORTS.start + random % (PORTS.end - PORTS.start)).unwrap();
        let Ok(reservation) = UdpSocket::bind(("127.0.0.1", port)) else {
            continue;
        };
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            let mut reserved = RESERVED.lock().unwrap();
            reserved.push_front(reservation);
            reserved.truncate(MAX_RESERVED);
            return port;
        }
    }
}

/// Polls `condition` until it is true, and panics with `message` after 60 s. A slow check, such as
/// one that runs a program, is polled less often, so that it leaves CPU time for the server.
pub fn wait_until(message: &str, mut condition: impl FnMut() -> bool) {
    const INTERVAL: Range<Duration> = Duration::from_millis(10)..Duration::from_millis(300);
    let deadline = Instant::now() + Duration::from_mins(1);
    loop {
        let started = Instant::now();
        if condition() {
            return;
        }
        assert!(Instant::now() < deadline, "{message}");
        sleep((started.elapsed() * 10).clamp(INTERVAL.start, INTERVAL.end));
    }
}

/// Returns the content of a file, or an empty string if it cannot be read.
pub fn read_text(file: &Path) -> String {
    std::fs::read_to_string(file).unwrap_or_default()
}

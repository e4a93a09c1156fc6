//! `leasehold top` on a pseudo-terminal: its display, its keys, and restoring the terminal on exit.

use crate::support::server::Server;
use crate::support::{Process, TestDir, code, err, open_pty, out, wait_for};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::pty::ptsname;
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::num::NonZeroU16;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use vt100::Parser;

/// A pseudo-terminal, its captured output, and the process that runs on it.
struct Terminal {
    pty: Arc<File>,
    tty: OwnedFd,
    captured: Arc<Mutex<Captured>>,
    process: Process,
    is_closed: Arc<AtomicBool>,
    reader: JoinHandle<()>,
}

struct Captured {
    bytes: Vec<u8>,
    parser: Parser,
}

impl Terminal {
    fn start(command: Command) -> Terminal {
        Terminal::with_size(command, (24, 140))
    }

    /// Starts the command as the leader of a session on this terminal.
    fn with_size(command: Command, (rows, columns): (u16, u16)) -> Terminal {
        let terminal = open_pty();
        tcsetwinsize(&terminal, size(rows, columns)).unwrap();
        let name = ptsname(&terminal, Vec::new())
            .unwrap()
            .into_string()
            .unwrap();
        let tty = OwnedFd::from(
            OpenOptions::new()
                .read(true)
                .write(true)
                .open(name)
                .unwrap(),
        );
        let mut leader = Command::new("setsid");
        leader
            .arg("--ctty")
            .arg(command.get_program())
            .args(command.get_args());
        for (key, value) in command.get_envs() {
            match value {
                Some(value) => leader.env(key, value),
                None => leader.env_remove(key),
            };
        }
        leader
            .current_dir(command.get_current_dir().unwrap())
            .env("TERM", "xterm-256color");
        let clone = || tty.try_clone().unwrap();
        let process = Process(
            leader
                .stdin(clone())
                .stdout(clone())
                .stderr(clone())
                .spawn()
                .unwrap(),
        );
        let pty = Arc::new(File::from(terminal));
        let captured = Arc::new(Mutex::new(Captured {
            bytes: Vec::new(),
            parser: Parser::new(non_zero(rows), non_zero(columns), 0),
        }));
        let is_closed = Arc::new(AtomicBool::new(false));
        let reader_pty = Arc::clone(&pty);
        let sink = Arc::clone(&captured);
        let closed = Arc::clone(&is_closed);
        let reader = std::thread::spawn(move || read_output(&reader_pty, &sink, &closed));
        Terminal {
            pty,
            tty,
            captured,
            process,
            is_closed,
            reader,
        }
    }

    /// Closes the terminal, as closing its window would.
    fn hang_up(self) -> Process {
        self.is_closed.store(true, Ordering::Release);
        self.reader.join().unwrap();
        self.process
    }

    fn press(&mut self, keys: &str) {
        (&*self.pty).write_all(keys.as_bytes()).unwrap();
    }

    fn resize(&self, rows: u16, columns: u16) {
        let mut captured = self.captured.lock().unwrap();
        captured
            .parser
            .screen_mut()
            .set_size(non_zero(rows), non_zero(columns));
        tcsetwinsize(&*self.pty, size(rows, columns)).unwrap();
    }

    fn text(&self) -> String {
        self.captured.lock().unwrap().parser.screen().contents()
    }

    /// Waits until the screen meets a condition.
    fn expect(&self, description: &str, condition: impl Fn(&str) -> bool) -> String {
        let started = std::time::Instant::now();
        loop {
            let text = self.text();
            if condition(&text) {
                return text;
            }
            assert!(
                started.elapsed() < crate::support::STEP_TIMEOUT,
                "timed out waiting for {description} on the screen:\n{text}"
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn expect_text(&self, expected: &str) -> String {
        self.expect(expected, |text| text.contains(expected))
    }

    fn bytes(&self) -> Vec<u8> {
        self.captured.lock().unwrap().bytes.clone()
    }

    fn is_cooked(&self) -> bool {
        let modes = tcgetattr(&self.tty).unwrap().local_modes;
        modes.contains(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG)
    }

    fn is_restored(&self) -> bool {
        let captured = self.captured.lock().unwrap();
        let screen = captured.parser.screen();
        self.is_cooked() && !screen.alternate_screen() && !screen.hide_cursor()
    }

    /// Waits until the process has exited and the terminal is restored.
    fn wait(&mut self) -> std::process::ExitStatus {
        let status = self.process.wait();
        wait_for("the terminal to be restored", || {
            self.is_restored().then_some(())
        });
        status
    }
}

fn size(rows: u16, columns: u16) -> Winsize {
    Winsize {
        ws_row: rows,
        ws_col: columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    }
}

fn non_zero(count: u16) -> NonZeroU16 {
    NonZeroU16::new(count.max(1)).unwrap()
}

fn read_output(mut terminal: &File, captured: &Mutex<Captured>, is_closed: &AtomicBool) {
    let mut bytes = [0; 4096];
    while !is_closed.load(Ordering::Acquire) {
        let timeout = Timespec {
            tv_sec: 0,
            tv_nsec: 50_000_000,
        };
        if poll(&mut [PollFd::new(terminal, PollFlags::IN)], Some(&timeout)).unwrap_or(0) == 0 {
            continue;
        }
        let Ok(count @ 1..) = terminal.read(&mut bytes) else {
            return;
        };
        let mut captured = captured.lock().unwrap();
        captured.bytes.extend_from_slice(&bytes[..count]);
        captured.parser.process(&bytes[..count]);
    }
}

/// Returns a bash command with the environment variables that `leasehold` needs.
fn bash(dir: &TestDir, args: &[&str]) -> Command {
    let mut bash = Command::new("bash");
    bash.args(["--norc", "--noprofile"])
        .args(args)
        .current_dir(dir.path(""))
        .env("PS1", "$ ");
    bash.env("LEASEHOLD_URL", dir.url())
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"));
    bash
}

fn top(dir: &TestDir) -> Command {
    dir.leasehold(&["top", "--every", "200ms"])
}

fn with_server(server: &Server, command: Command) -> Command {
    with_url(&server.url(), command)
}

fn with_url(url: &str, mut command: Command) -> Command {
    command.env("LEASEHOLD_URL", url);
    command
}

fn row_names(text: &str) -> Vec<String> {
    let table = text
        .lines()
        .skip_while(|line| !line.starts_with("RESOURCE"))
        .skip(1);
    table
        .take_while(|line| !line.trim().is_empty())
        .map(|line| line.split_whitespace().next().unwrap().to_string())
        .collect()
}

fn acquire(dir: &TestDir, name: &str) {
    assert_eq!(
        code(&dir.output(&["acquire", name, "--ttl", "10m", "--label", "build 7"])),
        0
    );
}

fn start_waiters(dir: &TestDir, name: &str, count: usize) -> Vec<Process> {
    let waiters = (0..count).map(|i| {
        dir.start(
            &format!("waiter{i}"),
            &[
                "run",
                name,
                "-q",
                "--label",
                &format!("no{i}"),
                "--",
                "true",
            ],
        )
    });
    let waiters: Vec<Process> = waiters.collect();
    wait_for("waiters", || {
        (dir.inspect(name)["waiters"].as_array()?.len() == count).then_some(())
    });
    waiters
}

#[test]
fn locks_and_waiters_are_shown_until_released() {
    let dir = TestDir::new();
    let mut terminal = Terminal::start(top(&dir));
    terminal.expect_text("no lock is held or waited for");

    acquire(&dir, "order:1");
    acquire(&dir, "order:2");
    let waiters = start_waiters(&dir, "order:2", 2);
    let text = terminal.expect_text("2 held · 2 waiting");
    assert_eq!(row_names(&text), ["order:1", "order:2"], "{text}");
    assert!(
        text.contains("\"build 7\" [detached]") && text.contains("9m 5"),
        "{text}"
    );
    assert!(
        text.contains("q quit") && text.contains("round trip"),
        "{text}"
    );
    assert_eq!(
        code(&dir.output(&["release", "order:1", "--force", "--now"])),
        0
    );

    terminal.expect("one lock", |text| row_names(text) == ["order:2"]);
    drop(waiters);
    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
}

/// Starts `top`, and checks that it shows a lock with a waiter until the lock is released.
fn show_lock(dir: &TestDir, url: &str) -> Terminal {
    let terminal = Terminal::start(with_url(url, top(dir)));
    terminal.expect_text("no lock is held");
    assert_eq!(
        code(
            &with_url(url, dir.leasehold(&["acquire", "order:1", "--ttl", "2m"]))
                .output()
                .unwrap()
        ),
        0
    );
    let waiter = Process(
        with_url(url, dir.leasehold(&["run", "order:1", "-q", "--", "true"]))
            .spawn()
            .unwrap(),
    );
    let text = terminal.expect_text("1 held · 1 waiting");
    assert_eq!(row_names(&text), ["order:1"]);
    drop(waiter);
    assert_eq!(
        code(
            &with_url(
                url,
                dir.leasehold(&["release", "order:1", "--force", "--now"])
            )
            .output()
            .unwrap()
        ),
        0
    );
    terminal.expect_text("no lock is held");
    terminal
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn shows_locks_on_redlock() {
    let dir = TestDir::new();
    let servers = [0; 3].map(|_| Server::start(&dir, &[]));
    let hosts = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port()));
    check_store(&format!("redlock://{}", hosts.join(",")));
}

fn check_store(url: &str) {
    let mut terminal = show_lock(&TestDir::new(), url);
    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn shows_locks_on_postgres() {
    check_store(&leasehold_testkit::postgres::PostgresServer::start().url());
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn shows_locks_on_mysql() {
    let server = leasehold_testkit::mysql::MysqlServer::start();
    server.query("CREATE DATABASE app");
    check_store(&server.url("app"));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn shows_locks_on_etcd() {
    check_store(&leasehold_testkit::etcd::EtcdServer::start().url());
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn shows_locks_on_zookeeper() {
    check_store(&leasehold_testkit::zookeeper::ZookeeperServer::start().url());
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn shows_locks_on_redis_and_writes_no_keys() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let mut terminal = show_lock(&dir, &server.url());
    server.query("FLUSHALL");
    terminal.expect("a poll", |_| {
        server.query("INFO commandstats").contains("cmdstat_zrange")
    });
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(server.keys(), [""; 0]);
    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
    assert_eq!(server.keys(), [""; 0]);
}

#[test]
fn filter_narrows_rows_and_escape_clears_it() {
    let dir = TestDir::new();
    ["order:1", "order:2", "user:1"]
        .iter()
        .for_each(|name| acquire(&dir, name));

    let mut terminal = Terminal::start(top(&dir));
    terminal.expect_text("3 held");

    terminal.press("/ORD");
    terminal.expect_text("/ORD");

    terminal.expect("two locks", |text| {
        row_names(text) == ["order:1", "order:2"]
    });
    terminal.press("\r");
    terminal.expect_text("2 match \"ORD\"");

    terminal.press("/\x15*:1\r");
    terminal.expect("a pattern", |text| row_names(text) == ["order:1", "user:1"]);
    terminal.press("\x1b");
    terminal.expect("all", |text| row_names(text).len() == 3);
    terminal.press("\x1b");
    assert_eq!(terminal.wait().code(), Some(0));
}

#[test]
fn sort_keys_reorder_rows() {
    let dir = TestDir::new();
    acquire(&dir, "c");
    std::thread::sleep(Duration::from_millis(1100));
    acquire(&dir, "a");
    acquire(&dir, "b");
    let _waiters = start_waiters(&dir, "b", 1);
    let mut terminal = Terminal::start(top(&dir));
    terminal.expect("by name", |text| row_names(text) == ["a", "b", "c"]);

    terminal.press("s");
    terminal.expect_text("sorted by age");

    terminal.expect("by age", |text| row_names(text) == ["c", "a", "b"]);
    terminal.press("s");
    terminal.expect("by waiters", |text| row_names(text) == ["b", "a", "c"]);
    terminal.press("r");
    terminal.expect("the reverse order", |text| {
        text.contains("sorted by waiters, reversed") && row_names(text) == ["a", "c", "b"]
    });
    terminal.press("ss");
    terminal.expect_text("sorted by name");
}

#[test]
fn detail_pane_lists_all_waiters() {
    let dir = TestDir::new();
    acquire(&dir, "a");
    acquire(&dir, "b");
    let _waiters = start_waiters(&dir, "b", 3);

    let mut terminal = Terminal::start(top(&dir));
    terminal.expect_text("2 held · 3 waiting");

    terminal.press("j\r");
    let text = terminal.expect_text("b — 1 held, 3 waiting");
    let claim = dir.inspect("b")["holders"][0]["claim"]
        .as_str()
        .unwrap()
        .to_string();
    assert!(text.contains(&claim), "{text}");

    let listed = dir.output(&["inspect", "b"]);
    let labels = |text: &str| -> Vec<String> {
        let lines = text.lines().filter(|line| line.starts_with("waits "));
        lines
            .filter_map(|line| Some(line.split('"').nth(1)?.to_string()))
            .collect()
    };
    assert_eq!(labels(&text), labels(&out(&listed)));
    assert_eq!(labels(&text).len(), 3, "{text}");

    terminal.press("\x1b");
    terminal.expect("no pane", |text| !text.contains("b — 1 held"));
    terminal.press("?");
    terminal.expect_text("Nothing here changes a lock.");

    terminal.press("?");
    terminal.expect("no help", |text| !text.contains("Nothing here changes"));
}

#[test]
fn hand_offs_and_expired_leases_are_counted() {
    let dir = TestDir::new();
    let terminal = Terminal::start(top(&dir));
    terminal.expect_text("no lock is held");

    // An expiry counts only if a poll falls into the lease's last third. A busy machine may miss
    // it.
    let is_counted = |_| {
        assert_eq!(code(&dir.output(&["acquire", "a", "--ttl", "3s"])), 0);
        let text = terminal.expect("a hand-off", |text| {
            row_names(text) == ["a"] && !text.contains("≥0 hand-offs/s")
        });
        assert!(!text.contains("lost or revoked"), "{text}");
        terminal
            .expect_text("no lock is held")
            .contains("· 1 lost or revoked")
    };
    assert!((0..10).any(is_counted), "{}", terminal.text());
    assert_eq!(code(&dir.output(&["acquire", "a", "--ttl", "10m"])), 0);

    let text = terminal.expect("the lock again", |text| row_names(text) == ["a"]);
    let column = text.lines().find_map(|line| line.find("LOST")).unwrap();
    let row = text.lines().find(|line| line.starts_with("a ")).unwrap();
    assert_eq!(
        row.chars().skip(column).take(2).collect::<String>(),
        "1 ",
        "{text}"
    );
}

#[test]
fn redraws_after_resize_to_any_size() {
    let dir = TestDir::new();
    acquire(&dir, "order:1");

    let mut terminal = Terminal::start(top(&dir));
    terminal.expect_text("order:1");

    for (rows, columns) in [(5, 20), (1, 1), (2, 3), (24, 80), (5, 20), (60, 250)] {
        terminal.resize(rows, columns);
        if columns >= 20 {
            terminal.expect(&format!("{rows}×{columns}"), |text| {
                text.contains("order:1") && text.contains("q quit")
            });
            terminal.press("?");
            terminal.expect_text("Nothing here");
            terminal.press("?");
        }
    }
    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
}

#[test]
fn key_press_during_resize_is_handled_promptly() {
    let dir = TestDir::new();
    let mut terminal = Terminal::start(top(&dir));
    terminal.expect_text("no lock is held");
    for round in 0..200 {
        terminal.press("?");
        terminal.resize(24, if round % 2 == 0 { 120 } else { 140 });
        let is_help = round % 2 == 0;
        terminal.expect("the key's effect", |text| {
            text.contains("Nothing here changes") == is_help
        });
    }
    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
}

#[test]
fn unknown_terminal_size_defaults_to_80_by_24() {
    let dir = TestDir::new();
    let mut terminal = Terminal::with_size(top(&dir), (0, 0));
    terminal
        .captured
        .lock()
        .unwrap()
        .parser
        .screen_mut()
        .set_size(non_zero(24), non_zero(80));
    terminal.expect_text("no lock is held");
    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn outage_is_shown_and_polling_resumes_afterwards() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &["--appendonly", "yes", "--appendfsync", "always"]);
    assert_eq!(
        code(
            &with_server(
                &server,
                dir.leasehold(&["acquire", "order:1", "--ttl", "10m"])
            )
            .output()
            .unwrap()
        ),
        0
    );

    let mut terminal = Terminal::start(with_server(&server, top(&dir)));
    terminal.expect_text("1 held");

    server.kill();
    let text = terminal.expect_text("store down since");
    assert_eq!(
        row_names(&text),
        ["order:1"],
        "the last snapshot stays visible: {text}"
    );

    let text = terminal.expect("the outage to last", |text| {
        (2..60).any(|seconds| text.contains(&format!("store down since {seconds}s")))
    });
    assert!(
        !text.contains("(resource"),
        "the error must not name a lock: {text}"
    );

    server.restart();
    terminal.expect("the store back", |text| {
        !text.contains("store down") && row_names(text) == ["order:1"]
    });
    assert_eq!(
        code(
            &with_server(
                &server,
                dir.leasehold(&["acquire", "order:2", "--ttl", "10m"])
            )
            .output()
            .unwrap()
        ),
        0
    );
    terminal.expect_text("order:2");

    server.freeze();
    terminal.expect_text("store down since");

    server.thaw();
    terminal.expect("the store back", |text| !text.contains("store down"));
    terminal.press("\x03");
    assert_eq!(
        terminal.wait().signal(),
        Some(libc::SIGINT),
        "so that a shell loop stops too"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn outage_and_its_end_are_shown_between_rare_refreshes() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &[]);
    let mut terminal = Terminal::start(with_server(
        &server,
        dir.leasehold(&["top", "--every", "1h"]),
    ));
    terminal.expect_text("waiting for the next refresh — data is");

    server.freeze();
    terminal.expect_text("store down since");
    server.thaw();
    terminal.expect("the store back", |text| !text.contains("store down"));
    server.kill();
    terminal.expect_text("store down since");

    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn waits_for_store_at_startup_and_hides_password() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &["--requirepass", "sesame"]);
    server.kill();
    let mut command = top(&dir);
    command.env(
        "LEASEHOLD_URL",
        format!("redis://:sesame@127.0.0.1:{}", server.port()),
    );
    let mut terminal = Terminal::start(command);
    terminal.expect_text("store down since");
    server.restart();
    terminal.expect_text("no lock is held");
    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
    assert!(!String::from_utf8_lossy(&terminal.bytes()).contains("sesame"));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn fatal_error_is_printed_on_main_screen() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &["--requirepass", "sesame"]);
    let mut terminal = Terminal::start(with_server(&server, top(&dir)));
    assert_eq!(terminal.wait().code(), Some(77));
    terminal.expect_text("leasehold: redis");
    let mut terminal = Terminal::start(dir.leasehold(&["top", "--url", "nonsense:x"]));
    assert_eq!(terminal.wait().code(), Some(64));
}

#[test]
fn pause_stops_polling() {
    let dir = TestDir::new();
    acquire(&dir, "a");
    let mut terminal = Terminal::start(top(&dir));
    terminal.expect_text("1 held");
    terminal.press("p");
    terminal.expect_text("paused");
    acquire(&dir, "b");
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(row_names(&terminal.text()), ["a"]);
    terminal.press("p");
    terminal.expect_text("2 held");
}

#[test]
fn signals_restore_terminal() {
    let dir = TestDir::new();
    acquire(&dir, "a");

    for (signal, expected) in [("TERM", 143), ("INT", 130), ("HUP", 129), ("QUIT", 131)] {
        let mut terminal = Terminal::start(top(&dir));
        terminal.expect_text("1 held");
        assert!(!terminal.is_cooked());
        assert!(
            terminal
                .captured
                .lock()
                .unwrap()
                .parser
                .screen()
                .alternate_screen()
        );
        terminal.process.signal(signal);
        assert_eq!(terminal.wait().code(), Some(expected), "{signal}");
    }
}

#[test]
fn exits_on_signal_while_terminal_output_is_blocked() {
    let dir = TestDir::new();
    acquire(&dir, "a");

    let mut terminal = Terminal::with_size(top(&dir), (200, 250));
    terminal.expect_text("1 held");

    // Holding this mutex stops the reader thread. Each resize redraws the whole screen.
    let captured = Arc::clone(&terminal.captured);
    let guard = captured.lock().unwrap();
    for i in 0..200 {
        tcsetwinsize(&*terminal.pty, size(200, 250 - i % 2)).unwrap();
        std::thread::sleep(Duration::from_millis(5));
    }
    terminal.process.signal("TERM");
    assert_eq!(terminal.process.wait().code(), Some(143));
    assert!(terminal.is_cooked());

    drop(guard);
    terminal.hang_up();
    let bytes = captured.lock().unwrap().bytes.clone();
    assert!(
        !String::from_utf8_lossy(&bytes).contains("\x1b[?1049l"),
        "the terminal's output was never blocked"
    );
}

#[test]
fn exits_when_terminal_closes_even_if_sighup_is_ignored() {
    let dir = TestDir::new();
    acquire(&dir, "a");
    let terminal = Terminal::start(top(&dir));
    terminal.expect_text("1 held");
    assert!(!terminal.hang_up().wait().success());
    let terminal = Terminal::start(bash(&dir, &["-c", "trap '' HUP; exec \"$LEASEHOLD\" top"]));
    terminal.expect_text("1 held");
    assert_eq!(terminal.hang_up().wait().code(), Some(69));
}

#[test]
fn ctrl_z_suspends_and_fg_redraws() {
    let dir = TestDir::new();
    acquire(&dir, "order:1");
    let mut terminal = Terminal::start(bash(&dir, &["-i"]));

    terminal.press("bind 'set enable-bracketed-paste off'; $LEASEHOLD top --every 200ms\r");
    terminal.expect_text("1 held");

    terminal.press("\x1a");
    terminal.expect_text("Stopped");

    terminal.press("stty -a | grep -o -- '-*icanon'; echo in''between\r");
    let text = terminal.expect_text("inbetween");
    assert!(text.lines().any(|line| line == "icanon"), "{text}");
    assert!(
        !terminal
            .captured
            .lock()
            .unwrap()
            .parser
            .screen()
            .alternate_screen()
    );

    terminal.press("fg\r");
    terminal.expect_text("1 held");

    terminal.press("q");
    // `leasehold top` may still read keys that are pressed before the prompt.
    let has_prompt = |text: &str| {
        text.lines()
            .rfind(|line| !line.trim().is_empty())
            .is_some_and(|line| line.trim() == "$")
    };
    terminal.expect("the shell", |text| {
        text.contains("inbetween") && !text.contains("1 held") && has_prompt(text)
    });
    terminal.press("echo code $?\r");
    terminal.expect_text("code 0");
}

#[test]
fn missing_or_dumb_terminal_is_rejected_with_hint() {
    let dir = TestDir::new();
    let output = dir.output(&["top"]);
    assert_eq!(code(&output), 64);
    assert!(
        err(&output).contains("top needs a terminal") && err(&output).contains("list --json"),
        "{output:?}"
    );
    assert_eq!(out(&output), "");
    let mut dumb = Terminal::start(bash(&dir, &["-c", "TERM=dumb exec \"$LEASEHOLD\" top"]));
    assert_eq!(dumb.wait().code(), Some(64));
    dumb.expect_text("TERM=dumb");
}

#[test]
fn quit_works_while_store_is_unresponsive() {
    let dir = TestDir::new();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = top(&dir);
    command.env(
        "LEASEHOLD_URL",
        format!(
            "redis://127.0.0.1:{}",
            listener.local_addr().unwrap().port()
        ),
    );
    let mut terminal = Terminal::start(command);
    let text = terminal.expect_text("waiting for the store");
    assert!(text.contains("no data yet"), "{text}");
    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
}

#[test]
fn unusual_names_are_shown_with_controls_escaped() {
    let dir = TestDir::new();
    for name in [
        "鎖:größe",
        "a\u{202e}b",
        "\u{1f468}\u{200d}\u{1f469}x",
        "e\u{301}",
    ] {
        acquire(&dir, name);
    }

    let label = "\u{1b}]0;owned\u{7}\u{9b}2J";
    assert_eq!(
        code(&dir.output(&["acquire", "labelled", "--ttl", "10m", "--label", label])),
        0
    );

    let terminal = Terminal::with_size(top(&dir), (24, 160));
    let text = terminal.expect_text("5 held");
    assert!(
        text.contains("鎖:größe")
            && text.contains(r"a\u{202e}b")
            && text.contains(r"\u{1b}]0;owned"),
        "{text}"
    );

    let bytes = String::from_utf8_lossy(&terminal.bytes()).into_owned();
    assert!(
        !bytes.contains("\x1b]0;owned") && !bytes.contains('\u{202e}') && !bytes.contains('\u{9b}')
    );
}

#[test]
fn no_color_is_respected() {
    let dir = TestDir::new();
    acquire(&dir, "a");

    let has_color = |value: &str| {
        let mut command = top(&dir);
        command.env("NO_COLOR", value);
        let terminal = Terminal::start(command);
        terminal.expect_text("1 held");
        let bytes = String::from_utf8_lossy(&terminal.bytes()).into_owned();
        // Matches every SGR code that sets a color. `39` and `49` select the default colors.
        bytes
            .split("\x1b[")
            .skip(1)
            .filter_map(|rest| rest.split_once('m'))
            .any(|(codes, _)| {
                codes.chars().all(|c| c.is_ascii_digit() || c == ';')
                    && codes
                        .split(';')
                        .any(|code| matches!(code.parse::<u8>(), Ok(30..=38 | 40..=48 | 90..=107)))
            })
    };

    assert!(has_color(""));
    assert!(!has_color("1"));
}

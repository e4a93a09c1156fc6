//! `leasehold top` on a pseudo-terminal: its display and its keys.

mod outages;
mod signals;
mod terminal;

use crate::support::server::Server;
use crate::support::{Process, TestDir, code, err, out, wait_for};
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::Duration;
use terminal::{Terminal, non_zero};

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

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn rate_of_idle_redis_is_zero_without_sign() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);

    let terminal = Terminal::start(with_server(&server, top(&dir)));

    terminal.expect_text("0 held · 0 waiting · ≥0 hand-offs/s");
}

//! Ordinary scripts and environments: log filters, pasted options, cron, and Windows line ends.

use crate::support::{TestDir, code, err, wait_for_file};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

/// How long a run waits for the processes that its command has left.
const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(1);

#[test]
fn log_filter_finishes_after_its_script_exits() {
    let dir = TestDir::new();
    let script = "exec > >(sleep 0.2; cat >log); seq 100";

    let started = Instant::now();
    let output = dir.output(&["run", "a", "--", "bash", "-c", script]);

    assert_eq!(code(&output), 0, "{output:?}");
    // On a stalled machine, the filter may use up its time.
    let has_timed_out =
        started.elapsed() >= LEFTOVER_TIMEOUT && err(&output).contains("terminated");
    assert!(
        dir.read("log").lines().count() == 100 || has_timed_out,
        "{output:?}"
    );
}

#[test]
fn leftover_gets_one_second_under_the_lock() {
    let dir = TestDir::new();
    let leftover = "trap '$LEASEHOLD inspect a >seen; exit' TERM; touch up; sleep 300 & wait";
    let script = format!("({leftover}) & until test -e go; do sleep 0.05; done; exit 3");
    let mut run = dir.start("run", &["run", "a", "--", "sh", "-c", &script]);
    wait_for_file(&dir.path("up"));

    let started = Instant::now();
    fs::write(dir.path("go"), "").unwrap();

    assert_eq!(run.wait().code(), Some(3));
    assert!(
        started.elapsed() >= LEFTOVER_TIMEOUT,
        "{:?}",
        started.elapsed()
    );
    assert_ne!(dir.read("seen"), "a: free\n");
    assert!(
        dir.read("run.err")
            .contains("that the command left running")
    );
}

#[test]
fn command_without_leftovers_is_not_delayed() {
    let dir = TestDir::new();
    let duration = |_| {
        let started = Instant::now();
        assert_eq!(code(&dir.output(&["run", "a", "--", "true"])), 0);
        started.elapsed()
    };

    // A delay would apply to every run, and a stall does not.
    let fastest = (0..10).map(duration).min().unwrap();

    assert!(fastest < LEFTOVER_TIMEOUT, "{fastest:?}");
}

#[test]
fn mistyped_option_warns_and_stays_a_lock_name() {
    let dir = TestDir::new();

    let output = dir.output(&["run", "report", "--min-hold", "1h", "30m", "--", "true"]);

    let warning =
        "leasehold: warning: 30m is taken as a lock name; did you mean --min-hold \"1h 30m\"?\n";
    assert_eq!((code(&output), &*err(&output)), (0, warning));
    assert_eq!(dir.inspect("30m")["holders"][0]["state"], "cooldown");
}

fn write_script(dir: &TestDir, text: &str) {
    fs::write(dir.path("job"), text).unwrap();
    fs::set_permissions(dir.path("job"), fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn script_that_cannot_start_is_reported_with_its_cause() {
    for (text, cause) in [
        ("#!/bin/sh\r\necho done\r\n", "Windows line ends (CRLF)"),
        (
            "#!/usr/bin/env sh\r\necho done\r\n",
            "Windows line ends (CRLF)",
        ),
        (
            "#! /no/python3 -u\n",
            "the interpreter /no/python3 in its #! line does not exist",
        ),
    ] {
        let dir = TestDir::new();
        write_script(&dir, text);
        let path = format!("{}:/usr/bin:/bin", dir.path("").display());

        for program in ["./job", "job"] {
            let output = dir
                .leasehold(&["run", "a", "--", program])
                .env("PATH", &path)
                .output();

            let output = output.unwrap();
            assert!(
                code(&output) == 127 && err(&output).contains(cause),
                "{output:?}"
            );
        }
    }
}

#[test]
fn missing_command_is_not_blamed_on_an_interpreter() {
    let dir = TestDir::new();
    write_script(&dir, "#!/bin/sh\nexit 127 # a carriage return follows\r\n");

    let missing = dir.output(&["run", "a", "--", "./other"]);
    let failed = dir.output(&["run", "a", "--", "sh", "job"]);

    assert!(
        code(&missing) == 127 && err(&missing).contains("No such file"),
        "{missing:?}"
    );
    assert_eq!((code(&failed), &*err(&failed)), (127, ""));
}

#[test]
fn comment_after_setting_warns_once_from_any_source() {
    let dir = TestDir::new();
    let url = format!("{}?fs=any # prod", dir.url());
    fs::write(dir.path("url"), &url).unwrap();

    for source in [&["--url", &url][..], &["--url-file", "url"], &[]] {
        let args = [&["run", "a"], source, &["--", "true"]].concat();
        let output = dir
            .leasehold(&args)
            .env("LEASEHOLD_URL", &url)
            .output()
            .unwrap();

        assert_eq!(code(&output), 0, "{output:?}");
        assert_eq!(err(&output).matches("comment").count(), 1, "{output:?}");
    }
}

//! Warnings about commands that would silently do something else than their user expects.

use crate::support::{TestDir, code, err, out, wait_for};
use leasehold_testkit::process::free_port;
use std::process::Output;
use std::time::{Duration, Instant};

/// Runs the command as cron does: without `LEASEHOLD_URL`.
fn run_without_url(dir: &TestDir, line: &str) -> Output {
    let args: Vec<&str> = line.split(' ').collect();
    let mut command = dir.leasehold(&args);
    command.env_remove("LEASEHOLD_URL").output().unwrap()
}

#[test]
fn quiet_min_hold_rejects_the_default_file() {
    let dir = TestDir::new();

    for line in [
        "run a --min-hold 1m -q -- true",
        "acquire b --min-hold 1m -q",
    ] {
        let output = run_without_url(&dir, line);

        assert_eq!(code(&output), 64, "{output:?}");
        assert!(err(&output).contains("--url-file"), "{output:?}");
    }
}

#[test]
fn quiet_run_with_a_store_or_without_min_hold_is_silent() {
    let dir = TestDir::new();
    std::fs::write(dir.path("url"), dir.url()).unwrap();

    let outputs = [
        run_without_url(&dir, "run a -q -- true"),
        run_without_url(&dir, "run b --min-hold 0s -q -- true"),
        run_without_url(&dir, "run c --min-hold 1m --url sqlite: -q -- true"),
        run_without_url(&dir, "run d --min-hold 1m --url-file url -q -- true"),
        dir.output(&["run", "e", "--min-hold", "1m", "-q", "--", "true"]),
    ];

    for output in outputs {
        assert_eq!((code(&output), err(&output)), (0, String::new()));
    }
}

#[test]
fn only_a_store_that_was_never_reached_is_reported() {
    let dir = TestDir::new();
    let address = format!("127.0.0.1:{}", free_port());
    let url = format!("redis://{address}");
    dir.output(&["acquire", "busy", "--ttl", "10m"]);

    let started = Instant::now();
    let _waiter = dir.start("busy", &["run", "busy", "-q", "--", "true"]);
    let mut run = dir.start("wrong", &["run", "a", "-q", "--url", &url, "--", "true"]);
    wait_for("the warning", || {
        dir.read("wrong.err").contains(&address).then_some(())
    });
    let elapsed = started.elapsed();
    // Another attempt to connect fails in this time.
    std::thread::sleep(Duration::from_millis(2500));

    let warning = dir.read("wrong.err");
    assert!(elapsed >= Duration::from_secs(10), "{elapsed:?}");
    assert!(warning.contains("not been reached in 10 s"), "{warning}");
    assert_eq!(warning.lines().count(), 1, "{warning}");
    assert!(!run.has_exited());
    assert_eq!(dir.read("busy.err"), "");
}

#[test]
fn force_release_of_a_detached_hold_names_time_and_now() {
    let dir = TestDir::new();
    dir.output(&["acquire", "a", "--ttl", "10m"]);

    let revoked = dir.output(&["release", "a", "--force"]);
    let freed = dir.output(&["release", "a", "--force", "--now"]);

    assert_eq!(
        out(&revoked),
        "revoked; free when its holder lets go, or its lease ends\n"
    );
    assert!(err(&revoked).contains("for up to 9m"), "{revoked:?}");
    assert!(err(&revoked).contains("add --now"), "{revoked:?}");
    assert_eq!(err(&freed), "");
    assert_eq!(out(&dir.output(&["inspect", "a"])), "a: free\n");
}

#[test]
fn force_release_of_other_locks_gives_no_hint() {
    let dir = TestDir::new();
    dir.output(&["run", "cooling", "--min-hold", "10m", "--", "true"]);
    let _run = dir.start("run", &["run", "live", "--", "sleep", "300"]);
    wait_for("the holder", || {
        dir.inspect("live")["holders"][0].is_object().then_some(())
    });

    for name in ["free", "cooling", "live"] {
        let output = dir.output(&["release", name, "--force"]);

        assert_eq!((code(&output), err(&output)), (0, String::new()), "{name}");
    }
}

#[test]
fn name_with_an_invisible_character_gets_one_message() {
    let dir = TestDir::new();

    for (name, code_point, exit) in [("report\u{200b}", "200B", 64), ("report\u{a0}", "00A0", 0)] {
        let output = dir.output(&["run", name, "-q", "--", "true"]);

        let intent = format!("\"report\", without the invisible character U+{code_point}?\n");
        assert_eq!(code(&output), exit);
        assert!(err(&output).ends_with(&intent), "{output:?}");
        assert_eq!(err(&output).lines().count(), 1, "{output:?}");
    }
}

#[test]
fn typographic_dash_fails_the_eval_of_an_acquire() {
    let dir = TestDir::new();
    let script = r#"eval "$($LEASEHOLD acquire –q)" && echo ran"#;

    let output = dir
        .command("sh", &["-c", script])
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"))
        .output();

    let output = output.unwrap();
    assert_eq!((code(&output), &*out(&output)), (64, ""), "{output:?}");
}

#[test]
fn names_in_other_scripts_and_emoji_get_no_warning() {
    let dir = TestDir::new();

    let output = dir.output(&[
        "run",
        "سفارش\u{200c}ها",
        "👩\u{200d}💻",
        "订单",
        "--",
        "true",
    ]);

    assert_eq!((code(&output), err(&output)), (0, String::new()));
}

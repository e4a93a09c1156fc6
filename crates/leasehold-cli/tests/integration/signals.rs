//! Signals are forwarded to the command in every phase, and cancel a wait.

use crate::support::{TestDir, wait_for, wait_for_file};
use leasehold_testkit::process::free_port;
use std::process::Command;
use std::time::{Duration, Instant};

fn has_waiters(dir: &TestDir, count: usize) -> Option<()> {
    (dir.inspect("a")["waiters"].as_array()?.len() == count).then_some(())
}

#[test]
fn each_signal_is_forwarded_to_command() {
    for signal in ["INT", "TERM", "HUP", "QUIT", "USR1", "USR2", "WINCH"] {
        let dir = TestDir::new();
        let script = format!(
            "trap 'echo got {signal}; exit 9' {signal}; touch up; while :; do sleep 0.05; done"
        );
        let mut run = dir.start("run", &["run", "a", "--", "sh", "-c", &script]);
        wait_for_file(&dir.path("up"));

        run.signal(signal);

        assert_eq!(run.wait().code(), Some(9), "{signal}");
        assert_eq!(dir.read("run.out"), format!("got {signal}\n"));
        assert!(
            !dir.read("run.err").contains("leasehold"),
            "{signal}: {}",
            dir.read("run.err")
        );
    }
}

/// When a whole service is stopped, its holder and its waiter get SIGTERM at about the same time.
#[test]
fn signal_racing_with_grant_terminates_command() {
    let stop_both = || {
        let dir = TestDir::new();
        for delay in [2, 4, 6, 8, 10, 12] {
            let script = format!("touch up{delay}; exec sleep 60");
            let mut holder = dir.start("holder", &["run", "a", "--", "sh", "-c", &script]);
            wait_for_file(&dir.path(&format!("up{delay}")));
            let mut waiter = dir.start("waiter", &["run", "a", "--", "sleep", "60"]);
            wait_for("the waiter", || has_waiters(&dir, 1));

            holder.signal("TERM");
            std::thread::sleep(Duration::from_millis(delay));
            waiter.signal("TERM");

            assert_eq!(
                (holder.wait().code(), waiter.wait().code()),
                (Some(143), Some(143))
            );
        }
    };

    std::thread::scope(|scope| {
        (0..8).for_each(|_| drop(scope.spawn(stop_both)));
    });
}

#[test]
fn fatal_signal_exits_128_plus_its_number() {
    let dir = TestDir::new();
    let mut run = dir.start(
        "run",
        &["run", "a", "--", "sh", "-c", "touch up; exec sleep 60"],
    );
    wait_for_file(&dir.path("up"));
    run.signal("TERM");
    assert_eq!(run.wait().code(), Some(143));
    assert!(dir.inspect("a")["holders"].as_array().unwrap().is_empty());
}

#[test]
fn signal_reaches_grandchildren_in_process_group() {
    let dir = TestDir::new();
    let script = "sh -c 'trap \"echo below > below; exit\" TERM; touch up; while :; do sleep 0.05; done'; true";
    let mut run = dir.start("run", &["run", "a", "--", "sh", "-c", script]);
    wait_for_file(&dir.path("up"));
    run.signal("TERM");
    run.wait();
    assert_eq!(dir.read("below"), "below\n");
}

#[test]
fn command_may_exit_slowly_after_signal() {
    let dir = TestDir::new();
    let script = "trap 'sleep 5; exit 4' TERM; touch up; while :; do sleep 0.05; done";
    let mut run = dir.start(
        "run",
        &[
            "run", "a", "--ttl", "4s", "--grace", "100ms", "--", "sh", "-c", script,
        ],
    );
    wait_for_file(&dir.path("up"));
    run.signal("TERM");
    assert_eq!(run.wait().code(), Some(4), "{}", dir.read("run.err"));
}

#[test]
fn signal_cancels_wait_and_withdraws_claim() {
    for (signal, expected) in [("INT", 130), ("TERM", 143), ("HUP", 129)] {
        let dir = TestDir::new();
        dir.output(&["acquire", "a", "--ttl", "1m"]);
        for args in [&["run", "a", "--", "true"][..], &["acquire", "a"]] {
            let mut waiter = dir.start("waiter", args);
            wait_for("the waiter", || has_waiters(&dir, 1));
            let started = Instant::now();
            waiter.signal(signal);
            assert_eq!(waiter.wait().code(), Some(expected), "{args:?}");
            assert!(started.elapsed() < Duration::from_secs(20));
            assert_eq!(has_waiters(&dir, 0), Some(()), "{args:?}");
        }
    }
}

#[test]
fn signal_cancels_wait_for_unreachable_store() {
    let dir = TestDir::new();
    let port = free_port();
    let mut waiter = dir.start(
        "waiter",
        &[
            "run",
            "a",
            "--url",
            &format!("redis://127.0.0.1:{port}"),
            "--",
            "true",
        ],
    );
    wait_for("the first message", || {
        dir.read("waiter.err")
            .contains("waiting for the store")
            .then_some(())
    });

    waiter.signal("TERM");

    assert_eq!(waiter.wait().code(), Some(143));
}

#[test]
fn ignored_sighup_stays_ignored() {
    let dir = TestDir::new();
    let script = "trap '' HUP; exec $LEASEHOLD run a -- sh -c 'touch up; until [ -e go ]; do sleep 0.05; done; exit 6'";
    let mut shell = Command::new("sh");
    shell
        .args(["-c", script])
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"))
        .env("LEASEHOLD_URL", dir.url());
    shell.current_dir(dir.path(""));
    let mut run = dir.start_command("run", shell);
    wait_for_file(&dir.path("up"));
    run.signal("HUP");
    std::thread::sleep(Duration::from_millis(200));
    std::fs::write(dir.path("go"), "").unwrap();
    assert_eq!(run.wait().code(), Some(6));
}

#[test]
fn keeper_survives_stray_signals() {
    let dir = TestDir::new();
    let script = "trap '' TERM INT HUP; touch up; sleep 5; exit 8";
    let mut run = dir.start(
        "run",
        &[
            "run", "a", "--ttl", "4s", "--grace", "100ms", "--", "sh", "-c", script,
        ],
    );
    wait_for_file(&dir.path("up"));
    for signal in ["TERM", "INT", "HUP", "USR1", "ALRM", "PIPE", "CHLD"] {
        crate::support::send_signal(run.only_child(), signal);
    }
    assert_eq!(run.wait().code(), Some(8), "{}", dir.read("run.err"));
}

/// GitHub's runner cancels a step by signalling only the step's shell.
#[test]
fn cancelled_github_step_signals_command_and_releases_lock() {
    let recipes = include_str!("../../../../docs/guides/recipes.md");
    let steps: Vec<&str> = recipes
        .lines()
        .filter_map(|line| line.strip_prefix("        run: "))
        .collect();
    assert!(
        steps.iter().all(|step| step.starts_with("exec leasehold ")),
        "{steps:?}"
    );
    let (step, _) = steps.last().unwrap().split_once(" -- ").unwrap();
    let dir = TestDir::new();
    let command = "sh -c 'trap \"touch term; exit 1\" TERM; touch up; sleep 300 & wait'";
    let step = step.replacen("leasehold", env!("CARGO_BIN_EXE_leasehold"), 1);
    std::fs::write(dir.path("step"), format!("{step} -- {command}\n")).unwrap();
    let mut shell = Command::new("bash");
    shell
        .args(["-e", "step"])
        .current_dir(dir.path(""))
        .env("LEASEHOLD_URL", dir.url());
    let mut shell = dir.start_command("step", shell);
    wait_for_file(&dir.path("up"));

    shell.signal("TERM");

    assert_eq!(shell.wait().code(), Some(1));
    assert!(dir.path("term").exists());
    assert_eq!(dir.output(&["list", "--json"]).stdout, b"[]\n");
}

/// The idle processes make each walk of the tree so slow that the trap runs during it.
#[test]
#[cfg(target_os = "linux")]
fn termination_spares_commands_that_a_trap_starts() {
    let dir = TestDir::new();
    let leftover = "
        (trap '' TERM; for _ in $(seq 200); do flock -s gate true & done; touch idle; wait) &
        until [ -e idle ]; do sleep 0.05; done
        trap 'sleep 0.5 && touch cleaned; flock -u 9; exit' TERM
        sleep 300 & touch up; wait";
    std::fs::write(dir.path("leftover"), leftover).unwrap();
    let script = "exec 9>gate; flock 9; sh leftover & until [ -e up ]; do sleep 0.05; done";
    let options = ["run", "a", "--ttl", "2m", "--grace", "30s"];

    let run = dir.output(&[&options[..], &["--", "sh", "-c", script]].concat());

    assert_eq!(run.status.code(), Some(0), "{run:?}");
    assert!(dir.path("cleaned").exists(), "{run:?}");
}

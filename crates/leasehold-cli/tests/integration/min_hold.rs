//! `--min-hold` starts a cooldown only if the job finished: otherwise another host must run it.

use crate::support::{TestDir, children, code, out, send_signal, wait_for, wait_for_file};

/// Returns the exit code of a run that does not wait.
fn try_run(dir: &TestDir) -> i32 {
    code(&dir.output(&["run", "cron", "--wait", "0s", "--", "true"]))
}

/// Returns the exit codes of the job's run and of the next host's run.
fn run_then_retry(options: &[&str], job: &str) -> (i32, i32) {
    let dir = TestDir::new();
    let args = [
        &["run", "cron", "--min-hold", "10m"],
        options,
        &["--", "sh", "-c", job],
    ];
    (code(&dir.output(&args.concat())), try_run(&dir))
}

#[test]
fn finished_job_starts_cooldown_even_if_it_failed() {
    assert_eq!(run_then_retry(&[], "true"), (0, 75));
    assert_eq!(run_then_retry(&[], "exit 3"), (3, 75));
    assert_eq!(run_then_retry(&["--reopen-on-failure"], "true"), (0, 75));
}

#[test]
fn killed_or_unstarted_job_starts_no_cooldown() {
    assert_eq!(run_then_retry(&[], "kill -KILL $$"), (137, 0));
    assert_eq!(
        run_then_retry(&[], "sh -c 'kill -KILL $$'; exit $?"),
        (137, 0),
        "as a shell reports it"
    );
    assert_eq!(run_then_retry(&["--reopen-on-failure"], "exit 3"), (3, 0));
    let dir = TestDir::new();
    let missing = ["run", "cron", "--min-hold", "10m", "--", "./no-such-job"];
    assert_eq!((code(&dir.output(&missing)), try_run(&dir)), (127, 0));
}

#[test]
fn terminated_job_starts_cooldown_only_if_it_exits_0() {
    for (on_term, expected) in [("exit 1", 0), ("exit 0", 75)] {
        let dir = TestDir::new();
        let job = format!("trap '{on_term}' TERM; touch up; while :; do sleep 0.05; done");
        let args = ["run", "cron", "--min-hold", "10m", "--", "sh", "-c", &job];
        let mut run = dir.start("run", &args);
        wait_for_file(&dir.path("up"));
        run.signal("TERM");
        run.wait();
        assert_eq!(try_run(&dir), expected, "{on_term}");
    }
}

/// The keeper releases the lock on behalf of the killed process.
#[test]
fn killed_leasehold_starts_no_cooldown() {
    let dir = TestDir::new();
    let args = [
        "run",
        "cron",
        "--min-hold",
        "10m",
        "--",
        "sh",
        "-c",
        "touch up; sleep 300",
    ];
    let mut run = dir.start("run", &args);
    wait_for_file(&dir.path("up"));

    run.signal("KILL");
    run.wait();

    wait_for("the release", || (try_run(&dir) == 0).then_some(()));
}

#[test]
fn leasehold_killed_after_job_finished_starts_cooldown() {
    let dir = TestDir::new();
    let job = ["--", "sh", "-c", "sleep 300 & exit 0"];
    let args = [
        &["run", "cron", "--min-hold", "10m", "--wait-tree"][..],
        &job,
    ];
    let mut run = dir.start("run", &args.concat());
    let keeper = run.only_child();
    wait_for("the job to exit", || {
        (process_names(&children(keeper)) == ["sleep\n"]).then_some(())
    });

    run.signal("KILL");
    run.wait();

    wait_for("the release", || {
        (dir.inspect("cron")["holders"][0]["state"] == "cooldown").then_some(())
    });
}

fn process_names(processes: &[i32]) -> Vec<String> {
    let name = |pid| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    processes.iter().map(name).collect()
}

#[test]
fn reopen_cancels_cooldown_but_not_live_hold() {
    let dir = TestDir::new();
    let first = ["run", "cron", "--min-hold", "10m", "--", "true"];
    let reopen = [
        "run", "cron", "--reopen", "--wait", "0s", "--", "echo", "again",
    ];
    assert_eq!(code(&dir.output(&first)), 0);
    assert_eq!(try_run(&dir), 75);

    let output = dir.output(&reopen);
    assert_eq!(
        (code(&output), out(&output).as_str()),
        (0, "again\n"),
        "{output:?}"
    );

    let mut run = dir.start(
        "run",
        &["run", "cron", "--", "sh", "-c", "touch up; sleep 300"],
    );
    wait_for_file(&dir.path("up"));
    assert_eq!(code(&dir.output(&reopen)), 75, "another run holds the lock");
    assert!(!run.has_exited());
}

/// The previous holder may still be running.
#[test]
fn reopen_does_not_cancel_lock_delay() {
    let dir = TestDir::new();
    let args = [
        "run",
        "cron",
        "--ttl",
        "4s",
        "--grace",
        "100ms",
        "--lock-delay",
        "10m",
        "--",
        "sleep",
        "300",
    ];
    let mut run = dir.start("run", &args);
    let keeper = run.only_child();
    // Kill both, as in a power cut, so that neither releases the lock.
    // The keeper goes first: the kernel would continue a stopped keeper once it is orphaned.
    run.signal("STOP");
    send_signal(keeper, "KILL");
    run.signal("KILL");
    run.wait();
    wait_for("the lease to expire", || {
        (dir.inspect("cron")["holders"][0]["state"] == "cooldown").then_some(())
    });

    let reopen = ["run", "cron", "--reopen", "--wait", "0s", "--", "true"];
    assert_eq!(code(&dir.output(&reopen)), 75);
}

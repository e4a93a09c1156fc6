//! `--min-hold` starts a cooldown only if the job finished: otherwise another host must run it.

use crate::support::{Place, children, code, out, send, until, until_exists};

/// Returns the exit code of a run that does not wait.
fn another_run(place: &Place) -> i32 {
    code(&place.output(&["run", "cron", "--wait", "0s", "--", "true"]))
}

/// Returns the exit codes of the job's run and of the next host's run.
fn after(options: &[&str], job: &str) -> (i32, i32) {
    let place = Place::new();
    let words = [&["run", "cron", "--min-hold", "10m"], options, &["--", "sh", "-c", job]];
    (code(&place.output(&words.concat())), another_run(&place))
}

#[test]
fn a_job_that_is_done_keeps_others_out_and_one_that_failed_too() {
    assert_eq!(after(&[], "true"), (0, 75));
    assert_eq!(after(&[], "exit 3"), (3, 75));
    assert_eq!(after(&["--reopen-on-failure"], "true"), (0, 75));
}

#[test]
fn a_job_that_was_killed_or_never_ran_leaves_the_lock_open() {
    assert_eq!(after(&[], "kill -KILL $$"), (137, 0));
    assert_eq!(after(&[], "sh -c 'kill -KILL $$'; exit $?"), (137, 0), "as a shell reports it");
    assert_eq!(after(&["--reopen-on-failure"], "exit 3"), (3, 0));
    let place = Place::new();
    let missing = ["run", "cron", "--min-hold", "10m", "--", "./no-such-job"];
    assert_eq!((code(&place.output(&missing)), another_run(&place)), (127, 0));
}

#[test]
fn a_job_that_was_told_to_end_is_done_only_if_it_says_so() {
    for (ends, next) in [("exit 1", 0), ("exit 0", 75)] {
        let place = Place::new();
        let job = format!("trap '{ends}' TERM; touch up; while :; do sleep 0.05; done");
        let words = ["run", "cron", "--min-hold", "10m", "--", "sh", "-c", &job];
        let mut run = place.start("run", &words);
        until_exists(&place.path("up"));
        run.signal("TERM");
        run.end();
        assert_eq!(another_run(&place), next, "{ends}");
    }
}

/// The keeper releases the lock on behalf of the killed process.
#[test]
fn a_killed_leasehold_leaves_the_lock_open() {
    let place = Place::new();
    let words = ["run", "cron", "--min-hold", "10m", "--", "sh", "-c", "touch up; sleep 300"];
    let mut run = place.start("run", &words);
    until_exists(&place.path("up"));
    run.signal("KILL");
    run.end();
    until("the release", || (another_run(&place) == 0).then_some(()));
}

#[test]
fn a_leasehold_that_is_killed_after_its_job_was_done_leaves_the_lock_closed() {
    let place = Place::new();
    let job = ["--", "sh", "-c", "sleep 300 & exit 0"];
    let words = [&["run", "cron", "--min-hold", "10m", "--wait-tree"][..], &job];
    let mut run = place.start("run", &words.concat());
    let keeper = run.only_child();
    until("the job to exit", || (names(&children(keeper)) == ["sleep\n"]).then_some(()));
    run.signal("KILL");
    run.end();
    until("the release", || {
        (place.inspect("cron")["holders"][0]["state"] == "cooldown").then_some(())
    });
}

fn names(processes: &[i32]) -> Vec<String> {
    let name = |pid| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    processes.iter().map(name).collect()
}

#[test]
fn a_closed_lock_is_opened_by_hand_and_one_in_use_is_not() {
    let place = Place::new();
    let done = ["run", "cron", "--min-hold", "10m", "--", "true"];
    let again = ["run", "cron", "--reopen", "--wait", "0s", "--", "echo", "again"];
    assert_eq!(code(&place.output(&done)), 0);
    assert_eq!(another_run(&place), 75);

    let output = place.output(&again);
    assert_eq!((code(&output), out(&output).as_str()), (0, "again\n"), "{output:?}");

    let mut run = place.start("run", &["run", "cron", "--", "sh", "-c", "touch up; sleep 300"]);
    until_exists(&place.path("up"));
    assert_eq!(code(&place.output(&again)), 75, "another run holds the lock");
    assert!(!run.has_ended());
}

/// The previous holder may still be running.
#[test]
fn a_lock_that_lock_delay_keeps_closed_is_not_opened() {
    let place = Place::new();
    let words = ["run", "cron", "--ttl", "400ms", "--lock-delay", "10m", "--", "sleep", "300"];
    let mut run = place.start("run", &words);
    let keeper = run.only_child();
    // Kill both, as in a power cut, so that neither releases the lock.
    // The keeper goes first: the kernel would continue a stopped keeper once it is orphaned.
    run.signal("STOP");
    send(keeper, "KILL");
    run.signal("KILL");
    run.end();
    until("the lease to expire", || {
        (place.inspect("cron")["holders"][0]["state"] == "cooldown").then_some(())
    });

    let again = ["run", "cron", "--reopen", "--wait", "0s", "--", "true"];
    assert_eq!(code(&place.output(&again)), 75);
}

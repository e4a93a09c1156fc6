//! What happens to a lock whose client dies and leaves processes behind.

use crate::support::{Process, TestDir, out, send_signal, wait_for, wait_for_file};
use leasehold_testkit::tool::Tool;
use std::thread::sleep;
use std::time::Duration;

/// No test waits for this to expire.
const LONG_TTL_MS: u32 = 600_000;

const LEFTOVER: &str = "sleep 300 3>&- 4<&- & echo $! >leftover";

const WAIT_FOR_GO: &str = "until test -e go; do sleep 0.01; done";

const BINARY: &str = env!("CARGO_BIN_EXE_leasehold");

/// Returns a script that runs `before`, acquires the lock `a` with the fields `options`, runs
/// `during`, and is killed.
fn holder_script(before: &str, options: &str, during: &str) -> String {
    format!(
        r#"{before}
        sleep 0.05; mkfifo requests responses
        "$0" agent <requests >responses &
        exec 3>requests 4<responses
        echo '{{"id":1,"do":"hello","version":2}}' >&3; read -r line <&4
        echo '{{"id":2,"do":"acquire","name":"a",{options}}}' >&3; read -r line <&4
        {during}
        sleep 0.3; : >up; kill -KILL $$"#
    )
}

/// The holder has a session of its own, so that the other tests' processes are not in it.
fn kill_holder(dir: &TestDir, before: &str, options: &str, during: &str) -> Process {
    let script = holder_script(before, options, during);
    let command = dir.command("setsid", &["sh", "-c", &script, BINARY]);

    let client = dir.start_command("client", command);
    wait_for_file(&dir.path("up"));
    client
}

fn with_ttl(ttl_ms: u32) -> String {
    format!(r#""ttl_ms":{ttl_ms}"#)
}

fn is_free(dir: &TestDir) -> bool {
    out(&dir.output(&["inspect", "a"])) == "a: free\n"
}

fn wait_until_free(dir: &TestDir) {
    wait_for("the release", || is_free(dir).then_some(()));
}

fn kill_leftover(dir: &TestDir) {
    send_signal(dir.read("leftover").trim().parse().unwrap(), "KILL");
}

fn assert_kept_until_leftover_exits(dir: &TestDir) {
    sleep(Duration::from_millis(700));
    let was_free = is_free(dir);
    kill_leftover(dir);

    assert!(!was_free);
    wait_until_free(dir);
}

#[test]
fn lock_is_kept_until_the_subprocess_exits() {
    // A pool's worker is usually older than the hold.
    for (before, during) in [("", LEFTOVER), (LEFTOVER, "")] {
        let dir = TestDir::new();
        let _client = kill_holder(&dir, before, &with_ttl(LONG_TTL_MS), during);

        assert_kept_until_leftover_exits(&dir);
    }
}

#[test]
fn subprocess_blocks_the_lock_for_one_ttl_at_most() {
    let dir = TestDir::new();

    let _client = kill_holder(&dir, "", &with_ttl(4000), LEFTOVER);

    wait_until_free(&dir);
    kill_leftover(&dir);
}

#[test]
fn daemon_does_not_count() {
    let daemon = format!("setsid {LEFTOVER}");

    for (before, during) in [(&*daemon, ""), ("", &*daemon)] {
        let dir = TestDir::new();

        let _client = kill_holder(&dir, before, &with_ttl(LONG_TTL_MS), during);

        wait_until_free(&dir);
        kill_leftover(&dir);
    }
}

#[test]
fn helper_that_exits_with_the_client_costs_nothing() {
    let dir = TestDir::new();
    // This reads until its pipe closes, which the agent has inherited too.
    let log_filter = "exec 2> >(cat)";

    let script = holder_script(log_filter, &with_ttl(LONG_TTL_MS), "");
    let command = dir.command("setsid", &["bash", "-c", &script, BINARY]);
    let _client = dir.start_command("client", command);
    wait_for_file(&dir.path("up"));

    wait_until_free(&dir);
}

#[test]
fn program_that_the_same_script_has_left_running_does_not_count() {
    let dir = TestDir::new();
    let holder = holder_script(WAIT_FOR_GO, &with_ttl(LONG_TTL_MS), "");
    let script = format!(r#"sh -c "$1" "$0" & {LEFTOVER}"#);

    let command = dir.command("setsid", &["sh", "-c", &script, BINARY, &holder]);
    dir.start_command("script", command).wait();
    std::fs::write(dir.path("go"), "").unwrap();
    wait_for_file(&dir.path("up"));

    wait_until_free(&dir);
    kill_leftover(&dir);
}

const BECOME_SUBREAPER: &str = "import ctypes, os, sys
PR_SET_CHILD_SUBREAPER = 36
assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
os.execvp(sys.argv[1], sys.argv[1:])";

/// Starts a script in a new session, with a holder's script in `$1`.
fn supervise(dir: &TestDir, script: &str, holder: &str, is_subreaper: bool) -> Process {
    let mut command = dir.command("setsid", &[]);
    if is_subreaper {
        Tool::Python.require();
        command.args(["python3", "-c", BECOME_SUBREAPER]);
    }
    command.args(["sh", "-c", script, BINARY, holder]);

    let supervisor = dir.start_command("supervisor", command);
    wait_for_file(&dir.path("up"));
    supervisor
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs Python")]
fn subprocess_counts_if_a_subreaper_of_the_session_adopts_it() {
    let script = r#"sh -c "$1" "$0"; exec sleep 300"#;

    for (before, during) in [("", LEFTOVER), (LEFTOVER, "")] {
        let dir = TestDir::new();
        let holder = holder_script(before, &with_ttl(LONG_TTL_MS), during);
        let _supervisor = supervise(&dir, script, &holder, true);

        assert_kept_until_leftover_exits(&dir);
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs Python")]
fn background_job_counts_under_a_subreaper_like_tini() {
    let dir = TestDir::new();
    // The subreaper adopts the job at once, and the agent has time to see that.
    let holder = holder_script(
        "",
        &with_ttl(LONG_TTL_MS),
        &format!("({LEFTOVER}); sleep 1"),
    );
    let in_new_group = "import os, sys; os.setpgrp(); os.execvp(sys.argv[1], sys.argv[1:])";
    let script = format!(r#"python3 -c '{in_new_group}' sh -c "$1" "$0"; exec sleep 300"#);

    let _supervisor = supervise(&dir, &script, &holder, true);

    assert_kept_until_leftover_exits(&dir);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs Python")]
fn other_worker_and_replacement_under_a_subreaper_do_not_count() {
    let dir = TestDir::new();
    let holder = holder_script(WAIT_FOR_GO, &with_ttl(LONG_TTL_MS), "");
    let script = format!(
        r#"sh -c "$1" "$0" & holder=$!
        {LEFTOVER}; : >go; wait $holder
        until "$0" run a --wait 1s -- touch replaced; do :; done"#
    );

    let _supervisor = supervise(&dir, &script, &holder, true);

    wait_for_file(&dir.path("replaced"));
    kill_leftover(&dir);
}

#[test]
fn new_worker_of_an_ordinary_supervisor_does_not_count() {
    let dir = TestDir::new();
    let during = format!(": >holding; {WAIT_FOR_GO}");
    let holder = holder_script("", &with_ttl(LONG_TTL_MS), &during);
    let script = format!(
        r#"sh -c "$1" "$0" &
        until test -e holding; do sleep 0.01; done
        {LEFTOVER}; : >go; wait"#
    );

    let _supervisor = supervise(&dir, &script, &holder, false);

    wait_until_free(&dir);
    kill_leftover(&dir);
}

#[test]
fn lock_with_keep_on_exit_stays_until_its_max_hold() {
    let dir = TestDir::new();
    let week_ms = 7 * 24 * 3_600_000;
    let options = format!(r#""keep_on_exit":true,"max_hold_ms":{week_ms}"#);

    let _client = kill_holder(&dir, "", &options, "");

    let holder = wait_for("the cooldown", || {
        let holder = dir.inspect("a")["holders"][0].clone();
        (holder["state"] != "live").then_some(holder)
    });
    let left_ms = holder["lease_left_ms"].as_u64().unwrap();
    assert!((week_ms - 600_000..=week_ms).contains(&left_ms), "{holder}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs user namespaces")]
fn process_1_may_start_other_programs_during_the_hold() {
    Tool::UserNamespaces.require();
    let dir = TestDir::new();
    // The agent needs one poll to see the other program, and the test allows for a stall.
    let during = "sleep 300 3>&- 4<&- & echo $! >leftover; : >holding; sleep 4";
    let holder = holder_script("", &with_ttl(LONG_TTL_MS), during);
    let init = r#"sh -c "$1" "$0" & holder=$!
        until test -e holding; do sleep 0.05; done
        sleep 300 & wait $holder
        "$0" run a --wait 1s -- echo early
        kill $(cat leftover)
        "$0" run a --wait 1m -- echo late"#;

    let namespaces = ["--map-root-user", "--pid", "--kill-child", "--mount-proc"];
    let mut container = dir.command("unshare", &namespaces);
    let output = container.args(["sh", "-c", init, BINARY, &holder]).output();

    assert_eq!(out(&output.unwrap()), "late\n");
}

//! `leasehold run` without Linux-only system calls, as on macOS, which a debug build can emulate.

use crate::support::{Process, TestDir, code, wait_for_file};

/// A command that ignores SIGTERM, with a process in the background. Both share an flock(2).
const GROUP_SCRIPT: &str = "trap '' TERM; exec 9>group; flock 9; sleep 300 & touch up; sleep 301";

fn start_holder(dir: &TestDir, options: &[&str], script: &str) -> Process {
    let mut run = dir.leasehold(&["run", "a"]);
    run.args(options)
        .args(["--", "bash", "-c", script])
        .env("LEASEHOLD_PORTABLE", "1");
    dir.start_command("holder", run)
}

fn assert_group_gone_at_grant(dir: &TestDir) {
    let next = dir.output(&[
        "run", "a", "--wait", "30s", "--", "flock", "-n", "group", "true",
    ]);
    assert_eq!(code(&next), 0, "{next:?}");
}

#[test]
fn expired_lease_kills_process_group_in_time() {
    let dir = TestDir::new();
    let mut holder = start_holder(&dir, &["--ttl", "5s", "--no-renew"], GROUP_SCRIPT);
    wait_for_file(&dir.path("up"));

    assert_group_gone_at_grant(&dir);
    assert_eq!(holder.wait().code(), Some(70), "{}", dir.read("holder.err"));
}

#[test]
fn killed_leasehold_leaves_no_process_group() {
    let dir = TestDir::new();
    let holder = start_holder(&dir, &["--ttl", "10s"], GROUP_SCRIPT);
    wait_for_file(&dir.path("up"));

    holder.signal("KILL");
    assert_group_gone_at_grant(&dir);
}

#[test]
fn killed_keeper_leaves_no_process_group() {
    let dir = TestDir::new();
    let mut holder = start_holder(&dir, &["--ttl", "30s"], GROUP_SCRIPT);
    wait_for_file(&dir.path("up"));

    crate::support::send_signal(holder.only_child(), "KILL");
    assert_eq!(holder.wait().code(), Some(70), "{}", dir.read("holder.err"));
    assert_group_gone_at_grant(&dir);
}

#[test]
fn background_processes_of_group_exit_before_release() {
    let dir = TestDir::new();
    let mut holder = start_holder(&dir, &[], "exec 9>group; flock 9; sleep 300 & exit 7");

    assert_eq!(holder.wait().code(), Some(7), "{}", dir.read("holder.err"));
    assert_group_gone_at_grant(&dir);
}

#[test]
fn signals_reach_command_and_stdout_is_unchanged() {
    let dir = TestDir::new();
    let script = "trap 'echo told; exit 7' TERM; touch up; while :; do sleep 0.05; done";
    let mut holder = start_holder(&dir, &[], script);
    wait_for_file(&dir.path("up"));

    holder.signal("TERM");
    assert_eq!(holder.wait().code(), Some(7), "{}", dir.read("holder.err"));
    assert_eq!(dir.read("holder.out"), "told\n");
}

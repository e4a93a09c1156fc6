//! What happens to a lock whose client dies and leaves processes behind.

use crate::support::{Process, TestDir, out, send_signal, wait_for, wait_for_file};
use leasehold_testkit::tool::Tool;
use std::thread::sleep;
use std::time::Duration;

/// No test waits for this to expire.
const LONG_TTL_MS: u32 = 600_000;

const LEFTOVER: &str = "sleep 300 3>&- 4<&- & echo $! >leftover";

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

#[test]
fn lock_is_kept_until_the_subprocess_exits() {
    let dir = TestDir::new();
    let _client = kill_holder(&dir, "", &with_ttl(LONG_TTL_MS), LEFTOVER);

    sleep(Duration::from_secs(1));
    let was_free = is_free(&dir);
    kill_leftover(&dir);

    assert!(!was_free);
    wait_until_free(&dir);
}

#[test]
fn subprocess_blocks_the_lock_for_one_ttl_at_most() {
    let dir = TestDir::new();

    let _client = kill_holder(&dir, "", &with_ttl(4000), LEFTOVER);

    wait_until_free(&dir);
    kill_leftover(&dir);
}

#[test]
fn daemon_and_process_from_before_the_hold_do_not_count() {
    let daemon = format!("setsid {LEFTOVER}");

    for (before, during) in [(LEFTOVER, ""), ("", &*daemon)] {
        let dir = TestDir::new();

        let _client = kill_holder(&dir, before, &with_ttl(LONG_TTL_MS), during);

        wait_until_free(&dir);
        kill_leftover(&dir);
    }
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

//! What happens to a lock whose client dies and leaves processes behind.

use crate::support::{Process, TestDir, out, send_signal, wait_for, wait_for_file};
use std::thread::sleep;
use std::time::Duration;

/// No test waits for this to expire.
const LONG_TTL_MS: u32 = 600_000;

const LEFTOVER: &str = "sleep 300 3>&- 4<&- & echo $! >leftover";

/// Runs `before`, acquires the lock `a` with the fields `options`, runs `during`, and is killed.
///
/// The client has a session of its own, so that the other tests' processes are not in it.
fn kill_holder(dir: &TestDir, before: &str, options: &str, during: &str) -> Process {
    let script = format!(
        r#"{before}
        sleep 0.05; mkfifo requests responses
        "$0" agent <requests >responses &
        exec 3>requests 4<responses
        echo '{{"id":1,"do":"hello","version":2}}' >&3; read -r line <&4
        echo '{{"id":2,"do":"acquire","name":"a",{options}}}' >&3; read -r line <&4
        {during}
        sleep 0.3; : >up; kill -KILL $$"#
    );
    let binary = env!("CARGO_BIN_EXE_leasehold");

    let client = dir.start_command(
        "client",
        dir.command("setsid", &["sh", "-c", &script, binary]),
    );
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

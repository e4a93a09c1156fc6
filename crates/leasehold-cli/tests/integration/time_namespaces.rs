//! Containers with their own time namespaces share the clock of a local file.

use crate::support::{TestDir, code};
use leasehold_testkit::tool::Tool;
use std::time::Duration;

/// Runs the CLI in a new time namespace, whose clock is `offset` seconds ahead of the host's.
fn run_in_container(dir: &TestDir, offset: i32, args: &[&str]) -> i32 {
    Tool::UserNamespaces.require();
    let offset = format!("--boottime={offset}");
    let mut command = dir.command("unshare", &["--map-root-user", "--time", "--fork", &offset]);
    command.arg(env!("CARGO_BIN_EXE_leasehold")).args(args);
    code(&command.output().unwrap())
}

#[test]
fn container_takes_expired_lock_at_first_attempt() {
    let dir = TestDir::new();
    let offsets = [0, 86_400, -10];
    for offset in offsets {
        let acquire = ["acquire", &format!("job:{offset}"), "--ttl", "4s"];
        assert_eq!(run_in_container(&dir, 0, &acquire), 0);
    }
    assert_eq!(code(&dir.output(&["acquire", "host", "--ttl", "4s"])), 0);
    std::thread::sleep(Duration::from_secs(5));

    let run = ["run", "host", "--wait", "0s", "--", "true"];
    assert_eq!(run_in_container(&dir, -10, &run), 0);

    for offset in offsets {
        let run = [
            "run",
            &format!("job:{offset}"),
            "--wait",
            "0s",
            "--",
            "true",
        ];
        assert_eq!(run_in_container(&dir, offset, &run), 0, "{offset}");
    }
}

#[test]
fn container_whose_clock_is_ahead_respects_a_lease() {
    let dir = TestDir::new();
    assert_eq!(
        run_in_container(&dir, 0, &["acquire", "job", "--ttl", "10m"]),
        0
    );

    let run = [
        "run",
        "job",
        "--wait",
        "0s",
        "--busy-exit",
        "9",
        "--",
        "true",
    ];

    assert_eq!(run_in_container(&dir, 86_400, &run), 9);
}

#[test]
fn lease_of_a_container_has_the_same_length_everywhere() {
    let dir = TestDir::new();
    for (name, ttl) in [("short", "4s"), ("long", "10m")] {
        let acquire = ["acquire", name, "--ttl", ttl];
        assert_eq!(run_in_container(&dir, 86_400, &acquire), 0);
    }
    std::thread::sleep(Duration::from_secs(5));

    let attempt = |name| ["run", name, "--wait=0s", "--busy-exit=9", "--", "true"];

    assert_eq!(code(&dir.output(&attempt("short"))), 0);
    assert_eq!(code(&dir.output(&attempt("long"))), 9);
    assert_eq!(run_in_container(&dir, 2 * 86_400, &attempt("long")), 9);
}

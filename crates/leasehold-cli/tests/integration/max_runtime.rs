//! `leasehold run --max-runtime`.

use crate::support::{TestDir, code, err, out, wait_for_file};

#[test]
fn timeout_terminates_command_and_releases_lock() {
    let dir = TestDir::new();
    let options = [
        "run",
        "a",
        "--ttl",
        "1h",
        "--min-hold",
        "1h",
        "--max-runtime",
        "300ms",
    ];
    let script = "trap 'exit 0' TERM; sleep 300 & wait";

    let run = dir.output(&[&options[..], &["--report", "r", "--", "sh", "-c", script]].concat());

    assert_eq!(code(&run), 124, "{run:?}");
    assert!(
        err(&run).contains("--max-runtime 300ms is reached"),
        "{run:?}"
    );
    let report: serde_json::Value = serde_json::from_str(&dir.read("r")).unwrap();
    assert!(
        report["lost"].is_null() && report["release"] == "released",
        "{report}"
    );
    assert_eq!(
        out(&dir.output(&["inspect", "a"])),
        "a: free\n",
        "no cooldown after a timeout"
    );
}

#[test]
fn timeout_kills_command_even_if_leasehold_is_stopped() {
    let dir = TestDir::new();
    let script = "trap '' TERM; exec 9>tree; flock 9; touch up; sleep 300";
    let options = [
        "run",
        "a",
        "--ttl",
        "1h",
        "--max-runtime",
        "3s",
        "--grace",
        "100ms",
    ];
    let mut run = dir.start("run", &[&options[..], &["--", "sh", "-c", script]].concat());
    wait_for_file(&dir.path("up"));

    run.signal("STOP");

    assert_eq!(
        code(&dir.output(&["run", "b", "--", "flock", "-w", "30", "tree", "true"])),
        0
    );
    run.signal("CONT");
    assert_eq!(run.wait().code(), Some(124), "{}", dir.read("run.err"));
}

#[test]
fn timely_command_keeps_exit_code_and_zero_is_rejected() {
    let dir = TestDir::new();
    let run = |limit| code(&dir.output(&["run", "a", "--max-runtime", limit, "--", "false"]));

    assert_eq!([run("1h"), run("500000000000y"), run("0s")], [1, 1, 64]);
}

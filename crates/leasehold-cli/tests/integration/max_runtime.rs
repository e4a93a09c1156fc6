//! `leasehold run --max-runtime`.

use crate::support::{Place, code, err, out, until_exists};

#[test]
fn the_command_is_terminated_long_before_its_lease_expires_and_the_lock_is_released() {
    let place = Place::new();
    let options = ["run", "a", "--ttl", "1h", "--min-hold", "1h", "--max-runtime", "300ms"];
    let script = "trap 'exit 0' TERM; sleep 300 & wait";

    let run = place.output(&[&options[..], &["--report", "r", "--", "sh", "-c", script]].concat());

    assert_eq!(code(&run), 124, "{run:?}");
    assert!(err(&run).contains("--max-runtime 300ms is reached"), "{run:?}");
    let report: serde_json::Value = serde_json::from_str(&place.read("r")).unwrap();
    assert!(report["lost"].is_null() && report["release"] == "released", "{report}");
    assert_eq!(out(&place.output(&["inspect", "a"])), "a: free\n", "no cooldown after a timeout");
}

#[test]
fn a_command_that_ignores_sigterm_is_killed_even_while_leasehold_is_stopped() {
    let place = Place::new();
    let script = "trap '' TERM; exec 9>tree; flock 9; touch up; sleep 300";
    let options = ["run", "a", "--ttl", "1h", "--max-runtime", "3s", "--grace", "100ms"];
    let mut run = place.start("run", &[&options[..], &["--", "sh", "-c", script]].concat());
    until_exists(&place.path("up"));

    run.signal("STOP");

    assert_eq!(code(&place.output(&["run", "b", "--", "flock", "-w", "30", "tree", "true"])), 0);
    run.signal("CONT");
    assert_eq!(run.end().code(), Some(124), "{}", place.read("run.err"));
}

#[test]
fn a_command_that_finishes_in_time_keeps_its_exit_code_and_zero_is_refused() {
    let place = Place::new();
    let run = |limit| code(&place.output(&["run", "a", "--max-runtime", limit, "--", "false"]));

    assert_eq!([run("1h"), run("500000000000y"), run("0s")], [1, 1, 64]);
}

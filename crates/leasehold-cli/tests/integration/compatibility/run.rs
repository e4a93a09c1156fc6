//! The options, report and exit codes of `run`.

use crate::compatibility::{assert_keys, exit_code};
use crate::support::metrics::Metrics;
use crate::support::{TestDir, code, err, out, wait_for_file};
use serde_json::Value;

#[test]
fn run_accepts_all_options() {
    let place = TestDir::new();
    let script = "echo $LEASEHOLD_NAME $LEASEHOLD_CLAIM $LEASEHOLD_TOKEN
        $LEASEHOLD run a -q --wait 0s --report inner -- true
        exit 7";
    let words = [
        "run",
        "a",
        "--ttl",
        "30s",
        "--max-hold",
        "1h",
        "--min-hold",
        "0s",
    ];
    let more = [
        "--lock-delay",
        "0s",
        "--wait",
        "10s",
        "--busy-exit",
        "9",
        "--label",
        "mine",
    ];
    let last = [
        "--on-lost",
        "kill",
        "--grace",
        "5s",
        "--wait-tree",
        "--quiet",
    ];
    let files = [
        "--report",
        "outer",
        "--metrics-file",
        "run.prom",
        "--",
        "sh",
        "-c",
        script,
    ];

    let output = place.output(&[&words[..], &more, &last, &files].concat());

    assert_eq!((code(&output), err(&output).as_str()), (7, ""));
    let report = |file: &str| serde_json::from_str::<Value>(&place.read(file)).unwrap();
    let outer = report("outer");
    let found = format!(
        "a {} {}\n",
        outer["claim"].as_str().unwrap(),
        outer["token"]
    );
    assert_eq!(out(&output), found);
    assert_keys(
        &outer,
        "name asked_at granted_at waited_ms ended_at lost error",
    );
    assert_eq!(
        (&outer["command"]["exited"], &outer["exit_code"]),
        (&7.into(), &7.into())
    );
    assert_eq!(
        (&outer["joined"], &outer["release"]),
        (&false.into(), &"released".into())
    );
    assert_eq!(
        (&report("inner")["joined"], &report("inner")["claim"]),
        (&true.into(), &outer["claim"])
    );

    let metrics = Metrics::parse(&place.read("run.prom"));
    let metric = |what: &str| metrics.find(&format!("leasehold_run_{what}"), Some(("name", "a")));
    assert_eq!(["granted", "exit_code"].map(metric), [Some(1.0), Some(7.0)]);
    assert_eq!(["refused", "lost", "success"].map(metric), [Some(0.0); 3]);
    assert!(
        ["wait_seconds", "hold_seconds", "timestamp_seconds"]
            .map(metric)
            .iter()
            .all(Option::is_some)
    );
}

#[test]
fn exit_codes_are_stable() {
    let place = TestDir::new();
    let run = |words: &[&str]| code(&place.output(&[&["run", "a", "-q"], words].concat()));
    assert_eq!(run(&["--", "true"]), 0);
    assert_eq!(run(&["--", "sh", "-c", "kill -TERM $$"]), 143);
    assert_eq!(run(&["--", "no-such-command"]), 127);
    assert_eq!(run(&["--", "/etc/passwd"]), 126);
    assert_eq!(run(&["--ttl", "10", "--", "true"]), 64);
    assert_eq!(
        run(&["--url", "redis://127.0.0.1:1", "--wait", "0s", "--", "true"]),
        69
    );
    assert_eq!(run(&["--ttl", "1s", "--no-renew", "--", "sleep", "60"]), 70);
    let warned = [
        "--ttl",
        "4s",
        "--no-renew",
        "--on-lost",
        "warn",
        "--",
        "sh",
        "-c",
    ];
    assert_eq!(run(&[&warned[..], &["sleep 5; exit 9"]].concat()), 9);

    let mut holder = place.start(
        "holder",
        &["run", "a", "--", "sh", "-c", "touch up; sleep 60"],
    );
    wait_for_file(&place.path("up"));
    assert_eq!(run(&["--wait", "0s", "--", "true"]), 75);
    assert_eq!(run(&["--wait", "0s", "--busy-exit", "0", "--", "true"]), 0);
    holder.signal("TERM");
    assert_eq!(holder.wait().code(), Some(143));
}

#[test]
fn run_holds_several_locks() {
    let place = TestDir::new();
    let script = "echo $LEASEHOLD_NAME $LEASEHOLD_TOKEN
        $LEASEHOLD run a -q --wait 0s -- echo joined &&
        env -u LEASEHOLD_HELD $LEASEHOLD run a -q --wait 0s -- true";

    let output = place.output(&[
        "run", "b", "a", "--report", "report", "--", "sh", "-c", script,
    ]);

    assert_eq!(code(&output), 75, "{output:?}");
    let report: Value = serde_json::from_str(&place.read("report")).unwrap();
    assert_eq!(out(&output), format!("b {}\njoined\n", report["token"]));
    assert_eq!(report["name"], "b");
    assert_eq!(report["names"], serde_json::json!(["b", "a"]));
}

#[test]
fn reopen_options_cancel_cooldown() {
    let place = TestDir::new();

    assert_eq!(
        exit_code(&place, "run a --min-hold 1h --reopen-on-failure -- false"),
        1
    );
    assert_eq!(
        exit_code(
            &place,
            "run a --min-hold 1h --reopen-on-failure --wait 0s -- true"
        ),
        0
    );
    assert_eq!(exit_code(&place, "run a --wait 0s -- true"), 75);
    assert_eq!(exit_code(&place, "run a --wait 0s --reopen -- true"), 0);
}

#[test]
fn leave_tree_spares_background_processes() {
    let place = TestDir::new();
    let script = "(for i in $(seq 600); do test -e go && break; sleep 0.05; done; touch done) &";

    let mut run = place.start(
        "run",
        &["run", "a", "--leave-tree", "--", "sh", "-c", script],
    );

    assert_eq!(run.wait().code(), Some(0));
    assert_eq!(exit_code(&place, "run a --wait 0s -- touch go"), 0);
    wait_for_file(&place.path("done"));
}

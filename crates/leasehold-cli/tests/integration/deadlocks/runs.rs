//! Deadlocks between `leasehold run` commands, and waits for the lock of a process's own run.

use crate::support::metrics::ServeProcess;
use crate::support::{Process, TestDir, code, err, out, wait_for, wait_for_file};
use std::fs;
use std::thread::sleep;
use std::time::Duration;

const DEADLOCK: i32 = 76;

const OWN_RUN: &str = "\"a\" is held by the `leasehold run` that started this process";

/// Starts two runs whose scripts each run `inner` with the other's lock as `$1`.
fn start_crossed(dir: &TestDir, options: &[&str], inner: &str) -> [Process; 2] {
    let script = format!("touch $0; until [ -e $1 ]; do sleep 0.05; done; {inner}");
    [["a", "b"], ["b", "a"]].map(|[own, other]| {
        let command = ["--", "sh", "-c", &script, own, other];
        dir.start(own, &[&["run", own], options, &command].concat())
    })
}

#[test]
fn crossed_runs_end_with_one_victim_that_no_option_hides() {
    let dir = TestDir::new();
    let serve = ServeProcess::start(&dir, dir.leasehold(&["serve"]));
    let inner = "$LEASEHOLD run $1 -q --busy-exit 0 -- true; exit $?";

    let mut codes = start_crossed(&dir, &[], inner).map(|mut run| run.wait().code().unwrap());

    codes.sort_unstable();
    assert_eq!(codes, [0, DEADLOCK]);
    let errors = dir.read("a.err") + &dir.read("b.err");
    assert!(errors.contains("deadlock: this call waits for"), "{errors}");
    let victims = || (serve.metrics()).find("leasehold_store_deadlock_victims_total", None);
    wait_for("the victim", || (victims() > Some(0.0)).then_some(()));
    sleep(Duration::from_secs(3));
    assert_eq!(victims(), Some(1.0));
}

#[test]
fn run_with_several_names_blocks_those_that_it_has() {
    let dir = TestDir::new();
    let script = "touch held; until [ -e go ]; do sleep 0.05; done; exec $LEASEHOLD run a -- true";
    let outer = dir.start("outer", &["run", "b", "--", "sh", "-c", script]);
    wait_for_file(&dir.path("held"));
    let both = dir.start("both", &["run", "a", "b", "--", "true"]);
    wait_for("the wait", || dir.inspect("b")["waiters"].get(0).cloned());

    fs::write(dir.path("go"), "").unwrap();

    let mut codes = [outer, both].map(|mut run| run.wait().code().unwrap());
    codes.sort_unstable();
    assert_eq!(codes, [0, DEADLOCK]);
}

#[test]
fn cycle_that_can_end_by_itself_only_warns() {
    let cases: [(&[&str], &str); 4] = [
        (&[], "$LEASEHOLD run $1 --wait 1h -- true"),
        (&["--max-runtime", "1h"], "$LEASEHOLD run $1 -- true"),
        (&[], "timeout 3600 $LEASEHOLD run $1 -- true"),
        (
            &[],
            "$LEASEHOLD run $1 -- true & while :; do sleep 0.2; done",
        ),
    ];
    let dirs = cases.map(|_| TestDir::new());

    let cases = dirs.iter().zip(cases);
    let runs: Vec<_> = cases
        .map(|(dir, case)| start_crossed(dir, case.0, case.1))
        .collect();

    for (dir, mut runs) in dirs.iter().zip(runs) {
        for file in ["a.err", "b.err"] {
            wait_for("the warning", || {
                (dir.read(file).contains("warning: likely deadlock")).then_some(())
            });
        }
        assert!(runs.iter_mut().all(|run| !run.has_exited()));
        runs.iter().for_each(|run| run.signal("TERM"));
        runs.iter_mut().for_each(|run| _ = run.wait());
    }
}

#[test]
fn acquire_of_the_own_runs_lock_fails_at_once() {
    for wait in ["", "--wait 0s", "--wait 1h"] {
        let dir = TestDir::new();
        let script = format!("$LEASEHOLD acquire a {wait} -q --busy-exit 0; exit $?");

        let output = dir.output(&[
            "run",
            "a",
            "--max-runtime",
            "20s",
            "--",
            "sh",
            "-c",
            &script,
        ]);

        assert_eq!(code(&output), DEADLOCK, "{output:?}");
        assert!(err(&output).contains(OWN_RUN), "{output:?}");
    }
}

#[test]
fn nested_run_in_an_exhausted_pool_fails_at_once() {
    let dir = TestDir::new();
    let nest = |members| {
        let run = ["run", "gpu", "--any", members, "--max-runtime", "20s", "--"];
        let inner = [env!("CARGO_BIN_EXE_leasehold")];
        code(&dir.output(&[&run[..], &inner, &run, &["true"]].concat()))
    };

    assert_eq!([nest("0"), nest("0,1")], [DEADLOCK, 0]);
}

#[test]
fn spare_permit_or_other_store_is_no_deadlock() {
    let dir = TestDir::new();
    let inner = |options: &str| {
        let script = format!("$LEASEHOLD acquire a --wait 0s --ttl 1s {options}; exit $?");
        dir.output(&["run", "a", "--permits", "1/2", "--", "sh", "-c", &script])
    };

    for output in [inner("--permits 1/2"), inner("--url sqlite:other.db")] {
        assert_eq!(code(&output), 0, "{output:?}");
        assert!(!err(&output).contains(OWN_RUN), "{output:?}");
    }
}

#[test]
fn child_in_the_background_waits_for_its_run_with_a_warning() {
    let dir = TestDir::new();
    let script = "$LEASEHOLD acquire a > claim 2> log &
        until grep -q 'that run ends' log; do sleep 0.05; done";

    let output = dir.output(&["run", "a", "--leave-tree", "--", "sh", "-c", script]);

    assert_eq!(code(&output), 0, "{output:?}");
    wait_for("the grant", || {
        (!dir.read("claim").is_empty()).then_some(())
    });
    assert!(dir.read("log").contains(OWN_RUN), "{}", dir.read("log"));
}

#[test]
fn check_beside_other_work_of_the_run_is_busy() {
    let dir = TestDir::new();
    let script = "$LEASEHOLD acquire a --wait 0s 2>&1 | cat";

    let output = dir.output(&["run", "a", "--", "sh", "-c", script]);

    let text = out(&output);
    assert!(text.contains(&format!("warning: {OWN_RUN}")), "{text}");
    assert!(text.contains("a was not granted"), "{text}");
}

//! `release --claim` beside the commands that run under that claim.

use crate::support::{Process, TestDir, code, err, out, wait_for_file};
use serde_json::Value;

/// Logs its end, which takes a while after SIGTERM.
const STEP: &str = "trap 'sleep 0.5; echo stopped >>log; exit' TERM; touch $0
    until test -e done; do sleep 0.05; done";

fn acquire(dir: &TestDir) -> String {
    let output = dir.output(&["acquire", "a", "--ttl", "10m", "--json"]);
    let acquired: Value = serde_json::from_slice(&output.stdout).unwrap();
    acquired["claim"].as_str().unwrap().to_owned()
}

fn start_step(dir: &TestDir, claim: &str, name: &str) -> Process {
    let args = ["run", "a", "--claim", claim, "--", "sh", "-c", STEP, name];
    let step = dir.start(name, &args);
    wait_for_file(&dir.path(name));
    step
}

fn is_free(dir: &TestDir) -> bool {
    out(&dir.output(&["inspect", "a"])) == "a: free\n"
}

#[test]
fn lock_is_free_only_once_all_steps_have_stopped() {
    let dir = TestDir::new();
    let claim = acquire(&dir);
    let steps = ["first", "second"].map(|name| start_step(&dir, &claim, name));
    let mut next = dir.start("next", &["run", "a", "--", "sh", "-c", "echo next >>log"]);

    let released = dir.output(&["release", "a", "--claim", &claim]);

    assert_eq!((code(&released), &*out(&released)), (0, "released\n"));
    for mut step in steps {
        assert_eq!(step.wait().code(), Some(70));
    }
    assert_eq!(next.wait().code(), Some(0));
    assert_eq!(dir.read("log"), "stopped\nstopped\nnext\n");
}

#[test]
fn finished_steps_do_not_delay_a_release() {
    let dir = TestDir::new();
    let claim = acquire(&dir);
    let steps = ["first", "second"].map(|name| start_step(&dir, &claim, name));
    std::fs::write(dir.path("done"), "").unwrap();
    for mut step in steps {
        assert_eq!(step.wait().code(), Some(0));
    }

    let released = dir.output(&["release", "a", "--claim", &claim]);

    assert_eq!((code(&released), &*err(&released)), (0, ""));
    assert!(is_free(&dir));
}

#[test]
fn lock_of_a_killed_step_is_released() {
    let dir = TestDir::new();
    let claim = acquire(&dir);
    let mut step = start_step(&dir, &claim, "step");
    step.signal("KILL");
    step.wait();

    let released = dir.output(&["release", "a", "--claim", &claim]);

    assert_eq!(code(&released), 0, "{}", err(&released));
    assert!(is_free(&dir));
}

#[test]
fn step_may_release_its_own_lock() {
    let dir = TestDir::new();
    let claim = acquire(&dir);
    let binary = env!("CARGO_BIN_EXE_leasehold");
    let url = dir.url();

    // Like `sudo`, this removes the variables that the step has set.
    let release = [
        "env", "-i", binary, "release", "a", "--url", &url, "--claim", &claim,
    ];
    let output = dir.output(&[&["run", "a", "--claim", &claim, "--"][..], &release].concat());

    assert_eq!(out(&output), "released\n", "{}", err(&output));
    assert!(is_free(&dir));
}

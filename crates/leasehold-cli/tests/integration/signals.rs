//! Signals are forwarded to the command in every phase, and cancel a wait.

use crate::support::{Place, until, until_exists};
use leasehold_testkit::process::free_port;
use std::process::Command;
use std::time::{Duration, Instant};

fn waits_with(place: &Place, count: usize) -> Option<()> {
    (place.inspect("a")["waiters"].as_array()?.len() == count).then_some(())
}

#[test]
fn each_signal_reaches_the_command() {
    for signal in ["INT", "TERM", "HUP", "QUIT", "USR1", "USR2", "WINCH"] {
        let place = Place::new();
        let script = format!(
            "trap 'echo got {signal}; exit 9' {signal}; touch up; while :; do sleep 0.05; done"
        );
        let mut run = place.start("run", &["run", "a", "--", "sh", "-c", &script]);
        until_exists(&place.path("up"));
        run.signal(signal);
        assert_eq!(run.end().code(), Some(9), "{signal}");
        assert_eq!(place.read("run.out"), format!("got {signal}\n"));
        assert!(
            !place.read("run.err").contains("leasehold"),
            "{signal}: {}",
            place.read("run.err")
        );
    }
}

/// When a whole service is stopped, its holder and its waiter get SIGTERM at about the same time.
#[test]
fn a_signal_that_comes_with_the_grant_ends_the_command() {
    let stop_both = || {
        let place = Place::new();
        for delay in [2, 4, 6, 8, 10, 12] {
            let up = format!("touch up{delay}; exec sleep 60");
            let mut holder = place.start("holder", &["run", "a", "--", "sh", "-c", &up]);
            until_exists(&place.path(&format!("up{delay}")));
            let mut waiter = place.start("waiter", &["run", "a", "--", "sleep", "60"]);
            until("the waiter", || waits_with(&place, 1));
            holder.signal("TERM");
            std::thread::sleep(Duration::from_millis(delay));
            waiter.signal("TERM");
            assert_eq!((holder.end().code(), waiter.end().code()), (Some(143), Some(143)));
        }
    };
    std::thread::scope(|scope| {
        (0..8).for_each(|_| drop(scope.spawn(stop_both)));
    });
}

#[test]
fn a_signal_that_ends_the_command_is_128_more() {
    let place = Place::new();
    let mut run = place.start("run", &["run", "a", "--", "sh", "-c", "touch up; exec sleep 60"]);
    until_exists(&place.path("up"));
    run.signal("TERM");
    assert_eq!(run.end().code(), Some(143));
    assert!(place.inspect("a")["holders"].as_array().unwrap().is_empty());
}

#[test]
fn a_signal_reaches_the_grandchildren_in_the_commands_group() {
    let place = Place::new();
    let script = "sh -c 'trap \"echo below > below; exit\" TERM; touch up; while :; do sleep 0.05; done'; true";
    let mut run = place.start("run", &["run", "a", "--", "sh", "-c", script]);
    until_exists(&place.path("up"));
    run.signal("TERM");
    run.end();
    assert_eq!(place.read("below"), "below\n");
}

#[test]
fn the_command_may_take_its_time_after_a_signal() {
    let place = Place::new();
    let script = "trap 'sleep 4; exit 4' TERM; touch up; while :; do sleep 0.05; done";
    let mut run = place.start("run", &["run", "a", "--ttl", "3s", "--", "sh", "-c", script]);
    until_exists(&place.path("up"));
    run.signal("TERM");
    assert_eq!(run.end().code(), Some(4), "{}", place.read("run.err"));
}

#[test]
fn a_signal_ends_the_wait_at_once_and_withdraws_the_claim() {
    for (signal, expected) in [("INT", 130), ("TERM", 143), ("HUP", 129)] {
        let place = Place::new();
        place.output(&["acquire", "a", "--ttl", "1m"]);
        for words in [&["run", "a", "--", "true"][..], &["acquire", "a"]] {
            let mut waiter = place.start("waiter", words);
            until("the waiter", || waits_with(&place, 1));
            let begun = Instant::now();
            waiter.signal(signal);
            assert_eq!(waiter.end().code(), Some(expected), "{words:?}");
            assert!(begun.elapsed() < Duration::from_secs(5));
            assert_eq!(waits_with(&place, 0), Some(()), "{words:?}");
        }
    }
}

#[test]
fn a_signal_ends_the_wait_for_a_store_that_is_down() {
    let place = Place::new();
    let port = free_port();
    let mut waiter = place.start(
        "waiter",
        &["run", "a", "--url", &format!("redis://127.0.0.1:{port}"), "--", "true"],
    );
    until("the first message", || {
        place.read("waiter.err").contains("waiting for the store").then_some(())
    });
    waiter.signal("TERM");
    assert_eq!(waiter.end().code(), Some(143));
}

#[test]
fn an_ignored_hangup_stays_ignored() {
    let place = Place::new();
    let script = "trap '' HUP; exec $LEASEHOLD run a -- sh -c 'touch up; until [ -e go ]; do sleep 0.05; done; exit 6'";
    let mut shell = Command::new("sh");
    shell
        .args(["-c", script])
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"))
        .env("LEASEHOLD_URL", place.url());
    shell.current_dir(place.path(""));
    let mut run = place.start_command("run", shell);
    until_exists(&place.path("up"));
    run.signal("HUP");
    std::thread::sleep(Duration::from_millis(200));
    std::fs::write(place.path("go"), "").unwrap();
    assert_eq!(run.end().code(), Some(6));
}

#[test]
fn signals_to_the_keeper_do_not_keep_it_from_its_duty() {
    let place = Place::new();
    let script = "trap '' TERM INT HUP; touch up; sleep 4; exit 8";
    let mut run = place.start("run", &["run", "a", "--ttl", "3s", "--", "sh", "-c", script]);
    until_exists(&place.path("up"));
    for signal in ["TERM", "INT", "HUP", "USR1", "ALRM", "PIPE", "CHLD"] {
        crate::support::send(run.only_child(), signal);
    }
    assert_eq!(run.end().code(), Some(8), "{}", place.read("run.err"));
}

/// GitHub's runner cancels a step by signalling only the step's shell.
#[test]
fn a_cancelled_step_of_each_github_recipe_signals_its_command_and_frees_the_lock() {
    let recipes = [
        include_str!("../../../../docs/guides/recipes.md"),
        include_str!("../../../../docs/guides/recipes-ci.md"),
    ];
    let steps = recipes.iter().flat_map(|text| text.lines());
    let steps: Vec<&str> = steps.filter_map(|line| line.strip_prefix("        run: ")).collect();
    assert!(steps.iter().all(|step| step.starts_with("exec leasehold ")), "{steps:?}");
    let (step, _) = steps.last().unwrap().split_once(" -- ").unwrap();
    let place = Place::new();
    let command = "sh -c 'trap \"touch term; exit 1\" TERM; touch up; sleep 300 & wait'";
    let step = step.replacen("leasehold", env!("CARGO_BIN_EXE_leasehold"), 1);
    std::fs::write(place.path("step"), format!("{step} -- {command}\n")).unwrap();
    let mut shell = Command::new("bash");
    shell.args(["-e", "step"]).current_dir(place.path("")).env("LEASEHOLD_URL", place.url());
    let mut shell = place.start_command("step", shell);
    until_exists(&place.path("up"));

    shell.signal("TERM");

    assert_eq!(shell.end().code(), Some(1));
    assert!(place.path("term").exists());
    assert_eq!(place.output(&["list", "--json"]).stdout, b"[]\n");
}

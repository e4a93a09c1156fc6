//! Nested runs: an inner run joins a lock that the outer run holds, and acquires any other lock.

use crate::support::{Place, code, err, out, until, until_exists};
use std::time::{Duration, Instant};

#[test]
fn a_nested_run_of_the_same_lock_joins_with_the_same_token() {
    let place = Place::new();
    let script = "echo $LEASEHOLD_TOKEN $LEASEHOLD_CLAIM; \
        $LEASEHOLD run a --wait 0s --report inner -- sh -c 'echo $LEASEHOLD_TOKEN $LEASEHOLD_CLAIM; \
        $LEASEHOLD run a --wait 0s -- sh -c \"echo \\$LEASEHOLD_TOKEN \\$LEASEHOLD_CLAIM; exit 3\"'";
    let output = place.output(&["run", "a", "--", "sh", "-c", script]);
    assert_eq!(code(&output), 3, "{output:?}");
    let text = out(&output);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 3, "{text}");
    assert!(lines.iter().all(|line| *line == lines[0]), "{text}");
    let inner: serde_json::Value = serde_json::from_str(&place.read("inner")).unwrap();
    assert_eq!(
        (&inner["joined"], &inner["release"], &inner["exit_code"]),
        (&true.into(), &"joined".into(), &3.into())
    );
}

#[test]
fn an_inner_run_of_another_lock_acquires_it_and_both_can_be_joined() {
    let place = Place::new();
    let script = "$LEASEHOLD run b -- sh -c '$LEASEHOLD run a --wait 0s -- true && $LEASEHOLD run b --wait 0s -- true && \
        $LEASEHOLD list --json'";
    let output = place.output(&["run", "a", "--", "sh", "-c", script]);
    assert_eq!(code(&output), 0, "{output:?}");
    let seen: serde_json::Value = serde_json::from_str(&out(&output)).unwrap();
    assert_eq!((&seen[0]["name"], &seen[1]["name"]), (&"a".into(), &"b".into()));
}

#[test]
fn the_same_name_in_another_store_is_another_lock() {
    let place = Place::new();
    let script = "$LEASEHOLD run a --wait 0s --url sqlite:other.db --report inner -- true";
    let output = place.output(&["run", "a", "--", "sh", "-c", script]);
    assert_eq!(code(&output), 0, "{output:?}");
    let inner: serde_json::Value = serde_json::from_str(&place.read("inner")).unwrap();
    assert_eq!(inner["joined"], false);
}

#[test]
fn the_same_store_by_a_relative_path_is_the_same_store() {
    let place = Place::new();
    let output = place.output(&[
        "run",
        "a",
        "--",
        "sh",
        "-c",
        "$LEASEHOLD run a --url sqlite:locks.db --wait 0s -- echo in",
    ]);
    assert_eq!(out(&output), "in\n", "{output:?}");
}

#[test]
fn the_outer_run_releases_only_when_its_last_joiner_has_ended() {
    let place = Place::new();
    let script = "$LEASEHOLD run a -- sh -c 'touch in; sleep 2; touch late' & until [ -e in ]; do sleep 0.05; done; exit 5";
    let mut outer = place.start("outer", &["run", "a", "--ttl", "1s", "--", "sh", "-c", script]);
    until_exists(&place.path("in"));
    let output = place.output(&["run", "a", "--", "ls", "late"]);
    assert_eq!(
        (out(&output).as_str(), err(&output).contains("held by")),
        ("late\n", true),
        "{output:?}"
    );
    assert_eq!(outer.end().code(), Some(5), "{}", place.read("outer.err"));
}

#[test]
fn a_run_outside_of_the_tree_does_not_join_whatever_its_environment_says() {
    let place = Place::new();
    let script = "echo \"$LEASEHOLD_HELD\" > held; touch up; until [ -e go ]; do sleep 0.05; done";
    let mut outer = place.start("outer", &["run", "a", "--", "sh", "-c", script]);
    until_exists(&place.path("up"));

    let mut other = place.leasehold(&["run", "a", "--wait", "0s", "--", "true"]);
    let output = other.env("LEASEHOLD_HELD", place.read("held")).output().unwrap();

    assert_eq!(code(&output), 75, "{output:?}");
    std::fs::write(place.path("go"), "").unwrap();
    assert_eq!(outer.end().code(), Some(0), "{}", place.read("outer.err"));
}

#[test]
fn an_inner_run_ends_with_the_lock_of_the_outer_run() {
    let place = Place::new();
    let script = "$LEASEHOLD run a -- bash -c 'exec 9>tree; flock 9; trap \"\" TERM; touch in; while :; do sleep 0.05; done'";
    let mut outer = place.start("outer", &["run", "a", "--ttl", "3s", "--", "sh", "-c", script]);
    until_exists(&place.path("in"));
    let mut rival = place.start("waiter", &["run", "a", "--", "flock", "-n", "tree", "true"]);
    until("the waiter", || (place.inspect("a")["waiters"].as_array()?.len() == 1).then_some(()));

    assert_eq!(code(&place.output(&["release", "a", "--force"])), 0);

    assert_eq!(rival.end().code(), Some(0), "{}", place.read("waiter.err"));
    assert_eq!(outer.end().code(), Some(70), "{}", place.read("outer.err"));
}

#[test]
fn an_inner_run_watches_the_lock_itself_if_the_outer_run_only_warns() {
    let place = Place::new();
    let script = "$LEASEHOLD run a --report inner -- sh -c 'touch in; sleep 60'; echo $? > code";
    let words = ["run", "a", "--ttl", "3s", "--on-lost", "warn", "--", "sh", "-c", script];
    let mut outer = place.start("outer", &words);
    until_exists(&place.path("in"));

    assert_eq!(code(&place.output(&["release", "a", "--force"])), 0);

    assert_eq!(outer.end().code(), Some(0), "{}", place.read("outer.err"));
    assert_eq!(place.read("code"), "70\n", "{}", place.read("outer.err"));
    assert!(place.read("inner").contains("\"joined\": true"), "{}", place.read("inner"));
}

#[test]
fn nobody_joins_a_lock_that_is_lost() {
    let place = Place::new();
    // On SIGTERM the command starts an inner run, which could continue for the grace period.
    let script = "trap '$LEASEHOLD run a --wait 0s -- touch joined; exit' TERM; touch in; while :; do sleep 0.05; done";
    let words = ["run", "a", "--ttl", "30s", "--grace", "9s", "--", "bash", "-c", script];
    let mut outer = place.start("outer", &words);
    until_exists(&place.path("in"));
    let mut rival = place.start("waiter", &["run", "a", "--", "sh", "-c", "touch next; sleep 2"]);
    until("the waiter", || (place.inspect("a")["waiters"].as_array()?.len() == 1).then_some(()));

    assert_eq!(code(&place.output(&["release", "a", "--force", "--now"])), 0);

    assert_eq!(outer.end().code(), Some(70), "{}", place.read("outer.err"));
    assert!(!place.path("joined").exists());
    assert_eq!(rival.end().code(), Some(0), "{}", place.read("waiter.err"));
}

#[test]
fn after_a_loss_that_the_outer_run_only_reports_an_inner_run_acquires_the_lock_anew() {
    let place = Place::new();
    let script = "touch in; until [ -e go ]; do sleep 0.05; done; $LEASEHOLD run a -- touch again";
    let words = ["run", "a", "--ttl", "3s", "--on-lost", "warn", "--", "sh", "-c", script];
    let mut outer = place.start("outer", &words);
    until_exists(&place.path("in"));
    assert_eq!(code(&place.output(&["release", "a", "--force", "--now"])), 0);
    until("the outer run's warning", || place.read("outer.err").contains("lost").then_some(()));
    std::fs::write(place.path("go"), "").unwrap();
    assert_eq!(outer.end().code(), Some(0), "{}", place.read("outer.err"));
    assert!(place.path("again").exists());
}

#[test]
fn an_inner_run_ends_its_command_when_the_outer_run_and_its_keeper_are_killed() {
    let place = Place::new();
    let script = "$LEASEHOLD run a --report inner -- sh -c 'touch in; sleep 60' & wait";
    let outer = place.start("outer", &["run", "a", "--ttl", "1m", "--", "sh", "-c", script]);
    until_exists(&place.path("in"));

    // A stopped run cannot notice the death of its keeper.
    outer.signal("STOP");
    crate::support::send(outer.only_child(), "KILL");
    outer.signal("KILL");

    until_exists(&place.path("inner"));
    let inner: serde_json::Value = serde_json::from_str(&place.read("inner")).unwrap();
    assert_eq!(
        (&inner["lost"], &inner["exit_code"]),
        (&"the outer run is gone".into(), &70.into())
    );
}

#[test]
fn a_joiner_ends_its_command_in_time_when_the_outer_run_is_killed() {
    let place = Place::new();
    let script = "$LEASEHOLD run a -- bash -c 'exec 9>tree; flock 9; trap \"\" TERM; touch in; while :; do sleep 0.05; done'";
    let outer = place.start("outer", &["run", "a", "--ttl", "1s", "--", "sh", "-c", script]);
    until_exists(&place.path("in"));
    let mut rival = place.start("waiter", &["run", "a", "--", "flock", "-n", "tree", "true"]);
    until("the waiter", || (place.inspect("a")["waiters"].as_array()?.len() == 1).then_some(()));
    outer.signal("KILL");
    assert_eq!(rival.end().code(), Some(0), "{}", place.read("waiter.err"));
}

#[test]
fn what_was_held_by_a_run_that_is_gone_is_acquired_anew() {
    let place = Place::new();
    let held = out(&place.output(&["run", "a", "--", "sh", "-c", "echo \"$LEASEHOLD_HELD\""]));
    for text in [held.as_str(), "nonsense", "[]", "[{\"name\":1}]"] {
        let begun = Instant::now();
        let output = place
            .leasehold(&["run", "a", "--report", "report", "--", "true"])
            .env("LEASEHOLD_HELD", text)
            .output()
            .unwrap();
        assert_eq!((code(&output), err(&output).as_str()), (0, ""), "{text}");
        assert!(place.read("report").contains("\"joined\": false"));
        assert!(begun.elapsed() < Duration::from_secs(5));
    }
}

/// An inner run of release `f572e2c` looks for the FNV-1a hash of the literal URL.
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn an_earlier_release_finds_the_lock_by_a_url_without_a_database() {
    let place = Place::new();
    let server = crate::support::server::Server::start(&place, &[]);
    let url = server.url();
    let hash = url.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let is_found = |options: &[&str]| {
        let words = [&["run", "a", "--url", &url], options, &["--", "printenv", "LEASEHOLD_HELD"]];
        let output = place.output(&words.concat());
        let held: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout).unwrap();
        held.iter().any(|lock| lock["name"] == "a" && lock["store"] == format!("{hash:016x}"))
    };

    assert!(is_found(&[]));
    assert!(!is_found(&["--shared"]), "it would mistake a shared hold for an exclusive one");
}

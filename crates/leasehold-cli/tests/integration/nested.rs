//! Nested runs: an inner run joins a lock that the outer run holds, and acquires any other lock.

use crate::support::{TestDir, code, err, out, wait_for, wait_for_file};
use leasehold_testkit::postgres::PostgresServer;
use std::time::{Duration, Instant};

#[test]
fn inner_run_of_same_lock_joins_with_same_token() {
    let dir = TestDir::new();
    let script = "echo $LEASEHOLD_TOKEN $LEASEHOLD_CLAIM; \
        $LEASEHOLD run a --wait 0s --report inner -- sh -c 'echo $LEASEHOLD_TOKEN $LEASEHOLD_CLAIM; \
        $LEASEHOLD run a --wait 0s -- sh -c \"echo \\$LEASEHOLD_TOKEN \\$LEASEHOLD_CLAIM; exit 3\"'";
    let output = dir.output(&["run", "a", "--", "sh", "-c", script]);
    assert_eq!(code(&output), 3, "{output:?}");
    let text = out(&output);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 3, "{text}");
    assert!(lines.iter().all(|line| *line == lines[0]), "{text}");
    let inner: serde_json::Value = serde_json::from_str(&dir.read("inner")).unwrap();
    assert_eq!(
        (&inner["joined"], &inner["release"], &inner["exit_code"]),
        (&true.into(), &"joined".into(), &3.into())
    );
}

#[test]
fn inner_run_acquires_other_lock_and_both_can_be_joined() {
    let dir = TestDir::new();
    let script = "$LEASEHOLD run b -- sh -c '$LEASEHOLD run a --wait 0s -- true && $LEASEHOLD run b --wait 0s -- true && \
        $LEASEHOLD list --json'";
    let output = dir.output(&["run", "a", "--", "sh", "-c", script]);
    assert_eq!(code(&output), 0, "{output:?}");
    let locks: serde_json::Value = serde_json::from_str(&out(&output)).unwrap();
    assert_eq!(
        (&locks[0]["name"], &locks[1]["name"]),
        (&"a".into(), &"b".into())
    );
}

#[test]
fn recipe_runs_one_job_queues_one_and_skips_others() {
    let recipes = include_str!("../../../../docs/guides/recipes.md");
    let (_, section) = recipes.split_once("## One runs, one waits").unwrap();
    let (_, block) = section.split_once("```text\n").unwrap();
    let (recipe, _) = block.split_once("```").unwrap();
    let run = concat!(env!("CARGO_BIN_EXE_leasehold"), " run");
    let script = recipe
        .replace("leasehold run", run)
        .replace("/etc/leasehold/url", "url")
        .replace("./sync.sh", "sh job");

    let dir = TestDir::new();
    let job = "echo start >> log; touch up; until [ -e go ]; do sleep 0.05; done; echo end >> log";
    std::fs::write(dir.path("job"), job).unwrap();
    std::fs::write(dir.path("url"), dir.url()).unwrap();
    let trigger = |name| dir.start_command(name, dir.command("sh", &["-c", &script]));

    let mut running = trigger("running");
    wait_for_file(&dir.path("up"));
    let mut waiting = trigger("waiting");
    wait_for("the second run to queue", || {
        out(&dir.output(&["inspect", "sync"]))
            .contains("waits")
            .then_some(())
    });
    for name in ["third", "fourth"] {
        assert_eq!(trigger(name).wait().code(), Some(0));
    }
    assert_eq!(dir.read("log"), "start\n");

    std::fs::write(dir.path("go"), "").unwrap();

    assert_eq!(running.wait().code(), Some(0));
    assert_eq!(waiting.wait().code(), Some(0));
    assert_eq!(dir.read("log"), "start\nend\nstart\nend\n");
}

#[test]
fn same_name_in_another_store_is_not_joined() {
    let dir = TestDir::new();
    let script = "$LEASEHOLD run a --wait 0s --url sqlite:other.db --report inner -- true";
    let output = dir.output(&["run", "a", "--", "sh", "-c", script]);
    assert_eq!(code(&output), 0, "{output:?}");
    let inner: serde_json::Value = serde_json::from_str(&dir.read("inner")).unwrap();
    assert_eq!(inner["joined"], false);
}

#[test]
fn at_sign_in_an_option_does_not_make_two_stores_one() {
    let dir = TestDir::new();
    let server = PostgresServer::start();
    server.query("CREATE ROLE \"me@corp\" LOGIN SUPERUSER");
    server.query("CREATE DATABASE one");
    server.query("CREATE DATABASE two");
    let url = |database| {
        let port = server.port();
        format!("postgres://127.0.0.1:{port}/{database}?user=me@corp")
    };
    let joins_run_on_one = |database| {
        let inner = "$LEASEHOLD run a --wait 0s --url \"$0\" --report inner -- true";
        let outer_url = url("one");
        let inner_url = url(database);
        let output = dir.output(&[
            "run", "a", "--url", &outer_url, "--", "sh", "-c", inner, &inner_url,
        ]);
        assert_eq!(code(&output), 0, "{output:?}");
        let report: serde_json::Value = serde_json::from_str(&dir.read("inner")).unwrap();
        report["joined"] == true
    };

    assert!(joins_run_on_one("one"));
    assert!(!joins_run_on_one("two"));
}

#[test]
fn relative_path_to_same_store_is_joined() {
    let dir = TestDir::new();
    let output = dir.output(&[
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
fn outer_run_releases_only_after_last_inner_run_exits() {
    let dir = TestDir::new();
    let script = "$LEASEHOLD run a -- sh -c 'touch in; sleep 5; touch late' & until [ -e in ]; do sleep 0.05; done; exit 5";
    let mut outer = dir.start(
        "outer",
        &[
            "run", "a", "--ttl", "4s", "--grace", "100ms", "--", "sh", "-c", script,
        ],
    );
    wait_for_file(&dir.path("in"));

    let output = dir.output(&["run", "a", "--", "ls", "late"]);

    assert_eq!(
        (out(&output).as_str(), err(&output).contains("held by")),
        ("late\n", true),
        "{output:?}"
    );
    assert_eq!(outer.wait().code(), Some(5), "{}", dir.read("outer.err"));
}

#[test]
fn run_outside_process_tree_never_joins() {
    let dir = TestDir::new();
    let script = "echo \"$LEASEHOLD_HELD\" > held; touch up; until [ -e go ]; do sleep 0.05; done";
    let mut outer = dir.start("outer", &["run", "a", "--", "sh", "-c", script]);
    wait_for_file(&dir.path("up"));

    let mut other = dir.leasehold(&["run", "a", "--wait", "0s", "--", "true"]);
    let output = other
        .env("LEASEHOLD_HELD", dir.read("held"))
        .output()
        .unwrap();

    assert_eq!(code(&output), 75, "{output:?}");
    std::fs::write(dir.path("go"), "").unwrap();
    assert_eq!(outer.wait().code(), Some(0), "{}", dir.read("outer.err"));
}

#[test]
fn inner_run_is_terminated_when_outer_lock_is_lost() {
    let dir = TestDir::new();
    let script = "$LEASEHOLD run a -- bash -c 'exec 9>tree; flock 9; trap \"\" TERM; touch in; while :; do sleep 0.05; done'";
    let mut outer = dir.start(
        "outer",
        &["run", "a", "--ttl", "10s", "--", "sh", "-c", script],
    );
    wait_for_file(&dir.path("in"));
    let mut waiter = dir.start("waiter", &["run", "a", "--", "flock", "-n", "tree", "true"]);
    wait_for("the waiter", || {
        (dir.inspect("a")["waiters"].as_array()?.len() == 1).then_some(())
    });

    assert_eq!(code(&dir.output(&["release", "a", "--force"])), 0);

    assert_eq!(waiter.wait().code(), Some(0), "{}", dir.read("waiter.err"));
    assert_eq!(outer.wait().code(), Some(70), "{}", dir.read("outer.err"));
}

#[test]
fn inner_run_detects_loss_if_outer_run_only_warns() {
    let dir = TestDir::new();
    let script = "$LEASEHOLD run a --report inner -- sh -c 'touch in; sleep 60'; echo $? > code";
    let args = [
        "run",
        "a",
        "--ttl",
        "10s",
        "--on-lost",
        "warn",
        "--",
        "sh",
        "-c",
        script,
    ];
    let mut outer = dir.start("outer", &args);
    wait_for_file(&dir.path("in"));

    assert_eq!(code(&dir.output(&["release", "a", "--force"])), 0);

    assert_eq!(outer.wait().code(), Some(0), "{}", dir.read("outer.err"));
    assert_eq!(dir.read("code"), "70\n", "{}", dir.read("outer.err"));
    assert!(
        dir.read("inner").contains("\"joined\": true"),
        "{}",
        dir.read("inner")
    );
}

#[test]
fn lost_lock_cannot_be_joined() {
    let dir = TestDir::new();
    // On SIGTERM the command starts an inner run, which could continue for the grace period.
    let script = "trap '$LEASEHOLD run a --wait 0s -- touch joined; exit' TERM; touch in; while :; do sleep 0.05; done";
    let args = [
        "run", "a", "--ttl", "30s", "--grace", "9s", "--", "bash", "-c", script,
    ];
    let mut outer = dir.start("outer", &args);
    wait_for_file(&dir.path("in"));
    let mut waiter = dir.start(
        "waiter",
        &["run", "a", "--", "sh", "-c", "touch next; sleep 2"],
    );
    wait_for("the waiter", || {
        (dir.inspect("a")["waiters"].as_array()?.len() == 1).then_some(())
    });

    assert_eq!(code(&dir.output(&["release", "a", "--force", "--now"])), 0);

    assert_eq!(outer.wait().code(), Some(70), "{}", dir.read("outer.err"));
    assert!(!dir.path("joined").exists());
    assert_eq!(waiter.wait().code(), Some(0), "{}", dir.read("waiter.err"));
}

#[test]
fn inner_run_reacquires_after_outer_run_warns_of_loss() {
    let dir = TestDir::new();
    let script = "touch in; until [ -e go ]; do sleep 0.05; done; $LEASEHOLD run a -- touch again";
    let args = [
        "run",
        "a",
        "--ttl",
        "10s",
        "--on-lost",
        "warn",
        "--",
        "sh",
        "-c",
        script,
    ];
    let mut outer = dir.start("outer", &args);

    wait_for_file(&dir.path("in"));
    assert_eq!(code(&dir.output(&["release", "a", "--force", "--now"])), 0);

    wait_for("the outer run's warning", || {
        dir.read("outer.err").contains("lost").then_some(())
    });
    std::fs::write(dir.path("go"), "").unwrap();
    assert_eq!(outer.wait().code(), Some(0), "{}", dir.read("outer.err"));
    assert!(dir.path("again").exists());
}

#[test]
fn inner_run_stops_if_outer_run_and_keeper_are_killed() {
    let dir = TestDir::new();
    let script = "$LEASEHOLD run a --report inner -- sh -c 'touch in; sleep 60' & wait";
    let outer = dir.start(
        "outer",
        &["run", "a", "--ttl", "1m", "--", "sh", "-c", script],
    );
    wait_for_file(&dir.path("in"));

    // A stopped run cannot notice the death of its keeper.
    outer.signal("STOP");
    crate::support::send_signal(outer.only_child(), "KILL");
    outer.signal("KILL");

    wait_for_file(&dir.path("inner"));
    let inner: serde_json::Value = serde_json::from_str(&dir.read("inner")).unwrap();
    assert_eq!(
        (&inner["lost"], &inner["exit_code"]),
        (&"the outer run is gone".into(), &70.into())
    );
}

#[test]
fn inner_command_is_killed_in_time_if_outer_run_is_killed() {
    let dir = TestDir::new();
    let script = "$LEASEHOLD run a -- bash -c 'exec 9>tree; flock 9; trap \"\" TERM; touch in; while :; do sleep 0.05; done'";
    let outer = dir.start(
        "outer",
        &["run", "a", "--ttl", "10s", "--", "sh", "-c", script],
    );
    wait_for_file(&dir.path("in"));
    let mut waiter = dir.start("waiter", &["run", "a", "--", "flock", "-n", "tree", "true"]);
    wait_for("the waiter", || {
        (dir.inspect("a")["waiters"].as_array()?.len() == 1).then_some(())
    });
    outer.signal("KILL");
    assert_eq!(waiter.wait().code(), Some(0), "{}", dir.read("waiter.err"));
}

#[test]
fn stale_or_invalid_held_variable_is_ignored() {
    let dir = TestDir::new();
    let held = out(&dir.output(&["run", "a", "--", "sh", "-c", "echo \"$LEASEHOLD_HELD\""]));
    for text in [held.as_str(), "nonsense", "[]", "[{\"name\":1}]"] {
        let started = Instant::now();
        let output = dir
            .leasehold(&["run", "a", "--report", "report", "--", "true"])
            .env("LEASEHOLD_HELD", text)
            .output()
            .unwrap();
        assert_eq!((code(&output), err(&output).as_str()), (0, ""), "{text}");
        assert!(dir.read("report").contains("\"joined\": false"));
        assert!(started.elapsed() < Duration::from_secs(5));
    }
}

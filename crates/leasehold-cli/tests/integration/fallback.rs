//! The CLI with a fallback: Redis dies, and each command continues on the database.

use crate::support::server::Server;
use crate::support::{TestDir, code, err, out, wait_for};
use leasehold_testkit::postgres::PostgresServer;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

/// Shorter than the default of one minute.
const ACCESS_LEASE_TTL: Duration = Duration::from_secs(6);

#[test]
fn commands_use_database_when_redis_dies() {
    let dir = TestDir::new();
    let database = PostgresServer::start();
    let redis = Server::start(&dir, &[]);
    let url = redis.plain_url();
    let fallback = format!(
        "{}?access_lease_ms={}",
        database.url(),
        ACCESS_LEASE_TTL.as_millis()
    );
    let leasehold = |args: &[&str]| -> Command {
        let mut command = dir.leasehold(args);
        command
            .env("LEASEHOLD_URL", &url)
            .env("LEASEHOLD_FALLBACK", &fallback);
        command
    };
    // The short grace period lets a lease this short survive a stall.
    let run = |name: &str, command: &[&str]| {
        leasehold(
            &[
                &["run", name, "--ttl", "4s", "--grace", "100ms", "--"],
                command,
            ]
            .concat(),
        )
    };
    let next_token = || {
        let output = run("a", &["sh", "-c", "echo $LEASEHOLD_TOKEN"])
            .output()
            .unwrap();
        assert_eq!(code(&output), 0, "{}", err(&output));
        out(&output).trim().parse::<u64>().unwrap()
    };
    let first = next_token();
    let doctor = || {
        leasehold(&["doctor", "--verbose"])
            .env("LEASEHOLD_FALLBACK", database.url())
            .output()
            .unwrap()
    };
    assert_prints(&doctor(), "0 of 1021 changes of store are used");
    let rejected = leasehold(&["acquire", "a"]).output().unwrap();
    assert_prints(&rejected, "cannot outlive its process");
    assert_eq!(code(&rejected), 64);

    // A killed process keeps its access lease until it expires.
    let killed = dir.start_command("dead", run("b", &["sleep", "60"]));
    killed.only_child();
    wait_for("the lock", || {
        out(&leasehold(&["list"]).output().unwrap())
            .contains("b ")
            .then_some(())
    });
    killed.signal("KILL");
    drop(redis);
    let started = Instant::now();
    let second = next_token();
    assert!(
        second >> 53 > first >> 53,
        "not a token from the database: {first} {second}"
    );
    assert!(
        started.elapsed() < ACCESS_LEASE_TTL * 4,
        "it took {:?}",
        started.elapsed()
    );

    let mut holder = dir.start_command("held", run("c", &["sleep", "60"]));
    wait_for("the lock", || {
        out(&leasehold(&["list"]).output().unwrap())
            .contains("c ")
            .then_some(())
    });
    let inspected = out(&leasehold(&["inspect", "c"]).output().unwrap());
    assert!(inspected.contains(&holder.pid().to_string()), "{inspected}");
    assert_prints(&doctor(), "the first store cannot be reached from here");
    let names = database.query("SELECT name FROM leasehold.lock").join(" ");
    assert!(!names.contains("doctor"), "{names}");
    assert_eq!(
        code(&leasehold(&["release", "--force", "c"]).output().unwrap()),
        0
    );
    assert_eq!(holder.wait().code(), Some(70), "{}", dir.read("held.err"));

    let local = leasehold(&[
        "run",
        "d",
        "--fallback",
        "local-unsafe",
        "--",
        "sleep",
        "0.5",
    ])
    .output()
    .unwrap();
    assert_prints(&local, "d excludes no other process");
    assert_eq!(code(&local), 0);
}

fn assert_prints(output: &Output, text: &str) {
    let printed = out(output) + &err(output);
    assert!(printed.contains(text), "{printed}");
}

//! The CLI with a fallback: Redis dies, and each command continues on the database.

use crate::support::server::Server;
use crate::support::{Place, code, err, out, until};
use leasehold_testkit::postgres::PostgresServer;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

/// Shorter than the default of one minute.
const ACCESS_LEASE: Duration = Duration::from_secs(4);

#[test]
fn commands_go_on_with_the_database_when_redis_dies() {
    let (place, database) = (Place::new(), PostgresServer::start());
    let redis = Server::start(&place, &[]);
    let (url, fallback) =
        (redis.url(), format!("{}?access_lease_ms={}", database.url(), ACCESS_LEASE.as_millis()));
    let leasehold = |words: &[&str]| -> Command {
        let mut command = place.leasehold(words);
        command.env("LEASEHOLD_URL", &url).env("LEASEHOLD_FALLBACK", &fallback);
        command
    };
    let token = || {
        let output =
            leasehold(&["run", "a", "--ttl", "1s", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN"])
                .output()
                .unwrap();
        assert_eq!(code(&output), 0, "{}", err(&output));
        out(&output).trim().parse::<u64>().unwrap()
    };
    let first = token();
    let doctor = || {
        leasehold(&["doctor", "--verbose"])
            .env("LEASEHOLD_FALLBACK", database.url())
            .output()
            .unwrap()
    };
    says(&doctor(), "0 of 1021 changes of store are used");
    let refused = leasehold(&["acquire", "a"]).output().unwrap();
    says(&refused, "cannot outlive its process");
    assert_eq!(code(&refused), 64);

    // A killed process keeps its access lease until it expires.
    let dead =
        place.start_command("dead", leasehold(&["run", "b", "--ttl", "1s", "--", "sleep", "60"]));
    dead.only_child();
    until("the lock", || out(&leasehold(&["list"]).output().unwrap()).contains("b ").then_some(()));
    dead.signal("KILL");
    drop(redis);
    let begun = Instant::now();
    let second = token();
    assert!(second >> 53 > first >> 53, "not a token from the database: {first} {second}");
    assert!(begun.elapsed() < ACCESS_LEASE * 4, "it took {:?}", begun.elapsed());

    let mut held =
        place.start_command("held", leasehold(&["run", "c", "--ttl", "1s", "--", "sleep", "60"]));
    until("the lock", || out(&leasehold(&["list"]).output().unwrap()).contains("c ").then_some(()));
    let inspected = out(&leasehold(&["inspect", "c"]).output().unwrap());
    assert!(inspected.contains(&held.pid().to_string()), "{inspected}");
    says(&doctor(), "the first store cannot be reached from here");
    let names = database.query("SELECT name FROM leasehold.lock").join(" ");
    assert!(!names.contains("doctor"), "{names}");
    assert_eq!(code(&leasehold(&["release", "--force", "c"]).output().unwrap()), 0);
    assert_eq!(held.end().code(), Some(70), "{}", place.read("held.err"));

    let alone = leasehold(&["run", "d", "--fallback", "local-unsafe", "--", "sleep", "0.5"])
        .output()
        .unwrap();
    says(&alone, "d excludes no other process");
    assert_eq!(code(&alone), 0);
}

fn says(output: &Output, text: &str) {
    let said = out(output) + &err(output);
    assert!(said.contains(text), "{said}");
}

//! During an upgrade, processes of the last release and of this state take turns on one lock.

#[path = "../../leasehold/tests/support/postgres_server.rs"]
#[allow(dead_code)]
mod postgres_server;
#[path = "../../leasehold/tests/support/process.rs"]
#[allow(dead_code)]
mod process;
mod support;

use postgres_server::PostgresServer;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use support::Place;
use support::server::Server;

/// Names the program of the last release. `cargo xtask test --long` builds it.
const LAST_RELEASE: &str = "LEASEHOLD_LAST_RELEASE";

/// How many processes of each kind want the lock at any time.
const EACH: usize = 4;

/// How many turns there are in all.
const TURNS: usize = 200;

/// Adds one to a file. Without a lock, some additions would be lost.
const ADD: &str = "n=$(cat count); echo $((n + 1)) >count";

#[test]
#[ignore = "needs the last release: cargo xtask test --long --only mixed_fleet"]
fn both_kinds_take_turns_on_redis() {
    let place = Place::new();
    let server = Server::start(&place, &[]);
    take_turns(&place, &server.url());
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long --only mixed_fleet"]
fn both_kinds_take_turns_on_sqlite() {
    let place = Place::new();
    take_turns(&place, &place.url());
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long --only mixed_fleet"]
fn both_kinds_take_turns_on_postgres() {
    take_turns(&Place::new(), &PostgresServer::start().url());
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long --only mixed_fleet"]
fn a_run_inside_one_of_the_other_kind_joins_it() {
    let place = Place::new();
    let server = Server::start(&place, &[]);
    let (old, new) = (&*std::env::var(LAST_RELEASE).unwrap(), env!("CARGO_BIN_EXE_leasehold"));

    for (outer, inner, url) in [(old, new, server.url()), (new, old, server.url() + "/0")] {
        let mut run = Command::new(outer);
        run.args(["run", "a", "--", inner, "run", "a", "--wait", "0s", "--", "echo", "joined"]);
        let output = run.env("LEASEHOLD_URL", url).output().unwrap();

        assert_eq!(output.stdout, b"joined\n", "{output:?}");
    }
}

fn take_turns(place: &Place, url: &str) {
    let old = std::env::var(LAST_RELEASE).expect("`cargo xtask test --long` sets it");
    std::fs::write(place.path("count"), "0").unwrap();
    let taken = &AtomicUsize::new(0);

    let turns = thread::scope(|scope| {
        let kinds = [old.as_str(), env!("CARGO_BIN_EXE_leasehold")];
        let running = kinds.map(|program| {
            [(); EACH].map(|()| scope.spawn(move || add_often(program, (place, url), taken)))
        });
        running.map(|kind| kind.map(|adding| adding.join().unwrap()).iter().sum::<usize>())
    });

    let counted: usize = place.read("count").trim().parse().unwrap();
    assert_eq!(counted, turns[0] + turns[1], "two had the lock at once");
    // In the queue's order each kind gets half of them.
    assert!(turns.iter().all(|kind| kind * 5 > counted), "turns of the old and the new: {turns:?}");
}

/// Runs one command after the other until there were enough turns. Returns how many were its own.
fn add_often(program: &str, (place, url): (&Place, &str), taken: &AtomicUsize) -> usize {
    let mut own = 0;
    while taken.load(Ordering::Relaxed) < TURNS {
        let mut run = Command::new(program);
        run.args(["run", "count", "--quiet", "--wait", "5m", "--", "sh", "-c", ADD])
            .current_dir(place.path(""))
            .env("LEASEHOLD_URL", url)
            .stdin(Stdio::null());
        assert!(run.status().unwrap().success());
        taken.fetch_add(1, Ordering::Relaxed);
        own += 1;
    }
    own
}

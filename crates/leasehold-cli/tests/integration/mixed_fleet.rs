//! During an upgrade, processes of an earlier release and of this build take turns on one lock.

use crate::support::server::Server;
use crate::support::{Place, until, until_exists};
use leasehold_testkit::postgres::PostgresServer;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

const NEW: &str = env!("CARGO_BIN_EXE_leasehold");

const EACH: usize = 4;

const TURNS: usize = 200;

/// Increments the number in a file. Without a lock, some updates would be lost.
const ADD: &str = "n=$(cat count); echo $((n + 1)) >count";

/// Defines a release's module, with one test per function. Each is given the release's binary.
macro_rules! release {
    ($release:ident in $variable:literal: $($(#[$only:meta])? $test:ident),*) => {
        mod $release {
            $($(#[$only])?
            #[test]
            #[ignore = "needs an earlier release: cargo xtask test --long --only mixed_fleet"]
            fn $test() {
                super::$test(&std::env::var($variable).expect("`cargo xtask test --long` sets it"));
            })*
        }
    };
}

release!(f572e2c in "LEASEHOLD_RELEASE_F572E2C":
    both_kinds_take_turns_on_redis,
    both_kinds_take_turns_on_sqlite,
    both_kinds_take_turns_on_postgres,
    a_run_inside_one_of_the_other_kind_joins_it
);

release!(bebb3f0 in "LEASEHOLD_RELEASE_BEBB3F0":
    both_kinds_take_turns_on_redis,
    both_kinds_take_turns_on_sqlite,
    both_kinds_take_turns_on_postgres,
    both_kinds_take_turns_on_etcd,
    #[cfg(feature = "objects")] both_kinds_take_turns_on_objects,
    #[cfg(feature = "kubernetes")] both_kinds_take_turns_on_kubernetes,
    a_run_inside_one_of_the_other_kind_joins_it,
    a_semaphore_keeps_its_limit_after_an_old_reader_or_mutex
);

release!(b25a8772 in "LEASEHOLD_RELEASE_B25A8772":
    both_kinds_take_turns_on_redis,
    both_kinds_take_turns_on_sqlite,
    both_kinds_take_turns_on_postgres,
    both_kinds_take_turns_on_mysql,
    both_kinds_take_turns_on_etcd,
    #[cfg(feature = "objects")] both_kinds_take_turns_on_objects,
    #[cfg(feature = "kubernetes")] both_kinds_take_turns_on_kubernetes,
    a_run_inside_one_of_the_other_kind_joins_it,
    a_semaphore_keeps_its_limit_after_an_old_reader_or_mutex
);

fn both_kinds_take_turns_on_redis(old: &str) {
    let place = Place::new();
    let server = Server::start(&place, &[]);
    take_turns(old, &place, &server.url());
}

fn both_kinds_take_turns_on_sqlite(old: &str) {
    let place = Place::new();
    take_turns(old, &place, &place.url());
}

fn both_kinds_take_turns_on_postgres(old: &str) {
    take_turns(old, &Place::new(), &PostgresServer::start().url());
}

fn both_kinds_take_turns_on_mysql(old: &str) {
    let server = leasehold_testkit::mysql::MysqlServer::start();
    server.query("CREATE DATABASE IF NOT EXISTS leasehold");
    take_turns(old, &Place::new(), &server.url("leasehold"));
}

fn both_kinds_take_turns_on_etcd(old: &str) {
    take_turns(old, &Place::new(), &leasehold_testkit::etcd::EtcdServer::start().url());
}

#[cfg(feature = "objects")]
fn both_kinds_take_turns_on_objects(old: &str) {
    take_turns(old, &Place::new(), &leasehold_testkit::minio::MinioServer::start().url());
}

#[cfg(feature = "kubernetes")]
fn both_kinds_take_turns_on_kubernetes(old: &str) {
    take_turns(old, &Place::new(), &leasehold_testkit::kubernetes::KubeServer::start().url());
}

/// When the old version releases the lock, it grants the waiters by its own rules.
fn a_semaphore_keeps_its_limit_after_an_old_reader_or_mutex(old: &str) {
    let (file, server) = (Place::new(), PostgresServer::start());
    for url in [file.url(), server.url()] {
        for first in [&["--shared"][..], &[]] {
            let place = Place::new();
            let command = |program: &str, words: &[&str]| {
                let mut command = Command::new(program);
                command.args(words).current_dir(place.path("")).env("LEASEHOLD_URL", &url);
                command
            };
            let count = |list: &str| {
                let seen = command(NEW, &["inspect", "a", "--json"]).output().unwrap().stdout;
                let seen: serde_json::Value = serde_json::from_slice(&seen).unwrap();
                seen[list].as_array().unwrap().len()
            };
            let mut runs = Vec::new();
            let mut run = |program, options: &[&str], script| {
                let words = [&["run", "a"], options, &["--", "sh", "-c", script]].concat();
                runs.push(
                    place.start_command(&format!("run{}", runs.len()), command(program, &words)),
                );
                until("the claim", || {
                    (count("holders") + count("waiters") == runs.len()).then_some(())
                });
            };
            run(old, first, "until test -e go; do sleep 0.05; done");
            run(old, &["--shared"], "until test -e go; do sleep 0.05; done");
            for _ in 0..5 {
                run(NEW, &["--permits", "1/2"], "touch up; until test -e end; do sleep 0.05; done");
            }

            std::fs::write(place.path("go"), "").unwrap();
            until_exists(&place.path("up"));

            assert!(count("waiters") >= 3, "{url} after {first:?}");
            std::fs::write(place.path("end"), "").unwrap();
            assert!(runs.iter_mut().all(|run| run.end().success()));
        }
    }
}

fn a_run_inside_one_of_the_other_kind_joins_it(old: &str) {
    let place = Place::new();
    let server = Server::start(&place, &[]);

    for (outer, inner, url) in
        [(old, NEW, server.url()), (NEW, old, server.url() + "/0"), (NEW, old, server.url())]
    {
        let mut run = Command::new(outer);
        run.args(["run", "a", "--", inner, "run", "a", "--wait", "0s", "--", "echo", "joined"]);
        let output = run.env("LEASEHOLD_URL", url).output().unwrap();

        assert_eq!(output.stdout, b"joined\n", "{output:?}");
    }
}

fn take_turns(old: &str, place: &Place, url: &str) {
    std::fs::write(place.path("count"), "0").unwrap();
    let taken = &AtomicUsize::new(0);

    let turns = thread::scope(|scope| {
        let kinds = [old, NEW];
        let running = kinds.map(|program| {
            [(); EACH].map(|()| scope.spawn(move || add_often(program, (place, url), taken)))
        });
        running.map(|kind| kind.map(|adding| adding.join().unwrap()).iter().sum::<usize>())
    });

    let counted: usize = place.read("count").trim().parse().unwrap();
    assert_eq!(counted, turns[0] + turns[1], "two processes held the lock at once");
    // The queue is FIFO, so each version gets about half of the turns.
    assert!(turns.iter().all(|kind| kind * 5 > counted), "turns of [old, new]: {turns:?}");
}

/// Increments the counter until all turns are taken. Returns how many turns this worker took.
fn add_often(program: &str, (place, url): (&Place, &str), taken: &AtomicUsize) -> usize {
    let mut own = 0;
    while taken.load(Ordering::Relaxed) < TURNS {
        let mut run = Command::new(program);
        run.args(["run", "count", "--quiet", "--wait", "5m", "--", "sh", "-c", ADD])
            .current_dir(place.path(""))
            .env("LEASEHOLD_URL", url)
            .stdin(Stdio::null());
        let output = run.output().unwrap();
        assert!(output.status.success(), "{program}: {output:?}");
        taken.fetch_add(1, Ordering::Relaxed);
        own += 1;
    }
    own
}

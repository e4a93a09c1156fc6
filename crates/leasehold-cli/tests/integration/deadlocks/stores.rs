//! Deadlocks on real servers, also on those that reject or lack the notices.

use super::*;
use crate::support::TestDir;
use crate::support::metrics::ServeProcess;
use crate::support::wait_for;
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::time::Duration;

/// `serve` starts after the victims have gone, as one that polls rarely would see them.
fn check_store(url: &str) {
    let dir = TestDir::new();
    let agent = Agent::start(&dir, url);
    check_each_kind(&agent);

    let serve = ServeProcess::start(&dir, dir.leasehold(&["serve", "--url", url]));
    wait_for("the victims", || {
        let victims = (serve.metrics()).find("leasehold_store_deadlock_victims_total", None);
        (victims > Some(0.0)).then_some(())
    });
}

#[test]
fn each_kind_of_cycle_ends_on_redis() {
    check_store(&RedisServer::start().url());
}

#[test]
fn each_kind_of_cycle_ends_on_postgres() {
    check_store(&PostgresServer::start().url());
}

#[test]
fn each_kind_of_cycle_ends_on_mysql() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE leasehold");
    check_store(&server.url("leasehold"));
}

#[test]
fn each_kind_of_cycle_ends_on_etcd() {
    check_store(&EtcdServer::start().url());
}

#[test]
fn each_kind_of_cycle_ends_on_zookeeper() {
    check_store(&ZookeeperServer::start().url());
}

#[test]
fn cycle_within_one_client_ends_on_redlock() {
    let servers = [0; 3].map(|_| RedisServer::start());
    let hosts = (servers.each_ref()).map(|server| format!("127.0.0.1:{}", server.port()));
    let dir = TestDir::new();
    let agent = Agent::start(&dir, &format!("redlock://{}", hosts.join(",")));

    let victims = play_ring(&agent, &["one"], &crossed("a", "b"));

    assert_eq!(victims.len(), 1, "{victims:?}");
}

#[test]
fn rejected_notices_harm_no_wait_or_hold() {
    let server = RedisServer::start();
    // These patterns cover all keys but those of the notices.
    let keys = ["~leasehold:[^\u{1}]*", "~leasehold:\u{1}[^{]*"];
    let rules = ["ACL", "SETUSER", "app", "on", ">secret", "+@all", "&*"];
    server.query::<()>(&[&rules[..], &keys].concat());
    let dir = TestDir::new();
    let agent = Agent::start(&dir, &server.url().replace("://", "://app:secret@"));
    let [mut nested, mut holder] = ["nested", "holder"].map(|label| Actor::new(&agent, label));
    holder.hold(&mutex("inner"));
    nested.hold(&mutex("outer"));
    let id = nested.wait_for(&mutex("inner"), true);

    wait_for("a rejection", || {
        let log: String = server.query(&["INFO", "errorstats"]);
        log.contains("NOPERM").then_some(())
    });
    let own = play_ring(&agent, &["nested"], &[(mutex("own"), mutex("own"))]);
    holder.release_all();

    assert_eq!((own.len(), nested.finish(id)), (1, None));
}

#[test]
fn plain_wait_for_a_mutex_posts_and_reads_no_notice() {
    let server = RedisServer::start();
    let dir = TestDir::new();
    let agent = Agent::start(&dir, &server.url());
    let [mut waiter, mut holder] = ["waiter", "holder"].map(|label| Actor::new(&agent, label));
    holder.hold(&mutex("a"));
    server.query::<()>(&["CONFIG", "SET", "slowlog-max-len", "100000"]);
    server.query::<()>(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
    let mentions_notice = || {
        let log: redis::Value = server.query(&["SLOWLOG", "GET", "100000"]);
        format!("{log:?}").contains("{notice}")
    };

    let id = waiter.wait_for(&mutex("a"), true);
    thread::sleep(Duration::from_secs(3));
    assert!(!mentions_notice());

    // The control: a wait that blocks a hold does.
    let mut nested = Actor::new(&agent, "nested");
    nested.hold(&mutex("b"));
    nested.wait_for(&mutex("a"), true);
    wait_for("a notice", || mentions_notice().then_some(()));
    holder.release_all();
    assert_eq!(waiter.finish(id), None);
}

#[test]
fn writer_without_holds_posts_only_for_a_nested_reader() {
    let server = RedisServer::start();
    let dir = TestDir::new();
    let agent = Agent::start(&dir, &server.url());
    let [mut holder, mut first, mut second] =
        ["holder", "first", "second"].map(|label| Actor::new(&agent, label));
    let has_notice = || {
        let keys: Vec<String> = server.query(&["KEYS", "*notice*"]);
        !keys.is_empty()
    };

    holder.hold(&reader("a"));
    first.wait_for(&writer("a"), true);
    second.wait_for(&writer("a"), true);
    wait_until_queued(&mut holder, "a", 2);
    thread::sleep(Duration::from_secs(3));
    assert!(!has_notice());

    let id = holder.wait_for(&reader("a"), true);
    assert!(holder.finish(id).is_some());
}

/// Returns Redis's commands per second while 400 tasks of 20 clients each hold a lock and wait
/// for another. Detection learns of their holds only if `is_reported` is true.
fn commands_per_second(is_reported: bool, locks_of: fn(usize) -> (Value, String)) -> f64 {
    const CLIENTS: usize = 20;
    const MEASURED: Duration = Duration::from_secs(10);

    let server = RedisServer::start();
    let dir = TestDir::new();
    let agent = Agent::start(&dir, &server.url());
    let mut actors: [Actor; CLIENTS] =
        std::array::from_fn(|index| Actor::new(&agent, &index.to_string()));
    let mut holder = Actor::new(&agent, "holder");
    let (held, wanted): (Vec<Value>, Vec<String>) = (0..400).map(locks_of).unzip();

    for (index, request) in held.iter().enumerate() {
        actors[index % CLIENTS].hold(request);
    }
    for name in std::collections::BTreeSet::from_iter(&wanted) {
        if held.iter().all(|request| request["name"] != **name) {
            holder.hold(&mutex(name));
        }
    }
    let holds = actors.each_ref().map(|actor| actor.holds.clone());
    for (index, name) in wanted.iter().enumerate() {
        let actor = &mut actors[index % CLIENTS];
        let hold = &holds[index % CLIENTS][index / CLIENTS];
        actor.holds = Vec::from_iter(is_reported.then(|| hold.clone()));
        actor.wait_for(&mutex(name), true);
    }

    let commands = || {
        let stats: redis::InfoDict = server.query(&["INFO", "stats"]);
        stats.get::<f64>("total_commands_processed").unwrap()
    };
    thread::sleep(Duration::from_secs(5));
    let before = commands();
    thread::sleep(MEASURED);
    let rate = (commands() - before) / MEASURED.as_secs_f64();

    // This fails if one of them has lost its lock.
    actors.iter_mut().for_each(Actor::release_all);
    rate
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn nested_waiters_at_most_triple_the_load() {
    type Shape = fn(usize) -> (Value, String);
    let shapes: [(&str, Shape); 4] = [
        ("one lock", |n| (mutex(&format!("own:{n}")), "hot".into())),
        ("400 locks", |n| {
            (mutex(&format!("own:{n}")), format!("other:{n}"))
        }),
        ("a chain", |n| {
            (mutex(&format!("own:{n}")), format!("own:{}", n + 1))
        }),
        ("one read lock", |_| (reader("config"), "hot".into())),
    ];

    for (name, shape) in shapes {
        let [plain, detected] = thread::scope(|scope| {
            let runs =
                [false, true].map(|flag| scope.spawn(move || commands_per_second(flag, shape)));
            runs.map(|run| run.join().unwrap())
        });

        println!("{name}: {plain:.0} commands per second, with detection {detected:.0}");
        assert!(detected <= plain * 3.0, "{name}: {plain} and {detected}");
    }
}

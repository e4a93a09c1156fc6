//! The checks of `leasehold doctor` for a Redis server's memory, persistence and commands.

use super::{HEALTHY_CONFIG, Report, TestEnv, doctor_at, run_remedy};
use crate::support::wait_for;
use std::fs;

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn volatile_policy_is_danger_only_without_copies() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let without_copies = || Report::parse(&doctor_at(&env.dir, &env.server.url(), &["--json"]));
    env.server.query("CONFIG SET maxmemory-policy volatile-ttl");
    assert_eq!(without_copies().severity("redis.eviction"), "warning");

    env.server.query("CONFIG SET maxmemory 50mb");
    let report = env.report();
    assert_eq!(
        (report.code, report.severity("redis.eviction")),
        (0, "note")
    );
    assert!(report.remedy("redis.eviction").ends_with("noeviction"));

    let report = without_copies();
    assert_eq!(
        (report.code, report.severity("redis.eviction")),
        (2, "danger")
    );
    assert!(
        report.check("redis.eviction")["means"]
            .as_str()
            .unwrap()
            .starts_with("two may hold the lock")
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn fsync_and_pubsub_buffer_are_reported_with_remedy() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    // Subscribed clients are exempt.
    env.server.query("CONFIG SET timeout 5");
    env.server
        .query("CONFIG SET client-output-buffer-limit \"pubsub 1000 500 1\"");
    env.server.query("CONFIG SET appendfsync no");

    let report = env.report();
    // A buffer this small also disconnects the clients of the test lock.
    assert_eq!(
        report.problems(),
        ["redis.fsync", "redis.pubsub_buffer", "lock.mutex"]
    );
    assert_eq!(report.severity("redis.idle_timeout"), "ok");
    assert_eq!(report.code, 2);

    for id in report.problems() {
        run_remedy(report.remedy(id));
    }
    let fixed = env.report();
    assert_eq!(
        (fixed.problems(), fixed.severity("redis.fsync")),
        (vec![], "ok")
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn out_of_memory_is_reported() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    env.server.query("CONFIG SET maxmemory 1mb");
    let report = env.report();
    assert_eq!(report.severity("redis.writes"), "danger", "{}", report.json);
    assert_ne!(report.severity("redis.memory"), "ok", "{}", report.json);
    run_remedy(report.remedy("redis.memory"));
    assert_eq!(env.report().problems(), [""; 0]);
    env.server.query("CONFIG SET maxmemory 1mb");
    run_remedy(env.report().remedy("redis.writes"));
    assert_eq!(env.report().problems(), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn failed_snapshot_is_reported() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    fs::create_dir(env.dir.path("dump.rdb")).unwrap();
    env.server.query("CONFIG SET save \"3600 1\"");
    env.server.query("SET x 1");
    env.server.query("BGSAVE");
    wait_for("the snapshot", || {
        env.server
            .query("INFO persistence")
            .contains("rdb_last_bgsave_status:err")
            .then_some(())
    });

    let report = env.report();
    assert_eq!(
        report.problems(),
        ["redis.disk", "redis.writes", "lock.mutex"],
        "{}",
        report.json
    );
    assert!(
        report.check("redis.writes")["seen"]
            .as_str()
            .unwrap()
            .ends_with("MISCONF")
    );

    fs::remove_dir(env.dir.path("dump.rdb")).unwrap();
    run_remedy(report.remedy("redis.writes"));
    wait_for("the snapshot", || {
        env.server
            .query("INFO persistence")
            .contains("rdb_last_bgsave_status:ok")
            .then_some(())
    });
    assert_eq!(env.report().problems(), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn checks_use_info_if_config_is_disabled() {
    let env = TestEnv::new(&[
        "--maxmemory",
        "100mb",
        "--maxmemory-policy",
        "allkeys-lru",
        "--rename-command",
        "CONFIG",
        "",
    ]);
    let report = env.report();

    assert_eq!(
        (
            report.severity("redis.view"),
            report.severity("redis.eviction")
        ),
        ("note", "warning")
    );
    assert_eq!(report.severity("redis.persistence"), "warning");
    assert!(
        report.check("redis.view")["seen"]
            .as_str()
            .unwrap()
            .contains("CONFIG GET is switched off")
    );
    assert!(
        !report.remedy("redis.eviction").contains("CONFIG SET"),
        "{}",
        report.remedy("redis.eviction")
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn renamed_commands_are_reported() {
    let env = TestEnv::new(&[
        "--appendonly",
        "yes",
        "--rename-command",
        "EVALSHA",
        "",
        "--rename-command",
        "HELLO",
        "",
    ]);
    let report = env.report();
    assert_eq!(
        (report.code, report.problems()),
        (2, vec!["redis.push", "redis.rights.locks", "lock.mutex"]),
        "{}",
        report.json
    );
    assert!(
        report.check("redis.rights.locks")["title"]
            .as_str()
            .unwrap()
            .ends_with("does not know EVALSHA")
    );

    let resp2 = TestEnv::new(&["--appendonly", "yes", "--rename-command", "HELLO", ""]);
    let report = resp2.report();
    assert_eq!((report.code, report.problems()), (1, vec!["redis.push"]));
    assert!(
        report.check("redis.push")["title"]
            .as_str()
            .unwrap()
            .contains("RESP3")
    );
}

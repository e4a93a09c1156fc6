//! Keys of other programs that collide with lock names.

use super::{HEALTHY_CONFIG, Report, TestEnv, doctor_at, run_remedy};
use std::time::{Duration, Instant};

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn foreign_keys_under_prefix_are_reported_with_remedy() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    env.server.query("RPUSH leasehold:list x");
    env.server.query("SET leasehold:endless x");
    env.server.query("SET \"leasehold:it's odd\\x02\" x");
    env.server.query("SET leasehold:lent x PX 600000");

    let report = env.report();
    assert_eq!(
        (report.code, report.problems()),
        (
            1,
            vec![
                "redis.names.endless",
                "redis.names.type",
                "redis.names.foreign"
            ]
        ),
        "{}",
        report.json
    );
    assert!(
        report.check("redis.names.type")["seen"]
            .as_str()
            .unwrap()
            .starts_with("leasehold:list (list); of 4 keys")
    );

    for id in ["redis.names.endless", "redis.names.type"] {
        run_remedy(report.remedy(id));
    }
    env.server
        .query("DEL \"leasehold:\\x01token\" \"leasehold:\\x01recovery\"");
    assert_eq!(env.server.keys(), ["leasehold:lent"]);

    let report = env.report();
    assert_eq!(report.problems(), ["redis.names.foreign"]);

    // The remedy names the store, because the user's shell may have another default.
    let expected = format!("leasehold inspect --url {} -- lent", env.server.plain_url());
    assert_eq!(report.remedy("redis.names.foreign"), expected);

    env.server.query("DEL leasehold:lent");
    assert_eq!(env.report().problems(), [""; 0]);

    // An empty prefix shares lock names with another library on purpose, so its keys are fine.
    env.server.query("SET lent x PX 600000");
    env.server.query("SET data x");
    let report = Report::parse(&doctor_at(
        &env.dir,
        &format!("{}?prefix=", env.server.plain_url()),
        &["--json"],
    ));
    assert_eq!(
        (
            report.problems(),
            report.severity("redis.names.foreign"),
            report.severity("redis.names.endless")
        ),
        (vec![], "note", "note")
    );
    run_remedy(report.remedy("redis.names.endless"));
    assert!(env.server.keys().iter().any(|key| key == "data"));

    // A Leasehold hold that has lost its expiry.
    env.server
        .query("SET leasehold:a 00000000000000010000000000000002+");
    let report = env.report();
    assert!(
        report.check("redis.names.endless")["seen"]
            .as_str()
            .unwrap()
            .starts_with("leasehold:a (a Leasehold claim)")
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn ten_thousand_foreign_keys_are_checked_quickly() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    env.server.query("EVAL \"for i = 1, 10000 do redis.call('SET', 'leasehold:' .. i, string.rep('x', 1000)) end\" 0");
    let started = Instant::now();

    let report = env.report();
    assert!(
        started.elapsed() < Duration::from_secs(15),
        "{:?}",
        started.elapsed()
    );

    let check = report.check("redis.names.endless");
    assert!(
        check["title"].as_str().unwrap().starts_with("10000 keys")
            || check["seen"].as_str().unwrap().contains("ended"),
        "{check}"
    );
    assert!(check["seen"].as_str().unwrap().contains("more"), "{check}");

    // These keys do not affect another prefix.
    let report = Report::parse(&doctor_at(
        &env.dir,
        &format!("{}?prefix=app*:", env.server.plain_url()),
        &["--json"],
    ));
    assert_eq!(
        (report.problems(), report.severity("redis.names.endless")),
        (vec![], "ok")
    );
}

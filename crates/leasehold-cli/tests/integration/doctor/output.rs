//! What `leasehold doctor` reports for a healthy store, and the IDs of its findings.

use super::{HEALTHY_CONFIG, Report, TestEnv, databases, doctor_at, files};
use crate::support::{TestDir, code, err, out, wait_for};

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn healthy_server_prints_one_line_and_keeps_no_test_keys() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let output = env.doctor(&[]);
    assert_eq!(
        (code(&output), err(&output).as_str()),
        (0, ""),
        "{output:?}"
    );

    let text = out(&output);
    assert!(
        text.starts_with("nothing found · ") && text.lines().count() == 1,
        "{text}"
    );
    assert_eq!(out(&env.doctor(&["--quiet"])), "");

    let verbose = out(&env.doctor(&["-v"]));
    assert!(
        verbose.contains("redis.eviction: ") && verbose.contains("host.clock: "),
        "{verbose}"
    );
    let mut keys = env.server.keys();
    keys.sort();
    assert_eq!(keys, ["leasehold:\u{1}recovery", "leasehold:\u{1}token"]);

    let report = env.report();
    assert_eq!(report.json["worst"], "note");

    let latency = report.check("redis.latency")["seen"].as_str().unwrap();
    assert!(latency.contains("claim and release p50"), "{latency}");
    assert_eq!(code(&env.doctor(&["-v", "--quiet"])), 64);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn server_in_use_is_healthy_and_holder_is_undisturbed() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let mut command = env
        .dir
        .leasehold(&["run", "a", "--ttl", "5s", "--", "sleep", "8"]);
    let mut holder = env.dir.start_command("holder", {
        command.env("LEASEHOLD_URL", env.server.plain_url());
        command
    });
    // The client writes its registry keys shortly after the lock.
    wait_for("the lock, two permanent keys and two registry keys", || {
        (env.server.keys().len() == 5).then_some(())
    });

    while holder.0.try_wait().unwrap().is_none() {
        let report = env.report();
        assert_eq!(
            (report.problems(), report.severity("redis.counter")),
            (vec![], "ok"),
            "{}",
            report.json
        );
    }

    assert_eq!(
        holder.wait().code(),
        Some(0),
        "{}",
        env.dir.read("holder.err")
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn every_finding_id_is_documented() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let help = out(&env.dir.output(&["doctor", "--help"]));
    let documented: Vec<&str> = help.split([' ', ',', '\n']).collect();
    let mut ids = env.report().ids();
    env.dir.output(&["run", "a", "--", "true"]);
    let holder = env.dir.start("holder", &["run", "a", "--", "sleep", "60"]);
    wait_for("the lock", || {
        (env.dir.inspect("a")["holders"].as_array()?.len() == 1).then_some(())
    });
    ids.extend(files::run_doctor(&env.dir).ids());
    ids.extend(databases::finding_ids(&env.dir));
    ids.insert("redis.rights.untried".into());
    drop(holder);

    let missing: Vec<&String> = ids
        .iter()
        .filter(|id| !documented.contains(&id.as_str()))
        .collect();

    assert!(missing.is_empty(), "{missing:?}");
    assert!(ids.len() > 40, "{ids:?}");
}

#[test]
fn memory_store_gets_only_host_checks() {
    let dir = TestDir::new();
    let report = Report::parse(&doctor_at(&dir, "memory:", &["--json"]));
    assert!(
        report.ids().iter().all(|id| id.starts_with("host.")),
        "{}",
        report.json
    );
}

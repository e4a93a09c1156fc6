//! The checks of `leasehold doctor` for the ACL of a Redis user.

use super::{HEALTHY_CONFIG, TestEnv, doctor_at, run_remedy};
use crate::support::{code, out, wait_for};

/// Every command that the library's Redis user must be allowed to run.
const ACL_COMMANDS: &[&str] = &[
    "append",
    "del",
    "eval",
    "evalsha",
    "exists",
    "get",
    "hdel",
    "hexists",
    "hget",
    "hgetall",
    "hlen",
    "hmget",
    "hset",
    "incr",
    "incrby",
    "info",
    "lindex",
    "lrange",
    "lrem",
    "persist",
    "pexpire",
    "pexpireat",
    "pttl",
    "publish",
    "rpush",
    "set",
    "subscribe",
    "time",
    "unsubscribe",
    "zadd",
    "zrange",
    "zrem",
    "zremrangebyscore",
    "script|load",
    "client|setname",
];

#[test]
fn acl_commands_cover_all_that_library_uses() {
    for command in leasehold::engines::redis::diagnose::commands() {
        let permission = command.to_ascii_lowercase().replace(' ', "|");
        assert!(ACL_COMMANDS.contains(&permission.as_str()), "{command}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn eviction_persistence_and_each_acl_gap_have_remedies() {
    let env = TestEnv::new(&[
        "--maxmemory",
        "100mb",
        "--maxmemory-policy",
        "allkeys-lru",
        "--appendonly",
        "no",
    ]);
    env.server
        .query("ACL SETUSER app on >pw ~leasehold:* &leasehold:* +@all");

    for permission in ACL_COMMANDS {
        env.server.query(&format!("ACL SETUSER app -{permission}"));
        let report = env.report_as("app:pw");
        assert_eq!(report.code, 2);
        assert_eq!(
            (
                report.severity("redis.eviction"),
                report.severity("redis.persistence")
            ),
            ("warning", "danger")
        );
        assert!(
            report
                .remedy("redis.eviction")
                .ends_with(" CONFIG SET maxmemory-policy noeviction")
        );
        assert!(
            report
                .remedy("redis.persistence")
                .ends_with(" CONFIG SET appendonly yes")
        );

        let denied: Vec<&str> = report
            .problems()
            .into_iter()
            .filter(|id| id.starts_with("redis.rights."))
            .collect();
        let [id] = denied[..] else {
            panic!("{permission}: {}", report.json)
        };
        let name = permission.to_ascii_uppercase().replace('|', " ");
        assert!(
            report.check(id)["title"]
                .as_str()
                .unwrap()
                .ends_with(&format!(" {name}")),
            "{permission}: {}",
            report.check(id)
        );
        assert!(
            report.remedy(id).contains("ACL SETUSER app ")
                && report.remedy(id).contains(permission),
            "{permission}: {}",
            report.remedy(id)
        );

        run_remedy(report.remedy(id));
    }

    let report = env.report_as("app:pw");
    assert_eq!(report.problems(), ["redis.eviction", "redis.persistence"]);

    let text = out(&doctor_at(
        &env.dir,
        &env.server.plain_url().replace("//", "//app:pw@"),
        &[],
    ));
    for line in text
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix("do     "))
        .filter(|line| line.contains("redis-cli"))
    {
        run_remedy(line);
    }
    let fixed = env.report_as("app:pw");
    assert_eq!(
        (fixed.problems(), fixed.code),
        (vec![], 0),
        "{}",
        fixed.json
    );

    // No test key is left behind, whichever permission was missing.
    wait_for("the test keys to expire", || {
        env.server
            .keys()
            .iter()
            .all(|key| !key.contains("doctor"))
            .then_some(())
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn denied_keys_are_reported_without_script_text() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    env.server
        .query("ACL SETUSER app on >pw resetkeys &* +@all");
    let report = env.report_as("app:pw");
    let detail = report.check("redis.rights.keys")["seen"].as_str().unwrap();
    assert!(
        detail.contains("leasehold:") && !detail.contains('\n') && !detail.contains("0000000000"),
        "{detail}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn many_missing_permissions_are_reported_together() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    env.server
        .query("ACL SETUSER app on >pw ~leasehold:orders* resetchannels -@all +get");

    let report = env.report_as("app:pw");
    assert_eq!(
        (report.code, report.severity("redis.rights.keys")),
        (2, "danger")
    );

    for id in ["redis.rights.locks", "redis.rights.keys"] {
        run_remedy(report.remedy(id));
    }
    // Each remedy lets more checks run.
    for _ in 0..3 {
        let report = env.report_as("app:pw");
        for id in report.problems() {
            run_remedy(report.remedy(id));
        }
    }
    let fixed = env.report_as("app:pw");
    assert_eq!(
        (fixed.problems(), fixed.code),
        (vec![], 0),
        "{}",
        fixed.json
    );

    let mut run = env.dir.leasehold(&["run", "a", "--", "true"]);
    let output = run
        .env(
            "LEASEHOLD_URL",
            env.server.plain_url().replace("//", "//app:pw@"),
        )
        .output()
        .unwrap();
    assert_eq!(code(&output), 0, "{output:?}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn documented_acl_is_sufficient() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let permissions = "+@read +@write +@scripting +@connection +@pubsub +time +info";
    env.server.query(&format!(
        "ACL SETUSER app on >pw ~leasehold:* &leasehold:* -@all {permissions}"
    ));

    let report = env.report_as("app:pw");
    assert_eq!(
        (
            report.problems(),
            report.code,
            report.severity("redis.view")
        ),
        (vec![], 0, "note"),
        "{}",
        report.json
    );
    assert_eq!(
        report.check("redis.rights.locks")["seen"],
        "tried as the user app, all commands are allowed"
    );

    run_remedy(report.remedy("redis.view"));
    assert_eq!(env.report_as("app:pw").severity("redis.view"), "ok");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn checks_run_without_introspection_permissions() {
    let env = TestEnv::new(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let denied = "-info -config -acl -ping -scan -type -getrange -slowlog";
    env.server.query(&format!(
        "ACL SETUSER app on >pw ~leasehold:* &leasehold:* +@all {denied}"
    ));

    let report = env.report_as("app:pw");
    assert_eq!(
        report.problems(),
        ["redis.recovery", "redis.rights.comfort"],
        "{}",
        report.json
    );
    assert_eq!(
        (
            report.severity("redis.role"),
            report.severity("redis.version")
        ),
        ("ok", "ok")
    );
    assert_eq!(
        (
            report.severity("redis.names"),
            report.severity("redis.view"),
            report.severity("redis.eviction")
        ),
        ("note", "note", "note")
    );

    for id in ["redis.rights.comfort", "redis.names", "redis.view"] {
        run_remedy(report.remedy(id));
    }
    assert_eq!(
        env.report_as("app:pw").problems(),
        ["redis.eviction", "redis.persistence"]
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn each_permission_that_a_recovery_lacks_is_reported_with_remedy() {
    let env = TestEnv::new(&HEALTHY_CONFIG);

    for (rules, missing) in [
        ("~leasehold:* &leasehold:* +@all -info", "run_id"),
        ("~leasehold:* &leasehold:\\x01to:* +@all", "channel"),
        ("~leasehold:[^\\x01]* ~leasehold:\\x01[^r]* &* +@all", "key"),
    ] {
        let rules: Vec<String> = rules.split(' ').map(|rule| format!("\"{rule}\"")).collect();
        let rules = rules.join(" ");
        env.server
            .query(&format!("ACL SETUSER app reset on >pw {rules}"));

        let report = env.report_as("app:pw");
        let seen = report.check("redis.recovery")["seen"].as_str().unwrap();
        assert!(seen.contains(missing), "{seen}");
        assert_eq!(report.severity("redis.recovery"), "warning");
        assert_eq!(report.severity("lock.mutex"), "ok");

        run_remedy(report.remedy("redis.recovery"));
        assert_eq!(env.report_as("app:pw").severity("redis.recovery"), "ok");
    }
}

//! `leasehold doctor`: its findings on real servers and files, and the effect of its remedies.

mod clocks;
mod databases;
mod files;
mod keys;
mod lifecycle;
mod unhealthy;

use crate::support::server::Server;
use crate::support::{TestDir, code, err, out, wait_for};
use leasehold_testkit::process::free_port;
use leasehold_testkit::tool::Tool;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

struct TestEnv {
    dir: TestDir,
    server: Server,
}

const HEALTHY_CONFIG: [&str; 2] = ["--appendonly", "yes"];

impl TestEnv {
    fn new(options: &[&str]) -> TestEnv {
        let dir = TestDir::new();
        let server = Server::start(&dir, options);
        TestEnv { dir, server }
    }

    fn doctor(&self, args: &[&str]) -> Output {
        doctor_at(&self.dir, &self.server.url(), args)
    }

    fn report(&self) -> Report {
        Report::parse(&self.doctor(&["--json"]))
    }

    fn report_as(&self, user: &str) -> Report {
        let url = self.server.url().replace("//", &format!("//{user}@"));
        Report::parse(&doctor_at(&self.dir, &url, &["--json"]))
    }
}

fn doctor_at(dir: &TestDir, url: &str, args: &[&str]) -> Output {
    let mut command = dir.leasehold(&["doctor"]);
    command
        .args(args)
        .env("LEASEHOLD_URL", url)
        .output()
        .unwrap()
}

/// The output of `--json`.
struct Report {
    code: i32,
    json: Value,
}

impl Report {
    fn parse(output: &Output) -> Report {
        let json: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(json["exit_code"], code(output));
        Report {
            code: code(output),
            json,
        }
    }

    fn check(&self, id: &str) -> &Value {
        let checks = self.json["checks"].as_array().unwrap();
        checks
            .iter()
            .find(|check| check["id"] == id)
            .unwrap_or_else(|| panic!("{id} is not in {}", self.json))
    }

    fn severity(&self, id: &str) -> &str {
        self.check(id)["severity"].as_str().unwrap()
    }

    fn remedy(&self, id: &str) -> &str {
        self.check(id)["do"]
            .as_str()
            .unwrap_or_else(|| panic!("{}", self.check(id)))
    }

    fn ids(&self) -> BTreeSet<String> {
        self.json["checks"]
            .as_array()
            .unwrap()
            .iter()
            .map(|check| check["id"].as_str().unwrap().to_owned())
            .collect()
    }

    /// Returns the ids of warnings and dangers, except those that this host or its load may cause.
    fn problems(&self) -> Vec<&str> {
        let is_problem =
            |check: &&Value| check["severity"] == "warning" || check["severity"] == "danger";
        let ids = self.json["checks"]
            .as_array()
            .unwrap()
            .iter()
            .filter(is_problem)
            .map(|check| check["id"].as_str().unwrap());
        ids.filter(|id| !id.starts_with("host.") && !["redis.latency", "redis.slow"].contains(id))
            .collect()
    }
}

fn run_remedy(script: &str) {
    let output = Command::new("sh").args(["-c", script]).output().unwrap();
    let printed = format!("{}{}", out(&output), err(&output));
    assert!(
        output.status.success() && !printed.contains("ERR") && !printed.contains("NOPERM"),
        "{script}: {printed}"
    );
}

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
    assert_eq!(env.server.keys(), ["leasehold:\u{1}token"]);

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
        command.env("LEASEHOLD_URL", env.server.url());
        command
    });
    // The client writes its registry keys shortly after the lock.
    wait_for("the lock, the token counter and two registry keys", || {
        (env.server.keys().len() == 4).then_some(())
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
            ("danger", "danger")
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
        &env.server.url().replace("//", "//app:pw@"),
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
        .env("LEASEHOLD_URL", env.server.url().replace("//", "//app:pw@"))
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
fn volatile_policy_is_danger_only_with_memory_limit() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    env.server.query("CONFIG SET maxmemory-policy volatile-ttl");

    let unlimited = env.report();
    assert_eq!(
        (unlimited.code, unlimited.problems()),
        (1, vec!["redis.eviction"])
    );

    env.server.query("CONFIG SET maxmemory 50mb");
    let report = env.report();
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
fn sentinel_at_redis_url_is_reported() {
    Tool::Redis.require();
    let dir = TestDir::new();
    fs::write(dir.path("sentinel.conf"), "").unwrap();
    let port = free_port();
    let mut command = Command::new("redis-server");
    command.arg(dir.path("sentinel.conf")).args([
        "--sentinel",
        "--port",
        &port.to_string(),
        "--bind",
        "127.0.0.1",
    ]);
    let _sentinel = dir.start_command("sentinel", command);
    wait_for("the sentinel", || {
        std::net::TcpStream::connect(("127.0.0.1", port)).ok()
    });

    let report = Report::parse(&doctor_at(
        &dir,
        &format!("redis://127.0.0.1:{port}"),
        &["--json"],
    ));

    assert_eq!(
        (report.code, report.severity("redis.role")),
        (2, "danger"),
        "{}",
        report.json
    );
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
        ["redis.rights.comfort"],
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
            report.severity("redis.view")
        ),
        ("note", "note")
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
fn checks_use_database_and_prefix_of_url() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    env.server.query("SELECT 3\r\nRPUSH app*:list x");

    let report_for = |suffix: &str| {
        Report::parse(&doctor_at(
            &env.dir,
            &format!("{}{suffix}", env.server.url()),
            &["--json"],
        ))
    };
    assert_eq!(
        (
            report_for("/3").problems(),
            report_for("?prefix=app*:").problems()
        ),
        (vec![], vec![])
    );

    let report = report_for("/3?prefix=app*:");
    assert_eq!(report.problems(), ["redis.names.type"]);

    run_remedy(report.remedy("redis.names.type"));
    assert_eq!(report_for("/3?prefix=app*:").problems(), [""; 0]);
    assert_eq!(
        code(&doctor_at(
            &env.dir,
            &format!("{}/99", env.server.url()),
            &[]
        )),
        64
    );

    env.server
        .query("ACL SETUSER app on >pw ~app\\*:* &app\\*:* +@all -select");
    let url = format!(
        "{}/3?prefix=app*:",
        env.server.url().replace("//", "//app:pw@")
    );
    let rejected = doctor_at(&env.dir, &url, &[]);
    assert!(
        code(&rejected) == 77 && err(&rejected).contains("ACL SETUSER app +select"),
        "{rejected:?}"
    );

    env.server.query("ACL SETUSER app +select");
    assert_eq!(
        Report::parse(&doctor_at(&env.dir, &url, &["--json"])).problems(),
        [""; 0]
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn replica_and_failover_risks_are_reported() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let replica_dir = TestDir::new();
    let replica = Server::start(
        &replica_dir,
        &["--replicaof", "127.0.0.1", &env.server.port().to_string()],
    );
    wait_for("the replica", || {
        env.server
            .query("INFO replication")
            .contains("state=online")
            .then_some(())
    });

    let report = Report::parse(&doctor_at(&replica_dir, &replica.url(), &["--json"]));
    assert_eq!(
        (
            report.code,
            report.severity("redis.role"),
            report.severity("redis.writes")
        ),
        (2, "danger", "danger")
    );
    assert_eq!(
        report.remedy("redis.role"),
        format!("leasehold doctor --url {}", env.server.url())
    );

    let with_prefix = Report::parse(&doctor_at(
        &replica_dir,
        &format!("{}/3?prefix=x", replica.url()),
        &["--json"],
    ));
    let expected = format!("leasehold doctor --url '{}/3?prefix=x'", env.server.url());
    assert_eq!(with_prefix.remedy("redis.role"), expected);

    let primary = env.report();
    assert_eq!(
        (primary.severity("redis.replicas"), primary.problems()),
        ("note", vec!["redis.min_replicas"])
    );
    // Requiring the only replica would block all locks whenever it restarts.
    assert!(
        primary
            .remedy("redis.min_replicas")
            .starts_with("# add a second replica")
    );

    env.server.query("CONFIG SET min-replicas-to-write 1");
    assert_eq!(env.report().problems(), [""; 0]);

    replica.freeze();
    env.server.query("CONFIG SET min-replicas-max-lag 1");
    wait_for("the replica warning", || {
        (env.report().severity("redis.replicas") == "warning").then_some(())
    });
    wait_for("the replica to lag", || {
        (env.report().severity("redis.writes") == "danger").then_some(())
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn cluster_node_at_redis_url_is_reported() {
    let env = TestEnv::new(&["--cluster-enabled", "yes", "--appendonly", "yes"]);
    let report = env.report();
    assert_eq!(
        (report.code, report.severity("redis.cluster")),
        (2, "danger")
    );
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
        ("note", "danger")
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

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn wrong_password_exits_77_and_is_never_printed() {
    let env = TestEnv::new(&["--requirepass", "right"]);
    let doctor_as = |user: &str| {
        doctor_at(
            &env.dir,
            &env.server.url().replace("//", &format!("//{user}@")),
            &["--json"],
        )
    };

    let wrong = doctor_as("u:hunter2");
    assert_eq!(code(&wrong), 77, "{wrong:?}");

    let anonymous = env.doctor(&[]);
    assert_eq!(code(&anonymous), 77, "{anonymous:?}");

    // Monitoring gets JSON with the error's exit code, and stderr has the message.
    let rejected = Report::parse(&wrong);
    assert_eq!(
        (rejected.severity("store"), rejected.json["worst"].as_str()),
        ("danger", Some("danger")),
        "{}",
        rejected.json
    );
    assert!(
        rejected.check("store")["seen"]
            .as_str()
            .unwrap()
            .contains("refuses this user or password"),
        "{}",
        rejected.json
    );
    assert!(
        err(&wrong).contains("refuses this user or password"),
        "{wrong:?}"
    );

    let good = doctor_as(":right");
    let verbose = doctor_at(
        &env.dir,
        &env.server.url().replace("//", "//:right@"),
        &["-v"],
    );

    for output in [&wrong, &anonymous, &good, &verbose] {
        let printed = format!("{}{}", out(output), err(output));
        assert!(
            !printed.contains("hunter2") && !printed.contains(":right"),
            "{printed}"
        );
    }

    assert_eq!(
        Report::parse(&good).json["store"],
        format!("redis://…@127.0.0.1:{}", env.server.port())
    );

    for (url, expected) in [
        ("nope://u:hunter2@h", 64),
        ("redis://u:hunter2@127.0.0.1:1", 69),
        ("redis://u:hunter2@h?x=1", 64),
    ] {
        let output = doctor_at(&env.dir, url, &[]);
        assert_eq!(code(&output), expected, "{output:?}");
        assert!(!err(&output).contains("hunter2"), "{output:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn untrusted_certificate_is_reported_and_trusted_one_works() {
    Tool::Openssl.require();
    let dir = TestDir::new();
    let key = dir.path("key.pem");
    let cert = dir.path("cert.pem");

    let openssl = Command::new("openssl")
        .args([
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-days",
            "2",
            "-subj",
            "/CN=localhost",
            "-keyout",
        ])
        .arg(&key)
        .arg("-out")
        .arg(&cert)
        .args([
            "-addext",
            "subjectAltName=DNS:localhost,IP:127.0.0.1",
            "-addext",
            "basicConstraints=critical,CA:FALSE",
        ])
        .output()
        .unwrap();
    assert!(openssl.status.success(), "{openssl:?}");

    let tls_port = free_port();
    let args = [
        "--tls-port",
        &tls_port.to_string(),
        "--tls-auth-clients",
        "no",
        "--appendonly",
        "yes",
    ];
    let files = [
        "--tls-cert-file",
        cert.to_str().unwrap(),
        "--tls-key-file",
        key.to_str().unwrap(),
    ];
    let ca = ["--tls-ca-cert-file", cert.to_str().unwrap()];
    let _server = Server::start(&dir, &[&args[..], &files, &ca].concat());
    let url = format!("rediss://127.0.0.1:{tls_port}");
    let untrusted = doctor_at(&dir, &url, &[]);
    assert_eq!(code(&untrusted), 64, "{untrusted:?}");
    assert!(
        err(&untrusted).contains("certificate is not trusted") && err(&untrusted).contains("?ca="),
        "{untrusted:?}"
    );

    let report = Report::parse(&doctor_at(
        &dir,
        &format!("{url}?ca={}", cert.display()),
        &["--json"],
    ));
    assert_eq!(report.problems(), [""; 0], "{}", report.json);
    assert_eq!(
        report.remedy("redis.fsync"),
        format!("redis-cli --tls -h 127.0.0.1 -p {tls_port} CONFIG SET appendfsync always")
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn every_finding_id_is_documented() {
    let docs = fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/operations/operating.md"
    ))
    .unwrap();
    let env = TestEnv::new(&HEALTHY_CONFIG);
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
        .filter(|id| !docs.contains(&format!("`{id}`")))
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

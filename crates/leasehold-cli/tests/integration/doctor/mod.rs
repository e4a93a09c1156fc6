//! `leasehold doctor`: its findings on real servers and files, and the effect of its remedies.

mod clocks;
mod databases;
mod files;
mod keys;
mod lifecycle;
mod trouble;

use crate::support::server::Server;
use crate::support::{Place, code, err, out, until};
use leasehold_testkit::process::free_port;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

struct Site {
    place: Place,
    server: Server,
}

const HEALTHY: [&str; 2] = ["--appendonly", "yes"];

impl Site {
    fn new(options: &[&str]) -> Site {
        let place = Place::new();
        let server = Server::start(&place, options);
        Site { place, server }
    }

    fn doctor(&self, words: &[&str]) -> Output {
        doctor_at(&self.place, &self.server.url(), words)
    }

    fn report(&self) -> Report {
        Report::of(&self.doctor(&["--json"]))
    }

    fn report_as(&self, user: &str) -> Report {
        let url = self.server.url().replace("//", &format!("//{user}@"));
        Report::of(&doctor_at(&self.place, &url, &["--json"]))
    }
}

fn doctor_at(place: &Place, url: &str, words: &[&str]) -> Output {
    let mut command = place.leasehold(&["doctor"]);
    command.args(words).env("LEASEHOLD_URL", url).output().unwrap()
}

/// The output of `--json`.
struct Report {
    code: i32,
    all: Value,
}

impl Report {
    fn of(output: &Output) -> Report {
        let all: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(all["exit_code"], code(output));
        Report { code: code(output), all }
    }

    fn check(&self, id: &str) -> &Value {
        let all = self.all["checks"].as_array().unwrap();
        all.iter()
            .find(|check| check["id"] == id)
            .unwrap_or_else(|| panic!("{id} is not in {}", self.all))
    }

    fn severity(&self, id: &str) -> &str {
        self.check(id)["severity"].as_str().unwrap()
    }

    fn remedy(&self, id: &str) -> &str {
        self.check(id)["do"].as_str().unwrap_or_else(|| panic!("{}", self.check(id)))
    }

    fn ids(&self) -> BTreeSet<String> {
        self.all["checks"]
            .as_array()
            .unwrap()
            .iter()
            .map(|check| check["id"].as_str().unwrap().to_owned())
            .collect()
    }

    /// Returns the ids of warnings and dangers, except those that this host or its load may cause.
    fn bad(&self) -> Vec<&str> {
        let bad = |check: &&Value| check["severity"] == "warning" || check["severity"] == "danger";
        let ids = self.all["checks"]
            .as_array()
            .unwrap()
            .iter()
            .filter(bad)
            .map(|check| check["id"].as_str().unwrap());
        ids.filter(|id| !id.starts_with("host.") && !["redis.latency", "redis.slow"].contains(id))
            .collect()
    }
}

fn paste(text: &str) {
    let done = Command::new("sh").args(["-c", text]).output().unwrap();
    let said = format!("{}{}", out(&done), err(&done));
    assert!(
        done.status.success() && !said.contains("ERR") && !said.contains("NOPERM"),
        "{text}: {said}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_healthy_server_is_one_line_and_nothing_is_left_on_it() {
    let site = Site::new(&HEALTHY);
    let output = site.doctor(&[]);
    assert_eq!((code(&output), err(&output).as_str()), (0, ""), "{output:?}");
    let text = out(&output);
    assert!(text.starts_with("nothing found · ") && text.lines().count() == 1, "{text}");
    assert_eq!(out(&site.doctor(&["--quiet"])), "");
    let verbose = out(&site.doctor(&["-v"]));
    assert!(verbose.contains("redis.eviction: ") && verbose.contains("host.clock: "), "{verbose}");
    assert_eq!(site.server.keys(), ["leasehold:\u{1}token"]);
    let report = site.report();
    assert_eq!(report.all["worst"], "note");
    let latency = report.check("redis.latency")["seen"].as_str().unwrap();
    assert!(latency.contains("claim and release p50"), "{latency}");
    assert_eq!(code(&site.doctor(&["-v", "--quiet"])), 64);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_server_that_locks_were_used_on_is_healthy_and_its_locks_are_not_disturbed() {
    let site = Site::new(&HEALTHY);
    let mut hold = site.place.leasehold(&["run", "a", "--ttl", "5s", "--", "sleep", "8"]);
    let mut holder = site.place.start_command("holder", {
        hold.env("LEASEHOLD_URL", site.server.url());
        hold
    });
    // The client writes its registry keys shortly after the lock.
    until("the lock, the token counter and two registry keys", || {
        (site.server.keys().len() == 4).then_some(())
    });
    while holder.0.try_wait().unwrap().is_none() {
        let report = site.report();
        assert_eq!(
            (report.bad(), report.severity("redis.counter")),
            (vec![], "ok"),
            "{}",
            report.all
        );
    }
    assert_eq!(holder.end().code(), Some(0), "{}", site.place.read("holder.err"));
}

/// Every command that the library's Redis user must be allowed to run.
const RIGHTS: &[&str] = &[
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
fn no_right_that_the_library_needs_is_forgotten_here() {
    for command in leasehold::engines::redis::diagnose::commands() {
        let right = command.to_ascii_lowercase().replace(' ', "|");
        assert!(RIGHTS.contains(&right.as_str()), "{command}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn eviction_no_persistence_and_each_missing_right_are_named_and_mended() {
    let site = Site::new(&[
        "--maxmemory",
        "100mb",
        "--maxmemory-policy",
        "allkeys-lru",
        "--appendonly",
        "no",
    ]);
    site.server.query("ACL SETUSER app on >pw ~leasehold:* &leasehold:* +@all");
    for right in RIGHTS {
        site.server.query(&format!("ACL SETUSER app -{right}"));
        let report = site.report_as("app:pw");
        assert_eq!(report.code, 2);
        assert_eq!(
            (report.severity("redis.eviction"), report.severity("redis.persistence")),
            ("danger", "danger")
        );
        assert!(
            report.remedy("redis.eviction").ends_with(" CONFIG SET maxmemory-policy noeviction")
        );
        assert!(report.remedy("redis.persistence").ends_with(" CONFIG SET appendonly yes"));
        let bad: Vec<&str> =
            report.bad().into_iter().filter(|id| id.starts_with("redis.rights.")).collect();
        let [id] = bad[..] else { panic!("{right}: {}", report.all) };
        let name = right.to_ascii_uppercase().replace('|', " ");
        assert!(
            report.check(id)["title"].as_str().unwrap().ends_with(&format!(" {name}")),
            "{right}: {}",
            report.check(id)
        );
        assert!(
            report.remedy(id).contains("ACL SETUSER app ") && report.remedy(id).contains(right),
            "{right}: {}",
            report.remedy(id)
        );
        paste(report.remedy(id));
    }
    let report = site.report_as("app:pw");
    assert_eq!(report.bad(), ["redis.eviction", "redis.persistence"]);
    let text = out(&doctor_at(&site.place, &site.server.url().replace("//", "//app:pw@"), &[]));
    for line in text
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix("do     "))
        .filter(|line| line.contains("redis-cli"))
    {
        paste(line);
    }
    let mended = site.report_as("app:pw");
    assert_eq!((mended.bad(), mended.code), (vec![], 0), "{}", mended.all);
    // No test key is left behind, whichever permission was missing.
    until("the test keys to expire", || {
        site.server.keys().iter().all(|key| !key.contains("doctor")).then_some(())
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn keys_that_are_refused_are_named_and_not_the_scripts_that_want_them() {
    let site = Site::new(&HEALTHY);
    site.server.query("ACL SETUSER app on >pw resetkeys &* +@all");
    let report = site.report_as("app:pw");
    let seen = report.check("redis.rights.keys")["seen"].as_str().unwrap();
    assert!(
        seen.contains("leasehold:") && !seen.contains('\n') && !seen.contains("0000000000"),
        "{seen}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn many_missing_rights_are_named_at_once_and_granted_by_one_line_each() {
    let site = Site::new(&HEALTHY);
    site.server.query("ACL SETUSER app on >pw ~leasehold:orders* resetchannels -@all +get");
    let report = site.report_as("app:pw");
    assert_eq!((report.code, report.severity("redis.rights.keys")), (2, "danger"));
    for id in ["redis.rights.locks", "redis.rights.keys"] {
        paste(report.remedy(id));
    }
    // Each remedy lets more checks run.
    for _ in 0..3 {
        let report = site.report_as("app:pw");
        for id in report.bad() {
            paste(report.remedy(id));
        }
    }
    let mended = site.report_as("app:pw");
    assert_eq!((mended.bad(), mended.code), (vec![], 0), "{}", mended.all);
    let mut run = site.place.leasehold(&["run", "a", "--", "true"]);
    let output =
        run.env("LEASEHOLD_URL", site.server.url().replace("//", "//app:pw@")).output().unwrap();
    assert_eq!(code(&output), 0, "{output:?}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn the_access_list_of_the_documentation_is_enough() {
    let site = Site::new(&HEALTHY);
    let rights = "+@read +@write +@scripting +@connection +@pubsub +time +info";
    site.server.query(&format!("ACL SETUSER app on >pw ~leasehold:* &leasehold:* -@all {rights}"));
    let report = site.report_as("app:pw");
    assert_eq!(
        (report.bad(), report.code, report.severity("redis.view")),
        (vec![], 0, "note"),
        "{}",
        report.all
    );
    assert_eq!(
        report.check("redis.rights.locks")["seen"],
        "tried as the user app, all commands are allowed"
    );
    paste(report.remedy("redis.view"));
    assert_eq!(site.report_as("app:pw").severity("redis.view"), "ok");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn every_volatile_policy_endangers_locks_too_and_without_a_limit_it_is_a_warning() {
    let site = Site::new(&HEALTHY);
    site.server.query("CONFIG SET maxmemory-policy volatile-ttl");
    let unlimited = site.report();
    assert_eq!((unlimited.code, unlimited.bad()), (1, vec!["redis.eviction"]));
    site.server.query("CONFIG SET maxmemory 50mb");
    let report = site.report();
    assert_eq!((report.code, report.severity("redis.eviction")), (2, "danger"));
    assert!(
        report.check("redis.eviction")["means"]
            .as_str()
            .unwrap()
            .starts_with("two may hold the lock")
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn settings_that_slow_clients_down_are_warned_of_and_mended() {
    let site = Site::new(&HEALTHY);
    // Subscribed clients are exempt.
    site.server.query("CONFIG SET timeout 5");
    site.server.query("CONFIG SET client-output-buffer-limit \"pubsub 1000 500 1\"");
    site.server.query("CONFIG SET appendfsync no");
    let report = site.report();
    // A buffer this small also disconnects the clients of the test lock.
    assert_eq!(report.bad(), ["redis.fsync", "redis.pubsub_buffer", "lock.mutex"]);
    assert_eq!(report.severity("redis.idle_timeout"), "ok");
    assert_eq!(report.code, 2);
    for id in report.bad() {
        paste(report.remedy(id));
    }
    let mended = site.report();
    assert_eq!((mended.bad(), mended.severity("redis.fsync")), (vec![], "ok"));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_server_out_of_memory_is_told() {
    let site = Site::new(&HEALTHY);
    site.server.query("CONFIG SET maxmemory 1mb");
    let report = site.report();
    assert_eq!(report.severity("redis.writes"), "danger", "{}", report.all);
    assert_ne!(report.severity("redis.memory"), "ok", "{}", report.all);
    paste(report.remedy("redis.memory"));
    assert_eq!(site.report().bad(), [""; 0]);
    site.server.query("CONFIG SET maxmemory 1mb");
    paste(site.report().remedy("redis.writes"));
    assert_eq!(site.report().bad(), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_server_that_cannot_save_its_data_is_told() {
    let site = Site::new(&HEALTHY);
    fs::create_dir(site.place.path("dump.rdb")).unwrap();
    site.server.query("CONFIG SET save \"3600 1\"");
    site.server.query("SET x 1");
    site.server.query("BGSAVE");
    until("the snapshot", || {
        site.server.query("INFO persistence").contains("rdb_last_bgsave_status:err").then_some(())
    });
    let report = site.report();
    assert_eq!(report.bad(), ["redis.disk", "redis.writes", "lock.mutex"], "{}", report.all);
    assert!(report.check("redis.writes")["seen"].as_str().unwrap().ends_with("MISCONF"));
    fs::remove_dir(site.place.path("dump.rdb")).unwrap();
    paste(report.remedy("redis.writes"));
    until("the snapshot", || {
        site.server.query("INFO persistence").contains("rdb_last_bgsave_status:ok").then_some(())
    });
    assert_eq!(site.report().bad(), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_sentinel_is_told() {
    let place = Place::new();
    fs::write(place.path("sentinel.conf"), "").unwrap();
    let port = free_port();
    let mut command = Command::new("redis-server");
    command.arg(place.path("sentinel.conf")).args([
        "--sentinel",
        "--port",
        &port.to_string(),
        "--bind",
        "127.0.0.1",
    ]);
    let _sentinel = place.start_command("sentinel", command);
    until("the sentinel", || std::net::TcpStream::connect(("127.0.0.1", port)).ok());
    let report = Report::of(&doctor_at(&place, &format!("redis://127.0.0.1:{port}"), &["--json"]));
    assert_eq!((report.code, report.severity("redis.role")), (2, "danger"), "{}", report.all);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_user_who_may_ask_for_nothing_else_is_examined_all_the_same() {
    let site = Site::new(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let hidden = "-info -config -acl -ping -scan -type -getrange -slowlog";
    site.server.query(&format!("ACL SETUSER app on >pw ~leasehold:* &leasehold:* +@all {hidden}"));
    let report = site.report_as("app:pw");
    assert_eq!(report.bad(), ["redis.rights.comfort"], "{}", report.all);
    assert_eq!((report.severity("redis.role"), report.severity("redis.version")), ("ok", "ok"));
    assert_eq!((report.severity("redis.names"), report.severity("redis.view")), ("note", "note"));
    for id in ["redis.rights.comfort", "redis.names", "redis.view"] {
        paste(report.remedy(id));
    }
    assert_eq!(site.report_as("app:pw").bad(), ["redis.eviction", "redis.persistence"]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn another_database_and_another_prefix_are_those_that_are_examined() {
    let site = Site::new(&HEALTHY);
    site.server.query("SELECT 3\r\nRPUSH app*:list x");
    let at = |rest: &str| {
        Report::of(&doctor_at(&site.place, &format!("{}{rest}", site.server.url()), &["--json"]))
    };
    assert_eq!((at("/3").bad(), at("?prefix=app*:").bad()), (vec![], vec![]));
    let report = at("/3?prefix=app*:");
    assert_eq!(report.bad(), ["redis.names.type"]);
    paste(report.remedy("redis.names.type"));
    assert_eq!(at("/3?prefix=app*:").bad(), [""; 0]);
    assert_eq!(code(&doctor_at(&site.place, &format!("{}/99", site.server.url()), &[])), 64);
    site.server.query("ACL SETUSER app on >pw ~app\\*:* &app\\*:* +@all -select");
    let url = format!("{}/3?prefix=app*:", site.server.url().replace("//", "//app:pw@"));
    let refused = doctor_at(&site.place, &url, &[]);
    assert!(
        code(&refused) == 77 && err(&refused).contains("ACL SETUSER app +select"),
        "{refused:?}"
    );
    site.server.query("ACL SETUSER app +select");
    assert_eq!(Report::of(&doctor_at(&site.place, &url, &["--json"])).bad(), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_replica_is_told_and_its_primary_says_what_a_fail_over_loses() {
    let site = Site::new(&HEALTHY);
    let other = Place::new();
    let replica =
        Server::start(&other, &["--replicaof", "127.0.0.1", &site.server.port().to_string()]);
    until("the replica", || {
        site.server.query("INFO replication").contains("state=online").then_some(())
    });
    let report = Report::of(&doctor_at(&other, &replica.url(), &["--json"]));
    assert_eq!(
        (report.code, report.severity("redis.role"), report.severity("redis.writes")),
        (2, "danger", "danger")
    );
    assert_eq!(
        report.remedy("redis.role"),
        format!("leasehold doctor --url {}", site.server.url())
    );
    let other_names =
        Report::of(&doctor_at(&other, &format!("{}/3?prefix=x", replica.url()), &["--json"]));
    let expected = format!("leasehold doctor --url '{}/3?prefix=x'", site.server.url());
    assert_eq!(other_names.remedy("redis.role"), expected);
    let primary = site.report();
    assert_eq!(
        (primary.severity("redis.replicas"), primary.bad()),
        ("note", vec!["redis.min_replicas"])
    );
    // Requiring the only replica would block all locks whenever it restarts.
    assert!(primary.remedy("redis.min_replicas").starts_with("# add a second replica"));
    site.server.query("CONFIG SET min-replicas-to-write 1");
    assert_eq!(site.report().bad(), [""; 0]);
    replica.freeze();
    site.server.query("CONFIG SET min-replicas-max-lag 1");
    until("the replica warning", || {
        (site.report().severity("redis.replicas") == "warning").then_some(())
    });
    until("the replica to lag", || {
        (site.report().severity("redis.writes") == "danger").then_some(())
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_node_of_a_cluster_is_told() {
    let site = Site::new(&["--cluster-enabled", "yes", "--appendonly", "yes"]);
    let report = site.report();
    assert_eq!((report.code, report.severity("redis.cluster")), (2, "danger"));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn without_config_what_info_says_is_used_and_what_is_hidden_is_a_note() {
    let site = Site::new(&[
        "--maxmemory",
        "100mb",
        "--maxmemory-policy",
        "allkeys-lru",
        "--rename-command",
        "CONFIG",
        "",
    ]);
    let report = site.report();
    assert_eq!(
        (report.severity("redis.view"), report.severity("redis.eviction")),
        ("note", "danger")
    );
    assert_eq!(report.severity("redis.persistence"), "warning");
    assert!(
        report.check("redis.view")["seen"].as_str().unwrap().contains("CONFIG GET is switched off")
    );
    assert!(
        !report.remedy("redis.eviction").contains("CONFIG SET"),
        "{}",
        report.remedy("redis.eviction")
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn commands_that_were_renamed_are_told() {
    let site = Site::new(&[
        "--appendonly",
        "yes",
        "--rename-command",
        "EVALSHA",
        "",
        "--rename-command",
        "HELLO",
        "",
    ]);
    let report = site.report();
    assert_eq!(
        (report.code, report.bad()),
        (2, vec!["redis.push", "redis.rights.locks", "lock.mutex"]),
        "{}",
        report.all
    );
    assert!(
        report.check("redis.rights.locks")["title"]
            .as_str()
            .unwrap()
            .ends_with("does not know EVALSHA")
    );
    let resp2 = Site::new(&["--appendonly", "yes", "--rename-command", "HELLO", ""]);
    let report = resp2.report();
    assert_eq!((report.code, report.bad()), (1, vec!["redis.push"]));
    assert!(report.check("redis.push")["title"].as_str().unwrap().contains("RESP3"));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn no_password_is_shown_and_a_wrong_one_is_77() {
    let site = Site::new(&["--requirepass", "right"]);
    let at = |user: &str| {
        doctor_at(&site.place, &site.server.url().replace("//", &format!("//{user}@")), &["--json"])
    };
    let wrong = at("u:hunter2");
    assert_eq!(code(&wrong), 77, "{wrong:?}");
    let none = site.doctor(&[]);
    assert_eq!(code(&none), 77, "{none:?}");
    // Monitoring gets JSON with the error's exit code, and stderr has the message.
    let refused = Report::of(&wrong);
    assert_eq!(
        (refused.severity("store"), refused.all["worst"].as_str()),
        ("danger", Some("danger")),
        "{}",
        refused.all
    );
    assert!(
        refused.check("store")["seen"].as_str().unwrap().contains("refuses this user or password"),
        "{}",
        refused.all
    );
    assert!(err(&wrong).contains("refuses this user or password"), "{wrong:?}");
    let good = at(":right");
    let verbose = doctor_at(&site.place, &site.server.url().replace("//", "//:right@"), &["-v"]);
    for output in [&wrong, &none, &good, &verbose] {
        let shown = format!("{}{}", out(output), err(output));
        assert!(!shown.contains("hunter2") && !shown.contains(":right"), "{shown}");
    }
    assert_eq!(
        Report::of(&good).all["store"],
        format!("redis://…@127.0.0.1:{}", site.server.port())
    );
    for (url, expected) in [
        ("nope://u:hunter2@h", 64),
        ("redis://u:hunter2@127.0.0.1:1", 69),
        ("redis://u:hunter2@h?x=1", 64),
    ] {
        let output = doctor_at(&site.place, url, &[]);
        assert_eq!(code(&output), expected, "{output:?}");
        assert!(!err(&output).contains("hunter2"), "{output:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_certificate_that_is_not_trusted_is_told_and_one_that_is_serves() {
    let place = Place::new();
    let (key, cert) = (place.path("key.pem"), place.path("cert.pem"));
    let made = Command::new("openssl")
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
    assert!(made.status.success(), "{made:?}");
    let tls_port = free_port();
    let words =
        ["--tls-port", &tls_port.to_string(), "--tls-auth-clients", "no", "--appendonly", "yes"];
    let files =
        ["--tls-cert-file", cert.to_str().unwrap(), "--tls-key-file", key.to_str().unwrap()];
    let ca = ["--tls-ca-cert-file", cert.to_str().unwrap()];
    let _server = Server::start(&place, &[&words[..], &files, &ca].concat());
    let url = format!("rediss://127.0.0.1:{tls_port}");
    let wrong = doctor_at(&place, &url, &[]);
    assert_eq!(code(&wrong), 64, "{wrong:?}");
    assert!(
        err(&wrong).contains("certificate is not trusted") && err(&wrong).contains("?ca="),
        "{wrong:?}"
    );
    let report =
        Report::of(&doctor_at(&place, &format!("{url}?ca={}", cert.display()), &["--json"]));
    assert_eq!(report.bad(), [""; 0], "{}", report.all);
    assert_eq!(
        report.remedy("redis.fsync"),
        format!("redis-cli --tls -h 127.0.0.1 -p {tls_port} CONFIG SET appendfsync always")
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn every_id_is_in_the_documentation() {
    let docs = fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/operations/operating.md"
    ))
    .unwrap();
    let site = Site::new(&HEALTHY);
    let mut ids = site.report().ids();
    site.place.output(&["run", "a", "--", "true"]);
    let holder = site.place.start("holder", &["run", "a", "--", "sleep", "60"]);
    until("the lock", || (site.place.inspect("a")["holders"].as_array()?.len() == 1).then_some(()));
    ids.extend(files::examine(&site.place).ids());
    ids.extend(databases::examine(&site.place));
    ids.insert("redis.rights.untried".into());
    drop(holder);
    let missing: Vec<&String> =
        ids.iter().filter(|id| !docs.contains(&format!("`{id}`"))).collect();
    assert!(missing.is_empty(), "{missing:?}");
    assert!(ids.len() > 40, "{ids:?}");
}

#[test]
fn a_store_in_memory_is_checked_for_its_host_alone() {
    let place = Place::new();
    let report = Report::of(&doctor_at(&place, "memory:", &["--json"]));
    assert!(report.ids().iter().all(|id| id.starts_with("host.")), "{}", report.all);
}

//! `leasehold doctor` on PostgreSQL and MySQL.

use super::{HEALTHY_CONFIG, Report, TestEnv, doctor_at};
use crate::support::{TestDir, code, err, wait_for};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::{PostgresServer, find_program};
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::process::Stdio;

fn run_doctor(dir: &TestDir, url: &str) -> Report {
    Report::parse(&doctor_at(dir, url, &["--json"]))
}

/// Returns the ids of the findings on servers whose settings may lose locks.
pub fn finding_ids(dir: &TestDir) -> BTreeSet<String> {
    let postgres = PostgresServer::start();
    let mysql = MysqlServer::start_with(&["--log-bin", "--sync-binlog=0"]);
    mysql.query("CREATE DATABASE app; CREATE DATABASE leasehold");
    let urls = [postgres.url(), mysql.url("app"), mysql.url("leasehold")];
    urls.iter()
        .flat_map(|url| run_doctor(dir, url).ids())
        .collect()
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn unsafe_mysql_settings_are_reported_with_remedy() {
    let dir = TestDir::new();
    let server = MysqlServer::start_with(&["--log-bin", "--sync-binlog=0"]);
    server.query("CREATE DATABASE leasehold");

    let report = run_doctor(&dir, &server.url("leasehold"));
    assert_eq!(
        (
            report.severity("mysql.flush"),
            report.severity("mysql.binlog")
        ),
        ("danger", "warning")
    );

    for id in ["mysql.flush", "mysql.binlog"] {
        server.query(report.remedy(id).split('\'').nth(1).unwrap());
    }
    assert_eq!(
        run_doctor(&dir, &server.url("leasehold")).problems(),
        [""; 0]
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn unsafe_postgres_settings_are_reported() {
    let dir = TestDir::new();
    let server = PostgresServer::start();
    assert_eq!(
        run_doctor(&dir, &server.url()).problems(),
        ["postgres.fsync"]
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn database_without_recovery_is_noted() {
    let dir = TestDir::new();
    let postgres = PostgresServer::start();
    let mysql = MysqlServer::start();
    mysql.query("CREATE DATABASE leasehold");
    let severity = |url: &str, id| run_doctor(&dir, url).severity(id).to_owned();

    for (url, id) in [
        (postgres.url(), "postgres.recovery"),
        (mysql.url("leasehold"), "mysql.recovery"),
    ] {
        assert_eq!(severity(&url, id), "ok");
        assert_eq!(severity(&(url + "?recovery=off"), id), "note");
    }

    mysql.query("SET GLOBAL auto_increment_increment = 2");
    assert_eq!(severity(&mysql.url("leasehold"), "mysql.recovery"), "note");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn old_snapshot_is_reported_only_with_many_dead_rows() {
    let dir = TestDir::new();
    let server = PostgresServer::start();
    let url = server.url();
    dir.output(&["acquire", "a", "--ttl", "1h", "--url", &url]);
    let warns = || run_doctor(&dir, &url).ids().contains("postgres.snapshot");

    let psql = find_program("psql");
    let report = dir.command(
        psql.to_str().unwrap(),
        &[&url, "-Xc", "SELECT pg_sleep(600)"],
    );
    let _report = dir.start_command("report", report);
    let pid = wait_for("the report", || {
        server
            .query("SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
            .pop()
    });
    assert!(!warns());

    server.query(
        "DO 'BEGIN FOR i IN 1..5500 LOOP
           UPDATE leasehold.lock SET body = body WHERE name = ''a''; COMMIT;
         END LOOP; END'",
    );
    wait_for("the warning", || warns().then_some(()));
    assert!(
        run_doctor(&dir, &url)
            .remedy("postgres.snapshot")
            .contains(&pid)
    );

    server.query(&format!("SELECT pg_terminate_backend({pid})"));
    wait_for("the end of the warning", || (!warns()).then_some(()));
}

#[test]
fn unresponsive_server_is_named_in_error() {
    let dir = TestDir::new();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let urls = [
        format!("redis://{address}"),
        format!("postgres://{address}/app"),
        format!("mysql://{address}/app"),
    ];
    let doctors = urls.each_ref().map(|url| {
        let mut doctor = dir.leasehold(&["doctor"]);
        doctor
            .env("LEASEHOLD_URL", url)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    });

    for (doctor, url) in doctors.into_iter().zip(urls) {
        let output = doctor.wait_with_output().unwrap();
        assert!(
            code(&output) == 69 && err(&output).contains(&address),
            "{url}: {output:?}"
        );
    }
}

/// Some hosted servers do not report their timeline.
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn postgres_without_timeline_is_noted_and_works_as_fallback() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let server = PostgresServer::start();

    assert!(
        !run_doctor(&env.dir, &server.url())
            .ids()
            .contains("postgres.timeline")
    );

    server.query(
        "REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn() FROM PUBLIC; CREATE USER app; GRANT CREATE ON DATABASE postgres TO app;
         DROP SCHEMA leasehold CASCADE",
    );
    let url = server.url().replace("postgres@", "app@");
    let report = run_doctor(&env.dir, &url);
    assert_eq!(report.severity("postgres.timeline"), "note");
    assert_eq!(report.severity("postgres.recovery"), "note");
    let output = env.dir.output(&["run", "a", "--url", &url, "--", "true"]);
    assert_eq!(code(&output), 0, "{output:?}");

    let args = [
        "run",
        "a",
        "--url",
        &env.server.plain_url(),
        "--fallback",
        &url,
        "--",
        "true",
    ];
    let output = env.dir.output(&args);
    assert_eq!(code(&output), 0, "{output:?}");
}

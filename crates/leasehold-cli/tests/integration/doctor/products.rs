//! `leasehold doctor` on stand-ins for rented and compatible databases.

use super::{Report, doctor_at};
use crate::support::{TestDir, wait_for};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::{PostgresServer, find_program};

fn run_doctor(url: &str) -> Report {
    Report::parse(&doctor_at(&TestDir::new(), url, &["--json"]))
}

fn mysql_with(options: &[&str]) -> MysqlServer {
    let server = MysqlServer::start_with(options);
    server.query("CREATE DATABASE leasehold");
    server
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn only_the_storage_of_neon_replaces_fsync() {
    for (standby, severity) in [("walproposer", "ok"), ("archiver", "danger")] {
        let dir = TestDir::new();
        let server = PostgresServer::start();
        server.set_synchronous_standby(standby);
        let url = format!("{}?application_name={standby}", server.url());
        let args = ["--synchronous", "-D", ".", "--dbname", &url];
        let command = dir.command(find_program("pg_receivewal").to_str().unwrap(), &args);
        let _storage = dir.start_command("storage", command);
        wait_for("the standby", || {
            let states = server.query("SELECT sync_state FROM pg_stat_replication");
            (states == ["sync"]).then_some(())
        });

        let report = run_doctor(&server.url());

        assert_eq!(report.severity("postgres.fsync"), severity);
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn cockroach_and_yugabyte_are_dangers_and_get_no_table() {
    let server = PostgresServer::start();
    server.query("ALTER FUNCTION version RENAME TO gone");

    for (version, name) in [
        ("CockroachDB CCL v24.1.0 (x86_64)", "CockroachDB"),
        ("PostgreSQL 15.12-YB-2025.1.0.0-b0 on x86_64", "YugabyteDB"),
    ] {
        server.query(&format!(
            "CREATE OR REPLACE FUNCTION public.version() RETURNS text LANGUAGE sql AS $$SELECT '{version}'$$"
        ));

        let report = run_doctor(&server.url());

        assert_eq!(report.severity("postgres.version"), "danger");
        let check = report.check("postgres.version").to_string();
        assert!(check.contains(&format!("{name} is not supported")));
    }
    let tables = server.query("SELECT count(*) FROM pg_tables WHERE schemaname = 'leasehold'");
    assert_eq!(tables, ["0"]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn missing_function_is_a_danger() {
    let server = PostgresServer::start();
    server.query("ALTER FUNCTION pg_notify RENAME TO gone");

    let report = run_doctor(&server.url());

    assert_eq!(report.severity("postgres.version"), "danger");
    let check = report.check("postgres.version").to_string();
    assert!(check.contains("pg_notify"), "{check}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn vitess_is_a_danger() {
    let server = mysql_with(&["--version=8.0.30-Vitess"]);

    let report = run_doctor(&server.url("leasehold"));

    assert_eq!(report.severity("mysql.version"), "danger");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn remedy_for_a_tidb_table_clears_its_warning() {
    let server = mysql_with(&["--version=8.0.11-TiDB-v8.5.0"]);
    let url = server.url("leasehold");
    TestDir::new().output(&["run", "a", "--url", &url, "--", "true"]);
    assert_eq!(run_doctor(&url).severity("mysql.counter"), "warning");

    server.query("DROP TABLE leasehold.leasehold_lock");

    assert!(!run_doctor(&url).ids().contains("mysql.counter"));
}

/// The long tests run this on MySQL 5.7.
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn only_an_old_mysql_gets_a_warning_about_its_version() {
    let server = mysql_with(&[]);
    let is_old = server.query("SELECT VERSION()")[0].starts_with("5.");

    let report = run_doctor(&server.url("leasehold"));

    let expected = if is_old { "warning" } else { "ok" };
    assert_eq!(report.severity("mysql.version"), expected);
    assert_eq!(report.severity("lock.semaphore"), "ok");
}

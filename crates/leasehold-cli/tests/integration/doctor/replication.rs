//! `leasehold doctor` harms neither the commits nor the replication of a PostgreSQL server.

use super::{Report, doctor_at, run_remedy};
use crate::support::{Process, TestDir, code, err, wait_for};
use leasehold_testkit::postgres::{Pooler, PostgresServer, find_program};

const STANDBY: &str = "postgres.standby";
const PUBLICATION: &str = "postgres.publication";

fn run_doctor(dir: &TestDir, url: &str) -> Report {
    Report::parse(&doctor_at(dir, url, &["--json"]))
}

fn paste(remedy: &str, server: &PostgresServer) {
    let psql = find_program("psql");
    let url = server.url();
    run_remedy(&format!(
        "psql() {{ '{}' -X {url} \"$@\"; }}\n{remedy}",
        psql.display()
    ));
}

fn wait_for_row(server: &PostgresServer, sql: &str, expected: &str) {
    wait_for(sql, || (server.query(sql) == [expected]).then_some(()));
}

fn set_synchronous_names(server: &PostgresServer, names: &str) {
    server.query(&format!(
        "ALTER SYSTEM SET synchronous_standby_names = '{names}'"
    ));
    server.query("SELECT pg_reload_conf()");
    wait_for_row(server, "SHOW synchronous_standby_names", names);
}

/// Starts a change-data-capture client and an archiver.
fn start_wal_readers(dir: &TestDir, server: &PostgresServer) -> [Process; 2] {
    let start = |program: &str, args: &[&str]| {
        let mut command = dir.command(find_program(program).to_str().unwrap(), args);
        command.args(["--dbname", &server.url()]);
        dir.start_command(program, command)
    };

    server.query("SELECT pg_create_logical_replication_slot('capture', 'test_decoding')");
    let readers = [
        start("pg_recvlogical", &["-S", "capture", "--start", "-f", "-"]),
        start("pg_receivewal", &["--no-sync", "-D", "."]),
    ];
    let streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
    wait_for_row(server, streaming, "2");
    readers
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn only_standbys_are_advised_to_confirm_commits() {
    let dir = TestDir::new();
    let server = PostgresServer::start_with(&["wal_level=logical"]);
    let _readers = start_wal_readers(&dir, &server);
    let replaying = "SELECT count(*) FROM pg_stat_replication WHERE replay_lsn IS NOT NULL AND application_name LIKE 'db-%'";
    let setting = "SHOW synchronous_standby_names";
    assert_eq!(run_doctor(&dir, &server.url()).severity(STANDBY), "ok");

    // Each restart of the only standby would stop all commits.
    let _first = server.start_standby("db-1");
    wait_for_row(&server, replaying, "1");
    let report = run_doctor(&dir, &server.url());
    assert_eq!(report.severity(STANDBY), "warning");
    assert!(report.remedy(STANDBY).starts_with("# add a second standby"));

    let _second = server.start_standby("db-2");
    wait_for_row(&server, replaying, "2");
    let report = run_doctor(&dir, &server.url());
    let means = report.check(STANDBY)["means"].as_str().unwrap();
    assert!(means.contains("every commit"), "{means}");

    paste(report.remedy(STANDBY), &server);
    wait_for_row(&server, setting, r#"ANY 1 ("db-1", "db-2")"#);
    assert_eq!(run_doctor(&dir, &server.url()).severity(STANDBY), "ok");

    server.query("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'");
    server.query("SELECT pg_reload_conf()");
    wait_for_row(&server, setting, "ANY 1 (*)");
    assert_eq!(run_doctor(&dir, &server.url()).severity(STANDBY), "warning");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn ordinary_role_is_warned_of_a_standby_without_a_command() {
    let dir = TestDir::new();
    let server = PostgresServer::start();
    server.query("CREATE USER app; GRANT CREATE ON DATABASE postgres TO app");
    let _standby = server.start_standby("db-1");
    wait_for_row(&server, "SELECT count(*) FROM pg_stat_replication", "1");

    let report = run_doctor(&dir, &server.url().replace("postgres@", "app@"));

    assert_eq!(report.severity(STANDBY), "warning");
    assert!(report.remedy(STANDBY).starts_with('#'));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn subscriber_survives_doctor_and_the_first_lock() {
    let dir = TestDir::new();
    let primary = PostgresServer::start_with(&["wal_level=logical"]);
    let subscriber = PostgresServer::start();
    let url = primary.url();
    for server in [&primary, &subscriber] {
        server.query("CREATE TABLE orders (id int PRIMARY KEY)");
    }
    primary.query("CREATE PUBLICATION warehouse FOR ALL TABLES");
    subscriber.query(&format!(
        "CREATE SUBSCRIPTION copy CONNECTION '{url}' PUBLICATION warehouse WITH (copy_data = false)"
    ));

    let report = run_doctor(&dir, &url);
    assert_eq!(report.severity(PUBLICATION), "warning");
    assert!(report.check(PUBLICATION).to_string().contains("warehouse"));
    let schemas = "SELECT count(*) FROM pg_namespace WHERE nspname = 'leasehold'";
    assert_eq!(primary.query(schemas), ["0"]);

    let run = || dir.output(&["run", "a", "--url", &url, "--", "true"]);
    let refused = run();
    assert_eq!(code(&refused), 64, "{refused:?}");
    let message = err(&refused);
    assert!(message.contains("publication warehouse"), "{message}");
    assert_eq!(primary.query(schemas), ["0"]);

    paste(report.remedy(PUBLICATION), &subscriber);
    primary.query(&message[message.rfind("CREATE SCHEMA").unwrap()..]);
    let first = run();
    assert_eq!((code(&first), &*err(&first)), (0, ""));

    let report = run_doctor(&dir, &url);
    assert_eq!(report.severity(PUBLICATION), "note");
    assert_eq!(report.severity("lock.mutex"), "ok");
    primary.query("INSERT INTO orders VALUES (1)");
    wait_for_row(&subscriber, "SELECT count(*) FROM orders", "1");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn table_is_created_unless_a_subscriber_could_get_its_rows() {
    const ALL_TABLES: &str = "CREATE PUBLICATION warehouse FOR ALL TABLES";
    let dir = TestDir::new();
    let server = PostgresServer::start_with(&["wal_level=logical"]);
    let exit_code = |url: &str| code(&dir.output(&["run", "a", "--url", url, "--", "true"]));
    let in_schema = |schema: &str| exit_code(&format!("{}?lock_schema={schema}", server.url()));
    let add_slot = |plugin: &str| {
        server.query(&format!(
            "SELECT pg_create_logical_replication_slot('{plugin}', '{plugin}')"
        ))
    };

    server.query(ALL_TABLES);
    assert_eq!(in_schema("without_slot"), 0);
    add_slot("test_decoding");
    assert_eq!(in_schema("with_other_plugin"), 0);

    add_slot("pgoutput");
    assert_eq!(in_schema("published"), 64);
    assert_eq!(in_schema("without_slot"), 0);
    server.query("CREATE DATABASE other");
    assert_eq!(exit_code(&format!("{}?dbname=other", server.url())), 0);

    server.query("ALTER PUBLICATION warehouse SET (publish = 'truncate')");
    assert_eq!(in_schema("without_rows"), 0);
    server.query("CREATE PUBLICATION shop FOR TABLES IN SCHEMA public");
    assert_eq!(in_schema("outside"), 0);
    assert_eq!(in_schema("public"), 64);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn publication_of_a_schema_concerns_only_locks_in_it() {
    let dir = TestDir::new();
    let server = PostgresServer::start();
    server.query("CREATE PUBLICATION shop FOR TABLES IN SCHEMA public");

    let inside = run_doctor(&dir, &format!("{}?schema=public", server.url()));
    let outside = run_doctor(&dir, &server.url());

    assert_eq!(inside.severity(PUBLICATION), "warning");
    assert_eq!(
        server.query("SELECT to_regclass('public.lock') IS NULL"),
        ["t"]
    );
    assert!(!outside.ids().contains(PUBLICATION));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn synchronous_subscriber_is_no_standby() {
    let dir = TestDir::new();
    let server = PostgresServer::start_with(&["wal_level=logical"]);
    let url = server.url();
    let _standby = server.start_standby("db-1");
    let subscriber = PostgresServer::start();
    server.query("CREATE PUBLICATION nothing");
    subscriber.query(&format!(
        "CREATE SUBSCRIPTION warehouse CONNECTION '{url}' PUBLICATION nothing"
    ));
    let streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
    wait_for_row(&server, streaming, "2");

    let severity_with = |names: &str| {
        set_synchronous_names(&server, names);
        run_doctor(&dir, &url).severity(STANDBY).to_owned()
    };

    assert_eq!(severity_with("warehouse"), "warning");
    assert_eq!(severity_with(r#"ANY 1 ("db-1", Warehouse)"#), "warning");
    assert_eq!(severity_with(r#"ANY 2 ("db-1", warehouse)"#), "ok");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn local_commits_of_the_role_are_no_risk_behind_a_pooler() {
    let dir = TestDir::new();
    let server = PostgresServer::start();
    let _standby = server.start_standby("db1");
    server.query("ALTER ROLE postgres SET synchronous_commit = local");
    set_synchronous_names(&server, "db1");
    let pooler = Pooler::start(&server);

    for url in [pooler.url(), server.url()] {
        assert_eq!(run_doctor(&dir, &url).severity(STANDBY), "ok");
    }
}

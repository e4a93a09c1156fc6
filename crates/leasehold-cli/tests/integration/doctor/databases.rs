//! `leasehold doctor` on PostgreSQL and MySQL.

use super::{HEALTHY, Report, Site, doctor_at};
use crate::support::{Place, code, err};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::process::Stdio;

fn report(place: &Place, url: &str) -> Report {
    Report::of(&doctor_at(place, url, &["--json"]))
}

/// Returns the ids of the findings on servers whose settings may lose locks.
pub fn examine(place: &Place) -> BTreeSet<String> {
    let (postgres, mysql) =
        (PostgresServer::start(), MysqlServer::start_with(&["--log-bin", "--sync-binlog=0"]));
    mysql.query("CREATE DATABASE app; CREATE DATABASE leasehold");
    let urls = [postgres.url(), mysql.url("app"), mysql.url("leasehold")];
    urls.iter().flat_map(|url| report(place, url).ids()).collect()
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn mysql_settings_that_may_lose_locks_are_named_and_mended() {
    let (place, server) =
        (Place::new(), MysqlServer::start_with(&["--log-bin", "--sync-binlog=0"]));
    server.query("CREATE DATABASE leasehold");
    let found = report(&place, &server.url("leasehold"));
    assert_eq!(
        (found.severity("mysql.flush"), found.severity("mysql.binlog")),
        ("danger", "warning")
    );
    for id in ["mysql.flush", "mysql.binlog"] {
        server.query(found.remedy(id).split('\'').nth(1).unwrap());
    }
    assert_eq!(report(&place, &server.url("leasehold")).bad(), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn postgres_settings_that_may_lose_locks_are_named() {
    let (place, server) = (Place::new(), PostgresServer::start());
    assert_eq!(report(&place, &server.url()).bad(), ["postgres.fsync"]);
}

#[test]
fn a_server_that_never_answers_is_named() {
    let (place, silent) = (Place::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let at = silent.local_addr().unwrap().to_string();
    let urls =
        [format!("redis://{at}"), format!("postgres://{at}/app"), format!("mysql://{at}/app")];
    let doctors = urls.each_ref().map(|url| {
        let mut doctor = place.leasehold(&["doctor"]);
        doctor.env("LEASEHOLD_URL", url).stderr(Stdio::piped()).spawn().unwrap()
    });
    for (doctor, url) in doctors.into_iter().zip(urls) {
        let done = doctor.wait_with_output().unwrap();
        assert!(code(&done) == 69 && err(&done).contains(&at), "{url}: {done:?}");
    }
}

/// Some hosted servers do not report their timeline.
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_database_that_cannot_tell_of_a_fail_over_is_told_and_serves_as_a_fall_back() {
    let (site, server) = (Site::new(&HEALTHY), PostgresServer::start());
    assert!(!report(&site.place, &server.url()).ids().contains("postgres.timeline"));
    server.query(
        "REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn() FROM PUBLIC; CREATE USER app; GRANT CREATE ON DATABASE postgres TO app;
         DROP SCHEMA leasehold CASCADE",
    );
    let url = server.url().replace("postgres@", "app@");
    assert_eq!(report(&site.place, &url).severity("postgres.timeline"), "note");
    let run = ["run", "a", "--url", &site.server.url(), "--fallback", &url, "--", "true"];
    let done = site.place.output(&run);
    assert_eq!(code(&done), 0, "{done:?}");
}

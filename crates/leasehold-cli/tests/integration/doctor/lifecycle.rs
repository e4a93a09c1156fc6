//! `leasehold doctor` proves that locks work, or names the step at which they fail.

use super::{Report, doctor_at};
use crate::support::TestDir;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis_service::{REJECTION, RedisService, Restriction};

fn run_doctor(url: &str) -> Report {
    Report::parse(&doctor_at(&TestDir::new(), url, &["--json"]))
}

fn field_of<'a>(report: &'a Report, id: &str, field: &str) -> &'a str {
    report.check(id)[field].as_str().unwrap()
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn failed_step_is_named_with_server_error() {
    for (command, title) in [
        ("TIME", "a mutex fails at the step \"connect\""),
        ("LRANGE", "a mutex fails at the step \"queue\""),
        ("PEXPIRE", "a mutex fails at the step \"renew\""),
        ("LINDEX", "a mutex fails at the step \"release\""),
    ] {
        let service = RedisService::start(Restriction::NotInScripts(command));

        let report = run_doctor(&service.plain_url());

        assert_eq!(
            (report.code, field_of(&report, "lock.mutex", "title")),
            (2, title)
        );
        assert!(
            field_of(&report, "lock.mutex", "seen").contains(REJECTION),
            "{}",
            report.json
        );
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn sharded_endpoint_passes_with_suggested_url() {
    let service = RedisService::start(Restriction::OneSlot("CROSSSLOT Keys in request"));

    let sharded = run_doctor(&service.plain_url());

    assert_eq!(
        (sharded.code, sharded.problems()),
        (2, vec!["lock.mutex"]),
        "{}",
        sharded.json
    );
    let tagged = run_doctor(
        field_of(&sharded, "lock.mutex", "seen")
            .split('\'')
            .nth(1)
            .unwrap(),
    );
    assert_eq!(
        (tagged.problems(), tagged.severity("lock.semaphore")),
        (vec![], "ok"),
        "{}",
        tagged.json
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn rejected_publish_is_a_warning() {
    let service = RedisService::start(Restriction::NotInScripts("PUBLISH"));

    let report = run_doctor(&service.plain_url());

    assert_eq!(
        (report.code, report.problems()),
        (1, vec!["redis.push"]),
        "{}",
        report.json
    );
    assert_eq!(field_of(&report, "redis.push", "seen"), REJECTION);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn read_only_credentials_skip_the_test_lock() {
    let server = PostgresServer::start();
    assert_eq!(run_doctor(&server.url()).severity("lock.semaphore"), "ok");
    server.query(
        "CREATE USER reader; GRANT USAGE ON SCHEMA leasehold TO reader;
         GRANT SELECT ON ALL TABLES IN SCHEMA leasehold TO reader",
    );

    let report = run_doctor(&server.url().replace("postgres@", "reader@"));

    assert_eq!(report.severity("lock.mutex"), "warning", "{}", report.json);
    assert!(
        field_of(&report, "lock.mutex", "title").contains("skipped"),
        "{}",
        report.json
    );
}

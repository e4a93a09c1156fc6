//! Locks that share a server with an application's database: migration tools and backups.

use crate::support::{Place, code, err, out, until, until_exists};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use std::process::{Command, Stdio};

#[test]
fn mysql_warns_when_it_creates_the_first_table_of_a_database_that_is_not_named_for_locks() {
    let (place, server) = (Place::new(), MysqlServer::start());
    server.query("CREATE DATABASE app; CREATE DATABASE new; CREATE DATABASE leasehold");
    let run =
        |database| err(&place.output(&["run", "a", "--url", &server.url(database), "--", "true"]));
    let doctor = |database| out(&place.output(&["doctor", "--url", &server.url(database)]));

    assert!(doctor("app").contains("(mysql.empty)"));
    assert_eq!(server.query("SHOW TABLES IN app"), [""; 0]);
    let warning = run("app");
    assert!(warning.contains("in the empty database app: Flyway"), "{warning}");
    assert_eq!([run("app"), run("leasehold")], ["", ""]);

    // The agent checks its URL, then exits because it has no client.
    place.output(&["agent", "--url", &server.url("new")]);
    let release = place.output(&["release", "a", "--force", "--url", &server.url("new")]);
    assert!(err(&release).contains("in the empty database new"), "{release:?}");

    server.query("CREATE TABLE app.orders (id int)");
    assert!(doctor("app").contains("(mysql.database)"));
    assert!(!doctor("leasehold").contains("(mysql.database)"));
}

#[test]
fn a_mysqldump_that_blocks_locks_is_named_and_one_of_another_database_blocks_none() {
    let (place, server) = (Place::new(), MysqlServer::start());
    server.query("CREATE DATABASE leasehold; CREATE DATABASE app; USE app; CREATE TABLE big SELECT REPEAT('x', 1000) FROM seq_1_to_3000");
    let (shared, own) = (server.url("app"), server.url("leasehold"));
    let hold =
        ["run", "a", "--url", &shared, "--ttl", "8s", "--", "sh", "-c", "touch up; sleep 300"];
    let _holder = place.start("holder", &hold);
    until_exists(&place.path("up"));

    // `mysqldump` keeps its table locks as long as nothing reads its output.
    let mut dump = Command::new("mysqldump");
    dump.args(["--no-defaults", "-h127.0.0.1", &format!("-P{}", server.port()), "-uroot", "app"]);
    let _dump = crate::support::Running(dump.stdout(Stdio::piped()).spawn().unwrap());

    let told = until("the outage", || {
        Some(place.read("holder.err")).filter(|told| told.contains("still trying"))
    });
    // On a slow machine, the request may time out before the server reports the table lock.
    assert!(told.contains("mysqldump") == told.contains("does not serve"), "{told}");
    until("the cause", || {
        let told =
            err(&place.output(&["run", "b", "--url", &shared, "--wait", "0s", "--", "true"]));
        let cause = format!("127.0.0.1:{} has the table leasehold_lock locked", server.port());
        (told.contains(&cause) && told.contains("--single-transaction")).then_some(())
    });
    assert_eq!(code(&place.output(&["run", "b", "--url", &own, "--", "true"])), 0);
}

#[test]
fn postgres_is_backed_up_as_documented_and_warns_of_tables_in_the_public_schema() {
    let (place, server) = (Place::new(), PostgresServer::start());
    server.query("CREATE ROLE backup LOGIN");
    let run = |url: &str| err(&place.output(&["run", "a", "--url", url, "--", "true"]));
    assert_eq!(run(&server.url()), "");

    let url = server.url().replace("postgres@", "backup@");
    let dump = Command::new("pg_dump").args(["--exclude-schema=leasehold", &url]).output().unwrap();

    assert_eq!(code(&dump), 0, "{dump:?}");
    let public = format!("{}?lock_schema=public", server.url());
    assert!(run(&public).contains("in the schema public: Flyway"));
    assert_eq!(run(&public), "");
}

//! Locks that share a server with an application's database: migration tools and backups.

use crate::support::{TestDir, code, err, out, wait_for, wait_for_file};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use std::process::{Command, Stdio};

#[test]
fn mysql_warns_of_lock_table_in_empty_app_database() {
    let dir = TestDir::new();
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app; CREATE DATABASE new; CREATE DATABASE leasehold");
    let run =
        |database| err(&dir.output(&["run", "a", "--url", &server.url(database), "--", "true"]));
    let doctor = |database| out(&dir.output(&["doctor", "--url", &server.url(database)]));

    assert!(doctor("app").contains("(mysql.empty)"));
    assert_eq!(server.query("SHOW TABLES IN app"), [""; 0]);
    let warning = run("app");
    assert!(
        warning.contains("in the empty database app: Flyway"),
        "{warning}"
    );
    assert_eq!([run("app"), run("leasehold")], ["", ""]);

    // The agent checks its URL, then exits because it has no client.
    dir.output(&["agent", "--url", &server.url("new")]);
    let release = dir.output(&["release", "a", "--force", "--url", &server.url("new")]);
    assert!(
        err(&release).contains("in the empty database new"),
        "{release:?}"
    );

    server.query("CREATE TABLE app.orders (id int)");
    assert!(doctor("app").contains("(mysql.database)"));
    assert!(!doctor("leasehold").contains("(mysql.database)"));
}

#[test]
fn mysqldump_is_reported_and_blocks_only_its_database() {
    let dir = TestDir::new();
    let server = MysqlServer::start();
    server.query("CREATE DATABASE leasehold; CREATE DATABASE app; USE app; CREATE TABLE big SELECT REPEAT('x', 1000) FROM seq_1_to_3000");
    let shared_url = server.url("app");
    let own_url = server.url("leasehold");
    let args = [
        "run",
        "a",
        "--url",
        &shared_url,
        "--ttl",
        "8s",
        "--",
        "sh",
        "-c",
        "touch up; sleep 300",
    ];
    let _holder = dir.start("holder", &args);
    wait_for_file(&dir.path("up"));

    // `mysqldump` keeps its table locks as long as nothing reads its output.
    let mut dump = Command::new("mysqldump");
    dump.args([
        "--no-defaults",
        "-h127.0.0.1",
        &format!("-P{}", server.port()),
        "-uroot",
        "app",
    ]);
    let _dump = crate::support::Process(dump.stdout(Stdio::piped()).spawn().unwrap());

    let stderr = wait_for("the outage", || {
        Some(dir.read("holder.err")).filter(|stderr| stderr.contains("still trying"))
    });
    // On a slow machine, the request may time out before the server reports the table lock.
    assert!(
        stderr.contains("mysqldump") == stderr.contains("is unavailable, still trying"),
        "{stderr}"
    );
    wait_for("the cause", || {
        let stderr = err(&dir.output(&[
            "run",
            "b",
            "--url",
            &shared_url,
            "--wait",
            "0s",
            "--",
            "true",
        ]));
        let cause = format!(
            "127.0.0.1:{} has the table leasehold_lock locked",
            server.port()
        );
        (stderr.contains(&cause) && stderr.contains("--single-transaction")).then_some(())
    });
    assert_eq!(
        code(&dir.output(&["run", "b", "--url", &own_url, "--", "true"])),
        0
    );
}

#[test]
fn postgres_backup_works_and_public_schema_warns() {
    let dir = TestDir::new();
    let server = PostgresServer::start();
    server.query("CREATE ROLE backup LOGIN");
    let run = |url: &str| err(&dir.output(&["run", "a", "--url", url, "--", "true"]));
    assert_eq!(run(&server.url()), "");

    let url = server.url().replace("postgres@", "backup@");
    let dump = Command::new("pg_dump")
        .args(["--exclude-schema=leasehold", &url])
        .output()
        .unwrap();

    assert_eq!(code(&dump), 0, "{dump:?}");
    let public_url = format!("{}?lock_schema=public", server.url());
    assert!(run(&public_url).contains("in the schema public: Flyway"));
    assert_eq!(run(&public_url), "");
}

#[test]
fn resize_waits_for_the_recovery_that_it_opens() {
    let dir = TestDir::new();
    let server = PostgresServer::start();
    let url = server.url();
    let acquire = ["acquire", "a", "--permits=1/2", "--ttl=1h", "--url", &url];
    assert_eq!(code(&dir.output(&acquire)), 0);
    // The next connection takes this server for a new primary.
    server.query(r"UPDATE leasehold.lock SET body = '0 0 other' WHERE name = E'\x01server'");

    let resized = dir.output(&["resize", "a", "5", "--json", "--url", &url]);

    assert_eq!(code(&resized), 0, "{resized:?}");
    let resized: serde_json::Value = serde_json::from_slice(&resized.stdout).unwrap();
    assert_eq!(resized["before"], 2);
}

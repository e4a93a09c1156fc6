//! MySQL and MariaDB with missing permissions, wrong passwords and broken connections.
#![cfg(feature = "mysql")]

use crate::support::scenarios::{self, acquire, acquire_short, open_error};
use leasehold::{Client, ErrorKind, Guard, GuardState};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::skip;
use leasehold_testkit::sqlx::{Connection, Executor, MySqlConnection};
use std::time::Duration;

fn start_server() -> MysqlServer {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app");
    server
}

fn app_url(server: &MysqlServer) -> String {
    server.url("app")
}

/// Oracle's server offers TLS, which would hide the statements from a proxy.
const WITHOUT_TLS: &str = "?ssl-mode=DISABLED";

fn url_without_tls(server: &MysqlServer) -> String {
    app_url(server) + WITHOUT_TLS
}

fn proxy_url(proxy: &Proxy) -> String {
    format!("mysql://root@127.0.0.1:{}/app{WITHOUT_TLS}", proxy.port())
}

#[tokio::test]
async fn connect_errors_name_the_remedy() {
    let server = start_server();
    let as_user = |user: &str| server.url("app").replace("root@", user);
    server.query("CREATE USER app IDENTIFIED BY 'right'; CREATE USER reader; GRANT SELECT ON app.* TO app, reader");

    let connect_error = async |url: &str| {
        let (kind, message) = open_error(url).await;
        let prefix = format!("mysql: 127.0.0.1:{} ", server.port());
        (
            kind,
            message.strip_prefix(&prefix).unwrap_or(&message).to_owned(),
        )
    };
    assert_eq!(
        connect_error(&(as_user("app:wrong@") + "?ssl-mode=DISABLED")).await,
        (
            ErrorKind::Permission,
            "refuses this user or password, or accepts them over TLS only (mysql+tls://)"
                .to_owned()
        )
    );
    assert_eq!(
        connect_error(&server.url("nowhere")).await,
        (
            ErrorKind::Config,
            "has no database \"nowhere\": create it, or name another".to_owned()
        )
    );
    // The server does not reveal to an ordinary user whether the database exists.
    assert_eq!(
        connect_error(&server.url("nowhere").replace("root@", "app:right@")).await,
        (
            ErrorKind::Permission,
            "has no database \"nowhere\" that this user may use: create it, or grant it".to_owned()
        )
    );
    server.query("SET GLOBAL read_only = 1");
    assert_eq!(
        connect_error(&server.url("app")).await,
        (
            ErrorKind::Unavailable,
            "accepts no writes (read_only is on): use the primary".to_owned()
        )
    );
    server.query("SET GLOBAL read_only = 0");
}

/// The table is missing, and an ordinary user may not create it.
#[tokio::test]
async fn statements_in_error_fix_missing_table() {
    let server = start_server();
    server.query("CREATE USER reader; GRANT SELECT ON app.* TO reader");
    let url = server.url("app").replace("root@", "reader@");

    let (kind, message) = open_error(&url).await;

    assert!(
        kind == ErrorKind::Permission && message.lines().count() == 2,
        "{message}"
    );
    server.query(message.split_once("runs:\n").unwrap().1);
    let client = Client::connect(&url).await.unwrap();
    acquire(&client, "a").await.release().await.unwrap();
}

/// A statement-based binary log cannot record the lock statements, which use `READ COMMITTED`.
#[tokio::test]
async fn statement_binlog_error_names_the_remedy() {
    let server = MysqlServer::start_with(&["--log-bin", "--binlog-format=STATEMENT"]);
    server.query("CREATE DATABASE app");

    let (kind, message) = open_error(&server.url("app")).await;

    assert_eq!(kind, ErrorKind::Config, "{message}");
    server.query(message.split_once("runs:\n").unwrap().1);
    Client::connect(&server.url("app")).await.unwrap();
}

#[tokio::test]
async fn options_that_would_expose_password_are_rejected() {
    for (options, reason) in [
        ("tls=maybe", "expected on or off"),
        ("ca=/nowhere", "ca needs TLS"),
    ] {
        let (kind, message) =
            open_error(&format!("mysql://u:hunter2@127.0.0.1:1/app?{options}")).await;
        assert!(
            kind == ErrorKind::Config && message.contains(reason) && !message.contains("hunter2"),
            "{message}"
        );
    }
}

#[test]
fn killed_connections_keep_exclusion_and_leak_no_lock() {
    let server = start_server();
    let ids_sql = "SELECT id FROM information_schema.processlist WHERE db = 'app'";
    scenarios::take_turns(&server.url("app"), || {
        // A connection may have closed already.
        server
            .query(ids_sql)
            .iter()
            .for_each(|id| drop(server.try_query(&format!("KILL {id}"))));
    });
}

scenarios::connection_fault_tests!(start_server, url_without_tls);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_connects_although_a_sweep_deletes_its_test_row() {
    let server = start_server();
    let proxy = Proxy::for_port(server.port());
    let url = proxy_url(&proxy);
    proxy.hold_back_from(b"SET @leasehold_now");

    let connecting = tokio::spawn(async move { Client::connect(&url).await });
    scenarios::until("no write", async || proxy.has_held_back()).await;
    server.query("DELETE FROM app.leasehold_lock WHERE body = ''");
    proxy.resume_request();

    // A slow host may time out, but the server must not count as unsuitable.
    if let Err(error) = connecting.await.unwrap() {
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_and_waiter_survive_server_restart() {
    let mut server = MysqlServer::start_with(&["--innodb-flush-log-at-trx-commit=2"]);
    server.query("CREATE DATABASE app");
    scenarios::survive_restart(&server.url("app"), async || server.restart()).await;
}

#[tokio::test]
async fn full_disk_is_reported() {
    let server = start_server();
    let fill = "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1114, MESSAGE_TEXT = 'the table is full'";
    let fill =
        format!("USE app; CREATE TRIGGER fill BEFORE INSERT ON leasehold_lock FOR EACH ROW {fill}");
    scenarios::fill_disk(
        &server.url("app"),
        || drop(server.query(&fill)),
        || drop(server.query("DROP TRIGGER app.fill")),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_requests_do_not_affect_other_locks() {
    let server = start_server();
    let proxy = Proxy::for_port(server.port());
    scenarios::miss_deadlines(&proxy_url(&proxy), &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_commit_leaves_no_lock_behind() {
    let server = start_server();
    let proxy = Proxy::for_port(server.port());
    Client::connect(&server.url("app")).await.unwrap();

    let mut blocker = MySqlConnection::connect(&server.url("app")).await.unwrap();
    blocker.execute("DO GET_LOCK('stall', 0)").await.unwrap();
    server.query(
        "USE app; CREATE TRIGGER stall AFTER INSERT ON leasehold_lock FOR EACH ROW
         SET @stalled = IF(NEW.body <> '', GET_LOCK('stall', 600) + RELEASE_LOCK('stall'), 0)",
    );

    let stalled_sql = "SELECT id FROM information_schema.processlist WHERE state = 'User lock'";
    let is_stalled = || !server.query(stalled_sql).is_empty();
    let resume = async || blocker.close().await.unwrap();
    scenarios::stall_commit(
        &server.url("app"),
        &proxy_url(&proxy),
        &proxy,
        is_stalled,
        resume,
    )
    .await;
}

#[tokio::test]
async fn record_of_newer_version_is_not_modified() {
    let server = start_server();
    let lock_row = "WHERE name NOT LIKE '_server'";
    let write = |text: &str| {
        server.query(&format!(
            "UPDATE app.leasehold_lock SET body = '{text}' {lock_row}"
        ));
    };
    let select = format!("SELECT TRIM(TRAILING '\n' FROM body) FROM app.leasehold_lock {lock_row}");
    let read = || server.query(&select).join("\n");
    scenarios::keep_newer_record(&server.url("app"), write, read).await;
}

/// The host name may resolve to another server by then.
#[tokio::test]
async fn client_disconnects_from_demoted_server() {
    let server = start_server();
    Client::connect(&server.url("app")).await.unwrap();
    server.query(
        "CREATE USER app; GRANT SELECT, INSERT, UPDATE, DELETE ON app.leasehold_lock TO app",
    );
    let client = Client::connect(&server.url("app").replace("root@", "app@"))
        .await
        .unwrap();

    let connections = || {
        server
            .query("SELECT id FROM information_schema.processlist WHERE user = 'app'")
            .len()
    };
    assert_eq!(connections(), 1);

    server.query("SET GLOBAL read_only = 1");
    // This name uses the connection that is already open.
    let error = client.mutex("b").unwrap().try_acquire().await.unwrap_err();
    assert!(
        error.kind() == ErrorKind::Unavailable && error.to_string().contains("no writes"),
        "{error}"
    );

    scenarios::until("the client stays connected", async || connections() == 0).await;
    server.query("SET GLOBAL read_only = 0");
    acquire(&client, "b").await.release().await.unwrap();
}

/// `read_only` does not apply to an administrator, so each write checks it.
#[tokio::test]
async fn administrator_loses_lock_on_demoted_server() {
    let server = start_server();
    let client = Client::connect(&server.url("app")).await.unwrap();
    let guard = acquire_short(&client, "a").await;
    server.query("SET GLOBAL read_only = 1");
    let error = client.mutex("b").unwrap().try_acquire().await.unwrap_err();
    assert!(
        error.kind() == ErrorKind::Unavailable && error.to_string().contains("no writes"),
        "{error}"
    );
    scenarios::until("no loss is reported", async || {
        guard.state() == GuardState::Lost
    })
    .await;
    let names = server.query("SELECT name FROM app.leasehold_lock");
    assert!(!names.contains(&"b".to_owned()), "{names:?}");
}

/// 1047 comes from a Galera node that has lost its cluster; 1969 (MariaDB) and 3100 (MySQL) come
/// from server limits. No version knows all such codes.
#[tokio::test]
async fn transient_error_does_not_fail_waiter() {
    let server = start_server();
    for (code, text) in [(1969, "1969"), (3100, "3100"), (1047, "Galera")] {
        let fault =
            format!("SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {code}, MESSAGE_TEXT = 'odd'");
        let create = format!(
            "USE app; CREATE TRIGGER odd BEFORE INSERT ON leasehold_lock FOR EACH ROW {fault}"
        );
        let begin = || drop(server.query(&create));
        let end = || drop(server.query("DROP TRIGGER app.odd"));
        scenarios::retry_unknown_error(&server.url("app"), text, begin, end).await;
    }
}

#[tokio::test]
async fn sequential_locks_use_one_connection() {
    let server = start_server();
    let ids_sql = "SELECT id FROM information_schema.processlist WHERE db = 'app'";
    scenarios::use_one_connection(&server.url("app"), || server.query(ids_sql).len()).await;
}

#[tokio::test]
async fn unused_records_are_swept() {
    let server = start_server();
    let add = |count| {
        let insert_rows = |prefix: &str, age: &str| {
            server.query(&format!(
                "INSERT INTO app.leasehold_lock (name, time_base, body) VALUES {}",
                (1..=count)
                    .map(|n| format!("('{prefix}{n:04}', UNIX_TIMESTAMP() * 1000000 - {age}, '')"))
                    .collect::<Vec<_>>()
                    .join(",")
            ))
        };
        insert_rows("upload:", "3600000000");
        insert_rows("in-use:", "0");
    };
    let count = || {
        server
            .query("SELECT name FROM app.leasehold_lock WHERE name LIKE 'upload:%'")
            .len()
    };

    scenarios::sweep_old_names(&server.url("app"), add, count).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_server_loses_hold_in_time_and_recovers() {
    let server = start_server();
    scenarios::freeze(&server.url("app"), |signal| server.signal(signal)).await;
}

/// One statement per round trip would renew only 2 × 10 s / 0.25 s = 80 locks per TTL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_renews_more_locks_than_round_trips_fit_in_ttl() {
    let server = start_server();
    let proxy = Proxy::for_port(server.port());
    let client = Client::connect(&proxy_url(&proxy)).await.unwrap();
    let names = (0..200).map(|number| format!("o'?;\\ é {number}"));
    let locks = client
        .lock_all(names)
        .unwrap()
        .with(|lock| lock.ttl(Duration::from_secs(10)));
    let guards = locks.acquire().await.unwrap();
    let last = guards.guards().iter().map(Guard::deadline).max().unwrap();

    proxy.set_delay(Duration::from_millis(125));

    // Two renewals of each lock.
    let is_renewed = |guard: &Guard| guard.deadline() > last + Duration::from_secs(4);
    let is_done =
        async || guards.check(Duration::ZERO).is_err() || guards.guards().iter().all(is_renewed);
    scenarios::until("the renewals", is_done).await;
    guards.check(Duration::ZERO).unwrap();
    proxy.set_delay(Duration::ZERO);
    assert_eq!(client.list().await.unwrap().len(), 200);
}

#[tokio::test]
async fn lone_write_is_one_short_statement_on_mariadb() {
    let server = start_server();
    let client = Client::connect(&server.url("app")).await.unwrap();
    let lock = client.mutex("a").unwrap();
    let counters = || {
        ["Questions", "Bytes_received"].map(|name| {
            let rows = server.query(&format!("SHOW GLOBAL STATUS LIKE '{name}'"));
            rows[0]
                .split_whitespace()
                .last()
                .unwrap()
                .parse::<u64>()
                .unwrap()
        })
    };
    let is_mariadb = server.query("SELECT VERSION()")[0].contains("MariaDB");
    let (max_statements, max_bytes) = if is_mariadb { (3, 1000) } else { (11, 5000) };
    let before = counters();

    for _ in 0..100 {
        lock.acquire().await.unwrap().release().await.unwrap();
    }

    let after = counters();
    assert!(
        after[0] - before[0] < 100 * max_statements,
        "{before:?} {after:?}"
    );
    assert!(
        after[1] - before[1] < 100 * max_bytes,
        "{before:?} {after:?}"
    );
}

/// Readers skip the unknown line, which makes the record too large for the response to a write.
#[tokio::test]
async fn waiter_joins_a_large_record() {
    let server = start_server();
    let holder = Client::connect(&server.url("app")).await.unwrap();
    let waiter = Client::connect(&server.url("app")).await.unwrap();
    let guard = holder.mutex("a").unwrap().acquire().await.unwrap();
    let token = guard.token();
    server.query("UPDATE app.leasehold_lock SET body = CONCAT(body, REPEAT('x', 70000), CHAR(10))");
    let lock = waiter.mutex("a").unwrap();
    assert!(lock.try_acquire().await.unwrap().is_none());

    let waiting = tokio::spawn(async move { lock.acquire().await.unwrap().token() });
    scenarios::until("the waiter is not queued", async || {
        holder.inspect("a").await.unwrap().waiters.len() == 1
    })
    .await;
    guard.release().await.unwrap();

    assert!(waiting.await.unwrap() > token);
}

#[tokio::test]
async fn closed_clients_leave_no_aborted_connection() {
    let server = start_server();
    server.query("CREATE USER app; GRANT ALL ON app.* TO app");

    for _ in 0..10 {
        let url = app_url(&server).replace("root@", "app@");
        let client = Client::connect(&url).await.unwrap();
        // The second lock starts another connection, whose setup outlasts the holds.
        let _guards = [acquire(&client, "a").await, acquire(&client, "b").await];
        client.shutdown().await;
    }
    let sessions = "SELECT id FROM information_schema.processlist WHERE user = 'app'";
    while !server.query(sessions).is_empty() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    // A client does not wait for a server that has stalled.
    let status = server.query("SHOW GLOBAL STATUS LIKE 'Aborted_clients'");
    let aborted: u32 = status[0].split_once('\t').unwrap().1.parse().unwrap();
    assert!(aborted <= 1, "{aborted} of 10");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_sends_at_most_six_statements_per_second() {
    let server = start_server();
    // The server's counter would include the holder's check for a failover.
    let holder_url = app_url(&server) + "?recovery=off";
    let holder = Client::connect(&holder_url).await.unwrap();
    let standby = Client::connect(&app_url(&server)).await.unwrap();
    let lock = holder.mutex("a").unwrap().ttl(Duration::from_mins(10));
    let held = lock.acquire().await.unwrap();
    let waiting = tokio::spawn(async move { acquire(&standby, "a").await.release().await });
    let statements = || -> f64 {
        let status = server.query("SHOW GLOBAL STATUS LIKE 'Questions'");
        status[0].split_once('\t').unwrap().1.parse().unwrap()
    };

    // The interval reaches its maximum after 10 s.
    tokio::time::sleep(Duration::from_secs(11)).await;
    let start = std::time::Instant::now();
    let before = statements();
    tokio::time::sleep(Duration::from_secs(6)).await;
    let rate = (statements() - before) / start.elapsed().as_secs_f64();

    assert!(rate <= 6.0, "{rate:.1} statements per second");
    held.release().await.unwrap();
    waiting.await.unwrap().unwrap();
}

/// Returns a server with the user `app`, who logs in with this plugin. `None` unless it is MariaDB.
fn start_with_plugin(library: &str, identified_via: &str) -> Option<MysqlServer> {
    let server = start_server();
    if !server.query("SELECT VERSION()")[0].contains("MariaDB") {
        skip::server_lacks(library);
        return None;
    }

    server.query(&format!(
        "INSTALL SONAME '{library}'; CREATE USER app IDENTIFIED VIA {identified_via}; GRANT ALL ON app.* TO app"
    ));
    Some(server)
}

#[tokio::test]
async fn ed25519_login_works_with_the_right_password() {
    let Some(server) = start_with_plugin("auth_ed25519", "ed25519 USING PASSWORD('right')") else {
        return;
    };
    let as_user = |user: &str| app_url(&server).replace("root@", user);

    let client = Client::connect(&as_user("app:right@")).await.unwrap();

    acquire(&client, "a").await.release().await.unwrap();
    for user in ["app:wrong@", "app@"] {
        assert_eq!(open_error(&as_user(user)).await.0, ErrorKind::Permission);
    }
}

#[tokio::test]
async fn second_login_method_is_a_permanent_error() {
    let methods = "ed25519 USING PASSWORD('new') OR mysql_native_password USING PASSWORD('old')";
    let Some(server) = start_with_plugin("auth_ed25519", methods) else {
        return;
    };
    let as_user = |user: &str| app_url(&server).replace("root@", user);

    let (kind, message) = open_error(&as_user("app:old@")).await;

    assert_eq!(kind, ErrorKind::Permission);
    assert!(message.contains("first login method"), "{message}");
    Client::connect(&as_user("app:new@")).await.unwrap();
}

#[tokio::test]
async fn unsupported_login_plugin_is_a_permanent_error() {
    let Some(server) = start_with_plugin("auth_pam_v1", "pam") else {
        return;
    };

    let (kind, message) = open_error(&app_url(&server).replace("root@", "app:any@")).await;

    assert_eq!(kind, ErrorKind::Permission, "{message}");
    assert!(message.contains("plugin \"dialog\""), "{message}");
}

//! PostgreSQL with missing permissions, wrong passwords and broken connections.
#![cfg(feature = "postgres")]

use crate::support::scenarios::{self, TTL, acquire, acquire_short, open_error};
use crate::support::stopwatch::Stopwatch;
use leasehold::{Client, ErrorKind};
use leasehold_testkit::clock;
use leasehold_testkit::postgres::{Pooler, PostgresServer};
use leasehold_testkit::proxy::Proxy;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

fn proxy_url(proxy: &Proxy) -> String {
    format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port())
}

#[tokio::test]
async fn connect_errors_name_the_remedy() {
    let server = PostgresServer::start();
    let as_user = |user: &str| server.url().replace("postgres@", user);
    let in_database = |name: &str| format!("{}/{name}", server.url().rsplit_once('/').unwrap().0);
    server.query("CREATE ROLE app LOGIN PASSWORD 'right'; CREATE ROLE reader LOGIN");
    server.query("CREATE ROLE safe LOGIN");
    server.query("CREATE DATABASE closed");
    server.query("ALTER DATABASE closed SET default_transaction_read_only = on");
    server.require_password("app");
    server.prepend_hba_rule("hostnossl all safe 127.0.0.1/32 reject");

    for (url, kind, reason) in [
        (
            as_user("app:wrong@"),
            ErrorKind::Permission,
            "refuses this user or password",
        ),
        (
            as_user("app@"),
            ErrorKind::Permission,
            "requires a password: set it in the URL, in PGPASSWORD, or in a ~/.pgpass with mode 600",
        ),
        (
            as_user("safe@"),
            ErrorKind::Permission,
            "refuses this user without TLS: add ?sslmode=require to the URL, or an entry to its pg_hba.conf",
        ),
        (
            in_database("nowhere"),
            ErrorKind::Config,
            "has no database \"nowhere\": create it, or name another",
        ),
        (
            in_database("closed"),
            ErrorKind::Unavailable,
            "accepts no writes, since default_transaction_read_only is on for this server, database or user: turn it off for this user with ALTER ROLE",
        ),
    ] {
        let expected = (
            kind,
            format!("postgres: 127.0.0.1:{} {reason}", server.port()),
        );
        assert_eq!(open_error(&url).await, expected);
    }
}

/// All of them find the tables missing, and one creates them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_clients_can_connect_concurrently() {
    let server = PostgresServer::start();
    for number in 0..5 {
        let url = format!("{}?lock_schema=s{number}", server.url());
        let clients: Vec<_> = (0..12)
            .map(|_| {
                let url = url.clone();
                tokio::spawn(async move { Client::connect(&url).await.unwrap() })
            })
            .collect();
        for client in clients {
            client.await.unwrap();
        }
    }
}

/// The tables are missing, and an ordinary user may not create them.
#[tokio::test]
async fn statements_in_error_fix_missing_table() {
    let server = PostgresServer::start();
    let as_user = |user: &str| server.url().replace("postgres@", user);
    server.query("CREATE ROLE \"my-app\" LOGIN; CREATE ROLE reader LOGIN");

    let (kind, message) = open_error(&as_user("my-app@")).await;

    assert!(
        kind == ErrorKind::Permission && message.lines().count() == 2,
        "{message}"
    );
    server.query(message.split_once("runs:\n").unwrap().1);
    let client = Client::connect(&as_user("my-app@")).await.unwrap();
    acquire(&client, "a").await.release().await.unwrap();
    // Now only permissions are missing.
    let (_, message) = open_error(&as_user("reader@")).await;
    let grants = message.split_once("runs:\n").unwrap().1;
    assert!(grants.starts_with("GRANT"), "{message}");
    server.query(grants);
    Client::connect(&as_user("reader@")).await.unwrap();
}

#[tokio::test]
async fn unprivileged_user_keeps_locks_in_own_schema() {
    let server = PostgresServer::start();
    server.query("CREATE ROLE app LOGIN");
    server.query("CREATE SCHEMA app AUTHORIZATION app");
    let url = format!(
        "{}?lock_schema=app",
        server.url().replace("postgres@", "app@")
    );

    let client = Client::connect(&url).await.unwrap();

    acquire(&client, "a").await.release().await.unwrap();
}

/// Starts a proxy that rejects startup options, like Amazon RDS Proxy. Returns its port.
fn proxy_without_options(server_port: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.unwrap();
            let mut length = [0; 4];
            if client.read_exact(&mut length).is_err() {
                continue;
            }
            let mut startup = vec![0; u32::from_be_bytes(length) as usize - 4];
            client.read_exact(&mut startup).unwrap();
            if startup.windows(8).any(|word| word == b"options\0") {
                let rejection = b"SFATAL\0C0A000\0Mcommand-line options are not supported\0\0";
                let length = (rejection.len() as u32 + 4).to_be_bytes();
                client
                    .write_all(&[&b"E"[..], &length, rejection].concat())
                    .unwrap();
                continue;
            }
            let mut server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();
            server.write_all(&[&length[..], &startup].concat()).unwrap();
            let mut requests = client.try_clone().unwrap();
            let mut replies = server.try_clone().unwrap();
            thread::spawn(move || io::copy(&mut requests, &mut server));
            thread::spawn(move || io::copy(&mut replies, &mut client));
        }
    });
    port
}

#[tokio::test]
async fn locks_work_through_proxy_that_rejects_options() {
    let server = PostgresServer::start();
    let port = proxy_without_options(server.port()).to_string();
    let url = server.url().replace(&server.port().to_string(), &port);
    let clients = [
        Client::connect(&url).await.unwrap(),
        Client::connect(&url).await.unwrap(),
    ];

    let guard = acquire(&clients[0], "a").await;
    assert!(
        clients[1]
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );

    guard.release().await.unwrap();
    acquire(&clients[1], "a").await.release().await.unwrap();
}

#[tokio::test]
async fn unreachable_server_is_reported_immediately() {
    let start = Stopwatch::start();
    let (kind, message) = open_error("postgres://postgres@127.0.0.1:1/postgres").await;
    assert_eq!(
        (kind, &*message),
        (
            ErrorKind::Unavailable,
            "postgres: no connection to 127.0.0.1:1: no server listens there"
        )
    );
    assert!(start.elapsed() < Duration::from_millis(1_500));
}

#[tokio::test]
async fn unresponsive_host_does_not_delay_others() {
    let server = PostgresServer::start();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let hosts = format!(
        "127.0.0.1:{},127.0.0.1:{}",
        silent.local_addr().unwrap().port(),
        server.port()
    );
    let url = format!("postgres://postgres@{hosts}/postgres");

    let mut fastest = Duration::MAX;
    for _ in 0..5 {
        let stopwatch = Stopwatch::start();
        let client = Client::connect(&url).await.unwrap();
        fastest = fastest.min(stopwatch.elapsed());
        acquire(&client, "a").await.release().await.unwrap();
    }

    // Waiting for the first host's timeout would delay every one of them by at least this much.
    assert!(fastest < Duration::from_secs(3), "{fastest:?}");
}

#[tokio::test]
async fn record_of_newer_version_is_not_modified() {
    let server = PostgresServer::start();
    let lock_row = "WHERE name NOT LIKE '_server'";
    let write = |text: &str| {
        server.query(&format!(
            "UPDATE leasehold.lock SET body = '{text}' {lock_row}"
        ));
    };
    let select = format!("SELECT body FROM leasehold.lock {lock_row}");
    let read = || server.query(&select).join("\n");
    scenarios::keep_newer_record(&server.url(), write, read).await;
}

#[test]
fn killed_connections_keep_exclusion_and_leak_no_lock() {
    let server = PostgresServer::start();
    let kill_sql = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE application_name = 'leasehold'";
    scenarios::take_turns(&server.url(), || drop(server.query(kill_sql)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_and_waiter_survive_server_restart() {
    let mut server = PostgresServer::start_with(&["synchronous_commit=on"]);
    scenarios::survive_restart(&server.url(), async || server.restart()).await;
}

/// Simulates an address that points to a synchronous standby after its promotion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_and_waiter_survive_lossless_failover() {
    let mut server = PostgresServer::start_with(&["synchronous_commit=on"]);
    scenarios::survive_restart(&server.url(), async || server.fail_over()).await;
}

scenarios::connection_fault_tests!(PostgresServer::start, PostgresServer::url);

#[tokio::test]
async fn full_disk_is_reported() {
    let server = PostgresServer::start();
    let fill_sql = "CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
                CREATE TRIGGER fill BEFORE INSERT ON leasehold.lock FOR EACH ROW EXECUTE FUNCTION fill()";
    scenarios::fill_disk(
        &server.url(),
        || drop(server.query(fill_sql)),
        || drop(server.query("DROP FUNCTION fill CASCADE")),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_requests_do_not_affect_other_locks() {
    let server = PostgresServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::miss_deadlines(&proxy_url(&proxy), &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_commit_leaves_no_lock_behind() {
    let server = PostgresServer::start();
    let proxy = Proxy::for_port(server.port());
    Client::connect(&server.url()).await.unwrap();
    server.query(
        "CREATE TABLE public.stall AS SELECT true AS is_on;
         CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN
           WHILE (SELECT is_on FROM public.stall) LOOP PERFORM pg_sleep(0.1); END LOOP;
           RETURN NULL;
         END';
         CREATE CONSTRAINT TRIGGER stall AFTER INSERT ON leasehold.lock DEFERRABLE INITIALLY DEFERRED
         FOR EACH ROW WHEN (NEW.body <> '') EXECUTE FUNCTION stall()",
    );

    let is_stalled = || {
        server
            .query("SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
            .len()
            == 1
    };
    let resume = async || drop(server.query("UPDATE public.stall SET is_on = false"));

    scenarios::stall_commit(
        &server.url(),
        &proxy_url(&proxy),
        &proxy,
        is_stalled,
        resume,
    )
    .await;
}

/// The queue entry is written before the statement that fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_waiter_leaves_no_queue_entry() {
    let server = PostgresServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let dead = acquire_short(&client, "a").await.detach().await.unwrap();
    server.query(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE query_canceled; END';
         CREATE TRIGGER refuse BEFORE UPDATE ON leasehold.lock
         FOR EACH ROW WHEN (NEW.token_base IS NULL AND NEW.body <> '') EXECUTE FUNCTION refuse()",
    );

    scenarios::until("the lease does not expire", async || {
        clock::now() > dead.deadline.as_nanos() + 100_000_000
    })
    .await;

    let lock = client.mutex("a").unwrap().ttl(Duration::from_mins(1));
    assert!(
        lock.acquire_timeout(Duration::from_millis(300))
            .await
            .is_err()
    );

    scenarios::assert_no_locks(&server.url()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_is_limited_to_1000_waiters() {
    let server = PostgresServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    acquire(&client, "a").await.release().await.unwrap();

    let waiter_sql = "'w ' || lpad(to_hex(n), 32, '0') || E' 1 1 0 600000000 1000 0\\n'";
    let record = format!(
        "E'1 1\\nh {:032x} 1 1 0 600000000 0 l 0\\n' || string_agg({waiter_sql}, '')",
        0xfff_ffff
    );
    let version = server.query(&format!(
        "UPDATE leasehold.lock SET time_base = extract(epoch FROM now()) * 1000000,
         body = (SELECT {record} FROM generate_series(1, 1000) AS n) RETURNING version"
    ));

    let lock = client.mutex("a").unwrap();
    let waiting = tokio::spawn(async move { lock.acquire().await });
    let waiters = async || client.inspect("a").await.unwrap().waiters.len();
    let was_written = || server.query("SELECT version FROM leasehold.lock") != version;
    scenarios::until("the limit is not met", async || {
        was_written() && waiters().await == 1000
    })
    .await;

    assert!(!waiting.is_finished());
    waiting.abort();
}

fn two_host_url(first: &PostgresServer, second: &PostgresServer) -> String {
    format!(
        "postgres://postgres@127.0.0.1:{},127.0.0.1:{}/postgres",
        first.port(),
        second.port()
    )
}

/// True if a client has used this server.
fn is_used(server: &PostgresServer) -> bool {
    server.query("SELECT to_regclass('leasehold.lock')") != [""]
}

#[tokio::test]
async fn clients_use_most_recently_promoted_primary() {
    let old = PostgresServer::start();
    let mut new = PostgresServer::start();
    let url = two_host_url(&old, &new);

    for _ in 0..5 {
        Client::connect(&url).await.unwrap();
    }
    assert!(
        is_used(&old) && !is_used(&new),
        "the order in the URL breaks the tie"
    );

    new.fail_over();
    let clients = [
        Client::connect(&url).await.unwrap(),
        Client::connect(&url).await.unwrap(),
    ];
    let _guard = acquire(&clients[0], "a").await;
    assert!(
        clients[1]
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
    assert!(is_used(&new));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_disconnects_from_demoted_server() {
    let first = PostgresServer::start();
    let second = PostgresServer::start();
    let client = Client::connect(&two_host_url(&first, &second))
        .await
        .unwrap();
    acquire(&client, "a").await.release().await.unwrap();
    first.query("ALTER SYSTEM SET default_transaction_read_only = on");
    first.query("SELECT pg_reload_conf()");
    scenarios::until("no server grants the lock", async || {
        let guard = client.mutex("a").unwrap().ttl(TTL).try_acquire().await;
        is_used(&second) && guard.is_ok_and(|guard| guard.is_some())
    })
    .await;
}

/// The pooler drops notifications and, in this version, prepared statements.
#[test]
fn locks_work_through_transaction_pooler() {
    let server = PostgresServer::start();
    let pooler = Pooler::start(&server);
    scenarios::take_turns(&pooler.url(), || {});
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_server_loses_hold_in_time_and_recovers() {
    let server = PostgresServer::start();
    scenarios::freeze(&server.url(), |signal| server.signal_all(signal)).await;
}

#[tokio::test]
async fn unknown_error_code_is_retried() {
    let server = PostgresServer::start();
    let create_sql = "CREATE FUNCTION odd() RETURNS trigger LANGUAGE plpgsql AS
                   $$BEGIN RAISE EXCEPTION 'odd' USING ERRCODE = '25P04'; END$$;
                 CREATE TRIGGER odd BEFORE INSERT OR UPDATE ON leasehold.lock FOR EACH ROW EXECUTE FUNCTION odd()";
    let query = |sql: &str| drop(server.query(sql));
    let begin = || query(create_sql);
    let end = || query("DROP FUNCTION odd CASCADE");
    scenarios::retry_unknown_error(&server.url(), "25P04", begin, end).await;
}

#[tokio::test]
async fn sequential_locks_use_one_connection() {
    let server = PostgresServer::start();
    let count_sql = "SELECT pid FROM pg_stat_activity WHERE application_name = 'leasehold'";
    scenarios::use_one_connection(&server.url(), || server.query(count_sql).len()).await;
}

#[tokio::test]
async fn unused_records_are_swept() {
    let server = PostgresServer::start();
    let add_rows = |count| {
        let insert_rows = |prefix: &str, age: &str| {
            server.query(&format!(
                "INSERT INTO leasehold.lock SELECT '{prefix}' || lpad(n::text, 4, '0'), n,
                   NULL, (extract(epoch FROM now()) * 1000000)::int8 - {age}, '' FROM generate_series(1, {count}) AS n"
            ))
        };
        insert_rows("upload:", "3600000000");
        // These are in use, and sort before the others.
        insert_rows("in-use:", "0");
    };
    let count = || {
        server
            .query("SELECT name FROM leasehold.lock WHERE name LIKE 'upload:%'")
            .len()
    };

    scenarios::sweep_old_names(&server.url(), add_rows, count).await;
}

/// A named prepared statement would stay on the pooled connection and break the next client.
#[cfg(feature = "diagnose")]
#[tokio::test]
async fn diagnosis_via_pooler_is_harmless() {
    use leasehold::diagnose::{Severity, diagnose};
    let server = PostgresServer::start();
    let pooler = Pooler::start(&server);

    for _ in 0..4 {
        let findings = diagnose(&pooler.url(), None).await.unwrap();

        let standby = findings.iter().find(|one| one.id == "postgres.standby");
        assert_eq!(standby.unwrap().severity, Severity::Ok);
    }
}

#[cfg(feature = "diagnose")]
#[tokio::test]
async fn diagnosis_finds_second_lock_schema() {
    use leasehold::diagnose::{Finding, Severity, diagnose};
    let server = PostgresServer::start();
    let schema_finding = async |options: &str| -> Finding {
        let findings = diagnose(&format!("{}{options}", server.url()), None)
            .await
            .unwrap();
        findings
            .into_iter()
            .find(|finding| finding.id == "postgres.schema")
            .unwrap()
    };
    assert_eq!(schema_finding("").await.severity, Severity::Ok);

    Client::connect(&format!("{}?schema=public", server.url()))
        .await
        .unwrap();

    let finding = schema_finding("?schema=public&lock_schema=leasehold").await;
    assert_eq!(finding.severity, Severity::Warning);
    assert_eq!(
        finding.seen,
        "this URL uses the schema leasehold; lock tables are in leasehold, public"
    );
}

#[cfg(feature = "diagnose")]
#[tokio::test]
async fn diagnosis_warns_of_missing_delete_permission() {
    use leasehold::diagnose::{Severity, diagnose};
    let server = PostgresServer::start();
    Client::connect(&server.url()).await.unwrap();
    server.query(
        "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA leasehold TO app;
         GRANT SELECT, INSERT, UPDATE ON leasehold.lock TO app; GRANT ALL ON leasehold.version TO app",
    );

    let findings = diagnose(&server.url().replace("postgres@", "app@"), None)
        .await
        .unwrap();

    let cleanup = findings
        .iter()
        .find(|finding| finding.id == "table.cleanup");
    assert_eq!(
        cleanup.map(|finding| finding.severity),
        Some(Severity::Warning),
        "{findings:?}"
    );
}

#[tokio::test]
async fn permit_counts_beyond_int4_are_edited() {
    let server = PostgresServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let bytes = client.semaphore("bytes", u32::MAX).unwrap();
    let large = bytes.clone().permits(1 << 31);
    let _small = bytes.acquire().await.unwrap();

    let guard = large.try_acquire().await.unwrap().unwrap();

    assert!(large.try_acquire().await.unwrap().is_none());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn read_lock_is_edited_only_once_it_is_shared() {
    let server = PostgresServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    server.query(
        "CREATE TABLE seen (statement text);
         CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql
           AS 'BEGIN INSERT INTO public.seen VALUES (current_query()); RETURN NULL; END';
         CREATE TRIGGER see AFTER INSERT ON leasehold.lock EXECUTE FUNCTION see()",
    );
    let edits = || server.query("SELECT count(*) FROM seen WHERE statement LIKE '%open_until%'");
    let lock = client.rw_lock("a").unwrap().read();

    lock.acquire().await.unwrap().release().await.unwrap();
    let _first = lock.acquire().await.unwrap();
    assert_eq!(edits(), ["0"]);

    // A request swaps if the connection is busy.
    for _ in 0..10 {
        lock.acquire().await.unwrap().release().await.unwrap();
    }
    assert_ne!(edits(), ["0"]);
}

#[cfg(feature = "metrics")]
#[tokio::test]
async fn metric_counts_waiters_outside_the_queue() {
    use std::sync::Arc;
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let handle = recorder.handle();
    let metrics = leasehold::observers::Metrics::on(Arc::new(recorder));
    let is_zero = || {
        handle
            .render()
            .contains("\nleasehold_outside_queue_total 0\n")
    };

    let server = PostgresServer::start();
    let proxy = Proxy::for_port(server.port());
    proxy.set_delay(Duration::from_millis(40));
    let builder = Client::builder().observer(Arc::new(metrics));
    let client = builder.connect(&proxy_url(&proxy)).await.unwrap();
    let lock = client.mutex("a").unwrap().local_queue(false);
    let _guard = lock.acquire().await.unwrap();
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert!(is_zero());

    for lock in vec![lock; 40] {
        tokio::spawn(async move { lock.acquire().await });
    }

    let start = Stopwatch::start();
    while is_zero() {
        assert!(start.elapsed() < Duration::from_mins(1));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Before version 17, the queue has a fixed size of 8 GB, so a trigger raises its error.
#[tokio::test]
async fn release_is_retried_while_the_notify_queue_is_full() {
    let server = PostgresServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let lock = client.mutex("a").unwrap().ttl(Duration::from_mins(2));
    let guard = lock.acquire().await.unwrap();
    server.query(
        "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
           RAISE program_limit_exceeded USING MESSAGE = 'too many notifications in the NOTIFY queue'; END $$; \
         CREATE TRIGGER fail BEFORE UPDATE ON leasehold.lock FOR EACH ROW EXECUTE FUNCTION fail()",
    );

    let error = guard.release().await.unwrap_err();
    server.query("DROP TRIGGER fail ON leasehold.lock");

    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
    acquire(&client, "a").await.release().await.unwrap();
}

//! PostgreSQL and MySQL fail over to a standby that lacks the latest grants.
#![cfg(all(feature = "postgres", feature = "mysql"))]

use crate::support::databases::Database;
use crate::support::scenarios::{acquire, until};
use crate::support::tickets;
use leasehold::internal::FirstPause;
use leasehold::{Client, ErrorKind, Guard, GuardState, Released, Renewal};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::{Pooler, PostgresServer};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::sqlx::postgres::PgConnectOptions;
use leasehold_testkit::sqlx::{Connection, Executor, PgConnection};
use rustix::process::{Pid, Signal, kill_process};
use std::time::Duration;
use tokio::time::sleep;

const TTL: Duration = Duration::from_mins(10);

/// A primary and its standby, behind a proxy that follows the failover.
struct Pair {
    primary: Database,
    standby: Database,
    proxy: Proxy,
    url: String,
    _pooler: Option<Pooler>,
}

/// What the connections to the old primary notice.
#[derive(Clone, Copy, PartialEq)]
enum Death {
    Reset,
    Silent,
    ReadOnly,
}

impl Pair {
    fn new(primary: Database, standby: Database) -> Pair {
        let (proxy, url) = primary.proxy();
        Pair {
            primary,
            standby,
            proxy,
            url,
            _pooler: None,
        }
    }

    fn postgres() -> Pair {
        let primary = PostgresServer::start();
        let standby = primary.start_standby("standby");
        Pair::new(Database::Postgres(primary), Database::Postgres(standby))
    }

    /// PgBouncer keeps its clients' connections open.
    fn pooled() -> Pair {
        let pair = Pair::postgres();
        let pooler = Pooler::for_port(pair.proxy.port(), "server_login_retry = 1");
        Pair {
            url: pooler.url(),
            _pooler: Some(pooler),
            ..pair
        }
    }

    fn mysql() -> Pair {
        let primary = MysqlServer::start_with(&["--log-bin", "--server-id=1"]);
        let replica = primary.start_replica();
        primary.query("CREATE DATABASE app");
        Pair::new(Database::Mysql(primary), Database::Mysql(replica))
    }

    /// Lets the standby get the lock table, and nothing after that. The primary's counter then
    /// jumps ahead by a day, as if the standby's clock were behind.
    async fn fall_behind(&self) {
        let has_marker =
            "SELECT count(*) FROM information_schema.tables WHERE table_name = 'marker'";
        self.primary.query(match self.primary {
            Database::Mysql(_) => "CREATE TABLE app.marker (id int PRIMARY KEY)",
            _ => "CREATE TABLE marker ()",
        });
        until("the standby does not follow", async || {
            self.standby.query(has_marker) == ["1"]
        })
        .await;

        if let Database::Mysql(replica) = &self.standby {
            replica.stop_replication();
            self.primary.query("INSERT INTO {table} SELECT 'ahead', max(version) + 5400000000, 0, 0, '' FROM {table}");
        } else if let Database::Postgres(standby) = &self.standby {
            standby.stop_replication();
            self.primary.query("SELECT setval('leasehold.version', last_value + 86400000000) FROM leasehold.version");
        }
    }

    fn fail_over(&self, death: Death) {
        let port = match &self.standby {
            Database::Mysql(replica) => {
                replica.query("SET GLOBAL read_only = 0");
                replica.port()
            }
            Database::Postgres(standby) | Database::Pooled(_, standby) => {
                standby.query("SELECT pg_promote()");
                standby.port()
            }
        };

        self.proxy.redirect_to(port);
        match death {
            Death::Reset => self.proxy.reset_connections(),
            Death::Silent => self.proxy.forget_connections(),
            Death::ReadOnly => drop(self.primary.query("SET GLOBAL read_only = 1")),
        }
    }
}

async fn connect(url: &str) -> Client {
    Client::connect(url).await.unwrap()
}

/// Returns a new client, and whether it has waited for a pause.
async fn connect_and_watch(url: &str) -> (Client, bool) {
    let first_pause = FirstPause::default();
    let builder = Client::builder().first_pause(first_pause.clone());
    let client = builder.connect(url).await.unwrap();
    (client, first_pause.end().is_some())
}

/// Takes a lock of each kind. None is renewed in time to notice a failover.
async fn hold_locks([one, other]: &[Client; 2]) -> Vec<Guard> {
    let mutex = |name: &str| one.mutex(name).unwrap().ttl(TTL);
    let mut guards = vec![
        mutex("mutex").acquire().await.unwrap(),
        mutex("fixed").renew(Renewal::Off).acquire().await.unwrap(),
    ];

    for client in [one, other, other] {
        let semaphore = client.semaphore("permits", 3).unwrap().ttl(TTL);
        guards.push(semaphore.acquire().await.unwrap());
    }

    let guard = mutex("resumed").acquire().await.unwrap();
    let claim = guard.detach().await.unwrap().claim;
    let hold = other.detached_hold("resumed", claim).unwrap();
    guards.push(hold.resume(TTL).await.unwrap().unwrap());

    let ticket = tickets::detach(mutex("ticket").acquire().await.unwrap()).await;
    guards.push(tickets::resume(other.mutex("ticket").unwrap().ttl(TTL), ticket).await);
    guards
}

async fn assert_holders_keep_their_locks(pair: Pair, death: Death) {
    let holders = [connect(&pair.url).await, connect(&pair.url).await];
    pair.fall_behind().await;
    let guards = hold_locks(&holders).await;

    pair.fail_over(death);
    let (rival, has_waited) = connect_and_watch(&pair.url).await;

    assert!(has_waited);
    for name in ["mutex", "fixed", "resumed", "ticket"] {
        let attempt = rival.mutex(name).unwrap().try_acquire().await;
        assert!(attempt.unwrap().is_none(), "{name} has a second holder");
    }
    let permit = rival.semaphore("permits", 3).unwrap().try_acquire().await;
    assert!(permit.unwrap().is_none());

    let next_token = acquire(&rival, "free").await.token();
    for guard in guards {
        assert!(guard.token() < next_token);
        assert_eq!(guard.state(), GuardState::Held);
        assert_eq!(guard.release().await.unwrap(), Released::Released);
    }
    for name in ["mutex", "fixed", "resumed", "ticket", "permits"] {
        drop(acquire(&rival, name).await);
    }
}

#[tokio::test]
async fn postgres_holders_keep_their_locks() {
    assert_holders_keep_their_locks(Pair::postgres(), Death::Reset).await;
}

#[tokio::test]
#[ignore = "run by `cargo xtask test --long`"]
async fn retry_of_a_ticket_waits_for_a_token_after_a_failover() {
    let pair = Pair::postgres();
    let [first, second] = [connect(&pair.url).await, connect(&pair.url).await];
    let job = |client: &Client| client.mutex("job").unwrap().ttl(TTL);
    let ticket = tickets::detach(job(&first).acquire().await.unwrap()).await;
    pair.fall_behind().await;
    let attempt = tickets::resume(job(&first), ticket).await;

    pair.fail_over(Death::Reset);
    let retry = tickets::resume(job(&second), ticket).await;

    assert!(ticket.token < attempt.token() && attempt.token() < retry.token());
}

#[tokio::test]
#[ignore = "run by `cargo xtask test --long`"]
async fn postgres_holders_find_the_primary_after_silence() {
    assert_holders_keep_their_locks(Pair::postgres(), Death::Silent).await;
}

#[tokio::test]
#[ignore = "run by `cargo xtask test --long`"]
async fn mysql_holders_keep_their_locks() {
    assert_holders_keep_their_locks(Pair::mysql(), Death::Reset).await;
}

#[tokio::test]
async fn mysql_holders_find_the_primary_after_silence() {
    assert_holders_keep_their_locks(Pair::mysql(), Death::Silent).await;
}

#[tokio::test]
async fn mysql_holders_leave_a_demoted_primary() {
    assert_holders_keep_their_locks(Pair::mysql(), Death::ReadOnly).await;
}

#[tokio::test]
async fn failover_gives_two_holders_without_recovery() {
    let pair = Pair::postgres();
    let url = format!("{}?recovery=off", pair.url);
    let holder = connect(&url).await;
    pair.fall_behind().await;
    let guard = holder.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();

    pair.fail_over(Death::Reset);
    let (rival, has_waited) = connect_and_watch(&url).await;

    assert!(!has_waited);
    let _second = acquire(&rival, "a").await;
    assert_eq!(guard.state(), GuardState::Held);
}

/// `change_server` leaves the clients' connections open.
async fn assert_open_connection_grants_nothing(
    url: &str,
    rival: &Client,
    change_server: impl Fn(),
) {
    let holder = connect(url).await;
    let lock = holder.mutex("a").unwrap().ttl(TTL);
    let guard = lock.acquire().await.unwrap();

    change_server();

    // On a slow machine, the rival has been idle, and so waits for the pause.
    match rival.mutex("a").unwrap().try_acquire().await {
        Ok(granted) => assert!(granted.is_none()),
        Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable),
    }
    drop(acquire(rival, "free").await);
    let attempt = rival.mutex("a").unwrap().try_acquire().await;
    assert!(attempt.unwrap().is_none());
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}

#[tokio::test]
async fn pgbouncer_hides_no_failover() {
    let pair = Pair::pooled();
    let rival = connect(&pair.url).await;
    pair.fall_behind().await;

    assert_open_connection_grants_nothing(&pair.url, &rival, || pair.fail_over(Death::Reset)).await;
}

#[tokio::test]
async fn pgbouncer_hides_no_second_standby_with_equal_timeline() {
    let mut pair = Pair::pooled();
    drop(connect(&pair.url).await);
    let Database::Postgres(primary) = &pair.primary else {
        unreachable!();
    };
    let second = primary.start_standby("second");
    second.stop_replication();
    pair.fall_behind().await;
    pair.fail_over(Death::Reset);
    until("PgBouncer has no server", async || {
        Client::connect(&pair.url).await.is_ok()
    })
    .await;
    let rival = connect(&pair.url).await;

    let _first = std::mem::replace(&mut pair.standby, Database::Postgres(second));
    assert_open_connection_grants_nothing(&pair.url, &rival, || pair.fail_over(Death::Reset)).await;
}

async fn assert_idle_client_waits_for_its_pause(pair: Pair) {
    let client = connect(&pair.url).await;
    pair.fall_behind().await;
    sleep(Duration::from_millis(5500)).await;
    pair.fail_over(Death::Reset);
    sleep(Duration::from_secs(2)).await;

    let try_acquire = async |name| client.mutex(name).unwrap().try_acquire().await.unwrap();
    let (one, other) = tokio::join!(try_acquire("a"), try_acquire("b"));

    assert!(one.is_some() && other.is_some());
}

#[tokio::test]
async fn idle_client_waits_for_the_pause_that_it_opens() {
    let (direct, pooled) = (Pair::postgres(), Pair::pooled());

    tokio::join!(
        assert_idle_client_waits_for_its_pause(direct),
        assert_idle_client_waits_for_its_pause(pooled),
    );
}

#[tokio::test]
async fn emptied_table_costs_no_pause() {
    let database = Database::mysql();
    let client = connect(&database.url()).await;
    database.query("TRUNCATE {table}");

    let _guard = acquire(&client, "a").await;
    until("the holder has not noticed", async || {
        database.count_rows("_server") == 1
    })
    .await;

    assert!(!connect_and_watch(&database.url()).await.1);
}

#[tokio::test]
async fn postgres_that_rejects_the_server_row_still_locks() {
    let database = Database::postgres();
    drop(connect(&format!("{}?recovery=off", database.url())).await);
    database.query("ALTER TABLE {table} ADD CHECK (name LIKE 'app:%')");

    let client = connect(&database.url()).await;

    drop(acquire(&client, "app:a").await);
}

/// A client sees no more than this when ProxySQL moves its connection to a replica that lags.
#[tokio::test]
async fn mysql_proxy_hides_no_failover() {
    let database = Database::mysql();
    let rival = connect(&database.url()).await;
    let change_server = || {
        database.query("SET GLOBAL server_id = 77; DELETE FROM {table} WHERE name = 'a'");
    };

    assert_open_connection_grants_nothing(&database.url(), &rival, change_server).await;
}

#[tokio::test]
async fn holder_is_notified_if_another_client_had_its_lock() {
    let pair = Pair::postgres();
    let holder = connect(&pair.url).await;
    pair.fall_behind().await;
    let guard = holder.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    pair.standby.query("SELECT pg_promote()");
    let direct_url = pair.standby.url();
    let careless = connect(&format!("{direct_url}?recovery=off")).await;
    pair.standby.query(
        "SELECT setval('leasehold.version', last_value + 2 * 86400000000) FROM leasehold.version",
    );
    acquire(&careless, "a").await.release().await.unwrap();

    let Database::Postgres(standby) = &pair.standby else {
        unreachable!();
    };
    pair.proxy.redirect_to(standby.port());
    pair.proxy.reset_connections();

    let lost = tokio::time::timeout(TTL / 10, guard.lost()).await;
    assert!(lost.is_ok());
    let lock = careless.mutex("a").unwrap();
    assert!(lock.try_acquire().await.unwrap().is_none());
    guard.release().await.unwrap();
    drop(acquire(&careless, "a").await);
}

#[tokio::test]
async fn restart_pauses_only_if_the_server_does_not_flush() {
    let mut postgres = PostgresServer::start_with(&["fsync=on"]);
    let mut mysql = MysqlServer::start_with(&["--innodb-flush-log-at-trx-commit=1"]);
    mysql.query("CREATE DATABASE app");
    let mut lossy = PostgresServer::start_with(&["synchronous_commit=on"]);
    let urls = [postgres.url(), mysql.url("app"), lossy.url()];
    for url in &urls {
        assert!(!connect_and_watch(url).await.1, "a new table has a pause");
    }

    postgres.restart();
    mysql.restart();
    lossy.restart();

    for (url, is_expected) in urls.iter().zip([false, false, true]) {
        assert_eq!(connect_and_watch(url).await.1, is_expected, "{url}");
    }
}

#[tokio::test]
async fn only_a_writer_with_recovery_creates_the_server_row() {
    for database in [Database::postgres(), Database::mysql()] {
        let url = database.url();
        let earlier = connect(&format!("{url}?recovery=off")).await;
        let guard = acquire(&earlier, "a").await;
        let reader = Client::builder()
            .read_only(true)
            .connect(&url)
            .await
            .unwrap();
        assert_eq!(database.count_rows("_server"), 0);

        let (client, has_waited) = connect_and_watch(&url).await;
        assert!(!has_waited);
        assert_eq!(reader.list().await.unwrap().len(), 1);

        // The sweep that removes this row has passed the server row.
        guard.release().await.unwrap();
        database.age_rows("");
        until("no sweep has run", async || {
            acquire(&client, "b").await.release().await.unwrap();
            database.count_rows("a") == 0
        })
        .await;
        assert_eq!(database.count_rows("_server"), 1);
    }
}

/// No new connection is possible afterwards, so the release shows that the old one was kept.
async fn assert_stall_costs_no_connection(
    database: Database,
    stall: impl AsyncFn(&Database, &Proxy),
) {
    let (proxy, url) = database.proxy();
    let client = connect(&url).await;
    let guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();

    stall(&database, &proxy).await;

    proxy.reject_connections(true);
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}

const STALL: Duration = Duration::from_millis(4500);

#[tokio::test]
async fn silent_connection_is_kept_while_no_other_is_possible() {
    let stall = async |_: &Database, proxy: &Proxy| {
        proxy.reject_connections(true);
        proxy.black_hole(true);
        sleep(STALL).await;
        proxy.black_hole(false);
    };

    tokio::join!(
        assert_stall_costs_no_connection(Database::postgres(), stall),
        assert_stall_costs_no_connection(Database::mysql(), stall),
    );
}

#[tokio::test]
async fn slow_connection_is_kept_if_the_primary_is_the_same() {
    let stall = async |database: &Database, proxy: &Proxy| {
        let sessions =
            "SELECT pid FROM pg_stat_activity WHERE client_port > 0 AND pid <> pg_backend_pid()";
        let [pid] = &database.query(sessions)[..] else {
            panic!("the client has one connection");
        };
        let backend = Pid::from_raw(pid.parse().unwrap()).unwrap();

        kill_process(backend, Signal::STOP).unwrap();
        sleep(STALL).await;
        kill_process(backend, Signal::CONT).unwrap();

        assert!(proxy.connection_count() > 1, "no search for a new primary");
        assert!(database.query(sessions).contains(pid));
    };

    assert_stall_costs_no_connection(Database::postgres(), stall).await;
}

#[tokio::test]
async fn full_pool_costs_no_connection() {
    let server = PostgresServer::start();
    let pooler = Pooler::start_with(&server, "default_pool_size = 1");
    let stall = async |database: &Database, proxy: &Proxy| {
        proxy.reject_connections(true);
        let url = database.url() + "?sslmode=disable";
        let options: PgConnectOptions = url.parse().unwrap();
        let options = options.extra_float_digits(None);
        let mut other = PgConnection::connect_with(&options).await.unwrap();
        other.execute("SELECT pg_sleep(4.5)").await.unwrap();
    };

    assert_stall_costs_no_connection(Database::Pooled(pooler, server), stall).await;
}

#[tokio::test]
async fn reads_leave_the_connection_of_a_slow_pooler() {
    let database = Database::pooled();
    let (proxy, url) = database.proxy();
    let client = connect(&url).await;
    let _guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();

    proxy.set_delay(Duration::from_millis(200));

    until("the reads have no connection of their own", async || {
        proxy.open_connections() > 1
    })
    .await;
}

#[tokio::test]
async fn only_a_holder_with_recovery_reads_every_second() {
    let database = Database::postgres();
    let round_trips = async |option: &str, is_held: bool| {
        let (proxy, url) = database.proxy();
        let client = connect(&(url + option)).await;
        let lock = client
            .mutex(format!("{option} {is_held}"))
            .unwrap()
            .ttl(TTL);
        let guard = lock.acquire().await.unwrap();
        let _guard = is_held.then_some(guard);

        // The first request is followed by a sweep.
        sleep(STALL / 2).await;
        let before = proxy.round_trips();
        sleep(STALL).await;
        proxy.round_trips() - before
    };

    let (holder, idle, off) = tokio::join!(
        round_trips("", true),
        round_trips("", false),
        round_trips("?recovery=off", true),
    );

    assert!((1..=8).contains(&holder), "{holder}");
    assert_eq!((idle, off), (0, 0));
}

#[tokio::test]
async fn mysql_user_with_a_quota_pings_instead() {
    let database = Database::mysql();
    database.query("CREATE USER app WITH MAX_QUERIES_PER_HOUR 1000; GRANT ALL ON app.* TO app");
    let client = connect(&database.url().replace("root@", "app@")).await;
    let _guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    let count = |name: &str| -> u64 {
        let rows = database.query(&format!("SHOW GLOBAL STATUS LIKE '{name}'"));
        rows[0].rsplit('\t').next().unwrap().parse().unwrap()
    };
    let await_pings = async |pings| {
        let expected = count("Com_admin_commands") + pings;
        until("no pings", async || count("Com_admin_commands") >= expected).await;
    };

    await_pings(1).await;
    let reads = count("Handler_read_key");
    await_pings(3).await;

    assert_eq!(count("Handler_read_key"), reads);
}

/// Such a server rejects the question for a quota with the code of a read-only server.
#[tokio::test]
async fn holder_stays_connected_to_mariadb_without_accounts() {
    let database = Database::mysql_with(&["--skip-grant-tables"]);
    let client = connect(&database.url()).await;
    let sessions =
        || database.query("SELECT id FROM information_schema.processlist WHERE db = 'app'");
    let first = sessions().remove(0);
    let has_asked = async || {
        let status = database.query("SHOW GLOBAL STATUS LIKE 'Com_show_create_user'");
        !status[0].ends_with("\t0")
    };

    let _guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    until("no question for a quota", has_asked).await;
    sleep(Duration::from_secs(1)).await;

    assert!(sessions().contains(&first));
}

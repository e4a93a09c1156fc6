//! The URL forms of each store's clients and frameworks, which must all reach the same locks.

use crate::support::scenarios::acquire;
use leasehold::Client;

/// `PORT` in a URL is replaced by `port`.
async fn assert_same_lock(port: u16, urls: &[&str]) {
    let connect = async |url: &str| {
        let url = url.replace("PORT", &port.to_string());
        Client::connect(&url)
            .await
            .unwrap_or_else(|error| panic!("{url}: {error:?}"))
    };
    let holder = connect(urls[0]).await;
    let _guard = acquire(&holder, "a").await;
    for url in &urls[1..] {
        let other = connect(url)
            .await
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap();
        assert!(other.is_none(), "{url} reaches a different lock");
    }
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn redis_url_forms_reach_same_lock() {
    let server = crate::support::redis::RedisServer::start();
    let urls = [
        "redis://127.0.0.1:PORT/2",
        "valkey://127.0.0.1:PORT/2",
        "redis://127.0.0.1:PORT?db=2&protocol=3&decode_responses=True",
        "redis://localhost:PORT/2?family=4&connectTimeout=500",
        "redis://127.0.0.1:PORT/2?read_write_timeout=2",
        "REDIS://localhost:PORT?DB=2&max_idle_conns=5",
        "redis://127.0.0.1:PORT/2?username=app&password=p@ss",
    ];
    server.query::<()>(&["ACL", "SETUSER", "app", "on", ">p@ss", "~*", "&*", "+@all"]);
    assert_same_lock(server.port(), &urls).await;
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn postgres_url_forms_reach_same_lock() {
    let server = leasehold_testkit::postgres::PostgresServer::start();
    server.query("CREATE ROLE app LOGIN SUPERUSER PASSWORD 'p/w?rd'");
    server.require_password("app");
    let passwords = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(passwords.path(), "127.0.0.1:*:postgres:app:p/w?rd\n").unwrap();
    let passfile_url = format!(
        "postgres://app@127.0.0.1:PORT/postgres?passfile={}",
        passwords.path().display()
    );

    let urls = [
        "postgres://postgres@127.0.0.1:PORT/postgres",
        "postgresql://127.0.0.1/postgres?port=PORT&connect_timeout=3",
        "postgresql:///postgres?host=127.0.0.1,localhost&port=PORT,PORT&user=postgres",
        "postgres://app:p/w?rd@127.0.0.1:PORT/postgres",
        "postgresql+asyncpg://postgres@127.0.0.1:PORT/postgres?application_name=web",
        "postgres://postgres@127.0.0.1:PORT/postgres?pgbouncer=true&connection_limit=1",
        "postgresql+psycopg://postgres@/postgres?host=127.0.0.1:PORT&host=localhost:PORT",
        "postgis://postgres@127.0.0.1:PORT/postgres/?ssl=false&SSLMode=Disable",
        "jdbc:postgresql://127.0.0.1:PORT/postgres?user=app&password=p%2Fw%3Frd&currentSchema=x",
        "host=127.0.0.1 port=PORT dbname=postgres user=app password='p/w?rd' sslmode=disable",
        "postgres://postgres@127.0.0.1:PORT/postgres?uselibpqcompat=true&search_path=public",
        &passfile_url,
    ];

    assert_same_lock(server.port(), &urls).await;
}

#[cfg(feature = "mysql")]
#[tokio::test]
async fn mysql_url_forms_reach_same_lock() {
    let server = leasehold_testkit::mysql::MysqlServer::start();
    server.query("CREATE DATABASE app; CREATE USER app IDENTIFIED BY 'p/w?rd'");
    server.query("GRANT ALL ON app.* TO app");
    let urls = [
        "mysql://root@127.0.0.1:PORT/app",
        "mysql2://root@127.0.0.1:PORT/app?encoding=utf8mb4&reconnect=true",
        "mysql+pymysql://app:p/w?rd@127.0.0.1:PORT/app",
        "mariadb://root@localhost:PORT/app?ssl-mode=DISABLED",
        "mysql://root@localhost:PORT/app?client_found_rows=true&tls=false&loc=Local",
        "jdbc:mysql://127.0.0.1:PORT/app?user=app&password=p/w?rd&useSSL=false",
        "mysql://root@127.0.0.1:PORT/app?supportBigNumbers=true",
        "app:p/w?rd@tcp(127.0.0.1:PORT)/app?parseTime=true",
    ];
    assert_same_lock(server.port(), &urls).await;
}

#[cfg(feature = "etcd")]
#[tokio::test]
async fn etcd_url_forms_reach_same_lock() {
    let server = leasehold_testkit::etcd::EtcdServer::start();
    let urls = [
        "etcd://127.0.0.1:PORT",
        "etcd://127.0.0.1:PORT,localhost:PORT/",
        "etcd://127.0.0.1:PORT?auto_sync_interval=5",
        "ETCD://localhost:PORT?dial_timeout=5",
    ];
    assert_same_lock(server.port(), &urls).await;
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
async fn zookeeper_url_forms_reach_same_lock() {
    let server = leasehold_testkit::zookeeper::ZookeeperServer::start();
    let urls = [
        "zookeeper://127.0.0.1:PORT/apps/web",
        "zookeeper://127.0.0.1:PORT/apps/web?sessionTimeout=9",
        "zk://127.0.0.1:PORT,localhost:PORT/apps/web/",
    ];
    assert_same_lock(server.port(), &urls).await;
}

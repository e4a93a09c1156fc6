//! Every store's URLs, with all their options and in the syntax of other client libraries.

use crate::compatibility::LONG_TTL;
use crate::support::redis::RedisServer;
use leasehold::{Client, ErrorKind};
use tokio::net::TcpSocket;

/// Valid URLs at which no server listens.
const URLS: [&str; 14] = [
    "redis://me:p%40ss@127.0.0.1:1/3?prefix=app%3A",
    "redis+unix:///no/such.sock?db=3&user=me&password=p&prefix=app%3A",
    "redis+sentinel://me:p@127.0.0.1:1/mymaster/3?prefix=app%3A&sentinel_user=me&sentinel_password=p",
    "redis+cluster://me:p@127.0.0.1:1?prefix=app%3A",
    "redlock://me:p@127.0.0.1:1,127.0.0.1:2,127.0.0.1:3/3?prefix=app%3A&max_ttl=5m",
    "postgres://me:p%40ss@127.0.0.1:1,127.0.0.1:2/app?schema=locks&connect_timeout=3",
    "postgresql://127.0.0.1:1/app?tls=off",
    "postgres://127.0.0.1:1/app?sslmode=disable",
    "mysql://me:p%40ss@127.0.0.1:1/app?tls=off",
    "mariadb://127.0.0.1:1/app",
    "mysql+tls://127.0.0.1:1/app?ca=/no/ca.pem",
    "mysql://127.0.0.1:1/app?tls=on&ca=/no/ca.pem",
    "etcd://me:p%40ss@127.0.0.1:1,127.0.0.1:2?prefix=locks/&tls=off",
    "zookeeper://me:p%40ss@127.0.0.1:1,127.0.0.1:2/app?tls=off",
];

/// Valid TLS URLs that name a missing CA file.
const TLS_URLS: [&str; 12] = [
    "rediss://127.0.0.1:1?ca=/no/ca.pem",
    "rediss+sentinel://127.0.0.1:1/mymaster?ca=/no/ca.pem",
    "rediss+cluster://127.0.0.1:1?ca=/no/ca.pem",
    "redlocks://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3?ca=/no/ca.pem",
    "postgres+tls://127.0.0.1:1/app?ca=/no/ca.pem&cert=/no/cert.pem&key=/no/key.pem",
    "postgres://127.0.0.1:1/app?tls=on&ca=/no/ca.pem",
    "postgres://127.0.0.1:1/app?sslmode=require&ca=/no/ca.pem",
    "postgres://127.0.0.1:1/app?sslmode=verify-full&ca=/no/ca.pem",
    "etcd+tls://127.0.0.1:1?ca=/no/ca.pem&cert=/no/cert.pem&key=/no/key.pem",
    "etcd://127.0.0.1:1?tls=on&ca=/no/ca.pem",
    "zookeeper+tls://127.0.0.1:1?ca=/no/ca.pem&cert=/no/cert.pem&key=/no/key.pem",
    "zookeeper://127.0.0.1:1?tls=on&ca=/no/ca.pem",
];

#[tokio::test]
async fn urls_with_all_options_are_accepted() {
    for url in URLS {
        let error = Client::connect(url).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{url}: {error:?}");
    }
    for url in TLS_URLS {
        let error = Client::connect(url).await.unwrap_err();
        assert!(error.to_string().contains("/no/ca.pem"), "{url}: {error:?}");
    }
}

/// Equivalent URLs for one Redis database.
const REDIS_URLS: [&str; 5] = [
    "valkey://HOST/2",
    "REDIS://HOST?DB=2",
    "\u{feff} redis://HOST/2\r\n",
    "redis://HOST?db=2&protocol=3&decode_responses=True",
    "redis://HOST/2?family=4&dial_timeout=3&maxRetriesPerRequest=2",
];

#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn equivalent_redis_urls_share_one_lock() {
    let server = RedisServer::start();
    let holder = Client::connect(&with_port("redis://HOST/2", server.port()))
        .await
        .unwrap();
    let _guard = holder
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();

    for url in REDIS_URLS {
        let other = Client::connect(&with_port(url, server.port()))
            .await
            .unwrap();
        assert!(
            other
                .mutex("a")
                .unwrap()
                .try_acquire()
                .await
                .unwrap()
                .is_none(),
            "{url}"
        );
    }
}

/// Valid URLs at which no server listens.
const OTHER_CLIENT_URLS: [&str; 25] = [
    "redis://:p@s/s@HOST/2",
    "redis+socket:///no/such.sock",
    "valkey+cluster://HOST",
    "valkey+sentinel://HOST/mymaster",
    "postgresql+asyncpg://me:p@s/s@HOST/app?lock_schema=locks&schema=public",
    "postgresql+psycopg://me@/app?host=HOST&host=HOST",
    "postgres:///app?host=127.0.0.1&port=PORT&user=me&password=p&application_name=web",
    "postgres://HOST/app?pgbouncer=true&connection_limit=1&target_session_attrs=read-write",
    "postgres://me@/app?host=/no/such",
    "postgis://HOST/app?ssl=false",
    "mysql2://me:p/w@HOST/app?pool=5&encoding=utf8mb4&reconnect=true",
    "mysql+pymysql://me@HOST/app?charset=utf8mb4&ssl-mode=DISABLED",
    "mysql+pymysql://me:p@/app?unix_socket=/no/such.sock",
    "mysql://HOST/app?tls=false&parseTime=true&loc=Local",
    "mysql://HOST/app?useUnicode=true&serverTimezone=UTC",
    "mysql://HOST/app?ssl-mode=REQUIRED&ssl-ca=/no/ca.pem",
    "mysql://HOST/app?ssl-mode=VERIFY_CA&ssl_ca=/no/ca.pem",
    "mysql://HOST/app?ssl-mode=VERIFY_IDENTITY&ca=/no/ca.pem",
    "mysql://HOST/app?sslaccept=strict&ca=/no/ca.pem",
    "mysql://HOST/app?ssl={\"rejectUnauthorized\":true}&ca=/no/ca.pem",
    "mysql://HOST/app?tls=true&ca=/no/ca.pem",
    "etcd://me:p/w@HOST?dial_timeout=5",
    "ETCD://HOST, HOST/",
    "zk://HOST/apps/web/",
    "zk://me:p@HOST,HOST",
];

/// URLs that name a missing CA file, which is read before connecting.
const OTHER_CLIENT_TLS_URLS: [&str; 7] = [
    "valkeys://HOST?ca=/no/ca.pem",
    "redis+tls://HOST?ssl_ca_certs=/no/ca.pem",
    "rediss://HOST?ca=/no/ca.pem&cert=/no/cert.pem&key=/no/key.pem",
    "postgresql+tls://HOST/app?ca=/no/ca.pem",
    "postgres://HOST/app?ssl=true&sslrootcert=/no/ca.pem",
    "postgres://HOST/app?sslmode=verify-ca&sslrootcert=/no/ca.pem",
    "postgres://HOST/app?SSLMode=Require&channel_binding=require&ca=/no/ca.pem",
];

#[tokio::test]
async fn urls_of_other_clients_are_accepted() {
    let (port, _socket) = closed_port();
    for url in OTHER_CLIENT_URLS {
        let error = Client::connect(&with_port(url, port)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{url}: {error:?}");
    }
    for url in OTHER_CLIENT_TLS_URLS {
        let error = Client::connect(&with_port(url, port)).await.unwrap_err();
        assert!(
            format!("{error:?}").contains("/no/ca.pem"),
            "{url}: {error:?}"
        );
    }
}

/// The CLI's `compatibility::clouds` covers the other URLs of these engines.
#[tokio::test]
async fn s3_and_kubernetes_engines_name_missing_files() {
    let (port, _socket) = closed_port();
    let url = with_port(
        "s3://b/app?endpoint=HOST&ca=/no/ca.pem&credentials=/no/credentials",
        port,
    );
    let error = Client::connect(&url).await.unwrap_err();
    assert!(format!("{error:?}").contains("/no/ca.pem"), "{error:?}");

    let url = "kubernetes://jobs?kubeconfig=/no/config";
    let error = Client::connect(url).await.unwrap_err();
    assert!(error.to_string().contains("/no/config"), "{error:?}");
}

fn with_port(url: &str, port: u16) -> String {
    url.replace("HOST", "127.0.0.1:PORT")
        .replace("PORT", &port.to_string())
}

/// Returns a port that refuses connections, and the socket that reserves it.
fn closed_port() -> (u16, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    (socket.local_addr().unwrap().port(), socket)
}

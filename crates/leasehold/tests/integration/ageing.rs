//! After many ascending names, a store's size and the cost of `list` follow the locks in use.

use crate::support::databases::Database;
use crate::support::redis::RedisServer;
use crate::support::scenarios::proxy_for;
use futures_util::{StreamExt, stream};
use leasehold::{Client, Token};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::minio::MinioServer;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::cell::RefCell;
use std::time::{Duration, Instant};

const CLEANUP_TIMEOUT: Duration = Duration::from_mins(3);

struct AgeingStore<'a> {
    url: &'a str,
    orders: u32,
    /// Moves the store's time on, if it keeps free records for a while.
    advance_time: &'a dyn Fn(),
    /// Counts the records whose names contain `order`.
    count_orders: &'a dyn Fn() -> usize,
    /// A URL of the same store, whose requests `count_requests` counts.
    counted_url: &'a str,
    count_requests: &'a dyn Fn() -> u64,
}

impl AgeingStore<'_> {
    async fn check(&self) {
        let client = Client::connect(self.url).await.unwrap();
        let lock = client
            .mutex("held-order")
            .unwrap()
            .ttl(Duration::from_hours(1));
        let _held = lock.acquire().await.unwrap();
        let requests_before = self.list_requests().await;
        let size_before = (self.count_orders)();
        assert!(size_before > 0, "the count misses the held lock");

        let first_token = lock_once(&client, order_name(0)).await;
        lock_orders(&client, self.orders).await;
        (self.advance_time)();

        // The names keep ascending while the old records are removed.
        let start = Instant::now();
        while (self.count_orders)() > size_before {
            assert!(start.elapsed() < CLEANUP_TIMEOUT, "old records remain");
            lock_once(
                &client,
                format!("refund:{:09}", start.elapsed().as_millis()),
            )
            .await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }

        let requests = self.list_requests().await;
        assert!(
            requests <= requests_before + 3,
            "{requests} requests instead of {requests_before}"
        );
        assert!(lock_once(&client, order_name(0)).await > first_token);
    }

    /// Returns the minimum over several listings, since pings are counted too.
    async fn list_requests(&self) -> u64 {
        let builder = Client::builder().read_only(true);
        let reader = builder.connect(self.counted_url).await.unwrap();
        let start = Instant::now();

        let mut counts = Vec::new();
        while counts.len() < 5 {
            assert!(
                start.elapsed() < CLEANUP_TIMEOUT,
                "the held lock is not listed"
            );
            let before = (self.count_requests)();
            // On Redis, a lock may be missing for its first second.
            if reader.list().await.unwrap().len() == 1 {
                counts.push((self.count_requests)() - before);
            }
        }
        counts.into_iter().min().unwrap()
    }
}

async fn lock_orders(client: &Client, count: u32) {
    let orders = stream::iter(0..count).map(|number| lock_once(client, order_name(number)));
    orders.buffer_unordered(16).count().await;
}

fn order_name(number: u32) -> String {
    format!("order-{number:06}")
}

async fn lock_once(client: &Client, name: String) -> Token {
    let guard = client.mutex(name).unwrap().acquire().await.unwrap();
    let token = guard.token();
    guard.release().await.unwrap();
    token
}

async fn check_database(database: Database) {
    let (proxy, counted_url) = database.proxy();
    let store = AgeingStore {
        url: &database.url(),
        orders: 20_000,
        advance_time: &|| database.age_rows("order"),
        count_orders: &|| database.count_rows("%order"),
        counted_url: &counted_url,
        count_requests: &|| proxy.round_trips(),
    };
    store.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn postgres_forgets_old_names() {
    check_database(Database::postgres()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn mysql_forgets_old_names() {
    check_database(Database::mysql()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn redis_forgets_old_names() {
    let server = RedisServer::start();
    let (proxy, counted_url) = proxy_for(&server.url(), server.port());
    let store = AgeingStore {
        url: &server.url(),
        orders: 20_000,
        advance_time: &|| (),
        count_orders: &|| server.keys().concat().matches("order").count(),
        counted_url: &counted_url,
        count_requests: &|| proxy.round_trips(),
    };
    store.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn etcd_forgets_old_names() {
    let server = EtcdServer::start();
    let store = AgeingStore {
        url: &server.url(),
        orders: 3000,
        advance_time: &|| (),
        count_orders: &|| {
            let keys = server.ctl(&["get", "", "--prefix", "--keys-only"]);
            keys.concat().matches("order").count()
        },
        counted_url: &server.url(),
        count_requests: &|| server.request_count(),
    };
    store.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn zookeeper_forgets_old_names() {
    let server = ZookeeperServer::start();
    let url = server.url();
    let (proxy, counted_url) = proxy_for(&url, server.port());
    let server = RefCell::new(server);
    let store = AgeingStore {
        url: &url,
        orders: 5000,
        advance_time: &|| server.borrow_mut().advance_clock(Duration::from_mins(11)),
        count_orders: &|| {
            server
                .borrow()
                .children("/leasehold")
                .matches("order")
                .count()
        },
        counted_url: &counted_url,
        count_requests: &|| proxy.round_trips(),
    };
    store.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn kubernetes_forgets_old_names() {
    let server = KubeServer::start();
    let proxy = Proxy::for_port(server.port());
    let store = AgeingStore {
        url: &server.url(),
        orders: 1000,
        advance_time: &|| (),
        count_orders: &|| {
            server
                .leases("default", "GET", "", "")
                .matches("order")
                .count()
        },
        counted_url: &server.url_at(proxy.port(), "admin"),
        count_requests: &|| proxy.round_trips(),
    };
    store.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn sqlite_forgets_old_names() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let url = format!("sqlite:{}", path.display());
    let store = AgeingStore {
        url: &url,
        orders: 20_000,
        advance_time: &|| (),
        count_orders: &|| {
            let db = rusqlite::Connection::open(&path).unwrap();
            let sql = "SELECT count(*) FROM holder WHERE resource LIKE '%order%'";
            db.query_row(sql, [], |row| row.get::<_, u32>(0)).unwrap() as usize
        },
        counted_url: &url,
        count_requests: &|| 0,
    };
    store.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn bucket_lists_free_objects_without_reading_them() {
    // The objects of free locks stay by design, and one request lists a thousand.
    let server = MinioServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let _held = client.mutex("report").unwrap().acquire().await.unwrap();
    lock_orders(&client, 1500).await;
    let (proxy, counted_url) = proxy_for(&server.url(), server.port());
    let reader = Client::connect(&counted_url).await.unwrap();
    let before = proxy.round_trips();

    assert_eq!(reader.list().await.unwrap().len(), 1);

    let trips = proxy.round_trips() - before;
    assert!(trips < 150, "{trips} round trips");
}

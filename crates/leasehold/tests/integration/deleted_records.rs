//! On every store, a renewal never creates a record: the holder of a deleted lock learns of its loss.

use crate::support::cluster::RedisCluster;
use crate::support::databases::Database;
use crate::support::redlock::Servers;
use crate::support::scenarios::until;
use crate::support::sqlite;
use futures_util::future::join_all;
use leasehold::engines::memory::MemoryStore;
use leasehold::{Client, Guard, GuardState, Lock, ResourceName};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::kubernetes::Namespace;
use leasehold_testkit::minio::MinioServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::time::Duration;

/// The first renewal is due after a third of this, and leaves time for a slow machine.
const TTL: Duration = Duration::from_secs(12);

/// Enough locks that their renewals share a commit on a database.
const MANY: usize = 8;

async fn assert_renewals_create_nothing(url: &str, delete: impl Fn(&[&str])) {
    assert_holders_lose_deleted_locks(url, None, delete).await;
}

/// Deletes the records of held locks with `delete`, which gets their names. One client has a single
/// lock, and the other has many locks of several kinds.
async fn assert_holders_lose_deleted_locks(
    url: &str,
    fallback: Option<&str>,
    delete: impl Fn(&[&str]),
) {
    let connect = async || match fallback {
        Some(fallback) => Client::builder()
            .fallback(fallback)
            .connect(url)
            .await
            .unwrap(),
        None => Client::connect(url).await.unwrap(),
    };
    let with_one = connect().await;
    let with_many = connect().await;

    let mut locks = vec![with_one.mutex("only").unwrap()];
    locks.extend((0..MANY).map(|number| with_many.mutex(format!("mutex-{number}")).unwrap()));
    // Redlock has only mutexes.
    if !url.starts_with("redlock:") {
        locks.push(with_many.semaphore("semaphore", 3).unwrap());
        locks.push(with_many.rw_lock("reader").unwrap().read());
    }
    let acquire = async |lock: Lock| lock.ttl(TTL).acquire().await.unwrap();
    let guards = join_all(locks.into_iter().map(acquire)).await;

    let names: Vec<&str> = guards
        .iter()
        .map(|guard| guard.resource().as_str())
        .collect();
    delete(&names);

    let is_lost = |guard: &Guard| guard.state() == GuardState::Lost;
    until("a holder of a deleted lock keeps it", async || {
        guards.iter().all(is_lost)
    })
    .await;
    for name in names {
        assert_eq!(with_one.inspect(name).await.unwrap().holders, [], "{name}");
    }
}

async fn assert_renewals_insert_nothing(database: Database) {
    // Without the server row, the holders would restore their locks.
    let sql = "DELETE FROM {table} WHERE name NOT LIKE '_server'";
    let delete = |_: &[&str]| drop(database.query(sql));
    assert_renewals_create_nothing(&database.url(), delete).await;
}

#[tokio::test]
async fn postgres_renewal_creates_no_record() {
    assert_renewals_insert_nothing(Database::postgres()).await;
}

#[tokio::test]
async fn pooled_renewal_creates_no_record() {
    assert_renewals_insert_nothing(Database::pooled()).await;
}

#[tokio::test]
async fn mysql_renewal_creates_no_record() {
    assert_renewals_insert_nothing(Database::mysql()).await;
}

/// A row can be deleted between a batch's check and its write. The trigger moves each insert to a
/// name without a row, which has the same effect.
#[tokio::test]
async fn mysql_batch_creates_no_record_after_its_check() {
    let database = Database::mysql();
    let client = Client::connect(&database.url()).await.unwrap();
    let acquire = async |number: usize| {
        client
            .mutex(format!("mutex-{number}"))
            .unwrap()
            .ttl(TTL)
            .acquire()
            .await
            .unwrap()
    };
    let guards = join_all((0..MANY).map(acquire)).await;

    // A new connection writes a row of its own, which must stay in place.
    database.query(
        "CREATE TRIGGER app.moves BEFORE INSERT ON {table} FOR EACH ROW
         SET NEW.name = IF(NEW.name LIKE 'mutex-%', CONCAT('moved:', UUID()), NEW.name)",
    );

    let moved = || database.query("SELECT LENGTH(body) FROM {table} WHERE name LIKE 'moved:%'");
    until("no renewal is sent", async || moved().len() >= guards.len()).await;
    assert!(
        moved().iter().all(|length| length == "0"),
        "a renewal has inserted its record"
    );
}

fn delete_keys(server: &RedisServer, names: &[&str]) {
    let is_of_lock = |key: &&String| names.iter().any(|name| key.contains(name));
    for key in server.keys().iter().filter(is_of_lock) {
        server.query::<u32>(&["DEL", key]);
    }
}

#[tokio::test]
async fn redis_renewal_creates_no_record() {
    let server = RedisServer::start();

    assert_renewals_create_nothing(&server.url(), |names| delete_keys(&server, names)).await;
}

#[tokio::test]
async fn cluster_renewal_creates_no_record() {
    let cluster = RedisCluster::start(0);

    let delete = |names: &[&str]| {
        cluster
            .nodes
            .iter()
            .for_each(|node| delete_keys(node, names))
    };
    assert_renewals_create_nothing(&cluster.url(), delete).await;
}

#[tokio::test]
async fn renewal_with_a_fallback_creates_no_record() {
    let server = RedisServer::start();
    let database = Database::postgres();

    let delete = |names: &[&str]| delete_keys(&server, names);
    assert_holders_lose_deleted_locks(&server.url(), Some(&database.url()), delete).await;
}

#[tokio::test]
async fn memory_renewal_creates_no_record() {
    let store = MemoryStore::named("deleted-records");

    let delete = |names: &[&str]| {
        names
            .iter()
            .for_each(|name| store.expire(&ResourceName::new(name).unwrap()));
    };
    assert_renewals_create_nothing("memory:deleted-records", delete).await;
}

#[tokio::test]
async fn redlock_renewal_creates_no_record() {
    let servers = Servers::start(3);

    let delete = |names: &[&str]| {
        servers
            .0
            .iter()
            .for_each(|server| delete_keys(server, names))
    };
    assert_renewals_create_nothing(&servers.url(""), delete).await;
}

#[tokio::test]
async fn sqlite_renewal_creates_no_record() {
    let database = sqlite::Database::new();

    let delete = |_: &[&str]| {
        database
            .raw_connection()
            .execute_batch("DELETE FROM holder")
            .unwrap()
    };
    assert_renewals_create_nothing(&database.url(), delete).await;
}

#[tokio::test]
async fn etcd_renewal_creates_no_record() {
    let server = EtcdServer::start();

    let delete = |_: &[&str]| drop(server.ctl(&["del", "--prefix", "leasehold/r/"]));
    assert_renewals_create_nothing(&server.url(), delete).await;
}

#[tokio::test]
async fn zookeeper_renewal_creates_no_record() {
    let server = ZookeeperServer::start();

    let delete = |names: &[&str]| {
        names
            .iter()
            .for_each(|name| server.delete(&format!("/leasehold/{name}")));
    };
    assert_renewals_create_nothing(&server.url(), delete).await;
}

#[tokio::test]
async fn objects_renewal_creates_no_record() {
    let server = MinioServer::start();

    let delete = |names: &[&str]| {
        names
            .iter()
            .for_each(|name| server.delete(&format!("leasehold/{name}")));
    };
    assert_renewals_create_nothing(&server.url(), delete).await;
}

#[tokio::test]
async fn kubernetes_renewal_creates_no_record() {
    let namespace = Namespace::create();

    let delete = |_: &[&str]| drop(namespace.leases("DELETE", "", ""));
    assert_renewals_create_nothing(&namespace.url(), delete).await;
}

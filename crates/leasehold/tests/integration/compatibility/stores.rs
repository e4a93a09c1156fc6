//! The in-memory store, the fallback and SQLite's transaction check.

use crate::compatibility::{LONG_TTL, TIMEOUT};
use leasehold::engines::memory::MemoryStore;
use leasehold::{Client, Durability, Error, ErrorKind, Fallback, Released, TransactionCheck};
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test]
async fn memory_store_can_inject_faults() {
    let store = MemoryStore::named("released store");
    let client = Client::connect("memory:released store").await.unwrap();
    let lock = client.mutex("a").unwrap().ttl(LONG_TTL);

    let guard = lock.acquire().await.unwrap();
    store.expire(guard.resource());
    assert_eq!(guard.release().await.unwrap(), Released::Gone);
    store.fail(Some(Error::permission("not now")));
    assert_eq!(
        lock.try_acquire().await.unwrap_err().kind(),
        ErrorKind::Permission
    );
    store.fail(None);
    store.freeze();
    let timed_out = lock
        .acquire_timeout(Duration::from_millis(10))
        .await
        .unwrap_err();
    assert_eq!(timed_out.kind(), ErrorKind::Unavailable);
    store.thaw();

    let durable = lock
        .durable(Durability::Replicas(1))
        .try_acquire()
        .await
        .unwrap_err();
    assert_eq!(durable.kind(), ErrorKind::Unsupported);
}

#[tokio::test]
#[cfg(feature = "redis")]
async fn client_with_fallback_acquires_locks() {
    let first = "memory:released first";
    let second = "memory:released second";
    let builders = [
        Client::builder().fallback(second),
        Client::builder().fallback(second.to_owned()),
        Client::builder().fallback(Fallback::Store(second.to_owned())),
    ];
    for builder in builders {
        let client = builder.connect(first).await.unwrap();
        let guard = timeout(TIMEOUT, client.mutex("a").unwrap().acquire())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(guard.release().await.unwrap(), Released::Released);
    }

    let local = Client::builder().fallback(Fallback::LocalUnsafe);
    let local = local.connect("redis://127.0.0.1:1").await.unwrap();
    assert!(
        timeout(TIMEOUT, local.mutex("a").unwrap().acquire())
            .await
            .unwrap()
            .is_ok()
    );
}

#[tokio::test]
async fn sqlite_store_supports_transaction_check() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let url = format!("sqlite:{}?fs=any", path.display());
    let client = Client::connect(&url).await.unwrap();
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();

    let TransactionCheck {
        sql,
        resource,
        claim,
        ..
    } = guard.transaction_check().unwrap();
    let app = rusqlite::Connection::open_in_memory().unwrap();
    app.execute("ATTACH DATABASE ?1 AS leasehold", [path.to_str()])
        .unwrap();
    assert_eq!(app.execute(&sql, [resource, claim]).unwrap(), 1);

    let other = Client::connect(&format!("sqlite://{}", path.display()))
        .await
        .unwrap();
    assert!(
        other
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
}

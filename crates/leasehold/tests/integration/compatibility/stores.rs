//! The engines of the built-in stores, opened directly or with a fallback.

use crate::compatibility::{LONG_TTL, TIMEOUT};
use crate::support::redis::RedisServer;
use leasehold::engine::{Context, Engine};
use leasehold::engines::memory::MemoryStore;
use leasehold::engines::redis::diagnose::commands;
use leasehold::engines::redis::quorum::{RedlockEngine, servers};
use leasehold::engines::redis::{RedisEngine, RedisOptions, Stream};
use leasehold::engines::sqlite::{SqliteEngine, default_path};
use leasehold::engines::{COMPILED, etcd, mysql, open_with_fallback, postgres, zookeeper};
use leasehold::{
    Client, Durability, Error, ErrorKind, Fallback, Released, Timing, TransactionCheck,
};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

#[tokio::test]
async fn engines_can_be_opened_directly() {
    const REDLOCK: &str = "redlock://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3";
    assert_unavailable(|context| postgres::connect("postgres://127.0.0.1:1/app", context)).await;
    assert_unavailable(|context| mysql::connect("mysql://127.0.0.1:1/app", context)).await;
    assert_unavailable(|context| etcd::connect("etcd://127.0.0.1:1", context)).await;
    assert_unavailable(|context| zookeeper::connect("zookeeper://127.0.0.1:1", context)).await;
    assert_unavailable(|context| async {
        Ok(RedlockEngine::connect(REDLOCK, context).await? as Arc<dyn Engine>)
    })
    .await;

    let known = [
        "memory",
        "sqlite",
        "redis",
        "postgres",
        "mysql",
        "etcd",
        "zookeeper",
        "redlock",
    ];
    assert!(known.iter().all(|engine| COMPILED.contains(engine)));
    assert_eq!(servers("redlock://a,b:2,c/3").unwrap()[1], "redis://b:2/3");
}

async fn assert_unavailable<F>(engine: impl FnOnce(Context) -> F)
where
    F: Future<Output = Result<Arc<dyn Engine>, Error>>,
{
    let error = Client::builder().connect_with(engine).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
}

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
    let open = |context: Context| async { Ok(MemoryStore::new().engine(context)) };
    assert!(
        Client::builder()
            .connect_with(open)
            .await
            .unwrap()
            .list()
            .await
            .unwrap()
            .is_empty()
    );
}

#[tokio::test]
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
    let open =
        |context: Context| open_with_fallback(first, (second.into(), Timing::default()), context);
    assert!(
        Client::builder()
            .connect_with(open)
            .await
            .unwrap()
            .list()
            .await
            .unwrap()
            .is_empty()
    );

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
    let open = |context: Context| async { SqliteEngine::open(&url, context) };
    let client = Client::builder().connect_with(open).await.unwrap();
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
    assert!(default_path().unwrap().ends_with("leasehold/locks.db"));
}

#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn redis_accepts_custom_connections_and_tls_config() {
    let server = RedisServer::start();
    let port = server.port();
    let connect = move || async move {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        Ok(Box::new(stream) as Box<dyn Stream>)
    };
    let options = RedisOptions::new()
        .prefix("app:")
        .existing_connections(connect);
    let open = |context: Context| async {
        let engine = RedisEngine::connect("redis://a-name", options, context).await?;
        assert!(engine.warnings().is_empty());
        Ok(engine as Arc<dyn Engine>)
    };
    let client = Client::builder().connect_with(open).await.unwrap();

    let _guard = client.mutex("a").unwrap().acquire().await.unwrap();

    assert_eq!(server.query::<u32>(&["EXISTS", "app:a"]), 1);
    assert!(commands().any(|command| command == "EVALSHA"));
    assert_unavailable(|context| async {
        let options = RedisOptions::new().existing_tls_config(tls_config());
        let engine = RedisEngine::connect("rediss://127.0.0.1:1", options, context).await?;
        Ok(engine as Arc<dyn Engine>)
    })
    .await;
}

fn tls_config() -> Arc<rustls::ClientConfig> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let roots = rustls::RootCertStore::empty();
    Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
}

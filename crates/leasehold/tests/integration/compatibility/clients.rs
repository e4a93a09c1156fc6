//! `Client` and `ClientBuilder`: inspecting, watching and revoking locks.

use crate::compatibility::{LONG_TTL, temp_sqlite_url};
use leasehold::{Client, ClientBuilder, ClientInfo, ErrorKind, Timing};
use std::time::{Duration, Instant};

#[tokio::test]
async fn client_inspects_lists_and_revokes_locks() {
    let builder: ClientBuilder = Client::builder()
        .label("checkout".to_owned())
        .program("shop".to_owned())
        .timing(Timing {
            drift_ppm: 20_000,
            margin: Duration::from_millis(5),
        });
    let client: Client = builder.connect("memory:released client").await.unwrap();
    let other = ClientBuilder::default().label(None::<String>);
    let other = other.connect("memory:released client").await.unwrap();
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();

    let inspection = other.inspect("a").await.unwrap();
    assert!(!inspection.has_more_waiters);
    let info = inspection.holders[0].client_info.as_ref().unwrap();
    assert_eq!(
        (info.program.as_str(), info.label.as_deref()),
        ("shop", Some("checkout"))
    );
    assert_eq!(other.list().await.unwrap()[0].resource, *guard.resource());

    let next = client
        .mutex(String::from("b"))
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();
    assert_eq!(other.revoke("a", false).await.unwrap(), 1);
    assert_eq!(other.revoke(next.resource(), true).await.unwrap(), 1);
    assert!(
        other
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
    assert!(
        other
            .mutex("b")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_some()
    );

    client.clone().shutdown().await;
    assert!(client.mutex("c").unwrap().try_acquire().await.is_err());
    assert!(
        Client::connect("memory:")
            .await
            .unwrap()
            .list()
            .await
            .unwrap()
            .is_empty()
    );
}

#[tokio::test]
async fn holder_is_inspected_and_revoked_at_once() {
    let (_folder, url) = temp_sqlite_url();
    let client = Client::connect(&url).await.unwrap();
    let operator = Client::connect(&url).await.unwrap();
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .label("import")
        .acquire()
        .await
        .unwrap();
    assert!(guard.std_deadline() > Instant::now() + LONG_TTL / 2);

    let locks = operator.list().await.unwrap();
    let info: &ClientInfo = locks[0].holders[0].client_info().unwrap();
    assert_eq!(info.label.as_deref(), Some("import"));

    assert_eq!(operator.revoke_now("a").await.unwrap(), 1);
    assert!(
        operator
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test]
async fn read_only_client_only_sees_locks() {
    let (_folder, url) = temp_sqlite_url();
    let client = Client::connect(&url).await.unwrap();
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();
    let monitor = Client::builder()
        .read_only(true)
        .connect(&url)
        .await
        .unwrap();

    let locks = monitor.list().await.unwrap();

    assert_eq!(locks[0].holders[0].claim, Some(guard.claim()));
    let error = monitor.mutex("b").unwrap().acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
}

//! What happens to holds and waits when a client shuts down or is dropped.

use super::*;

#[tokio::test]
async fn dropping_last_handle_waits_for_releases() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();
    drop(client);
    drop(guard);
    let other = connect(&store).await;
    assert_eq!(lock_count(&other).await, 0);
}

#[tokio::test]
async fn shutdown_releases_holds_and_cancels_waits() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;
    let guard = one
        .mutex("a")
        .unwrap()
        .local_queue(false)
        .acquire()
        .await
        .unwrap();
    let lock = one.mutex("a").unwrap().local_queue(false);
    let waiting = tokio::spawn(async move { lock.acquire().await });
    while two.inspect("a").await.unwrap().waiters.is_empty() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }

    one.shutdown().await;
    assert_eq!(guard.state(), GuardState::Released);

    let error = timeout(MAX_WAIT, waiting)
        .await
        .unwrap()
        .unwrap()
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert_eq!(lock_count(&two).await, 0);
}

#[tokio::test]
async fn acquire_after_shutdown_fails() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let lock = client.mutex("a").unwrap();
    client.clone().shutdown().await;
    let error = timeout(MAX_WAIT, lock.acquire())
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(lock.try_acquire().await.is_err());
}

#[tokio::test]
async fn shutdown_cancels_work_and_keeps_min_hold() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;
    let guard = one
        .mutex("a")
        .unwrap()
        .min_hold(Duration::from_hours(1))
        .acquire()
        .await
        .unwrap();
    let work = tokio::spawn(async move { guard.run(std::future::pending::<()>()).await });
    tokio::task::yield_now().await;
    one.shutdown().await;

    let error = timeout(MAX_WAIT, work).await.unwrap().unwrap().unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Lost);
    assert!(
        two.mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
}

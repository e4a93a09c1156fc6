//! What queued tasks see when their shared claim ends or the store is down.

use super::*;

#[test]
fn timeout_while_queue_claims_again_reports_busy() {
    run_test(async {
        let store = MemoryStore::new();
        let one = connect_memory(&store).await;
        // With `min_hold` or a short lease, the store gets a release and the queue a new claim.
        let new_lock = || lock(&one).min_hold(MAX_WAIT);
        let held = new_lock().acquire().await.unwrap();
        let waiter = enqueue_timeout(new_lock(), Duration::from_millis(400)).await;

        store.freeze();
        drop(held);

        assert!(
            timeout(MAX_WAIT, waiter)
                .await
                .unwrap()
                .unwrap()
                .unwrap()
                .is_none()
        );
        store.thaw();
    });
}

#[test]
fn timeout_while_store_is_down_reports_unavailable() {
    run_test(async {
        let store = MemoryStore::new();
        let one = connect_memory(&store).await;
        let short_lock = || lock(&one).ttl(Duration::from_secs(3));
        let kind = |result: Result<Option<Guard>, leasehold::Error>| result.unwrap_err().kind();

        // The lock is free, and the queue makes a new claim.
        let held = short_lock().acquire().await.unwrap();
        let waiter = enqueue_timeout(short_lock(), Duration::from_secs(5)).await;
        store.freeze();
        assert_eq!(
            kind(timeout(MAX_WAIT, waiter).await.unwrap().unwrap()),
            ErrorKind::Unavailable
        );
        store.thaw();
        drop(held);

        // The next task should get the lock, but the store issues no token for it.
        let held = lock(&one).acquire().await.unwrap();
        store.fail(Some(leasehold::Error::unavailable("the store is loading")));
        let waiter = enqueue_timeout(lock(&one), Duration::from_secs(2)).await;
        drop(held);
        assert_eq!(
            kind(timeout(MAX_WAIT, waiter).await.unwrap().unwrap()),
            ErrorKind::Unavailable
        );

        // No task has had the lock yet.
        let waiter = enqueue_timeout(
            lock(&one).ttl(Duration::from_secs(20)),
            Duration::from_millis(50),
        )
        .await;
        assert_eq!(
            kind(timeout(MAX_WAIT, waiter).await.unwrap().unwrap()),
            ErrorKind::Unavailable
        );
        store.fail(None);
    });
}

#[test]
fn expired_hold_is_not_handed_off() {
    run_test(async {
        let store = MemoryStore::new();
        let one = connect_memory(&store).await;
        let short_lock = || lock(&one).ttl(Duration::from_secs(4));
        let held = short_lock().acquire().await.unwrap();
        let next = enqueue(short_lock()).await;

        store.freeze();
        timeout(MAX_WAIT, held.lost()).await.unwrap();
        let lost_token = held.token();
        assert!(!next.is_finished());

        store.thaw();
        assert_ne!(held.release().await.unwrap(), Released::Released);
        let next = granted(next).await;
        assert!(next.token() > lost_token && next.state() == GuardState::Held);

        // If the lease expires in the store, the holder reports a loss and the queue continues.
        let third = enqueue(short_lock()).await;
        store.expire(&ResourceName::new("a").unwrap());
        timeout(MAX_WAIT, next.lost()).await.unwrap();
        assert!(granted(third).await.token() > next.token());
    });
}

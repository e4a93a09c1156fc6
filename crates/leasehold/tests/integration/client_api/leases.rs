//! How a hold is renewed and ends, and how its guard reports doubt and loss.

use super::*;

#[tokio::test]
async fn hold_is_renewed_repeatedly() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    let first = guard.deadline();
    for _ in 0..3 {
        timeout(MAX_WAIT, guard.changed()).await.unwrap();
    }
    assert!(guard.deadline() > first);
    assert_eq!(guard.state(), GuardState::Held);
}

#[tokio::test]
async fn guard_reports_loss_while_store_is_frozen() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(SHORT_TTL)
        .acquire()
        .await
        .unwrap();

    store.freeze();
    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Expired
    );
    assert_eq!(guard.state(), GuardState::Lost);
    assert_eq!(
        guard.check(Duration::ZERO).unwrap_err().kind(),
        ErrorKind::Lost
    );
    assert_eq!(
        timeout(MAX_WAIT, guard.release()).await.unwrap().unwrap(),
        Released::Expired
    );

    store.thaw();
    await_empty(&client).await;
}

#[tokio::test]
async fn stale_guard_reports_loss_and_cannot_release_successor() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;
    let guard = one
        .mutex("a")
        .unwrap()
        .ttl(TTL * 2)
        .acquire()
        .await
        .unwrap();
    store.expire(guard.resource());

    let next = two
        .mutex("a")
        .unwrap()
        .try_acquire()
        .await
        .unwrap()
        .unwrap();

    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Store
    );
    assert_eq!(
        guard.release().await.unwrap(),
        Released::Taken {
            by: Some(next.claim())
        }
    );
    assert_eq!(next.state(), GuardState::Held);
    assert_eq!(next.release().await.unwrap(), Released::Released);
}

#[tokio::test]
async fn release_of_lost_record_reports_gone() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();
    store.expire(guard.resource());
    assert_eq!(guard.release().await.unwrap(), Released::Gone);
}

#[tokio::test]
async fn guard_is_in_doubt_until_renewals_recover() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(TTL * 2)
        .acquire()
        .await
        .unwrap();
    store.fail(Some(Error::unavailable("the store is loading")));

    while guard.state() != GuardState::InDoubt {
        assert_ne!(guard.state(), GuardState::Lost);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    store.fail(None);

    while guard.state() != GuardState::Held {
        assert_ne!(guard.state(), GuardState::Lost);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn fixed_lease_is_not_renewed_and_reports_loss_on_expiry() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(SHORT_TTL)
        .renew(Renewal::Off)
        .acquire()
        .await
        .unwrap();

    let deadline = guard.deadline();

    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Ended
    );
    assert_eq!(guard.deadline(), deadline);
}

#[tokio::test]
async fn max_hold_lets_current_lease_expire() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let lock = client.mutex("a").unwrap().ttl(TTL).max_hold(TTL * 9 / 10);
    let guard = lock.acquire().await.unwrap();
    let first = guard.deadline();
    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Ended
    );
    assert!(
        guard.deadline() > first,
        "the lease is renewed until max_hold"
    );
}

#[tokio::test]
async fn min_hold_causes_cooldown_after_short_job() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let lock = client.mutex("a").unwrap().min_hold(TTL);
    assert_eq!(
        lock.acquire().await.unwrap().release().await.unwrap(),
        Released::Released
    );
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert!(timeout(MAX_WAIT, lock.acquire()).await.unwrap().is_ok());
}

#[tokio::test]
async fn run_returns_result_or_cancels_work_on_loss() {
    let store = MemoryStore::new();
    let client = connect(&store).await;

    let guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
    assert_eq!(guard.run(async { 7 }).await.unwrap(), 7);

    let token = guard.cancellation_token();
    let (loss_tx, loss_rx) = channel();
    guard.on_lost(move |reason| loss_tx.send(reason).unwrap());
    store.freeze();
    let error = timeout(MAX_WAIT, guard.run(std::future::pending::<()>()))
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);

    timeout(MAX_WAIT, token.cancelled()).await.unwrap();
    assert_eq!(loss_rx.recv_timeout(MAX_WAIT).unwrap(), LossReason::Expired);

    store.thaw();
}

#[tokio::test]
async fn revoked_holder_is_notified_and_blocks_until_release() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;

    let guard = one.mutex("a").unwrap().acquire().await.unwrap();
    assert_eq!(two.revoke("a", false).await.unwrap(), 1);
    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Revoked
    );
    assert!(
        two.mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );

    drop(guard);
    assert!(
        timeout(MAX_WAIT, two.mutex("a").unwrap().acquire())
            .await
            .unwrap()
            .is_ok()
    );
}

#[tokio::test]
async fn live_hold_renewed_by_claim_id_is_revoked_not_released() {
    let store = MemoryStore::new();
    let one = connect(&store).await;
    let two = connect(&store).await;
    let guard = one.mutex("a").unwrap().acquire().await.unwrap();

    let hold = two.detached_hold("a", guard.claim()).unwrap();
    assert!(hold.renew(Duration::from_mins(1)).await.unwrap().is_some());

    hold.release().await.unwrap();
    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Revoked
    );

    let acquired = two.mutex("a").unwrap().try_acquire().await.unwrap();
    assert!(
        acquired.is_none(),
        "the holder has not released the lock yet"
    );
}

#[tokio::test]
async fn std_deadline_follows_lease_and_passes_on_loss() {
    let client = Client::connect("memory:std-deadline").await.unwrap();
    let ttl = Duration::from_mins(10);
    let guard = client.mutex("a").unwrap().ttl(ttl).acquire().await.unwrap();
    let left = || {
        guard
            .std_deadline()
            .saturating_duration_since(std::time::Instant::now())
    };
    assert!((ttl / 2..ttl).contains(&left()), "{:?}", left());

    assert_eq!(client.revoke_now("a").await.unwrap(), 1);
    guard.lost().await;

    assert_eq!(left(), Duration::ZERO);
}

//! `Mutex` and `Guard`.

use crate::compatibility::{LONG_TTL, TIMEOUT};
use leasehold::{
    Client, Durability, ErrorKind, Guard, GuardState, HoldPolicy, Instant, LossReason, Mutex,
    Owner, Released, Renewal,
};
use std::sync::mpsc::channel;
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test]
async fn mutex_accepts_all_options() {
    let client = Client::connect("memory:").await.unwrap();
    let lock: Mutex = client
        .mutex("a")
        .unwrap()
        .policy(HoldPolicy::default())
        .ttl(LONG_TTL)
        .renew(Renewal::Off)
        .max_hold(LONG_TTL * 2)
        .min_hold(Duration::ZERO)
        .lock_delay(Duration::from_secs(1))
        .durable(Durability::Server)
        .full_ttl(true)
        .local_queue(false)
        .owner(Owner::new());

    let guard = lock.acquire().await.unwrap();

    assert_eq!(lock.resource().as_str(), "a");
    assert!(guard.remaining() > LONG_TTL / 2 && guard.remaining() <= LONG_TTL);
    let reentered = lock.clone().try_acquire().await.unwrap().unwrap();
    assert_eq!(reentered.token(), guard.token(), "its owner enters again");
    let contender = client.mutex("a").unwrap();
    assert!(contender.try_acquire().await.unwrap().is_none());
    assert!(
        contender
            .acquire_timeout(Duration::from_millis(10))
            .await
            .unwrap()
            .is_none()
    );
    drop((guard, reentered));
    assert!(contender.acquire_timeout(TIMEOUT).await.unwrap().is_some());
}

#[tokio::test]
async fn guard_reports_its_state_and_releases() {
    let client = Client::connect("memory:").await.unwrap();
    let guard: Guard = client
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();

    assert_eq!(
        (guard.resource().as_str(), state_name(guard.state())),
        ("a", "held")
    );
    assert!(guard.token().as_i64() > 0);
    assert_eq!(
        client.inspect("a").await.unwrap().holders[0].claim,
        Some(guard.claim())
    );
    assert!(guard.deadline() > Instant::from_nanos(0) && guard.remaining() > LONG_TTL / 2);
    guard.check(Duration::from_secs(1)).unwrap();
    assert_eq!(
        guard.check(LONG_TTL * 2).unwrap_err().kind(),
        ErrorKind::Lost
    );
    assert_eq!(
        guard.transaction_check().unwrap_err().kind(),
        ErrorKind::Unsupported
    );
    assert_eq!(guard.run(async { 7 }).await.unwrap(), 7);
    let clone = guard.clone();
    assert_eq!(clone.release().await.unwrap(), Released::StillHeld(1));
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}

/// The match has no wildcard, because a new variant would break programs that match exhaustively.
fn state_name(state: GuardState) -> &'static str {
    match state {
        GuardState::Held => "held",
        GuardState::InDoubt => "in doubt",
        GuardState::Lost => "lost",
        GuardState::Released => "released",
    }
}

#[tokio::test]
async fn guard_reports_loss_after_revocation() {
    let client = Client::connect("memory:").await.unwrap();
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();
    let (sender, loss) = channel();
    guard.on_lost(move |reason| sender.send(reason).unwrap());
    let cancelled = guard.cancellation_token();
    let changed = guard.changed();

    assert_eq!(client.revoke("a", false).await.unwrap(), 1);

    assert_eq!(timeout(TIMEOUT, changed).await.unwrap(), GuardState::Lost);
    assert_eq!(
        timeout(TIMEOUT, guard.lost()).await.unwrap(),
        LossReason::Revoked
    );
    timeout(TIMEOUT, cancelled.cancelled()).await.unwrap();
    assert_eq!(loss.recv_timeout(TIMEOUT).unwrap(), LossReason::Revoked);
    assert_eq!(
        guard.run(async {}).await.unwrap_err().kind(),
        ErrorKind::Lost
    );
    let reasons = [
        LossReason::Ended,
        LossReason::Expired,
        LossReason::Revoked,
        LossReason::Store,
    ];
    assert!(reasons.iter().all(|reason| !reason.to_string().is_empty()));
}

#[tokio::test]
async fn using_holds_the_lock_during_its_work() {
    let client = Client::connect("memory:").await.unwrap();
    let lock = client.mutex("a").unwrap();

    let work = async |guard: Guard| {
        let nested = lock.using(Duration::ZERO, async |guard| guard.check(Duration::ZERO));
        assert_eq!(nested.await.unwrap_err().kind(), ErrorKind::Busy);
        Ok::<_, leasehold::Error>((guard.end_token(), guard.cancellation_token()))
    };
    let (ended, lost) = lock.using(None, work).await.unwrap();

    assert_eq!((ended.is_cancelled(), lost.is_cancelled()), (true, false));
}

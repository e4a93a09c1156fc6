//! `Client`, `ClientBuilder`, `Mutex`, `Guard` and `Claimed`.

use crate::released_f572e2c::{HOUR, LONG};
use leasehold::{
    Claimed, Client, ClientBuilder, Detached, Durability, ErrorKind, Guard, GuardState, HoldPolicy,
    Instant, LostWhy, Mutex, Owner, Released, Renewal, Timing,
};
use std::sync::mpsc::channel;
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test]
async fn a_client() {
    let builder: ClientBuilder = Client::builder()
        .label("checkout".to_owned())
        .program("shop".to_owned())
        .timing(Timing { drift_ppm: 20_000, margin: Duration::from_millis(5) });
    let client: Client = builder.connect("memory:released client").await.unwrap();
    let other = ClientBuilder::default().label(None::<String>);
    let other = other.connect("memory:released client").await.unwrap();
    let guard = client.mutex("a").unwrap().ttl(HOUR).acquire().await.unwrap();

    let seen = other.inspect("a").await.unwrap();
    let about = seen.holders[0].about.as_ref().unwrap();
    assert_eq!((about.program.as_str(), about.label.as_deref()), ("shop", Some("checkout")));
    assert_eq!(other.list().await.unwrap()[0].resource, *guard.resource());

    let next = client.mutex(String::from("b")).unwrap().ttl(HOUR).acquire().await.unwrap();
    assert_eq!(other.revoke("a", false).await.unwrap(), 1);
    assert_eq!(other.revoke(next.resource(), true).await.unwrap(), 1);
    assert!(other.mutex("a").unwrap().try_acquire().await.unwrap().is_none());
    assert!(other.mutex("b").unwrap().try_acquire().await.unwrap().is_some());

    client.clone().shutdown().await;
    assert!(client.mutex("c").unwrap().try_acquire().await.is_err());
    assert!(Client::connect("memory:").await.unwrap().list().await.unwrap().is_empty());
}

#[tokio::test]
async fn a_lock_with_all_its_options() {
    let client = Client::connect("memory:").await.unwrap();
    let lock: Mutex = client
        .mutex("a")
        .unwrap()
        .policy(HoldPolicy::default())
        .ttl(HOUR)
        .renew(Renewal::Off)
        .max_hold(HOUR * 2)
        .min_hold(Duration::ZERO)
        .lock_delay(Duration::from_secs(1))
        .durable(Durability::Server)
        .full_ttl(true)
        .local_queue(false)
        .owner(Owner::new());

    let guard = lock.acquire().await.unwrap();

    assert_eq!(lock.resource().as_str(), "a");
    assert!(guard.remaining() > HOUR / 2 && guard.remaining() <= HOUR);
    let again = lock.clone().try_acquire().await.unwrap().unwrap();
    assert_eq!(again.token(), guard.token(), "its owner enters again");
    let rival = client.mutex("a").unwrap();
    assert!(rival.try_acquire().await.unwrap().is_none());
    assert!(rival.acquire_timeout(Duration::from_millis(10)).await.unwrap().is_none());
    drop((guard, again));
    assert!(rival.acquire_timeout(LONG).await.unwrap().is_some());
}

#[tokio::test]
async fn a_guard() {
    let client = Client::connect("memory:").await.unwrap();
    let guard: Guard = client.mutex("a").unwrap().ttl(HOUR).acquire().await.unwrap();

    assert_eq!((guard.resource().as_str(), word(guard.state())), ("a", "held"));
    assert!(guard.token().as_i64() > 0);
    assert_eq!(client.inspect("a").await.unwrap().holders[0].claim, Some(guard.claim()));
    assert!(guard.deadline() > Instant::from_nanos(0) && guard.remaining() > HOUR / 2);
    guard.check(Duration::from_secs(1)).unwrap();
    assert_eq!(guard.check(HOUR * 2).unwrap_err().kind(), ErrorKind::Lost);
    assert_eq!(guard.transaction_check().unwrap_err().kind(), ErrorKind::Unsupported);
    assert_eq!(guard.run(async { 7 }).await.unwrap(), 7);
    let clone = guard.clone();
    assert_eq!(clone.release().await.unwrap(), Released::StillHeld(1));
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}

/// The match has no wildcard, because a new variant would break programs that match exhaustively.
fn word(state: GuardState) -> &'static str {
    match state {
        GuardState::Held => "held",
        GuardState::InDoubt => "in doubt",
        GuardState::Lost => "lost",
        GuardState::Released => "released",
    }
}

#[tokio::test]
async fn a_guard_that_loses_its_lock() {
    let client = Client::connect("memory:").await.unwrap();
    let guard = client.mutex("a").unwrap().ttl(HOUR).acquire().await.unwrap();
    let (told, loss) = channel();
    guard.on_lost(move |why| told.send(why).unwrap());
    let (cancelled, changed) = (guard.cancellation_token(), guard.changed());

    assert_eq!(client.revoke("a", false).await.unwrap(), 1);

    assert_eq!(timeout(LONG, changed).await.unwrap(), GuardState::Lost);
    assert_eq!(timeout(LONG, guard.lost()).await.unwrap(), LostWhy::Revoked);
    timeout(LONG, cancelled.cancelled()).await.unwrap();
    assert_eq!(loss.recv_timeout(LONG).unwrap(), LostWhy::Revoked);
    assert_eq!(guard.run(async {}).await.unwrap_err().kind(), ErrorKind::Lost);
    let reasons = [LostWhy::Ended, LostWhy::Expired, LostWhy::Revoked, LostWhy::Store];
    assert!(reasons.iter().all(|why| !why.to_string().is_empty()));
}

#[tokio::test]
async fn a_hold_that_outlives_its_guard() {
    let client = Client::connect("memory:").await.unwrap();
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();
    let token = guard.token();

    let detached: Detached = guard.detach().await.unwrap();
    let claimed: Claimed = client.claimed("a", detached.claim).unwrap();

    assert_eq!((detached.resource.as_str(), detached.token), ("a", token));
    assert!(claimed.renew(HOUR).await.unwrap().unwrap() > detached.deadline);
    assert_eq!(claimed.release().await.unwrap(), Released::Released);
    assert_eq!(claimed.renew(HOUR).await.unwrap(), None);

    let next = client.mutex("a").unwrap().acquire().await.unwrap();
    assert_eq!(claimed.release().await.unwrap(), Released::Taken { by: Some(next.claim()) });
    let abandoned = client.claimed("a", next.claim()).unwrap();
    assert_eq!(abandoned.release_abandoned(Duration::ZERO).await.unwrap(), Released::Released);
    assert_ne!(Released::Expired, Released::Gone);
}

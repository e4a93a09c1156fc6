//! What a recovery does with a grant from the queue that no replica has confirmed yet.

use super::start_with_replica;
use crate::support::redis_client::{TIMEOUT, eventually};
use leasehold::{Client, Durability, Guard, Released};
use leasehold_testkit::proxy::Proxy;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const LONG_TTL: Duration = Duration::from_mins(1);

async fn acquire(client: &Client, as_reader: bool) -> Guard {
    let lock = if as_reader {
        client.rw_lock("a").unwrap().read()
    } else {
        client.mutex("a").unwrap()
    };
    lock.ttl(LONG_TTL).acquire().await.unwrap()
}

async fn spawn_durable_waiter(url: &str) -> JoinHandle<Guard> {
    let lock = Client::connect(url).await.unwrap().mutex("a").unwrap();
    let lock = lock.ttl(LONG_TTL).durable(Durability::Replicas(1));
    tokio::spawn(async move { lock.acquire().await.unwrap() })
}

async fn until_queued(client: &Client) {
    let has_waiter = async || {
        let state = client.inspect("a").await;
        state.is_ok_and(|state| !state.waiters.is_empty())
    };
    let waiting = async {
        while !has_waiter().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, waiting).await.expect("a claim waits");
}

async fn hand_off_on_old_primary(behind_reader: bool) {
    let (old, _old_replica) = start_with_replica();
    let (new, _new_replica) = start_with_replica();
    let on_new = Client::connect(&new.plain_url()).await.unwrap();
    let holder = acquire(&on_new, false).await;

    // The old primary's counter starts later, so its tokens are the larger ones.
    let on_old = Client::connect(&old.plain_url()).await.unwrap();
    let previous = acquire(&on_old, behind_reader).await;
    assert!(previous.token() > holder.token());
    let proxy = Proxy::for_port(old.port());
    let waiter = spawn_durable_waiter(&proxy.plain_url()).await;
    until_queued(&on_old).await;

    proxy.hold_back_from(b"WAIT");
    previous.release().await.unwrap();
    eventually("the confirmation is sent", || proxy.has_held_back()).await;
    proxy.redirect_to(new.port());
    proxy.reset_connections();
    proxy.resume_request();

    tokio::select! {
        reason = holder.lost() => panic!("the holder was displaced: {reason:?}"),
        () = until_queued(&on_new) => {}
    }
    assert!(!waiter.is_finished());
    holder.release().await.unwrap();
    waiter.await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_hand_off_from_a_mutex_displaces_no_holder() {
    hand_off_on_old_primary(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_hand_off_from_a_reader_displaces_no_holder() {
    hand_off_on_old_primary(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_does_not_start_with_a_revoked_grant() {
    let (primary, replica) = start_with_replica();
    let client = Client::connect(&primary.plain_url()).await.unwrap();
    let previous = acquire(&client, false).await;
    let proxy = Proxy::for_port(primary.port());
    let waiter = spawn_durable_waiter(&proxy.plain_url()).await;
    until_queued(&client).await;

    replica.freeze();
    previous.release().await.unwrap();
    let is_confirming = || {
        primary
            .query::<String>(&["CLIENT", "LIST"])
            .contains("flags=b")
    };
    eventually("the confirmation waits", is_confirming).await;

    // The confirmation arrives while the restore is on its way.
    proxy.hold_back_from(b"HOLD_FIELDS");
    primary.query::<()>(&["FLUSHALL"]);
    let restoring = async {
        while !proxy.has_held_back() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    // After a stall, the confirmation has timed out, and nothing is restored.
    let _ = timeout(Duration::from_secs(2), restoring).await;
    replica.thaw();
    sleep(Duration::from_millis(300)).await;
    proxy.resume_request();

    let guard = timeout(TIMEOUT, waiter).await.unwrap().unwrap();
    sleep(Duration::from_millis(300)).await;
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}

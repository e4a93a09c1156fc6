//! A detach, and a release that leaves a cooldown, wait briefly for a replica by default.

use super::start_with_replica;
use crate::support::redis::{RedisServer, call_counts, count};
use futures_util::future::join_all;
use leasehold::{ClaimState, Client, Durability, Guard, Lock, Released};
use leasehold_testkit::failover::SingleAddress;
use leasehold_testkit::proxy::Proxy;
use std::time::{Duration, Instant};
use tokio::task::block_in_place;

const TTL: Duration = Duration::from_mins(10);

/// The wait lasts a second. A timer may fire a little early.
const MIN_VAIN_WAIT: Duration = Duration::from_millis(900);

/// How often a test sets its scenario up, while stalls spoil it.
const MAX_SETUPS: usize = 10;

/// A way to leave a lock without a holder.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Exit {
    Detach,
    Cooldown,
    /// Another client releases it by its claim, as for a killed holder.
    AbandonedCooldown,
}

fn mutex(client: &Client, name: &str) -> Lock {
    client.mutex(name).unwrap()
}

fn permit(client: &Client, name: &str) -> Lock {
    client.semaphore(name, 2).unwrap()
}

async fn acquire(lock: Lock) -> Guard {
    lock.ttl(TTL).min_hold(TTL).acquire().await.unwrap()
}

async fn leave(client: Client, guard: Guard, exit: Exit) {
    let released = match exit {
        Exit::Detach => return drop(guard.detach().await.unwrap()),
        Exit::Cooldown => guard.release().await,
        Exit::AbandonedCooldown => {
            let hold = client.detached_hold(guard.resource(), guard.claim());
            hold.unwrap().release_abandoned(TTL).await
        }
    };
    assert_eq!(released.unwrap(), Released::Released);
}

/// Detaches one lock and leaves a cooldown on another.
async fn leave_both(client: &Client, name: &str) {
    for exit in [Exit::Detach, Exit::Cooldown] {
        let guard = acquire(mutex(client, &format!("{name}:{exit:?}"))).await;
        leave(client.clone(), guard, exit).await;
    }
}

/// Leaves the lock `a` while the replica lags, and crashes the primary during the wait. Returns a
/// client of the new primary. With `has_predecessor`, the replica still has an earlier holder.
async fn crash_after(
    kind: fn(&Client, &str) -> Lock,
    exit: Exit,
    has_predecessor: bool,
) -> (SingleAddress, Client) {
    for _ in 0..MAX_SETUPS {
        let mut servers = SingleAddress::start();
        let url = servers.address.plain_url();
        let client = Client::connect(&url).await.unwrap();
        // This one cannot restore the lock after the crash.
        let direct = Client::connect(&servers.primary.url()).await.unwrap();
        let owner = if exit == Exit::AbandonedCooldown {
            &direct
        } else {
            &client
        };

        let earlier = if has_predecessor {
            let lock = kind(owner, "a").ttl(TTL).durable(Durability::Replicas(1));
            Some(lock.acquire().await.unwrap())
        } else {
            None
        };
        servers.link.black_hole(true);
        drop(earlier);
        let guard = acquire(kind(owner, "a")).await;
        let claim = guard.claim().to_string();

        let started = Instant::now();
        let leaving = tokio::spawn(leave(client.clone(), guard, exit));
        if !block_in_place(|| servers.crash_during_wait(started)) {
            leaving.abort();
            continue;
        }

        leaving.await.unwrap();
        let replicated: Option<String> = servers.replica.query(&["GET", "leasehold:a"]);
        assert!(replicated.is_none_or(|value| !value.contains(&claim)));
        servers.promote();
        client.shutdown().await;
        let rival = Client::connect(&url).await.unwrap();
        return (servers, rival);
    }
    panic!("each setup has stalled");
}

async fn assert_survives_crash(kind: fn(&Client, &str) -> Lock, exit: Exit) {
    let (_servers, rival) = crash_after(kind, exit, false).await;

    let lock = rival.inspect("a").await.unwrap();
    let states: Vec<ClaimState> = lock.holders.iter().map(|holder| holder.state).collect();
    let expected = match exit {
        Exit::Detach => ClaimState::Detached,
        Exit::Cooldown | Exit::AbandonedCooldown => ClaimState::Cooldown,
    };
    assert_eq!(states, [expected]);
    assert!(lock.holders[0].lease_left.unwrap() > TTL / 2);
    assert!(mutex(&rival, "a").try_acquire().await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reservation_survives_crash_during_the_wait() {
    assert_survives_crash(mutex, Exit::Detach).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cooldown_survives_crash_during_the_wait() {
    assert_survives_crash(mutex, Exit::Cooldown).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_cooldown_displaces_an_earlier_holder() {
    let (_servers, rival) = crash_after(mutex, Exit::Cooldown, true).await;

    let holders = rival.inspect("a").await.unwrap().holders;

    assert_eq!(holders[0].state, ClaimState::Cooldown);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cooldown_of_another_client_survives_crash() {
    assert_survives_crash(mutex, Exit::AbandonedCooldown).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reserved_permit_survives_crash() {
    assert_survives_crash(permit, Exit::Detach).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_cooldown_of_a_permit_blocks_only_that_one() {
    let (_servers, rival) = crash_after(permit, Exit::Cooldown, false).await;

    let first = permit(&rival, "a").try_acquire().await.unwrap();
    let second = permit(&rival, "a").try_acquire().await.unwrap();

    assert!(first.is_some() && second.is_none());
    let holders = rival.inspect("a").await.unwrap().holders;
    assert!(
        holders
            .iter()
            .any(|holder| holder.state == ClaimState::Cooldown)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_replica_has_the_lock_once_it_is_left() {
    let servers = SingleAddress::start();
    let client = Client::connect(&servers.address.url()).await.unwrap();
    servers.link.set_delay(Duration::from_millis(50));

    let check = async |(name, exit): (&str, Exit)| {
        let guard = acquire(mutex(&client, name)).await;
        let mark = if exit == Exit::Detach { "" } else { "~" };
        let expected = format!("{mark}{}", guard.claim());
        let started = Instant::now();

        leave(client.clone(), guard, exit).await;

        let value: Option<String> = servers
            .replica
            .query(&["GET", &format!("leasehold:{name}")]);
        let is_replicated = value.is_some_and(|value| value.starts_with(&expected));
        assert!(
            is_replicated || started.elapsed() > MIN_VAIN_WAIT,
            "{exit:?}"
        );
    };
    join_all([("a", Exit::Detach), ("b", Exit::Cooldown)].map(check)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_replica_delays_one_request_and_fails_none() {
    let (primary, replica) = start_with_replica();
    let client = Client::connect(&primary.url()).await.unwrap();
    replica.freeze();

    let started = Instant::now();
    leave_both(&client, "first").await;
    assert!(started.elapsed() > MIN_VAIN_WAIT);

    // With a wait each, these would take a minute.
    for number in 0..30 {
        leave_both(&client, &number.to_string()).await;
    }
    assert!(started.elapsed() < Duration::from_secs(30));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cooldown_also_waits_with_replicas_auto() {
    let (primary, replica) = start_with_replica();
    let url = format!("{}&replicas=auto", primary.url());
    let client = Client::connect(&url).await.unwrap();
    let guard = acquire(mutex(&client, "a")).await;
    replica.freeze();

    let started = Instant::now();
    leave(client.clone(), guard, Exit::Cooldown).await;

    assert!(started.elapsed() > MIN_VAIN_WAIT);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_waits_without_a_replica_the_option_or_wait() {
    let (primary, replica) = start_with_replica();
    let alone = RedisServer::start();
    replica.freeze();

    for (server, options, acl) in [
        (&alone, "", "+wait"),
        (&primary, "&replicas=0", "+wait"),
        (&primary, "&prefix=other:", "-wait"),
    ] {
        server.query::<()>(&["ACL", "SETUSER", "default", acl]);
        let proxy = Proxy::for_port(server.port());
        let client = Client::connect(&(proxy.url() + options)).await.unwrap();
        let waits = count(&call_counts(server), "wait");
        let connections = proxy.connection_count();

        leave_both(&client, "a").await;

        assert_eq!(count(&call_counts(server), "wait"), waits, "{options}");
        assert_eq!(proxy.connection_count(), connections, "{options}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_hold_does_not_ask_about_replicas() {
    let (primary, replica) = start_with_replica();
    replica.freeze();
    primary.query::<()>(&["CONFIG", "RESETSTAT"]);
    let client = Client::connect(&primary.url()).await.unwrap();

    for lock in [mutex(&client, "a"), permit(&client, "b")] {
        lock.acquire().await.unwrap().release().await.unwrap();
    }

    assert_eq!(count(&call_counts(&primary), "wait"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_flush_does_not_revive_a_released_reservation() {
    let (primary, _replica) = start_with_replica();
    let owner = Client::connect(&primary.plain_url()).await.unwrap();
    let other = Client::connect(&primary.plain_url()).await.unwrap();
    let _running = acquire(mutex(&owner, "running")).await;
    let reservation = acquire(mutex(&owner, "a")).await.detach().await.unwrap();
    owner.finish_restores().await;
    let hold = other.detached_hold("a", reservation.claim).unwrap();
    hold.release().await.unwrap();

    primary.query::<()>(&["FLUSHALL"]);

    let granted = mutex(&other, "a").acquire_timeout(TTL / 10).await.unwrap();
    assert!(granted.is_some());
}

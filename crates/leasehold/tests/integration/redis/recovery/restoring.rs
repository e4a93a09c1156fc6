//! What holders and waiters write back, and what they leave alone.

use super::{LONG_TTL, acquire, assert_released, connect, flush, is_busy, job, restart, space};
use crate::support::cluster::RedisCluster;
use crate::support::redis::{RedisServer, call_counts, count};
use crate::support::redis_client::{TIMEOUT, eventually};
use crate::support::tickets;
use futures_util::future::join_all;
use leasehold::{Client, Guard, LossReason};
use leasehold_testkit::proxy::Proxy;
use std::time::Duration;
use tokio::time::timeout;

async fn loss_of(guard: &Guard) -> LossReason {
    let lost = timeout(TIMEOUT, guard.lost()).await;
    lost.expect("the loss is reported")
}

fn value(server: &RedisServer) -> String {
    let value = server.query::<Option<String>>(&["GET", "leasehold:job"]);
    value.unwrap_or_default()
}

#[tokio::test]
async fn holder_keeps_lock_through_flush_and_restart() {
    let mut server = RedisServer::start();
    let url = server.plain_url();
    let guard = acquire(job(&connect(&url).await)).await;
    let idle = connect(&url).await;

    flush(&server);
    assert!(is_busy(job(&idle)).await);
    flush(&server);
    assert!(is_busy(job(&connect(&url).await)).await);
    restart(&mut server);
    assert!(is_busy(job(&connect(&url).await)).await);

    let token = guard.token();
    assert_released(guard).await;
    assert!(acquire(job(&idle)).await.token() > token);
}

#[tokio::test]
async fn renewal_restores_lock_if_nobody_else_notices() {
    let server = RedisServer::start();
    let client = connect(&server.plain_url()).await;
    let guard = acquire(job(&client).ttl(Duration::from_secs(6))).await;

    flush(&server);

    eventually("the lock is back", || !value(&server).is_empty()).await;
    assert_released(guard).await;
}

#[tokio::test]
async fn many_holds_are_restored_and_listed() {
    let server = RedisServer::start();
    let client = connect(&server.plain_url()).await;
    let lock = |number: u32| client.mutex(number.to_string()).unwrap().ttl(LONG_TTL);
    let _guards = join_all((0..1200).map(|number| acquire(lock(number)))).await;

    flush(&server);
    let other = connect(&server.plain_url()).await;

    let restored: Vec<String> = server.query(&["KEYS", "leasehold:[0-9]*"]);
    assert_eq!(restored.len(), 1200);
    let listing = async {
        while other.list().await.unwrap().len() < 1200 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TIMEOUT, listing).await.expect("all are listed");
}

#[tokio::test]
async fn pause_lasts_while_a_distant_holder_restores() {
    const COUNT: usize = 10_000;
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = connect(&proxy.plain_url()).await;
    let lock = |number: usize| client.mutex(number.to_string()).unwrap().ttl(LONG_TTL);
    let mut guards = Vec::new();
    for first in (0..COUNT).step_by(100) {
        guards.extend(join_all((first..first + 100).map(|number| acquire(lock(number)))).await);
    }
    // The restore takes six round trips, which is longer than a pause without extensions.
    proxy.set_delay(Duration::from_millis(250));

    flush(&server);
    assert!(!is_busy(job(&connect(&server.plain_url()).await)).await);

    let restored: Vec<String> = server.query(&["KEYS", "leasehold:[0-9]*"]);
    assert_eq!(restored.len(), COUNT);
}

#[tokio::test]
async fn semaphore_keeps_its_holders_and_its_limit() {
    let server = RedisServer::start();
    let url = server.plain_url();
    let pool = |client: &Client| client.semaphore("job", 3).unwrap().ttl(LONG_TTL);
    let first = acquire(pool(&connect(&url).await).permits(2)).await;
    let rival = connect(&url).await;

    flush(&server);
    let second = acquire(pool(&rival)).await;
    flush(&server);

    assert!(is_busy(pool(&rival)).await);
    assert!(second.token() > first.token());
    assert_released(first).await;
    assert!(!is_busy(pool(&rival).permits(2)).await);
    assert_released(second).await;
}

#[tokio::test]
async fn downgraded_writer_is_restored_as_reader() {
    let server = RedisServer::start();
    let holder = connect(&server.plain_url()).await;
    let guard = acquire(holder.rw_lock("job").unwrap().write().ttl(LONG_TTL)).await;
    guard.downgrade().await.unwrap();
    let rival = connect(&server.plain_url()).await.rw_lock("job").unwrap();

    flush(&server);

    assert!(is_busy(rival.write()).await);
    assert!(!is_busy(rival.read()).await);
    assert_released(guard).await;
}

#[tokio::test]
async fn release_after_flush_keeps_its_cooldown() {
    let server = RedisServer::start();
    let client = connect(&server.plain_url()).await;
    let guard = acquire(job(&client).min_hold(LONG_TTL)).await;

    flush(&server);

    assert_released(guard).await;
    assert!(value(&server).starts_with('~'));
}

#[tokio::test]
async fn waiter_restores_cooldown() {
    let server = RedisServer::start();
    let holder = connect(&server.plain_url()).await;
    assert_released(acquire(job(&holder).min_hold(LONG_TTL)).await).await;
    let lock = job(&connect(&server.plain_url()).await);
    let waiter = tokio::spawn(async move { lock.acquire().await });
    // The registry shows a waiter once its client has the reply.
    let has_waiter = || {
        let registries: Vec<String> = server.query(&["KEYS", "leasehold:\u{1}client:*"]);
        let entries = |key: &String| server.query::<Vec<String>>(&["HVALS", key]);
        registries
            .iter()
            .flat_map(entries)
            .any(|entry| entry.contains(" w "))
    };
    eventually("it waits", has_waiter).await;

    flush(&server);

    assert!(is_busy(job(&holder)).await);
    assert!(value(&server).starts_with('~') && !waiter.is_finished());
}

#[tokio::test]
async fn larger_token_wins_and_other_holder_is_notified() {
    let server = RedisServer::start();
    let url = server.plain_url();
    let stale = acquire(job(&connect(&url).await)).await;
    server.query::<()>(&["DEL", "leasehold:job"]);
    let current = acquire(job(&connect(&url).await)).await;

    flush(&server);
    connect(&url).await;

    assert_eq!(loss_of(&stale).await, LossReason::Store);
    assert_released(current).await;
}

#[tokio::test]
async fn known_token_without_key_is_lost_but_blocks_rivals() {
    let mut server = RedisServer::start();
    let url = server.plain_url();
    let client = connect(&url).await;
    let mutex = acquire(job(&client)).await;
    let permits = |client: &Client| client.semaphore("permits", 2).unwrap().ttl(LONG_TTL);
    let permit = acquire(permits(&client)).await;
    server.query::<()>(&["DEL", "leasehold:job", "leasehold:permits"]);
    server.query::<()>(&["SAVE"]);

    restart(&mut server);

    assert_eq!(loss_of(&mutex).await, LossReason::Store);
    assert_eq!(loss_of(&permit).await, LossReason::Store);
    let rival = connect(&url).await;
    assert!(is_busy(job(&rival)).await && is_busy(permits(&rival).permits(2)).await);
    drop((mutex, permit));
    let _ = acquire(job(&rival)).await;
    let _ = acquire(permits(&rival).permits(2)).await;
}

#[tokio::test]
async fn renewed_hold_is_lost_if_the_snapshot_knows_a_later_holder() {
    let mut server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let lock = job(&connect(&proxy.plain_url()).await).ttl(Duration::from_mins(1));
    let guard = acquire(lock).await;
    let renewals = || count(&call_counts(&server), "pttl");
    let before = renewals();
    // A reconnect makes the holder renew.
    proxy.reset_connections();
    eventually("it renews", || renewals() > before).await;

    proxy.reject_connections(true);
    proxy.reset_connections();
    server.query::<()>(&["DEL", "leasehold:job"]);
    assert_released(acquire(job(&connect(&server.plain_url()).await)).await).await;
    server.query::<()>(&["SAVE"]);
    restart(&mut server);
    proxy.reject_connections(false);

    assert_eq!(loss_of(&guard).await, LossReason::Store);
}

#[tokio::test]
async fn renewals_on_an_old_primary_do_not_displace_a_later_holder() {
    let old = RedisServer::start();
    let new = RedisServer::start();
    let proxy = Proxy::for_port(old.port());
    let client = connect(&proxy.plain_url()).await;
    let guard = acquire(job(&client).ttl(Duration::from_mins(1))).await;
    let reservation = acquire(job(&connect(&new.plain_url()).await)).await;
    let reservation = reservation.detach().await.unwrap().claim.to_string();

    // Each reconnect raises the old primary's counter, and makes the holder renew there.
    let renewals = || count(&call_counts(&old), "pttl");
    for _ in 0..2 {
        let before = renewals();
        proxy.reset_connections();
        eventually("it renews", || renewals() > before).await;
        assert_released(acquire(client.mutex("other").unwrap()).await).await;
    }
    proxy.redirect_to(new.port());
    proxy.reset_connections();

    assert_eq!(loss_of(&guard).await, LossReason::Store);
    assert!(value(&new).starts_with(&reservation));
}

#[tokio::test]
async fn holder_replaces_its_predecessor_in_older_data() {
    let mut server = RedisServer::start();
    let client = connect(&server.plain_url()).await;
    let earlier = acquire(job(&client)).await;
    server.query::<()>(&["SAVE"]);
    assert_released(earlier).await;
    let guard = acquire(job(&client)).await;

    restart(&mut server);

    let claim = guard.claim().to_string();
    eventually("it is restored", || value(&server).starts_with(&claim)).await;
    assert_released(guard).await;
}

#[tokio::test]
async fn foreign_value_is_never_overwritten() {
    let server = RedisServer::start();
    let guard = acquire(job(&connect(&server.plain_url()).await)).await;
    // This has the length of a claim's ID, as redis-py's values do.
    let foreign = "0123456789abcdef0123456789abcdef";

    flush(&server);
    server.query::<()>(&["SET", "leasehold:job", foreign]);
    connect(&server.plain_url()).await;

    assert_eq!(loss_of(&guard).await, LossReason::Store);
    assert_eq!(value(&server), foreign);
}

#[tokio::test]
async fn deleted_key_is_not_restored() {
    let server = RedisServer::start();
    let client = connect(&server.plain_url()).await;
    let guard = acquire(job(&client).ttl(Duration::from_secs(6))).await;

    server.query::<()>(&["DEL", "leasehold:job"]);

    assert_eq!(loss_of(&guard).await, LossReason::Store);
    assert_eq!(value(&server), "");
}

#[tokio::test]
async fn holder_finds_dead_connection_without_a_renewal() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let guard = acquire(job(&connect(&proxy.plain_url()).await)).await;
    let replacement = RedisServer::start();

    proxy.redirect_to(replacement.port());
    proxy.forget_connections();

    eventually("it is restored", || !value(&replacement).is_empty()).await;
    assert!(guard.check(Duration::ZERO).is_ok());
}

#[tokio::test]
async fn full_memory_does_not_prevent_a_restore() {
    let server = RedisServer::start();
    let client = connect(&server.plain_url()).await;
    let guard = acquire(job(&client).min_hold(LONG_TTL)).await;
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);

    flush(&server);
    connect(&server.plain_url()).await;

    assert!(value(&server).starts_with(&guard.claim().to_string()));
    assert_eq!(
        server.query::<u32>(&["HLEN", &space().recovery(0).state]),
        1
    );
}

#[tokio::test]
async fn holder_keeps_lock_through_restart_of_cluster_node() {
    let mut cluster = RedisCluster::start(0);
    for (shard, options) in [(1, ""), (2, "?prefix={a}:")] {
        let url = cluster.plain_url() + options;
        let name = cluster.name_on_shard(shard, 0);
        let lock = |client: &Client| client.mutex(&name).unwrap().ttl(LONG_TTL);
        let guard = acquire(lock(&connect(&url).await)).await;

        restart(&mut cluster.nodes[shard]);

        assert!(is_busy(lock(&connect(&url).await)).await);
        assert_released(guard).await;
    }
}

#[tokio::test]
async fn connected_client_gets_no_lock_of_a_flushed_cluster() {
    let cluster = RedisCluster::start(0);
    let holder = connect(&cluster.plain_url()).await;
    let rival = connect(&cluster.plain_url()).await;
    let lock = |client: &Client, number: u32| {
        let lock = client.mutex(number.to_string()).unwrap();
        lock.ttl(LONG_TTL)
    };
    let guards = join_all((0..12).map(|number| acquire(lock(&holder, number)))).await;
    join_all((12..24).map(|number| acquire(lock(&rival, number)))).await;

    cluster.nodes.iter().for_each(flush);

    let are_busy = join_all((0..12).map(|number| is_busy(lock(&rival, number)))).await;
    assert_eq!(are_busy, [true; 12]);
    join_all(guards.into_iter().map(assert_released)).await;
}

#[tokio::test]
async fn resumed_hold_is_restored_and_stays_detached() {
    let server = RedisServer::start();
    let url = server.plain_url();
    let acquirer = connect(&url).await;
    let worker = connect(&url).await;
    let rival = connect(&url).await;
    let permit = |client: &Client| client.semaphore("pair", 2).unwrap().ttl(LONG_TTL);

    let mut guards = Vec::new();
    for (name, lock) in [("job", job(&acquirer)), ("pair", permit(&acquirer))] {
        let claim = acquire(lock).await.detach().await.unwrap().claim;
        let hold = worker.detached_hold(name, claim).unwrap();
        guards.push(hold.resume(LONG_TTL).await.unwrap().unwrap());
    }
    acquirer.shutdown().await;

    flush(&server);

    assert!(is_busy(job(&rival)).await);
    let _second_permit = acquire(permit(&rival)).await;
    assert!(is_busy(permit(&rival)).await);

    for guard in guards {
        assert_released(guard).await;
    }
    assert!(!is_busy(job(&rival)).await);
    assert!(!is_busy(permit(&rival)).await);
}

#[tokio::test]
async fn ticket_gets_a_larger_token_after_the_counter_is_lost() {
    let server = RedisServer::start();
    let client = connect(&server.plain_url()).await;
    let permit = client.semaphore("pair", 2).unwrap().ttl(LONG_TTL);

    for lock in [job(&client), permit] {
        let ticket = tickets::detach(acquire(lock.clone()).await).await;
        let first_token = tickets::resume(lock.clone(), ticket).await.token();

        server.query::<()>(&["DEL", space().counter()]);
        let retry = tickets::resume(lock, ticket).await;
        assert!(ticket.token < first_token && first_token < retry.token());

        flush(&server);
        let rival = connect(&server.plain_url()).await;
        assert!(is_busy(rival.mutex(retry.resource().as_str()).unwrap()).await);
        assert_released(retry).await;
    }
}

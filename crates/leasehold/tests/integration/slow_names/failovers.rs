//! Each store with several hosts recovers in time, whatever happens to their names.

use super::stores::{self, Store};
use super::{Name, SLOW};
use crate::support::scenarios::until;
use crate::support::stopwatch::Stopwatch;
use leasehold::Client;
use std::net::TcpListener;
use std::time::Duration;
use tokio::time::sleep;

/// What "Worst-case recovery time" allows after an outage: 1 s to reconnect, and 1 heartbeat.
const RECOVERY_TIME: Duration = Duration::from_secs(3);

/// For a server that stalls on a busy machine.
const MARGIN: Duration = Duration::from_secs(2);

/// Long enough for a client to fail on each live host.
const MIN_OUTAGE: Duration = Duration::from_secs(1);

const TTL: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, PartialEq)]
enum Situation {
    DeadNameIsSlow,
    OneLookupIsSlow,
    AllLookupsAreSlow,
    DeadHostIsSilent,
}

impl Situation {
    fn set_names(self, dead: &Name, live: &[Name]) {
        match self {
            Situation::DeadNameIsSlow => dead.time_out(),
            Situation::OneLookupIsSlow => live.iter().for_each(Name::stall_next_lookup),
            Situation::AllLookupsAreSlow => {
                for name in live.iter().chain([dead]) {
                    name.resolve_after(SLOW);
                }
            }
            Situation::DeadHostIsSilent => {}
        }
    }

    fn unavoidable_delay(self) -> Duration {
        match self {
            Situation::DeadNameIsSlow => Duration::ZERO,
            // The lookup's rival starts after this time.
            Situation::OneLookupIsSlow => Duration::from_secs(2),
            Situation::AllLookupsAreSlow => SLOW,
            // The longest timeout for a step of connecting.
            Situation::DeadHostIsSilent => Duration::from_secs(3),
        }
    }
}

async fn assert_recovers(mut store: impl Store, situation: Situation) {
    let hosts = store.hosts();
    let holder = Client::connect(&hosts.url).await.unwrap();
    let waiter = Client::connect(&hosts.url).await.unwrap();
    store.wait_for_clients();
    let mutex = |client: &Client| client.mutex(&*hosts.lock).unwrap().ttl(TTL);
    let held = mutex(&holder).acquire().await.unwrap();
    let lock = mutex(&waiter);
    let waiting = tokio::spawn(async move { lock.acquire().await.unwrap() });
    until("the waiter did not queue", async || {
        let inspection = holder.inspect(&*hosts.lock).await.unwrap();
        !inspection.waiters.is_empty()
    })
    .await;

    situation.set_names(&hosts.dead, &hosts.live);
    let dead_ports = store.fail();
    let mut silent_hosts = Vec::new();
    if situation == Situation::DeadHostIsSilent {
        let listen = |port| TcpListener::bind(("127.0.0.1", port)).unwrap();
        silent_hosts.extend(dead_ports.into_iter().map(listen));
    }
    sleep(MIN_OUTAGE).await;
    store.recover();
    let stopwatch = Stopwatch::start();

    until("the holder did not reconnect", async || {
        holder.inspect(&*hosts.lock).await.is_ok()
    })
    .await;
    assert!(held.check(Duration::ZERO).is_ok() && !waiting.is_finished());
    let token = held.token();
    drop(held);
    assert!(waiting.await.unwrap().token() > token);

    let elapsed = stopwatch.elapsed();
    println!("granted {elapsed:?} after the outage");
    assert!(elapsed < RECOVERY_TIME + store.pause() + situation.unavoidable_delay() + MARGIN);
}

/// Defines a store's module, with one test for each situation. The first runs by default.
macro_rules! store {
    ($module:ident, $store:ty: $default:ident $(, $long:ident)*) => {
        mod $module {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $default() {
                assert_recovers(<$store>::start(), situation!($default)).await;
            }

            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "repeats a behaviour: cargo xtask test --long"]
            async fn $long() {
                assert_recovers(<$store>::start(), situation!($long)).await;
            })*
        }
    };
}

macro_rules! situation {
    (slow_dead_name) => {
        Situation::DeadNameIsSlow
    };
    (one_slow_lookup) => {
        Situation::OneLookupIsSlow
    };
    (all_lookups_slow) => {
        Situation::AllLookupsAreSlow
    };
    (silent_host) => {
        Situation::DeadHostIsSilent
    };
}

store!(postgres, stores::Postgres: slow_dead_name, one_slow_lookup, all_lookups_slow, silent_host);
store!(etcd, stores::Etcd: slow_dead_name, one_slow_lookup, all_lookups_slow, silent_host);
store!(zookeeper, stores::Zookeeper: silent_host, slow_dead_name, one_slow_lookup, all_lookups_slow);
store!(sentinel, stores::Sentinel: slow_dead_name, one_slow_lookup, all_lookups_slow, silent_host);
store!(cluster, stores::Cluster: one_slow_lookup, slow_dead_name, all_lookups_slow, silent_host);
store!(redlock, stores::Redlock: all_lookups_slow, slow_dead_name, one_slow_lookup, silent_host);

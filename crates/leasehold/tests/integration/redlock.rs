//! Redlock: misconfigurations, and the guarantees while some of the servers fail.
#![cfg(feature = "redis")]

use crate::support::redis::{RedisServer, call_counts, count};
use crate::support::redis_client::{eventually, long_terms, name};
use crate::support::redlock::Servers;
use leasehold::engine::{ClientInfo, Context, Engine, EventSender, Operation, Reply, Request};
use leasehold::engines::redis::quorum::RedlockEngine;
use leasehold::world::World;
use leasehold::{ClaimId, Client, Error, ErrorKind, GuardState, Mutex, Released};
use leasehold_core::{ClaimOptions, ReqNo, Want};
use std::time::{Duration, Instant};

const TTL: Duration = Duration::from_secs(1);
/// Limits the leases that a restarted server may have lost, so that its quarantine is short.
const SHORT: &str = "?max_ttl=1500ms";

async fn connect(servers: &Servers) -> Client {
    connect_to(&servers.url(SHORT)).await
}

/// With the default `max_ttl`, a restarted server does not vote before the test is over.
async fn connect_for_long(servers: &Servers) -> Client {
    connect_to(&servers.url("")).await
}

/// On a busy machine a server may reply too late, and creating a quorum needs all of them.
async fn connect_to(url: &str) -> Client {
    let begun = Instant::now();
    loop {
        match Client::connect(url).await {
            Ok(client) => return client,
            Err(error) => assert!(begun.elapsed() < Duration::from_secs(60), "{error}"),
        }
    }
}

fn lock(client: &Client) -> Mutex {
    client.mutex("a").unwrap().ttl(TTL)
}

async fn refused(url: &str) -> Error {
    let begun = Instant::now();
    let error = Client::connect(url).await.unwrap_err();
    assert!(begun.elapsed() < Duration::from_secs(5), "{error} took {:?}", begun.elapsed());
    error
}

#[tokio::test]
async fn a_lock_is_granted_refused_to_a_rival_and_released() {
    let servers = Servers::start(3);
    let (one, two) = (connect_for_long(&servers).await, connect_for_long(&servers).await);
    let (one, two) = (one.mutex("a").unwrap(), two.mutex("a").unwrap());

    let guard = one.try_acquire().await.unwrap().expect("the lock is free");
    assert!(two.try_acquire().await.unwrap().is_none());
    let first = guard.token();
    assert_eq!(guard.release().await.unwrap(), Released::Released);

    let next = two.acquire().await.unwrap();
    assert!(next.token() > first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_several_clients_that_try_at_once_exactly_one_gets_the_lock() {
    let servers = Servers::start(3);
    let mut clients = Vec::new();
    for _ in 0..6 {
        clients.push(connect_for_long(&servers).await);
    }
    for round in 0..20 {
        let name = format!("job:{round}");
        let tries = clients.iter().map(|client| {
            let lock = client.mutex(&name).unwrap();
            tokio::spawn(async move { lock.try_acquire().await.unwrap() })
        });
        let guards = futures_util::future::join_all(tries.collect::<Vec<_>>()).await;
        let held = guards.iter().filter(|guard| guard.as_ref().unwrap().is_some()).count();
        assert_eq!(held, 1, "in round {round}");
    }
}

/// The simulator covers three servers.
#[tokio::test]
async fn a_minority_that_is_killed_or_frozen_changes_nothing() {
    // Long enough for a busy machine.
    let ttl = Duration::from_secs(4);
    let mut servers = Servers::start(5);
    let client = connect_for_long(&servers).await;
    let lock = client.mutex("a").unwrap().ttl(ttl);
    let before = lock.acquire().await.unwrap();
    servers.0[3].kill();
    servers.0[4].freeze();
    tokio::time::sleep(ttl * 5 / 4).await;
    assert_eq!(before.state(), GuardState::Held, "renewals succeed with two of five servers down");
    assert_eq!(before.release().await.unwrap(), Released::Released);

    let late = connect_for_long(&servers).await;
    let guard =
        late.mutex("a").unwrap().try_acquire().await.unwrap().expect("the others are a majority");
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert_eq!(guard.release().await.unwrap(), Released::Released);
    servers.0.iter_mut().for_each(RedisServer::thaw_if_frozen);
}

#[tokio::test]
async fn waiters_are_served_though_any_of_the_servers_cannot_write() {
    for full in 0..3 {
        let servers = Servers::start(3);
        let (one, two) = (connect_for_long(&servers).await, connect_for_long(&servers).await);
        let holder = one.mutex("a").unwrap().acquire().await.unwrap();
        servers.0[full].query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
        let waiter = two.mutex("a").unwrap();
        let waiting = tokio::spawn(async move { waiter.acquire().await.unwrap() });
        tokio::time::sleep(TTL / 4).await;
        holder.release().await.unwrap();
        let next = tokio::time::timeout(TTL * 20, waiting).await.expect("the waiter is granted");
        next.unwrap().release().await.unwrap();
    }
}

/// Returns the index of the server that has the lock's queue, if there are waiters.
fn queue_of(servers: &Servers, name: &str) -> Option<usize> {
    let gate = format!("leasehold:\u{1}gate:{name}");
    servers.0.iter().position(|server| server.query::<u32>(&["EXISTS", &gate]) == 1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_waiter_is_told_though_the_server_of_the_queue_does_not_vote() {
    let mut servers = Servers::start(3);
    let (one, two) = (connect_for_long(&servers).await, connect_for_long(&servers).await);
    servers.0[0].kill();
    servers.0[0].restart();
    let mut hand_offs = Vec::new();
    for number in 0.. {
        let name = format!("job:{number}");
        let holder = one.mutex(&name).unwrap().acquire().await.unwrap();
        let waiter = two.mutex(&name).unwrap();
        let waiting = tokio::spawn(async move { waiter.acquire().await.unwrap() });
        eventually("it waits", || queue_of(&servers, &name).is_some()).await;
        let counts = queue_of(&servers, &name) == Some(0);
        let begun = Instant::now();
        holder.release().await.unwrap();
        waiting.await.unwrap().release().await.unwrap();
        hand_offs.extend(counts.then(|| begun.elapsed()));
        if hand_offs.len() == 5 {
            break;
        }
    }
    // A hand-off that relies on the waiter's timer takes 2 s.
    assert!(hand_offs.iter().sum::<Duration>() < Duration::from_secs(5), "{hand_offs:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_whose_server_is_free_does_not_hurry_while_the_others_are_held() {
    let servers = Servers::start(3);
    let holder = connect_for_long(&servers).await.mutex("a").unwrap().acquire().await.unwrap();
    let waiter = connect_for_long(&servers).await.mutex("a").unwrap();
    let waiting = tokio::spawn(async move { waiter.acquire().await.unwrap() });
    eventually("it waits", || queue_of(&servers, "a").is_some()).await;
    let at = queue_of(&servers, "a").unwrap();
    servers.0[at].query::<()>(&["DEL", "leasehold:a"]);
    let other = &servers.0[(at + 1) % 3];
    let before = count(&call_counts(other), "evalsha");
    tokio::time::sleep(Duration::from_secs(5)).await;
    let sent = count(&call_counts(other), "evalsha") - before;
    assert!(sent < 50, "{sent} requests in 5 s, with a heartbeat every 2 s");
    assert!(!waiting.is_finished() && holder.state() == GuardState::Held, "one is not a majority");
    holder.release().await.unwrap();
    waiting.await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn without_a_majority_the_error_names_the_servers_and_nothing_stays_behind() {
    let mut servers = Servers::start(3);
    let client = connect(&servers).await;
    servers.0[0].kill();
    servers.0[1].kill();
    let error = lock(&client).acquire_timeout(Duration::from_millis(300)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    for server in &servers.0[..2] {
        assert!(error.to_string().contains(&format!("127.0.0.1:{}", server.port())), "{error}");
    }
    let error = refused(&servers.url(SHORT)).await;
    assert!(error.to_string().contains(&format!("127.0.0.1:{}", servers.0[1].port())), "{error}");
    let last = &servers.0[2];
    eventually("the third server keeps no vote", || {
        last.query::<u32>(&["EXISTS", "leasehold:a"]) == 0
    })
    .await;
}

#[tokio::test]
async fn before_the_first_use_all_servers_must_answer_once() {
    let mut servers = Servers::start(3);
    servers.0[1].kill();
    let error = refused(&servers.url(SHORT)).await;
    let place = format!("127.0.0.1:{}", servers.0[1].port());
    assert!(
        error.to_string().contains(&place) && error.to_string().contains("first used"),
        "{error}"
    );
    servers.0[1].restart();
    let guard = lock(&connect(&servers).await).try_acquire().await.unwrap();
    assert!(guard.is_some(), "the lock is free");
}

#[tokio::test]
async fn a_server_is_refused_that_cannot_be_part_of_the_quorum() {
    let servers = Servers::start(3);
    let hosts =
        servers.0.iter().map(|server| format!("127.0.0.1:{}", server.port())).collect::<Vec<_>>();
    let url = |third: &RedisServer| {
        format!("redlock://{},{},127.0.0.1:{}{SHORT}", hosts[0], hosts[1], third.port())
    };

    let twins = format!("redlock://{},{},localhost:{}", hosts[0], hosts[1], servers.0[0].port());
    let twice = refused(&twins).await;
    assert_eq!(twice.kind(), ErrorKind::Config);
    assert!(twice.to_string().contains("are the same server"), "{twice}");

    let replica =
        RedisServer::start_with(&["--replicaof", "127.0.0.1", &servers.0[0].port().to_string()]);
    let error = refused(&url(&replica)).await;
    assert!(
        error.to_string().contains(&format!("127.0.0.1:{} is a replica", replica.port())),
        "{error}"
    );

    let forgetful =
        RedisServer::start_with(&["--maxmemory", "50mb", "--maxmemory-policy", "allkeys-lru"]);
    let error = refused(&url(&forgetful)).await;
    assert!(error.to_string().contains("noeviction"), "{error}");

    let locked = RedisServer::start_with(&["--requirepass", "secret"]);
    let error = refused(&url(&locked)).await;
    assert_eq!(error.kind(), ErrorKind::Permission);
    assert!(
        error.to_string().contains(&locked.port().to_string())
            && error.to_string().contains("password"),
        "{error}"
    );

    let others = Servers::start(3);
    drop((connect(&others).await, connect(&servers).await));
    let error = refused(&url(&others.0[2])).await;
    assert!(
        error.to_string().contains(&format!("{} belongs to another quorum", others.0[2].port())),
        "{error}"
    );
    let error = refused(&servers.url("?max_ttl=1m")).await;
    assert!(error.to_string().contains("?max_ttl=1500ms"), "{error}");

    // Clients with the old list and with this one could each have a majority.
    let in_its_place = RedisServer::start();
    let error = refused(&url(&in_its_place)).await;
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("all clients must name the same"), "{error}");
}

#[tokio::test]
async fn a_name_belongs_to_one_server_or_to_the_quorum() {
    let servers = Servers::start(3);
    let single = Client::connect(&servers.0[1].url()).await.unwrap();
    let _guard = single.mutex("a").unwrap().acquire().await.unwrap();
    let client = connect(&servers).await;
    // A majority may grant before that server has replied. The next claim then gets the error.
    let error = loop {
        if let Err(error) = lock(&client).acquire().await {
            break error;
        }
    };
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("in use by a client of redis://"), "{error}");
}

#[tokio::test]
async fn a_new_client_does_not_wait_for_a_frozen_server() {
    let servers = Servers::start(3);
    // The fastest of ten, since other load on the machine delays the rest.
    let quickest = async || {
        let mut times = Vec::new();
        for _ in 0..10 {
            let begun = Instant::now();
            connect_for_long(&servers).await;
            times.push(begun.elapsed());
        }
        times.into_iter().min().unwrap()
    };
    let whole = quickest().await;
    servers.0[1].freeze();
    let frozen = quickest().await;
    assert!(frozen < whole * 3 + Duration::from_millis(50), "{frozen:?}, and {whole:?} before");
}

/// The client that creates a quorum may use other host names than later clients.
#[tokio::test]
async fn a_server_that_has_several_names_comes_back_under_any() {
    let mut servers = Servers::start(3);
    let other_url = servers.url(SHORT).replace("127.0.0.1", "localhost");
    drop((connect_to(&other_url).await, connect(&servers).await));
    servers.0[1].kill();
    servers.0[1].restart();
    let client = connect(&servers).await;
    eventually("the server votes again", || {
        servers.0[1].query::<String>(&["GET", "leasehold:\u{1}member"]).contains(" votes ")
    })
    .await;
    servers.0[0].kill();
    assert!(lock(&client).acquire_timeout(Duration::from_secs(20)).await.unwrap().is_some());
}

#[tokio::test]
async fn permits_are_refused_with_the_reason() {
    let servers = Servers::start(3);
    let world = World::with_thread("redlock").unwrap();
    let about = ClientInfo { host: "here".into(), pid: 1, program: "test".into(), label: None };
    let context =
        Context { client: world.random(), world, about, events: EventSender::new(|_| {}) };
    let engine = RedlockEngine::connect(&servers.url(SHORT), context).await.unwrap();
    let ask = ClaimOptions { no: ReqNo(1), first: true, wait: false, spare: 0 };
    let request = Request::new(name("a"), ClaimId::new(1, 1), long_terms(), Operation::Claim(ask));
    let reply = engine.send(Request { want: Want::new(1, 4).unwrap(), ..request });
    let Some(Reply::Claim(Err(error))) = reply else { panic!("{reply:?}") };
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains("does not support semaphores"), "{error}");
}

#[tokio::test]
async fn a_lease_is_refused_that_is_longer_than_a_quarantine() {
    let servers = Servers::start(3);
    let client = connect(&servers).await;
    let error = lock(&client).ttl(Duration::from_secs(2)).acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("max_ttl"), "{error}");
}

#[tokio::test]
async fn an_uncontended_cycle_is_two_requests_to_each_server() {
    let servers = Servers::start(3);
    let lock = connect_for_long(&servers).await.mutex("a").unwrap();
    drop(lock.acquire().await.unwrap().release().await);
    let scripts = || {
        servers.0.iter().map(|server| count(&call_counts(server), "evalsha")).collect::<Vec<u64>>()
    };
    // The client's registry is written in the background, at most once per second.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    let (before, begun) = (scripts(), Instant::now());
    for _ in 0..100 {
        lock.acquire().await.unwrap().release().await.unwrap();
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    let others = 4 + 2 * begun.elapsed().as_secs();
    for (after, before) in scripts().into_iter().zip(before) {
        assert!(
            (200..=200 + others).contains(&(after - before)),
            "{} requests for 100 cycles",
            after - before
        );
    }
}

#[cfg(feature = "metrics")]
#[tokio::test]
async fn metrics_name_the_server_that_fails() {
    let mut servers = Servers::start(3);
    let recorder =
        std::sync::Arc::new(metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder());
    let metrics = std::sync::Arc::new(leasehold::observers::Metrics::on(recorder.clone()));
    let client = Client::builder().observer(metrics).connect(&servers.url(SHORT)).await.unwrap();
    servers.0[1].kill();
    let place = format!("127.0.0.1:{}", servers.0[1].port());
    for _ in 0..5 {
        lock(&client).acquire().await.unwrap().release().await.unwrap();
    }
    let line = format!("leasehold_server_failures_total{{server=\"{place}\"}}");
    eventually("the failures are counted", || recorder.handle().render().contains(&line)).await;
}

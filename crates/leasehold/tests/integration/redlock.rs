//! Redlock: misconfigurations, and the guarantees while some of the servers fail.
#![cfg(feature = "redis")]

use crate::support::redis::{RedisServer, call_counts, count};
use crate::support::redis_client::{eventually, long_terms, name};
use crate::support::redlock::{self, Servers};
use crate::support::stopwatch::Stopwatch;
use leasehold::conformance::cooldowns;
use leasehold::engine::{ClientInfo, Context, EventSender, Operation, Reply, Request};
use leasehold::engines;
use leasehold::runtime::Runtime;
use leasehold::{ClaimId, Client, Error, ErrorKind, GuardState, Mutex, Released};
use leasehold_core::{ClaimOptions, PermitRequest, ReqNo};
use leasehold_testkit::proxy::Proxy;
use std::time::{Duration, Instant};

const TTL: Duration = Duration::from_secs(4);
/// Limits the leases that a restarted server may have lost, so that its quarantine is short.
const SHORT_MAX_TTL: &str = "?max_ttl=4500ms";

async fn connect(servers: &Servers) -> Client {
    connect_retrying(&servers.url(SHORT_MAX_TTL)).await
}

/// With the default `max_ttl`, a restarted server does not vote before the test is over.
async fn connect_default(servers: &Servers) -> Client {
    connect_retrying(&servers.url("")).await
}

/// On a busy machine a server may reply too late, and creating a quorum needs all of them.
async fn connect_retrying(url: &str) -> Client {
    let start = Instant::now();
    loop {
        match Client::connect(url).await {
            Ok(client) => return client,
            Err(error) => assert!(start.elapsed() < Duration::from_mins(1), "{error}"),
        }
    }
}

fn lock(client: &Client) -> Mutex {
    client.mutex("a").unwrap().ttl(TTL)
}

async fn connect_error(url: &str) -> Error {
    let start = Stopwatch::start();
    let error = Client::connect(url).await.unwrap_err();
    assert!(
        start.elapsed() < Duration::from_secs(5),
        "{error} took {:?}",
        start.elapsed()
    );
    error
}

#[tokio::test]
async fn lock_excludes_contender_until_released() {
    let servers = Servers::start(3);
    let one = connect_default(&servers).await;
    let two = connect_default(&servers).await;
    let one = one.mutex("a").unwrap();
    let two = two.mutex("a").unwrap();

    let guard = one.try_acquire().await.unwrap().expect("the lock is free");
    assert!(two.try_acquire().await.unwrap().is_none());
    let first_token = guard.token();
    assert_eq!(guard.release().await.unwrap(), Released::Released);

    let next = two.acquire().await.unwrap();
    assert!(next.token() > first_token);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exactly_one_concurrent_try_acquire_succeeds() {
    let servers = Servers::start(3);
    let mut clients = Vec::new();
    for _ in 0..6 {
        clients.push(connect_default(&servers).await);
    }

    for round in 0..20 {
        let name = format!("job:{round}");
        let attempts = clients.iter().map(|client| {
            let lock = client.mutex(&name).unwrap();
            tokio::spawn(async move { lock.try_acquire().await.unwrap() })
        });
        let guards = futures_util::future::join_all(attempts.collect::<Vec<_>>()).await;
        let held = guards
            .iter()
            .filter(|guard| guard.as_ref().unwrap().is_some())
            .count();
        assert_eq!(held, 1, "in round {round}");
    }
}

#[tokio::test]
async fn new_client_waits_for_the_vote_that_shows_the_holder() {
    let servers = Servers::start(3);
    let slow = Proxy::for_port(servers.0[2].port());
    let direct = format!(":{}", servers.0[2].port());
    let url = servers
        .url("")
        .replace(&direct, &format!(":{}", slow.port()));
    let holder = connect_retrying(&url).await;
    let lock = holder.mutex("a").unwrap().ttl(Duration::from_secs(30));
    let guard = lock.acquire().await.unwrap();

    let read_vote = |server: &RedisServer| server.query::<Option<String>>(&["GET", "leasehold:a"]);
    let vote = servers.0.iter().find_map(read_vote).unwrap();
    let stray_vote = vote.replace(&guard.claim().to_string(), &"f".repeat(32));
    for (server, vote) in servers.0.iter().zip([&stray_vote, &vote, &vote]) {
        server.query::<()>(&["SET", "leasehold:a", vote, "EX", "30"]);
    }
    slow.set_delay(Duration::from_millis(80));

    let start = Instant::now();
    let inspection = connect_retrying(&url).await.inspect("a").await.unwrap();

    // On a stalled machine, the slow server can miss the timeout.
    let has_timed_out = start.elapsed() >= Duration::from_secs(2);
    assert!(inspection.holders[0].claim == Some(guard.claim()) || has_timed_out);
}

/// A server that has missed the grant votes at a renewal, with a new ballot.
#[tokio::test]
async fn late_vote_does_not_change_the_token_shown() {
    let servers = Servers::start(3);
    let client = connect(&servers).await;
    let vote = |ballot: u64| format!("{}+0@{ballot}", "f".repeat(32));
    for (server, ballot) in servers.0.iter().zip([8, 7, 7]) {
        server.query::<()>(&["SET", "leasehold:a", &vote(ballot), "EX", "600"]);
    }

    let start = Instant::now();
    let inspection = client.inspect("a").await.unwrap();

    // On a stalled machine, the last server can miss the timeout.
    let has_timed_out = start.elapsed() >= Duration::from_millis(100);
    let token = inspection.holders[0].token.unwrap();
    assert!(token.as_u64() == 7 || has_timed_out, "{token}");
}

#[tokio::test]
async fn renewal_leaves_no_vote_after_a_release_by_id() {
    let servers = Servers::start(3);
    let slow = Proxy::for_port(servers.0[2].port());
    let direct = format!(":{}", servers.0[2].port());
    let url = servers
        .url("")
        .replace(&direct, &format!(":{}", slow.port()));
    let owner = connect_retrying(&url).await;
    let guard = owner.mutex("a").unwrap().acquire().await.unwrap();
    let claim = guard.claim();
    guard.detach().await.unwrap();

    let other = connect_retrying(&url).await;
    let hold = other.detached_hold("a", claim).unwrap();
    let renew = async || hold.renew(Duration::from_mins(2)).await.unwrap().unwrap();
    let delete_vote = || servers.0[2].query::<bool>(&["DEL", "leasehold:a"]);
    // A renewal replaces a missing vote, as soon as this client is connected to that server.
    let start = Instant::now();
    delete_vote();
    while !delete_vote() {
        assert!(start.elapsed() < Duration::from_mins(1), "no new vote");
        renew().await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    slow.set_delay(Duration::from_millis(100));

    renew().await;
    assert_eq!(hold.release().await.unwrap(), Released::Released);

    tokio::time::sleep(Duration::from_secs(1)).await;
    eventually("no vote is left", || servers.residue(&name("a")).is_empty()).await;
}

/// The other two servers grant and release the lock before the gate's server learns of either.
#[tokio::test]
async fn gate_on_lagging_server_is_released() {
    let servers = Servers::start(3);
    let proxies: Vec<Proxy> = servers.ports().into_iter().map(Proxy::for_port).collect();
    let ports: Vec<u16> = proxies.iter().map(Proxy::port).collect();
    let store = redlock::open_at(servers, &ports);

    // Only a release of the gate calls this script.
    let script = leasehold_wire::scripts().find(|script| script.name == "release");
    let hash = redis::Script::new(script.unwrap().source);
    for proxy in &proxies {
        proxy.hold_back_from(hash.get_hash().as_bytes());
    }
    let lag = async {
        eventually("the gate is released", || {
            proxies.iter().any(Proxy::has_held_back)
        })
        .await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        proxies.iter().for_each(Proxy::resume_request);
    };

    // The suite ends by asserting that no server has a holder or a waiter left.
    let suite = cooldowns::a_lost_hold_keeps_others_out_for_its_lock_delay(&store);
    tokio::join!(suite, lag);
}

/// The simulator covers three servers.
#[tokio::test]
async fn killed_or_frozen_minority_has_no_effect() {
    // Long enough for a busy machine.
    let ttl = Duration::from_secs(4);
    let mut servers = Servers::start(5);
    let client = connect_default(&servers).await;
    let lock = client.mutex("a").unwrap().ttl(ttl);
    let first = lock.acquire().await.unwrap();
    servers.0[3].kill();
    servers.0[4].freeze();
    tokio::time::sleep(ttl * 5 / 4).await;
    assert_eq!(
        first.state(),
        GuardState::Held,
        "renewals succeed with two of five servers down"
    );
    assert_eq!(first.release().await.unwrap(), Released::Released);

    let late = connect_default(&servers).await;
    let guard = late
        .mutex("a")
        .unwrap()
        .try_acquire()
        .await
        .unwrap()
        .expect("the others are a majority");
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert_eq!(guard.release().await.unwrap(), Released::Released);
    servers.0.iter_mut().for_each(RedisServer::thaw_if_frozen);
}

#[tokio::test]
async fn waiter_is_granted_if_any_one_server_cannot_write() {
    for full_server in 0..3 {
        let servers = Servers::start(3);
        let one = connect_default(&servers).await;
        let two = connect_default(&servers).await;
        let holder = one.mutex("a").unwrap().acquire().await.unwrap();
        servers.0[full_server].query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
        let waiter = two.mutex("a").unwrap();
        let waiting = tokio::spawn(async move { waiter.acquire().await.unwrap() });
        tokio::time::sleep(TTL / 4).await;
        holder.release().await.unwrap();
        let next = tokio::time::timeout(TTL * 20, waiting)
            .await
            .expect("the waiter is granted");
        next.unwrap().release().await.unwrap();
    }
}

/// Returns the index of the server that has the lock's queue, if there are waiters.
fn queue_server(servers: &Servers, name: &str) -> Option<usize> {
    let gate_key = format!("leasehold:\u{1}gate:{name}");
    servers
        .0
        .iter()
        .position(|server| server.query::<u32>(&["EXISTS", &gate_key]) == 1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_is_notified_if_queue_server_does_not_vote() {
    let mut servers = Servers::start(3);
    let one = connect_default(&servers).await;
    let two = connect_default(&servers).await;
    servers.0[0].kill();
    servers.0[0].restart();
    let mut hand_offs = Vec::new();

    for number in 0.. {
        let name = format!("job:{number}");
        let holder = one.mutex(&name).unwrap().acquire().await.unwrap();
        let waiter = two.mutex(&name).unwrap();
        let waiting = tokio::spawn(async move { waiter.acquire().await.unwrap() });
        eventually("it waits", || queue_server(&servers, &name).is_some()).await;
        let is_relevant = queue_server(&servers, &name) == Some(0);
        let start = Stopwatch::start();
        holder.release().await.unwrap();
        waiting.await.unwrap().release().await.unwrap();
        hand_offs.extend(is_relevant.then(|| start.elapsed()));
        if hand_offs.len() == 5 {
            break;
        }
    }

    // A hand-off that relies on the waiter's timer takes 2 s.
    assert!(
        hand_offs.iter().sum::<Duration>() < Duration::from_secs(5),
        "{hand_offs:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_does_not_spin_if_only_queue_server_is_free() {
    let servers = Servers::start(3);
    let holder = connect_default(&servers)
        .await
        .mutex("a")
        .unwrap()
        .acquire()
        .await
        .unwrap();
    let waiter = connect_default(&servers).await.mutex("a").unwrap();
    let waiting = tokio::spawn(async move { waiter.acquire().await.unwrap() });
    eventually("it waits", || queue_server(&servers, "a").is_some()).await;
    let index = queue_server(&servers, "a").unwrap();
    servers.0[index].query::<()>(&["DEL", "leasehold:a"]);
    let other = &servers.0[(index + 1) % 3];
    let before = count(&call_counts(other), "evalsha");
    tokio::time::sleep(Duration::from_secs(5)).await;

    let sent = count(&call_counts(other), "evalsha") - before;
    assert!(
        sent < 50,
        "{sent} requests in 5 s, with a heartbeat every 2 s"
    );
    assert!(
        !waiting.is_finished() && holder.state() == GuardState::Held,
        "one is not a majority"
    );

    holder.release().await.unwrap();
    waiting.await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn lost_majority_error_names_servers_and_leaks_no_vote() {
    let mut servers = Servers::start(3);
    let client = connect(&servers).await;
    servers.0[0].kill();
    servers.0[1].kill();

    let error = lock(&client)
        .acquire_timeout(Duration::from_secs(2))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);

    for server in &servers.0[..2] {
        assert!(
            error
                .to_string()
                .contains(&format!("127.0.0.1:{}", server.port())),
            "{error}"
        );
    }

    let error = connect_error(&servers.url(SHORT_MAX_TTL)).await;
    assert!(
        error
            .to_string()
            .contains(&format!("127.0.0.1:{}", servers.0[1].port())),
        "{error}"
    );

    let survivor = &servers.0[2];
    eventually("the third server keeps no vote", || {
        survivor.query::<u32>(&["EXISTS", "leasehold:a"]) == 0
    })
    .await;
}

#[tokio::test]
async fn first_use_requires_all_servers() {
    let mut servers = Servers::start(3);
    servers.0[1].kill();
    let error = connect_error(&servers.url(SHORT_MAX_TTL)).await;
    let address = format!("127.0.0.1:{}", servers.0[1].port());
    assert!(
        error.to_string().contains(&address) && error.to_string().contains("first used"),
        "{error}"
    );
    servers.0[1].restart();
    let guard = lock(&connect(&servers).await).try_acquire().await.unwrap();
    assert!(guard.is_some(), "the lock is free");
}

#[tokio::test]
async fn server_unfit_for_quorum_is_rejected() {
    let servers = Servers::start(3);
    let hosts = servers
        .0
        .iter()
        .map(|server| format!("127.0.0.1:{}", server.port()))
        .collect::<Vec<_>>();
    let url = |third: &RedisServer| {
        format!(
            "redlock://{},{},127.0.0.1:{}{SHORT_MAX_TTL}",
            hosts[0],
            hosts[1],
            third.port()
        )
    };

    let twins = format!(
        "redlock://{},{},localhost:{}",
        hosts[0],
        hosts[1],
        servers.0[0].port()
    );
    let duplicate = connect_error(&twins).await;
    assert_eq!(duplicate.kind(), ErrorKind::Config);
    assert!(
        duplicate.to_string().contains("are the same server"),
        "{duplicate}"
    );

    let replica =
        RedisServer::start_with(&["--replicaof", "127.0.0.1", &servers.0[0].port().to_string()]);
    let error = connect_error(&url(&replica)).await;
    assert!(
        error.to_string().contains(&format!(
            "127.0.0.1:{} is a replica: redlock needs",
            replica.port()
        )),
        "{error}"
    );

    let evicting =
        RedisServer::start_with(&["--maxmemory", "50mb", "--maxmemory-policy", "allkeys-lru"]);
    let error = connect_error(&url(&evicting)).await;
    assert!(error.to_string().contains("noeviction"), "{error}");

    let protected = RedisServer::start_with(&["--requirepass", "secret"]);
    let error = connect_error(&url(&protected)).await;
    assert_eq!(error.kind(), ErrorKind::Permission);
    assert!(
        error.to_string().contains(&protected.port().to_string())
            && error.to_string().contains("password"),
        "{error}"
    );

    let foreign = Servers::start(3);
    drop((connect(&foreign).await, connect(&servers).await));
    let error = connect_error(&url(&foreign.0[2])).await;
    assert!(
        error.to_string().contains(&format!(
            "{} belongs to another quorum",
            foreign.0[2].port()
        )),
        "{error}"
    );
    let error = connect_error(&servers.url("?max_ttl=1m")).await;
    assert!(error.to_string().contains("?max_ttl=4500ms"), "{error}");

    // Clients with the old list and with this one could each have a majority.
    let replacement = RedisServer::start();
    let error = connect_error(&url(&replacement)).await;
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(
        error.to_string().contains("all clients must name the same"),
        "{error}"
    );
}

#[tokio::test]
async fn name_in_use_by_single_server_client_is_rejected() {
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
    assert!(
        error.to_string().contains("in use by a client of redis://"),
        "{error}"
    );
}

#[tokio::test]
async fn connect_does_not_wait_for_frozen_server() {
    let servers = Servers::start(3);
    // The fastest of ten, since other load on the machine delays the rest.
    let connect_time = async || {
        let mut times = Vec::new();
        for _ in 0..10 {
            let start = Instant::now();
            connect_default(&servers).await;
            times.push(start.elapsed());
        }
        times.into_iter().min().unwrap()
    };
    let healthy = connect_time().await;
    servers.0[1].freeze();

    let frozen = connect_time().await;

    assert!(
        frozen < healthy * 3 + Duration::from_millis(50),
        "{frozen:?}, and {healthy:?} before"
    );
}

/// The client that creates a quorum may use other host names than later clients.
#[tokio::test]
async fn restarted_server_rejoins_under_any_host_name() {
    let mut servers = Servers::start(3);
    let other_url = servers.url(SHORT_MAX_TTL).replace("127.0.0.1", "localhost");
    drop((connect_retrying(&other_url).await, connect(&servers).await));
    servers.0[1].kill();
    servers.0[1].restart();
    let client = connect(&servers).await;
    eventually("the server votes again", || {
        servers.0[1]
            .query::<String>(&["GET", "leasehold:\u{1}member"])
            .contains(" votes ")
    })
    .await;

    servers.0[0].kill();

    assert!(
        lock(&client)
            .acquire_timeout(Duration::from_secs(20))
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test]
async fn quarantined_server_gets_lost_names_back() {
    const NAMES: &str = "leasehold:\u{1}members";
    let servers = Servers::start(3);
    let flushed = &servers.0[2];
    drop(connect_default(&servers).await);
    flushed.query::<()>(&["FLUSHALL"]);
    let _client = connect_default(&servers).await;
    eventually("the server is quarantined", || {
        flushed.query::<bool>(&["EXISTS", "leasehold:\u{1}member"])
    })
    .await;

    // A second flush leaves this state if it comes between the names and the membership record.
    flushed.query::<()>(&["DEL", NAMES]);
    let _client = connect_default(&servers).await;

    let names: Option<String> = servers.0[0].query(&["GET", NAMES]);
    assert!(names.is_some());
    eventually("the names are back", || {
        flushed.query::<Option<String>>(&["GET", NAMES]) == names
    })
    .await;
}

#[cfg(feature = "diagnose")]
#[tokio::test]
async fn read_only_diagnosis_names_unreachable_server() {
    let mut servers = Servers::start(3);
    servers.0[1].kill();

    let url = servers.url("");
    let findings = leasehold::diagnose::diagnose_read_only(&url, None).await;

    let title = format!("127.0.0.1:{} does not vote", servers.0[1].port());
    assert!(
        findings
            .unwrap()
            .iter()
            .any(|finding| finding.title == title)
    );
}

#[tokio::test]
async fn permits_are_rejected_with_reason() {
    let servers = Servers::start(3);
    let runtime = Runtime::with_thread("redlock").unwrap();
    let info = ClientInfo {
        host: "here".into(),
        pid: 1,
        program: "test".into(),
        label: None,
    };
    let context = Context::new(
        runtime.clone(),
        runtime.random(),
        info,
        EventSender::new(|_| {}),
    );
    let engine = engines::open(&servers.url(SHORT_MAX_TTL), context)
        .await
        .unwrap();
    let options = ClaimOptions {
        no: ReqNo(1),
        first: true,
        wait: false,
        spare: 0,
    };
    let request = Request::new(
        name("a"),
        ClaimId::new(1, 1),
        long_terms(),
        Operation::Claim(options),
    );
    let reply = engine.send(Request {
        want: PermitRequest::new(1, 4).unwrap(),
        ..request
    });

    let Some(Reply::Claim(Err(error))) = reply else {
        panic!("{reply:?}")
    };

    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(
        error.to_string().contains("does not support semaphores"),
        "{error}"
    );
}

#[tokio::test]
async fn ttl_longer_than_quarantine_is_rejected() {
    let servers = Servers::start(3);
    let client = connect(&servers).await;
    let error = lock(&client)
        .ttl(Duration::from_secs(5))
        .acquire()
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("max_ttl"), "{error}");
}

#[tokio::test]
async fn uncontended_cycle_takes_two_requests_per_server() {
    let servers = Servers::start(3);
    let lock = connect_default(&servers).await.mutex("a").unwrap();
    drop(lock.acquire().await.unwrap().release().await);
    let script_calls = || {
        servers
            .0
            .iter()
            .map(|server| count(&call_counts(server), "evalsha"))
            .collect::<Vec<u64>>()
    };
    // The client's registry is written in the background, at most once per second.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    let before = script_calls();
    let start = Instant::now();
    for _ in 0..100 {
        lock.acquire().await.unwrap().release().await.unwrap();
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    let background = 4 + 2 * start.elapsed().as_secs();

    for (after, before) in script_calls().into_iter().zip(before) {
        assert!(
            (200..=200 + background).contains(&(after - before)),
            "{} requests for 100 cycles",
            after - before
        );
    }
}

#[cfg(feature = "metrics")]
#[tokio::test]
async fn metrics_name_failing_server() {
    let mut servers = Servers::start(3);
    let recorder =
        std::sync::Arc::new(metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder());
    let metrics = std::sync::Arc::new(leasehold::observers::Metrics::on(recorder.clone()));
    let client = Client::builder()
        .observer(metrics)
        .connect(&servers.url(SHORT_MAX_TTL))
        .await
        .unwrap();

    servers.0[1].kill();
    let address = format!("127.0.0.1:{}", servers.0[1].port());
    for _ in 0..5 {
        lock(&client)
            .acquire()
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
    }

    let metric = format!("leasehold_server_failures_total{{server=\"{address}\"}}");
    eventually("the failures are counted", || {
        recorder.handle().render().contains(&metric)
    })
    .await;
}

#[tokio::test]
async fn doctor_keeps_its_test_lock_within_max_ttl() {
    let servers = Servers::start(3);
    let url = servers.url("?max_ttl=10s");
    connect_retrying(&url).await;

    let findings = leasehold::diagnose::diagnose(&url, None).await.unwrap();

    let mutex = findings
        .iter()
        .find(|finding| finding.id == "lock.mutex")
        .unwrap();
    assert_ne!(
        mutex.severity,
        leasehold::diagnose::Severity::Danger,
        "{mutex:?}"
    );
}

#[tokio::test]
async fn pool_works_with_a_max_ttl_below_that_of_its_queue() {
    let servers = Servers::start(3);
    let client = Client::connect(&servers.url("?max_ttl=5s")).await.unwrap();
    let pool = client.pool("gpu", 0..2).unwrap();

    let guard = pool
        .with(|lock| lock.ttl(Duration::from_secs(5)))
        .acquire()
        .await;

    assert!(guard.unwrap().member().is_some());
}

//! The library while its Redis server fails: timely returns, correct recovery, and no leaked keys.

use crate::support::redis::RedisServer;
use crate::support::stopwatch::Stopwatch;
use leasehold::{Client, ErrorKind, Guard, GuardState, LossReason, Mutex, Released};
use leasehold_testkit::proxy::Proxy;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const TTL: Duration = Duration::from_secs(4);
/// A quarter of the TTL.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The delay that a busy machine may add to any step, besides the stalls that [`Stopwatch`] omits.
const MAX_LAG: Duration = Duration::from_millis(1_500);
const MAX_WAIT: Duration = Duration::from_secs(30);

async fn connect(url: &str) -> Client {
    Client::connect(url)
        .await
        .unwrap_or_else(|error| panic!("the server must be reachable: {error}"))
}

fn lock(client: &Client) -> Mutex {
    client.mutex("a").unwrap().ttl(TTL)
}

async fn wait_for(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(
            start.elapsed() < MAX_WAIT,
            "timed out waiting for {description}"
        );
        sleep(Duration::from_millis(10)).await;
    }
}

async fn wait_for_waiters(client: &Client, count: usize) {
    wait_for("the waiters to queue", async || {
        client
            .inspect("a")
            .await
            .is_ok_and(|seen| seen.waiters.len() == count)
    })
    .await;
}

/// Returns all keys except the token counter and the client registry.
fn residue(server: &RedisServer) -> Vec<String> {
    server
        .keys()
        .into_iter()
        .filter(|key| !key.contains("\u{1}client") && !key.ends_with("\u{1}token"))
        .collect()
}

fn is_clean(server: &RedisServer) -> bool {
    residue(server).is_empty()
}

async fn spawn_waiter(client: &Client) -> tokio::task::JoinHandle<Guard> {
    let lock = lock(client);
    let waiting = tokio::spawn(async move { lock.acquire().await.unwrap() });
    wait_for_waiters(client, 1).await;
    waiting
}

async fn await_grant(waiting: tokio::task::JoinHandle<Guard>) -> Guard {
    timeout(MAX_WAIT, waiting)
        .await
        .expect("the waiter is granted")
        .unwrap()
}

/// A named fault that breaks a server or the connection to it.
type Fault = (&'static str, fn(&mut RedisServer, &Proxy));

const OUTAGES: [Fault; 5] = [
    ("frozen", |server, _| server.freeze()),
    ("black-holed", |_, proxy| proxy.black_hole(true)),
    ("replies lost", |_, proxy| proxy.lose_replies(true)),
    ("killed", |server, _| server.kill()),
    ("cut", |_, proxy| {
        proxy.reject_connections(true);
        proxy.reset_connections();
    }),
];

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs `test` with all outages concurrently.
async fn for_each_outage(test: impl Fn(&'static str, fn(&mut RedisServer, &Proxy)) -> Task) {
    let tasks: Vec<_> = OUTAGES
        .into_iter()
        .map(|(fault, inject)| tokio::spawn(test(fault, inject)))
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_return_within_timeout_in_any_outage() {
    for_each_outage(|fault, inject| Box::pin(check_calls(fault, inject))).await;
}

async fn check_calls(fault: &'static str, inject: fn(&mut RedisServer, &Proxy)) {
    let mut server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = connect(&proxy.url()).await;
    inject(&mut server, &proxy);
    for timeout in [
        Duration::ZERO,
        Duration::from_millis(200),
        Duration::from_millis(1_200),
    ] {
        let start = Stopwatch::start();
        let error = lock(&client)
            .acquire_timeout(timeout)
            .await
            .expect_err(fault);
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{fault}: {error}");
        let elapsed = start.elapsed();
        assert!(
            elapsed < timeout + MAX_LAG,
            "{fault}: {timeout:?} took {elapsed:?}"
        );
    }
    let start = Stopwatch::start();
    let error = lock(&client).try_acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{fault}: {error}");
    let elapsed = start.elapsed();
    assert!(
        elapsed < HEARTBEAT_INTERVAL + MAX_LAG,
        "{fault}: try_acquire took {elapsed:?}"
    );
    let start = Stopwatch::start();
    let error = client.inspect("a").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{fault}: {error}");
    let elapsed = start.elapsed();
    assert!(
        elapsed < Duration::from_secs(2) + MAX_LAG,
        "{fault}: inspect took {elapsed:?}"
    );
    server.thaw_if_frozen();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_and_shutdown_return_in_time_in_any_outage() {
    for_each_outage(|fault, inject| Box::pin(check_cleanup(fault, inject))).await;
}

async fn check_cleanup(fault: &'static str, inject: fn(&mut RedisServer, &Proxy)) {
    let mut server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let hold = async |ttl: Duration| {
        let client = connect(&proxy.url()).await;
        let guard = client
            .mutex(format!("{}", ttl.as_secs()))
            .unwrap()
            .ttl(ttl)
            .acquire()
            .await
            .unwrap();
        (client, guard)
    };
    let (_client, to_release) = hold(TTL).await;
    let (to_shut_down, held) = hold(Duration::from_mins(1)).await;
    let to_drop = hold(Duration::from_secs(61)).await;
    inject(&mut server, &proxy);
    let start = Stopwatch::start();
    let result = to_release.release().await;
    let elapsed = start.elapsed();
    assert!(
        elapsed < HEARTBEAT_INTERVAL + MAX_LAG,
        "{fault}: release took {elapsed:?}: {result:?}"
    );
    let start = Stopwatch::start();
    drop(to_drop);
    let elapsed = start.elapsed();
    assert!(
        elapsed < Duration::from_millis(200) + MAX_LAG,
        "{fault}: drop took {elapsed:?}"
    );
    let start = Stopwatch::start();
    to_shut_down.shutdown().await;
    let elapsed = start.elapsed();
    assert!(
        elapsed < Duration::from_secs(2) + MAX_LAG,
        "{fault}: shutdown took {elapsed:?}"
    );
    drop(held);
    server.thaw_if_frozen();
}

/// Revokes the claim of `acquiring` between its `SET` and `INCR`, and lets another client acquire.
/// `acquiring` must get the lock, with a larger token, only after that client has released it.
async fn check_split_claim(
    acquiring: impl Future<Output = Guard>,
    server: &RedisServer,
    proxy: &Proxy,
) {
    let operator = connect(&server.url()).await;
    let releases = AtomicUsize::new(0);
    proxy.hold_back_from(b"*2\r\n$4\r\nINCR");
    let interference = async {
        wait_for("the first half of the claim", async || !is_clean(server)).await;
        assert_eq!(operator.revoke_now("a").await.unwrap(), 1);
        let second = lock(&operator).acquire().await.unwrap();
        proxy.resume_request();
        sleep(HEARTBEAT_INTERVAL).await;
        let token = second.token();
        releases.store(1, Ordering::SeqCst);
        assert_eq!(second.release().await.unwrap(), Released::Released);
        token
    };
    let acquiring = async {
        let guard = acquiring.await;
        assert_eq!(
            releases.load(Ordering::SeqCst),
            1,
            "{} overlaps another holder",
            guard.token()
        );
        guard
    };
    let (first, second) = tokio::join!(acquiring, interference);
    assert!(
        first.token() > second,
        "{} is not above {second}",
        first.token()
    );
    assert_ne!(first.state(), GuardState::Lost);
    first.release().await.unwrap();
    wait_for("all keys to be deleted", async || is_clean(server)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claim_revoked_before_incr_is_not_granted() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = connect(&proxy.url()).await;
    let lock = client.mutex("a").unwrap().ttl(Duration::from_mins(1));
    check_split_claim(async { lock.acquire().await.unwrap() }, &server, &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claim_revoked_before_incr_is_not_granted_without_pubsub() {
    let server = RedisServer::start();
    server.query::<()>(&[
        "ACL",
        "SETUSER",
        "app",
        "on",
        ">x",
        "~*",
        "+@all",
        "resetchannels",
    ]);
    let proxy = Proxy::for_port(server.port());
    let client = connect(&proxy.url().replace("//", "//app:x@")).await;
    let lock = client.mutex("a").unwrap().ttl(Duration::from_mins(1));
    check_split_claim(async { lock.acquire().await.unwrap() }, &server, &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flush_is_reported_as_loss_and_stale_release_is_harmless() {
    let server = RedisServer::start();
    let one = connect(&server.url()).await;
    let two = connect(&server.url()).await;
    let guard = lock(&one).acquire().await.unwrap();
    let waiting = spawn_waiter(&two).await;
    server.query::<()>(&["FLUSHALL"]);

    let next = await_grant(waiting).await;
    assert!(next.token() > guard.token());
    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Store
    );

    let claim = next.claim();
    assert_eq!(
        guard.release().await.unwrap(),
        Released::Taken { by: Some(claim) }
    );

    let value = server.query::<String>(&["GET", "leasehold:a"]);
    assert!(value.starts_with(&claim.to_string()), "{value}");

    next.check(Duration::ZERO).unwrap();
    assert_eq!(next.release().await.unwrap(), Released::Released);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loading_server_is_reported_and_waited_for() {
    // Ten milliseconds for each key.
    let options = [
        "--key-load-delay",
        "10000",
        "--loading-process-events-interval-bytes",
        "1024",
    ];
    let mut server = RedisServer::start_with(&options);
    let mut pipe = redis::pipe();
    for index in 0..400 {
        pipe.cmd("SET")
            .arg(format!("filler:{index}"))
            .arg("x".repeat(100));
    }
    pipe.exec(&mut server.connection()).unwrap();
    let client = connect(&server.url()).await;
    let guard = client
        .mutex("held")
        .unwrap()
        .ttl(Duration::from_secs(30))
        .acquire()
        .await
        .unwrap();
    server.query::<()>(&["SAVE"]);
    server.kill();
    server.restart();

    let error = Client::connect(&server.url()).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.to_string()),
        (
            ErrorKind::Unavailable,
            format!("redis: 127.0.0.1:{} is loading its data", server.port())
        )
    );

    let error = lock(&client)
        .acquire_timeout(Duration::from_millis(500))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");

    let acquired = timeout(MAX_WAIT, lock(&client).acquire())
        .await
        .expect("loading ends")
        .unwrap();
    guard.check(Duration::ZERO).unwrap();
    assert_eq!(acquired.release().await.unwrap(), Released::Released);
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demoted_server_loses_hold_in_time_and_is_waited_for() {
    let server = RedisServer::start();
    let client = connect(&server.url()).await;
    let guard = lock(&client).acquire().await.unwrap();
    // This primary does not exist, so the server is a read-only replica from now on.
    server.query::<()>(&["REPLICAOF", "127.0.0.1", "1"]);

    let error = client
        .mutex("b")
        .unwrap()
        .ttl(TTL)
        .try_acquire()
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.to_string().contains("replica"), "{error}");

    let start = Stopwatch::start();
    assert_eq!(
        timeout(MAX_WAIT, guard.lost()).await.unwrap(),
        LossReason::Expired
    );
    assert!(start.elapsed() < TTL + MAX_LAG, "{:?}", start.elapsed());

    let waiting = tokio::spawn({
        let lock = lock(&client);
        async move { lock.acquire().await.unwrap() }
    });
    sleep(HEARTBEAT_INTERVAL).await;
    assert!(!waiting.is_finished());

    server.query::<()>(&["REPLICAOF", "NO", "ONE"]);
    drop(await_grant(waiting).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_memory_keeps_holds_and_rejects_new_ones_until_freed() {
    let server = RedisServer::start_with(&["--maxmemory-policy", "noeviction"]);
    let one = connect(&server.url()).await;
    let two = connect(&server.url()).await;
    let guard = lock(&one).acquire().await.unwrap();
    let waiting = spawn_waiter(&two).await;
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);

    let error = one
        .mutex("b")
        .unwrap()
        .ttl(TTL)
        .acquire_timeout(TTL / 2)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.to_string().contains("memory"), "{error}");

    sleep(TTL * 5 / 4).await;
    assert_eq!(guard.state(), GuardState::Held);
    assert_eq!(guard.release().await.unwrap(), Released::Released);

    server.query::<()>(&["CONFIG", "SET", "maxmemory", "0"]);
    let next = await_grant(waiting).await;
    assert!(
        one.mutex("b")
            .unwrap()
            .ttl(TTL)
            .try_acquire()
            .await
            .unwrap()
            .is_some()
    );
    assert_eq!(next.release().await.unwrap(), Released::Released);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_without_pubsub_is_granted_at_its_heartbeat() {
    let server = RedisServer::start();
    let users = [
        ("nosub", "-subscribe"),
        ("nochan", "resetchannels"),
        ("nopub", "-publish"),
    ];

    for (user, rule) in users {
        server.query::<()>(&[
            "ACL", "SETUSER", user, "on", ">secret", "~*", "&*", "+@all", rule,
        ]);
        let url = format!("redis://{user}:secret@127.0.0.1:{}", server.port());
        let one = connect(&url).await;
        let two = connect(&url).await;
        let guard = lock(&one).acquire().await.unwrap();
        let waiting = spawn_waiter(&two).await;
        guard.release().await.unwrap();
        let start = Stopwatch::start();

        let next = await_grant(waiting).await;
        assert!(
            start.elapsed() < HEARTBEAT_INTERVAL + MAX_LAG,
            "{user}: {:?}",
            start.elapsed()
        );

        next.release().await.unwrap();
    }
}

/// Counts the scripts and transactions so far.
fn request_count(server: &RedisServer) -> u64 {
    let stats: String = server.query(&["INFO", "commandstats"]);
    let calls = |name: &str| {
        let line = stats
            .lines()
            .find_map(|line| line.strip_prefix(&format!("cmdstat_{name}:calls=")))?;
        line.split(',').next()?.parse::<u64>().ok()
    };
    ["exec", "evalsha", "eval"]
        .into_iter()
        .filter_map(calls)
        .sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_key_without_expiry_is_polled_at_bounded_rate() {
    let server = RedisServer::start();
    server.query::<()>(&["SET", "leasehold:a", "somebody else", "NX"]);
    let client = connect(&server.url()).await;
    let waiting = spawn_waiter(&client).await;
    let start = Instant::now();
    let before = request_count(&server);
    sleep(Duration::from_secs(4)).await;
    let sent = request_count(&server) - before;

    // A poll per 0.1 s, a heartbeat per 0.8 to 1 s, a registry write per second, and rounding.
    let max_sent = start.elapsed().as_secs_f64() * (1.0 / 0.1 + 1.0 / 0.8 + 1.0) + 3.0;
    assert!(
        sent as f64 <= max_sent,
        "{sent} requests in {:?}",
        start.elapsed()
    );

    let inspection = client.inspect("a").await.unwrap();
    assert_eq!(
        inspection.holders[0].foreign.as_deref(),
        Some("somebody else")
    );
    assert_eq!(inspection.holders[0].lease_left, None);
    assert!(client.list().await.is_ok());

    server.query::<()>(&["DEL", "leasehold:a"]);
    let start = Stopwatch::start();
    let guard = await_grant(waiting).await;
    assert!(
        start.elapsed() < HEARTBEAT_INTERVAL + MAX_LAG,
        "{:?}",
        start.elapsed()
    );
    assert_eq!(guard.release().await.unwrap(), Released::Released);
    assert_eq!(residue(&server), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_set_nx_px_and_leasehold_exclude_each_other() {
    let server = RedisServer::start();
    let client = connect(&server.url()).await;
    let set_nx =
        || server.query::<Option<String>>(&["SET", "leasehold:a", "foreign", "NX", "PX", "3000"]);
    let guard = lock(&client).acquire().await.unwrap();

    for _ in 0..7 {
        assert_eq!(set_nx(), None, "Leasehold holds the key");
        sleep(TTL / 5).await;
    }

    guard.release().await.unwrap();
    let start = Instant::now();
    let stopwatch = Stopwatch::start();
    assert_eq!(set_nx().as_deref(), Some("OK"));
    assert!(lock(&client).try_acquire().await.unwrap().is_none());

    let guard = lock(&client).acquire().await.unwrap();
    let elapsed = start.elapsed();
    assert!(
        elapsed >= Duration::from_millis(2_990),
        "the foreign lease lasted only {elapsed:?}"
    );
    assert!(
        stopwatch.elapsed() < Duration::from_secs(3) + HEARTBEAT_INTERVAL + MAX_LAG,
        "{elapsed:?}"
    );

    guard.release().await.unwrap();
}

/// Starts a proxy that rejects `HELLO` with arguments, replying `rejection`. Returns its port.
fn proxy_without_hello(server_port: u16, rejection: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();
            let mut from_server = server.try_clone().unwrap();
            let mut to_client = client.try_clone().unwrap();
            thread::spawn(move || std::io::copy(&mut from_server, &mut to_client));
            thread::spawn(move || reject_hello(client, server, rejection));
        }
    });
    port
}

fn reject_hello(mut client: TcpStream, mut server: TcpStream, rejection: &str) {
    let mut buffer = [0; 65536];
    while let Ok(len @ 1..) = client.read(&mut buffer) {
        // `HELLO` is the first command on a connection, and is not pipelined.
        let is_hello = buffer[..len].starts_with(b"*2\r\n$5\r\nHELLO")
            || buffer[..len].starts_with(b"*5\r\n$5\r\nHELLO");
        let result = if is_hello {
            client.write_all(rejection.as_bytes())
        } else {
            server.write_all(&buffer[..len])
        };
        if result.is_err() {
            break;
        }
    }
    let _ = server.shutdown(Shutdown::Both);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_hello_rejection_falls_back_to_polling() {
    let server = RedisServer::start();
    let rejections = [
        "-ERR unsupported command 'hello'\r\n",
        "-ERR wrong number of arguments\r\n",
        "-NOPROTO no\r\n",
        "-ERR\r\n",
    ];

    for rejection in rejections {
        let url = format!(
            "redis://127.0.0.1:{}",
            proxy_without_hello(server.port(), rejection)
        );
        let one = connect(&url).await;
        let two = connect(&url).await;
        let guard = lock(&one).acquire().await.unwrap();
        let waiting = spawn_waiter(&two).await;
        guard.release().await.unwrap();
        let start = Stopwatch::start();
        let next = await_grant(waiting).await;

        let elapsed = start.elapsed();
        assert!(
            elapsed < HEARTBEAT_INTERVAL + MAX_LAG,
            "{rejection}: {elapsed:?}"
        );

        next.release().await.unwrap();
    }
}

#[test]
fn blocked_worker_thread_does_not_delay_other_requests() {
    let server = RedisServer::start();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let client = Client::connect(&server.url()).await.unwrap();

        let mut slowest = Duration::ZERO;
        for round in 0..5 {
            slowest = slowest.max(
                tokio::spawn(slowest_acquire(client.clone(), round))
                    .await
                    .unwrap(),
            );
            sleep(UNBLOCK_DELAY).await;
        }

        assert!(slowest < UNBLOCK_DELAY / 5 * 4, "{slowest:?}");
    });
}

const UNBLOCK_DELAY: Duration = Duration::from_millis(800);

/// Spawns acquires on one worker, before and after a task that blocks it. Returns the longest time.
async fn slowest_acquire(client: Client, round: u32) -> Duration {
    let mut tasks = Vec::new();
    for n in 0..6 {
        let lock = client.mutex(format!("r{round}:{n}")).unwrap();
        tasks.push(tokio::spawn(async move {
            let start = Stopwatch::start();
            let guard = lock.acquire().await.unwrap();
            let elapsed = start.elapsed();
            guard.release().await.unwrap();
            elapsed
        }));
        if n == 4 {
            tokio::spawn(async { std::thread::sleep(UNBLOCK_DELAY) });
        }
    }
    let mut slowest = Duration::ZERO;
    for task in tasks {
        slowest = slowest.max(task.await.unwrap());
    }
    slowest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_is_queued_once_after_server_pause_outlasts_entry() {
    let server = RedisServer::start();
    server.query::<()>(&["SET", "leasehold:a", "foreign"]);
    let client = connect(&server.url()).await;
    let waiting = spawn_waiter(&client).await;
    // The server runs the delayed requests after the entry expires, then the next connection's.
    server.freeze();
    sleep(HEARTBEAT_INTERVAL * 5).await;
    server.thaw();
    let is_queued = async || {
        client
            .inspect("a")
            .await
            .is_ok_and(|seen| !seen.waiters.is_empty())
    };
    wait_for("a queue entry", is_queued).await;

    for _ in 0..20 {
        sleep(HEARTBEAT_INTERVAL / 5).await;
        let inspection = client.inspect("a").await.unwrap();
        assert!(inspection.waiters.len() <= 1, "{:?}", inspection.waiters);
    }

    waiting.abort();
    wait_for("the entry to be removed", async || {
        residue(&server) == ["leasehold:a"]
    })
    .await;
}

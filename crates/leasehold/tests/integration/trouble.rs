//! The library while its Redis server fails: timely returns, correct recovery, and no leaked keys.
#![cfg(feature = "redis")]

use crate::support::redis::RedisServer;
use leasehold::{Client, ErrorKind, Guard, GuardState, LostWhy, Mutex, Released};
use leasehold_testkit::proxy::Proxy;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const TTL: Duration = Duration::from_secs(2);
/// A quarter of the TTL.
const BEAT: Duration = Duration::from_millis(500);
/// The delay that a busy machine may add to any step.
const SLACK: Duration = Duration::from_millis(1_500);
const LONG: Duration = Duration::from_secs(30);

async fn join(url: &str) -> Client {
    Client::connect(url)
        .await
        .unwrap_or_else(|error| panic!("the server must be reachable: {error}"))
}

fn lock(client: &Client) -> Mutex {
    client.mutex("a").unwrap().ttl(TTL)
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !condition().await {
        assert!(begun.elapsed() < LONG, "timed out waiting for {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

async fn waiters(client: &Client, count: usize) {
    until("the waiters to queue", async || {
        client.inspect("a").await.is_ok_and(|seen| seen.waiters.len() == count)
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

fn nothing_left(server: &RedisServer) -> bool {
    residue(server).is_empty()
}

async fn in_line(client: &Client) -> tokio::task::JoinHandle<Guard> {
    let lock = lock(client);
    let waiting = tokio::spawn(async move { lock.acquire().await.unwrap() });
    waiters(client, 1).await;
    waiting
}

async fn granted(waiting: tokio::task::JoinHandle<Guard>) -> Guard {
    timeout(LONG, waiting).await.expect("the waiter is granted").unwrap()
}

/// A named fault that breaks a server or the connection to it.
type Fault = (&'static str, fn(&mut RedisServer, &Proxy));

const SILENCES: [Fault; 5] = [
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
async fn all_silences(test: impl Fn(&'static str, fn(&mut RedisServer, &Proxy)) -> Task) {
    let tasks: Vec<_> =
        SILENCES.into_iter().map(|(fault, break_it)| tokio::spawn(test(fault, break_it))).collect();
    for task in tasks {
        task.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_return_within_their_timeout_whatever_is_silent() {
    all_silences(|fault, break_it| Box::pin(calls_return(fault, break_it))).await;
}

async fn calls_return(fault: &'static str, break_it: fn(&mut RedisServer, &Proxy)) {
    let mut server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = join(&proxy.url()).await;
    break_it(&mut server, &proxy);
    for timeout in [Duration::ZERO, Duration::from_millis(200), Duration::from_millis(1_200)] {
        let begun = Instant::now();
        let error = lock(&client).acquire_timeout(timeout).await.expect_err(fault);
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{fault}: {error}");
        let elapsed = begun.elapsed();
        assert!(elapsed < timeout + SLACK, "{fault}: {timeout:?} took {elapsed:?}");
    }
    let begun = Instant::now();
    let error = lock(&client).try_acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{fault}: {error}");
    let elapsed = begun.elapsed();
    assert!(elapsed < BEAT + SLACK, "{fault}: try_acquire took {elapsed:?}");
    let begun = Instant::now();
    let error = client.inspect("a").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{fault}: {error}");
    let elapsed = begun.elapsed();
    assert!(elapsed < Duration::from_secs(2) + SLACK, "{fault}: inspect took {elapsed:?}");
    server.thaw_if_frozen();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releases_and_goodbyes_end_in_time_whatever_is_silent() {
    all_silences(|fault, break_it| Box::pin(goodbyes_end(fault, break_it))).await;
}

async fn goodbyes_end(fault: &'static str, break_it: fn(&mut RedisServer, &Proxy)) {
    let mut server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let hold = async |ttl: Duration| {
        let client = join(&proxy.url()).await;
        let guard =
            client.mutex(format!("{}", ttl.as_secs())).unwrap().ttl(ttl).acquire().await.unwrap();
        (client, guard)
    };
    let (_kept, released) = hold(TTL).await;
    let (shut, held) = hold(Duration::from_secs(60)).await;
    let dropped = hold(Duration::from_secs(61)).await;
    break_it(&mut server, &proxy);
    let begun = Instant::now();
    let answer = released.release().await;
    let elapsed = begun.elapsed();
    assert!(elapsed < BEAT + SLACK, "{fault}: release took {elapsed:?}: {answer:?}");
    let begun = Instant::now();
    drop(dropped);
    let elapsed = begun.elapsed();
    assert!(elapsed < Duration::from_millis(200) + SLACK, "{fault}: drop took {elapsed:?}");
    let begun = Instant::now();
    shut.shutdown().await;
    let elapsed = begun.elapsed();
    assert!(elapsed < Duration::from_secs(2) + SLACK, "{fault}: shutdown took {elapsed:?}");
    drop(held);
    server.thaw_if_frozen();
}

/// Revokes the claim of `acquiring` between its `SET` and `INCR`, and lets another client acquire.
/// `acquiring` must get the lock, with a larger token, only after that client has released it.
async fn a_claim_is_cut_in_two(
    acquiring: impl Future<Output = Guard>,
    server: &RedisServer,
    proxy: &Proxy,
) {
    let operator = join(&server.url()).await;
    let over = AtomicUsize::new(0);
    proxy.hold_back_from(b"*2\r\n$4\r\nINCR");
    let meanwhile = async {
        until("the first half of the claim", async || !nothing_left(server)).await;
        assert_eq!(operator.revoke("a", true).await.unwrap(), 1);
        let second = lock(&operator).acquire().await.unwrap();
        proxy.resume_request();
        sleep(BEAT).await;
        let token = second.token();
        over.store(1, Ordering::SeqCst);
        assert_eq!(second.release().await.unwrap(), Released::Released);
        token
    };
    let acquiring = async {
        let guard = acquiring.await;
        assert_eq!(over.load(Ordering::SeqCst), 1, "{} overlaps another holder", guard.token());
        guard
    };
    let (first, second) = tokio::join!(acquiring, meanwhile);
    assert!(first.token() > second, "{} is not above {second}", first.token());
    assert_ne!(first.state(), GuardState::Lost);
    first.release().await.unwrap();
    until("all keys to be deleted", async || nothing_left(server)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_that_is_taken_away_before_its_token_is_counted_is_never_told() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = join(&proxy.url()).await;
    let lock = client.mutex("a").unwrap().ttl(Duration::from_secs(60));
    a_claim_is_cut_in_two(async { lock.acquire().await.unwrap() }, &server, &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nor_is_it_where_no_word_of_it_is_heard() {
    let server = RedisServer::start();
    server.query::<()>(&["ACL", "SETUSER", "app", "on", ">x", "~*", "+@all", "resetchannels"]);
    let proxy = Proxy::for_port(server.port());
    let client = join(&proxy.url().replace("//", "//app:x@")).await;
    let lock = client.mutex("a").unwrap().ttl(Duration::from_secs(60));
    a_claim_is_cut_in_two(async { lock.acquire().await.unwrap() }, &server, &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flush_while_held_and_waited_for_is_told_and_a_stale_guard_hurts_nobody() {
    let server = RedisServer::start();
    let (one, two) = (join(&server.url()).await, join(&server.url()).await);
    let guard = lock(&one).acquire().await.unwrap();
    let waiting = in_line(&two).await;
    server.query::<()>(&["FLUSHALL"]);
    let next = granted(waiting).await;
    assert!(next.token() > guard.token());
    assert_eq!(timeout(LONG, guard.lost()).await.unwrap(), LostWhy::Store);
    let claim = next.claim();
    assert_eq!(guard.release().await.unwrap(), Released::Taken { by: Some(claim) });
    let value = server.query::<String>(&["GET", "leasehold:a"]);
    assert!(value.starts_with(&claim.to_string()), "{value}");
    next.check(Duration::ZERO).unwrap();
    assert_eq!(next.release().await.unwrap(), Released::Released);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_loads_its_data_is_waited_for_and_named() {
    // Ten milliseconds for each key.
    let options = ["--key-load-delay", "10000", "--loading-process-events-interval-bytes", "1024"];
    let mut server = RedisServer::start_with(&options);
    let mut pipe = redis::pipe();
    for at in 0..400 {
        pipe.cmd("SET").arg(format!("filler:{at}")).arg("x".repeat(100));
    }
    pipe.exec(&mut server.connection()).unwrap();
    let client = join(&server.url()).await;
    let guard = client.mutex("held").unwrap().ttl(Duration::from_secs(30)).acquire().await.unwrap();
    server.query::<()>(&["SAVE"]);
    server.kill();
    server.restart();
    let error = Client::connect(&server.url()).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.to_string()),
        (ErrorKind::Unavailable, format!("redis: 127.0.0.1:{} is loading its data", server.port()))
    );
    let error = lock(&client).acquire_timeout(Duration::from_millis(500)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    let acquired = timeout(LONG, lock(&client).acquire()).await.expect("loading ends").unwrap();
    guard.check(Duration::ZERO).unwrap();
    assert_eq!(acquired.release().await.unwrap(), Released::Released);
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_became_a_replica_is_waited_for_and_the_holder_is_told_in_time() {
    let server = RedisServer::start();
    let client = join(&server.url()).await;
    let guard = lock(&client).acquire().await.unwrap();
    // This primary does not exist, so the server is a read-only replica from now on.
    server.query::<()>(&["REPLICAOF", "127.0.0.1", "1"]);
    let error = client.mutex("b").unwrap().ttl(TTL).try_acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.to_string().contains("replica"), "{error}");
    assert_eq!(timeout(TTL + SLACK, guard.lost()).await.expect("in time"), LostWhy::Expired);
    let waiting = tokio::spawn({
        let lock = lock(&client);
        async move { lock.acquire().await.unwrap() }
    });
    sleep(BEAT).await;
    assert!(!waiting.is_finished());
    server.query::<()>(&["REPLICAOF", "NO", "ONE"]);
    drop(granted(waiting).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_full_memory_holds_go_on_and_new_ones_are_refused_until_there_is_room() {
    let server = RedisServer::start_with(&["--maxmemory-policy", "noeviction"]);
    let (one, two) = (join(&server.url()).await, join(&server.url()).await);
    let guard = lock(&one).acquire().await.unwrap();
    let waiting = in_line(&two).await;
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    let error = one.mutex("b").unwrap().ttl(TTL).acquire_timeout(BEAT).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.to_string().contains("memory"), "{error}");
    sleep(TTL * 2).await;
    assert_eq!(guard.state(), GuardState::Held);
    assert_eq!(guard.release().await.unwrap(), Released::Released);
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "0"]);
    let next = granted(waiting).await;
    assert!(one.mutex("b").unwrap().ttl(TTL).try_acquire().await.unwrap().is_some());
    assert_eq!(next.release().await.unwrap(), Released::Released);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_right_to_subscribe_a_waiter_is_granted_by_its_beat() {
    let server = RedisServer::start();
    let users = [("nosub", "-subscribe"), ("nochan", "resetchannels"), ("nopub", "-publish")];
    for (user, rights) in users {
        server.query::<()>(&["ACL", "SETUSER", user, "on", ">secret", "~*", "&*", "+@all", rights]);
        let url = format!("redis://{user}:secret@127.0.0.1:{}", server.port());
        let (one, two) = (join(&url).await, join(&url).await);
        let guard = lock(&one).acquire().await.unwrap();
        let waiting = in_line(&two).await;
        guard.release().await.unwrap();
        let begun = Instant::now();
        let next = granted(waiting).await;
        assert!(begun.elapsed() < BEAT + SLACK, "{user}: {:?}", begun.elapsed());
        next.release().await.unwrap();
    }
}

/// Counts the scripts and transactions so far.
fn requests(server: &RedisServer) -> u64 {
    let stats: String = server.query(&["INFO", "commandstats"]);
    let calls = |name: &str| {
        let line =
            stats.lines().find_map(|line| line.strip_prefix(&format!("cmdstat_{name}:calls=")))?;
        line.split(',').next()?.parse::<u64>().ok()
    };
    ["exec", "evalsha", "eval"].into_iter().filter_map(calls).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_clients_key_without_expiry_is_polled_at_a_bounded_rate() {
    let server = RedisServer::start();
    server.query::<()>(&["SET", "leasehold:a", "somebody else", "NX"]);
    let client = join(&server.url()).await;
    let waiting = in_line(&client).await;
    let (begun, before) = (Instant::now(), requests(&server));
    sleep(Duration::from_secs(4)).await;
    let made = requests(&server) - before;
    // A poll per 0.1 s, a heartbeat per 0.4 to 0.5 s, a registry write per second, and rounding.
    let most = begun.elapsed().as_secs_f64() * (1.0 / 0.1 + 1.0 / 0.4 + 1.0) + 3.0;
    assert!(made as f64 <= most, "{made} requests in {:?}", begun.elapsed());
    let seen = client.inspect("a").await.unwrap();
    assert_eq!(seen.holders[0].foreign.as_deref(), Some("somebody else"));
    assert_eq!(seen.holders[0].lease_left, None);
    assert!(client.list().await.is_ok());
    server.query::<()>(&["DEL", "leasehold:a"]);
    let begun = Instant::now();
    let guard = granted(waiting).await;
    assert!(begun.elapsed() < BEAT + SLACK, "{:?}", begun.elapsed());
    assert_eq!(guard.release().await.unwrap(), Released::Released);
    assert_eq!(residue(&server), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_set_nx_px_and_we_exclude_each_other() {
    let server = RedisServer::start();
    let client = join(&server.url()).await;
    let set =
        || server.query::<Option<String>>(&["SET", "leasehold:a", "foreign", "NX", "PX", "1500"]);
    let guard = lock(&client).acquire().await.unwrap();
    for _ in 0..10 {
        assert_eq!(set(), None, "Leasehold holds the key");
        sleep(TTL / 5).await;
    }
    guard.release().await.unwrap();
    assert_eq!(set().as_deref(), Some("OK"));
    let begun = Instant::now();
    assert!(lock(&client).try_acquire().await.unwrap().is_none());
    let guard = lock(&client).acquire().await.unwrap();
    let elapsed = begun.elapsed();
    assert!(elapsed >= Duration::from_millis(1_300), "the foreign lease lasted only {elapsed:?}");
    assert!(elapsed < Duration::from_millis(1_500) + BEAT + SLACK, "{elapsed:?}");
    guard.release().await.unwrap();
}

/// Starts a proxy that rejects `HELLO` with arguments, replying `rejection`. Returns its port.
fn without_hello(server_port: u16, refusal: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();
            let (mut from_server, mut to_client) =
                (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || std::io::copy(&mut from_server, &mut to_client));
            thread::spawn(move || refuse_hello(client, server, refusal));
        }
    });
    port
}

fn refuse_hello(mut client: TcpStream, mut server: TcpStream, refusal: &str) {
    let mut buffer = [0; 65536];
    while let Ok(read @ 1..) = client.read(&mut buffer) {
        // `HELLO` is the first command on a connection, and is not pipelined.
        let refused = buffer[..read].starts_with(b"*2\r\n$5\r\nHELLO")
            || buffer[..read].starts_with(b"*5\r\n$5\r\nHELLO");
        let passed = if refused {
            client.write_all(refusal.as_bytes())
        } else {
            server.write_all(&buffer[..read])
        };
        if passed.is_err() {
            break;
        }
    }
    let _ = server.shutdown(Shutdown::Both);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_refuses_hello_in_its_own_words_is_polled() {
    let server = RedisServer::start();
    let refusals = [
        "-ERR unsupported command 'hello'\r\n",
        "-ERR wrong number of arguments\r\n",
        "-NOPROTO no\r\n",
        "-ERR\r\n",
    ];
    for refusal in refusals {
        let url = format!("redis://127.0.0.1:{}", without_hello(server.port(), refusal));
        let (one, two) = (join(&url).await, join(&url).await);
        let guard = lock(&one).acquire().await.unwrap();
        let waiting = in_line(&two).await;
        guard.release().await.unwrap();
        let begun = Instant::now();
        let next = granted(waiting).await;
        let elapsed = begun.elapsed();
        assert!(elapsed < BEAT + SLACK, "{refusal}: {elapsed:?}");
        next.release().await.unwrap();
    }
}

#[test]
fn a_blocked_worker_thread_holds_back_no_request_of_the_others() {
    let server = RedisServer::start();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let client = Client::connect(&server.url()).await.unwrap();
        let mut longest = Duration::ZERO;
        for round in 0..5 {
            longest =
                longest.max(tokio::spawn(beside_a_blocker(client.clone(), round)).await.unwrap());
            sleep(BLOCKED).await;
        }
        assert!(longest < BLOCKED / 5 * 4, "{longest:?}");
    });
}

const BLOCKED: Duration = Duration::from_millis(800);

/// Spawns acquires on one worker, before and after a task that blocks it. Returns the longest time.
async fn beside_a_blocker(client: Client, round: u32) -> Duration {
    let mut tasks = Vec::new();
    for n in 0..6 {
        let lock = client.mutex(format!("r{round}:{n}")).unwrap();
        tasks.push(tokio::spawn(async move {
            let began = std::time::Instant::now();
            let guard = lock.acquire().await.unwrap();
            let took = began.elapsed();
            guard.release().await.unwrap();
            took
        }));
        if n == 4 {
            tokio::spawn(async { std::thread::sleep(BLOCKED) });
        }
    }
    let mut longest = Duration::ZERO;
    for task in tasks {
        longest = longest.max(task.await.unwrap());
    }
    longest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_whose_server_stood_still_past_its_place_stands_in_line_once() {
    let server = RedisServer::start();
    server.query::<()>(&["SET", "leasehold:a", "foreign"]);
    let client = join(&server.url()).await;
    let waiting = in_line(&client).await;
    // The server runs the delayed requests after the entry expires, then the next connection's.
    server.freeze();
    sleep(BEAT * 5).await;
    server.thaw();
    let is_queued = async || client.inspect("a").await.is_ok_and(|seen| !seen.waiters.is_empty());
    until("a queue entry", is_queued).await;
    for _ in 0..20 {
        sleep(BEAT / 5).await;
        let seen = client.inspect("a").await.unwrap();
        assert!(seen.waiters.len() <= 1, "{:?}", seen.waiters);
    }
    waiting.abort();
    until("the entry to be removed", async || residue(&server) == ["leasehold:a"]).await;
}

//! The dashboard is accurate: rates, hold times, the state of a large store, and no false alarms.

use super::load::{drain_events, spawn_busy_service};
use super::{TestEnv, hold_many, open_dashboard, terminate};
use crate::support::agent::Agent;
use crate::support::metrics::ServeProcess;
use crate::support::{STEP_TIMEOUT, wait_for};
use leasehold::Client;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Returns the next server-sent event of the overview.
fn overview(serve: &ServeProcess) -> Value {
    event(serve, "")
}

pub(super) fn event(serve: &ServeProcess, query: &str) -> Value {
    let mut socket = TcpStream::connect(serve.address).unwrap();
    socket.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    write!(
        socket,
        "GET /events{query} HTTP/1.0\r\nHost: localhost\r\n\r\n"
    )
    .unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
    lines
        .find_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok())
        .unwrap()
}

/// Starts `leasehold serve`, and waits for its first snapshot of the store.
fn start_serve(env: &TestEnv) -> ServeProcess {
    let serve = env.serve(&[]);
    wait_for("a listing", || overview(&serve)["store"]["seen"].as_u64());
    serve
}

/// Briefly holds the locks `name(0)`, `name(1)`, …, at most `rate` per second, and counts the holds
/// until the counter is dropped.
fn spawn_hot_service(url: String, rate: u32, name: fn(u64) -> String) -> Arc<AtomicU64> {
    let counter = Arc::new(AtomicU64::new(0));
    let weak = Arc::downgrade(&counter);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let service = async move {
        let client = Client::connect(&url).await.unwrap();
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
        while let Some(counter) = weak.upgrade() {
            let lock = client.mutex(name(counter.load(Ordering::Relaxed))).unwrap();
            let _ = lock.acquire().await.unwrap().release().await;
            counter.fetch_add(1, Ordering::Relaxed);
            ticks.tick().await;
        }
    };
    thread::spawn(move || runtime.block_on(service));
    counter
}

/// Starts two services that each lead one role and stand by for the other.
pub(super) fn start_mutual_standbys(env: &TestEnv) -> [Agent; 2] {
    let mut agents = [0; 2].map(|_| Agent::start(&env.dir, &env.redis.url()));
    let roles =
        ["leader:mailer", "leader:billing"].map(|name| json!({"name": name, "ttl_ms": 300_000}));
    for i in 0..2 {
        agents[i].acquire(roles[i].clone());
    }
    for i in 0..2 {
        agents[i].send("acquire", roles[1 - i].clone());
    }
    agents
}

#[test]
fn holds_between_polls_are_counted_and_timed_by_client() {
    let env = TestEnv::new();
    let serve = start_serve(&env);
    let mut browser = open_dashboard(&env, &serve);
    let mut agent = Agent::start(&env.dir, &env.redis.url());

    for _ in 0..200 {
        let grant = agent.acquire(json!({"name": "hot"}));
        agent.release(&grant);
    }

    let holds = || serve.metrics().get("leasehold_store_hand_offs_total");
    wait_for("all holds", || (holds() == 200.0).then_some(()));
    browser.expect(&["Hand-offs ≥", "per second, most on hot"]);
    browser.open(&format!("http://{}/#lock=hot", serve.address));
    browser.expect(&[
        "Mean hold",
        "of 200 reported holds",
        "History is complete since",
    ]);
    let run = env.run("cron", "hot");
    browser.expect_in("#past tr", &["cron", "Held"]);
    terminate(run);
    browser.expect(&["reported holds; median ≤", "seen by polls"]);
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn history_is_kept_but_complete_only_since_restart() {
    let env = TestEnv::new();
    let to = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_millis() as u64
        - 1000;
    let bar =
        json!({"role": "holds", "from": to - 1, "to": to, "end": "released", "state": "live"});
    let file = json!({"locks": {"a": vec![bar; 400]}, "troubles": [], "complete_since": [1, 1]});
    std::fs::write(env.dir.path("history.json"), file.to_string()).unwrap();

    let serve = env.serve(&["--history", "history.json"]);

    wait_for("a listing", || overview(&serve)["store"]["seen"].as_u64());
    let view = &event(&serve, "?lock=a")["view"];
    assert_eq!(view["past"].as_array().unwrap().len(), 400);
    assert!(
        view["complete_since"][1].as_u64() > Some(to),
        "{}",
        view["complete_since"]
    );
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn rate_of_2000_holds_per_second_is_within_10_percent() {
    let env = TestEnv::new();
    let serve = start_serve(&env);
    let holds = spawn_hot_service(env.redis.url(), 2000, |_| "hot".into());
    sleep(Duration::from_secs(5));
    let started = Instant::now();
    let before = holds.load(Ordering::Relaxed);
    drain_events(&serve);
    sleep(Duration::from_secs(10));

    let actual = (holds.load(Ordering::Relaxed) - before) as f64 / started.elapsed().as_secs_f64();
    let view = &overview(&serve)["view"];

    println!("{actual:.0} holds a second, shown as {}", view["hand_offs"]);
    for rate in [&view["hand_offs"], &view["rows"][0]["hand_offs"]] {
        assert!(
            (rate["per_second"].as_f64().unwrap() / actual - 1.0).abs() < 0.1,
            "{actual}: {rate}"
        );
    }
    assert_eq!(view["hottest"], "hot");
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn store_with_100_000_locks_stays_up_and_shows_progress() {
    let env = TestEnv::new();
    let _held = hold_many(&env, 100_000);
    let serve = env.serve(&[]);
    let started = Instant::now();
    let mut progress = Value::Null;

    let metrics = loop {
        let metrics = serve.metrics();
        let store = overview(&serve)["store"].take();
        assert_eq!(metrics.get("leasehold_store_up"), 1.0);
        assert!(
            store["down_since"].is_null() && started.elapsed().as_secs() < 300,
            "{store}"
        );
        if store["progress"][1] == 100_000 {
            progress = store["progress"].clone();
        }
        if let Some(took_ms) = store["took"].as_u64() {
            println!("listed in {took_ms} ms; the last progress was {progress}");
            assert!(took_ms < 10_000 || !progress.is_null(), "{store}");
            break serve.metrics();
        }
        sleep(Duration::from_millis(500));
    };

    assert_eq!(metrics.get("leasehold_store_resources"), 100_000.0);
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn healthy_workload_raises_no_alert_in_ten_minutes() {
    let env = TestEnv::new();
    let serve = start_serve(&env);
    let url = env.redis.url();
    drain_events(&serve);
    let _agents = start_mutual_standbys(&env);
    let elect = [
        "elect",
        "leader:scheduler",
        "--ttl",
        "5m",
        "--",
        "sleep",
        "3600",
    ];
    let candidates = Vec::from_iter((0..12).map(|i| env.start(&format!("node{i}"), &elect)));
    let _busy = spawn_busy_service(url.clone(), 20, Duration::from_millis(100));
    let _hot = [0; 2].map(|_| spawn_hot_service(url.clone(), 50, |_| "hot".into()));
    let _orders = spawn_hot_service(url, 50, |i| format!("payment:{i}"));

    let started = Instant::now();
    while started.elapsed() < Duration::from_mins(10) {
        sleep(Duration::from_secs(5));
        let metrics = serve.metrics();
        let view = overview(&serve)["view"].take();
        assert_eq!(view["events"], json!([]));
        // The alerts of the group `leasehold-store` use these metrics.
        let store = |name| metrics.get(&format!("leasehold_store_{name}"));
        assert_eq!(
            ["up", "deadlocks", "ran_out_total"].map(store),
            [1.0, 0.0, 0.0]
        );
        for role in ["leader:mailer", "leader:billing", "leader:scheduler"] {
            let lock = |name| metrics.for_lock(&format!("leasehold_resource_{name}"), role);
            assert!(lock("blocked_waiters") <= Some(0.0) && lock("hand_offs_total") <= Some(1.0));
        }
    }

    let metrics = serve.metrics();
    println!("{} holds", metrics.get("leasehold_store_hand_offs_total"));
    assert_eq!(
        metrics.for_lock("leasehold_resource_waiters", "leader:scheduler"),
        Some(11.0)
    );
    assert!(metrics.for_lock("leasehold_resource_hand_offs_total", "hot") > Some(6000.0));
    candidates.into_iter().for_each(terminate);
}

#[test]
fn tasks_behind_a_hung_hold_of_a_busy_lock_are_blocked_waiters() {
    let env = TestEnv::new();
    let serve = start_serve(&env);
    let mut agent = Agent::start(&env.dir, &env.redis.url());
    let request = json!({"name": "stock", "ttl_ms": 6_000});
    for _ in 0..30 {
        let grant = agent.acquire(request.clone());
        agent.release(&grant);
    }

    agent.acquire(request.clone());
    for _ in 0..12 {
        agent.send("acquire", request.clone());
    }

    wait_for("the blocked waiters", || {
        let metrics = serve.metrics();
        let blocked = metrics.for_lock("leasehold_resource_blocked_waiters", "stock");
        (blocked == Some(12.0)).then_some(())
    });
    let mut browser = open_dashboard(&env, &serve);
    browser.expect(&["Long queue", "12 waiters"]);
    browser.open(&format!("http://{}/#lock=stock", serve.address));
    browser.expect_in("#figures", &["Waiters 12"]);
    browser.expect_in("#claims", &["Held", "+12 waiting tasks"]);
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn cooldown_is_not_shown_as_held() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let mut browser = open_dashboard(&env, &serve);

    let mut job = env.start("job", &["run", "cron", "--min-hold", "1h", "--", "true"]);
    assert!(job.wait().success());

    browser.expect(&["Held 0 locks right now, and 1 in cooldown"]);
    browser.expect_in("#locks", &["cron", "Cooldown", "last: true"]);
    assert_eq!(overview(&serve)["view"]["held"], 1, "the JSON is stable");
    browser.open(&format!("http://{}/#lock=cron", serve.address));
    browser.expect(&["Holders 0 right now, and 1 in cooldown"]);
    assert_eq!(browser.errors, Vec::<String>::new());
}

//! The dashboard of a busy and healthy service: no false alarms, and low resource usage.

use super::TestEnv;
use super::figures::start_mutual_standbys;
use crate::support::browser::Browser;
use crate::support::metrics::ServeProcess;
use crate::support::wait_for;
use leasehold::{Client, Lock};
use std::io::{self, Write};
use std::net::TcpStream;
use std::process::Command;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};
use std::{env, fs};
use tokio::sync::oneshot;

/// Starts two clients with one task per lock, so that each always holds some locks and waits for
/// the others. They run until the returned sender is dropped.
pub(super) fn spawn_busy_service(
    url: String,
    lock_count: u64,
    hold_time: Duration,
) -> oneshot::Sender<()> {
    async fn work(lock: Lock, hold_time: Duration) {
        loop {
            let _guard = lock.acquire().await;
            tokio::time::sleep(hold_time).await;
        }
    }
    let (stop_tx, stop_rx) = oneshot::channel();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let service = async move {
        for _ in 0..2 {
            let client = Client::connect(&url).await.unwrap();
            for i in 0..lock_count {
                let lock = client.mutex(format!("order:{i}")).unwrap();
                let hold_time = hold_time + Duration::from_millis(i * 37 % 200);
                tokio::spawn(work(lock.ttl(Duration::from_mins(5)), hold_time));
            }
        }
        let _ = stop_rx.await;
    };
    thread::spawn(move || runtime.block_on(service));
    stop_tx
}

/// Consumes the overview's event stream, as an open dashboard does.
pub(super) fn drain_events(serve: &ServeProcess) {
    let mut stream = TcpStream::connect(serve.address).unwrap();
    write!(stream, "GET /events HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    thread::spawn(move || io::copy(&mut stream, &mut io::sink()));
}

#[test]
fn busy_service_and_standbys_show_no_deadlock_or_loss() {
    let env = TestEnv::new();
    let _leaders = start_mutual_standbys(&env);
    let serve = env.serve(&[]);
    drain_events(&serve);
    let _service = spawn_busy_service(env.redis.url(), 20, Duration::from_millis(100));
    let hand_offs = || serve.metrics().get("leasehold_store_hand_offs_total");
    wait_for("hand-offs", || (hand_offs() > 20.0).then_some(()));

    // This is longer than it takes to report a deadlock.
    for _ in 0..15 {
        sleep(Duration::from_secs(1));
        let metrics = serve.metrics();
        assert_eq!(
            metrics
                .find("leasehold_store_deadlocks", None)
                .unwrap_or(0.0),
            0.0
        );
        assert_eq!(metrics.get("leasehold_store_ran_out_total"), 0.0);
    }
}

#[test]
fn busy_locks_timeline_is_redrawn_once_per_second() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let _service = spawn_busy_service(env.redis.url(), 1, Duration::from_millis(50));
    let mut browser = Browser::start(&env.dir, (1280, 800));
    browser.open(&format!("http://{}/#lock=order:0", serve.address));
    browser.expect_in("#past", &["pid"]);

    let elapsed_ms = browser.evaluate(
        "new Promise((resolve) => {
            const start = performance.now();
            let redraws = 0;
            const count = () => ++redraws === 6 && resolve(performance.now() - start);
            new MutationObserver(count).observe(document.getElementById('past'), { childList: true, subtree: true });
        })",
    );

    // A timer that was delayed can fire twice in a row.
    assert!(elapsed_ms.as_f64().unwrap() > 3000.0, "{elapsed_ms}");
}

#[test]
fn deadlock_of_partly_granted_run_is_detected() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let script = r#"echo held; until [ -e go ]; do sleep 0.2; done; exec "$LEASEHOLD" run a --wait 1h -- true"#;
    let outer = env.start(
        "outer",
        &["run", "b", "--ttl", "5m", "--", "sh", "-c", script],
    );
    env.wait_until_held("outer");
    let both = env.start("both", &["run", "a", "b", "--ttl", "5m", "--", "true"]);
    wait_for("the wait", || {
        serve.metrics().for_lock("leasehold_resource_held", "a")
    });

    fs::write(env.dir.path("go"), "").unwrap();

    wait_for("the deadlock", || {
        serve
            .metrics()
            .for_lock("leasehold_resource_deadlocked", "a")
    });
    assert_eq!(
        serve
            .metrics()
            .for_lock("leasehold_resource_blocked_waiters", "b"),
        Some(1.0)
    );
    [both, outer].into_iter().for_each(super::terminate);
}

#[test]
fn only_foreground_nested_run_blocks_its_script() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let holder = env.start("holder", &["run", "back", "front", "--", "sleep", "300"]);
    let metric = |name, lock| {
        serve
            .metrics()
            .for_lock(&format!("leasehold_resource_{name}"), lock)
    };
    wait_for("the holder", || metric("held", "front"));
    let start = |(name, script): (&str, &str)| {
        let script = script.replace("RUN", r#""$LEASEHOLD" run --ttl 3s"#);
        env.start(name, &["run", name, "--", "sh", "-c", &script])
    };
    let background = [
        ("sibling", "RUN back -- true & sleep 300; true"),
        ("replaced", "RUN back -- true & exec sleep 300"),
        ("orphan", "(RUN back -- true &); sleep 300; true"),
    ]
    .map(start);
    wait_for("the waiters", || {
        (metric("waiters", "back") == Some(3.0)).then_some(())
    });

    let foreground = start(("script", "RUN front -- true; true"));

    wait_for("the notice", || {
        (metric("blocked_waiters", "front") == Some(1.0)).then_some(())
    });
    assert_eq!(metric("blocked_waiters", "back"), Some(0.0));
    background
        .into_iter()
        .chain([foreground, holder])
        .for_each(super::terminate);
}

#[test]
#[ignore = "run by `cargo xtask test --long`, with an optimized binary"]
fn thousand_busy_locks_need_tenth_of_core_and_100_mb() {
    let env = TestEnv::new();
    let program = env::var_os("LEASEHOLD_SHIPPED_PROGRAM").expect("an optimized binary's path");
    let mut command = Command::new(program);
    command
        .args(["serve", "--url", &env.redis.url(), "--history"])
        .arg(env.dir.path("history"));
    let serve = ServeProcess::start(&env.dir, command);
    drain_events(&serve);
    let _service = spawn_busy_service(env.redis.url(), 1000, Duration::from_millis(500));
    let read_proc =
        |file| fs::read_to_string(format!("/proc/{}/{file}", serve.process.pid())).unwrap();
    // User plus system time, which Linux counts in hundredths of a second.
    let cpu_secs = || -> f64 {
        read_proc("stat")
            .split(' ')
            .skip(13)
            .take(2)
            .map(|ticks| ticks.parse::<f64>().unwrap() / 100.0)
            .sum()
    };

    // Long enough for the history to fill up and be saved, and for five Prometheus scrapes.
    let started = Instant::now();
    let before = cpu_secs();
    let scrapes = [0; 5].map(|_| {
        sleep(Duration::from_secs(15));
        serve.metrics()
    });

    let cpu_share = (cpu_secs() - before) / started.elapsed().as_secs_f64();
    let peak = read_proc("status")
        .split("VmHWM:")
        .nth(1)
        .unwrap()
        .to_owned();
    let megabytes = peak
        .split_whitespace()
        .next()
        .unwrap()
        .parse::<f64>()
        .unwrap()
        * 1024.0
        / 1e6;
    let total = |name| scrapes[4].get(&format!("leasehold_store_{name}_total"));
    let hand_offs = total("hand_offs");
    let unknown = total("unknown_endings");
    println!(
        "{:.1} % of a core, {megabytes:.0} MB, {hand_offs} hand-offs, {unknown} unknown",
        cpu_share * 100.0
    );
    assert!(hand_offs > 20_000.0 && total("ran_out") == 0.0);
    assert!(cpu_share < 0.1 && megabytes < 100.0);
}

//! The dashboard of a busy and healthy service: no false alarms, and low resource usage.

use super::Site;
use super::figures::leaders_that_stand_by;
use crate::support::metrics::Served;
use crate::support::until;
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
pub(super) fn busy_service(url: String, locks: u64, hold: Duration) -> oneshot::Sender<()> {
    async fn work(lock: Lock, hold: Duration) {
        loop {
            let _guard = lock.acquire().await;
            tokio::time::sleep(hold).await;
        }
    }
    let (running, stopped) = oneshot::channel();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let service = async move {
        for _ in 0..2 {
            let client = Client::connect(&url).await.unwrap();
            for at in 0..locks {
                let lock = client.mutex(format!("order:{at}")).unwrap();
                let hold = hold + Duration::from_millis(at * 37 % 200);
                tokio::spawn(work(lock.ttl(Duration::from_secs(300)), hold));
            }
        }
        let _ = stopped.await;
    };
    thread::spawn(move || runtime.block_on(service));
    running
}

/// Consumes the overview's event stream, as an open dashboard does.
pub(super) fn watch(served: &Served) {
    let mut stream = TcpStream::connect(served.address).unwrap();
    write!(stream, "GET /events HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    thread::spawn(move || io::copy(&mut stream, &mut io::sink()));
}

#[test]
fn a_busy_service_and_standbys_cause_neither_deadlocks_nor_losses() {
    let site = Site::new();
    let _leaders = leaders_that_stand_by(&site);
    let served = site.serve(&[]);
    watch(&served);
    let _service = busy_service(site.redis.url(), 20, Duration::from_millis(100));
    let hand_offs = || served.metrics().get("leasehold_store_hand_offs_total");
    until("hand-offs", || (hand_offs() > 20.0).then_some(()));

    // This is longer than it takes to report a deadlock.
    for _ in 0..15 {
        sleep(Duration::from_secs(1));
        let metrics = served.metrics();
        assert_eq!(metrics.find("leasehold_store_deadlocks", None).unwrap_or(0.0), 0.0);
        assert_eq!(metrics.get("leasehold_store_ran_out_total"), 0.0);
    }
}

#[test]
fn a_run_that_holds_its_first_lock_and_waits_for_the_next_can_be_in_a_deadlock() {
    let site = Site::new();
    let served = site.serve(&[]);
    let script =
        r#"echo held; until [ -e go ]; do sleep 0.2; done; exec "$LEASEHOLD" run a -- true"#;
    let outer = site.start("outer", &["run", "b", "--ttl", "5m", "--", "sh", "-c", script]);
    site.until_held("outer");
    let both = site.start("both", &["run", "a", "b", "--ttl", "5m", "--", "true"]);
    until("the wait", || served.metrics().of("leasehold_resource_held", "a"));

    fs::write(site.place.path("go"), "").unwrap();

    until("the deadlock", || served.metrics().of("leasehold_resource_deadlocked", "a"));
    assert_eq!(served.metrics().of("leasehold_resource_blocked_waiters", "b"), Some(1.0));
    [both, outer].into_iter().for_each(super::end);
}

#[test]
fn a_nested_run_blocks_a_script_that_waits_for_it_but_not_from_the_background() {
    let site = Site::new();
    let served = site.serve(&[]);
    let holder = site.start("holder", &["run", "back", "front", "--", "sleep", "300"]);
    let metric = |name, lock| served.metrics().of(&format!("leasehold_resource_{name}"), lock);
    until("the holder", || metric("held", "front"));
    let start = |(name, script): (&str, &str)| {
        let script = script.replace("RUN", r#""$LEASEHOLD" run --ttl 3s"#);
        site.start(name, &["run", name, "--", "sh", "-c", &script])
    };
    let background = [
        ("sibling", "RUN back -- true & sleep 300; true"),
        ("replaced", "RUN back -- true & exec sleep 300"),
        ("orphan", "(RUN back -- true &); sleep 300; true"),
    ]
    .map(start);
    until("the waiters", || (metric("waiters", "back") == Some(3.0)).then_some(()));

    let foreground = start(("script", "RUN front -- true; true"));

    until("the notice", || (metric("blocked_waiters", "front") == Some(1.0)).then_some(()));
    assert_eq!(metric("blocked_waiters", "back"), Some(0.0));
    background.into_iter().chain([foreground, holder]).for_each(super::end);
}

#[test]
#[ignore = "run by `cargo xtask test --long`, with an optimized binary"]
fn a_thousand_busy_locks_take_a_tenth_of_a_core_and_100_mb() {
    let site = Site::new();
    let program = env::var_os("LEASEHOLD_SHIPPED_PROGRAM").expect("an optimized binary's path");
    let mut command = Command::new(program);
    command
        .args(["serve", "--url", &site.redis.url(), "--history"])
        .arg(site.place.path("history"));
    let served = Served::start(&site.place, command);
    watch(&served);
    let _service = busy_service(site.redis.url(), 1000, Duration::from_millis(500));
    let read = |file| fs::read_to_string(format!("/proc/{}/{file}", served.process.pid())).unwrap();
    // User plus system time, which Linux counts in hundredths of a second.
    let cpu = || -> f64 {
        read("stat").split(' ').skip(13).take(2).map(|it| it.parse::<f64>().unwrap() / 100.0).sum()
    };

    // Long enough for the history to fill up and be saved, and for five Prometheus scrapes.
    let (begun, before) = (Instant::now(), cpu());
    let scrapes = [0; 5].map(|_| {
        sleep(Duration::from_secs(15));
        served.metrics()
    });

    let share = (cpu() - before) / begun.elapsed().as_secs_f64();
    let peak = read("status").split("VmHWM:").nth(1).unwrap().to_owned();
    let megabytes = peak.split_whitespace().next().unwrap().parse::<f64>().unwrap() * 1024.0 / 1e6;
    let total = |name| scrapes[4].get(&format!("leasehold_store_{name}_total"));
    let (hand_offs, unknown) = (total("hand_offs"), total("unknown_endings"));
    println!(
        "{:.1} % of a core, {megabytes:.0} MB, {hand_offs} hand-offs, {unknown} unknown",
        share * 100.0
    );
    assert!(hand_offs > 20_000.0 && total("ran_out") == 0.0);
    assert!(share < 0.1 && megabytes < 100.0);
}

//! However `leasehold` fails, the command's process tree is gone before a waiter gets the lock.
//!
//! All processes of the tree share an flock(2) on one open file, which is released when the last of
//! them exits. The waiter's command tries that flock as soon as it is granted the lock.

use crate::support::{Place, Running, children, code, until, until_exists};
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::rounds;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The trees fork constantly, so more rounds at once would overload the machine.
const AT_A_TIME: usize = 4;

/// A tree that ignores termination signals, double-forks into new sessions, and forks constantly.
const TREE: &str = "
    trap '' TERM HUP INT QUIT
    exec 9>tree; flock 9
    (setsid sh -c 'trap \"\" TERM HUP INT QUIT; (while :; do sleep 0.02; done) & while :; do sleep 0.02; done' &)
    (sh -c 'sleep 300 & sleep 301' &)
    touch up
    while :; do sleep 0.02; done";

struct Fault {
    place: Place,
    holder: Running,
    rival: Running,
}

/// Starts a holder with a process tree, and a waiter.
fn set_up(ttl: &str) -> Fault {
    (0..20)
        .find_map(|_| try_to_set_up(ttl))
        .expect("a lease may expire early on a busy machine, but not every time")
}

/// Returns `None` if the lease expired before the setup was complete.
fn try_to_set_up(ttl: &str) -> Option<Fault> {
    let (place, mut holder) = tree(&["--ttl", ttl])?;
    if is_tree_gone(&place) {
        assert_eq!(holder.end().code(), Some(70), "only a lost lease frees the tree's flock");
        return None;
    }
    let rival =
        place.start("waiter", &["run", "a", "--ttl", "10s", "--", "flock", "-n", "tree", "true"]);
    let in_line = until("the waiter", || {
        let is_in_line = place.inspect("a")["waiters"].as_array()?.len() == 1;
        (is_in_line || holder.has_ended()).then_some(is_in_line)
    });
    in_line.then_some(Fault { place, holder, rival })
}

/// Returns `None` if the holder's lease expired before the tree started.
fn tree(options: &[&str]) -> Option<(Place, Running)> {
    let place = Place::new();
    let mut holder =
        place.start("holder", &[&["run", "a"], options, &["--", "bash", "-c", TREE]].concat());
    let up = place.path("up");
    until("the tree", || (up.exists() || holder.has_ended()).then(|| up.exists()))
        .then_some((place, holder))
}

fn is_tree_gone(place: &Place) -> bool {
    let mut flock = std::process::Command::new("flock");
    flock.args(["-n", "tree", "true"]).current_dir(place.path("")).status().unwrap().success()
}

impl Fault {
    fn rival_found_nobody(&mut self) {
        assert_eq!(self.rival.end().code(), Some(0), "{}", self.place.read("waiter.err"));
    }
}

/// Runs all rounds, several at a time, cycling through the TTLs.
fn in_rounds(test: impl Fn(&str) + Sync) {
    let (next, rounds) = (AtomicUsize::new(0), usize::try_from(rounds::run_count()).unwrap());
    let ttls = || ["1s", "2s", "3s"].iter().cycle().take(rounds);
    let work = || {
        while let Some(ttl) = ttls().nth(next.fetch_add(1, Ordering::Relaxed)) {
            test(ttl);
        }
    };
    std::thread::scope(|scope| (0..AT_A_TIME).for_each(|_| drop(scope.spawn(work))));
}

#[test]
fn a_killed_leasehold_leaves_no_tree() {
    in_rounds(|ttl| {
        let mut fault = set_up(ttl);
        fault.holder.signal("KILL");
        fault.rival_found_nobody();
    });
}

#[test]
fn a_stopped_leasehold_leaves_no_tree() {
    in_rounds(|ttl| {
        let mut fault = set_up(ttl);
        fault.holder.signal("STOP");
        fault.rival_found_nobody();
        fault.holder.signal("CONT");
        assert_eq!(fault.holder.end().code(), Some(70));
    });
}

#[test]
fn a_killed_keeper_takes_the_tree_along_and_is_70() {
    in_rounds(|ttl| {
        let mut fault = set_up(ttl);
        crate::support::send(fault.holder.only_child(), "KILL");
        assert_eq!(fault.holder.end().code(), Some(70));
        fault.rival_found_nobody();
        assert!(fault.place.read("holder.err").contains("the keeper was killed"));
    });
}

#[test]
fn a_lease_that_runs_out_leaves_no_tree() {
    in_rounds(|ttl| {
        let (place, holder) = (0..20)
            .find_map(|_| tree(&["--ttl", ttl, "--no-renew"]))
            .expect("a lease that is long enough");
        let rival = place
            .start("waiter", &["run", "a", "--ttl", "10s", "--", "flock", "-n", "tree", "true"]);
        let mut fault = Fault { place, holder, rival };
        fault.rival_found_nobody();
        assert_eq!(fault.holder.end().code(), Some(70));
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_frozen_store_leaves_no_tree() {
    let place = Place::new();
    let server = RedisServer::start();
    let url = server.url();
    let run = |name: &str, words: &[&str]| {
        let mut command = place.leasehold(&["run", "a", "--ttl", "2s", "--url", &url, "--"]);
        command.args(words);
        place.start_command(name, command)
    };
    let mut holder = run("holder", &["bash", "-c", TREE]);
    until_exists(&place.path("up"));
    let mut rival = run("waiter", &["flock", "-n", "tree", "true"]);
    until("the waiter", || place.read("waiter.err").contains("held by").then_some(()));
    server.freeze();
    until("the tree to exit", || is_tree_gone(&place).then_some(()));
    server.thaw();
    assert_eq!(rival.end().code(), Some(0), "{}", place.read("waiter.err"));
    assert_eq!(holder.end().code(), Some(70), "{}", place.read("holder.err"));
}

/// Checks the bound in docs/operations/operating.md at several points of the renewal interval.
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_command_survives_an_outage_of_half_a_ttl_less_its_grace() {
    let (ttl, grace) = (Duration::from_secs(12), Duration::from_millis(500));
    let outage = ttl.mul_f64(0.55) - grace - Duration::from_secs(1);
    let survive = |after_the_grant: Duration| {
        let place = Place::new();
        let server = RedisServer::start();
        let url = server.url();
        let job = "trap 'touch term; exit' TERM; touch up; while :; do sleep 0.05; done";
        let options = ["run", "a", "--ttl", "12s", "--grace", "500ms", "--url", &url];
        let mut run = place.start("run", &[&options[..], &["--", "sh", "-c", job]].concat());
        until_exists(&place.path("up"));
        std::thread::sleep(after_the_grant);
        let begun = Instant::now();
        server.freeze();
        until_exists(&place.path("term"));
        assert!(begun.elapsed() >= outage, "SIGTERM after {:?} < {outage:?}", begun.elapsed());
        assert_eq!(run.end().code(), Some(70));
    };
    std::thread::scope(|scope| {
        for part in [0.0, 0.2, 0.32] {
            scope.spawn(move || survive(ttl.mul_f64(part)));
        }
    });
}

#[test]
fn a_tree_that_forks_faster_than_it_is_killed_is_killed() {
    let place = Place::new();
    // Each process starts a successor in a new session and exits, so none can be found twice.
    let script = "echo 'setsid sh hare & exit' > hare; trap '' TERM; exec 9>tree; flock 9; sh hare; sh hare; sh hare; touch up; sleep 300";
    let mut holder = place
        .start("holder", &["run", "a", "--ttl", "1s", "--no-renew", "--", "bash", "-c", script]);
    assert_eq!(holder.end().code(), Some(70), "{}", place.read("holder.err"));
    assert!(is_tree_gone(&place));
}

#[test]
fn a_stopped_tree_is_killed_too() {
    let place = Place::new();
    let mut holder = place.start(
        "holder",
        &["run", "a", "--ttl", "1s", "--no-renew", "--", "bash", "-c", "kill -STOP $$"],
    );
    assert_eq!(holder.end().code(), Some(70));
}

#[test]
fn children_that_we_had_before_survive_the_keepers_death() {
    let place = Place::new();
    let script = "sleep 300 & echo $! > mine; exec $LEASEHOLD run a -- sh -c 'touch up; sleep 300'";
    let mut shell = std::process::Command::new("sh");
    shell
        .args(["-c", script])
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"))
        .env("LEASEHOLD_URL", place.url());
    shell.current_dir(place.path(""));
    let mut run = place.start_command("run", shell);
    until_exists(&place.path("up"));
    let mine: i32 = place.read("mine").trim().parse().unwrap();
    let keeper = *children(run.pid()).iter().find(|child| **child != mine).unwrap();
    crate::support::send(keeper, "KILL");
    assert_eq!(run.end().code(), Some(70));
    crate::support::send(mine, "KILL");
}

#[test]
fn the_lock_is_free_at_once_after_a_keepers_death() {
    let place = Place::new();
    let mut holder = place
        .start("holder", &["run", "a", "--ttl", "1h", "--", "sh", "-c", "touch up; sleep 300"]);
    until_exists(&place.path("up"));
    crate::support::send(holder.only_child(), "KILL");
    assert_eq!(holder.end().code(), Some(70));
    let begun = Instant::now();
    assert_eq!(code(&place.output(&["run", "a", "--wait", "10s", "--", "true"])), 0);
    assert!(begun.elapsed() < Duration::from_secs(10));
}

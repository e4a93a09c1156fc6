//! However `leasehold` fails, the command's process tree is gone before a waiter gets the lock.
//!
//! All processes of the tree share an flock(2) on one open file, which is released when the last of
//! them exits. The waiter's command tries that flock as soon as it is granted the lock.

use crate::support::{Process, TestDir, children, code, wait_for, wait_for_file};
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::rounds;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The trees fork constantly, so more rounds at once would overload the machine.
const PARALLEL_ROUNDS: usize = 4;

/// A tree that ignores termination signals, double-forks into new sessions, and forks constantly.
const TREE_SCRIPT: &str = "
    trap '' TERM HUP INT QUIT
    exec 9>tree; flock 9
    (setsid sh -c 'trap \"\" TERM HUP INT QUIT; (while :; do sleep 0.02; done) & while :; do sleep 0.02; done' &)
    (sh -c 'sleep 300 & sleep 301' &)
    touch up
    while :; do sleep 0.02; done";

struct Scenario {
    dir: TestDir,
    holder: Process,
    waiter: Process,
}

/// Starts a holder with a process tree, and a waiter.
fn set_up(ttl: &str) -> Scenario {
    (0..20)
        .find_map(|_| try_set_up(ttl))
        .expect("a lease may expire early on a busy machine, but not every time")
}

/// Returns `None` if the lease expired before the setup was complete.
fn try_set_up(ttl: &str) -> Option<Scenario> {
    let (dir, mut holder) = start_tree(&["--ttl", ttl])?;
    if is_tree_gone(&dir) {
        assert_eq!(
            holder.wait().code(),
            Some(70),
            "only a lost lease frees the tree's flock"
        );
        return None;
    }
    let waiter = dir.start(
        "waiter",
        &[
            "run", "a", "--ttl", "10s", "--", "flock", "-n", "tree", "true",
        ],
    );
    let queued = wait_for("the waiter", || {
        let is_queued = dir.inspect("a")["waiters"].as_array()?.len() == 1;
        (is_queued || holder.has_exited()).then_some(is_queued)
    });
    queued.then_some(Scenario {
        dir,
        holder,
        waiter,
    })
}

/// Returns `None` if the holder's lease expired before the tree started.
fn start_tree(options: &[&str]) -> Option<(TestDir, Process)> {
    let dir = TestDir::new();
    let mut holder = dir.start(
        "holder",
        &[&["run", "a"], options, &["--", "bash", "-c", TREE_SCRIPT]].concat(),
    );
    let up = dir.path("up");
    wait_for("the tree", || {
        (up.exists() || holder.has_exited()).then(|| up.exists())
    })
    .then_some((dir, holder))
}

fn is_tree_gone(dir: &TestDir) -> bool {
    let mut flock = std::process::Command::new("flock");
    flock
        .args(["-n", "tree", "true"])
        .current_dir(dir.path(""))
        .status()
        .unwrap()
        .success()
}

impl Scenario {
    /// Stops the holder between two transactions. Inside one, it would block the whole file.
    fn stop_holder(&self) {
        let use_file = ["run", "probe", "--wait", "0s", "--", "true"];

        wait_for("a stop outside a transaction", || {
            self.holder.signal("STOP");
            if self.dir.output(&use_file).status.success() {
                return Some(());
            }

            self.holder.signal("CONT");
            std::thread::sleep(Duration::from_millis(100));
            None
        });
    }

    fn assert_tree_gone_at_grant(&mut self) {
        assert_eq!(
            self.waiter.wait().code(),
            Some(0),
            "{}",
            self.dir.read("waiter.err")
        );
    }
}

/// Runs all rounds, several at a time, cycling through the TTLs.
fn run_rounds(test: impl Fn(&str) + Sync) {
    let next = AtomicUsize::new(0);
    let rounds = usize::try_from(rounds::run_count()).unwrap();
    let ttls = || ["1s", "2s", "3s"].iter().cycle().take(rounds);
    let work = || {
        while let Some(ttl) = ttls().nth(next.fetch_add(1, Ordering::Relaxed)) {
            test(ttl);
        }
    };
    std::thread::scope(|scope| (0..PARALLEL_ROUNDS).for_each(|_| drop(scope.spawn(work))));
}

#[test]
fn killed_leasehold_leaves_no_tree() {
    run_rounds(|ttl| {
        let mut scenario = set_up(ttl);
        scenario.holder.signal("KILL");
        scenario.assert_tree_gone_at_grant();
    });
}

#[test]
fn stopped_leasehold_leaves_no_tree() {
    run_rounds(|ttl| {
        let mut scenario = set_up(ttl);
        scenario.stop_holder();
        scenario.assert_tree_gone_at_grant();
        scenario.holder.signal("CONT");
        assert_eq!(scenario.holder.wait().code(), Some(70));
    });
}

#[test]
fn killed_keeper_leaves_no_tree_and_run_exits_70() {
    run_rounds(|_| {
        // The lease must not expire first, or the run would name that cause.
        let mut scenario = set_up("1m");
        crate::support::send_signal(scenario.holder.only_child(), "KILL");
        assert_eq!(scenario.holder.wait().code(), Some(70));
        scenario.assert_tree_gone_at_grant();
        assert!(
            scenario
                .dir
                .read("holder.err")
                .contains("the keeper was killed")
        );
    });
}

#[test]
fn expired_lease_leaves_no_tree() {
    run_rounds(|ttl| {
        let (dir, holder) = (0..20)
            .find_map(|_| start_tree(&["--ttl", ttl, "--no-renew"]))
            .expect("a lease that is long enough");

        let waiter = dir.start(
            "waiter",
            &[
                "run", "a", "--ttl", "10s", "--", "flock", "-n", "tree", "true",
            ],
        );
        let mut scenario = Scenario {
            dir,
            holder,
            waiter,
        };

        scenario.assert_tree_gone_at_grant();
        assert_eq!(scenario.holder.wait().code(), Some(70));
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn frozen_store_leaves_no_tree() {
    let dir = TestDir::new();
    let server = RedisServer::start();
    let url = server.url();
    let run = |name: &str, args: &[&str]| {
        let mut command = dir.leasehold(&[
            "run", "a", "--ttl", "4s", "--grace", "100ms", "--url", &url, "--",
        ]);
        command.args(args);
        dir.start_command(name, command)
    };
    let mut holder = run("holder", &["bash", "-c", TREE_SCRIPT]);
    wait_for_file(&dir.path("up"));
    let mut waiter = run("waiter", &["flock", "-n", "tree", "true"]);
    wait_for("the waiter", || {
        dir.read("waiter.err").contains("held by").then_some(())
    });
    server.freeze();
    wait_for("the tree to exit", || is_tree_gone(&dir).then_some(()));

    server.thaw();

    assert_eq!(waiter.wait().code(), Some(0), "{}", dir.read("waiter.err"));
    assert_eq!(holder.wait().code(), Some(70), "{}", dir.read("holder.err"));
}

/// Checks the bound in docs/concepts/choosing-a-ttl.md at several points of the renewal interval.
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn command_survives_outage_of_half_ttl_minus_grace() {
    let ttl = Duration::from_secs(12);
    let grace = Duration::from_millis(500);
    let outage = ttl.mul_f64(0.55) - grace - Duration::from_secs(1);
    let check_survival = |delay: Duration| {
        let dir = TestDir::new();
        let server = RedisServer::start();
        let url = server.url();
        let job = "trap 'touch term; exit' TERM; touch up; while :; do sleep 0.05; done";
        let options = [
            "run", "a", "--ttl", "12s", "--grace", "500ms", "--url", &url,
        ];
        let mut run = dir.start("run", &[&options[..], &["--", "sh", "-c", job]].concat());
        wait_for_file(&dir.path("up"));
        std::thread::sleep(delay);

        let started = Instant::now();
        server.freeze();
        // After a stall, the kill can come before the trap has run.
        wait_for("the termination", || {
            (dir.path("term").exists() || run.has_exited()).then_some(())
        });

        assert!(
            started.elapsed() >= outage,
            "SIGTERM after {:?} < {outage:?}",
            started.elapsed()
        );
        assert_eq!(run.wait().code(), Some(70));
    };

    std::thread::scope(|scope| {
        for fraction in [0.0, 0.2, 0.32] {
            scope.spawn(move || check_survival(ttl.mul_f64(fraction)));
        }
    });
}

#[test]
fn rapidly_forking_tree_is_killed() {
    let dir = TestDir::new();
    // Each process starts a successor in a new session and exits, so none can be found twice.
    let script = "echo 'setsid sh hare & exit' > hare; trap '' TERM; exec 9>tree; flock 9; sh hare; sh hare; sh hare; touch up; sleep 300";

    let mut holder = dir.start(
        "holder",
        &[
            "run",
            "a",
            "--ttl",
            "1s",
            "--no-renew",
            "--",
            "bash",
            "-c",
            script,
        ],
    );

    assert_eq!(holder.wait().code(), Some(70), "{}", dir.read("holder.err"));
    assert!(is_tree_gone(&dir));
}

/// The idle processes make each walk of the tree so slow that it finds a new process.
#[test]
fn large_tree_that_keeps_forking_is_killed() {
    let dir = TestDir::new();
    let script = "
        trap '' TERM
        exec 9>tree; flock 9
        for _ in {1..600}; do sleep 20 & done
        while ((SECONDS < 15)); do sleep 2 & sleep 0.002; done
        touch survived";

    let mut holder = dir.start(
        "holder",
        &[
            "run",
            "a",
            "--ttl",
            "4s",
            "--no-renew",
            "--",
            "bash",
            "-c",
            script,
        ],
    );

    assert_eq!(holder.wait().code(), Some(70), "{}", dir.read("holder.err"));
    assert!(
        !dir.path("survived").exists(),
        "the command has outlived its lease"
    );
    assert!(is_tree_gone(&dir));
}

#[test]
fn stopped_tree_is_killed() {
    let dir = TestDir::new();
    let mut holder = dir.start(
        "holder",
        &[
            "run",
            "a",
            "--ttl",
            "1s",
            "--no-renew",
            "--",
            "bash",
            "-c",
            "kill -STOP $$",
        ],
    );

    assert_eq!(holder.wait().code(), Some(70));
}

#[test]
fn children_from_before_exec_survive_keeper_death() {
    let dir = TestDir::new();
    let script = "sleep 300 & echo $! > mine; exec $LEASEHOLD run a -- sh -c 'touch up; sleep 300'";
    let mut shell = std::process::Command::new("sh");
    shell
        .args(["-c", script])
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"))
        .env("LEASEHOLD_URL", dir.url());
    shell.current_dir(dir.path(""));
    let mut run = dir.start_command("run", shell);
    wait_for_file(&dir.path("up"));
    let old_child: i32 = dir.read("mine").trim().parse().unwrap();
    let keeper = *children(run.pid())
        .iter()
        .find(|child| **child != old_child)
        .unwrap();

    crate::support::send_signal(keeper, "KILL");
    assert_eq!(run.wait().code(), Some(70));

    crate::support::send_signal(old_child, "KILL");
}

#[test]
fn lock_is_released_promptly_after_keeper_death() {
    let dir = TestDir::new();
    let mut holder = dir.start(
        "holder",
        &[
            "run",
            "a",
            "--ttl",
            "1h",
            "--",
            "sh",
            "-c",
            "touch up; sleep 300",
        ],
    );
    wait_for_file(&dir.path("up"));

    crate::support::send_signal(holder.only_child(), "KILL");

    assert_eq!(holder.wait().code(), Some(70));
    // Without a release, the lock would be held for an hour.
    assert_eq!(
        code(&dir.output(&["run", "a", "--wait", "30s", "--", "true"])),
        0
    );
}

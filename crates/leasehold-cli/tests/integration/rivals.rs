//! The key safety test: the command's process tree is gone before a contender is granted the lock.
//!
//! It runs on networked stores. All processes of the tree share an flock(2) on one open file, which
//! is released when the last of them exits. The contender is a library client with its own
//! connection to the server. It tries that flock as soon as its acquire returns.

use crate::support::server::Server;
use crate::support::{Process, TestDir, wait_for};
use leasehold::blocking::{Client, Guard};
use leasehold_testkit::proxy::Proxy;
use std::fs::{self, File};
use std::path::Path;
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

/// Longer than any fault takes, even with many parallel rounds on a busy machine.
const GRANT_TIMEOUT: Duration = Duration::from_mins(1);

/// A tree that ignores termination signals, with a child in its own session, and an orphan. It
/// forks slowly: many trees that fork constantly delay each other's exit, because of the kernel's
/// locks on the shells' memory.
const TREE_SCRIPT: &str = "
    trap '' TERM HUP INT QUIT
    exec 9>tree; flock 9
    (setsid sh -c 'trap \"\" TERM HUP INT QUIT; while :; do sleep 1; done' &)
    (sh -c 'sleep 300 & sleep 301' &)
    touch up
    while :; do sleep 1; done";

/// Runs several rounds in parallel. Retries a round for which `fault` returns false: on a busy
/// machine, a holder may lose its lock too early.
fn run_rounds(fault: impl Fn(u64) -> bool + Copy + Send + 'static) {
    leasehold_testkit::rounds::run_concurrently(move |round| {
        assert!(
            (0..8).any(|_| fault(round)),
            "round {round} lost its lock too early every time"
        )
    });
}

struct Store<S> {
    server: S,
    url: String,
    port: u16,
}

/// A `leasehold run` that reaches its store through a proxy.
struct Scenario<S = Server> {
    dir: TestDir,
    server: S,
    url: String,
    /// The name of the lock.
    name: String,
    proxy: Proxy,
    holder: Process,
    ttl: Duration,
    round: u64,
}

impl Scenario {
    fn new(round: u64) -> Scenario {
        Scenario::with_redis(round, &[], "")
    }

    /// `userinfo` is `name:password@`, or empty.
    fn with_redis(round: u64, options: &[&str], userinfo: &str) -> Scenario {
        let dir = TestDir::new();
        let server = Server::start(&dir, options);
        server.query("ACL SETUSER holder on >secret ~* &* +@all");
        let url = server.url();
        let port = server.port();
        Scenario::with_store(dir, Store { server, url, port }, userinfo, round)
    }
}

impl<S> Scenario<S> {
    fn with_store(dir: TestDir, store: Store<S>, userinfo: &str, round: u64) -> Scenario<S> {
        let Store { server, url, port } = store;
        let proxy = Proxy::for_port(port);
        let name = format!("a{round}");
        let ttl = leasehold_testkit::rounds::ttl(round);
        let proxy_url = url
            .replace(&format!(":{port}"), &format!(":{}", proxy.port()))
            .replace("//", &format!("//{userinfo}"));
        let ttl_text = format!("{}ms", ttl.as_millis());
        let args = [
            "run",
            &name,
            "--url",
            &proxy_url,
            "--ttl",
            &ttl_text,
            "--",
            "bash",
            "-c",
            TREE_SCRIPT,
        ];
        let start = || dir.start("holder", &args);
        let mut holder = start();
        wait_for("the command to start", || {
            // On a busy machine, too little of the lease may be left to start the command.
            if let Ok(Some(_)) = holder.0.try_wait() {
                holder = start();
            }
            dir.path("up").exists().then_some(())
        });
        Scenario {
            dir,
            server,
            url,
            name,
            proxy,
            holder,
            ttl,
            round,
        }
    }

    /// Injects `fault` while a contender waits, asserts that the tree is gone at the contender's
    /// grant, and calls `recover`. Returns false if the lock was lost before the fault. The tree
    /// must be gone in that case too.
    fn inject(
        mut self,
        fault: impl FnOnce(&mut Scenario<S>),
        recover: impl FnOnce(&mut Scenario<S>),
    ) -> bool {
        let client = Client::connect(&self.url).unwrap();
        let lock = client.mutex(&self.name).unwrap().ttl(self.ttl);
        let (grant_tx, grant_rx) = channel();
        let cwd = self.dir.path("");
        let contender = thread::spawn(move || {
            let guard = lock.acquire();
            let was_gone = File::open(cwd.join("tree")).unwrap().try_lock().is_ok()
                || !any_tree_process_runs(&cwd);
            grant_tx.send((guard, was_gone)).unwrap();
        });
        let is_queued = || {
            client
                .inspect(&self.name)
                .is_ok_and(|info| info.waiters.len() == 1)
        };
        wait_for("the contender", || {
            (is_queued() || contender.is_finished()).then_some(())
        });
        thread::sleep(self.ttl * u32::try_from(self.round % 7).unwrap() / 10);
        let lost_early = is_tree_gone(&self.dir) || contender.is_finished();
        if !lost_early {
            fault(&mut self);
        }
        let granted = grant_rx.recv_timeout(GRANT_TIMEOUT);
        let (guard, was_gone): (Result<Guard, _>, bool) = granted.unwrap_or_else(|_| {
            panic!(
                "the contender was not granted the lock: {:?}, {}",
                client.inspect(&self.name),
                self.dir.read("holder.err")
            );
        });
        contender.join().unwrap();
        drop(guard.unwrap());
        assert!(
            was_gone,
            "the contender was granted the lock while the tree was running: {}",
            self.dir.read("holder.err")
        );
        if !lost_early {
            recover(&mut self);
        }
        !lost_early
    }

    fn assert_lost(&mut self) {
        assert_eq!(
            self.holder.wait().code(),
            Some(70),
            "{}",
            self.dir.read("holder.err")
        );
    }
}

fn is_tree_gone(dir: &TestDir) -> bool {
    File::open(dir.path("tree")).unwrap().try_lock().is_ok()
}

/// Returns true if a process of the tree can still run its own code. A killed process cannot, but
/// on a busy machine the kernel may take a while to remove it and release its flock.
fn any_tree_process_runs(dir: &Path) -> bool {
    let processes = fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .map(|entry| entry.path());
    let tree_dir = fs::canonicalize(dir).unwrap();
    processes
        .filter(|process| fs::read_link(process.join("cwd")).is_ok_and(|cwd| cwd == tree_dir))
        .any(|process| {
            let status = fs::read_to_string(process.join("status")).unwrap_or_default();
            let field = |name: &str| {
                status
                    .lines()
                    .find_map(|line| line.strip_prefix(name))
                    .unwrap_or_default()
                    .trim()
                    .to_owned()
            };
            let is_in_tree =
                ["bash", "sh", "sleep", "setsid", "flock"].contains(&field("Name:").as_str());
            let is_killed = u64::from_str_radix(&field("SigPnd:"), 16)
                .is_ok_and(|pending| pending & (1 << 8) != 0);
            is_in_tree && !is_killed && !is_exiting(&process)
        })
}

fn is_exiting(process: &Path) -> bool {
    const PF_EXITING: u64 = 4;
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    after_name
        .split_whitespace()
        .nth(6)
        .and_then(|flags| flags.parse().ok())
        .is_none_or(|flags: u64| flags & PF_EXITING != 0)
}

#[test]
fn tree_dies_first_if_server_is_frozen() {
    run_rounds(|round| {
        let stop = |scenario: &mut Scenario| {
            scenario.server.freeze();
            // Freeze only slightly longer than the lease, so that the grant comes as early as
            // possible.
            thread::sleep(scenario.ttl);
            scenario.server.thaw();
        };
        Scenario::new(round).inject(stop, Scenario::assert_lost)
    });
}

#[test]
fn tree_dies_first_if_server_restarts_with_its_data() {
    run_rounds(|round| {
        let restart = |scenario: &mut Scenario| {
            scenario.server.kill();
            thread::sleep(scenario.ttl);
            scenario.server.restart();
        };
        Scenario::with_redis(round, &["--appendonly", "yes", "--appendfsync", "no"], "")
            .inject(restart, Scenario::assert_lost)
    });
}

#[test]
fn tree_dies_first_if_connection_is_black_holed() {
    run_rounds(|round| {
        Scenario::new(round).inject(
            |scenario| scenario.proxy.black_hole(true),
            Scenario::assert_lost,
        )
    });
}

#[test]
fn tree_dies_first_if_connection_is_cut() {
    run_rounds(|round| {
        let cut = |scenario: &mut Scenario| {
            scenario.proxy.reject_connections(true);
            scenario.proxy.reset_connections();
        };
        Scenario::new(round).inject(cut, Scenario::assert_lost)
    });
}

/// Renewals reach the server, but the replies are dropped. The holder must report the loss.
#[test]
fn tree_dies_first_if_replies_are_lost() {
    run_rounds(|round| {
        Scenario::new(round).inject(
            |scenario| scenario.proxy.lose_replies(true),
            Scenario::assert_lost,
        )
    });
}

#[test]
fn tree_dies_first_if_renewals_are_rejected() {
    run_rounds(|round| {
        let deny_scripts = |scenario: &mut Scenario| {
            drop(scenario.server.query("ACL SETUSER holder -evalsha -eval"))
        };
        Scenario::with_redis(round, &[], "holder:secret@")
            .inject(deny_scripts, Scenario::assert_lost)
    });
}

#[test]
fn tree_dies_first_if_leasehold_is_stopped() {
    run_rounds(|round| {
        let resume = |scenario: &mut Scenario| {
            scenario.holder.signal("CONT");
            scenario.assert_lost();
        };
        Scenario::new(round).inject(|scenario| scenario.holder.signal("STOP"), resume)
    });
}

#[test]
fn tree_dies_first_if_leasehold_is_killed() {
    run_rounds(|round| {
        Scenario::new(round).inject(|scenario| scenario.holder.signal("KILL"), |_| ())
    });
}

/// The contender need not wait for the lease to expire: the lock is free once the tree is gone.
#[test]
fn tree_dies_first_if_hold_is_revoked() {
    run_rounds(|round| {
        let revoke = |scenario: &mut Scenario| {
            let released = scenario.dir.output(&[
                "release",
                &scenario.name,
                "--force",
                "--url",
                &scenario.url,
            ]);
            assert_eq!(crate::support::code(&released), 0, "{released:?}");
        };
        Scenario::new(round).inject(revoke, Scenario::assert_lost)
    });
}

#[test]
fn tree_dies_first_if_keeper_is_killed() {
    run_rounds(|round| {
        Scenario::new(round).inject(
            |scenario| crate::support::send_signal(scenario.holder.only_child(), "KILL"),
            Scenario::assert_lost,
        )
    });
}

/// The holder reaches the second of three servers through the proxy.
fn inject_on_redlock(round: u64, fault: fn(&mut Scenario<Vec<Server>>)) -> bool {
    let dir = TestDir::new();
    let server: Vec<Server> = (0..3).map(|_| Server::start(&dir, &[])).collect();
    let hosts: Vec<String> = server
        .iter()
        .map(|server| format!("127.0.0.1:{}", server.port()))
        .collect();
    let store = Store {
        url: format!("redlock://{}", hosts.join(",")),
        port: server[1].port(),
        server,
    };
    Scenario::with_store(dir, store, "", round).inject(fault, Scenario::assert_lost)
}

#[test]
fn tree_dies_first_if_redlock_majority_is_frozen() {
    run_rounds(|round| {
        inject_on_redlock(round, |scenario| {
            scenario.server[1..]
                .iter()
                .for_each(|server| server.freeze());
            thread::sleep(scenario.ttl);
            scenario.server[1..].iter().for_each(|server| server.thaw());
        })
    });
}

/// One server is frozen, and the holder is cut off from another. The contender still reaches two.
#[test]
fn tree_dies_first_if_only_holder_loses_redlock_majority() {
    run_rounds(|round| {
        inject_on_redlock(round, |scenario| {
            scenario.server[2].freeze();
            scenario.proxy.black_hole(true);
        })
    });
}

/// Cycles through connection faults and a killed holder, on one store that all rounds share.
fn check_on_shared_store(url: String, port: u16) {
    let url: &'static str = url.leak();
    run_rounds(move |round| {
        let scenario = Scenario::with_store(
            TestDir::new(),
            Store {
                server: (),
                url: url.to_owned(),
                port,
            },
            "",
            round,
        );
        match round % 3 {
            0 => scenario.inject(
                |scenario| scenario.proxy.black_hole(true),
                Scenario::assert_lost,
            ),
            1 => scenario.inject(
                |scenario| scenario.proxy.lose_replies(true),
                Scenario::assert_lost,
            ),
            _ => scenario.inject(|scenario| scenario.holder.signal("KILL"), |_| ()),
        }
    });
}

#[test]
fn tree_dies_first_if_holder_on_postgres_fails() {
    let server = leasehold_testkit::postgres::PostgresServer::start_with(&["max_connections=500"]);
    check_on_shared_store(server.url(), server.port());
}

#[test]
fn tree_dies_first_if_holder_on_mysql_fails() {
    let server = leasehold_testkit::mysql::MysqlServer::start_with(&["--max-connections=500"]);
    server.query("CREATE DATABASE app");
    check_on_shared_store(server.url("app"), server.port());
}

#[test]
fn tree_dies_first_if_holder_on_etcd_fails() {
    let server = leasehold_testkit::etcd::EtcdServer::start();
    check_on_shared_store(server.url(), server.port());
}

#[test]
fn tree_dies_first_if_holder_on_zookeeper_fails() {
    let server = leasehold_testkit::zookeeper::ZookeeperServer::start();
    check_on_shared_store(server.url(), server.port());
}

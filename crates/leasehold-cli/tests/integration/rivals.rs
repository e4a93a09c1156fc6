//! The key safety test: the command's process tree is gone before a contender is granted the lock.
//!
//! It runs on networked stores. All processes of the tree share an flock(2) on one open file, which
//! is released when the last of them exits. The contender is a library client with its own
//! connection to the server. It tries that flock as soon as its acquire returns.

use crate::support::server::Server;
use crate::support::{Place, Running, until};
use leasehold::blocking::{Client, Guard};
use leasehold_testkit::proxy::Proxy;
use std::fs::{self, File};
use std::path::Path;
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

/// Longer than any fault takes, even with many parallel rounds on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// A tree that ignores termination signals, with a child in its own session, and an orphan. It
/// forks slowly: many trees that fork constantly delay each other's exit, because of the kernel's
/// locks on the shells' memory.
const TREE: &str = "
    trap '' TERM HUP INT QUIT
    exec 9>tree; flock 9
    (setsid sh -c 'trap \"\" TERM HUP INT QUIT; while :; do sleep 1; done' &)
    (sh -c 'sleep 300 & sleep 301' &)
    touch up
    while :; do sleep 1; done";

/// Runs several rounds in parallel. Retries a round for which `fault` returns false: on a busy
/// machine, a holder may lose its lock too early.
fn side_by_side(fault: impl Fn(u64) -> bool + Copy + Send + 'static) {
    leasehold_testkit::rounds::run_concurrently(move |run| {
        assert!((0..8).any(|_| fault(run)), "round {run} lost its lock too early every time")
    });
}

struct Store<S> {
    server: S,
    url: String,
    port: u16,
}

/// A `leasehold run` that reaches its store through a proxy.
struct Scene<S = Server> {
    place: Place,
    server: S,
    url: String,
    /// The name of the lock.
    name: String,
    proxy: Proxy,
    holder: Running,
    ttl: Duration,
    run: u64,
}

impl Scene {
    fn new(run: u64) -> Scene {
        Scene::with(run, &[], "")
    }

    /// `userinfo` is `name:password@`, or empty.
    fn with(run: u64, options: &[&str], user: &str) -> Scene {
        let place = Place::new();
        let server = Server::start(&place, options);
        server.query("ACL SETUSER holder on >secret ~* &* +@all");
        let (url, port) = (server.url(), server.port());
        Scene::on(place, Store { server, url, port }, user, run)
    }
}

impl<S> Scene<S> {
    fn on(place: Place, store: Store<S>, user: &str, run: u64) -> Scene<S> {
        let Store { server, url, port } = store;
        let (proxy, name, ttl) =
            (Proxy::for_port(port), format!("a{run}"), leasehold_testkit::rounds::ttl(run));
        let through_proxy = url
            .replace(&format!(":{port}"), &format!(":{}", proxy.port()))
            .replace("//", &format!("//{user}"));
        let ttl_text = format!("{}ms", ttl.as_millis());
        let words =
            ["run", &name, "--url", &through_proxy, "--ttl", &ttl_text, "--", "bash", "-c", TREE];
        let start = || place.start("holder", &words);
        let mut holder = start();
        until("the command to start", || {
            // On a busy machine, too little of the lease may be left to start the command.
            if let Ok(Some(_)) = holder.0.try_wait() {
                holder = start();
            }
            place.path("up").exists().then_some(())
        });
        Scene { place, server, url, name, proxy, holder, ttl, run }
    }

    /// Injects `fault` while a contender waits, asserts that the tree is gone at the contender's
    /// grant, and calls `recover`. Returns false if the lock was lost before the fault. The tree
    /// must be gone in that case too.
    fn play(
        mut self,
        break_it: impl FnOnce(&mut Scene<S>),
        mend: impl FnOnce(&mut Scene<S>),
    ) -> bool {
        let client = Client::connect(&self.url).unwrap();
        let lock = client.mutex(&self.name).unwrap().ttl(self.ttl);
        let (granted, grant) = channel();
        let dir = self.place.path("");
        let waiting = thread::spawn(move || {
            let guard = lock.acquire();
            let gone = File::open(dir.join("tree")).unwrap().try_lock().is_ok() || !runs_any(&dir);
            granted.send((guard, gone)).unwrap();
        });
        let in_line = || client.inspect(&self.name).is_ok_and(|seen| seen.waiters.len() == 1);
        until("the contender", || (in_line() || waiting.is_finished()).then_some(()));
        thread::sleep(self.ttl * u32::try_from(self.run % 7).unwrap() / 10);
        let is_void = is_tree_gone(&self.place) || waiting.is_finished();
        if !is_void {
            break_it(&mut self);
        }
        let granted = grant.recv_timeout(PATIENCE);
        let (guard, gone): (Result<Guard, _>, bool) = granted.unwrap_or_else(|_| {
            panic!(
                "the contender was not granted the lock: {:?}, {}",
                client.inspect(&self.name),
                self.place.read("holder.err")
            );
        });
        waiting.join().unwrap();
        drop(guard.unwrap());
        assert!(
            gone,
            "the contender was granted the lock while the tree was running: {}",
            self.place.read("holder.err")
        );
        if !is_void {
            mend(&mut self);
        }
        !is_void
    }

    fn holder_says_lost(&mut self) {
        assert_eq!(self.holder.end().code(), Some(70), "{}", self.place.read("holder.err"));
    }
}

fn is_tree_gone(place: &Place) -> bool {
    File::open(place.path("tree")).unwrap().try_lock().is_ok()
}

/// Returns true if a process of the tree can still run its own code. A killed process cannot, but
/// on a busy machine the kernel may take a while to remove it and release its flock.
fn runs_any(dir: &Path) -> bool {
    let processes = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
    let here = fs::canonicalize(dir).unwrap();
    processes.filter(|process| fs::read_link(process.join("cwd")).is_ok_and(|cwd| cwd == here)).any(
        |process| {
            let status = fs::read_to_string(process.join("status")).unwrap_or_default();
            let field = |name: &str| {
                status
                    .lines()
                    .find_map(|line| line.strip_prefix(name))
                    .unwrap_or_default()
                    .trim()
                    .to_owned()
            };
            let is_of_tree =
                ["bash", "sh", "sleep", "setsid", "flock"].contains(&field("Name:").as_str());
            let is_killed = u64::from_str_radix(&field("SigPnd:"), 16)
                .is_ok_and(|pending| pending & (1 << 8) != 0);
            is_of_tree && !is_killed && !is_exiting(&process)
        },
    )
}

fn is_exiting(process: &Path) -> bool {
    const EXITING: u64 = 4;
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    after_name
        .split_whitespace()
        .nth(6)
        .and_then(|flags| flags.parse().ok())
        .is_none_or(|flags: u64| flags & EXITING != 0)
}

#[test]
fn the_server_is_stopped() {
    side_by_side(|run| {
        let stop = |scene: &mut Scene| {
            scene.server.freeze();
            // Freeze only slightly longer than the lease, so that the grant comes as early as
            // possible.
            thread::sleep(scene.ttl);
            scene.server.thaw();
        };
        Scene::new(run).play(stop, Scene::holder_says_lost)
    });
}

#[test]
fn the_server_is_killed_and_starts_again_with_its_data() {
    side_by_side(|run| {
        let restart = |scene: &mut Scene| {
            scene.server.kill();
            thread::sleep(scene.ttl);
            scene.server.restart();
        };
        Scene::with(run, &["--appendonly", "yes", "--appendfsync", "no"], "")
            .play(restart, Scene::holder_says_lost)
    });
}

#[test]
fn the_connection_is_black_holed() {
    side_by_side(|run| {
        Scene::new(run).play(|scene| scene.proxy.black_hole(true), Scene::holder_says_lost)
    });
}

#[test]
fn the_connection_is_cut() {
    side_by_side(|run| {
        let cut = |scene: &mut Scene| {
            scene.proxy.reject_connections(true);
            scene.proxy.reset_connections();
        };
        Scene::new(run).play(cut, Scene::holder_says_lost)
    });
}

/// Renewals reach the server, but the replies are dropped. The holder must report the loss.
#[test]
fn replies_are_lost() {
    side_by_side(|run| {
        Scene::new(run).play(|scene| scene.proxy.lose_replies(true), Scene::holder_says_lost)
    });
}

#[test]
fn renewals_are_answered_with_errors() {
    side_by_side(|run| {
        let forbid =
            |scene: &mut Scene| drop(scene.server.query("ACL SETUSER holder -evalsha -eval"));
        Scene::with(run, &[], "holder:secret@").play(forbid, Scene::holder_says_lost)
    });
}

#[test]
fn leasehold_itself_is_stopped() {
    side_by_side(|run| {
        let wake = |scene: &mut Scene| {
            scene.holder.signal("CONT");
            scene.holder_says_lost();
        };
        Scene::new(run).play(|scene| scene.holder.signal("STOP"), wake)
    });
}

#[test]
fn leasehold_itself_is_killed() {
    side_by_side(|run| Scene::new(run).play(|scene| scene.holder.signal("KILL"), |_| ()));
}

/// The contender need not wait for the lease to expire: the lock is free once the tree is gone.
#[test]
fn the_hold_is_revoked() {
    side_by_side(|run| {
        let revoke = |scene: &mut Scene| {
            let released =
                scene.place.output(&["release", &scene.name, "--force", "--url", &scene.url]);
            assert_eq!(crate::support::code(&released), 0, "{released:?}");
        };
        Scene::new(run).play(revoke, Scene::holder_says_lost)
    });
}

#[test]
fn the_keeper_is_killed() {
    side_by_side(|run| {
        Scene::new(run).play(
            |scene| crate::support::send(scene.holder.only_child(), "KILL"),
            Scene::holder_says_lost,
        )
    });
}

/// The holder reaches the second of three servers through the proxy.
fn on_three_servers(run: u64, break_it: fn(&mut Scene<Vec<Server>>)) -> bool {
    let place = Place::new();
    let server: Vec<Server> = (0..3).map(|_| Server::start(&place, &[])).collect();
    let hosts: Vec<String> =
        server.iter().map(|server| format!("127.0.0.1:{}", server.port())).collect();
    let store =
        Store { url: format!("redlock://{}", hosts.join(",")), port: server[1].port(), server };
    Scene::on(place, store, "", run).play(break_it, Scene::holder_says_lost)
}

#[test]
fn a_majority_of_three_servers_is_stopped() {
    side_by_side(|run| {
        on_three_servers(run, |scene| {
            scene.server[1..].iter().for_each(|server| server.freeze());
            thread::sleep(scene.ttl);
            scene.server[1..].iter().for_each(|server| server.thaw());
        })
    });
}

/// One server is frozen, and the holder is cut off from another. The contender still reaches two.
#[test]
fn one_of_three_servers_is_stopped_and_the_holder_is_cut_off_from_another() {
    side_by_side(|run| {
        on_three_servers(run, |scene| {
            scene.server[2].freeze();
            scene.proxy.black_hole(true);
        })
    });
}

/// Cycles through connection faults and a killed holder, on one store that all rounds share.
fn on_a_store_that_all_share(url: String, port: u16) {
    let url: &'static str = url.leak();
    side_by_side(move |run| {
        let scene =
            Scene::on(Place::new(), Store { server: (), url: url.to_owned(), port }, "", run);
        match run % 3 {
            0 => scene.play(|scene| scene.proxy.black_hole(true), Scene::holder_says_lost),
            1 => scene.play(|scene| scene.proxy.lose_replies(true), Scene::holder_says_lost),
            _ => scene.play(|scene| scene.holder.signal("KILL"), |_| ()),
        }
    });
}

#[test]
fn a_holder_on_postgres_is_cut_off_or_killed() {
    let server = leasehold_testkit::postgres::PostgresServer::start_with(&["max_connections=500"]);
    on_a_store_that_all_share(server.url(), server.port());
}

#[test]
fn a_holder_on_mysql_is_cut_off_or_killed() {
    let server = leasehold_testkit::mysql::MysqlServer::start_with(&["--max-connections=500"]);
    server.query("CREATE DATABASE app");
    on_a_store_that_all_share(server.url("app"), server.port());
}

#[test]
fn a_holder_on_etcd_is_cut_off_or_killed() {
    let server = leasehold_testkit::etcd::EtcdServer::start();
    on_a_store_that_all_share(server.url(), server.port());
}

#[test]
fn a_holder_on_zookeeper_is_cut_off_or_killed() {
    let server = leasehold_testkit::zookeeper::ZookeeperServer::start();
    on_a_store_that_all_share(server.url(), server.port());
}

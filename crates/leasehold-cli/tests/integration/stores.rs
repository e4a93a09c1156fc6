//! The CLI behaves the same on every store: only the URL changes.

use crate::support::agent::Agent;
use crate::support::metrics::Served;
use crate::support::server::Server;
use crate::support::{Place, until};
use leasehold_testkit::etcd::EtcdServer;
#[cfg(feature = "kubernetes")]
use leasehold_testkit::kubernetes::KubeServer;
#[cfg(feature = "objects")]
use leasehold_testkit::minio::MinioServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::zookeeper::ZookeeperServer;
use rustix::process::Signal;
use serde_json::json;
use std::process::Output;
use std::time::{Duration, Instant};

struct Shell<'a> {
    place: &'a Place,
    url: &'a str,
}

impl Shell<'_> {
    fn leasehold(&self, words: &[&str]) -> Output {
        self.place.leasehold(words).env("LEASEHOLD_URL", self.url).output().unwrap()
    }

    /// Returns the exit code and the standard output.
    fn run(&self, words: &[&str]) -> (i32, String) {
        let output = self.leasehold(words);
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    }
}

fn does_the_same(url: &str) {
    let place = Place::new();
    let shell = Shell { place: &place, url };
    let token = ["run", "order:1", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN; exit 3"];
    let (code, first) = shell.run(&token);
    assert_eq!(code, 3, "the command's exit code");
    let (_, second) = shell.run(&token);
    assert!(
        first.trim().parse::<u64>().unwrap() < second.trim().parse().unwrap(),
        "{first} {second}"
    );

    let mut held = place.leasehold(&[
        "run",
        "order:1",
        "--ttl",
        "2s",
        "--",
        "sh",
        "-c",
        "touch up; until test -e go; do sleep 0.05; done",
    ]);
    held.env("LEASEHOLD_URL", url);
    let mut held = place.start_command("held", held);
    until("the command", || place.path("up").exists().then_some(()));
    assert_eq!(
        shell.run(&["run", "order:1", "--wait", "0s", "--", "true"]).0,
        75,
        "another process has the lock"
    );
    let (_, list) = shell.run(&["list"]);
    assert!(list.contains("order:1") && list.contains(&held.pid().to_string()), "{list}");
    let mut exporter = place.leasehold(&["serve"]);
    exporter.env("LEASEHOLD_URL", url);
    let mut served = Served::start(&place, exporter);
    until("the lock's metrics", || served.metrics().of("leasehold_resource_held", "order:1"));
    served.end("TERM");
    std::fs::write(place.path("go"), "").unwrap();
    assert_eq!(held.end().code(), Some(0), "{}", place.read("held.err"));

    let (code, lock) = shell.run(&["acquire", "order:2", "--ttl", "1m"]);
    assert!(code == 0 && lock.starts_with("claim="), "{lock}");
    assert_eq!(shell.run(&["release", "--force", "order:2"]).0, 0);
    assert_eq!(shell.run(&["inspect", "order:1"]).1, "order:1: free\n");
    let job = ["run", "cron", "--wait", "0s", "--min-hold", "1m", "--", "true"];
    assert_eq!((shell.run(&job).0, shell.run(&job).0), (0, 75), "the lock is in cooldown");
    let (code, told) = shell.run(&["release", "cron", "--force"]);
    assert!(code == 0 && told.contains("cooldown is cancelled"), "{told}");
    assert_eq!(shell.run(&job).0, 0, "the cooldown was cancelled");
    let doctor = shell.leasehold(&["doctor", "--verbose"]);
    let text = String::from_utf8(doctor.stdout).unwrap();
    assert!(text.contains("ok       lock.mutex: "), "{text}");
    assert!(text.contains("latency") || url.starts_with("sqlite:"), "{text}");
    changes_agents(&place, url);
}

/// Passes a lock between two agents, and frees the locks of one after it is killed.
fn changes_agents(place: &Place, url: &str) {
    let [mut first, mut second] = [(); 2].map(|()| Agent::start(place, url));
    let grant = first.acquire(json!({"name": "job"}));
    let ticket = first.detach(&grant, 50_000);

    let resumed = second.resume(&ticket);
    assert_eq!(resumed["token"], grant["token"], "{resumed}");
    let ticket = second.detach(&resumed, 50_000);
    let resumed = first.resume(&ticket);
    assert!(first.release(&resumed) && second.is_free("job"));

    let grant = second.acquire(json!({"name": "job"}));
    second.process.signal("KILL");
    assert!(first.free(&second.hello, json!({"job": grant["claim"]}), 0) && first.is_free("job"));
}

/// Checks a listing of the store's contents after [`check_commands`].
fn has_no_test_lock(listing: &str) {
    assert!(listing.contains("order") && !listing.contains("doctor"), "{listing}");
}

/// The user at `url` may not create the tables. The error's last line is the SQL that fixes this.
fn tells_an_administrator_what_to_run(url: &str, query: impl Fn(&str)) {
    let place = Place::new();
    let shell = Shell { place: &place, url };
    let run = ["run", "order:1", "--wait", "0s", "--", "true"];

    let refused = shell.leasehold(&run);

    let told = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(77), "{told}");
    query(told.lines().last().unwrap());
    assert_eq!(shell.run(&run).0, 0, "{told}");
}

/// The server freezes while one process holds the lock and another waits for it.
fn keeps_its_time_limit(url: &str, signal: impl Fn(Signal)) {
    let place = Place::new();
    let command = |words: &[&str]| {
        let mut command = place.leasehold(words);
        command.env("LEASEHOLD_URL", url);
        command
    };
    let hold =
        ["run", "order:3", "--", "sh", "-c", "touch up; until test -e go; do sleep 0.05; done"];
    let mut held = place.start_command("held", command(&hold));
    until("the command", || place.path("up").exists().then_some(()));
    let begun = Instant::now();
    let mut late =
        place.start_command("late", command(&["run", "order:3", "--wait", "2s", "--", "true"]));
    until("the waiter", || place.read("late.err").contains("waiting for").then_some(()));
    signal(Signal::STOP);
    let code = late.end().code();
    let took = begun.elapsed();
    signal(Signal::CONT);
    assert!(matches!(code, Some(69 | 75)), "{code:?}");
    // Without the timeout, looking up the holder and leaving the queue would take 4 s more. The
    // margin allows for a slow start on a busy machine.
    assert!(took < Duration::from_secs(4), "--wait 2s took {took:?}");
    std::fs::write(place.path("go"), "").unwrap();
    assert_eq!(held.end().code(), Some(0), "{}", place.read("held.err"));
}

#[test]
fn a_local_file() {
    does_the_same(&Place::new().url());
}

#[test]
fn redis() {
    let place = Place::new();
    let server = Server::start(&place, &[]);
    does_the_same(&server.url());
    keeps_its_time_limit(&server.url(), |signal| server.signal(signal));
}

#[test]
fn a_rejected_password_with_a_comment_names_the_comment() {
    let place = Place::new();
    let server = Server::start(&place, &[]);
    let url = format!("{}?user=app&password=hunter2 # prod", server.url());

    for command in ["list", "doctor"] {
        let output = Shell { place: &place, url: &url }.leasehold(&[command]);

        let said = String::from_utf8(output.stderr).unwrap();
        assert!(said.contains("ends with a comment") && !said.contains("hunter2"), "{said}");
    }
}

#[test]
fn a_run_that_waits_for_a_replica_says_so() {
    let place = Place::new();
    let server = Server::start(&place, &[]);
    let shell = Shell { place: &place, url: &server.url() };
    let words = ["run", "a", "--replicas", "1", "--wait", "1s", "--", "true"];
    let said = String::from_utf8(shell.leasehold(&words).stderr).unwrap();
    assert!(said.contains("waiting for a: too few replicas have confirmed it"), "{said}");
    assert!(said.contains("cannot replicate the lock, still trying"), "{said}");
    assert!(said.contains("must be on 1 replica, and"), "{said}");
}

/// Clients whose URLs name different schemas do not exclude each other.
fn warns_of_several_schemas(url: &str) {
    let place = Place::new();
    let told = |options: &str| {
        let url = &format!("{url}{options}");
        let run = Shell { place: &place, url }.leasehold(&["run", "a", "--", "true"]);
        String::from_utf8(run.stderr).unwrap()
    };
    assert_eq!(told(""), "");
    for (options, own) in [("?schema=public", "public"), ("", "leasehold")] {
        let told = told(options);
        let warning = format!("this URL's locks are in the schema {own}, and there are locks in");
        // The run that creates a table in `public` also warns about migration tools.
        let lines = 1 + usize::from(own == "public");
        assert_eq!((told.matches(&warning).count(), told.lines().count()), (1, lines), "{told}");
    }
    assert_eq!(told("?schema=public&lock_schema=leasehold"), "");
}

/// PostgreSQL accepts 100 connections by default. The command needs one, too.
fn holds_more_locks_than_the_server_has_connections(url: &str) {
    let place = Place::new();
    let names: Vec<String> = (0..120).map(|number| format!("many:{number}")).collect();
    let mut words = vec!["run", "--wait", "2m", "--ttl", "10m"];
    words.extend(names.iter().map(String::as_str));
    words.extend(["--", "sh", "-c", "$LEASEHOLD list 'many:*'"]);

    let (code, list) = Shell { place: &place, url }.run(&words);

    assert_eq!((code, list.matches("many:").count()), (0, 120), "{list}");
}

/// The server at `url` has no TLS.
fn names_the_variable_that_demands_tls(url: &str) {
    let place = Place::new();

    let output = place.leasehold(&["list", "--url", url]).env("PGSSLMODE", "require").output();

    let said = String::from_utf8(output.unwrap().stderr).unwrap();
    assert!(said.contains("the environment sets PGSSLMODE=require"), "{said}");
}

#[test]
fn postgres() {
    let server = PostgresServer::start();
    server.query("CREATE ROLE app LOGIN");
    let as_app = server.url().replace("postgres@", "app@");
    tells_an_administrator_what_to_run(&as_app, |sql| drop(server.query(sql)));
    does_the_same(&server.url());
    has_no_test_lock(&server.query("SELECT name FROM leasehold.lock").join(" "));
    names_the_variable_that_demands_tls(&server.url());
    holds_more_locks_than_the_server_has_connections(&server.url());
    warns_of_several_schemas(&server.url());
    keeps_its_time_limit(&server.url(), |signal| server.signal_all(signal));
}

#[test]
fn etcd() {
    let server = EtcdServer::start();
    does_the_same(&server.url());
    let keys = server.ctl(&["get", "--prefix", "--keys-only", "leasehold/"]).join(" ");
    assert!(!keys.contains("doctor"), "{keys}");
    keeps_its_time_limit(&server.url(), |signal| server.signal(signal));
}

#[test]
fn zookeeper() {
    let server = ZookeeperServer::start();
    does_the_same(&server.url());
    has_no_test_lock(&server.children("/leasehold"));
    keeps_its_time_limit(&server.url(), |signal| server.signal(signal));
}

#[cfg(feature = "objects")]
#[test]
fn objects() {
    let server = MinioServer::start();
    does_the_same(&server.url());
    has_no_test_lock(&server.get(""));
    keeps_its_time_limit(&server.url(), |signal| server.signal(signal));
}

#[cfg(feature = "kubernetes")]
#[test]
fn kubernetes() {
    let server = KubeServer::start();
    does_the_same(&server.url());
    let leases = server.leases("default", ["GET", "", ""]);
    assert!(!leases.contains("doctor"), "{leases}");
    keeps_its_time_limit(&server.url(), |signal| server.signal(signal));
}

#[test]
fn mysql() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app; CREATE USER app; GRANT SELECT ON app.* TO app");
    let as_app = server.url("app").replace("root@", "app@");
    tells_an_administrator_what_to_run(&as_app, |sql| drop(server.query(sql)));
    does_the_same(&server.url("app"));
    has_no_test_lock(&server.query("SELECT name FROM app.leasehold_lock").join(" "));
    keeps_its_time_limit(&server.url("app"), |signal| server.signal(signal));
}

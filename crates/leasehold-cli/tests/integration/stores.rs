//! The CLI behaves the same on every store: only the URL changes.

use crate::support::agent::{Agent, token_of};
use crate::support::metrics::ServeProcess;
use crate::support::server::Server;
use crate::support::verify::start_cluster;
use crate::support::{TestDir, wait_for};
use leasehold_testkit::etcd::EtcdServer;
#[cfg(feature = "kubernetes")]
use leasehold_testkit::kubernetes::KubeServer;
#[cfg(feature = "objects")]
use leasehold_testkit::minio::MinioServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::sentinel::Deployment;
use leasehold_testkit::zookeeper::ZookeeperServer;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::assert_matches;
use std::process::Output;
use std::time::{Duration, Instant};

struct Cli<'a> {
    dir: &'a TestDir,
    url: &'a str,
}

impl Cli<'_> {
    fn leasehold(&self, args: &[&str]) -> Output {
        self.dir
            .leasehold(args)
            .env("LEASEHOLD_URL", self.url)
            .output()
            .unwrap()
    }

    /// Returns the exit code and the standard output.
    fn run(&self, args: &[&str]) -> (i32, String) {
        let output = self.leasehold(args);
        (
            output.status.code().unwrap(),
            String::from_utf8(output.stdout).unwrap(),
        )
    }
}

/// `location` is a part of what `doctor` and `inspect` say about where the locks are.
fn check_commands(url: &str, location: &str) {
    let dir = TestDir::new();
    let cli = Cli { dir: &dir, url };
    let print_token = [
        "run",
        "order:1",
        "--",
        "sh",
        "-c",
        "echo $LEASEHOLD_TOKEN; exit 3",
    ];
    let (code, first) = cli.run(&print_token);
    assert_eq!(code, 3, "the command's exit code");
    let (_, second) = cli.run(&print_token);
    assert!(
        first.trim().parse::<u64>().unwrap() < second.trim().parse().unwrap(),
        "{first} {second}"
    );

    let mut holder = dir.leasehold(&[
        "run",
        "order:1",
        "--",
        "sh",
        "-c",
        "touch up; until test -e go; do sleep 0.05; done",
    ]);
    holder.env("LEASEHOLD_URL", url);
    let mut holder = dir.start_command("held", holder);
    wait_for("the command", || dir.path("up").exists().then_some(()));
    assert_eq!(
        cli.run(&["run", "order:1", "--wait", "0s", "--", "true"]).0,
        75,
        "another process has the lock"
    );
    let (_, list) = cli.run(&["list"]);
    assert!(
        list.contains("order:1") && list.contains(&holder.pid().to_string()),
        "{list}"
    );
    let mut command = dir.leasehold(&["serve"]);
    command.env("LEASEHOLD_URL", url);
    let mut serve = ServeProcess::start(&dir, command);
    wait_for("the lock's metrics", || {
        serve
            .metrics()
            .for_lock("leasehold_resource_held", "order:1")
    });
    serve.stop("TERM");
    std::fs::write(dir.path("go"), "").unwrap();
    assert_eq!(holder.wait().code(), Some(0), "{}", dir.read("held.err"));

    let (code, lock) = cli.run(&["acquire", "order:2", "--ttl", "1m"]);
    assert!(code == 0 && lock.starts_with("claim="), "{lock}");
    assert_eq!(cli.run(&["release", "--force", "order:2"]).0, 0);
    assert_eq!(cli.run(&["inspect", "order:1"]).1, "order:1: free\n");
    let job = [
        "run",
        "cron",
        "--wait",
        "0s",
        "--min-hold",
        "1m",
        "--",
        "true",
    ];
    assert_eq!(
        (cli.run(&job).0, cli.run(&job).0),
        (0, 75),
        "the lock is in cooldown"
    );
    let (code, stdout) = cli.run(&["release", "cron", "--force"]);
    assert!(code == 0 && stdout.contains("had closed it"), "{stdout}");
    assert_eq!(cli.run(&job).0, 0, "the cooldown was cancelled");
    let doctor = cli.leasehold(&["doctor", "--verbose"]);
    let text = String::from_utf8(doctor.stdout).unwrap();
    assert!(text.contains("ok       lock.mutex: "), "{text}");
    assert!(
        text.contains("latency") || url.starts_with("sqlite:"),
        "{text}"
    );
    let lock: Value = serde_json::from_str(&cli.run(&["inspect", "a", "--json"]).1).unwrap();
    let shown = lock["location"].as_str().unwrap();
    assert!(shown.contains(location), "{shown}");
    assert!(text.lines().next().unwrap().ends_with(shown), "{text}");
    check_detach_and_resume(&dir, url);
    check_one_worker_per_ticket(&dir, url);
    check_resume_beside_co_holder(&dir, url);
}

/// Delivers a job twice, and retries it after an exception and after its worker's death. Each
/// attempt has a larger token, and so does the next holder.
fn check_one_worker_per_ticket(dir: &TestDir, url: &str) {
    let [mut first, mut second] = [(); 2].map(|()| Agent::start(dir, url));
    let grant = first.acquire(json!({"name": "job"}));
    let ticket = first.detach(&grant, 50_000);

    let failing = first.resume_job(&ticket);
    assert_eq!(second.resume(&ticket)["busy"], true);
    assert!(
        !second
            .request("list", json!({}))
            .to_string()
            .contains("ticket")
    );
    assert!(first.release(&failing));

    let mut dying = second.connect(json!({}));
    let killed = dying.resume_job(&ticket);
    drop(dying);

    let last = first.resume_job(&ticket);
    let duplicate = second.send("resume", json!({"ticket": ticket, "wait_ms": 60_000}));
    assert!(first.finish_job(&last), "{last}");
    assert_eq!(second.response(duplicate)["error"], "lost");
    assert!(second.is_free("job"));

    let next = second.acquire(json!({"name": "job", "wait_ms": 20_000}));
    assert!(second.release(&next));
    let tokens = [&grant, &failing, &killed, &last, &next].map(token_of);
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

/// A resumed permit gets its token as a new grant would, and the other holder keeps its permit.
fn check_resume_beside_co_holder(dir: &TestDir, url: &str) {
    let [mut first, mut second] = [(); 2].map(|()| Agent::start(dir, url));
    let permit = json!({"name": "job", "permits": [1, 3], "wait_ms": 20_000});
    let grant = first.acquire(permit.clone());
    let ticket = first.detach(&grant, 50_000);
    let earlier = first.acquire(permit.clone());

    let resumed = second.resume(&ticket);
    let later = first.acquire(permit);

    let tokens = [&grant, &earlier, &resumed, &later].map(token_of);
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert!(first.release(&earlier) && second.release(&resumed) && first.release(&later));
}

/// Passes a lock between two agents, and frees the locks of one after it is killed.
fn check_detach_and_resume(dir: &TestDir, url: &str) {
    let [mut first, mut second] = [(); 2].map(|()| Agent::start(dir, url));
    let grant = first.acquire(json!({"name": "job"}));
    let ticket = first.detach(&grant, 50_000);

    let resumed = second.resume(&ticket);
    assert_eq!(resumed["claim"], grant["claim"], "{resumed}");
    let ticket = second.detach(&resumed, 50_000);
    let resumed = first.resume(&ticket);
    assert!(first.release(&resumed) && second.is_free("job"));

    let grant = second.acquire(json!({"name": "job"}));
    second.process.signal("KILL");
    assert!(first.free(&second.hello, json!({"job": grant["claim"]}), 0) && first.is_free("job"));
}

/// Checks a listing of the store's contents after [`check_commands`].
fn assert_no_doctor_lock(listing: &str) {
    assert!(
        listing.contains("order") && !listing.contains("doctor"),
        "{listing}"
    );
}

/// The user at `url` may not create the tables. The error's last line is the SQL that fixes this.
fn check_setup_hint(url: &str, query: impl Fn(&str)) {
    let dir = TestDir::new();
    let cli = Cli { dir: &dir, url };
    let run = ["run", "order:1", "--wait", "0s", "--", "true"];

    let rejected = cli.leasehold(&run);

    let stderr = String::from_utf8(rejected.stderr).unwrap();
    assert_eq!(rejected.status.code(), Some(77), "{stderr}");
    query(stderr.lines().last().unwrap());
    assert_eq!(cli.run(&run).0, 0, "{stderr}");
}

/// The server freezes while one process holds the lock and another waits for it.
fn check_wait_timeout(url: &str, signal: impl Fn(Signal)) {
    let dir = TestDir::new();
    let command = |args: &[&str]| {
        let mut command = dir.leasehold(args);
        command.env("LEASEHOLD_URL", url);
        command
    };
    let hold_args = [
        "run",
        "order:3",
        "--",
        "sh",
        "-c",
        "touch up; until test -e go; do sleep 0.05; done",
    ];
    let mut holder = dir.start_command("held", command(&hold_args));
    wait_for("the command", || dir.path("up").exists().then_some(()));

    let mut waiter = dir.start_command(
        "late",
        command(&["run", "order:3", "--wait", "3s", "--", "true"]),
    );
    wait_for("the waiter", || {
        dir.read("late.err").contains("waiting for").then_some(())
    });
    let started = Instant::now();
    signal(Signal::STOP);
    let code = waiter.wait().code();
    let elapsed = started.elapsed();
    signal(Signal::CONT);
    assert_matches!(code, Some(69 | 75));
    // Without the timeout, looking up the holder and leaving the queue would take 4 s more.
    assert!(
        elapsed < Duration::from_secs(5),
        "--wait 3s took {elapsed:?}"
    );
    std::fs::write(dir.path("go"), "").unwrap();
    assert_eq!(holder.wait().code(), Some(0), "{}", dir.read("held.err"));
}

#[test]
fn commands_work_on_sqlite() {
    check_commands(&TestDir::new().url(), "/locks.db on ");
}

#[test]
fn commands_work_on_redis() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    check_commands(&server.url(), "), database 0, prefix \"leasehold:\"");
    check_wait_timeout(&server.url(), |signal| server.signal(signal));
}

#[test]
fn rejected_password_hints_at_trailing_comment() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let url = format!("{}?user=app&password=hunter2 # prod", server.plain_url());

    for command in ["list", "doctor"] {
        let output = Cli {
            dir: &dir,
            url: &url,
        }
        .leasehold(&[command]);

        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(
            stderr.contains("ends with a comment") && !stderr.contains("hunter2"),
            "{stderr}"
        );
    }
}

#[test]
fn unknown_option_warns_once_and_hides_its_value() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let url = &format!("{}?lazy=hunter2", server.plain_url());

    for args in [&["run", "a", "--", "true"][..], &["list"], &["doctor"]] {
        let output = Cli { dir: &dir, url }.leasehold(args);

        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(text.matches("\"lazy\"").count(), 1, "{args:?}: {text}");
        assert!(!text.contains("hunter2"), "{text}");
    }
}

#[test]
fn run_reports_waiting_for_replica() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let cli = Cli {
        dir: &dir,
        url: &server.url(),
    };
    let args = ["run", "a", "--replicas", "1", "--wait", "3s", "--", "true"];

    let stderr = String::from_utf8(cli.leasehold(&args).stderr).unwrap();

    assert!(
        stderr.contains("waiting for a: too few replicas have confirmed it"),
        "{stderr}"
    );
    assert!(
        stderr.contains("cannot replicate the lock, still trying"),
        "{stderr}"
    );
    assert!(stderr.contains("must be on 1 replica, and"), "{stderr}");
}

/// Clients whose URLs name different schemas do not exclude each other.
fn check_schema_warning(url: &str) {
    let dir = TestDir::new();
    let stderr_with = |options: &str| {
        let url = &format!("{url}{options}");
        let run = Cli { dir: &dir, url }.leasehold(&["run", "a", "--", "true"]);
        String::from_utf8(run.stderr).unwrap()
    };
    assert_eq!(stderr_with(""), "");
    for (options, schema) in [("?schema=public", "public"), ("", "leasehold")] {
        let stderr = stderr_with(options);
        let warning =
            format!("this URL's locks are in the schema {schema}, and there are locks in");
        // The run that creates a table in `public` also warns about migration tools.
        let lines = 1 + usize::from(schema == "public");
        assert_eq!(
            (stderr.matches(&warning).count(), stderr.lines().count()),
            (1, lines),
            "{stderr}"
        );
    }
    assert_eq!(stderr_with("?schema=public&lock_schema=leasehold"), "");
}

/// PostgreSQL accepts 100 connections by default. The command needs one, too.
fn check_more_locks_than_connections(url: &str) {
    let dir = TestDir::new();
    let names: Vec<String> = (0..120).map(|number| format!("many:{number}")).collect();
    let mut args = vec!["run", "--wait", "2m", "--ttl", "10m"];
    args.extend(names.iter().map(String::as_str));
    args.extend(["--", "sh", "-c", "$LEASEHOLD list 'many:*'"]);

    let (code, list) = Cli { dir: &dir, url }.run(&args);

    assert_eq!((code, list.matches("many:").count()), (0, 120), "{list}");
}

/// The server at `url` has no TLS.
fn check_pgsslmode_hint(url: &str) {
    let dir = TestDir::new();

    let output = dir
        .leasehold(&["list", "--url", url])
        .env("PGSSLMODE", "require")
        .output();

    let stderr = String::from_utf8(output.unwrap().stderr).unwrap();
    assert!(
        stderr.contains("the environment sets PGSSLMODE=require"),
        "{stderr}"
    );
}

#[test]
fn commands_work_on_postgres() {
    let server = PostgresServer::start();
    server.query("CREATE ROLE app LOGIN");
    let as_app = server.url().replace("postgres@", "app@");
    check_setup_hint(&as_app, |sql| drop(server.query(sql)));
    check_commands(
        &server.url(),
        "), database \"postgres\", schema \"leasehold\"",
    );
    assert_no_doctor_lock(&server.query("SELECT name FROM leasehold.lock").join(" "));
    check_pgsslmode_hint(&server.url());
    check_more_locks_than_connections(&server.url());
    check_schema_warning(&server.url());
    check_wait_timeout(&server.url(), |signal| server.signal_all(signal));
}

#[test]
fn commands_work_on_etcd() {
    let server = EtcdServer::start();
    check_commands(&server.url(), "), prefix \"leasehold/\"");
    let keys = server
        .ctl(&["get", "--prefix", "--keys-only", "leasehold/"])
        .join(" ");
    assert!(!keys.contains("doctor"), "{keys}");
    check_wait_timeout(&server.url(), |signal| server.signal(signal));
}

#[test]
fn commands_work_on_zookeeper() {
    let server = ZookeeperServer::start();
    check_commands(&server.url(), ", znode \"/leasehold\"");
    assert_no_doctor_lock(&server.children("/leasehold"));
    check_wait_timeout(&server.url(), |signal| server.signal(signal));
}

#[cfg(feature = "objects")]
#[test]
fn commands_work_on_objects() {
    let server = MinioServer::start();
    check_commands(&server.url(), "S3 at http");
    assert_no_doctor_lock(&server.get(""));
    check_wait_timeout(&server.url(), |signal| server.signal(signal));
}

#[cfg(feature = "kubernetes")]
#[test]
fn commands_work_on_kubernetes() {
    let server = KubeServer::start();
    check_commands(&server.url(), ", namespace \"default\"");
    let leases = server.leases("default", "GET", "", "");
    assert!(!leases.contains("doctor"), "{leases}");
    check_wait_timeout(&server.url(), |signal| server.signal(signal));
}

#[test]
fn commands_work_on_mysql() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app; CREATE USER app; GRANT SELECT ON app.* TO app");
    let as_app = server.url("app").replace("root@", "app@");
    check_setup_hint(&as_app, |sql| drop(server.query(sql)));
    server.query("CREATE DATABASE `lock`; GRANT SELECT ON `lock`.* TO app");
    let reserved_word = server.url("lock").replace("root@", "app@");
    check_setup_hint(&reserved_word, |sql| {
        // The shell interprets `USE` itself. In a comment, it reaches the server, as from a driver.
        server.query(&format!("/*! {}", sql.replacen(';', " */;", 1)));
    });
    check_commands(&server.url("app"), ", database \"app\"");
    assert_no_doctor_lock(
        &server
            .query("SELECT name FROM app.leasehold_lock")
            .join(" "),
    );
    check_wait_timeout(&server.url("app"), |signal| server.signal(signal));
}

#[test]
fn ticket_has_one_worker_on_redlock() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let hosts = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port()));

    check_one_worker_per_ticket(&TestDir::new(), &format!("redlock://{}", hosts.join(",")));
}

#[test]
fn ticket_has_one_worker_on_sentinel() {
    let deployment = Deployment::start(1);

    check_one_worker_per_ticket(&TestDir::new(), &deployment.url());
}

#[test]
fn ticket_has_one_worker_on_cluster() {
    let (_node, url) = start_cluster(&[]);

    check_one_worker_per_ticket(&TestDir::new(), &url);
}

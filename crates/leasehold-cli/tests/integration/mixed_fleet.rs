//! During an upgrade, processes of the last release and of this build take turns on one lock.

use crate::support::agent::Agent;
use crate::support::server::Server;
use crate::support::{TestDir, code, wait_for, wait_for_file};
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::tool::Tool;
use serde_json::json;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

const NEW_BINARY: &str = env!("CARGO_BIN_EXE_leasehold");

const WORKERS_PER_VERSION: usize = 4;

const TOTAL_TURNS: usize = 200;

/// Increments the number in a file. Without a lock, some updates would be lost.
const INCREMENT: &str = "n=$(cat count); echo $((n + 1)) >count";

#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn versions_take_turns_on_redis() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    take_turns(&dir, &server.plain_url());
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn versions_take_turns_on_sqlite() {
    let dir = TestDir::new();
    take_turns(&dir, &dir.url());
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn versions_take_turns_on_postgres() {
    take_turns(&TestDir::new(), &PostgresServer::start().url());
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn versions_take_turns_on_mysql() {
    let server = leasehold_testkit::mysql::MysqlServer::start();
    server.query("CREATE DATABASE IF NOT EXISTS leasehold");
    take_turns(&TestDir::new(), &server.url("leasehold"));
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn versions_take_turns_on_etcd() {
    take_turns(
        &TestDir::new(),
        &leasehold_testkit::etcd::EtcdServer::start().url(),
    );
}

#[test]
#[cfg(feature = "objects")]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn versions_take_turns_on_objects() {
    take_turns(
        &TestDir::new(),
        &leasehold_testkit::minio::MinioServer::start().url(),
    );
}

#[test]
#[cfg(feature = "kubernetes")]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn versions_take_turns_on_kubernetes() {
    take_turns(
        &TestDir::new(),
        &leasehold_testkit::kubernetes::KubeServer::start().url(),
    );
}

/// When the old version releases the lock, it grants the waiters by its own rules.
#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn semaphore_keeps_limit_after_old_reader_or_mutex() {
    let old: &str = &last_release();
    let sqlite = TestDir::new();
    let server = PostgresServer::start();
    for url in [sqlite.url(), server.url()] {
        for first_options in [&["--shared"][..], &[]] {
            let dir = TestDir::new();
            let command = |program: &str, args: &[&str]| {
                let mut command = Command::new(program);
                command
                    .args(args)
                    .current_dir(dir.path(""))
                    .env("LEASEHOLD_URL", &url);
                command
            };
            let count = |field: &str| {
                let stdout = command(NEW_BINARY, &["inspect", "a", "--json"])
                    .output()
                    .unwrap()
                    .stdout;
                let lock: serde_json::Value = serde_json::from_slice(&stdout).unwrap();
                lock[field].as_array().unwrap().len()
            };
            let mut runs = Vec::new();
            let mut run = |program, options: &[&str], script| {
                let args = [&["run", "a"], options, &["--", "sh", "-c", script]].concat();
                runs.push(
                    dir.start_command(&format!("run{}", runs.len()), command(program, &args)),
                );
                wait_for("the claim", || {
                    (count("holders") + count("waiters") == runs.len()).then_some(())
                });
            };
            run(old, first_options, "until test -e go; do sleep 0.05; done");
            run(old, &["--shared"], "until test -e go; do sleep 0.05; done");
            for _ in 0..5 {
                run(
                    NEW_BINARY,
                    &["--permits", "1/2"],
                    "touch up; until test -e end; do sleep 0.05; done",
                );
            }

            std::fs::write(dir.path("go"), "").unwrap();
            wait_for_file(&dir.path("up"));

            assert!(count("waiters") >= 3, "{url} after {first_options:?}");
            std::fs::write(dir.path("end"), "").unwrap();
            assert!(runs.iter_mut().all(|run| run.wait().success()));
        }
    }
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn versions_share_a_busy_semaphore() {
    let old: &str = &last_release();
    let dir = TestDir::new();
    let redis = Server::start(&dir, &[]);
    let postgres = PostgresServer::start();
    let mysql = leasehold_testkit::mysql::MysqlServer::start();
    mysql.query("CREATE DATABASE IF NOT EXISTS leasehold");

    for (url, port) in [
        (redis.plain_url(), redis.port()),
        (postgres.url(), postgres.port()),
        (mysql.url("leasehold"), mysql.port()),
    ] {
        // A longer round trip makes the old client's writes the likeliest to fail.
        let proxy = Proxy::for_port(port);
        proxy.set_delay(Duration::from_millis(2));
        let distant_url = url.replace(&format!(":{port}"), &format!(":{}", proxy.port()));

        let old_agent = Agent::start_program(old, &dir, &distant_url);
        let new_agents = [(); 8].map(|()| Agent::start(&dir, &url));
        share_semaphore(old_agent, new_agents);
    }
}

/// The old client comes and goes, and once holds its permit for longer than the TTL.
fn share_semaphore(mut old_agent: Agent, new_agents: impl IntoIterator<Item = Agent>) {
    const PERMITS: usize = 4;
    const TTL: Duration = Duration::from_secs(8);
    const WORK: Duration = Duration::from_millis(20);

    let holders = AtomicUsize::new(0);
    let hold = &|agent: &mut Agent, work| {
        let grant =
            agent.acquire(json!({"name": "a", "permits": [1, PERMITS], "ttl_ms": TTL.as_millis()}));
        assert!(holders.fetch_add(1, Ordering::SeqCst) < PERMITS);
        thread::sleep(work);
        holders.fetch_sub(1, Ordering::SeqCst);
        assert!(agent.release(&grant), "a permit was lost");
    };

    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        for mut agent in new_agents {
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    hold(&mut agent, WORK);
                }
            });
        }

        let old_client = scope.spawn(move || {
            for work in [WORK, WORK, TTL + TTL / 4, WORK] {
                thread::sleep(WORK * 10);
                hold(&mut old_agent, work);
            }
        });
        let result = old_client.join();
        is_over.store(true, Ordering::Relaxed);
        result.unwrap();
    });
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn nested_run_joins_across_versions() {
    let old: &str = &last_release();
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);

    for (outer, inner, url) in [
        (old, NEW_BINARY, server.plain_url()),
        (NEW_BINARY, old, server.plain_url() + "/0"),
        (NEW_BINARY, old, server.plain_url()),
    ] {
        let mut run = Command::new(outer);
        run.args([
            "run", "a", "--", inner, "run", "a", "--wait", "0s", "--", "echo", "joined",
        ]);
        let output = run.env("LEASEHOLD_URL", url).output().unwrap();

        assert_eq!(output.stdout, b"joined\n", "{output:?}");
    }
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn versions_in_one_container_share_its_clock() {
    let old: &str = &last_release();
    const SCRIPT: &str = r#"eval "$("$0" acquire job)" && "$1" renew job --claim "$claim""#;
    Tool::UserNamespaces.require();

    for programs in [[old, NEW_BINARY], [NEW_BINARY, old]] {
        for offset in ["--boottime=0", "--boottime=86400", "--boottime=-60"] {
            let dir = TestDir::new();
            let mut container = dir.command("unshare", &["--map-root-user", "--time", "--fork"]);
            container.args([offset, "sh", "-c", SCRIPT]).args(programs);

            let output = container.output().unwrap();

            assert!(output.status.success(), "{offset}: {output:?}");
        }
    }
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn ticket_has_one_worker_across_versions() {
    let old: &str = &last_release();
    const HOUR_MS: u64 = 3_600_000;
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);

    for programs in [[old, NEW_BINARY], [NEW_BINARY, old]] {
        let [mut first, mut second] =
            programs.map(|program| Agent::start_program(program, &dir, &server.plain_url()));
        let reservation = second.acquire(json!({"name": "job", "ttl_ms": HOUR_MS}));
        let ticket = second.detach(&reservation, HOUR_MS);

        let attempt = first.resume_job(&ticket);
        assert_eq!(second.resume(&ticket)["busy"], true);

        first.release(&attempt);
        let retry = second.resume_job(&ticket);
        assert_eq!(retry["claim"], reservation["claim"]);
        assert!(second.finish_job(&retry) && first.is_free("job"));
    }
}

/// A login shell has `XDG_STATE_HOME`, and a cron job does not.
#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn versions_share_the_default_file() {
    let old: &str = &last_release();
    let users = [
        (old, true),
        (old, false),
        (NEW_BINARY, true),
        (NEW_BINARY, false),
    ];

    for first in users {
        for second in users {
            let dir = TestDir::new();
            let reserve = |(program, is_shell): (&str, bool)| {
                let args = ["acquire", "job", "--ttl", "10m", "--wait", "0s"];
                let mut command = dir.command(program, &args);
                command.env_remove("LEASEHOLD_URL");
                command.envs(is_shell.then(|| ("XDG_STATE_HOME", dir.path("state"))));
                code(&command.output().unwrap())
            };

            assert_eq!(reserve(first), 0);
            assert_eq!(reserve(second), 75, "{first:?}, {second:?}");
            assert_eq!(users.map(reserve), [75; 4], "{first:?}, {second:?}");
        }
    }
}

#[test]
#[ignore = "needs the last release: cargo xtask test --long mixed_fleet"]
fn holders_of_both_versions_keep_their_locks_through_a_flush() {
    let old: &str = &last_release();
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let mut agents =
        [old, NEW_BINARY].map(|program| Agent::start_program(program, &dir, &server.plain_url()));
    let grants = [0, 1].map(|index| agents[index].acquire(json!({"name": index.to_string()})));

    server.query("FLUSHALL");

    for program in [old, NEW_BINARY] {
        for name in ["0", "1"] {
            let mut run = dir.command(program, &["run", name, "--wait", "1s", "--", "true"]);
            let output = run.env("LEASEHOLD_URL", server.plain_url()).output();
            assert_ne!(code(&output.unwrap()), 0, "{program} got the lock {name}");
        }
    }
    for (agent, grant) in agents.iter_mut().zip(&grants) {
        assert!(agent.release(grant), "{grant}");
    }
}

/// Returns the path of the last release's binary.
fn last_release() -> String {
    std::env::var("LEASEHOLD_LAST_RELEASE").expect("`cargo xtask test --long` sets it")
}

fn take_turns(dir: &TestDir, url: &str) {
    let old = last_release();
    std::fs::write(dir.path("count"), "0").unwrap();
    let total = &AtomicUsize::new(0);

    let turns = thread::scope(|scope| {
        let binaries = [old.as_str(), NEW_BINARY];
        let workers = binaries.map(|program| {
            [(); WORKERS_PER_VERSION]
                .map(|()| scope.spawn(move || run_worker(program, dir, url, total)))
        });
        workers.map(|group| {
            group
                .map(|worker| worker.join().unwrap())
                .iter()
                .sum::<usize>()
        })
    });

    let counter: usize = dir.read("count").trim().parse().unwrap();
    assert_eq!(
        counter,
        turns[0] + turns[1],
        "two processes held the lock at once"
    );
    // The queue is FIFO, so each version gets about half of the turns.
    assert!(
        turns.iter().all(|count| count * 5 > counter),
        "turns of [old, new]: {turns:?}"
    );
}

/// Increments the counter until all turns are taken. Returns how many turns this worker took.
fn run_worker(program: &str, dir: &TestDir, url: &str, total: &AtomicUsize) -> usize {
    let mut own_turns = 0;
    while total.load(Ordering::Relaxed) < TOTAL_TURNS {
        let mut run = Command::new(program);
        run.args([
            "run", "count", "--quiet", "--wait", "5m", "--", "sh", "-c", INCREMENT,
        ])
        .current_dir(dir.path(""))
        .env("LEASEHOLD_URL", url)
        .stdin(Stdio::null());
        let output = run.output().unwrap();
        assert!(output.status.success(), "{program}: {output:?}");
        total.fetch_add(1, Ordering::Relaxed);
        own_turns += 1;
    }
    own_turns
}

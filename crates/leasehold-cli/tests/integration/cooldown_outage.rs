//! A job with a minimum hold time finishes while its store is down.

use crate::support::agent::Agent;
use crate::support::server::Server;
use crate::support::{Process, TestDir, wait_for, wait_for_file};
use leasehold::Client;
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

/// Longer than the retry period of a release that has no cooldown.
const RECOVERY_DELAY: Duration = Duration::from_secs(7);

const JOB: &str = "touch up; until test -e finish; do sleep 0.05; done";

const WARNING: &str = "the cooldown of cron may not have been stored";

/// A Redis server that keeps its data across a restart.
struct TestEnv {
    server: Server,
    dir: TestDir,
}

impl TestEnv {
    fn new() -> TestEnv {
        let dir = TestDir::new();
        let server = Server::start(&dir, &["--appendonly", "yes", "--appendfsync", "always"]);
        TestEnv { server, dir }
    }

    /// Starts a job, and waits until it has created the file `up`.
    fn start_job(&self, options: &[&str], job: &str) -> Process {
        let args = [
            "run",
            "cron",
            "--url",
            &self.server.plain_url(),
            "--min-hold",
            "15m",
            "-q",
        ];
        let run = self
            .dir
            .start("run", &[&args, options, &["--", "sh", "-c", job]].concat());
        wait_for_file(&self.dir.path("up"));
        run
    }

    fn finish_job(&self) {
        std::fs::write(self.dir.path("finish"), "").unwrap();
    }

    /// Calls `release` at the start of an outage.
    fn with_outage(&mut self, release: impl FnOnce(&TestEnv)) {
        self.server.kill();
        release(self);
        sleep(RECOVERY_DELAY);
        self.server.restart();
    }

    fn is_in_cooldown(&self) -> bool {
        let output = self.dir.output(&[
            "inspect",
            "cron",
            "--url",
            &self.server.plain_url(),
            "--json",
        ]);
        String::from_utf8_lossy(&output.stdout).contains("\"cooldown\"")
    }

    /// Starts an agent, and acquires the lock through it.
    fn start_agent(&self, ttl_ms: u64) -> (Process, impl FnMut() -> String + use<>) {
        let mut command = self
            .dir
            .leasehold(&["agent", "--url", &self.server.plain_url()]);
        let mut agent = Process(
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap(),
        );
        let mut lines = BufReader::new(agent.0.stdout.take().unwrap()).lines();
        let mut receive = move || lines.next().unwrap().unwrap();
        send(&mut agent, r#""id":1,"do":"hello","version":2"#);
        receive();
        let options = format!(r#""ttl_ms":{ttl_ms},"min_hold_ms":900000"#);
        send(
            &mut agent,
            &format!(r#""id":2,"do":"acquire","name":"cron",{options}"#),
        );
        assert!(receive().contains("token"));
        (agent, receive)
    }
}

fn send(agent: &mut Process, fields: &str) {
    writeln!(agent.0.stdin.as_mut().unwrap(), "{{{fields}}}").unwrap();
}

#[test]
fn run_stores_cooldown_after_restart() {
    let mut env = TestEnv::new();
    let mut run = env.start_job(&["--ttl", "60s"], JOB);

    env.with_outage(TestEnv::finish_job);

    assert!(run.wait().success() && env.is_in_cooldown());
    assert_eq!(env.dir.read("run.err"), "");
}

#[test]
fn quiet_run_warns_if_cooldown_is_not_stored() {
    let mut env = TestEnv::new();
    let mut run = env.start_job(&["--ttl", "10s"], JOB);

    env.server.kill();
    env.finish_job();

    run.wait();
    assert!(
        env.dir.read("run.err").contains(WARNING),
        "{}",
        env.dir.read("run.err")
    );
}

#[test]
fn signal_during_release_warns_of_each_cooldown() {
    let mut env = TestEnv::new();
    let mut run = env.start_job(&["other", "--ttl", "10m"], &format!("trap '' TERM; {JOB}"));
    env.server.kill();
    env.finish_job();

    wait_for("the run to exit", || {
        run.signal("TERM");
        run.has_exited().then_some(())
    });

    let stderr = env.dir.read("run.err");
    assert!(
        stderr.contains(WARNING) && stderr.contains("cooldown of other"),
        "{stderr}"
    );
}

#[test]
fn keeper_stores_cooldown_of_killed_run() {
    let mut env = TestEnv::new();
    // The job exits, but its background process keeps the lock held.
    let job = "(while kill -0 $$; do sleep 0.05; done; touch up; sleep 300) & exit 0";
    let run = env.start_job(&["--ttl", "60s", "--wait-tree"], job);

    env.with_outage(|_| run.signal("KILL"));

    wait_for("the cooldown", || env.is_in_cooldown().then_some(()));
}

#[test]
fn agent_stores_cooldown_after_client_exits() {
    let mut env = TestEnv::new();
    let (mut agent, _receive) = env.start_agent(60_000);

    env.with_outage(|_| {
        send(&mut agent, r#""id":3,"do":"release","hold":2"#);
        drop(agent.0.stdin.take());
    });

    agent.wait();
    assert!(env.is_in_cooldown());
}

#[test]
fn agent_warns_if_cooldown_is_not_stored() {
    let mut env = TestEnv::new();
    let (mut agent, mut receive) = env.start_agent(10_000);

    env.server.kill();
    send(&mut agent, r#""id":3,"do":"release","hold":2"#);

    let response = receive();
    assert!(response.contains(WARNING), "{response}");
}

#[test]
fn shutdown_stores_cooldown_of_dropped_guard() {
    let mut env = TestEnv::new();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let client = runtime
        .block_on(Client::connect(&env.server.plain_url()))
        .unwrap();
    let lock = client
        .mutex("cron")
        .unwrap()
        .ttl(RECOVERY_DELAY * 10)
        .min_hold(RECOVERY_DELAY * 100);
    let guard = runtime.block_on(lock.acquire()).unwrap();
    let mut shutdown = None;

    env.with_outage(|_| {
        drop(guard);
        shutdown = Some(std::thread::spawn(move || {
            runtime.block_on(client.shutdown())
        }));
    });

    shutdown.unwrap().join().unwrap();
    assert!(env.is_in_cooldown());
}

#[test]
fn run_warns_about_cooldown_only_with_fallback() {
    let TestEnv { server, dir } = TestEnv::new();

    for (options, warns) in [
        ("a --fallback local-unsafe --min-hold 1m", true),
        ("b --fallback local-unsafe --lock-delay 1m", true),
        ("c --fallback local-unsafe --min-hold 0s", false),
        ("d --min-hold 1m --lock-delay 1m", false),
    ] {
        let line = format!("run {options} --url {} -- true", server.plain_url());
        let output = dir.output(&Vec::from_iter(line.split(' ')));

        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
        assert_eq!(
            stderr.matches("can run twice").count(),
            usize::from(warns),
            "{options}"
        );
    }
}

#[test]
fn agent_warns_once_about_cooldown_with_fallback() {
    let TestEnv { server, dir } = TestEnv::new();
    let agent = Agent::start(&dir, &server.plain_url());
    let mut client = agent.connect(json!({"fallback": "local-unsafe"}));

    let warns = [("a", 0), ("b", 1000), ("c", 1000)].map(|(name, min_hold_ms)| {
        let grant = client.acquire(json!({"name": name, "min_hold_ms": min_hold_ms}));
        grant["warnings"].to_string().contains("can run twice")
    });

    assert_eq!(warns, [false, true, false]);
}

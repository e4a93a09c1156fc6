//! The CLI on Redlock: all commands, and the checks of `doctor` for each server.

use crate::support::server::Server;
use crate::support::{TestDir, code, err, out, wait_for};
use serde_json::Value;
use std::process::{Command, Output};

struct TestEnv {
    dir: TestDir,
    servers: Vec<Server>,
}

impl TestEnv {
    fn new() -> TestEnv {
        TestEnv::with_servers(3)
    }

    fn with_servers(count: usize) -> TestEnv {
        let dir = TestDir::new();
        let servers = (0..count).map(|_| Server::start(&dir, &[])).collect();
        TestEnv { dir, servers }
    }

    fn url(&self) -> String {
        let hosts: Vec<String> = self
            .servers
            .iter()
            .map(|server| format!("127.0.0.1:{}", server.port()))
            .collect();
        format!("redlock://{}", hosts.join(","))
    }

    fn leasehold(&self, args: &[&str]) -> Command {
        let mut command = self.dir.leasehold(args);
        command.env("LEASEHOLD_URL", self.url());
        command
    }

    fn output(&self, args: &[&str]) -> Output {
        self.leasehold(args).output().unwrap()
    }

    fn json(&self, args: &[&str]) -> Value {
        let output = self.output(args);
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }
}

#[test]
fn run_holds_lock_and_second_run_waits() {
    let env = TestEnv::new();
    let mut holder = env.dir.start_command(
        "holder",
        env.leasehold(&[
            "run",
            "a",
            "--",
            "sh",
            "-c",
            "touch began; until test -e go; do sleep 0.05; done; sleep 1",
        ]),
    );
    crate::support::wait_for_file(&env.dir.path("began"));

    assert_eq!(
        code(&env.output(&["run", "a", "--wait", "0s", "--", "true"])),
        75
    );
    std::fs::write(env.dir.path("go"), "").unwrap();
    let waiter = env.output(&["run", "a", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN"]);

    assert!(holder.wait().success());
    assert_eq!(code(&waiter), 0, "{waiter:?}");
    assert!(
        out(&waiter).trim().parse::<u64>().unwrap() > 1_000_000_000_000_000,
        "{waiter:?}"
    );
}

#[test]
fn detached_hold_is_listed_renewed_and_released() {
    let env = TestEnv::new();
    let acquired = env.json(&["acquire", "a", "--json"]);
    let claim = acquired["claim"].as_str().unwrap();

    let lock = env.json(&["inspect", "a", "--json"]);
    assert_eq!(
        (&lock["holders"][0]["claim"], &lock["holders"][0]["token"]),
        (&acquired["claim"], &acquired["token"]),
        "{lock}"
    );
    let listed = wait_for("the list", || {
        Some(env.json(&["list", "--json"])).filter(|list| list.to_string().contains(claim))
    });
    assert!(listed.to_string().contains("detached"), "{listed}");
    let renewed = env.output(&["renew", "a", "--claim", claim]);
    assert_eq!(code(&renewed), 0, "{renewed:?}");
    let released = env.output(&["release", "a", "--claim", claim]);
    assert_eq!(code(&released), 0, "{released:?}");
    assert!(
        env.json(&["inspect", "a", "--json"])["holders"]
            .as_array()
            .unwrap()
            .is_empty()
    );
}

#[test]
fn force_release_terminates_command() {
    let env = TestEnv::new();
    let mut holder = env.dir.start_command(
        "holder",
        env.leasehold(&["run", "a", "--", "sh", "-c", "touch began; sleep 60"]),
    );
    crate::support::wait_for_file(&env.dir.path("began"));

    let forced = env.output(&["release", "a", "--force"]);

    assert_eq!(code(&forced), 0, "{forced:?}");
    assert_eq!(
        holder.wait().code(),
        Some(70),
        "{}",
        env.dir.read("holder.err")
    );
}

#[test]
fn doctor_names_server_that_does_not_vote() {
    let mut env = TestEnv::new();
    assert_eq!(code(&env.output(&["list"])), 0);
    let healthy = env.json(&["doctor", "--json"]);
    let votes = |report: &Value| {
        let checks = report["checks"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|check| check["id"] == "redlock.vote");
        checks
            .map(|check| check["severity"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(votes(&healthy), ["ok", "ok", "ok"], "{healthy}");

    env.servers[1].kill();
    let address = format!("127.0.0.1:{}", env.servers[1].port());
    let output = env.output(&["doctor"]);
    assert!(
        out(&output).contains(&format!("{address} does not vote")),
        "{}{}",
        out(&output),
        err(&output)
    );

    env.servers[2].kill();
    assert_eq!(
        votes(&env.json(&["doctor", "--json"])),
        ["ok", "danger", "danger"]
    );
}

#[test]
fn four_servers_survive_one_failure_and_doctor_suggests_three() {
    let mut env = TestEnv::with_servers(4);
    assert_eq!(code(&env.output(&["run", "a", "--", "true"])), 0);
    let report = env.json(&["doctor", "--json"]);
    let even = report["checks"]
        .as_array()
        .unwrap()
        .iter()
        .find(|check| check["id"] == "redlock.even");
    assert!(
        even.is_some_and(|check| check["title"]
            .as_str()
            .unwrap()
            .contains("no more failures than 3")),
        "{report}"
    );

    env.servers[0].kill();
    assert_eq!(code(&env.output(&["run", "a", "--", "true"])), 0);
    env.servers[1].kill();
    assert_eq!(
        code(&env.output(&["run", "a", "--wait", "0s", "--", "true"])),
        69
    );
}

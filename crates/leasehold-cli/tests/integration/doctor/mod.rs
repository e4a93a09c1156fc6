//! `leasehold doctor`: its findings on real servers and files, and the effect of its remedies.

mod clocks;
mod databases;
mod files;
mod keys;
mod lifecycle;
mod output;
mod permissions;
mod products;
mod replication;
mod settings;
mod topology;
mod unhealthy;
mod urls;

use crate::support::server::Server;
use crate::support::{TestDir, code, err, out};
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::{Command, Output};

struct TestEnv {
    dir: TestDir,
    server: Server,
}

impl TestEnv {
    fn new(options: &[&str]) -> TestEnv {
        let dir = TestDir::new();
        let server = Server::start(&dir, options);
        TestEnv { dir, server }
    }

    fn doctor(&self, args: &[&str]) -> Output {
        doctor_at(&self.dir, &self.server.plain_url(), args)
    }

    fn report(&self) -> Report {
        Report::parse(&self.doctor(&["--json"]))
    }

    fn report_as(&self, user: &str) -> Report {
        let url = self.server.plain_url().replace("//", &format!("//{user}@"));
        Report::parse(&doctor_at(&self.dir, &url, &["--json"]))
    }
}

const HEALTHY_CONFIG: [&str; 2] = ["--appendonly", "yes"];

fn doctor_at(dir: &TestDir, url: &str, args: &[&str]) -> Output {
    let mut command = dir.leasehold(&["doctor"]);
    command
        .args(args)
        .env("LEASEHOLD_URL", url)
        .output()
        .unwrap()
}

/// The output of `--json`.
struct Report {
    code: i32,
    json: Value,
}

impl Report {
    fn parse(output: &Output) -> Report {
        let json: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(json["exit_code"], code(output));
        Report {
            code: code(output),
            json,
        }
    }

    fn check(&self, id: &str) -> &Value {
        let checks = self.json["checks"].as_array().unwrap();
        checks
            .iter()
            .find(|check| check["id"] == id)
            .unwrap_or_else(|| panic!("{id} is not in {}", self.json))
    }

    fn severity(&self, id: &str) -> &str {
        self.check(id)["severity"].as_str().unwrap()
    }

    fn remedy(&self, id: &str) -> &str {
        self.check(id)["do"]
            .as_str()
            .unwrap_or_else(|| panic!("{}", self.check(id)))
    }

    fn ids(&self) -> BTreeSet<String> {
        self.json["checks"]
            .as_array()
            .unwrap()
            .iter()
            .map(|check| check["id"].as_str().unwrap().to_owned())
            .collect()
    }

    /// Returns the ids of warnings and dangers, except those that this host or its load may cause.
    fn problems(&self) -> Vec<&str> {
        let is_problem =
            |check: &&Value| check["severity"] == "warning" || check["severity"] == "danger";
        let ids = self.json["checks"]
            .as_array()
            .unwrap()
            .iter()
            .filter(is_problem)
            .map(|check| check["id"].as_str().unwrap());
        ids.filter(|id| !id.starts_with("host.") && !["redis.latency", "redis.slow"].contains(id))
            .collect()
    }
}

fn run_remedy(script: &str) {
    let output = Command::new("sh").args(["-c", script]).output().unwrap();
    let printed = format!("{}{}", out(&output), err(&output));
    assert!(
        output.status.success() && !printed.contains("ERR") && !printed.contains("NOPERM"),
        "{script}: {printed}"
    );
}

//! Runs `leasehold verify`, and starts the Redis deployments that its tests need.

use super::{Process, TestDir, wait_for};
use leasehold_testkit::process::free_port;
use leasehold_testkit::redis::RedisServer;
use serde_json::Value;
use std::os::unix::process::CommandExt;

/// A run of `verify` that lasts until it is stopped, so that a test need not race against its end.
pub struct OpenRun {
    process: Process,
    dir: TestDir,
}

impl OpenRun {
    /// Starts the run in its own process group, and waits until a worker holds a lock.
    pub fn start(store: &[&str], options: &[&str]) -> OpenRun {
        let dir = TestDir::new();
        let args = [&["verify", "--seconds", "3600"], store, options].concat();
        let mut command = dir.leasehold(&args);
        if let Ok(seed) = std::env::var("LEASEHOLD_SEED") {
            command.args(["--seed", &seed]);
        }
        command.process_group(0);
        let mut process = dir.start_command("verify", command);

        wait_for("a worker to hold a lock", || {
            assert!(!process.has_exited(), "{}", dir.read("verify.err"));
            let is_worker = |pid: i64| pid != i64::from(process.pid());
            let locks = list(&dir, store)?;
            let mut pids = locks.iter().map(|lock| lock["holders"][0]["pid"].as_i64());
            pids.any(|pid| pid.is_some_and(is_worker)).then_some(())
        });
        OpenRun { process, dir }
    }

    /// Sends a signal to the supervisor and its workers, as a terminal does.
    pub fn signal_group(&self, signal: &str) {
        super::send_signal(-self.process.pid(), signal);
    }

    /// Ends the load as Ctrl-C does, and returns the exit code and the output.
    pub fn stop(mut self) -> (i32, String) {
        self.signal_group("INT");
        let status = self.process.0.wait().unwrap();
        let stderr = self.dir.read("verify.err");
        let code = status.code().unwrap_or_else(|| panic!("{status} {stderr}"));
        (code, self.dir.read("verify.out"))
    }

    /// Like [`OpenRun::stop`], for a run with `--json` that must not find anything.
    pub fn stop_without_violation(self) -> Value {
        let (code, stdout) = self.stop();
        assert_no_violation(code, &stdout)
    }
}

/// Returns the output of `list --json`, unless the store did not respond in time.
pub fn list(dir: &TestDir, store: &[&str]) -> Option<Vec<Value>> {
    let output = dir.output(&[&["list", "--json"], store].concat());
    serde_json::from_slice(&output.stdout).ok()
}

/// Asserts that a run has passed, unless a slow machine made too few grants. Returns its report.
pub fn assert_no_violation(code: i32, stdout: &str) -> Value {
    let report: Value = serde_json::from_str(stdout).unwrap_or_else(|_| panic!("exit code {code}"));
    let grants = report["grants"].as_u64().unwrap();
    println!("{report}");

    assert!(grants > 0);
    if grants >= report["min_grants"].as_u64().unwrap() {
        assert_eq!((code, &report["verdict"]), (0, &"passed".into()));
    } else {
        let reason = report["inconclusive_because"].as_str().unwrap();
        assert!(code == 2 && reason.starts_with("only "), "{reason}");
    }
    report
}

/// Returns the result of each check, in the order of the report.
pub fn check_results(report: &Value) -> Vec<&str> {
    let checks = report["checks"].as_array().unwrap().iter();
    checks
        .map(|check| check["result"].as_str().unwrap())
        .collect()
}

/// Starts a Redis Cluster whose only node has all slots.
pub fn start_cluster(options: &[&str]) -> (RedisServer, String) {
    let bus = free_port().to_string();
    let cluster = ["--cluster-enabled", "yes", "--cluster-port", &bus];
    let address = ["--cluster-announce-ip", "127.0.0.1"];
    let node = RedisServer::start_with(&[&cluster[..], &address, options].concat());

    node.send_inline("CLUSTER ADDSLOTSRANGE 0 16383").unwrap();
    wait_for("the cluster", || {
        let info = node.send_inline("CLUSTER INFO").unwrap();
        info.contains("cluster_state:ok").then_some(())
    });

    let url = format!("redis+cluster://127.0.0.1:{}", node.port());
    (node, url)
}

/// Starts three servers for Redlock.
pub fn start_redlock() -> ([RedisServer; 3], String) {
    let servers = [(); 3].map(|()| RedisServer::start());
    let hosts = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port()));
    (servers, format!("redlock://{}", hosts.join(",")))
}

//! After a loss of data, a restored hold goes on, and one that is gone is not shown as released.

use super::{VIEWPORT, terminate};
use crate::support::browser::Browser;
use crate::support::metrics::ServeProcess;
use crate::support::verify::start_cluster;
use crate::support::{Process, TestDir, code, wait_for};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::process::free_port;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::sentinel::Deployment;
use serde_json::{Value, json};
use std::time::Duration;

/// A store whose clients have recoveries, and its `serve`.
struct Scenario {
    serve: ServeProcess,
    url: String,
    dir: TestDir,
}

impl Scenario {
    fn new(url: &str) -> Scenario {
        Scenario::with_serve_url(url, url)
    }

    fn with_serve_url(url: &str, serve_url: &str) -> Scenario {
        let dir = TestDir::new();
        Scenario {
            serve: ServeProcess::start(&dir, dir.leasehold(&["serve", "--url", serve_url])),
            url: url.to_owned(),
            dir,
        }
    }

    /// Starts a job, and waits until `serve` has seen it.
    fn start_job(&self, name: &str, url: &str) -> Process {
        let args = ["run", name, "--url", url, "--ttl", "5m"];
        let job = (self.dir).start(name, &[&args[..], &["--", "sleep", "300"]].concat());
        self.wait_until_seen(name);
        job
    }

    fn acquire(&self, name: &str) {
        self.execute(&["acquire", name, "--url", &self.url, "--ttl", "1h"]);
        self.wait_until_seen(name);
    }

    fn ping(&self) {
        self.execute(&["run", "ping", "--url", &self.url, "--", "true"]);
    }

    fn execute(&self, args: &[&str]) {
        let output = self.dir.output(args);
        assert_eq!(code(&output), 0, "{output:?}");
    }

    fn wait_until_seen(&self, name: &str) {
        wait_for(name, || {
            let event = self.serve.event(&format!("search={name}"));
            event["view"]["rows"][0]["holders"][0]["token"]
                .as_str()
                .map(drop)
        });
    }

    /// Waits for the result of a poll that begins after this call.
    fn wait_for_poll(&self) {
        let store = || self.serve.event("")["store"].take();
        let now = store()["now"].as_u64().unwrap();
        wait_for("a later poll", || {
            let store = store();
            (store["seen"].as_u64()? - store["took"].as_u64()? > now).then_some(())
        });
    }

    fn lock(&self, name: &str) -> Value {
        self.serve.event(&format!("lock={name}"))["view"].take()
    }

    /// Waits until `serve` has found the loss, while no holder can restore its lock.
    fn expect_pending(&self, name: &str) {
        wait_for("the recovery", || {
            self.serve.event("")["store"]["recovering_since"].as_u64()
        });
        let lock = self.lock(name);
        assert_eq!(lock["holders"][0]["restore"], "pending", "{lock}");
        assert_eq!(lock["past"], json!([]));
    }

    /// Waits until a recovery is over, and returns the text of its event, which must be the only one.
    fn wait_for_summary(&self) -> String {
        let recoveries = wait_for("the end of the recovery", || {
            let mut view = self.serve.event("")["view"].take();
            let mut events = std::mem::take(view["troubles"].as_array_mut()?);
            events.retain(|event| event["kind"] == "recovery");
            (events.first()?["is_now"] == false).then_some(events)
        });
        assert_eq!(recoveries.len(), 1, "{recoveries:?}");
        recoveries[0]["text"].as_str().unwrap().to_owned()
    }

    /// Returns the metrics for the losses with the data, all losses, and the unknown endings.
    fn counts(&self) -> [f64; 3] {
        let metrics = self.serve.metrics();
        let with_data = metrics.find("leasehold_store_losses_total", Some(("cause", "data_loss")));
        [
            with_data.unwrap(),
            metrics.get("leasehold_store_ran_out_total"),
            metrics.get("leasehold_store_unknown_endings_total"),
        ]
    }

    /// Asserts that a lock still has the hold that began at `from`, and never had another.
    fn assert_one_hold(&self, name: &str, from: &Value) {
        let lock = self.lock(name);
        let holder = &lock["holders"][0];
        assert_eq!((&holder["from"], &holder["restore"]), (from, &Value::Null));
        assert_eq!(lock["past"], json!([]), "{lock}");
    }

    /// Holds the lock `job` with a process and `deploy` without one, while `lose_data` runs.
    fn check_loss(&self, lose_data: impl FnOnce(&Process)) {
        let mut job = self.start_job("job", &self.url);
        self.acquire("deploy");
        let from = self.lock("job")["holders"][0]["from"].take();

        lose_data(&job);

        // The metrics need no open dashboard, which would make the polls more frequent.
        wait_for("the loss", || (self.counts()[0] > 0.0).then_some(()));
        assert_eq!(
            self.wait_for_summary(),
            "the store lost its data; 1 of 2 locks restored"
        );
        self.assert_one_hold("job", &from);
        let deploy = &self.lock("deploy")["past"][0];
        assert_eq!([&deploy["end"], &deploy["cause"]], ["lost", "data_loss"]);
        assert_eq!(self.counts(), [1.0, 1.0, 0.0]);
        assert!(!job.has_exited(), "{}", self.dir.read("job.err"));
        terminate(job);
    }

    fn open(&self, fragment: &str) -> Browser {
        let mut browser = Browser::start(&self.dir, VIEWPORT);
        browser.open(&format!("http://{}/#{fragment}", self.serve.address));
        browser.expect(&["Live"]);
        browser
    }
}

#[test]
fn flush_and_empty_restart_raise_no_alert_for_restored_locks() {
    let mut redis = RedisServer::start();
    let distance = Proxy::for_port(redis.port());
    distance.set_delay(Duration::from_millis(20));
    let scenario = Scenario::new(&redis.plain_url());
    let jobs = ["backup", "report"].map(|name| scenario.start_job(name, &distance.plain_url()));
    let from = scenario.lock("backup")["holders"][0]["from"].take();
    // The page of a lock also inspects it at once, when the flush removes it.
    let mut browser = scenario.open("lock=backup");

    redis.send_inline("FLUSHALL").unwrap();

    assert!(
        scenario
            .wait_for_summary()
            .ends_with("2 of 2 locks restored")
    );
    browser.evaluate("location.hash = ''");
    browser.expect_in("#events", &["Recovery Completed", "lost its data; 2 of 2"]);

    distance.reject_connections(true);
    redis.kill();
    redis.restart();

    browser.expect_in("#recovery", &["A recovery has been under way since"]);
    browser.expect_in("#locks tr", &["backup", "Recovering"]);
    browser.expect(&[
        "Held 2",
        "Recovery Under way",
        "0 of 2 locks restored so far",
    ]);
    distance.reject_connections(false);
    browser.wait_until("document.getElementById('recovery').hidden");

    let events = "[...document.querySelectorAll('#events .event:has(.amber) p')].map((it) => it.textContent)";
    let summary = "the store lost its data; 2 of 2 locks restored";
    assert_eq!(browser.evaluate(events), json!([summary, summary]));
    browser.expect(&["Held 2", "Lost or revoked 0"]);
    scenario.assert_one_hold("backup", &from);
    assert_eq!(scenario.counts(), [0.0; 3]);
    assert_eq!(browser.errors, Vec::<String>::new());
    jobs.into_iter().for_each(terminate);
}

#[test]
fn detached_hold_is_lost_although_another_was_restored() {
    let redis = RedisServer::start();
    let scenario = Scenario::new(&redis.plain_url());

    scenario.check_loss(|_| {
        redis.send_inline("FLUSHDB").unwrap();
        scenario.ping();
    });

    let mut browser = scenario.open("lock=deploy");
    browser.expect_in("#past tr", &["Lost (data loss)"]);
}

#[test]
fn release_beside_a_flush_of_another_database_is_no_loss() {
    let redis = RedisServer::start();
    let scenario = Scenario::new(&redis.plain_url());
    let job = scenario.start_job("job", &scenario.url);
    scenario.acquire("deploy");
    let claim = scenario.lock("deploy")["holders"][0]["claim"].take();
    let release = ["release", "deploy", "--claim", claim.as_str().unwrap()];

    redis.send_inline("SELECT 1\r\nFLUSHDB").unwrap();
    scenario.execute(&[&release[..], &["--url", &scenario.url]].concat());

    scenario.wait_for_poll();
    let event = scenario.serve.event("");
    assert_eq!(event["store"]["recovering_since"], Value::Null);
    let events = event["view"]["troubles"].as_array().unwrap();
    assert!(events.iter().all(|it| it["kind"] != "recovery"), "{event}");
    assert_eq!(scenario.counts()[0], 0.0);
    terminate(job);
}

#[test]
fn holder_that_misses_the_recovery_counts_as_a_loss() {
    let redis = RedisServer::start();
    let scenario = Scenario::new(&redis.plain_url());
    let job = scenario.start_job("job", &scenario.url);

    job.signal("STOP");
    redis.send_inline("FLUSHALL").unwrap();
    scenario.expect_pending("job");
    std::thread::sleep(Duration::from_secs(2));
    scenario.wait_for_poll();
    scenario.ping();

    assert!(
        scenario
            .wait_for_summary()
            .ends_with("0 of 1 lock restored")
    );
    assert_eq!(scenario.counts(), [1.0, 1.0, 0.0]);
    job.signal("CONT");
    terminate(job);
}

#[test]
fn sentinel_failover_waits_for_a_holder_that_is_late() {
    let mut deployment = Deployment::start(1);
    let scenario = Scenario::new(&deployment.plain_url());

    scenario.check_loss(|job| {
        job.signal("STOP");
        let [primary, replica] = &mut deployment.servers[..] else {
            unreachable!("there is one replica");
        };
        let empty = "CONFIG SET replica-read-only no\r\nFLUSHALL";
        replica.send_inline(empty).unwrap();
        primary.kill();

        scenario.expect_pending("job");
        job.signal("CONT");
    });
}

#[test]
fn flush_of_a_cluster_is_one_recovery() {
    let (node, url) = start_cluster(&[]);
    let scenario = Scenario::new(&url);

    scenario.check_loss(|_| {
        node.send_inline("FLUSHALL").unwrap();
        scenario.ping();
    });
}

#[test]
fn flush_of_one_node_loses_only_the_locks_on_it() {
    let (nodes, url) = start_two_nodes();
    let scenario = Scenario::new(&url);
    let [near, far] = [0, 1].map(|node| {
        let mut names = ('a'..='z').map(|letter| format!("deploy-{letter}"));
        let slot = |name: &str| nodes[0].query::<u16>(&["CLUSTER", "KEYSLOT", name]);
        let name = names.find(|name| slot(&format!("leasehold:{name}")) / 8192 == node);
        name.unwrap()
    });
    scenario.acquire(&near);
    scenario.acquire(&far);
    let from = scenario.lock(&far)["holders"][0]["from"].take();

    // This node also has the registries, so no listing has the other node's lock any more.
    nodes[0].send_inline("FLUSHALL").unwrap();

    assert_eq!(
        scenario.wait_for_summary(),
        "the store lost its data; 0 of 1 lock restored"
    );
    scenario.wait_for_poll();
    assert_eq!(scenario.lock(&near)["past"][0]["end"], "lost");
    scenario.assert_one_hold(&far, &from);
}

/// Starts a Cluster whose first node has the lower half of the slots.
fn start_two_nodes() -> ([RedisServer; 2], String) {
    let buses = [(); 2].map(|()| free_port().to_string());
    let nodes = buses.each_ref().map(|bus| {
        let cluster = ["--cluster-enabled", "yes", "--cluster-port", bus];
        RedisServer::start_with(&[&cluster[..], &["--cluster-announce-ip", "127.0.0.1"]].concat())
    });

    let meet = format!("CLUSTER MEET 127.0.0.1 {} {}", nodes[1].port(), buses[1]);
    nodes[0]
        .send_inline("CLUSTER ADDSLOTSRANGE 0 8191")
        .unwrap();
    nodes[1]
        .send_inline("CLUSTER ADDSLOTSRANGE 8192 16383")
        .unwrap();
    nodes[0].send_inline(&meet).unwrap();
    wait_for("the cluster", || {
        let is_ready = |node: &RedisServer| {
            let info = node.send_inline("CLUSTER INFO").unwrap();
            info.contains("cluster_state:ok")
        };
        nodes.iter().all(is_ready).then_some(())
    });

    let url = format!("redis+cluster://127.0.0.1:{}", nodes[0].port());
    (nodes, url)
}

/// Checks a failover to a standby that lacks both locks. `around` gets the job, the proxy that only
/// `serve` uses, and the failover.
fn check_postgres_failover(around: impl FnOnce(&Scenario, &Process, &Proxy, &dyn Fn())) {
    let primary = PostgresServer::start();
    let proxy = Proxy::for_port(primary.port());
    let serve_proxy = Proxy::for_port(proxy.port());
    let [url, serve_url] = [&proxy, &serve_proxy]
        .map(|it| (primary.url()).replace(&primary.port().to_string(), &it.port().to_string()));
    let scenario = Scenario::with_serve_url(&url, &serve_url);
    scenario.ping();
    let standby = primary.start_standby("standby");
    standby.stop_replication();

    scenario.check_loss(|job| {
        around(&scenario, job, &serve_proxy, &|| {
            standby.query("SELECT pg_promote()");
            proxy.redirect_to(standby.port());
            proxy.reset_connections();
        });
    });
}

#[test]
fn postgres_failover_waits_for_a_holder_that_is_late() {
    check_postgres_failover(|scenario, job, _, fail_over| {
        job.signal("STOP");
        fail_over();
        scenario.expect_pending("job");
        job.signal("CONT");
    });
}

#[test]
fn postgres_failover_is_noticed_after_its_recovery() {
    check_postgres_failover(|scenario, _, serve_proxy, fail_over| {
        serve_proxy.reject_connections(true);
        serve_proxy.reset_connections();
        wait_for("the outage", || {
            scenario.serve.event("")["store"]["down_since"].as_u64()
        });

        // Only a restore that is clearly later than the last poll proves the loss.
        std::thread::sleep(Duration::from_millis(500));
        fail_over();
        scenario.ping();
        serve_proxy.reject_connections(false);
    });
}

#[test]
fn mysql_failover_waits_for_a_holder_that_is_late() {
    let primary = MysqlServer::start_with(&["--log-bin", "--server-id=1"]);
    let replica = primary.start_replica();
    primary.query("CREATE DATABASE app");
    let proxy = Proxy::for_port(primary.port());
    let url = (primary.url("app")).replace(&primary.port().to_string(), &proxy.port().to_string());
    let scenario = Scenario::new(&url);
    scenario.ping();
    primary.query("CREATE TABLE app.marker (id int PRIMARY KEY)");
    wait_for("the replica", || {
        let tables = "SELECT count(*) FROM information_schema.tables WHERE table_name = 'marker'";
        (replica.query(tables) == ["1"]).then_some(())
    });
    replica.stop_replication();

    scenario.check_loss(|job| {
        job.signal("STOP");
        replica.query("SET GLOBAL read_only = 0");
        proxy.redirect_to(replica.port());
        proxy.reset_connections();
        scenario.expect_pending("job");
        job.signal("CONT");
    });
}

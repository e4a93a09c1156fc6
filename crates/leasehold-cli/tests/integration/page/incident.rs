//! A staged incident: the dashboard shows each loss, the deadlock and the length of the outage.

use super::{TestEnv, open_dashboard, terminate};
use crate::support::browser::Browser;
use crate::support::metrics::ServeProcess;
use crate::support::{Process, children, send_signal, wait_for};
use serde_json::json;
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The TTL of the job whose lease expires during the outage.
const SHORT_TTL: Duration = Duration::from_secs(10);

/// A store, its dashboard, and the jobs that run until the test finishes.
struct Scenario {
    browser: Browser,
    serve: ServeProcess,
    jobs: Vec<Process>,
    env: TestEnv,
}

#[test]
fn dashboard_shows_each_loss_deadlock_and_outage() {
    let env = TestEnv::new();
    let serve = env.serve(&["--history", "history.json"]);
    let mut scenario = Scenario {
        browser: open_dashboard(&env, &serve),
        serve,
        jobs: Vec::new(),
        env,
    };

    let mut flushed = scenario.flush_store();
    scenario.start_deadlock();
    scenario.start_healthy_jobs();
    scenario.force_release();
    scenario.crash_leader();
    scenario.expect_deadlock();
    assert_eq!(flushed.wait().code(), Some(70));
    scenario.cause_outage();
    scenario.expect_deadlock();

    scenario.browser.expect(&[
        "Semaphore 5/5",
        "Read-write 3 readers",
        "Lost or revoked 5 in the last hour",
    ]);
    let title = scenario.browser.evaluate("document.title");
    assert!(
        title
            .as_str()
            .unwrap()
            .starts_with("⚠ Deadlock · 5 lost or revoked · "),
        "{title}"
    );
    let has_marks =
        "['.lost', '.outage', '.curve'].map((it) => !!document.querySelector('#chart ' + it))";
    assert_eq!(
        scenario.browser.evaluate(has_marks),
        json!([true, true, true])
    );
    scenario.browser.screenshot("dashboard", "light");
    scenario.expect_metrics();
    scenario.expect_timeline();
    assert_eq!(scenario.browser.errors, Vec::<String>::new());
    scenario.expect_history_after_restart();
    scenario.jobs.into_iter().for_each(terminate);
}

impl Scenario {
    /// Starts a labelled `leasehold` command that sleeps under its lock.
    fn start(&self, label: &str, args: &str) -> Process {
        let args = format!("{args} --label {label} -- sleep 600");
        self.env.start(label, &args.split(' ').collect::<Vec<_>>())
    }

    /// Like `start`, but waits until the dashboard shows the holder.
    fn hold(&mut self, label: &str, args: &str) -> Process {
        let holder = self.start(label, args);
        self.browser.expect_in("#locks", &[label]);
        holder
    }

    fn flush_store(&mut self) -> Process {
        let holder = self.hold("importer-1", "run import:orders");
        // In a busy store, a new client restores the token counter before `serve` sees it missing.
        self.env
            .redis
            .query("FLUSHALL\r\nSET \"leasehold:\\x01token\" 1");
        self.browser
            .expect_in("#events .event", &["Lost import:orders", "lost its data"]);
        holder
    }

    /// Two runs hold one lock each, and a nested run of each waits for the other's lock. Their
    /// timeouts keep the cycle from ending with a victim.
    fn start_deadlock(&mut self) {
        let script = r#"until [ -e go ]; do sleep 0.2; done; exec "$LEASEHOLD" run "$0" --wait 1h -- sleep 600"#;
        for (label, first, second) in [
            ("billing-1", "account:17", "account:42"),
            ("billing-2", "account:42", "account:17"),
        ] {
            let args = [
                "run", first, "--ttl", "5m", "--label", label, "--", "sh", "-c", script, second,
            ];
            self.jobs.push(self.env.start(label, &args));
            self.browser.expect_in("#locks", &[label]);
        }
        fs::write(self.env.dir.path("go"), "").unwrap();
    }

    fn start_healthy_jobs(&mut self) {
        for (n, permits) in [(1, "3/5"), (2, "2/5"), (3, "3/5"), (4, "3/5")] {
            let args = format!("run transcode --ttl 5m --permits {permits}");
            self.jobs.push(self.start(&format!("encoder-{n}"), &args));
            self.browser.expect(&[if n == 1 { "3/5" } else { "5/5" }]);
        }
        for n in 1..=3 {
            self.jobs
                .push(self.start(&format!("search-{n}"), "run catalog --ttl 5m --shared"));
        }
    }

    fn force_release(&mut self) {
        let mut holder = self.hold("ci-7", "run deploy:web");
        assert!(
            self.env
                .start("force", &["release", "deploy:web", "--force"])
                .wait()
                .success()
        );
        assert_eq!(holder.wait().code(), Some(70));
        self.browser
            .expect_in("#events .event", &["Revoked deploy:web", "ci-7"]);
    }

    /// The first leader resigns, the second is killed, and the command of the third crashes.
    fn crash_leader(&mut self) {
        let candidate = |scenario: &Scenario, label: &str| {
            let args = [
                "elect",
                "scheduler",
                "--ttl",
                "5m",
                "--address",
                label,
                "--",
                "sleep",
                "600",
            ];
            scenario.env.start(label, &args)
        };
        let mut leader = candidate(self, "node-1");
        for n in 1..=3 {
            self.browser.expect_in("#locks", &[&format!("node-{n}")]);
            let next = candidate(self, &format!("node-{}", n + 1));
            self.browser
                .expect_in("#locks tr:has([title*='node-'])", &["scheduler"]);
            match n {
                1 => leader.signal("TERM"),
                2 => leader.signal("KILL"),
                _ => send_signal(command_pid(&leader), "KILL"),
            }
            leader.wait();
            leader = next;
        }
        self.jobs.push(leader);
        self.browser
            .expect_in("#events .event", &["Lost scheduler · 2 times", "node-3"]);
    }

    fn expect_deadlock(&mut self) {
        let cycle = [
            "account:17 held by billing-1",
            "waits for account:42 held by billing-2",
        ];
        self.browser.expect_in(
            ".deadlock",
            &[&cycle[..], &["waits for account:17"]].concat(),
        );
    }

    fn cause_outage(&mut self) {
        let args = format!("run nightly-backup --ttl {}s", SHORT_TTL.as_secs());
        let mut holder = self.hold("backup-1", &args);
        // The dashboard would assume that a more recent hold may have been released.
        sleep(Duration::from_secs(2));
        let started = Instant::now();
        self.env.redis.freeze();
        let frozen_at = Instant::now();
        self.browser.expect(&[
            "The store has been down since",
            "Store down for",
            "nightly-backup",
        ]);
        let noticed_at = Instant::now();
        assert_eq!(
            self.browser.evaluate("document.title"),
            "⚠ Store down · Leasehold"
        );
        sleep((SHORT_TTL + Duration::from_secs(1)).saturating_sub(frozen_at.elapsed()));
        let min_outage = noticed_at.elapsed();
        self.env.redis.thaw();

        self.browser.expect_in(
            "#events .event",
            &["Lost nightly-backup", "during an outage"],
        );
        let matches = "[...document.body.innerText.matchAll(/Store was down for (\\d+)s/g)]";
        let shown_secs = self
            .browser
            .evaluate(&format!("Math.max(...{matches}.map((it) => it[1]))"));
        // The first failed request may have been sent up to one timeout before the freeze.
        let range = min_outage.as_secs()..=started.elapsed().as_secs() + 4;
        assert!(
            range.contains(&shown_secs.as_u64().unwrap()),
            "{shown_secs} s is not in {range:?}"
        );
        assert_eq!(holder.wait().code(), Some(70));
    }

    fn expect_metrics(&self) {
        let metrics = wait_for("the store to be up", || {
            Some(self.serve.metrics()).filter(|metrics| metrics.get("leasehold_store_up") == 1.0)
        });
        let losses = ["data_loss", "revoked", "crashed", "outage", "expired"]
            .map(|cause| metrics.find("leasehold_store_losses_total", Some(("cause", cause))));
        assert_eq!(losses, [1.0, 1.0, 2.0, 1.0, 0.0].map(Some));
        assert_eq!(metrics.get("leasehold_store_ran_out_total"), 5.0);
        wait_for("the deadlock", || {
            let metrics = self.serve.metrics();
            metrics.for_lock("leasehold_resource_deadlocked", "account:42")?;
            (metrics.get("leasehold_store_deadlocks") == 1.0).then_some(())
        });
    }

    fn expect_timeline(&mut self) {
        self.browser
            .open(&format!("http://{}/#lock=scheduler", self.serve.address));
        for row in [
            ["node-2", "Lost (exited or hung)"],
            ["node-3", "Lost (exited or hung)"],
            ["node-4", "Held"],
        ] {
            self.browser.expect_in("#past tr", &row);
        }
        // Its outcome is unknown only if this machine was too slow to reach the store in time.
        self.browser
            .expect_in("#past tr:not(:has(.lost, .revoked))", &["node-1"]);
        assert_eq!(
            self.browser
                .evaluate("document.querySelectorAll('#axis .tick').length > 1"),
            true
        );
        self.browser.screenshot("dashboard-lock", "dark");
    }

    fn expect_history_after_restart(&mut self) {
        self.serve.stop("TERM");
        self.serve = self.env.serve(&["--history", "history.json"]);
        self.browser
            .open(&format!("http://{}/", self.serve.address));
        self.browser.expect(&[
            "Revoked deploy:web",
            "Store was down for",
            "Lost or revoked 5 in the last hour",
        ]);
    }
}

/// The command is the child of the keeper.
fn command_pid(run: &Process) -> i32 {
    wait_for("the command", || {
        let keepers = children(run.pid()).into_iter();
        keepers.flat_map(children).next()
    })
}

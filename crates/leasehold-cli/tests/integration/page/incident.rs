//! A staged incident: the dashboard shows each loss, the deadlock and the length of the outage.

use super::{Site, end, open};
use crate::support::browser::Browser;
use crate::support::metrics::Served;
use crate::support::{Running, children, send, until};
use serde_json::{Value, json};
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The TTL of the job whose lease expires during the outage.
const SHORT_TTL: Duration = Duration::from_secs(10);

/// A store, its dashboard, and the jobs that run until the test finishes.
struct Stage {
    browser: Browser,
    served: Served,
    jobs: Vec<Running>,
    site: Site,
}

#[test]
fn each_loss_the_deadlock_and_the_outage_are_shown() {
    let site = Site::new();
    let served = site.serve(&["--history", "history.json"]);
    let mut stage = Stage { browser: open(&site, &served), served, jobs: Vec::new(), site };

    let mut flushed = stage.flush();
    stage.start_deadlock();
    stage.start_healthy_jobs();
    stage.force_release();
    stage.crash_leader();
    stage.expect_deadlock();
    assert_eq!(flushed.end().code(), Some(70));
    stage.outage();
    stage.expect_deadlock();

    stage.browser.expect(&["Semaphore 5/5", "Read-write 3 readers", "Lost 5 in the last hour"]);
    let title = stage.browser.evaluate("document.title");
    assert!(title.as_str().unwrap().starts_with("⚠ Deadlock · 5 lost · "), "{title}");
    let marks =
        "['.lost', '.outage', '.curve'].map((it) => !!document.querySelector('#chart ' + it))";
    assert_eq!(stage.browser.evaluate(marks), json!([true, true, true]));
    stage.browser.picture("dashboard", "light");
    stage.expect_metrics();
    stage.expect_timeline();
    assert_eq!(stage.browser.errors, Vec::<String>::new());
    stage.expect_history_in_first_format();
    stage.jobs.into_iter().for_each(end);
}

impl Stage {
    /// Starts a labelled `leasehold` command that sleeps under its lock.
    fn start(&self, label: &str, words: &str) -> Running {
        let words = format!("{words} --label {label} -- sleep 600");
        self.site.start(label, &words.split(' ').collect::<Vec<_>>())
    }

    /// Like `start`, but waits until the dashboard shows the holder.
    fn hold(&mut self, label: &str, words: &str) -> Running {
        let holder = self.start(label, words);
        self.browser.expect_in("#locks", &[label]);
        holder
    }

    fn flush(&mut self) -> Running {
        let holder = self.hold("importer-1", "run import:orders");
        // In a busy store, a new client restores the token counter before `serve` sees it missing.
        self.site.redis.query("FLUSHALL\r\nSET \"leasehold:\\x01token\" 1");
        self.browser.expect_in("#events .event", &["Lost import:orders", "lost its data"]);
        holder
    }

    /// Two runs hold one lock each, and a nested run of each waits for the other's lock.
    fn start_deadlock(&mut self) {
        let script =
            r#"until [ -e go ]; do sleep 0.2; done; exec "$LEASEHOLD" run "$0" -- sleep 600"#;
        for (label, own, other) in
            [("billing-1", "account:17", "account:42"), ("billing-2", "account:42", "account:17")]
        {
            let words =
                ["run", own, "--ttl", "5m", "--label", label, "--", "sh", "-c", script, other];
            self.jobs.push(self.site.start(label, &words));
            self.browser.expect_in("#locks", &[label]);
        }
        fs::write(self.site.place.path("go"), "").unwrap();
    }

    fn start_healthy_jobs(&mut self) {
        for (at, permits) in [(1, "3/5"), (2, "2/5"), (3, "3/5"), (4, "3/5")] {
            let words = format!("run transcode --ttl 5m --permits {permits}");
            self.jobs.push(self.start(&format!("encoder-{at}"), &words));
            self.browser.expect(&[if at == 1 { "3/5" } else { "5/5" }]);
        }
        for at in 1..=3 {
            self.jobs.push(self.start(&format!("search-{at}"), "run catalog --ttl 5m --shared"));
        }
    }

    fn force_release(&mut self) {
        let mut holder = self.hold("ci-7", "run deploy:web");
        assert!(self.site.start("force", &["release", "deploy:web", "--force"]).end().success());
        assert_eq!(holder.end().code(), Some(70));
        self.browser.expect_in("#events .event", &["Revoked deploy:web", "ci-7"]);
    }

    /// The first leader resigns, the second is killed, and the command of the third crashes.
    fn crash_leader(&mut self) {
        let candidate = |stage: &Stage, label: &str| {
            let words =
                ["elect", "scheduler", "--ttl", "5m", "--address", label, "--", "sleep", "600"];
            stage.site.start(label, &words)
        };
        let mut leader = candidate(self, "node-1");
        for at in 1..=3 {
            self.browser.expect_in("#locks", &[&format!("node-{at}")]);
            let next = candidate(self, &format!("node-{}", at + 1));
            self.browser.expect_in("#locks tr:has([title*='node-'])", &["scheduler"]);
            match at {
                1 => leader.signal("TERM"),
                2 => leader.signal("KILL"),
                _ => send(command_of(&leader), "KILL"),
            }
            leader.end();
            leader = next;
        }
        self.jobs.push(leader);
        self.browser.expect_in("#events .event", &["Abandoned scheduler · 2 times", "node-3"]);
    }

    fn expect_deadlock(&mut self) {
        let cycle = ["account:17 held by billing-1", "waits for account:42 held by billing-2"];
        self.browser.expect_in(".deadlock", &[&cycle[..], &["waits for account:17"]].concat());
    }

    fn outage(&mut self) {
        let words = format!("run nightly-backup --ttl {}s", SHORT_TTL.as_secs());
        let mut holder = self.hold("backup-1", &words);
        // The dashboard would assume that a more recent hold may have been released.
        sleep(Duration::from_secs(2));
        let begun = Instant::now();
        self.site.redis.freeze();
        let frozen = Instant::now();
        self.browser.expect(&["The store has been down since", "Store down for", "nightly-backup"]);
        let noticed = Instant::now();
        assert_eq!(self.browser.evaluate("document.title"), "⚠ Store down · Leasehold");
        sleep((SHORT_TTL + Duration::from_secs(1)).saturating_sub(frozen.elapsed()));
        let least = noticed.elapsed();
        self.site.redis.thaw();

        self.browser.expect_in("#events .event", &["Lost nightly-backup", "during an outage"]);
        let texts = "[...document.body.innerText.matchAll(/Store was down for (\\d+)s/g)]";
        let longest = self.browser.evaluate(&format!("Math.max(...{texts}.map((it) => it[1]))"));
        // The first failed request may have been sent up to one timeout before the freeze.
        let range = least.as_secs()..=begun.elapsed().as_secs() + 4;
        assert!(range.contains(&longest.as_u64().unwrap()), "{longest} s is not in {range:?}");
        assert_eq!(holder.end().code(), Some(70));
    }

    fn expect_metrics(&self) {
        let metrics = until("the store to be up", || {
            Some(self.served.metrics()).filter(|all| all.get("leasehold_store_up") == 1.0)
        });
        let losses = ["data_loss", "revoked", "crashed", "outage", "expired"]
            .map(|cause| metrics.find("leasehold_store_losses_total", Some(("cause", cause))));
        assert_eq!(losses, [1.0, 1.0, 2.0, 1.0, 0.0].map(Some));
        assert_eq!(metrics.get("leasehold_store_ran_out_total"), 5.0);
        until("the deadlock", || {
            let metrics = self.served.metrics();
            metrics.of("leasehold_resource_deadlocked", "account:42")?;
            (metrics.get("leasehold_store_deadlocks") == 1.0).then_some(())
        });
    }

    fn expect_timeline(&mut self) {
        self.browser.open(&format!("http://{}/#lock=scheduler", self.served.address));
        for row in [
            ["node-2", "Lost (exited or hung)"],
            ["node-3", "Lost (exited or hung)"],
            ["node-4", "Held"],
        ] {
            self.browser.expect_in("#past tr", &row);
        }
        // Its outcome is unknown only if this machine was too slow to reach the store in time.
        self.browser.expect_in("#past tr:not(:has(.lost, .revoked))", &["node-1"]);
        assert_eq!(
            self.browser.evaluate("document.querySelectorAll('#axis .tick').length > 1"),
            true
        );
        self.browser.picture("dashboard-lock", "dark");
    }

    /// Version 0.1 rejects a history file with other values in these fields.
    fn expect_history_in_first_format(&mut self) {
        self.served.end("TERM");
        let file: Value = serde_json::from_str(&self.site.place.read("history.json")).unwrap();
        let is_in = |value: &Value, words: &str| words.split(' ').any(|word| value == word);
        for bar in file["locks"].as_object().unwrap().values().flat_map(|it| it.as_array().unwrap())
        {
            assert!(is_in(&bar["end"], "released lost revoked granted gone"), "{bar}");
        }
        for trouble in file["troubles"].as_array().unwrap() {
            let kinds = "store_down lost slow_hand_over held_long many_wait";
            assert!(is_in(&trouble["kind"], kinds), "{trouble}");
        }
        self.served = self.site.serve(&["--history", "history.json"]);
        self.browser.open(&format!("http://{}/", self.served.address));
        self.browser.expect(&[
            "Revoked deploy:web",
            "Store was down for",
            "Lost 5 in the last hour",
        ]);
    }
}

/// The command is the child of the keeper.
fn command_of(run: &Running) -> i32 {
    until("the command", || {
        let keepers = children(run.pid()).into_iter();
        keepers.flat_map(children).next()
    })
}

//! Read-write locks, semaphores, runs with several locks, and leader election.

use crate::support::server::Server;
use crate::support::{Place, Running, code, err, out, until, until_exists};
use serde_json::Value;
use std::process::{Output, Stdio};

/// Creates the file named by `$0`, and exits once the file `go` exists.
const HOLD: &str = "touch $0; until test -e go; do sleep 0.05; done";

struct Site {
    place: Place,
    url: String,
}

impl Site {
    fn output(&self, words: &[&str]) -> Output {
        self.place.leasehold(words).env("LEASEHOLD_URL", &self.url).output().unwrap()
    }

    fn code(&self, words: &[&str]) -> i32 {
        code(&self.output(words))
    }

    fn start(&self, name: &str, words: &[&str]) -> Running {
        let mut command = self.place.leasehold(words);
        command.env("LEASEHOLD_URL", &self.url);
        self.place.start_command(name, command)
    }

    /// Starts a run that holds its locks until [`TestEnv::finish`].
    fn hold(&self, name: &str, options: &[&str]) -> Running {
        let run = self.start(name, &[&["run"], options, &["--", "sh", "-c", HOLD, name]].concat());
        until_exists(&self.place.path(name));
        run
    }

    fn until_waiting(&self, name: &str, waiters: usize) {
        until("the waiters", || {
            let seen = json(&self.output(&["inspect", name, "--json"]));
            (seen["waiters"].as_array()?.len() == waiters).then_some(())
        });
    }

    /// Lets these runs exit, and checks that they succeed.
    fn go(&self, runs: Vec<Running>) {
        std::fs::write(self.place.path("go"), "").unwrap();
        for mut run in runs {
            assert_eq!(run.end().code(), Some(0));
        }
        std::fs::remove_file(self.place.path("go")).unwrap();
    }
}

/// Runs the test on SQLite and on Redis.
fn on_each_store(test: impl Fn(&Site)) {
    let place = Place::new();
    let url = place.url();
    test(&Site { place, url });
    let place = Place::new();
    let server = Server::start(&place, &[]);
    test(&Site { place, url: server.url() });
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn readers_share_a_lock_and_a_run_without_shared_does_not() {
    on_each_store(|site| {
        let readers =
            vec![site.hold("one", &["a", "--shared"]), site.hold("two", &["--shared", "a"])];
        assert_eq!(site.code(&["run", "a", "--wait", "0s", "--", "true"]), 75);
        assert_eq!(site.code(&["run", "a", "--shared", "--wait", "0s", "--", "true"]), 0);
        site.go(readers);

        let writer = vec![site.hold("writer", &["a"])];
        assert_eq!(site.code(&["run", "a", "--shared", "--wait", "0s", "--", "true"]), 75);
        site.go(writer);
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn as_many_hold_as_there_are_permits_and_a_resize_changes_that() {
    on_each_store(|site| {
        let mut holders = vec![
            site.hold("one", &["a", "--permits", "1/2"]),
            site.hold("two", &["a", "--permits", "2"]),
        ];
        let third = ["run", "a", "--permits", "1 / 2", "--wait", "0s", "--", "true"];
        assert_eq!(site.code(&third), 75);
        let listed = out(&site.output(&["list"]));
        assert!(listed.lines().next().unwrap().ends_with("PERMITS"), "{listed}");
        assert!(listed.lines().nth(1).unwrap().ends_with(" 2/2"), "{listed}");
        let seen = json(&site.output(&["inspect", "a", "--json"]));
        assert_eq!(
            (&seen["holders"][0]["permits"], &seen["holders"][1]["permits"]),
            (&1.into(), &1.into())
        );

        let resized = site.output(&["resize", "a", "4"]);
        assert_eq!(out(&resized), "4 permits, 2 before\n", "{resized:?}");
        holders.push(site.hold("three", &["a", "--permits", "1/9"]));
        until("the warning", || {
            let text = site.place.read("three.err");
            text.contains("in use with 4 permits, not 9").then_some(())
        });
        assert_eq!(site.code(&third), 0, "the limit is now four");
        holders.push(site.hold("reader", &["a", "--shared"]));
        until("the other warning", || {
            let text = site.place.read("reader.err");
            text.contains("in use as another kind of lock").then_some(())
        });
        site.go(holders);

        let free = json(&site.output(&["resize", "a", "4", "--json"]));
        assert_eq!(free, serde_json::json!({"name": "a", "permits": 4, "before": null}));
        assert_eq!(site.code(&["resize", "a", "1"]), 64);
        assert_eq!(site.code(&["resize", "a", "65536"]), 64);
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_resize_fails_while_permits_wait_behind_a_mutex() {
    on_each_store(|site| {
        let mut runs = vec![site.hold("mutex", &["a"])];
        assert_eq!(site.code(&["resize", "a", "3"]), 0, "no command uses permits");
        runs.push(site.start("waiter", &["run", "a", "--permits", "1/2", "--", "true"]));
        site.until_waiting("a", 1);

        let refused = site.output(&["resize", "a", "3"]);

        assert!(code(&refused) == 75 && err(&refused).contains("1 waiting"), "{refused:?}");
        assert_eq!(json(&site.output(&["resize", "a", "3", "--json"]))["before"], Value::Null);
        site.go(runs);
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_run_that_is_killed_during_the_wait_for_its_last_lock_releases_the_others() {
    on_each_store(|site| {
        let holder = vec![site.hold("holder", &["c"])];
        let options = ["--ttl", "1h", "--min-hold", "1h", "--lock-delay", "1h"];
        let mut run =
            site.start("run", &[&["run", "a", "b", "c"][..], &options, &["--", "true"]].concat());
        site.until_waiting("c", 1);

        run.signal("KILL");
        run.end();

        assert_eq!(site.code(&["run", "a", "b", "--wait", "60s", "--", "true"]), 0);
        site.go(holder);
    });
}

#[test]
fn parallel_inner_runs_warn_if_the_outer_permits_would_not_admit_them() {
    let warns = |outer: &str, inner: &str| {
        let run = format!("$LEASEHOLD run a {inner} -- sh -c");
        let script = format!(
            "{run} '{HOLD}' up & until test -e up; do sleep 0.05; done; {run} 'touch go'; wait"
        );
        let outer: Vec<&str> = outer.split_whitespace().collect();
        let output = Place::new()
            .output(&[&["run", "a"], &outer[..], &["--", "sh", "-c", &script]].concat());
        assert_eq!(code(&output), 0, "{output:?}");
        err(&output).matches("parallel runs share").count()
    };

    assert_eq!(warns("--permits 1/3", "--permits 1/3"), 1);
    assert_eq!(warns("", ""), 1);
    assert_eq!(warns("--permits 2/3", "--permits 1/3"), 0);
    assert_eq!(warns("--shared", "--shared"), 0);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_command_holds_several_locks_and_inner_runs_join_each() {
    on_each_store(|site| {
        let script = "echo $LEASEHOLD_NAME $LEASEHOLD_TOKEN; echo \"$LEASEHOLD_HELD\"; \
            $LEASEHOLD run a --wait 0s -- true && $LEASEHOLD run b --wait 0s -- echo joined";
        let words = ["run", "b", "a", "b", "--report", "report", "--", "sh", "-c", script];
        let output = site.output(&words);
        assert_eq!(code(&output), 0, "{output:?}");
        let text = out(&output);
        let lines: Vec<&str> = text.lines().collect();
        let held: Value = serde_json::from_str(lines[1]).unwrap();
        assert_eq!(lines[0], format!("b {}", held[0]["token"]));
        assert_eq!((&held[0]["name"], &held[1]["name"]), (&"b".into(), &"a".into()));
        assert_eq!((held.as_array().unwrap().len(), lines[2]), (2, "joined"));
        let report: Value = serde_json::from_str(&site.place.read("report")).unwrap();
        assert_eq!((&report["claim"], &report["release"]), (&held[0]["claim"], &"released".into()));
        assert_eq!(site.code(&["run", "a", "b", "--wait", "0s", "--", "true"]), 0);
    });
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("account:{number:04}")).collect()
}

/// Returns how many connections the server has accepted, including the one for this query.
fn connections(server: &Server) -> u64 {
    let stats = server.query("INFO stats");
    let count = stats.lines().find_map(|line| line.strip_prefix("total_connections_received:"));
    count.unwrap().trim().parse().unwrap()
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_thousand_names_need_the_connections_of_two_and_less_than_2_gb() {
    let place = Place::new();
    let server = Server::start(&place, &[]);
    let opened = |count: usize| {
        let (names, before) = (names(count), connections(&server));
        let mut run = std::process::Command::new("sh");
        run.args([
            "-c",
            "ulimit -v 2000000 && exec \"$0\" \"$@\"",
            env!("CARGO_BIN_EXE_leasehold"),
        ]);
        run.args(["run", "--ttl", "10m"]).args(&names).arg("--");
        // The inner run joins the last lock of the list. It would not be granted otherwise.
        run.args([env!("CARGO_BIN_EXE_leasehold"), "run", &names[count - 1], "--wait", "0s"]);
        run.args(["--", "true"]).env("LEASEHOLD_URL", server.url()).env_remove("LEASEHOLD_HELD");
        let output = run.output().unwrap();
        assert_eq!(code(&output), 0, "{}", err(&output));
        connections(&server) - before
    };

    let (two, thousand) = (opened(2), opened(1000));

    // On a stalled machine, a client may replace a connection that seems dead.
    assert!(thousand <= two + 2, "{thousand} connections instead of {two}");
    assert_eq!(out(&place.output(&["list", "--json", "--url", &server.url()])).trim(), "[]");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn the_keeper_of_a_killed_run_releases_all_locks_with_one_client() {
    let place = Place::new();
    let server = Server::start(&place, &[]);
    let site = Site { url: server.url(), place };
    let names = names(50);
    let words: Vec<&str> = names.iter().map(String::as_str).chain(["--ttl", "10m"]).collect();
    let mut run = site.hold("many", &words);
    let (before, mut looks) = (connections(&server), 0);

    run.signal("KILL");
    run.end();

    until("the releases", || {
        looks += 1;
        let before_list = connections(&server);
        let is_free = out(&site.output(&["list", "--json"])).trim() == "[]";
        looks += connections(&server) - before_list;
        is_free.then_some(())
    });
    assert!(connections(&server) - before < looks + 10);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_lock_that_is_not_granted_gives_the_others_back() {
    on_each_store(|site| {
        let holder = vec![site.hold("holder", &["b"])];
        let both = ["run", "b", "a", "--wait", "1s", "--min-hold", "10m", "--", "touch", "ran"];
        let output = site.output(&both);
        assert_eq!(code(&output), 75, "{output:?}");
        assert!(err(&output).contains("b was not granted") && !site.place.path("ran").exists());
        assert_eq!(site.code(&["run", "a", "--wait", "0s", "--", "true"]), 0);
        site.go(holder);
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_command_ends_with_the_first_lock_that_is_lost() {
    on_each_store(|site| {
        let words = ["run", "a", "b", "--ttl", "3s", "--", "sh", "-c", "touch up; sleep 300"];
        let mut run = site.start("run", &words);
        until_exists(&site.place.path("up"));
        assert_eq!(site.code(&["release", "b", "--force"]), 0);
        assert_eq!(run.end().code(), Some(70), "{}", site.place.read("run.err"));
        assert!(site.place.read("run.err").contains("lost the lock b"));
        let both = ["run", "a", "b", "--wait", "20s", "--", "true"];
        assert_eq!(site.code(&both), 0);

        std::fs::remove_file(site.place.path("up")).unwrap();
        let mut killed =
            site.start("killed", &["run", "a", "b", "--", "sh", "-c", "touch up; sleep 300"]);
        until_exists(&site.place.path("up"));
        killed.signal("KILL");
        killed.end();
        assert_eq!(site.code(&both), 0, "the keeper releases both");
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_lock_that_is_lost_during_the_wait_for_the_next_is_in_the_report() {
    on_each_store(|site| {
        let holder = vec![site.hold("holder", &["b"])];
        let both = ["run", "a", "b", "--ttl", "3s", "--report", "report", "--", "touch", "ran"];
        let mut run = site.start("run", &both);
        until("the first lock", || {
            let seen = json(&site.output(&["inspect", "a", "--json"]));
            (seen["holders"].as_array()?.len() == 1).then_some(())
        });

        assert_eq!(site.code(&["release", "a", "--force"]), 0);

        assert_eq!(run.end().code(), Some(70), "{}", site.place.read("run.err"));
        let report: Value = serde_json::from_str(&site.place.read("report")).unwrap();
        assert!(report["lost"].is_string() && !site.place.path("ran").exists(), "{report}");
        site.go(holder);
    });
}

#[test]
fn a_run_inside_a_reader_reads_and_cannot_write() {
    let place = Place::new();
    let inside = |outer: &[&str], inner: &str| {
        let script = format!("$LEASEHOLD run a --wait 0s {inner} -- true");
        place.output(&[outer, &["--", "sh", "-c", &script]].concat())
    };
    assert_eq!(code(&inside(&["run", "a"], "--shared")), 0);
    assert_eq!(code(&inside(&["run", "a", "--shared"], "--shared")), 0);
    let refused = inside(&["run", "a", "--shared"], "");
    assert!(code(&refused) == 64 && err(&refused).contains("only part of a"), "{refused:?}");

    let acquired = json(&place.output(&["acquire", "a", "--shared", "--ttl", "10m", "--json"]));
    let claim = acquired["claim"].as_str().unwrap();
    let renewed = out(&place.output(&["renew", "a", "--claim", claim]));
    assert!(["renewed for 10m", "renewed for 9m"].iter().any(|begin| renewed.starts_with(begin)));
    assert_eq!(code(&inside(&["run", "a", "--claim", claim], "--shared")), 0);
    assert_eq!(code(&inside(&["run", "a", "--claim", claim], "")), 64);
}

#[test]
fn mistakes_are_told_with_the_right_form() {
    let place = Place::new();
    let claim = "0".repeat(32);
    let cases: [(&[&str], &str); 5] = [
        (&["run", "a", "--permits", "5/1", "--", "true"], "write 1/5"),
        (&["run", "--permits", "1", "/", "5", "a", "--", "true"], "--permits 1/5"),
        (&["run", "a", "--permits", "2", "--shared", "--", "true"], "cannot be used with"),
        (&["run", "a", "b", "--claim", &claim, "--", "true"], "--claim is for one lock"),
        (
            &["run", "a", "./job", "--verbose"],
            "put `--` before the command: leasehold run NAME -- ./job …",
        ),
    ];
    for (words, told) in cases {
        let output = place.output(words);
        assert!(code(&output) == 64 && err(&output).contains(told), "{words:?}: {output:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn candidates_lead_one_after_the_other_and_again_after_a_loss() {
    on_each_store(|site| {
        let watch = site.start("watch", &["watch", "e", "--json"]);
        let leads = |address: &str| {
            until(address, || {
                let text = site.place.read("watch.out");
                let last: Value = serde_json::from_str(text.lines().last()?).ok()?;
                (last["holder"]["label"] == address).then_some(())
            })
        };
        let candidate = |address: &str| {
            let job = "echo $LEASEHOLD_TOKEN >> $0; sleep 300";
            let words = ["elect", "e", "--ttl", "3s", "--address", address, "--", "sh", "-c", job];
            site.start(&format!("elect-{address}"), &[&words[..], &[address]].concat())
        };
        let mut one = candidate("one");
        leads("one");
        let mut two = candidate("two");
        until("the candidate", || {
            let seen = json(&site.output(&["inspect", "e", "--json"]));
            (seen["waiters"].as_array()?.len() == 1).then_some(())
        });

        one.signal("TERM");
        assert_eq!(one.end().code(), Some(143), "{}", site.place.read("elect-one.err"));
        leads("two");
        let terms = |count| {
            until("a term", || (site.place.read("two").lines().count() == count).then_some(()))
        };
        terms(1);
        assert_eq!(site.code(&["release", "e", "--force"]), 0);
        terms(2);
        leads("two");

        two.signal("TERM");
        assert_eq!(two.end().code(), Some(143), "{}", site.place.read("elect-two.err"));
        drop(watch);
    });
}

/// Waiting for each lock's release in turn would take minutes.
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_frozen_store_does_not_keep_a_run_of_many_locks_alive() {
    for is_killed in [false, true] {
        let place = Place::new();
        let server = leasehold_testkit::redis::RedisServer::start();
        let (url, job) = (server.url(), "touch up; until test -e end; do sleep 0.05; done");
        let mut run = place.leasehold(&["run", "--url", &url]);
        run.args((0..200).map(|number| format!("lock{number}"))).args(["--", "sh", "-c", job]);
        let mut run = Running(run.stderr(Stdio::piped()).spawn().unwrap());
        // The keeper shares this pipe, so it closes when the run's last process exits.
        let mut messages = run.0.stderr.take().unwrap();
        let reader = std::thread::spawn(move || std::io::copy(&mut messages, &mut std::io::sink()));
        until_exists(&place.path("up"));
        server.freeze();

        if is_killed {
            run.signal("KILL");
        } else {
            std::fs::write(place.path("end"), "").unwrap();
        }

        until("the run and its keeper to exit", || reader.is_finished().then_some(()));
    }
}

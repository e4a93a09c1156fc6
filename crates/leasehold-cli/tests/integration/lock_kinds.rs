//! Read-write locks, semaphores, runs with several locks, and leader election.

use crate::support::server::Server;
use crate::support::{Process, TestDir, code, err, out, wait_for, wait_for_file};
use serde_json::Value;
use std::process::{Output, Stdio};

/// Creates the file named by `$0`, and exits once the file `finish` exists.
const HOLD_SCRIPT: &str = "touch $0; until test -e go; do sleep 0.05; done";

struct TestEnv {
    dir: TestDir,
    url: String,
}

impl TestEnv {
    fn output(&self, args: &[&str]) -> Output {
        self.dir
            .leasehold(args)
            .env("LEASEHOLD_URL", &self.url)
            .output()
            .unwrap()
    }

    fn code(&self, args: &[&str]) -> i32 {
        code(&self.output(args))
    }

    fn start(&self, name: &str, args: &[&str]) -> Process {
        let mut command = self.dir.leasehold(args);
        command.env("LEASEHOLD_URL", &self.url);
        self.dir.start_command(name, command)
    }

    /// Starts a run that holds its locks until [`TestEnv::finish`].
    fn hold(&self, name: &str, options: &[&str]) -> Process {
        let run = self.start(
            name,
            &[&["run"], options, &["--", "sh", "-c", HOLD_SCRIPT, name]].concat(),
        );
        wait_for_file(&self.dir.path(name));
        run
    }

    fn wait_for_waiters(&self, name: &str, waiters: usize) {
        wait_for("the waiters", || {
            let lock = json(&self.output(&["inspect", name, "--json"]));
            (lock["waiters"].as_array()?.len() == waiters).then_some(())
        });
    }

    /// Lets these runs exit, and checks that they succeed.
    fn finish(&self, runs: Vec<Process>) {
        std::fs::write(self.dir.path("go"), "").unwrap();
        for mut run in runs {
            assert_eq!(run.wait().code(), Some(0));
        }
        std::fs::remove_file(self.dir.path("go")).unwrap();
    }
}

/// Runs the test on SQLite and on Redis.
fn on_each_store(test: impl Fn(&TestEnv)) {
    let dir = TestDir::new();
    let url = dir.url();
    test(&TestEnv { dir, url });
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    test(&TestEnv {
        dir,
        url: server.url(),
    });
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn readers_share_lock_and_writer_is_exclusive() {
    on_each_store(|env| {
        let readers = vec![
            env.hold("one", &["a", "--shared"]),
            env.hold("two", &["--shared", "a"]),
        ];
        assert_eq!(env.code(&["run", "a", "--wait", "0s", "--", "true"]), 75);
        assert_eq!(
            env.code(&["run", "a", "--shared", "--wait", "0s", "--", "true"]),
            0
        );
        env.finish(readers);

        let writer = vec![env.hold("writer", &["a"])];
        assert_eq!(
            env.code(&["run", "a", "--shared", "--wait", "0s", "--", "true"]),
            75
        );
        env.finish(writer);
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn permits_limit_holders_and_resize_changes_limit() {
    on_each_store(|env| {
        let mut holders = vec![
            env.hold("one", &["a", "--permits", "1/2"]),
            env.hold("two", &["a", "--permits", "2"]),
        ];
        let third = [
            "run",
            "a",
            "--permits",
            "1 / 2",
            "--wait",
            "0s",
            "--",
            "true",
        ];
        assert_eq!(env.code(&third), 75);
        let listed = out(&env.output(&["list"]));
        assert!(
            listed.lines().next().unwrap().ends_with("PERMITS"),
            "{listed}"
        );
        assert!(listed.lines().nth(1).unwrap().ends_with(" 2/2"), "{listed}");
        let lock = json(&env.output(&["inspect", "a", "--json"]));
        assert_eq!(
            (
                &lock["holders"][0]["permits"],
                &lock["holders"][1]["permits"]
            ),
            (&1.into(), &1.into())
        );

        let resized = env.output(&["resize", "a", "4"]);
        assert_eq!(out(&resized), "4 permits, 2 before\n", "{resized:?}");
        holders.push(env.hold("three", &["a", "--permits", "1/9"]));
        wait_for("the warning", || {
            let text = env.dir.read("three.err");
            text.contains("in use with 4 permits, not 9").then_some(())
        });
        assert_eq!(env.code(&third), 0, "the limit is now four");
        holders.push(env.hold("reader", &["a", "--shared"]));
        wait_for("the other warning", || {
            let text = env.dir.read("reader.err");
            text.contains("in use as another kind of lock")
                .then_some(())
        });
        env.finish(holders);

        let free = json(&env.output(&["resize", "a", "4", "--json"]));
        assert_eq!(
            free,
            serde_json::json!({"name": "a", "permits": 4, "before": null})
        );
        assert_eq!(env.code(&["resize", "a", "1"]), 64);
        assert_eq!(env.code(&["resize", "a", "65536"]), 64);
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn resize_fails_while_permits_wait_behind_mutex() {
    on_each_store(|env| {
        let mut runs = vec![env.hold("mutex", &["a"])];
        assert_eq!(
            env.code(&["resize", "a", "3"]),
            0,
            "no command uses permits"
        );
        runs.push(env.start("waiter", &["run", "a", "--permits", "1/2", "--", "true"]));
        env.wait_for_waiters("a", 1);

        let rejected = env.output(&["resize", "a", "3"]);

        assert!(
            code(&rejected) == 75 && err(&rejected).contains("1 waiting"),
            "{rejected:?}"
        );
        assert_eq!(
            json(&env.output(&["resize", "a", "3", "--json"]))["before"],
            Value::Null
        );
        env.finish(runs);
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn run_killed_while_waiting_releases_its_other_locks() {
    on_each_store(|env| {
        let holder = vec![env.hold("holder", &["c"])];
        let options = ["--ttl", "1h", "--min-hold", "1h", "--lock-delay", "1h"];
        let mut run = env.start(
            "run",
            &[&["run", "a", "b", "c"][..], &options, &["--", "true"]].concat(),
        );
        env.wait_for_waiters("c", 1);

        run.signal("KILL");
        run.wait();

        assert_eq!(
            env.code(&["run", "a", "b", "--wait", "60s", "--", "true"]),
            0
        );
        env.finish(holder);
    });
}

#[test]
fn parallel_inner_runs_warn_if_they_exceed_outer_permits() {
    let count_warnings = |outer: &str, inner: &str| {
        let run = format!("$LEASEHOLD run a {inner} -- sh -c");
        let script = format!(
            "{run} '{HOLD_SCRIPT}' up & until test -e up; do sleep 0.05; done; {run} 'touch go'; wait"
        );
        let outer: Vec<&str> = outer.split_whitespace().collect();
        let output = TestDir::new()
            .output(&[&["run", "a"], &outer[..], &["--", "sh", "-c", &script]].concat());
        assert_eq!(code(&output), 0, "{output:?}");
        err(&output).matches("parallel runs share").count()
    };

    assert_eq!(count_warnings("--permits 1/3", "--permits 1/3"), 1);
    assert_eq!(count_warnings("", ""), 1);
    assert_eq!(count_warnings("--permits 2/3", "--permits 1/3"), 0);
    assert_eq!(count_warnings("--shared", "--shared"), 0);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn run_holds_several_locks_and_inner_runs_join_each() {
    on_each_store(|env| {
        let script = "echo $LEASEHOLD_NAME $LEASEHOLD_TOKEN; echo \"$LEASEHOLD_HELD\"; \
            $LEASEHOLD run a --wait 0s -- true && $LEASEHOLD run b --wait 0s -- echo joined";
        let args = [
            "run", "b", "a", "b", "--report", "report", "--", "sh", "-c", script,
        ];

        let output = env.output(&args);

        assert_eq!(code(&output), 0, "{output:?}");
        let text = out(&output);
        let lines: Vec<&str> = text.lines().collect();
        let held: Value = serde_json::from_str(lines[1]).unwrap();
        assert_eq!(lines[0], format!("b {}", held[0]["token"]));
        assert_eq!(
            (&held[0]["name"], &held[1]["name"]),
            (&"b".into(), &"a".into())
        );
        assert_eq!((held.as_array().unwrap().len(), lines[2]), (2, "joined"));

        let report: Value = serde_json::from_str(&env.dir.read("report")).unwrap();
        assert_eq!(
            (&report["claim"], &report["release"]),
            (&held[0]["claim"], &"released".into())
        );

        assert_eq!(
            env.code(&["run", "a", "b", "--wait", "0s", "--", "true"]),
            0
        );
    });
}

fn lock_names(count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("account:{number:04}"))
        .collect()
}

#[test]
#[cfg(target_os = "linux")]
fn run_rejects_more_names_than_its_environment_holds() {
    let dir = TestDir::new();
    // This stack allows the arguments and the environment 512 KiB.
    let run = |count: usize, url: &str| {
        let script = "ulimit -s 2048 && exec \"$0\" \"$@\"";
        let mut run = std::process::Command::new("sh");
        run.args(["-c", script, env!("CARGO_BIN_EXE_leasehold"), "run"]);
        run.args(["--ttl", "10m", "--url", url])
            .args(lock_names(count));
        run.args(["--", "true"]).output().unwrap()
    };
    let file = dir.path("many.db");
    let url = format!("sqlite:{}", file.display());

    let rejected = run(3000, &url);

    assert_eq!(code(&rejected), 64, "{}", err(&rejected));
    assert!(err(&rejected).contains("3000 locks do not fit"));
    assert!(!file.exists());

    let accepted = run(1500, &url);
    assert_eq!(code(&accepted), 0, "{}", err(&accepted));
}

/// Returns how many connections the server has accepted, including the one for this query.
fn connection_count(server: &Server) -> u64 {
    let stats = server.query("INFO stats");
    let count = stats
        .lines()
        .find_map(|line| line.strip_prefix("total_connections_received:"));
    count.unwrap().trim().parse().unwrap()
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn thousand_locks_need_no_more_connections_and_under_2_gb() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let connections_for = |count: usize| {
        let names = lock_names(count);
        let before = connection_count(&server);
        let mut run = std::process::Command::new("sh");
        run.args([
            "-c",
            "ulimit -v 2000000 && exec \"$0\" \"$@\"",
            env!("CARGO_BIN_EXE_leasehold"),
        ]);
        run.args(["run", "--ttl", "10m"]).args(&names).arg("--");
        // The inner run joins the last lock of the list. It would not be granted otherwise.
        run.args([
            env!("CARGO_BIN_EXE_leasehold"),
            "run",
            &names[count - 1],
            "--wait",
            "0s",
        ]);
        run.args(["--", "true"])
            .env("LEASEHOLD_URL", server.url())
            .env_remove("LEASEHOLD_HELD");
        let output = run.output().unwrap();
        assert_eq!(code(&output), 0, "{}", err(&output));
        connection_count(&server) - before
    };

    let two = connections_for(2);
    let thousand = connections_for(1000);

    // On a stalled machine, a client may replace a connection that seems dead.
    assert!(
        thousand <= two + 2,
        "{thousand} connections instead of {two}"
    );
    assert_eq!(
        out(&dir.output(&["list", "--json", "--url", &server.url()])).trim(),
        "[]"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn keeper_of_killed_run_releases_all_locks_with_one_client() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let env = TestEnv {
        url: server.url(),
        dir,
    };
    let names = lock_names(50);
    let args: Vec<&str> = names
        .iter()
        .map(String::as_str)
        .chain(["--ttl", "10m"])
        .collect();
    let mut run = env.hold("many", &args);
    let before = connection_count(&server);
    let mut polling = 0;

    run.signal("KILL");
    run.wait();

    wait_for("the releases", || {
        polling += 1;
        let before_list = connection_count(&server);
        let is_free = out(&env.output(&["list", "--json"])).trim() == "[]";
        polling += connection_count(&server) - before_list;
        is_free.then_some(())
    });
    assert!(connection_count(&server) - before < polling + 10);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn run_releases_other_locks_if_one_is_not_granted() {
    on_each_store(|env| {
        let holder = vec![env.hold("holder", &["b"])];
        let both = [
            "run",
            "b",
            "a",
            "--wait",
            "3s",
            "--min-hold",
            "10m",
            "--",
            "touch",
            "ran",
        ];

        let output = env.output(&both);

        assert_eq!(code(&output), 75, "{output:?}");
        assert!(err(&output).contains("b was not granted") && !env.dir.path("ran").exists());
        assert_eq!(env.code(&["run", "a", "--wait", "0s", "--", "true"]), 0);

        env.finish(holder);
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn command_is_terminated_when_any_lock_is_lost() {
    on_each_store(|env| {
        let args = [
            "run",
            "a",
            "b",
            "--ttl",
            "10s",
            "--",
            "sh",
            "-c",
            "touch up; sleep 300",
        ];
        let mut run = env.start("run", &args);
        wait_for_file(&env.dir.path("up"));
        assert_eq!(env.code(&["release", "b", "--force"]), 0);
        assert_eq!(run.wait().code(), Some(70), "{}", env.dir.read("run.err"));
        assert!(env.dir.read("run.err").contains("lost the lock b"));
        let both = ["run", "a", "b", "--wait", "20s", "--", "true"];
        assert_eq!(env.code(&both), 0);

        std::fs::remove_file(env.dir.path("up")).unwrap();
        let mut killed = env.start(
            "killed",
            &["run", "a", "b", "--", "sh", "-c", "touch up; sleep 300"],
        );
        wait_for_file(&env.dir.path("up"));
        killed.signal("KILL");
        killed.wait();
        assert_eq!(env.code(&both), 0, "the keeper releases both");
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn lock_lost_while_waiting_for_next_is_in_report() {
    on_each_store(|env| {
        let holder = vec![env.hold("holder", &["b"])];
        let both = [
            "run", "a", "b", "--ttl", "10s", "--report", "report", "--", "touch", "ran",
        ];
        let mut run = env.start("run", &both);
        wait_for("the first lock", || {
            let lock = json(&env.output(&["inspect", "a", "--json"]));
            (lock["holders"].as_array()?.len() == 1).then_some(())
        });

        assert_eq!(env.code(&["release", "a", "--force"]), 0);

        assert_eq!(run.wait().code(), Some(70), "{}", env.dir.read("run.err"));
        let report: Value = serde_json::from_str(&env.dir.read("report")).unwrap();
        assert!(
            report["lost"].is_string() && !env.dir.path("ran").exists(),
            "{report}"
        );
        env.finish(holder);
    });
}

#[test]
fn run_inside_reader_can_read_but_not_write() {
    let dir = TestDir::new();
    let run_nested = |outer: &[&str], inner: &str| {
        let script = format!("$LEASEHOLD run a --wait 0s {inner} -- true");
        dir.output(&[outer, &["--", "sh", "-c", &script]].concat())
    };
    assert_eq!(code(&run_nested(&["run", "a"], "--shared")), 0);
    assert_eq!(code(&run_nested(&["run", "a", "--shared"], "--shared")), 0);
    let rejected = run_nested(&["run", "a", "--shared"], "");
    assert!(
        code(&rejected) == 64 && err(&rejected).contains("only part of a"),
        "{rejected:?}"
    );

    let acquired = json(&dir.output(&["acquire", "a", "--shared", "--ttl", "10m", "--json"]));
    let claim = acquired["claim"].as_str().unwrap();
    let renewed = out(&dir.output(&["renew", "a", "--claim", claim]));
    assert!(
        ["renewed for 10m", "renewed for 9m"]
            .iter()
            .any(|prefix| renewed.starts_with(prefix))
    );
    assert_eq!(
        code(&run_nested(&["run", "a", "--claim", claim], "--shared")),
        0
    );
    assert_eq!(code(&run_nested(&["run", "a", "--claim", claim], "")), 64);
}

#[test]
fn usage_errors_show_correct_syntax() {
    let dir = TestDir::new();
    let claim = "0".repeat(32);
    let cases: [(&[&str], &str); 5] = [
        (&["run", "a", "--permits", "5/1", "--", "true"], "write 1/5"),
        (
            &["run", "--permits", "1", "/", "5", "a", "--", "true"],
            "--permits 1/5",
        ),
        (
            &["run", "a", "--permits", "2", "--shared", "--", "true"],
            "cannot be used with",
        ),
        (
            &["run", "a", "b", "--claim", &claim, "--", "true"],
            "--claim is for one lock",
        ),
        (
            &["run", "a", "./job", "--verbose"],
            "put `--` before the command: leasehold run NAME -- ./job …",
        ),
    ];

    for (args, hint) in cases {
        let output = dir.output(args);
        assert!(
            code(&output) == 64 && err(&output).contains(hint),
            "{args:?}: {output:?}"
        );
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn candidates_lead_in_turn_and_campaign_again_after_loss() {
    on_each_store(|env| {
        let watch = env.start("watch", &["watch", "e", "--json"]);
        let wait_for_leader = |address: &str| {
            wait_for(address, || {
                let text = env.dir.read("watch.out");
                let last: Value = serde_json::from_str(text.lines().last()?).ok()?;
                (last["holder"]["label"] == address).then_some(())
            })
        };
        let candidate = |address: &str| {
            let job = "echo $LEASEHOLD_TOKEN >> $0; sleep 300";
            let args = [
                "elect",
                "e",
                "--ttl",
                "10s",
                "--address",
                address,
                "--",
                "sh",
                "-c",
                job,
            ];
            env.start(
                &format!("elect-{address}"),
                &[&args[..], &[address]].concat(),
            )
        };
        let mut one = candidate("one");
        wait_for_leader("one");
        let mut two = candidate("two");
        wait_for("the candidate", || {
            let lock = json(&env.output(&["inspect", "e", "--json"]));
            (lock["waiters"].as_array()?.len() == 1).then_some(())
        });

        one.signal("TERM");
        assert_eq!(
            one.wait().code(),
            Some(143),
            "{}",
            env.dir.read("elect-one.err")
        );
        wait_for_leader("two");
        let wait_for_terms = |count| {
            wait_for("a term", || {
                (env.dir.read("two").lines().count() == count).then_some(())
            })
        };
        wait_for_terms(1);
        assert_eq!(env.code(&["release", "e", "--force"]), 0);
        wait_for_terms(2);
        wait_for_leader("two");

        two.signal("TERM");
        assert_eq!(
            two.wait().code(),
            Some(143),
            "{}",
            env.dir.read("elect-two.err")
        );
        drop(watch);
    });
}

/// Waiting for each lock's release in turn would take minutes.
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn run_with_many_locks_exits_despite_frozen_store() {
    for is_killed in [false, true] {
        let dir = TestDir::new();
        let server = leasehold_testkit::redis::RedisServer::start();
        let url = server.url();
        let job = "touch up; until test -e end; do sleep 0.05; done";
        let mut run = dir.leasehold(&["run", "--url", &url]);
        run.args((0..200).map(|number| format!("lock{number}")))
            .args(["--", "sh", "-c", job]);
        let mut run = Process(run.stderr(Stdio::piped()).spawn().unwrap());
        // The keeper shares this pipe, so it closes when the run's last process exits.
        let mut stderr = run.0.stderr.take().unwrap();
        let reader = std::thread::spawn(move || std::io::copy(&mut stderr, &mut std::io::sink()));
        wait_for_file(&dir.path("up"));
        server.freeze();

        if is_killed {
            run.signal("KILL");
        } else {
            std::fs::write(dir.path("end"), "").unwrap();
        }

        wait_for("the run and its keeper to exit", || {
            reader.is_finished().then_some(())
        });
    }
}

//! The commands on Redis: output, exit codes, leftover keys, and password redaction.

use crate::support::server::Server;
use crate::support::{TestDir, code, err, out, wait_for, wait_for_file};
use serde_json::Value;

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

    fn leasehold(&self, args: &[&str]) -> std::process::Command {
        let mut command = self.dir.leasehold(args);
        command.env("LEASEHOLD_URL", self.server.url());
        command
    }

    fn output(&self, args: &[&str]) -> std::process::Output {
        self.leasehold(args).output().unwrap()
    }

    fn json(&self, args: &[&str]) -> Value {
        let output = self.output(args);
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    fn wait_for_waiters(&self, count: usize) {
        wait_for("the waiters", || {
            (self.json(&["inspect", "a", "--json"])["waiters"]
                .as_array()?
                .len()
                == count)
                .then_some(())
        });
    }

    /// Returns all keys except the token counter and the clients' registries.
    fn leftover_keys(&self) -> Vec<String> {
        self.server
            .keys()
            .into_iter()
            .filter(|key| !key.contains("client") && !key.contains("token"))
            .collect()
    }
}

#[test]
fn detached_hold_is_used_by_several_processes() {
    let env = TestEnv::new(&[]);
    let acquired = env.json(&["acquire", "a", "--ttl", "20s", "--label", "build", "--json"]);
    let claim = acquired["claim"].as_str().unwrap();
    // The holder's label may be written after the lock.
    let has_label = |listed: &Value| listed[0]["holders"][0]["label"] == "build";

    let listed = wait_for("the holder's label", || {
        Some(env.json(&["list", "--json"])).filter(has_label)
    });
    assert_eq!(
        (&listed[0]["name"], &listed[0]["holders"][0]["state"]),
        (&"a".into(), &"detached".into()),
        "{listed}"
    );
    assert_eq!(listed[0]["holders"][0]["claim"], claim);
    assert_eq!(
        code(&env.output(&["run", "a", "--wait", "0s", "--", "true"])),
        75
    );
    assert_eq!(
        env.json(&["renew", "a", "--claim", claim, "--ttl", "10m", "--json"])["answer"],
        "renewed"
    );

    let lock = env.json(&["inspect", "a", "--json"]);
    assert!(
        lock["holders"][0]["lease_left_ms"].as_u64().unwrap() > 60_000,
        "{lock}"
    );
    assert_eq!(
        env.json(&["release", "a", "--claim", claim, "--json"])["answer"],
        "released"
    );

    let late = env.output(&["renew", "a", "--claim", claim, "--json"]);
    assert_eq!(
        (code(&late), out(&late).contains("\"lost\"")),
        (70, true),
        "{late:?}"
    );
    assert_eq!(
        code(&env.output(&["run", "a", "--wait", "0s", "--", "true"])),
        0
    );
    assert_eq!(env.leftover_keys(), [""; 0]);
}

#[test]
fn force_revokes_and_now_frees_lock() {
    let env = TestEnv::new(&[]);
    let command = env.leasehold(&[
        "run",
        "a",
        "--ttl",
        "20s",
        "--",
        "sh",
        "-c",
        "trap '' TERM; touch up; sleep 60",
    ]);
    let mut holder = env.dir.start_command("holder", command);
    wait_for_file(&env.dir.path("up"));

    let forced = env.json(&["release", "a", "--force", "--json"]);

    assert_eq!(
        (&forced["answer"], &forced["holds"]),
        (&"revoked".into(), &1.into())
    );
    assert_eq!(
        code(&env.output(&["run", "a", "--wait", "0s", "--", "true"])),
        75
    );
    assert_eq!(
        env.json(&["release", "a", "--force", "--now", "--json"])["answer"],
        "revoked"
    );
    assert_eq!(
        code(&env.output(&["run", "a", "--wait", "0s", "--", "true"])),
        0
    );
    assert_eq!(
        holder.wait().code(),
        Some(70),
        "{}",
        env.dir.read("holder.err")
    );
    assert_eq!(env.json(&["release", "a", "--force", "--json"])["holds"], 0);
}

#[test]
fn nested_run_joins_without_exposing_password() {
    let env = TestEnv::new(&["--requirepass", "hunter2"]);
    let script = "echo $LEASEHOLD_TOKEN; echo \"$LEASEHOLD_HELD\" >&2; $LEASEHOLD run a --wait 0s --report inner -- sh -c 'echo $LEASEHOLD_TOKEN'";
    let mut run = env.leasehold(&["run", "a", "--report", "outer", "--", "sh", "-c", script]);
    run.env(
        "LEASEHOLD_URL",
        env.server.url().replace("//", "//:hunter2@"),
    );

    let output = run.output().unwrap();
    assert_eq!(code(&output), 0, "{output:?}");

    let text = out(&output);
    let tokens: Vec<&str> = text.lines().collect();
    assert_eq!((tokens.len(), tokens[0]), (2, tokens[1]));

    let inner: Value = serde_json::from_str(&env.dir.read("inner")).unwrap();
    assert_eq!(inner["joined"], true);

    for printed in [err(&output), env.dir.read("inner"), env.dir.read("outer")] {
        assert!(
            !printed.contains("hunter2") && !printed.contains("redis:"),
            "{printed}"
        );
    }
}

#[test]
fn signalled_waiter_leaves_no_keys() {
    let env = TestEnv::new(&[]);
    env.output(&["acquire", "a", "--ttl", "1m"]);

    for (signal, expected) in [("INT", 130), ("TERM", 143)] {
        for args in [&["run", "a", "--", "true"][..], &["acquire", "a"]] {
            let mut waiter = env.dir.start_command("waiter", env.leasehold(args));
            env.wait_for_waiters(1);
            waiter.signal(signal);
            assert_eq!(waiter.wait().code(), Some(expected), "{args:?}");
            assert_eq!(
                env.json(&["inspect", "a", "--json"])["waiters"]
                    .as_array()
                    .unwrap()
                    .len(),
                0,
                "{args:?}"
            );
            assert_eq!(env.leftover_keys(), ["leasehold:a"]);
        }
    }
}

#[test]
fn holder_and_waiter_each_report_outage_once() {
    let env = TestEnv::new(&[]);
    let start = |name: &str, args: &[&str]| env.dir.start_command(name, env.leasehold(args));
    let options = [
        "run", "a", "--ttl", "12s", "--grace", "500ms", "--", "sh", "-c",
    ];
    let mut holder = start("holder", &[&options[..], &["touch up; sleep 60"]].concat());
    wait_for_file(&env.dir.path("up"));
    let mut waiter = start("waiter", &["run", "a", "--wait", "10s", "--", "true"]);
    let _quiet = start("quiet", &["run", "a", "--quiet", "--", "true"]);
    env.wait_for_waiters(2);
    env.server.freeze();

    let port = env.server.port();
    let line = format!("leasehold: Redis at 127.0.0.1:{port} does not answer, still trying");
    let count_messages = |name: &str| env.dir.read(&format!("{name}.err")).matches(&line).count();
    wait_for("the holder's message", || {
        (count_messages("holder") > 0).then_some(())
    });
    // Several more requests fail before the waiter times out.
    waiter.wait();

    assert_eq!(["holder", "waiter", "quiet"].map(count_messages), [1, 1, 0]);
    assert_eq!(env.dir.read("quiet.err"), "");
    env.server.thaw();
    holder.signal("TERM");
    holder.wait();
}

#[test]
fn outage_message_has_address_and_cause() {
    let mut env = TestEnv::new(&[]);
    let args = [
        "run",
        "a",
        "--ttl",
        "12s",
        "--",
        "sh",
        "-c",
        "touch up; sleep 60",
    ];
    let mut run = env.dir.start_command("run", env.leasehold(&args));
    wait_for_file(&env.dir.path("up"));
    let _watch = env
        .dir
        .start_command("watch", env.leasehold(&["watch", "a"]));
    wait_for("the holder", || {
        env.dir.read("watch.out").contains("token").then_some(())
    });

    env.server.kill();

    let port = env.server.port();
    let line =
        format!("Redis at 127.0.0.1:{port} does not answer, still trying: Connection refused");
    for file in ["run.err", "watch.err"] {
        let stderr = || Some(env.dir.read(file)).filter(|stderr| stderr.contains("still trying"));
        let stderr = wait_for("the message about the outage", stderr);
        assert!(stderr.contains(&line), "{stderr}");
    }
    run.signal("TERM");
    run.wait();
}

#[test]
fn watch_waits_for_store_that_is_down_at_startup() {
    let mut env = TestEnv::new(&[]);
    env.server.kill();
    let _watch = env
        .dir
        .start_command("watch", env.leasehold(&["watch", "a"]));
    let has_message = || {
        env.dir
            .read("watch.err")
            .contains("still trying")
            .then_some(())
    };
    wait_for("the message about the outage", has_message);

    env.server.restart();

    wait_for("the holder", || {
        env.dir.read("watch.out").contains("none").then_some(())
    });
}

#[test]
fn delayed_release_is_not_a_failure() {
    let env = TestEnv::new(&[]);
    let script = "touch up; until [ -e go ]; do sleep 0.05; done";
    let args = ["run", "a", "--report", "report", "--", "sh", "-c", script];
    let mut run = env.dir.start_command("run", env.leasehold(&args));
    wait_for_file(&env.dir.path("up"));
    env.server.freeze();
    std::fs::write(env.dir.path("go"), "").unwrap();
    // The message means that the first release attempt got no reply.
    let has_message = || {
        env.dir
            .read("run.err")
            .contains("still trying")
            .then_some(())
    };
    wait_for("the message about the outage", has_message);
    env.server.thaw();

    assert_eq!(run.wait().code(), Some(0));

    let stderr = env.dir.read("run.err");
    assert!(!stderr.contains("the lock will expire"), "{stderr}");
    let report: Value = serde_json::from_str(&env.dir.read("report")).unwrap();
    assert_eq!(report["release"], "released", "{stderr}");
    assert_eq!(
        env.json(&["inspect", "a", "--json"])["holders"],
        serde_json::json!([])
    );
}

#[test]
fn acquire_exits_if_store_stalls_after_grant() {
    let env = TestEnv::new(&[]);
    let acquire = |name: &str, wait: &str| {
        let url = env.server.url_stalling_after_grant();
        env.dir.start(
            name,
            &[
                "acquire", name, "--ttl", "10m", "--wait", wait, "--url", &url,
            ],
        )
    };

    let mut limited = acquire("limited", "1s");
    let mut unlimited = acquire("endless", "forever");
    assert_eq!(
        limited.wait().code(),
        Some(69),
        "{}",
        env.dir.read("limited.err")
    );

    let has_message = || {
        env.dir
            .read("endless.err")
            .contains("still trying")
            .then_some(())
    };
    wait_for("the message about the outage", has_message);
    unlimited.signal("TERM");
    assert_eq!(unlimited.wait().code(), Some(143));
}

#[test]
fn run_warns_once_of_eviction_policy() {
    let env = TestEnv::new(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let stderr = err(&env.output(&["run", "a", "b", "--", "true"]));
    let warning = format!(
        "leasehold: warning: Redis at 127.0.0.1:{}: ",
        env.server.port()
    );
    assert!(
        stderr.starts_with(&warning) && stderr.lines().count() == 1,
        "{stderr}"
    );
    assert!(
        stderr.contains("may evict locks") && stderr.contains("noeviction"),
        "{stderr}"
    );
    assert_eq!(err(&env.output(&["run", "a", "-q", "--", "true"])), stderr);
}

#[test]
fn empty_list_explains_how_to_see_foreign_locks() {
    let env = TestEnv::new(&[]);
    env.server.query("SET theirs token PX 60000");
    let listed = env.output(&["list"]);
    assert_eq!(out(&listed), "no lock is held or waited for\n");
    let stderr = err(&listed);
    assert!(
        stderr.contains("redis-py") && stderr.contains("add ?prefix= to the URL"),
        "{stderr}"
    );

    let url = env.server.url() + "&prefix=";
    let stdout = out(&env.output(&["inspect", "theirs", "--url", &url]));
    assert!(stdout.contains("a foreign client (token)"), "{stdout}");
    assert_eq!(err(&env.output(&["list", "--url", &url])), "");
}

#[test]
fn unresponsive_server_is_named_after_wait() {
    let dir = TestDir::new();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let url = format!("redis://{address}");
    for wait in ["500ms", "3s"] {
        let output = dir.output(&[
            "run", "a", "-q", "--wait", wait, "--url", &url, "--", "true",
        ]);
        assert!(
            code(&output) == 69 && err(&output).contains(&address),
            "{wait}: {output:?}"
        );
    }
}

#[test]
fn inner_run_joins_with_equivalent_url() {
    let env = TestEnv::new(&[]);
    let url = env.server.url();
    let script = format!("$LEASEHOLD run a --wait 0s --url '{url}?db=0' -- echo in");
    let output = env.output(&["run", "a", "--", "sh", "-c", &script]);
    assert_eq!(out(&output), "in\n", "{output:?}");
}

#[test]
fn each_failure_has_its_exit_code() {
    let env = TestEnv::new(&["--requirepass", "hunter2"]);
    let code_at = |url: &str, args: &[&str]| {
        let mut command = env.dir.leasehold(args);
        code(&command.env("LEASEHOLD_URL", url).output().unwrap())
    };
    let good_url = env.server.url().replace("//", "//:hunter2@");

    let run = ["run", "a", "--wait", "3s", "--", "true"];
    assert_eq!(code_at(&good_url, &run), 0);
    assert_eq!(
        code_at(&env.server.url().replace("//", "//:wrong@"), &run),
        77
    );
    assert_eq!(code_at(&env.server.url(), &run), 77);
    assert_eq!(code_at("redis://127.0.0.1:1", &run), 69);
    assert_eq!(code_at("redis://127.0.0.1:1", &["inspect", "a"]), 69);
    assert_eq!(code_at(&format!("{good_url}/99"), &run), 64);
    assert_eq!(code_at(&format!("{good_url}?prefx=1"), &run), 64);
    assert_eq!(code_at("nope://x", &run), 64);

    code_at(&good_url, &["acquire", "a", "--ttl", "1m"]);
    assert_eq!(code_at(&good_url, &run), 75);
    assert_eq!(
        code_at(&good_url, &["run", "a", "--wait", "0s", "--", "true"]),
        75
    );
}

#[test]
fn password_is_never_printed() {
    let env = TestEnv::new(&["--requirepass", "right"]);
    let port = env.server.port();
    let root = env.dir.path("");
    let socket = format!("redis+unix://{}/none.sock", root.display());
    let urls = [
        format!("redis://u:hunter2@127.0.0.1:{port}"),
        format!("redis://:hunter2@127.0.0.1:{port}/0?prefix=x:"),
        "redis://u:hunter2@127.0.0.1:1".into(),
        format!("redis://u:hunter2@127.0.0.1:{port}?prefx=1"),
        format!("redis://u:hunter2@127.0.0.1:{port}/x"),
        // Characters that would terminate the host part outside of a password.
        format!("redis://u:7/hunter2@127.0.0.1:{port}"),
        format!("redis://u:7?hunter2@127.0.0.1:{port}"),
        format!("redis://u:7?hunter2=x@127.0.0.1:{port}"),
        format!("redis://u:7#hunter2@127.0.0.1:{port}"),
        format!("redis://u:hunter2 x@127.0.0.1:{port}"),
        format!("rediss://u:hunter2@127.0.0.1:{port}"),
        format!("rediss://u:hunter2@127.0.0.1:{port}?ca=/nowhere"),
        format!("{socket}?user=u&password=hunter2"),
        format!("{socket}?user=u&password=hunter2&prefx=1"),
        format!("{socket}?user=u&password=hunter2&password=hunter2"),
        format!("redis+unix://u:hunter2@{}/none.sock", root.display()),
        "nope://u:hunter2@h".into(),
        "u:hunter2@127.0.0.1:1".into(),
        "postgres://u:hunter2@127.0.0.1:1/db".into(),
    ];

    for url in urls {
        for args in [
            &[
                "run", "a", "--wait", "300ms", "--report", "report", "--", "true",
            ][..],
            &["list"],
        ] {
            let by_env = env
                .dir
                .leasehold(args)
                .env("LEASEHOLD_URL", &url)
                .output()
                .unwrap();
            let file = env.dir.path("url");
            std::fs::write(&file, &url).unwrap();
            let mut with_option = vec![args[0], "--url", &url];
            with_option.extend(&args[1..]);
            let by_option = env.dir.output(&with_option);
            with_option[1] = "--url-file";
            with_option[2] = file.to_str().unwrap();

            for output in [by_env, by_option, env.dir.output(&with_option)] {
                let printed = format!("{}{}{}", out(&output), err(&output), env.dir.read("report"));
                assert!([64, 69, 77].contains(&code(&output)), "{url}: {output:?}");
                assert!(!printed.contains("hunter2"), "{url}: {printed}");
            }
        }
    }
}

#[test]
fn short_wait_gets_the_first_lock_of_a_new_server() {
    for wait in ["0s", "100ms"] {
        let env = TestEnv::new(&[]);
        let url = env.server.plain_url();

        let output = env.output(&["run", "a", "--url", &url, "--wait", wait, "--", "true"]);

        assert_eq!((code(&output), &*err(&output)), (0, ""), "{wait}");
    }
}

#[test]
fn running_command_keeps_its_lock_through_a_flush() {
    let env = TestEnv::new(&[]);
    let url = env.server.plain_url();
    let script = "touch held; until [ -e done ]; do sleep 0.05; done";
    let mut holder = env.dir.start(
        "holder",
        &["run", "a", "--url", &url, "--", "sh", "-c", script],
    );
    wait_for_file(&env.dir.path("held"));

    env.server.query("FLUSHDB");
    let rival = env.output(&["run", "a", "--url", &url, "--wait", "3s", "--", "true"]);
    std::fs::write(env.dir.path("done"), "").unwrap();

    assert_eq!(code(&rival), 75, "{}", err(&rival));
    assert_eq!(holder.wait().code(), Some(0));
}

#[test]
fn commands_that_need_no_grant_do_not_wait_for_a_recovery() {
    let env = TestEnv::new(&[]);
    let url = env.server.plain_url();
    // A client that waited for this endless pause would give up after 5 s, and find the lease expired.
    let recovery = "HSET \"leasehold:\\x01recovery\" id 1 opened 1 pause 9000000000000000";

    for command in [&["renew"][..], &["release"], &["run", "--", "true"]] {
        let name = command[0];
        let acquired = env.json(&["acquire", name, "--ttl", "5s", "--json"]);
        let claim = acquired["claim"].as_str().unwrap();
        env.server.query("SET \"leasehold:\\x01token\" 1");
        env.server.query(recovery);

        let options = [name, name, "--url", &url, "--claim", claim];
        let output = env.output(&[&options[..], &command[1..]].concat());

        assert_eq!(code(&output), 0, "{name}: {}", err(&output));
    }
}

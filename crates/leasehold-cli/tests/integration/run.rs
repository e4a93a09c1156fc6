//! `leasehold run`: the command's environment, its output, and the exit codes.

use crate::support::{TestDir, code, err, out, wait_for, wait_for_file};
use leasehold_testkit::process::free_port;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::time::{Duration, Instant};

#[test]
fn exit_code_of_command_is_passed_through() {
    let dir = TestDir::new();
    for (script, expected) in [
        ("exit 0", 0),
        ("exit 7", 7),
        ("exit 255", 255),
        ("kill -9 $$", 137),
        ("kill -TERM $$", 143),
    ] {
        let output = dir.output(&["run", "a", "--", "sh", "-c", script]);
        assert_eq!(code(&output), expected, "{script}: {output:?}");
        assert_eq!(err(&output), "", "{script}");
    }
}

#[test]
fn command_that_cannot_start_exits_127_or_126() {
    let dir = TestDir::new();
    let missing = dir.output(&["run", "a", "--", "no-such-command"]);
    assert_eq!(code(&missing), 127);
    assert_eq!(
        err(&missing),
        "leasehold: no-such-command: No such file or directory (os error 2)\n"
    );
    assert_eq!(code(&dir.output(&["run", "a", "--", "/etc/passwd"])), 126);
    assert_eq!(dir.inspect("a")["holders"], serde_json::json!([]));
}

#[test]
fn environment_describes_lock_without_url() {
    let dir = TestDir::new();
    let script = "echo $LEASEHOLD_NAME; echo $LEASEHOLD_TOKEN; echo $LEASEHOLD_CLAIM; echo $LEASEHOLD_HELD; \
                  $LEASEHOLD inspect $LEASEHOLD_NAME --json";

    let output = dir.output(&[
        "run",
        "order:1:pay",
        "--label",
        "mine",
        "--",
        "sh",
        "-c",
        script,
    ]);

    let text = out(&output);
    let mut lines = text.splitn(5, '\n');
    let mut line = || lines.next().unwrap().to_string();
    assert_eq!(line(), "order:1:pay");
    let token = line().parse::<u64>().unwrap();
    let claim = line();
    let held: serde_json::Value = serde_json::from_str(&line()).unwrap();
    assert_eq!(
        (&held[0]["name"], &held[0]["claim"], &held[0]["token"]),
        (&"order:1:pay".into(), &claim.clone().into(), &token.into())
    );
    assert!(!held.to_string().contains("locks.db"), "{held}");

    let lock: serde_json::Value = serde_json::from_str(&line()).unwrap();
    let holder = &lock["holders"][0];
    assert_eq!(
        (&holder["claim"], &holder["label"], &holder["state"]),
        (&claim.into(), &"mine".into(), &"live".into())
    );
}

#[test]
fn stdin_and_stdout_are_passed_through() {
    let dir = TestDir::new();
    let mut child = dir
        .leasehold(&["run", "a", "--", "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let text = "x".repeat(300_000);
    let mut stdin = child.stdin.take().unwrap();
    let sent = text.clone();
    let writer = std::thread::spawn(move || stdin.write_all(sent.as_bytes()).unwrap());
    let output = child.wait_with_output().unwrap();

    writer.join().unwrap();

    assert_eq!(out(&output), text);
    assert_eq!(err(&output), "");
}

#[test]
fn command_inherits_signals_and_descriptors_unchanged() {
    let dir = TestDir::new();
    let script = "grep -E 'SigBlk|SigIgn' /proc/self/status; ls /proc/$$/fd; umask; nice; pwd";
    let mut direct = std::process::Command::new("sh");
    let direct = direct
        .args(["-c", script])
        .current_dir(dir.path(""))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert_eq!(
        out(&dir.output(&["run", "a", "--", "sh", "-c", script])),
        out(&direct)
    );
}

#[test]
fn bad_usage_exits_64_and_help_exits_0() {
    let dir = TestDir::new();
    let cases: &[&[&str]] = &[
        &["run", "a"],
        &["run", "a", "--ttl", "10", "--", "true"],
        &["run", "a", "--ttl", "1ms", "--", "true"],
        &["run", "a", "--ttl", "3s", "--grace", "2s", "--", "true"],
        &["run", "", "--", "true"],
        &["run", "a", "--url", "nonsense", "--", "true"],
        &["run", "a", "--url", "gopher://x", "--", "true"],
        &["run", "a", "--url-file", "missing", "--", "true"],
        &["renew", "a", "--claim", "zzz"],
        &["release", "a", "--now"],
        &["frobnicate"],
        &[],
    ];

    for args in cases {
        let output = dir.output(args);
        assert_eq!(code(&output), 64, "{args:?}: {output:?}");
        assert_ne!(err(&output), "", "{args:?}");
        assert_eq!(out(&output), "", "{args:?}");
    }

    assert!(
        err(&dir.output(&["run", "a", "--wait", "10", "--", "true"]))
            .contains("a time needs a unit: 10s")
    );

    let empty = dir
        .leasehold(&["list"])
        .env("LEASEHOLD_URL", "")
        .output()
        .unwrap();
    assert_eq!(code(&empty), 64, "{empty:?}");

    for args in [&["--help"][..], &["run", "--help"], &["--version"]] {
        let output = dir.output(args);
        assert_eq!(code(&output), 0, "{args:?}");
        assert!(out(&output).contains("leasehold"), "{args:?}");
    }
}

#[test]
fn busy_lock_exits_75_or_with_busy_exit_code() {
    let dir = TestDir::new();
    assert_eq!(code(&dir.output(&["acquire", "a", "--ttl", "1m"])), 0);

    let started = Instant::now();
    assert_eq!(
        code(&dir.output(&["run", "a", "--wait", "0s", "--", "true"])),
        75
    );
    assert_eq!(
        code(&dir.output(&["run", "a", "--wait", "0s", "--busy-exit", "0", "--", "true"])),
        0
    );
    // A run that waited would take a minute.
    assert!(
        started.elapsed() < Duration::from_secs(30),
        "{:?}",
        started.elapsed()
    );

    let started = Instant::now();
    let output = dir.output(&["run", "a", "--wait", "2s", "--", "true"]);
    assert_eq!(code(&output), 75);
    assert!(started.elapsed() >= Duration::from_secs(2));

    let text = err(&output);
    let mut lines = text.lines();
    let waiting = lines.next().unwrap();
    assert!(
        waiting.starts_with("leasehold: waiting for a: held by leasehold acquire --ttl 1m on "),
        "{waiting}"
    );
    assert!(
        waiting.contains("[detached] for ")
            && waiting.ends_with("; if you took it, use `leasehold run --claim`"),
        "{waiting}"
    );
    assert!(
        lines
            .next()
            .unwrap()
            .starts_with("leasehold: a was not granted: held by leasehold acquire "),
        "{text}"
    );
    assert_eq!(lines.next(), None);

    let quiet = err(&dir.output(&["run", "a", "--wait", "2s", "-q", "--", "true"]));
    assert!(
        quiet.starts_with("leasehold: a was not granted: ") && quiet.lines().count() == 1,
        "{quiet}"
    );
}

#[test]
fn unlimited_wait_is_granted_after_release() {
    let dir = TestDir::new();
    let mut holder = dir.start(
        "holder",
        &[
            "run",
            "a",
            "--",
            "sh",
            "-c",
            "touch up; sleep 1; touch done",
        ],
    );
    wait_for_file(&dir.path("up"));

    let output = dir.output(&["run", "a", "--", "ls", "done"]);

    assert_eq!(out(&output), "done\n");
    assert_eq!(holder.wait().code(), Some(0));
}

#[test]
fn unrenewed_lease_terminates_command_in_time() {
    let dir = TestDir::new();
    for (option, value) in [("--no-renew", None), ("--max-hold", Some("10ms"))] {
        let args: Vec<&str> = ["run", "a", "--ttl", "1s", option]
            .into_iter()
            .chain(value)
            .chain(["--", "sleep", "60"])
            .collect();
        let started = Instant::now();
        let output = dir.output(&args);
        assert_eq!(code(&output), 70, "{output:?}");
        assert!(started.elapsed() < Duration::from_secs(30));
        assert!(err(&output).starts_with("leasehold: "), "{output:?}");
    }
}

#[test]
fn renewed_lease_outlives_its_ttl_many_times() {
    let dir = TestDir::new();
    let output = dir.output(&[
        "run", "a", "--ttl", "4s", "--grace", "100ms", "--", "sleep", "12",
    ]);
    assert_eq!((code(&output), err(&output).as_str()), (0, ""));
}

#[test]
fn on_lost_warn_lets_command_continue() {
    let dir = TestDir::new();
    let output = dir.output(&[
        "run",
        "a",
        "--ttl",
        "4s",
        "--no-renew",
        "--on-lost",
        "warn",
        "--",
        "sh",
        "-c",
        "sleep 5; exit 9",
    ]);

    assert_eq!(code(&output), 9);
    assert!(
        err(&output).contains("and the command continues without it"),
        "{output:?}"
    );
}

#[test]
fn revoked_hold_terminates_command() {
    let dir = TestDir::new();
    let mut run = dir.start(
        "run",
        &[
            "run",
            "a",
            "--ttl",
            "10s",
            "--",
            "sh",
            "-c",
            "touch up; sleep 60",
        ],
    );
    wait_for_file(&dir.path("up"));

    let output = dir.output(&["release", "a", "--force"]);

    assert_eq!(
        (code(&output), out(&output).as_str()),
        (
            0,
            "revoked; free when its holder lets go, or its lease ends\n"
        )
    );
    assert_eq!(run.wait().code(), Some(70));
    assert!(
        dir.read("run.err").contains("an operator revoked it"),
        "{}",
        dir.read("run.err")
    );
}

#[test]
fn background_processes_are_terminated_before_release() {
    let dir = TestDir::new();
    let started = Instant::now();
    let script = "(trap '' HUP; sleep 300) & setsid sleep 300 & exit 5";

    let output = dir.output(&["run", "a", "--", "sh", "-c", script]);
    assert_eq!(code(&output), 5);
    assert!(
        started.elapsed() < Duration::from_mins(1),
        "{:?}",
        started.elapsed()
    );

    let ignores_term = "(trap '' TERM; while :; do sleep 300; done) & exit 6";
    let output = dir.output(&[
        "run",
        "a",
        "--grace",
        "200ms",
        "--",
        "sh",
        "-c",
        ignores_term,
    ]);
    assert_eq!(code(&output), 6);
    assert!(
        started.elapsed() < Duration::from_mins(1),
        "{:?}",
        started.elapsed()
    );
}

#[test]
fn wait_tree_holds_lock_until_last_descendant_exits() {
    let dir = TestDir::new();
    let script = "setsid sh -c 'sleep 5; $LEASEHOLD inspect a --json > seen; touch late' & exit 5";

    let output = dir.output(&[
        "run",
        "a",
        "--ttl",
        "4s",
        "--grace",
        "100ms",
        "--wait-tree",
        "--",
        "sh",
        "-c",
        script,
    ]);
    assert_eq!(code(&output), 5);
    assert!(dir.path("late").exists());

    let lock: serde_json::Value = serde_json::from_str(&dir.read("seen")).unwrap();
    assert_eq!(lock["holders"].as_array().unwrap().len(), 1);
}

#[test]
fn leave_tree_lets_service_outlive_lock() {
    let dir = TestDir::new();
    let service = "touch up; until [ -e stop ]; do sleep 0.05; done; touch stopped";
    let script = format!(
        "(setsid sh -c '{service}' >/dev/null 2>&1 &); until [ -e up ]; do sleep 0.05; done; exit 5"
    );

    let output = dir.output(&["run", "a", "--leave-tree", "--", "sh", "-c", &script]);

    assert_eq!((code(&output), err(&output).as_str()), (5, ""));
    assert_eq!(dir.inspect("a")["holders"], serde_json::json!([]));
    assert!(!dir.path("stopped").exists());
    std::fs::write(dir.path("stop"), "").unwrap();
    wait_for_file(&dir.path("stopped"));
}

#[test]
fn min_hold_starts_cooldown_after_short_command() {
    let dir = TestDir::new();
    assert_eq!(
        code(&dir.output(&["run", "a", "--min-hold", "6s", "--", "true"])),
        0
    );
    assert_eq!(
        code(&dir.output(&["run", "a", "--wait", "0s", "--", "true"])),
        75
    );
    assert_eq!(dir.inspect("a")["holders"][0]["state"], "cooldown");
    assert_eq!(code(&dir.output(&["run", "a", "--", "true"])), 0);
}

#[test]
fn report_has_all_fields() {
    let dir = TestDir::new();
    assert_eq!(
        code(&dir.output(&["run", "a", "--report", "report", "--", "sh", "-c", "exit 3"])),
        3
    );

    let mut report: serde_json::Value = serde_json::from_str(&dir.read("report")).unwrap();

    for key in ["asked_at", "granted_at", "ended_at"] {
        let time = report[key].take();
        assert_eq!(
            time.as_str().map(str::len),
            Some("2026-01-01T00:00:00.000Z".len()),
            "{key}"
        );
    }

    assert!(report["waited_ms"].take().is_u64());
    assert_eq!(report["claim"].take().as_str().map(str::len), Some(32));
    assert!(report["token"].take().is_u64());

    let expected = serde_json::json!({
        "name": "a", "names": ["a"], "asked_at": null, "granted_at": null, "waited_ms": null, "joined": false, "claim": null, "token": null,
        "command": {"exited": 3}, "ended_at": null, "lost": null, "release": "released", "error": null, "exit_code": 3,
    });
    assert_eq!(report, expected);
}

#[test]
fn report_records_lost_and_busy_lock() {
    let dir = TestDir::new();
    let report = || serde_json::from_str::<serde_json::Value>(&dir.read("report")).unwrap();

    dir.output(&[
        "run",
        "a",
        "--ttl",
        "4s",
        "--no-renew",
        "--report",
        "report",
        "--",
        "sleep",
        "60",
    ]);
    assert_eq!(
        (&report()["exit_code"], &report()["command"]["killed"]),
        (&70.into(), &15.into())
    );
    assert!(report()["lost"].is_string());

    dir.output(&["acquire", "a", "--ttl", "1m"]);
    dir.output(&[
        "run", "a", "--wait", "0s", "--report", "report", "--", "true",
    ]);
    assert_eq!(&report()["exit_code"], 75);
    assert!(
        report()["error"]
            .as_str()
            .unwrap()
            .starts_with("a was not granted: held by "),
        "{}",
        report()
    );
    assert!(report()["granted_at"].is_null());
}

#[test]
fn missing_store_permissions_exit_77() {
    let dir = TestDir::new();
    assert_eq!(code(&dir.output(&["run", "a", "--", "true"])), 0);
    let script = "chmod -R a-w . && chmod a+rx . && \
        if [ $(id -u) = 0 ]; then cp $LEASEHOLD /tmp/lh-$$ 2>/dev/null; chmod a+rx /tmp/lh-$$; \
        setpriv --reuid=65534 --regid=65534 --clear-groups /tmp/lh-$$ run a --wait 5s -- true; code=$?; rm -f /tmp/lh-$$; \
        else $LEASEHOLD run a --wait 5s -- true; code=$?; fi; chmod -R u+w .; exit $code";
    let mut shell = std::process::Command::new("sh");
    shell
        .args(["-c", script])
        .current_dir(dir.path(""))
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"));
    let output = shell.env("LEASEHOLD_URL", dir.url()).output().unwrap();
    assert_eq!(code(&output), 77, "{output:?}");
}

#[test]
fn unreachable_store_exits_69_after_wait() {
    let dir = TestDir::new();
    let port = free_port();
    let url = format!("redis://u:secret@127.0.0.1:{port}");
    let started = Instant::now();

    let output = dir.output(&["run", "a", "--url", &url, "--wait", "0s", "--", "true"]);
    assert_eq!(code(&output), 69, "{output:?}");
    // A run that ignored `--wait` would retry for ever.
    assert!(
        started.elapsed() < Duration::from_secs(15),
        "{:?}",
        started.elapsed()
    );

    let started = Instant::now();
    let output = dir.output(&["run", "a", "--url", &url, "--wait", "2s", "--", "true"]);
    assert_eq!(code(&output), 69, "{output:?}");

    let elapsed = started.elapsed();
    assert!(
        elapsed >= Duration::from_secs(2) && elapsed < Duration::from_secs(15),
        "{elapsed:?}"
    );
    assert!(
        err(&output).starts_with("leasehold: waiting for the store: "),
        "{output:?}"
    );
    assert!(!err(&output).contains("secret"), "{output:?}");
}

#[test]
fn default_store_is_per_user_and_is_announced() {
    let dir = TestDir::new();
    let mut command = dir.leasehold(&["run", "a", "--", "true"]);

    let output = command
        .env_remove("LEASEHOLD_URL")
        .env("XDG_STATE_HOME", dir.path("state"))
        .output()
        .unwrap();
    assert_eq!(code(&output), 0, "{output:?}");
    assert!(
        err(&output).contains("this user on this host only; set LEASEHOLD_URL"),
        "{output:?}"
    );
    assert!(dir.path("state/leasehold/locks.db").exists());

    for created in ["state", "state/leasehold"] {
        let mode = std::fs::metadata(dir.path(created))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o700, "{created}");
    }

    let mut command = dir.leasehold(&["run", "a", "-q", "--", "true"]);
    let output = command
        .env_remove("LEASEHOLD_URL")
        .env("HOME", dir.path("home"))
        .env_remove("XDG_STATE_HOME")
        .output()
        .unwrap();
    assert_eq!((code(&output), err(&output).as_str()), (0, ""));
    assert!(dir.path("home/.local/state/leasehold/locks.db").exists());

    // These characters are special in a URL's path.
    let mut command = dir.leasehold(&["run", "a", "-q", "--", "true"]);
    let output = command
        .env_remove("LEASEHOLD_URL")
        .env("HOME", dir.path("other-home"))
        .env("XDG_STATE_HOME", dir.path("100%?state"))
        .output()
        .unwrap();
    assert_eq!((code(&output), err(&output).as_str()), (0, ""));
    assert!(dir.path("100%?state/leasehold/locks.db").exists());
}

#[test]
fn dangling_symlink_as_database_is_rejected() {
    let dir = TestDir::new();
    std::os::unix::fs::symlink("/nowhere/locks.db", dir.path("link.db")).unwrap();
    let link = format!("sqlite:{}", dir.path("link.db").display());
    let output = dir
        .leasehold(&["run", "a", "--", "true"])
        .env("LEASEHOLD_URL", link)
        .output()
        .unwrap();
    assert_eq!(code(&output), 64, "{output:?}");
    assert!(
        err(&output).contains("a broken symbolic link"),
        "{output:?}"
    );
}

#[test]
fn url_is_read_from_first_line_of_url_file() {
    let dir = TestDir::new();
    let other = dir.path("other.db");
    std::fs::write(
        dir.path("url"),
        format!("sqlite:{}\nsecond line\n", other.display()),
    )
    .unwrap();
    assert_eq!(
        code(&dir.output(&["run", "a", "--url-file", "url", "--", "true"])),
        0
    );
    assert!(other.exists());
}

#[test]
fn waiting_run_is_shown_by_inspect() {
    let dir = TestDir::new();
    dir.output(&["acquire", "a", "--ttl", "1m"]);
    let waiter = dir.start("waiter", &["run", "a", "--label", "patient", "--", "true"]);
    wait_for("the waiter", || {
        let lock = dir.inspect("a");
        (lock["waiters"][0]["label"] == "patient").then_some(())
    });
    drop(waiter);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn durable_lock_is_not_granted_without_replica() {
    let dir = TestDir::new();
    let server = crate::support::server::Server::start(&dir, &[]);
    let run = |options: &[&str]| {
        let args = [
            &["run", "a", "--wait", "3s"],
            options,
            &["--", "touch", "ran"],
        ]
        .concat();
        dir.leasehold(&args)
            .env("LEASEHOLD_URL", server.url())
            .output()
            .unwrap()
    };

    let output = run(&["--replicas", "1"]);

    assert!(
        err(&output).contains("has 0: connect more replicas, or ask for fewer"),
        "{output:?}"
    );
    assert!(code(&output) != 0 && !dir.path("ran").exists());
    assert_eq!(
        code(&run(&["--replicas", "0"])),
        64,
        "a durable lock needs a replica"
    );
    assert_eq!(code(&run(&[])), 0);
}

#[test]
fn waiter_does_not_expose_password_in_shell_line() {
    let dir = TestDir::new();
    for (line, program) in [
        ("mysqldump -phunter2 app", "mysqldump"),
        ("PGPASSWORD=hunter2/x", "PGPASSWORD"),
    ] {
        assert_eq!(code(&dir.output(&["acquire", program, "--ttl", "1h"])), 0);

        let _waiter = dir.start("waiter", &["run", program, "--", line]);

        let shown = || {
            dir.inspect(program)["waiters"][0]["program"]
                .as_str()
                .map(str::to_owned)
        };
        assert_eq!(wait_for("the waiter", shown), program);
    }
}

//! Common mistakes of new users: each gets an error or a warning that says how to fix it.

use crate::support::server::Server;
use crate::support::{Process, TestDir, children, code, err, out, wait_for, wait_for_file};
use leasehold_testkit::tool::Tool;
use std::process::Output;

/// Runs a script in the test's directory, with `leasehold` on the `PATH`.
fn run_shell(dir: &TestDir, program: &str, script: &str) -> Output {
    let mut shell = std::process::Command::new(program);
    let bin = std::path::Path::new(env!("CARGO_BIN_EXE_leasehold"))
        .parent()
        .unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    shell
        .args(["-ec", script])
        .env("PATH", path)
        .env("LEASEHOLD_URL", dir.url())
        .current_dir(dir.path(""));
    shell.output().unwrap()
}

/// Runs the test on SQLite and on Redis.
fn on_each_store(test: impl Fn(&TestDir, &str)) {
    let dir = TestDir::new();
    test(&dir, &dir.url());
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    test(&dir, &server.url());
}

fn run_at(dir: &TestDir, url: &str, args: &[&str]) -> Output {
    dir.leasehold(args)
        .env("LEASEHOLD_URL", url)
        .output()
        .unwrap()
}

fn start_at(dir: &TestDir, url: &str, name: &str, args: &[&str]) -> Process {
    let mut command = dir.leasehold(args);
    command.env("LEASEHOLD_URL", url);
    dir.start_command(name, command)
}

fn acquire_claim(dir: &TestDir, url: &str, args: &[&str]) -> String {
    let text = out(&run_at(dir, url, args));
    text.lines()
        .next()
        .unwrap()
        .strip_prefix("claim=")
        .unwrap()
        .to_owned()
}

#[test]
fn failed_acquire_fails_ci_script() {
    let dir = TestDir::new();
    dir.output(&["acquire", "build", "--ttl", "1m"]);
    let short_form = "eval $(leasehold acquire build --wait 0s); echo DEPLOYING";
    let safe_form = "lock=$(leasehold acquire build --wait 0s); eval \"$lock\"; echo DEPLOYING";

    for program in ["bash", "sh"] {
        for script in [short_form, safe_form] {
            let output = run_shell(&dir, program, script);
            assert_eq!(
                (code(&output), out(&output).as_str()),
                (75, ""),
                "{program}: {script}: {output:?}"
            );
        }

        let mistyped = run_shell(
            &dir,
            program,
            "eval $(leasehold acquire build --wiat 0s); echo DEPLOYING",
        );
        assert_eq!(
            (code(&mistyped), out(&mistyped).as_str()),
            (64, ""),
            "{mistyped:?}"
        );
    }

    let granted = run_shell(
        &dir,
        "bash",
        "eval $(leasehold acquire other); echo ${#claim}",
    );
    assert_eq!((code(&granted), out(&granted).as_str()), (0, "32\n"));
}

#[test]
fn failed_acquire_writes_nothing_to_redirected_file() {
    let dir = TestDir::new();
    dir.output(&["acquire", "build", "--ttl", "1m"]);
    let mut acquire = dir.start("acquire", &["acquire", "build", "--wait", "0s"]);
    assert_eq!(
        (acquire.wait().code(), dir.read("acquire.out").as_str()),
        (Some(75), "")
    );
}

#[test]
fn help_shows_only_safe_form_of_acquire() {
    let dir = TestDir::new();
    for args in [
        &["acquire", "--help"][..],
        &["run", "--help"],
        &["renew", "--help"],
        &["--help"],
    ] {
        let text = out(&dir.output(args));
        assert!(!text.contains("eval $("), "{args:?}: {text}");
    }
    assert!(
        out(&dir.output(&["acquire", "--help"]))
            .contains("lock=$(leasehold acquire build --ttl 10m)\n  eval \"$lock\"")
    );
}

#[test]
fn short_help_of_run_is_a_summary() {
    let dir = TestDir::new();

    let [summary, help] = ["-h", "--help"].map(|flag| out(&dir.output(&["run", flag])));

    assert!(summary.split_whitespace().count() < 250, "{summary}");
    assert!(summary.contains("--wait") && !summary.contains("--leave-tree"));
    assert!(help.contains("--leave-tree") && help.contains("Metrics file"));
}

#[test]
fn replicas_auto_points_to_the_url() {
    let output = TestDir::new().output(&["run", "a", "--replicas", "auto", "--", "true"]);

    assert_eq!(code(&output), 64);
    assert!(err(&output).contains("in the URL"), "{}", err(&output));
}

#[test]
fn multi_host_example_uses_shared_store() {
    let help = out(&TestDir::new().output(&["run", "--help"]));
    let example = help
        .split("runs on one of many hosts")
        .next()
        .unwrap()
        .rsplit("  leasehold run")
        .next()
        .unwrap();
    assert!(example.contains("--url redis://"), "{example}");
}

#[test]
fn terminated_background_processes_are_reported() {
    let dir = TestDir::new();

    let one = dir.output(&[
        "run",
        "d",
        "--",
        "sh",
        "-c",
        "nohup sleep 77 >/dev/null 2>&1 & sleep 1",
    ]);

    assert_eq!(
        (code(&one), err(&one).as_str()),
        (
            0,
            "leasehold: terminated 1 process that the command left running: sleep; \
             --leave-tree spares such processes\n"
        )
    );

    let script = "setsid sleep 77 & setsid sleep 78 & true";
    let two = err(&dir.output(&["run", "d", "--", "sh", "-c", script]));
    assert!(
        two.starts_with("leasehold: terminated 2 processes that the command left running: "),
        "{two}"
    );

    let help = out(&dir.output(&["run", "--help"]));
    let summary = help.split("Usage").next().unwrap();
    assert!(
        summary.contains("background processes are terminated"),
        "{summary}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn busy_message_names_min_hold() {
    on_each_store(|dir, url| {
        assert_eq!(
            code(&run_at(
                dir,
                url,
                &["run", "cron", "--min-hold", "5m", "--", "true"]
            )),
            0
        );

        let busy = run_at(dir, url, &["run", "cron", "--wait", "0s", "--", "true"]);
        let text = err(&busy);
        assert!(
            text.starts_with("leasehold: cron was not granted: in cooldown for another 4m 5"),
            "{text}"
        );
        assert!(text.contains(" (--min-hold or"), "{text}");
    });
}

#[test]
fn quiet_busy_exit_0_prints_nothing() {
    let dir = TestDir::new();
    dir.output(&["acquire", "a", "--ttl", "1m"]);

    let output = dir.output(&[
        "run",
        "a",
        "--wait",
        "0s",
        "--busy-exit",
        "0",
        "-q",
        "--",
        "true",
    ]);
    assert_eq!(
        (code(&output), out(&output).as_str(), err(&output).as_str()),
        (0, "", "")
    );

    // A script that calls `acquire` must not continue without the lock.
    let script =
        "lock=$(leasehold acquire a --wait 0s --busy-exit 0 -q); eval \"$lock\"; echo DEPLOYING";

    for program in ["bash", "sh"] {
        let output = run_shell(&dir, program, script);
        assert_eq!(
            (code(&output), out(&output).as_str(), err(&output).as_str()),
            (0, "", ""),
            "{program}"
        );
    }
}

#[test]
fn claim_is_released_if_it_cannot_be_printed() {
    let dir = TestDir::new();
    let output = run_shell(&dir, "sh", "leasehold acquire a --ttl 10m >/dev/full");
    assert_eq!(code(&output), 69, "{output:?}");
    assert!(
        err(&output).contains("so the lock was released"),
        "{output:?}"
    );
    assert_eq!(dir.inspect("a")["holders"].as_array().unwrap().len(), 0);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs user namespaces")]
fn run_works_with_process_group_outside_pid_namespace() {
    Tool::UserNamespaces.require();
    let dir = TestDir::new();
    let output = run_shell(
        &dir,
        "sh",
        "unshare --map-root-user --pid --fork --mount-proc leasehold run a -- echo works",
    );
    assert_eq!(
        (code(&output), out(&output).as_str()),
        (0, "works\n"),
        "{output:?}"
    );
}

#[test]
fn nested_run_with_different_url_for_same_store_is_a_deadlock() {
    let dir = TestDir::new();
    let inner = format!(
        "leasehold run a --ttl 1s --wait 3s --url '{}?fs=any' -- true",
        dir.url()
    );
    let output = run_shell(&dir, "sh", &format!("leasehold run a -- {inner}"));
    assert_eq!(code(&output), 76, "{output:?}");
    assert!(
        err(&output).contains("held by the `leasehold run` that started this process"),
        "{output:?}"
    );
}

#[test]
fn mistyped_sqlite_path_is_reported_as_missing() {
    let dir = TestDir::new();

    for args in [
        &["list"][..],
        &["inspect", "a"],
        &["release", "a", "--force"],
    ] {
        let typo = dir.path(args[0]);
        let output = run_at(&dir, &format!("sqlite:{}", typo.display()), args);
        assert!(
            err(&output).contains(&format!("{} does not exist", typo.display())),
            "{output:?}"
        );

        run_at(
            &dir,
            &format!("sqlite:{}", typo.display()),
            &["run", "a", "--", "true"],
        );
        assert_eq!(
            err(&run_at(&dir, &format!("sqlite:{}", typo.display()), args)),
            "",
            "{args:?}"
        );
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn lock_is_released_promptly_after_leasehold_is_killed() {
    on_each_store(|dir, url| {
        let mut holder = start_at(
            dir,
            url,
            "holder",
            &[
                "run",
                "a",
                "--ttl",
                "1h",
                "--",
                "sh",
                "-c",
                "touch up; sleep 300",
            ],
        );
        wait_for_file(&dir.path("up"));

        holder.signal("KILL");
        holder.wait();
        // Without a release, the lock would be held for an hour.
        let next = run_at(dir, url, &["run", "a", "--wait", "20s", "--", "true"]);
        assert_eq!(code(&next), 0, "{next:?}");

        std::fs::remove_file(dir.path("up")).unwrap();
    });
}

#[test]
fn memory_store_is_rejected() {
    let dir = TestDir::new();
    for args in [
        &["run", "a", "--url", "memory:", "--", "true"][..],
        &["acquire", "a", "--url", "memory:"],
        &["list", "--url", "memory:"],
    ] {
        let output = dir.output(args);
        assert_eq!(code(&output), 64, "{output:?}");
        assert!(
            err(&output).contains("memory: locks nothing here"),
            "{output:?}"
        );
    }
}

#[test]
fn relative_sqlite_path_is_printed_as_absolute() {
    let dir = TestDir::new();
    let absolute = std::fs::canonicalize(dir.path("")).unwrap().join("mine.db");
    let output = dir.output(&["run", "a", "--url", "sqlite:mine.db", "--", "true"]);
    assert_eq!((code(&output), absolute.exists()), (0, true));
    assert!(
        err(&output).contains(&format!("using {}: ", absolute.display())),
        "{output:?}"
    );
    assert_eq!(
        err(&dir.output(&["run", "a", "-q", "--url", "sqlite:mine.db", "--", "true"])),
        err(&output)
    );
}

#[test]
fn inspect_with_pattern_suggests_list() {
    let dir = TestDir::new();
    dir.output(&["acquire", "order:1:pay"]);
    let output = dir.output(&["inspect", "order:*"]);
    assert_eq!(out(&output), "order:*: free\n");
    assert!(
        err(&output).contains("leasehold list 'order:*'"),
        "{output:?}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn force_release_rejects_foreign_key() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let url = format!("{}?prefix=lock:", server.plain_url());
    server.query("SET lock:a somebody");

    let output = run_at(&dir, &url, &["release", "a", "--force"]);
    assert_eq!(
        (code(&output), out(&output).as_str()),
        (64, ""),
        "{output:?}"
    );
    assert!(err(&output).contains("another program's key"), "{output:?}");

    let json = run_at(&dir, &url, &["release", "a", "--force", "--json"]);
    assert!(
        code(&json) == 64 && out(&json).contains("\"foreign\""),
        "{json:?}"
    );
    assert!(server.query("GET lock:a").contains("somebody"));
    assert_eq!(
        code(&run_at(&dir, &url, &["release", "free", "--force"])),
        0
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn renew_reuses_ttl_and_prints_remaining_time() {
    on_each_store(|dir, url| {
        let claim = acquire_claim(dir, url, &["acquire", "a", "--ttl", "30m"]);

        for _ in 0..3 {
            let renewed = run_at(dir, url, &["renew", "a", "--claim", &claim]);
            let text = out(&renewed);
            assert!(
                ["renewed for 30m 0s", "renewed for 29m 5"]
                    .iter()
                    .any(|prefix| text.starts_with(prefix)),
                "{renewed:?}"
            );
        }

        let shorter = out(&run_at(
            dir,
            url,
            &["renew", "a", "--claim", &claim, "--ttl", "10s"],
        ));
        assert!(shorter.starts_with("renewed for 29m 5"), "{shorter}");
    });
}

#[test]
fn acquire_fails_only_for_the_lock_of_its_enclosing_run() {
    let dir = TestDir::new();
    let script =
        "$LEASEHOLD acquire x --ttl 1s --wait 3s; $LEASEHOLD acquire y --wait 0s >/dev/null";
    let output = dir.output(&["run", "x", "--", "sh", "-c", script]);
    assert_eq!(code(&output), 0, "{output:?}");
    let error =
        "leasehold: deadlock: \"x\" is held by the `leasehold run` that started this process";
    assert_eq!(err(&output).matches(error).count(), 1, "{output:?}");
}

#[test]
fn usage_errors_include_hint() {
    let dir = TestDir::new();
    let cases: &[(&[&str], &str)] = &[
        (
            &["run", "x", "echo", "hi"],
            "put `--` before the command: leasehold run NAME -- echo …",
        ),
        (
            &["run", "x", "--ttl", "5s", "echo", "hi"],
            "put `--` before the command",
        ),
        (
            &["list", "--url", "localhost:6379"],
            "did you mean redis://localhost:6379?",
        ),
        (
            &["run", "x", "--ttl", "999999d", "--", "true"],
            "at most 24h",
        ),
        (
            &["run", "x", "--wait", "never", "--", "true"],
            "`forever`, `0s` to try once, or a time such as 10s",
        ),
        (
            &["run", "x", "--max-hold", "soon", "--", "true"],
            "a time such as 500ms, 10s or 1h 30m",
        ),
        (
            &["run", "x", "--max-hold", "5M", "--", "true"],
            "units must be lower case: 5m",
        ),
        (
            &["run", "x", "--timeout", "5s", "--", "true"],
            "`--wait 10s` limits the wait",
        ),
        (
            &["run", "x", "echo hi | cat"],
            "leasehold run NAME -- sh -c 'echo hi | cat'",
        ),
    ];

    for (args, hint) in cases {
        let output = dir.output(args);
        assert_eq!(code(&output), 64, "{args:?}");
        assert!(err(&output).contains(hint), "{args:?}: {}", err(&output));
    }
}

#[test]
fn shell_line_as_command_exits_127_with_hint() {
    let dir = TestDir::new();
    let output = dir.output(&["run", "x", "--", "echo hi | cat"]);
    assert_eq!(code(&output), 127, "{output:?}");
    let hint = "; to run it in a shell: -- sh -c 'echo hi | cat'\n";
    assert!(err(&output).ends_with(hint), "{output:?}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn list_and_waiters_show_command_of_holder() {
    on_each_store(|dir, url| {
        let mut holder = start_at(
            dir,
            url,
            "holder",
            &[
                "run",
                "a",
                "--",
                "/bin/sh",
                "-c",
                "touch up; until [ -e go ]; do sleep 0.05; done",
            ],
        );
        wait_for_file(&dir.path("up"));

        let listed = wait_for("the holder in the list", || {
            let text = out(&run_at(dir, url, &["list"]));
            text.contains("a     sh pid ").then_some(text)
        });

        let waiter = err(&run_at(
            dir,
            url,
            &["run", "a", "--wait", "3s", "--", "true"],
        ));
        let first = waiter.lines().next().unwrap();
        assert!(
            first.starts_with("leasehold: waiting for a: held by sh pid "),
            "{waiter} {listed}"
        );
        assert!(
            first.ends_with(", renewed until it is released"),
            "{waiter}"
        );

        std::fs::write(dir.path("go"), "").unwrap();
        assert_eq!(holder.wait().code(), Some(0));
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn run_with_claim_uses_detached_hold_and_keeps_it() {
    on_each_store(|dir, url| {
        let claim = acquire_claim(dir, url, &["acquire", "build", "--ttl", "5s"]);

        let script =
            "sleep 6; echo $LEASEHOLD_CLAIM; $LEASEHOLD run build --wait 0s -- echo joined; exit 3";
        let step = run_at(
            dir,
            url,
            &[
                "run", "build", "--claim", &claim, "--grace", "100ms", "--report", "report", "--",
                "sh", "-c", script,
            ],
        );

        assert_eq!(
            (code(&step), out(&step)),
            (3, format!("{claim}\njoined\n")),
            "{step:?}"
        );
        assert!(dir.read("report").contains("\"release\": \"kept\""));

        assert_eq!(
            code(&run_at(
                dir,
                url,
                &["run", "build", "--wait", "0s", "--", "true"]
            )),
            75
        );
        assert_eq!(
            code(&run_at(dir, url, &["release", "build", "--claim", &claim])),
            0
        );

        let late = run_at(
            dir,
            url,
            &["run", "build", "--claim", &claim, "--", "touch", "late"],
        );
        assert_eq!(
            (code(&late), dir.path("late").exists()),
            (70, false),
            "{late:?}"
        );
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn run_with_claim_is_terminated_when_hold_is_revoked() {
    on_each_store(|dir, url| {
        let claim = acquire_claim(dir, url, &["acquire", "build", "--ttl", "10s"]);
        let mut step = start_at(
            dir,
            url,
            "step",
            &[
                "run",
                "build",
                "--claim",
                &claim,
                "--",
                "sh",
                "-c",
                "touch up; sleep 60",
            ],
        );
        wait_for_file(&dir.path("up"));

        assert_eq!(code(&run_at(dir, url, &["release", "build", "--force"])), 0);

        assert_eq!(step.wait().code(), Some(70), "{}", dir.read("step.err"));
        assert!(children(step.pid()).is_empty());

        std::fs::remove_file(dir.path("up")).unwrap();
    });
}

#[test]
fn killed_run_with_claim_keeps_detached_hold() {
    let dir = TestDir::new();
    let claim = acquire_claim(&dir, &dir.url(), &["acquire", "build", "--ttl", "1m"]);
    let mut step = dir.start(
        "step",
        &[
            "run",
            "build",
            "--claim",
            &claim,
            "--",
            "sh",
            "-c",
            "exec 9>tree; flock 9; touch up; sleep 60",
        ],
    );
    wait_for_file(&dir.path("up"));
    let keeper = step.only_child();
    step.signal("KILL");
    step.wait();

    wait_for("the keeper to exit", || {
        (!std::path::Path::new(&format!("/proc/{keeper}/exe")).exists()).then_some(())
    });

    assert_eq!(dir.inspect("build")["holders"][0]["claim"], claim.as_str());
}

#[test]
fn run_with_claim_rejects_claim_of_another_run() {
    let dir = TestDir::new();
    let script = "env -u LEASEHOLD_HELD $LEASEHOLD run a --claim $LEASEHOLD_CLAIM -- touch in";
    let output = dir.output(&["run", "a", "--", "sh", "-c", script]);
    assert_eq!(
        (code(&output), dir.path("in").exists()),
        (64, false),
        "{output:?}"
    );
    assert!(
        err(&output).contains("--claim takes a lock from `leasehold acquire`"),
        "{output:?}"
    );
}

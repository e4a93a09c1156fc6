//! `--url-file`: a rotated password, other changes, and pipes and devices instead of files.

use crate::support::{TestDir, code, err, wait_for, wait_for_file};
use leasehold_testkit::redis::RedisServer;
use std::os::unix::process::CommandExt;
use std::process::Command;

const WAIT_FOR_STOP: &str = "touch up; until test -e enough; do sleep 0.05; done";

#[test]
fn rotated_password_is_reloaded_but_other_changes_are_not() {
    let dir = TestDir::new();
    let server = RedisServer::start();
    let write_url = |url: &str| {
        std::fs::write(
            dir.path("new"),
            url.replace("PORT", &server.port().to_string()),
        )
        .unwrap();
        std::fs::rename(dir.path("new"), dir.path("url")).unwrap();
    };
    let disconnect = || server.query::<()>(&["CLIENT", "KILL", "USER", "app"]);
    server.query::<()>(&["ACL", "SETUSER", "app", "on", ">first", "~*", "&*", "+@all"]);
    write_url("redis://app:first@127.0.0.1:PORT");
    let run = |name: &str, script: &str| {
        dir.start(
            name,
            &[
                "run",
                "a",
                "--ttl",
                "1m",
                "--url-file",
                "url",
                "--",
                "sh",
                "-c",
                script,
            ],
        )
    };
    let mut holder = run("holder", WAIT_FOR_STOP);
    wait_for_file(&dir.path("up"));
    let mut waiter = run("waiter", "true");
    wait_for("the wait", || {
        dir.read("waiter.err")
            .contains("waiting for a")
            .then_some(())
    });

    write_url("redis://app:elsewhere@127.0.0.1:PORT/5");
    wait_for("a warning", || {
        disconnect();
        dir.read("holder.err")
            .contains("keeping the last good URL")
            .then_some(())
    });
    server.query::<()>(&["ACL", "SETUSER", "app", "resetpass", ">second"]);
    disconnect();
    write_url("redis://127.0.0.1:PORT/0?username=app&password=second");
    std::fs::write(dir.path("enough"), "").unwrap();

    let codes = (holder.wait().code(), waiter.wait().code());
    let printed = dir.read("holder.err") + &dir.read("waiter.err");
    assert_eq!(codes, (Some(0), Some(0)), "{printed}");
    assert!(
        !["first", "elsewhere", "second"]
            .iter()
            .any(|secret| printed.contains(secret)),
        "{printed}"
    );
}

#[test]
fn run_and_agent_read_pipe_only_once() {
    let server = RedisServer::start();
    let script = r#"
        "$0" run a --url-file <(echo "$1") -- true || exit
        coproc "$0" agent --url-file <(echo "$1")
        echo '{"id":1,"do":"hello","version":2}' >&${COPROC[1]}
        read -r answer <&${COPROC[0]}; echo "$answer""#;

    let args = ["-c", script, env!("CARGO_BIN_EXE_leasehold"), &server.url()];
    // The agent leaves its process group, but its child from `<(…)` stays. So the agent's exit can
    // orphan that group, which would wake the servers that other tests have frozen.
    let output = Command::new("bash")
        .args(args)
        .process_group(0)
        .output()
        .unwrap();

    assert!(
        output.stdout.starts_with(br#"{"id":1,"version":2"#) && output.stderr.is_empty(),
        "{output:?}"
    );
}

#[test]
fn endless_or_huge_input_is_rejected() {
    let dir = TestDir::new();
    let label = "x".repeat(100_000);
    std::fs::write(dir.path("huge"), "x".repeat(2 << 20)).unwrap();

    for (option, value, expected) in [
        ("--url-file", "huge", "larger than 1 MiB"),
        ("--url-file", "/dev/zero", "it is not text"),
        (
            "--url",
            "rediss://127.0.0.1:1?ca=/dev/zero",
            "larger than 32 MiB",
        ),
        ("--label", &label, "at most 4096 bytes"),
    ] {
        let output = dir.output(&["run", "a", option, value, "--", "true"]);
        assert!(
            code(&output) == 64 && err(&output).contains(expected),
            "{option}: {}",
            err(&output)
        );
    }
}

#[test]
fn serve_rejects_endless_files() {
    let dir = TestDir::new();
    for option in ["--token-file", "--history"] {
        let output = dir.output(&["serve", "--listen", "127.0.0.1:0", option, "/dev/zero"]);

        assert!(
            code(&output) == 64 && err(&output).contains("it is not text"),
            "{output:?}"
        );
    }
}

#[test]
fn comment_after_url_is_rejected() {
    let dir = TestDir::new();
    let url = format!("sqlite:{} # production\n", dir.path("locks.db").display());
    std::fs::write(dir.path("url"), url).unwrap();
    let file = dir.path("url").display().to_string();

    let output = dir.output(&["run", "a", "--url-file", &file, "--", "true"]);

    assert!(
        code(&output) == 64 && err(&output).contains("# comment"),
        "{output:?}"
    );
}

#[test]
fn password_without_colon_gets_the_working_form() {
    let dir = TestDir::new();
    let server = RedisServer::start();
    server.query::<()>(&["CONFIG", "SET", "requirepass", "hunter2"]);
    let url = format!("redis://hunter2@127.0.0.1:{}", server.port());
    std::fs::write(dir.path("url"), &url).unwrap();

    for source in [["--url", &url], ["--url-file", "url"]] {
        let message = err(&dir.output(&["list", source[0], source[1]]));

        assert!(message.contains("redis://:PASSWORD@HOST"), "{message}");
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn password_in_an_option_is_erased_from_the_command_line() {
    let server = RedisServer::start();
    server.query::<()>(&[
        "ACL", "SETUSER", "app", "on", ">hunter2", "~*", "&*", "+@all",
    ]);
    let url = server.url().replace("//", "//app:hunter2@");
    let joined = format!("--url={url}");

    for option in [&["--url", &url][..], &[&joined]] {
        let dir = TestDir::new();
        let command = ["--", "sh", "-c", WAIT_FOR_STOP];
        let mut run = dir.start("run", &[&["run", "a"], option, &command].concat());
        wait_for_file(&dir.path("up"));

        for pid in [run.pid(), run.only_child()] {
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
            assert!(!line.contains("hunter"), "{line}");
            assert!(
                pid != run.pid() || line.contains(&command.join("\0")),
                "{line}"
            );
        }
        std::fs::write(dir.path("enough"), "").unwrap();
        assert!(run.wait().success());
    }
}

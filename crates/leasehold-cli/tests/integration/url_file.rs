//! `--url-file`: a rotated password, other changes, and pipes and devices instead of files.

use crate::support::{Place, code, err, until, until_exists};
use leasehold_testkit::redis::RedisServer;
use std::process::Command;

const UNTIL_ENOUGH: &str = "touch up; until test -e enough; do sleep 0.05; done";

#[test]
fn a_holder_and_a_waiter_follow_a_rotated_password_and_no_other_change() {
    let (place, server) = (Place::new(), RedisServer::start());
    let write = |url: &str| {
        std::fs::write(place.path("new"), url.replace("PORT", &server.port().to_string())).unwrap();
        std::fs::rename(place.path("new"), place.path("url")).unwrap();
    };
    let disconnect = || server.query::<()>(&["CLIENT", "KILL", "USER", "app"]);
    server.query::<()>(&["ACL", "SETUSER", "app", "on", ">first", "~*", "&*", "+@all"]);
    write("redis://app:first@127.0.0.1:PORT");
    let run = |name: &str, script: &str| {
        place.start(
            name,
            &["run", "a", "--ttl", "1m", "--url-file", "url", "--", "sh", "-c", script],
        )
    };
    let mut holder = run("holder", UNTIL_ENOUGH);
    until_exists(&place.path("up"));
    let mut waiter = run("waiter", "true");
    until("the wait", || place.read("waiter.err").contains("waiting for a").then_some(()));

    write("redis://app:elsewhere@127.0.0.1:PORT/5");
    until("a warning", || {
        disconnect();
        place.read("holder.err").contains("keeping the last good URL").then_some(())
    });
    server.query::<()>(&["ACL", "SETUSER", "app", "resetpass", ">second"]);
    disconnect();
    write("redis://127.0.0.1:PORT/0?username=app&password=second");
    std::fs::write(place.path("enough"), "").unwrap();

    let codes = (holder.end().code(), waiter.end().code());
    let printed = place.read("holder.err") + &place.read("waiter.err");
    assert_eq!(codes, (Some(0), Some(0)), "{printed}");
    assert!(!["first", "elsewhere", "second"].iter().any(|it| printed.contains(it)), "{printed}");
}

#[test]
fn a_pipe_is_read_once_also_by_an_agent() {
    let server = RedisServer::start();
    let script = r#"
        "$0" run a --url-file <(echo "$1") -- true || exit
        coproc "$0" agent --url-file <(echo "$1")
        echo '{"id":1,"do":"hello","version":2}' >&${COPROC[1]}
        read -r answer <&${COPROC[0]}; echo "$answer""#;

    let words = ["-c", script, env!("CARGO_BIN_EXE_leasehold"), &server.url()];
    let output = Command::new("bash").args(words).output().unwrap();

    assert!(
        output.stdout.starts_with(br#"{"id":1,"version":2"#) && output.stderr.is_empty(),
        "{output:?}"
    );
}

#[test]
fn endless_and_huge_input_is_refused() {
    let (place, label) = (Place::new(), "x".repeat(100_000));
    for (option, value, words) in [
        ("--url-file", "/dev/zero", "larger than 1 MiB"),
        ("--url", "rediss://127.0.0.1:1?ca=/dev/zero", "larger than 32 MiB"),
        ("--label", &label, "at most 4096 bytes"),
    ] {
        let output = place.output(&["run", "a", option, value, "--", "true"]);
        assert!(code(&output) == 64 && err(&output).contains(words), "{option}: {}", err(&output));
    }
}

#[test]
fn serve_rejects_endless_files() {
    let place = Place::new();
    for option in ["--token-file", "--history"] {
        let output = place.output(&["serve", "--listen", "127.0.0.1:0", option, "/dev/zero"]);

        assert!(code(&output) == 64 && err(&output).contains("larger than"), "{output:?}");
    }
}

#[test]
fn a_comment_after_the_url_selects_no_other_locks() {
    let place = Place::new();
    let url = format!("sqlite:{} # production\n", place.path("locks.db").display());
    std::fs::write(place.path("url"), url).unwrap();
    let file = place.path("url").display().to_string();

    let output = place.output(&["run", "a", "--url-file", &file, "--", "true"]);

    assert!(code(&output) == 64 && err(&output).contains("# comment"), "{output:?}");
}

//! `acquire`, `renew`, `release`, `list`, `inspect`, `completions` and `man`, and their output.

use crate::support::agent::Agent;
use crate::support::{TestDir, code, err, out, wait_for, wait_for_file};
use serde_json::{Value, json};
use std::process::Command;

/// Parses JSON, and replaces the values that differ between runs by the name of their type.
fn shape(text: &str, volatile: &[&str]) -> Value {
    fn mask(value: &mut Value, volatile: &[&str]) {
        match value {
            Value::Object(map) => {
                for (key, value) in map.iter_mut() {
                    let type_name = match &value {
                        Value::Number(_) => "NUMBER",
                        Value::String(_) => "TEXT",
                        _ => "",
                    };
                    if volatile.contains(&key.as_str()) && !type_name.is_empty() {
                        *value = type_name.into();
                    } else {
                        mask(value, volatile);
                    }
                }
            }
            Value::Array(items) => items.iter_mut().for_each(|value| mask(value, volatile)),
            _ => {}
        }
    }
    let mut value = serde_json::from_str(text).unwrap_or_else(|_| panic!("{text}"));
    mask(&mut value, volatile);
    value
}

const VOLATILE: [&str; 7] = [
    "claim",
    "token",
    "since_ms",
    "lease_left_ms",
    "host",
    "pid",
    "by",
];

#[test]
fn separate_processes_acquire_renew_and_release() {
    let dir = TestDir::new();
    let output = dir.output(&["acquire", "a", "--ttl", "20s", "--label", "build"]);
    let text = out(&output);

    let (claim, token) = text
        .strip_prefix("claim=")
        .unwrap()
        .split_once("\ntoken=")
        .unwrap();
    assert_eq!((claim.len(), err(&output).as_str()), (32, ""));
    assert!(token.trim_end().parse::<u64>().is_ok());

    let lock = dir.inspect("a");
    assert_eq!(
        (&lock["holders"][0]["claim"], &lock["holders"][0]["state"]),
        (&claim.into(), &"detached".into())
    );

    let renewed = dir.output(&["renew", "a", "--claim", claim, "--ttl", "10m"]);
    assert_eq!(
        (code(&renewed), out(&renewed).as_str()),
        (0, "renewed for 10m 0s\n"),
        "{renewed:?}"
    );
    assert!(
        dir.inspect("a")["holders"][0]["lease_left_ms"]
            .as_u64()
            .unwrap()
            > 60_000
    );

    let released = dir.output(&["release", "a", "--claim", claim]);
    assert_eq!(
        (code(&released), out(&released).as_str()),
        (0, "released\n")
    );

    let reason = "(it was released before, or its lease has ended)";

    for (command, outcome) in [("renew", "lost"), ("release", "gone")] {
        let late = dir.output(&[command, "a", "--claim", claim]);
        assert_eq!(
            (code(&late), out(&late)),
            (70, format!("{outcome} {reason}\n"))
        );
    }

    let step = dir.output(&["run", "a", "--claim", claim, "--", "true"]);
    assert!(
        code(&step) == 70 && err(&step).contains("it was released before"),
        "{step:?}"
    );
}

#[test]
fn json_output_has_stable_shape() {
    let dir = TestDir::new();
    let acquired = out(&dir.output(&["acquire", "a", "--ttl", "1m", "--json"]));
    assert_eq!(
        shape(&acquired, &VOLATILE),
        json!({"name": "a", "claim": "TEXT", "token": "NUMBER", "lease_left_ms": "NUMBER"})
    );

    let claim = serde_json::from_str::<Value>(&acquired).unwrap()["claim"]
        .as_str()
        .unwrap()
        .to_string();
    let renewed = out(&dir.output(&["renew", "a", "--claim", &claim, "--json"]));
    let expected =
        json!({"name": "a", "claim": "TEXT", "answer": "renewed", "lease_left_ms": "NUMBER"});
    assert_eq!(shape(&renewed, &VOLATILE), expected);

    let listed = out(&dir.output(&["list", "--json"]));
    let holder = json!({
        "claim": "TEXT", "foreign": null, "token": "NUMBER", "since_ms": "NUMBER", "lease_left_ms": "NUMBER",
        "state": "detached", "host": "TEXT", "pid": "NUMBER", "program": "leasehold acquire --ttl 1m", "label": null,
        "permits": 1,
    });
    assert_eq!(
        shape(&listed, &VOLATILE),
        json!([{"name": "a", "permits": null, "holders": [holder], "waiters": []}])
    );

    let released = out(&dir.output(&["release", "a", "--claim", &claim, "--json"]));
    assert_eq!(
        shape(&released, &VOLATILE),
        json!({"name": "a", "answer": "released"})
    );

    let lost = out(&dir.output(&["renew", "a", "--claim", &claim, "--json"]));
    assert_eq!(
        shape(&lost, &VOLATILE),
        json!({"name": "a", "claim": "TEXT", "answer": "lost", "lease_left_ms": null})
    );

    let forced = out(&dir.output(&["release", "a", "--force", "--json"]));
    assert_eq!(
        shape(&forced, &VOLATILE),
        json!({"name": "a", "answer": "revoked", "holds": 0})
    );

    let inspected = out(&dir.output(&["inspect", "a", "--json"]));
    assert_eq!(
        shape(&inspected, &["location"]),
        json!({"name": "a", "location": "TEXT", "permits": null, "holders": [], "waiters": []})
    );
}

#[test]
fn release_exits_70_if_another_claim_holds_the_lock() {
    let dir = TestDir::new();
    let first = out(&dir.output(&["acquire", "a", "--ttl", "3s"]));
    let first = first
        .lines()
        .next()
        .unwrap()
        .strip_prefix("claim=")
        .unwrap()
        .to_string();
    let second = out(&dir.output(&["acquire", "a", "--json", "--ttl", "1m"]));
    let second = serde_json::from_str::<Value>(&second).unwrap()["claim"]
        .as_str()
        .unwrap()
        .to_string();

    let output = dir.output(&["release", "a", "--claim", &first]);

    assert_eq!(
        (code(&output), out(&output)),
        (
            70,
            format!("taken by {second} (the lease had already ended)\n")
        )
    );
}

#[test]
fn list_filters_by_pattern_and_inspect_shows_queue() {
    let dir = TestDir::new();
    let empty = dir.output(&["list"]);
    assert_eq!(
        (code(&empty), out(&empty).as_str()),
        (0, "no lock is held or waited for\n")
    );

    for name in ["order:1:pay", "order:2:pay", "user:1"] {
        dir.output(&["acquire", name, "--ttl", "1m"]);
    }
    let names = |pattern: &str| {
        let listed: Value =
            serde_json::from_str(&out(&dir.output(&["list", pattern, "--json"]))).unwrap();
        listed
            .as_array()
            .unwrap()
            .iter()
            .map(|lock| lock["name"].as_str().unwrap().to_string())
            .collect::<Vec<_>>()
    };
    assert_eq!(names("order:*"), ["order:1:pay", "order:2:pay"]);
    assert_eq!(names("*:?"), ["user:1"]);
    assert_eq!(names("x*"), [""; 0]);

    let table = out(&dir.output(&["list", "order:*"]));
    let lines: Vec<&str> = table.lines().collect();
    assert!(lines[0].starts_with("NAME         HELD BY"), "{table}");
    assert!(
        lines[1].starts_with("order:1:pay  leasehold acquire --ttl 1m on "),
        "{table}"
    );

    let waiter = dir.start(
        "waiter",
        &["run", "user:1", "--label", "next one", "--", "true"],
    );
    wait_for("the waiter", || {
        (dir.inspect("user:1")["waiters"].as_array()?.len() == 1).then_some(())
    });
    let table = out(&dir.output(&["inspect", "user:1"]));
    let lines: Vec<&str> = table.lines().collect();
    assert!(
        lines[1].starts_with("holds  leasehold acquire ")
            && lines[2].starts_with("waits  true pid "),
        "{table}"
    );
    assert!(lines[2].contains("\"next one\""), "{table}");

    drop(waiter);
    assert_eq!(out(&dir.output(&["inspect", "nobody"])), "nobody: free\n");
}

#[test]
fn force_now_frees_lock_immediately() {
    let dir = TestDir::new();
    let mut holder = dir.start(
        "holder",
        &[
            "run",
            "a",
            "--ttl",
            "20s",
            "--",
            "sh",
            "-c",
            "trap '' TERM; touch up; sleep 60",
        ],
    );

    wait_for_file(&dir.path("up"));
    assert_eq!(code(&dir.output(&["release", "a", "--force"])), 0);
    assert_eq!(
        code(&dir.output(&["run", "a", "--wait", "0s", "--", "true"])),
        75
    );

    let output = dir.output(&["release", "a", "--force", "--now"]);
    assert_eq!(
        (code(&output), out(&output).as_str()),
        (0, "revoked; others may hold it now\n")
    );
    assert_eq!(
        code(&dir.output(&["run", "a", "--wait", "0s", "--", "true"])),
        0
    );
    assert_eq!(holder.wait().code(), Some(70));
}

#[test]
fn completions_and_man_pages_are_generated() {
    let dir = TestDir::new();
    for shell in ["bash", "zsh", "fish"] {
        let output = dir.output(&["completions", shell]);
        assert!(
            code(&output) == 0 && out(&output).contains("busy-exit"),
            "{shell}"
        );
    }
    let page = out(&dir.output(&["man"]));
    assert!(page.contains(".TH leasehold 1"), "{page}");
    std::fs::create_dir(dir.path("man")).unwrap();
    assert_eq!(code(&dir.output(&["man", "man"])), 0);
    assert!(dir.read("man/leasehold-run.1").contains("LEASEHOLD_TOKEN"));
    assert_eq!(code(&dir.output(&["man", "no/such/dir"])), 64);
}

#[test]
fn broken_pipe_is_not_an_error() {
    let dir = TestDir::new();
    let script = "$LEASEHOLD completions bash | true; echo ${PIPESTATUS[0]}";
    let mut shell = Command::new("bash");
    let output = shell
        .args(["-c", script])
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"))
        .output()
        .unwrap();
    let _ = &dir;
    assert_eq!((out(&output).as_str(), err(&output).as_str()), ("0\n", ""));
}

/// Secrets, `.env` files and editors leave newlines, byte order marks and spaces around a URL.
#[test]
fn invisible_characters_around_url_are_ignored() {
    let dir = TestDir::new();
    let plain_url = dir.url();
    dir.output(&["acquire", "a", "--ttl", "1m"]);
    let assert_busy = |command: &mut Command| {
        let output = command.output().unwrap();
        assert_eq!(code(&output), 75, "{command:?}: {output:?}");
    };
    let run = ["run", "a", "--wait", "0s", "--", "true"];
    let upper = plain_url.replace("sqlite:", "SQLite:");

    for url in [
        &format!("{plain_url}\r"),
        &format!("\u{feff} {plain_url}\r\n\n"),
        &format!("{upper}\t "),
    ] {
        assert_busy(dir.leasehold(&run).env("LEASEHOLD_URL", url));
        assert_busy(&mut dir.leasehold(&["run", "a", "--wait", "0s", "--url", url, "--", "true"]));

        std::fs::write(dir.path("url"), url).unwrap();
        assert_busy(&mut dir.leasehold(&[
            "run",
            "a",
            "--wait",
            "0s",
            "--url-file",
            "url",
            "--",
            "true",
        ]));
    }
}

#[test]
fn inner_run_joins_despite_whitespace_around_url() {
    let dir = TestDir::new();
    let script =
        "LEASEHOLD_URL=\"$LEASEHOLD_URL$(printf ' \\r')\" $LEASEHOLD run a --wait 0s -- echo in";
    let output = dir.output(&["run", "a", "--", "sh", "-c", script]);
    assert_eq!(
        (code(&output), out(&output).as_str()),
        (0, "in\n"),
        "{output:?}"
    );
}

#[test]
fn quoted_or_blank_url_is_rejected() {
    let dir = TestDir::new();
    let quoted = format!("\"{}\"", dir.url());

    for (variable, value, expected) in [
        ("LEASEHOLD_URL", quoted.as_str(), "quotes"),
        ("LEASEHOLD_URL", "\r\n", "empty"),
        ("LEASEHOLD_FALLBACK", "'postgres://h/db'", "quotes"),
        ("LEASEHOLD_FALLBACK", " ", "empty"),
    ] {
        let output = dir
            .leasehold(&["list"])
            .env(variable, value)
            .output()
            .unwrap();
        let stderr = err(&output);

        assert_eq!(code(&output), 64, "{stderr}");
        assert!(
            stderr.contains(variable) && stderr.contains(expected),
            "{stderr}"
        );
    }
}

#[test]
fn name_with_quotes_or_trailing_space_warns() {
    let dir = TestDir::new();
    for name in ["deploy ", "'deploy'", "\"deploy\""] {
        let output = dir.output(&["run", name, "--", "true"]);
        assert_eq!(code(&output), 0);
        assert!(
            err(&output).contains("a different lock from deploy"),
            "{output:?}"
        );
    }
}

#[test]
fn url_file_may_be_a_pipe() {
    let dir = TestDir::new();
    let script = "$LEASEHOLD list --quiet --url-file <(echo \"$URL\")";
    let mut shell = Command::new("bash");
    shell.args(["-c", script]).env("URL", dir.url());

    let listed = shell
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"))
        .output()
        .unwrap();

    assert_eq!(
        (code(&listed), err(&listed).as_str()),
        (0, ""),
        "{listed:?}"
    );
    assert_eq!(out(&listed), "no lock is held or waited for\n");
}

#[test]
fn list_explains_a_pattern_that_hides_all_locks() {
    let dir = TestDir::new();
    let has_hint = |args: &[&str]| err(&dir.output(args)).contains("must match a whole name");
    assert!(!has_hint(&["list", "deploy"]));

    dir.output(&["acquire", "deploy:prod", "--ttl", "1m"]);

    let listed = dir.output(&["list", "deploy"]);
    assert_eq!(out(&listed), "no lock is held or waited for\n");
    assert!(has_hint(&["list", "deploy"]));
    assert!(!has_hint(&["list", "deploy*"]));
    assert!(!has_hint(&["list", "deploy", "--quiet"]));
}

#[test]
fn release_says_if_it_has_only_revoked_a_claim() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, &dir.url());
    agent.acquire(json!({"name": "live"}));
    dir.output(&["acquire", "detached", "--ttl", "1m"]);

    for (name, is_revoked) in [("live", true), ("detached", false)] {
        let holder = agent.holders(name).remove(0);
        let output = dir.output(&[
            "release",
            name,
            "--claim",
            holder["claim"].as_str().unwrap(),
        ]);

        assert_eq!((code(&output), out(&output).as_str()), (0, "released\n"));
        assert_eq!(err(&output).contains("only revoked"), is_revoked);
        assert_eq!(agent.is_free(name), !is_revoked);
    }
}

#[test]
fn force_release_says_that_a_name_is_no_pattern() {
    let dir = TestDir::new();
    for name in ["job:1", "job:2", "other", "what?"] {
        assert_eq!(code(&dir.output(&["acquire", name, "--ttl", "10m"])), 0);
    }
    let release = |name| dir.output(&["release", name, "--force", "--now"]);

    let pattern = release("job:*");

    assert_eq!((code(&pattern), &*out(&pattern)), (0, "nobody holds it\n"));
    assert!(
        err(&pattern).contains("matches held locks (2)"),
        "{pattern:?}"
    );
    assert_eq!(dir.inspect("job:1")["holders"].as_array().unwrap().len(), 1);
    for name in ["none:*", "what?", "jo"] {
        assert_eq!(err(&release(name)), "", "{name}");
    }
}

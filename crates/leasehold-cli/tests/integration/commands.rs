//! `acquire`, `renew`, `release`, `list`, `inspect`, `completions` and `man`, and their output.

use crate::support::{Place, code, err, out, until, until_exists};
use serde_json::{Value, json};
use std::process::Command;

/// Parses JSON, and replaces the values that differ between runs by the name of their type.
fn shape(text: &str, volatile: &[&str]) -> Value {
    fn mask(value: &mut Value, volatile: &[&str]) {
        match value {
            Value::Object(map) => {
                for (key, value) in map.iter_mut() {
                    let masked = match &value {
                        Value::Number(_) => "NUMBER",
                        Value::String(_) => "TEXT",
                        _ => "",
                    };
                    if volatile.contains(&key.as_str()) && !masked.is_empty() {
                        *value = masked.into();
                    } else {
                        mask(value, volatile);
                    }
                }
            }
            Value::Array(all) => all.iter_mut().for_each(|value| mask(value, volatile)),
            _ => {}
        }
    }
    let mut value = serde_json::from_str(text).unwrap_or_else(|_| panic!("{text}"));
    mask(&mut value, volatile);
    value
}

const VOLATILE: [&str; 7] = ["claim", "token", "since_ms", "lease_left_ms", "host", "pid", "by"];

#[test]
fn a_lock_is_acquired_renewed_and_released_by_different_processes() {
    let place = Place::new();
    let output = place.output(&["acquire", "a", "--ttl", "20s", "--label", "build"]);
    let text = out(&output);
    let (claim, token) = text.strip_prefix("claim=").unwrap().split_once("\ntoken=").unwrap();
    assert_eq!((claim.len(), err(&output).as_str()), (32, ""));
    assert!(token.trim_end().parse::<u64>().is_ok());
    let seen = place.inspect("a");
    assert_eq!(
        (&seen["holders"][0]["claim"], &seen["holders"][0]["state"]),
        (&claim.into(), &"detached".into())
    );
    let renewed = place.output(&["renew", "a", "--claim", claim, "--ttl", "10m"]);
    assert_eq!(
        (code(&renewed), out(&renewed).as_str()),
        (0, "renewed for 10m 0s\n"),
        "{renewed:?}"
    );
    assert!(place.inspect("a")["holders"][0]["lease_left_ms"].as_u64().unwrap() > 60_000);
    let released = place.output(&["release", "a", "--claim", claim]);
    assert_eq!((code(&released), out(&released).as_str()), (0, "released\n"));
    let why = "(it was released before, or its lease has ended)";
    for (command, word) in [("renew", "lost"), ("release", "gone")] {
        let late = place.output(&[command, "a", "--claim", claim]);
        assert_eq!((code(&late), out(&late)), (70, format!("{word} {why}\n")));
    }
    let step = place.output(&["run", "a", "--claim", claim, "--", "true"]);
    assert!(code(&step) == 70 && err(&step).contains("it was released before"), "{step:?}");
}

#[test]
fn json_answers_have_these_shapes() {
    let place = Place::new();
    let acquired = out(&place.output(&["acquire", "a", "--ttl", "1m", "--json"]));
    assert_eq!(
        shape(&acquired, &VOLATILE),
        json!({"name": "a", "claim": "TEXT", "token": "NUMBER", "lease_left_ms": "NUMBER"})
    );
    let claim =
        serde_json::from_str::<Value>(&acquired).unwrap()["claim"].as_str().unwrap().to_string();
    let renewed = out(&place.output(&["renew", "a", "--claim", &claim, "--json"]));
    let expected =
        json!({"name": "a", "claim": "TEXT", "answer": "renewed", "lease_left_ms": "NUMBER"});
    assert_eq!(shape(&renewed, &VOLATILE), expected);
    let listed = out(&place.output(&["list", "--json"]));
    let holder = json!({
        "claim": "TEXT", "foreign": null, "token": "NUMBER", "since_ms": "NUMBER", "lease_left_ms": "NUMBER",
        "state": "detached", "host": "TEXT", "pid": "NUMBER", "program": "leasehold acquire --ttl 1m", "label": null,
        "permits": 1,
    });
    assert_eq!(
        shape(&listed, &VOLATILE),
        json!([{"name": "a", "permits": null, "holders": [holder], "waiters": []}])
    );
    let released = out(&place.output(&["release", "a", "--claim", &claim, "--json"]));
    assert_eq!(shape(&released, &VOLATILE), json!({"name": "a", "answer": "released"}));
    let lost = out(&place.output(&["renew", "a", "--claim", &claim, "--json"]));
    assert_eq!(
        shape(&lost, &VOLATILE),
        json!({"name": "a", "claim": "TEXT", "answer": "lost", "lease_left_ms": null})
    );
    let forced = out(&place.output(&["release", "a", "--force", "--json"]));
    assert_eq!(shape(&forced, &VOLATILE), json!({"name": "a", "answer": "revoked", "holds": 0}));
    let inspected = out(&place.output(&["inspect", "a", "--json"]));
    assert_eq!(
        shape(&inspected, &VOLATILE),
        json!({"name": "a", "permits": null, "holders": [], "waiters": []})
    );
}

#[test]
fn a_claim_that_lost_its_lock_to_another_is_told_so_with_70() {
    let place = Place::new();
    let first = out(&place.output(&["acquire", "a", "--ttl", "400ms"]));
    let first = first.lines().next().unwrap().strip_prefix("claim=").unwrap().to_string();
    let second = out(&place.output(&["acquire", "a", "--json", "--ttl", "1m"]));
    let second =
        serde_json::from_str::<Value>(&second).unwrap()["claim"].as_str().unwrap().to_string();
    let output = place.output(&["release", "a", "--claim", &first]);
    assert_eq!(
        (code(&output), out(&output)),
        (70, format!("taken by {second} (the lease had already ended)\n"))
    );
}

#[test]
fn list_shows_what_matches_and_inspect_shows_the_line() {
    let place = Place::new();
    let nothing = place.output(&["list"]);
    assert_eq!((code(&nothing), out(&nothing).as_str()), (0, "no lock is held or waited for\n"));
    for name in ["order:1:pay", "order:2:pay", "user:1"] {
        place.output(&["acquire", name, "--ttl", "1m"]);
    }
    let names = |pattern: &str| {
        let listed: Value =
            serde_json::from_str(&out(&place.output(&["list", pattern, "--json"]))).unwrap();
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
    let table = out(&place.output(&["list", "order:*"]));
    let lines: Vec<&str> = table.lines().collect();
    assert!(lines[0].starts_with("NAME         HELD BY"), "{table}");
    assert!(lines[1].starts_with("order:1:pay  leasehold acquire --ttl 1m on "), "{table}");
    let waiter = place.start("waiter", &["run", "user:1", "--label", "next one", "--", "true"]);
    until("the waiter", || {
        (place.inspect("user:1")["waiters"].as_array()?.len() == 1).then_some(())
    });
    let table = out(&place.output(&["inspect", "user:1"]));
    let lines: Vec<&str> = table.lines().collect();
    assert!(
        lines[1].starts_with("holds  leasehold acquire ")
            && lines[2].starts_with("waits  true pid "),
        "{table}"
    );
    assert!(lines[2].contains("\"next one\""), "{table}");
    drop(waiter);
    assert_eq!(out(&place.output(&["inspect", "nobody"])), "nobody: free\n");
}

#[test]
fn force_now_lets_others_in_at_once() {
    let place = Place::new();
    let mut holder = place.start(
        "holder",
        &["run", "a", "--ttl", "20s", "--", "sh", "-c", "trap '' TERM; touch up; sleep 60"],
    );
    until_exists(&place.path("up"));
    assert_eq!(code(&place.output(&["release", "a", "--force"])), 0);
    assert_eq!(code(&place.output(&["run", "a", "--wait", "0s", "--", "true"])), 75);
    let output = place.output(&["release", "a", "--force", "--now"]);
    assert_eq!((code(&output), out(&output).as_str()), (0, "revoked; others may hold it now\n"));
    assert_eq!(code(&place.output(&["run", "a", "--wait", "0s", "--", "true"])), 0);
    assert_eq!(holder.end().code(), Some(70));
}

#[test]
fn completions_and_manual_pages_are_there() {
    let place = Place::new();
    for shell in ["bash", "zsh", "fish"] {
        let output = place.output(&["completions", shell]);
        assert!(code(&output) == 0 && out(&output).contains("busy-exit"), "{shell}");
    }
    let page = out(&place.output(&["man"]));
    assert!(page.contains(".TH leasehold 1"), "{page}");
    std::fs::create_dir(place.path("man")).unwrap();
    assert_eq!(code(&place.output(&["man", "man"])), 0);
    assert!(place.read("man/leasehold-run.1").contains("LEASEHOLD_TOKEN"));
    assert_eq!(code(&place.output(&["man", "no/such/dir"])), 64);
}

#[test]
fn a_reader_that_went_away_is_no_failure() {
    let place = Place::new();
    let script = "$LEASEHOLD completions bash | true; echo ${PIPESTATUS[0]}";
    let mut shell = Command::new("bash");
    let output = shell
        .args(["-c", script])
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"))
        .output()
        .unwrap();
    let _ = &place;
    assert_eq!((out(&output).as_str(), err(&output).as_str()), ("0\n", ""));
}

/// Secrets, `.env` files and editors leave newlines, byte order marks and spaces around a URL.
#[test]
fn what_nobody_sees_around_a_url_makes_no_other_lock() {
    let place = Place::new();
    let plain = place.url();
    place.output(&["acquire", "a", "--ttl", "1m"]);
    let is_busy = |command: &mut Command| {
        let output = command.output().unwrap();
        assert_eq!(code(&output), 75, "{command:?}: {output:?}");
    };
    let run = ["run", "a", "--wait", "0s", "--", "true"];
    let upper = plain.replace("sqlite:", "SQLite:");
    for url in [&format!("{plain}\r"), &format!("\u{feff} {plain}\r\n\n"), &format!("{upper}\t ")] {
        is_busy(place.leasehold(&run).env("LEASEHOLD_URL", url));
        is_busy(&mut place.leasehold(&["run", "a", "--wait", "0s", "--url", url, "--", "true"]));
        std::fs::write(place.path("url"), url).unwrap();
        is_busy(&mut place.leasehold(&[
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
fn an_inner_run_joins_whatever_surrounds_the_url() {
    let place = Place::new();
    let script =
        "LEASEHOLD_URL=\"$LEASEHOLD_URL$(printf ' \\r')\" $LEASEHOLD run a --wait 0s -- echo in";
    let output = place.output(&["run", "a", "--", "sh", "-c", script]);
    assert_eq!((code(&output), out(&output).as_str()), (0, "in\n"), "{output:?}");
}

#[test]
fn a_url_in_quotes_or_without_content_is_named() {
    let place = Place::new();
    let quoted = format!("\"{}\"", place.url());
    for (variable, value, word) in [
        ("LEASEHOLD_URL", quoted.as_str(), "quotes"),
        ("LEASEHOLD_URL", "\r\n", "empty"),
        ("LEASEHOLD_FALLBACK", "'postgres://h/db'", "quotes"),
        ("LEASEHOLD_FALLBACK", " ", "empty"),
    ] {
        let output = place.leasehold(&["list"]).env(variable, value).output().unwrap();
        let told = err(&output);
        assert_eq!(code(&output), 64, "{told}");
        assert!(told.contains(variable) && told.contains(word), "{told}");
    }
}

#[test]
fn a_name_that_looks_like_another_one_is_told() {
    let place = Place::new();
    for name in ["deploy ", "'deploy'", "\"deploy\""] {
        let output = place.output(&["run", name, "--", "true"]);
        assert_eq!(code(&output), 0);
        assert!(err(&output).contains("a different lock from deploy"), "{output:?}");
    }
}

#[test]
fn the_url_may_come_from_a_pipe() {
    let place = Place::new();
    let script = "$LEASEHOLD list --quiet --url-file <(echo \"$URL\")";
    let mut shell = Command::new("bash");
    shell.args(["-c", script]).env("URL", place.url());

    let listed = shell.env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold")).output().unwrap();

    assert_eq!((code(&listed), err(&listed).as_str()), (0, ""), "{listed:?}");
    assert_eq!(out(&listed), "no lock is held or waited for\n");
}

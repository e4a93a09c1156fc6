//! The options and output of the commands that manage locks, and of the tools.

use crate::compatibility::{CLAIM_KEYS, assert_keys};
use crate::support::{TestDir, code, err, out};
use serde_json::Value;
use std::process::{Command, Output};

#[test]
fn script_holds_lock_over_several_steps() {
    let place = TestDir::new();
    let script = "lock=$($LEASEHOLD acquire build --ttl 10m)
        eval \"$lock\"
        $LEASEHOLD run build --claim $claim -- sh -c 'echo step $LEASEHOLD_TOKEN'
        echo after $token
        $LEASEHOLD renew build --claim $claim
        $LEASEHOLD release build --claim $claim";
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", script])
        .current_dir(place.path(""))
        .env("LEASEHOLD_URL", place.url());
    let output = shell
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"))
        .output()
        .unwrap();

    assert_eq!((code(&output), err(&output).as_str()), (0, ""));
    let text = out(&output);
    let lines: Vec<&str> = text.lines().collect();
    let [step, after, renewed, released] = lines[..] else {
        panic!("{text}")
    };
    assert_eq!(step.strip_prefix("step "), after.strip_prefix("after "));
    assert!(
        renewed.starts_with("renewed") && released.starts_with("released"),
        "{text}"
    );
}

#[test]
fn acquire_renew_and_release_keep_their_output() {
    let place = TestDir::new();
    let words = [
        "acquire",
        "a",
        "--ttl",
        "10m",
        "--max-hold",
        "1h",
        "--min-hold",
        "0s",
    ];
    let more = [
        "--lock-delay",
        "0s",
        "--wait",
        "10s",
        "--busy-exit",
        "9",
        "--label",
        "mine",
        "-q",
    ];
    let text = out(&place.output(&[&words[..], &more].concat()));
    let (claim, token) = text
        .strip_prefix("claim=")
        .unwrap()
        .split_once("\ntoken=")
        .unwrap();
    assert!(
        claim.len() == 32 && token.trim_end().parse::<u64>().is_ok(),
        "{text}"
    );

    let busy = place.output(&["acquire", "a", "--wait", "0s"]);
    assert_eq!((code(&busy), out(&busy).as_str()), (75, "(exit 75)\n"));
    let busy = place.output(&["acquire", "a", "--wait", "0s", "--json"]);
    assert_eq!((code(&busy), out(&busy).as_str()), (75, ""));

    let renewed = place.output(&["renew", "a", "--claim", claim, "--ttl", "20m"]);
    assert_eq!(
        (code(&renewed), first_word(&renewed).as_str()),
        (0, "renewed")
    );
    let renewed = place.output(&["renew", "a", "--claim", claim, "--json"]);
    assert_eq!(
        json(&renewed, "name claim lease_left_ms")["answer"],
        "renewed"
    );
    let released = place.output(&["release", "a", "--claim", claim]);
    assert_eq!(
        (code(&released), first_word(&released).as_str()),
        (0, "released")
    );

    let lost = place.output(&["renew", "a", "--claim", claim]);
    assert_eq!((code(&lost), first_word(&lost).as_str()), (70, "lost"));
    assert_eq!(
        json(
            &place.output(&["renew", "a", "--claim", claim, "--json"]),
            ""
        )["answer"],
        "lost"
    );
    let gone = place.output(&["release", "a", "--claim", claim]);
    assert_eq!((code(&gone), first_word(&gone).as_str()), (70, "gone"));
    let next = json(
        &place.output(&["acquire", "a", "--json"]),
        "name token lease_left_ms",
    );
    let taken = place.output(&["release", "a", "--claim", claim]);
    assert_eq!((code(&taken), first_word(&taken).as_str()), (70, "taken"));
    let taken = json(
        &place.output(&["release", "a", "--claim", claim, "--json"]),
        "name",
    );
    assert_eq!(
        (&taken["answer"], &taken["by"]),
        (&"taken".into(), &next["claim"])
    );
}

const LOCK_KEYS: &str = "name holders waiters";

#[test]
fn list_inspect_and_force_release_keep_their_output() {
    let place = TestDir::new();
    place.output(&["acquire", "a:1", "--ttl", "1h", "--label", "mine"]);
    place.output(&["acquire", "b:1", "--ttl", "1h"]);

    let listed = json(&place.output(&["list", "a:?", "--json"]), "");
    assert_eq!(listed.as_array().unwrap().len(), 1);
    assert_keys(&listed[0], LOCK_KEYS);
    assert_keys(&listed[0]["holders"][0], CLAIM_KEYS);
    let seen = json(&place.output(&["inspect", "a:1", "--json"]), LOCK_KEYS);
    let holder = &seen["holders"][0];
    assert_eq!(
        (&holder["state"], &holder["label"]),
        (&"detached".into(), &"mine".into())
    );
    assert!(out(&place.output(&["list"])).contains("b:1"));
    assert!(out(&place.output(&["inspect", "b:1"])).contains("detached"));

    let state = || place.inspect("a:1")["holders"][0]["state"].clone();
    let forced = place.output(&["release", "a:1", "--force"]);
    assert_eq!(
        (code(&forced), first_word(&forced).as_str()),
        (0, "revoked")
    );
    assert_eq!(state(), "revoked");
    let forced = place.output(&["release", "a:1", "--force", "--now", "--json"]);
    let forced = json(&forced, "name");
    assert_eq!(
        (&forced["answer"], &forced["holds"]),
        (&"revoked".into(), &1.into())
    );
    let short = ["run", "a:1", "--min-hold", "1h", "--", "sh", "-c"];
    let script = "$LEASEHOLD inspect a:1 --json";
    let inside = json(&place.output(&[&short[..], &[script]].concat()), LOCK_KEYS);
    let holder = &inside["holders"][0];
    assert_eq!(
        (&holder["state"], &holder["program"]),
        (&"live".into(), &"sh".into())
    );
    assert_eq!(state(), "cooldown");
}

#[test]
fn bench_keeps_its_options_and_output() {
    let place = TestDir::new();
    let load = [
        "--ttl",
        "10s",
        "--tasks",
        "2",
        "--clients",
        "2",
        "--seconds",
        "0.1",
        "--json",
    ];
    let measured = place.output(&[&["bench", "--url", "memory:"], &load[..]].concat());
    let measured = json(&measured, "store uncontended contended hand_off overlaps");
    assert_keys(
        &measured["uncontended"],
        "cycles_per_s acquire_us release_us",
    );

    let sale = [
        "bench",
        "--verify",
        "--ttl",
        "500ms",
        "--processes",
        "4",
        "--buyers",
        "4",
        "--json",
    ];
    let more = [
        "--stock",
        "60",
        "--kill",
        "2",
        "--pause",
        "1",
        "--protocol",
        "leasehold",
    ];
    let sold = place.output(&[&sale[..], &more].concat());
    let sold = json(&sold, "store processes buyers stock ttl_ms runs");
    assert_eq!(
        (&sold["ok"], &sold["runs"][0]["sold"]),
        (&true.into(), &60.into()),
        "{sold}"
    );
}

#[test]
fn doctor_completions_and_man_keep_their_output() {
    let place = TestDir::new();
    let checked = place.output(&["doctor", "--json"]);
    let report = json(&checked, "store checks worst");
    assert_eq!(report["exit_code"], code(&checked));
    assert_keys(&report["checks"][0], "id severity title seen means do");
    for option in ["-v", "--verbose"] {
        assert!(out(&place.output(&["doctor", option])).contains("sqlite."));
    }

    for shell in ["bash", "zsh", "fish"] {
        assert!(
            out(&place.output(&["completions", shell])).contains("leasehold"),
            "{shell}"
        );
    }
    assert!(out(&place.output(&["man"])).contains(".TH leasehold"));
    std::fs::create_dir(place.path("man")).unwrap();
    assert_eq!(code(&place.output(&["man", "man"])), 0);
    assert!(place.path("man/leasehold-run.1").exists());
    for help in [&["--version"][..], &["--help"], &["run", "--help"]] {
        let output = place.output(help);
        assert!(
            code(&output) == 0 && out(&output).contains("leasehold"),
            "{help:?}"
        );
    }
}

/// Scripts compare this word.
fn first_word(output: &Output) -> String {
    out(output)
        .chars()
        .take_while(|c| c.is_alphabetic())
        .collect()
}

/// Returns the JSON that a command printed, and checks that it has these keys.
fn json(output: &Output, keys: &str) -> Value {
    let value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_keys(&value, keys);
    value
}

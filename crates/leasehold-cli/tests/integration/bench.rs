//! `leasehold bench` reports consistent results, detects violations and cleans up after itself.

use crate::support::server::Server;
use crate::support::{TestDir, children, code, err, out, wait_for};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Output;

/// A short sale. The short TTL keeps a killed holder from blocking the lock for long.
const VERIFY_ARGS: [&str; 9] = [
    "bench", "--verify", "--buyers", "4", "--stock", "60", "--ttl", "500ms", "--json",
];

fn verify_args<'a>(url: &'a str, extra: &[&'a str]) -> Vec<&'a str> {
    VERIFY_ARGS
        .iter()
        .copied()
        .chain(["--url", url])
        .chain(extra.iter().copied())
        .collect()
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Waits until only the permanent token counter is left. The keys of killed clients expire.
fn wait_until_clean(server: &Server) {
    wait_for("an empty server", || {
        let keys = server.keys();
        keys.iter().all(|key| key.ends_with("token")).then_some(())
    });
}

fn numbers<'a>(value: &'a Value, keys: &'a [&str]) -> impl Iterator<Item = f64> + 'a {
    keys.iter().map(move |key| {
        value[*key]
            .as_f64()
            .unwrap_or_else(|| panic!("{key} in {value}"))
    })
}

fn check_benchmark(dir: &TestDir, url: &str) {
    let output = dir.output(&[
        "bench",
        "--url",
        url,
        "--tasks",
        "3",
        "--seconds",
        "1",
        "--json",
    ]);
    assert_eq!(
        (code(&output), err(&output).as_str()),
        (0, ""),
        "{output:?}"
    );
    let report = json(&output);
    assert_eq!(
        (&report["store"], &report["tasks"], &report["clients"]),
        (&url.into(), &3.into(), &2.into())
    );
    assert_eq!(
        (&report["overlaps"], &report["tokens_out_of_order"]),
        (&0.into(), &0.into()),
        "{report}"
    );
    let uncontended = &report["uncontended"];
    let contended = &report["contended"];
    let hand_off = &report["hand_off"];
    for (count, rate) in [
        (&uncontended["cycles"], &uncontended["cycles_per_s"]),
        (&contended["hand_offs"], &contended["hand_offs_per_s"]),
    ] {
        let count = count.as_f64().unwrap();
        let rate = rate.as_f64().unwrap();
        // Each measurement lasts at least one second.
        assert!(count > 0.0 && rate > 0.0 && rate <= count + 0.1, "{report}");
    }
    assert!(hand_off["count"].as_u64().unwrap() > 0, "{report}");
    let jain = contended["jain"].as_f64().unwrap();
    assert!((0.33..=1.0).contains(&jain), "{report}");
    for latency in [
        &uncontended["acquire_us"],
        &uncontended["release_us"],
        &contended["wait_us"],
        &hand_off["latency_us"],
    ] {
        let percentiles: Vec<f64> =
            numbers(latency, &["p50", "p90", "p99", "p99_9", "max"]).collect();
        assert!(percentiles[0] > 0.0 && percentiles.is_sorted(), "{latency}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn measures_redis_and_leaves_no_keys() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    check_benchmark(&dir, &server.url());
    wait_until_clean(&server);
}

#[test]
fn measures_sqlite_and_memory() {
    let dir = TestDir::new();
    check_benchmark(&dir, &dir.url());
    check_benchmark(&dir, "memory:");
    assert_eq!(
        out(&dir.output(&["list"])),
        "no lock is held or waited for\n"
    );
}

#[test]
fn text_output_has_table_and_verdict() {
    let dir = TestDir::new();
    let output = dir.output(&["bench", "--url", "memory:", "--seconds", "0.1"]);
    let text = out(&output);
    assert_eq!((code(&output), err(&output).as_str()), (0, ""));
    for expected in [
        "cycles/s",
        "hand-offs/s",
        "fairness",
        "P99.9",
        "wait in line",
        "no two held at once",
    ] {
        assert!(text.contains(expected), "{expected} in {text}");
    }
}

#[test]
fn measures_with_the_smallest_counts() {
    let dir = TestDir::new();

    for clients in ["2", "64"] {
        let load = ["--tasks", "1", "--clients", clients, "--seconds", "0.05"];
        let output = dir.output(&[&["bench", "--json"], &load[..]].concat());

        assert_eq!(code(&output), 0, "{output:?}");
        assert_eq!(json(&output)["clients"], 1);
    }
}

#[test]
fn sells_with_the_smallest_counts() {
    let counts = "--processes 1 --buyers 1 --stock 1 --kill 0 --pause 0";
    let args: Vec<&str> = counts.split(' ').collect();

    let output = TestDir::new().output(&[&["bench", "--verify", "--json"], &args[..]].concat());

    assert_eq!(code(&output), 0, "{output:?}");
    assert_eq!(json(&output)["runs"][0]["sold"], 1);
}

/// Without the token check, the paused holder resells items that others have already sold.
fn check_exact_sale(dir: &TestDir, url: &str) {
    let output = dir.output(&verify_args(url, &[]));
    let report = json(&output);
    assert_eq!(
        (code(&output), err(&output).as_str(), &report["ok"]),
        (0, "", &true.into()),
        "{report}"
    );
    let checked = &report["runs"][0];
    let unchecked = &report["runs"][1];
    for (key, expected) in [
        ("sold", 60),
        ("oversold", 0),
        ("overlaps", 0),
        ("tokens_out_of_order", 0),
        ("killed", 2),
        ("paused", 1),
    ] {
        assert_eq!(checked[key], expected, "{key} in {checked}");
    }
    assert_eq!(
        (&checked["protocol"], &checked["token_check"]),
        (&"leasehold".into(), &true.into())
    );
    assert!(checked["fenced"].as_u64().unwrap() >= 1, "{checked}");
    let elapsed = checked["elapsed_ms"].as_f64().unwrap() / 1000.0;
    assert!(
        (checked["sales_per_s"].as_f64().unwrap() - 60.0 / elapsed).abs() < 1.0,
        "{checked}"
    );
    assert_eq!(
        (&unchecked["token_check"], &unchecked["fenced"]),
        (&false.into(), &Value::Null)
    );
    assert!(
        unchecked["oversold"].as_u64() >= Some(1) && unchecked["ok"] == false,
        "{unchecked}"
    );
    // The lock's guarantee holds in this run too: the paused holder's guard reports the loss.
    assert_eq!(
        (&unchecked["overlaps"], &unchecked["tokens_out_of_order"]),
        (&0.into(), &0.into()),
        "{unchecked}"
    );
    assert!(
        unchecked["first_oversold"]["item"].as_u64().is_some(),
        "{unchecked}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn leasehold_on_redis_sells_exactly_the_stock() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    check_exact_sale(&dir, &server.url());
    wait_until_clean(&server);
}

#[test]
fn leasehold_on_sqlite_sells_exactly_the_stock() {
    let dir = TestDir::new();
    check_exact_sale(&dir, &dir.url());
    assert_eq!(
        out(&dir.output(&["list"])),
        "no lock is held or waited for\n"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn textbook_protocols_with_expiry_oversell() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);

    for protocol in ["setnx-expire", "set-nx-ex"] {
        let output = dir.output(&verify_args(&server.url(), &["--protocol", protocol]));
        let report = json(&output);

        let run = &report["runs"][0];

        assert_eq!(
            (
                code(&output),
                &report["ok"],
                report["runs"].as_array().unwrap().len()
            ),
            (1, &false.into(), 1),
            "{report}"
        );
        assert_eq!(
            (&run["protocol"], &run["stuck"]),
            (&protocol.into(), &false.into()),
            "{run}"
        );
        assert!(run["oversold"].as_u64() >= Some(1), "{run}");
        assert!(run["overlaps"].as_u64().unwrap() >= 1, "{run}");
        assert_eq!(
            (&run["fenced"], &run["tokens_out_of_order"]),
            (&Value::Null, &Value::Null)
        );
        assert_eq!(server.keys(), [""; 0]);
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn published_redlock_oversells_and_leasehold_does_not() {
    let dir = TestDir::new();
    let servers = [0; 3].map(|_| Server::start(&dir, &[]));
    let hosts = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port()));
    let url = format!("redlock://{}", hosts.join(","));

    let report = json(&dir.output(&verify_args(&url, &[])));
    assert_eq!(
        (&report["ok"], &report["runs"][0]["oversold"]),
        (&true.into(), &0.into()),
        "{report}"
    );
    assert!(report["runs"][0]["fenced"].as_u64() >= Some(1), "{report}");

    let redlock = json(&dir.output(&verify_args(&url, &["--protocol", "redlock"])));
    assert!(
        redlock["ok"] == false && redlock["runs"][0]["oversold"].as_u64() >= Some(1),
        "{redlock}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn textbook_protocol_without_expiry_stalls_after_kill() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let output = dir.output(&verify_args(&server.url(), &["--protocol", "setnx"]));
    let report = json(&output);
    let run = &report["runs"][0];
    assert_eq!(
        (code(&output), &run["stuck"], &run["killed"]),
        (1, &true.into(), &1.into()),
        "{report}"
    );
    assert!(
        run["oversold"] == 0 && run["sold"].as_u64().unwrap() < 60,
        "{run}"
    );
    assert_eq!(server.keys(), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn verify_passes_without_injected_faults() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let output = dir.output(&verify_args(
        &server.url(),
        &["--protocol", "setnx", "--kill", "0", "--pause", "0"],
    ));
    let run = &json(&output)["runs"][0];
    assert_eq!(
        (code(&output), &run["ok"], &run["sold"], &run["overlaps"]),
        (0, &true.into(), &60.into(), &0.into()),
        "{run}"
    );
}

#[test]
fn verify_prints_its_verdict_as_text() {
    let dir = TestDir::new();
    let output = dir.output(&[
        "bench",
        "--verify",
        "--processes",
        "2",
        "--kill",
        "0",
        "--stock",
        "20",
        "--ttl",
        "500ms",
    ]);

    let text = out(&output);
    assert_eq!((code(&output), err(&output).as_str()), (0, ""), "{text}");

    for expected in [
        "tokens checked",
        "tokens not checked",
        "20 of 20",
        "sold exactly the stock",
        "OVERSOLD: item ",
        " of process ",
    ] {
        assert!(text.contains(expected), "{expected} in {text}");
    }
}

#[test]
fn usage_errors_name_the_problem() {
    let dir = TestDir::new();
    let assert_rejected = |args: &[&str], expected: &str| {
        let output = dir.output(&[&["bench"], args].concat());
        assert_eq!(code(&output), 64, "{args:?}: {output:?}");
        assert!(
            err(&output).contains(expected),
            "{args:?}: {}",
            err(&output)
        );
    };

    for protocol in ["setnx", "setnx-expire", "set-nx-ex"] {
        assert_rejected(
            &["--verify", "--protocol", protocol],
            "needs a Redis server",
        );
    }

    assert_rejected(&["--verify", "--protocol", "nope"], "invalid value");
    assert_rejected(&["--verify", "--url", "memory:"], "lives in one process");
    assert_rejected(&["--verify", "--processes", "3"], "at least 4 --processes");
    assert_rejected(&["--verify", "--tasks", "3"], "cannot be used with");
    assert_rejected(&["--protocol", "setnx"], "--verify");
    assert_rejected(&["--seconds", "0"], "at least 0.05");
    assert_rejected(&["--clients", "1"], "--clients");
    assert_rejected(&["--ttl", "10ms"], "ttl must be at least 400ms");
    assert_rejected(&["--url", "nope://x"], "unknown URL scheme");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn unreachable_store_exits_69_and_bad_password_77() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &["--requirepass", "hunter2"]);
    let wrong_url = server.url().replace("//", "//:wrong@");

    for args in [
        &["bench"][..],
        &["bench", "--verify"],
        &["bench", "--verify", "--protocol", "set-nx-ex"],
    ] {
        for (url, expected) in [
            ("redis://127.0.0.1:1", 69),
            (&server.url(), 77),
            (&wrong_url, 77),
        ] {
            let output = dir.output(&[args, &["--url", url]].concat());
            assert_eq!(code(&output), expected, "{args:?} {url}: {output:?}");
            assert!(!err(&output).contains("wrong@"), "{}", err(&output));
        }
    }

    let good_url = server.url().replace("//", "//:hunter2@");
    let output = dir.output(&verify_args(
        &good_url,
        &["--protocol", "setnx", "--kill", "0", "--pause", "0"],
    ));
    assert_eq!(
        (code(&output), out(&output).contains("hunter2")),
        (0, false),
        "{output:?}"
    );
}

fn buyer_cmdlines(pid: i32) -> Vec<String> {
    let read =
        |child: i32| fs::read_to_string(format!("/proc/{child}/cmdline")).unwrap_or_default();
    children(pid)
        .into_iter()
        .map(read)
        .filter(|line| line.contains("__buyers"))
        .collect()
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn signal_stops_all_buyers_and_leaves_no_keys() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &["--requirepass", "hunter2"]);
    let url = server.url().replace("//", "//:hunter2@");
    let wait_for_cleanup = || {
        wait_for("an empty server", || {
            (!server.query_as("hunter2", "KEYS *").contains("bench")).then_some(())
        })
    };

    for (signal, expected) in [("INT", Some(130)), ("TERM", Some(143)), ("KILL", None)] {
        let mut command = dir.leasehold(&[
            "bench", "--verify", "--stock", "1000000", "--kill", "0", "--pause", "0",
        ]);
        command.env("LEASEHOLD_URL", &url);
        let mut bench = dir.start_command("bench", command);
        wait_for("a sale", || {
            server
                .query_as("hunter2", "KEYS *")
                .contains("bench")
                .then_some(())
        });

        let lines = wait_for("all processes", || {
            Some(buyer_cmdlines(bench.pid())).filter(|lines| lines.len() == 4)
        });
        assert!(
            lines.iter().all(|line| !line.contains("hunter2")),
            "{lines:?}"
        );

        let processes = children(bench.pid());
        bench.signal(signal);
        assert_eq!(bench.wait().code(), expected, "{}", dir.read("bench.err"));

        let is_alive = |pid: &i32| is_buyer(*pid);
        wait_for("all buyers to exit", || {
            (!processes.iter().any(is_alive)).then_some(())
        });
        assert_eq!(dir.read("bench.out"), "");

        wait_for_cleanup();
    }
}

/// Returns false for a zombie too, since its command line is empty.
fn is_buyer(pid: i32) -> bool {
    Path::new("/proc").join(pid.to_string()).exists()
        && fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|line| line.contains("__buyers"))
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn interrupted_benchmark_leaves_no_keys() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let url = server.url();
    let mut bench = dir.start("bench", &["bench", "--seconds", "60", "--url", &url]);
    wait_for("the first keys", || {
        server
            .keys()
            .iter()
            .any(|key| key.contains("bench"))
            .then_some(())
    });

    bench.signal("INT");
    assert_eq!(
        (bench.wait().code(), dir.read("bench.err").as_str()),
        (Some(130), "leasehold: ended by SIGINT\n")
    );

    wait_until_clean(&server);
}

//! `run --any`, `acquire --any` and the agent take any one member of a pool.

#[cfg(feature = "_servers")]
mod stores;
#[cfg(feature = "_servers")]
mod waiting_time;

use crate::support::agent::Agent;
use crate::support::{TestDir, code, err, out, wait_for};
use serde_json::{Value, json};
use std::process::Output;

/// Runs a shell script, in which `leasehold` is the binary under test.
fn shell(dir: &TestDir, script: &str) -> Output {
    let script = format!("leasehold() {{ \"$LEASEHOLD\" \"$@\"; }}; set -e; {script}");
    let mut command = dir.command("sh", &["-c", &script]);
    command.env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"));
    command.output().unwrap()
}

#[test]
fn run_tells_its_command_and_its_report_the_member() {
    let dir = TestDir::new();

    let output = shell(
        &dir,
        "leasehold acquire gpu:0 >/dev/null
         leasehold run gpu --any 0..1 --report report --metrics-file metrics -- \
             sh -c 'echo $LEASEHOLD_MEMBER $LEASEHOLD_NAME'
         leasehold inspect gpu:1",
    );

    assert_eq!(out(&output), "1 gpu:1\ngpu:1: free\n", "{}", err(&output));
    let report: Value = serde_json::from_str(&dir.read("report")).unwrap();
    assert_eq!([&report["name"], &report["member"]], ["gpu:1", "1"]);
    assert!(
        dir.read("metrics")
            .contains("leasehold_run_granted{name=\"gpu\"} 1")
    );
}

#[test]
fn output_of_a_plain_lock_has_no_member() {
    let dir = TestDir::new();

    let output = shell(
        &dir,
        "leasehold acquire a; leasehold acquire b --json; leasehold run c --report report -- env; cat report",
    );

    assert_eq!(code(&output), 0);
    for text in ["member=", "\"member\"", "LEASEHOLD_MEMBER"] {
        assert!(!out(&output).contains(text), "{text}");
    }
}

#[test]
fn nested_run_takes_a_second_member_and_joins_a_named_one() {
    let dir = TestDir::new();
    let script = r#"
        outer=$LEASEHOLD_MEMBER
        "$LEASEHOLD" run "gpu:$outer" --wait 0s -- echo joined
        "$LEASEHOLD" run gpu --any a,b -- sh -c "test \$LEASEHOLD_MEMBER != $outer && echo second""#;
    std::fs::write(dir.path("inner"), script).unwrap();

    let output = shell(
        &dir,
        r#"leasehold run gpu -- "$LEASEHOLD" run gpu --any a,b -- sh inner"#,
    );

    assert_eq!(out(&output), "joined\nsecond\n", "{}", err(&output));
}

#[test]
fn acquire_prints_a_member_that_is_safe_to_eval() {
    let dir = TestDir::new();

    let output = shell(
        &dir,
        r#"lock=$(leasehold acquire staging --any 'it'\''s $(x) y,'); eval "$lock"; echo "$member"
           leasehold release "staging:$member" --claim $claim
           leasehold acquire staging --any green | tail -1"#,
    );
    let as_json = dir.output(&["acquire", "staging", "--any", "green,red", "--json"]);

    assert_eq!(out(&output), "it's $(x) y\nreleased\nmember=green\n");
    let grant: Value = serde_json::from_str(&out(&as_json)).unwrap();
    assert_eq!([&grant["name"], &grant["member"]], ["staging:red", "red"]);
}

#[test]
fn lists_and_ranges_work_as_people_type_them() {
    let dir = TestDir::new();

    for (index, (list, members)) in [
        (" a , b,a, ", "a b"),
        ("红,绿", "红 绿"),
        ("0 .. 1, 7,1", "0 1 7"),
        ("09..10", "09 10"),
        ("it's,a(1)", "a(1) it's"),
        ("[::1]:80", "[::1]:80"),
        ("[1],[2]", "[1] [2]"),
        ("eu-1", "eu-1"),
        ("1-2,3-4", "1-2 3-4"),
    ]
    .into_iter()
    .enumerate()
    {
        let acquire = format!("leasehold acquire p{index} --any \"{list}\" --wait 0s");
        let script = format!(
            "while lock=$({acquire}); do eval \"$lock\"; echo \"$member\"; done | LC_ALL=C sort"
        );

        let output = shell(&dir, &script);

        assert_eq!(out(&output).trim().replace('\n', " "), members, "{list}");
    }
}

#[test]
fn mistakes_are_usage_errors_even_if_the_store_is_down() {
    let dir = TestDir::new();
    let long_name = format!("run gpu --any {} -- true", "x".repeat(509));

    for (arguments, cause) in [
        ("run gpu --any '' -- true", "at least one member"),
        ("acquire gpu --any ,", "at least one member"),
        ("run gpu --any 0..4096 -- true", "at most 4096"),
        ("run gpu --any 0..99999999999 -- true", "at most 4096"),
        ("acquire gpu --any 1..4096,x", "at most 4096"),
        (&long_name, "at most 512 bytes"),
        ("run gpu --any 3..0 -- true", "0..3"),
        ("run gpu --any 0-3 -- true", "0..3"),
        ("run gpu --any a..d -- true", "whole numbers"),
        ("run gpu --any 'a b' -- true", "commas"),
        ("run gpu --any a，b -- true", "ASCII commas"),
        ("run gpu --any a,b、c -- true", "ASCII commas"),
        ("run gpu --any '[a, b]' -- true", "without brackets"),
        ("run gpu --any '{0..3}' -- true", "without brackets"),
        ("run gpu --any ' (a) ' -- true", "without brackets"),
        (r#"run gpu --any "'a,b'" -- true"#, "remove the quotes"),
        (r#"run gpu --any 'a, "b" ' -- true"#, "remove the quotes"),
        ("run gpu --any “a,b” -- true", "remove the quotes"),
        ("run gpu --any a, b -- true", "quote"),
        ("acquire gpu --any a, b", "quote"),
        ("run gpu cpu --any a,b -- true", "one pool"),
        ("run gpu --any a,b --permits 2 -- true", "--permits"),
        ("acquire gpu --any a,b --shared", "--shared"),
        ("run gpu --any a,b --claim 1 -- true", "--claim"),
    ] {
        let script = format!("export LEASEHOLD_URL=sqlite:/dev/null/locks; leasehold {arguments}");

        let output = shell(&dir, &script);

        assert_eq!(code(&output), 64, "{arguments}");
        assert!(
            err(&output).contains(cause),
            "{arguments}: {}",
            err(&output)
        );
    }
}

#[test]
fn member_that_looks_like_a_range_gets_a_warning() {
    let dir = TestDir::new();
    let run = |members| {
        let script = "echo $LEASEHOLD_MEMBER";
        dir.output(&["run", "gpu", "--any", members, "--", "sh", "-c", script])
    };

    for (members, advice) in [("0-3,6", "0..3"), ("0:3,6", "0..3"), ("4", "--any 0..3")] {
        let output = run(members);
        assert_eq!(code(&output), 0, "{members}");
        assert!(err(&output).contains(advice), "{output:?}");
    }
    for members in ["0", "2,4", "2026-01,2026-02", "eu-1,eu-2"] {
        assert_eq!(err(&run(members)), "", "{members}");
    }
}

#[test]
fn busy_pool_is_named_with_its_size_until_it_is_reopened() {
    let dir = TestDir::new();
    let job = |options: &str| {
        let script = format!("leasehold run gpu --any 0..1,1 --min-hold 10m {options} -- true");
        shell(&dir, &script)
    };
    assert_eq!([code(&job("")), code(&job(""))], [0, 0]);

    let busy = job("--wait 0s");
    let timed_out = job("--wait 3s --busy-exit 3");
    let reopened = job("--wait 0s --reopen");

    let message = "gpu was not granted: no member of the pool (size 2) was found free";
    assert_eq!([code(&busy), code(&timed_out), code(&reopened)], [75, 3, 0]);
    assert!(err(&busy).contains(message), "{}", err(&busy));
    assert!(err(&timed_out).contains("waiting for gpu"));
    assert_eq!(code(&job("--wait 0s")), 75);
}

#[test]
fn agent_grants_a_member_as_an_ordinary_hold() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, &dir.url());
    let request = json!({"name": "gpu", "members": ["a", "b", "a"], "wait_ms": 0, "label": "job"});

    let first = agent.acquire(request.clone());
    let second = agent.acquire(request.clone());
    let third = agent.request("acquire", request);

    assert_ne!(first["member"], second["member"]);
    assert_eq!(third["busy"], true);
    assert!(
        agent
            .acquire(json!({"name": "gpu"}))
            .get("member")
            .is_none()
    );
    let name = format!("gpu:{}", first["member"].as_str().unwrap());
    assert_eq!(agent.holders(&name)[0]["label"], "job");

    let ticket = agent.detach(&first, 60_000);
    let resumed = agent.resume(&ticket);
    assert_eq!(resumed["name"], name);
    assert!(agent.release(&resumed));
    let next = agent.acquire(json!({"name": "gpu", "members": ["a", "b"]}));
    assert_eq!(next["member"], first["member"]);
}

#[test]
fn agent_rejects_an_invalid_pool_and_locks_nothing() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, &dir.url());
    let too_many: Vec<_> = (0..4097).map(|number| number.to_string()).collect();

    for request in [
        json!({"name": "gpu", "members": []}),
        json!({"name": "gpu", "members": "ab"}),
        json!({"name": "gpu", "members": too_many}),
        json!({"name": "gpu", "members": ["a"], "shared": false}),
        json!({"name": "gpu", "members": ["a"], "permits": [1, 2]}),
        json!({"names": ["gpu"], "members": ["a"]}),
    ] {
        assert_eq!(agent.request("acquire", request)["error"], "config");
    }

    assert!(agent.is_free("gpu") && agent.is_free("gpu:a"));
}

#[test]
fn run_takes_several_members_or_none() {
    let dir = TestDir::new();

    let output = shell(
        &dir,
        "leasehold acquire gpu:1 >/dev/null
         leasehold run gpu --any 0..2 --count 2 --report report -- printenv LEASEHOLD_MEMBER
         leasehold run gpu --any 0..2 --count 3 --wait 0s -- true || echo $?
         leasehold run gpu --any 0..2 --count 4 -- true || echo $?
         leasehold run gpu --count 2 -- true || echo $?
         leasehold inspect gpu:0",
    );

    assert_eq!(out(&output), "0,2\n75\n64\n64\ngpu:0: free\n", "{output:?}");
    let report: Value = serde_json::from_str(&dir.read("report")).unwrap();
    assert_eq!(report["names"], json!(["gpu:0", "gpu:2"]));
}

#[test]
fn agent_grants_several_members_as_a_set() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, &dir.url());

    let grant = agent.acquire(json!({"name": "gpu", "members": ["b", "a"], "count": 2}));

    assert_eq!(grant["members"], json!(["a", "b"]));
    assert_eq!(grant["tokens"]["gpu:a"], grant["token"]);
    assert!(grant["claims"]["gpu:b"].is_string());
}

#[test]
fn exhausted_pool_shows_its_members_and_its_waiters() {
    let dir = TestDir::new();
    for name in ["gpu:0", "gpu:1", "gpus"] {
        dir.output(&["acquire", name, "--ttl", "10m", "--label", "nightly"]);
    }
    let start = |label: &str| {
        let pool = [
            "run", "gpu", "--any", "0..1", "--label", label, "--", "true",
        ];
        let job = dir.start(label, &pool);
        let message = || dir.read(&format!("{label}.err"));
        wait_for("the message", || {
            message().contains("nightly").then_some(())
        });
        job
    };

    let _jobs = ["first", "second"].map(start);

    let pool = dir.inspect("gpu");
    assert_eq!(pool["pool_size"], 2);
    assert_eq!(pool["members"].as_array().unwrap().len(), 2);
    let waiters = pool["waiters"].as_array().unwrap();
    assert_eq!(
        Vec::from_iter(waiters.iter().map(|one| &one["label"])),
        ["first", "second"]
    );
    let text = out(&dir.output(&["inspect", "gpu"]));
    assert!(
        text.starts_with("gpu: a pool of 2, 2 taken, 2 waiting\n"),
        "{text}"
    );
    assert!(out(&dir.output(&["list", "gpu"])).contains("(a pool of 2)"));
}

#[test]
fn name_of_a_pool_leads_to_its_member() {
    let dir = TestDir::new();

    let output = shell(
        &dir,
        r#"eval "$(leasehold acquire staging --any red, --ttl 10m)"
           leasehold inspect staging
           leasehold release staging --force
           leasehold renew staging --claim $claim >/dev/null
           leasehold release stag --claim $claim >/dev/null || echo $?
           leasehold release staging --claim $claim
           leasehold inspect staging:red"#,
    );

    let expected = "staging: free\nnobody holds it\n70\nreleased\nstaging:red: free\n";
    assert_eq!(out(&output), expected, "{output:?}");
    assert_eq!(err(&output).matches("staging:red").count(), 2, "{output:?}");
}

#[test]
fn oversized_list_is_a_usage_error() {
    let dir = TestDir::new();
    let run = |list: &str| dir.output(&["run", "a", "--any", list, "--", "true"]);
    let ranges = (0..6000).map(|number| format!("{}..{}", number * 4096, number * 4096 + 4095));

    for (list, limit) in [
        (Vec::from_iter(ranges).join(","), "4096 members"),
        ("0".repeat(70_000) + "..3", "512 bytes"),
    ] {
        let output = run(&list);

        assert_eq!(code(&output), 64);
        assert!(err(&output).contains(limit));
    }
    assert_eq!(code(&run("0..4095,0..4095,7")), 0);
}

//! Permits, readers, several names, elections, and the options of `run`.

use crate::released_bebb3f0::{CLAIM_KEYS, assert_keys, split_args, stdout_json};
use crate::support::{TestDir, code, err, out, wait_for, wait_for_file};
use serde_json::Value;

fn exit_code(place: &TestDir, line: &str) -> i32 {
    code(&place.output(&split_args(line)))
}

#[test]
fn permits_limit_holders_and_can_be_resized() {
    let place = TestDir::new();
    assert!(stdout_json(&place.output(&split_args("resize a 4 --json")))["before"].is_null());

    assert_eq!(exit_code(&place, "acquire a --permits 2/3 --ttl 1h"), 0);

    let seen = place.inspect("a");
    assert_eq!(
        (&seen["permits"], &seen["holders"][0]["permits"]),
        (&3.into(), &2.into())
    );
    assert_eq!(exit_code(&place, "run a --permits 3 --wait 0s -- true"), 0);
    assert_eq!(
        exit_code(&place, "run a --permits 2/3 --wait 0s -- true"),
        75
    );
    let resized = stdout_json(&place.output(&split_args("resize a 4 --json")));
    assert_eq!(resized["name"], "a");
    assert_eq!(
        (&resized["permits"], &resized["before"]),
        (&4.into(), &3.into())
    );
    assert_eq!(
        exit_code(&place, "run a --permits 2/4 --wait 0s -- true"),
        0
    );
    assert_eq!(
        out(&place.output(&split_args("resize a 5"))),
        "5 permits, 4 before\n"
    );
    assert_eq!(exit_code(&place, "resize a 1"), 64);
}

#[test]
fn readers_share_lock_and_exclude_writer() {
    let place = TestDir::new();

    assert_eq!(exit_code(&place, "acquire a --shared --ttl 1h"), 0);

    assert_eq!(exit_code(&place, "run a --shared --wait 0s -- true"), 0);
    let busy = place.output(&split_args("run a --wait 0s --busy-exit 9 --quiet -- true"));
    assert_eq!((code(&busy), err(&busy).as_str()), (9, ""));
}

#[test]
fn run_holds_several_locks() {
    let place = TestDir::new();
    let script = "echo $LEASEHOLD_NAME $LEASEHOLD_TOKEN
        $LEASEHOLD run a -q --wait 0s -- echo joined &&
        env -u LEASEHOLD_HELD $LEASEHOLD run a -q --wait 0s -- true";

    let output = place.output(&[
        "run", "b", "a", "--report", "report", "--", "sh", "-c", script,
    ]);

    assert_eq!(code(&output), 75, "{output:?}");
    let report: Value = serde_json::from_str(&place.read("report")).unwrap();
    assert_eq!(out(&output), format!("b {}\njoined\n", report["token"]));
    assert_eq!(report["name"], "b");
    assert_eq!(report["names"], serde_json::json!(["b", "a"]));
}

#[test]
fn reopen_options_cancel_cooldown() {
    let place = TestDir::new();

    assert_eq!(
        exit_code(&place, "run a --min-hold 1h --reopen-on-failure -- false"),
        1
    );
    assert_eq!(
        exit_code(
            &place,
            "run a --min-hold 1h --reopen-on-failure --wait 0s -- true"
        ),
        0
    );
    assert_eq!(exit_code(&place, "run a --wait 0s -- true"), 75);
    assert_eq!(exit_code(&place, "run a --wait 0s --reopen -- true"), 0);
}

#[test]
fn leave_tree_spares_background_processes() {
    let place = TestDir::new();
    let script = "(for i in $(seq 600); do test -e go && break; sleep 0.05; done; touch done) &";

    let mut run = place.start(
        "run",
        &["run", "a", "--leave-tree", "--", "sh", "-c", script],
    );

    assert_eq!(run.wait().code(), Some(0));
    assert_eq!(exit_code(&place, "run a --wait 0s -- touch go"), 0);
    wait_for_file(&place.path("done"));
}

#[test]
fn watch_reports_elected_leader() {
    let place = TestDir::new();
    let mut watchers = [
        place.start("json", &split_args("watch a --json")),
        place.start("text", &split_args("watch a")),
    ];
    let line = |file: &str, part: &str| {
        wait_for(part, || {
            let text = place.read(file);
            let mut lines = text.split_inclusive('\n');
            lines
                .find(|line| line.contains(part) && line.ends_with('\n'))
                .map(str::to_owned)
        })
    };
    let first: Value = serde_json::from_str(&line("json.out", "holder")).unwrap();
    assert!(first["name"] == "a" && first["at"].is_string() && first["holder"].is_null());
    assert!(line("text.out", "Z ").ends_with(" none\n"));

    let mut elect = split_args("elect a --address here:80 --ttl 1h --max-hold 2h --min-hold 0s");
    elect.extend(split_args("--lock-delay 0s --grace 5s --quiet -- sh -c"));
    elect.push(
        "echo $LEASEHOLD_NAME $LEASEHOLD_CLAIM $LEASEHOLD_TOKEN
        until test -e go; do sleep 0.05; done; exit 7",
    );
    let mut leader = place.start("leader", &elect);

    let change: Value = serde_json::from_str(&line("json.out", "here:80")).unwrap();
    let holder = &change["holder"];
    assert_keys(holder, CLAIM_KEYS);
    assert_eq!(holder["label"], "here:80");
    let variables = format!(
        "a {} {}\n",
        holder["claim"].as_str().unwrap(),
        holder["token"]
    );
    assert_eq!(line("leader.out", "a "), variables);
    assert!(line("text.out", "here:80").contains(&format!("token {}", holder["token"])));
    std::fs::write(place.path("go"), "").unwrap();
    assert_eq!(leader.wait().code(), Some(7));
    assert!(watchers.iter_mut().all(|watcher| !watcher.has_exited()));
}

#[test]
fn store_options_and_completions_are_accepted() {
    let place = TestDir::new();
    std::fs::write(place.path("url"), format!("{}\r\n", place.url())).unwrap();
    assert_eq!(exit_code(&place, "acquire a --permits 2 --ttl 1h"), 0);

    let mut resize = place.leasehold(&split_args("resize a 3 --json -q --url-file url"));
    resize
        .env_remove("LEASEHOLD_URL")
        .env("XDG_STATE_HOME", place.path("state"));

    assert_eq!(stdout_json(&resize.output().unwrap())["before"], 2);
    for line in ["elect b --replicas 1 -- true", "elect b --fsync -- true"] {
        let refused = place.output(&split_args(line));
        assert!(
            code(&refused) == 64 && err(&refused).contains("Redis"),
            "{refused:?}"
        );
    }
    for shell in ["elvish", "powershell"] {
        assert!(
            out(&place.output(&["completions", shell])).contains("leasehold"),
            "{shell}"
        );
    }
}

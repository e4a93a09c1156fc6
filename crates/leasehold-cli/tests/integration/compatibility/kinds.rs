//! Permits, readers and elections.

use crate::compatibility::{CLAIM_KEYS, assert_keys, exit_code, split_args, stdout_json};
use crate::support::{TestDir, code, err, out, wait_for};
use serde_json::Value;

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

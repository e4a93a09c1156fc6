//! Permits, readers, several names, elections, and the options of `run`.

use crate::released_bebb3f0::{CLAIM, has, printed, words};
use crate::support::{Place, code, err, out, until, until_exists};
use serde_json::Value;

fn exit(place: &Place, line: &str) -> i32 {
    code(&place.output(&words(line)))
}

#[test]
fn permits_and_resize() {
    let place = Place::new();
    assert!(printed(&place.output(&words("resize a 4 --json")))["before"].is_null());

    assert_eq!(exit(&place, "acquire a --permits 2/3 --ttl 1h"), 0);

    let seen = place.inspect("a");
    assert_eq!((&seen["permits"], &seen["holders"][0]["permits"]), (&3.into(), &2.into()));
    assert_eq!(exit(&place, "run a --permits 3 --wait 0s -- true"), 0);
    assert_eq!(exit(&place, "run a --permits 2/3 --wait 0s -- true"), 75);
    let resized = printed(&place.output(&words("resize a 4 --json")));
    assert_eq!(resized["name"], "a");
    assert_eq!((&resized["permits"], &resized["before"]), (&4.into(), &3.into()));
    assert_eq!(exit(&place, "run a --permits 2/4 --wait 0s -- true"), 0);
    assert_eq!(out(&place.output(&words("resize a 5"))), "5 permits, 4 before\n");
    assert_eq!(exit(&place, "resize a 1"), 64);
}

#[test]
fn readers() {
    let place = Place::new();

    assert_eq!(exit(&place, "acquire a --shared --ttl 1h"), 0);

    assert_eq!(exit(&place, "run a --shared --wait 0s -- true"), 0);
    let busy = place.output(&words("run a --wait 0s --busy-exit 9 --quiet -- true"));
    assert_eq!((code(&busy), err(&busy).as_str()), (9, ""));
}

#[test]
fn several_names() {
    let place = Place::new();
    let script = "echo $LEASEHOLD_NAME $LEASEHOLD_TOKEN
        $LEASEHOLD run a -q --wait 0s -- echo joined &&
        env -u LEASEHOLD_HELD $LEASEHOLD run a -q --wait 0s -- true";

    let output = place.output(&["run", "b", "a", "--report", "report", "--", "sh", "-c", script]);

    assert_eq!(code(&output), 75, "{output:?}");
    let report: Value = serde_json::from_str(&place.read("report")).unwrap();
    assert_eq!(out(&output), format!("b {}\njoined\n", report["token"]));
    assert_eq!(report["name"], "b");
    assert_eq!(report["names"], serde_json::json!(["b", "a"]));
}

#[test]
fn a_lock_that_is_kept_closed_is_reopened() {
    let place = Place::new();

    assert_eq!(exit(&place, "run a --min-hold 1h --reopen-on-failure -- false"), 1);
    assert_eq!(exit(&place, "run a --min-hold 1h --reopen-on-failure --wait 0s -- true"), 0);
    assert_eq!(exit(&place, "run a --wait 0s -- true"), 75);
    assert_eq!(exit(&place, "run a --wait 0s --reopen -- true"), 0);
}

#[test]
fn what_a_command_leaves_running_goes_on() {
    let place = Place::new();
    let script = "(for i in $(seq 600); do test -e go && break; sleep 0.05; done; touch done) &";

    let mut run = place.start("run", &["run", "a", "--leave-tree", "--", "sh", "-c", script]);

    assert_eq!(run.end().code(), Some(0));
    assert_eq!(exit(&place, "run a --wait 0s -- touch go"), 0);
    until_exists(&place.path("done"));
}

#[test]
fn elect_and_watch() {
    let place = Place::new();
    let mut watchers =
        [place.start("json", &words("watch a --json")), place.start("text", &words("watch a"))];
    let line = |file: &str, part: &str| {
        until(part, || {
            let text = place.read(file);
            let mut lines = text.split_inclusive('\n');
            lines.find(|line| line.contains(part) && line.ends_with('\n')).map(str::to_owned)
        })
    };
    let first: Value = serde_json::from_str(&line("json.out", "holder")).unwrap();
    assert!(first["name"] == "a" && first["at"].is_string() && first["holder"].is_null());
    assert!(line("text.out", "Z ").ends_with(" none\n"));

    let mut elect = words("elect a --address here:80 --ttl 1h --max-hold 2h --min-hold 0s");
    elect.extend(words("--lock-delay 0s --grace 5s --quiet -- sh -c"));
    elect.push(
        "echo $LEASEHOLD_NAME $LEASEHOLD_CLAIM $LEASEHOLD_TOKEN
        until test -e go; do sleep 0.05; done; exit 7",
    );
    let mut leader = place.start("leader", &elect);

    let change: Value = serde_json::from_str(&line("json.out", "here:80")).unwrap();
    let holder = &change["holder"];
    has(holder, CLAIM);
    assert_eq!(holder["label"], "here:80");
    let variables = format!("a {} {}\n", holder["claim"].as_str().unwrap(), holder["token"]);
    assert_eq!(line("leader.out", "a "), variables);
    assert!(line("text.out", "here:80").contains(&format!("token {}", holder["token"])));
    std::fs::write(place.path("go"), "").unwrap();
    assert_eq!(leader.end().code(), Some(7));
    assert!(watchers.iter_mut().all(|watcher| !watcher.has_ended()));
}

#[test]
fn options_for_the_store() {
    let place = Place::new();
    std::fs::write(place.path("url"), format!("{}\r\n", place.url())).unwrap();
    assert_eq!(exit(&place, "acquire a --permits 2 --ttl 1h"), 0);

    let mut resize = place.leasehold(&words("resize a 3 --json -q --url-file url"));
    resize.env_remove("LEASEHOLD_URL").env("XDG_STATE_HOME", place.path("state"));

    assert_eq!(printed(&resize.output().unwrap())["before"], 2);
    for line in ["elect b --replicas 1 -- true", "elect b --fsync -- true"] {
        let refused = place.output(&words(line));
        assert!(code(&refused) == 64 && err(&refused).contains("Redis"), "{refused:?}");
    }
    for shell in ["elvish", "powershell"] {
        assert!(out(&place.output(&["completions", shell])).contains("leasehold"), "{shell}");
    }
}

//! The options and variables that select a store, its fallback and its durability.

use crate::compatibility::{exit_code, split_args, stdout_json};
use crate::support::{TestDir, code, err, out};

#[test]
fn store_options_and_variables_are_accepted() {
    let place = TestDir::new();
    std::fs::write(place.path("url"), place.url()).unwrap();
    place.output(&["acquire", "a", "--ttl", "1h"]);
    let run = |options: &[&str], variables: &[(&str, &str)]| {
        let mut command = place.leasehold(&[&["run", "a"], options, &["--", "true"]].concat());
        command
            .env_remove("LEASEHOLD_URL")
            .env("XDG_STATE_HOME", place.path("state"));
        command.envs(variables.iter().copied()).output().unwrap()
    };
    let url = place.url();
    let here = ("LEASEHOLD_URL", url.as_str());
    let nowhere = ("LEASEHOLD_URL", "redis://127.0.0.1:1");

    assert_eq!(
        code(&run(&["--wait", "0s"], &[])),
        0,
        "without a URL it is a store of this user"
    );
    assert!(place.path("state/leasehold/locks.db").exists());
    assert_eq!(code(&run(&["--wait", "0s", "--url", here.1], &[])), 75);
    assert_eq!(code(&run(&["--wait", "0s", "--url-file", "url"], &[])), 75);
    assert_eq!(code(&run(&["--wait", "0s"], &[here])), 75);
    assert_eq!(code(&run(&["--url", "memory:"], &[])), 64);
    for alone in [
        run(&["--fallback", "local-unsafe"], &[nowhere]),
        run(&[], &[nowhere, ("LEASEHOLD_FALLBACK", "local-unsafe")]),
    ] {
        assert!(
            code(&alone) == 0 && err(&alone).contains("no other process"),
            "{alone:?}"
        );
    }
    for durable in [&["--replicas", "1"][..], &["--fsync"]] {
        let refused = run(durable, &[here]);
        assert!(
            code(&refused) == 64 && err(&refused).contains("Redis"),
            "{refused:?}"
        );
    }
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

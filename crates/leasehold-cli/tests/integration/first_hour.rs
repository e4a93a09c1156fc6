//! Common mistakes of new users: each gets an error or a warning that says how to fix it.

use crate::support::server::Server;
use crate::support::{Place, Running, children, code, err, out, until, until_exists};
use std::process::Output;
use std::time::{Duration, Instant};

/// Runs a script in the test's directory, with `leasehold` on the `PATH`.
fn shell(place: &Place, program: &str, script: &str) -> Output {
    let mut shell = std::process::Command::new(program);
    let bin = std::path::Path::new(env!("CARGO_BIN_EXE_leasehold")).parent().unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    shell
        .args(["-ec", script])
        .env("PATH", path)
        .env("LEASEHOLD_URL", place.url())
        .current_dir(place.path(""));
    shell.output().unwrap()
}

/// Runs the test on SQLite and on Redis.
fn on_each_store(test: impl Fn(&Place, &str)) {
    let place = Place::new();
    test(&place, &place.url());
    let place = Place::new();
    let server = Server::start(&place, &[]);
    test(&place, &server.url());
}

fn at(place: &Place, url: &str, words: &[&str]) -> Output {
    place.leasehold(words).env("LEASEHOLD_URL", url).output().unwrap()
}

fn start_at(place: &Place, url: &str, name: &str, words: &[&str]) -> Running {
    let mut command = place.leasehold(words);
    command.env("LEASEHOLD_URL", url);
    place.start_command(name, command)
}

fn claim_of(place: &Place, url: &str, words: &[&str]) -> String {
    let text = out(&at(place, url, words));
    text.lines().next().unwrap().strip_prefix("claim=").unwrap().to_owned()
}

#[test]
fn a_failed_acquire_makes_the_ci_job_fail() {
    let place = Place::new();
    place.output(&["acquire", "build", "--ttl", "1m"]);
    let short = "eval $(leasehold acquire build --wait 0s); echo DEPLOYING";
    let safe = "lock=$(leasehold acquire build --wait 0s); eval \"$lock\"; echo DEPLOYING";
    for program in ["bash", "sh"] {
        for script in [short, safe] {
            let output = shell(&place, program, script);
            assert_eq!(
                (code(&output), out(&output).as_str()),
                (75, ""),
                "{program}: {script}: {output:?}"
            );
        }
        let mistyped =
            shell(&place, program, "eval $(leasehold acquire build --wiat 0s); echo DEPLOYING");
        assert_eq!((code(&mistyped), out(&mistyped).as_str()), (64, ""), "{mistyped:?}");
    }
    let granted = shell(&place, "bash", "eval $(leasehold acquire other); echo ${#claim}");
    assert_eq!((code(&granted), out(&granted).as_str()), (0, "32\n"));
}

#[test]
fn a_failed_acquire_writes_nothing_into_a_file() {
    let place = Place::new();
    place.output(&["acquire", "build", "--ttl", "1m"]);
    let mut acquire = place.start("acquire", &["acquire", "build", "--wait", "0s"]);
    assert_eq!((acquire.end().code(), place.read("acquire.out").as_str()), (Some(75), ""));
}

#[test]
fn every_help_text_shows_the_safe_form_of_acquire() {
    let place = Place::new();
    for words in [&["acquire", "--help"][..], &["run", "--help"], &["renew", "--help"], &["--help"]]
    {
        let text = out(&place.output(words));
        assert!(!text.contains("eval $("), "{words:?}: {text}");
    }
    assert!(
        out(&place.output(&["acquire", "--help"]))
            .contains("lock=$(leasehold acquire build --ttl 10m)\n  eval \"$lock\"")
    );
}

#[test]
fn the_example_for_many_hosts_names_a_store_that_they_share() {
    let help = out(&Place::new().output(&["run", "--help"]));
    let example = help
        .split("runs on one of many hosts")
        .next()
        .unwrap()
        .rsplit("  leasehold run")
        .next()
        .unwrap();
    assert!(example.contains("--url redis://"), "{example}");
}

#[test]
fn what_was_ended_with_the_command_is_named() {
    let place = Place::new();
    let one =
        place.output(&["run", "d", "--", "sh", "-c", "nohup sleep 77 >/dev/null 2>&1 & sleep 1"]);
    assert_eq!(
        (code(&one), err(&one).as_str()),
        (
            0,
            "leasehold: terminated 1 process that the command left running: sleep; \
             --leave-tree spares such processes\n"
        )
    );
    let script = "setsid sleep 77 & setsid sleep 78 & true";
    let two = err(&place.output(&["run", "d", "--", "sh", "-c", script]));
    assert!(
        two.starts_with("leasehold: terminated 2 processes that the command left running: "),
        "{two}"
    );
    let help = out(&place.output(&["run", "--help"]));
    let top = help.split("Usage").next().unwrap();
    assert!(top.contains("background processes are terminated"), "{top}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_refusal_names_min_hold() {
    on_each_store(|place, url| {
        assert_eq!(code(&at(place, url, &["run", "cron", "--min-hold", "5m", "--", "true"])), 0);
        let refused = at(place, url, &["run", "cron", "--wait", "0s", "--", "true"]);
        let text = err(&refused);
        assert!(
            text.starts_with("leasehold: cron was not granted: in cooldown for 4m 5"),
            "{text}"
        );
        assert!(text.contains(" more by --min-hold"), "{text}");
    });
}

#[test]
fn an_expected_refusal_is_silent_for_cron() {
    let place = Place::new();
    place.output(&["acquire", "a", "--ttl", "1m"]);
    let output =
        place.output(&["run", "a", "--wait", "0s", "--busy-exit", "0", "-q", "--", "true"]);
    assert_eq!((code(&output), out(&output).as_str(), err(&output).as_str()), (0, "", ""));
    // A script that calls `acquire` must not continue without the lock.
    let script =
        "lock=$(leasehold acquire a --wait 0s --busy-exit 0 -q); eval \"$lock\"; echo DEPLOYING";
    for program in ["bash", "sh"] {
        let output = shell(&place, program, script);
        assert_eq!(
            (code(&output), out(&output).as_str(), err(&output).as_str()),
            (0, "", ""),
            "{program}"
        );
    }
}

#[test]
fn a_claim_that_cannot_be_printed_is_released() {
    let place = Place::new();
    let output = shell(&place, "sh", "leasehold acquire a --ttl 10m >/dev/full");
    assert_eq!(code(&output), 69, "{output:?}");
    assert!(err(&output).contains("so the lock was released"), "{output:?}");
    assert_eq!(place.inspect("a")["holders"].as_array().unwrap().len(), 0);
}

#[test]
fn a_run_works_whose_process_group_is_outside_of_its_pid_namespace() {
    let place = Place::new();
    let output = shell(
        &place,
        "sh",
        "unshare --map-root-user --pid --fork --mount-proc leasehold run a -- echo works",
    );
    assert_eq!((code(&output), out(&output).as_str()), (0, "works\n"), "{output:?}");
}

#[test]
fn a_nested_run_that_names_the_store_in_another_way_is_warned() {
    let place = Place::new();
    let inner =
        format!("leasehold run a --ttl 1s --wait 3s --url '{}?fs=any' -- true", place.url());
    let output = shell(&place, "sh", &format!("leasehold run a -- {inner}"));
    assert_eq!(code(&output), 75, "{output:?}");
    assert!(
        err(&output).contains("held by the `leasehold run` that started this command"),
        "{output:?}"
    );
}

#[test]
fn a_mistyped_lock_file_is_reported_as_missing() {
    let place = Place::new();
    for words in [&["list"][..], &["inspect", "a"], &["release", "a", "--force"]] {
        let typo = place.path(words[0]);
        let output = at(&place, &format!("sqlite:{}", typo.display()), words);
        assert!(err(&output).contains(&format!("{} does not exist", typo.display())), "{output:?}");
        at(&place, &format!("sqlite:{}", typo.display()), &["run", "a", "--", "true"]);
        assert_eq!(err(&at(&place, &format!("sqlite:{}", typo.display()), words)), "", "{words:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn the_lock_is_free_within_a_second_after_leasehold_was_killed() {
    on_each_store(|place, url| {
        let mut holder = start_at(
            place,
            url,
            "holder",
            &["run", "a", "--ttl", "1h", "--", "sh", "-c", "touch up; sleep 300"],
        );
        until_exists(&place.path("up"));
        let killed = Instant::now();
        holder.signal("KILL");
        holder.end();
        let next = at(place, url, &["run", "a", "--wait", "20s", "--", "true"]);
        assert_eq!(code(&next), 0, "{next:?}");
        // This takes under a second on an idle machine, but other tests run in parallel.
        assert!(killed.elapsed() < Duration::from_secs(5), "{:?}", killed.elapsed());
        std::fs::remove_file(place.path("up")).unwrap();
    });
}

#[test]
fn a_store_inside_the_process_is_refused() {
    let place = Place::new();
    for words in [
        &["run", "a", "--url", "memory:", "--", "true"][..],
        &["acquire", "a", "--url", "memory:"],
        &["list", "--url", "memory:"],
    ] {
        let output = place.output(words);
        assert_eq!(code(&output), 64, "{output:?}");
        assert!(err(&output).contains("memory: locks nothing here"), "{output:?}");
    }
}

#[test]
fn a_relative_lock_file_is_named_in_full() {
    let place = Place::new();
    let whole = std::fs::canonicalize(place.path("")).unwrap().join("mine.db");
    let output = place.output(&["run", "a", "--url", "sqlite:mine.db", "--", "true"]);
    assert_eq!((code(&output), whole.exists()), (0, true));
    assert!(err(&output).contains(&format!("using {}: ", whole.display())), "{output:?}");
    assert_eq!(
        err(&place.output(&["run", "a", "-q", "--url", "sqlite:mine.db", "--", "true"])),
        ""
    );
}

#[test]
fn inspect_with_a_pattern_points_to_list() {
    let place = Place::new();
    place.output(&["acquire", "order:1:pay"]);
    let output = place.output(&["inspect", "order:*"]);
    assert_eq!(out(&output), "order:*: free\n");
    assert!(err(&output).contains("leasehold list 'order:*'"), "{output:?}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn force_fails_on_another_programs_key() {
    let place = Place::new();
    let server = Server::start(&place, &[]);
    let url = format!("{}?prefix=lock:", server.url());
    server.query("SET lock:a somebody");
    let output = at(&place, &url, &["release", "a", "--force"]);
    assert_eq!((code(&output), out(&output).as_str()), (64, ""), "{output:?}");
    assert!(err(&output).contains("another program's key"), "{output:?}");
    let json = at(&place, &url, &["release", "a", "--force", "--json"]);
    assert!(code(&json) == 64 && out(&json).contains("\"foreign\""), "{json:?}");
    assert!(server.query("GET lock:a").contains("somebody"));
    assert_eq!(code(&at(&place, &url, &["release", "free", "--force"])), 0);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn renew_uses_the_ttl_of_the_acquire_and_says_what_is_left() {
    on_each_store(|place, url| {
        let claim = claim_of(place, url, &["acquire", "a", "--ttl", "30m"]);
        for _ in 0..3 {
            let renewed = at(place, url, &["renew", "a", "--claim", &claim]);
            let left = out(&renewed);
            assert!(
                ["renewed for 30m 0s", "renewed for 29m 5"]
                    .iter()
                    .any(|begin| left.starts_with(begin)),
                "{renewed:?}"
            );
        }
        let shorter = out(&at(place, url, &["renew", "a", "--claim", &claim, "--ttl", "10s"]));
        assert!(shorter.starts_with("renewed for 29m 5"), "{shorter}");
    });
}

#[test]
fn a_command_that_waits_for_its_own_run_is_warned() {
    let place = Place::new();
    let script =
        "$LEASEHOLD acquire x --ttl 1s --wait 3s; $LEASEHOLD acquire y --wait 0s >/dev/null";
    let output = place.output(&["run", "x", "--", "sh", "-c", script]);
    assert_eq!(code(&output), 0, "{output:?}");
    let warning = "leasehold: warning: x is held by the `leasehold run` that started this command";
    assert_eq!(err(&output).matches(warning).count(), 1, "{output:?}");
}

#[test]
fn mistakes_are_told_with_the_way_out() {
    let place = Place::new();
    let cases: &[(&[&str], &str)] = &[
        (&["run", "x", "echo", "hi"], "put `--` before the command: leasehold run NAME -- echo …"),
        (&["run", "x", "--ttl", "5s", "echo", "hi"], "put `--` before the command"),
        (&["list", "--url", "localhost:6379"], "did you mean redis://localhost:6379?"),
        (&["run", "x", "--ttl", "999999d", "--", "true"], "at most 24h"),
        (
            &["run", "x", "--wait", "never", "--", "true"],
            "`forever`, `0s` to try once, or a time such as 10s",
        ),
        (&["run", "x", "--max-hold", "soon", "--", "true"], "a time such as 500ms, 10s or 1h 30m"),
        (&["run", "x", "--max-hold", "5M", "--", "true"], "units must be lower case: 5m"),
        (&["run", "x", "--timeout", "5s", "--", "true"], "`--wait 10s` limits the wait"),
        (&["run", "x", "echo hi | cat"], "leasehold run NAME -- sh -c 'echo hi | cat'"),
    ];
    for (words, way_out) in cases {
        let output = place.output(words);
        assert_eq!(code(&output), 64, "{words:?}");
        assert!(err(&output).contains(way_out), "{words:?}: {}", err(&output));
    }
}

#[test]
fn a_line_for_a_shell_is_no_program_and_its_right_form_is_told() {
    let place = Place::new();
    let output = place.output(&["run", "x", "--", "echo hi | cat"]);
    assert_eq!(code(&output), 127, "{output:?}");
    let way_out = "; to run it in a shell: -- sh -c 'echo hi | cat'\n";
    assert!(err(&output).ends_with(way_out), "{output:?}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn others_see_the_command_that_holds_the_lock() {
    on_each_store(|place, url| {
        let mut holder = start_at(
            place,
            url,
            "holder",
            &["run", "a", "--", "/bin/sh", "-c", "touch up; until [ -e go ]; do sleep 0.05; done"],
        );
        until_exists(&place.path("up"));
        let listed = until("the holder in the list", || {
            let text = out(&at(place, url, &["list"]));
            text.contains("a     sh pid ").then_some(text)
        });
        let waiter = err(&at(place, url, &["run", "a", "--wait", "1s", "--", "true"]));
        let first = waiter.lines().next().unwrap();
        assert!(
            first.starts_with("leasehold: waiting for a: held by sh pid "),
            "{waiter} {listed}"
        );
        assert!(first.ends_with(", renewed until it is released"), "{waiter}");
        std::fs::write(place.path("go"), "").unwrap();
        assert_eq!(holder.end().code(), Some(0));
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_step_runs_under_the_lock_of_an_acquire_and_leaves_it_held() {
    on_each_store(|place, url| {
        let claim = claim_of(place, url, &["acquire", "build", "--ttl", "2s"]);
        let script =
            "sleep 4; echo $LEASEHOLD_CLAIM; $LEASEHOLD run build --wait 0s -- echo joined; exit 3";
        let step = at(
            place,
            url,
            &["run", "build", "--claim", &claim, "--report", "report", "--", "sh", "-c", script],
        );
        assert_eq!((code(&step), out(&step)), (3, format!("{claim}\njoined\n")), "{step:?}");
        assert!(place.read("report").contains("\"release\": \"kept\""));
        assert_eq!(code(&at(place, url, &["run", "build", "--wait", "0s", "--", "true"])), 75);
        assert_eq!(code(&at(place, url, &["release", "build", "--claim", &claim])), 0);
        let late = at(place, url, &["run", "build", "--claim", &claim, "--", "touch", "late"]);
        assert_eq!((code(&late), place.path("late").exists()), (70, false), "{late:?}");
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_step_ends_if_the_lock_of_the_acquire_is_taken_away() {
    on_each_store(|place, url| {
        let claim = claim_of(place, url, &["acquire", "build", "--ttl", "3s"]);
        let mut step = start_at(
            place,
            url,
            "step",
            &["run", "build", "--claim", &claim, "--", "sh", "-c", "touch up; sleep 60"],
        );
        until_exists(&place.path("up"));
        assert_eq!(code(&at(place, url, &["release", "build", "--force"])), 0);
        assert_eq!(step.end().code(), Some(70), "{}", place.read("step.err"));
        assert!(children(step.pid()).is_empty());
        std::fs::remove_file(place.path("up")).unwrap();
    });
}

#[test]
fn a_killed_step_leaves_the_lock_of_the_acquire_held() {
    let place = Place::new();
    let claim = claim_of(&place, &place.url(), &["acquire", "build", "--ttl", "1m"]);
    let mut step = place.start(
        "step",
        &[
            "run",
            "build",
            "--claim",
            &claim,
            "--",
            "sh",
            "-c",
            "exec 9>tree; flock 9; touch up; sleep 60",
        ],
    );
    until_exists(&place.path("up"));
    let keeper = step.only_child();
    step.signal("KILL");
    step.end();
    until("the keeper to exit", || {
        (!std::path::Path::new(&format!("/proc/{keeper}/exe")).exists()).then_some(())
    });
    assert_eq!(place.inspect("build")["holders"][0]["claim"], claim.as_str());
}

#[test]
fn a_step_takes_no_lock_that_a_run_will_release() {
    let place = Place::new();
    let script = "env -u LEASEHOLD_HELD $LEASEHOLD run a --claim $LEASEHOLD_CLAIM -- touch in";
    let output = place.output(&["run", "a", "--", "sh", "-c", script]);
    assert_eq!((code(&output), place.path("in").exists()), (64, false), "{output:?}");
    assert!(err(&output).contains("--claim takes a lock from `leasehold acquire`"), "{output:?}");
}

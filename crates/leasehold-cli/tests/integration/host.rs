//! Restricted hosts: a full disk, few file descriptors, missing system folders, and other users.

use crate::support::server::Server;
use crate::support::{Place, code, err, out, send, until};
use leasehold_testkit::skip;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::process::{Command, Output};

/// Runs a script with the binary in `$LEASEHOLD`, and the default store under `state`.
fn script(place: &Place, text: &str) -> Output {
    let mut shell = Command::new("bash");
    shell.args(["-c", text]).current_dir(place.path("")).env("HOME", place.path("state"));
    shell.env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"));
    shell.env_remove("LEASEHOLD_URL").env_remove("XDG_STATE_HOME").output().unwrap()
}

/// Waiting could block the very command that would free up space.
#[test]
fn a_full_disk_is_an_error_and_no_reason_to_wait() {
    let place = Place::new();
    fs::create_dir(place.path("state")).unwrap();
    let full = "mount -t tmpfs -o size=300k none state && dd if=/dev/zero of=state/fill bs=1k 2>/dev/null; \
        $LEASEHOLD run a -- echo ran; echo code $?; \
        rm state/fill; $LEASEHOLD run a -- true; dd if=/dev/zero of=state/fill bs=1k 2>/dev/null; \
        $LEASEHOLD run a -- echo ran; echo code $?";

    let output = script(&place, &format!("unshare --map-root-user --mount bash -c '{full}'"));

    assert_eq!(out(&output), "code 69\ncode 69\n", "{output:?}");
    assert_eq!(err(&output).matches("no space left").count(), 2, "{output:?}");
}

#[test]
fn a_home_that_takes_no_files_is_an_error_and_no_reason_to_wait() {
    let place = Place::new();
    fs::create_dir(place.path("state")).unwrap();
    let run = "$LEASEHOLD run a -- echo ran; echo code $?";

    let read_only = format!("mount -t tmpfs -o ro none state; {run}");
    let read_only = format!("unshare --map-root-user --mount bash -c '{read_only}'");
    let in_proc = format!("export HOME=/proc; {run}");

    for (script_text, home, expected) in
        [(in_proc, "/proc", "code 64\n"), (read_only, "state", "code 77\n")]
    {
        let output = script(&place, &script_text);
        let told = "/.local/state/leasehold cannot be created: set HOME, XDG_STATE_HOME or a url";
        assert_eq!(out(&output), expected, "{output:?}");
        assert!(err(&output).contains(&format!("{home}{told}")), "{output:?}");
    }
}

#[test]
fn too_few_file_descriptors_are_an_error_and_no_panic() {
    let place = Place::new();
    // With fewer than 5, the binary cannot even be loaded.
    for count in 5..32 {
        let run = format!("ulimit -n {count}; exec $LEASEHOLD run a -- true");
        let output = script(&place, &run);
        assert!([0, 69].contains(&code(&output)), "{count}: {output:?}");
        assert!(!err(&output).contains("panicked"), "{count}: {output:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn without_proc_a_command_runs_if_the_store_is_a_server() {
    let place = Place::new();
    let server = Server::start(&place, &[]);
    let run = |options: &str| {
        let hidden = "mount -t tmpfs none /proc; exec $LEASEHOLD run a";
        let run = format!("{hidden} {options} -- sh -c \"sleep 300 & echo ran\"");
        script(&place, &format!("unshare --map-root-user --mount bash -c '{run}'"))
    };

    let output = run(&format!("--url {}", server.url()));
    assert_eq!((code(&output), out(&output).as_str()), (0, "ran\n"), "{output:?}");

    let refused = run("");
    assert_eq!(code(&refused), 64, "{refused:?}");
    assert!(err(&refused).contains("on Linux it does in /proc"), "{refused:?}");
}

/// Runs `leasehold` in a mount namespace in which `folder` is empty.
fn without(folder: &str, place: &Place, words: &str) -> Output {
    let run = format!("mount -t tmpfs none {folder} && $LEASEHOLD {words}");
    script(place, &format!("unshare --map-root-user --mount bash -c '{run}'"))
}

#[test]
fn without_proc_the_doctor_says_that_a_local_file_cannot_work() {
    let output = without("/proc", &Place::new(), "doctor 2>&1");

    assert_ne!(code(&output), 0, "{output:?}");
    assert!(out(&output).contains("on Linux it does in /proc"), "{output:?}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn without_a_list_of_hosts_localhost_is_this_host() {
    let place = Place::new();
    let server = Server::start(&place, &[]);
    let url = server.url().replace("127.0.0.1", "localhost");

    let output = without("/etc", &place, &format!("run a --wait 20s --url {url} -- echo ran"));

    assert_eq!((code(&output), out(&output).as_str()), (0, "ran\n"), "{output:?}");
}

#[test]
fn without_devices_the_missing_one_is_named() {
    for words in ["agent --detach", "bench --verify"] {
        let output = without("/dev", &Place::new(), words);

        assert_eq!(code(&output), 69, "{output:?}");
        assert!(err(&output).contains("/dev/null"), "{output:?}");
    }
}

/// Returns a command that cannot signal user 1234. `None` unless the test runs as root, which it
/// needs to start that user's processes.
fn leasehold_beside_others(place: &Place, words: &[&str]) -> Option<Command> {
    let other = ["--reuid=1234", "--clear-groups", "true"];
    let is_root = Command::new("setpriv").args(other).status().unwrap().success();
    let mut run = Command::new("setpriv");
    run.args(["--bounding-set=-kill", env!("CARGO_BIN_EXE_leasehold")]).args(words);
    run.env("LEASEHOLD_URL", place.url()).env_remove("LEASEHOLD_HELD");
    is_root.then_some(run)
}

/// This happens when a command starts a service with `sudo` and leaves it running.
#[test]
fn a_process_that_cannot_be_killed_is_told_while_it_keeps_the_lock() {
    let place = Place::new();
    let leave = "setpriv --reuid=1234 --clear-groups sleep 300 & echo $!; \
        until grep -q 'Uid:.1234' /proc/$!/status; do sleep 0.05; done";
    let words = ["run", "a", "--grace", "100ms", "--", "sh", "-c", leave];
    let Some(run) = leasehold_beside_others(&place, &words) else {
        return skip::because("only root can start a process of another user");
    };

    let mut run = place.start_command("run", run);

    let told = "cannot be killed by this user; the lock is held while they run";
    until("the message", || place.read("run.err").contains(told).then_some(()));
    assert_eq!(place.inspect("a")["holders"][0]["state"], "live");
    send(place.read("run.out").trim().parse().unwrap(), "KILL");
    assert_eq!(run.end().code(), Some(0));
}

/// This happens with `leasehold run a -- sudo job`.
#[test]
fn a_command_that_takes_no_signal_of_this_user_is_told() {
    let place = Place::new();
    let job = ["setpriv", "--reuid=1234", "--clear-groups", "sh", "-c", "echo $$; exec sleep 300"];
    let words = [&["run", "a", "--"][..], &job].concat();
    let Some(run) = leasehold_beside_others(&place, &words) else {
        return skip::because("only root can start a process of another user");
    };
    let mut run = place.start_command("run", run);
    let pid = until("the command", || place.read("run.out").trim().parse().ok());

    run.signal("TERM");

    let told = || place.read("run.err").contains("cannot be killed by this user").then_some(());
    until("the message", told);
    send(pid, "KILL");
    assert_eq!(run.end().code(), Some(137));
}

/// `sudo -E` keeps the user's `HOME`, and that user must still be able to use the store there.
#[test]
fn what_root_makes_in_the_home_of_a_user_belongs_to_that_user() {
    let place = Place::new();
    let home = place.path("state");
    fs::create_dir(&home).unwrap();
    if chown(&home, Some(1234), Some(1234)).is_err() {
        return skip::because("only root can change the owner of a directory");
    }

    let output = script(&place, "$LEASEHOLD run a -- true");

    assert_eq!(code(&output), 0, "{output:?}");
    let made = all_below(&home);
    assert!(made.iter().any(|(path, _)| path.ends_with("locks.db")), "{made:?}");
    assert!(made.iter().all(|(_, owner)| *owner == 1234), "{made:?}");
}

fn all_below(directory: &Path) -> Vec<(String, u32)> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let described = entries.flat_map(|entry| {
        let (path, found) = (entry.path(), entry.metadata().unwrap());
        let below = if found.is_dir() { all_below(&path) } else { Vec::new() };
        below.into_iter().chain([(path.display().to_string(), found.uid())])
    });
    described.collect()
}

//! Restricted hosts: a full disk, few file descriptors, missing system folders, and other users.

use crate::support::server::Server;
use crate::support::{TestDir, code, err, out, send_signal, wait_for};
use leasehold_testkit::skip;
use leasehold_testkit::tool::Tool;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::process::{Command, Output};

/// Runs a script with the binary in `$LEASEHOLD`, and the default store under `state`.
fn run_bash(dir: &TestDir, script: &str) -> Output {
    let mut shell = Command::new("bash");
    shell
        .args(["-c", script])
        .current_dir(dir.path(""))
        .env("HOME", dir.path("state"));
    shell.env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"));
    shell
        .env_remove("LEASEHOLD_URL")
        .env_remove("XDG_STATE_HOME")
        .output()
        .unwrap()
}

/// Waiting could block the very command that would free up space.
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs user namespaces")]
fn full_disk_fails_without_waiting() {
    Tool::UserNamespaces.require();
    let dir = TestDir::new();
    fs::create_dir(dir.path("state")).unwrap();
    let script = "mount -t tmpfs -o size=300k none state && dd if=/dev/zero of=state/fill bs=1k 2>/dev/null; \
        $LEASEHOLD run a -- echo ran; echo code $?; \
        rm state/fill; $LEASEHOLD run a -- true; dd if=/dev/zero of=state/fill bs=1k 2>/dev/null; \
        $LEASEHOLD run a -- echo ran; echo code $?";

    let output = run_bash(
        &dir,
        &format!("unshare --map-root-user --mount bash -c '{script}'"),
    );

    assert_eq!(out(&output), "code 69\ncode 69\n", "{output:?}");
    assert_eq!(
        err(&output).matches("no space left").count(),
        2,
        "{output:?}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs user namespaces")]
fn unwritable_home_fails_without_waiting() {
    Tool::UserNamespaces.require();
    let dir = TestDir::new();
    fs::create_dir(dir.path("state")).unwrap();
    let run = "$LEASEHOLD run a -- echo ran; echo code $?";

    let read_only = format!("mount -t tmpfs -o ro none state; {run}");
    let read_only = format!("unshare --map-root-user --mount bash -c '{read_only}'");
    let in_proc = format!("export HOME=/proc; {run}");

    for (script, home, expected) in [
        (in_proc, "/proc", "code 64\n"),
        (read_only, "state", "code 77\n"),
    ] {
        let output = run_bash(&dir, &script);
        let message =
            "/.local/state/leasehold cannot be created: set HOME, XDG_STATE_HOME or a URL";
        assert_eq!(out(&output), expected, "{output:?}");
        assert!(
            err(&output).contains(&format!("{home}{message}")),
            "{output:?}"
        );
    }
}

#[test]
fn low_file_descriptor_limit_does_not_panic() {
    let dir = TestDir::new();
    // With fewer than 5, the binary cannot even be loaded.
    for count in 5..32 {
        let run = format!("ulimit -n {count}; exec $LEASEHOLD run a -- true");
        let output = run_bash(&dir, &run);
        assert!([0, 69].contains(&code(&output)), "{count}: {output:?}");
        assert!(!err(&output).contains("panicked"), "{count}: {output:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn without_proc_run_works_on_redis_but_not_on_sqlite() {
    Tool::UserNamespaces.require();
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let run = |options: &str| {
        let hide_proc = "mount -t tmpfs none /proc; exec $LEASEHOLD run a";
        let run = format!("{hide_proc} {options} -- sh -c \"sleep 300 & echo ran\"");
        run_bash(
            &dir,
            &format!("unshare --map-root-user --mount bash -c '{run}'"),
        )
    };

    let output = run(&format!("--url {}", server.url()));
    assert_eq!(
        (code(&output), out(&output).as_str()),
        (0, "ran\n"),
        "{output:?}"
    );

    let rejected = run("");
    assert_eq!(code(&rejected), 64, "{rejected:?}");
    assert!(
        err(&rejected).contains("on Linux, /proc must be mounted"),
        "{rejected:?}"
    );
}

/// Runs `leasehold` in a mount namespace in which `folder` is empty.
fn run_without(folder: &str, dir: &TestDir, args: &str) -> Output {
    let run = format!("mount -t tmpfs none {folder} && $LEASEHOLD {args}");
    run_bash(
        dir,
        &format!("unshare --map-root-user --mount bash -c '{run}'"),
    )
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs user namespaces")]
fn without_proc_doctor_reports_sqlite_as_unusable() {
    Tool::UserNamespaces.require();
    let output = run_without("/proc", &TestDir::new(), "doctor 2>&1");

    assert_ne!(code(&output), 0, "{output:?}");
    assert!(
        out(&output).contains("on Linux, /proc must be mounted"),
        "{output:?}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn localhost_resolves_without_etc_hosts() {
    Tool::UserNamespaces.require();
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let url = server.url().replace("127.0.0.1", "localhost");

    let output = run_without(
        "/etc",
        &dir,
        &format!("run a --wait 20s --url {url} -- echo ran"),
    );

    assert_eq!(
        (code(&output), out(&output).as_str()),
        (0, "ran\n"),
        "{output:?}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs user namespaces")]
fn missing_dev_null_is_reported() {
    Tool::UserNamespaces.require();
    for args in ["agent --detach", "bench --verify"] {
        let output = run_without("/dev", &TestDir::new(), args);

        assert_eq!(code(&output), 69, "{output:?}");
        assert!(err(&output).contains("/dev/null"), "{output:?}");
    }
}

/// Returns a command that cannot signal user 1234. `None` unless the test runs as root, which it
/// needs to start that user's processes.
fn leasehold_without_cap_kill(dir: &TestDir, args: &[&str]) -> Option<Command> {
    let as_other_user = ["--reuid=1234", "--clear-groups", "true"];
    let is_root = Command::new("setpriv")
        .args(as_other_user)
        .status()
        .unwrap()
        .success();
    let mut run = Command::new("setpriv");
    run.args(["--bounding-set=-kill", env!("CARGO_BIN_EXE_leasehold")])
        .args(args);
    run.env("LEASEHOLD_URL", dir.url())
        .env_remove("LEASEHOLD_HELD");
    is_root.then_some(run)
}

/// This happens when a command starts a service with `sudo` and leaves it running.
#[test]
fn unkillable_process_is_reported_and_keeps_lock_held() {
    let dir = TestDir::new();
    let script = "setpriv --reuid=1234 --clear-groups sleep 300 & echo $!; \
        until grep -q 'Uid:.1234' /proc/$!/status; do sleep 0.05; done";
    let args = ["run", "a", "--grace", "100ms", "--", "sh", "-c", script];
    let Some(run) = leasehold_without_cap_kill(&dir, &args) else {
        return skip::because("only root can start a process of another user");
    };

    let mut run = dir.start_command("run", run);

    let message = "cannot be killed by this user; the lock is held while they run";
    wait_for("the message", || {
        dir.read("run.err").contains(message).then_some(())
    });
    assert_eq!(dir.inspect("a")["holders"][0]["state"], "live");
    send_signal(dir.read("run.out").trim().parse().unwrap(), "KILL");
    assert_eq!(run.wait().code(), Some(0));
}

/// This happens with `leasehold run a -- sudo job`.
#[test]
fn command_that_cannot_be_signalled_is_reported() {
    let dir = TestDir::new();
    let job = [
        "setpriv",
        "--reuid=1234",
        "--clear-groups",
        "sh",
        "-c",
        "echo $$; exec sleep 300",
    ];
    let args = [&["run", "a", "--"][..], &job].concat();
    let Some(run) = leasehold_without_cap_kill(&dir, &args) else {
        return skip::because("only root can start a process of another user");
    };
    let mut run = dir.start_command("run", run);
    let pid = wait_for("the command", || dir.read("run.out").trim().parse().ok());

    run.signal("TERM");

    let has_message = || {
        dir.read("run.err")
            .contains("cannot be killed by this user")
            .then_some(())
    };
    wait_for("the message", has_message);
    send_signal(pid, "KILL");
    assert_eq!(run.wait().code(), Some(137));
}

/// `sudo -E` keeps the user's `HOME`, and that user must still be able to use the store there.
#[test]
fn files_that_root_creates_in_home_belong_to_its_owner() {
    let dir = TestDir::new();
    let home = dir.path("state");
    fs::create_dir(&home).unwrap();
    if chown(&home, Some(1234), Some(1234)).is_err() {
        return skip::because("only root can change the owner of a directory");
    }

    let output = run_bash(&dir, "$LEASEHOLD run a -- true");

    assert_eq!(code(&output), 0, "{output:?}");
    let created = owners_under(&home);
    assert!(
        created.iter().any(|(path, _)| path.ends_with("locks.db")),
        "{created:?}"
    );
    for (path, owner) in &created {
        // The exit does not wait for a slow disk, and then leaves a socket that anyone may use.
        if path.ends_with(".sock") {
            assert_eq!(fs::metadata(path).unwrap().mode() & 0o666, 0o666, "{path}");
        } else {
            assert_eq!(*owner, 1234, "{path}");
        }
    }
}

fn owners_under(directory: &Path) -> Vec<(String, u32)> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let owners = entries.flat_map(|entry| {
        let path = entry.path();
        let metadata = entry.metadata().unwrap();
        let nested = if metadata.is_dir() {
            owners_under(&path)
        } else {
            Vec::new()
        };
        nested
            .into_iter()
            .chain([(path.display().to_string(), metadata.uid())])
    });
    owners.collect()
}

#[test]
#[cfg(target_os = "linux")]
fn limit_on_processes_is_a_plain_error() {
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::process::CommandExt;

    if !rustix::process::geteuid().is_root() {
        return skip::because("only root can become a user without processes");
    }
    let dir = TestDir::new();
    fs::set_permissions(dir.path(""), fs::Permissions::from_mode(0o777)).unwrap();
    let binary = dir.path("leasehold");
    fs::copy(env!("CARGO_BIN_EXE_leasehold"), &binary).unwrap();
    let user = 50_000 + std::process::id() % 10_000;
    let run_with = |limit: u32| {
        let script = format!("ulimit -u {limit}; exec ./leasehold run a{limit} --wait 0s -- true");
        let mut command = dir.command("bash", &["-c", &script]);
        command.uid(user).gid(user).output().unwrap()
    };

    for limit in 1..8 {
        let output = run_with(limit);

        assert!(!err(&output).contains("panicked"), "{limit}: {output:?}");
        assert!(code(&output) == 0 || !err(&output).is_empty(), "{output:?}");
    }
    let output = run_with(50);
    assert_eq!(code(&output), 0, "{output:?}");
}

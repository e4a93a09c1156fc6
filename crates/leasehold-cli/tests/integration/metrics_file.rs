//! `run --metrics-file` records the outcome of a run, and never changes that outcome.

use crate::support::metrics::Metrics;
use crate::support::server::Server;
use crate::support::{TestDir, code, err, wait_for_file};
use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

const OUTCOMES: [&str; 4] = ["granted", "refused", "lost", "success"];

/// Returns the metrics named in `OUTCOMES`, and the exit code.
fn read_outcome(dir: &TestDir, file: &str, name: &str) -> ([f64; 4], f64) {
    let metrics = Metrics::parse(&dir.read(file));
    let get = |suffix: &str| {
        metrics
            .find(&format!("leasehold_run_{suffix}"), Some(("name", name)))
            .unwrap()
    };
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs_f64();
    let age = now - get("timestamp_seconds");
    assert!((-1.0..300.0).contains(&age), "the timestamp is {age} s old");
    (OUTCOMES.map(get), get("exit_code"))
}

fn wait_and_hold_secs(dir: &TestDir, file: &str, name: &str) -> (f64, f64) {
    let metrics = Metrics::parse(&dir.read(file));
    let get = |suffix: &str| {
        metrics
            .find(
                &format!("leasehold_run_{suffix}_seconds"),
                Some(("name", name)),
            )
            .unwrap()
    };
    (get("wait"), get("hold"))
}

#[test]
fn successful_run_records_wait_and_hold_time() {
    let dir = TestDir::new();
    let output = dir.output(&[
        "run",
        "nightly backup",
        "--metrics-file",
        "a.prom",
        "--",
        "sleep",
        "0.3",
    ]);
    assert_eq!(code(&output), 0, "{output:?}");
    assert_eq!(
        read_outcome(&dir, "a.prom", "nightly backup"),
        ([1.0, 0.0, 0.0, 1.0], 0.0)
    );

    let (waited, held) = wait_and_hold_secs(&dir, "a.prom", "nightly backup");
    assert!(
        waited < 10.0 && (0.3..10.0).contains(&held),
        "waited {waited}, held {held}"
    );

    let mode = fs::metadata(dir.path("a.prom"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o644);

    let files: Vec<_> = fs::read_dir(dir.path(""))
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert!(
        !files
            .iter()
            .any(|name| name.to_string_lossy().starts_with(".a.prom")),
        "{files:?}"
    );
}

#[test]
fn failed_command_is_recorded_and_umask_is_ignored() {
    let dir = TestDir::new();
    let mut command = std::process::Command::new("sh");
    let script = "umask 077; exec \"$LEASEHOLD\" run a --metrics-file a.prom -- sh -c 'exit 3'";
    command
        .args(["-c", script])
        .current_dir(dir.path(""))
        .env("LEASEHOLD_URL", dir.url());

    command
        .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"))
        .env_remove("LEASEHOLD_HELD");

    assert_eq!(code(&command.output().unwrap()), 3);
    assert_eq!(
        read_outcome(&dir, "a.prom", "a"),
        ([1.0, 0.0, 0.0, 0.0], 3.0)
    );
    assert_eq!(
        fs::metadata(dir.path("a.prom"))
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o644
    );
}

#[test]
fn busy_lock_is_recorded_regardless_of_exit_code() {
    let dir = TestDir::new();
    assert_eq!(code(&dir.output(&["acquire", "a", "--ttl", "1h"])), 0);

    let busy = dir.output(&[
        "run",
        "a",
        "--wait",
        "2s",
        "--metrics-file",
        "a.prom",
        "--",
        "true",
    ]);
    assert_eq!(code(&busy), 75);
    assert_eq!(
        read_outcome(&dir, "a.prom", "a"),
        ([0.0, 1.0, 0.0, 0.0], 75.0)
    );

    let (waited, held) = wait_and_hold_secs(&dir, "a.prom", "a");
    assert!(waited >= 2.0 && held == 0.0, "waited {waited}, held {held}");

    let skipped = dir.output(&[
        "run",
        "a",
        "--wait",
        "0s",
        "--busy-exit",
        "0",
        "--metrics-file",
        "a.prom",
        "--",
        "true",
    ]);
    assert_eq!(code(&skipped), 0);
    assert_eq!(
        read_outcome(&dir, "a.prom", "a"),
        ([0.0, 1.0, 0.0, 0.0], 0.0)
    );
    assert_eq!(
        code(&dir.output(&["acquire", "a", "--wait", "0s", "--busy-exit", "9"])),
        9
    );
}

#[test]
fn lost_lock_is_recorded() {
    let dir = TestDir::new();
    let args = [
        "run",
        "a",
        "--ttl",
        "10s",
        "--metrics-file",
        "a.prom",
        "--",
        "sh",
        "-c",
        "touch up; sleep 60",
    ];
    let mut run = dir.start("run", &args);

    wait_for_file(&dir.path("up"));

    assert_eq!(code(&dir.output(&["release", "a", "--force", "--now"])), 0);
    assert_eq!(run.wait().code(), Some(70), "{}", dir.read("run.err"));
    assert_eq!(
        read_outcome(&dir, "a.prom", "a"),
        ([1.0, 0.0, 1.0, 0.0], 70.0)
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn unreachable_store_and_usage_error_are_recorded() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &[]);
    server.kill();

    let args = [
        "run",
        "a",
        "--url",
        &server.url(),
        "--wait",
        "0s",
        "--metrics-file",
        "a.prom",
        "--",
        "true",
    ];
    assert_eq!(code(&dir.output(&args)), 69);
    assert_eq!(read_outcome(&dir, "a.prom", "a"), ([0.0; 4], 69.0));

    let invalid = dir.output(&[
        "run",
        "a",
        "--grace",
        "20s",
        "--metrics-file",
        "a.prom",
        "--",
        "true",
    ]);
    assert_eq!(code(&invalid), 64);
    assert_eq!(read_outcome(&dir, "a.prom", "a"), ([0.0; 4], 64.0));
}

#[test]
fn unwritable_file_is_only_a_warning() {
    let dir = TestDir::new();
    fs::create_dir(dir.path("folder")).unwrap();

    for file in ["no/such/folder/a.prom", "folder", "/proc/a.prom", "/"] {
        let output = dir.output(&[
            "run",
            "a",
            "--metrics-file",
            file,
            "--",
            "sh",
            "-c",
            "exit 5",
        ]);

        assert_eq!(code(&output), 5, "{file}: {output:?}");
        assert!(
            err(&output).contains("--metrics-file"),
            "{file}: {output:?}"
        );
    }

    assert_eq!(fs::read_dir(dir.path("folder")).unwrap().count(), 0);
}

#[test]
fn symlinks_devices_and_pipes_are_not_replaced() {
    let dir = TestDir::new();

    for (link, target) in [("link", "target"), ("null", "/dev/null")] {
        symlink(target, dir.path(link)).unwrap();
        for option in ["--metrics-file", "--report"] {
            let output = dir.output(&["run", "-q", "a", option, link, "--", "true"]);
            assert_eq!(
                (code(&output), err(&output).as_str()),
                (0, ""),
                "{link} {option}"
            );
            assert_eq!(fs::read_link(dir.path(link)).unwrap(), Path::new(target));
        }
    }

    assert!(fs::metadata(dir.path("target")).unwrap().len() > 0);

    let same_file = dir.output(&[
        "run",
        "a",
        "--metrics-file",
        "both",
        "--report",
        "both",
        "--",
        "true",
    ]);
    assert_eq!(code(&same_file), 64, "{same_file:?}");
    // A pipe without a reader causes a warning instead of blocking.
    assert!(
        std::process::Command::new("mkfifo")
            .arg(dir.path("pipe"))
            .status()
            .unwrap()
            .success()
    );

    let output = dir.output(&["run", "-q", "a", "--metrics-file", "pipe", "--", "true"]);
    assert_eq!(code(&output), 0);
    assert!(err(&output).contains("--metrics-file"), "{output:?}");
    assert!(
        fs::symlink_metadata(dir.path("pipe"))
            .unwrap()
            .file_type()
            .is_fifo()
    );
}

#[test]
fn report_is_appended_to_redirected_stdout() {
    let dir = TestDir::new();
    fs::write(dir.path("log"), "before\n").unwrap();

    for file in ["/dev/stdout", "log", "-"] {
        let log = fs::OpenOptions::new()
            .append(true)
            .open(dir.path("log"))
            .unwrap();
        let mut run = dir.leasehold(&["run", "a", "--report", file, "--", "echo", "done"]);
        assert!(run.stdout(log).status().unwrap().success());
    }

    let text = dir.read("log");
    assert!(text.starts_with("before\ndone\n{"), "{text}");
    assert_eq!(
        (
            text.matches("done\n").count(),
            text.matches("\"exit_code\"").count()
        ),
        (3, 3)
    );
}

//! Object storage and Kubernetes: server failures, clock skew, and the documented recipes.

use crate::support::{Process, TestDir, wait_for};
use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::minio::MinioServer;
use leasehold_testkit::tool::Tool;
use rustix::process::Signal;
use std::assert_matches;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

/// Appends the next number to a file. Two concurrent runs would append the same number.
const INCREMENT: &str = "n=$(wc -l < numbers); sleep 0.02; echo $((n + 1)) >> numbers";

const COUNTER_LOOP: &str =
    r#"until test -e enough; do "$LEASEHOLD" run counter --ttl 2s -q -- sh -c "$COUNT"; done"#;

const WAIT_FOR_STOP: &str = "until test -e enough; do sleep 0.05; done";

/// Eight processes increment a counter under one lock while the fault is injected.
fn check_counter(url: &str, inject_fault: impl FnOnce()) {
    let dir = TestDir::new();
    std::fs::write(dir.path("numbers"), "").unwrap();
    let start_counter = |number: usize| -> Process {
        let mut command = Command::new("sh");
        command
            .args(["-c", COUNTER_LOOP])
            .current_dir(dir.path(""))
            .env("COUNT", INCREMENT);
        command
            .env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"))
            .env("LEASEHOLD_URL", url);
        dir.start_command(&format!("counter{number}"), command)
    };
    let counters: Vec<Process> = (0..8).map(start_counter).collect();
    let count = || dir.read("numbers").lines().count();
    wait_for("the first numbers", || (count() > 5).then_some(()));
    inject_fault();
    let before = count();
    wait_for("more numbers after the fault", || {
        (count() > before + 5).then_some(())
    });
    std::fs::write(dir.path("enough"), "").unwrap();
    for mut counter in counters {
        // On a slow machine, a lease of 2 s can expire at any time.
        assert_matches!(counter.wait().code(), Some(0 | 70));
    }
    let numbers = dir.read("numbers");
    let expected: Vec<String> = (1..=count()).map(|number| number.to_string()).collect();
    assert_eq!(numbers.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn counter_is_exact_when_s3_freezes_and_restarts() {
    let mut server = MinioServer::start();
    check_counter(&server.url(), || {
        server.signal(Signal::STOP);
        sleep(Duration::from_secs(4));
        server.signal(Signal::CONT);
        sleep(Duration::from_secs(2));
        server.signal(Signal::KILL);
        server.restart();
    });
}

#[test]
fn counter_is_exact_when_kubernetes_freezes_and_restarts() {
    let mut server = KubeServer::start();
    check_counter(&server.url(), || {
        server.signal(Signal::STOP);
        sleep(Duration::from_secs(4));
        server.signal(Signal::CONT);
        sleep(Duration::from_secs(2));
        server.signal(Signal::KILL);
        server.restart();
    });
}

fn run_an_hour_ahead(url: &str, args: &[&str]) -> (Option<i32>, String) {
    Tool::Faketime.require();
    let dir = TestDir::new();
    let mut command = Command::new("faketime");
    // Leases are measured on the monotonic clock, which is not shifted.
    command.args([
        "-m",
        "--exclude-monotonic",
        "-f",
        "+1h",
        env!("CARGO_BIN_EXE_leasehold"),
    ]);
    let output = command
        .args(args)
        .env("LEASEHOLD_URL", url)
        .current_dir(dir.path(""))
        .output();
    let output = output.unwrap();
    (
        output.status.code(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

#[test]
fn clock_skew_is_reported_on_s3() {
    let server = MinioServer::start();
    let (code, stderr) = run_an_hour_ahead(&server.url(), &["run", "a", "--", "true"]);
    assert!(
        code == Some(64) && stderr.contains("the clock of this host is wrong"),
        "{code:?} {stderr}"
    );
}

#[test]
fn clock_skew_does_not_break_exclusion_on_kubernetes() {
    let server = KubeServer::start();
    let dir = TestDir::new();
    let url = server.url();
    let leasehold = |args: &[&str]| {
        let mut command = dir.leasehold(args);
        command.env("LEASEHOLD_URL", &url);
        command
    };
    let mut holder = dir.start_command(
        "held",
        leasehold(&[
            "run",
            "a",
            "--",
            "sh",
            "-c",
            &format!("touch up; {WAIT_FOR_STOP}"),
        ]),
    );
    wait_for("the command", || dir.path("up").exists().then_some(()));

    for _ in 0..3 {
        let (code, stderr) =
            run_an_hour_ahead(&url, &["run", "a", "--wait", "500ms", "--", "true"]);
        // On a busy machine, the server may not respond in time.
        assert_matches!(code, Some(69 | 75), "{stderr}");
    }

    std::fs::write(dir.path("enough"), "").unwrap();
    assert_eq!(holder.wait().code(), Some(0));
    assert_eq!(
        run_an_hour_ahead(&url, &["run", "a", "--", "true"]).0,
        Some(0)
    );
}

/// Returns a directory with programs that print their name and arguments.
fn dir_with_stubs(names: &[&str]) -> TestDir {
    let dir = TestDir::new();
    for name in names {
        let path = dir.path(name);
        std::fs::write(&path, "#!/bin/sh\necho \"$(basename \"$0\") $*\"\n").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_leasehold"), dir.path("leasehold")).unwrap();
    dir
}

#[test]
fn documented_ci_recipes_work() {
    let server = MinioServer::start();
    let recipes = include_str!("../../../../docs/guides/recipes.md");
    let (_, document) = recipes.split_once("## CI locks in object storage").unwrap();

    for prefix in ["        run: ", "    - "] {
        let commands = document
            .lines()
            .filter_map(|line| line.strip_prefix(prefix));
        let script = commands
            .map(|command| format!("({command})\n"))
            .collect::<String>();
        let dir = dir_with_stubs(&["migrate", "terraform"]);
        let path = format!(
            "{}:{}",
            dir.path("").display(),
            std::env::var("PATH").unwrap()
        );
        let mut shell = Command::new("bash");
        shell
            .args(["-e", "-c", &script])
            .current_dir(dir.path(""))
            .env("PATH", path);
        let output = shell.env("LEASEHOLD_URL", server.url()).output().unwrap();

        let stdout = String::from_utf8(output.stdout).unwrap();

        assert_eq!(
            stdout, "migrate up\nterraform apply -auto-approve\n",
            "{script}"
        );
    }
}

/// Returns the document's manifest of this kind, and the arguments of its `command:`.
fn manifest_and_command(document: &str, kind: &str) -> (String, Vec<String>) {
    let manifests = document
        .split("```yaml\n")
        .skip(1)
        .filter_map(|rest| rest.split("```").next());
    let kind = format!("kind: {kind}\n");
    let manifest = manifests
        .into_iter()
        .find(|manifest| manifest.contains(&kind))
        .unwrap();
    let command = manifest
        .lines()
        .find_map(|line| line.trim().strip_prefix("command: ["))
        .unwrap();
    let args = command
        .trim_end_matches(']')
        .split(", ")
        .map(|arg| arg.trim_matches('"').into());
    (manifest.to_owned(), args.collect())
}

/// The API server accepts them, and only one replica runs the command at a time.
#[test]
fn documented_kubernetes_manifests_work() {
    let server = KubeServer::start();
    let bucket = MinioServer::start();
    let document = include_str!("../../../../docs/stores/kubernetes.md");

    for (kind, program, url) in [
        ("Deployment", "worker", server.url()),
        ("CronJob", "report", bucket.url()),
    ] {
        let (manifest, mut args) = manifest_and_command(document, kind);
        server.apply("default", &manifest);
        // This is how long the other replicas wait in case the first one dies.
        args.iter_mut()
            .filter(|arg| *arg == "5m")
            .for_each(|arg| *arg = "8s".to_owned());
        let dir = dir_with_stubs(&[program]);
        let work = if kind == "CronJob" { "" } else { WAIT_FOR_STOP };
        std::fs::write(
            dir.path(program),
            format!("#!/bin/sh\necho run >> runs; {work}\n"),
        )
        .unwrap();
        let start = |replica: usize| {
            let mut command = Command::new(dir.path(&args[0]));
            command
                .args(&args[1..])
                .current_dir(dir.path(""))
                .env("LEASEHOLD_URL", &url);
            dir.start_command(&format!("replica{replica}"), command)
        };
        let mut replicas: Vec<Process> = (0..3).map(start).collect();
        if kind == "CronJob" {
            replicas
                .iter_mut()
                .for_each(|replica| assert_eq!(replica.wait().code(), Some(0)));
            assert_eq!(
                dir.read("runs"),
                "run\n",
                "one of the clusters runs the job"
            );
        } else {
            wait_for("the first worker", || {
                dir.read("runs").contains("run").then_some(())
            });
            sleep(Duration::from_secs(1));
            assert_eq!(dir.read("runs"), "run\n", "one of the replicas works");
            std::fs::write(dir.path("enough"), "").unwrap();
            replicas
                .iter_mut()
                .for_each(|replica| assert_eq!(replica.wait().code(), Some(0)));
            assert_eq!(dir.read("runs"), "run\n".repeat(3), "the others take over");
        }
    }
}

//! Object storage and Kubernetes: server failures, clock skew, and the documented recipes.

use crate::support::{Place, Running, until};
use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::minio::MinioServer;
use rustix::process::Signal;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

/// Appends the next number to a file. Two concurrent runs would append the same number.
const COUNT: &str = "n=$(wc -l < numbers); sleep 0.02; echo $((n + 1)) >> numbers";

const COUNTER: &str =
    r#"until test -e enough; do "$LEASEHOLD" run counter --ttl 2s -q -- sh -c "$COUNT"; done"#;

const UNTIL_ENOUGH: &str = "until test -e enough; do sleep 0.05; done";

/// Eight processes increment a counter under one lock while the fault is injected.
fn counts(url: &str, disturb: impl FnOnce()) {
    let place = Place::new();
    std::fs::write(place.path("numbers"), "").unwrap();
    let counter = |number: usize| -> Running {
        let mut command = Command::new("sh");
        command.args(["-c", COUNTER]).current_dir(place.path("")).env("COUNT", COUNT);
        command.env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold")).env("LEASEHOLD_URL", url);
        place.start_command(&format!("counter{number}"), command)
    };
    let counters: Vec<Running> = (0..8).map(counter).collect();
    let counted = || place.read("numbers").lines().count();
    until("the first numbers", || (counted() > 5).then_some(()));
    disturb();
    let before = counted();
    until("more numbers after the fault", || (counted() > before + 5).then_some(()));
    std::fs::write(place.path("enough"), "").unwrap();
    for mut counter in counters {
        // On a slow machine, a lease of 2 s can expire at any time.
        assert!(matches!(counter.end().code(), Some(0 | 70)));
    }
    let numbers = place.read("numbers");
    let exact: Vec<String> = (1..=counted()).map(|number| number.to_string()).collect();
    assert_eq!(numbers.lines().collect::<Vec<_>>(), exact);
}

#[test]
fn a_counter_in_a_bucket_is_exact_though_the_server_dies_and_freezes() {
    let mut server = MinioServer::start();
    counts(&server.url(), || {
        server.signal(Signal::STOP);
        sleep(Duration::from_secs(4));
        server.signal(Signal::CONT);
        sleep(Duration::from_secs(2));
        server.signal(Signal::KILL);
        server.restart();
    });
}

#[test]
fn a_counter_in_a_cluster_is_exact_though_the_server_dies_and_freezes() {
    let mut server = KubeServer::start();
    counts(&server.url(), || {
        server.signal(Signal::STOP);
        sleep(Duration::from_secs(4));
        server.signal(Signal::CONT);
        sleep(Duration::from_secs(2));
        server.signal(Signal::KILL);
        server.restart();
    });
}

fn an_hour_ahead(url: &str, words: &[&str]) -> (Option<i32>, String) {
    let place = Place::new();
    let mut command = Command::new("faketime");
    // Leases are measured on the monotonic clock, which is not shifted.
    command.args(["-m", "--exclude-monotonic", "-f", "+1h", env!("CARGO_BIN_EXE_leasehold")]);
    let output = command.args(words).env("LEASEHOLD_URL", url).current_dir(place.path("")).output();
    let output = output.unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn a_host_whose_clock_is_wrong_is_told_so_by_a_bucket() {
    let server = MinioServer::start();
    let (code, told) = an_hour_ahead(&server.url(), &["run", "a", "--", "true"]);
    assert!(
        code == Some(64) && told.contains("the clock of this host is wrong"),
        "{code:?} {told}"
    );
}

#[test]
fn a_host_whose_clock_is_wrong_takes_turns_in_a_cluster() {
    let server = KubeServer::start();
    let (place, url) = (Place::new(), server.url());
    let leasehold = |words: &[&str]| {
        let mut command = place.leasehold(words);
        command.env("LEASEHOLD_URL", &url);
        command
    };
    let mut held = place.start_command(
        "held",
        leasehold(&["run", "a", "--", "sh", "-c", &format!("touch up; {UNTIL_ENOUGH}")]),
    );
    until("the command", || place.path("up").exists().then_some(()));
    for _ in 0..3 {
        let (code, told) = an_hour_ahead(&url, &["run", "a", "--wait", "500ms", "--", "true"]);
        // On a busy machine, the server may not respond in time.
        assert!(matches!(code, Some(69 | 75)), "{code:?} {told}");
    }
    std::fs::write(place.path("enough"), "").unwrap();
    assert_eq!(held.end().code(), Some(0));
    assert_eq!(an_hour_ahead(&url, &["run", "a", "--", "true"]).0, Some(0));
}

/// Returns a directory with programs that print their name and arguments.
fn with_programs(names: &[&str]) -> Place {
    let place = Place::new();
    for name in names {
        let path = place.path(name);
        std::fs::write(&path, "#!/bin/sh\necho \"$(basename \"$0\") $*\"\n").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_leasehold"), place.path("leasehold")).unwrap();
    place
}

#[test]
fn the_recipes_for_ci_do_what_they_say() {
    let server = MinioServer::start();
    let document = include_str!("../../../../docs/guides/recipes-ci.md");
    for beginning in ["        run: ", "    - "] {
        let commands = document.lines().filter_map(|line| line.strip_prefix(beginning));
        let script = commands.map(|command| format!("({command})\n")).collect::<String>();
        let place = with_programs(&["migrate", "terraform"]);
        let path = format!("{}:{}", place.path("").display(), std::env::var("PATH").unwrap());
        let mut shell = Command::new("bash");
        shell.args(["-e", "-c", &script]).current_dir(place.path("")).env("PATH", path);
        let output = shell.env("LEASEHOLD_URL", server.url()).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        assert_eq!(printed, "migrate up\nterraform apply -auto-approve\n", "{script}");
    }
}

/// Returns the document's manifest of this kind, and the arguments of its `command:`.
fn command_of(document: &str, kind: &str) -> (String, Vec<String>) {
    let manifests = document.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
    let kind = format!("kind: {kind}\n");
    let manifest = manifests.into_iter().find(|manifest| manifest.contains(&kind)).unwrap();
    let command = manifest.lines().find_map(|line| line.trim().strip_prefix("command: [")).unwrap();
    let words = command.trim_end_matches(']').split(", ").map(|word| word.trim_matches('"').into());
    (manifest.to_owned(), words.collect())
}

/// The API server accepts them, and only one replica runs the command at a time.
#[test]
fn the_manifests_do_what_they_say() {
    let (server, bucket) = (KubeServer::start(), MinioServer::start());
    let document = include_str!("../../../../docs/stores/kubernetes.md");
    for (kind, program, url) in
        [("Deployment", "worker", server.url()), ("CronJob", "report", bucket.url())]
    {
        let (manifest, mut words) = command_of(document, kind);
        server.apply("default", &manifest);
        // This is how long the other replicas wait in case the first one dies.
        words.iter_mut().filter(|word| *word == "5m").for_each(|word| *word = "8s".to_owned());
        let place = with_programs(&[program]);
        let work = if kind == "CronJob" { "" } else { UNTIL_ENOUGH };
        std::fs::write(place.path(program), format!("#!/bin/sh\necho run >> runs; {work}\n"))
            .unwrap();
        let start = |replica: usize| {
            let mut command = Command::new(place.path(&words[0]));
            command.args(&words[1..]).current_dir(place.path("")).env("LEASEHOLD_URL", &url);
            place.start_command(&format!("replica{replica}"), command)
        };
        let mut replicas: Vec<Running> = (0..3).map(start).collect();
        if kind == "CronJob" {
            replicas.iter_mut().for_each(|replica| assert_eq!(replica.end().code(), Some(0)));
            assert_eq!(place.read("runs"), "run\n", "one of the clusters runs the job");
        } else {
            until("the first worker", || place.read("runs").contains("run").then_some(()));
            sleep(Duration::from_secs(1));
            assert_eq!(place.read("runs"), "run\n", "one of the replicas works");
            std::fs::write(place.path("enough"), "").unwrap();
            replicas.iter_mut().for_each(|replica| assert_eq!(replica.end().code(), Some(0)));
            assert_eq!(place.read("runs"), "run\n".repeat(3), "the others take over");
        }
    }
}

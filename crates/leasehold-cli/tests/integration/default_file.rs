//! A command without a URL: which file it uses, and when it refuses to.

use crate::support::{TestDir, code, err};
use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Output};

const SHELL: Option<&str> = Some("state");
const CRON: Option<&str> = None;
const SHELL_FILE: &str = "state/leasehold/locks.db";
const CRON_FILE: &str = "home/.local/state/leasehold/locks.db";

fn without_url(dir: &TestDir, state_home: Option<&str>, line: &str) -> Command {
    let mut command = dir.leasehold(&Vec::from_iter(line.split(' ')));
    command.env_remove("LEASEHOLD_URL");
    command.envs(state_home.map(|name| ("XDG_STATE_HOME", dir.path(name))));
    command
}

fn reserve(dir: &TestDir, state_home: Option<&str>) -> Output {
    let line = "acquire backup -q --ttl 10m --wait 0s";
    without_url(dir, state_home, line).output().unwrap()
}

#[test]
fn shell_and_cron_share_their_locks_in_either_order() {
    for (first, second, file) in [(SHELL, CRON, SHELL_FILE), (CRON, SHELL, CRON_FILE)] {
        let dir = TestDir::new();

        let outputs = [first, second, first].map(|state_home| reserve(&dir, state_home));

        assert_eq!(outputs.each_ref().map(code), [0, 75, 75], "{outputs:?}");
        assert_eq!(err(&outputs[0]), "");
        assert!(!dir.path(file).is_symlink());
    }
}

#[test]
fn reader_finds_the_other_file_and_creates_nothing() {
    let dir = TestDir::new();
    reserve(&dir, CRON);

    let output = without_url(&dir, SHELL, "list").output().unwrap();

    assert!(String::from_utf8_lossy(&output.stdout).contains("backup"));
    assert!(!dir.path("state").exists());
}

#[test]
fn dangling_link_is_replaced() {
    for (first, second) in [(SHELL, CRON), (CRON, SHELL)] {
        let dir = TestDir::new();
        reserve(&dir, Some("temporary"));
        fs::remove_dir_all(dir.path("temporary")).unwrap();

        let outputs = [first, second].map(|state_home| reserve(&dir, state_home));

        assert_eq!(outputs.each_ref().map(code), [0, 75], "{outputs:?}");
    }
}

#[test]
fn users_own_dangling_link_is_an_error() {
    let dir = TestDir::new();
    fs::create_dir_all(dir.path(CRON_FILE).parent().unwrap()).unwrap();
    symlink(dir.path("shared.db"), dir.path(CRON_FILE)).unwrap();

    let output = reserve(&dir, CRON);

    assert!(err(&output).contains("broken symbolic link"), "{output:?}");
}

#[test]
fn home_that_is_not_writable_is_skipped() {
    let dir = TestDir::new();
    fs::write(dir.path("file"), "").unwrap();
    let mut command = without_url(&dir, SHELL, "run a -q -- true");

    let output = command.env("HOME", dir.path("file")).output().unwrap();

    assert_eq!((code(&output), &*err(&output)), (0, ""));
}

#[test]
fn two_default_files_need_a_url() {
    let dir = TestDir::new();
    reserve(&dir, CRON);
    let mut elsewhere = without_url(&dir, SHELL, "run a -- true");
    elsewhere.env("HOME", dir.path("other")).output().unwrap();

    let rejected = reserve(&dir, SHELL);
    let line = "run backup -q --wait 0s --url sqlite: -- true";
    let confirmed = without_url(&dir, SHELL, line).output().unwrap();

    assert_eq!([&rejected, &confirmed].map(code), [64, 0]);
    for file in [SHELL_FILE, CRON_FILE] {
        let path = dir.path(file);
        for output in [&rejected, &confirmed] {
            assert!(err(output).contains(path.to_str().unwrap()), "{output:?}");
        }
        assert!(path.is_file() && !path.is_symlink(), "{file} was moved");
    }
}

#[test]
fn one_default_file_may_have_two_names() {
    let dir = TestDir::new();
    reserve(&dir, CRON);
    symlink("home/.local/state", dir.path("link")).unwrap();

    for state_home in [CRON, Some("home/.local/state"), Some("link")] {
        let mut command = without_url(&dir, state_home, "run a -q -- true");

        let output = command.output().unwrap();

        assert_eq!((code(&output), &*err(&output)), (0, ""), "{state_home:?}");
    }
}

#[test]
fn sign_of_other_hosts_needs_a_url() {
    let dir = TestDir::new();
    let run = |options: &str, variable: Option<(&str, &str)>| {
        let mut command = without_url(&dir, CRON, &format!("run {options} -- true"));
        command.envs(variable).output().unwrap()
    };

    for (options, variable, cause) in [
        ("a", Some(("KUBERNETES_SERVICE_HOST", "10.0.0.1")), "pod"),
        ("b", Some(("LEASEHOLD_AGENT", "/run/agent.sock")), "agent"),
        ("c -q --min-hold 5m", None, "--min-hold"),
    ] {
        let rejected = run(options, variable);
        let confirmed = run(&format!("{options} --url sqlite:"), variable);

        assert_eq!([&rejected, &confirmed].map(code), [64, 0], "{options}");
        let message = err(&rejected);
        assert!(message.contains(cause) && message.ends_with("--url sqlite:\n"));
    }

    for (options, variable) in [
        ("d", Some(("KUBERNETES_SERVICE_HOST", ""))),
        ("e", Some(("LEASEHOLD_AGENT", ""))),
        ("f --min-hold 5m", None),
        ("g -q --min-hold 0s", None),
    ] {
        assert_eq!(code(&run(options, variable)), 0, "{options}");
    }
}

#[test]
fn demo_needs_no_url_in_a_pod() {
    let dir = TestDir::new();
    let mut demo = without_url(&dir, CRON, "demo");

    let output = demo.env("KUBERNETES_SERVICE_HOST", "10.0.0.1").output();

    assert_eq!(code(&output.unwrap()), 0);
}

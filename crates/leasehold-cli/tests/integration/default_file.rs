//! A command without a URL: which file it uses, and when it refuses to.

use crate::support::{TestDir, code, err, wait_for_file};
use leasehold_testkit::tool::Tool;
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
    for (first, second) in [(SHELL, CRON), (CRON, SHELL)] {
        let dir = TestDir::new();

        let outputs = [first, second, first].map(|state_home| reserve(&dir, state_home));

        assert_eq!(outputs.each_ref().map(code), [0, 75, 75], "{outputs:?}");
        assert_eq!(err(&outputs[0]), "");
        let target = fs::read_link(dir.path(SHELL_FILE)).unwrap();
        assert_eq!(target, dir.path(CRON_FILE));
    }
}

#[test]
fn holder_outlasts_a_temporary_state_directory() {
    for holder in [CRON, SHELL] {
        let dir = TestDir::new();
        let first_use = without_url(&dir, SHELL, "run test -- true").output();
        assert_eq!(code(&first_use.unwrap()), 0);
        let mut backup = without_url(&dir, holder, "run backup -- sh -c");
        backup.arg("touch up; until test -e end; do sleep 0.05; done");
        let mut backup = dir.start_command("backup", backup);
        wait_for_file(&dir.path("up"));

        fs::remove_dir_all(dir.path("state")).unwrap();

        assert_eq!(code(&reserve(&dir, CRON)), 75);
        fs::write(dir.path("end"), "").unwrap();
        assert!(backup.wait().success());
        assert_eq!(code(&reserve(&dir, CRON)), 0);
    }
}

#[test]
fn holder_outlasts_a_temporary_home() {
    let dir = TestDir::new();
    let reserve_in = |sandbox: &str| {
        let mut command = without_url(&dir, SHELL, "acquire backup -q --ttl 10m --wait 0s");
        fs::create_dir_all(dir.path(sandbox).join("home")).unwrap();
        command.env("TMPDIR", dir.path(sandbox));
        command.env("HOME", dir.path(sandbox).join("home"));
        code(&command.output().unwrap())
    };
    assert_eq!(reserve_in("first"), 0);

    fs::remove_dir_all(dir.path("first")).unwrap();

    assert_eq!(reserve_in("second"), 75);
}

/// Creates the file under `state_home`, as for a user whose home is not writable.
fn reserve_without_home(dir: &TestDir, state_home: Option<&str>) {
    fs::write(dir.path("file"), "").unwrap();
    let mut command = without_url(dir, state_home, "acquire backup -q --ttl 10m");

    let output = command.env("HOME", dir.path("file")).output().unwrap();

    assert_eq!((code(&output), &*err(&output)), (0, ""));
}

#[test]
fn existing_file_in_the_state_directory_keeps_its_locks() {
    let dir = TestDir::new();
    reserve_without_home(&dir, SHELL);

    let outputs = [SHELL, CRON, SHELL].map(|state_home| reserve(&dir, state_home));

    assert_eq!(outputs.each_ref().map(code), [75; 3], "{outputs:?}");
    let target = fs::read_link(dir.path(CRON_FILE)).unwrap();
    assert_eq!(target, dir.path(SHELL_FILE));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs user namespaces")]
fn containers_with_their_own_homes_share_a_state_volume() {
    const SCRIPT: &str = r#"mount -t tmpfs none home &&
        "$0" acquire backup -q --ttl 10m --wait 0s --url sqlite:"#;
    Tool::UserNamespaces.require();
    let dir = TestDir::new();
    fs::create_dir_all(dir.path("home")).unwrap();

    let outputs = [(); 2].map(|()| {
        let options = ["--map-root-user", "--mount", "sh", "-c", SCRIPT];
        let mut container = dir.command("unshare", &options);
        container.arg(env!("CARGO_BIN_EXE_leasehold"));
        container.env("XDG_STATE_HOME", dir.path("state"));
        container.output().unwrap()
    });

    assert_eq!(outputs.each_ref().map(code), [0, 75], "{outputs:?}");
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
        reserve_without_home(&dir, Some("temporary"));
        assert_eq!(code(&reserve(&dir, Some("temporary"))), 75);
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
fn two_default_files_need_a_url() {
    let dir = TestDir::new();
    reserve(&dir, CRON);
    fs::write(dir.path("file"), "").unwrap();
    let mut elsewhere = without_url(&dir, SHELL, "run a -- true");
    elsewhere.env("HOME", dir.path("file")).output().unwrap();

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

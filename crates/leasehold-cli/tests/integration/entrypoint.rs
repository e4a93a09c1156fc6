//! `leasehold entrypoint` as an init process. The Python tests run it with each language's client.

use crate::support::{
    Process, TestDir, children, code, err, out, send_signal, wait_for, wait_for_file,
};
use leasehold_testkit::tool::Tool;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

const BINARY: &str = env!("CARGO_BIN_EXE_leasehold");

/// How long the entrypoint waits for agents.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts an agent on a pipe that this shell keeps open, and waits until it holds the lock `a`.
const HOLD_THROUGH_AGENT: &str = r#"
    mkfifo requests responses
    "$LEASEHOLD_PROGRAM" agent <requests >responses &
    echo $! >agent
    exec 3>requests 4<responses
    (echo '{"id":1,"do":"hello","version":2}' >&3); read -r line <&4
    echo '{"id":2,"do":"acquire","name":"a","ttl_ms":600000}' >&3; read -r line <&4
    case $line in *token*) ;; *) echo "$line" >&2; exit 99 ;; esac
"#;

/// A program that logs each SIGTERM, and then takes a while to finish.
const GRACEFUL_PROGRAM: &str = r#"sh -c '
    trap "echo term >>log" TERM
    : >up
    until test -e log; do sleep 0.05; done
    sleep 0.5; echo finished >>log'"#;

/// No test waits for this to end.
const LONG_GRACE: [&str; 2] = ["--grace", "10m"];

fn entrypoint(dir: &TestDir, script: &str) -> Command {
    entrypoint_with(dir, &[], script)
}

fn entrypoint_with(dir: &TestDir, options: &[&str], script: &str) -> Command {
    let args = [&["entrypoint"], options, &["--", "sh", "-c", script]].concat();
    let mut command = dir.leasehold(&args);
    command.env_remove("LEASEHOLD_PROGRAM");
    command
}

/// Starts the script, and waits until it has created the file `up`.
fn start(dir: &TestDir, script: &str) -> Process {
    let process = dir.start_command("init", entrypoint(dir, script));
    wait_for_file(&dir.path("up"));
    process
}

/// Runs `init` as process 1 of a new PID namespace, with `$0` as the script.
fn run_in_container(dir: &TestDir, init: &str, script: &str) -> Output {
    Tool::UserNamespaces.require();
    let namespaces = ["--map-root-user", "--pid", "--kill-child", "--mount-proc"];
    let mut command = dir.command("unshare", &namespaces);
    command
        .args(["sh", "-ec", init, script])
        .env("LEASEHOLD", BINARY)
        .env_remove("LEASEHOLD_PROGRAM");
    command.output().unwrap()
}

fn read_pid(dir: &TestDir, file: &str) -> i32 {
    dir.read(file).trim().parse().unwrap()
}

fn exists(pid: i32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

fn is_free(dir: &TestDir) -> bool {
    out(&dir.output(&["inspect", "a"])) == "a: free\n"
}

#[test]
fn exits_with_the_code_or_signal_of_its_command() {
    let dir = TestDir::new();

    for (script, expected) in [("true", 0), ("exit 42", 42), ("kill -KILL $$", 137)] {
        let output = entrypoint(&dir, script).output().unwrap();

        assert_eq!((code(&output), err(&output)), (expected, String::new()));
    }
}

#[test]
fn passes_arguments_on_and_needs_no_configuration() {
    let dir = TestDir::new();
    let mut command = dir.leasehold(&["entrypoint", "--", "/bin/echo", "--", "-q", "a b"]);

    let output = command.env_clear().output().unwrap();

    assert_eq!(out(&output), "-- -q a b\n", "{output:?}");
    assert_eq!(err(&output), "");
}

#[test]
fn command_that_cannot_start_is_explained() {
    let dir = TestDir::new();
    fs::write(dir.path("text"), "").unwrap();
    let write_script = "printf '#!/bin/sh\\r\\n' >crlf; chmod +x crlf";
    dir.command("sh", &["-c", write_script]).status().unwrap();
    fs::set_permissions(dir.path("text"), fs::Permissions::from_mode(0o644)).unwrap();

    for (program, expected, cause) in [
        ("./missing", 127, "No such file"),
        ("./crlf", 127, "CRLF"),
        ("./text", 126, "Permission denied"),
    ] {
        let output = dir.output(&["entrypoint", "--", program]);

        assert_eq!(code(&output), expected, "{output:?}");
        assert!(err(&output).contains(cause), "{output:?}");
    }
}

#[test]
fn forwards_signals_including_real_time_ones() {
    let dir = TestDir::new();
    let signals = ["HUP", "INT", "QUIT", "USR1", "USR2", "WINCH", "ALRM", "37"];
    let traps = signals.map(|signal| format!("trap 'touch {signal}' {signal};"));
    let script =
        traps.concat() + "trap 'exit 7' TERM; sleep 300 & touch up; while :; do wait; done";
    let mut init = start(&dir, &script);

    for signal in signals {
        init.signal(signal);
        wait_for_file(&dir.path(signal));
    }
    init.signal("TERM");

    assert_eq!(init.wait().code(), Some(7));
}

#[test]
fn command_starts_with_no_signal_blocked() {
    let dir = TestDir::new();

    let output = dir.output(&["entrypoint", "--", "grep", "SigBlk", "/proc/self/status"]);

    assert_eq!(out(&output), "SigBlk:\t0000000000000000\n");
}

#[test]
fn exit_code_survives_an_ignored_sigchld() {
    let dir = TestDir::new();
    let script = "trap '' CHLD; exec \"$0\" entrypoint -- sh -c 'exit 3'";

    let mut init = dir.start_command("init", dir.command("bash", &["-c", script, BINARY]));

    assert_eq!(init.wait().code(), Some(3));
}

#[test]
fn adopts_and_reaps_orphans() {
    let dir = TestDir::new();
    let init = start(
        &dir,
        "(sleep 300 & echo $! >orphan); touch up; exec sleep 300",
    );
    let orphan = read_pid(&dir, "orphan");
    assert!(children(init.pid()).contains(&orphan));

    send_signal(orphan, "KILL");

    wait_for("the orphan to be reaped", || {
        (!exists(orphan)).then_some(())
    });
}

#[test]
fn sets_the_program_variable_unless_it_is_set() {
    let dir = TestDir::new();
    let own_path = fs::canonicalize(BINARY).unwrap().display().to_string();

    for (given, expected) in [(None, &*own_path), (Some(""), &own_path), (Some("x"), "x")] {
        let mut command = entrypoint(&dir, "printf %s \"$LEASEHOLD_PROGRAM\"");
        command.envs(given.map(|value| ("LEASEHOLD_PROGRAM", value)));

        assert_eq!(out(&command.output().unwrap()), expected);
    }
}

#[test]
fn stubborn_leftovers_and_idle_agents_are_ended() {
    let dir = TestDir::new();
    let script = "setsid sh -c 'trap \"\" TERM; echo $$ >pid; mv pid daemon; exec sleep 300' &
        $LEASEHOLD agent -q --socket socket & echo $! >agent
        until test -e daemon -a -S socket; do sleep 0.05; done";

    let output = entrypoint_with(&dir, &["--grace", "100ms"], script)
        .output()
        .unwrap();

    // A timeout would print a warning.
    assert_eq!((code(&output), err(&output)), (0, String::new()));
    assert!(!exists(read_pid(&dir, "daemon")));
    assert!(!exists(read_pid(&dir, "agent")));
}

/// Sends SIGTERM to an entrypoint that runs [`GRACEFUL_PROGRAM`].
fn assert_program_finishes(dir: &TestDir, command: Command) {
    let mut init = dir.start_command("init", command);
    wait_for_file(&dir.path("up"));

    init.signal("TERM");
    init.wait();

    assert_eq!(dir.read("log"), "term\nfinished\n");
}

#[test]
fn program_below_a_shell_gets_one_sigterm_and_finishes() {
    let script = format!("{GRACEFUL_PROGRAM}; exit");

    for option in ["-s", "-g"] {
        let dir = TestDir::new();
        let options = [&LONG_GRACE[..], &[option]].concat();

        assert_program_finishes(&dir, entrypoint_with(&dir, &options, &script));
    }
}

#[test]
fn subprocess_of_a_leftover_is_left_to_its_parent() {
    let dir = TestDir::new();
    let script = r#"sh -c '
        trap "echo term >>log" TERM
        (: >up; until test -e log; do sleep 0.05; done; sleep 0.5; echo finished >>log) &
        wait; wait'; exit"#;

    assert_program_finishes(&dir, entrypoint_with(&dir, &LONG_GRACE, script));
}

#[test]
fn group_signal_reaches_a_program_below_a_trap() {
    let script = format!("trap : TERM; {GRACEFUL_PROGRAM}; exit");

    for (option, variable) in [("-sg", "TINI_SUBREAPER"), ("-s", "TINI_KILL_PROCESS_GROUP")] {
        let dir = TestDir::new();
        let mut command = entrypoint_with(&dir, &[option], &script);
        command.env(variable, "");

        assert_program_finishes(&dir, command);
    }
}

/// Starts a process that ignores SIGTERM.
const STUBBORN_PROCESS: &str = "trap '' TERM; sleep 300 & echo $! >leftover;";

/// Runs `script`, in which `sh holder` runs `setup`, acquires the lock and is killed.
fn start_dying_holder(dir: &TestDir, script: &str, setup: &str) -> Process {
    let holder = format!("{setup} {HOLD_THROUGH_AGENT} : >up; kill -KILL $$");
    fs::write(dir.path("holder"), holder).unwrap();

    let init = dir.start_command("init", entrypoint_with(dir, &LONG_GRACE, script));
    wait_for_file(&dir.path("up"));
    init
}

#[test]
fn dead_programs_lock_is_kept_until_its_subprocess_exits() {
    let containers = ["exec sh holder", "sh holder; exit"].map(|script| {
        let dir = TestDir::new();
        (start_dying_holder(&dir, script, STUBBORN_PROCESS), dir)
    });

    std::thread::sleep(Duration::from_secs(3));

    for (mut init, dir) in containers {
        let was_free = is_free(&dir);
        send_signal(read_pid(&dir, "leftover"), "KILL");

        assert_eq!(init.wait().code(), Some(137));
        assert!(!was_free && is_free(&dir));
    }
}

#[test]
fn dead_programs_lock_does_not_wait_for_an_older_process() {
    let dir = TestDir::new();
    let script = format!("{STUBBORN_PROCESS} sh holder; exit 3");

    let mut init = start_dying_holder(&dir, &script, "");

    wait_for("the release", || is_free(&dir).then_some(()));
    assert!(!init.has_exited());
    send_signal(read_pid(&dir, "leftover"), "KILL");
    assert_eq!(init.wait().code(), Some(3));
}

#[test]
fn dead_programs_lock_does_not_wait_for_a_sibling() {
    let dir = TestDir::new();
    let script = format!("sh holder & holder=$!; {STUBBORN_PROCESS} wait $holder; exit 3");
    let await_sibling = "until test -e leftover; do sleep 0.05; done;";

    let mut init = start_dying_holder(&dir, &script, await_sibling);

    wait_for("the release", || is_free(&dir).then_some(()));
    assert!(!init.has_exited());
    send_signal(read_pid(&dir, "leftover"), "KILL");
    assert_eq!(init.wait().code(), Some(3));
}

#[test]
fn dead_programs_lock_is_kept_until_its_pipeline_exits() {
    let await_loader = "until test -e leftover; do sleep 0.05; done;";
    let holder = format!("{await_loader} {HOLD_THROUGH_AGENT} : >up; exec sleep 300");
    let loader = "trap '' TERM; echo $$ >leftover; exec sleep 300";
    let containers = ["sh holder | sh loader", "sh holder | cat | sh loader"].map(|script| {
        let dir = TestDir::new();
        fs::write(dir.path("holder"), &holder).unwrap();
        fs::write(dir.path("loader"), loader).unwrap();
        let init = dir.start_command("init", entrypoint_with(&dir, &LONG_GRACE, script));
        wait_for_file(&dir.path("up"));
        (init, dir)
    });

    containers.iter().for_each(|(init, _)| init.signal("TERM"));
    std::thread::sleep(Duration::from_secs(3));

    for (mut init, dir) in containers {
        let was_free = is_free(&dir);
        send_signal(read_pid(&dir, "leftover"), "KILL");

        assert_eq!(init.wait().code(), Some(143));
        assert!(!was_free && is_free(&dir));
    }
}

#[test]
fn filter_of_the_agents_stderr_gets_the_end_of_its_input() {
    let dir = TestDir::new();
    let await_filter = "until test -e filtering; do sleep 0.05; done;";
    let holder = format!("{await_filter} {HOLD_THROUGH_AGENT} echo last; : >up; exec sleep 300");
    fs::write(dir.path("holder"), holder).unwrap();
    let filter = "trap '' TERM; : >filtering; sort >log; : >ended
        until test -e checked; do sleep 0.05; done";
    fs::write(dir.path("filter"), filter).unwrap();
    let command = entrypoint_with(&dir, &LONG_GRACE, "sh holder 2>&1 | sh filter");
    let mut init = dir.start_command("init", command);
    wait_for_file(&dir.path("up"));

    init.signal("TERM");
    wait_for_file(&dir.path("ended"));

    let stderr_of = |pid: i32| fs::read_link(format!("/proc/{pid}/fd/2")).unwrap();
    let agent = read_pid(&dir, "agent");
    assert_eq!(stderr_of(agent), stderr_of(init.pid()));
    assert_eq!(dir.read("log"), "last\n");
    assert!(!is_free(&dir));

    fs::write(dir.path("checked"), "").unwrap();
    assert_eq!(init.wait().code(), Some(143));
    assert!(is_free(&dir));
}

#[test]
fn sibling_may_start_while_the_lock_is_held() {
    let dir = TestDir::new();
    let holder = format!("{HOLD_THROUGH_AGENT} : >held; exec sleep 300");
    fs::write(dir.path("holder"), holder).unwrap();
    let script = format!(
        "sh holder & until test -e held; do sleep 0.05; done
        {STUBBORN_PROCESS} sleep 4; : >up; exit 3"
    );

    let mut init = dir.start_command("init", entrypoint_with(&dir, &LONG_GRACE, &script));
    wait_for_file(&dir.path("up"));

    wait_for("the release", || is_free(&dir).then_some(()));
    send_signal(read_pid(&dir, "leftover"), "KILL");
    assert_eq!(init.wait().code(), Some(3));
}

#[test]
fn dead_programs_lock_is_kept_until_its_daemon_exits() {
    // The second process is first seen below a daemon, which exits at SIGTERM.
    let setups = [
        format!("({STUBBORN_PROCESS});"),
        format!(
            "( ({STUBBORN_PROCESS} trap - TERM; : >forked; wait) & )
            until test -e forked; do sleep 0.05; done;"
        ),
    ];
    let containers = setups.map(|setup| {
        let dir = TestDir::new();
        (start_dying_holder(&dir, "sh holder; exit", &setup), dir)
    });

    std::thread::sleep(Duration::from_secs(3));

    for (mut init, dir) in containers {
        let was_free = is_free(&dir);
        send_signal(read_pid(&dir, "leftover"), "KILL");

        assert_eq!(init.wait().code(), Some(137));
        assert!(!was_free && is_free(&dir));
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs Python")]
fn lock_is_kept_for_a_daemon_below_any_subreaper() {
    Tool::Python.require();
    let dir = TestDir::new();
    let holder = format!("({STUBBORN_PROCESS}); {HOLD_THROUGH_AGENT} : >up; exec sleep 300");
    fs::write(dir.path("holder"), holder).unwrap();
    let script = r#"echo $$ >subreaper; exec python3 -c '
import ctypes, subprocess
PR_SET_CHILD_SUBREAPER = 36
assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
subprocess.run(["sh", "holder"])'"#;
    let mut init = dir.start_command("init", entrypoint_with(&dir, &LONG_GRACE, script));
    wait_for_file(&dir.path("up"));

    send_signal(read_pid(&dir, "subreaper"), "KILL");
    std::thread::sleep(Duration::from_secs(3));
    let was_free = is_free(&dir);
    send_signal(read_pid(&dir, "leftover"), "KILL");

    assert_eq!(init.wait().code(), Some(137));
    assert!(!was_free && is_free(&dir));
}

#[test]
fn dead_workers_lock_is_freed_while_the_command_runs() {
    let dir = TestDir::new();

    // Any other subprocess would delay the release by one TTL.
    let daemon = "setsid sleep 300 &";
    let mut init = start_dying_holder(&dir, "sh holder; exec sleep 300", daemon);

    wait_for("the release", || is_free(&dir).then_some(()));
    init.signal("TERM");
    assert_eq!(init.wait().code(), Some(143));
}

#[test]
fn verbosity_of_tini_is_accepted() {
    for options in [&["-v"][..], &["-vvv"], &["-sv", "-v"]] {
        let output = entrypoint_with(&TestDir::new(), options, "exit 3")
            .output()
            .unwrap();

        assert_eq!((code(&output), err(&output)), (3, String::new()));
    }
}

#[test]
fn only_the_listed_exit_codes_become_zero() {
    let dir = TestDir::new();

    for (script, expected) in [("kill -TERM $$", 0), ("exit 3", 0), ("exit 4", 4)] {
        let mut command = entrypoint_with(&dir, &["-e", "143", "-e3"], script);

        assert_eq!(code(&command.output().unwrap()), expected, "{script}");
    }
}

#[test]
fn death_of_the_parent_sends_the_chosen_signal() {
    let dir = TestDir::new();
    let script = "trap 'touch signalled; exit' USR1; sleep 300 & touch up; wait";
    let parent = "\"$0\" entrypoint -p SIGUSR1 -- sh -c \"$1\" &
        until test -e up; do sleep 0.05; done";

    dir.command("sh", &["-c", parent, BINARY, script])
        .output()
        .unwrap();

    assert!(dir.path("signalled").exists());
}

#[test]
fn only_an_unknown_signal_name_is_rejected() {
    let dir = TestDir::new();

    for (name, expected) in [("SIGKILL", 0), (" term", 0), ("SIGNAL", 64)] {
        let output = dir.output(&["entrypoint", "-p", name, "--", "true"]);

        assert_eq!(code(&output), expected, "{output:?}");
    }
}

#[test]
fn reaped_orphan_is_logged_only_on_request() {
    let dir = TestDir::new();
    let script = "pid=$(sleep 300 >/dev/null & echo $!); kill $pid
        while test -e /proc/$pid; do sleep 0.05; done";

    for (option, expected) in [("-w", 1), ("-s", 0)] {
        let output = entrypoint_with(&dir, &[option], script).output().unwrap();

        assert_eq!(err(&output).matches("reaped the orphan").count(), expected);
    }
}

#[test]
fn agent_releases_the_lock_of_a_killed_leftover() {
    let dir = TestDir::new();
    // The leftover inherits the connection, so the lock stays held until it is killed.
    let script = format!("{HOLD_THROUGH_AGENT} sleep 300 & exit 3");

    let output = entrypoint(&dir, &script).output().unwrap();

    assert_eq!((code(&output), err(&output)), (3, String::new()));
    assert!(is_free(&dir));
}

#[test]
fn keeper_releases_the_lock_of_a_leftover_run() {
    // The order in which the killed processes exit varies.
    for _ in 0..8 {
        let dir = TestDir::new();
        let script = "$LEASEHOLD run a --ttl 10m -- sh -c 'touch up; exec sleep 300'; true";
        let mut init = start(&dir, script);

        init.signal("TERM");

        assert_eq!(init.wait().code(), Some(143));
        assert!(is_free(&dir));
    }
}

#[test]
fn frozen_agent_delays_the_exit_by_five_seconds() {
    let dir = TestDir::new();
    // In its own session, the agent gets no SIGCONT when its process group is orphaned.
    let hold = HOLD_THROUGH_AGENT.replace("\"$LEASEHOLD_P", "setsid \"$LEASEHOLD_P");
    let script = format!("{hold} kill -STOP $(cat agent); exit 3");

    let started = Instant::now();
    let status = dir.start_command("init", entrypoint(&dir, &script)).wait();
    let elapsed = started.elapsed();
    send_signal(read_pid(&dir, "agent"), "KILL");

    assert_eq!(status.code(), Some(3));
    assert!(elapsed >= RELEASE_TIMEOUT, "{elapsed:?}");
    assert!(dir.read("init.err").contains("until their TTL expires"));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs user namespaces")]
fn lock_is_freed_as_process_1_and_under_another_init() {
    let script = format!("{HOLD_THROUGH_AGENT} sleep 300 & kill -KILL $$");

    for init in [
        "exec $LEASEHOLD entrypoint -- sh -c \"$0\"",
        "$LEASEHOLD entrypoint -- sh -c \"$0\"; exit",
    ] {
        let dir = TestDir::new();

        let output = run_in_container(&dir, init, &script);

        assert_eq!((code(&output), err(&output)), (137, String::new()));
        assert!(is_free(&dir), "{init}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs user namespaces")]
fn works_without_proc() {
    let dir = TestDir::new();
    let init = "mount -t tmpfs none /proc; PATH=${LEASEHOLD%/*}:$PATH
        LEASEHOLD_URL=memory: exec leasehold entrypoint -- sh -c \"$0\"";
    let script = format!("{HOLD_THROUGH_AGENT} echo \"$LEASEHOLD_PROGRAM\"; sleep 300 &");

    let output = run_in_container(&dir, init, &script);

    assert_eq!((code(&output), err(&output)), (0, String::new()));
    assert_eq!(out(&output).trim_end(), BINARY);
}

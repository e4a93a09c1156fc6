//! On a terminal: foreground, Ctrl-C, Ctrl-Z, `fg` and pipelines work as in any shell.

use crate::support::{Process, TestDir, open_pty, send_signal, wait_for};
use leasehold_testkit::skip;
use rustix::pty::ptsname;
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::process::Command;
use std::sync::{Arc, Mutex};

/// An interactive bash on its own pseudo-terminal.
struct Shell {
    pty: File,
    output: Arc<Mutex<String>>,
    read_offset: usize,
    _bash: Process,
}

impl Shell {
    fn start(dir: &TestDir) -> Shell {
        let terminal = open_pty();
        let name = ptsname(&terminal, Vec::new())
            .unwrap()
            .into_string()
            .unwrap();
        let tty = OpenOptions::new()
            .read(true)
            .write(true)
            .open(name)
            .unwrap();
        let clone_tty = || OwnedFd::from(tty.try_clone().unwrap());
        let mut bash = Command::new("setsid");
        bash.args(["--ctty", "--wait", "bash", "--norc", "--noprofile", "-i"])
            .current_dir(dir.path(""));
        bash.env("PS1", "$ ")
            .env("L", env!("CARGO_BIN_EXE_leasehold"))
            .env("LEASEHOLD_URL", dir.url());
        bash.env("TERM", "dumb")
            .stdin(clone_tty())
            .stdout(clone_tty())
            .stderr(clone_tty());
        let bash = Process(bash.spawn().unwrap());
        let pty = File::from(terminal);
        let output = Arc::new(Mutex::new(String::new()));
        spawn_reader(
            pty.as_fd().try_clone_to_owned().unwrap().into(),
            Arc::clone(&output),
        );
        let mut shell = Shell {
            pty,
            output,
            read_offset: 0,
            _bash: bash,
        };
        shell.enter("stty -echo; bind 'set enable-bracketed-paste off' 2>/dev/null; echo rea''dy");
        shell.expect("ready");
        shell
    }

    fn enter(&mut self, text: &str) {
        self.press(&format!("{text}\n"));
    }

    fn press(&mut self, keys: &str) {
        self.pty.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits for `text` after the previous match. Returns the output from there through `text`.
    fn expect(&mut self, text: &str) -> String {
        let start = self.read_offset;
        let (end, shown) = wait_for(
            &format!("{text:?} after {:?}", self.output.lock().unwrap()),
            || {
                let output = self.output.lock().unwrap();
                let end = start + output[start..].find(text)? + text.len();
                Some((end, output[start..end].to_string()))
            },
        );
        self.read_offset = end;
        shown
    }
}

fn spawn_reader(mut terminal: File, output: Arc<Mutex<String>>) {
    std::thread::spawn(move || {
        let mut bytes = [0; 4096];
        while let Ok(count @ 1..) = terminal.read(&mut bytes) {
            output
                .lock()
                .unwrap()
                .push_str(&String::from_utf8_lossy(&bytes[..count]));
        }
    });
}

#[test]
fn command_reads_terminal_and_shell_does_afterwards() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    shell.enter(
        "$L run a -- sh -c 'echo ask; read x; echo \"got <$x>\"'; read y; echo \"then <$y>\"",
    );
    shell.expect("ask");
    shell.enter("first");
    shell.expect("got <first>");
    shell.enter("second");
    shell.expect("then <second>");
}

#[test]
fn ctrl_c_interrupts_command_once() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    shell.enter("$L run a -- sh -c 'trap \"echo interrupted; exit 3\" INT; echo up; while :; do sleep 0.05; done'");
    shell.expect("up");
    shell.press("\x03");
    shell.enter("echo \"code $?\"");
    let shown = shell.expect("code 3");
    assert_eq!(shown.matches("interrupted").count(), 1, "{shown}");
}

/// In a pipeline, the command shares the process group of its job.
#[test]
fn unkillable_command_in_pipeline_is_reported() {
    let as_other_user = ["--reuid=1234", "--clear-groups", "true"];
    if !Command::new("setpriv")
        .args(as_other_user)
        .output()
        .unwrap()
        .status
        .success()
    {
        return skip::because("only root can start a process of another user");
    }

    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    let run = "echo $BASHPID > pid; exec setpriv --bounding-set=-kill $L run a";
    let job = "setpriv --reuid=1234 --clear-groups sh -c 'echo started; read x'";
    shell.enter(&format!("({run} -- {job}) | cat; echo finished"));
    shell.expect("started");

    send_signal(dir.read("pid").trim().parse().unwrap(), "TERM");

    shell.expect("cannot be killed by this user");
    shell.enter("");
    shell.expect("finished");
}

#[test]
fn ctrl_z_stops_job_and_fg_continues_it() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    shell.enter("$L run a --ttl 30s -- sh -c 'echo up; read x; echo \"got <$x>\"; exit 4'");
    shell.expect("up");
    shell.press("\x1a");
    shell.expect("Stopped");
    shell.enter("echo in''between");
    shell.expect("inbetween");
    shell.enter("fg");
    shell.expect("$L run a");
    std::thread::sleep(std::time::Duration::from_millis(300));
    shell.enter("again");
    shell.expect("got <again>");
    shell.enter("echo \"code $?\"");
    shell.expect("code 4");
}

#[test]
fn bg_continues_stopped_job_without_terminal() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    shell.enter("$L run a -- bash -c 'echo up; while [ ! -e go ]; do sleep 0.05; done; echo went'");
    shell.expect("up");
    shell.press("\x1a");
    shell.expect("Stopped");
    shell.enter("bg");
    shell.enter("touch go; wait; echo wai''ted");
    shell.expect("went");
    shell.expect("waited");
}

#[test]
fn command_of_stopped_job_is_killed_before_lease_expires() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    shell.enter("$L run a --ttl 4s --grace 100ms -- bash -c 'exec 9>tree; flock 9; echo up; while :; do sleep 0.05; done'");
    shell.expect("up");
    shell.press("\x1a");
    shell.expect("Stopped");
    let mut waiter = dir.start("waiter", &["run", "a", "--", "flock", "-n", "tree", "true"]);
    assert_eq!(waiter.wait().code(), Some(0), "{}", dir.read("waiter.err"));
    shell.enter("fg; echo \"code $?\"");
    shell.expect("code 70");
}

#[test]
fn background_job_reading_terminal_is_stopped_until_fg() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    shell.enter("$L run a -- sh -c 'read x; echo \"got <$x>\"' &");
    shell.enter("until jobs | grep -q Stopped; do sleep 0.1; done; echo sto''pped");
    shell.expect("stopped");
    shell.enter("fg");
    shell.expect("$L run a");
    std::thread::sleep(std::time::Duration::from_millis(300));
    shell.enter("text");
    shell.expect("got <text>");
}

#[test]
fn rest_of_pipeline_keeps_terminal() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    shell.enter(
        "$L run a -- sh -c 'echo up; sleep 0.3' | (cat; read x < /dev/tty; echo \"other <$x>\")",
    );
    shell.expect("up");
    shell.enter("text");
    shell.expect("other <text>");
    shell.enter("$L run a -- sh -c 'trap \"echo interrupted >&2; exit 3\" INT; echo up; while :; do sleep 0.05; done' | cat");
    shell.expect("up");
    shell.press("\x03");
    shell.enter("echo \"code ${PIPESTATUS[0]}\"");
    let shown = shell.expect("code 3");
    assert_eq!(shown.matches("interrupted").count(), 1, "{shown}");
}

#[test]
fn ctrl_c_aborts_whole_script() {
    let dir = TestDir::new();
    // dash may lose an interrupt that arrives while it starts a program, so use bash.
    let script = "$L run a -- bash -c 'echo up; sleep 60'\n$L run a -- echo second\n";
    std::fs::write(dir.path("script"), script).unwrap();
    let mut shell = Shell::start(&dir);
    shell.enter("bash script");
    shell.expect("up");
    shell.press("\x03");
    let shown = shell.expect("$ ");
    assert!(!shown.contains("second"), "{shown}");
    shell.enter("echo \"code $?\"");
    shell.expect("code 130");
}

#[test]
fn ctrl_c_aborts_loop_whether_command_runs_or_waits() {
    let dir = TestDir::new();
    dir.output(&["acquire", "held", "--ttl", "10m"]);
    let mut shell = Shell::start(&dir);

    for step in [
        // Debian's `sh` is dash, which may miss a signal while it starts a command.
        "$L run a -- bash -c \"echo up-$n; sleep 60\"",
        "$L run held -- true",
        "$L acquire held",
        "$L serve --listen 127.0.0.1:0",
        "$L agent --socket agent.sock",
    ] {
        shell.enter(&format!(
            "for n in first second; do echo be''gun; {step}; done; echo af''ter"
        ));
        shell.expect(if step.contains("up") {
            "up-first"
        } else {
            "begun"
        });
        if step.contains("held") {
            shell.expect("waiting for held");
        }
        if step.contains("serve") || step.contains("agent") {
            shell.expect("serving");
        }
        shell.press("\x03");
        shell.enter("echo \"code $?\"");

        let shown = shell.expect("code 130");

        assert!(
            !shown.contains("begun") && !shown.contains("after"),
            "{step}: {shown}"
        );
    }
}

#[test]
fn ctrl_c_aborts_script_that_waits_for_lock() {
    let dir = TestDir::new();
    dir.output(&["acquire", "held", "--ttl", "10m"]);
    let mut shell = Shell::start(&dir);
    for step in ["$L run held -- true", "lock=$($L acquire held)"] {
        std::fs::write(dir.path("script"), format!("{step}\necho second\n")).unwrap();
        shell.enter("bash script");
        shell.expect("waiting for held");
        shell.press("\x03");
        shell.enter("echo \"code $?\"");
        let shown = shell.expect("code 130");
        assert!(!shown.contains("second"), "{step}: {shown}");
    }
}

#[test]
fn ctrl_z_stops_whole_script_and_fg_continues_it() {
    let dir = TestDir::new();
    std::fs::write(
        dir.path("script"),
        "(echo $BASHPID >pid; exec $L run a -- sh -c 'echo up; read x; echo \"got <$x>\"')\necho last\n",
    )
    .unwrap();
    let mut shell = Shell::start(&dir);

    shell.enter("bash script");
    shell.expect("up");

    shell.press("\x1a");
    shell.expect("Stopped");

    // The shell reports the script's stop. On a busy machine, `leasehold` stops a little later.
    shell.enter("until grep -q stopped /proc/$(cat pid)/status; do sleep 0.1; done; fg");
    shell.expect("bash script");
    std::thread::sleep(std::time::Duration::from_millis(300));

    shell.enter("text");
    shell.expect("got <text>");
    shell.expect("last");
}

#[test]
fn command_in_orphaned_group_is_not_left_stopped() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    // The job replaces the shell as the session leader, so its process group is orphaned.
    shell.enter("exec $L run a -- sh -c 'echo up; read x; echo \"got <$x>\"; sleep 1'");
    shell.expect("up");
    shell.press("\x1a");
    std::thread::sleep(std::time::Duration::from_millis(300));
    shell.enter("text");
    shell.expect("got <text>");
}

#[test]
fn terminal_modes_are_restored_after_command_is_killed() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    shell.enter("$L run a --ttl 5s --no-renew -- sh -c 'stty raw; trap \"\" TERM; echo up; while :; do sleep 0.05; done'");
    shell.expect("--no-renew is set; ending the command");
    shell.enter("");
    shell.enter("stty -a | grep -o -- '-*icanon'");
    let shown = shell.expect("icanon");
    assert!(!shown.contains("-icanon"), "{shown}");
}

/// Starts a shell in which `leasehold` does not use `/proc`, as on macOS.
fn portable_shell(dir: &TestDir) -> Shell {
    let mut shell = Shell::start(dir);
    shell.enter("export LEASEHOLD_PORTABLE=1");
    shell
}

#[test]
fn without_proc_loss_kills_children_in_script_and_pipeline() {
    let dir = TestDir::new();
    std::fs::write(
        dir.path("job"),
        "flock child sh -c 'echo up; sleep 300'; echo end",
    )
    .unwrap();
    let mut shell = portable_shell(&dir);
    for line in [
        "sh -c '$L run a -- sh job; true'",
        "$L run a -- sh job | cat",
    ] {
        shell.enter(line);
        shell.expect("up");

        dir.output(&["release", "a", "--force"]);

        let next = dir.output(&[
            "run", "a", "--wait", "1m", "--", "flock", "-n", "child", "true",
        ]);
        assert_eq!(next.status.code(), Some(0), "{line}: {next:?}");
    }
}

#[test]
fn without_proc_terminal_input_and_ctrl_z_work_in_script() {
    let dir = TestDir::new();
    let job = "read x; echo \"got <$x>\"; read x; echo \"and <$x>\"";
    std::fs::write(dir.path("job"), job).unwrap();
    let mut shell = portable_shell(&dir);
    shell.enter("sh -c 'echo ask; $L run a -- sh job; read y; echo \"then <$y>\"'");
    shell.expect("ask");
    shell.enter("first");
    shell.expect("got <first>");

    shell.press("\x1a");
    shell.expect("Stopped");
    shell.enter("fg");
    shell.expect("sh job");

    shell.enter("second");
    shell.expect("and <second>");
    shell.enter("third");
    shell.expect("then <third>");
}

#[test]
fn without_proc_ctrl_c_aborts_script() {
    let dir = TestDir::new();
    let mut shell = portable_shell(&dir);
    for job in [
        "echo up; exec sleep 300",
        "stty -echo; echo up; exec sleep 300",
    ] {
        std::fs::write(dir.path("job"), job).unwrap();
        shell.enter("bash -c '$L run a -- sh job; exit 9'");
        shell.expect("up");

        shell.press("\x03");

        shell.enter("echo \"code $?.\"");
        shell.expect("code ");
        assert_eq!(shell.expect("."), "130.", "{job}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn entrypoint_lends_the_terminal_and_takes_it_back() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    let script = "$L entrypoint -- sh -c 'echo ask; read x; echo \"got <$x>\"'\n\
        $L entrypoint -- ./missing\n\
        echo again; read y; echo \"then <$y>\"";
    std::fs::write(dir.path("script"), script).unwrap();

    shell.enter("sh script");

    shell.expect("ask");
    shell.enter("first");
    shell.expect("got <first>");
    shell.expect("again");
    shell.enter("second");
    shell.expect("then <second>");
}

#[test]
#[cfg(target_os = "linux")]
fn entrypoint_supports_ctrl_z_fg_and_ctrl_c() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    shell.enter("$L entrypoint -- sh -c 'echo up; while read x; do echo \"got <$x>\"; done'");
    shell.expect("up");

    shell.press("\x1a");
    shell.expect("Stopped");
    shell.enter("fg; echo \"code $?\"");
    shell.enter("line");
    shell.expect("got <line>");
    shell.press("\x03");

    shell.expect("code 130");
}

/// As under `docker run -it`, the entrypoint leads a session, and no shell could continue it.
#[test]
#[cfg(target_os = "linux")]
fn entrypoint_without_a_shell_continues_after_ctrl_z() {
    let dir = TestDir::new();
    let mut shell = Shell::start(&dir);
    shell.enter("exec $L entrypoint -- sh -c 'echo up; read x; echo \"got <$x>\"'");
    shell.expect("up");

    shell.press("\x1a");
    shell.enter("line");

    shell.expect("got <line>");
}

//! On a terminal: foreground, Ctrl-C, Ctrl-Z, `fg` and pipelines work as in any shell.

use crate::support::{Place, Running, until};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::process::Command;
use std::sync::{Arc, Mutex};

/// An interactive bash on its own pseudo-terminal.
struct Shell {
    keys: File,
    seen: Arc<Mutex<String>>,
    from: usize,
    _bash: Running,
}

impl Shell {
    fn start(place: &Place) -> Shell {
        let terminal =
            openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&terminal).unwrap();
        unlockpt(&terminal).unwrap();
        let name = ptsname(&terminal, Vec::new()).unwrap().into_string().unwrap();
        let side = OpenOptions::new().read(true).write(true).open(name).unwrap();
        let side = || OwnedFd::from(side.try_clone().unwrap());
        let mut bash = Command::new("setsid");
        bash.args(["--ctty", "--wait", "bash", "--norc", "--noprofile", "-i"])
            .current_dir(place.path(""));
        bash.env("PS1", "$ ")
            .env("L", env!("CARGO_BIN_EXE_leasehold"))
            .env("LEASEHOLD_URL", place.url());
        bash.env("TERM", "dumb").stdin(side()).stdout(side()).stderr(side());
        let bash = Running(bash.spawn().unwrap());
        let keys = File::from(terminal);
        let seen = Arc::new(Mutex::new(String::new()));
        watch(keys.as_fd().try_clone_to_owned().unwrap().into(), Arc::clone(&seen));
        let mut shell = Shell { keys, seen, from: 0, _bash: bash };
        shell.line("stty -echo; bind 'set enable-bracketed-paste off' 2>/dev/null; echo rea''dy");
        shell.expect("ready");
        shell
    }

    fn line(&mut self, text: &str) {
        self.press(&format!("{text}\n"));
    }

    fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits for `text` after the previous match. Returns the output from there through `text`.
    fn expect(&mut self, text: &str) -> String {
        let from = self.from;
        let (to, shown) = until(&format!("{text:?} after {:?}", self.seen.lock().unwrap()), || {
            let seen = self.seen.lock().unwrap();
            let to = from + seen[from..].find(text)? + text.len();
            Some((to, seen[from..to].to_string()))
        });
        self.from = to;
        shown
    }
}

fn watch(mut terminal: File, seen: Arc<Mutex<String>>) {
    std::thread::spawn(move || {
        let mut bytes = [0; 4096];
        while let Ok(count @ 1..) = terminal.read(&mut bytes) {
            seen.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..count]));
        }
    });
}

#[test]
fn the_command_can_read_the_terminal_and_the_shell_can_afterwards() {
    let place = Place::new();
    let mut shell = Shell::start(&place);
    shell.line(
        "$L run a -- sh -c 'echo ask; read x; echo \"got <$x>\"'; read y; echo \"then <$y>\"",
    );
    shell.expect("ask");
    shell.line("first");
    shell.expect("got <first>");
    shell.line("second");
    shell.expect("then <second>");
}

#[test]
fn ctrl_c_interrupts_the_command_once() {
    let place = Place::new();
    let mut shell = Shell::start(&place);
    shell.line("$L run a -- sh -c 'trap \"echo interrupted; exit 3\" INT; echo up; while :; do sleep 0.05; done'");
    shell.expect("up");
    shell.press("\x03");
    shell.line("echo \"code $?\"");
    let shown = shell.expect("code 3");
    assert_eq!(shown.matches("interrupted").count(), 1, "{shown}");
}

#[test]
fn ctrl_z_stops_the_job_and_fg_continues_it() {
    let place = Place::new();
    let mut shell = Shell::start(&place);
    shell.line("$L run a --ttl 30s -- sh -c 'echo up; read x; echo \"got <$x>\"; exit 4'");
    shell.expect("up");
    shell.press("\x1a");
    shell.expect("Stopped");
    shell.line("echo in''between");
    shell.expect("inbetween");
    shell.line("fg");
    shell.expect("$L run a");
    std::thread::sleep(std::time::Duration::from_millis(300));
    shell.line("again");
    shell.expect("got <again>");
    shell.line("echo \"code $?\"");
    shell.expect("code 4");
}

#[test]
fn bg_continues_a_stopped_job_without_the_terminal() {
    let place = Place::new();
    let mut shell = Shell::start(&place);
    shell.line("$L run a -- bash -c 'echo up; while [ ! -e go ]; do sleep 0.05; done; echo went'");
    shell.expect("up");
    shell.press("\x1a");
    shell.expect("Stopped");
    shell.line("bg");
    shell.line("touch go; wait; echo wai''ted");
    shell.expect("went");
    shell.expect("waited");
}

#[test]
fn a_stopped_job_that_is_not_continued_loses_its_command_in_time() {
    let place = Place::new();
    let mut shell = Shell::start(&place);
    shell.line("$L run a --ttl 1s -- bash -c 'exec 9>tree; flock 9; echo up; while :; do sleep 0.05; done'");
    shell.expect("up");
    shell.press("\x1a");
    shell.expect("Stopped");
    let mut rival = place.start("waiter", &["run", "a", "--", "flock", "-n", "tree", "true"]);
    assert_eq!(rival.end().code(), Some(0), "{}", place.read("waiter.err"));
    shell.line("fg; echo \"code $?\"");
    shell.expect("code 70");
}

#[test]
fn a_job_in_the_background_that_reads_the_terminal_is_stopped_until_fg() {
    let place = Place::new();
    let mut shell = Shell::start(&place);
    shell.line("$L run a -- sh -c 'read x; echo \"got <$x>\"' &");
    shell.line("until jobs | grep -q Stopped; do sleep 0.1; done; echo sto''pped");
    shell.expect("stopped");
    shell.line("fg");
    shell.expect("$L run a");
    std::thread::sleep(std::time::Duration::from_millis(300));
    shell.line("text");
    shell.expect("got <text>");
}

#[test]
fn in_a_pipeline_the_others_keep_the_terminal() {
    let place = Place::new();
    let mut shell = Shell::start(&place);
    shell.line(
        "$L run a -- sh -c 'echo up; sleep 0.3' | (cat; read x < /dev/tty; echo \"other <$x>\")",
    );
    shell.expect("up");
    shell.line("text");
    shell.expect("other <text>");
    shell.line("$L run a -- sh -c 'trap \"echo interrupted >&2; exit 3\" INT; echo up; while :; do sleep 0.05; done' | cat");
    shell.expect("up");
    shell.press("\x03");
    shell.line("echo \"code ${PIPESTATUS[0]}\"");
    let shown = shell.expect("code 3");
    assert_eq!(shown.matches("interrupted").count(), 1, "{shown}");
}

#[test]
fn ctrl_c_ends_a_script_as_a_whole() {
    let place = Place::new();
    // dash may lose an interrupt that arrives while it starts a program, so use bash.
    let script = "$L run a -- bash -c 'echo up; sleep 60'\n$L run a -- echo second\n";
    std::fs::write(place.path("script"), script).unwrap();
    let mut shell = Shell::start(&place);
    shell.line("bash script");
    shell.expect("up");
    shell.press("\x03");
    let shown = shell.expect("$ ");
    assert!(!shown.contains("second"), "{shown}");
    shell.line("echo \"code $?\"");
    shell.expect("code 130");
}

#[test]
fn ctrl_c_ends_a_loop_whether_its_command_runs_or_waits() {
    let place = Place::new();
    place.output(&["acquire", "held", "--ttl", "10m"]);
    let mut shell = Shell::start(&place);
    for step in [
        // Debian's `sh` is dash, which may miss a signal while it starts a command.
        "$L run a -- bash -c \"echo up-$n; sleep 60\"",
        "$L run held -- true",
        "$L acquire held",
        "$L serve --listen 127.0.0.1:0",
        "$L agent --socket agent.sock",
    ] {
        shell.line(&format!("for n in first second; do echo be''gun; {step}; done; echo af''ter"));
        shell.expect(if step.contains("up") { "up-first" } else { "begun" });
        if step.contains("held") {
            shell.expect("waiting for held");
        }
        if step.contains("serve") || step.contains("agent") {
            shell.expect("serving");
        }
        shell.press("\x03");
        shell.line("echo \"code $?\"");
        let shown = shell.expect("code 130");
        assert!(!shown.contains("begun") && !shown.contains("after"), "{step}: {shown}");
    }
}

#[test]
fn ctrl_c_ends_a_script_that_waits() {
    let place = Place::new();
    place.output(&["acquire", "held", "--ttl", "10m"]);
    let mut shell = Shell::start(&place);
    for step in ["$L run held -- true", "lock=$($L acquire held)"] {
        std::fs::write(place.path("script"), format!("{step}\necho second\n")).unwrap();
        shell.line("bash script");
        shell.expect("waiting for held");
        shell.press("\x03");
        shell.line("echo \"code $?\"");
        let shown = shell.expect("code 130");
        assert!(!shown.contains("second"), "{step}: {shown}");
    }
}

#[test]
fn ctrl_z_stops_a_script_as_a_whole_and_fg_continues_it() {
    let place = Place::new();
    std::fs::write(
        place.path("script"),
        "(echo $BASHPID >pid; exec $L run a -- sh -c 'echo up; read x; echo \"got <$x>\"')\necho last\n",
    )
    .unwrap();
    let mut shell = Shell::start(&place);
    shell.line("bash script");
    shell.expect("up");
    shell.press("\x1a");
    shell.expect("Stopped");
    // The shell reports the script's stop. On a busy machine, `leasehold` stops a little later.
    shell.line("until grep -q stopped /proc/$(cat pid)/status; do sleep 0.1; done; fg");
    shell.expect("bash script");
    std::thread::sleep(std::time::Duration::from_millis(300));
    shell.line("text");
    shell.expect("got <text>");
    shell.expect("last");
}

#[test]
fn a_command_without_a_shell_that_could_continue_it_is_not_left_stopped() {
    let place = Place::new();
    let mut shell = Shell::start(&place);
    // The job replaces the shell as the session leader, so its process group is orphaned.
    shell.line("exec $L run a -- sh -c 'echo up; read x; echo \"got <$x>\"; sleep 1'");
    shell.expect("up");
    shell.press("\x1a");
    std::thread::sleep(std::time::Duration::from_millis(300));
    shell.line("text");
    shell.expect("got <text>");
}

#[test]
fn a_killed_commands_terminal_modes_are_undone() {
    let place = Place::new();
    let mut shell = Shell::start(&place);
    shell.line("$L run a --ttl 1s --no-renew -- sh -c 'stty raw; trap \"\" TERM; echo up; while :; do sleep 0.05; done'");
    shell.expect("--no-renew is set; ending the command");
    shell.line("");
    shell.line("stty -a | grep -o -- '-*icanon'");
    let shown = shell.expect("icanon");
    assert!(!shown.contains("-icanon"), "{shown}");
}

/// Starts a shell in which `leasehold` does not use `/proc`, as on macOS.
fn portable(place: &Place) -> Shell {
    let mut shell = Shell::start(place);
    shell.line("export LEASEHOLD_PORTABLE=1");
    shell
}

#[test]
fn without_proc_a_lost_lock_terminates_the_children_in_a_script_and_in_a_pipeline() {
    let place = Place::new();
    std::fs::write(place.path("job"), "flock child sh -c 'echo up; sleep 300'; echo end").unwrap();
    let mut shell = portable(&place);
    for line in ["sh -c '$L run a -- sh job; true'", "$L run a -- sh job | cat"] {
        shell.line(line);
        shell.expect("up");

        place.output(&["release", "a", "--force"]);

        let next =
            place.output(&["run", "a", "--wait", "1m", "--", "flock", "-n", "child", "true"]);
        assert_eq!(next.status.code(), Some(0), "{line}: {next:?}");
    }
}

#[test]
fn without_proc_a_command_in_a_script_reads_the_terminal_and_ctrl_z_stops_it() {
    let place = Place::new();
    let job = "read x; echo \"got <$x>\"; read x; echo \"and <$x>\"";
    std::fs::write(place.path("job"), job).unwrap();
    let mut shell = portable(&place);
    shell.line("sh -c 'echo ask; $L run a -- sh job; read y; echo \"then <$y>\"'");
    shell.expect("ask");
    shell.line("first");
    shell.expect("got <first>");

    shell.press("\x1a");
    shell.expect("Stopped");
    shell.line("fg");
    shell.expect("sh job");

    shell.line("second");
    shell.expect("and <second>");
    shell.line("third");
    shell.expect("then <third>");
}

#[test]
fn without_proc_ctrl_c_ends_the_script_whether_or_not_the_command_uses_the_terminal() {
    let place = Place::new();
    let mut shell = portable(&place);
    for job in ["echo up; exec sleep 300", "stty -echo; echo up; exec sleep 300"] {
        std::fs::write(place.path("job"), job).unwrap();
        shell.line("bash -c '$L run a -- sh job; exit 9'");
        shell.expect("up");

        shell.press("\x03");

        shell.line("echo \"code $?.\"");
        shell.expect("code ");
        assert_eq!(shell.expect("."), "130.", "{job}");
    }
}

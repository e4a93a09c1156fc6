//! A service under `leasehold run` talks to its service manager as if it were started directly.
//!
//! The tests emulate systemd: its notification socket, its variables, and descriptor 3.

use crate::support::{STEP_TIMEOUT, TestDir, code, out};
use std::env;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::process::{Command, id};

/// Set in the process that acts as the service.
const SERVICE_VAR: &str = "LEASEHOLD_TEST_SERVICE";

/// Like systemd, puts its own pid into the variables. Then it executes its arguments.
const MANAGER_SCRIPT: &str =
    "export LISTEN_PID=$$ WATCHDOG_PID=$$ SYSTEMD_EXEC_PID=$$; exec \"$@\"";

/// The service. It checks the variables as `sd_listen_fds` and `sd_watchdog_enabled` do, and gets
/// descriptor 3 as its standard input.
#[test]
#[ignore = "the entry point of a child process"]
fn service_process() {
    if env::var_os(SERVICE_VAR).is_none() {
        return;
    }
    let pid = id().to_string();
    for name in ["LISTEN_PID", "WATCHDOG_PID"] {
        assert_eq!(env::var(name).as_deref(), Ok(pid.as_str()), "{name}");
    }
    assert_eq!(env::var("LISTEN_FDS").as_deref(), Ok("1"));
    let manager = UnixDatagram::unbound().unwrap();
    let notify = |message: &str| {
        manager
            .send_to(message.as_bytes(), env::var_os("NOTIFY_SOCKET").unwrap())
            .unwrap();
    };
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned().unwrap());

    notify("READY=1");
    let (mut client, _) = listener.accept().unwrap();
    client.write_all(b"served").unwrap();
    notify("WATCHDOG=1");
}

#[test]
fn socket_activation_notify_and_watchdog_work() {
    let dir = TestDir::new();
    let manager = UnixDatagram::bind(dir.path("notify")).unwrap();
    manager.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let service = env::current_exe().unwrap();
    let mut command = Command::new("sh");
    // The shell gets the socket as its input, and passes it on as descriptor 3.
    command.args(["-c", &format!("{MANAGER_SCRIPT} 3<&0 </dev/null"), "sh"]);
    command.args([
        env!("CARGO_BIN_EXE_leasehold"),
        "run",
        "api",
        "--",
        "sh",
        "-c",
    ]);
    command
        .arg("exec \"$0\" \"$@\" --nocapture <&3")
        .arg(service);
    command.args(leasehold_testkit::child::arguments(
        module_path!(),
        "service_process",
    ));
    command
        .env("LEASEHOLD_URL", dir.url())
        .env_remove("LEASEHOLD_HELD")
        .env(SERVICE_VAR, "1");
    command
        .env("NOTIFY_SOCKET", dir.path("notify"))
        .env("WATCHDOG_USEC", "30000000");
    command
        .env("LISTEN_FDS", "1")
        .stdin(OwnedFd::from(listener));
    let receive = || {
        let mut message = [0; 100];
        let length = manager.recv(&mut message).unwrap_or_else(|_| {
            panic!("no message: {}{}", dir.read("run.out"), dir.read("run.err"))
        });
        String::from_utf8_lossy(&message[..length]).into_owned()
    };

    let mut run = dir.start_command("run", command);

    assert_eq!(receive(), "READY=1");
    let mut response = String::new();
    TcpStream::connect(address)
        .unwrap()
        .read_to_string(&mut response)
        .unwrap();
    assert_eq!(
        (response.as_str(), receive().as_str()),
        ("served", "WATCHDOG=1")
    );
    assert_eq!(run.wait().code(), Some(0), "{}", dir.read("run.out"));
}

#[test]
fn pid_variables_of_other_processes_are_unchanged() {
    let dir = TestDir::new();
    let script = "echo $LISTEN_PID $WATCHDOG_PID $SYSTEMD_EXEC_PID $LISTEN_PIDFDID; echo $$";
    let run = [
        env!("CARGO_BIN_EXE_leasehold"),
        "run",
        "api",
        "--",
        "sh",
        "-c",
        script,
    ];
    let vars_and_pid = |wrapper: &str| {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", MANAGER_SCRIPT, "sh"])
            .args(wrapper.split_whitespace())
            .args(run);
        shell
            .env("LEASEHOLD_URL", dir.url())
            .env("LISTEN_PIDFDID", "7");
        let output = shell.output().unwrap();
        assert_eq!(code(&output), 0, "{output:?}");
        let text = out(&output);
        let (variables, pid) = text.trim_end().split_once('\n').unwrap();
        (variables.to_owned(), pid.to_owned())
    };

    let (variables, pid) = vars_and_pid("");
    assert_eq!(
        variables,
        format!("{pid} {pid} {pid}"),
        "the variables name the command"
    );
    let (variables, _) = vars_and_pid("env LISTEN_PID=1 WATCHDOG_PID=2 SYSTEMD_EXEC_PID=3");
    assert_eq!(variables, "1 2 3 7");
}

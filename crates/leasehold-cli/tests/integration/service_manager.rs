//! A service under `leasehold run` talks to its service manager as if it were started directly.
//!
//! The tests emulate systemd: its notification socket, its variables, and descriptor 3.

use crate::support::{LONG, Place, code, out};
use std::env;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::process::{Command, id};

/// Set in the process that acts as the service.
const SERVICE: &str = "LEASEHOLD_TEST_SERVICE";

/// Like systemd, puts its own pid into the variables. Then it executes its arguments.
const MANAGER: &str = "export LISTEN_PID=$$ WATCHDOG_PID=$$ SYSTEMD_EXEC_PID=$$; exec \"$@\"";

/// The service. It checks the variables as `sd_listen_fds` and `sd_watchdog_enabled` do, and gets
/// descriptor 3 as its standard input.
#[test]
#[ignore = "the entry point of a child process"]
fn service_process() {
    if env::var_os(SERVICE).is_none() {
        return;
    }
    let own = id().to_string();
    for name in ["LISTEN_PID", "WATCHDOG_PID"] {
        assert_eq!(env::var(name).as_deref(), Ok(own.as_str()), "{name}");
    }
    assert_eq!(env::var("LISTEN_FDS").as_deref(), Ok("1"));
    let manager = UnixDatagram::unbound().unwrap();
    let tell = |message: &str| {
        manager.send_to(message.as_bytes(), env::var_os("NOTIFY_SOCKET").unwrap()).unwrap();
    };
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned().unwrap());

    tell("READY=1");
    let (mut client, _) = listener.accept().unwrap();
    client.write_all(b"served").unwrap();
    tell("WATCHDOG=1");
}

#[test]
fn a_service_gets_its_sockets_and_its_watchdog_and_is_heard() {
    let place = Place::new();
    let manager = UnixDatagram::bind(place.path("notify")).unwrap();
    manager.set_read_timeout(Some(LONG)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let service = env::current_exe().unwrap();
    let mut command = Command::new("sh");
    // The shell gets the socket as its input, and passes it on as descriptor 3.
    command.args(["-c", &format!("{MANAGER} 3<&0 </dev/null"), "sh"]);
    command.args([env!("CARGO_BIN_EXE_leasehold"), "run", "api", "--", "sh", "-c"]);
    command.arg("exec \"$0\" \"$@\" --nocapture <&3").arg(service);
    command.args(leasehold_testkit::child::arguments(module_path!(), "service_process"));
    command.env("LEASEHOLD_URL", place.url()).env_remove("LEASEHOLD_HELD").env(SERVICE, "1");
    command.env("NOTIFY_SOCKET", place.path("notify")).env("WATCHDOG_USEC", "30000000");
    command.env("LISTEN_FDS", "1").stdin(OwnedFd::from(listener));
    let heard = || {
        let mut message = [0; 100];
        let length = manager.recv(&mut message).unwrap_or_else(|_| {
            panic!("no message: {}{}", place.read("run.out"), place.read("run.err"))
        });
        String::from_utf8_lossy(&message[..length]).into_owned()
    };

    let mut run = place.start_command("run", command);

    assert_eq!(heard(), "READY=1");
    let mut answer = String::new();
    TcpStream::connect(address).unwrap().read_to_string(&mut answer).unwrap();
    assert_eq!((answer.as_str(), heard().as_str()), ("served", "WATCHDOG=1"));
    assert_eq!(run.end().code(), Some(0), "{}", place.read("run.out"));
}

#[test]
fn variables_that_name_another_process_stay_as_they_are() {
    let place = Place::new();
    let script = "echo $LISTEN_PID $WATCHDOG_PID $SYSTEMD_EXEC_PID $LISTEN_PIDFDID; echo $$";
    let run = [env!("CARGO_BIN_EXE_leasehold"), "run", "api", "--", "sh", "-c", script];
    let lines = |before: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", MANAGER, "sh"]).args(before.split_whitespace()).args(run);
        shell.env("LEASEHOLD_URL", place.url()).env("LISTEN_PIDFDID", "7");
        let output = shell.output().unwrap();
        assert_eq!(code(&output), 0, "{output:?}");
        let text = out(&output);
        let (variables, own) = text.trim_end().split_once('\n').unwrap();
        (variables.to_owned(), own.to_owned())
    };

    let (variables, own) = lines("");
    assert_eq!(variables, format!("{own} {own} {own}"), "the variables name the command");
    let (variables, _) = lines("env LISTEN_PID=1 WATCHDOG_PID=2 SYSTEMD_EXEC_PID=3");
    assert_eq!(variables, "1 2 3 7");
}

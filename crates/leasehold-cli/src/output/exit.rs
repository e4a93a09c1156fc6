//! The exit codes, each with one meaning.

use crate::os::signals::{self, ReceivedSignal};
use leasehold::ErrorKind;
use std::io::{self, IsTerminal};
use std::process::ExitCode;

/// Success.
pub const OK: Code = Code::new(0);
/// A verified property does not hold.
pub const VIOLATED: Code = Code::new(1);
/// `doctor` found a warning.
pub const WARNING: Code = Code::new(1);
/// `doctor` found a danger.
pub const DANGER: Code = Code::new(2);
/// `verify` found no violation, but has too little evidence for a pass.
pub const INCONCLUSIVE: Code = Code::new(2);
/// The command line, a name, a policy or a URL is wrong, or the store does not support the request
/// (`EX_USAGE`).
pub const USAGE: Code = Code::new(64);
/// The store is unreachable (`EX_UNAVAILABLE`).
pub const UNAVAILABLE: Code = Code::new(69);
/// The lease was lost (`EX_SOFTWARE`).
pub const LOST: Code = Code::new(70);
/// The lock was not granted in time (`EX_TEMPFAIL`).
pub const BUSY: Code = Code::new(75);
/// The wait could never end, since its lock's holder waits for this process.
pub const DEADLOCK: Code = Code::new(76);
/// The store denies permission (`EX_NOPERM`).
pub const PERMISSION: Code = Code::new(77);
/// The command ran for longer than `--max-runtime`; the code of `timeout`.
pub const TIMED_OUT: Code = Code::new(124);
/// The command exists, but cannot be executed.
pub const NOT_EXECUTABLE: Code = Code::new(126);
/// There is no such command.
pub const NOT_FOUND: Code = Code::new(127);

/// An exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(from = "i32", into = "i32")]
pub struct Code {
    /// 0 to 255, except for a command on Windows.
    number: i32,
    /// True if Ctrl-C terminated the command or cancelled the wait.
    is_interrupt: bool,
    /// True if the rest of the shell job has not received that Ctrl-C.
    interrupts_job: bool,
}

impl Code {
    /// After Ctrl-C on the terminal.
    pub const CTRL_C: Code = Code {
        number: 128 + signals::INTERRUPT,
        is_interrupt: true,
        interrupts_job: false,
    };

    /// After a Ctrl-C that reached only the command. A script around this process must get it too.
    pub const CTRL_C_FOR_JOB: Code = Code {
        interrupts_job: true,
        ..Code::CTRL_C
    };

    /// The exit code with this number: that of the command itself, or one that the user chose.
    pub const fn new(number: i32) -> Code {
        Code {
            number,
            is_interrupt: false,
            interrupts_job: false,
        }
    }

    /// Returns the exit code for a signal that terminated the command.
    pub fn from_signal(signal: i32) -> Code {
        Code::new(128 + signal)
    }

    /// Returns the exit code for a signal that terminated this process or cancelled its wait.
    pub fn from_received(signal: ReceivedSignal) -> Code {
        if signal.is_ctrl_c() {
            Code::CTRL_C
        } else {
            Code::from_signal(signal.signal)
        }
    }

    /// Returns the exit code of a service that a signal shut down: success, except after Ctrl-C.
    pub fn from_shutdown(is_interrupt: bool) -> Code {
        if is_interrupt && io::stdin().is_terminal() {
            Code::CTRL_C
        } else {
            OK
        }
    }

    /// Exits this process. After Ctrl-C it dies of SIGINT, since a shell would continue its loop or
    /// script after a normal exit.
    pub fn exit(self) -> ExitCode {
        super::stderr::flush_before_exit();

        if self.is_interrupt {
            signals::die_of_interrupt(self.interrupts_job);
        }

        // `ExitCode` takes only one byte, and a command on Windows may exit with more.
        if u8::try_from(self.number).is_err() {
            std::process::exit(self.number);
        }

        self.into()
    }

    /// Returns the exit code for a command that failed to start with this OS error code.
    pub fn from_spawn_error(errno: i32) -> Code {
        if io::Error::from_raw_os_error(errno).kind() == io::ErrorKind::NotFound {
            NOT_FOUND
        } else {
            NOT_EXECUTABLE
        }
    }

    /// Returns the exit code for an error of the library. It tells the caller how to react.
    pub fn from_error(kind: ErrorKind) -> Code {
        match kind {
            ErrorKind::Deadlock => DEADLOCK,
            ErrorKind::Lost => LOST,
            ErrorKind::Permission => PERMISSION,
            ErrorKind::Unavailable => UNAVAILABLE,
            _ => USAGE,
        }
    }
}

impl std::fmt::Display for Code {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.number.fmt(f)
    }
}

impl From<i32> for Code {
    fn from(number: i32) -> Code {
        Code::new(number)
    }
}

impl From<Code> for i32 {
    fn from(code: Code) -> i32 {
        code.number
    }
}

impl From<Code> for ExitCode {
    fn from(code: Code) -> ExitCode {
        u8::try_from(code.number).map_or(ExitCode::FAILURE, ExitCode::from)
    }
}

//! Process support for `agent` and `serve` on Windows.

use super::own_handle;
use super::signals::Signals;
use crate::os::peer::{ClientConnection, ClientProcess, ProcessState};
use std::io;
use std::os::windows::io::AsRawHandle;
use tokio::io::{Stdin, Stdout};
use windows_sys::Win32::Foundation::{ERROR_INVALID_PARAMETER, WAIT_OBJECT_0};
use windows_sys::Win32::System::Threading::{
    OpenProcess, PROCESS_SYNCHRONIZE, WaitForSingleObject,
};

/// Returns how many files this process may open; `None` without a limit.
pub fn file_limit() -> Option<u64> {
    None
}

/// Does nothing, since Windows has no such limit.
pub fn raise_file_limit() {}

/// Does nothing: on Windows, only the parent can choose the process group.
pub fn leave_group() {}

/// Does nothing, since Windows has no entrypoint whose log could take the output.
pub fn redirect_output(_descriptor: i32, _path: &str) {}

/// Waits for the next terminating signal. Returns true if it is Ctrl-C.
///
/// # Errors
/// Errors of the operating system.
pub fn shutdown_signal() -> io::Result<impl Future<Output = bool>> {
    let signals = Signals::open()?;
    Ok(async move { signals.next_terminating().await.is_ctrl_c() })
}

/// The same as [`shutdown_signal`], which handles every console event.
///
/// # Errors
/// Errors of the operating system.
pub fn agent_shutdown_signal() -> io::Result<impl Future<Output = bool>> {
    shutdown_signal()
}

/// The standard input and output, as a connection.
pub struct StandardStreams(());

impl StandardStreams {
    /// Does nothing, since the streams need no setup on Windows.
    ///
    /// # Errors
    /// Never fails on Windows.
    pub fn new() -> io::Result<StandardStreams> {
        Ok(StandardStreams(()))
    }

    /// Returns the connection to the process that started this one, which names itself in `hello`.
    ///
    /// # Errors
    /// Never fails on Windows.
    pub fn connection(&self) -> io::Result<ClientConnection<Stdin, Stdout>> {
        let input = tokio::io::stdin();
        let output = tokio::io::stdout();
        let process = ClientProcess {
            pid: None,
            is_client: false,
        };
        Ok(ClientConnection {
            input,
            output,
            process,
            foreign_to_uid: None,
        })
    }
}

/// Returns the state of a process.
pub fn process_state(pid: i32) -> ProcessState {
    let Ok(pid @ 1..) = u32::try_from(pid) else {
        return ProcessState::Running;
    };

    // SAFETY: the handle is new.
    let has_exited = match unsafe { own_handle(OpenProcess(PROCESS_SYNCHRONIZE, 0, pid)) } {
        // SAFETY: the handle is open.
        Ok(process) => {
            (unsafe { WaitForSingleObject(process.as_raw_handle(), 0) }) == WAIT_OBJECT_0
        }
        Err(error) => error.raw_os_error() == Some(ERROR_INVALID_PARAMETER as i32),
    };

    if has_exited {
        ProcessState::Exited
    } else {
        ProcessState::Running
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn own_process_runs_and_reaped_child_has_exited() {
        let mut child = Command::new("cmd").args(["/c", "exit"]).spawn().unwrap();
        child.wait().unwrap();

        assert_eq!(
            process_state(child.id().try_into().unwrap()),
            ProcessState::Exited
        );
        assert_eq!(
            process_state(std::process::id().try_into().unwrap()),
            ProcessState::Running
        );
    }
}

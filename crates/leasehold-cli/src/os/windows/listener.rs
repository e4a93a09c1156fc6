//! The named pipe of an agent, which only its user can open.

use super::{check_bool, own_handle, to_wide};
use crate::os::peer::{ClientConnection, ClientProcess};
use std::io::{self, ErrorKind};
use std::os::windows::io::AsRawHandle;
use std::path::{Path, PathBuf};
use std::ptr::null_mut;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::net::windows::named_pipe::{NamedPipeServer, ServerOptions};
use windows_sys::Win32::Foundation::LocalFree;
use windows_sys::Win32::Security::Authorization::{
    ConvertSidToStringSidW, ConvertStringSecurityDescriptorToSecurityDescriptorW, SDDL_REVISION_1,
};
use windows_sys::Win32::Security::{
    GetTokenInformation, SECURITY_ATTRIBUTES, TOKEN_QUERY, TOKEN_USER, TokenUser,
};
use windows_sys::Win32::System::Pipes::{GetNamedPipeClientProcessId, WaitNamedPipeW};
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};

/// True if a client passes a listening socket to its own agent. Otherwise it names one in `--socket`.
pub const IS_INHERITED: bool = false;

const PIPE_PREFIX: &str = r"\\.\pipe\";

/// The connection of a client.
pub type AcceptedConnection =
    ClientConnection<ReadHalf<NamedPipeServer>, WriteHalf<NamedPipeServer>>;

/// The listener that accepts the clients of an agent.
pub struct AgentListener {
    path: PathBuf,
    /// Who may open the pipe, in the security descriptor definition language.
    sddl: Vec<u16>,
    /// The instance that the next client gets.
    next: NamedPipeServer,
}

impl AgentListener {
    /// Returns the standard input as a listener, if it is one.
    ///
    /// # Errors
    /// Never fails: on Windows, the standard input is never a listener.
    pub fn inherited() -> io::Result<Option<AgentListener>> {
        Ok(None)
    }

    /// Listens at `path`.
    ///
    /// # Errors
    /// Errors of the operating system, and if the path is not a pipe or is in use.
    pub fn bind(path: &Path, mode: Option<u32>) -> io::Result<AgentListener> {
        if mode.is_some() {
            return Err(io::Error::other(
                "--mode is not supported on Windows: a pipe serves its own user",
            ));
        }

        let text = path.to_string_lossy().to_ascii_lowercase();
        if text.strip_prefix(PIPE_PREFIX).is_none_or(str::is_empty) {
            return Err(io::Error::other(format!(
                "on Windows, use a named pipe: {PIPE_PREFIX}NAME"
            )));
        }

        let in_use = || io::Error::other("the pipe is in use by another process");
        // Windows fails to create the first instance of a pipe that exists, but Wine does not, so
        // look for the pipe first.
        //
        // SAFETY: the name is NUL-terminated.
        if unsafe { WaitNamedPipeW(to_wide(path).as_ptr(), 1) } != 0 {
            return Err(in_use());
        }

        let user = own_user_sid()?;
        // The user is the owner (`O:`), and has all access (`GA`) in a list that inherits nothing
        // (`D:P`).
        let sddl = to_wide(format!("O:{user}D:P(A;;GA;;;{user})"));
        let next = create_instance(path, &sddl, true).map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => in_use(),
            _ => error,
        })?;

        Ok(AgentListener {
            path: path.into(),
            sddl,
            next,
        })
    }

    /// Waits for the next client. Cancel safe.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub async fn accept(&mut self) -> io::Result<AcceptedConnection> {
        let connected = self.next.connect().await;
        // Each instance of a pipe serves one client. Create the next before giving this one away,
        // so that the name always has an instance, and no other process can take it over.
        let pipe = std::mem::replace(
            &mut self.next,
            create_instance(&self.path, &self.sddl, false)?,
        );
        connected?;

        let mut pid = 0;
        // SAFETY: the handle is open, and the call writes one number.
        let result =
            check_bool(unsafe { GetNamedPipeClientProcessId(pipe.as_raw_handle(), &mut pid) });
        let process = ClientProcess {
            pid: result.ok().map(|()| pid as i32),
            is_client: true,
        };

        let (input, output) = tokio::io::split(pipe);
        Ok(ClientConnection {
            input,
            output,
            process,
            foreign_to_uid: None,
        })
    }

    /// Does nothing, since a pipe leaves no files behind.
    pub fn remove_private_dir(self) {}
}

/// Returns false, so this process continues: its client has started it without a console, and no
/// process has to reap it.
///
/// # Errors
/// Never fails on Windows.
pub fn detach() -> io::Result<bool> {
    Ok(false)
}

fn create_instance(path: &Path, sddl: &[u16], is_first: bool) -> io::Result<NamedPipeServer> {
    let mut descriptor = null_mut();
    // SAFETY: the string is NUL-terminated, and the size is optional.
    check_bool(unsafe {
        ConvertStringSecurityDescriptorToSecurityDescriptorW(
            sddl.as_ptr(),
            SDDL_REVISION_1,
            &mut descriptor,
            null_mut(),
        )
    })?;

    let mut attributes = SECURITY_ATTRIBUTES {
        nLength: size_of::<SECURITY_ATTRIBUTES>() as u32,
        lpSecurityDescriptor: descriptor,
        bInheritHandle: 0,
    };
    let mut options = ServerOptions::new();
    options
        .first_pipe_instance(is_first)
        .reject_remote_clients(true);
    // SAFETY: the attributes and their descriptor are valid until the call has returned.
    let pipe =
        unsafe { options.create_with_security_attributes_raw(path, (&raw mut attributes).cast()) };

    // SAFETY: the system allocated it, and has copied it for the pipe.
    unsafe { LocalFree(descriptor) };
    pipe
}

fn own_user_sid() -> io::Result<String> {
    let mut token = null_mut();
    // SAFETY: the handle of the current process is always valid, and that of the token is new.
    let token = unsafe {
        check_bool(OpenProcessToken(
            GetCurrentProcess(),
            TOKEN_QUERY,
            &mut token,
        ))?;
        own_handle(token)?
    };

    // Room for the structure, and for the longest identifier behind it.
    let mut buffer = [TOKEN_USER::default(); 16];
    let ptr = buffer.as_mut_ptr().cast();
    let size = size_of_val(&buffer) as u32;
    // SAFETY: the buffer has this size.
    check_bool(unsafe {
        GetTokenInformation(token.as_raw_handle(), TokenUser, ptr, size, &mut 0)
    })?;

    let mut text = null_mut();
    // SAFETY: the identifier lies in the buffer.
    check_bool(unsafe { ConvertSidToStringSidW(buffer[0].User.Sid, &mut text) })?;
    // SAFETY: the system allocated the string, which is NUL-terminated.
    unsafe {
        let units: Vec<u16> = (0..)
            .map(|i| *text.add(i))
            .take_while(|unit| *unit != 0)
            .collect();
        LocalFree(text.cast());
        Ok(String::from_utf16_lossy(&units))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::windows::named_pipe::ClientOptions;

    #[tokio::test]
    async fn pipe_has_one_agent_and_reports_client_pids() {
        let path = PathBuf::from(format!(
            "{PIPE_PREFIX}leasehold-test-{}",
            std::process::id()
        ));
        let mut listener = AgentListener::bind(&path, None).unwrap();
        assert!(AgentListener::bind(&path, None).is_err());

        for _ in 0..2 {
            let _client = ClientOptions::new().open(&path).unwrap();
            let accepted = listener.accept().await.unwrap();
            assert_eq!(accepted.process.pid, Some(std::process::id() as i32));
        }
    }

    #[test]
    fn file_path_is_rejected() {
        let error = AgentListener::bind(Path::new(r"C:\agent.sock"), None)
            .err()
            .unwrap();
        assert!(error.to_string().contains(PIPE_PREFIX), "{error}");
    }
}

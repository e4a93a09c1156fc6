//! The Unix socket of an agent.

use crate::os;
use crate::os::peer::{ClientConnection, ClientProcess};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::{UnixListener as StdListener, UnixStream as StdStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tokio::net::UnixListener;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

/// True if a client passes a listening socket to its own agent. Otherwise it names one in `--socket`.
pub const IS_INHERITED: bool = true;

const DEFAULT_MODE: u32 = 0o600;

/// The connection of a client.
pub type AcceptedConnection = ClientConnection<OwnedReadHalf, OwnedWriteHalf>;

/// The listener that accepts the clients of an agent.
pub struct AgentListener {
    listener: UnixListener,
    /// The socket's path and inode, if this agent created it.
    file: Option<(PathBuf, u64)>,
}

impl AgentListener {
    /// Returns the standard input as a listener, if it is one.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn inherited() -> io::Result<Option<AgentListener>> {
        let socket = StdStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        // Only a listening socket gives this error: a connected one has a peer, and a pipe gives
        // another error, since it is not a socket.
        let is_listening = socket
            .peer_addr()
            .is_err_and(|error| error.kind() == ErrorKind::NotConnected);
        if !is_listening {
            return Ok(None);
        }

        let listener = StdListener::from(OwnedFd::from(socket));
        listener.set_nonblocking(true)?;
        Ok(Some(AgentListener {
            listener: UnixListener::from_std(listener)?,
            file: None,
        }))
    }

    /// Listens at `path`. Replaces the socket of an earlier agent there.
    ///
    /// # Errors
    /// Errors of the operating system, and if another kind of file is there.
    pub fn bind(path: &Path, mode: Option<u32>) -> io::Result<AgentListener> {
        if fs::symlink_metadata(path).is_ok_and(|file| !file.file_type().is_socket()) {
            return Err(io::Error::other("the file exists and is not a socket"));
        }

        // Rename the socket into place atomically, and only once its permissions are set.
        let mut temp_path = path.as_os_str().to_owned();
        temp_path.push(format!(".{}", std::process::id()));
        let listener = UnixListener::bind(&temp_path)?;

        let renamed = fs::set_permissions(
            &temp_path,
            Permissions::from_mode(mode.unwrap_or(DEFAULT_MODE)),
        )
        .and_then(|()| fs::metadata(&temp_path))
        .and_then(|file| fs::rename(&temp_path, path).map(|()| file.ino()));

        match renamed {
            Ok(inode) => Ok(AgentListener {
                listener,
                file: Some((path.into(), inode)),
            }),
            Err(error) => {
                let _ = fs::remove_file(&temp_path);
                Err(error)
            }
        }
    }

    /// Waits for the next client. Cancel safe.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub async fn accept(&mut self) -> io::Result<AcceptedConnection> {
        let (stream, peer) = loop {
            let (stream, _) = self.listener.accept().await?;
            // On macOS this fails if the client has already closed its connection.
            if let Ok(peer) = stream.peer_cred() {
                break (stream, peer);
            }
        };

        let user = rustix::process::geteuid().as_raw();
        let (input, output) = stream.into_split();
        let process = ClientProcess {
            pid: peer.pid(),
            is_client: true,
        };
        // Set to the agent's own user if the peer is neither that user nor root. A private agent
        // rejects such a client.
        let foreign_to_uid = (peer.uid() != user && peer.uid() != 0).then_some(user);

        Ok(ClientConnection {
            input,
            output,
            process,
            foreign_to_uid,
        })
    }

    /// Removes the socket and the directory that a client created for its private agent, if any.
    pub fn remove_private_dir(self) {
        let address = self.listener.local_addr().ok();
        let Some(path) = address.as_ref().and_then(|address| address.as_pathname()) else {
            return;
        };

        let _ = fs::remove_file(path);
        // This fails if the directory has other files.
        let _ = path.parent().map(fs::remove_dir);
    }
}

impl Drop for AgentListener {
    /// Removes the file, unless another agent has replaced it.
    fn drop(&mut self) {
        let Some((path, inode)) = &self.file else {
            return;
        };
        if fs::metadata(path).is_ok_and(|file| file.ino() == *inode) {
            let _ = fs::remove_file(path);
        }
    }
}

/// Restarts this command in the background, out of reach of Ctrl-C, and returns true: this process
/// must exit. The new one has no output, so the caller's output closes when the caller exits.
///
/// # Errors
/// Errors of the operating system.
#[allow(
    clippy::zombie_processes,
    reason = "this process exits at once, so init adopts the child"
)]
pub fn detach() -> io::Result<bool> {
    let args = os::command_line::original()
        .iter()
        .skip(1)
        .filter(|arg| *arg != "--detach");
    // `current_exe` gives the agent its real name in process lists, but needs /proc.
    let mut command =
        Command::new(std::env::current_exe().unwrap_or_else(|_| os::own_executable()));
    command
        .args(args)
        .env(os::DAEMON_VARIABLE, "1")
        .stdin(Stdio::inherit())
        .stdout(os::open_dev_null()?)
        .stderr(os::open_dev_null()?);

    command.process_group(0).spawn()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::runtime::Builder;

    #[test]
    fn bind_replaces_earlier_socket_but_no_other_file() {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let _guard = runtime.enter();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("agent.sock");

        let first = AgentListener::bind(&path, Some(0o660)).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o660);
        let second = AgentListener::bind(&path, None).unwrap();
        drop(first);
        assert!(
            path.exists(),
            "the first agent removed the socket of the second"
        );
        drop(second);
        assert!(!path.exists());

        fs::write(&path, "text").unwrap();
        assert!(AgentListener::bind(&path, None).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "text");
    }
}

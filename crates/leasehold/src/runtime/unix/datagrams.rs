//! Datagrams between the processes of a Unix host, through sockets in a directory.
//!
//! The SQLite engine uses them to wake a waiter in another process. Each receiver binds a socket
//! under its own name, and a sender addresses it by that name.

use rustix::fs::{AtFlags, Mode, OFlags, open, unlinkat};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Longer than any actual message.
const MAX_MESSAGE_BYTES: usize = 256;

/// A directory of named sockets.
// A socket address is limited to 107 bytes. On Linux the directory is addressed by its descriptor,
// which works for any path length. Elsewhere a path that is too long is `InvalidInput`.
#[derive(Debug)]
pub(crate) struct SocketDir {
    path: PathBuf,
    directory: Arc<OwnedFd>,
    send_socket: UnixDatagram,
}

/// A socket's directory entry, which is removed on drop.
#[derive(Debug)]
pub(crate) struct SocketName {
    directory: Arc<OwnedFd>,
    name: String,
}

#[derive(Debug)]
pub(crate) struct DatagramReceiver(UnixDatagram);

impl SocketDir {
    pub(crate) fn open(path: &Path) -> io::Result<SocketDir> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = Arc::new(open(path, flags, Mode::empty())?);
        let send_socket = UnixDatagram::unbound()?;
        send_socket.set_nonblocking(true)?;
        Ok(SocketDir {
            path: path.into(),
            directory,
            send_socket,
        })
    }

    /// Sends a message, which may get lost.
    pub(crate) fn send(&self, name: &str, message: &[u8]) {
        let sent = self.send_socket.send_to(message, self.address(name));
        // No process has the socket open: its owner was killed.
        if sent.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
            remove(&self.directory, name);
        }
    }

    pub(crate) fn bind(&self, name: &str) -> io::Result<(SocketName, DatagramReceiver)> {
        let address = self.address(name);
        remove(&self.directory, name);
        let socket = UnixDatagram::bind(&address)?;
        socket.set_nonblocking(true)?;

        // Let all users write to the socket, so that a client that runs as root gets messages from
        // the owner of the database. The directory is private, which keeps other users out. If this
        // call fails, a waiter that misses a message finds its grant at its next heartbeat.
        fs::set_permissions(&address, Permissions::from_mode(0o666)).ok();

        let name = SocketName {
            directory: Arc::clone(&self.directory),
            name: name.into(),
        };
        Ok((name, DatagramReceiver(socket)))
    }

    /// Removes a name that has outlived its socket, as after a kill.
    pub(crate) fn remove_if_dead(&self, name: &str) {
        let probe = UnixDatagram::unbound().and_then(|probe| probe.connect(self.address(name)));
        if probe.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
            remove(&self.directory, name);
        }
    }

    fn address(&self, name: &str) -> PathBuf {
        let by_descriptor =
            || PathBuf::from(format!("/proc/self/fd/{}", self.directory.as_raw_fd()));
        let directory = if cfg!(target_os = "linux") {
            by_descriptor()
        } else {
            self.path.clone()
        };
        directory.join(name)
    }
}

impl Drop for SocketName {
    fn drop(&mut self) {
        remove(&self.directory, &self.name);
    }
}

impl DatagramReceiver {
    /// Passes each message to `on_message`, until this future is dropped.
    pub(crate) async fn receive(self, on_message: impl Fn(&[u8])) {
        let Ok(socket) = tokio::net::UnixDatagram::from_std(self.0) else {
            return;
        };

        let mut buffer = [0; MAX_MESSAGE_BYTES];
        loop {
            if let Ok(bytes) = socket.recv(&mut buffer).await {
                on_message(&buffer[..bytes]);
            }
        }
    }
}

fn remove(directory: &OwnedFd, name: &str) {
    // The socket may already be gone.
    unlinkat(directory, name, AtFlags::empty()).ok();
}

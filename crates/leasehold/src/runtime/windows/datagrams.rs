//! Datagrams between the processes of a Windows host, over UDP on the loopback interface.
//!
//! Any user can send to such a port. So each socket has a file with its port and a secret, and only
//! accepts messages that begin with this secret.
//!
//! The SQLite engine uses them to wake a waiter in another process.
//!
//! Windows has no Unix datagram sockets, and a named pipe would need a connection for each message.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, UdpSocket};
use std::os::windows::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use windows_sys::Win32::Storage::FileSystem::FILE_FLAG_DELETE_ON_CLOSE;

/// Longer than any actual message.
const MAX_MESSAGE_BYTES: usize = 256;

type SocketSecret = [u8; 16];

/// A directory of named sockets.
#[derive(Debug)]
pub(crate) struct SocketDir {
    path: PathBuf,
    send_socket: UdpSocket,
}

/// A socket's directory entry, which the system removes on drop or when the process is killed.
#[derive(Debug)]
pub(crate) struct SocketName {
    _file: File,
}

#[derive(Debug)]
pub(crate) struct DatagramReceiver {
    socket: UdpSocket,
    secret: SocketSecret,
}

impl SocketDir {
    pub(crate) fn open(path: &Path) -> io::Result<SocketDir> {
        Ok(SocketDir {
            path: path.into(),
            send_socket: bind_loopback()?,
        })
    }

    /// Sends a message, which may get lost.
    pub(crate) fn send(&self, name: &str, message: &[u8]) {
        let Ok(content) = fs::read(self.path.join(name)) else {
            return;
        };
        let Some((port, secret)) = content.split_first_chunk() else {
            return;
        };

        let address = (Ipv4Addr::LOCALHOST, u16::from_be_bytes(*port));
        self.send_socket
            .send_to(&[secret, message].concat(), address)
            .ok();
    }

    pub(crate) fn bind(&self, name: &str) -> io::Result<(SocketName, DatagramReceiver)> {
        let socket = bind_loopback()?;
        let mut secret = SocketSecret::default();
        let path = self.path.join(name);
        getrandom::fill(&mut secret).expect("the operating system has a random source");

        let mut options = File::options();
        options
            .write(true)
            .create(true)
            .truncate(true)
            .custom_flags(FILE_FLAG_DELETE_ON_CLOSE);
        let mut file = options.open(path)?;
        file.write_all(&[&socket.local_addr()?.port().to_be_bytes()[..], &secret].concat())?;

        Ok((
            SocketName { _file: file },
            DatagramReceiver { socket, secret },
        ))
    }

    /// Does nothing: only a power loss leaves a name without a socket, and that is harmless.
    pub(crate) fn remove_if_dead(&self, _name: &str) {}
}

impl DatagramReceiver {
    /// Passes each message to `on_message`, until this future is dropped.
    pub(crate) async fn receive(self, on_message: impl Fn(&[u8])) {
        let Ok(socket) = tokio::net::UdpSocket::from_std(self.socket) else {
            return;
        };

        let mut buffer = [0; MAX_MESSAGE_BYTES];
        loop {
            let Ok(bytes) = socket.recv(&mut buffer).await else {
                continue;
            };
            if let Some(message) = buffer[..bytes].strip_prefix(&self.secret) {
                on_message(message);
            }
        }
    }
}

fn bind_loopback() -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc::unbounded_channel;

    #[tokio::test]
    async fn socket_requires_secret_and_removes_name_on_drop() {
        let temp_dir = tempfile::tempdir().unwrap();
        let folder = SocketDir::open(temp_dir.path()).unwrap();
        let (name, datagrams) = folder.bind("a").unwrap();
        let address = datagrams.socket.local_addr().unwrap();
        let (sender, mut arrived) = unbounded_channel();
        tokio::spawn(datagrams.receive(move |message| sender.send(message.to_vec()).unwrap()));

        folder
            .send_socket
            .send_to(b"a message without the secret", address)
            .unwrap();
        folder.send("a", b"by name");

        assert_eq!(arrived.recv().await.unwrap(), b"by name");
        drop(name);
        assert!(!temp_dir.path().join("a").exists());
    }
}

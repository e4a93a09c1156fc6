//! Starts processes that run a hidden command of this program.
//! Both sides have a socket, on which each message is one line of JSON.

use crate::os;
use rustix::io::{FdFlags, fcntl_setfd};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ffi::OsStr;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream as StdStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use tokio::net::UnixStream;

/// Starts the hidden command `name`, and sends it `setup`. `complete` adds to the command.
///
/// # Errors
/// Errors of the operating system, if it refuses a process or a socket.
pub fn start(
    name: &str,
    setup: &impl Serialize,
    complete: impl FnOnce(&mut Command),
) -> io::Result<(Child, UnixStream)> {
    let (mut ours, its) = StdStream::pair()?;
    // No other process is started meanwhile that could inherit the descriptor. The new process
    // closes it to its own children.
    fcntl_setfd(&its, FdFlags::empty())?;
    let mut command = Command::new(os::own_program());
    command.arg0("leasehold").arg(name).arg(its.as_raw_fd().to_string());
    complete(&mut command);
    let process = command.spawn()?;
    drop(its);
    ours.write_all(&line(setup))?;
    ours.set_nonblocking(true)?;
    Ok((process, UnixStream::from_std(ours)?))
}

/// Returns the socket to the parent process, from the first argument of the hidden command.
///
/// # Errors
/// Errors of the operating system, if there is no such socket.
pub fn parent(fd: &OsStr) -> io::Result<StdStream> {
    let fd = fd.to_str().and_then(|fd| fd.parse().ok()).ok_or(ErrorKind::InvalidInput)?;
    os::inherited(fd).map(StdStream::from)
}

/// Returns a message as a line.
pub fn line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("texts and numbers always serialise");
    line.push(b'\n');
    line
}

/// Takes the next message out of the bytes that have arrived. Skips lines that are none.
pub fn next<T: DeserializeOwned>(received: &mut Vec<u8>) -> Option<T> {
    while let Some(end) = received.iter().position(|byte| *byte == b'\n') {
        let line: Vec<u8> = received.drain(..=end).collect();
        if let Ok(message) = serde_json::from_slice(&line) {
            return Some(message);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_read_in_order_and_a_part_of_one_is_kept() {
        let mut received =
            [line(&"a\nb"), b"no JSON\n".to_vec(), line(&"c"), b"\"d".to_vec()].concat();
        assert_eq!(next::<String>(&mut received).as_deref(), Some("a\nb"));
        assert_eq!(next::<String>(&mut received).as_deref(), Some("c"));
        assert_eq!(next::<String>(&mut received), None);
        received.extend(b"\"\n");
        assert_eq!(next::<String>(&mut received).as_deref(), Some("d"));
    }
}

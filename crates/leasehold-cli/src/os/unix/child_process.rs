//! Starts processes that run a hidden command of this program.
//! Both sides have a socket, on which each message is one line of JSON.

use crate::os;
use crate::os::json_lines::line;
use rustix::io::{FdFlags, fcntl_setfd};
use serde::Serialize;
use std::ffi::OsStr;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream as StdStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};

/// The connection between a process and its child. It blocks.
pub type ProcessLink = StdStream;

/// Starts the hidden command `name` in a process group of its own, and sends it `setup`. `complete`
/// adds to the command.
///
/// # Errors
/// Errors of the operating system, if it refuses a process or a socket.
pub fn start_apart(
    name: &str,
    setup: &impl Serialize,
    complete: impl FnOnce(&mut Command),
) -> io::Result<(Child, ProcessLink)> {
    let (process, socket) = start(name, setup, |command| complete(command.process_group(0)))?;
    let socket = socket.into_std()?;
    socket.set_nonblocking(false)?;
    Ok((process, socket))
}

/// Starts the hidden command `name`, and sends it `setup`. `complete` adds to the command.
///
/// # Errors
/// Errors of the operating system, if it refuses a process or a socket.
pub fn start(
    name: &str,
    setup: &impl Serialize,
    complete: impl FnOnce(&mut Command),
) -> io::Result<(Child, UnixStream)> {
    catch_child_exits()?;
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
pub fn parent(fd: &OsStr) -> io::Result<ProcessLink> {
    let fd = fd.to_str().and_then(|fd| fd.parse().ok()).ok_or(ErrorKind::InvalidInput)?;
    os::inherited(fd).map(StdStream::from)
}

/// Makes the system report the end of children, even if this process inherited an ignored SIGCHLD:
/// then the system would reap them unseen.
fn catch_child_exits() -> io::Result<()> {
    // The handler stays when the stream is dropped.
    signal(SignalKind::child()).map(drop)
}

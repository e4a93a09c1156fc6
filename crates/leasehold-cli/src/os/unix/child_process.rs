//! Starts hidden subcommands of the CLI, connected by a socket that carries lines of JSON.

use crate::os;
use crate::os::json_lines::encode;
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

/// The blocking connection between a process and its child.
pub type ProcessLink = StdStream;

/// Starts the hidden subcommand `name` in a new process group, and sends it `setup`.
///
/// # Errors
/// Fails if the process or its socket cannot be created.
pub fn start_in_new_group(
    name: &str,
    setup: &impl Serialize,
    configure: impl FnOnce(&mut Command),
) -> io::Result<(Child, ProcessLink)> {
    let (process, socket) = start(name, setup, |command| configure(command.process_group(0)))?;
    let socket = socket.into_std()?;
    socket.set_nonblocking(false)?;
    Ok((process, socket))
}

/// Starts the hidden subcommand `name`, and sends it `setup`.
///
/// # Errors
/// Fails if the process or its socket cannot be created.
pub fn start(
    name: &str,
    setup: &impl Serialize,
    configure: impl FnOnce(&mut Command),
) -> io::Result<(Child, UnixStream)> {
    catch_child_exits()?;

    let (mut ours, child_end) = StdStream::pair()?;
    // No other process is spawned meanwhile that could inherit it. The child sets CLOEXEC again.
    fcntl_setfd(&child_end, FdFlags::empty())?;

    let mut command = Command::new(os::own_executable());
    command
        .arg0("leasehold")
        .arg(name)
        .arg(child_end.as_raw_fd().to_string());
    configure(&mut command);
    let process = command.spawn()?;

    // With our copy of the child's end open, the socket would not close when the child dies.
    drop(child_end);
    ours.write_all(&encode(setup))?;
    ours.set_nonblocking(true)?;
    Ok((process, UnixStream::from_std(ours)?))
}

/// Returns the socket to the parent process, from the first argument of the hidden subcommand.
///
/// # Errors
/// Fails if there is no such socket.
pub fn parent_link(fd: &OsStr) -> io::Result<ProcessLink> {
    let fd = fd
        .to_str()
        .and_then(|fd| fd.parse().ok())
        .ok_or(ErrorKind::InvalidInput)?;
    os::take_inherited_fd(fd).map(StdStream::from)
}

/// Handles SIGCHLD. If it was inherited as ignored, the kernel would reap children silently.
fn catch_child_exits() -> io::Result<()> {
    // The handler stays when the stream is dropped.
    signal(SignalKind::child()).map(drop)
}

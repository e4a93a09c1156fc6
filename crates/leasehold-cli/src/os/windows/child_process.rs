//! Starts hidden subcommands of the CLI, connected by two pipes that carry lines of JSON.

use super::{check_bool, own_handle};
use crate::os::json_lines::encode;
use serde::Serialize;
use std::ffi::OsStr;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read, Write};
use std::os::windows::io::{AsRawHandle, OwnedHandle, RawHandle};
use std::os::windows::process::CommandExt;
use std::process::{Child, Command};
use windows_sys::Win32::Foundation::{HANDLE_FLAG_INHERIT, SetHandleInformation};
use windows_sys::Win32::System::Console::GetConsoleProcessList;
use windows_sys::Win32::System::Threading::{CREATE_NEW_PROCESS_GROUP, CREATE_NO_WINDOW};

/// The blocking connection between a process and its child.
#[derive(Debug)]
pub struct ProcessLink {
    /// Reaches EOF when the other process exits.
    pub input: PipeReader,
    /// Leads to the other process.
    pub output: PipeWriter,
}

impl Read for ProcessLink {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.input.read(buffer)
    }
}

impl Write for ProcessLink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts the hidden subcommand `name` in a new process group, and sends it `setup`.
///
/// # Errors
/// Fails if the process or a pipe cannot be created.
pub fn start_in_new_group(
    name: &str,
    setup: &impl Serialize,
    configure: impl FnOnce(&mut Command),
) -> io::Result<(Child, ProcessLink)> {
    let (process, mut link) = spawn_in_new_group(name, configure)?;
    link.write_all(&encode(setup))?;
    Ok((process, link))
}

/// Like [`start_in_new_group`], but sends no setup.
///
/// # Errors
/// Fails if the process or a pipe cannot be created.
pub fn spawn_in_new_group(
    name: &str,
    configure: impl FnOnce(&mut Command),
) -> io::Result<(Child, ProcessLink)> {
    let (input, child_out) = io::pipe()?;
    let (child_in, output) = io::pipe()?;

    // No other process is spawned meanwhile that could inherit them. The child clears the flag.
    let handles = [child_in.as_raw_handle(), child_out.as_raw_handle()];
    handles
        .into_iter()
        .try_for_each(|handle| set_inherited(handle, true))?;

    let mut command = Command::new(std::env::current_exe()?);
    command
        .arg(name)
        .arg(format!("{},{}", handles[0] as usize, handles[1] as usize));
    // The child of a process without a console would open a window.
    let window = if has_console() { 0 } else { CREATE_NO_WINDOW };
    command.creation_flags(CREATE_NEW_PROCESS_GROUP | window);
    configure(&mut command);

    Ok((command.spawn()?, ProcessLink { input, output }))
}

/// Returns the link to the parent process, from the first argument of the hidden subcommand.
///
/// # Errors
/// Fails if there are no such pipes.
pub fn parent_link(handles: &OsStr) -> io::Result<ProcessLink> {
    let pair = handles.to_str().and_then(|text| text.split_once(','));
    let (input, output) = pair
        .filter(|(a, b)| a != b)
        .ok_or(ErrorKind::InvalidInput)?;
    Ok(ProcessLink {
        input: take_inherited(input)?.into(),
        output: take_inherited(output)?.into(),
    })
}

fn take_inherited(number: &str) -> io::Result<OwnedHandle> {
    let handle = number
        .parse::<usize>()
        .map_err(|_| ErrorKind::InvalidInput)? as RawHandle;
    set_inherited(handle, false)?;
    // SAFETY: the handle is open, and by the protocol of the hidden subcommand nothing else in this
    // process owns it.
    unsafe { own_handle(handle) }
}

fn set_inherited(handle: RawHandle, is_inherited: bool) -> io::Result<()> {
    let flags = if is_inherited { HANDLE_FLAG_INHERIT } else { 0 };
    // SAFETY: the call changes one flag, and fails if there is no such handle.
    check_bool(unsafe { SetHandleInformation(handle, HANDLE_FLAG_INHERIT, flags) })
}

fn has_console() -> bool {
    // SAFETY: the buffer has room for one id.
    unsafe { GetConsoleProcessList(&mut 0, 1) > 0 }
}

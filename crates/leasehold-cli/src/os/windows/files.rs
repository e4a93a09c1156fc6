//! Output files on Windows.

use std::fs::File;
use std::io;
use std::os::windows::io::{AsHandle, AsRawHandle};
use std::path::Path;
use windows_sys::Win32::Storage::FileSystem::{FILE_TYPE_PIPE, GetFileType};

/// Opens a target that must not be replaced: our stdout, a pipe or a device; else `None`.
pub fn open_stream(file: &Path) -> Option<io::Result<File>> {
    if file == Path::new("-") {
        return Some(
            io::stdout()
                .as_handle()
                .try_clone_to_owned()
                .map(File::from),
        );
    }

    // `NUL` becomes `\\.\NUL`.
    let is_device = std::path::absolute(file)
        .ok()?
        .to_string_lossy()
        .starts_with(r"\\.\");
    is_device.then(|| File::options().write(true).open(file))
}

/// Creates a file that does not exist. It inherits the access permissions of its directory.
///
/// # Errors
/// Errors of the operating system.
pub fn create(file: &Path, _mode: Option<u32>) -> io::Result<File> {
    File::create_new(file)
}

/// Returns true if another process reads the standard output.
pub fn is_output_piped() -> bool {
    // SAFETY: the call only inspects the handle, and fails if there is none.
    unsafe { GetFileType(io::stdout().as_raw_handle()) == FILE_TYPE_PIPE }
}

/// Returns `None`, since only the reader of a pipe can tell how many bytes it has not read.
pub fn unread_stderr_bytes() -> Option<u64> {
    None
}

//! Atomic writes of the files that the user asks for.

use crate::os::files;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

/// Replaces `file` with `text` atomically, following symlinks. `mode` applies even if the umask is
/// stricter. A pipe, a device, or this process's own output is written to instead of replaced.
///
/// # Errors
/// Errors of the operating system.
pub fn write_file(file: &Path, text: &[u8], mode: Option<u32>) -> io::Result<()> {
    if let Some(stream) = files::open_stream(file) {
        return stream?.write_all(text);
    }

    // A link to a file that does not exist yet is followed, too.
    let resolved = fs::canonicalize(file)
        .or_else(|_| fs::read_link(file).map(|target| file.with_file_name(target)));
    let file = resolved.as_deref().unwrap_or(file);

    // The temporary file is in the same directory, since a rename cannot cross file systems.
    let name = file
        .file_name()
        .ok_or(io::ErrorKind::InvalidInput)?
        .to_string_lossy();
    let temp = file.with_file_name(format!(".{name}.{}", std::process::id()));
    // A killed process or another program may have left this path behind. Never write through it.
    let _ = fs::remove_file(&temp);

    let written = files::create(&temp, mode).and_then(|mut out| out.write_all(text));
    let written = written.and_then(|()| fs::rename(&temp, file));
    if written.is_err() {
        let _ = fs::remove_file(&temp);
    }
    written
}

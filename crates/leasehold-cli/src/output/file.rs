//! Atomic writes of the files that the user asks for.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Writes `text` to `file` in one step: a reader sees either the whole text or the file before.
/// `mode` applies even if the umask is stricter. A link is followed. A target that is not a regular
/// file (a pipe, a device), and the file that has the output of this process, are written to, never
/// replaced.
///
/// # Errors
/// Errors of the operating system.
pub fn write_file(file: &Path, text: &[u8], mode: Option<u32>) -> io::Result<()> {
    // Many programs name their output so.
    let file = if file == Path::new("-") { Path::new("/dev/stdout") } else { file };
    if let Ok(found) = fs::metadata(file) {
        // `/dev/stdout` may be a log, with all that the command has printed.
        if let Some(mut output) = output_to(&found) {
            return output.write_all(text);
        }
        if !found.is_file() {
            // A pipe without a reader is an error, not a wait.
            return fs::OpenOptions::new()
                .write(true)
                .custom_flags(libc::O_NONBLOCK)
                .open(file)?
                .write_all(text);
        }
    }
    // A link to a file that does not exist yet is followed, too.
    let linked =
        fs::canonicalize(file).or_else(|_| fs::read_link(file).map(|to| file.with_file_name(to)));
    let file = linked.as_deref().unwrap_or(file);
    let name = file.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_string_lossy();
    let draft = file.with_file_name(format!(".{name}.{}", std::process::id()));
    // A killed process or another program may have left this file. It is never written through.
    let _ = fs::remove_file(&draft);
    let written = write_new(&draft, text, mode).and_then(|()| fs::rename(&draft, file));
    if written.is_err() {
        let _ = fs::remove_file(&draft);
    }
    written
}

/// Returns the output of this process that goes to the file with this metadata, if there is one.
fn output_to(found: &fs::Metadata) -> Option<fs::File> {
    let outputs = [rustix::stdio::stdout(), rustix::stdio::stderr()];
    let files = outputs.into_iter().filter_map(|output| output.try_clone_to_owned().ok());
    files.map(fs::File::from).find(|output| {
        output.metadata().is_ok_and(|own| (own.dev(), own.ino()) == (found.dev(), found.ino()))
    })
}

fn write_new(file: &Path, text: &[u8], mode: Option<u32>) -> io::Result<()> {
    let mut out = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode.unwrap_or(0o666))
        .open(file)?;
    if let Some(mode) = mode {
        out.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    out.write_all(text)
}

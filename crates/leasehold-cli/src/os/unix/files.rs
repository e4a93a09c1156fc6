//! Output files on Unix.

use rustix::fs::{FileType, fstat};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Opens a target that must not be replaced: our stdout or stderr, a pipe or a device; else `None`.
pub fn open_stream(file: &Path) -> Option<io::Result<File>> {
    let file = if file == Path::new("-") {
        Path::new("/dev/stdout")
    } else {
        file
    };
    let metadata = fs::metadata(file).ok()?;

    // Fail instead of blocking on a pipe without a reader.
    let open = || {
        File::options()
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(file)
    };

    // `/dev/stdout` may lead to a regular file that holds the command's output. Replacing that
    // would lose the output, so write through our own descriptor.
    matching_output(&metadata)
        .map(Ok)
        .or_else(|| (!metadata.is_file()).then(open))
}

/// Returns our stdout or stderr if it is the file with this metadata.
fn matching_output(metadata: &Metadata) -> Option<File> {
    let outputs = [rustix::stdio::stdout(), rustix::stdio::stderr()];
    let files = outputs
        .into_iter()
        .filter_map(|output| output.try_clone_to_owned().ok());
    files.map(File::from).find(|output| {
        output
            .metadata()
            .is_ok_and(|own| (own.dev(), own.ino()) == (metadata.dev(), metadata.ino()))
    })
}

/// Creates a file that does not exist. `mode` applies even if the umask is stricter.
///
/// # Errors
/// Errors of the operating system.
pub fn create(file: &Path, mode: Option<u32>) -> io::Result<File> {
    let created = File::options()
        .write(true)
        .create_new(true)
        .mode(mode.unwrap_or(0o666))
        .open(file)?;

    if let Some(mode) = mode {
        created.set_permissions(Permissions::from_mode(mode))?;
    }
    Ok(created)
}

/// Returns true if another process reads the standard output.
pub fn is_output_piped() -> bool {
    let kind = fstat(rustix::stdio::stdout()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::Socket))
}

/// Returns how many bytes in the pipe of stderr its reader has not read; `None` if that is unknown.
pub fn unread_stderr_bytes() -> Option<u64> {
    rustix::io::ioctl_fionread(rustix::stdio::stderr()).ok()
}

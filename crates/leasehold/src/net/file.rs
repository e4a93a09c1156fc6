//! Reads the small files that configure a connection.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Far more than a bundle of certificates or a kubeconfig has.
const LARGEST: u64 = 32 << 20;

/// Reads a file. A device such as `/dev/zero` never ends, so the size is limited.
///
/// # Errors
/// Those of the operating system, and one for a file that is too large.
pub(crate) fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    if File::open(path)?.take(LARGEST + 1).read_to_end(&mut content)? as u64 > LARGEST {
        return Err(io::Error::other("it is larger than 32 MiB"));
    }
    Ok(content)
}

/// Reads a file as text.
///
/// # Errors
/// Those of [`read`].
pub(crate) fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&read(path)?).into_owned())
}

//! Reads user-supplied text files, in the encodings that editors and shells produce.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Take};
use std::path::Path;

/// Far larger than any certificate bundle or kubeconfig.
const MAX_MIB: u64 = 32;

/// Opens a text file, and returns it as UTF-8 without a byte order mark. It may be in UTF-16, which
/// Windows PowerShell writes.
///
/// # Errors
/// Those of the operating system, and one for broken UTF-16. A device such as `/dev/zero` never
/// ends, so reading more than `max_mib` MiB is an error too.
pub fn open_text(path: &Path, max_mib: u64) -> io::Result<Box<dyn BufRead>> {
    let file = File::open(path)?.take((max_mib << 20) + 1);
    let mut reader = BufReader::new(LimitedReader { file, max_mib });

    // UTF-16 starts with a byte order mark, or else with ASCII characters whose other byte is zero.
    let decode_unit = match reader.fill_buf()? {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, 1..=0x7f, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, 0, 1..=0x7f, ..] => u16::from_be_bytes,
        start => {
            let bom_len = if start.starts_with("\u{feff}".as_bytes()) {
                3
            } else {
                0
            };
            reader.consume(bom_len);
            return Ok(Box::new(reader));
        }
    };

    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    let (pairs, rest) = bytes.as_chunks();
    let units: Vec<u16> = pairs.iter().copied().map(decode_unit).collect();
    let text = if rest.is_empty() {
        String::from_utf16(&units).ok()
    } else {
        None
    };
    let text = text.ok_or_else(|| io::Error::other("it is not UTF-8 or UTF-16"))?;

    Ok(Box::new(Cursor::new(
        text.trim_start_matches('\u{feff}').to_owned(),
    )))
}

/// A file that fails once it has exceeded its limit.
struct LimitedReader {
    file: Take<File>,
    max_mib: u64,
}

impl Read for LimitedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        if self.file.limit() == 0 {
            return Err(io::Error::other(format!(
                "it is larger than {} MiB",
                self.max_mib
            )));
        }
        Ok(count)
    }
}

/// Reads a file that configures a connection.
pub(crate) fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    open_text(path.as_ref(), MAX_MIB)?.read_to_end(&mut content)?;
    Ok(content)
}

/// Like [`read`], but returns a string.
pub(crate) fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&read(path)?).into_owned())
}

//! Reads user-supplied text files, in the encodings that editors and shells produce.

use encoding_rs_io::DecodeReaderBytesBuilder;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Take};
use std::path::Path;

/// Far larger than any certificate bundle or kubeconfig.
const MAX_MIB: u64 = 32;

/// Opens a text file, and returns it as UTF-8 without a byte order mark. With that mark, it may be in
/// UTF-16, which Windows PowerShell writes.
///
/// # Errors
/// Those of the operating system. A read also fails at a NUL character, and beyond `max_mib` MiB.
pub fn open_text(path: &Path, max_mib: u64) -> io::Result<Box<dyn BufRead>> {
    let text = TextOnly(open(path, max_mib)?);
    Ok(Box::new(BufReader::new(text)))
}

fn open(path: &Path, max_mib: u64) -> io::Result<impl Read + use<>> {
    let decoded = DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(File::open(path)?);

    let content = decoded.take((max_mib << 20) + 1);
    Ok(Limited { content, max_mib })
}

/// Fails once its content has exceeded the limit.
struct Limited<R> {
    content: Take<R>,
    max_mib: u64,
}

impl<R: Read> Read for Limited<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(buffer)?;

        if self.content.limit() == 0 {
            let message = format!("it is larger than {} MiB", self.max_mib);
            return Err(io::Error::other(message));
        }
        Ok(count)
    }
}

/// Fails once its content turns out not to be text.
struct TextOnly<R>(R);

impl<R: Read> Read for TextOnly<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;

        if buffer[..count].contains(&0) {
            let message = "it is not text: save it as UTF-8, or as UTF-16 with a byte order mark";
            return Err(io::Error::other(message));
        }
        Ok(count)
    }
}

/// Reads a certificate or a key, which may also be binary.
pub(crate) fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    open(path.as_ref(), MAX_MIB)?.read_to_end(&mut content)?;
    Ok(content)
}

/// Reads a text file that configures a connection.
pub(crate) fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    let mut content = Vec::new();
    open_text(path.as_ref(), MAX_MIB)?.read_to_end(&mut content)?;
    Ok(String::from_utf8_lossy(&content).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const TEXT: &str = "größe = 锁\r\nsecond line\n";

    fn read_bytes(bytes: &[u8]) -> io::Result<String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), bytes).unwrap();

        io::read_to_string(open_text(file.path(), 1)?)
    }

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        let marked = format!("\u{feff}{TEXT}");

        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(read_bytes(&bytes).unwrap(), TEXT, "{bytes:?}");
        }
    }

    #[test]
    fn short_files_are_read_whole() {
        for text in ["", "a", "ab", "abc"] {
            assert_eq!(read_bytes(text.as_bytes()).unwrap(), text);
        }
    }

    #[test]
    fn binary_file_and_unmarked_utf16_are_rejected() {
        for bytes in [b"\x7fELF\x02\x00".to_vec(), utf16(TEXT, u16::to_le_bytes)] {
            let error = read_bytes(&bytes).unwrap_err().to_string();

            assert!(error.starts_with("it is not text"), "{error}");
        }
    }

    #[test]
    fn file_may_reach_its_limit_but_not_exceed_it() {
        let mut bytes = vec![b'a'; 1 << 20];
        assert_eq!(read_bytes(&bytes).unwrap().len(), bytes.len());

        bytes.push(b'a');
        let error = read_bytes(&bytes).unwrap_err();

        assert_eq!(error.to_string(), "it is larger than 1 MiB");
    }
}

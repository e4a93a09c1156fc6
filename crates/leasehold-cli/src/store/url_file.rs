//! The file of `--url-file`, which is read again for each new connection: its password may change.

use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use leasehold::url::{Url, clean_url};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Global, since a process has at most one URL file.
static STATE: Mutex<UrlFileState> = Mutex::new(UrlFileState {
    first: None,
    last_good: None,
    problem: None,
});

struct UrlFileState {
    /// The text that the first read returned. A pipe cannot be read a second time.
    first: Option<String>,
    /// The latest URL that differed from the first only in its credentials.
    last_good: Option<String>,
    /// The problem reported last, so that reconnect attempts do not repeat it.
    problem: Option<String>,
}

fn state() -> MutexGuard<'static, UrlFileState> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the URL as written in the file when this process first read it. It names the store.
///
/// # Errors
/// Bad usage, if the file has no URL.
pub fn first_url(file: &Path) -> Result<String, Fault> {
    let mut state = state();
    if let Some(url) = &state.first {
        return Ok(url.clone());
    }

    let to_fault = |reason| Fault::usage(format!("--url-file {}: {reason}", file.display()));
    let text = read_text(file).map_err(to_fault)?;
    parse_url(&text).map_err(to_fault)?;
    Ok(state.first.insert(text).clone())
}

/// Returns a path by which any process can reread the file; `None` for a pipe or a descriptor.
pub fn reusable_path(file: &Path) -> Option<PathBuf> {
    let is_descriptor = ["/dev/stdin", "/dev/fd", "/proc/self"]
        .iter()
        .any(|dir| file.starts_with(dir));
    // Not the canonical path: Kubernetes updates a secret by replacing a symbolic link.
    let path = std::path::absolute(file)
        .ok()
        .filter(|file| file.is_file() && !is_descriptor);
    // The keeper gets the path as JSON, so it must be valid UTF-8.
    path.filter(|path| path.to_str().is_some())
}

/// Returns the URL in the file if only its credentials differ from `first`. Otherwise warns, and
/// returns the last such URL.
pub fn current_url(file: &Path, first: &str) -> String {
    let result = read_url(file)
        .map_err(|error| error.to_string())
        .and_then(|url| {
            let is_same = Url::parse(&url)
                .credentials_for(&Url::parse(first))
                .is_some();
            let reason = "it now names another store or other options, which need a restart";
            if is_same {
                Ok(url)
            } else {
                Err(reason.to_owned())
            }
        });

    let mut state = state();
    match result {
        Ok(url) => {
            state.last_good = Some(url);
            state.problem = None;
        }
        Err(problem) if state.problem.as_ref() != Some(&problem) => {
            let file = file.display();
            print_message(format_args!(
                "warning: --url-file {file}: {problem}; keeping the last good URL"
            ));
            state.problem = Some(problem);
        }
        Err(_) => {}
    }

    state.last_good.clone().unwrap_or_else(|| first.to_owned())
}

fn read_url(file: &Path) -> Result<String, String> {
    parse_url(&read_text(file)?)
}

/// Reads the first line, or all lines of a libpq string: a later one may name the database.
fn read_text(file: &Path) -> Result<String, String> {
    let mut reader = leasehold::open_text(file, 1).map_err(|error| error.to_string())?;
    let mut text = Vec::new();
    reader
        .read_until(b'\n', &mut text)
        .map_err(|error| error.to_string())?;

    if starts_with_keyword(&String::from_utf8_lossy(&text)) {
        reader
            .read_to_end(&mut text)
            .map_err(|error| error.to_string())?;
    }

    String::from_utf8(text).map_err(|_| "it is not UTF-8".to_owned())
}

fn parse_url(text: &str) -> Result<String, String> {
    let url = clean_url(text).map_err(|error| error.to_string())?;
    if url.is_empty() {
        return Err("its first line is empty".into());
    }
    Ok(url)
}

/// True if the line starts like a libpq string, such as `host=db`. No URL does.
fn starts_with_keyword(line: &str) -> bool {
    let Some((keyword, _)) = line.split_once('=') else {
        return false;
    };
    let keyword = keyword.trim_matches(|c: char| !c.is_ascii_graphic());
    keyword.chars().all(|c| c.is_ascii_lowercase() || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libpq_string_is_read_whole_and_url_to_end_of_line() {
        let file = tempfile::NamedTempFile::new().unwrap();

        for (text, url) in [
            (
                "host=h port=1 user=u\ndbname=app\n",
                "postgres://u@h:1/app?sslmode=prefer",
            ),
            (
                "\u{feff}host = h\r\n\r\nport=1\r\ndbname=app",
                "postgres://h:1/app?sslmode=prefer",
            ),
            (
                "postgres://h/d?user=u\ndbname=app\n",
                "postgres://h/d?user=u",
            ),
        ] {
            std::fs::write(file.path(), text).unwrap();

            assert_eq!(read_url(file.path()).unwrap(), url);
        }
    }

    #[test]
    fn utf16_file_from_powershell_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}redis://h/0?prefix=größe\r\nsecond line\r\n";
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = text.encode_utf16().flat_map(to_bytes).collect();
            std::fs::write(file.path(), &bytes).unwrap();
            assert_eq!(read_url(file.path()).unwrap(), "redis://h/0?prefix=größe");

            std::fs::write(file.path(), &bytes[..bytes.len() - 1]).unwrap();
            assert_eq!(
                read_url(file.path()).unwrap_err(),
                "it is not UTF-8 or UTF-16"
            );
        }
    }
}

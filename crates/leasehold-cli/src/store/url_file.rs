//! The file of `--url-file`, which is read again for each new connection: its password may change.

use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use leasehold::url::Url;
use std::io::{BufRead, Read};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Global, since a process has at most one URL file.
static STATE: Mutex<UrlFileState> = Mutex::new(UrlFileState {
    first: None,
    last_good: None,
    problem: None,
});

struct UrlFileState {
    /// The URL that the first read returned. A pipe cannot be read a second time.
    first: Option<Url>,
    /// The latest URL that differed from the first only in its credentials.
    last_good: Option<Url>,
    /// The problem reported last, so that reconnect attempts do not repeat it.
    problem: Option<String>,
}

fn state() -> MutexGuard<'static, UrlFileState> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the URL that was in the file when this process first read it. It names the store.
///
/// # Errors
/// Bad usage, if the file has no URL.
pub fn first_url(file: &Path) -> Result<Url, Fault> {
    let mut state = state();
    if let Some(url) = &state.first {
        return Ok(url.clone());
    }

    let to_fault = |reason| Fault::usage(format!("--url-file {}: {reason}", file.display()));
    let url = read_url(file).map_err(to_fault)?;
    Ok(state.first.insert(url).clone())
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
pub fn current_url(file: &Path, first: &Url) -> Url {
    let result = read_url(file).and_then(|url| match url.credentials_for(first) {
        Some(_) => Ok(url),
        None => Err("it now names another store or other options, which need a restart".into()),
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

    state.last_good.clone().unwrap_or_else(|| first.clone())
}

fn read_url(file: &Path) -> Result<Url, String> {
    let text = read_text(file)?;
    if text.trim().is_empty() {
        return Err("its first line is empty".into());
    }

    let url = super::parse_url(&text).map_err(|error| error.to_string())?;
    if ends_with_stray_semicolon(&text, &url) {
        return Err("the URL ends with ;, which is read as a part of it: first stop all clients that have used it, since the URL without it may select other locks; then remove it, or write a URL with %3B".into());
    }
    Ok(url)
}

/// A `;` at the end is left over from code or from a SQL prompt, unless it ends a password.
fn ends_with_stray_semicolon(text: &str, url: &Url) -> bool {
    let Some(rest) = text.trim_end().strip_suffix(';') else {
        return false;
    };
    let differs_in_login =
        |other: Url| other.text() != url.text() && other.credentials_for(url).is_some();
    !Url::parse(rest).is_ok_and(differs_in_login)
}

/// Reads the first line, or all lines of a libpq string: a later one may name the database.
fn read_text(file: &Path) -> Result<String, String> {
    let mut reader = leasehold::internal::open_text(file, 1).map_err(|error| error.to_string())?;
    let mut text = Vec::new();
    reader
        .read_until(b'\n', &mut text)
        .map_err(|error| error.to_string())?;

    let first_line = String::from_utf8_lossy(&text).into_owned();
    let is_env_file = if is_blank_or_comment(&first_line) && file.is_file() {
        let mut lines = reader.by_ref().lines().map_while(Result::ok);
        lines.any(|line| sets_variable(&line))
    } else {
        sets_variable(&first_line)
    };
    if is_env_file {
        return Err("it is a .env file, but must contain only the URL: load that file into the environment to set LEASEHOLD_URL, or write the URL into a file of its own".into());
    }

    if starts_with_keyword(&first_line) {
        reader
            .read_to_end(&mut text)
            .map_err(|error| error.to_string())?;
    }

    // A damaged character would select another prefix, or be a wrong password.
    let text = String::from_utf8_lossy(&text);
    if text.contains(char::REPLACEMENT_CHARACTER) {
        return Err("it is not UTF-8 or UTF-16".to_owned());
    }
    Ok(text.into_owned())
}

fn is_blank_or_comment(line: &str) -> bool {
    let line = line.trim_start_matches(|c: char| !c.is_ascii_graphic());
    line.is_empty() || line.starts_with('#')
}

/// True for a line such as `NAME=value` or `export NAME=value`. No connection string starts like it.
fn sets_variable(line: &str) -> bool {
    let Some((name, _)) = line.split_once('=') else {
        return false;
    };
    let name = name.trim_matches(|c: char| !c.is_ascii_graphic());
    let name = name.strip_prefix("export ").unwrap_or(name).trim_start();

    name.starts_with(|c: char| c.is_ascii_uppercase())
        && name
            .chars()
            .all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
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

            assert_eq!(read_url(file.path()).unwrap().text(), url);
        }
    }

    #[test]
    fn env_file_is_named_as_the_cause() {
        let file = tempfile::NamedTempFile::new().unwrap();

        for (text, is_env_file) in [
            ("LEASEHOLD_URL=redis://:hunter2@h\n", true),
            ("DEBUG=1\nLEASEHOLD_URL=redis://:hunter2@h\n", true),
            ("\u{feff}# Settings\r\n\r\nS3_URL = \"s3://b\"\r\n", true),
            ("\nexport LEASEHOLD_URL='redis://:hunter2@h'\n", true),
            ("# The store\nredis://h\n", false),
            ("redis://h?prefix=A\nNOTE=1\n", false),
            ("REDIS://H?PREFIX=A\n", false),
            ("host=h dbname=app\n", false),
        ] {
            std::fs::write(file.path(), text).unwrap();

            let problem = read_url(file.path()).err().unwrap_or_default();

            assert_eq!(
                problem.contains(".env file"),
                is_env_file,
                "{text}: {problem}"
            );
            assert!(!problem.contains("hunter2"), "{problem}");
        }
    }

    #[test]
    fn trailing_semicolon_is_rejected_unless_in_password() {
        let file = tempfile::NamedTempFile::new().unwrap();

        for (text, is_valid) in [
            ("redis://:hunter2@h?prefix=app:;\n", false),
            ("redis://h?timeout=5;", false),
            ("postgres://u:hunter2@h/app; \r\n", false),
            ("jdbc:mysql://h/app;", false),
            ("host=h port=1\ndbname=app;\n", false),
            ("sqlite:/var/lib/locks.db;\n", false),
            ("redis://h?prefix=app:%3B\n", true),
            ("redis://h?prefix=a;b\n", true),
            ("redis://:hunter2;@h\n", true),
            ("redis://h?password=hunter2;\n", true),
            ("postgres://h/app?user=u&password=hunter2;\n", true),
            ("host=h port=1 dbname=app password=hunter2;\n", true),
            ("redis://h\nsecond line;\n", true),
        ] {
            std::fs::write(file.path(), text).unwrap();

            let problem = read_url(file.path()).err().unwrap_or_default();

            assert_eq!(problem.is_empty(), is_valid, "{text}: {problem}");
            assert!(is_valid || problem.contains("ends with ;"), "{problem}");
            assert!(!problem.contains("hunter2"), "{problem}");
        }
    }

    #[test]
    fn utf16_file_from_powershell_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}redis://h/0?prefix=größe\r\nsecond line\r\n";
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = text.encode_utf16().flat_map(to_bytes).collect();
            std::fs::write(file.path(), &bytes).unwrap();
            assert_eq!(
                read_url(file.path()).unwrap().text(),
                "redis://h/0?prefix=größe"
            );

            std::fs::write(file.path(), &bytes[..21]).unwrap();
            assert_eq!(
                read_url(file.path()).unwrap_err(),
                "it is not UTF-8 or UTF-16"
            );
        }
    }
}

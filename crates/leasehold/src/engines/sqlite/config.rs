//! Parses the URL of a lock database.

use super::default_file::{default_path, is_default_path};
use crate::error::Error;
use crate::runtime::system::user_paths;
use crate::url::{Url, from_drive};
use percent_encoding::percent_decode_str;
use std::path::{Path, PathBuf};

/// A parsed `sqlite:` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Config {
    /// The absolute path of the database file.
    pub(super) path: PathBuf,
    /// True if a missing directory is created. This is only done for the default path, since
    /// another path may be mistyped.
    pub(super) creates_dir: bool,
    /// True to skip the file system check (`fs=any`).
    pub(super) any_fs: bool,
}

impl Config {
    /// Parses `sqlite:PATH`, `sqlite:///abs/path` or `sqlite:` (the default), each with an optional
    /// `?fs=any`.
    pub(super) fn parse(url: &Url) -> Result<Config, Error> {
        let path = parse_path(url)?;
        let creates_dir = is_default_path(&path);
        Ok(Config {
            path,
            creates_dir,
            any_fs: parse_options(url)?,
        })
    }
}

fn parse_path(url: &Url) -> Result<PathBuf, Error> {
    if url.path.is_empty() && !url.has_slashes {
        return default_path();
    }
    if url.path == ":memory:" {
        return Err(Error::config(
            "a lock database must be a file: for locks inside one process, use the URL memory:",
        ));
    }

    let path = user_paths::path_from_bytes(decode(encoded_path(url, user_paths::HAS_DRIVES)?)?);
    absolute(&path.ok_or_else(|| Error::config("the path of a lock database is not UTF-8"))?)
}

fn encoded_path(url: &Url, has_drives: bool) -> Result<&str, Error> {
    let path = &url.path;
    if has_drives && let Some(path) = from_drive(path) {
        return Ok(path);
    }
    if url.has_slashes && !path.starts_with('/') {
        return Err(Error::config(
            "a lock database has no host: write sqlite:PATH or sqlite:///abs/path",
        ));
    }
    Ok(path)
}

// Make the path absolute now, so that a later change of the working directory has no effect.
fn absolute(path: &Path) -> Result<PathBuf, Error> {
    let path = std::path::absolute(path).map_err(|error| {
        Error::config("the path of a lock database is not usable").caused_by(error)
    })?;

    if path.file_name().is_none() || path.to_string_lossy().ends_with(std::path::is_separator) {
        return Err(Error::config(format!(
            "{} names a directory, not a lock database",
            path.display()
        )));
    }
    Ok(path)
}

fn decode(text: &str) -> Result<Vec<u8>, Error> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let decoded: Vec<u8> = percent_decode_str(text).collect();
    if decoded.contains(&0) || !text.split('%').skip(1).all(is_escape) {
        return Err(Error::config(
            "a % in a URL must be followed by two hex digits other than 00",
        ));
    }
    Ok(decoded)
}

/// Returns true for `fs=any`.
fn parse_options(url: &Url) -> Result<bool, Error> {
    for option in url.options() {
        if !option.is("fs") {
            return Err(Error::config(format!(
                "the option {:?} of a sqlite: URL is unknown; the only valid one is fs",
                option.name
            )));
        }
        if !option.value().eq_ignore_ascii_case("any") {
            return Err(url.invalid_option("fs", option.value(), "any"));
        }
    }
    Ok(url.option("fs").is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Config, Error> {
        Config::parse(&Url::parse(url)?)
    }

    fn encoded(text: &str, has_drives: bool) -> Result<String, Error> {
        encoded_path(&Url::parse(&format!("sqlite:{text}"))?, has_drives).map(str::to_owned)
    }

    fn path(url: &str) -> PathBuf {
        parse(url).unwrap().path
    }

    #[cfg(unix)]
    #[test]
    fn both_forms_of_absolute_path_name_same_file() {
        assert_eq!(
            path("sqlite:/var/lib/locks.db"),
            Path::new("/var/lib/locks.db")
        );
        assert_eq!(
            path("sqlite:///var/lib/locks.db"),
            Path::new("/var/lib/locks.db")
        );
        assert_eq!(
            path("sqlite:locks.db"),
            std::env::current_dir().unwrap().join("locks.db")
        );
    }

    #[cfg(unix)]
    #[test]
    fn path_is_percent_decoded() {
        assert_eq!(path("sqlite:/a%20b/%3f%25"), Path::new("/a b/?%"));
        assert_eq!(
            path("sqlite:/%ff").into_os_string().into_encoded_bytes(),
            b"/\xff"
        );
        for url in [
            "sqlite:/%",
            "sqlite:/%2",
            "sqlite:/%zz",
            "sqlite:/%00",
            "sqlite:/é%é",
        ] {
            assert!(parse(url).is_err(), "{url}");
        }
    }

    #[test]
    fn unknown_option_error_lists_known_options() {
        assert!(parse("sqlite:/a?fs=any").unwrap().any_fs);
        assert!(!parse("sqlite:/a?").unwrap().any_fs);
        let message = parse("sqlite:/a?mode=ro").unwrap_err().to_string();
        assert!(
            message.contains("\"mode\"") && message.ends_with("the only valid one is fs"),
            "{message}"
        );
        assert!(parse("sqlite:/a?fs=nfs").is_err());
    }

    #[test]
    fn url_without_local_file_is_rejected() {
        for url in [
            "sqlite://host/a",
            "sqlite::memory:",
            "sqlite:/",
            "sqlite:/a/",
        ] {
            assert!(parse(url).is_err(), "{url}");
        }
    }

    #[test]
    fn drive_letter_may_follow_zero_to_three_slashes() {
        for (text, path) in [
            (r"C:\a b\ö.db", r"C:\a b\ö.db"),
            ("/C:/a.db", "C:/a.db"),
            (r"//c:\a.db", r"c:\a.db"),
            ("///C:/a.db", "C:/a.db"),
            ("////server/share/a.db", "//server/share/a.db"),
            (r"\\server\share\a.db", r"\\server\share\a.db"),
        ] {
            assert_eq!(encoded(text, true).unwrap(), path);
        }
        assert!(encoded("//host/a.db", true).is_err());
        assert_eq!(encoded("///C:/a.db", false).unwrap(), "/C:/a.db");
    }

    #[cfg(windows)]
    #[test]
    fn all_forms_of_drive_path_name_same_file() {
        for url in [
            r"sqlite:C:\a b\ö.db",
            "sqlite:C:/a%20b/%c3%b6.db",
            "sqlite:///C:/a b/ö.db",
        ] {
            assert_eq!(path(url), Path::new(r"C:\a b\ö.db"));
        }
        assert!(parse("sqlite:C:/%ff").is_err() && parse(r"sqlite:C:\a\").is_err());
    }
}

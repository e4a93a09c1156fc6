//! The paths of a user's files on Unix, where `env` reads an environment variable.

use std::ffi::OsString;
use std::fs::Metadata;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// True if a path may begin with a drive letter.
pub(crate) const HAS_DRIVES: bool = false;

pub(crate) const EMPTY_FILE: &str = "/dev/null";

/// The variables that [`state_dir`] reads, for messages.
pub(crate) const STATE_VARIABLES: &str = "HOME, XDG_STATE_HOME";

pub(crate) fn home(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    variable("HOME")
}

pub(crate) fn settings(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    Some(home(variable)? + "/.config")
}

/// The password file of libpq.
pub(crate) fn pgpass(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    Some(home(variable)? + "/.pgpass")
}

/// True if libpq would read a password file with this metadata.
pub(crate) fn is_private(file: &Metadata) -> bool {
    file.permissions().mode() & 0o077 == 0
}

pub(crate) fn state(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    // The XDG specification says to ignore relative paths. Trim a trailing newline, which an `.env`
    // file may leave: it would select a different lock database.
    let absolute = |name: &str| {
        from_bytes(variable(name)?.into_vec().trim_ascii_end().to_vec())
            .filter(|path| path.is_absolute())
    };
    absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")))
}

/// Returns `None` if the bytes are not a valid path on this system.
pub(crate) fn from_bytes(bytes: Vec<u8>) -> Option<PathBuf> {
    Some(OsString::from_vec(bytes).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn the_state_is_in_the_state_directory_or_else_below_the_home() {
        let state = |own: Option<&str>, home: Option<&str>| {
            state(|name| if name == "HOME" { home } else { own }.map(OsString::from))
        };
        assert_eq!(state(Some("/s"), Some("/h")).unwrap(), Path::new("/s"));
        let in_home = Path::new("/h/.local/state");
        assert_eq!(state(None, Some("/h")).unwrap(), in_home);
        assert_eq!(state(Some("relative"), Some("/h\r\n")).unwrap(), in_home);
        assert_eq!(state(Some(""), None), None);
    }
}

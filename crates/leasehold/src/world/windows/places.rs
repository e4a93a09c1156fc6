//! The paths of a user's files on Windows, where `env` reads an environment variable.

use std::ffi::OsString;
use std::fs::Metadata;
use std::path::PathBuf;

/// True if a path may begin with a drive letter.
pub(crate) const HAS_DRIVES: bool = true;

pub(crate) const EMPTY_FILE: &str = "NUL";

/// The variables that [`state_dir`] reads, for messages.
pub(crate) const STATE_VARIABLES: &str = "LOCALAPPDATA";

pub(crate) fn home(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    variable("USERPROFILE").or_else(|| variable("HOME"))
}

pub(crate) fn settings(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    variable("APPDATA")
}

/// The password file of libpq.
pub(crate) fn pgpass(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    Some(settings(variable)? + r"\postgresql\pgpass.conf")
}

/// True if libpq would read a password file with this metadata. On Windows it checks nothing.
pub(crate) fn is_private(_: &Metadata) -> bool {
    true
}

/// Returns the directory for application state, which does not roam to other hosts.
pub(crate) fn state(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let value = variable("LOCALAPPDATA")?;
    // `set NAME=VALUE && program` leaves a trailing space, which would select another lock
    // database.
    let path = value.to_str().map_or_else(|| PathBuf::from(&value), |text| text.trim_end().into());
    Some(path).filter(|path| path.is_absolute())
}

/// Returns `None` if the bytes are not a valid path on this system.
pub(crate) fn from_bytes(bytes: Vec<u8>) -> Option<PathBuf> {
    String::from_utf8(bytes).ok().map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn the_state_is_in_the_local_application_data() {
        let state = |value: &str| state(|name| (name == "LOCALAPPDATA").then(|| value.into()));
        assert_eq!(state(r"C:\Users\Zoë\Local ").unwrap(), Path::new(r"C:\Users\Zoë\Local"));
        assert_eq!(state("relative"), None);
    }
}

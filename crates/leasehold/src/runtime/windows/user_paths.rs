//! The paths of a user's files on Windows, where `env` reads an environment variable.

use std::ffi::OsString;
use std::fs::Metadata;
use std::path::PathBuf;

/// True if a path may begin with a drive letter.
pub(crate) const HAS_DRIVES: bool = true;

pub(crate) const NULL_DEVICE: &str = "NUL";

/// The variables that [`state_dir`] reads, for messages.
pub(crate) const STATE_VARIABLES: &str = "LOCALAPPDATA";

pub(crate) fn home_dir(env: impl Fn(&str) -> Option<String>) -> Option<String> {
    env("USERPROFILE").or_else(|| env("HOME"))
}

pub(crate) fn config_dir(env: impl Fn(&str) -> Option<String>) -> Option<String> {
    env("APPDATA")
}

/// The password file of libpq.
pub(crate) fn pgpass(env: impl Fn(&str) -> Option<String>) -> Option<String> {
    Some(config_dir(env)? + r"\postgresql\pgpass.conf")
}

/// The directory of libpq's default certificates.
pub(crate) fn libpq_dir(env: impl Fn(&str) -> Option<String>) -> Option<String> {
    Some(config_dir(env)? + r"\postgresql")
}

/// True if libpq would read a password file with this metadata. On Windows it checks nothing.
pub(crate) fn is_private(_: &Metadata) -> bool {
    true
}

/// Returns the directory for application state, which does not roam to other hosts.
pub(crate) fn state_dir(env: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let value = env("LOCALAPPDATA")?;
    // `set NAME=VALUE && program` leaves a trailing space, which would select another lock
    // database.
    let path = value
        .to_str()
        .map_or_else(|| PathBuf::from(&value), |text| text.trim_end().into());
    Some(path).filter(|path| path.is_absolute())
}

/// Returns `None` if the bytes are not a valid path on this system.
pub(crate) fn path_from_bytes(bytes: Vec<u8>) -> Option<PathBuf> {
    String::from_utf8(bytes).ok().map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn state_dir_is_local_app_data() {
        let resolve =
            |value: &str| state_dir(|name| (name == "LOCALAPPDATA").then(|| value.into()));
        assert_eq!(
            resolve(r"C:\Users\Zoë\Local ").unwrap(),
            Path::new(r"C:\Users\Zoë\Local")
        );
        assert_eq!(resolve("relative"), None);
    }
}

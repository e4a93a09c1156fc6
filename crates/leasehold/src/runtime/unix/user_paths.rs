//! The paths of a user's files on Unix, where `env` reads an environment variable.

use std::ffi::OsString;
use std::fs::Metadata;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// True if a path may begin with a drive letter.
pub(crate) const HAS_DRIVES: bool = false;

pub(crate) const NULL_DEVICE: &str = "/dev/null";

/// The variables that [`state_dir`] reads, for messages.
pub(crate) const STATE_VARIABLES: &str = "HOME, XDG_STATE_HOME";

pub(crate) fn home_dir(env: impl Fn(&str) -> Option<String>) -> Option<String> {
    env("HOME")
}

pub(crate) fn config_dir(env: impl Fn(&str) -> Option<String>) -> Option<String> {
    Some(home_dir(env)? + "/.config")
}

/// The password file of libpq.
pub(crate) fn pgpass(env: impl Fn(&str) -> Option<String>) -> Option<String> {
    Some(home_dir(env)? + "/.pgpass")
}

/// The directory of libpq's default certificates.
pub(crate) fn libpq_dir(env: impl Fn(&str) -> Option<String>) -> Option<String> {
    Some(home_dir(env)? + "/.postgresql")
}

/// True if libpq would read a password file with this metadata.
pub(crate) fn is_private(file: &Metadata) -> bool {
    file.permissions().mode() & 0o077 == 0
}

pub(crate) fn state_dir(env: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    // The XDG specification says to ignore relative paths. Trim a trailing newline, which an `.env`
    // file may leave: it would select a different lock database.
    let absolute = |name: &str| {
        path_from_bytes(env(name)?.into_vec().trim_ascii_end().to_vec())
            .filter(|path| path.is_absolute())
    };
    absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")))
}

/// Returns `None` if the bytes are not a valid path on this system.
pub(crate) fn path_from_bytes(bytes: Vec<u8>) -> Option<PathBuf> {
    Some(OsString::from_vec(bytes).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn state_dir_falls_back_to_home() {
        let resolve = |xdg_value: Option<&str>, home_value: Option<&str>| {
            state_dir(|name| {
                if name == "HOME" {
                    home_value
                } else {
                    xdg_value
                }
                .map(OsString::from)
            })
        };
        assert_eq!(resolve(Some("/s"), Some("/h")).unwrap(), Path::new("/s"));
        let in_home = Path::new("/h/.local/state");
        assert_eq!(resolve(None, Some("/h")).unwrap(), in_home);
        assert_eq!(resolve(Some("relative"), Some("/h\r\n")).unwrap(), in_home);
        assert_eq!(resolve(Some(""), None), None);
    }
}

//! The lock database that `sqlite:` names.
//!
//! Its path depends on `XDG_STATE_HOME`, which a login shell often has, and its user's cron job
//! lacks. Only the shell knows both paths, so it makes one of them a symbolic link to the other.

use super::file::create_private_dirs;
use crate::error::Error;
use crate::runtime::system::{files, user_paths};
use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

const FILE: &str = "leasehold/locks.db";

/// Returns this process's own default path, and then that of processes without `XDG_STATE_HOME`.
fn default_paths() -> Vec<PathBuf> {
    let own = user_paths::state_dir(|name| env::var_os(name));
    let plain =
        user_paths::state_dir(|name| env::var_os(name).filter(|_| name != "XDG_STATE_HOME"));

    // A process under `sudo` may have another user's home, whose locks must stay readable for them.
    let plain = plain.filter(|state| !files::belongs_to_other_user(state));

    let directories = own.into_iter().chain(plain);
    let mut paths: Vec<PathBuf> = directories
        .map(|state| state.join(PathBuf::from_iter(FILE.split('/'))))
        .collect();
    paths.dedup();
    paths
}

pub(super) fn is_default_path(path: &Path) -> bool {
    default_paths().iter().any(|default| default == path)
}

/// The default lock database: `$XDG_STATE_HOME/leasehold/locks.db`, unless only
/// `~/.local/state/leasehold/locks.db` exists or the variable is unset; on Windows
/// `%LOCALAPPDATA%\leasehold\locks.db`.
///
/// # Errors
/// [`ErrorKind::Config`](crate::ErrorKind::Config) if none of these variables is an absolute path.
pub fn default_path() -> Result<PathBuf, Error> {
    let paths = default_paths();
    let in_use = paths.iter().find(|path| path.exists());

    in_use.or(paths.first()).cloned().ok_or_else(|| {
        Error::config(format!(
            "no home directory for the default lock database: set {} or a URL",
            user_paths::STATE_VARIABLES
        ))
    })
}

/// Returns the default database of processes without `XDG_STATE_HOME`, if this process has another.
pub fn second_default_file() -> Option<PathBuf> {
    let [own, plain] = <[PathBuf; 2]>::try_from(default_paths()).ok()?;
    let is_distinct = files::canonical(&own).ok()? != files::canonical(&plain).ok()?;
    is_distinct.then_some(plain)
}

/// Calls `open`, which creates the database at `path`. If that is a default path, both of them
/// lead to one file afterwards, as far as their directories are writable.
pub(super) fn open_linked<T>(
    path: &Path,
    open: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    let paths = default_paths();
    if !paths.iter().any(|default| default == path) {
        return open();
    }

    // Otherwise two processes could each create a file, or one could remove the other's new file.
    let must_lock = !path.exists() || paths.iter().any(|default| is_dangling(default));
    let _lock = paths
        .last()
        .filter(|_| must_lock)
        .and_then(|plain| lock_directory_of(plain));
    for dangling in paths
        .iter()
        .filter(|default| must_lock && is_dangling(default))
    {
        let _ = fs::remove_file(dangling);
    }

    link_missing(&paths);
    let opened = open()?;
    link_missing(&paths);
    Ok(opened)
}

/// A link that a user has made to another file is left for `open` to report.
fn is_dangling(path: &Path) -> bool {
    let is_ours = fs::read_link(path).is_ok_and(|target| target.ends_with(FILE));
    is_ours && matches!(path.try_exists(), Ok(false))
}

fn lock_directory_of(path: &Path) -> Option<File> {
    let directory = path.parent()?;
    create_private_dirs(directory).ok()?;

    let handle = File::open(directory).ok()?;
    handle.lock().ok()?;
    Some(handle)
}

fn link_missing(paths: &[PathBuf]) {
    let in_use = paths.iter().find(|path| path.exists());
    let missing = paths.iter().find(|path| !path.exists());

    if let (Some(in_use), Some(missing)) = (in_use, missing) {
        let _ = missing.parent().map(create_private_dirs);
        let _ = files::create_link(in_use, missing);
    }
}

//! The lock database that `sqlite:` names.
//!
//! Its path depends on `XDG_STATE_HOME`, which a login shell often has, and its user's cron job
//! lacks. Only the shell knows both paths, so it makes one of them a symbolic link to the other.
//! A new file is created under `HOME`, since a test or a sandbox may delete its `XDG_STATE_HOME`.

use super::file::create_private_dirs;
use crate::error::Error;
use crate::runtime::disk::FileSystem;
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

/// The default lock database: `~/.local/state/leasehold/locks.db`, unless
/// `$XDG_STATE_HOME/leasehold/locks.db` is in use or the home directory is unsuitable; on Windows
/// `%LOCALAPPDATA%\leasehold\locks.db`.
///
/// # Errors
/// [`ErrorKind::Config`](crate::ErrorKind::Config) if none of these variables is an absolute path.
pub fn default_path() -> Result<PathBuf, Error> {
    match &default_paths()[..] {
        [own, plain] if prefers_plain(own, plain) => Ok(plain.clone()),
        [own, ..] => Ok(own.clone()),
        [] => Err(Error::config(format!(
            "no home directory for the default lock database: set {} or a URL",
            user_paths::STATE_VARIABLES
        ))),
    }
}

fn prefers_plain(own: &Path, plain: &Path) -> bool {
    // A holder that opened the file through the link would lose its lock with that link.
    if own.exists() {
        return fs::read_link(own).is_ok_and(|target| target == plain);
    }

    let is_users_link = |path: &Path| path.is_symlink() && !is_dangling(path);
    plain.exists() || !is_users_link(own) && !is_users_link(plain) && is_home_suitable(own, plain)
}

/// True if a new database can be created at `plain`, and every process that sees `own` can reach it.
fn is_home_suitable(own: &Path, plain: &Path) -> bool {
    // A sandbox may as well have a temporary `HOME`, and keep `XDG_STATE_HOME`.
    let temporary = env::temp_dir();
    if plain.starts_with(&temporary) && !own.starts_with(&temporary) {
        return false;
    }

    let home = nearest_existing(plain);
    if !home.is_dir() || files::check_access(home).is_err() {
        return false;
    }

    let device = |path| files::file_info(path).ok().map(|info| info.id.0);
    match files::file_system(home) {
        Ok(FileSystem::Local(_)) => true,
        // This may be a container's own home, while other containers share the volume with `own`.
        Ok(FileSystem::Overlay | FileSystem::InMemory) => {
            device(home) == device(nearest_existing(own))
        }
        Ok(FileSystem::Unsafe(_)) | Err(_) => false,
    }
}

fn nearest_existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(path)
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

    // Without a lock, two processes could each create a file, or one could remove the other's.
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

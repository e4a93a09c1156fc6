//! The files of a lock database: paths, access permissions, and a check that they were not replaced.
//!
//! Beside the database are its *sidecars*, which SQLite finds by their suffix: the write-ahead log
//! (WAL, `-wal`) and its index (`-shm`). Leasehold adds the directory `-wake` for its sockets.

use super::config::Config;
use crate::error::{Error, ErrorKind};
use crate::runtime::Runtime;
use crate::runtime::disk::FileSystem;
use crate::runtime::system::{files, user_paths};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind as IoKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The paths of one lock database.
#[derive(Clone, Debug)]
pub(super) struct Files {
    /// The path from the URL.
    configured: PathBuf,
    /// The path with its links resolved. SQLite names its other files after this one.
    pub(super) db: PathBuf,
    /// The directory of the sockets by which clients wake each other.
    pub(super) wake_dir: PathBuf,
}

/// Identifies the files that are currently at the paths of the database, its WAL and its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileIds([(u64, u64); 3]);

/// Held while a database is opened or created. The kernel releases it when the process exits.
#[derive(Debug)]
pub(super) struct OpenLock {
    _file: File,
}

impl Files {
    /// Checks the directory and its file system. Creates the directory only for the default path.
    pub(super) fn prepare(config: &Config) -> Result<Files, Error> {
        let configured = &config.path;
        let parent = configured
            .parent()
            .expect("the config rejects a path without a file name");
        if config.creates_dir {
            create_private_dirs(parent).map_err(|error| default_dir_error(error, parent))?;
        }

        match (!config.any_fs).then(|| files::file_system(parent)) {
            Some(Ok(kind)) => check_file_system(&kind, parent)?,
            Some(Err(error)) if parent.exists() => return Err(io_error(error, parent)),
            _ => {}
        }
        if !parent.exists() {
            return Err(missing_dir_error(parent));
        }

        let db = resolve(configured).map_err(|error| io_error(error, configured))?;
        let files = Files {
            configured: configured.clone(),
            wake_dir: with_suffix(&db, "-wake"),
            db,
        };
        files.create_wake_dir()?;
        Ok(files)
    }

    /// Waits until no other process is opening this database.
    pub(super) fn lock_for_opening(&self, runtime: &Runtime) -> Result<OpenLock, Error> {
        let path = self.wake_dir.join("open.lock");
        let file = match files::create_file(&path) {
            Err(error) if error.kind() == IoKind::AlreadyExists => {
                OpenOptions::new().write(true).open(&path)
            }
            result => result,
        };
        let file = file.map_err(|error| io_error(error, &path))?;

        let deadline = runtime.now() + OPEN_TIMEOUT;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(OpenLock { _file: file }),
                Err(TryLockError::WouldBlock) if runtime.now() < deadline => {
                    Runtime::pause(Duration::from_millis(1));
                }
                Err(error) => {
                    return Err(
                        Error::unavailable("another process is opening the lock database")
                            .caused_by(error),
                    );
                }
            }
        }
    }

    /// Creates the database file if it is missing, and removes a stale WAL and index.
    // An existing database must not be opened here: closing any descriptor of a file drops all
    // POSIX locks that the process has on it, including SQLite's. A new file has no such locks yet.
    pub(super) fn create_if_missing(&self, _lock: &OpenLock) -> Result<(), Error> {
        match fs::metadata(&self.db) {
            Ok(meta) if !meta.is_file() => Err(Error::config(format!(
                "{} is not a file",
                self.db.display()
            ))),
            Ok(_) if files::file_info(&self.db).is_ok_and(|meta| meta.hard_links > 1) => {
                let message =
                    "has several hard links, and SQLite keeps a log for each: give it one name";
                Err(Error::config(format!(
                    "the lock database {} {message}",
                    self.db.display()
                )))
            }
            // SQLite removes the index before the WAL. So an index without a WAL is left from a WAL
            // that something else deleted, and must not be used for the next one.
            Ok(_) if !self.has_sidecar("-wal") => self.remove_sidecar("-shm"),
            Ok(_) => Ok(()),
            Err(error) if error.kind() == IoKind::NotFound => {
                if fs::symlink_metadata(&self.db).is_ok() {
                    let link = self.db.display();
                    return Err(Error::config(format!(
                        "{link} is a broken symbolic link: remove it, or create its target"
                    )));
                }

                // SQLite finds these by name, and would use a deleted database's for the new one.
                ["-wal", "-shm", "-journal"]
                    .into_iter()
                    .try_for_each(|suffix| self.remove_sidecar(suffix))?;
                files::create_file(&self.db)
                    .map(drop)
                    .map_err(|error| io_error(error, &self.db))
            }
            Err(error) => Err(io_error(error, &self.db)),
        }
    }

    fn has_sidecar(&self, suffix: &str) -> bool {
        fs::symlink_metadata(with_suffix(&self.db, suffix)).is_ok()
    }

    fn remove_sidecar(&self, suffix: &str) -> Result<(), Error> {
        let path = with_suffix(&self.db, suffix);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != IoKind::NotFound => Err(io_error(error, &path)),
            _ => Ok(()),
        }
    }

    /// Identifies the files at the three paths, so that the caller can detect that one was
    /// replaced. Returns `None` if a file is missing or unreadable, or if the database is empty.
    pub(super) fn file_ids(&self) -> Option<FileIds> {
        // Windows cannot move an open file, so a sidecar cannot be replaced there, and gets a fixed
        // ID.
        let id = |suffix| {
            if files::OPEN_FILES_CANNOT_MOVE {
                Some((0, 0))
            } else {
                files::file_info(&with_suffix(&self.db, suffix))
                    .ok()
                    .map(|meta| meta.id)
            }
        };

        // This uses the path from the URL, so that a link with a new target counts as a replaced
        // database. So does a database that was truncated to zero bytes.
        let db = files::file_info(&self.configured)
            .ok()
            .filter(|meta| meta.bytes > 0)?;
        Some(FileIds([db.id, id("-wal")?, id("-shm")?]))
    }

    // The mode of this directory keeps other users from sending wake-ups. Datagrams have no other
    // proof of their sender.
    fn create_wake_dir(&self) -> Result<(), Error> {
        let wrap = |error| io_error(error, &self.wake_dir);
        create_private_dirs(&self.wake_dir).map_err(wrap)?;

        if !files::make_private(&self.wake_dir).map_err(wrap)? {
            let message = "belongs to another user: one lock database serves one user";
            return Err(Error::permission(format!(
                "{} {message}",
                self.wake_dir.display()
            )));
        }
        Ok(())
    }
}

pub(super) fn missing_dir_error(directory: &Path) -> Error {
    let directory = directory.display();
    Error::config(format!(
        "the directory {directory} does not exist: create it, or correct the URL of the store"
    ))
}

/// Creates a directory and its parents, accessible only to this user.
pub(super) fn create_private_dirs(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }

    path.parent().map_or(Ok(()), create_private_dirs)?;
    match files::create_directory(path) {
        // Another process has just created it.
        Err(_) if path.is_dir() => Ok(()),
        result => result,
    }
}

/// Converts an error for the directory of the default lock database, which the user did not name.
fn default_dir_error(error: io::Error, directory: &Path) -> Error {
    let kind = match error.kind() {
        IoKind::PermissionDenied | IoKind::ReadOnlyFilesystem => ErrorKind::Permission,
        // Some file systems, such as /proc, do not allow new directories.
        IoKind::NotFound => ErrorKind::Config,
        _ => return io_error(error, directory),
    };

    let directory = directory.display();
    let variables = user_paths::STATE_VARIABLES;
    Error::new(
        kind,
        format!("{directory} cannot be created: set {variables} or a URL"),
    )
    .caused_by(error)
}

pub(super) fn io_error(error: io::Error, path: &Path) -> Error {
    let path = path.display();
    let (kind, message) = match error.kind() {
        IoKind::PermissionDenied | IoKind::ReadOnlyFilesystem => (
            ErrorKind::Permission,
            format!("{path} cannot be used by this user"),
        ),
        IoKind::StorageFull | IoKind::QuotaExceeded => {
            (ErrorKind::Unavailable, format!("no space left for {path}"))
        }
        IoKind::NotADirectory
        | IoKind::IsADirectory
        | IoKind::AlreadyExists
        | IoKind::InvalidFilename
        | IoKind::InvalidInput => (
            ErrorKind::Config,
            format!("{path} cannot be a lock database"),
        ),
        _ => (ErrorKind::Unavailable, format!("{path} cannot be used")),
    };

    Error::new(kind, message).caused_by(error)
}

fn check_file_system(kind: &FileSystem, directory: &Path) -> Result<(), Error> {
    let FileSystem::Unsafe(name) = kind else {
        return Ok(());
    };
    let directory = directory.display();
    Err(Error::config(format!(
        "the file system of {directory} is {name}, whose file locks may be unreliable: choose a local one, or add ?fs=any to the URL"
    )))
}

/// Resolves the links in `path`, even if the file itself does not exist yet.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    match files::canonical(path) {
        Err(error) if error.kind() == IoKind::NotFound => {
            let parent = path.parent();
            let name = path.file_name();
            let (Some(parent), Some(name)) = (parent, name) else {
                return Err(error);
            };
            Ok(files::canonical(parent)?.join(name))
        }
        resolved => resolved,
    }
}

pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn default_path_directories_are_private() {
        use std::os::unix::fs::MetadataExt;
        let temp = tempfile::TempDir::new().unwrap();
        let state = temp.path().join("state");
        let path = state.join("leasehold").join("locks.db");

        Files::prepare(&Config {
            path,
            creates_dir: true,
            any_fs: false,
        })
        .unwrap();

        for dir in [
            &state,
            &state.join("leasehold"),
            &state.join("leasehold/locks.db-wake"),
        ] {
            assert_eq!(
                fs::metadata(dir).unwrap().mode() & 0o777,
                0o700,
                "{}",
                dir.display()
            );
        }
    }

    #[test]
    fn network_file_system_error_names_type_and_override() {
        assert!(check_file_system(&FileSystem::Local("ext4".into()), Path::new("/x")).is_ok());
        let error = check_file_system(&FileSystem::Unsafe("NFS".into()), Path::new("/x"));
        let (kind, message) = error
            .map_err(|error| (error.kind(), error.to_string()))
            .unwrap_err();
        assert_eq!(kind, ErrorKind::Config);
        assert!(
            message.contains("NFS") && message.contains("?fs=any"),
            "{message}"
        );
    }
}

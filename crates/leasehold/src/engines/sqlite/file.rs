//! The files of a lock database: paths, access permissions, and a check that they were not replaced.

use super::config::Config;
use crate::error::{Error, ErrorKind};
use crate::world::World;
use crate::world::disk::FileSystem;
use crate::world::system::{files, places};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind as IoKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long opening waits for another process that opens the same database.
const OPEN_PATIENCE: Duration = Duration::from_secs(5);

/// The paths of one lock database.
#[derive(Clone, Debug)]
pub(super) struct Files {
    /// The path that every process was given.
    given: PathBuf,
    /// The file that it leads to; SQLite names its other files after this one.
    pub(super) db: PathBuf,
    /// The directory of the sockets by which clients wake each other.
    pub(super) wake: PathBuf,
}

/// Which files the names stand for at present: the database, its log and its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity([(u64, u64); 3]);

/// Held while a database is opened or made; the kernel ends it with its process.
#[derive(Debug)]
pub(super) struct OpenLock {
    _file: File,
}

impl Files {
    /// Checks the directory and its file system. Makes the directory only for the default path.
    pub(super) fn prepare(config: &Config) -> Result<Files, Error> {
        let given = &config.path;
        let parent = given.parent().expect("the configuration refuses a path without a file name");
        if config.makes_directory {
            make_directory(parent).map_err(|error| no_place(error, parent))?;
        }
        match (!config.any_fs).then(|| files::file_system(parent)) {
            Some(Ok(found)) => judge_file_system(&found, parent)?,
            Some(Err(error)) if parent.exists() => return Err(io_error(error, parent)),
            _ => {}
        }
        if !parent.exists() {
            return Err(no_directory(parent));
        }
        let db = resolve(given).map_err(|error| io_error(error, given))?;
        let files = Files { given: given.clone(), wake: beside(&db, "-wake"), db };
        files.make_wake_directory()?;
        Ok(files)
    }

    /// Waits until no other process opens this database.
    pub(super) fn lock_for_opening(&self, world: &World) -> Result<OpenLock, Error> {
        let path = self.wake.join("open.lock");
        let file = match files::create_file(&path) {
            Err(error) if error.kind() == IoKind::AlreadyExists => {
                OpenOptions::new().write(true).open(&path)
            }
            made => made,
        };
        let file = file.map_err(|error| io_error(error, &path))?;
        let patience = world.now() + OPEN_PATIENCE;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(OpenLock { _file: file }),
                Err(TryLockError::WouldBlock) if world.now() < patience => {
                    World::pause(Duration::from_millis(1));
                }
                Err(error) => {
                    return Err(Error::unavailable("another process is opening the lock database")
                        .caused_by(error));
                }
            }
        }
    }

    /// Creates the database file if it is missing, and removes old files with the names of its log
    /// and index. The caller must have the lock for opening.
    // Closing any descriptor of a file drops all POSIX locks that the process has on it. Here that
    // is safe: the file is new, so no process has it open.
    pub(super) fn make(&self, _lock: &OpenLock) -> Result<(), Error> {
        match fs::metadata(&self.db) {
            Ok(found) if !found.is_file() => {
                Err(Error::config(format!("{} is not a file", self.db.display())))
            }
            Ok(_) if files::facts(&self.db).is_ok_and(|found| found.names > 1) => {
                let message = "has several names (hard links), and SQLite keeps a log for each: give it one name";
                Err(Error::config(format!("the lock database {} {message}", self.db.display())))
            }
            // SQLite removes the index before the log: an index alone is that of a log that was
            // deleted.
            Ok(_) if !self.has("-wal") => self.remove("-shm"),
            Ok(_) => Ok(()),
            Err(error) if error.kind() == IoKind::NotFound => {
                if fs::symlink_metadata(&self.db).is_ok() {
                    let link = self.db.display();
                    return Err(Error::config(format!(
                        "{link} is a link that leads nowhere: remove it, or make what it names"
                    )));
                }
                // SQLite finds them by name, so those of a deleted database would be taken for the
                // new one's.
                ["-wal", "-shm", "-journal"]
                    .into_iter()
                    .try_for_each(|suffix| self.remove(suffix))?;
                files::create_file(&self.db).map(drop).map_err(|error| io_error(error, &self.db))
            }
            Err(error) => Err(io_error(error, &self.db)),
        }
    }

    fn has(&self, suffix: &str) -> bool {
        fs::symlink_metadata(beside(&self.db, suffix)).is_ok()
    }

    fn remove(&self, suffix: &str) -> Result<(), Error> {
        let path = beside(&self.db, suffix);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != IoKind::NotFound => Err(io_error(error, &path)),
            _ => Ok(()),
        }
    }

    /// Which files the names stand for now; `None` if one is missing, empty or not readable.
    pub(super) fn identity(&self) -> Option<Identity> {
        let id = |suffix| match files::OPEN_FILES_KEEP_NAMES {
            true => Some((0, 0)),
            false => files::facts(&beside(&self.db, suffix)).ok().map(|found| found.id),
        };
        // A database that was truncated to nothing is no longer the one that it was.
        let db = files::facts(&self.given).ok().filter(|found| found.bytes > 0)?;
        Some(Identity([db.id, id("-wal")?, id("-shm")?]))
    }

    // The mode of this directory keeps other users from sending wake-ups. Datagrams have no other
    // proof of their sender.
    fn make_wake_directory(&self) -> Result<(), Error> {
        let wrap = |error| io_error(error, &self.wake);
        make_directory(&self.wake).map_err(wrap)?;
        if !files::make_private(&self.wake).map_err(wrap)? {
            let message = "belongs to another user: one lock database serves one user";
            return Err(Error::permission(format!("{} {message}", self.wake.display())));
        }
        Ok(())
    }
}

pub(super) fn no_directory(directory: &Path) -> Error {
    let directory = directory.display();
    Error::config(format!(
        "the directory {directory} does not exist: make it, or correct the url of the store"
    ))
}

/// Makes a directory for this user alone, and its parents.
fn make_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), make_directory)?;
    match files::create_directory(path) {
        // Another process was faster.
        Err(_) if path.is_dir() => Ok(()),
        made => made,
    }
}

/// Translates an error on the directory of the default lock database, which the user did not name.
fn no_place(error: io::Error, directory: &Path) -> Error {
    let kind = match error.kind() {
        IoKind::PermissionDenied | IoKind::ReadOnlyFilesystem => ErrorKind::Permission,
        // Some file systems, such as /proc, have no place for directories.
        IoKind::NotFound => ErrorKind::Config,
        _ => return io_error(error, directory),
    };
    let (directory, variables) = (directory.display(), places::STATE_VARIABLES);
    Error::new(kind, format!("{directory} cannot be made: set {variables} or a url"))
        .caused_by(error)
}

/// Translates an error of the operating system on `path` for the caller.
pub(super) fn io_error(error: io::Error, path: &Path) -> Error {
    let path = path.display();
    let (kind, message) = match error.kind() {
        IoKind::PermissionDenied | IoKind::ReadOnlyFilesystem => {
            (ErrorKind::Permission, format!("{path} cannot be used by this user"))
        }
        IoKind::StorageFull | IoKind::QuotaExceeded => {
            (ErrorKind::Unavailable, format!("no space left for {path}"))
        }
        IoKind::NotADirectory
        | IoKind::IsADirectory
        | IoKind::AlreadyExists
        | IoKind::InvalidFilename
        | IoKind::InvalidInput => (ErrorKind::Config, format!("{path} cannot be a lock database")),
        _ => (ErrorKind::Unavailable, format!("{path} cannot be used")),
    };
    Error::new(kind, message).caused_by(error)
}

fn judge_file_system(found: &FileSystem, directory: &Path) -> Result<(), Error> {
    let FileSystem::Unsafe(name) = found else { return Ok(()) };
    let directory = directory.display();
    Err(Error::config(format!(
        "the file system of {directory} is {name}, whose locks may not hold: choose a local one, or add ?fs=any to the url"
    )))
}

/// Where `path` leads, though the file itself may not be there yet.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    match files::canonical(path) {
        Err(error) if error.kind() == IoKind::NotFound => {
            let (parent, name) = (path.parent(), path.file_name());
            let (Some(parent), Some(name)) = (parent, name) else { return Err(error) };
            Ok(files::canonical(parent)?.join(name))
        }
        resolved => resolved,
    }
}

pub(super) fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn the_directories_of_the_default_path_are_made_for_this_user_alone() {
        use std::os::unix::fs::MetadataExt;
        let place = tempfile::TempDir::new().unwrap();
        let state = place.path().join("state");
        let path = state.join("leasehold").join("locks.db");

        Files::prepare(&Config { path, makes_directory: true, any_fs: false }).unwrap();

        for made in [&state, &state.join("leasehold"), &state.join("leasehold/locks.db-wake")] {
            assert_eq!(fs::metadata(made).unwrap().mode() & 0o777, 0o700, "{}", made.display());
        }
    }

    #[test]
    fn a_network_file_system_is_refused_by_name_and_says_how_to_override() {
        assert!(judge_file_system(&FileSystem::Local("ext4".into()), Path::new("/x")).is_ok());
        let error = judge_file_system(&FileSystem::Unsafe("NFS".into()), Path::new("/x"));
        let (kind, message) = error.map_err(|it| (it.kind(), it.to_string())).unwrap_err();
        assert_eq!(kind, ErrorKind::Config);
        assert!(message.contains("NFS") && message.contains("?fs=any"), "{message}");
    }
}

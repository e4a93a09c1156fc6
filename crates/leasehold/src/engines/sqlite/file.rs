//! The files of a lock database: paths, access permissions, and a check that they were not replaced.

use super::config::Config;
use crate::error::{Error, ErrorKind};
use crate::world::World;
use rustix::fs::{FlockOperation, Gid, Mode, OFlags, Uid, fchown, flock, open, statfs};
use rustix::process::geteuid;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind as IoKind};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long opening waits for another process that opens the same database.
const OPEN_PATIENCE: Duration = Duration::from_secs(5);

/// File systems whose locks and memory maps all processes of the host share, by the magic number of
/// statfs(2).
const LOCAL: [i64; 13] = [
    0xEF53,      // ext2, ext3, ext4
    0x5846_5342, // xfs
    0x9123_683E, // btrfs
    0x0102_1994, // tmpfs
    0x8584_58F6, // ramfs
    0x794C_7630, // overlayfs
    0x2FC1_2FC1, // zfs
    0xF2F5_2010, // f2fs
    0xCA45_1A4E, // bcachefs
    0x3153_464A, // jfs
    0x5265_4973, // reiserfs
    0x3434,      // nilfs2
    0xF15F,      // ecryptfs
];

/// Names of file systems that are refused, for the message.
const OTHERS: [(i64, &str); 12] = [
    (0x6969, "NFS"),
    (0x517B, "SMB"),
    (0xFF53_4D42, "CIFS"),
    (0xFE53_4D42, "SMB2"),
    (0x6573_5546, "FUSE"),
    (0x0102_1997, "9P"),
    (0x00C3_6400, "Ceph"),
    (0x5346_414F, "AFS"),
    (0x0116_1970, "GFS2"),
    (0x7461_636F, "OCFS2"),
    (0x786F_4256, "vboxsf"),
    (0x4D44, "FAT"),
];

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
        } else if !parent.exists() {
            return Err(no_directory(parent));
        }
        if !config.any_fs {
            check_file_system(parent)?;
        }
        let db = resolve(given).map_err(|error| io_error(error, given))?;
        let files = Files { given: given.clone(), wake: beside(&db, "-wake"), db };
        files.make_wake_directory()?;
        Ok(files)
    }

    /// Waits until no other process opens this database.
    pub(super) fn lock_for_opening(&self, world: &World) -> Result<OpenLock, Error> {
        let path = self.wake.join("open.lock");
        let file = match make_file(&path) {
            Err(error) if error.kind() == IoKind::AlreadyExists => {
                OpenOptions::new().write(true).open(&path)
            }
            made => made,
        };
        let file = file.map_err(|error| io_error(error, &path))?;
        let patience = world.now() + OPEN_PATIENCE;
        loop {
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(OpenLock { _file: file }),
                Err(error) if error == rustix::io::Errno::WOULDBLOCK && world.now() < patience => {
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
            Ok(found) if found.nlink() > 1 => {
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
                make_file(&self.db).map(drop).map_err(|error| io_error(error, &self.db))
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
        let id = |path: &Path| {
            fs::metadata(path).ok().map(|found| ((found.dev(), found.ino()), found.len()))
        };
        // A database that was truncated to nothing is no longer the one that it was.
        let (db, _) = id(&self.given).filter(|&(_, bytes)| bytes > 0)?;
        Some(Identity([db, id(&beside(&self.db, "-wal"))?.0, id(&beside(&self.db, "-shm"))?.0]))
    }

    // The mode of this directory keeps other users from sending wake-ups. Datagrams have no other
    // proof of their sender.
    fn make_wake_directory(&self) -> Result<(), Error> {
        let wrap = |error| io_error(error, &self.wake);
        make_directory(&self.wake).map_err(wrap)?;
        let found = fs::symlink_metadata(&self.wake).map_err(wrap)?;
        let me = geteuid();
        if !found.is_dir() || !(me.is_root() || found.uid() == me.as_raw()) {
            let message = "belongs to another user: one lock database serves one user";
            return Err(Error::permission(format!("{} {message}", self.wake.display())));
        }
        if found.mode() & 0o077 != 0 {
            fs::set_permissions(&self.wake, Permissions::from_mode(0o700)).map_err(wrap)?;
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
    match DirBuilder::new().mode(0o700).create(path) {
        // Another process was faster.
        Err(_) if path.is_dir() => return Ok(()),
        made => made?,
    }
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    give_to_owner(open(path, flags, Mode::empty())?, path);
    Ok(())
}

/// Translates an error on the directory of the default lock database, which the user did not name.
fn no_place(error: io::Error, directory: &Path) -> Error {
    let kind = match error.kind() {
        IoKind::PermissionDenied | IoKind::ReadOnlyFilesystem => ErrorKind::Permission,
        // Some file systems, such as /proc, have no place for directories.
        IoKind::NotFound => ErrorKind::Config,
        _ => return io_error(error, directory),
    };
    let directory = directory.display();
    Error::new(kind, format!("{directory} cannot be made: set HOME, XDG_STATE_HOME or a url"))
        .caused_by(error)
}

/// Makes a file for this user alone.
fn make_file(path: &Path) -> io::Result<File> {
    let made = OpenOptions::new().create_new(true).write(true).mode(0o600).open(path)?;
    give_to_owner(&made, path);
    Ok(made)
}

/// Gives what root has made at `path` to the owner of its directory. `sudo -E` keeps the HOME of
/// another user, who must be able to use the lock database too.
fn give_to_owner(made: impl AsFd, path: &Path) {
    let Some(Ok(owner)) = path.parent().map(fs::metadata) else { return };
    if geteuid().is_root() && owner.uid() != 0 {
        let (user, group) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
        // Some containers do not permit this. Then the files are root's.
        fchown(made, Some(user), Some(group)).ok();
    }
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

/// macOS says itself which file systems are local.
#[cfg(not(target_os = "linux"))]
fn check_file_system(directory: &Path) -> Result<(), Error> {
    const MNT_LOCAL: u32 = 0x1000;
    let flags = statfs(directory).map_err(|error| io_error(error.into(), directory))?.f_flags;
    judge_file_system(if flags & MNT_LOCAL == 0 { 0 } else { LOCAL[0] }, directory)
}

#[cfg(target_os = "linux")]
fn check_file_system(directory: &Path) -> Result<(), Error> {
    judge_file_system(magic(directory).map_err(|error| io_error(error, directory))?, directory)
}

/// The magic number of the file system of `path`.
pub(super) fn magic(path: &Path) -> io::Result<i64> {
    // 32 bits: on some targets the field is signed and narrower.
    #[allow(clippy::unnecessary_cast)]
    let magic = (statfs(path)?.f_type as i64) & 0xFFFF_FFFF;
    Ok(magic)
}

/// True for the file systems that are taken.
pub(super) fn is_local(magic: i64) -> bool {
    LOCAL.contains(&magic)
}

/// The name of a file system that is refused, if it is known.
pub(super) fn name_of(magic: i64) -> Option<&'static str> {
    OTHERS.iter().find(|(other, _)| *other == magic).map(|(_, name)| *name)
}

fn judge_file_system(magic: i64, directory: &Path) -> Result<(), Error> {
    if is_local(magic) {
        return Ok(());
    }
    let name =
        name_of(magic).map_or_else(|| format!("of an unknown type (0x{magic:x})"), String::from);
    let directory = directory.display();
    Err(Error::config(format!(
        "the file system of {directory} is {name}, whose locks may not hold: choose a local one, or add ?fs=any to the url"
    )))
}

/// Where `path` leads, though the file itself may not be there yet.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    match fs::canonicalize(path) {
        Err(error) if error.kind() == IoKind::NotFound => {
            let (parent, name) = (path.parent(), path.file_name());
            let (Some(parent), Some(name)) = (parent, name) else { return Err(error) };
            Ok(fs::canonicalize(parent)?.join(name))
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

    #[test]
    fn the_directories_of_the_default_path_are_made_for_this_user_alone() {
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
        assert!(judge_file_system(0xEF53, Path::new("/x")).is_ok());
        for (magic, name) in
            [(0x6969, "NFS"), (0xFF53_4D42, "CIFS"), (0x6573_5546, "FUSE"), (0x1234, "0x1234")]
        {
            let error = judge_file_system(magic, Path::new("/x")).unwrap_err();
            let message = error.to_string();
            assert_eq!(error.kind(), ErrorKind::Config);
            assert!(message.contains(name) && message.contains("?fs=any"), "{message}");
        }
    }
}

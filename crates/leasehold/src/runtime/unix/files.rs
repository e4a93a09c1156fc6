//! The files of a lock database on Unix: their file system, their identity and their owner.
//!
//! The lock database is the SQLite engine's file. It excludes processes only if they all share its
//! file locks and memory maps, so a file system that is not known to be local counts as unsafe.

use crate::runtime::disk::{FileInfo, FileSystem, FreeSpace};
use rustix::fs::{Access, Gid, Mode, OFlags, Uid, access, fchown, open, statfs, statvfs};
use rustix::process::geteuid;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// True if no process can delete or rename a file that SQLite has open.
pub(crate) const OPEN_FILES_CANNOT_MOVE: bool = false;

/// The statfs(2) magic numbers of disk file systems whose locks and memory maps all processes of
/// the host share.
const LOCAL_FILE_SYSTEMS: [i64; 10] = [
    0xEF53,      // ext2, ext3, ext4
    0x5846_5342, // xfs
    0x9123_683E, // btrfs
    0x2FC1_2FC1, // zfs
    0xF2F5_2010, // f2fs
    0xCA45_1A4E, // bcachefs
    0x3153_464A, // jfs
    0x5265_4973, // reiserfs
    0x3434,      // nilfs2
    0xF15F,      // ecryptfs
];

/// Names of rejected file systems, for the error message.
const UNSAFE_FILE_SYSTEMS: [(i64, &str); 12] = [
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

/// Detects the file system of a directory.
#[cfg(target_os = "linux")]
pub(crate) fn file_system(directory: &Path) -> io::Result<FileSystem> {
    // Keep the low 32 bits. On some targets the field is an `i32`, whose sign the cast extends.
    #[allow(clippy::unnecessary_cast)]
    Ok(classify_magic(
        (statfs(directory)?.f_type as i64) & 0xFFFF_FFFF,
    ))
}

/// Detects the file system of a directory. macOS flags the local ones.
#[cfg(not(target_os = "linux"))]
pub(crate) fn file_system(directory: &Path) -> io::Result<FileSystem> {
    const MNT_LOCAL: u32 = 0x1000;
    let is_local = statfs(directory)?.f_flags & MNT_LOCAL != 0;
    Ok(if is_local {
        FileSystem::Local("a local volume".into())
    } else {
        // No file system has this number, so the result is an unsafe one of unknown type.
        classify_magic(0)
    })
}

fn classify_magic(magic: i64) -> FileSystem {
    match magic {
        // tmpfs and ramfs
        0x0102_1994 | 0x8584_58F6 => FileSystem::InMemory,
        0x794C_7630 => FileSystem::Overlay,
        _ if LOCAL_FILE_SYSTEMS.contains(&magic) => {
            FileSystem::Local(format!("magic number 0x{magic:x}"))
        }
        _ => FileSystem::Unsafe(
            match UNSAFE_FILE_SYSTEMS
                .iter()
                .find(|(other, _)| *other == magic)
            {
                Some((_, name)) => (*name).into(),
                None => format!("of an unknown type (0x{magic:x})"),
            },
        ),
    }
}

/// Resolves all symbolic links in a path.
pub(crate) fn canonical(path: &Path) -> io::Result<PathBuf> {
    fs::canonicalize(path)
}

/// True if another user owns the path, or the nearest directory above it that exists.
pub(crate) fn belongs_to_other_user(path: &Path) -> bool {
    let nearest = path.ancestors().find_map(|path| fs::metadata(path).ok());
    nearest.is_some_and(|metadata| metadata.uid() != geteuid().as_raw())
}

pub(crate) fn create_link(target: &Path, link: &Path) -> io::Result<()> {
    std::os::unix::fs::symlink(target, link)
}

/// Follows symbolic links.
pub(crate) fn file_info(path: &Path) -> io::Result<FileInfo> {
    let metadata = fs::metadata(path)?;
    Ok(FileInfo {
        id: (metadata.dev(), metadata.ino()),
        bytes: metadata.len(),
        hard_links: metadata.nlink(),
    })
}

pub(crate) fn free_space(path: &Path) -> io::Result<FreeSpace> {
    let stats = statvfs(path)?;
    Ok(FreeSpace {
        bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        // Some file systems have no fixed number of files, and report 0 of 0.
        files: (stats.f_files > 0).then_some(stats.f_favail),
        has_size: stats.f_blocks > 0,
    })
}

/// Fails unless this user may read and write a file, or create files in a directory.
pub(crate) fn check_access(path: &Path) -> io::Result<()> {
    let extra_access = if path.is_dir() {
        Access::EXEC_OK
    } else {
        Access::READ_OK
    };
    Ok(access(path, Access::WRITE_OK | extra_access)?)
}

/// Creates a directory that only this user can access.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)?;
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    chown_to_parent_owner(open(path, flags, Mode::empty())?, path);
    Ok(())
}

/// Creates a file that only this user can access.
pub(crate) fn create_file(path: &Path) -> io::Result<File> {
    let file = File::options()
        .create_new(true)
        .write(true)
        .mode(0o600)
        .open(path)?;
    chown_to_parent_owner(&file, path);
    Ok(file)
}

/// If running as root, gives a new file to the owner of its directory. `sudo -E` keeps the HOME of
/// another user, who must be able to use the lock database too.
fn chown_to_parent_owner(file: impl AsFd, path: &Path) {
    let Some(Ok(owner)) = path.parent().map(fs::metadata) else {
        return;
    };

    if geteuid().is_root() && owner.uid() != 0 {
        let user = Uid::from_raw(owner.uid());
        let group = Gid::from_raw(owner.gid());
        // Some containers do not permit this. The files then stay owned by root.
        fchown(file, Some(user), Some(group)).ok();
    }
}

/// Denies other users access. Returns false if it is not a directory, or belongs to another user.
pub(crate) fn make_private(directory: &Path) -> io::Result<bool> {
    let metadata = fs::symlink_metadata(directory)?;
    let euid = geteuid();
    if !metadata.is_dir() || !(euid.is_root() || metadata.uid() == euid.as_raw()) {
        return Ok(false);
    }

    if metadata.mode() & 0o077 != 0 {
        fs::set_permissions(directory, Permissions::from_mode(0o700))?;
    }
    Ok(true)
}

/// The user and the group of this process, on systems with permission bits.
#[cfg(feature = "diagnose")]
pub(crate) fn user_and_group() -> Option<(u32, u32)> {
    Some((geteuid().as_raw(), rustix::process::getegid().as_raw()))
}

/// The owner of a file or a link, on systems with permission bits.
#[cfg(feature = "diagnose")]
pub(crate) fn ownership(path: &Path) -> Option<crate::runtime::disk::Ownership> {
    let metadata = fs::symlink_metadata(path).ok()?;
    let user = metadata.uid();
    let group = metadata.gid();
    let mode = metadata.mode();
    Some(crate::runtime::disk::Ownership { user, group, mode })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn network_file_system_is_unsafe_and_named() {
        for (magic, name) in [
            (0x6969, "NFS"),
            (0x517B, "SMB"),
            (0xFF53_4D42, "CIFS"),
            (0x6573_5546, "FUSE"),
            (0x1234, "of an unknown type (0x1234)"),
        ] {
            assert_eq!(classify_magic(magic), FileSystem::Unsafe(name.into()));
        }
        assert_matches!(classify_magic(0xEF53), FileSystem::Local(_));
        assert_eq!(classify_magic(0x0102_1994), FileSystem::InMemory);
        assert_eq!(classify_magic(0x794C_7630), FileSystem::Overlay);
    }
}

//! The files of a lock database on Windows. They inherit the access permissions of their directory.

use crate::runtime::disk::{FileInfo, FileSystem, FreeSpace};
use std::fs::{self, File};
use std::io;
use std::os::windows::ffi::OsStrExt;
use std::os::windows::fs::OpenOptionsExt;
use std::os::windows::io::AsRawHandle;
use std::path::{Component, Path, PathBuf, Prefix};
use std::ptr::null_mut;
use windows_sys::Win32::Storage::FileSystem::{
    BY_HANDLE_FILE_INFORMATION, FILE_FLAG_BACKUP_SEMANTICS, GetDiskFreeSpaceExW, GetDriveTypeW,
    GetFileInformationByHandle,
};
use windows_sys::Win32::System::WindowsProgramming::{DRIVE_RAMDISK, DRIVE_REMOTE};

/// True if no process can delete or rename a file that SQLite has open.
pub(crate) const OPEN_FILES_CANNOT_MOVE: bool = true;

/// Detects the file system of a directory.
pub(crate) fn file_system(directory: &Path) -> io::Result<FileSystem> {
    let share = || FileSystem::Unsafe("a network share".into());
    // Recognize a share by its path, even if its server is unreachable.
    if drive_of(directory).is_none() {
        return Ok(share());
    }

    // A link may lead to a share.
    let Some(drive) = drive_of(&canonical(directory)?) else {
        return Ok(share());
    };

    let root = to_wide(Path::new(&drive));
    // SAFETY: the string is null-terminated.
    Ok(match unsafe { GetDriveTypeW(root.as_ptr()) } {
        DRIVE_REMOTE => share(),
        DRIVE_RAMDISK => FileSystem::InMemory,
        _ => FileSystem::Local(format!("drive {drive}")),
    })
}

/// The root of the drive of an absolute path; `None` for `\\SERVER\SHARE`.
fn drive_of(path: &Path) -> Option<String> {
    let Component::Prefix(prefix) = path.components().next()? else {
        return None;
    };
    let is_share = matches!(prefix.kind(), Prefix::UNC(..) | Prefix::VerbatimUNC(..));
    (!is_share).then(|| format!("{}\\", prefix.as_os_str().display()))
}

/// Resolves all links in a path. The result has the prefix `\\?\` only if it needs it.
pub(crate) fn canonical(path: &Path) -> io::Result<PathBuf> {
    // Plain paths are limited to 260 characters, and the files beside this one have longer names.
    const MAX_PLAIN_PATH_LEN: usize = 220;
    let verbatim = fs::canonicalize(path)?;
    let plain = verbatim
        .to_str()
        .and_then(|text| text.strip_prefix(r"\\?\"));
    let plain =
        plain.filter(|text| text.len() < MAX_PLAIN_PATH_LEN && Path::new(text).is_absolute());
    Ok(plain.map_or_else(|| verbatim.clone(), PathBuf::from))
}

pub(crate) fn belongs_to_other_user(_: &Path) -> bool {
    false
}

pub(crate) fn create_link(target: &Path, link: &Path) -> io::Result<()> {
    std::os::windows::fs::symlink_file(target, link)
}

/// Follows symbolic links.
pub(crate) fn file_info(path: &Path) -> io::Result<FileInfo> {
    // A handle without access rights does not conflict with other processes.
    let file = File::options()
        .access_mode(0)
        .custom_flags(FILE_FLAG_BACKUP_SEMANTICS)
        .open(path)?;

    let mut info = BY_HANDLE_FILE_INFORMATION::default();
    // SAFETY: the handle is open, and the call writes this structure.
    if unsafe { GetFileInformationByHandle(file.as_raw_handle(), &mut info) } == 0 {
        return Err(io::Error::last_os_error());
    }

    let to_u64 = |high: u32, low: u32| u64::from(high) << 32 | u64::from(low);
    Ok(FileInfo {
        id: (
            info.dwVolumeSerialNumber.into(),
            to_u64(info.nFileIndexHigh, info.nFileIndexLow),
        ),
        bytes: to_u64(info.nFileSizeHigh, info.nFileSizeLow),
        hard_links: info.nNumberOfLinks.into(),
    })
}

pub(crate) fn free_space(path: &Path) -> io::Result<FreeSpace> {
    let directory = match path.parent() {
        Some(parent) if !path.is_dir() => to_wide(parent),
        _ => to_wide(path),
    };
    let mut bytes = 0;
    // SAFETY: the string is null-terminated, and the other out-parameters are optional.
    if unsafe { GetDiskFreeSpaceExW(directory.as_ptr(), &mut bytes, null_mut(), null_mut()) } == 0 {
        return Err(io::Error::last_os_error());
    }

    Ok(FreeSpace {
        bytes,
        files: None,
        has_size: true,
    })
}

/// Fails unless this user may read and write a file, or create files in a directory.
pub(crate) fn check_access(path: &Path) -> io::Result<()> {
    let mut options = File::options();
    options
        .read(true)
        .write(true)
        .custom_flags(FILE_FLAG_BACKUP_SEMANTICS)
        .open(path)
        .map(drop)
}

pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    fs::create_dir(path)
}

pub(crate) fn create_file(path: &Path) -> io::Result<File> {
    File::create_new(path)
}

/// Returns true if this is a directory, which is private enough for secrets: any user who can read
/// it can also read the database beside it.
pub(crate) fn make_private(directory: &Path) -> io::Result<bool> {
    Ok(fs::symlink_metadata(directory)?.is_dir())
}

/// The user and the group of this process, on systems with permission bits.
#[cfg(feature = "diagnose")]
pub(crate) fn user_and_group() -> Option<(u32, u32)> {
    None
}

/// The owner of a file or a link, on systems with permission bits.
#[cfg(feature = "diagnose")]
pub(crate) fn ownership(_: &Path) -> Option<crate::runtime::disk::Ownership> {
    None
}

fn to_wide(path: &Path) -> Vec<u16> {
    path.as_os_str().encode_wide().chain([0]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn network_share_is_distinguished_from_local_drive() {
        for share in [
            r"\\server\share\locks",
            "//server/share",
            r"\\?\UNC\server\share",
        ] {
            assert_eq!(drive_of(Path::new(share)), None, "{share}");
        }
        assert_eq!(drive_of(Path::new("C:/locks")).unwrap(), r"C:\");
        assert_matches!(file_system(&std::env::temp_dir()), Ok(FileSystem::Local(_)));
    }
}

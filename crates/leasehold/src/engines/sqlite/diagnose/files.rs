//! Checks a lock database's files: their location, owner, permissions, and the free space.

use super::content::quoted;
use crate::engines::sqlite::config::Config;
use crate::engines::sqlite::file;
use crate::error::Error;
use crate::finding::{Finding, Severity, text};
use crate::runtime::disk::{FileSystem, FreeSpace, Ownership};
use crate::runtime::system::files;
use crate::url::Url;
use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// A write-ahead log (WAL) only grows beyond this if a long-running reader keeps SQLite from
/// clearing it.
const MAX_WAL_SIZE: u64 = 64 << 20;
/// No lock workload explains a larger database.
const MAX_DB_SIZE: u64 = 1 << 30;

/// Runs all checks that need no SQLite. `url` is the URL from the user.
///
/// # Errors
/// `Permission` or `Config` if the file cannot be inspected.
pub(super) fn check_all(config: &Config, url: &Url) -> Result<Vec<Finding>, Error> {
    let meta = match fs::metadata(&config.path) {
        Ok(meta) => Some(meta),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            let path = config.path.display().to_string();
            let is_denied = error.kind() == ErrorKind::PermissionDenied;
            let kind = if is_denied {
                Error::permission
            } else {
                Error::config
            };
            return Err(kind(path).caused_by(error));
        }
    };

    let directory = nearest_existing_dir(&config.path);
    // If the parent is missing, `directory` is a more distant ancestor, and the database will not
    // be directly in it.
    let parent_exists = config.path.parent().is_some_and(Path::is_dir);
    // Windows has access control lists instead, which are not checked.
    let ids = files::user_and_group();

    let mut findings = vec![check_file_system(config, &directory)];
    findings.extend(ids.map(|ids| check_ancestors(&directory, parent_exists, ids)));
    findings.push(check_space(&directory));

    match meta {
        None => findings.push(check_missing(config, &directory)),
        Some(meta) if !meta.is_file() => findings.push(check_single_file(config, &meta)),
        Some(meta) => {
            findings.extend(
                ids.into_iter()
                    .flat_map(|(uid, _)| [check_owner(config, url, uid), check_mode(config)]),
            );
            findings.push(check_writable(config, &directory));
            findings.extend([check_single_file(config, &meta), check_size(config, &meta)]);
        }
    }

    Ok(findings)
}

pub(super) fn nearest_existing_dir(path: &Path) -> PathBuf {
    let path = resolve_links(path);
    let is_last = |dir: &&Path| dir.is_dir() || dir.parent().is_none();
    let dir = path.ancestors().skip(1).find(is_last).unwrap_or(&path);
    // The mode of a symbolic link has no meaning.
    resolve_links(dir)
}

/// Returns the path unchanged if it does not exist.
fn resolve_links(path: &Path) -> PathBuf {
    files::canonical(path).unwrap_or_else(|_| path.to_owned())
}

fn command(args: &[&str], path: &Path) -> String {
    format!("{} {}", text::command_line(args), quoted(path))
}

fn check_missing(config: &Config, directory: &Path) -> Finding {
    let id = "sqlite.file";
    let observed = format!("{} does not exist", config.path.display());
    let danger = |title: &str, observed: String| {
        Finding::danger(id, title, observed).means("locks do not work: it cannot be created")
    };

    if fs::symlink_metadata(&config.path).is_ok() {
        let target = fs::read_link(&config.path).unwrap_or_default();
        let observed = format!(
            "{} points to the missing {}",
            config.path.display(),
            target.display()
        );
        return danger("the lock database is a broken symbolic link", observed)
            .remedy(command(&["rm"], &config.path));
    }

    if let Some(leftover) = unusable_leftover(&config.path) {
        return danger(
            "a leftover file blocks the lock database",
            leftover.display().to_string(),
        )
        .remedy(command(&["ls", "-ld"], &leftover));
    }

    let missing = config.path.parent().filter(|parent| !parent.exists());
    if let Some(parent) = missing
        && !config.creates_dir
    {
        return danger(
            "the directory of the lock database does not exist",
            observed,
        )
        .remedy(command(&["mkdir", "-p"], parent) + "    # or correct the URL");
    }

    if files::check_access(directory).is_ok() {
        let title = match missing {
            None => "no lock database yet",
            Some(_) => "no directory and no lock database yet",
        };
        return Finding::note(id, title, observed).means(
            "nothing, if the path is right: it is created on first use. A mistyped path gives separate locks",
        );
    }

    Finding::danger(
        id,
        "there is no lock database, and it cannot be created",
        format!("{observed}, and {} cannot be written", directory.display()),
    )
    .means("locks do not work for this user")
    .remedy(command(&["ls", "-ld"], directory))
}

/// Finds a WAL, an index or a socket directory that a new lock database could not use.
fn unusable_leftover(path: &Path) -> Option<PathBuf> {
    [("-wal", false), ("-shm", false), ("-wake", true)]
        .into_iter()
        .find_map(|(suffix, is_dir)| {
            let sibling = file::with_suffix(path, suffix);
            let is_usable = sibling.is_dir() == is_dir && files::check_access(&sibling).is_ok();
            (sibling.exists() && !is_usable).then_some(sibling)
        })
}

fn check_file_system(config: &Config, directory: &Path) -> Finding {
    let id = "sqlite.file_system";
    match files::file_system(directory) {
        Ok(kind) => rate_file_system(&kind, config.any_fs, directory),
        Err(error) => Finding::warning(id, "the file system is unknown", error.to_string())
            .remedy(command(&["df", "-T"], directory)),
    }
}

const MOVE_COST: &str =
    "another file has other locks, so move all programs at once, while no lock is held";

fn rate_file_system(kind: &FileSystem, any_fs: bool, directory: &Path) -> Finding {
    let id = "sqlite.file_system";
    let dir = directory.display();
    let suffix = if any_fs {
        ", accepted because of ?fs=any"
    } else {
        ""
    };

    match kind {
        FileSystem::Unsafe(name) => Finding::danger(id, "the file system is not known to be local", format!("{dir} is {name}{suffix}"))
            .means("its locks and memory maps may not be shared by all who open the file: two may hold the lock, and the file may be damaged")
            .remedy("# put the file on a local disk, or use redis:// to share locks between hosts"),
        FileSystem::InMemory => Finding::warning(id, "the file system is lost at boot", format!("{dir} is in memory (tmpfs)"))
            .means("locks stay safe, since a reboot stops all holders too; but holds of `leasehold acquire` are lost, and tokens then depend on the wall clock")
            .costs(MOVE_COST)
            .remedy("export LEASEHOLD_URL=sqlite:/var/lib/NAME/locks.db    # a path on a disk"),
        FileSystem::Overlay => Finding::note(id, "the file system is private to its container", format!("{dir} is an overlay"))
        .means("locks stay safe inside this container; other containers and the host have a different file, so two may hold the lock")
        .remedy("# mount one directory into all containers that share the locks, or use redis://"),
        FileSystem::Local(name) => Finding::ok(id, "the file system is local", format!("{dir}, {name}")),
    }
}

/// Checks which users could replace the file, in each directory from `directory` up to the root.
fn check_ancestors(directory: &Path, parent_exists: bool, (uid, gid): (u32, u32)) -> Finding {
    let id = "sqlite.directory";
    for dir in directory.ancestors() {
        let Some(meta) = files::ownership(dir) else {
            continue;
        };

        let mode = meta.mode;

        // In a sticky directory, such as `/tmp`, a user cannot remove or rename another user's
        // files.
        let is_sticky = meta.mode & 0o1000 != 0;
        let observed = format!(
            "{} has mode {:04o}, owner {}",
            dir.display(),
            mode & 0o7777,
            meta.user
        );
        let impact = "a user who may write there can replace the file while it is in use: two may hold the lock until the next renewal";

        if mode & 0o002 != 0 && !is_sticky {
            return Finding::danger(id, "any user may replace the lock database", observed)
                .means(impact)
                .costs("the programs of other users can no longer create files in that directory")
                .remedy(command(&["chmod", "o-w"], dir));
        }

        if mode & 0o020 != 0 && !is_sticky && meta.group != 0 && meta.group != gid {
            return Finding::warning(id, "a group may replace the lock database", observed)
                .means(impact)
                .costs("the programs of that group can no longer create files in that directory")
                .remedy(command(&["chmod", "g-w"], dir));
        }

        if meta.user != 0 && meta.user != uid {
            return Finding::warning(id, "another user may replace the lock database", observed)
                .means(impact)
                .remedy("# put the file into a directory of this user, below directories of this user or of root");
        }

        if parent_exists && dir == directory && mode & 0o002 != 0 {
            return Finding::warning(id, "the lock database is in a world-writable directory", observed)
            .means("other users cannot replace it while it exists, but they can create it or its side files first, and such directories are cleaned up: two may hold the lock if it is deleted while in use")
                .costs(MOVE_COST)
                .remedy("export LEASEHOLD_URL=sqlite:$HOME/.local/state/leasehold/locks.db    # a directory of this user");
        }
    }

    Finding::ok(
        id,
        "no other user may replace the lock database",
        directory.display().to_string(),
    )
}

fn check_space(directory: &Path) -> Finding {
    let id = "sqlite.space";
    let FreeSpace {
        bytes: free, files, ..
    } = match files::free_space(directory) {
        Ok(space) => space,
        Err(error) => {
            return Finding::warning(id, "the free space is unknown", error.to_string())
                .remedy(command(&["df", "-h"], directory));
        }
    };

    let no_inodes = files.is_some_and(|files| files < 16);
    let files = files.map_or_else(
        || "any number of files".into(),
        |files| format!("{files} files"),
    );
    let observed = format!("{} MB and {files} free", free >> 20);
    let impact = "locks stay safe, but once the space is used up nothing is granted, renewed or released, and all leases expire";
    let remedy = command(&["df", "-h"], directory) + "\n" + &command(&["df", "-i"], directory);

    let finding = rate_space(free, no_inodes, observed);
    if finding.severity == Severity::Ok {
        finding
    } else {
        finding.means(impact).remedy(remedy)
    }
}

fn rate_space(free: u64, no_inodes: bool, observed: String) -> Finding {
    let id = "sqlite.space";
    if free < 4 << 20 || no_inodes {
        return Finding::danger(id, "there is no space left for the lock database", observed);
    }
    if free < 64 << 20 {
        return Finding::warning(
            id,
            "there is little space left for the lock database",
            observed,
        );
    }

    Finding::ok(id, "there is space for the lock database", observed)
}

/// Returns those that exist of the database, its WAL, the WAL's index, and the directory of the
/// sockets by which clients wake each other.
fn database_files(path: &Path) -> Vec<(PathBuf, Metadata)> {
    let path = resolve_links(path);
    let paths = ["", "-wal", "-shm", "-wake"]
        .into_iter()
        .map(|suffix| file::with_suffix(&path, suffix));
    paths
        .filter_map(|path| fs::symlink_metadata(&path).ok().map(|meta| (path, meta)))
        .collect()
}

fn owners(path: &Path) -> Vec<(PathBuf, Ownership)> {
    let with_owner =
        |(path, _): (PathBuf, Metadata)| files::ownership(&path).map(|meta| (path, meta));
    database_files(path)
        .into_iter()
        .filter_map(with_owner)
        .collect()
}

fn check_owner(config: &Config, url: &Url, uid: u32) -> Finding {
    let id = "sqlite.owner";
    let parts = owners(&config.path);
    let Some((path, meta)) = parts.iter().find(|(_, meta)| meta.user != uid) else {
        return Finding::ok(
            id,
            "this user owns the files",
            format!("owner {uid}, {} files", parts.len()),
        );
    };

    let observed = format!(
        "{} belongs to user {}, this is user {uid}",
        path.display(),
        meta.user
    );
    if uid == 0 {
        return Finding::warning(id, "another user owns the lock database", observed)
        .means("side files that root creates lock the owner out: locks then do not work for the owner")
            .remedy(format!(
                "setpriv --reuid={} --regid={} --clear-groups {}",
                meta.user,
                meta.group,
                text::leasehold(url, "doctor", [""; 0])
            ));
    }

    Finding::danger(id, "another user owns the lock database", observed)
        .means("locks do not work for this user: one lock database serves one user")
        .remedy(
            "export LEASEHOLD_URL=sqlite:$HOME/.local/state/leasehold/locks.db    # or redis://, to share locks between users",
        )
}

fn check_mode(config: &Config) -> Finding {
    let id = "sqlite.mode";
    let parts = owners(&config.path);
    let find_mode = |bits: u32| parts.iter().find(|(_, meta)| meta.mode & bits != 0);
    let observed = |(path, meta): &(PathBuf, Ownership)| {
        format!("{} has mode {:04o}", path.display(), meta.mode & 0o7777)
    };

    // A pattern would also match the files of other programs.
    let names: Vec<String> = parts.iter().map(|(path, _)| quoted(path)).collect();
    let remedy = format!("chmod go-rwx {}", names.join(" "));

    if let Some(part) = find_mode(0o002) {
        return Finding::danger(id, "any user may write to the lock database", observed(part))
        .means("locks are safe only if all users of this host are trusted: each can delete a hold or reset the token counter")
            .remedy(remedy);
    }

    if let Some(part) = find_mode(0o020) {
        return Finding::warning(id, "a group may write to the lock database", observed(part))
            .means("locks are safe only if all members are trusted: each can delete a hold or reset the token counter")
            .remedy(remedy);
    }

    if let Some(part) = find_mode(0o044) {
        return Finding::warning(id, "others may read the lock database", observed(part))
            .means("locks stay safe, but others see names, hosts and labels, and can hold a file lock that keeps the log from being cleared")
            .remedy(remedy);
    }

    Finding::ok(
        id,
        "no other user may read or write the files",
        format!("{} files, none accessible to others", parts.len()),
    )
}

fn check_writable(config: &Config, directory: &Path) -> Finding {
    let parts: Vec<PathBuf> = database_files(&config.path)
        .into_iter()
        .map(|(path, _)| path)
        .collect();
    rate_permissions(&parts, directory, |path| files::check_access(path).is_ok())
}

fn rate_permissions(
    parts: &[PathBuf],
    directory: &Path,
    may_write: impl Fn(&Path) -> bool,
) -> Finding {
    let id = "sqlite.writable";
    let paths = parts.iter().map(PathBuf::as_path).chain([directory]);
    let Some(denied) = paths.into_iter().find(|path| !may_write(path)) else {
        let observed = format!("{} files and their directory", parts.len());
        return Finding::ok(id, "this user may write to the lock database", observed);
    };

    Finding::danger(
        id,
        "this user cannot write to the lock database",
        format!("{} cannot be written", denied.display()),
    )
    .means("locks do not work for this user: nothing is granted, renewed or released")
    .remedy(command(&["chmod", "u+rwX"], denied))
}

fn check_single_file(config: &Config, meta: &Metadata) -> Finding {
    let id = "sqlite.file";
    if !meta.is_file() {
        return Finding::danger(
            id,
            "the lock database is not a file",
            config.path.display().to_string(),
        )
        .means("locks do not work: it cannot be opened")
        .remedy(command(&["ls", "-ld"], &config.path));
    }

    let links = files::file_info(&config.path).map_or(1, |meta| meta.hard_links);
    if links > 1 {
        return Finding::danger(id, "the lock database has several names", format!("{links} hard links"))
            .means("locks do not work: SQLite keeps a log for each name, which would damage the file, so Leasehold rejects it")
            .remedy(format!("find / -xdev -samefile {}", quoted(&config.path)));
    }

    Finding::ok(
        id,
        "the lock database has no other hard links",
        config.path.display().to_string(),
    )
}

fn check_size(config: &Config, meta: &Metadata) -> Finding {
    let id = "sqlite.size";
    let parts = database_files(&config.path);
    let wal_size = parts
        .iter()
        .find(|(path, _)| path.as_os_str().as_encoded_bytes().ends_with(b"-wal"))
        .map_or(0, |(_, meta)| meta.len());
    let observed = format!(
        "database {} kB, log {} kB",
        meta.len() >> 10,
        wal_size >> 10
    );
    let impact = "locks stay safe, but every claim takes longer, and the disk may fill up";

    if wal_size > MAX_WAL_SIZE {
        return Finding::warning(
            id,
            "the log of the lock database is never cleared",
            observed,
        )
        .means(impact)
        .remedy(command(&["fuser", "-v"], &config.path) + "    # find the long-running reader");
    }

    if meta.len() > MAX_DB_SIZE {
        return Finding::warning(id, "the lock database is large", observed)
            .means(impact)
            .remedy(format!(
                "sqlite3 {} VACUUM    # while it is not in use",
                quoted(&config.path)
            ));
    }

    Finding::ok(id, "the lock database is small", observed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_file_system_is_danger_even_with_fs_any() {
        let rate = |kind, any_fs| rate_file_system(&kind, any_fs, Path::new("/x"));

        for any_fs in [false, true] {
            let finding = rate(FileSystem::Unsafe("NFS".into()), any_fs);
            assert!(
                finding.severity == Severity::Danger && finding.seen.contains("NFS"),
                "{finding:?}"
            );
        }

        let severity = |kind| rate(kind, false).severity;
        let local = FileSystem::Local(String::new());
        assert_eq!(
            (
                severity(local),
                severity(FileSystem::InMemory),
                severity(FileSystem::Overlay)
            ),
            (Severity::Ok, Severity::Warning, Severity::Note)
        );
    }

    #[test]
    fn unwritable_file_or_directory_is_danger() {
        let parts = [PathBuf::from("/d/a.db"), PathBuf::from("/d/a.db-wal")];
        let directory = Path::new("/d");
        assert_eq!(
            rate_permissions(&parts, directory, |_| true).severity,
            Severity::Ok
        );
        for denied in ["/d/a.db", "/d/a.db-wal", "/d"] {
            let finding = rate_permissions(&parts, directory, |path| path != Path::new(denied));
            assert_eq!(
                (finding.severity, finding.seen),
                (Severity::Danger, format!("{denied} cannot be written"))
            );
        }
    }

    #[test]
    fn severity_rises_as_free_space_shrinks() {
        let rate =
            |free_mb: u64, no_inodes| rate_space(free_mb << 20, no_inodes, String::new()).severity;
        assert_eq!(
            (rate(1000, false), rate(63, false), rate(3, false)),
            (Severity::Ok, Severity::Warning, Severity::Danger)
        );
        assert_eq!(rate(1000, true), Severity::Danger);
    }
}

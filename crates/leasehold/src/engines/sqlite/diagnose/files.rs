//! Checks a lock database's files: their location, owner, permissions, and the free space.

use super::content::quoted;
use crate::engines::sqlite::config::Config;
use crate::engines::sqlite::file;
use crate::error::Error;
use crate::finding::{Finding, Severity, text};
use crate::world::disk::{FileSystem, FreeSpace, Ownership};
use crate::world::system::files;
use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// A larger WAL is never checkpointed, because the database is always being read.
const LARGE_LOG: u64 = 64 << 20;
/// No lock workload explains a larger database.
const LARGE: u64 = 1 << 30;

/// Runs all checks that need no SQLite. `url` is the URL from the user.
///
/// # Errors
/// `Permission` or `Config` if the file cannot be inspected.
pub(super) fn checks(config: &Config, url: &str) -> Result<Vec<Finding>, Error> {
    let found = match fs::metadata(&config.path) {
        Ok(found) => Some(found),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            let path = config.path.display().to_string();
            let is_refused = error.kind() == ErrorKind::PermissionDenied;
            let kind = if is_refused { Error::permission } else { Error::config };
            return Err(kind(path).caused_by(error));
        }
    };
    let directory = existing(&config.path);
    // A client creates missing directories for this user only.
    let is_whole = config.path.parent().is_some_and(Path::is_dir);
    // Windows has access control lists instead, which are not checked.
    let me = files::user_and_group();
    let mut checks = vec![file_system(config, &directory)];
    checks.extend(me.map(|me| way(&directory, is_whole, me)));
    checks.push(space(&directory));
    match found {
        None => checks.push(absent(config, &directory)),
        Some(found) if !found.is_file() => checks.push(one_name(config, &found)),
        Some(found) => {
            checks
                .extend(me.into_iter().flat_map(|(me, _)| [owner(config, url, me), mode(config)]));
            checks.push(writable(config, &directory));
            checks.extend([one_name(config, &found), size(config, &found)]);
        }
    }
    Ok(checks)
}

pub(super) fn existing(path: &Path) -> PathBuf {
    let path = real(path);
    let is_last = |at: &&Path| at.is_dir() || at.parent().is_none();
    let at = path.ancestors().skip(1).find(is_last).unwrap_or(&path);
    // The mode of a symbolic link has no meaning.
    real(at)
}

/// Returns the path unchanged if it does not exist.
fn real(path: &Path) -> PathBuf {
    files::canonical(path).unwrap_or_else(|_| path.to_owned())
}

fn shown(words: &[&str], path: &Path) -> String {
    format!("{} {}", text::command_line(words), quoted(path))
}

fn absent(config: &Config, directory: &Path) -> Finding {
    let id = "sqlite.file";
    let seen = format!("{} does not exist", config.path.display());
    let broken = |title: &str, seen: String| {
        Finding::danger(id, title, seen).means("locks do not work: it cannot be created")
    };
    if fs::symlink_metadata(&config.path).is_ok() {
        let to = fs::read_link(&config.path).unwrap_or_default();
        let seen = format!("{} points to the missing {}", config.path.display(), to.display());
        return broken("the lock database is a link that leads nowhere", seen)
            .remedy(shown(&["rm"], &config.path));
    }
    if let Some(leftover) = unusable_leftover(&config.path) {
        return broken("a leftover file blocks the lock database", leftover.display().to_string())
            .remedy(shown(&["ls", "-ld"], &leftover));
    }
    let missing = config.path.parent().filter(|parent| !parent.exists());
    if let Some(parent) = missing.filter(|_| !config.makes_directory) {
        return broken("the directory of the lock database does not exist", seen)
            .remedy(shown(&["mkdir", "-p"], parent) + "    # or correct the URL");
    }
    if files::check_access(directory).is_ok() {
        let title = match missing {
            None => "no lock database yet",
            Some(_) => "no directory and no lock database yet",
        };
        return Finding::note(id, title, seen).means(
            "nothing, if the path is right: it is created on first use. A mistyped path gives separate locks",
        );
    }
    Finding::danger(
        id,
        "there is no lock database, and it cannot be created",
        format!("{seen}, and {} cannot be written", directory.display()),
    )
    .means("locks do not work for this user")
    .remedy(shown(&["ls", "-ld"], directory))
}

/// Finds a WAL, an index or a socket directory that a new lock database could not use.
fn unusable_leftover(path: &Path) -> Option<PathBuf> {
    [("-wal", false), ("-shm", false), ("-wake", true)].into_iter().find_map(|(suffix, is_dir)| {
        let at = file::beside(path, suffix);
        let is_usable = at.is_dir() == is_dir && files::check_access(&at).is_ok();
        (at.exists() && !is_usable).then_some(at)
    })
}

fn file_system(config: &Config, directory: &Path) -> Finding {
    let id = "sqlite.file_system";
    match files::file_system(directory) {
        Ok(found) => judge_file_system(&found, config.any_fs, directory),
        Err(error) => Finding::warning(id, "the file system is unknown", error.to_string())
            .remedy(shown(&["df", "-T"], directory)),
    }
}

fn judge_file_system(found: &FileSystem, is_taken: bool, directory: &Path) -> Finding {
    let id = "sqlite.file_system";
    let at = directory.display();
    let taken = if is_taken { ", accepted because of ?fs=any" } else { "" };
    match found {
        FileSystem::Unsafe(name) => Finding::danger(id, "the file system is not known to be local", format!("{at} is {name}{taken}"))
            .means("its locks and memory maps may not be shared by all who open the file: two may hold the lock, and the file may be damaged")
            .remedy("# put the file on a local disk, or use redis:// to share locks between hosts"),
        FileSystem::InMemory => Finding::warning(id, "the file system is lost at boot", format!("{at} is in memory (tmpfs)"))
            .means("locks stay safe, since a reboot stops all holders too; but holds of `leasehold acquire` are lost, and tokens then depend on the wall clock")
            .remedy("export LEASEHOLD_URL=sqlite:/var/lib/NAME/locks.db    # a path on a disk"),
        FileSystem::Overlay => Finding::note(id, "the file system is private to its container", format!("{at} is an overlay"))
        .means("locks stay safe inside this container; other containers and the host have a different file, so two may hold the lock")
        .remedy("# mount one directory into all containers that share the locks, or use redis://"),
        FileSystem::Local(kind) => Finding::ok(id, "the file system is local", format!("{at}, {kind}")),
    }
}

/// Checks which users could replace the file, in each directory from `directory` up to the root.
fn way(directory: &Path, is_whole: bool, (me, my_group): (u32, u32)) -> Finding {
    let id = "sqlite.directory";
    for at in directory.ancestors() {
        let Some(found) = files::ownership(at) else { continue };
        let (mode, is_sticky) = (found.mode, found.mode & 0o1000 != 0);
        let seen = format!("{} has mode {:04o}, owner {}", at.display(), mode & 0o7777, found.user);
        let means = "a user who may write there can replace the file while it is in use: two may hold the lock until the next renewal";
        if mode & 0o002 != 0 && !is_sticky {
            return Finding::danger(id, "any user may replace the lock database", seen)
                .means(means)
                .remedy(shown(&["chmod", "o-w"], at));
        }
        if mode & 0o020 != 0 && !is_sticky && found.group != 0 && found.group != my_group {
            return Finding::warning(id, "a group may replace the lock database", seen)
                .means(means)
                .remedy(shown(&["chmod", "g-w"], at));
        }
        if found.user != 0 && found.user != me {
            return Finding::warning(id, "another user may replace the lock database", seen)
                .means(means)
                .remedy("# put the file into a directory of this user, below directories of this user or of root");
        }
        if is_whole && at == directory && mode & 0o002 != 0 {
            return Finding::warning(id, "the lock database is in a world-writable directory", seen)
            .means("other users cannot replace it while it exists, but they can create it or its side files first, and such directories are cleaned up: two may hold the lock if it is deleted while in use")
                .remedy("export LEASEHOLD_URL=sqlite:$HOME/.local/state/leasehold/locks.db    # a directory of this user");
        }
    }
    Finding::ok(id, "no other user may replace the lock database", directory.display().to_string())
}

fn space(directory: &Path) -> Finding {
    let id = "sqlite.space";
    let FreeSpace { bytes: free, files, .. } = match files::free_space(directory) {
        Ok(found) => found,
        Err(error) => {
            return Finding::warning(id, "the free space is unknown", error.to_string())
                .remedy(shown(&["df", "-h"], directory));
        }
    };
    let no_files = files.is_some_and(|files| files < 16);
    let files =
        files.map_or_else(|| "any number of files".into(), |files| format!("{files} files"));
    let seen = format!("{} MB and {files} free", free >> 20);
    let means = "locks stay safe, but once the space is used up nothing is granted, renewed or released, and all leases expire";
    let remedy = shown(&["df", "-h"], directory) + "\n" + &shown(&["df", "-i"], directory);
    let check = judge_space(free, no_files, seen);
    if check.severity == Severity::Ok { check } else { check.means(means).remedy(remedy) }
}

fn judge_space(free: u64, no_files: bool, seen: String) -> Finding {
    let id = "sqlite.space";
    if free < 4 << 20 || no_files {
        return Finding::danger(id, "there is no space left for the lock database", seen);
    }
    if free < 64 << 20 {
        return Finding::warning(id, "there is little space left for the lock database", seen);
    }
    Finding::ok(id, "there is space for the lock database", seen)
}

fn parts(path: &Path) -> Vec<(PathBuf, Metadata)> {
    let path = real(path);
    let named = ["", "-wal", "-shm", "-wake"].into_iter().map(|suffix| file::beside(&path, suffix));
    named.filter_map(|path| fs::symlink_metadata(&path).ok().map(|found| (path, found))).collect()
}

fn owners(path: &Path) -> Vec<(PathBuf, Ownership)> {
    let owned = |(path, _): (PathBuf, Metadata)| files::ownership(&path).map(|found| (path, found));
    parts(path).into_iter().filter_map(owned).collect()
}

fn owner(config: &Config, url: &str, me: u32) -> Finding {
    let id = "sqlite.owner";
    let parts = owners(&config.path);
    let Some((path, found)) = parts.iter().find(|(_, found)| found.user != me) else {
        return Finding::ok(
            id,
            "this user owns the files",
            format!("owner {me}, {} files", parts.len()),
        );
    };
    let seen = format!("{} belongs to user {}, this is user {me}", path.display(), found.user);
    if me == 0 {
        return Finding::warning(id, "another user owns the lock database", seen)
        .means("side files that root creates lock the owner out: locks then do not work for the owner")
            .remedy(format!(
                "setpriv --reuid={} --regid={} --clear-groups {}",
                found.user,
                found.group,
                text::leasehold(url, "doctor", [""; 0])
            ));
    }
    Finding::danger(id, "another user owns the lock database", seen)
        .means("locks do not work for this user: one lock database serves one user")
        .remedy(
            "export LEASEHOLD_URL=sqlite:$HOME/.local/state/leasehold/locks.db    # or redis://, to share locks between users",
        )
}

fn mode(config: &Config) -> Finding {
    let id = "sqlite.mode";
    let parts = owners(&config.path);
    let with = |bits: u32| parts.iter().find(|(_, found)| found.mode & bits != 0);
    let seen = |(path, found): &(PathBuf, Ownership)| {
        format!("{} has mode {:04o}", path.display(), found.mode & 0o7777)
    };
    let base = quoted(&real(&config.path));
    let remedy = format!("chmod go-rwx {base}*");
    if let Some(part) = with(0o002) {
        return Finding::danger(id, "any user may write to the lock database", seen(part))
        .means("locks are safe only if all users of this host are trusted: each can delete a hold or reset the token counter")
            .remedy(remedy);
    }
    if let Some(part) = with(0o020) {
        return Finding::warning(id, "a group may write to the lock database", seen(part))
            .means("locks are safe only if all members are trusted: each can delete a hold or reset the token counter")
            .remedy(remedy);
    }
    if let Some(part) = with(0o044) {
        return Finding::warning(id, "others may read the lock database", seen(part))
            .means("locks stay safe, but others see names, hosts and labels, and can hold a file lock that keeps the log from being cleared")
            .remedy(remedy);
    }
    Finding::ok(
        id,
        "no other user may read or write the files",
        format!("{} files, none accessible to others", parts.len()),
    )
}

fn writable(config: &Config, directory: &Path) -> Finding {
    let parts: Vec<PathBuf> = parts(&config.path).into_iter().map(|(path, _)| path).collect();
    judge_rights(&parts, directory, |path| files::check_access(path).is_ok())
}

fn judge_rights(parts: &[PathBuf], directory: &Path, may_write: impl Fn(&Path) -> bool) -> Finding {
    let id = "sqlite.writable";
    let all = parts.iter().map(PathBuf::as_path).chain([directory]);
    let Some(denied) = all.into_iter().find(|path| !may_write(path)) else {
        let seen = format!("{} files and their directory", parts.len());
        return Finding::ok(id, "this user may write to the lock database", seen);
    };
    Finding::danger(
        id,
        "this user cannot write to the lock database",
        format!("{} cannot be written", denied.display()),
    )
    .means("locks do not work for this user: nothing is granted, renewed or released")
    .remedy(shown(&["chmod", "u+rwX"], denied))
}

fn one_name(config: &Config, found: &Metadata) -> Finding {
    let id = "sqlite.file";
    if !found.is_file() {
        return Finding::danger(
            id,
            "the lock database is not a file",
            config.path.display().to_string(),
        )
        .means("locks do not work: it cannot be opened")
        .remedy(shown(&["ls", "-ld"], &config.path));
    }
    let names = files::file_info(&config.path).map_or(1, |found| found.hard_links);
    if names > 1 {
        return Finding::danger(id, "the lock database has several names", format!("{names} hard links"))
            .means("locks do not work: SQLite keeps a log for each name, which would damage the file, so Leasehold rejects it")
            .remedy(format!("find / -xdev -samefile {}", quoted(&config.path)));
    }
    Finding::ok(id, "the lock database has no other hard links", config.path.display().to_string())
}

fn size(config: &Config, found: &Metadata) -> Finding {
    let id = "sqlite.size";
    let parts = parts(&config.path);
    let log = parts
        .iter()
        .find(|(path, _)| path.as_os_str().as_encoded_bytes().ends_with(b"-wal"))
        .map_or(0, |(_, found)| found.len());
    let seen = format!("database {} kB, log {} kB", found.len() >> 10, log >> 10);
    let means = "locks stay safe, but every claim takes longer, and the disk may fill up";
    if log > LARGE_LOG {
        return Finding::warning(id, "the log of the lock database is never cleared", seen)
            .means(means)
            .remedy(shown(&["fuser", "-v"], &config.path) + "    # find the long-running reader");
    }
    if found.len() > LARGE {
        return Finding::warning(id, "the lock database is large", seen).means(means).remedy(
            format!("sqlite3 {} VACUUM    # while it is not in use", quoted(&config.path)),
        );
    }
    Finding::ok(id, "the lock database is small", seen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_file_system_is_a_danger_also_where_it_is_taken() {
        let of = |found, is_taken| judge_file_system(&found, is_taken, Path::new("/x"));
        for is_taken in [false, true] {
            let check = of(FileSystem::Unsafe("NFS".into()), is_taken);
            assert!(check.severity == Severity::Danger && check.seen.contains("NFS"), "{check:?}");
        }
        let severity = |found| of(found, false).severity;
        let local = FileSystem::Local(String::new());
        assert_eq!(
            (severity(local), severity(FileSystem::InMemory), severity(FileSystem::Overlay)),
            (Severity::Ok, Severity::Warning, Severity::Note)
        );
    }

    #[test]
    fn what_this_user_cannot_write_is_a_danger() {
        let (parts, directory) =
            ([PathBuf::from("/d/a.db"), PathBuf::from("/d/a.db-wal")], Path::new("/d"));
        assert_eq!(judge_rights(&parts, directory, |_| true).severity, Severity::Ok);
        for denied in ["/d/a.db", "/d/a.db-wal", "/d"] {
            let check = judge_rights(&parts, directory, |path| path != Path::new(denied));
            assert_eq!(
                (check.severity, check.seen),
                (Severity::Danger, format!("{denied} cannot be written"))
            );
        }
    }

    #[test]
    fn the_less_space_the_worse() {
        let of =
            |free_mb: u64, no_files| judge_space(free_mb << 20, no_files, String::new()).severity;
        assert_eq!(
            (of(1000, false), of(63, false), of(3, false)),
            (Severity::Ok, Severity::Warning, Severity::Danger)
        );
        assert_eq!(of(1000, true), Severity::Danger);
    }
}

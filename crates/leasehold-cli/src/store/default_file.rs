//! Detects a second default lock file, which processes with another environment use.

use leasehold::engines::sqlite::default_path;
use std::fs;
use std::path::PathBuf;

/// Returns a warning if `XDG_STATE_HOME` selects the default file, and the one that processes
/// without it use exists too. Those processes cannot know the variable, so they cannot warn.
pub fn second_file_warning() -> Option<String> {
    let used = default_path().ok()?;
    let home = PathBuf::from(std::env::var_os("HOME")?);
    let other = home.join(".local/state/leasehold/locks.db");

    // One may be a symbolic link to the other.
    let resolved = fs::canonicalize(&other)
        .ok()
        .filter(|_| home.is_absolute())?;
    if fs::canonicalize(used).is_ok_and(|used| used == resolved) {
        return None;
    }

    Some(format!(
        "processes without XDG_STATE_HOME, such as cron jobs, use {}, and their locks do not exclude these: set the same LEASEHOLD_URL for all",
        other.display()
    ))
}

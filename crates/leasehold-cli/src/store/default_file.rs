//! Warns where the default lock file excludes fewer processes than its user expects.

use crate::args::options::StoreOptions;
use crate::output::stderr::print_message;
use leasehold::internal::default_path;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// Warns if a quiet command with `--min-hold` names no store. That is usually a cron job for several
/// hosts whose environment lacks the URL. Without `--quiet`, every command names the default file.
pub fn warn_of_local_cooldown(options: &StoreOptions, min_hold: Option<Duration>) {
    let has_cooldown = min_hold.is_some_and(|time| !time.is_zero());

    if options.quiet
        && has_cooldown
        && !names_store(options)
        && let Ok(path) = default_path()
    {
        print_message(format_args!(
            "warning: using {}, so --min-hold does not keep other hosts from running the job: name a shared store with --url-file, or confirm this file with --url sqlite:",
            path.display()
        ));
    }
}

/// Warns if a command uses the default file, while this host's programs lock through a shared agent.
/// It does so even with `--quiet`, which is how a cron job runs.
pub fn warn_of_ignored_agent(options: &StoreOptions) {
    let has_agent = std::env::var_os("LEASEHOLD_AGENT").is_some_and(|path| !path.is_empty());
    if has_agent && !names_store(options) {
        print_message(
            "warning: LEASEHOLD_AGENT is set, but this command uses its local file, not the agent's store: set LEASEHOLD_URL to that store, or confirm the file with --url sqlite:",
        );
    }
}

fn names_store(options: &StoreOptions) -> bool {
    options.url.is_some()
        || options.url_file.is_some()
        || std::env::var_os("LEASEHOLD_URL").is_some()
}

/// Returns a warning if `XDG_STATE_HOME` selects the default file, and the one that processes
/// without it use exists too. Those processes cannot know the variable, so they cannot warn.
pub fn second_file_warning() -> Option<String> {
    let used = default_path().ok()?;
    let home = PathBuf::from(std::env::var_os("HOME")?);
    let other = home.join(".local/state/leasehold/locks.db");

    // One may be a symbolic link to the other.
    if !home.is_absolute() {
        return None;
    }
    let resolved = fs::canonicalize(&other).ok()?;
    if fs::canonicalize(used).is_ok_and(|used| used == resolved) {
        return None;
    }

    Some(format!(
        "processes without XDG_STATE_HOME, such as cron jobs, use {}, and their locks do not exclude these: set the same LEASEHOLD_URL for all",
        other.display()
    ))
}

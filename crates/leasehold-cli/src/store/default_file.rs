//! Rejects a command without a URL if its default file is probably not meant.
//!
//! A rejection needs a sign of processes that the file would not exclude. `--url sqlite:` confirms
//! the file.

use crate::args::options::StoreOptions;
use crate::output::fault::Fault;
use leasehold::internal::{default_path, second_default_file};
use std::time::Duration;

/// Rejects a pod, which may have replicas, and a user who has two default files.
pub(super) fn check_host() -> Result<(), Fault> {
    if is_set("KUBERNETES_SERVICE_HOST") {
        return Err(no_store(
            "a lock in this pod would exclude no other pod: set LEASEHOLD_URL to a shared store",
        ));
    }

    match (default_path(), second_default_file()) {
        (Ok(own), Some(second)) => Err(no_store(&format!(
            "this process would lock in {}, but those without XDG_STATE_HOME, such as cron jobs, lock in {}: delete one of these files while no lock is held",
            own.display(),
            second.display()
        ))),
        _ => Ok(()),
    }
}

/// Rejects a quiet command with `--min-hold`. That is usually a cron job for several hosts whose
/// environment lacks the URL. Without `--quiet`, every command names the default file.
pub fn reject_local_cooldown(
    options: &StoreOptions,
    min_hold: Option<Duration>,
) -> Result<(), Fault> {
    let has_cooldown = min_hold.is_some_and(|time| !time.is_zero());

    if options.quiet && has_cooldown && !names_store(options) {
        return Err(no_store(
            "--min-hold would not keep other hosts from running the job: name a shared store with --url-file",
        ));
    }
    Ok(())
}

/// Rejects a command on a host whose programs lock through a shared agent.
pub fn reject_ignored_agent(options: &StoreOptions) -> Result<(), Fault> {
    if is_set("LEASEHOLD_AGENT") && !names_store(options) {
        return Err(no_store(
            "LEASEHOLD_AGENT is set, but this command does not use the agent: set LEASEHOLD_URL to the agent's store",
        ));
    }
    Ok(())
}

/// True if the options or the environment have a URL.
pub fn names_store(options: &StoreOptions) -> bool {
    options.url.is_some() || options.url_file.is_some() || is_set("LEASEHOLD_URL")
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}

fn no_store(reason: &str) -> Fault {
    Fault::usage(format!(
        "no store is named, and {reason}, or confirm the local file with LEASEHOLD_URL=sqlite: or --url sqlite:"
    ))
}

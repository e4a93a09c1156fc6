//! The plan of a run, which `run` and `elect` build from their arguments.

use crate::args::options::{Share, StoreOptions};
use crate::keeper::kill_rules::KillTimes;
use crate::lease::acquire::LockRequest;
use crate::output::fault::Fault;
use leasehold::ResourceName;
use leasehold::internal::PoolMembers;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Everything that a run does.
#[derive(Debug)]
pub struct RunPlan {
    /// The locks, in the order of the command line.
    pub names: Vec<String>,
    /// The claim of a detached hold, which is used instead of a new one.
    pub claim: Option<String>,
    /// The choice of a store.
    pub store: StoreOptions,
    /// How the locks are acquired.
    pub request: LockRequest,
    /// The command and its arguments.
    pub command: Vec<OsString>,
    /// True if the command is terminated before a lease expires.
    pub kill_on_loss: bool,
    /// The time between SIGTERM and SIGKILL.
    pub grace: Option<Duration>,
    /// How long the command may run.
    pub max_runtime: Option<Duration>,
    /// What happens to processes that outlive the command.
    pub leftovers: Leftovers,
    /// True if `--min-hold` does not apply after a failed command.
    pub reopen_on_failure: bool,
    /// The file for the report.
    pub report: Option<PathBuf>,
    /// The file for the metrics.
    pub metrics_file: Option<PathBuf>,
}

/// What happens to processes that outlive the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leftovers {
    /// They are terminated before the release.
    Terminate,
    /// The locks are held until they exit.
    Await,
    /// They continue without the locks.
    Leave,
}

impl RunPlan {
    /// Rejects the usage errors that can be detected before any request.
    pub(super) fn validate(&self) -> Result<(), Fault> {
        for name in &self.names {
            ResourceName::new(name).map_err(|error| Fault::usage(error.to_string()))?;
        }

        if let Some(members) = &self.request.members {
            if self.names.len() > 1 {
                return Err(Fault::usage(
                    "--any is for one pool, not for several names: separate its members with commas, and quote a list that has spaces",
                ));
            }
            PoolMembers::new(&self.names[0], members)?.check_count(self.request.count)?;
        }

        // The shell splits `--permits 1 / 5`, so the slash arrives as a lock name.
        let has_permits = matches!(self.request.lock.share, Share::Permits(_));
        if has_permits && self.names.iter().any(|name| name == "/") {
            return Err(Fault::usage(
                "write the permits without spaces, such as --permits 1/5",
            ));
        }

        if self.claim.is_some() && self.names.len() > 1 {
            return Err(Fault::usage(
                "--claim is for one lock: nest one run for each lock",
            ));
        }

        if self.report.is_some() && self.report == self.metrics_file {
            return Err(Fault::usage(
                "--report and --metrics-file must be different files",
            ));
        }

        // With `--claim`, the TTL is known only once the store is read, so `--grace` cannot be
        // checked here. `KillTimes::for_ttl` then caps it instead.
        let max_grace = KillTimes::max_grace(self.request.lock.ttl());
        if self.claim.is_none()
            && let Some(grace) = self.grace.filter(|grace| *grace > max_grace)
        {
            return Err(Fault::usage(format!(
                "--grace must be at most {max_grace:?}, a third of the TTL, got {grace:?}: a healthy run would be terminated"
            )));
        }

        Ok(())
    }
}

/// Returns the holder's program name: the command without its arguments, which may be secret.
pub fn program_name(argv: &[OsString]) -> String {
    let command = argv[0].to_string_lossy();

    // If a user quotes `PASSWORD=x job` as one word, it cannot be started, but other clients would
    // see it in the queue. So unless it is a file, keep only the part before a space or `=`.
    let is_separator = |c: char| c.is_whitespace() || c == '=';
    let command = if Path::new(&argv[0]).exists() {
        &*command
    } else {
        command
            .trim_start()
            .split(is_separator)
            .next()
            .unwrap_or_default()
    };

    let name = Path::new(command).file_name().unwrap_or(command.as_ref());
    name.to_string_lossy().into_owned()
}

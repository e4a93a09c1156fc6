//! The report of one run, for `--report`.

use crate::keeper::messages::CommandOutcome;
use crate::output::exit::{self, Code};
use crate::output::view::timestamp;
use leasehold::Instant;
use serde::Serialize;
use std::time::Duration;

/// The report of a run, in a stable format: `null` for events that did not happen. Times are RFC
/// 3339 by this host's wall clock.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RunReport {
    /// The first lock that the user named. `claim` and `token` belong to it.
    pub name: String,
    /// All locks.
    pub names: Vec<String>,
    /// The first member that a pool granted. `name` is then its full name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// The time of the request.
    pub asked_at: String,
    /// The time when the lock was granted, or joined.
    pub granted_at: Option<String>,
    /// The time from the request to the grant.
    pub waited_ms: Option<u64>,
    /// True if a lock of an outer run was joined.
    pub joined: bool,
    /// The claim that held the lock.
    pub claim: Option<String>,
    /// Its token.
    pub token: Option<u64>,
    /// The outcome of the command.
    pub command: Option<CommandOutcome>,
    /// The time when the last process of the command's tree exited.
    pub ended_at: Option<String>,
    /// The reason why the lock was lost.
    pub lost: Option<String>,
    /// The result of the release: released, expired, gone, taken, joined, kept (detached) or
    /// failed.
    pub release: Option<&'static str>,
    /// The reason why the run could not continue.
    pub error: Option<String>,
    /// Our own exit code.
    pub exit_code: Option<Code>,
    /// True while the job is unfinished, so that the `--min-hold` cooldown does not apply.
    #[serde(skip)]
    pub skips_cooldown: bool,
    /// True once this process has received a terminating signal.
    #[serde(skip)]
    pub was_signalled: bool,
    /// True once the command has reached `--max-runtime`.
    #[serde(skip)]
    pub timed_out: bool,
    /// How long the run waited for the lock, granted or not.
    #[serde(skip)]
    pub waited: Option<Duration>,
    /// True if other clients held the lock until the wait timed out.
    #[serde(skip)]
    pub was_busy: bool,
    /// The start of the hold.
    #[serde(skip)]
    pub held_since: Option<Instant>,
    /// The length of the hold.
    #[serde(skip)]
    pub held: Option<Duration>,
}

impl RunReport {
    /// Returns the report of a run that begins now.
    pub fn new(names: &[String]) -> RunReport {
        let name = names[0].clone();
        let names = names.to_vec();
        RunReport {
            name,
            names,
            asked_at: timestamp(),
            ..RunReport::default()
        }
    }

    /// Returns the name on the command line, which for a pool is the same in every run.
    pub fn requested_name(&self) -> &str {
        let suffix_length = self.member.as_ref().map_or(0, |member| member.len() + 1);
        &self.name[..self.name.len() - suffix_length]
    }

    /// True if `elect` should campaign again: the run exited with `code` because it lost its lock,
    /// and received no signal. A command may exit with the same code by itself, so the report must
    /// also show a loss, or that no command ran.
    pub fn should_campaign_again(&self, code: Code) -> bool {
        let is_lost = self.lost.is_some() || self.command.is_none();
        code == exit::LOST && is_lost && !self.was_signalled
    }

    /// Records the length of the hold, unless it never started or is already recorded.
    pub fn record_hold_end(&mut self, now: Instant) {
        if let (Some(since), None) = (self.held_since, self.held) {
            self.held = Some(now.since(since));
        }
    }
}

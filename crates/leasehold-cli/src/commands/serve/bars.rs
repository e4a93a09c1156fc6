//! Holds and waits as timeline bars: their format in the dashboard and in the history file.

use crate::monitor::{ClaimEnd, ClaimRole, EndCause, EndedClaim, Ending, Restore, TrackedClaim};
use crate::output::stderr::printable;
use crate::output::view::millis;
use leasehold::{ClaimInfo, ClaimState, ClientInfo};
use serde::{Deserialize, Serialize};
use std::num::NonZero;
use std::time::Duration;

/// A hold or a wait, ongoing or ended. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimBar {
    pub role: ClaimRole,
    /// When it began.
    pub from: u64,
    /// When it ended or, if it is ongoing, when its lease expires unless renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
    /// How it ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<ClaimEnd>,
    /// A history file may have a hold's ending here, which then overrides `end`.
    #[serde(skip_serializing)]
    outcome: Option<ClaimEnd>,
    /// Why a hold was lost, or why its ending is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<EndCause>,
    /// True for an ongoing hold whose holder has stopped renewing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_overdue: bool,
    /// For an ongoing claim that a recovery has not brought back.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    restore: Option<RestoreState>,
    state: ClaimState,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
    /// A string, since a token may exceed the integer range of JavaScript.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    permits: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pid: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    program: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    label: Option<String>,
    /// The stored value, if another program's key holds the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    foreign: Option<String>,
    /// How many more tasks of its client wait behind an ongoing claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting_tasks: Option<NonZero<usize>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum RestoreState {
    Pending,
    Failed,
}

impl ClaimBar {
    /// Returns the bar of an ongoing claim.
    pub fn new(role: ClaimRole, tracked: &TrackedClaim) -> ClaimBar {
        ClaimBar {
            to: tracked.lease_end.map(millis),
            is_overdue: role == ClaimRole::Holds && tracked.has_stopped_renewing(),
            restore: match tracked.restore {
                Restore::Pending(_) => Some(RestoreState::Pending),
                Restore::Failed => Some(RestoreState::Failed),
                Restore::NotNeeded | Restore::Done => None,
            },
            ..ClaimBar::from_info(role, &tracked.info, tracked.began)
        }
    }

    fn from_info(role: ClaimRole, info: &ClaimInfo, began: Duration) -> ClaimBar {
        let client = info.client_info();

        ClaimBar {
            role,
            from: millis(began),
            to: None,
            end: None,
            outcome: None,
            cause: None,
            is_overdue: false,
            restore: None,
            state: info.state,
            claim: info.claim.map(|claim| claim.to_string()),
            token: info.token.map(|token| token.to_string()),
            permits: info.permits,
            host: client.map(|client| client.host.clone()),
            pid: client.map(|client| client.pid),
            program: client.map(|client| client.program.clone()),
            label: client.and_then(|client| client.label.clone()),
            foreign: info.foreign.clone(),
            waiting_tasks: NonZero::new(info.waiting_tasks()),
        }
    }

    /// Returns the bar of a hold or a wait of which only the process is known.
    pub fn of_process(role: ClaimRole, process: &ClientInfo, began: Duration) -> ClaimBar {
        let mut info = ClaimInfo::default();
        info.client_info = Some(process.clone());
        ClaimBar::from_info(role, &info, began)
    }

    /// Returns the bar of a claim that has ended.
    pub fn from_ended(ended: &EndedClaim) -> ClaimBar {
        let to = Some(millis(ended.at.max(ended.claim.began)));
        let mut bar = ClaimBar {
            to,
            is_overdue: false,
            restore: None,
            waiting_tasks: None,
            ..ClaimBar::new(ended.role, &ended.claim)
        };
        bar.set_ending(ended.ending);
        bar
    }

    /// Returns how an ended claim ended.
    pub fn ending(&self) -> Ending {
        Ending {
            end: self.end.unwrap_or(ClaimEnd::Unknown),
            cause: self.cause,
        }
    }

    /// Records how the claim ended.
    pub fn set_ending(&mut self, Ending { end, cause }: Ending) {
        self.end = Some(end);
        self.cause = cause;
    }

    /// Completes a bar that was read from a history file.
    pub fn apply_stored_outcome(&mut self) {
        self.end = self.outcome.take().or(self.end);
    }

    /// Returns true for a hold that was lost or revoked.
    pub fn is_loss(&self) -> bool {
        self.end.is_some_and(ClaimEnd::is_loss)
    }

    /// Returns true if the store listed the hold as revoked.
    pub fn is_revoked(&self) -> bool {
        self.state == ClaimState::Revoked
    }

    /// Describes the process that made the claim.
    pub fn client_text(&self) -> String {
        let (Some(program), Some(host), Some(pid)) = (&self.program, &self.host, self.pid) else {
            return if self.foreign.is_some() {
                "a foreign client"
            } else {
                "an unknown client"
            }
            .into();
        };

        // The process that acquired a detached lock has exited.
        let pid = if self.state == ClaimState::Detached {
            String::new()
        } else {
            format!(" pid {pid}")
        };
        let label = self
            .label
            .as_ref()
            .map_or(String::new(), |label| format!(" {label:?}"));

        format!("{}{pid} on {}{label}", printable(program), printable(host))
    }

    /// Returns how long an ended claim lasted, in milliseconds.
    pub fn duration_ms(&self) -> u64 {
        self.to.unwrap_or(self.from).saturating_sub(self.from)
    }
}

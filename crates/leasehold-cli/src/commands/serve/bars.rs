//! Holds and waits as the page gets them and a file keeps them: bars of a timeline.

use crate::monitor::{ClaimEnd, ClaimRole, EndedClaim, SeenClaim};
use crate::output::view::millis;
use leasehold::ClaimState;
use serde::{Deserialize, Serialize};

/// A hold or a wait, under way or ended. Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimBar {
    /// Whether the claim holds or waits.
    pub role: ClaimRole,
    /// When it began.
    pub from: u64,
    /// When it ended. If it is under way: when its lease ends, unless that is renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
    /// How it ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<ClaimEnd>,
    state: ClaimState,
    #[serde(skip_serializing_if = "Option::is_none")]
    claim: Option<String>,
    /// A text, since it may be larger than the numbers of JavaScript.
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
    #[serde(skip_serializing_if = "Option::is_none")]
    foreign: Option<String>,
}

impl ClaimBar {
    /// Returns the bar of a claim that is under way.
    pub fn of(role: ClaimRole, seen: &SeenClaim) -> ClaimBar {
        let info = &seen.info;
        let about = info.about.as_ref();
        ClaimBar {
            role,
            from: millis(seen.began),
            to: seen.lease_end.map(millis),
            end: None,
            state: info.state,
            claim: info.claim.map(|claim| claim.to_string()),
            token: info.token.map(|token| token.to_string()),
            permits: info.permits,
            host: about.map(|about| about.host.clone()),
            pid: about.map(|about| about.pid),
            program: about.map(|about| about.program.clone()),
            label: about.and_then(|about| about.label.clone()),
            foreign: info.foreign.clone(),
        }
    }

    /// Returns the bar of a claim that has ended.
    pub fn of_ended(ended: &EndedClaim) -> ClaimBar {
        let to = Some(millis(ended.at.max(ended.claim.began)));
        ClaimBar { to, end: Some(ended.end), ..ClaimBar::of(ended.role, &ended.claim) }
    }

    /// Returns how long an ended claim lasted, in milliseconds.
    pub fn lasted(&self) -> u64 {
        self.to.unwrap_or(self.from).saturating_sub(self.from)
    }
}

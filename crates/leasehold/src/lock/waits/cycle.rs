//! A cycle of waits, as errors, warnings and monitors show it.
//!
//! One member posts it for monitors, as the label of a notice: a likely cycle while it lasts, and a
//! certain one for a while after its victim has failed.

use super::long_wait::Posting;
use super::notice::{Notices, StoredClaim, WaitNotice, each_notice, reserved_name};
use crate::engine::{ClientInfo, Inspection};
use crate::error::{Error, ErrorKind};
use leasehold_core::deadlock::{Edge, WaitId};
use leasehold_core::{ClaimId, ResourceName};
use serde::{Deserialize, Serialize};
use std::fmt::Write;

const NAME_PREFIX: &str = "cycle:";

/// A longer cycle may not fit into a label, so monitors see only its beginning.
const MAX_POSTED_STEPS: usize = 16;

/// Waits that block each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cycle {
    /// Tells it from other cycles on the same locks.
    pub id: u64,
    /// True if its first wait has failed. Otherwise it is only likely, and lasts.
    pub has_victim: bool,
    /// Its waits. Each is blocked by the next, and the last one by the first.
    pub steps: Vec<CycleStep>,
}

/// One wait of a [`Cycle`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CycleStep {
    /// The lock or pool that it waits for.
    pub name: String,
    /// The process that waits.
    pub waiter: ClientInfo,
    /// When the wait began, in Unix milliseconds.
    pub since: u64,
    /// The process that holds that lock, or that is ahead in its queue.
    pub blocker: ClientInfo,
    /// The blocker's hold, unless it is ahead in the queue.
    pub(super) hold: Option<StoredClaim>,
}

impl CycleStep {
    /// Returns the claim with which the blocker holds the lock; `None` if it is ahead in the queue.
    pub fn hold(&self) -> Option<ClaimId> {
        self.hold.map(ClaimId::from)
    }
}

impl Cycle {
    pub(super) fn new(id: u64, has_victim: bool, edges: &[Edge], notices: &Notices) -> Cycle {
        let step = |edge: &Edge| {
            let hold = edge.hold.map(StoredClaim::from);
            let waiter = find_notice(notices, edge.waiter, None)?;
            let blocker = find_notice(notices, edge.blocker, hold)?;
            let holder = blocker.hold.as_ref().filter(|_| hold.is_some());
            let holder = holder.and_then(|hold| hold.holder.as_ref());

            Some(CycleStep {
                name: waiter.name.clone(),
                waiter: waiter.client.clone(),
                since: waiter.since,
                blocker: holder.unwrap_or(&blocker.client).clone(),
                hold,
            })
        };

        Cycle {
            id,
            has_victim,
            steps: edges.iter().filter_map(step).collect(),
        }
    }

    /// Returns the cycle that a notice shows, if it is such a notice.
    pub(crate) fn from_notice(lock: &Inspection) -> Option<Cycle> {
        let name = lock.resource.as_str();
        name.strip_prefix(ResourceName::WAIT_NOTICE)?
            .strip_prefix(NAME_PREFIX)?;

        let label = lock.holders.first()?.client_info()?.label.as_deref()?;
        let cycle: Cycle = serde_json::from_str(label).ok()?;
        (!cycle.steps.is_empty()).then_some(cycle)
    }

    pub(super) fn to_posting(&self) -> Posting {
        let mut posted = self.clone();
        posted.steps.truncate(MAX_POSTED_STEPS);
        let label = serde_json::to_string(&posted).expect("strings and numbers always serialize");

        Posting {
            lock: reserved_name(format_args!("{NAME_PREFIX}{:016x}", self.id)),
            label: label.into(),
        }
    }

    /// Returns the error for its first wait.
    pub(super) fn to_error(&self, name: &ResourceName) -> Error {
        let message = format!("deadlock: {}", self.to_text());
        Error::new(ErrorKind::Deadlock, message).with_resource(name)
    }

    /// Returns the warning for its first wait.
    pub(super) fn to_warning(&self) -> String {
        format!("likely deadlock: {}", self.to_text())
    }

    fn to_text(&self) -> String {
        let mut text = String::from("this call");
        for (index, step) in self.steps.iter().enumerate() {
            let subject = if index == 0 { "" } else { ", which" };
            let relation = if step.hold.is_some() {
                "held by"
            } else {
                "queued behind"
            };
            let blocker = describe_process(&step.blocker, &self.steps[0].waiter);
            let _ = write!(
                text,
                "{subject} waits for {:?}, {relation} {blocker}",
                step.name
            );
        }

        let verb = if self.has_victim { "cannot" } else { "may not" };
        format!("{text}, which {verb} release it before this call returns")
    }
}

/// Returns a notice of `wait`: that for `hold`, or any.
fn find_notice(notices: &Notices, wait: WaitId, hold: Option<StoredClaim>) -> Option<&WaitNotice> {
    let has_hold = |notice: &WaitNotice| notice.hold.as_ref().map(|hold| hold.claim) == hold;
    let mut all = each_notice(notices).map(|(_, notice)| notice);
    all.find(|notice| notice.wait == wait && (hold.is_none() || has_hold(notice)))
}

/// Describes a process for a message that `reader` logs.
pub(super) fn describe_process(process: &ClientInfo, reader: &ClientInfo) -> String {
    let ClientInfo {
        host, pid, program, ..
    } = process;
    let label = process.label.as_ref();
    let label = label.map_or(String::new(), |label| format!(", label {label:?}"));
    let place = format!("pid {pid} on {}{label}", host.escape_debug());

    if *pid == reader.pid && *host == reader.host {
        return format!("this process ({place})");
    }
    format!("{} ({place})", program.escape_debug())
}

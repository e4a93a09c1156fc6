//! What the recoveries of Redis must protect, and what their pauses excuse.
//!
//! After a restart, a flush or a failover, Redis grants nothing for a while. A holder that reaches
//! it in that *pause* restores its lock, so the loss of data gives it no rival.

use super::failovers::EXTENDED_PAUSE;
use super::{Checker, Period, SECOND};
use crate::fault::{Fault, FaultKind};
use crate::history::{DataLoss, HoldRecord};
use crate::scenario::StoreKind;
use std::time::Duration;

/// How long a pause waits at least for a holder that has to reconnect, or is slow to answer.
const SHORT_PAUSE: Duration = Duration::from_secs(2);
const LONG_PAUSE: Duration = Duration::from_secs(4);

/// How long a holder takes to give up a silent connection: a ping per second, and its timeout.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(3100);

impl Checker<'_> {
    /// True if a holder certainly reaches the server within the pause that follows this loss.
    pub(super) fn is_in_time(&self, hold: &HoldRecord, loss: &DataLoss) -> bool {
        if self.scenario.store == StoreKind::Database {
            return self.reaches_new_primary(hold, loss);
        }

        let attempt = self.attempt(hold);
        let lost_at = loss.period.end;

        // Clients try to reconnect at least once per second.
        let back_at = match loss.cause.kind {
            FaultKind::Flush => lost_at,
            FaultKind::RestartEmpty | FaultKind::PrimaryKilled => lost_at + SECOND,
            FaultKind::PrimaryVanishes if self.scenario.store == StoreKind::Cluster => {
                lost_at.max(loss.period.start + SILENCE_TIMEOUT) + SECOND
            }
            FaultKind::PrimaryVanishes => lost_at + SECOND,
            // An old primary may still serve clients, and a deleted key opens no recovery.
            _ => return false,
        };
        let restored_at = back_at + self.reconnect_time();

        let is_harmless = |fault: &Fault| {
            let is_elsewhere = fault.kind.is_in_store() && fault.server != loss.cause.server;
            *fault == loss.cause || fault.kind == FaultKind::ReplicationLag || is_elsewhere
        };

        let is_running = self.crash_time(attempt).is_none_or(|at| restored_at < at);
        let mut faults = self.delivery_faults(attempt.job.host, loss.period.start..restored_at);
        self.scenario.recovers()
            && restored_at < lost_at + SHORT_PAUSE
            && is_running
            && hold.detached.is_none()
            && faults.all(is_harmless)
    }

    /// The periods in which a recovery may keep a free lock from its waiters. A pause that is too
    /// long, or that follows no fault, excuses nothing.
    pub(super) fn pauses(&self) -> impl Iterator<Item = Period> {
        self.history.recoveries.iter().map(|recovery| {
            let opened_at = recovery.period.start;
            let follows_fault = self
                .history
                .faults
                .iter()
                .any(|fault| fault.from <= opened_at + SHORT_PAUSE);
            // Without a fault, the servers are only empty, and all clients answer the roll call.
            let limit = if self.scenario.store == StoreKind::Database {
                EXTENDED_PAUSE
            } else if follows_fault {
                LONG_PAUSE
            } else {
                self.slack()
            };

            // Each restore extends the pause.
            let extended_to = recovery.restored_at.map(|at| at + SHORT_PAUSE);
            let latest_end = (opened_at + limit).max(extended_to.unwrap_or_default());

            let end = recovery.period.end.min(latest_end);
            opened_at.saturating_sub(self.slack())..end + SECOND / 10 + self.slack()
        })
    }
}

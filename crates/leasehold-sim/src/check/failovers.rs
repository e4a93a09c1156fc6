//! What the recovery of a database must protect after a failover, and how long it may pause.

use super::{Checker, SECOND};
use crate::fault::{Fault, FaultKind};
use crate::history::{DataLoss, HoldRecord};
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(5);

/// The longest pause in which a few locks are restored: one that begins at its end extends it.
pub(super) const EXTENDED_PAUSE: Duration = Duration::from_millis(7500);

/// How long a client waits for a connection to a silent host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

impl Checker<'_> {
    /// True if a holder certainly reaches the new primary within the pause that follows this loss.
    pub(super) fn reaches_new_primary(&self, hold: &HoldRecord, loss: &DataLoss) -> bool {
        let attempt = self.attempt(hold);
        let promoted_at = loss.period.end;

        // A holder reads the server row every second.
        let noticed_at = match loss.cause.kind {
            FaultKind::PrimaryKilled => promoted_at + SECOND,
            FaultKind::PrimaryVanishes => promoted_at + CONNECT_TIMEOUT,
            _ => return false,
        };
        // It may first look for the primary, and then connects to it.
        let restored_at = noticed_at + self.slack() * 2;

        // A primary that dies during its pause has granted nothing.
        let is_harmless = |fault: &Fault| fault.kind.is_failover();
        let mut faults = self.delivery_faults(attempt.job.host, loss.period.start..restored_at);

        self.scenario.has_recovery
            && restored_at < promoted_at + PAUSE
            && self.crash_time(attempt).is_none_or(|at| restored_at < at)
            && hold.detached.is_none()
            && faults.all(is_harmless)
    }
}

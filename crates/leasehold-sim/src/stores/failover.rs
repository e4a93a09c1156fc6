//! The failovers of a database, whose asynchronous standby may lack its last commits.
//!
//! Each primary has the next number as its identity. A connection stays with the primary that its
//! first request has reached.

use crate::executor::now;
use crate::fault::{Fault, FaultKind};
use crate::history::{self, RecoveryRecord};
use leasehold::simulation::Row;
use std::collections::BTreeMap;
use std::time::Duration;

/// The rows of a database, and its counter.
pub(super) type Data = (BTreeMap<String, Row>, u64);

#[derive(Default)]
pub(super) struct Primaries {
    /// How each earlier primary has died, and the current one if it is down.
    deaths: Vec<FaultKind>,
    pub(super) identity: usize,
    by_pool: BTreeMap<u64, usize>,
    /// What the standby has while it lags.
    pub(super) standby: Option<Data>,
}

/// A change in the servers of a database.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    StartLag,
    EndLag,
    Die(Fault),
    Promote,
}

impl Primaries {
    pub(super) fn is_down(&self) -> bool {
        self.identity < self.deaths.len()
    }

    pub(super) fn on_death(&mut self, fault: Fault) {
        self.deaths.push(fault.kind);
    }

    /// How the primary of a connection has died, if it has.
    pub(super) fn death_of(&mut self, pool: u64) -> Option<FaultKind> {
        let primary = *self.by_pool.entry(pool).or_insert(self.identity);
        self.deaths.get(primary).copied()
    }
}

/// Records the pause in a server row that has just been written. `age` is that of its time base.
pub(super) fn record_pause(text: &str, age: Duration) {
    let pause_ms = text.split(' ').nth(1).and_then(|field| field.parse().ok());
    let pause = Duration::from_millis(pause_ms.expect("the server row has a pause"));
    if pause.is_zero() {
        return;
    }

    let began_at = now().saturating_sub(age);
    let recovery = RecoveryRecord {
        name: ("database".to_owned(), text.to_owned()),
        period: began_at..began_at + pause,
        restored_at: None,
    };
    history::with(|history| history.recoveries.push(recovery));
}

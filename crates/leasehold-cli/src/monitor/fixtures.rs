//! Snapshots for tests.

use super::snapshot::{PollTime, Snapshot};
use leasehold::internal::{Flushes, Generation, RecoveryPhase, ServerGeneration, Usage};
use leasehold::{ClaimId, ClaimInfo, Inspection, ResourceName};
use std::time::Duration;

/// Returns a snapshot that took no time, at this millisecond.
pub fn snapshot(ms: u64, locks: Vec<Inspection>) -> Snapshot {
    let [requested, received] = [Duration::from_millis(ms); 2];
    Snapshot {
        time: PollTime {
            requested,
            received,
        },
        locks,
        ..Snapshot::default()
    }
}

/// Returns the generation of one server that counts its flushes, and whose clients have recoveries.
pub fn generation(run: &str, mark: u64, recovery: RecoveryPhase) -> Generation {
    let server = ServerGeneration {
        run: Some(run.into()),
        mark,
        flushes: Some(Flushes::default()),
        has_recoveries: true,
        recovery,
        shard: None,
    };
    Generation::single("server", server)
}

/// Returns a claim with this age and remaining lease, in milliseconds. Zero means unknown.
pub fn claim(client: u64, serial: u64, age: u64, left: u64) -> ClaimInfo {
    let mut info = ClaimInfo::default();
    info.claim = Some(ClaimId::new(client, serial));
    [info.since, info.lease_left] =
        [age, left].map(|ms| (ms > 0).then(|| Duration::from_millis(ms)));
    info
}

/// Returns one client's report of its holds of the lock `a`.
pub fn usage(at_ms: u64, holds: u64) -> Option<Usage> {
    let report = serde_json::json!({"at_ms": at_ms, "locks": [{"name": "a", "holds": holds}]});
    let mut usage = Usage::default();
    usage
        .clients
        .push((1, serde_json::from_value(report).ok()?));
    Some(usage)
}

pub fn lock_with(name: &str, holders: Vec<ClaimInfo>, waiters: Vec<ClaimInfo>) -> Inspection {
    let mut lock = Inspection::free(ResourceName::new(name).expect("the name is legal"));
    lock.holders = holders;
    lock.waiters = waiters;
    lock
}

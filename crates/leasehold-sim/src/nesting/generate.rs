//! Generates the nested workload of a seed: a store, its clients, a few shapes, and the faults.

use super::NestedWorkload;
use super::shapes::Shapes;
use crate::controls::Control;
use crate::executor::HostClock;
use crate::fault::{Fault, FaultKind};
use crate::random::Random;
use crate::scenario::{Host, Scenario, StoreKind};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Two such faults in a row are still an outage that a holder with the default TTL survives.
const FAULT_LENGTH_LIMIT: Duration = Duration::from_secs(6);

/// Consecutive seeds take these in turn.
const STORES: [StoreKind; 12] = [
    StoreKind::Redis,
    StoreKind::Database,
    StoreKind::Etcd,
    StoreKind::Sentinel,
    StoreKind::Kubernetes,
    StoreKind::Cluster,
    StoreKind::Fallback,
    StoreKind::Redlock,
    StoreKind::Redis,
    StoreKind::Database,
    StoreKind::RedisFallback,
    StoreKind::Bucket,
];

impl NestedWorkload {
    /// Draws a workload. `control` is a deliberate bug in every client.
    pub fn generate(seed: u64, control: Option<Control>) -> NestedWorkload {
        let random = &mut Random(seed);
        let store = STORES[seed as usize % STORES.len()];
        let round_trip = Duration::from_millis(random.pick(&[1, 1, 5, 20, 100]));
        let mut scenario = Scenario {
            seed,
            control,
            is_polled: store == StoreKind::Database && random.percent(50),
            commit_latency: round_trip / 5 * random.between(0, 1) as u32,
            ..Scenario::new(store, round_trip)
        };

        // These stores carry no notices, so only the cycles within one client are found.
        let is_local = store == StoreKind::Redlock || store.is_bucket();
        let clients = if is_local { 1 } else { random.between(1, 6) };
        for _ in 0..clients {
            scenario.add_host(random_host(random), []);
        }

        let has_faults = random.percent(50);
        let mut workload = NestedWorkload {
            scenario,
            tasks: Vec::new(),
        };
        for prefix in ["a", "b", "c"].iter().take(random.between(1, 3) as usize) {
            let start = SECOND * 2 + random.up_to(SECOND * 4);
            let shapes = Shapes {
                workload: &mut workload,
                random,
                prefix,
                start,
                has_faults,
            };
            shapes.add_one();
        }

        while has_faults && workload.scenario.faults.len() < 2 {
            let fault = random_fault(random, &workload.scenario);
            workload.scenario.faults.push(fault);
        }
        workload
    }
}

fn random_host(random: &mut Random) -> Host {
    let clock = HostClock {
        uptime: SECOND + random.up_to(SECOND * 1_000_000),
        drift_ppm: random.pick(&[-4_900, 0, 0, 4_900]),
        wall_offset_s: random.pick(&[0, 0, 0, -300, 2, 300]),
    };
    Host {
        clock,
        ..Host::default()
    }
}

/// Returns a fault of one host, in the time in which most cycles close and are found.
fn random_fault(random: &mut Random, scenario: &Scenario) -> Fault {
    use FaultKind::{Crash, DelayReplies, DelayRequests, LoseReplies, Partition, Pause};
    let kind = random.pick(&[
        Crash,
        DelayReplies,
        DelayRequests,
        LoseReplies,
        Partition,
        Partition,
        Pause,
    ]);
    let from = SECOND * 5 + random.up_to(SECOND * 9);

    Fault {
        host: Some(random.next() as usize % scenario.hosts.len()),
        ..Fault::new(kind, from, random.up_to(FAULT_LENGTH_LIMIT))
    }
}

//! The throughput of each kind of lock, with a few and with many clients.

use crate::support::{MS, SECOND};
use leasehold_sim::{
    AcquireOutcome, Attempt, Host, Job, LockKind, Scenario, StoreKind, run_overloaded,
};
use std::time::Duration;

pub const ROUND_TRIP: Duration = Duration::from_millis(4);
pub const WORK: Duration = Duration::from_millis(20);

pub const START: Duration = SECOND;

const FLEET_SIZES: [u32; 2] = [4, 32];

/// The acquires of one run, which its clients share equally.
const ACQUIRES: u32 = 320;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Workload {
    HotMutex,
    Readers,
    /// Every sixteenth acquire writes.
    ReadersAndWriters,
    /// There are permits for half of the clients.
    FullSemaphore,
    /// There are twice as many permits as clients.
    NonBlockingPermits,
    /// Acquires with a timeout of 300 ms arrive four times as fast as five permits allow.
    OverloadedSemaphore,
    /// Half of the clients take two locks, and the others one of them.
    OverlappingSets,
}

use Workload::*;

/// The holds per second that 4 and 32 clients must reach: on Redis, on a database that notifies its
/// waiters, and on one that they poll.
///
/// The overloaded semaphore has room for 50. With polling, it reaches 42.
#[rustfmt::skip]
const FLOORS: [(Workload, [[u32; 2]; 3]); 7] = [
    (HotMutex,            [[ 38,  38], [ 32,  32], [ 33,  33]]),
    (Readers,             [[125, 800], [125, 920], [125, 920]]),
    (ReadersAndWriters,   [[ 95, 210], [ 95, 220], [ 85,  65]]),
    (FullSemaphore,       [[ 62, 460], [ 62, 490], [ 62, 470]]),
    (NonBlockingPermits,  [[125, 800], [125, 920], [125, 920]]),
    (OverloadedSemaphore, [[ 35,  35], [ 35,  35], [ 35,  35]]),
    (OverlappingSets,     [[ 34,  36], [ 28,  29], [ 31,  31]]),
];

/// The stores of [`FLOORS`], without clients.
pub fn stores() -> [Scenario; 3] {
    let database = Scenario::new(StoreKind::Database, ROUND_TRIP);
    let polled = Scenario {
        is_polled: true,
        ..database.clone()
    };
    [
        Scenario::new(StoreKind::Redis, ROUND_TRIP),
        database,
        polled,
    ]
}

impl Workload {
    /// Adds clients that each take the lock `rounds` times.
    pub fn on(self, mut scenario: Scenario, clients: u32, rounds: u32) -> Scenario {
        scenario.permits = match self {
            FullSemaphore => clients / 2,
            OverloadedSemaphore => 5,
            _ => clients * 2,
        };

        for client in 0..clients {
            let jobs = (0..rounds).map(|round| self.job(client, round, clients));
            scenario.add_host(Host::default(), jobs);
        }
        scenario
    }

    fn job(self, client: u32, round: u32, clients: u32) -> Job {
        let mut job = Job::new(LockKind::Permits(1), START + WORK * client / clients, WORK);
        job.follows_previous = round > 0;

        match self {
            HotMutex => job.kind = LockKind::Mutex,
            ReadersAndWriters if (client * 5 + round) % 16 == 15 => job.kind = LockKind::Write,
            Readers | ReadersAndWriters => job.kind = LockKind::Read,
            FullSemaphore => {}
            NonBlockingPermits => job.timeout = Some(Duration::ZERO),
            OverloadedSemaphore => {
                job.follows_previous = false;
                job.start = START + MS * 5 * (round * clients + client);
                job.timeout = Some(MS * 300);
                job.work = MS * 100;
            }
            OverlappingSets if client.is_multiple_of(2) => job.kind = LockKind::Set,
            OverlappingSets => {
                job.kind = LockKind::Mutex;
                job.lock = round as usize % 2;
            }
        }
        job
    }
}

/// Returns the holds per second, and checks that each acquire and release had a proper result.
fn throughput(workload: Workload, scenario: &Scenario) -> u32 {
    let history = run_overloaded(scenario);

    assert_eq!(history.violations, [], "{workload:?}");
    for attempt in &history.attempts {
        let is_proper = match attempt.outcome {
            Some((_, AcquireOutcome::Granted)) => {
                attempt.is_release_confirmed && attempt.loss.is_none()
            }
            Some(_) => workload == OverloadedSemaphore,
            None => false,
        };
        assert!(is_proper, "{workload:?}: {attempt:?}");
    }

    let holds = history.attempts.iter().filter_map(Attempt::granted).count();
    (holds as f64 / (history.end - START).as_secs_f64()) as u32
}

fn assert_floors(store: usize) {
    let mut misses = Vec::new();

    for (workload, floors) in FLOORS {
        for (clients, floor) in FLEET_SIZES.into_iter().zip(floors[store]) {
            let scenario = workload.on(stores()[store].clone(), clients, ACQUIRES / clients);
            let rate = throughput(workload, &scenario);

            let summary = format!("{workload:?}, {clients} clients: {rate} holds per second");
            println!("{summary}");
            if rate < floor {
                misses.push(summary);
            }
        }
    }
    assert!(misses.is_empty(), "{misses:#?}");
}

#[test]
fn workloads_keep_their_throughput_on_redis() {
    assert_floors(0);
}

#[test]
fn workloads_keep_their_throughput_on_a_database() {
    assert_floors(1);
}

#[test]
fn workloads_keep_their_throughput_with_polling() {
    assert_floors(2);
}

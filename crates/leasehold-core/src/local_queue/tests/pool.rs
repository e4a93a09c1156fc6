//! The tasks of a semaphore that share a pool of claims.

use super::*;

fn semaphore(capacity: u32) -> Simulation {
    let options = QueueOptions {
        want: PermitRequest::new(1, capacity).unwrap(),
        ..options(HoldPolicy::with_ttl(TTL))
    };
    Simulation::with_options(&[options; 2])
}

#[test]
fn timeouts_cost_no_request_while_other_tasks_wait() {
    let mut sim = semaphore(2);
    sim.join(1);
    sim.join(1);
    sim.advance(ms(1));
    for timeout in 10..30 {
        sim.join_until(0, sim.now + ms(timeout));
    }
    let patient = sim.join(0);

    sim.advance(ms(50));

    assert_eq!((sim.requests, sim.waiters()), (3, 1));
    let failed = &sim.processes[0].failed;
    assert_eq!(failed.len(), 20);
    assert!(failed.iter().all(|(_, why)| matches!(why, Failed::Held(_))));

    sim.release(1);
    sim.advance(ms(1));
    assert_eq!(sim.holder(0), Some(patient));
}

#[test]
fn pool_doubles_each_round_trip_while_permits_are_free() {
    let mut sim = semaphore(100);
    for _ in 0..100 {
        sim.join(0);
    }

    sim.advance(sim.latency * 2 * 7);

    assert_eq!(sim.processes[0].holds.len(), 100);
}

//! What users see of a local queue: which task is next, and when the store gets the lock back.

use super::*;

/// Two processes. In the first, one task holds the lock and `waiting` tasks wait.
fn held(waiting: u32) -> World {
    let mut world = World::new(2);
    world.join(0);
    world.pass(ms(1));
    assert_eq!(world.holder(0), Some(1));
    for _ in 0..waiting {
        world.join(0);
    }
    world.pass(ms(1));
    world
}

#[test]
fn a_lock_is_passed_on_in_order_without_a_request_for_each_task() {
    let mut world = held(15);
    let before = world.requests;
    for task in 2..=16 {
        assert!(world.give_back(0));
        assert_eq!(world.holder(0), Some(task));
    }
    assert_eq!(world.requests, before);
    assert!(!world.give_back(0), "no task waits, so the lock returns to the store");
    world.nothing_is_left();
    assert_eq!(world.processes[0].released, [Released::Released]);
}

#[test]
fn all_tasks_of_a_process_are_one_claim_in_the_store() {
    let mut world = held(0);
    for _ in 0..20 {
        world.join(1);
    }
    world.pass(ms(10));
    assert_eq!(world.waiters(), 1);
    world.give_back(0);
    world.until("the second process", |world| world.holder(1) == Some(2));
}

#[test]
fn a_tenure_ends_after_sixteen_hand_offs_and_fifty_milliseconds_while_another_process_waits() {
    for (hold, hand_offs) in [(ms(1), 50), (ms(5), 16), (ms(30), 16), (ms(100), 16)] {
        let mut world = held(200);
        world.join(1);
        let mut passed_on = 0;
        loop {
            world.pass(hold);
            if !world.give_back(0) {
                break;
            }
            passed_on += 1;
            world.until("the next task", |world| world.holder(0).is_some());
        }
        assert!(passed_on <= hand_offs, "{passed_on} hand-offs of {hold:?}");
        world.until("the other process", |world| world.holder(1).is_some());
    }
}

#[test]
fn another_process_waits_for_one_tenure_and_one_hold_at_most() {
    for hold in [1, 5, 30, 100] {
        for comes in (0..400).step_by(29) {
            let mut world = held(20);
            let (mut came, comes) = (None, world.now + ms(comes));
            while world.holder(1).is_none() {
                world.pass(ms(hold));
                if came.is_none() && world.now >= comes {
                    came = Some(world.now);
                    world.join(1);
                }
                world.join(0);
                world.give_back(0);
                world.until("the next", |world| world.holder(0).or(world.holder(1)).is_some());
            }
            let waited = world.now.since(came.unwrap());
            assert!(waited <= ms(50 + 2 * hold + 5), "{waited:?} with holds of {hold} ms");
        }
    }
}

#[test]
fn a_process_alone_keeps_the_lock_while_the_store_says_so() {
    let mut world = held(100);
    let claim = world.hold(0).claim;
    for task in 2..=100 {
        world.pass(ms(10));
        assert!(world.give_back(0), "task {task}");
        world.until("the next task", |world| world.holder(0) == Some(task));
    }
    assert_eq!(world.hold(0).claim, claim);
}

#[test]
fn a_hold_shorter_than_min_hold_is_not_passed_on() {
    let policy = HoldPolicy { min_hold: ms(400), ..HoldPolicy::with_ttl(TTL) };
    let mut world = World::with(&[options(policy)]);
    world.join(0);
    world.join(0);
    world.until("the first", |world| world.holder(0) == Some(1));
    let begun = world.now;
    assert!(!world.give_back(0));
    world.until("the second", |world| world.holder(0) == Some(2));
    assert!(world.now.since(begun) >= ms(399), "{:?}", world.now.since(begun));
}

#[test]
fn a_grant_that_its_task_never_learnt_of_goes_to_the_next_at_once() {
    let policy = HoldPolicy { min_hold: ms(20), ..HoldPolicy::with_ttl(TTL) };
    let mut world = World::with(&[options(policy)]);
    world.join(0);
    world.join(0);
    world.until("the first", |world| world.holder(0) == Some(1));
    world.pass(ms(15));
    let hold = world.processes[0].holds.pop().unwrap();
    assert!(world.processes[0].queue.give_back(world.now, hold.claim, false));
    world.settle(0);
    world.pass(ms(1));
    assert_eq!(world.holder(0), Some(2));
    world.join(0);
    world.pass(ms(10));
    assert!(!world.give_back(0), "its own hold was shorter than `min_hold`");
}

#[test]
fn a_store_that_refuses_every_claim_is_not_asked_in_a_hot_loop() {
    let mut world = World::new(1);
    world.refuses = true;
    world.join(0);
    world.pass(Duration::from_secs(10));
    assert!((5..20).contains(&world.requests), "{} requests in 10 s", world.requests);
    world.refuses = false;
    world.until("the lock", |world| world.holder(0).is_some());
}

#[test]
fn the_claim_is_withdrawn_when_the_last_task_leaves() {
    let mut world = held(0);
    let (first, second) = (world.join(1), world.join(1));
    world.pass(ms(1));
    world.leave(1, first);
    world.pass(ms(1));
    assert_eq!(world.waiters(), 1);
    world.leave(1, second);
    world.pass(ms(1));
    assert_eq!(world.waiters(), 0);
    world.give_back(0);
    world.nothing_is_left();
}

#[test]
fn a_wait_ends_in_time_and_says_whether_others_held_or_the_store_was_silent() {
    let mut world = held(0);
    for process in [0, 1] {
        let task = world.join_until(process, world.now + ms(80));
        world.pass(ms(79));
        assert_eq!(world.processes[process].failed, []);
        world.pass(ms(1));
        assert!(
            matches!(world.processes[process].failed[..], [(late, Failed::Held(_))] if late == task)
        );
    }
    world.give_back(0);
    world.nothing_is_left();
    world.frozen = true;
    let task = world.join_until(0, world.now + ms(80));
    world.pass(ms(80));
    assert_eq!(world.processes[0].failed[1..], [(task, Failed::Error(Silence))]);
}

#[test]
fn a_wait_that_ends_as_the_process_asks_anew_says_that_others_held() {
    let policy = HoldPolicy { min_hold: TTL, ..HoldPolicy::with_ttl(TTL) };
    let mut world = World::with(&[options(policy)]);
    world.join(0);
    world.until("the first", |world| world.holder(0).is_some());
    let task = world.join_until(0, world.now + ms(400));
    world.frozen = true;
    assert!(!world.give_back(0));
    world.pass(ms(400));
    assert!(matches!(world.processes[0].failed[..], [(late, Failed::Held(_))] if late == task));
}

#[test]
fn a_lost_hold_is_not_passed_on() {
    let mut world = held(1);
    world.frozen = true;
    world.pass(TTL);
    assert_eq!(
        (world.processes[0].lost.as_slice(), world.holder(0)),
        ([LostWhy::Expired].as_slice(), Some(1))
    );
    world.frozen = false;
    assert!(!world.give_back(0));
    world.until("the second", |world| world.holder(0) == Some(2));
    world.give_back(0);
    world.nothing_is_left();
}

#[test]
fn after_a_revoked_hold_the_next_task_waits_for_its_release() {
    let mut world = held(1);
    let claim = world.hold(0).claim;
    world.revoke(claim);
    world.pass(ms(1000));
    assert_eq!(
        (world.processes[0].lost.as_slice(), world.holder(0)),
        ([LostWhy::Revoked].as_slice(), Some(1))
    );
    world.give_back(0);
    world.until("the second", |world| world.holder(0) == Some(2));
}

#[test]
fn a_detached_hold_is_not_passed_on() {
    let mut world = held(1);
    let claim = world.hold(0).claim;
    world.input(0, Input::Detach);
    world.pass(ms(1000));
    assert_eq!(world.waiters(), 1);
    world.processes[0].holds.clear();
    let told =
        world.store.release(world.now, &lock(), claim, ReleaseMode::Own { keep: Duration::ZERO });
    world.tell_others(told);
    world.until("the second", |world| world.holder(0) == Some(2));
}

#[test]
fn a_fixed_lease_begins_anew_with_each_task() {
    let policy = HoldPolicy { renew: Renewal::Off, ..HoldPolicy::with_ttl(TTL) };
    let mut world = World::with(&[options(policy)]);
    for _ in 0..4 {
        world.join(0);
    }
    for task in 1..=4 {
        world.until("the next task", |world| world.holder(0) == Some(task));
        let claim = world.hold(0).claim;
        let left =
            world.processes[0].queue.claim(claim).unwrap().deadline().unwrap().since(world.now);
        assert!(left > TTL - ms(100), "{left:?}");
        world.pass(ms(200));
        world.give_back(0);
    }
    world.nothing_is_left();
}

#[test]
fn a_try_fails_at_once_while_others_hold() {
    let mut world = World::with(&[
        options(HoldPolicy::with_ttl(TTL)),
        QueueOptions { waits: false, ..options(HoldPolicy::with_ttl(TTL)) },
    ]);
    world.join(0);
    world.pass(ms(1));
    let task = world.join(1);
    world.pass(ms(1));
    assert!(matches!(world.processes[1].failed[..], [(tried, Failed::Held(_))] if tried == task));
    assert_eq!(world.waiters(), 0);
    world.give_back(0);
    world.nothing_is_left();
}

#[test]
fn an_end_of_all_waits_leaves_nothing_in_the_store() {
    let mut world = held(0);
    for _ in 0..3 {
        world.join(1);
    }
    world.pass(ms(1));
    world.processes[1].queue.end_waits(world.now, &Failed::Error(Silence));
    world.settle(1);
    assert_eq!(world.processes[1].failed.len(), 3);
    world.give_back(0);
    world.nothing_is_left();
}

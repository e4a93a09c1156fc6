//! Small graphs for each rule, and random ones against a run of their waits.

use super::*;
use proptest::prelude::*;
use std::vec;

const ALL: u32 = u32::MAX;

/// A wait's lock and room, and the locks and permits that it blocks.
type Waiter<'a> = (LockKey, u32, &'a [(LockKey, u32)]);

/// The waits are numbered from 0, and began in that order.
fn graph(waiters: &[Waiter<'_>]) -> WaitGraph {
    let mut graph = WaitGraph::default();
    for (id, (wants, room, holds)) in (0..).zip(waiters) {
        let wait = Wait {
            wants: *wants,
            room: *room,
            behind: None,
            began_at: id,
            is_certain: true,
        };
        graph.add_wait(id, wait);

        for (lock, permits) in *holds {
            graph.add_hold(BlockedHold {
                lock: *lock,
                claim: ClaimId::new(id, *lock),
                permits: *permits,
                wait: id,
                is_certain: true,
            });
        }
    }
    graph
}

fn members(graph: &WaitGraph) -> Vec<Vec<WaitId>> {
    let knots = graph.knots().into_iter();
    let mut members: Vec<Vec<_>> = knots.map(|knot| Vec::from_iter(knot.waits)).collect();
    members.sort();
    members
}

fn crossed() -> WaitGraph {
    graph(&[(2, 0, &[(1, ALL)]), (1, 0, &[(2, ALL)])])
}

#[test]
fn wait_for_own_hold_is_a_knot() {
    assert_eq!(members(&graph(&[(1, 0, &[(1, ALL)])])), [[0]]);
}

#[test]
fn chain_is_no_knot() {
    let chain = graph(&[(2, 0, &[(1, ALL)]), (3, 0, &[(2, ALL)])]);

    assert!(chain.knots().is_empty());
}

#[test]
fn bystanders_are_no_members() {
    let graph = graph(&[
        (8, 0, &[]),
        (1, 0, &[(8, ALL)]),
        (2, 0, &[(1, ALL)]),
        (3, 0, &[(2, ALL)]),
        (1, 0, &[(3, ALL)]),
        (9, 0, &[(9, ALL)]),
    ]);

    assert_eq!(members(&graph), [vec![2, 3, 4], vec![5]]);
}

#[test]
fn semaphore_is_a_knot_only_without_a_spare_permit() {
    let one_permit: &[(LockKey, u32)] = &[(1, 1)];
    let two_of = |capacity: u32| graph(&[(1, capacity - 1, one_permit); 2]);

    assert_eq!(members(&two_of(2)), [[0, 1]]);
    assert!(two_of(3).knots().is_empty());
}

/// A search that followed each pair of these waits would take minutes.
#[test]
fn knot_of_ten_thousand_holders_has_a_short_cycle_and_a_victim() {
    let one_permit: &[(LockKey, u32)] = &[(1, 1)];
    let graph = graph(&vec![(1, 9_999, one_permit); 10_000]);

    let [knot] = &graph.knots()[..] else {
        panic!("the holders are not one knot");
    };

    assert_eq!(knot.waits.len(), 10_000);
    assert_eq!(graph.cycle(knot, 5_000).len(), 1);
    assert_eq!(graph.victim(knot), Some(0));
}

#[test]
fn hold_that_two_waits_block_counts_once() {
    let mut graph = graph(&[(1, 1, &[(1, 1)]), (1, 1, &[])]);

    graph.add_hold(BlockedHold {
        wait: 1,
        ..graph.holds[&1][0]
    });

    assert!(graph.knots().is_empty());
}

#[test]
fn reader_behind_a_writer_is_the_victim() {
    let mut graph = graph(&[(1, 0, &[]), (1, 100, &[(1, 1)])]);
    assert!(graph.knots().is_empty());

    graph.waits.get_mut(&1).unwrap().behind = Some(0);

    let knot = graph.knots().remove(0);
    assert_eq!(graph.victim(&knot), Some(1));
    let cycle = graph.cycle(&knot, 1);
    let steps = cycle.iter().map(|edge| (edge.blocker, edge.hold.is_some()));
    assert_eq!(Vec::from_iter(steps), [(0, false), (1, true)]);
}

#[test]
fn likely_wait_or_hold_makes_the_knot_likely() {
    let mut likely_wait = crossed();
    likely_wait.waits.get_mut(&0).unwrap().is_certain = false;
    let mut likely_hold = crossed();
    likely_hold.holds.get_mut(&2).unwrap()[0].is_certain = false;

    let certainty = |graph: WaitGraph| Vec::from_iter(graph.knots().iter().map(|k| k.is_certain));

    assert_eq!(
        [crossed(), likely_wait, likely_hold].map(certainty),
        [[true], [false], [false]]
    );
}

#[test]
fn victim_frees_the_most_waits_and_is_the_oldest() {
    let victim = |graph: WaitGraph| graph.victim(&graph.knots()[0]);
    let writer_between_readers =
        graph(&[(1, 0, &[(2, 1)]), (1, 0, &[(2, 1)]), (2, 0, &[(1, ALL)])]);

    assert_eq!(victim(crossed()), Some(0));
    assert_eq!(victim(writer_between_readers), Some(2));
}

/// Lets each wait end that can, and returns those that are left.
fn run_to_the_end(graph: &WaitGraph, mut waits: BTreeSet<WaitId>) -> BTreeSet<WaitId> {
    loop {
        let can_end = |id: &&WaitId| {
            let wait = graph.waits[id];
            let holds = graph.holds.get(&wait.wants).into_iter().flatten();
            let kept = holds.filter(|hold| waits.contains(&hold.wait));
            kept.map(|hold| hold.permits).sum::<u32>() <= wait.room
        };
        match waits.iter().find(can_end).copied() {
            Some(id) => waits.remove(&id),
            None => return waits,
        };
    }
}

fn random_graph() -> impl Strategy<Value = WaitGraph> {
    let holds = prop::collection::btree_map(0..5_u64, 1..3_u32, 0..3);
    let waiters = prop::collection::vec((0..5_u64, 0..3_u32, holds), 1..9);

    waiters.prop_map(|waiters| {
        let holds = waiters.iter().map(|waiter| waiter.2.clone());
        let holds: Vec<Vec<_>> = holds.map(Vec::from_iter).collect();
        let pairs = waiters.iter().zip(&holds);
        let waiters = pairs.map(|((wants, room, _), holds)| (*wants, *room, &holds[..]));
        graph(&Vec::from_iter(waiters))
    })
}

proptest! {
    #[test]
    fn knots_exist_exactly_if_some_wait_never_ends(graph in random_graph()) {
        let never_ending = run_to_the_end(&graph, graph.waits.keys().copied().collect());

        let knots = graph.knots();

        prop_assert_eq!(knots.is_empty(), never_ending.is_empty());
        for knot in knots {
            prop_assert_eq!(&run_to_the_end(&graph, knot.waits.clone()), &knot.waits);

            let victim = graph.victim(&knot).unwrap();
            let cycle = graph.cycle(&knot, victim);
            prop_assert_eq!((cycle[0].waiter, cycle[cycle.len() - 1].blocker), (victim, victim));
        }
    }

    #[test]
    fn each_member_finds_its_knot_from_what_it_can_reach(graph in random_graph()) {
        for knot in graph.knots() {
            let mut seen = WaitGraph::default();
            let mut unread = vec![graph.waits[knot.waits.first().unwrap()].wants];
            while let Some(lock) = unread.pop() {
                if seen.holds.contains_key(&lock) {
                    continue;
                }
                for hold in graph.holds.get(&lock).into_iter().flatten() {
                    seen.add_hold(*hold);
                    seen.add_wait(hold.wait, graph.waits[&hold.wait]);
                    unread.push(graph.waits[&hold.wait].wants);
                }
            }

            prop_assert!(seen.knots().contains(&knot));
            prop_assert_eq!(seen.victim(&knot), graph.victim(&knot));
        }
    }
}

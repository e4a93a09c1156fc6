//! A timer queue, which schedules the ticks of lock queues.

use crate::world::{Unpoisoned, World};
use leasehold_core::Instant;
use std::collections::BTreeMap;
use std::sync::Mutex;
use tokio::sync::Notify;

/// Items ordered by due time. Any thread may insert them, and one thread waits for them.
#[derive(Debug)]
pub(crate) struct Timers<T> {
    schedule: Mutex<Schedule<T>>,
}

#[derive(Debug)]
struct Schedule<T> {
    due: BTreeMap<Planned, T>,
    /// When the waiting thread will wake. Inserting an earlier timer must wake it.
    armed: Instant,
    last_number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Planned {
    pub(crate) at: Instant,
    /// Orders timers with the same due time by insertion.
    number: u64,
}

impl<T> Timers<T> {
    pub(crate) const fn new() -> Timers<T> {
        Timers {
            schedule: Mutex::new(Schedule {
                due: BTreeMap::new(),
                armed: Instant::FAR,
                last_number: 0,
            }),
        }
    }

    /// Adds a timer. Calls `wake` if the waiting thread would otherwise wake too late.
    // `wake` runs under the mutex, so that the last of two concurrent calls sets the right time.
    pub(crate) fn plan(&self, at: Instant, what: T, wake: impl FnOnce(Instant)) -> Planned {
        let mut schedule = self.schedule.locked();
        schedule.last_number += 1;
        let planned = Planned { at, number: schedule.last_number };
        schedule.due.insert(planned, what);
        if at < schedule.armed {
            schedule.armed = at;
            wake(at);
        }
        planned
    }

    /// Removes a timer, if it still exists.
    // Does not rearm the waiting thread: one spurious wake-up is cheaper than two resets per lock.
    pub(crate) fn forget(&self, planned: Planned) {
        let gone = self.schedule.locked().due.remove(&planned);
        drop(gone);
    }

    pub(crate) fn pop_due(&self, now: Instant) -> Option<T> {
        let mut schedule = self.schedule.locked();
        let first = schedule.due.first_entry().filter(|first| first.key().at <= now)?;
        Some(first.remove())
    }

    /// Calls `set` with the earliest due time, at which the waiting thread must wake.
    pub(crate) fn arm(&self, set: impl FnOnce(Instant)) {
        let mut schedule = self.schedule.locked();
        schedule.armed =
            schedule.due.first_key_value().map_or(Instant::FAR, |(planned, _)| planned.at);
        set(schedule.armed);
    }

    /// Calls `on_due` for each due item, forever. Inserting an earlier timer must notify `changed`.
    pub(crate) async fn run(&self, world: &World, changed: &Notify, act: impl Fn(T)) {
        loop {
            while let Some(due) = self.pop_due(world.now()) {
                act(due);
            }
            let mut next = Instant::FAR;
            self.arm(|at| next = at);
            let slept = std::pin::pin!(world.sleep_until(next));
            futures_util::future::select(slept, std::pin::pin!(changed.notified())).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(nanos: u64) -> Instant {
        Instant::from_nanos(nanos)
    }

    #[test]
    fn plans_come_due_in_order_and_not_before_their_time() {
        let timers = Timers::new();
        timers.plan(at(20), "b", |_| {});
        timers.plan(at(10), "a", |_| {});
        let gone = timers.plan(at(15), "gone", |_| {});
        timers.forget(gone);
        assert_eq!(timers.pop_due(at(9)), None);
        assert_eq!(timers.pop_due(at(20)), Some("a"));
        assert_eq!(timers.pop_due(at(20)), Some("b"));
        assert_eq!(timers.pop_due(at(20)), None);
    }

    #[test]
    fn only_an_earlier_plan_wakes_the_waiting_side() {
        let timers = Timers::new();
        let mut woken = Vec::new();
        for nanos in [10, 11, 9] {
            timers.plan(at(nanos), (), |at| woken.push(at.as_nanos()));
        }
        assert_eq!(woken, [10, 9]);
        timers.pop_due(at(9));
        timers.arm(|next| assert_eq!(next, at(10)));
    }

    #[test]
    fn what_was_taken_back_takes_no_room_and_is_never_due() {
        let timers = Timers::new();
        let stays = timers.plan(at(7), "stays", |_| {});
        for nanos in 0..10_000 {
            let planned = timers.plan(at(nanos), "gone", |_| {});
            timers.forget(planned);
            timers.forget(planned);
        }
        assert_eq!(timers.schedule.locked().due.len(), 1);
        timers.arm(|next| assert_eq!(next, at(7)));
        assert_eq!(timers.pop_due(at(20_000)), Some("stays"));
        assert_eq!(timers.pop_due(at(20_000)), None);
        // A stale key must not cancel a newer timer.
        let another = timers.plan(at(9), "another", |_| {});
        timers.forget(stays);
        assert_eq!(timers.pop_due(at(9)), Some("another"));
        timers.forget(another);
    }

    fn numbers() -> impl Iterator<Item = u64> {
        std::iter::successors(Some(1_u64), |last| {
            Some(
                last.wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407),
            )
        })
        .map(|number| number >> 33)
    }

    #[test]
    fn plans_near_and_far_come_due_in_order_whatever_is_taken_back_in_between() {
        let timers = Timers::new();
        let mut numbers = numbers();
        let mut next = |below: u64| numbers.next().unwrap() % below;
        let mut model = std::collections::BTreeMap::new();
        let mut now = 0;
        for number in 0..20_000 {
            match next(8) {
                0..=3 => {
                    // Usually in the near future or past, occasionally at the maximum.
                    let far = if next(50) == 0 { u64::MAX - now } else { next(1 << 29) };
                    let planned =
                        timers.plan(at((now + far).saturating_sub(1 << 27)), number, |_| {});
                    model.insert((planned.at, number), planned);
                }
                4 | 5 => {
                    let taken_back = model.keys().nth(next(20) as usize).copied();
                    taken_back
                        .and_then(|key| model.remove(&key))
                        .into_iter()
                        .for_each(|planned| timers.forget(planned));
                }
                6 => timers.arm(|first| {
                    let expected = model.first_key_value().map_or(Instant::FAR, |((at, _), _)| *at);
                    assert_eq!(first, expected);
                }),
                _ => {
                    now += next(1 << 25);
                    while let Some(due) = timers.pop_due(at(now)) {
                        let ((planned_at, number), _) = model.pop_first().unwrap();
                        assert!(planned_at <= at(now));
                        assert_eq!(due, number);
                    }
                    assert!(model.first_key_value().is_none_or(|((first, _), _)| *first > at(now)));
                }
            }
            assert_eq!(timers.schedule.locked().due.len(), model.len());
        }
    }
}

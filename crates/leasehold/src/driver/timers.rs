//! A timer queue, which schedules the ticks of lock queues.
//!
//! A *tick* gives a lock's state machine the current time, so that it can renew, retry or report a
//! loss. The driver thread waits for its timers with `run`. The deadline thread has its own loop
//! around `pop_due` and `arm`.

use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::Instant;
use std::collections::BTreeMap;
use std::sync::Mutex;
use tokio::sync::Notify;

/// How many claims a task of the driver thread advances before it yields. The connections share
/// that thread. If they did not get to write, the first requests would time out unsent, and their
/// retries would keep the thread just as busy.
pub(super) const CLAIMS_PER_TURN: usize = 256;

/// Items ordered by due time. Any thread may insert them, and one thread waits for them.
#[derive(Debug)]
pub(crate) struct Timers<T> {
    schedule: Mutex<Schedule<T>>,
}

#[derive(Debug)]
struct Schedule<T> {
    entries: BTreeMap<TimerKey, T>,
    /// When the waiting thread will wake. Inserting an earlier timer must wake it.
    armed_at: Instant,
    last_id: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimerKey {
    pub(crate) at: Instant,
    /// Orders timers with the same due time by insertion.
    id: u64,
}

impl<T> Timers<T> {
    pub(crate) const fn new() -> Timers<T> {
        Timers {
            schedule: Mutex::new(Schedule {
                entries: BTreeMap::new(),
                armed_at: Instant::FAR,
                last_id: 0,
            }),
        }
    }

    /// Adds a timer. Calls `wake` if the waiting thread would otherwise wake too late.
    // `wake` runs under the mutex, so that the last of two concurrent calls sets the right time.
    pub(crate) fn insert(&self, at: Instant, item: T, wake: impl FnOnce(Instant)) -> TimerKey {
        let mut schedule = self.schedule.locked();
        schedule.last_id += 1;
        let timer = TimerKey {
            at,
            id: schedule.last_id,
        };
        schedule.entries.insert(timer, item);

        if at < schedule.armed_at {
            schedule.armed_at = at;
            wake(at);
        }

        timer
    }

    /// Removes a timer, if it still exists.
    // The waiting thread may still wake at this timer's time. That is cheaper than resetting its
    // alarm twice for each lock, at the insert and at the cancel.
    pub(crate) fn cancel(&self, timer: TimerKey) {
        let removed = self.schedule.locked().entries.remove(&timer);
        drop(removed);
    }

    pub(crate) fn pop_due(&self, now: Instant) -> Option<T> {
        let mut schedule = self.schedule.locked();
        let first = schedule
            .entries
            .first_entry()
            .filter(|first| first.key().at <= now)?;
        Some(first.remove())
    }

    /// Calls `set` with the earliest due time, at which the waiting thread must wake.
    pub(crate) fn arm(&self, set: impl FnOnce(Instant)) {
        let mut schedule = self.schedule.locked();
        schedule.armed_at = schedule
            .entries
            .first_key_value()
            .map_or(Instant::FAR, |(timer, _)| timer.at);
        set(schedule.armed_at);
    }

    /// Calls `on_due` for each due item, forever. Inserting an earlier timer must notify `changed`.
    pub(crate) async fn run(&self, runtime: &Runtime, changed: &Notify, on_due: impl Fn(T)) {
        loop {
            let mut handled = 0;
            while let Some(item) = self.pop_due(runtime.now()) {
                on_due(item);

                handled += 1;
                if handled % CLAIMS_PER_TURN == 0 {
                    Runtime::yield_to_tasks().await;
                }
            }

            let mut next = Instant::FAR;
            self.arm(|at| next = at);
            let sleep = std::pin::pin!(runtime.sleep_until(next));
            futures_util::future::select(sleep, std::pin::pin!(changed.notified())).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn at(nanos: u64) -> Instant {
        Instant::from_nanos(nanos)
    }

    #[test]
    fn timers_fire_in_order_and_never_early() {
        let timers = Timers::new();
        timers.insert(at(20), "b", |_| {});
        timers.insert(at(10), "a", |_| {});
        let removed = timers.insert(at(15), "gone", |_| {});
        timers.cancel(removed);
        assert_eq!(timers.pop_due(at(9)), None);
        assert_eq!(timers.pop_due(at(20)), Some("a"));
        assert_eq!(timers.pop_due(at(20)), Some("b"));
        assert_eq!(timers.pop_due(at(20)), None);
    }

    #[test]
    fn only_earlier_timer_wakes_waiting_thread() {
        let timers = Timers::new();
        let mut woken = Vec::new();
        for nanos in [10, 11, 9] {
            timers.insert(at(nanos), (), |at| woken.push(at.as_nanos()));
        }
        assert_eq!(woken, [10, 9]);
        timers.pop_due(at(9));
        timers.arm(|next| assert_eq!(next, at(10)));
    }

    #[test]
    fn cancelled_timers_are_freed_and_never_fire() {
        let timers = Timers::new();
        let kept = timers.insert(at(7), "stays", |_| {});

        for nanos in 0..10_000 {
            let timer = timers.insert(at(nanos), "gone", |_| {});
            timers.cancel(timer);
            timers.cancel(timer);
        }
        assert_eq!(timers.schedule.locked().entries.len(), 1);

        timers.arm(|next| assert_eq!(next, at(7)));
        assert_eq!(timers.pop_due(at(20_000)), Some("stays"));
        assert_eq!(timers.pop_due(at(20_000)), None);

        // A stale key must not cancel a newer timer.
        let another = timers.insert(at(9), "another", |_| {});
        timers.cancel(kept);
        assert_eq!(timers.pop_due(at(9)), Some("another"));

        timers.cancel(another);
    }

    #[tokio::test]
    async fn backlog_of_due_timers_lets_other_tasks_run() {
        let runtime = Runtime::with_thread("clock").unwrap();
        let changed = Notify::new();
        let timers = Timers::new();
        for _ in 0..10 * CLAIMS_PER_TURN {
            timers.insert(at(0), (), |_| {});
        }
        let handled = AtomicUsize::new(0);
        let count = |()| {
            handled.fetch_add(1, Ordering::Relaxed);
        };

        let first_turn = timers.run(&runtime, &changed, count).now_or_never();

        assert_eq!(first_turn, None);
        assert_eq!(handled.into_inner(), CLAIMS_PER_TURN);
        runtime.stop();
    }

    fn pseudo_random_numbers() -> impl Iterator<Item = u64> {
        std::iter::successors(Some(1_u64), |last| {
            Some(
                last.wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407),
            )
        })
        .map(|number| number >> 33)
    }

    #[test]
    fn random_operations_match_reference_model() {
        let timers = Timers::new();
        let mut numbers = pseudo_random_numbers();
        let mut random_below = |below: u64| numbers.next().unwrap() % below;
        let mut model = std::collections::BTreeMap::new();
        let mut now = 0;

        for number in 0..20_000 {
            match random_below(8) {
                0..=3 => {
                    // Usually in the near future or past, occasionally at the maximum.
                    let delay = if random_below(50) == 0 {
                        u64::MAX - now
                    } else {
                        random_below(1 << 29)
                    };
                    let timer =
                        timers.insert(at((now + delay).saturating_sub(1 << 27)), number, |_| {});
                    model.insert((timer.at, number), timer);
                }
                4 | 5 => {
                    let cancelled = model.keys().nth(random_below(20) as usize).copied();
                    cancelled
                        .and_then(|key| model.remove(&key))
                        .into_iter()
                        .for_each(|timer| timers.cancel(timer));
                }
                6 => timers.arm(|first| {
                    let expected = model
                        .first_key_value()
                        .map_or(Instant::FAR, |((at, _), _)| *at);
                    assert_eq!(first, expected);
                }),
                _ => {
                    now += random_below(1 << 25);
                    while let Some(due) = timers.pop_due(at(now)) {
                        let ((due_at, number), _) = model.pop_first().unwrap();
                        assert!(due_at <= at(now));
                        assert_eq!(due, number);
                    }
                    assert!(
                        model
                            .first_key_value()
                            .is_none_or(|((first, _), _)| *first > at(now))
                    );
                }
            }

            assert_eq!(timers.schedule.locked().entries.len(), model.len());
        }
    }
}

//! The shapes of nested workloads: deadlocks, and correct programs that resemble them.
//!
//! A shape promises no result. A fault can keep a ring from closing, so the checker decides from
//! the history alone.

use super::NestedWorkload;
use super::program::Target::{Members, Mutex, Permits, Read, Set, Write};
use super::program::{Acquire, Limit, NestedTask, Step, Target};
use crate::fault::{Fault, FaultKind};
use crate::random::Random;
use crate::scenario::StoreKind;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// By then, each task of a shape has its first lock.
const MEETING_DELAY: Duration = Duration::from_secs(3);

/// Outside code ends a likely cycle after this time.
const LIKELY_CYCLE_LIMIT: Duration = Duration::from_secs(24);

/// How one task of a ring waits for the next.
#[derive(Clone, Copy)]
struct Link {
    held: Target,
    wanted: Target,
    /// A further task wants this first. Only that makes the wait a long one.
    ahead: Option<Target>,
}

const fn link(held: Target, wanted: Target) -> Link {
    Link {
        held,
        wanted,
        ahead: None,
    }
}

const fn link_behind(shared: Target, ahead: Target) -> Link {
    Link {
        ahead: Some(ahead),
        ..link(shared, shared)
    }
}

const fn permits(count: u32) -> Target {
    Permits { count, of: 3 }
}

const fn members(count: u32) -> Target {
    Members { count, of: 2 }
}

const LINKS: [Link; 16] = [
    link(Mutex, Mutex),
    link(Mutex, Mutex),
    link(Set(2), Mutex),
    link(Mutex, Set(3)),
    link(members(2), members(1)),
    link(members(1), members(2)),
    link_behind(members(1), members(2)),
    link(Read, Write),
    link(Write, Read),
    link(Write, Write),
    link(Read, Mutex),
    link(Mutex, Read),
    link(permits(2), permits(2)),
    link_behind(Read, Write),
    link_behind(Read, Mutex),
    link_behind(permits(1), permits(3)),
];

/// The ways in which tasks can use one name.
const USES: [&[Target]; 6] = [
    &[Mutex],
    &[Mutex, Set(2)],
    &[members(1), members(1), members(2)],
    &[Read, Read, Write],
    &[Read, Write, Mutex],
    &[permits(1), permits(1), permits(2), permits(3)],
];

/// Adds tasks to a workload.
pub(super) struct Shapes<'a> {
    pub(super) workload: &'a mut NestedWorkload,
    pub(super) random: &'a mut Random,
    /// Starts the name of each lock, so that shapes share only their clients.
    pub(super) prefix: &'a str,
    pub(super) start: Duration,
    pub(super) has_faults: bool,
}

impl Shapes<'_> {
    pub(super) fn add_one(mut self) {
        match self.random.between(0, 14) {
            0..=3 => self.add_ring(|_, _| {}),
            4 => self.add_ring(|_, wanted| {
                wanted.is_wait_certain = false;
                wanted.limit = Limit::CancelAfter(LIKELY_CYCLE_LIMIT);
            }),
            5 => self.add_ring(|held, wanted| {
                held.is_hold_certain = false;
                wanted.limit = Limit::CancelAfter(LIKELY_CYCLE_LIMIT);
            }),
            6 => {
                // The library watches only the waits with a long timeout.
                let timeout = SECOND * self.random.pick(&[8, 35]);
                self.add_ring(|_, wanted| wanted.limit = Limit::Timeout(timeout));
            }
            7 => self.add_ring(|held, _| held.max_hold = Some(SECOND * 15)),
            8 => self.add_shared_lock(),
            9 => self.add_tangle(true),
            10 | 11 => self.add_tangle(false),
            12 => self.add_flipped_order(),
            _ => self.add_cancelled_ring(),
        }
    }

    /// Each task holds one lock, and then waits for that of the next. `weaken` changes the hold and
    /// the wait of the first task.
    fn add_ring(&mut self, weaken: impl Fn(&mut Acquire, &mut Acquire)) {
        let size = self.random.between(1, 5) as usize;
        let links: Vec<Link> = (0..size).map(|_| self.pick_link()).collect();
        let meeting = self.start + MEETING_DELAY;
        let retries = self.random.pick(&[0, 0, 2]);

        for (index, link) in links.iter().enumerate() {
            let next = (index + 1) % size;
            let mut held = self.acquire(index, link.held);
            let mut wanted = self.acquire(next, links[next].wanted);
            // The set has taken a lock when it comes to the one that is held.
            if matches!(link.wanted, Set(_)) {
                held.name.push('+');
            }
            if index == 0 {
                weaken(&mut held, &mut wanted);
            }

            let delay = SECOND * 2 + self.random.up_to(SECOND * 2);
            let inner = [
                Step::SleepUntil(meeting + delay),
                wanted.hold([self.work()]),
            ];
            self.add_task([held.hold(inner)], retries);

            if let Some(ahead) = link.ahead {
                self.add_visitor(self.acquire(index, ahead), meeting);
            }
            if self.random.percent(30) {
                self.add_bystander(index, link.wanted);
            }
        }
    }

    /// Adds a task that waits for a lock of a ring, and may hold one that no other task wants.
    fn add_bystander(&mut self, lock: usize, target: Target) {
        let at = self.start + MEETING_DELAY + self.random.up_to(SECOND * 6);
        let wanted = self.acquire(lock, target);
        if self.random.percent(50) {
            return self.add_visitor(wanted, at);
        }

        let own = Acquire::new(format!("{}-own", wanted.name), Mutex);
        let inner = [Step::SleepUntil(at), wanted.hold([self.work()])];
        self.add_task([own.hold(inner)], 0);
    }

    /// Each task holds one permit, and then wants another. A spare one lets them all finish.
    fn add_shared_lock(&mut self) {
        let tasks = self.random.between(2, 4) as u32;
        let of = tasks + self.random.between(0, 1) as u32;
        let target = if self.has_permits() && self.random.percent(50) {
            Permits { count: 1, of }
        } else {
            Members { count: 1, of }
        };

        for _ in 0..tasks {
            let meeting = self.start + MEETING_DELAY + self.random.up_to(SECOND);
            let second = self.acquire(0, target).hold([Step::Sleep(SECOND * 3)]);
            let first = self.acquire(0, target);
            self.add_task([first.hold([Step::SleepUntil(meeting), second])], 0);
        }
    }

    /// Tasks nest a few of four locks. If all do so in one order, they cannot deadlock.
    fn add_tangle(&mut self, is_ordered: bool) {
        let choices = if self.has_permits() {
            &USES
        } else {
            &USES[..3]
        };
        let uses: Vec<&[Target]> = (0..4).map(|_| self.random.pick(choices)).collect();

        for _ in 0..self.random.between(3, 6) {
            let mut locks = vec![0, 1, 2, 3];
            locks.sort_by_cached_key(|_| self.random.next());
            locks.truncate(self.random.between(2, 3) as usize);
            if is_ordered {
                locks.sort_unstable();
            }

            let mut steps = vec![Step::Sleep(self.random.up_to(SECOND * 4))];
            for lock in locks.into_iter().rev() {
                let target = self.random.pick(uses[lock]);
                let mut acquire = self.acquire(lock, target);
                let patience = SECOND + self.random.up_to(SECOND * 5);
                acquire.limit = match self.random.between(0, 9) {
                    0 => Limit::Timeout(patience),
                    1 => Limit::CancelAfter(patience),
                    _ => Limit::Forever,
                };
                steps = vec![self.work(), acquire.hold(steps)];
            }
            self.add_task(steps, 2);
        }
    }

    /// Tasks form a chain of waits, and after its end a chain in the opposite direction.
    fn add_flipped_order(&mut self) {
        let phase_length = SECOND * 5;
        for index in 0..2 {
            let mut steps = Vec::new();
            for (phase, order) in (0..).zip([[0, 1, 2], [2, 1, 0]]) {
                let start = self.start + phase_length * phase;
                let work = Step::SleepUntil(start + phase_length - SECOND / 2);
                let inner = self.acquire(order[index + 1], Mutex).hold([work]);
                let outer = self.acquire(order[index], Mutex);
                steps.push(Step::SleepUntil(start));
                steps.push(outer.hold([Step::Sleep(SECOND), inner]));
            }
            self.add_task(steps, 0);
        }
    }

    /// One wait of a ring is cancelled just before the last one begins. If its link stalls, its
    /// notice stays in the store and seems to close the ring.
    fn add_cancelled_ring(&mut self) {
        let size = self.random.between(2, 4) as usize;
        let meeting = self.start + MEETING_DELAY;
        let patience = SECOND * 2 + self.random.up_to(SECOND * 3);
        let cancelled_at = meeting + SECOND + patience;

        for index in 0..size {
            let is_cancelled = index == size - 2;
            let mut wanted = self.acquire((index + 1) % size, Mutex);
            let mut wants_at = meeting;
            if is_cancelled {
                wanted.limit = Limit::CancelAfter(patience);
                wants_at += SECOND;
            }
            if index == size - 1 {
                wants_at = cancelled_at + self.random.up_to(SECOND / 2);
            }

            let inner = [Step::SleepUntil(wants_at), wanted.hold([self.work()])];
            let host = self.add_task([self.acquire(index, Mutex).hold(inner)], 0);
            if is_cancelled {
                self.stall(host, cancelled_at);
            }
        }
    }

    fn stall(&mut self, host: usize, at: Duration) {
        let faults = &mut self.workload.scenario.faults;
        if self.has_faults && faults.is_empty() {
            let from = at - self.random.up_to(SECOND / 2);
            faults.push(Fault {
                host: Some(host),
                ..Fault::new(FaultKind::Partition, from, SECOND * 6)
            });
        }
    }

    fn add_visitor(&mut self, acquire: Acquire, at: Duration) {
        let work = self.work();
        self.add_task([Step::SleepUntil(at), acquire.hold([work])], 0);
    }

    /// Returns the host of the new task.
    fn add_task(&mut self, steps: impl Into<Vec<Step>>, retries: u32) -> usize {
        let host = self.random.next() as usize % self.workload.scenario.hosts.len();
        let mut task = NestedTask {
            retries,
            ..NestedTask::new(host, steps)
        };
        task.steps.insert(0, Step::SleepUntil(self.start));
        self.workload.tasks.push(task);
        host
    }

    fn pick_link(&mut self) -> Link {
        let needs_permits = |target| matches!(target, Read | Write | Permits { .. });
        loop {
            let link = self.random.pick(&LINKS);
            if self.has_permits() || !(needs_permits(link.held) || needs_permits(link.wanted)) {
                return link;
            }
        }
    }

    fn has_permits(&self) -> bool {
        self.workload.scenario.store != StoreKind::Redlock
    }

    fn acquire(&self, lock: usize, target: Target) -> Acquire {
        Acquire::new(format!("{}{lock}", self.prefix), target)
    }

    fn work(&mut self) -> Step {
        Step::Sleep(self.random.up_to(SECOND))
    }
}

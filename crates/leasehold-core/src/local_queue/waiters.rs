//! The waiting tasks, in arrival order.

use crate::time::Instant;
use alloc::collections::{BTreeMap, BTreeSet};

/// Identifies a waiting task in a [`LocalQueue`](super::LocalQueue). Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

#[derive(Debug)]
pub(super) struct Waiters<T> {
    tasks: BTreeMap<Ticket, (T, Instant)>,
    /// Only for tasks that wait with a timeout.
    deadlines: BTreeSet<(Instant, Ticket)>,
    last: Ticket,
}

impl<T> Default for Waiters<T> {
    fn default() -> Waiters<T> {
        Waiters {
            tasks: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            last: Ticket(0),
        }
    }
}

impl<T> Waiters<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.tasks.len()
    }

    pub(super) fn push(&mut self, task: T, deadline: Instant) -> Ticket {
        self.last.0 += 1;
        self.tasks.insert(self.last, (task, deadline));
        if deadline < Instant::FAR {
            self.deadlines.insert((deadline, self.last));
        }
        self.last
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let (task, deadline) = self.tasks.remove(&ticket)?;
        self.deadlines.remove(&(deadline, ticket));
        Some(task)
    }

    /// Removes the task that has waited longest.
    pub(super) fn pop(&mut self) -> Option<T> {
        let first = *self.tasks.keys().next()?;
        self.remove(first)
    }

    pub(super) fn first(&self) -> Option<&T> {
        self.tasks.values().next().map(|(task, _)| task)
    }

    /// [`Instant::FAR`] unless every task has a timeout.
    pub(super) fn last_deadline(&self) -> Instant {
        match self.deadlines.last() {
            Some((at, _)) if self.deadlines.len() == self.tasks.len() => *at,
            _ => Instant::FAR,
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    pub(super) fn pop_timed_out(&mut self, now: Instant) -> Option<T> {
        let (_, ticket) = *self.deadlines.first().filter(|(at, _)| *at <= now)?;
        self.remove(ticket)
    }
}

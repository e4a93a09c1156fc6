//! The waiting tasks, in arrival order.

use crate::time::Instant;
use alloc::collections::{BTreeMap, BTreeSet};

/// Identifies a waiting task in a [`LocalQueue`](super::LocalQueue). Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

#[derive(Debug)]
pub(super) struct Line<T> {
    tasks: BTreeMap<Ticket, (T, Instant)>,
    /// Only for tasks that wait with a timeout.
    give_ups: BTreeSet<(Instant, Ticket)>,
    last: Ticket,
}

impl<T> Default for Line<T> {
    fn default() -> Line<T> {
        Line { tasks: BTreeMap::new(), give_ups: BTreeSet::new(), last: Ticket(0) }
    }
}

impl<T> Line<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.tasks.len()
    }

    pub(super) fn push(&mut self, task: T, give_up: Instant) -> Ticket {
        self.last.0 += 1;
        self.tasks.insert(self.last, (task, give_up));
        if give_up < Instant::FAR {
            self.give_ups.insert((give_up, self.last));
        }
        self.last
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let (task, give_up) = self.tasks.remove(&ticket)?;
        self.give_ups.remove(&(give_up, ticket));
        Some(task)
    }

    /// Removes the task that has waited longest.
    pub(super) fn pop(&mut self) -> Option<T> {
        let ticket = *self.tasks.first_key_value()?.0;
        self.remove(ticket)
    }

    pub(super) fn next_give_up(&self) -> Option<Instant> {
        self.give_ups.first().map(|(at, _)| *at)
    }

    pub(super) fn take_late(&mut self, now: Instant) -> Option<T> {
        let (_, ticket) = *self.give_ups.first().filter(|(at, _)| *at <= now)?;
        self.remove(ticket)
    }
}

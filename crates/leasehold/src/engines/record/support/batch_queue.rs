//! The statements that wait for a connection, and the rules that form batches of them.
//!
//! This is the part of group commit that does no I/O. The `Batcher` in `batch.rs` pushes statements
//! here, reserves an idle connection, takes a batch for it, and reports when that batch has ended.
//! A batch *skips* a statement whose row is locked. One skipped statement at a time, the *solo*
//! statement, is then sent alone and waits for its row.
//!
//! A *statement* reads or writes the database row of one lock, and its `name` is that lock's.

use super::batch_statement::{Statement, StatementKind};
use super::link::MAX_CONNECTIONS;
use crate::engines::record::store::Write;
use crate::error::Error;
use leasehold_core::ResourceName;
use rustc_hash::{FxHashMap, FxHashSet};
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// The maximum number of statements in a batch. A renewal waits for one batch at most.
pub(crate) const MAX_BATCH_SIZE: usize = 256;

/// Renewals leave some room, so that releases get through while thousands of locks are renewed.
const MAX_RENEWALS_PER_BATCH: usize = MAX_BATCH_SIZE - 32;

/// How many inspections go first in a batch, after the previous one has left them waiting.
const MAX_OVERDUE_INSPECTIONS: usize = 32;

/// The maximum size of the names and records in a batch of several statements. Its SQL may be much
/// larger. If that exceeds a limit of the server, the batch is [split](Queue::split).
pub(super) const MAX_BATCH_BYTES: usize = 256 * 1024;

/// A statement and its caller.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) statement: Statement,
    pub(super) reply: oneshot::Sender<Response>,
    /// The size of the largest batch that it may join.
    pub(super) max_batch_size: usize,
}

#[derive(Debug)]
pub(super) enum Response {
    Executed(Result<Write, Error>),
    /// Another transaction has locked the row. Nothing was written.
    Skipped(Statement),
}

/// The statements of one class share a queue. A batch is filled in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// Any statement of a claim for a lock that is being renewed.
    Renewal,
    Ordinary,
    /// A create in a database where it can block even in a batch.
    Blocking,
    /// A load for `inspect`, `list` or a watch.
    Inspection,
}

const CLASS_COUNT: usize = 4;

/// Which statements a connection may send. `Batcher::roles` assigns the roles.
///
/// While a client uses one lock, its main connection sends all classes and may wait. With several
/// locks, that connection keeps the renewals and must not wait. Connection 1 then shares the
/// ordinary statements, and may wait. If creates can block, connection 1 sends only those, and
/// statements wait for their rows on connection 2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Role {
    pub(super) classes: &'static [Class],
    /// True if a statement that runs alone may wait for its row.
    pub(super) may_wait: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Activity {
    #[default]
    Idle,
    Busy,
    /// Runs a batch that has only renewals.
    Renewing,
    /// Runs a statement that may be waiting for its row.
    Waiting,
}

/// The pending statements of one client.
#[derive(Debug, Default)]
pub(super) struct Queue {
    creates_can_block: bool,
    by_class: [VecDeque<Pending>; CLASS_COUNT],
    /// A skipped statement that runs alone next, and waits for its row.
    solo: Option<Pending>,
    /// The locks with a pending renewal. All their statements are in the class `Renewal`, since the
    /// renewal cannot be sent before the lock's earlier requests have completed.
    renewing: FxHashSet<ResourceName>,
    /// The connection of each write in flight. The next write for that name waits, so that the
    /// writes of one lock keep their order across connections.
    writing: FxHashMap<ResourceName, usize>,
    connections: [Activity; MAX_CONNECTIONS],
    /// How many batches have ended.
    finished: u64,
    /// How many statements were recently queued or in flight at once. The next batch is expected to
    /// reach this size, so a smaller one may wait for more statements.
    expected_size: usize,
    /// For each class, the value of `finished` when an idle connection first postponed it.
    postponed_since: [Option<u64>; CLASS_COUNT],
    /// True if some inspections go first in the next batch. They would otherwise starve behind full
    /// batches, or behind the writes of the lock that they read.
    has_overdue_inspections: bool,
}

impl Queue {
    pub(super) fn new(creates_can_block: bool) -> Queue {
        Queue {
            creates_can_block,
            ..Queue::default()
        }
    }

    pub(super) fn push(&mut self, pending: Pending) {
        self.queue_of(&pending.statement).push_back(pending);
    }

    /// Makes a statement the solo statement. Returns it to the caller if another solo statement is
    /// queued or running.
    pub(super) fn push_solo(&mut self, pending: Pending) -> Option<Pending> {
        if self.solo.is_some() || self.connections.contains(&Activity::Waiting) {
            return Some(pending);
        }
        self.solo.replace(pending)
    }

    /// Removes the solo statement, for when no connection may run it.
    pub(super) fn take_solo(&mut self) -> Option<Pending> {
        self.solo.take()
    }

    /// Requeues a batch that failed as a whole, to be retried in halves.
    pub(super) fn split(&mut self, batch: Vec<Pending>) {
        let max_batch_size = batch.len().div_ceil(2);
        for pending in batch.into_iter().rev() {
            self.queue_of(&pending.statement).push_front(Pending {
                max_batch_size,
                ..pending
            });
        }
    }

    fn queue_of(&mut self, statement: &Statement) -> &mut VecDeque<Pending> {
        let class = if statement.is_inspection {
            Class::Inspection
        } else if self.renewing.contains(&statement.name) {
            Class::Renewal
        } else if self.creates_can_block && statement.kind == StatementKind::Create {
            Class::Blocking
        } else {
            Class::Ordinary
        };
        &mut self.by_class[class as usize]
    }

    /// Sets whether a lock's next statements are in the class `Renewal`. The engine calls this
    /// between the lock's requests, so it moves no queued statement.
    pub(super) fn set_renewing(&mut self, name: &ResourceName, is_renewing: bool) {
        if is_renewing {
            self.renewing.insert(name.clone());
        } else {
            self.renewing.remove(name);
        }
    }

    /// Like `set_renewing`, but also moves the lock's queued statements. For a renewal that arrives
    /// while an earlier request of its lock is still running.
    pub(super) fn promote(&mut self, name: &ResourceName) {
        if !self.renewing.insert(name.clone()) {
            return;
        }

        let [renewals, others @ .., _inspections] = &mut self.by_class;
        for queue in others {
            while let Some(index) = queue
                .iter()
                .position(|pending| pending.statement.name == *name)
            {
                renewals.extend(queue.remove(index));
            }
        }
    }

    /// Marks an idle connection as busy if there are statements for it. Returns true if it did.
    pub(super) fn reserve(&mut self, connection: usize, role: Role) -> bool {
        let is_reserved = self.connections[connection] == Activity::Idle
            && (role.may_wait && self.solo.is_some()
                || role.classes.iter().any(|class| self.is_due(*class)));
        if is_reserved {
            self.connections[connection] = Activity::Busy;
        }

        is_reserved
    }

    /// True if an idle connection should send the statements of this class now.
    ///
    /// Renewals are always due. While another connection is `Busy`, other statements are postponed
    /// until there are `expected_size` of them, or until a batch ends. Otherwise the first task
    /// that a batch wakes would use a whole commit for its next request, and the other tasks would
    /// have to wait for the commit after that.
    ///
    /// A batch of renewals wakes no task, so no statement is postponed for it. Doing so would put a
    /// whole commit between the read of a contended lock and its compare-and-swap. Other clients
    /// would change the record in that time, and the swap would keep failing.
    fn is_due(&mut self, class: Class) -> bool {
        let queued = self.by_class[class as usize].len();
        let finished = self.finished;

        // The last condition records when the class is first postponed, and becomes true once a
        // batch has ended since then.
        queued > 0
            && (class == Class::Renewal
                || queued >= self.expected_size
                || !self.connections.contains(&Activity::Busy)
                || *self.postponed_since[class as usize].get_or_insert(finished) < finished)
    }

    /// The number of queued statements, if the next batch should wait for more: there are fewer
    /// than `expected_size`, and none is a renewal. `Batcher::gather` yields while this number
    /// grows.
    pub(super) fn incomplete_size(&self) -> Option<usize> {
        let has_renewals = !self.by_class[Class::Renewal as usize].is_empty();
        Some(self.queued()).filter(|queued| *queued < self.expected_size && !has_renewals)
    }

    /// True if no statement is queued or being written, and recent ones came one at a time.
    pub(super) fn is_idle(&self) -> bool {
        self.queued() == 0 && self.writing.is_empty() && self.expected_size <= 1
    }

    fn queued(&self) -> usize {
        self.by_class.iter().map(VecDeque::len).sum()
    }

    /// Takes the next batch of a reserved connection. If it is empty, the connection is idle again.
    ///
    /// The batch is sorted by name. All clients lock rows in that order, so they cannot deadlock.
    pub(super) fn take_batch(
        &mut self,
        connection: usize,
        role: Role,
        max_bytes: usize,
    ) -> Vec<Pending> {
        let max_bytes = max_bytes.min(MAX_BATCH_BYTES);
        let mut batch = Batch::new(connection, max_bytes);

        let may_inspect = role.classes.contains(&Class::Inspection);
        if may_inspect && self.has_overdue_inspections {
            let inspections = &mut self.by_class[Class::Inspection as usize];
            batch.fill(inspections, &mut self.writing, MAX_OVERDUE_INSPECTIONS);
        }
        let has_overdue = !batch.members.is_empty();

        // A statement that waits for its row blocks the connection, so renewals go first.
        let has_renewals = role.classes.contains(&Class::Renewal)
            && !self.by_class[Class::Renewal as usize].is_empty();
        if role.may_wait && !has_renewals && !has_overdue {
            let mut solo = VecDeque::from_iter(self.solo.take());
            batch.fill(&mut solo, &mut self.writing, 1);
            self.solo = solo.pop_front();
        }

        if batch.members.is_empty() || has_overdue {
            for class in role.classes {
                let is_renewal = *class == Class::Renewal;
                let limit = if is_renewal {
                    MAX_RENEWALS_PER_BATCH
                } else {
                    MAX_BATCH_SIZE
                };
                batch.fill(
                    &mut self.by_class[*class as usize],
                    &mut self.writing,
                    limit,
                );
                self.postponed_since[*class as usize] = None;
            }
        }

        // Inspections never go first twice in a row, so they delay a write by one batch at most.
        if may_inspect {
            let are_waiting = !self.by_class[Class::Inspection as usize].is_empty();
            self.has_overdue_inspections = are_waiting && !has_overdue;
        }

        let is_renewal = |pending: &Pending| self.renewing.contains(&pending.statement.name);
        self.connections[connection] = match &batch.members[..] {
            [] => Activity::Idle,
            // In this role, `Batcher::send` lets any lone write wait for its row, whether or not it
            // is the solo statement. A load takes no row lock.
            [only] if role.may_wait && only.statement.is_write() => Activity::Waiting,
            members if members.iter().all(is_renewal) => Activity::Renewing,
            _ => Activity::Busy,
        };

        batch
            .members
            .sort_by(|a, b| a.statement.name.cmp(&b.statement.name));
        batch.members
    }

    /// Marks a connection as idle once its batch has ended.
    pub(super) fn finish(&mut self, connection: usize) {
        // The expected size rises at once and decays slowly, so one small batch does not reset it.
        let load = self.queued() + self.writing.len();
        self.expected_size = load.max(self.expected_size * 7 / 8).min(MAX_BATCH_SIZE);

        self.finished += 1;
        self.writing.retain(|_, writer| *writer != connection);
        self.connections[connection] = Activity::Idle;
    }
}

/// A batch that is being formed. For each name it has either one write, or any number of loads.
struct Batch {
    connection: usize,
    members: Vec<Pending>,
    loaded: FxHashSet<ResourceName>,
    max_size: usize,
    bytes: usize,
    max_bytes: usize,
}

impl Batch {
    fn new(connection: usize, max_bytes: usize) -> Batch {
        let (members, loaded) = Default::default();
        Batch {
            connection,
            members,
            loaded,
            max_size: MAX_BATCH_SIZE,
            bytes: 0,
            max_bytes,
        }
    }

    /// Moves statements from the front of `queue` while they fit. Drops those whose caller has
    /// given up, since they must not take effect later.
    fn fill(
        &mut self,
        queue: &mut VecDeque<Pending>,
        writing: &mut FxHashMap<ResourceName, usize>,
        limit: usize,
    ) {
        let mut deferred = Vec::new();
        while let Some(next) = queue.pop_front() {
            if next.reply.is_closed() {
                continue;
            }
            if self.members.len() >= limit || !self.has_room_for(&next) {
                queue.push_front(next);
                break;
            }

            if self.reserve_name(&next.statement, writing) {
                self.max_size = self.max_size.min(next.max_batch_size);
                self.bytes += next.statement.size();
                self.members.push(next);
            } else {
                deferred.push(next);
            }
        }

        // Deferred statements return to the front in their original order.
        deferred
            .into_iter()
            .rev()
            .for_each(|pending| queue.push_front(pending));
    }

    fn has_room_for(&self, next: &Pending) -> bool {
        // The first statement always fits, or an oversized one would never be sent.
        self.members.is_empty()
            || self.members.len() < self.max_size.min(next.max_batch_size)
                && self.bytes + next.statement.size() <= self.max_bytes
    }

    /// Returns false if the statement must wait for another one with its name.
    fn reserve_name(
        &mut self,
        statement: &Statement,
        writing: &mut FxHashMap<ResourceName, usize>,
    ) -> bool {
        let name = &statement.name;

        // A write needs a name that has no write in flight, and that this batch does not load. A
        // load only needs a name that this batch does not write.
        match (statement.is_write(), writing.get(name)) {
            (true, None) if !self.loaded.contains(name) => {
                writing.insert(name.clone(), self.connection);
            }
            (false, writer) if writer != Some(&self.connection) => {
                self.loaded.insert(name.clone());
            }
            _ => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL_CLASSES: Role = Role {
        classes: &[
            Class::Renewal,
            Class::Ordinary,
            Class::Blocking,
            Class::Inspection,
        ],
        may_wait: false,
    };

    #[derive(Default)]
    struct Fixture {
        queue: Queue,
        callers: Vec<oneshot::Receiver<Response>>,
    }

    impl Fixture {
        fn pending(&mut self, lock: &str, text: &str) -> Pending {
            let (reply, caller) = oneshot::channel();
            self.callers.push(caller);
            let statement = Statement::create(&name(lock), text, "");
            Pending {
                statement,
                reply,
                max_batch_size: MAX_BATCH_SIZE,
            }
        }

        fn write(&mut self, lock: &str, text: &str) {
            let pending = self.pending(lock, text);
            self.queue.push(pending);
        }

        fn inspect(&mut self, lock: &str) {
            let mut pending = self.pending(lock, "");
            pending.statement = Statement::inspect(&name(lock));
            self.queue.push(pending);
        }

        /// Sends a batch of at most this size. Returns its numbers of writes and of inspections.
        fn send(&mut self, max_bytes: usize) -> [usize; 2] {
            let role = Role {
                may_wait: true,
                ..ALL_CLASSES
            };
            let batch = self.queue.take_batch(0, role, max_bytes);
            self.queue.finish(0);

            let writes = batch.iter().filter(|pending| pending.statement.is_write());
            let writes = writes.count();
            [writes, batch.len() - writes]
        }

        fn take_texts(&mut self, connection: usize) -> Vec<String> {
            let batch = self
                .queue
                .take_batch(connection, ALL_CLASSES, MAX_BATCH_BYTES);
            batch
                .into_iter()
                .map(|pending| pending.statement.text)
                .collect()
        }
    }

    fn name(text: &str) -> ResourceName {
        ResourceName::new(text).unwrap()
    }

    #[test]
    fn renewals_overtake_flood_of_claims() {
        let mut fixture = Fixture::default();
        (0..1000).for_each(|number| fixture.write(&format!("claim:{number}"), "claim"));
        fixture.write("queued", "promoted");
        fixture.queue.promote(&name("queued"));
        fixture.queue.set_renewing(&name("renewed"), true);
        fixture.write("renewed", "renewal");

        let batch = fixture.take_texts(0);

        assert_eq!(batch.len(), MAX_BATCH_SIZE);
        assert_eq!(batch[MAX_BATCH_SIZE - 2..], ["promoted", "renewal"]);
    }

    #[test]
    fn flood_of_renewals_leaves_room_for_release() {
        let mut fixture = Fixture::default();
        for lock in (0..1000).map(|number| number.to_string()) {
            fixture.queue.set_renewing(&name(&lock), true);
            fixture.write(&lock, "renewal");
        }
        fixture.write("released", "release");

        assert_eq!(fixture.take_texts(0).last().unwrap(), "release");
    }

    #[test]
    fn write_waits_for_at_most_one_batch_of_inspections() {
        for max_bytes in [0, MAX_BATCH_BYTES] {
            for (lock, earlier_batches) in [("a", 0), ("a", 1), ("b", 1), ("a", 2)] {
                let mut fixture = Fixture::default();
                (0..2000).for_each(|_| fixture.inspect("a"));
                for _ in 0..earlier_batches {
                    fixture.send(max_bytes);
                }
                fixture.write(lock, "renewal");
                fixture.queue.promote(&name(lock));

                let [first, second] = [(); 2].map(|()| fixture.send(max_bytes)[0]);

                assert_eq!(first + second, 1, "{lock}, {earlier_batches}, {max_bytes}");
            }
        }
    }

    #[test]
    fn inspection_waits_for_at_most_one_batch_of_writes() {
        let floods: [fn(&mut Fixture); 3] = [
            |fixture| (0..1000).for_each(|number| fixture.write(&number.to_string(), "")),
            |fixture| fixture.write("a", ""),
            |fixture| fixture.queue.solo = Some(fixture.pending("b", "")),
        ];

        for flood in floods {
            let mut fixture = Fixture::default();
            fixture.inspect("a");

            let [first, second] = [(); 2].map(|()| {
                flood(&mut fixture);
                fixture.send(MAX_BATCH_BYTES)[1]
            });

            assert_eq!([first, second], [0, 1]);
        }
    }

    #[test]
    fn small_batch_waits_for_at_most_one_other_batch() {
        let mut fixture = Fixture::default();
        let mut send = |connection, prefix: &str| {
            (0..8).for_each(|number| fixture.write(&format!("{prefix}{number}"), ""));
            fixture.take_texts(connection);
        };
        send(0, "a");
        send(1, "b");
        fixture.queue.finish(0);
        fixture.write("a0", "");

        assert!(!fixture.queue.reserve(0, ALL_CLASSES));
        fixture.queue.finish(1);
        fixture.queue.connections[1] = Activity::Busy;
        assert!(fixture.queue.reserve(0, ALL_CLASSES));
    }

    #[test]
    fn statement_does_not_wait_for_a_batch_of_renewals() {
        let mut fixture = Fixture::default();
        for lock in (0..1000).map(|number| number.to_string()) {
            fixture.queue.set_renewing(&name(&lock), true);
            fixture.write(&lock, "renewal");
        }
        fixture.take_texts(0);
        fixture.queue.finish(0);
        fixture.take_texts(0);

        fixture.write("contended", "release");

        let second_role = Role {
            classes: &[Class::Ordinary],
            may_wait: true,
        };
        assert!(fixture.queue.reserve(1, second_role));
    }

    #[test]
    fn writes_to_one_lock_stay_ordered_across_connections() {
        let mut fixture = Fixture::default();
        for (lock, text) in [("b", "b1"), ("b", "b2"), ("a", "a1"), ("b", "b3")] {
            fixture.write(lock, text);
        }

        assert_eq!(fixture.take_texts(0), ["a1", "b1"]);
        assert!(fixture.take_texts(1).is_empty());
        fixture.queue.finish(0);
        assert_eq!(fixture.take_texts(1), ["b2"]);
    }

    #[test]
    fn abandoned_statement_is_not_sent() {
        let mut fixture = Fixture::default();
        fixture.write("a", "abandoned");
        fixture.write("b", "awaited");

        fixture.callers.remove(0);

        assert_eq!(fixture.take_texts(0), ["awaited"]);
    }

    #[test]
    fn large_record_is_sent_alone() {
        let mut fixture = Fixture::default();
        fixture.write("a", &"x".repeat(MAX_BATCH_BYTES + 1));
        fixture.write("b", "small");

        assert_eq!(fixture.take_texts(0).len(), 1);
        assert_eq!(fixture.take_texts(1), ["small"]);
    }

    #[test]
    fn batch_respects_the_size_limit_of_its_server() {
        let mut fixture = Fixture::default();
        for lock in ["a", "b", "c"] {
            fixture.write(lock, &"x".repeat(99));
        }

        assert_eq!(fixture.queue.take_batch(0, ALL_CLASSES, 299).len(), 2);
    }

    #[test]
    fn only_one_statement_at_a_time_waits_for_its_row() {
        let mut fixture = Fixture::default();
        let first = fixture.pending("a", "");
        let second = fixture.pending("b", "");
        fixture.write("c", "");

        assert!(fixture.queue.push_solo(first).is_none());
        let second = fixture.queue.push_solo(second).unwrap();
        let waiting_role = Role {
            may_wait: true,
            ..ALL_CLASSES
        };
        assert_eq!(
            fixture
                .queue
                .take_batch(1, waiting_role, MAX_BATCH_BYTES)
                .len(),
            1
        );
        let second = fixture.queue.push_solo(second).unwrap();
        fixture.queue.finish(1);
        assert!(fixture.queue.push_solo(second).is_none());
    }
}

//! Shows a monitor that a store has lost data, and that its holders are restoring their locks.
//!
//! A monitor only reads, so it opens no recovery, and a recovery may be over between two of its
//! polls. It therefore compares the *generations* of two polls.

use leasehold_core::ResourceName;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

/// The result of [`Engine::generation`](super::Engine::generation).
#[derive(Clone, Debug, Default)]
pub struct Generation {
    /// The servers that have responded, by a name that stays the same in a failover.
    pub servers: BTreeMap<String, ServerGeneration>,
}

/// What one server shows about its data.
#[derive(Clone, Debug, Default)]
pub struct ServerGeneration {
    /// Changes with a restart or a failover. `None` if the server does not tell.
    pub run: Option<String>,
    /// A number that only a loss of data lowers. Zero if the server has none of our data.
    pub mark: u64,
    /// `None` if the server does not count its flushes.
    pub flushes: Option<Flushes>,
    /// True if the stored data shows that its clients take part in recoveries.
    pub has_recoveries: bool,
    /// The state of its recovery.
    pub recovery: RecoveryPhase,
    /// `None` if it has all locks.
    pub shard: Option<Arc<dyn Shard>>,
}

/// How often a Redis server was flushed in its run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flushes {
    /// The flushes of all its databases.
    pub all: u64,
    /// The flushes of one database, which may be another than ours.
    pub single: u64,
    /// How many keys the other databases have.
    pub other_keys: u64,
    /// The server's time, to which any later recovery raises the mark. Zero if unknown.
    pub time_us: u64,
}

/// Whether a server pauses its grants so that holders can restore their locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecoveryPhase {
    /// It grants locks.
    #[default]
    Closed,
    /// The next client that writes will open a recovery.
    Due,
    /// A recovery is open.
    Open,
}

/// The locks of one server among several.
pub trait Shard: Debug + Send + Sync {
    /// True if this lock is on that server.
    fn contains(&self, resource: &ResourceName) -> bool;
}

/// How sure it is that a server has lost data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataLoss {
    /// It was restarted or replaced, or one of its databases was flushed.
    Possible,
    /// It lacks data that it had.
    Certain,
}

/// What has become of the holds that a server had. Only they show which database was flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survivors {
    /// It had no hold that was likely to last.
    NoneExpected,
    /// All are gone.
    None,
    /// Some are there, but may have been restored.
    MaybeRestored,
    /// One is there, and has never been restored.
    Original,
}

impl Generation {
    /// Returns the generation of a store with one server.
    pub fn single(name: &str, server: ServerGeneration) -> Generation {
        Generation {
            servers: BTreeMap::from([(name.to_owned(), server)]),
        }
    }

    /// True if a server has an open recovery.
    pub fn is_recovering(&self) -> bool {
        (self.servers.values()).any(|server| server.recovery == RecoveryPhase::Open)
    }

    /// True if any server may have lost data since `earlier`.
    pub fn may_have_lost_since(&self, earlier: &Generation) -> bool {
        !self.losses_since(earlier, |_| Survivors::None).is_empty()
    }

    /// Returns the name of each server that may have lost data since `earlier`.
    pub fn losses_since(
        &self,
        earlier: &Generation,
        survivors: impl Fn(&ServerGeneration) -> Survivors,
    ) -> Vec<(&str, DataLoss)> {
        let losses = self.servers.iter().filter_map(|(name, now)| {
            let loss = now.loss_since(earlier.servers.get(name)?, || survivors(now))?;
            Some((name.as_str(), loss))
        });
        losses.collect()
    }
}

impl ServerGeneration {
    /// True if this lock is on this server.
    pub fn contains(&self, resource: &ResourceName) -> bool {
        (self.shard.as_ref()).is_none_or(|shard| shard.contains(resource))
    }

    fn loss_since(
        &self,
        before: &ServerGeneration,
        survivors: impl Fn() -> Survivors,
    ) -> Option<DataLoss> {
        if self.mark < before.mark {
            return Some(DataLoss::Certain);
        }

        if before.run.is_some() && self.run.is_some() && before.run != self.run {
            return Some(DataLoss::Possible);
        }

        // A recovery that was already due is that of an earlier loss, or of a new server.
        let has_begun =
            before.recovery == RecoveryPhase::Closed && self.recovery != RecoveryPhase::Closed;
        self.flush_since(before, survivors)
            .or(has_begun.then_some(DataLoss::Possible))
    }

    /// Both generations must be of the same run.
    fn flush_since(
        &self,
        before: &ServerGeneration,
        survivors: impl Fn() -> Survivors,
    ) -> Option<DataLoss> {
        let (old, new) = before.flushes.zip(self.flushes)?;
        if new.all > old.all {
            return Some(DataLoss::Certain);
        }

        // Each new client raises the mark too, so only one that was not raised is evidence.
        let has_survived = self.mark > 0 && (self.mark == before.mark || self.mark < old.time_us);
        if new.single <= old.single || has_survived {
            return None;
        }

        match survivors() {
            Survivors::Original => None,
            Survivors::NoneExpected => Some(DataLoss::Possible),
            Survivors::MaybeRestored if new.other_keys < old.other_keys => Some(DataLoss::Possible),
            Survivors::MaybeRestored | Survivors::None => Some(DataLoss::Certain),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME_US: u64 = 5000;

    fn server(run: &str, mark: u64, [all, single, other_keys]: [u64; 3]) -> ServerGeneration {
        ServerGeneration {
            run: Some(run.into()),
            mark,
            flushes: Some(Flushes {
                all,
                single,
                other_keys,
                time_us: TIME_US,
            }),
            ..ServerGeneration::default()
        }
    }

    fn loss(now: &ServerGeneration) -> Option<DataLoss> {
        now.loss_since(&server("a", 100, [1, 1, 7]), || Survivors::MaybeRestored)
    }

    #[test]
    fn restart_is_a_certain_loss_only_if_the_mark_has_fallen() {
        assert_eq!(loss(&server("b", 100, [0; 3])), Some(DataLoss::Possible));
        assert_eq!(loss(&server("b", 99, [0; 3])), Some(DataLoss::Certain));
    }

    #[test]
    fn flush_is_a_loss_although_its_recovery_is_over() {
        for flushes in [[2, 1, 0], [1, 2, 7]] {
            let recovered = server("a", TIME_US + 1, flushes);

            assert_eq!(loss(&recovered), Some(DataLoss::Certain), "{flushes:?}");
        }
    }

    #[test]
    fn flush_of_another_database_is_no_certain_loss() {
        assert_eq!(loss(&server("a", 150, [1, 2, 0])), None);
        assert_eq!(
            loss(&server("a", TIME_US + 1, [1, 2, 0])),
            Some(DataLoss::Possible)
        );
    }

    #[test]
    fn holds_show_which_database_was_flushed() {
        let loss = |other_keys, survivors| {
            let before = server("a", 100, [1, 1, 7]);
            server("a", TIME_US + 1, [1, 2, other_keys]).loss_since(&before, || survivors)
        };

        assert_eq!(loss(7, Survivors::Original), None);
        assert_eq!(loss(6, Survivors::None), Some(DataLoss::Certain));
        assert_eq!(loss(7, Survivors::NoneExpected), Some(DataLoss::Possible));
    }

    #[test]
    fn new_client_and_reset_statistics_are_no_loss() {
        assert_eq!(loss(&server("a", TIME_US + 1, [0, 0, 7])), None);
    }

    #[test]
    fn recovery_that_was_due_is_no_further_loss() {
        let [due, open] =
            [RecoveryPhase::Due, RecoveryPhase::Open].map(|recovery| ServerGeneration {
                recovery,
                ..server("a", 100, [1, 1, 7])
            });

        assert_eq!(open.loss_since(&due, || Survivors::None), None);
        assert_eq!(loss(&open), Some(DataLoss::Possible));
    }
}

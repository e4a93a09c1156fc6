//! Detects clients that have the same URL and a fallback, and so keep their locks under other keys.
//!
//! A rejected command counts as no such client, so this needs no permission.

use super::config::Target;
use crate::engine::location::FALLBACK_KEY_PREFIX;
use leasehold_core::ResourceName;
use leasehold_wire::{Reply, Space};
use redis::{Cmd, cmd};

/// The keys and channels that such clients would have.
pub(crate) struct FallbackClients(Space);

impl FallbackClients {
    pub(crate) fn new(target: &Target) -> FallbackClients {
        let prefix = [target.space.prefix(), FALLBACK_KEY_PREFIX].concat();
        let space = Space::new(&prefix).expect("the suffix has no brace or control character");
        FallbackClients(if target.in_cluster {
            space.on_cluster()
        } else {
            space
        })
    }

    /// Asks whether one of them holds or waits for a lock.
    pub(super) fn active_query(&self) -> Cmd {
        cmd("EXISTS").arg(self.0.clients()).clone()
    }

    /// Asks whether one of them holds this lock. Also returns the slot of its key on a Cluster.
    pub(crate) fn lock_query(&self, resource: &ResourceName) -> (Cmd, Option<u16>) {
        let query = cmd("EXISTS").arg(self.0.lock(resource)).clone();
        (query, self.0.slot_of(resource))
    }

    /// Asks whether one of them has ever connected to this database. A Cluster does not record that.
    pub(super) fn past_query(&self) -> Cmd {
        cmd("EXISTS").arg(self.0.counter()).clone()
    }

    /// Asks whether one of them is connected to any database of this server, even an idle one.
    pub(super) fn connected_query(&self) -> Cmd {
        let mut pattern = String::new();
        for character in self.0.prefix().chars() {
            pattern.extend(['\\', character]);
        }
        cmd("PUBSUB")
            .arg("CHANNELS")
            .arg(pattern + "\u{1}*")
            .clone()
    }

    /// Interprets the reply to any of the queries.
    pub(crate) fn are_found(reply: Option<Reply>) -> bool {
        match reply {
            Some(Reply::Int(keys)) => keys > 0,
            Some(Reply::List(channels)) => !channels.is_empty(),
            _ => false,
        }
    }
}

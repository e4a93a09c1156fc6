//! Which of two connections the requests for a lock use, and what is known of its record.

use super::known::Known;
use leasehold_core::{Instant, ResourceName};
use std::collections::HashMap;

/// The names of the open claims, each on one of two connections.
///
/// Requests on one connection wait for each other, so names are spread over two. While a client has
/// one lock at a time, it needs the first connection only.
#[derive(Debug, Default)]
pub(crate) struct Lanes {
    names: HashMap<ResourceName, Lane>,
    /// How many names each connection has.
    used: [usize; 2],
}

#[derive(Debug)]
struct Lane {
    connection: usize,
    claims: usize,
    /// Forgotten with the last claim.
    known: Option<Known>,
}

impl Lanes {
    /// A claim for `name` has begun. All claims for a name use the same connection, so that their
    /// requests arrive in order.
    pub(super) fn begin(&mut self, name: &ResourceName) {
        let free = usize::from(self.used[1] < self.used[0]);
        let lane = self.names.entry(name.clone()).or_insert_with(|| {
            self.used[free] += 1;
            Lane { connection: free, claims: 0, known: None }
        });
        lane.claims += 1;
    }

    /// A claim for `name` has ended.
    pub(super) fn end(&mut self, name: &ResourceName) {
        let Some(lane) = self.names.get_mut(name) else { return };
        lane.claims -= 1;
        if lane.claims == 0 {
            self.used[lane.connection] -= 1;
            self.names.remove(name);
        }
    }

    /// The connection for `name`: the first one if no claim for it is open.
    pub(crate) fn of(&self, name: &ResourceName) -> usize {
        self.names.get(name).map_or(0, |lane| lane.connection)
    }

    /// Notes the record of a lock, if a claim for it is open.
    pub(super) fn note(&mut self, name: &ResourceName, known: Known) {
        if let Some(lane) = self.names.get_mut(name) {
            lane.known = Some(known);
        }
    }

    /// True if the next [`Lanes::recall`] brings a record.
    pub(super) fn knows(&self, name: &ResourceName, now: Instant) -> bool {
        let known = self.names.get(name).and_then(|lane| lane.known.as_ref());
        known.is_some_and(|known| known.is_fresh(now))
    }

    /// Takes the record that was noted. Another client may have written since: then a write fails.
    pub(super) fn recall(&mut self, name: &ResourceName, now: Instant) -> Option<Known> {
        self.names.get_mut(name)?.known.take()?.recall(now)
    }

    /// True if the client has claims for more than one name.
    pub(crate) fn has_many(&self) -> bool {
        self.names.len() > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_with_one_lock_at_a_time_uses_one_connection_and_many_locks_are_spread() {
        let names: Vec<_> =
            (0..10).map(|number| ResourceName::new(&format!("{number}")).unwrap()).collect();
        let mut lanes = Lanes::default();
        for name in &names {
            lanes.begin(name);
            lanes.begin(name);
            assert_eq!(lanes.of(name), 0);
            lanes.end(name);
            lanes.end(name);
        }
        names.iter().for_each(|name| lanes.begin(name));
        assert_eq!(lanes.used, [5, 5]);
        let second = names.iter().find(|name| lanes.of(name) == 1).unwrap();
        names.iter().filter(|name| *name != second).for_each(|name| lanes.end(name));
        assert_eq!(lanes.of(second), 1, "a claim stays on its connection");
    }
}

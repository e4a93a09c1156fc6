//! The leases of all locks that a command runs under: it ends with the first that is lost.

use crate::lease::{Lease, LeaseChange};
use leasehold::Instant;
use std::future::{Future, poll_fn};
use std::task::Poll;
use std::time::Duration;

/// A lock that the command runs under.
#[derive(Debug)]
pub struct NamedLease {
    /// The lock's name.
    pub name: String,
    /// Its lease.
    pub lease: Lease,
    /// True once it was reported as lost.
    is_lost: bool,
}

impl NamedLease {
    /// A lease that is held.
    pub fn new(name: String, lease: Lease) -> NamedLease {
        NamedLease { name, lease, is_lost: false }
    }

    async fn changed(&mut self) -> (String, LeaseChange) {
        let change = self.lease.changed().await;
        self.is_lost = matches!(change, LeaseChange::Lost(_));
        (self.name.clone(), change)
    }
}

/// The leases of a run, in the order in which the user named the locks.
#[derive(Debug, Default)]
pub struct LeaseSet {
    /// At least one while the command runs.
    pub leases: Vec<NamedLease>,
}

impl LeaseSet {
    /// Returns the lease of the first name.
    pub fn first(&self) -> &Lease {
        &self.leases[0].lease
    }

    /// Returns the claims that hold the locks.
    pub fn claims(&self) -> Vec<String> {
        self.leases.iter().map(|held| held.lease.claim()).collect()
    }

    /// Returns the shortest time that one renewal lasts.
    pub fn ttl(&self) -> Duration {
        self.leases.iter().map(|held| held.lease.ttl()).min().unwrap_or_default()
    }

    /// Returns the lock whose lease ends first, as last reported, and when.
    pub fn next_end(&self) -> (&str, Instant) {
        let ends = self.leases.iter().map(|held| (held.name.as_str(), held.lease.deadline()));
        ends.min_by_key(|(_, end)| *end).unwrap_or(("", Instant::FAR))
    }

    /// Waits for the next change of a lease, and returns it with the lock's name. May be dropped at
    /// any await. Does not end once all leases are lost.
    pub async fn changed(&mut self) -> (String, LeaseChange) {
        let held = self.leases.iter_mut().filter(|held| !held.is_lost);
        let mut changes: Vec<_> = held.map(|held| Box::pin(held.changed())).collect();
        poll_fn(|context| {
            for change in &mut changes {
                if let Poll::Ready(change) = change.as_mut().poll(context) {
                    return Poll::Ready(change);
                }
            }
            Poll::Pending
        })
        .await
    }
}

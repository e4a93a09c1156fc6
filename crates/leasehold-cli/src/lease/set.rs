//! The leases that a command runs under; the loss of any one of them terminates it.

use super::nested::OuterRun;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use leasehold::{Guard, Instant, LossReason};
use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

/// A lock that the command runs under.
#[derive(Debug)]
pub struct Lease {
    /// The lock's name.
    pub name: String,
    /// The claim that holds it.
    pub claim: String,
    /// The fencing token, or 0 if the store has forgotten it. Every resource rejects 0.
    pub token: u64,
    /// The TTL of each renewal.
    pub ttl: Duration,
    /// The number of permits held; `None` for an exclusive hold.
    pub partial_permits: Option<u32>,
    /// The lease deadline, as last reported.
    pub deadline: Instant,
    /// Who acquired it.
    pub source: LeaseSource,
}

impl Lease {
    /// Returns the member, if this run has acquired the lock through a pool.
    pub fn member(&self) -> Option<&str> {
        match &self.source {
            LeaseSource::Own(guard) => guard.member(),
            LeaseSource::Resumed(..) | LeaseSource::Outer(_) => None,
        }
    }
}

/// Who acquired a lock.
#[derive(Clone, Debug)]
pub enum LeaseSource {
    /// This run, which also releases it.
    Own(Guard),
    /// Either `leasehold acquire`, or the given outer run, which has `--on-lost warn` and so would
    /// not terminate this process. This run renews the lock, and leaves it held.
    Resumed(Guard, Option<OuterRun>),
    /// An outer run, whose keeper also terminates this process in time.
    Outer(OuterRun),
}

/// A change of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease was renewed until this deadline.
    Renewed(Instant),
    /// The lease is lost, for this reason.
    Lost(String),
}

impl LeaseSource {
    /// Waits until the lease lasts longer than `deadline`, or is lost.
    async fn next_change(self, deadline: Instant) -> LeaseChange {
        match self {
            LeaseSource::Own(guard) | LeaseSource::Resumed(guard, None) => {
                guard_change(&guard, deadline).await
            }
            LeaseSource::Resumed(guard, Some(outer)) => tokio::select! {
                change = guard_change(&guard, deadline) => change,
                () = outer.wait_for_loss() => LeaseChange::Lost("the outer run has lost it".into()),
            },
            LeaseSource::Outer(outer) => {
                outer.wait_for_exit().await;
                LeaseChange::Lost("the outer run is gone".into())
            }
        }
    }
}

async fn guard_change(guard: &Guard, last_deadline: Instant) -> LeaseChange {
    tokio::select! {
        biased;
        reason = guard.lost() => LeaseChange::Lost(match reason {
            LossReason::Ended => "the TTL is over, and --no-renew or --max-hold ended its renewal".into(),
            other => other.to_string(),
        }),
        deadline = next_renewal(guard, last_deadline) => LeaseChange::Renewed(deadline),
    }
}

async fn next_renewal(guard: &Guard, last_deadline: Instant) -> Instant {
    loop {
        // Subscribes before it reads the deadline, so that no change is missed.
        let changed = guard.changed();
        if guard.deadline() > last_deadline {
            return guard.deadline();
        }
        changed.await;
    }
}

/// The leases of a run.
#[derive(Default)]
pub struct LeaseSet {
    /// Keyed by the position of the lock's name on the command line.
    leases: BTreeMap<usize, Lease>,
    /// The next change of each lease that is not lost.
    changes: FuturesUnordered<LocalBoxFuture<'static, (usize, LeaseChange)>>,
}

impl LeaseSet {
    /// Adds the lease of the name at `position`.
    pub fn insert(&mut self, position: usize, lease: Lease) {
        let change = lease.source.clone().next_change(lease.deadline);
        self.changes
            .push(change.map(move |change| (position, change)).boxed_local());
        self.leases.insert(position, lease);
    }

    /// Returns the leases in the order of the command line.
    pub fn iter(&self) -> impl Iterator<Item = &Lease> {
        self.leases.values()
    }

    /// Stops watching the leases, and returns them. No clone of a guard is left.
    pub fn into_leases(self) -> impl Iterator<Item = Lease> {
        self.leases.into_values()
    }

    /// Returns the lease of the first name.
    pub fn first(&self) -> &Lease {
        self.iter()
            .next()
            .expect("a command runs under at least one lock")
    }

    /// Returns the claims that hold the locks.
    pub fn claims(&self) -> Vec<String> {
        self.iter().map(|lease| lease.claim.clone()).collect()
    }

    /// Returns the name and the deadline of the lease that expires first, as last reported.
    pub fn next_deadline(&self) -> (&str, Instant) {
        let deadlines = self
            .iter()
            .map(|lease| (lease.name.as_str(), lease.deadline));
        deadlines
            .min_by_key(|(_, deadline)| *deadline)
            .unwrap_or(("", Instant::FAR))
    }

    /// Returns the next change with the lock's name. Cancel safe. Pends once all leases are lost.
    pub async fn next_change(&mut self) -> (String, LeaseChange) {
        let Some((position, change)) = self.changes.next().await else {
            return pending().await;
        };

        let name = self.leases[&position].name.clone();

        // Inserting the lease again starts the wait for its next change.
        if let LeaseChange::Renewed(deadline) = change
            && let Some(lease) = self.leases.remove(&position)
        {
            self.insert(position, Lease { deadline, ..lease });
        }
        (name, change)
    }
}

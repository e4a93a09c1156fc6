//! The lease of a command: our own, one from an earlier `acquire`, or that of an outer run.

pub mod acquire;
pub mod detached;
pub mod nested;
mod permits;
pub mod run;
mod set;

use crate::lease::acquire::Granted;
use crate::lease::detached::DetachedLease;
use crate::lease::nested::OuterRun;
use leasehold::{Guard, Instant, LostWhy};
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// The lease.
#[derive(Debug)]
pub enum Lease {
    /// A lease that was granted to us. We release it.
    Own {
        /// The client and its guard.
        granted: Granted,
        /// The requested ttl.
        ttl: Duration,
        /// The last reported deadline.
        last_deadline: Instant,
    },
    /// A lease from an earlier `leasehold acquire`. We renew it, and leave it held.
    Detached(DetachedLease),
    /// The lease of an outer run, whose keeper ends this process in time, too.
    Outer(OuterRun),
}

/// A change of the lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease lasts until then.
    Until(Instant),
    /// The lease is lost, for this reason.
    Lost(String),
}

impl Lease {
    /// A lease that was granted to us.
    pub fn own(granted: Granted, ttl: Duration) -> Lease {
        let last_deadline = granted.guard.deadline();
        Lease::Own { granted, ttl, last_deadline }
    }

    /// Returns its claim.
    pub fn claim(&self) -> String {
        match self {
            Lease::Own { granted, .. } => granted.guard.claim().to_string(),
            Lease::Detached(detached) => detached.claim.to_string(),
            Lease::Outer(outer) => outer.held.claim.clone(),
        }
    }

    /// Returns its token.
    pub fn token(&self) -> u64 {
        match self {
            Lease::Own { granted, .. } => granted.guard.token().as_u64(),
            Lease::Detached(detached) => detached.token,
            Lease::Outer(outer) => outer.held.token,
        }
    }

    /// Returns how long one renewal lasts.
    pub fn ttl(&self) -> Duration {
        match self {
            Lease::Own { ttl, .. } => *ttl,
            Lease::Outer(outer) => Duration::from_millis(outer.held.ttl_ms),
            Lease::Detached(detached) => detached.ttl,
        }
    }

    /// Returns the end of the lease, as last reported.
    pub fn deadline(&self) -> Instant {
        match self {
            Lease::Own { last_deadline, .. } => *last_deadline,
            Lease::Detached(detached) => detached.deadline,
            Lease::Outer(_) => Instant::FAR,
        }
    }

    /// Waits for the next change. May be dropped at any await. Must not be called again after a
    /// loss.
    pub async fn changed(&mut self) -> LeaseChange {
        match self {
            Lease::Own { granted, last_deadline, .. } => {
                own_change(&granted.guard, last_deadline).await
            }
            Lease::Detached(detached) => detached.changed().await,
            Lease::Outer(outer) => {
                outer.ended().await;
                LeaseChange::Lost("the outer run is gone".into())
            }
        }
    }
}

async fn own_change(guard: &Guard, last_deadline: &mut Instant) -> LeaseChange {
    let mut changed = pin!(guard.changed());
    let mut lost = pin!(guard.lost());
    poll_fn(|context| {
        if let Poll::Ready(why) = lost.as_mut().poll(context) {
            return Poll::Ready(LeaseChange::Lost(match why {
                LostWhy::Ended => {
                    "the ttl is over, and --no-renew or --max-hold ended its renewal".into()
                }
                other => other.to_string(),
            }));
        }
        // Listens for a change before it checks the state, so that no change is missed between two
        // calls.
        let state = changed.as_mut().poll(context);
        if guard.deadline() > *last_deadline {
            *last_deadline = guard.deadline();
            return Poll::Ready(LeaseChange::Until(*last_deadline));
        }
        state.map(|_| LeaseChange::Until(*last_deadline))
    })
    .await
}

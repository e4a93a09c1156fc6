//! A lock from `leasehold acquire`: renewed while a command runs under it, then left held.

use crate::args::DEFAULT_TTL;
use crate::lease::LeaseChange;
use crate::lease::nested::{self, OuterRun};
use crate::os::now;
use crate::output::exit;
use crate::output::fault::Fault;
use crate::output::released::NOT_HELD;
use crate::store::outages::Outages;
use leasehold::{ClaimId, ClaimInfo, ClaimState, Claimed, Client, Instant};
use std::time::Duration;
use tokio::time::sleep;

/// The start of the program name that the store shows for a lock from `acquire`. The options
/// `--shared` or `--permits` follow, then the ttl: `renew` and `run --claim` read them there.
pub const PROGRAM: &str = "leasehold acquire ";

/// The longest time between two renewals. Only a renewal shows that an operator revoked the lock.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The time before a failed renewal is repeated.
const RETRY: Duration = Duration::from_millis(500);

/// The lock.
#[derive(Debug)]
pub struct DetachedLease {
    client: Client,
    hold: Claimed,
    /// The claim that holds it.
    pub claim: ClaimId,
    /// The token of the claim. 0 if the store does not know it any more: every resource refuses 0.
    pub token: u64,
    /// How many permits it holds if others may hold the lock too; `None` for all.
    pub part: Option<u32>,
    /// How long one renewal lasts.
    pub ttl: Duration,
    /// The end of the lease, as far as is known.
    pub deadline: Instant,
    renew_at: Instant,
    /// The outer run that holds the lock, if it is no lock from `acquire`.
    pub outer: Option<OuterRun>,
    /// Tells the user if the store stops answering.
    pub outages: Option<Outages>,
}

impl DetachedLease {
    /// Renews the lock `name`, which `claim` must hold. Without `ttl`, uses the ttl of the
    /// `acquire`.
    ///
    /// # Errors
    /// [`exit::LOST`] if the claim does not hold the lock, bad usage if it is not from `acquire`,
    /// and errors of the store.
    pub async fn take(
        client: Client,
        (name, claim): (&str, ClaimId),
        ttl: Option<Duration>,
    ) -> Result<DetachedLease, Fault> {
        let seen = client.inspect(name).await?;
        let holder = seen.holders.iter().find(|holder| holder.claim == Some(claim));
        // Another run uses this claim. Unless it waits for us, it would release the lock at its
        // end, while our command still runs.
        let is_running = |holder: &ClaimInfo| {
            holder.state == ClaimState::Live && holder.about.is_some() && !nested::is_outer(claim)
        };
        if holder.is_some_and(is_running) {
            let why = "is held by a `leasehold run` that goes on; --claim takes a lock from `leasehold acquire`";
            return Err(Fault::usage(format!("{name} {why}")));
        }
        let ttl = ttl.unwrap_or_else(|| ttl_of(holder));
        let token = holder.and_then(|holder| holder.token).map_or(0, |token| token.as_u64());
        let part = part_of(holder);
        let hold = client.claimed(name, claim)?;
        let Some(deadline) = hold.renew(ttl).await? else {
            let message =
                format!("this claim does not hold {name}: the name is wrong, {}", NOT_HELD);
            return Err(Fault { code: exit::LOST, message });
        };
        let mut detached = DetachedLease {
            client,
            hold,
            claim,
            token,
            part,
            ttl,
            deadline,
            renew_at: now(),
            outer: None,
            outages: None,
        };
        detached.plan();
        Ok(detached)
    }

    /// Renews in time, and returns the new deadline or the loss. May be dropped at any await.
    pub async fn changed(&mut self) -> LeaseChange {
        let outer = self.outer.clone();
        let lost = async {
            match outer {
                Some(outer) => outer.lost().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            change = self.renewed() => change,
            () = lost => LeaseChange::Lost("the outer run has lost it".into()),
        }
    }

    async fn renewed(&mut self) -> LeaseChange {
        loop {
            sleep(self.renew_at.min(self.deadline).since(now())).await;
            if now() >= self.deadline {
                return LeaseChange::Lost("no renewal came through in time".into());
            }
            match self.hold.renew(self.ttl).await {
                Ok(Some(deadline)) => {
                    self.outages.iter().for_each(Outages::answered);
                    self.deadline = self.deadline.max(deadline);
                    self.plan();
                    return LeaseChange::Until(self.deadline);
                }
                Ok(None) => {
                    return LeaseChange::Lost("it was released, taken away or has ended".into());
                }
                // If renewals keep failing, the command is ended in time.
                Err(error) => {
                    self.outages.iter().for_each(|outages| outages.failed(&error));
                    self.renew_at = now() + RETRY;
                }
            }
        }
    }

    /// Leaves the lock held, for a full ttl unless it was lost.
    pub async fn leave(self, was_lost: bool) -> Client {
        if !was_lost {
            let _ = self.hold.renew(self.ttl).await;
        }
        self.client
    }

    fn plan(&mut self) {
        self.renew_at = now() + (self.ttl / 3).min(LONGEST_PAUSE);
    }
}

/// Returns the ttl that `acquire` was given for this hold, or the default ttl if the store does not
/// know it.
pub fn ttl_of(holder: Option<&ClaimInfo>) -> Duration {
    let ttl = options_of(holder).and_then(|(_, ttl)| humantime::parse_duration(ttl).ok());
    ttl.unwrap_or(DEFAULT_TTL)
}

/// Returns how many permits this hold has if `acquire` was told to leave others; `None` for all.
pub fn part_of(holder: Option<&ClaimInfo>) -> Option<u32> {
    let (share, _) = options_of(holder)?;
    (!share.is_empty()).then(|| holder.and_then(|holder| holder.permits).unwrap_or(1))
}

/// Returns the text before `--ttl`, and the ttl.
fn options_of(holder: Option<&ClaimInfo>) -> Option<(&str, &str)> {
    holder?.about.as_ref()?.program.strip_prefix(PROGRAM)?.split_once("--ttl ")
}

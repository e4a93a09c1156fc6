//! The locks that the agent holds for one `acquire` of a client, and the ways to lose them.

use super::requests::AcquireOrder;
use super::stored::StoredLocks;
use super::ticket::Ticket;
use crate::os::now;
use crate::output::released::cooldown_warning;
use crate::output::stderr::print_message;
use crate::store::notices;
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use leasehold::{
    Claimed, Client, Error, Guard, GuardSet, HoldPolicy, Instant, LostWhy, Notice, Released,
};
use std::fmt;
use std::time::Duration;
use tokio::time::timeout;

const DETACH_TIMEOUT: Duration = Duration::from_secs(8);

/// The lock or the set of locks that one `acquire` was granted.
pub struct AgentHold {
    guards: GuardSet,
    order: Box<AcquireOrder>,
    cools_until: Instant,
    ends: Instant,
    /// The last deadline that was reported to the client, which may rely on the lock until then.
    told: Instant,
    /// When the client was last sent the time left on this hold.
    asked: Instant,
    is_reported: bool,
}

/// The result of a client's release.
pub struct ReleaseResult {
    /// False if the store had already lost one of the locks.
    pub was_held: bool,
    /// Set if the cooldown may be missing, or if the lock may still be held.
    pub warning: Option<String>,
}

/// The reason why a client lost a lock.
#[derive(Clone, Copy, Debug)]
pub enum LossReason {
    /// The agent itself lost the lease.
    Lease(LostWhy),
    /// The hold reached its `max_hold_ms`.
    MaxHold,
    /// The client's process was stopped for longer than the TTL.
    Stopped,
    /// The client sent no `check` within `silence_ms`.
    Silence,
}

impl LossReason {
    /// Returns the value of the protocol's `reason` field.
    pub fn word(self) -> &'static str {
        match self {
            LossReason::Lease(LostWhy::Ended) => "ended",
            LossReason::Lease(LostWhy::Expired) => "expired",
            LossReason::Lease(LostWhy::Revoked) => "revoked",
            LossReason::Lease(LostWhy::Store) => "store",
            LossReason::Lease(_) => "other",
            LossReason::MaxHold => "max_hold",
            LossReason::Stopped => "stopped",
            LossReason::Silence => "silence",
        }
    }
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LossReason::Lease(why) => why.fmt(f),
            LossReason::MaxHold => f.write_str("its max_hold is over"),
            LossReason::Stopped => f.write_str("the client was stopped for longer than the TTL"),
            LossReason::Silence => f.write_str("the client was silent for too long"),
        }
    }
}

impl AgentHold {
    /// Creates the hold for locks that were granted just now.
    pub fn new(guards: GuardSet, order: Box<AcquireOrder>) -> AgentHold {
        let granted = now();
        AgentHold {
            guards,
            cools_until: granted + Duration::from_millis(order.min_hold_ms),
            ends: order
                .max_hold_ms
                .map_or(Instant::FAR, |span| granted + Duration::from_millis(span)),
            told: granted,
            asked: granted,
            is_reported: false,
            order,
        }
    }

    /// Returns the request that acquired the locks.
    pub fn order(&self) -> &AcquireOrder {
        &self.order
    }

    /// Returns the guards, sorted by lock name.
    pub fn guards(&self) -> &[Guard] {
        self.guards.guards()
    }

    /// Returns when the agent may enforce `max_hold_ms`, or [`Instant::FAR`] if there is none.
    pub fn due(&self) -> Instant {
        self.ends.max(self.told)
    }

    /// Replaces `max_hold_ms`, counted from now, unless it has expired: a loss is final.
    pub fn set_max_hold(&mut self, span: Duration) {
        let now = now();
        if now < self.ends {
            self.ends = now + span;
        }
    }

    /// Replaces `min_hold_ms`, counted from now.
    ///
    /// # Errors
    /// `duration` exceeds the limit. Nothing is changed then.
    pub fn set_min_hold(&mut self, span: Duration) -> Result<(), Error> {
        self.guards().iter().try_for_each(|guard| guard.set_min_hold(span))?;
        self.cools_until = now() + span;
        Ok(())
    }

    /// Returns how long the lock is guaranteed, counted from when the agent read the request. The
    /// client counts from when it sent it, which is earlier, so its deadline is never too late.
    pub fn tell(&mut self, read_at: Instant) -> Duration {
        // Read the clock before the guards do, so that the sum never exceeds their deadline.
        self.asked = now();
        let remaining = self.guards().iter().map(Guard::remaining).min().unwrap_or_default();
        let left = remaining.min(self.ends.since(self.asked));
        if left.is_zero() {
            return left;
        }
        self.told = self.asked + left;
        self.told.since(read_at)
    }

    /// Returns why the lock was lost, after [`AgentHold::report_lease`] has returned zero.
    pub fn loss(&self) -> Option<LossReason> {
        let lost = self.guards().iter().find_map(|guard| guard.lost().now_or_never());
        lost.map(LossReason::Lease).or((self.asked >= self.ends).then_some(LossReason::MaxHold))
    }

    /// Records that the client is notified of the loss. Returns false if it already was.
    pub fn report(&mut self) -> bool {
        !std::mem::replace(&mut self.is_reported, true)
    }

    /// Returns why the agent must abandon the hold now, if it must. `last_running` is when the
    /// client's process was last seen running.
    ///
    /// This is never before the reported deadline, since the client may work until then.
    pub fn why_over(&self, now: Instant, ran_at: Instant) -> Option<LossReason> {
        if now < self.told {
            return None;
        }
        if now >= self.ends {
            return Some(LossReason::MaxHold);
        }
        if now.since(ran_at) > self.order.ttl() {
            return Some(LossReason::Stopped);
        }
        let silence = self.order.silence_ms.map_or(Duration::MAX, Duration::from_millis);
        (now.since(self.asked) > silence).then_some(LossReason::Silence)
    }

    /// Releases the locks. If the store does not reply, they count as held until now, by our clock.
    pub async fn release(self) -> ReleaseResult {
        let (name, starts_cooldown) = (self.guards()[0].resource().clone(), self.starts_cooldown());
        // A downgrade in progress keeps the lock, and releases it when it completes.
        let was_held =
            |released: &Released| matches!(released, Released::Released | Released::StillHeld(_));
        let was_held = self.guards.release().await.ok().map(|all| all.iter().all(was_held));
        let warning = match was_held {
            Some(false) | None if starts_cooldown => {
                let warning = cooldown_warning(name.as_str());
                print_message(format_args!("warning: {warning}"));
                Some(warning)
            }
            None => Some(format!(
                "the store did not confirm the release of {name}, so it may stay locked until its TTL expires"
            )),
            Some(_) => None,
        };
        ReleaseResult { was_held: was_held.unwrap_or(true), warning }
    }

    /// Returns a handle that can release the locks after this hold is gone.
    ///
    /// # Errors
    /// See [`DetachedLocks::new`].
    pub fn stored_locks(&self, client: &Client) -> Result<StoredLocks, Error> {
        StoredLocks::new(client, self.guards(), self.cools_until)
    }

    /// Leaves the locks in the store for at least `ttl`, and returns their ticket.
    ///
    /// # Errors
    /// An invalid TTL, too many locks, a loss, or a store error. The caller then releases `locks`.
    pub async fn detach(
        self,
        stored: &StoredLocks,
        ttl: Duration,
        store: &str,
    ) -> Result<Ticket, Error> {
        HoldPolicy::with_ttl(ttl).check()?;
        let AgentHold { guards: set, order, cools_until, .. } = self;
        let guards = set.guards().to_vec();
        drop(set);
        let ticket = Ticket::new(&guards, &order, cools_until.since(now()), store)?;
        let detach = async |(guard, claimed): (Guard, &Claimed)| {
            guard.detach().await?;
            claimed.renew(ttl).await?.ok_or_else(|| Error::lost(LostWhy::Store.to_string()))
        };
        let detached = try_join_all(guards.into_iter().zip(stored.claims()).map(detach));
        let unconfirmed =
            |_| Error::unavailable("the store did not confirm that the lock is detached");
        timeout(DETACH_TIMEOUT, detached).await.map_err(unconfirmed)??;
        Ok(ticket)
    }

    fn starts_cooldown(&self) -> bool {
        now() < self.cools_until && self.guards().iter().all(|guard| !guard.remaining().is_zero())
    }

    /// Releases the locks with `lock_delay`, because the client may have left work behind.
    async fn abandon(self, client: &Client) {
        // The client may still `free` these claim ids, so no later hold may reuse them.
        self.guards().iter().for_each(Guard::forbid_hand_off);
        let lock_delay = Duration::from_millis(self.order.lock_delay_ms);
        if lock_delay.is_zero() {
            // Without a cooldown, dropping the guards releases the locks.
            if self.starts_cooldown() {
                self.release().await;
            }
            return;
        }
        let keep = lock_delay.max(self.cools_until.since(now()));
        let end = async |guard: &Guard| {
            let Ok(claimed) = client.claimed(guard.resource(), guard.claim()) else { return };
            // The guard keeps the lock until the store replies.
            let is_held = || !guard.remaining().is_zero();
            if is_held() {
                let _ = claimed.release_abandoned_retrying(keep, |_| is_held()).await;
            }
        };
        join_all(self.guards().iter().map(end)).await;
    }
}

/// Abandons the holds that a client did not release, and notifies monitors.
pub async fn abandon_all(holds: Vec<AgentHold>, client: Client) {
    // A hold that reached its `max_hold_ms` was already reported as lost.
    let in_time = holds.iter().filter(|hold| now() < hold.ends);
    let held = in_time.flat_map(AgentHold::guards).filter(|guard| !guard.remaining().is_zero());
    let abandoned = held.map(|guard| Notice::Abandoned(guard.claim())).collect();
    // Concurrently, so that a lock that the store cannot release now does not delay the others.
    join_all(holds.into_iter().map(|hold| hold.abandon(&client))).await;
    notices::post(&client, abandoned).await;
}

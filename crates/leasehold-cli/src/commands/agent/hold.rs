//! The locks that the agent holds for one `acquire` of a client, and the ways to lose them.
//!
//! The agent renews the leases, and the client asks it how long they are guaranteed. A hold ends by
//! a release, by a detach, or is *abandoned*: released by the agent, because its client is gone or
//! overdue.
//!
//! A detach leaves the locks in the store, and returns a *ticket*. A hold from `resume` has taken
//! over such locks, which are called the *reservation*. It also has a *worker*, which holds a mutex
//! so that only one client at a time uses the ticket (see `worker`).

use super::detached::DetachedLocks;
use super::extended::ExtendedLocks;
use super::requests::AcquireRequest;
use super::ticket::Ticket;
use super::worker::{HoldEnd, TicketWorker};
use crate::os::{now, spawn_local};
use crate::output::released::cooldown_warning;
use crate::output::stderr::print_message;
use crate::output::view::millis;
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use leasehold::internal::{HoldRef, Notice};
use leasehold::{
    Client, DetachedHold, Error, Guard, GuardSet, HoldPolicy, Instant, LossReason, Released,
};
use std::fmt;
use std::time::Duration;
use tokio::time::timeout;

const DETACH_TIMEOUT: Duration = Duration::from_secs(8);

/// A client cannot remove a `max_hold_ms`, so it sets one beyond this instead.
const EFFECTIVE_MAX_HOLD_LIMIT: Duration = Duration::from_hours(365 * 24);

/// The lock or the set of locks that one `acquire` was granted.
pub struct AgentHold {
    guards: GuardSet,
    request: Box<AcquireRequest>,
    /// Set for a `resume`, whose guards are the reservation. Dropping those guards does not release
    /// it: only [`TicketWorker::finish`] does.
    worker: Option<Box<TicketWorker>>,
    extended: Option<ExtendedLocks>,
    granted_at: Instant,
    min_hold_end: Instant,
    max_hold_end: Instant,
    /// The last deadline that was reported to the client, which may rely on the lock until then.
    client_deadline: Instant,
    /// When the client was last sent the time left on this hold.
    last_check: Instant,
    is_loss_reported: bool,
    is_kept_when_stopped: bool,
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
pub enum HoldLoss {
    /// The agent itself lost the lease.
    Lease(LossReason),
    /// The hold reached its `max_hold_ms`.
    MaxHold,
    /// The client's process was stopped for longer than the TTL.
    Stopped,
    /// The client sent no `check` within `silence_ms`.
    Silence,
}

impl HoldLoss {
    /// Returns the value of the protocol's `reason` field.
    pub fn as_str(self) -> &'static str {
        match self {
            HoldLoss::Lease(LossReason::Ended) => "ended",
            HoldLoss::Lease(LossReason::Expired) => "expired",
            HoldLoss::Lease(LossReason::Revoked) => "revoked",
            HoldLoss::Lease(LossReason::Store) => "store",
            HoldLoss::Lease(_) => "other",
            HoldLoss::MaxHold => "max_hold",
            HoldLoss::Stopped => "stopped",
            HoldLoss::Silence => "silence",
        }
    }
}

impl fmt::Display for HoldLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HoldLoss::Lease(reason) => reason.fmt(f),
            HoldLoss::MaxHold => f.write_str("its max_hold is over"),
            HoldLoss::Stopped => f.write_str("the client was stopped for longer than the TTL"),
            HoldLoss::Silence => f.write_str("the client was silent for too long"),
        }
    }
}

impl AgentHold {
    /// Creates the hold for locks that were granted just now.
    pub fn new(guards: GuardSet, mut request: Box<AcquireRequest>) -> AgentHold {
        request.on_granted(&guards);

        let granted_at = now();
        AgentHold {
            guards,
            granted_at,
            min_hold_end: granted_at + Duration::from_millis(request.min_hold_ms),
            max_hold_end: request
                .max_hold_ms
                .map_or(Instant::FAR, |ms| granted_at + Duration::from_millis(ms)),
            client_deadline: granted_at,
            last_check: granted_at,
            is_loss_reported: false,
            is_kept_when_stopped: false,
            request,
            worker: None,
            extended: None,
        }
    }

    /// Creates the hold for a reservation that `worker` has resumed just now.
    pub fn resumed(guards: GuardSet, request: Box<AcquireRequest>, worker: TicketWorker) -> Self {
        AgentHold {
            worker: Some(Box::new(worker)),
            ..AgentHold::new(guards, request)
        }
    }

    /// Returns the worker of a resumed hold.
    pub fn worker(&self) -> Option<&TicketWorker> {
        self.worker.as_deref()
    }

    /// Returns the guards and a worker's mutex. The loss of any of them is a loss of the hold.
    pub fn leases(&self) -> impl Iterator<Item = &Guard> {
        self.guards()
            .iter()
            .chain(self.worker().and_then(TicketWorker::mutex))
    }

    /// Returns the request that acquired the locks.
    pub fn request(&self) -> &AcquireRequest {
        &self.request
    }

    /// Records a downgrade in the request, from which a ticket is built. The process that resumes
    /// the ticket then knows that it shares the lock, and does not fence as a sole holder would.
    pub fn mark_downgraded(&mut self) {
        self.request.shared = self.request.shared.map(|_| true);
        self.request.permits = self.request.permits.map(|(_, capacity)| (1, capacity));
    }

    /// Returns the guards, sorted by lock name.
    pub fn guards(&self) -> &[Guard] {
        self.guards.guards()
    }

    /// Returns its locks for a wait of its client. See [`Guard::hold_ref`].
    pub fn hold_refs(&self, is_certain: bool) -> impl Iterator<Item = HoldRef> {
        let has_max_hold = self.max_hold_end.since(now()) < EFFECTIVE_MAX_HOLD_LIMIT;
        let is_limited = has_max_hold || self.request.silence_ms.is_some();
        let guards = self.guards().iter();
        guards.map(move |guard| guard.hold_ref(is_certain).limited(is_limited))
    }

    /// Returns when the locks were granted.
    pub fn granted_at(&self) -> Instant {
        self.granted_at
    }

    /// Returns when the lease would expire without another renewal.
    pub fn lease_end(&self) -> Instant {
        (now() + self.remaining()).min(self.max_hold_deadline())
    }

    /// True if the locks stay taken for the rest of `max_hold_ms` once the client is gone.
    pub fn outlives_client(&self) -> bool {
        self.request.keep_on_exit && self.max_hold_end != Instant::FAR
    }

    /// Leaves the locks in cooldown for the rest of `max_hold_ms`.
    pub async fn leave_taken(mut self, client: &Client) {
        self.request.lock_delay_ms = millis(self.max_hold_end.since(now()));
        self.abandon(client).await;
    }

    /// Returns when the agent may enforce `max_hold_ms`, or [`Instant::FAR`] if there is none. If
    /// the limit was shortened, the client may still rely on a later deadline that it was given.
    pub fn max_hold_deadline(&self) -> Instant {
        self.max_hold_end.max(self.client_deadline)
    }

    /// Replaces `max_hold_ms`, counted from now, unless it has expired: a loss is final.
    pub fn set_max_hold(&mut self, duration: Duration) {
        let now = now();
        if now < self.max_hold_end {
            self.max_hold_end = now + duration;
        }
    }

    /// Lets the hold outlast any stop of the client's process.
    pub fn keep_when_stopped(&mut self) {
        self.is_kept_when_stopped = true;
    }

    /// Checks the argument of [`AgentHold::set_extended_ttl`].
    ///
    /// # Errors
    /// `ttl` is out of range, or the hold was resumed, so that its ticket decides when it ends.
    pub fn check_extended_ttl(&self, ttl: Duration) -> Result<(), Error> {
        if self.worker.is_some() {
            return Err(Error::config("a resumed hold takes no extended_ttl_ms"));
        }
        Ok(HoldPolicy::with_ttl(ttl).check()?)
    }

    /// Records that the client extends the locks to `ttl` in the store, and keeps them that long.
    pub fn set_extended_ttl(&mut self, client: &Client, ttl: Duration) {
        self.extended = Some(ExtendedLocks::new(client, self.guards(), ttl));
    }

    /// Replaces `min_hold_ms`, counted from now.
    ///
    /// # Errors
    /// `duration` exceeds the limit. Nothing is changed then.
    pub fn set_min_hold(&mut self, duration: Duration) -> Result<(), Error> {
        self.guards()
            .iter()
            .try_for_each(|guard| guard.set_min_hold(duration))?;
        self.min_hold_end = now() + duration;
        Ok(())
    }

    /// Returns how long the lock is guaranteed, counted from when the agent read the request. The
    /// client counts from when it sent it, which is earlier, so its deadline is never too late.
    pub fn report_lease(&mut self, request_read_at: Instant) -> Duration {
        // Read the clock before the guards do, so that the sum never exceeds their deadline.
        self.last_check = now();
        let remaining = self.remaining();
        let time_left = remaining.min(self.max_hold_end.since(self.last_check));
        if time_left.is_zero() {
            return time_left;
        }

        // The client may work until this deadline, so the agent must not abandon the hold before.
        self.client_deadline = self.last_check + time_left;
        self.client_deadline.since(request_read_at)
    }

    /// Returns why the lock was lost, after [`AgentHold::report_lease`] has returned zero.
    pub fn loss_reason(&self) -> Option<HoldLoss> {
        let lost = self.leases().find_map(|guard| guard.lost().now_or_never());
        lost.map(HoldLoss::Lease)
            .or((self.last_check >= self.max_hold_end).then_some(HoldLoss::MaxHold))
    }

    /// Records that the client is notified of the loss. Returns false if it already was.
    pub fn mark_loss_reported(&mut self) -> bool {
        !std::mem::replace(&mut self.is_loss_reported, true)
    }

    /// Returns why the agent must abandon the hold now, if it must. `last_running` is when the
    /// client's process was last seen running.
    ///
    /// This is never before the reported deadline, since the client may work until then.
    pub fn overdue_reason(&self, now: Instant, last_running: Instant) -> Option<HoldLoss> {
        if now < self.client_deadline {
            return None;
        }

        if now >= self.max_hold_end {
            return Some(HoldLoss::MaxHold);
        }

        let ttl = match &self.extended {
            Some(extended) => extended.ttl(),
            None => self.request.ttl(),
        };
        if !self.is_kept_when_stopped && now.since(last_running) > ttl {
            return Some(HoldLoss::Stopped);
        }

        let max_silence = self
            .request
            .silence_ms
            .map_or(Duration::MAX, Duration::from_millis);
        (now.since(self.last_check) > max_silence).then_some(HoldLoss::Silence)
    }

    /// Releases the locks. If the store does not reply, `was_held` is true, with a warning.
    ///
    /// With `keep_on_failure`, a reservation is released only if its job is done.
    pub async fn release(mut self, client: &Client, ending: HoldEnd) -> ReleaseResult {
        let extended = self.extended.take();
        let min_hold_end = self.min_hold_end;
        let name = self.guards()[0].resource().clone();
        let is_kept = self.keeps_reservation(ending);
        let starts_cooldown = self.starts_cooldown() && !is_kept;
        // For the warning below: the word for what must expire if the release fails.
        let lease = if self.worker.is_some() && !is_kept {
            "ticket"
        } else {
            "TTL"
        };

        let was_held = if self.worker.is_some() {
            Box::pin(self.end_attempt(client, ending, Duration::ZERO)).await
        } else {
            // A downgrade in progress keeps the lock, and releases it when it completes.
            let is_ok = |released: &Released| {
                matches!(released, Released::Released | Released::StillHeld(_))
            };
            self.guards
                .release()
                .await
                .ok()
                .map(|all| all.iter().all(is_ok))
        };

        // The agent does not stay for this retry. If the store never returns, as after a test run,
        // it would be left running for a day.
        if let Some(extended) = extended
            && was_held != Some(true)
        {
            spawn_local(extended.release(min_hold_end.since(now())));
        }

        let warning = match was_held {
            Some(false) | None if starts_cooldown => {
                let warning = cooldown_warning(name.as_str());
                print_message(format_args!("warning: {warning}"));
                Some(warning)
            }
            None => Some(format!(
                "the store did not confirm the release of {name}, so it may stay locked until its {lease} expires"
            )),
            Some(_) => None,
        };

        ReleaseResult {
            was_held: was_held.unwrap_or(true),
            warning,
        }
    }

    /// Ends a resumed hold, after which others wait for `delay`. Returns whether it was still held,
    /// or `None` if the store did not reply.
    async fn end_attempt(
        mut self,
        client: &Client,
        ending: HoldEnd,
        delay: Duration,
    ) -> Option<bool> {
        let remaining = self.remaining();
        let worker = self.worker.take()?;

        // If the store has lost or revoked one of the locks, no retry can resume the reservation.
        // So the rest is released, even with `keep_on_failure`.
        let is_void = self.guards().iter().any(|guard| {
            matches!(
                guard.lost().now_or_never(),
                Some(LossReason::Store | LossReason::Revoked)
            )
        });
        if self.keeps_reservation(ending) && !is_void {
            // This stops the renewals. Resumed guards leave the reservation in the store.
            drop(self);
            return worker.leave(delay).await.ok();
        }

        // A lost hold gets no `min_hold_ms` cooldown.
        let min_hold_end = if remaining.is_zero() {
            now()
        } else {
            self.min_hold_end
        };
        let cooldown_end = min_hold_end.max(now() + delay);
        let reservation = DetachedLocks::new(client, self.guards(), cooldown_end);
        drop(self);

        // The last argument is how long to retry during an outage before responding. As for any
        // hold, only a release with a cooldown waits, and at most until its lease ends.
        worker
            .finish(reservation, ending, cooldown_end.min(now() + remaining))
            .await
            .ok()
    }

    /// Returns a handle that can release the locks after this hold is gone.
    pub fn to_detached(&self, client: &Client) -> DetachedLocks {
        DetachedLocks::new(client, self.guards(), self.min_hold_end)
    }

    /// Separates a resumed hold from its worker, which must outlive it.
    pub fn take_worker(&mut self) -> Option<Box<TicketWorker>> {
        self.worker.take()
    }

    /// Leaves the locks in the store for at least `ttl`, and returns their ticket.
    ///
    /// # Errors
    /// An invalid TTL, too many locks, a loss, or a store error.
    pub async fn detach(
        self,
        locks: &DetachedLocks,
        ttl: Duration,
        store_fingerprint: &str,
    ) -> Result<Ticket, Error> {
        HoldPolicy::with_ttl(ttl).check()?;

        // `Guard::detach` needs the last clone of each guard, so the set must be dropped first.
        let AgentHold {
            guards: set,
            request,
            min_hold_end,
            ..
        } = self;
        let guards = set.guards().to_vec();
        drop(set);

        let ticket = Ticket::new(
            &guards,
            &request,
            min_hold_end.since(now()),
            store_fingerprint,
        )?;

        let detach = async |(guard, hold): (Guard, &DetachedHold)| {
            // This leaves the hold's own TTL in force, and the renewal extends it to `ttl`.
            guard.detach().await?;
            hold.renew(ttl)
                .await?
                .ok_or_else(|| Error::lost(LossReason::Store.to_string()))
        };

        let detached = try_join_all(guards.into_iter().zip(locks.claims()).map(detach));
        let unconfirmed = |_| {
            let message = "the store did not confirm that the lock is detached";
            match locks.claims().iter().find_map(DetachedHold::stall_reason) {
                Some(cause) => {
                    Error::unavailable(format!("{message}: {cause}")).with_causes_of([&cause])
                }
                None => Error::unavailable(message),
            }
        };
        timeout(DETACH_TIMEOUT, detached)
            .await
            .map_err(unconfirmed)??;

        Ok(ticket)
    }

    /// Only a `resume` can set `keep_on_failure`, so this is false for all other holds.
    fn keeps_reservation(&self, ending: HoldEnd) -> bool {
        self.request.keep_on_failure && ending != HoldEnd::Done
    }

    fn starts_cooldown(&self) -> bool {
        now() < self.min_hold_end && !self.remaining().is_zero()
    }

    fn remaining(&self) -> Duration {
        self.leases()
            .map(Guard::remaining)
            .min()
            .unwrap_or_default()
    }

    /// Returns what monitors must be told if this hold is abandoned now.
    pub fn abandon_notices(&self) -> Vec<Notice> {
        // Monitors already know of a hold that has reached its `max_hold_ms`. With
        // `keep_on_failure`, the reservation stays for a retry.
        if now() >= self.max_hold_end || self.request.keep_on_failure {
            return Vec::new();
        }

        self.guards()
            .iter()
            .filter(|guard| !guard.remaining().is_zero())
            .map(|guard| Notice::Abandoned(guard.claim()))
            .collect()
    }

    /// Releases the locks with `lock_delay`, because the client may have left work behind.
    pub async fn abandon(mut self, client: &Client) {
        // If this agent dies, the client may send another one a `free` request, which releases
        // these claim ids. So no later hold may get them by a hand-off.
        self.guards().iter().for_each(Guard::forbid_hand_off);
        let lock_delay = Duration::from_millis(self.request.lock_delay_ms);

        if self.worker.is_some() {
            self.end_attempt(client, HoldEnd::Lost, lock_delay).await;
            return;
        }

        // `lock_delay` must not shorten a `min_hold_ms` cooldown that is still running.
        let cooldown = lock_delay.max(self.min_hold_end.since(now()));
        if let Some(extended) = self.extended.take() {
            extended.release(cooldown).await;
            return;
        }

        if lock_delay.is_zero() {
            // Without a cooldown, dropping the guards releases the locks.
            if self.starts_cooldown() {
                self.release(client, HoldEnd::Lost).await;
            }
            return;
        }

        let release = async |guard: &Guard| {
            let hold = client.hold_of(guard.resource(), guard.claim());
            // The guard keeps the lock until the store replies.
            let is_held = || !guard.remaining().is_zero();
            if is_held() {
                let _ = hold
                    .release_abandoned_retrying(cooldown, |_| is_held())
                    .await;
            }
        };

        join_all(self.guards().iter().map(release)).await;
    }
}

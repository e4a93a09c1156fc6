//! The state of a hold, for the task that has the lock.
//!
//! The task's guard and its `LockQueue` share one `ActiveHold`. The queue copies the deadline and
//! the events of the claim's state machine into it, and the guard reads them or waits for a change.
//! The functions at the end convert the core's events and results to the library's public types.

use super::observers::ReportState;
use super::queue::LockQueue;
use super::{Driver, PoolRole, callbacks};
use crate::error::Error;
use crate::observers::observer::EventKind;
use crate::outcome::Failure;
use crate::runtime::Unpoisoned;
use leasehold_core::{
    ClaimId, Event, Failed, Instant, LossReason, PermitRequest, ReleaseReply, Released, Renewal,
    ResourceName, Token,
};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub(crate) type LossCallback = Box<dyn FnOnce(LossReason) + Send>;

/// The hold of one task, from the grant to the release.
pub(crate) struct ActiveHold {
    pub(super) queue: Arc<LockQueue>,
    pub(crate) claim: ClaimId,
    pub(crate) token: Token,
    /// In nanoseconds; 0 once the lock is not held. Atomic, so that reads need no mutex.
    deadline: AtomicU64,
    changed: Notify,
    state: Mutex<HoldState>,
}

/// Lock order: the queue's mutex first, then this one.
pub(crate) struct HoldState {
    /// The permits that are held; fewer after a downgrade.
    pub(crate) permits: PermitRequest,
    pub(crate) in_doubt: bool,
    pub(crate) lost: Option<LossReason>,
    pub(crate) released: Option<Released<Error>>,
    pub(crate) detached: bool,
    /// False if its claim must not pass to another task of this client.
    pub(crate) may_hand_off: bool,
    /// True once the claim has finished, so that no more events follow.
    pub(crate) done: bool,
    /// The latest deadline. Unlike `ActiveHold::deadline`, it remains after the hold has ended.
    pub(crate) last_deadline: Instant,
    /// Incremented by every change, so that `Guard::changed` can detect one.
    pub(crate) version: u64,
    pub(crate) cancellation: Option<CancellationToken>,
    /// Cancelled when the hold ends in any way, unlike `cancellation`, which signals only a loss.
    pub(super) end_tokens: Vec<CancellationToken>,
    /// True from just before the release.
    is_releasing: bool,
    /// True if an attempt to release has failed, although the store may have executed it.
    pub(crate) has_retried_release: bool,
    pub(super) on_lost: Vec<LossCallback>,
    pub(super) granted_at: Instant,
    /// How long its task waited for the grant.
    pub(super) waited: Duration,
    /// When the task released, detached or lost the hold.
    pub(crate) ended_at: Option<Instant>,
    report_state: ReportState,
}

impl ActiveHold {
    pub(super) fn new(
        queue: &Arc<LockQueue>,
        claim: ClaimId,
        token: Token,
        now: Instant,
    ) -> Arc<ActiveHold> {
        let state = HoldState {
            permits: queue.spec.permits,
            in_doubt: false,
            lost: None,
            released: None,
            detached: false,
            may_hand_off: true,
            done: false,
            last_deadline: now,
            version: 0,
            cancellation: None,
            end_tokens: Vec::new(),
            is_releasing: false,
            has_retried_release: false,
            on_lost: Vec::new(),
            granted_at: now,
            waited: Duration::ZERO,
            ended_at: None,
            report_state: ReportState::Holding,
        };

        Arc::new(ActiveHold {
            queue: Arc::clone(queue),
            claim,
            token,
            deadline: AtomicU64::new(0),
            changed: Notify::new(),
            state: Mutex::new(state),
        })
    }

    pub(crate) fn resource(&self) -> &ResourceName {
        &self.queue.spec.resource
    }

    pub(crate) fn member(&self) -> Option<&str> {
        self.queue.spec.member()
    }

    /// Returns the checksum of the pool through which it was acquired.
    pub(crate) fn pool_checksum(&self) -> Option<u64> {
        match self.queue.spec.pool_role {
            Some(PoolRole::Member(_, checksum)) => Some(checksum),
            _ => None,
        }
    }

    pub(crate) fn label(&self) -> Option<&str> {
        self.queue.spec.label.as_deref()
    }

    pub(crate) fn granted_at(&self) -> Instant {
        self.lock().granted_at
    }

    /// True if its lease expires after some time, even if its holder goes on.
    pub(crate) fn is_limited(&self) -> bool {
        let policy = &self.queue.spec.policy;
        policy.max_hold.is_some() || policy.renew != Renewal::Auto
    }

    pub(crate) fn is_held_at(&self, now: Instant) -> bool {
        self.deadline() > Some(now) && self.lock().ended_at.is_none()
    }

    /// True for a *resumed* hold, which another client has acquired. The driver only renews such a
    /// hold, and sends the store no release for it.
    pub(crate) fn is_borrowed(&self) -> bool {
        self.queue.spec.resumed.is_some()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, HoldState> {
        self.state.locked()
    }

    /// Returns the deadline without comparing it with the clock. `None` once the hold has ended.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let nanos = self.deadline.load(Ordering::Acquire);
        (nanos != 0).then(|| Instant::from_nanos(nanos))
    }

    pub(super) fn set_deadline(&self, deadline: Option<Instant>) {
        if deadline == self.deadline() {
            return;
        }

        let mut state = self.lock();
        if let Some(deadline) = deadline {
            state.last_deadline = deadline;
        }
        self.deadline
            .store(deadline.map_or(0, Instant::as_nanos), Ordering::Release);
        state.version += 1;
    }

    pub(super) fn wake_all(&self) {
        self.changed.notify_waiters();
    }

    /// Applies the current time to the queue of this hold, which marks an expired lease as lost.
    pub(crate) fn tick(&self, driver: &Arc<Driver>) {
        driver.tick(&self.queue);
    }

    /// Registers a callback for the loss of the hold, or queues it now if the hold is already lost.
    pub(crate) fn on_lost(&self, callback: LossCallback) {
        let mut state = self.lock();
        match state.lost {
            Some(reason) => callbacks::run_later(Box::new(move || callback(reason))),
            None if state.done => {}
            None => state.on_lost.push(callback),
        }
    }

    /// Cancels `token` when the hold ends, or now if it has ended.
    pub(crate) fn cancel_at_end(&self, token: &CancellationToken) {
        let mut state = self.lock();
        if state.is_releasing || state.ended_at.is_some() {
            drop(state);
            token.cancel();
            return;
        }

        // A re-entrant hold can outlast any number of sets, each of which adds a token.
        state.end_tokens.retain(|token| !token.is_cancelled());
        state.end_tokens.push(token.clone());
    }

    /// True if a task may be waiting for the end of the hold.
    pub(crate) fn has_end_token(&self) -> bool {
        self.lock()
            .end_tokens
            .iter()
            .any(|token| !token.is_cancelled())
    }

    /// Cancels the end tokens. Call it before the step that releases: that step may already grant
    /// the lock to another client, and it cannot run wakers under the queue's mutex.
    pub(super) fn announce_release(&self) {
        let mut state = self.lock();
        state.is_releasing = true;
        // The tokens stay, so that a concurrent shutdown cannot overtake their cancellation.
        let tokens = state.end_tokens.clone();
        drop(state);

        tokens.iter().for_each(CancellationToken::cancel);
    }

    /// Waits until `condition` returns `Some`.
    pub(crate) async fn wait_for<T>(
        &self,
        mut condition: impl FnMut(&mut HoldState) -> Option<T>,
    ) -> T {
        // Fast path, which nearly always succeeds: registering for changes costs more.
        if let Some(found) = condition(&mut self.lock()) {
            return found;
        }

        loop {
            let mut changed = pin!(self.changed.notified());
            // Register before checking, so that no change is missed.
            changed.as_mut().enable();
            if let Some(found) = condition(&mut self.lock()) {
                return found;
            }
            changed.await;
        }
    }
}

impl HoldState {
    /// Records that the task has stopped using the lock.
    pub(super) fn mark_ended(&mut self, now: Instant) {
        self.ended_at.get_or_insert(now);
        self.version += 1;
    }

    pub(super) fn apply_event(&mut self, event: &Event<Error>, now: Instant) {
        self.version += 1;
        match event {
            Event::Detached => {
                self.detached = true;
                self.mark_ended(now);
            }
            Event::InDoubt => self.in_doubt = true,
            Event::Lost(reason) => {
                self.lost = Some(*reason);
                self.mark_ended(now);
            }
            Event::Recovered => self.in_doubt = false,
            Event::Released(result) => self.released = Some(result.clone()),
            Event::RequestFailed(_) if self.is_releasing => self.has_retried_release = true,
            _ => {}
        }
    }

    /// Returns the hold time, the release latency and the event to report to observers. `None` if
    /// the end of the hold was already reported.
    pub(super) fn prepare_report(
        &mut self,
        kind: EventKind,
        now: Instant,
    ) -> Option<(Duration, Option<Duration>, EventKind)> {
        let held_until = self.ended_at.unwrap_or(now);
        let kind = self.report_state.advance(kind)?;

        // A hand-off inside the process involves no reply from the store.
        let is_reply = matches!(kind, EventKind::Released(_)) && self.released.is_some();
        let release_latency = is_reply.then(|| now.since(held_until));
        Some((held_until.since(self.granted_at), release_latency, kind))
    }
}

pub(super) fn to_event_kind(event: &Event<Error>) -> Option<EventKind> {
    Some(match event {
        Event::Detached => EventKind::Detached,
        Event::InDoubt => EventKind::InDoubt,
        Event::Lost(reason) => EventKind::Lost(*reason),
        Event::Recovered => EventKind::Recovered,
        Event::Released(result) => EventKind::Released(to_release_result(result.clone())),
        Event::Renewed => EventKind::Renewed,
        Event::RenewalFailed(error) => EventKind::RenewalFailed(error.clone()),
        Event::RequestFailed(error) => EventKind::RequestFailed(error.clone()),
        Event::Waiting(blocker) => EventKind::Waiting { by: blocker.by },
        Event::Done | Event::Failed(_) | Event::Granted(_) => return None,
    })
}

/// Converts a failed attempt for observers. `waited` is false for a non-blocking acquire.
pub(super) fn to_failure(reason: &Failed<Error>, waited: bool) -> Failure {
    match reason {
        Failed::Held(_) if waited => Failure::TimedOut,
        Failed::Held(_) => Failure::Held,
        Failed::GrantTooLate => Failure::GrantTooLate,
        Failed::Error(error) => Failure::Error(error.clone()),
    }
}

pub(crate) fn to_release_result(
    result: Released<Error>,
) -> Result<crate::outcome::Released, Error> {
    use crate::outcome::Released as Public;
    Ok(match result {
        Released::Expired => Public::Expired,
        Released::Gone => Public::Gone,
        Released::Released => Public::Released,
        Released::Taken(blocker) => Public::Taken { by: blocker.by },
        Released::Unknown(error) => return Err(error),
    })
}

/// Converts the reply to a release that was sent without a claim's state machine.
pub(crate) fn reply_to_released(reply: ReleaseReply) -> crate::outcome::Released {
    use crate::outcome::Released as Public;
    match reply {
        ReleaseReply::Absent => Public::Gone,
        ReleaseReply::Released => Public::Released,
        ReleaseReply::Taken(blocker) => Public::Taken { by: blocker.by },
    }
}

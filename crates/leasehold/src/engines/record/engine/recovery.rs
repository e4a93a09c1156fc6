//! Keeps locks exclusive when a SQL database loses commits, as in a failover.
//!
//! During the [pause](crate::engines::record::claims::recovery), claims fail, and a renewal or a
//! release changes only its own hold. Holders [restore](super::restore) their holds.

use super::apply::to_reply;
use super::execute::or_errors;
use super::locks::Locks;
use super::restore::{Reading, execute_paused};
use super::sweep::FREE_RECORD_TTL;
use crate::engine::{Event, FirstPause, Operation, Reply, Request};
use crate::engines::record::claims::recovery::pause_error;
use crate::engines::record::claims::{CachedRecord, KnownHold};
use crate::engines::record::store::server_row::{MIN_PAUSE_LEFT, ServerRow};
use crate::engines::record::store::{Change, Notification, RecoveryStore, Rejections, Write, text};
use crate::error::Error;
use crate::runtime::Runtime;
use futures_util::future::{join, join3, select};
use futures_util::{StreamExt, stream};
use leasehold_core::table::{HoldState, Outcome, RecordReply};
use leasehold_core::{ReleaseReply, RenewReply, ResourceName};
use std::pin::pin;
use std::time::Duration;

/// With more at once, a slow client would read all its records before it writes one.
const MAX_CONCURRENT_RESTORES: usize = 256;

/// What a client with more locks than that leaves of the pause. Its next extension has to wait for
/// a batch of restores, and its read and its write each wait behind another.
const MIN_PAUSE_FOR_BACKLOG: Duration = Duration::from_secs(6);

/// The timeout of each step, after which the store checks its connections.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// A pool that is busy delays an idle client's call by no more than this.
const WAKE_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Locks {
    /// Like [`Locks::execute`], but respects a recovery.
    pub(super) async fn execute_or_recover(&self, requests: &[Request]) -> Vec<Reply> {
        let Some(store) = self.recovery_store() else {
            return self.execute(requests).await;
        };
        let recovery = &self.claims.recovery;
        let generation = recovery.generation();
        let engine = self.properties.name;

        let needs_restore = |request: &Request| self.claims.needs_restore(request.claim);
        let mut replies = if recovery.is_paused() || requests.iter().any(needs_restore) {
            let replies = self.execute_in_recovery(store, &requests[0]).await;
            or_errors(replies, &requests[..1], engine)
        } else {
            self.execute(requests).await
        };
        let requests = &requests[..replies.len()];

        // A missing hold may be the first sign of a new server behind a proxy.
        let is_surprising = |(request, reply): (&Request, &Reply)| {
            finds_no_hold(reply) && self.claims.has_live_hold(request.claim)
        };
        let mut checked = Ok(());
        if !recovery.is_paused() && requests.iter().zip(&replies).any(is_surprising) {
            checked = store.check_server().await;
        }

        // The new server may lack what the old one has granted or renewed. Such a reply must not
        // reach the holder, since its hold may be restored without it.
        if recovery.generation() != generation {
            checked = Err(pause_error());
        }
        if let Err(error) = checked {
            replies = or_errors(Err(error.with_unknown_outcome()), requests, engine);
        }

        for (request, reply) in requests.iter().zip(&replies) {
            self.claims.note_reply(request, reply);
        }
        replies
    }

    /// `None` unless this client takes part in recoveries.
    pub(super) fn recovery_store(&self) -> Option<&dyn RecoveryStore> {
        (self.store.recovery()).filter(|_| self.claims.recovery.is_enabled)
    }

    async fn execute_in_recovery(
        &self,
        store: &dyn RecoveryStore,
        request: &Request,
    ) -> Result<Vec<Reply>, Error> {
        let name = &request.resource;
        let is_paused = self.claims.recovery.is_paused();
        let needs_restore = self.claims.needs_restore(request.claim);

        match request.operation {
            Operation::Claim(_) if is_paused || needs_restore => return Err(pause_error()),
            _ if is_paused => return self.rewrite(store, name, Some(request)).await,
            Operation::Renew { .. } if needs_restore => {
                drop(self.rewrite(store, name, None).await?)
            }
            _ => {}
        }
        Ok(self.execute(std::slice::from_ref(request)).await)
    }

    /// Restores this client's holds of a lock, and executes a request of the pause in the same
    /// write. Returns the reply to that request.
    async fn rewrite(
        &self,
        store: &dyn RecoveryStore,
        name: &ResourceName,
        request: Option<&Request>,
    ) -> Result<Vec<Reply>, Error> {
        let recovery = &self.claims.recovery;
        let generation = recovery.generation();
        let mut rejections = Rejections::new(self.properties.rejection_cause);

        let mut sent_at = self.runtime.now();
        let mut stored = self.store.load(name).await?;
        loop {
            let epoch = recovery.epoch();
            let epoch = epoch.filter(|_| recovery.generation() == generation);
            let epoch = epoch.ok_or_else(pause_error)?;
            let reading = Reading {
                stored: &stored,
                sent_at,
                server: &epoch.row,
                is_epoch_young: self.runtime.now().since(epoch.began_at) < FREE_RECORD_TTL / 2,
            };

            let before = text::read(&stored)?;
            let mut record = before.clone();
            let holds = self
                .claims
                .holds_to_restore(name, request.map(|it| it.claim));
            let restored: Vec<_> = (holds.into_iter())
                .map(|hold| (hold, reading.restore(&mut record, &hold)))
                .collect();
            let outcome = request.map(|request| execute_paused(&mut record, stored.now, request));

            sent_at = self.runtime.now();
            let write = if record == before {
                Write::Done(stored.version)
            } else {
                let revoked = outcome.iter().flat_map(|outcome| &outcome.revoked);
                let notifications: Vec<_> = revoked.copied().map(Notification::revoked).collect();
                let text = self.encode(name, &record, stored.now, &stored.text);
                let change = Change {
                    time_base: Some(stored.now),
                    notifications: &notifications,
                    ..Change::new(stored.version, &text)
                };
                store.write(name, change).await?
            };

            stored = match write {
                Write::Done(version) => {
                    self.on_restored(generation, &restored);
                    let reply = |(request, outcome): (&Request, Outcome<_>)| {
                        self.paused_reply(request, outcome.reply, &restored, version)
                    };
                    return request.zip(outcome).into_iter().map(reply).collect();
                }
                Write::Appended(current) | Write::Conflict(current) => current,
            };
            rejections.back_off(stored.version, &self.runtime).await?;

            // This holder is late, and no swap succeeds among the edits of the others.
            if !recovery.is_paused() && self.edit_support.is_open(&stored) {
                let current = CachedRecord::from_reply(stored, (sent_at, self.runtime.now()));
                let deadline = self.runtime.now() + STEP_TIMEOUT;
                stored = self.pause_edits(name, current, deadline).await?.stored;
            }
        }
    }

    fn on_restored(&self, generation: u64, restored: &[(KnownHold, HoldState)]) {
        for &(hold, state) in restored {
            self.claims.note_restore(hold.claim, generation, state);
            if state == HoldState::Revoked {
                self.claims.events.send(Event::Lost(hold.claim));
            }
        }
    }

    fn paused_reply(
        &self,
        request: &Request,
        reply: RecordReply,
        restored: &[(KnownHold, HoldState)],
        version: u64,
    ) -> Result<Reply, Error> {
        let is_lost = |(hold, state): &(KnownHold, HoldState)| {
            hold.claim == request.claim && *state == HoldState::Revoked
        };

        match reply {
            // The client that has acquired this hold may still restore it.
            RecordReply::Renew(RenewReply::Lost) if !self.claims.contains(request.claim) => {
                Err(pause_error())
            }
            RecordReply::Release(_) if restored.iter().any(is_lost) => {
                Ok(Reply::Release(Ok(ReleaseReply::Absent)))
            }
            reply => to_reply(reply, request, version),
        }
    }

    /// An idle client finds a failover only at its next call, which then opens the recovery itself,
    /// perhaps hours later. So that pause is a part of connecting, like a client's first one.
    pub(super) async fn await_recovery(&self, must_check: bool) {
        if must_check && let Some(store) = self.recovery_store() {
            // After a new server, the second check waits for the connection that replaces this one.
            let checked = Runtime::timeout(WAKE_CHECK_TIMEOUT, store.check_server()).await;
            if checked.is_some_and(|result| result.is_err()) {
                self.runtime.sleep(RETRY_DELAY).await;
                Runtime::timeout(STEP_TIMEOUT, store.check_server()).await;
            }
        }
        self.claims.await_first_pause(&FirstPause::default()).await;
    }

    /// Takes part in each recovery. Never completes.
    pub(super) async fn run_recoveries(&self, store: &dyn RecoveryStore) {
        let restores = async {
            let began = &self.claims.recovery.began;
            began.notified().await;
            loop {
                let work = async {
                    join(self.restore_all(store), self.raise_counter(store)).await;
                    std::future::pending::<()>().await;
                };
                select(pin!(work), pin!(began.notified())).await;
            }
        };
        join3(store.monitor(), restores, self.extend_pauses(store)).await;
    }

    async fn restore_all(&self, store: &dyn RecoveryStore) {
        // The pause may be nearly over when this client arrives.
        if self.claims.holds_any_lock() {
            self.claims.recovery.restored.notify_one();
        }

        loop {
            let names = self.claims.locks_to_restore();
            if names.is_empty() || !self.claims.recovery.has_epoch() {
                return;
            }

            let restore = |name: ResourceName| async move {
                // A renewal restores its lock too. A failure is repeated in the next round.
                let is_renewing = self.claims.locks().is_renewing(&name);
                if !is_renewing && !self.claims.holds_to_restore(&name, None).is_empty() {
                    self.within_timeout(&name, self.rewrite(store, &name, None))
                        .await;
                }
            };
            stream::iter(names)
                .for_each_concurrent(MAX_CONCURRENT_RESTORES, restore)
                .await;
            self.runtime.sleep(RETRY_DELAY).await;
        }
    }

    /// The counter follows the new server's clock, which may be behind the old one's.
    async fn raise_counter(&self, store: &dyn RecoveryStore) {
        let (Some(epoch), Some(token)) = (self.claims.recovery.epoch(), self.claims.last_token())
        else {
            return;
        };
        if token.counter() < epoch.row.epoch {
            return;
        }

        let name = ServerRow::name();
        let raise = || self.within_timeout(&name, store.raise_counter_above(token.counter()));
        while raise().await.is_none() && self.claims.holds_any_lock() {
            self.runtime.sleep(RETRY_DELAY).await;
        }
    }

    /// Extends the pause while this client's restores make progress.
    async fn extend_pauses(&self, store: &dyn RecoveryStore) {
        let recovery = &self.claims.recovery;
        let name = ServerRow::name();
        loop {
            recovery.restored.notified().await;

            let Some(pause_end) = recovery.pause_end() else {
                continue;
            };

            let has_backlog = self.claims.locks_to_restore().len() > MAX_CONCURRENT_RESTORES;
            let min_left = if has_backlog {
                MIN_PAUSE_FOR_BACKLOG
            } else {
                MIN_PAUSE_LEFT
            };
            if pause_end < self.runtime.now() + min_left {
                // If this fails, the next restore tries again.
                self.within_timeout(&name, self.extend_pause(store, min_left))
                    .await;
            }
            self.runtime.sleep(RETRY_DELAY).await;
        }
    }

    async fn extend_pause(
        &self,
        store: &dyn RecoveryStore,
        min_left: Duration,
    ) -> Result<(), Error> {
        let name = &ServerRow::name();
        if let Some(scheduler) = self.store.scheduler() {
            scheduler.set_renewing(name, true);
        }

        let stored = self.store.load(name).await?;
        let Some(row) = ServerRow::parse(&stored) else {
            return Ok(());
        };
        let Some(text) = row.extended_text(stored.now, min_left) else {
            return Ok(());
        };

        // A delayed write must not reopen the pause. After a conflict, another client has extended it.
        let change = Change {
            time_base: Some(row.began_at),
            valid_for: row.pause,
            ..Change::new(stored.version, &text)
        };
        store.write(name, change).await?;
        store.check_server().await
    }

    /// `None` if the step has failed or timed out.
    async fn within_timeout<T>(
        &self,
        name: &ResourceName,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        let result = Runtime::timeout(STEP_TIMEOUT, step).await;
        if result.is_none() {
            self.store.on_timeout(name);
        }
        result?.ok()
    }
}

fn finds_no_hold(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::Renew(Ok(RenewReply::Lost))
            | Reply::Release(Ok(ReleaseReply::Absent | ReleaseReply::Taken(_)))
    )
}

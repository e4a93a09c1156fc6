//! Acquires and renews this process's access lease while the process uses locks.
//!
//! The *first* store is Redis, and the *second* is a database. A process may use a store only while
//! it has an *access lease* for it. The database grants these for one store at a time, so a lock is
//! never held in both, and each change of store starts a new *epoch*.
//!
//! One task runs a loop: `next_step` decides whether to *join* (acquire the lease), renew, *leave*
//! (give it up) or sleep, and `send_access` applies the reply. Joining and leaving both end the
//! previous access lease, so the process does either only while it holds no lock.
//!
//! A *failback* is a short window in which all processes pause their new claims at the same time.
//! Under load, they would otherwise never all be without locks, and could not return to Redis.

use super::{Route, Shared, State};
use crate::engine::{DeferEvents, Engine, Reply};
use crate::error::Error;
use leasehold_core::access::{AccessOperation, AccessReply, AccessRequest, WhichStore};
use leasehold_core::{ClaimReply, Instant, RequestError};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

const DATABASE_TIMEOUT: Duration = Duration::from_secs(2);

/// A client id that belongs to no process. Its access lease keeps the database in use after a
/// process has left: see [`Shared::linger_request`].
const DUMMY_CLIENT: u64 = 0;

enum Next {
    Send(AccessRequest),
    SleepUntil(Instant),
}

/// Runs the access lease's task until the engine is closed.
pub(super) async fn maintain_lease(shared: Arc<Shared>) {
    let mut due = shared.runtime().now();
    loop {
        let step = {
            let _deferred = DeferEvents::new();
            let mut state = shared.state();
            if state.closed {
                return;
            }
            shared.next_step(&mut state, due)
        };

        match step {
            Next::Send(request) => due = shared.send_access(&request).await,
            Next::SleepUntil(at) => {
                let sleep = pin!(shared.runtime().sleep_until(at));
                let woken = pin!(shared.lease_wakeup.notified());
                futures_util::future::select(sleep, woken).await;
            }
        }
    }
}

impl Shared {
    /// `due` is the time of the next renewal, or of the next attempt after an error.
    fn next_step(&self, state: &mut State, due: Instant) -> Next {
        let now = self.runtime().now();
        if self.is_failing_back(state, now) {
            return self.next_failback_step(state, now, due);
        }

        let no_holds = self.holds_no_lock(state, now);
        // These claims wait for an access lease, not in a lock's queue.
        let has_waiters = !state.waiting.is_empty();

        // Without an access lease, join for the waiting claims, or else make sure to have left.
        let Some(access) = state.lease.access(now) else {
            // The database may have missed this process's request to leave.
            let may_have_lease = now < state.registered_until;
            if no_holds && now >= due && (has_waiters || may_have_lease) {
                let op = if has_waiters {
                    self.join_operation(state)
                } else {
                    AccessOperation::Leave
                };
                return self.start_request(state, now, op);
            }

            // It is too early for another request, so the waiting claims fail with the last error.
            self.flush_waiting(state);
            let wake = if may_have_lease {
                due.max(self.holds_end(state))
            } else {
                Instant::FAR
            };
            return Next::SleepUntil(wake);
        };

        // The store cannot change while this process has an access lease for it, so give up the
        // lease for a store that is down. But the lease must outlast all holds, or another process
        // could get the same lock in the other store.
        let must_leave = access.store == WhichStore::First && state.health.is_down();
        if must_leave && no_holds {
            let op = if has_waiters {
                self.join_operation(state)
            } else {
                AccessOperation::Leave
            };
            return self.start_request(state, now, op);
        }

        // An unused access lease is kept for a while, so that the next claim needs no join.
        if no_holds && !has_waiters && !self.is_lease_needed(state, now) {
            // If the first store is failing, leave at once. This process may exit before that store
            // counts as down, and its lease would then delay the switch for all others.
            let is_failing = access.store == WhichStore::First && state.health.is_failing();
            let is_idle = now.since(state.last_use) >= self.params.timeouts.renew_interval();
            if is_failing || (is_idle && now >= due) {
                return self.start_request(state, now, AccessOperation::Leave);
            }
        }

        if now >= due {
            return self.start_request(
                state,
                now,
                AccessOperation::Renew {
                    epoch: access.epoch,
                },
            );
        }

        self.flush_waiting(state);
        // Sleep until the next renewal. Wake earlier for the next failback, or, if the process must
        // leave, when its last hold expires.
        let wake = if must_leave {
            due.min(self.holds_end(state))
        } else {
            due
        };
        Next::SleepUntil(if now < state.failback_at {
            wake.min(state.failback_at)
        } else {
            wake
        })
    }

    /// During a failback, each process gives up its access lease as soon as it holds no lock. The
    /// store can change once the last process has done so.
    fn next_failback_step(&self, state: &mut State, now: Instant, due: Instant) -> Next {
        let no_holds = self.holds_no_lock(state, now);
        let has_waiters = !state.waiting.is_empty();
        let has_left = state.lease.access(now).is_none();

        // A join for the first store also ends the previous access lease. It is refused while other
        // processes still use the database, so it is repeated while claims wait.
        if no_holds && (!has_left || (has_waiters && now >= due)) {
            let op = AccessOperation::Join {
                store: WhichStore::First,
                either: false,
            };
            return self.start_request(state, now, op);
        }

        let end = self.failback_end(state);
        Next::SleepUntil(match () {
            () if !no_holds => end.min(self.holds_end(state)),
            () if has_waiters => end.min(due),
            () => end,
        })
    }

    fn start_request(&self, state: &mut State, now: Instant, op: AccessOperation) -> Next {
        let number = state.lease.send(now, op);

        // The database may grant the request even if its reply never arrives.
        if op != AccessOperation::Leave {
            state.registered_until = now + self.params.timeouts.access_lease + DATABASE_TIMEOUT;
        }

        let mut request = self.access_request(number, op);
        if let Ok(Some(last)) = &state.last_reply
            && last.is_final()
        {
            // The epochs are used up, so locks stay in the database for good, and the first store
            // no longer matters. Adopt the stored name, so that a different one is not rejected.
            request.first = last.first.as_str().into();
        }

        Next::Send(request)
    }

    /// Builds a request to the database. `span` is the duration of the lease. The database's engine
    /// fills in `history`, with which it detects its own failover.
    fn access_request(&self, number: u64, op: AccessOperation) -> AccessRequest {
        let first = Arc::clone(&self.params.first_name);
        let span = self.params.timeouts.access_lease;
        let client = self.context.client;
        let history = "".into();

        AccessRequest {
            client,
            number,
            first,
            operation: op,
            span,
            history,
        }
    }

    /// True while the process pauses new claims, so that locks can move back to the first store.
    pub(super) fn is_failing_back(&self, state: &State, now: Instant) -> bool {
        let can_switch = matches!(
            &state.last_reply,
            Ok(Some(last)) if last.store == WhichStore::Second && !last.is_final()
        );
        let window = state.failback_at..self.failback_end(state);
        can_switch && state.health.is_up() && window.contains(&now)
    }

    fn failback_end(&self, state: &State) -> Instant {
        state.failback_at + self.params.timeouts.failback_window()
    }

    /// Requests the store that this process prefers. Accepts the other one if other processes use
    /// it and it is reachable.
    fn join_operation(&self, state: &State) -> AccessOperation {
        use super::Health::{Down, Failing, Recovering, Up};
        match state.health {
            Up | Failing(..) => AccessOperation::Join {
                store: WhichStore::First,
                either: true,
            },
            Recovering(_) => AccessOperation::Join {
                store: WhichStore::Second,
                either: true,
            },
            Down(_) => AccessOperation::Join {
                store: WhichStore::Second,
                either: false,
            },
        }
    }

    /// True if a claim holds a lock, or its last request may still be granted.
    pub(super) fn is_lease_needed(&self, state: &State, now: Instant) -> bool {
        state.claims.values().any(|sent| {
            sent.grantable_until
                .is_some_and(|until| now < until.max(sent.may_hold_until))
        })
    }

    /// True if no guard of this process reports itself held.
    fn holds_no_lock(&self, state: &State, now: Instant) -> bool {
        self.holds_end(state) <= now
    }

    /// Returns the instant by which all holds of this process have ended, unless they are renewed.
    fn holds_end(&self, state: &State) -> Instant {
        state
            .claims
            .values()
            .map(|sent| sent.may_hold_until)
            .max()
            .unwrap_or(Instant::from_nanos(0))
    }

    /// Sends a request and applies its reply. Returns when the next one is due.
    async fn send_access(&self, request: &AccessRequest) -> Instant {
        let reply = self
            .call_database(request, self.runtime().now() + DATABASE_TIMEOUT)
            .await;

        let _deferred = DeferEvents::new();
        let mut state = self.state();
        let now = self.runtime().now();
        let timeouts = self.params.timeouts;

        // Unless the reply says otherwise, try again soon.
        let mut due = now + timeouts.probe_interval();
        if let Ok(reply) = &reply {
            state.lease.on_reply(
                request.number,
                reply,
                self.params.timing,
                timeouts.access_lease,
            );
            self.schedule_failback(&mut state, reply);
            // After any reply but a grant, the database has no access lease of this process.
            match request.operation {
                _ if reply.granted => due = now + timeouts.renew_interval(),
                AccessOperation::Leave => {
                    state.registered_until = now;
                    due = now;
                }
                _ => state.registered_until = now,
            }
        }

        state.last_reply = reply.map(Some);
        if self.is_failing_back(&state, now) {
            due = due.min(self.failback_end(&state));
        }

        // After a successful leave, the next request is due at once. The claims that arrived
        // meanwhile keep waiting for that join, instead of failing now.
        if due > now {
            self.flush_waiting(&mut state);
        }

        due
    }

    /// Schedules the next failback by the database's clock, which all processes share. A process
    /// that starts during a failback does not take part, so that short commands need not wait.
    fn schedule_failback(&self, state: &mut State, reply: &AccessReply) {
        let now = self.runtime().now();
        let timeouts = self.params.timeouts;
        if now >= self.failback_end(state) {
            let period = timeouts.recovery_period().as_nanos() as u64;
            state.failback_at = now + Duration::from_nanos(period - reply.now.as_nanos() % period);
        }
    }

    async fn call_database(
        &self,
        request: &AccessRequest,
        deadline: Instant,
    ) -> Result<AccessReply, Error> {
        let Some(database) = self.second.get() else {
            return Err(Error::unanswered());
        };

        let linger = if request.operation == AccessOperation::Leave {
            self.linger_request()
        } else {
            None
        };
        let linger = linger.map(|linger| database.access(linger, deadline));
        let reply = database.access(request.clone(), deadline);
        let reply = async move {
            if let Some(linger) = linger {
                // If this fails, the only harm is that the store changes more often.
                let _ = linger.await;
            }
            reply.await
        };

        self.runtime()
            .timeout_at(deadline, reply)
            .await
            .unwrap_or_else(|| Err(Error::unanswered()))
    }

    /// Returns a request that keeps the database in use for one more access lease after this
    /// process leaves, if it cannot reach the first store. Otherwise, if short commands alternate
    /// between this host and one that reaches the first store, each would change the store and use
    /// up an epoch.
    // This is safe: it only renews the dummy client's lease in the current epoch, which can neither
    // change the store nor end the access lease of any process.
    fn linger_request(&self) -> Option<AccessRequest> {
        let state = self.state();
        let last = state.last_reply.as_ref().ok()?.as_ref()?;
        if last.store == WhichStore::First || state.health.is_up() {
            return None;
        }

        // All processes share the dummy client, so its request numbers come from the database's
        // clock, which makes them increase.
        let number = last.now.as_nanos();
        let op = AccessOperation::Renew { epoch: last.epoch };
        Some(AccessRequest {
            client: DUMMY_CLIENT,
            ..self.access_request(number, op)
        })
    }

    /// Sends the claims that waited for an access lease, or fails them if there is none.
    fn flush_waiting(&self, state: &mut State) {
        if self.is_failing_back(state, self.runtime().now()) {
            return;
        }

        for request in std::mem::take(&mut state.waiting) {
            let reply = match self.route_claim(state, &request) {
                Route::Stale => Some(Reply::Claim(Ok(ClaimReply::Stale))),
                Route::NoAccess => {
                    Some(request.refuse(self.access_error(state, self.runtime().now())))
                }
                // Send with the state locked, so that this claim's release is sent after it.
                Route::Forward(which) => self.store(which).and_then(|store| {
                    let reply = store.send(crate::engine::Request {
                        awaited: false,
                        ..request.clone()
                    })?;
                    Some(self.translate_reply(state, which, request.claim, reply))
                }),
            };

            if let Some(reply) = reply {
                self.reply(&request, reply);
            }
        }
    }

    /// Returns the error that explains why the process may not use a store now.
    pub(super) fn access_error(&self, state: &State, now: Instant) -> Error {
        let first = self.store_name(WhichStore::First);
        let second = self.store_name(WhichStore::Second);

        let last = match &state.last_reply {
            Err(error) => {
                let message = format!("the active store is unknown: {second} does not respond");
                return Error::unavailable(message).caused_by(error.clone());
            }
            Ok(last) => last.as_ref(),
        };

        if let Some(last) = last.filter(|last| self.has_store_mismatch(last)) {
            // URL options may contain secrets, such as a Sentinel password.
            let their_first = last.first.split('?').next().unwrap_or_default();
            let others = last.others;
            let message = format!(
                "{others} other clients use {their_first} with {second}: all clients must name the same stores"
            );
            return Error::config(message);
        }

        if let Some(delay) = last
            .map(|last| last.closed_for)
            .filter(|delay| !delay.is_zero())
        {
            let message = format!(
                "{second} has failed over: new locks are unavailable for {}s",
                delay.as_secs() + 1
            );
            return Error::unavailable(message);
        }

        let others = last.map_or(0, |last| last.others);
        let message = if state.lease.access(now).is_some() {
            format!("{first} cannot be reached, and this process still holds locks there")
        } else {
            format!("{first} cannot be reached from here, and {others} other clients use it")
        };
        Error::unavailable(message).caused_by(state.health.error())
    }

    fn store_name(&self, which: WhichStore) -> &str {
        let scheme = self.params.first_name.split(':').next().unwrap_or_default();
        self.store(which)
            .map_or(scheme, |store| store.capabilities().name)
    }

    /// True if other clients use a different first store.
    fn has_store_mismatch(&self, reply: &AccessReply) -> bool {
        reply.others > 0 && !reply.is_final() && reply.first != *self.params.first_name
    }

    /// Reads which store is in use. Fails if other clients use a different first store.
    pub(super) async fn check_other_clients(&self) -> Result<(), Error> {
        let deadline = self.runtime().now() + DATABASE_TIMEOUT;
        // `Look` only reads, so it needs no request number.
        let read = self.access_request(0, AccessOperation::Look);
        let database = self.second.get().expect("the database is opened first");
        let mut reply = database.access(read, deadline).await?;

        if self.has_store_mismatch(&reply) && !self.context.events.is_read_only() {
            // Those clients may have exited, and left only the dummy client's lease behind. So end
            // that lease, with a request number above all of its earlier ones, and check again.
            let leave = self.access_request(u64::MAX, AccessOperation::Leave);
            reply = database
                .access(
                    AccessRequest {
                        client: DUMMY_CLIENT,
                        ..leave
                    },
                    deadline,
                )
                .await?;
        }

        let is_mismatch = self.has_store_mismatch(&reply);
        let mut state = self.state();
        self.schedule_failback(&mut state, &reply);
        state.last_reply = Ok(Some(reply));

        if is_mismatch {
            Err(self.access_error(&state, deadline))
        } else {
            Ok(())
        }
    }

    /// Returns the store in use and its epoch, for requests without a claim of this process.
    pub(super) async fn active_store(
        &self,
        deadline: Instant,
    ) -> Result<(Arc<dyn Engine>, u16), Error> {
        // With in-memory locks as the fallback, there is no database to ask.
        let (which, epoch) = if self.params.local_unsafe {
            (
                if self.state().health.is_down() {
                    WhichStore::Second
                } else {
                    WhichStore::First
                },
                0,
            )
        } else {
            let reply = self
                .call_database(&self.access_request(0, AccessOperation::Look), deadline)
                .await?;
            (reply.store, reply.epoch)
        };

        let store = self
            .store(which)
            .cloned()
            .ok_or_else(|| self.state().health.error())?;
        Ok((store, epoch))
    }

    /// Gives up the access lease, so that other processes need not wait until it expires.
    pub(super) async fn close_and_leave(&self) {
        let request = {
            let mut state = self.state();
            state.closed = true;
            let now = self.runtime().now();
            let can_leave = now < state.registered_until && self.holds_no_lock(&state, now);
            can_leave.then(|| state.lease.send(now, AccessOperation::Leave))
        };
        self.mark_closed();

        if let Some(number) = request {
            // If this fails, the access lease expires by itself.
            let deadline = self.runtime().now() + DATABASE_TIMEOUT;
            let request = self.access_request(number, AccessOperation::Leave);
            let _ = self.call_database(&request, deadline).await;
        }
    }
}

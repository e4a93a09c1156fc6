//! Acquires and renews this process's access lease while the process uses locks.

use super::{Route, Shared, State};
use crate::engine::{DeferEvents, Engine, Reply};
use crate::error::Error;
use leasehold_core::access::{AccessReply, AccessRequest, AccessWish, WhichStore};
use leasehold_core::{ClaimReply, Instant, RequestError};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(2);

/// A client id that belongs to no process: see [`Shared::linger_request`].
const NOBODY: u64 = 0;

enum Next {
    Send(AccessRequest),
    RestUntil(Instant),
}

/// Runs the access lease's task until the engine is closed.
pub(super) async fn keep(shared: Arc<Shared>) {
    let mut due = shared.world().now();
    loop {
        let next = {
            let _deferred = DeferEvents::new();
            let mut state = shared.state();
            if state.closed {
                return;
            }
            shared.next(&mut state, due)
        };
        match next {
            Next::Send(request) => due = shared.send_access(&request).await,
            Next::RestUntil(at) => {
                let (slept, changed) =
                    (pin!(shared.world().sleep_until(at)), pin!(shared.changed.notified()));
                futures_util::future::select(slept, changed).await;
            }
        }
    }
}

impl Shared {
    /// `due` is the time of the next renewal, or of the next attempt after an error.
    fn next(&self, state: &mut State, due: Instant) -> Next {
        let now = self.world().now();
        if self.moves_back(state, now) {
            return self.next_while_moving(state, (now, due));
        }
        let free = self.is_free(state, now);
        let wanted = !state.waiting.is_empty();
        let Some(access) = state.lease.access(now) else {
            // The database may have missed this process's request to leave.
            let is_listed = now < state.listed_until;
            if free && now >= due && (wanted || is_listed) {
                let wish = if wanted { self.join(state) } else { AccessWish::Leave };
                return self.request(state, now, wish);
            }
            // It is too early for another request, so the waiting claims fail with the last error.
            self.serve_waiting(state);
            let next = if is_listed { due.max(self.free_at(state)) } else { Instant::FAR };
            return Next::RestUntil(next);
        };
        let leaves = access.store == WhichStore::First && state.health.is_down();
        if leaves && free {
            let wish = if wanted { self.join(state) } else { AccessWish::Leave };
            return self.request(state, now, wish);
        }
        if free && !wanted && !self.is_needed(state, now) {
            // Do not wait until the first store counts as down: this process may exit before that.
            let fails = access.store == WhichStore::First && state.health.fails();
            let idle = now.since(state.last_use) >= self.parts.spans.renewal();
            if fails || (idle && now >= due) {
                return self.request(state, now, AccessWish::Leave);
            }
        }
        if now >= due {
            return self.request(state, now, AccessWish::Renew { epoch: access.epoch });
        }
        self.serve_waiting(state);
        let next = if leaves { due.min(self.free_at(state)) } else { due };
        Next::RestUntil(if now < state.moves_at { next.min(state.moves_at) } else { next })
    }

    /// During a failback, each process gives up its access lease as soon as it holds no lock. The
    /// store can change once the last process has done so.
    fn next_while_moving(&self, state: &mut State, (now, due): (Instant, Instant)) -> Next {
        let (free, wanted) = (self.is_free(state, now), !state.waiting.is_empty());
        let has_left = state.lease.access(now).is_none();
        if free && (!has_left || (wanted && now >= due)) {
            let wish = AccessWish::Join { store: WhichStore::First, either: false };
            return self.request(state, now, wish);
        }
        let end = self.moved_at(state);
        Next::RestUntil(match () {
            () if !free => end.min(self.free_at(state)),
            () if wanted => end.min(due),
            () => end,
        })
    }

    fn request(&self, state: &mut State, now: Instant, wish: AccessWish) -> Next {
        let number = state.lease.send(now, wish);
        if wish != AccessWish::Leave {
            state.listed_until = now + self.parts.spans.access_lease + PATIENCE;
        }
        let mut request = self.access_request(number, wish);
        if let Ok(Some(heard)) = &state.heard
            && heard.is_final()
        {
            // No process will use the first store again, so its name does not matter.
            request.first = heard.first.as_str().into();
        }
        Next::Send(request)
    }

    fn access_request(&self, number: u64, wish: AccessWish) -> AccessRequest {
        let (first, span) = (Arc::clone(&self.parts.first_name), self.parts.spans.access_lease);
        let (client, history) = (self.context.client, "".into());
        AccessRequest { client, number, first, wish, span, history }
    }

    /// True while the process pauses new claims, so that locks can move back to the first store.
    pub(super) fn moves_back(&self, state: &State, now: Instant) -> bool {
        let may_change = matches!(
            &state.heard,
            Ok(Some(heard)) if heard.store == WhichStore::Second && !heard.is_final()
        );
        let pause = state.moves_at..self.moved_at(state);
        may_change && state.health.is_up() && pause.contains(&now)
    }

    fn moved_at(&self, state: &State) -> Instant {
        state.moves_at + self.parts.spans.pause()
    }

    /// Requests the store that this process prefers. Accepts the other one if other processes use
    /// it and it is reachable.
    fn join(&self, state: &State) -> AccessWish {
        use super::Health::{Back, Down, Failing, Up};
        match state.health {
            Up | Failing(..) => AccessWish::Join { store: WhichStore::First, either: true },
            Back(_) => AccessWish::Join { store: WhichStore::Second, either: true },
            Down(_) => AccessWish::Join { store: WhichStore::Second, either: false },
        }
    }

    /// True if a claim holds a lock, or its last request may still be granted.
    pub(super) fn is_needed(&self, state: &State, now: Instant) -> bool {
        state
            .claims
            .values()
            .any(|sent| sent.asked_until.is_some_and(|asked| now < asked.max(sent.may_hold_until)))
    }

    /// True if no guard of this process reports itself held.
    fn is_free(&self, state: &State, now: Instant) -> bool {
        self.free_at(state) <= now
    }

    fn free_at(&self, state: &State) -> Instant {
        state
            .claims
            .values()
            .map(|sent| sent.may_hold_until)
            .max()
            .unwrap_or(Instant::from_nanos(0))
    }

    /// Sends a request and applies its reply. Returns when the next one is due.
    async fn send_access(&self, request: &AccessRequest) -> Instant {
        let reply = self.ask_database(request, self.world().now() + PATIENCE).await;
        let _deferred = DeferEvents::new();
        let mut state = self.state();
        let (now, spans) = (self.world().now(), self.parts.spans);
        let mut due = now + spans.look();
        if let Ok(reply) = &reply {
            let terms = (self.parts.timing, spans.access_lease);
            state.lease.answered(request.number, reply, terms);
            self.plan_move(&mut state, reply);
            match request.wish {
                _ if reply.granted => due = now + spans.renewal(),
                AccessWish::Leave => (state.listed_until, due) = (now, now),
                _ => state.listed_until = now,
            }
        }
        state.heard = reply.map(Some);
        if self.moves_back(&state, now) {
            due = due.min(self.moved_at(&state));
        }
        // Claims that arrived while the access lease was being given up need a new one first.
        if due > now {
            self.serve_waiting(&mut state);
        }
        due
    }

    /// Schedules the next failback by the database's clock, which all processes share. A process
    /// that starts during a failback does not take part, so that short commands need not wait.
    fn plan_move(&self, state: &mut State, reply: &AccessReply) {
        let (now, spans) = (self.world().now(), self.parts.spans);
        if now >= self.moved_at(state) {
            let period = spans.settled().as_nanos() as u64;
            state.moves_at = now + Duration::from_nanos(period - reply.now.as_nanos() % period);
        }
    }

    async fn ask_database(
        &self,
        request: &AccessRequest,
        deadline: Instant,
    ) -> Result<AccessReply, Error> {
        let Some(database) = self.second.get() else { return Err(Error::unanswered()) };
        let stay = if request.wish == AccessWish::Leave { self.stay() } else { None };
        let stay = stay.map(|stay| database.access(stay, deadline));
        let reply = database.access(request.clone(), deadline);
        let reply = async move {
            if let Some(stay) = stay {
                // If this fails, the only harm is that the store changes more often.
                let _ = stay.await;
            }
            reply.await
        };
        self.world().until(deadline, reply).await.unwrap_or_else(|| Err(Error::unanswered()))
    }

    /// Returns a request that keeps the database in use for a while after this process leaves, if
    /// it cannot reach the first store. Otherwise the store would change with each command if short
    /// commands alternate between this host and one that reaches the first store.
    // Safe: the request can neither change the store nor end the access lease of any process.
    fn stay(&self) -> Option<AccessRequest> {
        let state = self.state();
        let heard = state.heard.as_ref().ok()?.as_ref()?;
        if heard.store == WhichStore::First || state.health.is_up() {
            return None;
        }
        // The database's clock provides an increasing request number.
        let (number, wish) = (heard.now.as_nanos(), AccessWish::Renew { epoch: heard.epoch });
        Some(AccessRequest { client: NOBODY, ..self.access_request(number, wish) })
    }

    /// Sends the claims that waited for an access lease, or fails them if there is none.
    fn serve_waiting(&self, state: &mut State) {
        if self.moves_back(state, self.world().now()) {
            return;
        }
        for request in std::mem::take(&mut state.waiting) {
            let reply = match self.admit(state, &request) {
                Route::Stale => Some(Reply::Claim(Ok(ClaimReply::Stale))),
                Route::None => Some(request.refuse(self.why_not(state, self.world().now()))),
                // Send with the state locked, so that this claim's release is sent after it.
                Route::Forward(which) => self.store(which).and_then(|store| {
                    let reply =
                        store.send(crate::engine::Request { awaited: false, ..request.clone() })?;
                    Some(self.translate(state, (which, request.claim), reply))
                }),
            };
            if let Some(reply) = reply {
                self.reply(&request, reply);
            }
        }
    }

    /// Returns the error that explains why the process may not use a store now.
    pub(super) fn why_not(&self, state: &State, now: Instant) -> Error {
        let (first, second) = (self.name(WhichStore::First), self.name(WhichStore::Second));
        let heard = match &state.heard {
            Err(error) => {
                let why = format!("the active store is unknown: {second} does not respond");
                return Error::unavailable(why).caused_by(error.clone());
            }
            Ok(heard) => heard.as_ref(),
        };
        if let Some(heard) = heard.filter(|heard| self.names_another(heard)) {
            // URL options may contain secrets, such as a Sentinel password.
            let their = heard.first.split('?').next().unwrap_or_default();
            let others = heard.others;
            let why = format!(
                "{others} other clients use {their} with {second}: all clients must name the same stores"
            );
            return Error::config(why);
        }
        if let Some(closed) = heard.map(|heard| heard.closed_for).filter(|closed| !closed.is_zero())
        {
            let why = format!(
                "{second} has failed over: new locks are unavailable for {}s",
                closed.as_secs() + 1
            );
            return Error::unavailable(why);
        }
        let others = heard.map_or(0, |heard| heard.others);
        let why = if state.lease.access(now).is_some() {
            format!("{first} cannot be reached, and this process still holds locks there")
        } else {
            format!("{first} cannot be reached from here, and {others} other clients use it")
        };
        Error::unavailable(why).caused_by(state.health.error())
    }

    fn name(&self, which: WhichStore) -> &str {
        let scheme = self.parts.first_name.split(':').next().unwrap_or_default();
        self.store(which).map_or(scheme, |store| store.capabilities().name)
    }

    /// True if other clients use a different first store.
    fn names_another(&self, heard: &AccessReply) -> bool {
        heard.others > 0 && !heard.is_final() && heard.first != *self.parts.first_name
    }

    /// Reads which store is in use. Fails if other clients use a different first store.
    pub(super) async fn check_others(&self) -> Result<(), Error> {
        let deadline = self.world().now() + PATIENCE;
        let look = self.access_request(0, AccessWish::Look);
        let database = self.second.get().expect("the database is opened first");
        let mut heard = database.access(look, deadline).await?;
        if self.names_another(&heard) && !self.context.events.is_read_only() {
            // Those clients may have exited, and left only the lease of a linger request behind.
            let leave = self.access_request(u64::MAX, AccessWish::Leave);
            heard = database.access(AccessRequest { client: NOBODY, ..leave }, deadline).await?;
        }
        let is_mixed = self.names_another(&heard);
        let mut state = self.state();
        self.plan_move(&mut state, &heard);
        state.heard = Ok(Some(heard));
        if is_mixed { Err(self.why_not(&state, deadline)) } else { Ok(()) }
    }

    /// Returns the store in use and its epoch, for requests without a claim of this process.
    pub(super) async fn in_use(&self, deadline: Instant) -> Result<(Arc<dyn Engine>, u16), Error> {
        let (which, epoch) = if self.parts.alone {
            (if self.state().health.is_down() { WhichStore::Second } else { WhichStore::First }, 0)
        } else {
            let heard =
                self.ask_database(&self.access_request(0, AccessWish::Look), deadline).await?;
            (heard.store, heard.epoch)
        };
        let store = self.store(which).cloned().ok_or_else(|| self.state().health.error())?;
        Ok((store, epoch))
    }

    /// Gives up the access lease, so that other processes need not wait until it expires.
    pub(super) async fn leave(&self) {
        let request = {
            let mut state = self.state();
            state.closed = true;
            let now = self.world().now();
            let leaves = now < state.listed_until && self.is_free(&state, now);
            leaves.then(|| state.lease.send(now, AccessWish::Leave))
        };
        self.end();
        if let Some(number) = request {
            // If this fails, the access lease expires by itself.
            let deadline = self.world().now() + PATIENCE;
            let request = self.access_request(number, AccessWish::Leave);
            let _ = self.ask_database(&request, deadline).await;
        }
    }
}

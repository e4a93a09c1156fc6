//! The access lease of this process, from its first lock to its last.

use super::{Route, Shared, State};
use crate::engine::{DeliverAfter, Engine, Reply};
use crate::error::Error;
use leasehold_core::access::{AccessReply, AccessRequest, AccessWish, WhichStore};
use leasehold_core::{ClaimReply, Instant, RequestError};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// How long the database may take for an answer.
const PATIENCE: Duration = Duration::from_secs(2);

/// The client of an access lease that no process has: see [`Shared::stay`].
const NOBODY: u64 = 0;

/// The next step of the access lease's task.
enum Next {
    Send(AccessRequest),
    RestUntil(Instant),
}

/// Keeps the access lease until the engine is closed.
pub(super) async fn keep(shared: Arc<Shared>) {
    let mut due = shared.world().now();
    loop {
        let next = {
            let _deferred = DeliverAfter::new();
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
    /// Returns the next step. `due` is the time of the next renewal, or of the next attempt after
    /// an error.
    fn next(&self, state: &mut State, due: Instant) -> Next {
        let now = self.world().now();
        if self.moves_back(state, now) {
            return self.next_while_moving(state, (now, due));
        }
        let free = self.is_free(state, now);
        let wanted = !state.waiting.is_empty();
        let Some(access) = state.lease.access(now) else {
            // The database may not have heard that this process left.
            let is_listed = now < state.listed_until;
            if free && now >= due && (wanted || is_listed) {
                let wish = if wanted { self.join(state) } else { AccessWish::Leave };
                return self.request(state, now, wish);
            }
            // It is too early for another request, so the waiting claims get the last reason.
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
            // Do not wait until the first store counts as down: this process may end before.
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

    /// Returns the next step while locks move back. Each process gives up its access lease as soon
    /// as it holds no lock. After the last one, the store can change.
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
            // No process uses the first store any more, so its name does not matter.
            request.first = heard.first.as_str().into();
        }
        Next::Send(request)
    }

    fn access_request(&self, number: u64, wish: AccessWish) -> AccessRequest {
        let (first, span) = (Arc::clone(&self.parts.first_name), self.parts.spans.access_lease);
        AccessRequest { client: self.context.client, number, first, wish, span, history: "".into() }
    }

    /// True while the process makes no new claims, so that locks can move back to the first store.
    pub(super) fn moves_back(&self, state: &State, now: Instant) -> bool {
        let may_change = matches!(
            &state.heard,
            Ok(Some(heard)) if heard.store == WhichStore::Second && !heard.is_final()
        );
        let pause = state.moves_at..self.moved_at(state);
        may_change && state.health.is_up() && pause.contains(&now)
    }

    /// Returns when the attempt to move back ends.
    fn moved_at(&self, state: &State) -> Instant {
        state.moves_at + self.parts.spans.pause()
    }

    /// Returns the store that this process prefers. It accepts the other one if other processes use
    /// it and it answers.
    fn join(&self, state: &State) -> AccessWish {
        use super::Health::{Back, Down, Failing, Up};
        match state.health {
            Up | Failing(..) => AccessWish::Join { store: WhichStore::First, either: true },
            Back(_) => AccessWish::Join { store: WhichStore::Second, either: true },
            Down(_) => AccessWish::Join { store: WhichStore::Second, either: false },
        }
    }

    /// True if a claim holds, or its last request may still be granted.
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
        let _deferred = DeliverAfter::new();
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
        // Claims that came while the access lease was given up need a new one first.
        if due > now {
            self.serve_waiting(&mut state);
        }
        due
    }

    /// Plans the next attempt to move back, by the clock that all processes see. A process that
    /// begins during an attempt does not take part, so that short commands need not wait.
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
                // If it fails, the store only changes more often.
                let _ = stay.await;
            }
            reply.await
        };
        self.world().until(deadline, reply).await.unwrap_or_else(|| Err(Error::unanswered()))
    }

    /// Returns the request that keeps the database in use for a while after this process, if the
    /// process cannot reach the first store. Otherwise the store would change with each command, if
    /// short ones run in turns on this host and on one that reaches the first store.
    // Safe: it can neither change the store nor end an access lease of a process.
    fn stay(&self) -> Option<AccessRequest> {
        let state = self.state();
        let heard = state.heard.as_ref().ok()?.as_ref()?;
        if heard.store == WhichStore::First || state.health.is_up() {
            return None;
        }
        // The number rises with the database's clock.
        let (number, wish) = (heard.now.as_nanos(), AccessWish::Renew { epoch: heard.epoch });
        Some(AccessRequest { client: NOBODY, ..self.access_request(number, wish) })
    }

    /// Sends the claims that waited for an access lease, or fails them with the reason why there is
    /// none.
    fn serve_waiting(&self, state: &mut State) {
        if self.moves_back(state, self.world().now()) {
            return;
        }
        for request in std::mem::take(&mut state.waiting) {
            let reply = match self.admit(state, &request) {
                Route::Stale => Some(Reply::Claim(Ok(ClaimReply::Stale))),
                Route::None => Some(request.refuse(self.why_not(state, self.world().now()))),
                // Send under the lock, so that the release of this claim is sent later.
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

    /// Returns the reason why the process may not use a store now.
    pub(super) fn why_not(&self, state: &State, now: Instant) -> Error {
        let (first, second) = (self.name(WhichStore::First), self.name(WhichStore::Second));
        let heard = match &state.heard {
            Err(error) => {
                let why = format!("{second} must say which store is in use, and does not answer");
                return Error::unavailable(why).caused_by(error.clone());
            }
            Ok(heard) => heard.as_ref(),
        };
        if let Some(heard) = heard.filter(|heard| self.names_another(heard)) {
            // An option may be a secret, such as the password of sentinels.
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
                "{second} has failed over, and says in {}s which store is in use",
                closed.as_secs() + 1
            );
            return Error::unavailable(why);
        }
        let others = heard.map_or(0, |heard| heard.others);
        let why = if state.lease.access(now).is_some() {
            format!(
                "{first} cannot be reached, and locks that this process holds there have not ended"
            )
        } else {
            format!("{first} cannot be reached from here, and {others} other clients use it")
        };
        Error::unavailable(why).caused_by(state.health.error())
    }

    fn name(&self, which: WhichStore) -> &str {
        let scheme = self.parts.first_name.split(':').next().unwrap_or_default();
        self.store(which).map_or(scheme, |store| store.capabilities().name)
    }

    /// True if other clients use another first store.
    fn names_another(&self, heard: &AccessReply) -> bool {
        heard.others > 0 && !heard.is_final() && heard.first != *self.parts.first_name
    }

    /// Learns which store is in use. Fails if other clients use another first store.
    pub(super) async fn check_others(&self) -> Result<(), Error> {
        let deadline = self.world().now() + PATIENCE;
        let look = self.access_request(0, AccessWish::Look);
        let database = self.second.get().expect("it was opened before");
        let mut heard = database.access(look, deadline).await?;
        if self.names_another(&heard) && !self.context.events.is_read_only() {
            // Those that named it may have ended, and only what they left is in the way.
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

    /// Gives up the access lease when the engine closes, so that other processes need not wait for
    /// its end.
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
            // After an error, the access lease ends by its time.
            let _ = self
                .ask_database(
                    &self.access_request(number, AccessWish::Leave),
                    self.world().now() + PATIENCE,
                )
                .await;
        }
    }
}

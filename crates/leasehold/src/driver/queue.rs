//! One step of a local queue: an input, the requests that follow, and the results for its tasks.

use super::acquire::LockSpec;
use super::hold::{self, ActiveHold, OnLost};
use super::timers::Planned;
use super::{Driver, callbacks, deadlines, shut_down};
use crate::engine::{DeliverAfter, Operation, Request, map_error};
use crate::error::Error;
use crate::observers::observer::{Observed, What};
use crate::outcome::{Failure, Released};
use crate::world::Unpoisoned;
use leasehold_core::{
    ClaimId, Event, Failed, Holder, Input, Instant, LocalQueue, QueueEvent, QueueOptions,
    ReleaseMode, Ticket, Timing, Verb,
};
use smallvec::SmallVec;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The tasks of this client that wait for or hold the same lock with the same options.
pub(crate) struct LockQueue {
    pub(super) spec: LockSpec,
    /// False for a non-blocking acquire.
    waits: bool,
    state: Mutex<QueueState>,
}

/// Each change of the state machine is one [`QueueStep`] under the queue's mutex.
pub(super) struct QueueState {
    pub(super) machine: LocalQueue<WaitingTask, Error>,
    /// The unfinished claims, oldest first.
    claims: Vec<Claim>,
    last_claim: Option<ClaimId>,
    /// The next tick on the driver thread, for all timers of the state machine.
    tick: Option<Planned>,
    /// The next tick on the deadline thread, for the expiry of the lease.
    alarm: Option<Planned>,
}

struct Claim {
    id: ClaimId,
    began: Instant,
    /// The hold of the task that currently uses this claim.
    hold: Option<Arc<ActiveHold>>,
    /// When four fifths of that task's `max_hold` have elapsed; `None` once this was reported.
    near_max_hold: Option<Instant>,
    /// True once it is counted in [`Driver::ending_claims`].
    ending: bool,
}

pub(super) struct WaitingTask {
    pub(super) verdict: oneshot::Sender<AcquireResult>,
    pub(super) since: Instant,
}

pub(super) type AcquireResult = Result<Arc<ActiveHold>, Failed<Error>>;

pub(super) struct QueueStep<'a> {
    driver: &'a Arc<Driver>,
    queue: &'a Arc<LockQueue>,
    pub(super) state: MutexGuard<'a, QueueState>,
    pub(super) now: Instant,
    /// True if a task of the calling thread's runtime awaits the store's reply.
    pub(super) awaited: bool,
    effects: Effects,
}

/// Work to do after the queue's mutex is unlocked. Wakers and callbacks are user code, and a
/// callback may own a guard of this queue.
#[derive(Default)]
struct Effects {
    verdicts: SmallVec<[(WaitingTask, AcquireResult); 1]>,
    changed: SmallVec<[Arc<ActiveHold>; 1]>,
    cancelled: Vec<CancellationToken>,
    /// Callbacks of holds that were not lost.
    unused: Vec<OnLost>,
}

impl LockQueue {
    pub(super) fn new(spec: LockSpec, waits: bool, timing: Timing) -> Arc<LockQueue> {
        let options = QueueOptions {
            want: spec.want,
            policy: spec.policy,
            timing,
            waits,
            full_ttl: spec.full_ttl,
        };
        let machine = LocalQueue::new(options);
        let state =
            QueueState { machine, claims: Vec::new(), last_claim: None, tick: None, alarm: None };
        Arc::new(LockQueue { spec, waits, state: Mutex::new(state) })
    }
}

impl Driver {
    /// Applies `action` to a queue, then sends the resulting requests and delivers the events.
    pub(super) fn step<T>(
        self: &Arc<Driver>,
        queue: &Arc<LockQueue>,
        act: impl FnOnce(&mut QueueStep<'_>) -> T,
    ) -> T {
        let deferred = DeliverAfter::new();
        let state = queue.state.locked();
        // Read under the lock, so that the machine's time never goes back.
        let now = self.world.now();
        let mut step = QueueStep {
            driver: self,
            queue,
            state,
            now,
            awaited: false,
            effects: Effects::default(),
        };
        let result = act(&mut step);
        step.run();
        let QueueStep { state, effects, .. } = step;
        drop(state);
        drop(deferred);
        effects.apply(self);
        result
    }
}

impl Effects {
    fn apply(self, driver: &Arc<Driver>) {
        drop(self.unused);
        self.cancelled.iter().for_each(CancellationToken::cancel);
        self.changed.iter().for_each(|hold| hold.wake_all());
        for (task, verdict) in self.verdicts {
            if let Err(Ok(hold)) = task.verdict.send(verdict) {
                // The task stopped waiting in the meantime.
                driver.give_back(&hold, false);
            }
        }
    }
}

impl QueueStep<'_> {
    /// Adds a task. `None` if the client was shut down.
    pub(super) fn join(
        &mut self,
        verdict: oneshot::Sender<AcquireResult>,
        give_up: Instant,
    ) -> Option<Ticket> {
        let now = self.now;
        let ticket = self.state.machine.join(now, WaitingTask { verdict, since: now }, give_up);
        self.awaited = self.state.machine.needs_claim();
        if self.awaited && !self.start_claim() {
            self.state.machine.leave(now, ticket);
            return None;
        }
        self.show_attempt(now, What::Attempt);
        Some(ticket)
    }

    /// Removes a task that stopped waiting.
    pub(super) fn leave(&mut self, ticket: Ticket) {
        if let Some(task) = self.state.machine.leave(self.now, ticket) {
            self.show_attempt(task.since, What::Failed(Failure::Cancelled));
        }
    }

    /// Returns true if the lock was handed off locally. `used` is false if the task never saw it.
    pub(super) fn give_back(&mut self, hold: &Arc<ActiveHold>, used: bool) -> bool {
        let mut state = hold.lock();
        state.end(self.now);
        let (may_hand_off, waited) = (state.may_hand_off, state.waited);
        let held = state.ended_at.unwrap_or(self.now).since(state.granted_at);
        drop(state);
        let LockSpec { resource, resumed, .. } = &self.queue.spec;
        if used && resumed.is_none() {
            self.driver.monitoring.usage.count(resource, held, waited, self.now);
        }
        if !may_hand_off {
            self.state.machine.handle(self.now, hold.claim, Input::Release);
            return false;
        }
        self.state.machine.give_back(self.now, hold.claim, used)
    }

    /// Releases every claim, for a shutdown.
    pub(super) fn release_all(&mut self) {
        let claims: Vec<ClaimId> = self.state.claims.iter().map(|claim| claim.id).collect();
        for hold in self.state.claims.iter().filter_map(|claim| claim.hold.as_ref()) {
            hold.lock().end(self.now);
            self.effects.changed.push(Arc::clone(hold));
        }
        for claim in claims {
            self.state.machine.handle(self.now, claim, Input::Release);
        }
    }

    /// Returns the latest time at which a pending release can still start its cooldown.
    pub(super) fn cooldown_due(&self) -> Option<Instant> {
        let QueueState { machine, claims, .. } = &*self.state;
        claims.iter().filter_map(|claim| machine.claim(claim.id)?.cooldown_due()).max()
    }

    /// Executes the machine's requests and events until there are none left.
    fn run(&mut self) {
        loop {
            if self.state.machine.needs_claim() {
                if !self.start_claim() {
                    self.state.machine.end_waits(self.now, &Failed::Error(shut_down()));
                }
            } else if let Some((claim, request)) = self.state.machine.poll_request(self.now) {
                self.send(claim, request);
            } else if let Some(event) = self.state.machine.poll_event() {
                self.tell(event);
            } else {
                break;
            }
        }
        self.publish();
        self.plan();
    }

    /// False if the client was shut down.
    fn start_claim(&mut self) -> bool {
        let new = || ClaimId::new(self.driver.client, self.driver.world.random());
        let (id, now) = (self.queue.spec.resumed.map_or_else(new, |it| it.claim), self.now);
        if !self.driver.enlist(id, self.queue) {
            return false;
        }
        if let Some(label) = &self.queue.spec.label {
            self.driver.labels.insert(&self.queue.spec.resource, id, Arc::clone(label));
        }
        self.state.claims.push(Claim {
            id,
            began: now,
            hold: None,
            near_max_hold: None,
            ending: false,
        });
        self.state.last_claim = Some(id);
        self.state.machine.start_claim(now, id, self.driver.world.random());
        true
    }

    fn send(&mut self, claim: ClaimId, request: leasehold_core::Request) {
        let Some(terms) = self.state.machine.claim(claim).map(Holder::terms) else { return };
        let LockSpec { resource, want, policy, resumed, .. } = &self.queue.spec;
        if let Some(reply) = resumed.and_then(|it| it.answer(request.verb, self.now)) {
            return self.state.machine.handle(self.now, claim, Input::Reply(request.no, reply));
        }
        let operation = match request.verb {
            Verb::Claim(ask) => Operation::Claim(ask),
            Verb::Renew { detached, tokens } => {
                Operation::Renew { detached: resumed.map_or(detached, |it| it.is_detached), tokens }
            }
            Verb::Release { keep } => Operation::Release(ReleaseMode::Own { keep }),
        };
        let is_renewal = matches!(operation, Operation::Renew { .. });
        let reply = self.driver.engine.send(Request {
            resource: resource.clone(),
            claim,
            number: request.no,
            // Renew a partial hold by its count, since a store treats it as exclusive once the
            // capacity has temporarily shrunk. An exclusive hold may have been downgraded or
            // resized.
            want: if is_renewal && want.is_exclusive() { self.driver.as_held() } else { *want },
            terms,
            durability: policy.durability,
            operation,
            awaited: self.awaited && !is_renewal,
            deadline: request.io_deadline,
        });
        if let Some(reply) = reply {
            self.now = self.driver.world.now();
            self.state.machine.handle(
                self.now,
                claim,
                Input::Reply(request.no, map_error(reply, |error| error.about(resource))),
            );
        }
    }

    fn tell(&mut self, event: QueueEvent<WaitingTask, Error>) {
        match event {
            QueueEvent::Granted { task, claim, token } => {
                let hold = ActiveHold::new(self.queue, (claim, token), self.now);
                let waited = self.now.since(task.since);
                hold.lock().waited = waited;
                self.set_hold(claim, Some(Arc::clone(&hold)));
                self.show(claim, (waited, None), What::Granted(token));
                self.effects.verdicts.push((task, Ok(hold)));
            }
            QueueEvent::Failed { task, why } => {
                // Observers see a shutdown as a cancellation, not as a store failure.
                let shut = self.driver.shut.load(Ordering::Relaxed);
                let seen =
                    if shut { Failure::Cancelled } else { hold::failure(&why, self.queue.waits) };
                self.show_attempt(task.since, What::Failed(seen));
                self.effects.verdicts.push((task, Err(why)));
            }
            QueueEvent::PassedOn(claim) => {
                self.show_claim(claim, What::Released(Ok(Released::Released)));
                if let Some(hold) = self.set_hold(claim, None) {
                    hold.set_deadline(None);
                    self.effects.unused.append(&mut hold.lock().on_lost);
                }
            }
            QueueEvent::Claim(claim, Event::Done) => self.claim_is_over(claim),
            QueueEvent::Claim(claim, event) => self.tell_of_claim(claim, &event),
        }
    }

    /// Returns the previous hold.
    fn set_hold(
        &mut self,
        claim: ClaimId,
        hold: Option<Arc<ActiveHold>>,
    ) -> Option<Arc<ActiveHold>> {
        let known = self.state.claims.iter_mut().find(|known| known.id == claim)?;
        let max_hold = self.queue.spec.policy.max_hold.filter(|_| hold.is_some());
        known.near_max_hold = max_hold.map(|max_hold| self.now + (max_hold - max_hold / 5));
        std::mem::replace(&mut known.hold, hold)
    }

    fn tell_of_claim(&mut self, claim: ClaimId, event: &Event<Error>) {
        let hold = self
            .state
            .claims
            .iter()
            .find(|known| known.id == claim)
            .and_then(|known| known.hold.clone());
        if let Some(hold) = hold {
            if matches!(event, Event::Lost(_)) {
                hold.set_deadline(None);
            }
            let mut state = hold.lock();
            state.note(event, self.now);
            if let Event::Lost(why) = *event {
                self.effects.cancelled.extend(state.cancellation.clone());
                for on_lost in state.on_lost.drain(..) {
                    callbacks::run_later(Box::new(move || on_lost(why)));
                }
            }
            drop(state);
            self.effects.changed.push(hold);
        }
        if let Some(what) = hold::seen(event) {
            self.show_claim(claim, what);
        }
    }

    fn claim_is_over(&mut self, id: ClaimId) {
        let Some(at) = self.state.claims.iter().position(|claim| claim.id == id) else { return };
        let claim = self.state.claims.remove(at);
        if let Some(hold) = claim.hold {
            hold.set_deadline(None);
            let mut state = hold.lock();
            state.done = true;
            self.effects.unused.append(&mut state.on_lost);
            drop(state);
            self.effects.changed.push(hold);
        }
        if self.queue.spec.label.is_some() {
            self.driver.labels.remove(&self.queue.spec.resource, id);
        }
        self.driver.forget(id, claim.ending);
    }

    pub(super) fn show_claim(&self, id: ClaimId, what: What) {
        let Some(claim) = self.state.claims.iter().find(|claim| claim.id == id) else { return };
        match &claim.hold {
            Some(hold) => self.show_hold(hold, what),
            None => self.show(id, (self.now.since(claim.began), None), what),
        }
    }

    fn show_hold(&self, hold: &ActiveHold, what: What) {
        if self.driver.observers.is_empty() {
            return;
        }
        let seen = hold.lock().show(what, self.now);
        if let Some((held_for, took, what)) = seen {
            self.show(hold.claim, (held_for, took), what);
        }
    }

    fn show_attempt(&self, since: Instant, what: What) {
        if let Some(claim) = self.state.last_claim {
            self.show(claim, (self.now.since(since), None), what);
        }
    }

    fn show(&self, claim: ClaimId, (after, took): (Duration, Option<Duration>), what: What) {
        if !self.driver.observers.is_empty() {
            let resource = self.queue.spec.resource.clone();
            self.driver.observers.show(Observed { resource, claim, after, took, what });
        }
    }

    /// Updates the deadline of each hold, and counts the claims that are ending.
    fn publish(&mut self) {
        let QueueState { machine, claims, .. } = &mut *self.state;
        let mut near_max_hold = None;
        // Skip released claims: they do not change, and an outage can leave thousands of them.
        for claim in claims.iter_mut().filter(|claim| !claim.ending) {
            let Some(holder) = machine.claim(claim.id) else { continue };
            if holder.is_ending() {
                claim.ending = true;
                self.driver.ending.fetch_add(1, Ordering::Relaxed);
            }
            if let Some(hold) = &claim.hold {
                hold.set_deadline(holder.deadline());
            }
            claim.near_max_hold = claim.near_max_hold.filter(|_| holder.deadline().is_some());
            if claim.near_max_hold.take_if(|at| *at <= self.now).is_some() {
                near_max_hold = Some(claim.id);
            }
        }
        if let Some(claim) = near_max_hold {
            self.show_claim(claim, What::NearMaxHold);
        }
    }

    /// Schedules the next tick on the driver thread and on the deadline thread.
    fn plan(&mut self) {
        let (driver, now, state) = (self.driver, self.now, &mut *self.state);
        let near_max_hold = state.claims.iter().filter_map(|claim| claim.near_max_hold);
        let wake = state.machine.poll_wake().into_iter().chain(near_max_hold).min();
        // Keep a timer that is too early: one extra tick is cheaper than moving it at every step.
        if state
            .tick
            .is_some_and(|planned| planned.at <= now || wake.is_none_or(|wake| wake < planned.at))
        {
            state.tick.take().into_iter().for_each(|planned| driver.timers.forget(planned));
        }
        if let (Some(wake), None) = (wake, state.tick) {
            let due = Arc::downgrade(self.queue);
            state.tick =
                Some(driver.timers.plan(wake, due, |_| driver.timers_changed.notify_one()));
        }
        let deadline =
            state.claims.iter().filter_map(|claim| claim.hold.as_ref()?.deadline()).min();
        // Move this timer at each renewal: waking the deadline thread costs ten times as much.
        let is_settled = deadline.is_some() || state.claims.is_empty();
        if is_settled && state.alarm.map(|planned| planned.at) != deadline {
            state.alarm.take().into_iter().for_each(|planned| deadlines::forget(planned, driver));
            state.alarm = deadline.map(|deadline| deadlines::plan(deadline, driver, self.queue));
        }
    }
}

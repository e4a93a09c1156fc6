//! The tasks of one process that wait for the same lock, as a pure state machine.
//!
//! They share one claim in the store, which this machine owns. The store grants the lock to that
//! claim. Then the tasks pass the lock on in memory, in the order in which they came, and give it
//! back to the store.
//!
//! ```text
//!        join             granted: the first task has it          released, and a task waits here
//!  Idle ──────▶ Waiting ────────────────────────────────▶ Held ─────────────────────────────────▶ Waiting
//!   ▲              │ failed, or no task waits any more     │ released, and no task waits, or the tenure is over
//!   └──────────────┴───────────────────────────────────────┘
//! ```
//!
//! A **tenure** is the time from the store's grant to the release there. As soon as another claim
//! may wait in the store, a tenure has a limit, so that processes take turns as tasks do: a claim
//! waits for at most one tenure of each claim before it. That is [`TENURE`], and the hold in
//! progress.
//!
//! To use it, call a method for each thing that happens. Then repeat until all three have nothing
//! left: [`LocalQueue::needs_claim`], [`LocalQueue::poll_request`] and [`LocalQueue::poll_event`].
//! Come back with [`LocalQueue::tick`] at [`LocalQueue::poll_wake`].
//!
//! Laws, for any order of events:
//! - one claim at a time asks for the lock, and none while no task waits;
//! - the lock goes to the task that has waited longest; each task is notified once, and not after
//!   it left;
//! - only the task that has the lock can pass it on, and not beyond the end of the tenure.

mod line;
#[cfg(test)]
mod tests;

use crate::claim::{ClaimId, Want};
use crate::holder::{self, Failed, Holder, Input, LostWhy, Request, RequestError, Start, Wait};
use crate::lease::Timing;
use crate::policy::HoldPolicy;
use crate::request::Blocker;
use crate::time::Instant;
use crate::token::Token;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;
use line::Line;
pub use line::Ticket;

/// How long a tenure lasts once another claim may wait in the store. The hold in progress then is
/// not cut short.
const TENURE: Duration = Duration::from_millis(50);

/// How often a lock is passed on in one tenure, at most, once that time is over.
const HAND_OFFS: u32 = 16;

/// The options that all tasks of one queue share.
#[derive(Clone, Copy, Debug)]
pub struct QueueOptions {
    /// How many permits.
    pub want: Want,
    /// How they hold the lock.
    pub policy: HoldPolicy,
    /// How deadlines are computed.
    pub timing: Timing,
    /// False if the store is asked exactly once, and the claim never waits there.
    pub waits: bool,
    /// True if a task gets the lock only once the full TTL is in force.
    pub full_ttl: bool,
}

/// An event that a queue emits.
#[derive(Debug)]
pub enum QueueEvent<T, E> {
    /// This task holds the lock.
    Granted {
        /// The task.
        task: T,
        /// The claim by which it holds.
        claim: ClaimId,
        /// Its fencing token.
        token: Token,
    },
    /// This task won't get the lock.
    Failed {
        /// The task.
        task: T,
        /// The reason.
        why: Failed<E>,
    },
    /// An event of one claim; never [`holder::Event::Granted`] or [`holder::Event::Failed`].
    Claim(ClaimId, holder::Event<E>),
    /// The task that had the lock by this claim gave it back, and the next task gets it.
    PassedOn(ClaimId),
}

/// The tasks of one process that wait for the same lock, and the claim that they share. The
/// module's text says how to use it.
#[derive(Debug)]
pub struct LocalQueue<T, E> {
    options: QueueOptions,
    line: Line<T>,
    stage: Stage,
    /// The shared claim, and earlier ones that the store may still know.
    claims: Vec<Holder<E>>,
    /// How many claims in a row were granted too late.
    late_grants: u32,
    /// True if the last claim held the lock, and the store still answered at its end.
    held_before: bool,
    events: VecDeque<QueueEvent<T, E>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No task waits or holds.
    Idle,
    /// Tasks wait, and need a new claim.
    NeedsClaim,
    /// This claim asks the store, or its hold is being passed on. The next grant is for the first
    /// task.
    Waiting(ClaimId, Option<Tenure>),
    /// A task holds by this claim.
    Held(ClaimId, Tenure),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Tenure {
    began: Instant,
    hand_offs: u32,
    /// When the task that holds now got the lock.
    held_since: Instant,
}

impl<T, E: RequestError> LocalQueue<T, E> {
    /// A queue without tasks.
    pub fn new(options: QueueOptions) -> LocalQueue<T, E> {
        LocalQueue {
            options,
            line: Line::default(),
            stage: Stage::Idle,
            // A holder is large, and most queues never have a second one.
            claims: Vec::with_capacity(1),
            late_grants: 0,
            held_before: false,
            events: VecDeque::new(),
        }
    }

    /// Adds a task, which waits until `give_up` at most.
    pub fn join(&mut self, now: Instant, task: T, give_up: Instant) -> Ticket {
        let first = self.line.is_empty();
        let ticket = self.line.push(task, give_up);
        match self.stage {
            Stage::Idle => self.stage = Stage::NeedsClaim,
            Stage::Held(..) if first => self.prepare_hand_off(now),
            _ => {}
        }
        ticket
    }

    /// Removes a task that stops waiting. `None` if it was already notified of its result.
    pub fn leave(&mut self, now: Instant, ticket: Ticket) -> Option<T> {
        let task = self.line.remove(ticket);
        self.withdraw_if_unwanted(now);
        task
    }

    /// Ends every wait, for this reason.
    pub fn end_waits(&mut self, now: Instant, why: &Failed<E>) {
        while let Some(task) = self.line.pop() {
            self.events.push_back(QueueEvent::Failed { task, why: why.clone() });
        }
        self.withdraw_if_unwanted(now);
    }

    /// True if tasks wait and no claim asks for them: call [`LocalQueue::start_claim`].
    pub fn needs_claim(&self) -> bool {
        self.stage == Stage::NeedsClaim
    }

    /// Starts the claim that the waiting tasks share. Its id was never used before; `seed` is for
    /// its jitter.
    pub fn start_claim(&mut self, now: Instant, claim: ClaimId, seed: u64) {
        let QueueOptions { want, policy, timing, waits, full_ttl } = self.options;
        let start = Start {
            claim,
            want,
            policy,
            timing,
            wait: if waits { Wait::Until(Instant::FAR) } else { Wait::Once },
            full_ttl,
            // One task alone would waste them.
            spare: if self.line.len() > 1 { HAND_OFFS } else { 0 },
            pause: pause_after(self.late_grants),
            seed,
        };
        self.claims.push(Holder::new(start, now));
        self.stage = Stage::Waiting(claim, None);
    }

    /// The claim with this id, unless it is over.
    pub fn claim(&self, claim: ClaimId) -> Option<&Holder<E>> {
        self.claims.iter().find(|holder| holder.claim() == claim)
    }

    /// Passes an input to one of the claims.
    pub fn handle(&mut self, now: Instant, claim: ClaimId, input: Input<E>) {
        let Some(at) = self.claims.iter().position(|holder| holder.claim() == claim) else {
            return;
        };
        self.claims[at].handle(now, input);
        self.follow(now, at);
    }

    /// The task that holds by this claim gives the lock back. `used` is false if the task never
    /// learnt that it holds.
    ///
    /// True if the lock was passed on to the next task, so that there is no answer of the store to
    /// wait for.
    pub fn give_back(&mut self, now: Instant, claim: ClaimId, used: bool) -> bool {
        self.handle(now, claim, Input::Tick);
        if let Some(tenure) = self.next_in_tenure(now, claim, used) {
            self.stage = Stage::Waiting(claim, Some(tenure));
            self.events.push_back(QueueEvent::PassedOn(claim));
            self.handle(now, claim, Input::HandOn);
            return true;
        }
        self.handle(now, claim, if used { Input::Release } else { Input::Cancel });
        false
    }

    /// Replaces `min_hold` for the task that holds by this claim: its release keeps the lock in
    /// cooldown until `end`.
    pub fn keep_until(&mut self, claim: ClaimId, end: Instant) {
        if let Some(holder) = self.claims.iter_mut().find(|holder| holder.claim() == claim) {
            holder.keep_until(end);
        }
    }

    /// Time has passed: ends the waits that are over, and moves each claim.
    pub fn tick(&mut self, now: Instant) {
        if self.line.next_give_up().is_some_and(|at| at <= now) {
            let why = self.obstacle();
            while let Some(task) = self.line.take_late(now) {
                self.events.push_back(QueueEvent::Failed { task, why: why.clone() });
            }
            self.withdraw_if_unwanted(now);
        }
        // From the last on, since a claim that is over is removed.
        for at in (0..self.claims.len()).rev() {
            self.claims[at].handle(now, Input::Tick);
            self.follow(now, at);
        }
    }

    /// The next request to send now, and the claim that sends it.
    pub fn poll_request(&mut self, now: Instant) -> Option<(ClaimId, Request)> {
        self.claims.iter_mut().find_map(|holder| Some((holder.claim(), holder.poll_request(now)?)))
    }

    /// The next event, if any.
    pub fn poll_event(&mut self) -> Option<QueueEvent<T, E>> {
        self.events.pop_front()
    }

    /// When to call [`LocalQueue::tick`], if nothing else happens before.
    pub fn poll_wake(&self) -> Option<Instant> {
        self.claims.iter().filter_map(Holder::poll_wake).chain(self.line.next_give_up()).min()
    }

    /// Processes the events of the claim at index `at`, and removes the claim once it is over.
    fn follow(&mut self, now: Instant, at: usize) {
        let claim = self.claims[at].claim();
        let (mut granted, mut failed, mut silent) = (None, None, false);
        while let Some(event) = self.claims[at].poll_event() {
            match event {
                holder::Event::Granted(token) => granted = Some(token),
                holder::Event::Failed(why) => failed = Some(why),
                event => {
                    silent |= matches!(event, holder::Event::Lost(LostWhy::Expired));
                    self.events.push_back(QueueEvent::Claim(claim, event));
                }
            }
        }
        let is_open = self.claims[at].is_open();
        if self.claims[at].is_done() {
            self.claims.remove(at);
        }
        if self.stage.claim() != Some(claim) {
            return;
        }
        if !is_open {
            self.claim_is_over(now, failed, silent);
        } else if let Some(token) = granted {
            self.grant(now, claim, token);
        }
    }

    fn grant(&mut self, now: Instant, claim: ClaimId, token: Token) {
        let Some(task) = self.line.pop() else { return self.withdraw_if_unwanted(now) };
        let tenure = match self.stage {
            Stage::Waiting(_, Some(tenure)) => Tenure { held_since: now, ..tenure },
            _ => Tenure { began: now, hand_offs: 0, held_since: now },
        };
        self.stage = Stage::Held(claim, tenure);
        self.late_grants = 0;
        self.events.push_back(QueueEvent::Granted { task, claim, token });
        self.prepare_hand_off(now);
    }

    /// The shared claim can't be granted or passed on any more. The tasks that still wait need
    /// another one.
    fn claim_is_over(&mut self, now: Instant, failed: Option<Failed<E>>, silent: bool) {
        self.held_before = matches!(self.stage, Stage::Held(..)) && !silent;
        self.stage = Stage::NeedsClaim;
        match failed {
            Some(Failed::GrantTooLate) if self.options.waits => self.late_grants += 1,
            Some(why) => self.end_waits(now, &why),
            None => {}
        }
        self.withdraw_if_unwanted(now);
    }

    fn withdraw_if_unwanted(&mut self, now: Instant) {
        if !self.line.is_empty() {
            return;
        }
        match self.stage {
            Stage::Waiting(claim, _) => self.handle(now, claim, Input::Cancel),
            Stage::NeedsClaim => {
                (self.stage, self.late_grants, self.held_before) = (Stage::Idle, 0, false)
            }
            Stage::Idle | Stage::Held(..) => {}
        }
    }

    /// Renews the hold ahead of time if it can't be passed on as it is: it lacks tokens, or recent
    /// news of other claims.
    fn prepare_hand_off(&mut self, now: Instant) {
        let Stage::Held(claim, tenure) = self.stage else { return };
        let left = HAND_OFFS.saturating_sub(tenure.hand_offs);
        if !self.line.is_empty()
            && self.claim(claim).is_some_and(|holder| holder.needs_refresh(now, left))
        {
            self.handle(now, claim, Input::Refresh);
        }
    }

    /// The tenure as it goes on with the next task; `None` if the lock goes back to the store.
    fn next_in_tenure(&self, now: Instant, claim: ClaimId, used: bool) -> Option<Tenure> {
        let Stage::Held(shared, tenure) = self.stage else { return None };
        if shared != claim || self.line.is_empty() {
            return None;
        }
        let by_policy = tenure.held_since + self.options.policy.min_hold;
        let others_are_kept_out =
            used && now < self.claim(claim)?.kept_until().unwrap_or(by_policy);
        let tenure = Tenure { hand_offs: tenure.hand_offs + 1, ..tenure };
        let is_over = others_are_kept_out || tenure.is_over(now, self.claim(claim)?.alone_at());
        (!is_over).then_some(tenure)
    }

    /// Why the waiting tasks don't hold the lock.
    fn obstacle(&self) -> Failed<E> {
        let holder = self.stage.claim().and_then(|claim| self.claim(claim));
        if let Some(why) = holder.and_then(Holder::obstacle) {
            return why;
        }
        match holder {
            // Until the store answers, assume that other claims still hold.
            Some(holder) if holder.shows_contention() || self.held_before => {
                Failed::Held(Blocker { by: Some(holder.claim()), lease_left: None })
            }
            _ => Failed::Error(E::unanswered()),
        }
    }
}

impl Stage {
    fn claim(self) -> Option<ClaimId> {
        match self {
            Stage::Waiting(claim, _) | Stage::Held(claim, _) => Some(claim),
            Stage::Idle | Stage::NeedsClaim => None,
        }
    }
}

impl Tenure {
    /// `alone_at` is when the store last said that no other claim waits. One that came since then
    /// waits for as long as that answer may be old, at most.
    fn is_over(self, now: Instant, alone_at: Option<Instant>) -> bool {
        let used_up = self.hand_offs > HAND_OFFS || now.since(self.began) >= TENURE;
        used_up && alone_at.is_none_or(|at| now.since(at) >= TENURE)
    }
}

/// How long a claim waits before its first request, so that a store whose grants all come too late
/// is not asked in a hot loop.
fn pause_after(late_grants: u32) -> Duration {
    match late_grants {
        0 | 1 => Duration::ZERO,
        more => Duration::from_millis(25) * (1 << more.min(6)),
    }
}

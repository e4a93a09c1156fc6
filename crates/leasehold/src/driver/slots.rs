//! How the claims of a queue take, await and free their slots in the client's window.
//!
//! A claim has at most one slot, and keeps it until the reply to its latest request. So a request
//! that has timed out keeps its slot for as long as the engine awaits it, and the withdrawal of an
//! unanswered claim needs no second one.

use super::Driver;
use super::queue::{ClaimEntry, LockQueue, QueueMode, QueueState, QueueStep};
use crate::engine::{Parked, Reply, is_success};
use crate::error::Error;
use crate::observers::observer::EventKind;
use crate::runtime::CallerRuntime;
use leasehold_core::window::{Position, RequestTimes, SlotRequest, Urgency, Window};
use leasehold_core::{ClaimId, Failed, Holder, Input, Instant, ReqNo, Request, RequestError};
use rustc_hash::FxBuildHasher;
use std::hash::BuildHasher;

/// A claim's relation to the window.
pub(super) struct ClaimSlot {
    state: SlotState,
    /// When the acquire began for which the claim was started, or when its lock was last blocked.
    began_at: Instant,
    /// True once a request has waited behind other writers of its lock.
    was_blocked: bool,
    /// The latest request, until its reply.
    unanswered: Option<(ReqNo, RequestTimes)>,
}

enum SlotState {
    Unneeded,
    Awaited(SlotWait),
    Taken { shard: u64 },
}

struct SlotWait {
    shard: u64,
    position: Position,
    urgency: Urgency,
    /// The deadline of its tasks, if that was too near when its turn came.
    deferred_for: Option<Instant>,
    /// The runtime whose task awaits the reply, and whose connection the request may therefore use.
    caller: Option<CallerRuntime>,
    /// When a non-blocking acquire fails, unless the store answers other claims until then.
    give_up_at: Option<Instant>,
}

impl ClaimSlot {
    pub(super) fn new(began_at: Instant) -> ClaimSlot {
        ClaimSlot {
            state: SlotState::Unneeded,
            began_at,
            was_blocked: false,
            unanswered: None,
        }
    }

    /// When the queue needs a tick for this slot.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        match &self.state {
            SlotState::Awaited(wait) => wait.give_up_at,
            _ => None,
        }
    }
}

/// What decides whether and when the claims of a queue get their slots.
struct SlotDemand<'a> {
    driver: &'a Driver,
    queue: &'a LockQueue,
    now: Instant,
    /// See [`QueueStep::awaited`].
    awaited: bool,
    /// When the first and the last of the queue's tasks time out.
    next_deadline: Instant,
    last_deadline: Instant,
}

impl SlotDemand<'_> {
    /// True if the claim has a slot for this request. Otherwise it waits for one.
    fn take_slot(&self, claim: ClaimId, slot: &mut ClaimSlot, kind: SlotRequest) -> bool {
        let deadline = self.deadline_of(slot, kind);
        let needs_position = match &mut slot.state {
            SlotState::Unneeded => true,
            SlotState::Taken { .. } => false,
            SlotState::Awaited(wait) => !self.keep_waiting(wait, kind, deadline),
        };

        if needs_position {
            slot.state = self.take_or_enqueue(claim, slot, kind);
        }
        matches!(slot.state, SlotState::Taken { .. })
    }

    /// A non-blocking acquire is due at once. So is a withdrawal, whose claim may block other clients.
    fn deadline_of(&self, slot: &ClaimSlot, kind: SlotRequest) -> Instant {
        if slot.was_blocked {
            return Instant::FAR;
        }
        if kind == SlotRequest::Withdrawal || self.queue.mode == QueueMode::Once {
            return slot.began_at;
        }
        self.next_deadline
    }

    /// Adapts a wait to the tasks that have joined or left. False if it has to start again.
    fn keep_waiting(&self, wait: &mut SlotWait, kind: SlotRequest, deadline: Instant) -> bool {
        let windows = &self.driver.windows;

        // A deferred claim regains its position to withdraw, or for a task with more time.
        if let Some(old_deadline) = wait.deferred_for
            && (kind == SlotRequest::Withdrawal || old_deadline < self.last_deadline)
        {
            windows.with(wait.shard, self.now, |slots| {
                slots.window.cancel(wait.position)
            });
            return false;
        }

        if deadline != wait.urgency.deadline {
            wait.urgency.deadline = deadline;
            windows.with(wait.shard, self.now, |slots| {
                slots.window.set_urgency(wait.position, wait.urgency)
            });
        }
        true
    }

    fn take_or_enqueue(&self, claim: ClaimId, slot: &ClaimSlot, kind: SlotRequest) -> SlotState {
        let spec = &self.queue.spec;
        let shard = self.driver.engine.shard_of(&spec.resource);

        self.driver.windows.with(shard, self.now, |slots| {
            if slots.try_take(self.now) {
                return SlotState::Taken { shard };
            }

            let urgency = Urgency {
                deadline: self.deadline_of(slot, kind),
                lock: FxBuildHasher.hash_one(&spec.resource),
            };
            let position = slots.window.enqueue(claim, slot.began_at);
            slots.window.set_urgency(position, urgency);

            let is_non_blocking = kind == SlotRequest::Claim && self.queue.mode != QueueMode::Wait;
            SlotState::Awaited(SlotWait {
                shard,
                position,
                urgency,
                deferred_for: None,
                caller: if self.awaited {
                    CallerRuntime::current()
                } else {
                    None
                },
                give_up_at: is_non_blocking.then(|| self.now + spec.policy.heartbeat_interval()),
            })
        })
    }
}

impl QueueStep<'_> {
    /// Returns the next request that has a slot or needs none. The others start to wait for one.
    pub(super) fn poll_request(&mut self) -> Option<(ClaimId, Request)> {
        let now = self.now;
        let QueueState {
            machine, claims, ..
        } = &mut *self.state;

        let demand = SlotDemand {
            driver: self.driver,
            queue: self.queue,
            now,
            awaited: self.awaited,
            next_deadline: machine.next_deadline(),
            last_deadline: machine.last_deadline(),
        };
        // The claim of a resumed hold never reaches the store.
        let is_resumed = self.queue.spec.resumed.is_some();
        let take_slot = |claim, kind| {
            is_resumed
                || slot_of(claims, claim).is_none_or(|slot| demand.take_slot(claim, slot, kind))
        };
        let (claim, request) = machine.poll_request_with_slot(now, take_slot)?;

        if let Some(slot) = slot_of(claims, claim) {
            let times = RequestTimes {
                sent_at: now,
                timeout: request.io_deadline.since(now),
            };
            slot.unanswered = Some((request.no, times));
        }
        Some((claim, request))
    }

    /// Gives a waiting claim the slot that the window has taken for it. False if it has no use for it.
    pub(super) fn offer_slot(&mut self, claim: ClaimId) -> bool {
        // A task whose timeout is over must leave first, even if its timer is late.
        self.state.machine.tick(self.now);

        let QueueState {
            machine, claims, ..
        } = &mut *self.state;
        let Some(slot) = slot_of(claims, claim) else {
            return false;
        };
        let SlotState::Awaited(wait) = &mut slot.state else {
            return false;
        };
        let deadline = machine.last_deadline();
        let waited = self.now.since(slot.began_at);
        let windows = &self.driver.windows;
        let is_short_of_time = wait.deferred_for.is_none()
            && windows.with(wait.shard, self.now, |slots| {
                slots
                    .window
                    .is_short_of_time(waited, deadline.since(self.now))
            });

        match machine.claim(claim).and_then(Holder::awaited_slot) {
            // A pushed grant or a late reply has made the request unnecessary.
            None => slot.state = SlotState::Unneeded,
            Some(SlotRequest::Claim) if is_short_of_time => {
                wait.deferred_for = Some(deadline);
                windows.with(wait.shard, self.now, |slots| {
                    slots.window.defer(claim, wait.position)
                });
            }
            Some(_) => {
                let caller = wait.caller.take();
                slot.state = SlotState::Taken { shard: wait.shard };
                self.send_for(caller.as_ref());
                return true;
            }
        }
        false
    }

    /// Sends an admitted claim as its task would have. Each reply admits the next claims, so a flood
    /// that moved to the driver's connection would stay there, ahead of the renewals.
    fn send_for(&mut self, caller: Option<&CallerRuntime>) {
        let _context = caller.and_then(CallerRuntime::enter);
        self.awaited = caller.is_some_and(CallerRuntime::is_current);
        self.run();
    }

    /// Tells the window about a reply, and frees the claim's slot if that was its latest request.
    pub(super) fn record_reply(&mut self, claim: ClaimId, number: ReqNo, reply: &Reply) {
        let now = self.now;
        let Some(slot) = slot_of(&mut self.state.claims, claim) else {
            return;
        };
        let Some((_, times)) = slot.unanswered.take_if(|(latest, _)| *latest == number) else {
            if let SlotState::Taken { shard } = slot.state
                && is_success(reply)
            {
                let windows = &self.driver.windows;
                windows.with(shard, now, |slots| slots.window.on_success(now));
            }
            return;
        };

        if matches!(slot.state, SlotState::Taken { .. }) {
            self.free_slot(claim, |window| {
                window.on_reply(now, times, is_success(reply))
            });
        } else if matches!(reply, Reply::Renew(_)) {
            let shard = self.driver.engine.shard_of(&self.queue.spec.resource);
            let windows = &self.driver.windows;
            windows.with(shard, now, |slots| {
                slots.window.on_renewal_reply(now, times)
            });
        }
    }

    /// Frees the slot of a claim whose reply now waits for something other than the store's capacity.
    pub(super) fn on_parked(&mut self, claim: ClaimId, reason: Parked) {
        let now = self.now;
        if reason == Parked::UntilDurable {
            self.state.machine.handle(now, claim, Input::Confirming);
        }

        let Some(slot) = slot_of(&mut self.state.claims, claim) else {
            return;
        };

        // A retry usually goes before new work. But a row can stay blocked for any time, and the
        // retries for many such rows would then take every slot.
        if reason == Parked::BehindWriters {
            slot.began_at = now;
            slot.was_blocked = true;
        }

        let Some((_, times)) = slot.unanswered.take() else {
            return;
        };

        self.free_slot(claim, |window| {
            if reason == Parked::UntilDurable {
                window.on_reply(now, times, true);
            }
        });
    }

    /// Removes a finished claim from the window.
    pub(super) fn leave_window(&mut self, claim: ClaimId) {
        if let Some(slot) = slot_of(&mut self.state.claims, claim)
            && let SlotState::Awaited(wait) = &slot.state
        {
            let windows = &self.driver.windows;
            windows.with(wait.shard, self.now, |slots| {
                slots.window.cancel(wait.position)
            });
        }
        self.free_slot(claim, |_| {});
    }

    /// Frees the claim's slot, if it has one. `adapt` first gets the window.
    fn free_slot(&mut self, claim: ClaimId, adapt: impl FnOnce(&mut Window)) {
        let Some(slot) = slot_of(&mut self.state.claims, claim) else {
            return;
        };
        let SlotState::Taken { shard } = slot.state else {
            return;
        };
        slot.state = SlotState::Unneeded;

        let must_admit = self.driver.windows.with(shard, self.now, |slots| {
            adapt(&mut slots.window);
            slots.free()
        });
        if must_admit {
            self.effects.shards_to_admit.push(shard);
        }
    }

    /// Fails a non-blocking acquire whose store has answered no claim for a request's timeout. It
    /// has no timeout of its own, and would wait until all claims ahead of it have timed out.
    pub(super) fn fail_if_store_is_silent(&mut self) {
        let now = self.now;
        let Some(entry) = self.state.claims.last_mut() else {
            return;
        };
        let SlotState::Awaited(wait) = &mut entry.slot.state else {
            return;
        };
        if wait.give_up_at.take_if(|at| *at <= now).is_none() {
            return;
        }

        let windows = &self.driver.windows;
        let succeeded_at = windows.with(wait.shard, now, |slots| slots.window.succeeded_at());
        let give_up_at = succeeded_at + self.queue.spec.policy.heartbeat_interval();
        if now < give_up_at {
            wait.give_up_at = Some(give_up_at);
        } else {
            self.fail_if_without_slot();
        }
    }

    /// Fails the tasks whose claim waits for a slot.
    pub(super) fn fail_if_without_slot(&mut self) {
        if self.state.machine.tasks_without_slot() > 0 {
            let overloaded = Failed::Error(Error::overloaded());
            self.state.machine.end_waits(self.now, &overloaded);
        }
    }

    /// Tells the observers of each task that has started or stopped waiting for a slot.
    pub(super) fn report_slot_waits(&mut self) {
        let current = self.state.machine.tasks_without_slot();
        let reported = std::mem::replace(&mut self.state.tasks_without_slot, current);

        for _ in reported..current {
            self.report_attempt(self.now, EventKind::SlotWaitStarted);
        }
        for _ in current..reported {
            self.report_attempt(self.now, EventKind::SlotWaitEnded);
        }
    }
}

fn slot_of(claims: &mut [ClaimEntry], claim: ClaimId) -> Option<&mut ClaimSlot> {
    let entry = claims.iter_mut().rfind(|entry| entry.id == claim)?;
    Some(&mut entry.slot)
}

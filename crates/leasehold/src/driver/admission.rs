//! A client's [windows](leasehold_core::window), one per shard, and the admission of waiting claims.
//!
//! The mutex of the windows is taken inside that of a queue. So a step that frees a slot cannot
//! give it to another queue's claim: its thread does that after the step.

use super::Driver;
use super::timers::CLAIMS_PER_TURN;
use crate::engine::Parked;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::window::Window;
use leasehold_core::{ClaimId, Instant};
use rustc_hash::FxHashMap;
use std::sync::{Arc, Mutex};

/// Keyed by [`Engine::shard_of`](crate::engine::Engine::shard_of).
#[derive(Default)]
pub(super) struct Windows(Mutex<FxHashMap<u64, ShardWindow>>);

pub(super) struct ShardWindow {
    pub(super) window: Window,
    /// True while a thread admits the waiting claims. Only one does, so that they keep their order.
    is_admitting: bool,
}

impl Windows {
    pub(super) fn with<T>(
        &self,
        shard: u64,
        now: Instant,
        action: impl FnOnce(&mut ShardWindow) -> T,
    ) -> T {
        let mut windows = self.0.locked();
        action(windows.entry(shard).or_insert_with(|| ShardWindow {
            window: Window::new(now),
            is_admitting: false,
        }))
    }
}

impl ShardWindow {
    /// Takes a slot for a new claim, unless it would overtake one that is being admitted.
    pub(super) fn try_take(&mut self, now: Instant) -> bool {
        !self.is_admitting && self.window.try_take(now)
    }

    /// Frees a slot. If this returns true, the caller must call [`Driver::admit_claims`].
    pub(super) fn free(&mut self) -> bool {
        self.window.free();

        let must_admit = !self.is_admitting && self.window.should_admit();
        self.is_admitting |= must_admit;
        must_admit
    }
}

impl Driver {
    /// Gives the free slots of a shard to its waiting claims. The caller holds no queue's mutex.
    pub(super) fn admit_claims(self: &Arc<Driver>, shard: u64) {
        let now = self.runtime.now();

        for _ in 0..CLAIMS_PER_TURN {
            let next = self.windows.with(shard, now, |shard| {
                let claim = shard.window.admit();
                shard.is_admitting = claim.is_some();
                claim
            });
            let Some(claim) = next else {
                return;
            };

            let is_accepted = self
                .queue_of(claim)
                .is_some_and(|queue| self.step(&queue, |step| step.offer_slot(claim)));
            if !is_accepted {
                self.windows.with(shard, now, |shard| shard.window.free());
            }
        }

        // While a store is down, each claim fails at once and frees its slot for the next one. The
        // calling thread may be the user's, so it must not work through all of them.
        let driver = Arc::clone(self);
        self.runtime.spawn(async move {
            Runtime::yield_to_tasks().await;
            driver.admit_claims(shard);
        });
    }

    /// Frees a claim's slot before its reply. The caller may hold any mutex.
    pub(super) fn park(self: Arc<Driver>, claim: ClaimId, reason: Parked) {
        let runtime = self.runtime.clone();
        runtime.spawn(async move {
            if let Some(queue) = self.queue_of(claim) {
                self.step(&queue, |step| step.on_parked(claim, reason));
            }
        });
    }
}

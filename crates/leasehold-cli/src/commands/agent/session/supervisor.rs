//! Supervises the holds of a connection between requests: losses, timeouts, and the client process.
//!
//! Each session runs one such task. It sleeps until the next poll of the client's process, the next
//! `max_hold_ms`, or a loss. To *abandon* a hold is to release it without its client's request.

use super::Session;
use crate::commands::agent::claims::SessionClaim;
use crate::commands::agent::hold::HoldLoss;
use crate::os::now;
use crate::os::peer::{ClientProcess, ProcessState};
use crate::os::service::process_state;
use leasehold::{Client, Instant, LossReason};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::time::sleep;

/// How often the agent checks whether a client with locks is stopped or silent.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Session {
    /// Reports losses, and abandons overdue holds. Returns once the client's process has exited, or
    /// once the agent is shutting down and no claim is left.
    pub(super) async fn supervise(
        self: Rc<Session>,
        mut closing: watch::Receiver<bool>,
        peer: ClientProcess,
        mut losses: UnboundedReceiver<(u64, LossReason)>,
    ) {
        // When the client's process was last seen running. A client that stays stopped for longer
        // than a hold's TTL loses that hold.
        let mut last_running = now();
        let mut next_poll = now();

        loop {
            let now = now();
            let is_idle = self.claims.borrow().is_empty();
            if *closing.borrow_and_update() && is_idle {
                return;
            }

            let is_due = now >= next_poll;
            if is_due {
                let was_idle = self.wakes_at.get() == Instant::FAR;
                let state = if is_idle {
                    None
                } else {
                    peer.pid.map(process_state)
                };
                match state {
                    // The process that opened the connection has exited, so only a forked child
                    // keeps it open.
                    Some(ProcessState::Exited) if peer.is_client => return,

                    // A stopped client does not advance `last_running`, except after an idle
                    // period, in which the value was not kept up to date.
                    Some(ProcessState::Stopped) if !was_idle => {}
                    _ => last_running = now,
                }

                if let Some(subprocesses) = &self.subprocesses {
                    subprocesses.observe();
                } else if let Some(origin) = &self.origin {
                    origin.observe();
                }
                next_poll = now + POLL_INTERVAL;
            }

            // A poll checks every hold. Other wake-ups only look at the `max_hold_ms` index.
            self.abandon_overdue(now, is_due.then_some(last_running));

            // An idle connection costs no wake-ups, and a busy one two per second.
            let next = self.claims.borrow().next_deadline().min(next_poll);
            self.wakes_at.set(if is_idle && is_due {
                Instant::FAR
            } else {
                next
            });

            tokio::select! {
                () = sleep(self.wakes_at.get().since(now)) => {}
                () = self.wake.notified() => {}
                Ok(()) = closing.changed() => {}
                Some((id, reason)) = losses.recv() => {
                    let report = |hold: &mut _| self.report_loss(id, hold, HoldLoss::Lease(reason));
                    self.claims.borrow_mut().with_hold(id, report);
                }
            }
        }
    }

    /// Wakes [`Session::supervise`] if it would sleep past its next deadline.
    pub(super) fn reschedule(&self) {
        let wakes_at = self.wakes_at.get();
        if wakes_at == Instant::FAR || self.claims.borrow().next_deadline() < wakes_at {
            self.wake.notify_one();
        }
    }

    /// Abandons the holds past their `max_hold_ms`. Given `last_running`, also abandons those whose
    /// client has been stopped or silent for too long.
    fn abandon_overdue(&self, now: Instant, last_running: Option<Instant>) {
        let mut claims = self.claims.borrow_mut();
        let overdue =
            last_running.map_or_else(|| claims.past_max_hold(now), |at| claims.overdue(now, at));

        for (id, reason) in overdue {
            if let Some(SessionClaim::Holding(mut hold)) = claims.remove(id) {
                self.report_loss(id, &mut hold, reason);
                self.abandon(vec![*hold]);
            }
        }
    }

    pub(super) fn client(&self) -> Client {
        self.link
            .connected()
            .expect("a hold comes from a connected client")
            .client
            .clone()
    }
}

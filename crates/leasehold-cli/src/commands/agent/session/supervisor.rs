//! Supervises the holds of a connection between requests: losses, timeouts, and the client process.

use super::Session;
use crate::commands::agent::claims::SessionClaim;
use crate::commands::agent::hold::{LossReason, abandon_all};
use crate::os::now;
use crate::os::peer::{ClientProcess, ProcessState};
use crate::os::service::process_state;
use leasehold::{Client, Instant, LostWhy};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::sleep;

/// How often the agent checks whether a client with locks is stopped or silent.
const LOOK: Duration = Duration::from_millis(500);

impl Session {
    /// Reports losses, and abandons overdue holds. Returns once the client's process has exited, or
    /// once the agent is shutting down and no claim is left.
    pub(super) async fn supervise(
        self: Rc<Session>,
        mut closes: watch::Receiver<bool>,
        peer: ClientProcess,
        mut losses: UnboundedReceiver<(u64, LostWhy)>,
    ) {
        let (mut ran_at, mut look_at) = (now(), now());
        loop {
            let (now, is_idle) = (now(), self.claims.borrow().is_empty());
            if *closes.borrow_and_update() && is_idle {
                return;
            }
            let looks = now >= look_at;
            if looks {
                let was_idle = self.wakes_at.get() == Instant::FAR;
                match peer.pid.filter(|_| !is_idle).map(process_state) {
                    // Only a forked child keeps the connection open. A client of version 1 may have
                    // passed it on deliberately.
                    Some(ProcessState::Exited) if peer.is_client && self.version > 1 => return,
                    Some(ProcessState::Stopped) if !was_idle => {}
                    _ => ran_at = now,
                }
                look_at = now + LOOK;
            }
            self.give_up_overdue(now, looks.then_some(ran_at));
            // An idle connection costs no wake-ups, and a busy one two per second.
            let next = self.claims.borrow().next_end().min(look_at);
            self.wakes_at.set(if is_idle && looks { Instant::FAR } else { next });
            tokio::select! {
                () = sleep(self.wakes_at.get().since(now)) => {}
                () = self.wake.notified() => {}
                Ok(()) = closes.changed() => {}
                Some((id, why)) = losses.recv() => {
                    let report = |hold: &mut _| self.report_loss(id, hold, LossReason::Lease(why));
                    self.claims.borrow_mut().with_hold(id, report);
                }
            }
        }
    }

    /// Wakes [`Session::supervise`] if it would sleep past its next deadline.
    pub(super) fn wake_if_late(&self) {
        let wakes_at = self.wakes_at.get();
        if wakes_at == Instant::FAR || self.claims.borrow().next_end() < wakes_at {
            self.wake.notify_one();
        }
    }

    /// Abandons the holds past their `max_hold_ms`. With `last_running`, checks all reasons.
    fn give_up_overdue(&self, now: Instant, ran_at: Option<Instant>) {
        let mut claims = self.claims.borrow_mut();
        let over = ran_at.map_or_else(|| claims.ended(now), |ran_at| claims.overdue(now, ran_at));
        for (id, reason) in over {
            if let Some(SessionClaim::Holds(mut hold)) = claims.remove(id) {
                self.report_loss(id, &mut hold, reason);
                spawn_local(abandon_all(vec![*hold], self.client()));
            }
        }
    }

    pub(super) fn client(&self) -> Client {
        self.store.connected().expect("a hold comes from a connected client").client.clone()
    }
}

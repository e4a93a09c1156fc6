//! Releases, which are sent on every connection that may still have the claim in flight.

use super::claim_table::Connections;
use super::locks::{Locks, Script, SendKind, key_cmd, reject, to_blocker};
use crate::engine::{Operation, Reply, Request};
use crate::engines::redis::transport::connection::{Connection, DeleteIfEqual};
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::script::single_reply;
use crate::error::Error;
use crate::runtime::Unpoisoned;
use leasehold_core::{ReleaseMode, ReleaseReply};
use leasehold_wire::{Call, NativeClaim, ReleaseOutcome, Reply as WireReply, release};
use std::iter::repeat_n;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

impl Locks {
    /// Sends the release after each claim request that has no reply yet, on that request's
    /// connection. It then also goes on the driver's connection, since the caller's runtime may
    /// have shut down. If no claim request is in flight, it goes on `conn` alone.
    pub(crate) fn release(
        self: &Arc<Locks>,
        request: Request,
        mode: ReleaseMode,
        conn: Result<Arc<Connection>, Error>,
    ) -> Option<Reply> {
        let mut conns = self.claims().on_follow_up(&request);
        let driver = || self.servers.node_for(self.slot(&request.resource))?.driver_conn();
        let extra = if conns.is_empty() { conn } else { driver().or(conn) };
        match extra {
            Ok(extra) if !conns.iter().any(|conn| Arc::ptr_eq(conn, &extra)) => conns.push(extra),
            Err(error) if conns.is_empty() => return reject(&request, error),
            _ => {}
        }
        // A waiter marks the key only if its value has no lock delay. With a delay, a native delete
        // would succeed despite waiters, and skip the hand-off.
        let is_plain = mode == ReleaseMode::Own { keep: Duration::ZERO }
            && request.terms.lock_delay.is_zero()
            && !self.claims().is_contended(&request.resource, self.runtime.now());
        match (conns.as_slice(), conns[0].delete_command()) {
            ([conn], Some(command)) if is_plain => {
                self.release_natively(request, Arc::clone(conn), command)
            }
            _ => {
                let call = release(self.keys(&request), request.claim, mode);
                self.release_by_script(&conns, request, call);
            }
        }
        None
    }

    /// Deletes the lock without a script, which succeeds only if no claim has waited.
    fn release_natively(
        self: &Arc<Locks>,
        request: Request,
        conn: Arc<Connection>,
        command: DeleteIfEqual,
    ) {
        let keys = self.keys(&request);
        let native = NativeClaim::new(&keys, request.claim, request.terms);
        let mut delete = match command {
            DeleteIfEqual::DelIfEq => key_cmd("DELIFEQ", &native.lock),
            DeleteIfEqual::DelEx => key_cmd("DELEX", &native.lock),
        };
        if command == DeleteIfEqual::DelEx {
            delete.arg("IFEQ");
        }
        delete.arg(native.value);
        let call = release(keys.clone(), request.claim, ReleaseMode::Own { keep: Duration::ZERO });
        let (locks, deadline, sent_on) = (Arc::clone(self), request.deadline, Arc::clone(&conn));
        let on_reply = Box::new(move |values| {
            let script = Script::new(request, conn, call, on_released);
            match single_reply(values, "DELEX") {
                Ok(WireReply::Int(1)) => on_released(&locks, script, Ok(WireReply::Int(1))),
                Err(error @ (CommandError::Unknown | CommandError::NotSent)) => {
                    on_released(&locks, script, Err(error))
                }
                // A waiter has arrived, the lock is lost, or the command was rejected.
                _ => locks.run(script, SendKind::Resend, false),
            }
        });
        self.submit(&sent_on, &[delete], deadline, on_reply);
    }

    fn release_by_script(self: &Arc<Locks>, conns: &Connections, request: Request, call: Call) {
        let fanout = (conns.len() > 1).then(|| {
            Arc::new(Fanout { pending: AtomicU64::new(conns.len() as u64), best: Mutex::default() })
        });
        for (conn, (request, call)) in conns.iter().zip(repeat_n((request, call), conns.len())) {
            let script = Script::new(request, Arc::clone(conn), call, on_released);
            self.run(Script { fanout: fanout.clone(), ..script }, SendKind::First, false);
        }
        if conns.len() > 1 {
            // The claim was written, so write its release too, even if the caller's runtime exits.
            conns.iter().for_each(|conn| conn.flush());
        }
    }
}

fn on_released(locks: &Arc<Locks>, script: Script, reply: Result<WireReply, CommandError>) {
    let outcome = reply.and_then(|reply| Ok(ReleaseOutcome::read(&reply)?));
    if matches!(outcome, Ok(ReleaseOutcome::Again)) {
        return locks.run(script, SendKind::Resend, false);
    }
    let outcome = match &script.fanout {
        None => outcome,
        Some(fanout) => match fanout.add(outcome) {
            Some(outcome) => outcome,
            None => return,
        },
    };
    let request = script.request;
    let reply = match outcome {
        Ok(ReleaseOutcome::Released | ReleaseOutcome::Again) => ReleaseReply::Released,
        Ok(ReleaseOutcome::Absent) => ReleaseReply::Absent,
        // The claim may be in the record. An operator's request does not show that.
        Ok(ReleaseOutcome::Taken(state)) if locks.is_record(&state.record) => {
            let reply = locks.send_to_permits(request.clone());
            return reply.into_iter().for_each(|reply| locks.reply(&request, reply));
        }
        Ok(ReleaseOutcome::Taken(state)) => ReleaseReply::Taken(to_blocker(&state)),
        Err(error) => {
            return locks.reply(&request, request.refuse(error.into_error(&locks.space)));
        }
    };
    let Operation::Release(mode) = request.operation else { return };
    match (reply, mode) {
        (ReleaseReply::Released, ReleaseMode::Own { keep }) if !keep.is_zero() => {
            // Lets `list` find the `min_hold` cooldown. A failure here does not fail the release.
            let locks = Arc::clone(locks);
            locks.runtime.clone().spawn(async move {
                let _ = locks.register_detached(&request, keep).await;
                locks.reply(&request, Reply::Release(Ok(reply)));
            });
            return;
        }
        (ReleaseReply::Released, ReleaseMode::Own { .. } | ReleaseMode::RevokeNow)
            if !locks.claims().is_open(request.claim) =>
        {
            locks.unregister_claim(request.claim);
        }
        _ => {}
    }
    locks.reply(&request, Reply::Release(Ok(reply)));
}

/// Combines the outcomes of one release that was sent on several connections.
pub(crate) struct Fanout {
    pending: AtomicU64,
    best: Mutex<Option<Result<ReleaseOutcome, CommandError>>>,
}

impl Fanout {
    /// Adds one outcome. After the last, returns `Released` if any connection reported it.
    /// Otherwise an unknown outcome wins, since the claim's state machine then repeats the release.
    pub(crate) fn add(
        &self,
        outcome: Result<ReleaseOutcome, CommandError>,
    ) -> Option<Result<ReleaseOutcome, CommandError>> {
        let rank = |outcome: &Result<ReleaseOutcome, CommandError>| match outcome {
            Ok(ReleaseOutcome::Released) => 3,
            Err(CommandError::Unknown) => 2,
            Ok(_) => 1,
            Err(_) => 0,
        };
        let mut best = self.best.locked();
        if best.as_ref().is_none_or(|best| rank(best) < rank(&outcome)) {
            *best = Some(outcome);
        }
        if self.pending.fetch_sub(1, Ordering::AcqRel) == 1 { best.take() } else { None }
    }
}

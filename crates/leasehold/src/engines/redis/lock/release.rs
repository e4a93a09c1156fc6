//! Releases, which are sent on every connection that may still have the claim in flight.
//!
//! A client has several connections, and Redis orders commands only within one. A release that
//! overtook its claim would find nothing, and the claim would then hold the lock without an owner.
//! A *plain* release is the fast path: it only deletes the key, if no claim has waited for the
//! lock.
//!
//! A plain release deletes only a key for which no claim has waited. Any other lock gets the
//! ordinary script a round trip later, so if the client exits before a stalled server has replied,
//! the waiter waits for the lease to expire. A server that was paused also still executes the
//! requests in the socket of a closed connection, possibly after the release. Such a claim blocks
//! the lock for one TTL, but never causes a second holder, because no claim ID is used twice.

use super::claim_table::Connections;
use super::locks::{Locks, Script, SendKind, reject, to_blocker};
use crate::engine::{Event, Operation, Reply, Request};
use crate::engines::redis::transport::batch::PlainRelease;
use crate::engines::redis::transport::connection::{Connection, Values};
use crate::engines::redis::transport::errors::CommandError;
use crate::error::Error;
use crate::runtime::Unpoisoned;
use leasehold_core::{ReleaseMode, ReleaseReply};
use leasehold_wire::{LockCall, ReleaseOutcome, Reply as WireReply, release, release_hot};
use redis::Value;
use std::iter::repeat_n;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const NO_COOLDOWN: ReleaseMode = ReleaseMode::Own {
    keep: Duration::ZERO,
};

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
        let mut claims = self.claims();
        let mut conns = claims.on_follow_up(&request);

        // A plain release deletes the key only if its value is unchanged, and a waiter changes that
        // value (`APPEND` in `claim.lua`). But it does not change a value with a lock delay, so a
        // plain release could then succeed despite waiters, and skip the hand-off.
        let is_plain = conns.is_empty()
            && mode == NO_COOLDOWN
            && request.terms.lock_delay.is_zero()
            && !claims.is_contended(&request.resource, self.runtime.now());
        let is_hot =
            !is_plain && mode == NO_COOLDOWN && claims.is_hot(&request, self.runtime.now());
        drop(claims);

        let driver = || {
            self.servers
                .node_for(self.slot(&request.resource))?
                .driver_conn()
        };
        let extra = if conns.is_empty() {
            conn
        } else {
            driver().or(conn)
        };
        match extra {
            Ok(extra) if !conns.iter().any(|conn| Arc::ptr_eq(conn, &extra)) => conns.push(extra),
            Err(error) if conns.is_empty() => return reject(&request, error),
            _ => {}
        }

        if is_plain && !self.keeps_copies(&request.resource) {
            self.send_plain_release(request, &conns[0]);
        } else if is_hot {
            let call = release_hot(self.keys(&request), request.claim);
            self.release_by_script(&conns, request, call);
        } else {
            let call = release(self.keys(&request), request.claim, mode);
            self.release_by_script(&conns, request, call);
        }

        None
    }

    /// Lets the connection choose the cheapest way to release a lock that probably has no waiter.
    fn send_plain_release(self: &Arc<Locks>, request: Request, conn: &Arc<Connection>) {
        self.init_slot(conn, &request.resource);

        let locks = Arc::clone(self);
        let sent_on = Arc::clone(conn);
        let deadline = request.deadline;
        let release = PlainRelease {
            resource: request.resource.clone(),
            claim: request.claim,
            on_reply: Box::new(move |values| locks.on_plain_reply(request, sent_on, values)),
        };

        conn.send_release(release, deadline);
    }

    fn on_plain_reply(self: &Arc<Locks>, request: Request, conn: Arc<Connection>, values: Values) {
        if let Ok([Value::Int(1)]) = values.as_deref() {
            return finish_release(self, request, ReleaseReply::Released);
        }

        let call = release(self.keys(&request), request.claim, NO_COOLDOWN);
        let script = Script::new(request, conn, call, on_released);
        match values.as_deref() {
            // A waiter has arrived, the lock is lost, or the command was rejected.
            Ok([Value::Nil]) => self.run(script, SendKind::Resend, false),
            _ => self.on_script_reply(script, values, false),
        }
    }

    fn release_by_script(self: &Arc<Locks>, conns: &Connections, request: Request, call: LockCall) {
        let fanout = (conns.len() > 1).then(|| {
            Arc::new(Fanout {
                pending: AtomicU64::new(conns.len() as u64),
                best: Mutex::default(),
            })
        });

        for (conn, (request, call)) in conns.iter().zip(repeat_n((request, call), conns.len())) {
            let script = Script::new(request, Arc::clone(conn), call, on_released);
            self.run(
                Script {
                    fanout: fanout.clone(),
                    ..script
                },
                SendKind::First,
                false,
            );
        }

        if conns.len() > 1 {
            // The claim may already be on the wire. So write its release now, in case the caller's
            // runtime exits before the connection's task runs again.
            conns.iter().for_each(|conn| conn.flush());
        }
    }
}

fn on_released(locks: &Arc<Locks>, script: Script, reply: Result<WireReply, CommandError>) {
    let outcome = reply.and_then(|reply| Ok(ReleaseOutcome::read(&reply)?));

    // The script removes a limited number of expired queue entries per call.
    if matches!(outcome, Ok(ReleaseOutcome::Again)) {
        return locks.run(script, SendKind::Resend, false);
    }

    // A release that was sent on several connections has one reply, after the last outcome.
    let outcome = match &script.fanout {
        None => outcome,
        Some(fanout) => match fanout.add(outcome) {
            Some(outcome) => outcome,
            None => return,
        },
    };

    let request = script.request;
    let reply = match outcome {
        // `Again` was handled above.
        Ok(ReleaseOutcome::Released | ReleaseOutcome::Again) => ReleaseReply::Released,
        Ok(ReleaseOutcome::NextInLine) => {
            locks.events.send(Event::NextInLine(request.claim));
            ReleaseReply::Released
        }
        Ok(ReleaseOutcome::Absent) => ReleaseReply::Absent,
        // The key has the record of a semaphore or a read-write lock, which may contain the claim:
        // an operator's request does not say which kind of claim it names. So retry there.
        Ok(ReleaseOutcome::Taken(state)) if locks.is_record(&state.record) => {
            let reply = locks.send_to_permits(request.clone());
            return reply
                .into_iter()
                .for_each(|reply| locks.reply(&request, reply));
        }
        Ok(ReleaseOutcome::Taken(state)) => ReleaseReply::Taken(to_blocker(&state)),
        Err(error) => {
            return locks.reply(&request, request.refuse(error.into_error(&locks.space)));
        }
    };

    finish_release(locks, request, reply);
}

fn finish_release(locks: &Arc<Locks>, request: Request, reply: ReleaseReply) {
    let Operation::Release(mode) = request.operation else {
        return;
    };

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

        // The claim is another client's, or detached, so no background task would remove it from
        // the registry that `list` reads.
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
            Ok(ReleaseOutcome::Released | ReleaseOutcome::NextInLine) => 3,
            Err(CommandError::Unknown) => 2,
            Ok(_) => 1,
            Err(_) => 0,
        };

        let mut best = self.best.locked();
        if best.as_ref().is_none_or(|best| rank(best) < rank(&outcome)) {
            *best = Some(outcome);
        }

        if self.pending.fetch_sub(1, Ordering::AcqRel) == 1 {
            best.take()
        } else {
            None
        }
    }
}

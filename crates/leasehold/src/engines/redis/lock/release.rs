//! Releases, which are sent on every connection that may still have the claim in flight.

use super::claims::Connections;
use super::locks::{Locks, Script, When, blocker, refuse, word};
use crate::engine::{Operation, Reply, Request};
use crate::engines::redis::transport::connection::{Connection, DeleteIfEqual};
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::script::only_reply;
use crate::error::Error;
use crate::world::Unpoisoned;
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
        by: Result<Arc<Connection>, Error>,
    ) -> Option<Reply> {
        let mut ways = self.claims().follows(&request);
        let driver = || self.servers.of(self.slot(&request.resource))?.driver();
        let more = if ways.is_empty() { by } else { driver().or(by) };
        match more {
            Ok(more) if !ways.iter().any(|way| Arc::ptr_eq(way, &more)) => ways.push(more),
            Err(error) if ways.is_empty() => return refuse(&request, error),
            _ => {}
        }
        // A waiter marks the key only if its value has no lock delay. With a delay, a native delete
        // would succeed despite waiters, and skip the hand-off.
        let plain = mode == ReleaseMode::Own { keep: Duration::ZERO }
            && request.terms.lock_delay.is_zero()
            && !self.claims().is_contended(&request.resource, self.world.now());
        match (ways.as_slice(), ways[0].delete()) {
            ([by], Some(command)) if plain => {
                self.release_natively(request, Arc::clone(by), command)
            }
            _ => {
                let call = release(self.keys(&request), request.claim, mode);
                self.release_on(&ways, request, call);
            }
        }
        None
    }

    /// Deletes the lock without a script, which succeeds only if no claim has waited.
    fn release_natively(
        self: &Arc<Locks>,
        request: Request,
        by: Arc<Connection>,
        command: DeleteIfEqual,
    ) {
        let keys = self.keys(&request);
        let native = NativeClaim::new(&keys, request.claim, request.terms);
        let mut delete = match command {
            DeleteIfEqual::DelIfEq => word("DELIFEQ", &native.lock),
            DeleteIfEqual::DelEx => word("DELEX", &native.lock),
        };
        if command == DeleteIfEqual::DelEx {
            delete.arg("IFEQ");
        }
        delete.arg(native.value);
        let call = release(keys.clone(), request.claim, ReleaseMode::Own { keep: Duration::ZERO });
        let (locks, deadline, carrier) = (Arc::clone(self), request.deadline, Arc::clone(&by));
        let on_reply = Box::new(move |values| {
            let script = Script::new(request, by, call, released);
            match only_reply(values, "DELEX") {
                Ok(WireReply::Int(1)) => released(&locks, script, Ok(WireReply::Int(1))),
                Err(error @ (CommandError::Unknown | CommandError::NotSent)) => {
                    released(&locks, script, Err(error))
                }
                // A waiter has arrived, the lock is lost, or the command was rejected.
                _ => locks.run(script, When::Again, false),
            }
        });
        self.post(&carrier, &[delete], deadline, on_reply);
    }

    fn release_on(self: &Arc<Locks>, ways: &Connections, request: Request, call: Call) {
        let copies = (ways.len() > 1).then(|| {
            Arc::new(Copies { left: AtomicU64::new(ways.len() as u64), best: Mutex::default() })
        });
        for (by, (request, call)) in ways.iter().zip(repeat_n((request, call), ways.len())) {
            let script = Script::new(request, Arc::clone(by), call, released);
            self.run(Script { copies: copies.clone(), ..script }, When::First, false);
        }
        if ways.len() > 1 {
            // The claim was written, so write its release too, even if the caller's runtime exits.
            ways.iter().for_each(|by| by.flush());
        }
    }
}

fn released(locks: &Arc<Locks>, script: Script, reply: Result<WireReply, CommandError>) {
    let outcome = reply.and_then(|reply| Ok(ReleaseOutcome::read(&reply)?));
    if matches!(outcome, Ok(ReleaseOutcome::Again)) {
        return locks.run(script, When::Again, false);
    }
    let outcome = match &script.copies {
        None => outcome,
        Some(copies) => match copies.add(outcome) {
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
            let reply = locks.send_for_permits(request.clone());
            return reply.into_iter().for_each(|reply| locks.answer(&request, reply));
        }
        Ok(ReleaseOutcome::Taken(state)) => ReleaseReply::Taken(blocker(&state)),
        Err(error) => {
            return locks.answer(&request, request.refuse(error.into_error(&locks.space)));
        }
    };
    let Operation::Release(mode) = request.operation else { return };
    match (reply, mode) {
        (ReleaseReply::Released, ReleaseMode::Own { keep }) if !keep.is_zero() => {
            // Lets `list` find the `min_hold` cooldown. A failure here does not fail the release.
            let locks = Arc::clone(locks);
            locks.world.clone().spawn(async move {
                let _ = locks.list_for(&request, keep).await;
                locks.answer(&request, Reply::Release(Ok(reply)));
            });
            return;
        }
        (ReleaseReply::Released, ReleaseMode::Own { .. } | ReleaseMode::RevokeNow)
            if !locks.claims().is_open(request.claim) =>
        {
            locks.forget_elsewhere(request.claim);
        }
        _ => {}
    }
    locks.answer(&request, Reply::Release(Ok(reply)));
}

/// Combines the outcomes of one release that was sent on several connections.
pub(crate) struct Copies {
    left: AtomicU64,
    best: Mutex<Option<Result<ReleaseOutcome, CommandError>>>,
}

impl Copies {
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
        if self.left.fetch_sub(1, Ordering::AcqRel) == 1 { best.take() } else { None }
    }
}

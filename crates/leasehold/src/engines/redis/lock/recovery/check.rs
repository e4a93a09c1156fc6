//! A *check* asks a server whether a recovery is open, and if so, takes part in it.

use super::TrackedNode;
use crate::engine::Event;
use crate::engines::redis::lock::locks::Locks;
use crate::engines::redis::lock::restorable::Recovery;
use crate::engines::redis::lock::tokens::check_clock;
use crate::engines::redis::transport::cluster::Redirect;
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::engines::redis::transport::recovery::{is_denial, pause_error};
use crate::engines::redis::transport::script::{eval_cmd, single_reply};
use crate::error::Error;
use crate::runtime::Unpoisoned;
use leasehold_core::recovery::{Check, Participant};
use leasehold_core::{ClaimId, ResourceName};
use leasehold_wire::recovery::{Phase, close};
use leasehold_wire::{Call, Reply};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// How a check has ended early.
enum Stop {
    Command(CommandError),
    Other(Error),
}

impl From<CommandError> for Stop {
    fn from(error: CommandError) -> Stop {
        Stop::Command(error)
    }
}

impl Locks {
    /// Returns the result of a check that begins after this call. Concurrent callers share one.
    ///
    /// If it succeeds, the server's counter is raised. If a recovery stays open, the error says so,
    /// and this client's holds are restored.
    pub(in super::super) async fn check_recovery(
        self: &Arc<Locks>,
        server: &TrackedNode,
    ) -> Result<(), Error> {
        let tracker = &server.tracker;
        let earlier = tracker.checks();
        let mut last = tracker.last_check.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(number, _)| *number > earlier) {
            return result.clone();
        }

        let number = tracker.count_check();
        let result = self.check_once(server).await;
        tracker.end_check(&result);
        *last = Some((number, result.clone()));
        result
    }

    /// Runs one check, and gives up on recoveries if the server will never allow them.
    async fn check_once(self: &Arc<Locks>, server: &TrackedNode) -> Result<(), Error> {
        let recovery = self.recovery.get().expect("the server is tracked");
        let conn = server.node.driver_conn()?;
        let error = match recovery.take_part(self, server, &conn).await {
            Ok(()) => return Ok(()),
            Err(Stop::Other(error)) => return Err(error),
            Err(Stop::Command(error)) => error,
        };

        let redirect = self.servers.on_rejection(&conn, &error);
        if let Some((cluster, Redirect::Moved(..))) = redirect {
            // The recovery's keys have moved, so a later check needs the new map of the slots.
            cluster.request_refresh();
            return Err(pause_error());
        }

        // Any other redirect means a migration of the one slot with the recovery's keys, which must
        // not stop the whole node.
        let must_give_up = redirect.is_some() || is_denial(&error);
        if !must_give_up {
            return Err(error.into_error(&self.space));
        }

        server.tracker.with(Participant::deny);
        recovery.wake_waiters(self, server);
        Ok(())
    }

    pub(super) fn is_on(&self, server: &TrackedNode, resource: &ResourceName) -> bool {
        self.servers.is_owner(&server.node, self.slot(resource))
    }

    /// Calls a script on this very server, without following a redirect.
    async fn eval_here(&self, conn: &Connection, call: &Call) -> Result<Reply, CommandError> {
        let eval = async |by_source| {
            let deadline = self.runtime.now() + IO_TIMEOUT;
            let values = conn.request(&[eval_cmd(call, by_source)], deadline).await;
            single_reply(values, call.script.name)
        };

        match eval(false).await {
            Err(error) if error.has_code("NOSCRIPT") => eval(true).await,
            reply => reply,
        }
    }
}

impl Recovery {
    /// Returns once the server has no open recovery. While it has one, this restores the client's
    /// holds and tries to close the recovery, and fails with the pause's error if that stays open.
    async fn take_part(
        &self,
        locks: &Arc<Locks>,
        server: &TrackedNode,
        conn: &Connection,
    ) -> Result<(), Stop> {
        let tracker = &server.tracker;
        let paused = || Stop::Other(pause_error());

        loop {
            let check = tracker.with(|participant| participant.begin_check());
            let evidence = tracker.evidence();
            let (keys, call) = tracker.keys().zip(tracker.open_call()).ok_or_else(paused)?;
            let phase = tracker.on_open_reply(&locks.eval_here(conn, &call).await?)?;

            match phase {
                Phase::Closed(counter) => {
                    if !tracker.is_paused() || self.try_resume(locks, server, check, counter) {
                        return check_clock(counter, evidence.floor).map_err(Stop::Other);
                    }
                }
                Phase::Open(id) => {
                    self.outdate_requests(locks, server);
                    let is_complete = self.restore(locks, server, conn, &keys, id).await;

                    let is_called = tracker.with(|participant| participant.is_called(id));
                    let answering = (is_complete && is_called).then_some(locks.client);
                    let call = close(&keys, tracker.evidence(), id, answering);
                    let stays_open = locks.eval_here(conn, &call).await? == Reply::Int(1);
                    if stays_open {
                        return Err(paused());
                    }
                }
            }
        }
    }

    /// Ends a pause, now that the server has raised its counter to `counter`.
    fn try_resume(&self, locks: &Locks, server: &TrackedNode, check: Check, counter: u64) -> bool {
        let tracker = &server.tracker;
        self.outdate_requests(locks, server);
        tracker.counter.floor.fetch_max(counter, Ordering::AcqRel);
        if !tracker.try_resume(check) {
            return false;
        }

        // The registry, which shows this client's claims to `list`, may have been lost too.
        locks.registry_stale.store(true, Ordering::Release);
        locks.registry_wake.notify_one();
        self.wake_waiters(locks, server);
        true
    }

    fn outdate_requests(&self, locks: &Locks, server: &TrackedNode) {
        for (_, claim) in self.claims.locked().iter_mut() {
            if locks.is_on(server, &claim.resource) {
                claim.outdate_requests();
            }
        }
    }

    fn wake_waiters(&self, locks: &Locks, server: &TrackedNode) {
        let mut claims = self.claims.locked();
        let waiters: Vec<ClaimId> = claims
            .iter_mut()
            .filter(|(_, claim)| claim.hold.is_none() && locks.is_on(server, &claim.resource))
            .map(|(id, _)| id)
            .collect();
        drop(claims);

        for waiter in waiters {
            self.events.send(Event::AskAgain(waiter));
        }
    }
}

//! An `acquire` until its grant: the wait, what its client says about it, and why it was busy.

use super::Session;
use crate::commands::agent::busy::holder_phrase;
use crate::commands::agent::claims::SessionClaim;
use crate::commands::agent::hold::AgentHold;
use crate::commands::agent::link::ConnectedClient;
use crate::commands::agent::requests::{AcquireRequest, WaitingRequest};
use crate::commands::agent::responses::{BusyResponse, EmptyResponse, ErrorResponse, WarningEvent};
use crate::os::{now, spawn_local};
use crate::output::view::ClaimView;
use leasehold::internal::{Caller, CallerFacts};
use leasehold::{Error, GuardSet, Instant, ResourceName};
use std::rc::Rc;
use std::time::Duration;

/// After connecting, a wait keeps at least this much time, so that its first request can complete.
const MIN_WAIT_TIMEOUT: Duration = Duration::from_millis(250);

impl Session {
    pub(super) fn acquire(
        self: &Rc<Session>,
        id: u64,
        mut req: Box<AcquireRequest>,
        read_at: Instant,
    ) {
        if let Err(error) = req.validate() {
            return self.outbox.fail(id, error);
        }
        if req.main_thread.is_none() && self.is_under_run(&req) {
            return self.outbox.respond(id, ErrorResponse::under_run());
        }

        let caller = self.new_caller(&req);
        let claim_caller = caller.clone();
        let session = Rc::clone(self);
        let task = spawn_local(async move {
            let wait = session.wait_for_grant(&req, &caller, read_at);
            let warn = |warning| session.outbox.send(&WarningEvent { warning });
            // No await follows, so a `release` finds either the wait or the hold.
            match caller.with_warnings(wait, warn).await {
                Ok(Some(guards)) => {
                    return session.on_granted(id, AgentHold::new(guards, req), read_at);
                }
                Ok(None) => session.outbox.respond(id, session.busy_response(&caller)),
                Err(error) => session.outbox.fail(id, error),
            }
            session.claims.borrow_mut().remove(id);
        });

        // The task runs on this thread, so it cannot complete before its wait is registered.
        let claim = SessionClaim::Waiting(task.abort_handle(), claim_caller);
        self.claims.borrow_mut().insert(id, claim);
        self.reschedule();
    }

    /// True if a `leasehold run` above the client holds a lock with one of the requested names.
    fn is_under_run(&self, req: &AcquireRequest) -> bool {
        let Some(runs) = &self.waits.outer_runs else {
            return false;
        };
        if let Some(pool) = &req.pool {
            return pool.names().iter().any(|name| runs.has(name));
        }

        let names = req.names.iter().chain([&req.name]);
        let mut names = names.filter_map(|name| ResourceName::new(name).ok());
        names.any(|name| runs.has(&name))
    }

    fn new_caller(&self, req: &AcquireRequest) -> Caller {
        if !self.waits.gets_warnings {
            return Caller::default();
        }

        let caller = Caller::new(self.waits.outer_runs.clone());
        if req.main_thread == Some(true) {
            caller.describe(CallerFacts {
                blocks_main_thread: true,
                ..CallerFacts::default()
            });
        }
        caller
    }

    /// Waits for the store and then for the locks, both within `wait_ms`.
    async fn wait_for_grant(
        &self,
        req: &AcquireRequest,
        caller: &Caller,
        read_at: Instant,
    ) -> Result<Option<GuardSet>, Error> {
        let mut wait = req.wait_ms.map_or(Duration::MAX, Duration::from_millis);
        let ConnectedClient {
            client, lookups, ..
        } = match self.link.connected() {
            Some(connected) => connected,
            None => {
                // Connecting uses up part of the wait, and the locks get the rest.
                let connected = Box::pin(self.link.connect(wait)).await?;
                wait = wait
                    .saturating_sub(now().since(read_at))
                    .max(wait.min(MIN_WAIT_TIMEOUT));
                connected
            }
        };

        if let Some(pool) = req.pool(client, caller)? {
            // Boxed, so that the tasks of other locks stay small.
            return match req.wait_ms {
                Some(_) => Box::pin(pool.acquire_timeout(wait)).await,
                None => Box::pin(pool.acquire()).await.map(Some),
            };
        }

        let locks = req.locks(client)?.with(|lock| lock.for_caller(caller));
        if req.wait_ms.is_none() {
            return locks.acquire().await.map(Some);
        }
        tokio::select! {
            biased;
            result = locks.acquire_timeout(wait) => result,
            never = lookups.prepare(client, caller, wait), if self.waits.gets_warnings => match never {},
        }
    }

    fn busy_response(&self, caller: &Caller) -> BusyResponse {
        let mut response = BusyResponse::new(self.take_mismatches());
        let (Some(name), Some(connected)) = (caller.waits_for(), self.link.connected()) else {
            return response;
        };
        if !self.waits.gets_warnings {
            return response;
        }

        let lock = connected.lookups.result(&name);
        let process = self.process_claims.sessions();
        let is_own = process.iter().any(|claims| claims.borrow().holds(&name));
        response.why = holder_phrase(lock.as_ref(), is_own);
        response.holders = lock.map(|lock| lock.holders.iter().map(ClaimView::from).collect());
        response.name = Some(name.to_string());
        response
    }

    /// Passes on what a client says about its wait. The wait and the holds may have ended meanwhile.
    pub(super) fn describe_wait(&self, id: u64, req: &WaitingRequest) {
        let process = self.process_claims.sessions();
        let mut holds = Vec::new();
        for named in &req.holds {
            let (Ok(name), Ok(token)) = (ResourceName::new(&named.name), named.token.parse())
            else {
                continue;
            };
            for claims in &process {
                let claims = claims.borrow();
                let found = claims.find_hold(&name, token).into_iter();
                holds.extend(found.flat_map(|hold| hold.hold_refs(named.certain)));
            }
        }

        if let Some(caller) = self.claims.borrow().caller(req.wait) {
            caller.describe(CallerFacts {
                is_certain: req.certain,
                blocks_main_thread: req.main_thread,
                is_standby: req.standby,
                holds,
            });
        }
        self.outbox.respond(id, EmptyResponse {});
    }
}

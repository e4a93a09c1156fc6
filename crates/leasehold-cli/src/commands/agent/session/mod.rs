//! One client connection: its requests, waits and holds, all of which end when it closes.
//!
//! After `hello`, a session reads requests, and starts a task for each one that has to wait. Beside
//! that, `supervisor` watches the holds and the client's process. A request's `read_at` is when the
//! agent read it: the time left on a lease is reported from that instant.
//!
//! Here a *claim* is a wait, a hold or a watch, known by the id of the request that started it. To
//! *abandon* a hold is to release it without its client's request.
//!
//! `detach` leaves a hold's locks in the store, and returns a *ticket*: a string with which another
//! process can `resume` them. The client that does so is the ticket's *worker*. A job queue may
//! deliver a ticket twice, so a worker also holds the *ticket's mutex*, a separate lock that keeps
//! a second worker out.

mod handover;
mod hello;
mod release;
mod resume;
mod supervisor;
mod waits;

use super::claims::{ProcessClaims, SessionClaim, SessionClaims};
use super::clients::ClientPool;
use super::hold::{AgentHold, HoldLoss};
use super::lines::{Outbox, RequestReader};
use super::link::{ConnectedClient, StoreLink};
use super::orphans::Origin;
use super::presence::Presence;
use super::requests::{
    AgentRequest, CheckRequest, CredentialsRequest, HoldRef, LockRef, ResizeRequest,
};
use super::responses::{
    AsString, BusyResponse, CapacityMismatch, ChangeEvent, CredentialsResponse, GoodbyeResponse,
    GrantResponse, LeaseResponse, LossEvent, ResumedLock, StoreResponse,
};
use super::subprocesses::Subprocesses;
use crate::os::peer::ClientConnection;
use crate::os::{now, spawn_local};
use crate::output::view::{LockView, millis};
use crate::store::notices;
use crate::store::revoke::revoke_holds;
use futures_util::future::join_all;
use leasehold::internal::Notice;
use leasehold::{
    ClaimId, ClaimState, Client, ClientInfo, Error, Guard, Inspection, Instant, LossReason,
};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::sleep;

const WATCH_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The state of one connection.
pub struct Session {
    /// Shared with the other sessions of the same process.
    link: Rc<StoreLink>,
    claims: Rc<RefCell<SessionClaims>>,
    /// The claims of all sessions of the same process and store.
    process_claims: Rc<ProcessClaims>,
    waits: hello::WaitSettings,
    /// Oldest first.
    recent_detaches: RefCell<VecDeque<handover::RecentDetach>>,
    outbox: Outbox,
    /// Carries the losses that the library reports on its own thread.
    losses: UnboundedSender<(u64, LossReason)>,
    /// When [`Session::supervise`] runs next, unless it is woken.
    wakes_at: Cell<Instant>,
    wake: Notify,
    /// The task that publishes the latest notices, which tell monitors of lost holds.
    notice_task: Cell<Option<JoinHandle<()>>>,
    /// The task of the pending `credentials` request. A later request replaces it.
    refresh_task: Cell<Option<AbortHandle>>,
    /// Set if `/proc` shows the client's process.
    origin: Option<Rc<Origin>>,
    /// Set if the client runs under `leasehold entrypoint`.
    subprocesses: Option<Subprocesses>,
    presence: Rc<Presence>,
}

/// What a session needs from its agent.
pub struct SessionContext<'a> {
    /// The pool of library clients.
    pub clients: &'a Rc<ClientPool>,
    /// True once the agent is shutting down.
    pub closing: watch::Receiver<bool>,
    /// Counts the agent's clients and releases.
    pub presence: &'a Rc<Presence>,
}

impl Session {
    /// Serves one connection until the client closes it.
    pub async fn serve(
        SessionContext {
            clients,
            closing,
            presence,
        }: SessionContext<'_>,
        client: ClientConnection<impl AsyncRead + Unpin, impl AsyncWrite + Unpin>,
    ) {
        let ClientConnection {
            input,
            output,
            process: peer,
            ..
        } = client;
        let present = presence.clients.add(1);
        let (outbox, write) = Outbox::new(output);
        let origin = peer.pid.and_then(Origin::of);
        let subprocesses = peer.pid.and_then(Subprocesses::of);

        let work = async move {
            let mut input = RequestReader::new(input);
            if let Some(hello) = hello::handshake(clients, &mut input, &outbox, peer.pid).await {
                let (sender, losses) = unbounded_channel();
                let session = Rc::new(Session::new(
                    hello,
                    outbox,
                    sender,
                    origin,
                    subprocesses,
                    Rc::clone(presence),
                ));
                let supervisor = Rc::clone(&session).supervise(closing, peer, losses);
                let mut supervisor = spawn_local(supervisor);

                // The connection can stay open when the session must end: a forked child has
                // inherited it, or the agent is shutting down.
                tokio::select! {
                    () = session.read_requests(&mut input) => supervisor.abort(),
                    _ = &mut supervisor => {}
                }

                session.refresh_task.take().inspect(AbortHandle::abort);
                session.close(present).await;
                clients.check_in(session.link.key());
            }
        };

        tokio::join!(work, write);
    }

    fn new(
        hello: hello::Handshake,
        outbox: Outbox,
        losses: UnboundedSender<(u64, LossReason)>,
        origin: Option<Rc<Origin>>,
        subprocesses: Option<Subprocesses>,
        presence: Rc<Presence>,
    ) -> Session {
        Session {
            link: hello.link,
            claims: hello.process_claims.add_session(),
            process_claims: hello.process_claims,
            waits: hello.waits,
            recent_detaches: RefCell::default(),
            outbox,
            losses,
            wakes_at: Cell::new(Instant::FAR),
            wake: Notify::new(),
            notice_task: Cell::new(None),
            refresh_task: Cell::new(None),
            origin,
            subprocesses,
            presence,
        }
    }

    async fn read_requests(self: &Rc<Session>, input: &mut RequestReader<impl AsyncRead + Unpin>) {
        while let Some(request) = input.next().await {
            match request {
                Ok((id, request)) => self.handle_request(id, request, now()),
                Err(error) => self.outbox.reject(error),
            }

            // Backpressure for a client that does not read its responses. It keeps its locks.
            self.outbox.writable().await;
        }
    }

    fn handle_request(self: &Rc<Session>, id: u64, request: AgentRequest, read_at: Instant) {
        // Later requests name a claim by this id, so no other claim may have it.
        let starts_claim = matches!(
            request,
            AgentRequest::Acquire(_) | AgentRequest::Resume(_) | AgentRequest::Watch(_)
        );
        if starts_claim && self.claims.borrow().contains(id) {
            return self
                .outbox
                .fail(id, Error::config("this id names another lock"));
        }

        match request {
            AgentRequest::Hello(_) => self
                .outbox
                .fail(id, Error::config("hello was already sent")),
            AgentRequest::Acquire(req) => self.acquire(id, req, read_at),
            AgentRequest::Waiting(req) => self.describe_wait(id, &req),
            AgentRequest::Check(req) => self.check(id, &req, read_at),
            AgentRequest::Downgrade(HoldRef { hold }) => self.downgrade(id, hold, read_at),
            AgentRequest::Release(req) => self.release(id, &req, read_at),
            AgentRequest::Detach(req) => self.detach(id, &req, read_at),
            AgentRequest::Resume(req) => self.resume(id, req, read_at),
            AgentRequest::Free(req) => self.spawn_call(id, async move |client| {
                Ok(StoreResponse::Freed(handover::free(client, &req).await?))
            }),
            AgentRequest::Credentials(req) => self.supply_credentials(id, *req),
            AgentRequest::Goodbye => {
                self.link.has_said_goodbye.set(true);
                self.outbox.respond(id, GoodbyeResponse {});
            }
            AgentRequest::List => self.spawn_call(id, async |client| {
                Ok(StoreResponse::Locks(
                    client.list().await?.iter().map(LockView::from).collect(),
                ))
            }),
            AgentRequest::Inspect(LockRef { name }) => self.spawn_call(id, async |client| {
                Ok(StoreResponse::Lock(LockView::from(
                    &client.inspect(name).await?,
                )))
            }),
            AgentRequest::Revoke(LockRef { name }) => self.spawn_call(id, async move |client| {
                Ok(StoreResponse::Revoked(
                    revoke_holds(client, &name, false).await?,
                ))
            }),
            AgentRequest::Resize(ResizeRequest { name, permits }) => {
                self.spawn_call(id, async move |client| {
                    Ok(StoreResponse::Before(client.resize(name, permits).await?))
                });
            }
            AgentRequest::Watch(LockRef { name }) => {
                let task = spawn_local(Rc::clone(self).watch(id, name));
                self.claims
                    .borrow_mut()
                    .insert(id, SessionClaim::Watching(task.abort_handle()));
            }
        }
    }

    /// Stores a client's credentials. With `wait`, responds only once fresh ones are needed.
    fn supply_credentials(self: &Rc<Session>, id: u64, req: CredentialsRequest) {
        let should_wait = req.wait;
        let result = self.link.credentials().and_then(|supplied| {
            let credentials = req.into_credentials(&self.link.key().store)?;

            // Subscribe first, so that a refresh right after the supply is not missed.
            let refresh = supplied.subscribe();
            supplied.supply(credentials);
            Ok(refresh)
        });

        match result {
            Ok(mut refresh) if should_wait => {
                let session = Rc::downgrade(self);
                let task = spawn_local(async move {
                    if let (Ok(()), Some(session)) = (refresh.changed().await, session.upgrade()) {
                        session
                            .outbox
                            .respond(id, CredentialsResponse { wanted: true });
                    }
                });
                self.refresh_task
                    .replace(Some(task.abort_handle()))
                    .inspect(AbortHandle::abort);
            }
            Ok(_) => self
                .outbox
                .respond(id, CredentialsResponse { wanted: false }),
            Err(error) => self.outbox.fail(id, error),
        }
    }

    fn take_mismatches(&self) -> Vec<CapacityMismatch> {
        self.link
            .connected()
            .map(|c| c.mismatches.drain())
            .unwrap_or_default()
    }

    /// Registers a new hold, and sends the grant to the client.
    fn on_granted(&self, id: u64, new_hold: AgentHold, read_at: Instant) {
        let mut hold = Box::new(new_hold);
        let for_ms = millis(hold.report_lease(read_at));
        let guards = hold.guards();
        let req = hold.request();

        for guard in hold.leases() {
            let losses = self.losses.clone();
            guard.on_lost(move |reason| losses.send((id, reason)).unwrap_or_default());
        }

        // The guards are sorted by name, but `token` and `claim` belong to the name that the client
        // listed first.
        let first_name = req.names.first();
        let first = guards
            .iter()
            .find(|guard| first_name.is_some_and(|name| name == guard.resource().as_str()));
        let first = first.unwrap_or(&guards[0]);
        let set_guards = if first_name.is_some() { guards } else { &[] };

        let response = GrantResponse {
            token: AsString(first.token()),
            claim: AsString(first.claim()),
            for_ms,
            member: first.member().filter(|_| req.count.is_none()),
            members: set_guards.iter().filter_map(Guard::member).collect(),
            tokens: set_guards
                .iter()
                .map(|guard| (guard.resource().as_str(), AsString(guard.token())))
                .collect(),
            claims: set_guards
                .iter()
                .map(|guard| (guard.resource().as_str(), AsString(guard.claim())))
                .collect(),
            resumed: hold
                .worker()
                .map(|worker| ResumedLock::new(req, worker.id())),
            capacities: self.take_mismatches(),
            warnings: self
                .link
                .connected()
                .map(|client| client.take_warnings(guards, req))
                .unwrap_or_default(),
        };

        self.outbox.respond(id, response);
        self.claims
            .borrow_mut()
            .insert(id, SessionClaim::Holding(hold));
        self.reschedule();
    }

    fn check(&self, id: u64, req: &CheckRequest, read_at: Instant) {
        let remaining = self.claims.borrow_mut().with_hold(req.hold, |hold| {
            // These two come first because they can fail, and a failed request must change nothing.
            let extended_ttl = req.extended_ttl_ms.map(Duration::from_millis);
            if let Some(ttl) = extended_ttl {
                hold.check_extended_ttl(ttl)?;
            }
            if let Some(ms) = req.min_hold_ms {
                hold.set_min_hold(Duration::from_millis(ms))?;
            }

            if let Some(ttl) = extended_ttl {
                hold.set_extended_ttl(&self.client(), ttl);
            }
            if let Some(ms) = req.max_hold_ms {
                hold.set_max_hold(Duration::from_millis(ms));
            }
            if req.keep_when_stopped {
                hold.keep_when_stopped();
            }

            Ok(self.time_left(req.hold, hold, read_at))
        });

        match remaining.unwrap_or(Ok(Duration::ZERO)) {
            Ok(remaining) => self.outbox.respond(id, LeaseResponse::from(remaining)),
            Err(error) => self.outbox.fail(id, error),
        }
        self.reschedule();
    }

    /// Returns the time left on a hold. A loss notification precedes a zero.
    fn time_left(&self, id: u64, hold: &mut AgentHold, read_at: Instant) -> Duration {
        let remaining = hold.report_lease(read_at);
        if remaining.is_zero()
            && let Some(reason) = hold.loss_reason()
        {
            self.report_loss(id, hold, reason);
        }
        remaining
    }

    fn report_loss(&self, id: u64, hold: &mut AgentHold, reason: HoldLoss) {
        if hold.mark_loss_reported() {
            self.outbox.send(&LossEvent {
                lost: id,
                why: reason.to_string(),
                reason: reason.as_str(),
            });

            // Monitors detect an expiry themselves, and the other reasons have their own notices.
            if let HoldLoss::MaxHold | HoldLoss::Lease(LossReason::Ended | LossReason::Store) =
                reason
            {
                self.publish(notices::for_loss(hold.guards()));
            }
        }
    }

    fn publish(&self, notices: Vec<Notice>) {
        if let Some(task) = notices::post_in_background(self.client(), notices) {
            self.notice_task.set(Some(task));
        }
    }

    /// Keeps one permit of a lock, or of each of several.
    fn downgrade(self: &Rc<Session>, id: u64, hold: u64, read_at: Instant) {
        let Some(guards) = self
            .claims
            .borrow_mut()
            .with_hold(hold, |hold| hold.guards().to_vec())
        else {
            return self.outbox.respond(id, LeaseResponse::from(Duration::ZERO));
        };

        let session = Rc::clone(self);
        spawn_local(async move {
            let results = join_all(guards.iter().map(|guard| guard.downgrade())).await;
            // A lock is released only with the last clone of its guard. So drop these clones before
            // responding, since a `release` may follow at once.
            drop(guards);

            match results.into_iter().find_map(Result::err) {
                Some(error) => session.outbox.fail(id, error),
                None => {
                    session
                        .claims
                        .borrow_mut()
                        .with_hold(hold, AgentHold::mark_downgraded);

                    let req = CheckRequest {
                        hold,
                        max_hold_ms: None,
                        min_hold_ms: None,
                        keep_when_stopped: false,
                        extended_ttl_ms: None,
                    };
                    session.check(id, &req, read_at);
                }
            }
        });
    }

    /// Cancels the wait or the watch that the request `id` started.
    fn cancel(&self, id: u64, claim: Option<SessionClaim>) {
        match claim {
            Some(SessionClaim::Waiting(task, _)) => {
                task.abort();
                self.outbox.respond(id, BusyResponse::new(Vec::new()));
            }
            Some(SessionClaim::Watching(task)) => task.abort(),
            Some(SessionClaim::Holding(_)) | None => {}
        }
    }

    /// Reports the holders of a lock now, and after each change.
    async fn watch(self: Rc<Session>, id: u64, name: String) {
        let first = async {
            let ConnectedClient { client, .. } = self.link.connect(Duration::ZERO).await?;
            Ok((client, client.inspect(&name).await?))
        };
        let (client, mut previous) = match first.await {
            Ok(first) => first,
            Err(error) => {
                self.claims.borrow_mut().remove(id);
                return self.outbox.fail(id, error);
            }
        };

        self.outbox
            .respond(id, StoreResponse::Lock(LockView::from(&previous)));

        loop {
            // While the client does not read, changes are skipped instead of buffered.
            self.outbox.writable().await;
            match client.changed(&name, &previous).await {
                Ok(lock) => {
                    if holders(&lock) != holders(&previous) {
                        self.outbox.send(&ChangeEvent {
                            watch: id,
                            lock: LockView::from(&lock),
                        });
                    }
                    previous = lock;
                }
                // Keep trying after any error. Even a missing permission may be granted later.
                Err(_) => sleep(WATCH_RETRY_DELAY).await,
            }
        }
    }

    /// Runs `call` in the background, and responds with its result.
    fn spawn_call(
        self: &Rc<Session>,
        id: u64,
        call: impl AsyncFnOnce(&Client) -> Result<StoreResponse, Error> + 'static,
    ) {
        let session = Rc::clone(self);
        spawn_local(async move {
            let response =
                async { call(&session.link.connect(Duration::ZERO).await?.client).await };
            match response.await {
                Ok(response) => session.outbox.respond(id, response),
                Err(error) => session.outbox.fail(id, error),
            }
        });
    }
}

/// Returns the part of a lock's state whose changes a watch reports.
fn holders(lock: &Inspection) -> Vec<(Option<ClaimId>, ClaimState, Option<ClientInfo>)> {
    let holders = lock.holders.iter();
    holders
        .map(|holder| (holder.claim, holder.state, holder.client_info.clone()))
        .collect()
}

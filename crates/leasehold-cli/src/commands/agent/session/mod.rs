//! One client connection: its requests, waits and holds, all of which end when it closes.

mod handover;
mod hello;
mod supervisor;

use super::answers::{
    AsText, BusyAnswer, ChangeNotice, CredentialsAnswer, GrantAnswer, LossNotice, OtherCapacity,
    ResumedLock, StoreAnswer, TimeLeft,
};
use super::claims::{SessionClaim, SessionClaims};
use super::clients::StoreClients;
use super::hold::{AgentHold, LossReason, ReleaseResult, abandon_all};
use super::lines::{Outbox, RequestReader};
use super::link::{Connected, StoreLink};
use super::requests::{
    AcquireOrder, AgentRequest, CheckOrder, CredentialsOrder, OfHold, OfName, ResizeOrder,
};
use crate::os::now;
use crate::os::peer::ClientConnection;
use crate::output::view::{LockView, millis};
use crate::store::notices;
use crate::store::revoke::revoke_holds;
use futures_util::future::join_all;
use leasehold::{
    ClaimId, ClaimState, Client, ClientInfo, Error, GuardSet, Inspection, Instant, LostWhy, Notice,
};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinHandle, spawn_local};
use tokio::time::sleep;

/// After connecting, a wait keeps at least this much time, so that its first request can complete.
const LAST_CHANCE: Duration = Duration::from_millis(250);

const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(5);

/// The state of one connection.
pub struct Session {
    version: u64,
    /// Shared with the other sessions of the same process.
    store: Rc<StoreLink>,
    claims: RefCell<SessionClaims>,
    /// Oldest first.
    recent_detaches: RefCell<VecDeque<handover::RecentDetach>>,
    outbox: Outbox,
    /// Carries the losses that the library reports on its own thread.
    losses: UnboundedSender<(u64, LostWhy)>,
    /// When [`Session::supervise`] runs next, unless it is woken.
    wakes_at: Cell<Instant>,
    wake: Notify,
    /// The task that publishes the latest notices.
    poster: Cell<Option<JoinHandle<()>>>,
    /// The task of the pending `credentials` request. A later request replaces it.
    supplier: Cell<Option<AbortHandle>>,
}

/// What a session needs from its agent.
pub struct SessionContext<'a> {
    /// The pool of library clients.
    pub clients: &'a Rc<StoreClients>,
    /// True once the agent is shutting down.
    pub closes: watch::Receiver<bool>,
}

impl Session {
    /// Serves one connection until the client closes it.
    pub async fn serve(
        SessionContext { clients, closes }: SessionContext<'_>,
        client: ClientConnection<impl AsyncRead + Unpin, impl AsyncWrite + Unpin>,
    ) {
        let ClientConnection { input, output, process: peer, .. } = client;
        let (outbox, write) = Outbox::new(output);
        let work = async move {
            let mut input = RequestReader::new(input);
            if let Some((version, store)) =
                hello::begin(clients, &mut input, &outbox, peer.pid).await
            {
                let (sender, losses) = unbounded_channel();
                let session = Rc::new(Session::new(version, store, outbox, sender));
                let supervisor = Rc::clone(&session).supervise(closes, peer, losses);
                let mut supervisor = spawn_local(supervisor);
                tokio::select! {
                    () = session.read(&mut input) => supervisor.abort(),
                    _ = &mut supervisor => {}
                }
                session.supplier.take().inspect(AbortHandle::abort);
                session.end().await;
                clients.leave(session.store.key());
            }
        };
        tokio::join!(work, write);
    }

    fn new(
        version: u64,
        store: Rc<StoreLink>,
        outbox: Outbox,
        losses: UnboundedSender<(u64, LostWhy)>,
    ) -> Session {
        Session {
            version,
            store,
            claims: RefCell::default(),
            recent_detaches: RefCell::default(),
            outbox,
            losses,
            wakes_at: Cell::new(Instant::FAR),
            wake: Notify::new(),
            poster: Cell::new(None),
            supplier: Cell::new(None),
        }
    }

    async fn read(self: &Rc<Session>, input: &mut RequestReader<impl AsyncRead + Unpin>) {
        while let Some(request) = input.next(self.version).await {
            match request {
                Ok((id, request)) => self.perform(id, request, now()),
                Err(unreadable) => self.outbox.refuse(unreadable),
            }
            // Backpressure for a client that does not read its responses. It keeps its locks.
            self.outbox.room().await;
        }
    }

    fn perform(self: &Rc<Session>, id: u64, request: AgentRequest, read_at: Instant) {
        let begins = matches!(
            request,
            AgentRequest::Acquire(_) | AgentRequest::Resume(_) | AgentRequest::Watch(_)
        );
        if begins && self.claims.borrow().contains(id) {
            return self.outbox.fail(id, Error::config("this id names another lock"));
        }
        match request {
            AgentRequest::Hello(_) => self.outbox.fail(id, Error::config("hello was said before")),
            AgentRequest::Acquire(order) => self.acquire(id, order, read_at),
            AgentRequest::Check(order) => self.check(id, &order, read_at),
            AgentRequest::Downgrade(OfHold { hold }) => self.downgrade(id, hold, read_at),
            AgentRequest::Release(OfHold { hold }) => self.release(id, hold, read_at),
            AgentRequest::Detach(order) => self.detach(id, &order, read_at),
            AgentRequest::Resume(order) => self.resume(id, &order.ticket, read_at),
            AgentRequest::Free(order) => self.call(id, async move |client| {
                Ok(StoreAnswer::Freed(handover::free(client, &order).await?))
            }),
            AgentRequest::Credentials(order) => self.supply(id, *order),
            AgentRequest::List => self.call(id, async |client| {
                Ok(StoreAnswer::Locks(client.list().await?.iter().map(LockView::from).collect()))
            }),
            AgentRequest::Inspect(OfName { name }) => self.call(id, async |client| {
                Ok(StoreAnswer::Lock(LockView::from(&client.inspect(name).await?)))
            }),
            AgentRequest::Revoke(OfName { name }) => self.call(id, async move |client| {
                Ok(StoreAnswer::Revoked(revoke_holds(client, &name, false).await?))
            }),
            AgentRequest::Resize(ResizeOrder { name, permits }) => {
                self.call(id, async move |client| {
                    Ok(StoreAnswer::Before(client.resize(name, permits).await?))
                });
            }
            AgentRequest::Watch(OfName { name }) => {
                let task = spawn_local(Rc::clone(self).watch(id, name));
                self.claims.borrow_mut().insert(id, SessionClaim::Watches(task.abort_handle()));
            }
        }
    }

    /// Stores a client's credentials. With `wait`, responds only once fresh ones are needed.
    fn supply(self: &Rc<Session>, id: u64, order: CredentialsOrder) {
        let waits = order.wait;
        let wanted = self.store.credentials().and_then(|supplied| {
            let (credentials, wanted) =
                (order.credentials(&self.store.key().store)?, supplied.wanted());
            supplied.supply(credentials);
            Ok(wanted)
        });
        match wanted {
            Ok(mut wanted) if waits => {
                let session = Rc::downgrade(self);
                let task = spawn_local(async move {
                    if let (Ok(()), Some(session)) = (wanted.changed().await, session.upgrade()) {
                        session.outbox.answer(id, CredentialsAnswer { wanted: true });
                    }
                });
                self.supplier.replace(Some(task.abort_handle())).inspect(AbortHandle::abort);
            }
            Ok(_) => self.outbox.answer(id, CredentialsAnswer { wanted: false }),
            Err(error) => self.outbox.fail(id, error),
        }
    }

    fn acquire(self: &Rc<Session>, id: u64, order: Box<AcquireOrder>, read_at: Instant) {
        if let Err(error) = order.check(self.version) {
            return self.outbox.fail(id, error);
        }
        let session = Rc::clone(self);
        let task = spawn_local(async move {
            let granted = session.wait_for_grant(&order, read_at).await;
            // No await follows, so a `release` finds either the wait or the hold.
            match granted {
                Ok(Some(guards)) => {
                    return session.hold(id, AgentHold::new(guards, order), read_at);
                }
                Ok(None) => session.outbox.answer(id, BusyAnswer::new(session.capacities())),
                Err(error) => session.outbox.fail(id, error),
            }
            session.claims.borrow_mut().remove(id);
        });
        self.claims.borrow_mut().insert(id, SessionClaim::Waits(task.abort_handle()));
        self.wake_if_late();
    }

    /// Waits for the store and then for the locks, both within `wait_ms`.
    async fn wait_for_grant(
        &self,
        order: &AcquireOrder,
        read_at: Instant,
    ) -> Result<Option<GuardSet>, Error> {
        let mut wait = order.wait_ms.map_or(Duration::MAX, Duration::from_millis);
        let Connected { client, .. } = match self.store.connected() {
            Some(connected) => connected,
            None => {
                let connected = Box::pin(self.store.wait(wait)).await?;
                wait = wait.saturating_sub(now().since(read_at)).max(wait.min(LAST_CHANCE));
                connected
            }
        };
        let locks = order.locks(client)?;
        if order.wait_ms.is_none() {
            return locks.acquire().await.map(Some);
        }
        locks.acquire_timeout(wait).await
    }

    fn capacities(&self) -> Vec<OtherCapacity> {
        self.store.connected().map(|store| store.capacities.take()).unwrap_or_default()
    }

    /// Registers a new hold, and sends the grant to the client.
    fn hold(&self, id: u64, new_hold: AgentHold, read_at: Instant) {
        let mut hold = Box::new(new_hold);
        let for_ms = millis(hold.tell(read_at));
        let (guards, order) = (hold.guards(), hold.order());
        for guard in guards {
            let losses = self.losses.clone();
            guard.on_lost(move |why| losses.send((id, why)).unwrap_or_default());
        }
        let named = order.names.first();
        let first =
            guards.iter().find(|guard| named.is_some_and(|it| it == guard.resource().as_str()));
        let first = first.unwrap_or(&guards[0]);
        let of_set = || guards.iter().filter(|_| named.is_some());
        let answer = GrantAnswer {
            token: AsText(first.token()),
            claim: AsText(first.claim()),
            for_ms,
            tokens: of_set().map(|it| (it.resource().as_str(), AsText(it.token()))).collect(),
            claims: of_set().map(|it| (it.resource().as_str(), AsText(it.claim()))).collect(),
            resumed: order.is_resumed.then(|| ResumedLock::from(order)),
            capacities: self.capacities(),
            warnings: self.store.connected().map(|it| it.warnings(guards)).unwrap_or_default(),
        };
        self.outbox.answer(id, answer);
        self.claims.borrow_mut().insert(id, SessionClaim::Holds(hold));
        self.wake_if_late();
    }

    fn check(&self, id: u64, order: &CheckOrder, read_at: Instant) {
        let left = self.claims.borrow_mut().with_hold(order.hold, |hold| {
            if let Some(span) = order.min_hold_ms {
                hold.set_min_hold(Duration::from_millis(span))?;
            }
            if let Some(span) = order.max_hold_ms {
                hold.set_max_hold(Duration::from_millis(span));
            }
            Ok(self.time_left(order.hold, hold, read_at))
        });
        match left.unwrap_or(Ok(Duration::ZERO)) {
            Ok(left) => self.outbox.answer(id, TimeLeft::from(left)),
            Err(error) => self.outbox.fail(id, error),
        }
        self.wake_if_late();
    }

    /// Returns the time left on a hold. Since version 2, a loss notification precedes a zero.
    fn time_left(&self, id: u64, hold: &mut AgentHold, read_at: Instant) -> Duration {
        let left = hold.tell(read_at);
        if left.is_zero()
            && self.version > 1
            && let Some(reason) = hold.loss()
        {
            self.report_loss(id, hold, reason);
        }
        left
    }

    fn report_loss(&self, id: u64, hold: &mut AgentHold, reason: LossReason) {
        if hold.report() {
            let word = (self.version > 1).then(|| reason.word());
            self.outbox.send(&LossNotice { lost: id, why: reason.to_string(), reason: word });
            // Monitors detect an expiry themselves, and the other reasons have their own notices.
            if let LossReason::MaxHold | LossReason::Lease(LostWhy::Ended | LostWhy::Store) = reason
            {
                self.post(notices::for_loss(hold.guards()));
            }
        }
    }

    fn post(&self, notices: Vec<Notice>) {
        if let Some(task) = notices::post_in_background(self.client(), notices) {
            self.poster.set(Some(task));
        }
    }

    /// Keeps one permit of a lock, or of each of several.
    fn downgrade(self: &Rc<Session>, id: u64, hold: u64, read_at: Instant) {
        let Some(guards) = self.claims.borrow_mut().with_hold(hold, |hold| hold.guards().to_vec())
        else {
            return self.outbox.answer(id, TimeLeft::from(Duration::ZERO));
        };
        let session = Rc::clone(self);
        spawn_local(async move {
            let done = join_all(guards.iter().map(|guard| guard.downgrade())).await;
            // Drop before responding: a `release` that follows must really release the lock.
            drop(guards);
            match done.into_iter().find_map(Result::err) {
                Some(error) => session.outbox.fail(id, error),
                None => {
                    let order = CheckOrder { hold, max_hold_ms: None, min_hold_ms: None };
                    session.check(id, &order, read_at);
                }
            }
        });
    }

    fn release(self: &Rc<Session>, id: u64, claim: u64, read_at: Instant) {
        let ended = self.claims.borrow_mut().remove(claim);
        let Some(SessionClaim::Holds(mut hold)) = ended else {
            if ended.is_none() {
                self.undo_detach(claim, read_at);
            }
            self.cancel(claim, ended);
            return self.outbox.answer(id, TimeLeft::from(Duration::ZERO));
        };
        let (left, session) = (self.time_left(claim, &mut hold, read_at), Rc::clone(self));
        // The library stops retrying after one TTL, but a resumed lock may have a far longer lease.
        let stored = hold.order().is_resumed.then(|| hold.stored_locks(&self.client()));
        spawn_local(async move {
            let only = if let [guard] = hold.guards() { Some(guard.claim()) } else { None };
            let ReleaseResult { was_held, warning } = hold.release().await;
            if let Some(Ok(locks)) = stored.filter(|_| !was_held || warning.is_some()) {
                session.release_in_background(Rc::new(locks));
            }
            let told = if was_held { left } else { Duration::ZERO };
            session.outbox.answer(id, TimeLeft::from(told).with_warning(warning));
            // Only the release revealed this loss, so monitors do not know of it yet.
            if let Some(claim) = only.filter(|_| !was_held && !left.is_zero()) {
                session.post(vec![Notice::Lost(claim)]);
            }
        });
    }

    /// Cancels the wait or the watch that the request `id` started.
    fn cancel(&self, id: u64, claim: Option<SessionClaim>) {
        match claim {
            Some(SessionClaim::Waits(task)) => {
                task.abort();
                self.outbox.answer(id, BusyAnswer::new(Vec::new()));
            }
            Some(SessionClaim::Watches(task)) => task.abort(),
            Some(SessionClaim::Holds(_)) | None => {}
        }
    }

    /// Reports the holders of a lock now, and after each change.
    async fn watch(self: Rc<Session>, id: u64, name: String) {
        let first = async {
            let Connected { client, .. } = self.store.wait(Duration::ZERO).await?;
            Ok((client, client.inspect(&name).await?))
        };
        let (client, mut seen) = match first.await {
            Ok(first) => first,
            Err(error) => {
                self.claims.borrow_mut().remove(id);
                return self.outbox.fail(id, error);
            }
        };
        self.outbox.answer(id, StoreAnswer::Lock(LockView::from(&seen)));
        loop {
            self.outbox.room().await;
            match client.changed(&name, &seen).await {
                Ok(lock) => {
                    if holders(&lock) != holders(&seen) {
                        self.outbox.send(&ChangeNotice { watch: id, lock: LockView::from(&lock) });
                    }
                    seen = lock;
                }
                // An operator may grant the missing permission.
                Err(_) => sleep(PAUSE_AFTER_ERROR).await,
            }
        }
    }

    /// Runs `call` in the background, and responds with its result.
    fn call(
        self: &Rc<Session>,
        id: u64,
        work: impl AsyncFnOnce(&Client) -> Result<StoreAnswer, Error> + 'static,
    ) {
        let session = Rc::clone(self);
        spawn_local(async move {
            let answer = async { work(&session.store.wait(Duration::ZERO).await?.client).await };
            match answer.await {
                Ok(answer) => session.outbox.answer(id, answer),
                Err(error) => session.outbox.fail(id, error),
            }
        });
    }

    /// Cancels the waits and watches of a disconnected client, and abandons its holds.
    async fn end(&self) {
        let mut holds = Vec::new();
        for claim in self.claims.take().into_claims() {
            match claim {
                SessionClaim::Holds(hold) => holds.push(*hold),
                SessionClaim::Waits(task) | SessionClaim::Watches(task) => task.abort(),
            }
        }
        if !holds.is_empty() {
            abandon_all(holds, self.client()).await;
        }
        // A client often exits right after a loss, and disconnecting would cancel its notice.
        if let Some(task) = self.poster.take() {
            let _ = task.await;
        }
    }
}

/// Returns the part of a lock's state whose changes a watch reports.
fn holders(lock: &Inspection) -> Vec<(Option<ClaimId>, ClaimState, Option<ClientInfo>)> {
    let holders = lock.holders.iter();
    holders.map(|holder| (holder.claim, holder.state, holder.about.clone())).collect()
}

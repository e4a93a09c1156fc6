//! The locks of one client: how its requests leave and come back.
//!
//! A request leaves inside [`Locks::send`]; its reply is handled on the task that reads it. A
//! request is sent again only after a definite refusal, and only while no later request of its
//! claim was handed over.

use super::claims::Claims;
use super::expiries::Expiries;
use super::notifications::Notifications;
use super::permits::Permits;
use super::release::Copies;
use crate::engine::{EventSender, Operation, Reply, Request, map_error};
use crate::engines::redis::transport::connection::{Connection, NoReply, OnReply};
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::node::CONNECT;
use crate::engines::redis::transport::script::{eval, only_reply};
use crate::engines::redis::transport::servers::Servers;
use crate::error::Error;
use crate::world::{Unpoisoned, World};
use leasehold_core::{
    Block, Blocker, ClaimId, Durability, Instant, LeaseSpan, ReleaseMode, RenewReply, Renewed,
    ResourceName,
};
use leasehold_wire::{
    Call, ClientRegistry, Detach, Keys, LockState, RenewOutcome, Reply as Answer, Space, detach,
    forget, release, renew,
};
use redis::{Cmd, cmd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

/// The locks of one client on its servers.
pub(crate) struct Locks {
    pub(crate) servers: Servers,
    pub(crate) space: Space,
    pub(crate) world: World,
    pub(crate) client: u64,
    pub(crate) events: EventSender,
    /// For each token counter: smaller tokens were granted by a store that has lost the counter.
    /// Zero until the counter was raised.
    pub(crate) floors: Vec<AtomicU64>,
    /// Wakes the registry's writer.
    pub(crate) registry: Notify,
    /// True if the registry may have been lost: then it is written anew.
    pub(crate) rewrite: AtomicBool,
    pub(crate) claims: Mutex<Claims>,
    pub(crate) expiries: Mutex<Expiries>,
    /// The client as others see it, as JSON.
    pub(crate) about: String,
    /// Whether waiters are notified of their grants.
    pub(crate) notifications: Notifications,
    /// True once a server has refused `CLIENT TRACKING`. Followers poll then.
    pub(crate) refuses_tracking: AtomicBool,
    /// True once a server has refused the script of a read-only client.
    pub(crate) refuses_scripts: AtomicBool,
    /// True once a server has refused the `INFO` of a monitor.
    pub(crate) refuses_info: AtomicBool,
    /// Warnings for the user about this server.
    pub(crate) warnings: Mutex<Vec<String>>,
    /// True once the engine takes no more requests.
    pub(crate) closing: AtomicBool,
    /// The engine of locks with several permits; not set for the servers of a quorum.
    pub(crate) permits: OnceLock<Permits>,
}

/// A script that is called for a request.
pub(crate) struct Script {
    pub(crate) request: Request,
    pub(crate) by: Arc<Connection>,
    pub(crate) call: Call,
    /// Handles the reply.
    pub(crate) then: fn(&Arc<Locks>, Script, Result<Answer, CommandError>),
    /// The other connections that carry the same release.
    pub(crate) copies: Option<Arc<Copies>>,
    /// How often a node of a Cluster has refused it because of the slot.
    pub(crate) refusals: u32,
    /// True if it goes to a node that does not own the slot yet.
    pub(crate) asking: bool,
}

impl Script {
    pub(crate) fn new(
        request: Request,
        by: Arc<Connection>,
        call: Call,
        then: fn(&Arc<Locks>, Script, Result<Answer, CommandError>),
    ) -> Script {
        Script { request, by, call, then, copies: None, refusals: 0, asking: false }
    }
}

/// When a request may leave.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum When {
    /// Now: it was just handed over.
    First,
    /// Now, if it is still its claim's last request, and not overdue.
    Again,
}

impl Locks {
    /// Returns this client's description for its registry, with the labels of its claims and the
    /// counts of its holds.
    pub(crate) fn about(&self) -> String {
        let about = self.events.labels().all_in(&self.about).unwrap_or_else(|| self.about.clone());
        self.events.monitoring().usage.add_to(&about).unwrap_or(about)
    }

    pub(crate) fn claims(&self) -> MutexGuard<'_, Claims> {
        self.claims.locked()
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Hands a request over; see [`Engine::send`](crate::engine::Engine::send).
    pub(crate) fn send(self: &Arc<Locks>, request: Request) -> Option<Reply> {
        if self.is_closing() {
            return refuse(&request, Error::unavailable("the engine is closed"));
        }
        if self.is_for_permits(&request) {
            return self.send_for_permits(request);
        }
        let by = self.servers.of(self.slot(&request.resource)).and_then(|node| {
            match request.operation {
                Operation::Renew { .. } => node.driver(),
                _ => node.connection(request.awaited),
            }
        });
        match (request.operation, by) {
            (Operation::Release(mode), by) => return self.release(request, mode, by),
            (_, Err(error)) => return refuse(&request, error),
            (Operation::Claim(ask), Ok(by)) => self.claim(request, ask, by),
            (Operation::Renew { tokens, .. }, Ok(by)) => {
                self.claims().follows(&request);
                let call = renew(self.keys(&request), request.claim, request.terms, tokens);
                let script = Script::new(request, by, self.declared(call), renewed);
                self.run(script, When::First, false);
            }
        }
        None
    }

    pub(crate) fn keys(&self, request: &Request) -> Keys {
        self.space.keys(&request.resource)
    }

    /// Declares all keys of a call, unless it must work while a Cluster migrates its slot.
    pub(crate) fn declared(&self, call: Call) -> Call {
        match self.servers {
            Servers::One(_) => call.declaring_all_keys(),
            Servers::Cluster(_) => call,
        }
    }

    /// The resource's slot; `None` unless each slot has its own counter.
    pub(crate) fn slot(&self, resource: &ResourceName) -> Option<u16> {
        self.space.slot_of(resource)
    }

    /// The floor of the resource's counter.
    pub(crate) fn floor(&self, resource: &ResourceName) -> &AtomicU64 {
        &self.floors[usize::from(self.slot(resource).unwrap_or(0))]
    }

    pub(crate) fn answer(&self, request: &Request, reply: Reply) {
        let reply = map_error(reply, |error| error.on(super::NAME).about(&request.resource));
        self.events.send(request.answered(reply));
    }

    pub(crate) fn run(self: &Arc<Locks>, script: Script, when: When, whole: bool) {
        let mut commands = vec![eval(&script.call, whole)];
        if script.asking {
            commands.insert(0, cmd("ASKING"));
        } else {
            self.raise_first(&script.by, &script.request.resource);
        }
        let (locks, by, deadline) =
            (Arc::clone(self), Arc::clone(&script.by), script.request.deadline);
        let order = (when == When::Again).then(|| script.request.clone());
        let on_reply: OnReply =
            Box::new(move |values| match only_reply(values, script.call.script.name) {
                Err(error) if error.says("NOSCRIPT") && !whole => {
                    locks.run(script, When::Again, true)
                }
                Ok(reply) => (script.then)(&locks, script, Ok(reply)),
                Err(error) => match locks.servers.refused(&script.by, &error) {
                    Some(redirect) => locks.redirect(script, redirect),
                    None => (script.then)(&locks, script, Err(error)),
                },
            });
        match order {
            None => self.post(&by, &commands, deadline, on_reply),
            Some(request) => self.post_again(&by, &commands, &request, on_reply),
        }
    }

    pub(crate) fn post(
        &self,
        by: &Arc<Connection>,
        commands: &[Cmd],
        deadline: Instant,
        on_reply: OnReply,
    ) {
        if let Err(on_reply) = by.send(commands, deadline, on_reply) {
            on_reply(Err(NoReply::NotSent));
        }
    }

    /// Sends a request again, under the lock that a later request of its claim takes before it
    /// leaves. If it cannot be sent, the outcome is unknown: an earlier part of the request may
    /// have taken effect.
    fn post_again(
        &self,
        by: &Arc<Connection>,
        commands: &[Cmd],
        request: &Request,
        on_reply: OnReply,
    ) {
        let claims = self.claims();
        let allowed = claims.is_last(request) && self.world.now() < request.deadline;
        let refused = if allowed {
            by.send(commands, request.deadline, on_reply).err()
        } else {
            Some(on_reply)
        };
        drop(claims);
        if let Some(on_reply) = refused {
            on_reply(Err(NoReply::Unknown));
        }
    }

    /// Calls a script that belongs to no claim, and waits for its reply.
    pub(crate) async fn ask(
        &self,
        by: &Arc<Connection>,
        call: &Call,
        deadline: Instant,
    ) -> Result<Answer, CommandError> {
        self.ask_after(by, call, deadline, |_| {}).await
    }

    /// Like [`Locks::ask`], but calls `prepare` first on each connection that a redirect leads to.
    pub(crate) async fn ask_after(
        &self,
        by: &Arc<Connection>,
        call: &Call,
        deadline: Instant,
        prepare: impl Fn(&Arc<Connection>),
    ) -> Result<Answer, CommandError> {
        let name = call.script.name;
        // The request that this is for may be overdue already. A connection ends by an overdue
        // request.
        let deadline = deadline.max(self.world.now() + CONNECT);
        let (mut by, mut whole, mut refusals) = (Arc::clone(by), false, 0);
        loop {
            match only_reply(by.request(&[eval(call, whole)], deadline).await, name) {
                Err(error) if error.says("NOSCRIPT") && !whole => whole = true,
                Err(error) => {
                    by = self.next_after(error, (&by, refusals), deadline).await?;
                    prepare(&by);
                    refusals += 1;
                }
                reply => return reply,
            }
        }
    }

    /// Lists the claim for `life`, also if its client ends: for holds that outlive it, and for
    /// locks that stay closed.
    pub(crate) async fn list_for(
        self: &Arc<Locks>,
        request: &Request,
        life: Duration,
    ) -> Result<(), CommandError> {
        let by = &self.servers.shared().map_err(|_| CommandError::NotSent)?;
        if request.claim.client() == self.client {
            // The client may end before the registry's writer has described it.
            let own = ClientRegistry { client: self.client, life, about: &self.about() };
            let about = leasehold_wire::registry(&self.space, own, &[], &[]);
            self.ask(by, &about, request.deadline).await?;
        }
        // First, so that the registry's writer does not write it as an ordinary entry meanwhile.
        let token = self.claims().outlives(request.claim);
        self.unlist_after(request, life);
        let hold = Detach { claim: request.claim, life, token, resource: request.resource.clone() };
        self.ask(by, &detach(&self.space, &hold), request.deadline).await.map(|_| ())
    }

    /// Removes a claim from the registry of its client, which may have ended.
    pub(crate) fn forget_elsewhere(self: &Arc<Locks>, claim: ClaimId) {
        let (locks, call) = (Arc::clone(self), forget(&self.space, claim.client(), Some(claim)));
        self.world.spawn(async move {
            if let Ok(by) = locks.servers.shared() {
                // A registry shows a hold only where the lock's key carries it, so a failure here
                // does no harm.
                let _ = locks.ask(&by, &call, locks.world.now() + CONNECT).await;
            }
        });
    }
}

pub(crate) fn blocker(state: &LockState) -> Blocker {
    Blocker { by: state.record.claim(), lease_left: state.left }
}

fn renewed(locks: &Arc<Locks>, script: Script, reply: Result<Answer, CommandError>) {
    let Script { request, by, .. } = script;
    let (others_wait, tokens) = match reply.and_then(|reply| Ok(RenewOutcome::read(&reply)?)) {
        Ok(RenewOutcome::Renewed { others_wait, tokens }) => (others_wait, tokens),
        Ok(RenewOutcome::Lost) => {
            // A claim of another client may have permits, which the request does not say.
            let may_have_permits =
                locks.permits.get().is_some() && locks.claims().resource(request.claim).is_none();
            let reply = match may_have_permits {
                true => locks.send_for_permits(request.clone()),
                false => Some(Reply::Renew(Ok(RenewReply::Lost))),
            };
            return reply.into_iter().for_each(|reply| locks.answer(&request, reply));
        }
        Ok(RenewOutcome::Free) => {
            locks.answer(&request, Reply::Renew(Ok(RenewReply::Lost)));
            return locks.grant_next(request, by);
        }
        Err(error) => {
            return locks.answer(&request, request.refuse(error.into_error(&locks.space)));
        }
    };
    let Operation::Renew { detached, tokens: wanted } = request.operation else { return };
    let block = locks.set_aside(&request.resource, tokens);
    let renewed = Renewed { bound: LeaseSpan::FromSend(request.terms.ttl), block, others_wait };
    let durable = request.durability != Durability::Server;
    if !detached && !durable && (block.is_some() || wanted == 0) {
        return locks.answer(&request, Reply::Renew(Ok(RenewReply::Renewed(renewed))));
    }
    let locks = Arc::clone(locks);
    locks.world.clone().spawn(async move {
        if block.is_none() && wanted > 0 {
            // If this fails, the next renewal that wants tokens tries again.
            let _ = locks.raise(&by, &request.resource, request.deadline).await;
        }
        let life = request.terms.ttl + request.terms.lock_delay;
        let listed = if detached { locks.list_for(&request, life).await } else { Ok(()) };
        if let Err(error) = listed {
            return locks.answer(&request, request.refuse(error.into_error(&locks.space)));
        }
        let answering = Arc::clone(&locks);
        locks.once_durable(request.clone(), move |confirmed| {
            let reply = confirmed.map(|()| RenewReply::Renewed(renewed));
            answering.answer(&request, Reply::Renew(reply));
        });
    });
}

impl Locks {
    /// The tokens up to `last`, unless the counter is below the floor: then they are no tokens.
    pub(crate) fn set_aside(
        &self,
        resource: &ResourceName,
        (last, count): (u64, u32),
    ) -> Option<Block> {
        let first = self.token(resource, last.checked_sub(u64::from(count).checked_sub(1)?)?)?;
        Some(Block { first, count })
    }

    /// Grants a free lock to the next waiter, by the release of a claim that never existed.
    pub(crate) fn grant_next(self: &Arc<Locks>, mut request: Request, by: Arc<Connection>) {
        // The renewal may have been answered late. A connection ends by an overdue request.
        request.deadline = request.deadline.max(self.world.now() + CONNECT);
        let never = ClaimId::new(self.client, self.world.random());
        let call = release(self.keys(&request), never, ReleaseMode::Own { keep: Duration::ZERO });
        let then = |_: &Arc<Locks>, _: Script, _: Result<Answer, CommandError>| {};
        self.run(Script::new(request, by, call, then), When::First, false);
    }
}

pub(crate) fn refuse(request: &Request, error: Error) -> Option<Reply> {
    Some(request.refuse(error.on(super::NAME).about(&request.resource)))
}

pub(crate) fn word(name: &str, key: &str) -> Cmd {
    let mut word = Cmd::with_capacity(2, name.len() + key.len());
    word.arg(name).arg(key);
    word
}

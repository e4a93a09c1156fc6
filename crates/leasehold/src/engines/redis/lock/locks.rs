//! The shared state of one client's locks, and the dispatch of its requests.
//!
//! [`Locks::send`] sends a request before it returns, and the task that reads the reply handles it.
//! A request is resent only after a definite rejection, and only while no later request of its
//! claim has been passed to the engine.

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
    Call, ClientRegistry, Detach, Keys, LockState, RenewOutcome, Reply as WireReply, Space, detach,
    forget, release, renew,
};
use redis::{Cmd, cmd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

pub(crate) struct Locks {
    pub(crate) servers: Servers,
    pub(crate) space: Space,
    pub(crate) world: World,
    pub(crate) client: u64,
    pub(crate) events: EventSender,
    /// The smallest valid token of each token counter. A smaller one comes from a store that has
    /// lost the counter. Zero until the counter has been raised.
    pub(crate) floors: Vec<AtomicU64>,
    pub(crate) registry: Notify,
    /// True if the registry may have been lost, and must be rewritten in full.
    pub(crate) rewrite: AtomicBool,
    pub(crate) claims: Mutex<Claims>,
    pub(crate) expiries: Mutex<Expiries>,
    /// The client info as JSON, without labels and usage counts.
    pub(crate) about: String,
    pub(crate) notifications: Notifications,
    /// True once a server has rejected `CLIENT TRACKING`. Watchers then poll.
    pub(crate) refuses_tracking: AtomicBool,
    /// True once a server has rejected the script of a read-only client.
    pub(crate) refuses_scripts: AtomicBool,
    pub(crate) refuses_info: AtomicBool,
    pub(crate) warnings: Mutex<Vec<String>>,
    pub(crate) closing: AtomicBool,
    /// The engine for locks with several permits. Not set on the members of a Redlock quorum.
    pub(crate) permits: OnceLock<Permits>,
}

/// A script call on behalf of a request.
pub(crate) struct Script {
    pub(crate) request: Request,
    pub(crate) by: Arc<Connection>,
    pub(crate) call: Call,
    pub(crate) then: fn(&Arc<Locks>, Script, Result<WireReply, CommandError>),
    /// Set if the same release is also sent on other connections.
    pub(crate) copies: Option<Arc<Copies>>,
    pub(crate) refusals: u32,
    /// True if it needs `ASKING`, because its Cluster node does not own the slot yet.
    pub(crate) asking: bool,
}

impl Script {
    pub(crate) fn new(
        request: Request,
        by: Arc<Connection>,
        call: Call,
        then: fn(&Arc<Locks>, Script, Result<WireReply, CommandError>),
    ) -> Script {
        Script { request, by, call, then, copies: None, refusals: 0, asking: false }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum When {
    /// The request was just passed to the engine, and is sent unconditionally.
    First,
    /// The request is sent only if it is still its claim's latest, and not overdue.
    Again,
}

impl Locks {
    /// Returns the client info for the registry, with claim labels and usage counts.
    pub(crate) fn about(&self) -> String {
        let labelled = self.events.labels().append_all(&self.about);
        let info = labelled.unwrap_or_else(|| self.about.clone());
        self.events.monitoring().usage.append_report(&info).unwrap_or(info)
    }

    pub(crate) fn claims(&self) -> MutexGuard<'_, Claims> {
        self.claims.locked()
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// See [`Engine::send`](crate::engine::Engine::send).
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

    pub(crate) fn floor(&self, resource: &ResourceName) -> &AtomicU64 {
        &self.floors[usize::from(self.slot(resource).unwrap_or(0))]
    }

    pub(crate) fn answer(&self, request: &Request, reply: Reply) {
        let reply = map_error(reply, |error| error.on(super::NAME).about(&request.resource));
        self.events.send(request.reply_event(reply));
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

    /// Resends a request while holding the mutex that any later request of its claim takes before
    /// it is sent. If it cannot be resent, the outcome is unknown, because an earlier part of the
    /// request may have taken effect.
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
    ) -> Result<WireReply, CommandError> {
        self.ask_after(by, call, deadline, |_| {}).await
    }

    /// Like [`Locks::eval`], but first calls `setup` on each connection that a redirect leads to.
    pub(crate) async fn ask_after(
        &self,
        by: &Arc<Connection>,
        call: &Call,
        deadline: Instant,
        prepare: impl Fn(&Arc<Connection>),
    ) -> Result<WireReply, CommandError> {
        let name = call.script.name;
        // The originating request may be overdue, and an overdue request closes its connection.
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

    /// Keeps a detached hold or a cooldown in the registry for `life`, even if its client exits.
    pub(crate) async fn list_for(
        self: &Arc<Locks>,
        request: &Request,
        life: Duration,
    ) -> Result<(), CommandError> {
        let by = &self.servers.shared().map_err(|_| CommandError::NotSent)?;
        if request.claim.client() == self.client {
            // The client may exit before the registry writer has stored its info.
            let own = ClientRegistry { client: self.client, life, about: &self.about() };
            let about = leasehold_wire::registry(&self.space, own, &[], &[]);
            self.ask(by, &about, request.deadline).await?;
        }
        // Mark it first, so that the registry writer does not overwrite it with an ordinary entry.
        let token = self.claims().outlives(request.claim);
        self.unlist_after(request, life);
        let hold = Detach { claim: request.claim, life, token, resource: request.resource.clone() };
        self.ask(by, &detach(&self.space, &hold), request.deadline).await.map(|_| ())
    }

    /// Removes a claim from the registry of its client, which may have exited.
    pub(crate) fn forget_elsewhere(self: &Arc<Locks>, claim: ClaimId) {
        let (locks, call) = (Arc::clone(self), forget(&self.space, claim.client(), Some(claim)));
        self.world.spawn(async move {
            if let Ok(by) = locks.servers.shared() {
                // A failure is harmless: a hold is only shown if the lock's key names it.
                let _ = locks.ask(&by, &call, locks.world.now() + CONNECT).await;
            }
        });
    }
}

pub(crate) fn blocker(state: &LockState) -> Blocker {
    Blocker { by: state.record.claim(), lease_left: state.left }
}

fn renewed(locks: &Arc<Locks>, script: Script, reply: Result<WireReply, CommandError>) {
    let Script { request, by, .. } = script;
    let (others_wait, tokens) = match reply.and_then(|reply| Ok(RenewOutcome::read(&reply)?)) {
        Ok(RenewOutcome::Renewed { others_wait, tokens }) => (others_wait, tokens),
        Ok(RenewOutcome::Lost) => {
            // Another client's claim may be in a permit record. The request does not show that.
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
            // If this fails, the next renewal that requests tokens retries.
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
    /// Returns the `count` tokens up to `last`, or `None` if any is below the token floor.
    pub(crate) fn set_aside(
        &self,
        resource: &ResourceName,
        (last, count): (u64, u32),
    ) -> Option<Block> {
        let first = self.token(resource, last.checked_sub(u64::from(count).checked_sub(1)?)?)?;
        Some(Block { first, count })
    }

    /// Grants a free lock to the next waiter, by releasing a claim that never existed.
    pub(crate) fn grant_next(self: &Arc<Locks>, mut request: Request, by: Arc<Connection>) {
        // The renewal's reply may have been late, and an overdue request closes its connection.
        request.deadline = request.deadline.max(self.world.now() + CONNECT);
        let never = ClaimId::new(self.client, self.world.random());
        let call = release(self.keys(&request), never, ReleaseMode::Own { keep: Duration::ZERO });
        let then = |_: &Arc<Locks>, _: Script, _: Result<WireReply, CommandError>| {};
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

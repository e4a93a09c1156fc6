//! The shared state of one client's locks, and the dispatch of its requests.
//!
//! [`Locks::send`] sends a request before it returns, except during a failover, and the task that
//! reads the reply handles it.
//!
//! A request is resent only after a definite rejection, and only while no later request of its
//! claim has been passed to the engine.
//!
//! The *registry* is the hash in Redis that shows a client's claims to `list` and `inspect`.

use super::claim_table::ClaimTable;
use super::early_confirmation::EarlyConfirmation;
use super::expiries::Expiries;
use super::notifications::Notifications;
use super::pause::DelayedRequests;
use super::permits::Permits;
use super::release::Fanout;
use super::replica_loss::ReplicaLoss;
use super::restorable::Recovery;
use super::unattended::Unattended;
use crate::engine::labels::Labels;
use crate::engine::{EventSender, Operation, Reply, Request, map_error};
use crate::engines::redis::transport::connection::{Connection, NoReply, OnReply, Values};
use crate::engines::redis::transport::counter_raises::CounterBounds;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::engines::redis::transport::script::{eval_cmd, single_reply};
use crate::engines::redis::transport::servers::Servers;
use crate::error::Error;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::{Blocker, ClaimId, Instant, ResourceName};
use leasehold_wire::{
    Call, ClientRegistry, Detach, Keys, LockCall, LockState, Reply as WireReply, Space, detach,
    forget,
};
use redis::{Cmd, cmd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

pub(crate) struct Locks {
    pub(crate) servers: Servers,
    /// Builds the names of keys and channels.
    pub(crate) space: Space,
    pub(crate) runtime: Runtime,
    pub(crate) client: u64,
    pub(crate) events: EventSender,
    pub(super) labels: Labels,
    /// What this client knows about each token counter, to reject tokens that may be repeated.
    /// There is one counter for each slot of a Cluster, and otherwise a single one.
    pub(crate) counters: Vec<CounterBounds>,
    /// Wakes the task that writes the registry, which shows this client's claims to others.
    pub(crate) registry_wake: Notify,
    /// True if the registry may have been lost, and must be rewritten in full.
    pub(crate) registry_stale: AtomicBool,
    pub(crate) claims: Mutex<ClaimTable>,
    pub(super) delayed: DelayedRequests,
    /// When to remove cooldowns and detached holds from the registry.
    pub(crate) expiries: Mutex<Expiries>,
    /// The client info as JSON, without labels and usage counts.
    pub(crate) base_info: String,
    pub(crate) notifications: Notifications,
    /// True once a server has rejected `CLIENT TRACKING`. Watchers then poll.
    pub(crate) rejects_tracking: AtomicBool,
    /// True once a server has rejected the script of a read-only client.
    pub(crate) rejects_scripts: AtomicBool,
    /// True once a server has rejected `INFO`, with which monitors detect a restart or a flush.
    pub(crate) rejects_info: AtomicBool,
    pub(crate) warnings: Mutex<Vec<String>>,
    pub(crate) replica_loss: ReplicaLoss,
    pub(crate) unattended: Unattended,
    /// True once a handshake with any node has found clients that use a fallback.
    pub(crate) has_fallback_clients: AtomicBool,
    pub(crate) closing: AtomicBool,
    /// The engine for locks with several permits. Not set on the members of a Redlock quorum.
    pub(crate) permits: OnceLock<Permits>,
    /// Not set if this client takes no part in recoveries.
    pub(crate) recovery: OnceLock<Recovery>,
}

/// A script call on behalf of a request.
pub(crate) struct Script {
    pub(crate) request: Request,
    pub(crate) conn: Arc<Connection>,
    pub(crate) call: LockCall,
    pub(crate) handler: fn(&Arc<Locks>, Script, Result<WireReply, CommandError>),
    /// Set if the same release is also sent on other connections.
    pub(crate) fanout: Option<Arc<Fanout>>,
    pub(crate) redirects: u32,
    /// True if it needs `ASKING`, because its Cluster node does not own the slot yet.
    pub(crate) asking: bool,
    /// The largest token that the client had seen when the script was last sent. A token in its
    /// reply must be larger.
    pub(crate) seen_token: u64,
    /// The confirmation that was sent together with this claim.
    pub(super) early: Option<EarlyConfirmation>,
}

impl Script {
    pub(crate) fn new(
        request: Request,
        conn: Arc<Connection>,
        call: LockCall,
        handler: fn(&Arc<Locks>, Script, Result<WireReply, CommandError>),
    ) -> Script {
        Script {
            request,
            conn,
            call,
            handler,
            fanout: None,
            redirects: 0,
            asking: false,
            seen_token: 0,
            early: None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendKind {
    /// The request was just passed to the engine, and is sent unconditionally.
    First,
    /// The request is sent only if it is still its claim's latest, and not overdue.
    Resend,
}

impl Locks {
    /// Returns the client info for the registry, with claim labels, task counts, overload marks and
    /// usage counts.
    pub(crate) fn client_info(&self) -> String {
        let labelled = self.labels.append_all(&self.base_info);
        let info = labelled.unwrap_or_else(|| self.base_info.clone());

        let monitoring = self.events.monitoring();
        let info = monitoring.task_counts.append_all(&info).unwrap_or(info);
        let marked = monitoring
            .overload_marks
            .append_all(&info, self.runtime.now());
        let info = marked.unwrap_or(info);
        monitoring.usage.append_report(&info).unwrap_or(info)
    }

    pub(crate) fn claims(&self) -> MutexGuard<'_, ClaimTable> {
        self.claims.locked()
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Sends a request that has passed the gate of the recovery.
    pub(crate) fn send(self: &Arc<Locks>, request: Request) -> Option<Reply> {
        let request = self.delay_during_failover(request)?;
        self.send_now(request)
    }

    pub(super) fn send_now(self: &Arc<Locks>, request: Request) -> Option<Reply> {
        if self.is_closing() {
            return reject(&request, Error::unavailable("the engine is closed"));
        }
        if let Some(error) = self.recent_silence(&request) {
            return reject(&request, error);
        }
        self.check_replica_loss(&request);
        if self.is_for_permits(&request) {
            return self.send_to_permits(request);
        }

        // Renewals always use the driver's connection, which works even while the caller's runtime
        // is blocked.
        let conn = self
            .servers
            .node_for(self.slot(&request.resource))
            .and_then(|node| match request.operation {
                Operation::Renew { .. } => node.driver_conn(),
                _ => node.connection(request.awaited),
            });

        match (request.operation, conn) {
            // A release gets the error too: it can still use a connection that carries its claim.
            (Operation::Release(mode), conn) => return self.release(request, mode, conn),
            (_, Err(error)) => return reject(&request, error),
            (Operation::Claim(options), Ok(conn)) => self.claim(request, options, conn),
            (Operation::Renew { tokens, .. }, Ok(conn)) => self.renew(request, tokens, conn),
        }

        None
    }

    pub(crate) fn keys(&self, request: &Request) -> Keys {
        self.space.keys(&request.resource)
    }

    /// Declares all keys of a call, as some servers require. On a Cluster, some stay undeclared, so
    /// that the call works while a migrating slot has its keys on two nodes.
    pub(crate) fn declare_keys(&self, call: LockCall) -> LockCall {
        match self.servers {
            Servers::One(_) => call.declaring_all_keys(),
            Servers::Cluster(_) => call,
        }
    }

    /// The resource's slot; `None` unless each slot has its own counter.
    pub(crate) fn slot(&self, resource: &ResourceName) -> Option<u16> {
        self.space.slot_of(resource)
    }

    pub(crate) fn reply(&self, request: &Request, reply: Reply) {
        let reply = map_error(reply, |error| {
            error
                .with_engine(super::NAME)
                .with_resource(&request.resource)
        });
        self.events.send(request.reply_event(reply));
    }

    /// Sends a script, whose handler gets the reply. With `by_source` it sends the script's source
    /// (`EVAL`) instead of its hash (`EVALSHA`).
    pub(crate) fn run(self: &Arc<Locks>, mut script: Script, kind: SendKind, by_source: bool) {
        script.seen_token = self.seen_token(&script.request.resource);

        let commands = if script.asking {
            // The new node of a migrating slot must not create the hash of copies, which is still
            // to come.
            let call = script.call.to_call(None);
            vec![cmd("ASKING"), eval_cmd(&call, by_source)]
        } else {
            // On a Cluster, this raises the slot's token counter before the connection first uses
            // it.
            self.init_slot(&script.conn, &script.request.resource);
            let call = self.prepare_for(&script.request, &script.call);
            vec![eval_cmd(&call, by_source)]
        };

        let locks = Arc::clone(self);
        let conn = Arc::clone(&script.conn);
        let deadline = script.request.deadline;
        let resend = (kind == SendKind::Resend).then(|| script.request.clone());
        let sent_at = self.runtime.now();
        let on_reply = Box::new(move |values: Values| {
            if values.is_ok() {
                let round_trip = locks.runtime.now().since(sent_at);
                script.conn.record_round_trip(round_trip);
            }
            locks.on_script_reply(script, values, by_source)
        });

        match resend {
            None => self.submit(&conn, &commands, deadline, on_reply),
            Some(request) => self.resubmit(&conn, &commands, &request, on_reply),
        }
    }

    pub(crate) fn on_script_reply(
        self: &Arc<Locks>,
        script: Script,
        values: Values,
        by_source: bool,
    ) {
        match single_reply(values, script.call.name()) {
            // The server has not cached the script, so it executed nothing, and a resend is safe.
            Err(error) if error.has_code("NOSCRIPT") && !by_source => {
                self.run(script, SendKind::Resend, true)
            }
            Ok(reply) => (script.handler)(self, script, Ok(reply)),
            Err(error) => match self.servers.on_rejection(&script.conn, &error) {
                Some((cluster, redirect)) => self.redirect(script, cluster, redirect),
                None => (script.handler)(self, script, Err(error)),
            },
        }
    }

    pub(crate) fn submit(
        &self,
        conn: &Arc<Connection>,
        commands: &[Cmd],
        deadline: Instant,
        on_reply: OnReply,
    ) {
        if let Err(on_reply) = conn.send(commands, deadline, on_reply) {
            on_reply(Err(NoReply::NotSent));
        }
    }

    /// Resends a request, unless it is overdue or its claim has a later one.
    ///
    /// The check and the send happen under the claim table's mutex, which every later request takes
    /// before it is sent. So a claim is never resent after its own release. If the request cannot
    /// be resent, its outcome is unknown, because an earlier part of it may have taken effect.
    fn resubmit(
        &self,
        conn: &Arc<Connection>,
        commands: &[Cmd],
        request: &Request,
        on_reply: OnReply,
    ) {
        let claims = self.claims();
        let allowed = claims.is_latest(request) && self.runtime.now() < request.deadline;
        let unsent = if allowed {
            conn.send(commands, request.deadline, on_reply).err()
        } else {
            Some(on_reply)
        };
        drop(claims);

        // The callback may lock the claim table, so it runs only after the mutex is released.
        if let Some(on_reply) = unsent {
            on_reply(Err(NoReply::Unknown));
        }
    }

    /// Calls a script that belongs to no claim, and waits for its reply.
    pub(crate) async fn eval(
        &self,
        conn: &Arc<Connection>,
        call: &Call,
        deadline: Instant,
    ) -> Result<WireReply, CommandError> {
        self.eval_with_setup(conn, call, deadline, |_| {}).await
    }

    /// Like [`Locks::eval`], but first calls `setup` on each connection that a redirect leads to.
    pub(crate) async fn eval_with_setup(
        &self,
        conn: &Arc<Connection>,
        call: &Call,
        deadline: Instant,
        setup: impl Fn(&Arc<Connection>),
    ) -> Result<WireReply, CommandError> {
        let name = call.script.name;

        // The deadline may be that of an earlier request, and have passed. Sending an overdue
        // request would close the connection, so allow at least `IO_TIMEOUT`.
        let deadline = deadline.max(self.runtime.now() + IO_TIMEOUT);

        let mut conn = Arc::clone(conn);
        let mut by_source = false;
        let mut redirects = 0;
        loop {
            match single_reply(
                conn.request(&[eval_cmd(call, by_source)], deadline).await,
                name,
            ) {
                Err(error) if error.has_code("NOSCRIPT") && !by_source => by_source = true,
                Err(error) => {
                    conn = self
                        .follow_redirect(error, &conn, redirects, deadline)
                        .await?;
                    setup(&conn);
                    redirects += 1;
                }
                reply => return reply,
            }
        }
    }

    /// Keeps a detached hold or a cooldown in the registry for the duration `life`, even if its
    /// client exits.
    pub(crate) async fn register_detached(
        self: &Arc<Locks>,
        request: &Request,
        life: Duration,
    ) -> Result<(), CommandError> {
        let conn = &self
            .servers
            .main_conn()
            .map_err(|_| CommandError::NotSent)?;

        if request.claim.client() == self.client {
            // Write the client info (`about`) now, since the client may exit before the background
            // task has stored it.
            let header = ClientRegistry {
                client: self.client,
                life,
                client_info: &self.client_info(),
            };
            let call = leasehold_wire::registry(&self.space, header, &[], &[]);
            self.eval(conn, &call, request.deadline).await?;
        }

        // Mark it first, so that the registry writer does not overwrite it with an ordinary entry.
        let token = self.claims().mark_detached(request.claim);
        self.unregister_after(request, life);

        let hold = Detach {
            claim: request.claim,
            life,
            token,
            resource: request.resource.clone(),
        };
        self.eval(conn, &detach(&self.space, &hold), request.deadline)
            .await
            .map(|_| ())
    }

    /// Removes a claim from the registry of its client, which may have exited.
    pub(crate) fn unregister_claim(self: &Arc<Locks>, claim: ClaimId) {
        let locks = Arc::clone(self);
        let call = forget(&self.space, claim.client(), Some(claim));

        self.runtime.spawn(async move {
            if let Ok(conn) = locks.servers.main_conn() {
                // A failure is harmless: a hold is only shown if the lock's key names it.
                let _ = locks
                    .eval(&conn, &call, locks.runtime.now() + IO_TIMEOUT)
                    .await;
            }
        });
    }
}

pub(crate) fn to_blocker(state: &LockState) -> Blocker {
    Blocker::mutex(state.record.claim(), state.left)
}

pub(crate) fn reject(request: &Request, error: Error) -> Option<Reply> {
    Some(
        request.refuse(
            error
                .with_engine(super::NAME)
                .with_resource(&request.resource),
        ),
    )
}

pub(crate) fn key_cmd(name: &str, key: &str) -> Cmd {
    let mut command = Cmd::with_capacity(2, name.len() + key.len());
    command.arg(name).arg(key);
    command
}

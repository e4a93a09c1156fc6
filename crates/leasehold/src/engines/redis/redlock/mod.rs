//! The engine for several independent Redis servers, of which a majority decides (Redlock).
//!
//! It works as long as a majority of the servers is reachable.
//!
#![doc = include_str!("docs.md")]

mod claim;
pub(super) mod config;
#[cfg(feature = "diagnose")]
pub(crate) mod diagnose;
mod gate;
mod inspect;
mod member;
mod membership;
mod membership_plan;
mod release;
mod renew;
mod votes;

pub use config::servers;

use super::NodeEventInbox;
use super::location;
use super::lock::locks::Locks;
use super::lock::registry;
use super::transport::config::Target;
use super::transport::node::{IO_TIMEOUT, Node, NodeEvent};
use super::transport::servers::Servers;
use crate::engine::{
    Capabilities, Context, Engine, EngineFuture, Event, EventSender, Inspection, Operation, Reach,
    Reply, Request, map_error,
};
use crate::error::{Error, ErrorCause, ErrorKind};
use crate::runtime::{CallerRuntime, Runtime, Unpoisoned};
use crate::url::{CredentialSource, Url};
use config::Config;
use futures_util::future::join_all;
use gate::Gate;
use leasehold_core::quorum::{Ballots, majority};
use leasehold_core::{ClaimId, Instant, PermitRequest, ReqNo, ResourceName, Token};
use leasehold_wire::{HoldState, Space};
use member::Member;
use membership_plan::EarlierQuorum;
use rustc_hash::FxHashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::Notify;

const NAME: &str = "redlock";

/// How long closing waits for pending releases, and for the removal of this client's registries.
const DISCONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// A client of several independent Redis servers.
pub(crate) struct RedlockEngine {
    quorum: Arc<Quorum>,
}

/// The servers, and this client's open claims on them.
///
/// A claim holds a lock if a majority of the servers *votes* for it in one round. The round's
/// number, its *ballot*, becomes the fencing token. Waiters queue at the *gate*, an ordinary lock
/// on one server, so that they do not split the votes. Each server also has this client's
/// *registry*, the hash that shows its claims to `list`.
struct Quorum {
    members: Vec<Arc<Member>>,
    space: Space,
    runtime: Runtime,
    events: EventSender,
    max_ttl: Duration,
    /// Generates this client's ballots, which never repeat.
    ballots: Mutex<Ballots>,
    claims: Mutex<FxHashMap<ClaimId, QuorumClaim>>,
    /// How many releases were sent for claims that have no entry in `claims`, such as the detached
    /// holds of other clients. It changes only while `claims` is locked.
    foreign_releases: AtomicU64,
    /// Lock names that a `redis://` client uses on a server, with that server's index. These
    /// conflicts were discovered only after a grant, so the next claim for the name reports them.
    name_conflicts: Mutex<FxHashMap<ResourceName, usize>>,
    /// Each release holds a read guard until all servers have replied. Closing takes the write
    /// guard, and so waits for them.
    pending_releases: Arc<tokio::sync::RwLock<()>>,
    /// Notified when a server may have gained or lost its vote.
    members_changed: Arc<Notify>,
    /// True once the list of members that the servers store includes every server in the URL.
    all_known: AtomicBool,
    /// `None` with `recovery=off`.
    earlier: Option<Mutex<EarlierQuorum>>,
    closed: AtomicBool,
}

#[derive(Debug)]
struct QuorumClaim {
    /// The latest request that was passed to the engine.
    latest: ReqNo,
    /// The largest ballot that the claim has used.
    ballot: Option<u64>,
    /// Until when servers may still have votes for the claim that were not withdrawn.
    may_hold_until: Instant,
    gate: Gate,
}

impl RedlockEngine {
    /// Connects to the servers at `url`.
    ///
    /// # Errors
    /// `Config` or `Permission` for a problem with the URL or one of the servers; `Unavailable` if
    /// no majority can vote.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing running.
    pub(crate) async fn connect(
        url: &Url,
        credentials: CredentialSource,
        context: Context,
    ) -> Result<Arc<RedlockEngine>, Error> {
        let config = Config::parse(url, &credentials).map_err(|error| error.with_engine(NAME))?;

        // Dropping the engine stops the background tasks, even if this future is dropped.
        let engine = Arc::new(RedlockEngine {
            quorum: Quorum::new(config, &context),
        });
        let quorum = &engine.quorum;
        membership::connect_all(quorum)
            .await
            .map_err(|error| error.with_engine(NAME))?;

        if context.events.is_read_only() {
            return Ok(engine);
        }

        quorum
            .runtime
            .spawn(membership::maintain(Arc::downgrade(quorum)));
        for member in &quorum.members {
            quorum
                .runtime
                .spawn(registry::run_writer(Arc::clone(&member.locks)));
        }

        Ok(engine)
    }
}

impl fmt::Debug for RedlockEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addrs: Vec<&String> = self
            .quorum
            .members
            .iter()
            .map(|member| &member.addr)
            .collect();
        f.debug_struct("RedlockEngine")
            .field("servers", &addrs)
            .finish_non_exhaustive()
    }
}

impl Drop for RedlockEngine {
    fn drop(&mut self) {
        self.quorum.close();
    }
}

impl Engine for RedlockEngine {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            queue: true,
            ..Capabilities::new(NAME, Reach::Network)
        }
    }

    fn send(&self, request: Request) -> Option<Reply> {
        self.quorum.send(request)
    }

    fn max_lease(&self) -> Duration {
        self.quorum.max_ttl
    }

    fn replies_to_every_request(&self) -> bool {
        true
    }

    fn forget(&self, claim: ClaimId) {
        self.quorum.claims().remove(&claim);
        for member in &self.quorum.members {
            if member.locks.claims().remove(claim) {
                member.locks.registry_wake.notify_one();
            }
        }
    }

    fn inspect(&self, resource: ResourceName, deadline: Instant) -> EngineFuture<Inspection> {
        let quorum = Arc::clone(&self.quorum);
        let name = resource.clone();
        Box::pin(async move {
            inspect::inspect_lock(&quorum, resource, deadline)
                .await
                .map_err(|error| error.with_engine(NAME).with_resource(&name))
        })
    }

    fn list(&self, deadline: Instant) -> EngineFuture<Vec<Inspection>> {
        let quorum = Arc::clone(&self.quorum);
        Box::pin(async move {
            inspect::list_locks(&quorum, deadline)
                .await
                .map_err(|error| error.with_engine(NAME))
        })
    }

    fn location(&self, _: Instant) -> EngineFuture<String> {
        let members = self.quorum.members.iter();
        let nodes: Vec<&Node> = members.map(|member| &*member.node).collect();
        Box::pin(std::future::ready(Ok(location::describe(
            "Redlock", &nodes,
        ))))
    }

    fn warnings(&self) -> Vec<String> {
        let mut members = self.quorum.members.iter();
        Vec::from_iter(members.find_map(|member| member.locks.fallback_warning()))
    }

    fn find_split(&self, resource: &ResourceName) -> Option<EngineFuture<Option<Error>>> {
        let mut members = self.quorum.members.iter();
        members.find_map(|member| member.locks.find_split(resource))
    }

    fn close(&self) -> EngineFuture<()> {
        let quorum = Arc::clone(&self.quorum);
        quorum.closed.store(true, Ordering::Release);
        quorum
            .members
            .iter()
            .for_each(|member| member.locks.closing.store(true, Ordering::Release));

        let closed = self.quorum.runtime.spawn_with_output(async move {
            let cleanup = join_all(
                quorum
                    .members
                    .iter()
                    .map(|member| registry::deregister(&member.locks)),
            );

            // Wait for the pending releases too. A server that has not cached the script gets its
            // release in a second request, which may be sent after the caller already has its
            // reply.
            let cleanup = futures_util::future::join(cleanup, quorum.pending_releases.write());

            // On a server that does not reply, this client's registry expires by itself.
            let _ = quorum
                .runtime
                .timeout_at(quorum.runtime.now() + DISCONNECT_TIMEOUT, cleanup)
                .await;
            quorum.close();
        });

        Box::pin(async move {
            closed.await;
            Ok(())
        })
    }
}

impl Quorum {
    fn send(self: &Arc<Quorum>, request: Request) -> Option<Reply> {
        if let Err(error) = self.validate(&request) {
            return Some(request.refuse(error.with_engine(NAME).with_resource(&request.resource)));
        }

        match request.operation {
            Operation::Claim(options) => self.claim(request, options),
            Operation::Renew { detached, tokens } => self.renew(request, detached, tokens),
            Operation::Release(mode) => self.release(request, mode),
        }

        None
    }

    fn validate(&self, request: &Request) -> Result<(), Error> {
        if self.is_closed() {
            return Err(Error::unavailable("the engine is closed"));
        }

        match request.operation {
            Operation::Release(_) => return Ok(()),
            Operation::Renew { .. } => {}
            Operation::Claim(_) => {
                // Report a conflict once, then try again: it may have been fixed.
                let conflict = self.name_conflicts.locked().remove(&request.resource);
                conflict.map_or(Ok(()), |i| Err(votes::name_conflict(&self.members[i].addr)))?;
            }
        }

        if request.want != PermitRequest::MUTEX && matches!(request.operation, Operation::Claim(_))
        {
            return Err(Error::unsupported(
                "redlock does not support semaphores or read-write locks",
            ));
        }

        // A server that has lost its data stays out of the votes for `max_ttl`. A longer lease
        // could outlast that, and the server could then help to grant the lock a second time.
        let lease = request.terms.ttl + request.terms.lock_delay;
        if lease > self.max_ttl {
            let max_ttl = self.max_ttl;
            // Released Java clients read the limit from this message.
            return Err(Error::config(format!(
                "a lease of {lease:?} is longer than {max_ttl:?}, the quarantine of a server that lost its data: set ?max_ttl= \
                in the URL of all clients, or use a shorter TTL"
            )).with_cause(ErrorCause::TtlTooLong { max_ttl }));
        }

        Ok(())
    }

    /// Returns the deadline for follow-up work. The request's own deadline may have passed, and
    /// sending an overdue request would close the connection.
    fn cleanup_deadline(&self, request: &Request) -> Instant {
        request.deadline.max(self.runtime.now() + IO_TIMEOUT)
    }

    /// Spawns the work that handles a request's replies. If a task awaits the result, the work runs
    /// on the caller's runtime, with the connections that carry the request.
    fn spawn_handler(&self, awaited: bool, work: impl Future<Output = ()> + Send + 'static) {
        if awaited && CallerRuntime::current().is_some() {
            Runtime::spawn_on_current(work)
        } else {
            self.runtime.spawn(work)
        }
    }

    /// Awaits the reply to a release in the background, and keeps the engine from closing
    /// meanwhile. If the server has not cached the script, that reply is an error and the release
    /// is sent again.
    fn spawn_release<F>(&self, reply: F) -> impl Future<Output = Option<F::Output>> + use<F>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let pending = Arc::clone(&self.pending_releases).try_read_owned().ok();
        self.runtime.spawn_with_output(async move {
            let output = reply.await;
            drop(pending);
            output
        })
    }

    fn reply(&self, request: &Request, reply: Reply) {
        let reply = map_error(reply, |error| {
            error.with_engine(NAME).with_resource(&request.resource)
        });
        self.events.send(request.reply_event(reply));
    }

    /// Tells observers that the server with index `i` has failed this request.
    fn report_failure(&self, request: &Request, i: usize) {
        self.events.send(Event::ServerFailed(
            request.claim,
            Arc::from(&*self.members[i].addr),
        ));
    }

    /// Shows the claim in the registry of each server.
    fn register(&self, request: &Request, state: HoldState, token: Option<Token>) {
        // Hold the mutex, so that a finished claim is not registered again.
        let claims = self.claims();
        if !claims.contains_key(&request.claim) {
            return;
        }

        for member in &self.members {
            if member
                .locks
                .claims()
                .register(request, state, token, self.runtime.now())
            {
                member.locks.registry_wake.notify_one();
            }
        }
    }

    fn new(config: Config, context: &Context) -> Arc<Quorum> {
        let Config {
            targets, max_ttl, ..
        } = config;
        let space = targets[0].space.clone();
        let remembers_quorum = targets[0].has_recovery;

        Arc::new_cyclic(|quorum: &Weak<Quorum>| {
            let new_member = |target: Target| {
                let quorum = quorum.clone();
                let listener = move |event: &NodeEvent| {
                    quorum
                        .upgrade()
                        .is_some_and(|quorum| quorum.handle_event(event))
                };

                let inbox = NodeEventInbox::default();
                let space = target.space.clone();
                let target = Target {
                    read_only: context.events.is_read_only(),
                    has_recovery: false,
                    ..target
                };
                let node = Node::new(target, inbox.client_context(&space, context, listener));
                let servers = Servers::One(Arc::clone(&node));
                Arc::new(Member::new(
                    node,
                    Locks::new(space, servers, context.clone(), &inbox),
                ))
            };

            Quorum {
                members: targets.into_iter().map(new_member).collect(),
                space,
                runtime: context.runtime.clone(),
                events: context.events.clone(),
                max_ttl,
                ballots: Mutex::default(),
                claims: Mutex::default(),
                foreign_releases: AtomicU64::new(0),
                name_conflicts: Mutex::default(),
                pending_releases: Arc::default(),
                members_changed: Arc::default(),
                all_known: AtomicBool::new(false),
                earlier: remembers_quorum.then(Mutex::default),
                closed: AtomicBool::new(false),
            }
        })
    }

    fn claims(&self) -> MutexGuard<'_, FxHashMap<ClaimId, QuorumClaim>> {
        self.claims.locked()
    }

    fn majority(&self) -> usize {
        majority(self.members.len())
    }

    /// Returns the error for a request that no majority served, naming each server that failed.
    fn no_majority(&self, errors: &[Error]) -> Error {
        let texts: Vec<String> = errors.iter().map(Error::to_string).collect();
        let message = format!(
            "{} of {} servers must agree, but {}",
            self.majority(),
            self.members.len(),
            texts.join("; ")
        );

        // The error keeps its kind only if a majority fails in the same way. Otherwise a retry may
        // still succeed.
        let is_common = |error: &&Error| {
            errors
                .iter()
                .filter(|other| other.kind() == error.kind())
                .count()
                >= self.majority()
        };
        let error = Error::new(
            errors
                .iter()
                .find(is_common)
                .map_or(ErrorKind::Unavailable, Error::kind),
            message,
        )
        .with_causes_of(errors);

        if errors.iter().any(Error::outcome_unknown) {
            error.with_unknown_outcome()
        } else {
            error
        }
    }

    /// Records contention, so that this client's claims queue at the gate for a while. The first
    /// member's claim table keeps this for the whole quorum.
    fn mark_contended(&self, resource: &ResourceName) {
        self.members[0]
            .locks
            .claims()
            .set_contended(resource, true, self.runtime.now());
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.members.iter().for_each(|member| member.locks.close());
        self.members_changed.notify_one();
    }
}

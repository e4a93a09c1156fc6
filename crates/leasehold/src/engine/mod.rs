//! The contract of an engine: [`Engine::send`] takes requests, events bring the replies.

pub(crate) mod changes;
mod events;
pub(crate) mod labels;
mod requester;
pub(crate) mod usage;

pub(crate) use events::{DeliverAfter, Monitoring};
pub use events::{Event, EventSender};
pub(crate) use requester::PendingReplies;
pub use usage::{ClientUsage, LockUsage, Usage};

use crate::error::Error;
use crate::world::World;
use leasehold_core::access::{AccessReply, AccessRequest};
use leasehold_core::table::{ClaimView, HoldState};
use leasehold_core::{
    ClaimId, Durability, HoldPolicy, Instant, LeaseTerms, ReqNo, ResourceName, Token, Want,
};
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

pub use leasehold_core::Operation;

/// The future of a call that belongs to no claim.
pub type Answer<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'static>>;

/// The reply to a [`Request`].
pub type Reply = leasehold_core::Reply<Error>;

/// Carries requests to one store and reports its replies.
///
/// # Contract
///
/// **Atomicity.** Each request takes effect at one instant of the store, or not at all.
///
/// **Settle first.** Every request first settles the resource's record at the store's now: it ends
/// leases that expired, drops places that expired, never grants to a place with less than its
/// `place_margin` left, then grants in arrival order to the longest prefix of claims that fits.
/// [`leasehold_core::Table`] is the reference.
///
/// **Permits.** Clients may disagree about how many permits a resource has. While claims use it, the
/// number in use counts: a claim for all permits waits for all of these, and any other claim gets as
/// many as it asks for, at most all. A semaphore never shares the permits of a read-write lock:
/// see [`Want::permits_of`]. The engine reports the difference by
/// [`EventSender::capacity`].
///
/// **Clocks.** Only the store's clock, or a span measured on one client's clock, ends a lease. A
/// client's wall clock never decides. An engine never computes a deadline.
///
/// **Idempotence.** A claim is idempotent per claim id: a repeat refreshes the lease or the place
/// and never shortens it; a repeat by the owner is granted again, with a new token and the full
/// TTL. A claim whose id the record marks as released or revoked is
/// [`ClaimReply::Stale`](leasehold_core::ClaimReply::Stale). A release is idempotent and also
/// withdraws a waiter. A renewal never acquires and never revives.
///
/// **Order.** Requests of one claim reach the store in the order of the calls of
/// [`send`](Engine::send). A release follows every unanswered request of its claim, on each
/// connection that carried one.
///
/// **No repeats.** An engine never repeats a request that the store may have executed. It sends one
/// again only after a definite refusal (such as `NOSCRIPT`), before the request's deadline, and
/// while no later request of the same claim was handed over. Otherwise it replies with an error,
/// and the claim's machine repeats the request.
///
/// **Reconnects.** An engine first answers the open requests of a broken connection with an error
/// whose outcome is unknown, then emits [`Event::AskAgain`] for each claim that it was not told to
/// forget.
///
/// **Tokens** are larger than that of every grant of the resource that the store made before, and
/// of all resources if [`Capabilities::one_token_order`] says so. No grant of a resource has the
/// token of another.
pub trait Engine: Send + Sync + fmt::Debug {
    /// The features and limits of this engine.
    fn capabilities(&self) -> Capabilities;

    /// Takes a request. Never blocks and never fails. Returns the reply if it is known at once;
    /// otherwise the reply comes as [`Event::Reply`].
    ///
    /// The library calls this while the claim is locked. Events that are emitted inside are
    /// delivered after it is unlocked.
    fn send(&self, request: Request) -> Option<Reply>;

    /// The claim has ended: no request of it follows.
    fn forget(&self, claim: ClaimId) {
        let _ = claim;
    }

    /// Reads the holders and the waiters of a resource. Writes nothing.
    fn inspect(&self, resource: ResourceName, deadline: Instant) -> Answer<Inspection>;

    /// Reads every resource that a client of Leasehold holds or waits for, without scanning foreign
    /// keys, sorted by name.
    fn list(&self, deadline: Instant) -> Answer<Vec<Inspection>>;

    /// Does the same, and adds the clients' reports if this store has them. Only monitors use it.
    fn list_with_usage(&self, deadline: Instant) -> Answer<(Vec<Inspection>, Option<Usage>)> {
        let list = self.list(deadline);
        Box::pin(async move { Ok((list.await?, None)) })
    }

    /// Returns a text that changes when the store may have lost its data, as in a flush or a restart.
    /// `None` if the store cannot tell. Only monitors use it.
    fn generation(&self, deadline: Instant) -> Answer<Option<String>> {
        let _ = deadline;
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Waits until the holders of a resource are others than in `seen`, and returns them; at once if
    /// they are already. Implement it if the store notifies its clients of changes: the library
    /// then needs no polling. Dropping the future ends the wait.
    fn watch(&self, resource: ResourceName, seen: Inspection) -> Answer<Inspection> {
        let _ = (resource, seen);
        cannot(self.capabilities().name, "this store does not notify its clients of changes")
    }

    /// Changes how many permits a resource has while claims use it. Returns the number before.
    /// `None`, and no change, if no claim uses it, or a mutex or a read-write lock does.
    fn resize(
        &self,
        resource: ResourceName,
        permits: u32,
        deadline: Instant,
    ) -> Answer<Option<u32>> {
        let _ = (resource, permits, deadline);
        cannot(self.capabilities().name, "this store grants a lock to one holder at a time")
    }

    /// Deletes what the store keeps of a free lock. Call it only for a name that no client uses
    /// again, since a store may need that data to keep the lock's tokens rising.
    fn discard(&self, resource: ResourceName, deadline: Instant) -> Answer<()> {
        let _ = (resource, deadline);
        Box::pin(std::future::ready(Ok(())))
    }

    /// For a database: the statement that fails in a transaction of the user unless a claim holds,
    /// and that keeps other clients from getting the lock until the transaction ends. Its
    /// parameters are texts: the resource's name and the claim's id.
    fn transaction_check(&self) -> Option<String> {
        None
    }

    /// What endangers locks in this store, as found when it was connected: for people, in a few words
    /// each.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// A warning for the user of this lock, if its name has a surprising effect in this store.
    fn lock_warning(&self, resource: &ResourceName) -> Option<String> {
        let _ = resource;
        None
    }

    /// Applies a request to the store's [access record](leasehold_core::access), atomically. For a
    /// store that decides whether it or a faster one is in use; all others refuse.
    fn access(&self, request: AccessRequest, deadline: Instant) -> Answer<AccessReply> {
        let _ = (request, deadline);
        cannot_decide(self.capabilities().name)
    }

    /// Sends the requests that are still queued, delivers their replies, removes this client's
    /// entries from the store, and closes the connections. It does not end any hold. Once the
    /// future is ready, the engine emits no more events, and [`send`](Engine::send) replies with an
    /// error.
    fn close(&self) -> Answer<()>;
}

/// Changes the error of a reply, if it has one.
pub(crate) fn map_error(reply: Reply, change: impl FnOnce(Error) -> Error) -> Reply {
    match reply {
        Reply::Claim(answer) => Reply::Claim(answer.map_err(change)),
        Reply::Renew(answer) => Reply::Renew(answer.map_err(change)),
        Reply::Release(answer) => Reply::Release(answer.map_err(change)),
    }
}

/// The refusal of a method that an engine does not have.
fn cannot<T: Send + 'static>(engine: &'static str, why: &str) -> Answer<T> {
    Box::pin(std::future::ready(Err(Error::unsupported(why).on(engine))))
}

/// The refusal of [`Engine::access`].
pub(crate) fn cannot_decide(engine: &'static str) -> Answer<AccessReply> {
    let why = "this store cannot decide which of two stores is in use: take PostgreSQL or MySQL as the fallback";
    Box::pin(std::future::ready(Err(Error::config(why).on(engine))))
}

/// The features and limits of an engine. `docs/internals/store-internals.md` lists them by store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capabilities {
    /// The engine's name, for errors: `redis`.
    pub name: &'static str,
    /// Which processes can share a lock through this store.
    pub reach: Reach,
    /// Waiters are queued and served in arrival order.
    pub queue: bool,
    /// More than one permit per resource.
    pub permits: bool,
    /// The store pushes a grant to the waiter. Otherwise the waiter's next request finds it.
    pub push: bool,
    /// A release itself grants the lock to the next waiter. Otherwise the waiter is notified and
    /// requests the lock again.
    pub hand_off: bool,
    /// A renewal can set tokens aside for hand-offs inside the process.
    pub spare_tokens: bool,
    /// Tokens rise across all resources. Otherwise they rise from grant to grant of one resource.
    pub one_token_order: bool,
    /// A hold can outlive its client.
    pub detached_holds: bool,
    /// A grant can wait for replicas or for the disk; see [`Durability`].
    pub durability: bool,
    /// The record of a lock stays in the store forever, also while the lock is free.
    pub keeps_free_locks: bool,
    /// The longest heartbeat of a waiter, unless the user sets another one. Longer where requests cost
    /// money.
    pub longest_beat: Duration,
}

impl Capabilities {
    /// Capabilities of an engine with this name and reach, whose holds can outlive their clients,
    /// all else false.
    pub const fn new(name: &'static str, reach: Reach) -> Capabilities {
        let (queue, permits, push) = (false, false, false);
        let (hand_off, spare_tokens, one_token_order) = (false, false, false);
        Capabilities {
            name,
            reach,
            queue,
            permits,
            push,
            hand_off,
            spare_tokens,
            one_token_order,
            detached_holds: true,
            durability: false,
            keeps_free_locks: false,
            longest_beat: HoldPolicy::LONGEST_BEAT,
        }
    }

    /// Capabilities of a store that has a queue and one token counter: it hands locks off and sets
    /// tokens aside.
    pub const fn with_queue(name: &'static str, reach: Reach) -> Capabilities {
        let new = Capabilities::new(name, reach);
        Capabilities {
            queue: true,
            hand_off: true,
            spare_tokens: true,
            one_token_order: true,
            ..new
        }
    }
}

/// Which processes can share a lock through a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// Tasks and threads of one process.
    Process,
    /// Processes of one host.
    Host,
    /// Processes of many hosts.
    Network,
}

/// A request of one claim to the store.
#[derive(Clone, Debug)]
pub struct Request {
    /// The resource of the claim.
    pub resource: ResourceName,
    /// Which claim.
    pub claim: ClaimId,
    /// Rises with each request of the claim.
    pub number: ReqNo,
    /// The permits that it asks for. A renewal for fewer than the claim holds gives the others back;
    /// [`Want::AS_HELD`] keeps them all.
    pub want: Want,
    /// The terms of its lease.
    pub terms: LeaseTerms,
    /// What must have a grant or a renewal before the store reports it.
    pub durability: Durability,
    /// The operation that the store is to execute.
    pub operation: Operation,
    /// True if a task of the calling thread's runtime awaits the reply. An engine may prefer a
    /// connection of that runtime then.
    pub awaited: bool,
    /// When the caller stops waiting for the reply.
    pub deadline: Instant,
}

impl Request {
    /// A request that no task awaits, for one permit of one, without a deadline; the fields say
    /// otherwise where it matters.
    pub fn new(
        resource: ResourceName,
        claim: ClaimId,
        terms: LeaseTerms,
        operation: Operation,
    ) -> Request {
        let number = if let Operation::Claim(ask) = operation { ask.no } else { ReqNo(0) };
        Request {
            resource,
            claim,
            number,
            want: Want::ALL_OF_ONE,
            terms,
            durability: Durability::Server,
            operation,
            awaited: false,
            deadline: Instant::FAR,
        }
    }

    /// The reply that this request gets if it fails.
    pub fn refuse(&self, error: Error) -> Reply {
        match self.operation {
            Operation::Claim(_) => Reply::Claim(Err(error)),
            Operation::Renew { .. } => Reply::Renew(Err(error)),
            Operation::Release(_) => Reply::Release(Err(error)),
        }
    }

    /// The event that brings the reply to this request.
    pub(crate) fn answered(&self, reply: Reply) -> Event {
        Event::Reply { claim: self.claim, number: self.number, reply }
    }
}

/// The client as others see it in `list` and `inspect`.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ClientInfo {
    /// Name of its host.
    pub host: String,
    /// Id of its process on that host.
    pub pid: u32,
    /// Name of its program.
    pub program: String,
    /// The label that the user gave it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
}

impl ClientInfo {
    /// This process.
    pub fn this_process(label: Option<String>) -> ClientInfo {
        let host = crate::world::system::host_name();
        let path = std::env::current_exe().ok();
        let program = path.as_deref().and_then(|path| path.file_name()).unwrap_or_default();
        ClientInfo {
            host,
            pid: std::process::id(),
            program: program.to_string_lossy().into_owned(),
            label,
        }
    }
}

/// The parameters that the library passes to an engine when it opens it.
#[derive(Clone, Debug)]
pub struct Context {
    /// Clock, timers, threads and randomness.
    pub world: World,
    /// The client's half of every claim id.
    pub client: u64,
    /// The client as others see it.
    pub about: ClientInfo,
    /// Where the engine's events go.
    pub events: EventSender,
}

/// The holders and waiters of a resource, at one instant of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// The resource.
    pub resource: ResourceName,
    /// The claims that hold it.
    pub holders: Vec<ClaimInfo>,
    /// The claims that wait for it, in queue order.
    pub waiters: Vec<ClaimInfo>,
    /// How many permits its holders share; `None` for a mutex, or if no claim holds.
    pub permits: Option<u32>,
}

impl Inspection {
    /// A resource without holders and waiters.
    pub fn free(resource: ResourceName) -> Inspection {
        Inspection { resource, holders: Vec::new(), waiters: Vec::new(), permits: None }
    }

    /// True if the same claims hold, in the same states, and their clients and tokens are known as
    /// before; for [`Engine::watch`].
    pub fn has_holders_of(&self, other: &Inspection) -> bool {
        fn hold(holder: &ClaimInfo) -> (Option<ClaimId>, Option<&str>, ClaimState, [bool; 2]) {
            let known = [holder.about.is_some(), holder.token.is_some()];
            (holder.claim, holder.foreign.as_deref(), holder.state, known)
        }
        self.holders.iter().map(hold).eq(other.holders.iter().map(hold))
    }
}

/// A holder or a waiter, as far as the store knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClaimInfo {
    /// Its claim; `None` if the record is a foreign client's.
    pub claim: Option<ClaimId>,
    /// The record of a foreign client, as text.
    pub foreign: Option<String>,
    /// How many permits it holds or waits for, if the store knows.
    pub permits: Option<u32>,
    /// The token of its grant, if it holds and the store remembers.
    pub token: Option<Token>,
    /// How long it has held or waited.
    pub since: Option<Duration>,
    /// The time left of its lease or of its place in the queue; `None` if it has no end.
    pub lease_left: Option<Duration>,
    /// Its client, if the store knows.
    pub about: Option<ClientInfo>,
    /// Its state: ordinary, detached, in cooldown, revoked or unreachable.
    pub state: ClaimState,
}

impl ClaimInfo {
    /// A holder or waiter of a [`Record`](leasehold_core::table::Record), and its client.
    pub fn new(view: &ClaimView, about: Option<ClientInfo>) -> ClaimInfo {
        let state = match view.standing {
            HoldState::Live => ClaimState::Live,
            HoldState::Detached => ClaimState::Detached,
            HoldState::Cooldown => ClaimState::Cooldown,
            HoldState::Revoked => ClaimState::Revoked,
        };
        let (since, lease_left) = (Some(view.since), Some(view.left));
        ClaimInfo {
            claim: Some(view.claim),
            foreign: None,
            permits: Some(view.permits),
            token: view.token,
            since,
            lease_left,
            about,
            state,
        }
    }
}

/// The state of a holder or waiter, as the store's record has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ClaimState {
    /// An ordinary holder or waiter.
    #[default]
    Live,
    /// A holder that outlives its client and is renewed or released by its claim.
    Detached,
    /// The holder is gone, and the lock stays closed for a while (`min_hold`, `lock_delay`).
    #[serde(alias = "ghost")]
    Cooldown,
    /// An operator took the hold away; it ends with its release or its old lease.
    Revoked,
    /// The server that has the lock does not answer. This is what the claim's client noted last.
    Unreachable,
}

impl ClaimState {
    #[allow(missing_docs, non_upper_case_globals)]
    #[deprecated = "renamed to ClaimState::Cooldown"]
    pub const Ghost: ClaimState = ClaimState::Cooldown;
}

#[allow(missing_docs)]
#[deprecated = "renamed to ClientInfo"]
pub type About = ClientInfo;

#[allow(missing_docs)]
#[deprecated = "renamed to ClaimInfo"]
pub type Party = ClaimInfo;

#[allow(missing_docs)]
#[deprecated = "renamed to ClaimState"]
pub type PartyState = ClaimState;

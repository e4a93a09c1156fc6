//! What the engine requires of a store: compare-and-swap on one small value.
//!
//! Besides the trait `RecordStore` and the types of its reads and writes, this file has `Claims`:
//! the client's open claims, through which a store delivers its notifications.
//!
//! A record's text is relative to the write that stored it: its times are offsets from a *time
//! base*, and the tokens that it issues are offsets from the write's version. So a client can build
//! the text before the store has assigned either.
//!
//! A holder "of another engine", or *foreign* holder, has the lock without a record: a plain Redis
//! mutex, another library's lock, or another program's Kubernetes Lease.

use crate::engine::changes::NextChange;
use crate::engine::{Event, EventSender, Reply, Request};
use crate::error::Error;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::{
    Blocker, ClaimId, Grant, HoldPolicy, Instant, LeaseSpan, ReqNo, ResourceName, Token,
};
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::admission::QueueLimit;
use super::batch::Scheduler;
use super::cached_record::CachedRecord;
use super::open_locks::OpenLocks;
use super::uncontended::UncontendedHold;

/// A store of records. A record is the state of one lock as text, and is empty if the lock is free.
pub(crate) trait RecordStore: Send + Sync + 'static {
    /// The engine's name, for errors.
    const NAME: &'static str;

    /// How often a client scans for unused records to remove. `None` if it need not do so.
    const SWEEP_INTERVAL: Option<Duration> = Some(Duration::from_secs(1));

    /// True if the store can keep the [access record](leasehold_core::access) of a fallback: it
    /// returns its own time with each record, and keeps a record until it is removed.
    const CAN_ARBITRATE_FALLBACK: bool = false;

    /// [`create`](RecordStore::create) replaces this marker with a value that changes when the
    /// server fails over, and so may have lost writes. Empty if the store cannot detect that.
    const TIMELINE_MARKER: &'static str = "";

    /// The maximum TTL of a waiter that appends its heartbeats with
    /// [`create`](RecordStore::create). Zero if the store cannot append.
    const MAX_APPEND_TTL: Duration = Duration::MAX;

    /// True if an appended request may expire after its TTL, even though the record remains.
    const APPENDS_EXPIRE: bool = false;

    /// True if the response to a failed swap has the current record, and waiters append their
    /// requests. Hand-offs then take [fewer round trips](super::hand_off).
    const HAS_CHEAP_CONFLICTS: bool = false;

    /// True if tokens increase across all locks, and not only from grant to grant of one lock.
    const ONE_TOKEN_ORDER: bool = true;

    /// True if claims that are blocked by a client of another engine wait in that engine's queue,
    /// the *foreign queue*: see [`RecordStore::send_to_foreign_queue`].
    const HAS_FOREIGN_QUEUE: bool = false;

    /// True if the store never deletes the record of a free lock: see
    /// [`Capabilities::keeps_free_locks`](crate::engine::Capabilities::keeps_free_locks).
    const KEEPS_FREE_LOCKS: bool = false;

    /// See [`crate::engine::Capabilities::max_heartbeat_interval`].
    const MAX_HEARTBEAT_INTERVAL: Duration = HoldPolicy::DEFAULT_MAX_HEARTBEAT_INTERVAL;

    /// How often waiters poll for their grants, if the store does not notify them.
    const POLLING: Polling = Polling {
        base: Duration::from_millis(10),
        max: Duration::from_millis(500),
        backoff: false,
    };

    /// The maximum number of records in one poll. The other records that are due are polled next.
    const MAX_POLL_SIZE: usize = usize::MAX;

    /// How many waiters may queue for one lock. Each adds writes that compete with the renewals.
    const QUEUE_LIMIT: QueueLimit = QueueLimit::DATABASE;

    /// Returns the record with the probable ends of its leases, for display. Only a store whose
    /// clients know just an upper bound on each end needs this.
    fn with_likely_ends(&self, _: &ResourceName, _: &Stored) -> Option<Stored> {
        None
    }

    /// Completes when [`RecordStore::load_changed`] has a new result, if the store can detect that.
    fn wait_for_push(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// See [`Engine::transaction_check`](crate::engine::Engine::transaction_check).
    fn transaction_check(&self) -> Option<String> {
        None
    }

    /// See [`Engine::location`](crate::engine::Engine::location).
    fn location(&self) -> impl Future<Output = Result<String, Error>> + Send {
        std::future::ready(Ok(Self::NAME.to_owned()))
    }

    /// See [`Engine::warnings`](crate::engine::Engine::warnings).
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// See [`Engine::lock_warning`](crate::engine::Engine::lock_warning).
    fn lock_warning(&self, _: &ResourceName) -> Option<String> {
        None
    }

    /// The scheduler of a store that commits the writes of many records at once.
    fn scheduler(&self) -> Option<&Scheduler> {
        None
    }

    /// True if the store allows only about one write per second to a record.
    fn limits_writes(&self) -> bool {
        false
    }

    /// True if the store delivers notifications. Otherwise waiters poll for their grants.
    fn notifies(&self) -> bool;

    /// Writes `text` if the lock is free; its times count from this write. Otherwise appends the
    /// queue entry `entry` to the record as the line `+OFFSET entry`, where `OFFSET` is the time
    /// since the record's time base. If `entry` is empty or the store cannot append, that case is a
    /// conflict.
    ///
    /// An empty `text` leaves a free lock free. It serves as a read that is ordered after all
    /// writes that the store has already received.
    fn create(
        &self,
        name: &ResourceName,
        text: &str,
        entry: &str,
    ) -> impl Future<Output = Result<Write, Error>> + Send;

    /// Writes a new text if the record still has the version that was read. A missing record is a
    /// conflict: another client may have held the lock since it was deleted.
    fn swap(
        &self,
        name: &ResourceName,
        change: Change<'_>,
    ) -> impl Future<Output = Result<Write, Error>> + Send;

    /// Sends a claim or a release to the foreign queue, where the claim waits for its turn. `None`
    /// if the request continues to the record: it is the claim's turn, or it is not queued there.
    fn send_to_foreign_queue(
        &self,
        _: &Request,
    ) -> impl Future<Output = Result<Option<Reply>, Error>> + Send {
        async { Ok(None) }
    }

    /// Reads the record for a request, in a state that is as durable as the request requires.
    fn load_durable(
        &self,
        request: &Request,
    ) -> impl Future<Output = Result<Stored, Error>> + Send {
        self.load(&request.resource)
    }

    fn load(&self, name: &ResourceName) -> impl Future<Output = Result<Stored, Error>> + Send;

    /// Subscribes to the next change of a record, whichever client makes it.
    fn subscribe(
        &self,
        _: &ResourceName,
    ) -> impl Future<Output = Result<NextChange, Error>> + Send {
        async {
            Err(Error::unsupported(
                "this store does not notify its clients of changes",
            ))
        }
    }

    /// Reads the next page of records after `after` in name order, including free ones. The page is
    /// empty if there are no more.
    fn list(
        &self,
        after: &str,
    ) -> impl Future<Output = Result<Vec<(String, Stored)>, Error>> + Send;

    /// Reads the records that no longer have the given versions. Used by waiters that poll.
    fn load_changed(
        &self,
        versions: &[(ResourceName, u64)],
    ) -> impl Future<Output = Result<Vec<(ResourceName, Stored)>, Error>> + Send {
        async move {
            let mut changed = Vec::new();
            for (name, version) in versions {
                let stored = self.load(name).await?;
                if stored.version != *version {
                    changed.push((name.clone(), stored));
                }
            }

            Ok(changed)
        }
    }

    /// Removes the free records that still have the given versions. Does nothing in a store that
    /// keeps no record of a free lock. A store without [sweeps](RecordStore::SWEEP_INTERVAL) may
    /// ignore the versions.
    fn remove(&self, _records: &[(&str, u64)]) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// Called when a request has timed out: the connection may be dead.
    fn on_timeout(&self, name: &ResourceName);

    /// Frees what the store keeps for this client only. Called before [`RecordStore::close`].
    fn clean_up(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    fn close(&self);
}

/// How often waiters poll a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Polling {
    /// The interval of the first waiter in the queue. That of the n-th is n times as long.
    pub(crate) base: Duration,
    /// The maximum interval.
    pub(crate) max: Duration,
    /// True if each poll that finds no change doubles the interval.
    pub(crate) backoff: bool,
}

/// A record as read from the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    /// Increases with each write. 0 if the store has no such record.
    pub(crate) version: u64,
    /// The version that the text's tokens count from: that of the last write other than an append.
    pub(crate) token_base: u64,
    /// The store's time that the times in the text count from.
    pub(crate) time_base: Instant,
    /// The store's time when the record was read.
    pub(crate) now: Instant,
    /// The record, or the store's name for a holder that uses another engine.
    pub(crate) text: String,
    /// The holder, if it uses another engine. Then there is no record, and none can be written.
    pub(crate) blocker: Option<Blocker>,
}

/// The time base of a record before the store has assigned one. It is about 36 years after the
/// clock's origin, so that earlier instants can be represented too.
pub(crate) const TIME_ZERO: Instant = Instant::from_nanos(1 << 60);

impl Stored {
    /// The version while a client of another engine holds the lock.
    pub(crate) const FOREIGN_VERSION: u64 = u64::MAX;

    pub(crate) fn absent() -> Stored {
        let version = 0;
        let token_base = 0;
        let text = String::new();
        Stored {
            version,
            token_base,
            time_base: TIME_ZERO,
            now: TIME_ZERO,
            text,
            blocker: None,
        }
    }
}

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    /// The write succeeded with this version. Its tokens count from that number.
    Done(u64),
    /// The lock is not free. The queue entry was appended, and this record includes it.
    Appended(Stored),
    /// Another client wrote first. Nothing was written, and this is the current record.
    Conflict(Stored),
}

/// A new text for a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<'a> {
    /// The version that was read.
    pub(crate) version: u64,
    /// The store's time that the times in `text` count from. `None` means the time of this write.
    pub(crate) time_base: Option<Instant>,
    /// The write must fail once this much time has passed since the record's old `time_base`.
    /// A store without a clock ignores this, since its clients measure the leases.
    pub(crate) valid_for: Duration,
    pub(crate) text: &'a str,
    /// Sent in the same commit.
    pub(crate) notifications: &'a [Notification],
}

impl<'a> Change<'a> {
    pub(crate) const NO_LIMIT: Duration = Duration::from_secs(1 << 40);

    /// A change without an expiry or notifications, whose times count from its write.
    pub(crate) fn new(version: u64, text: &'a str) -> Change<'a> {
        Change {
            version,
            time_base: None,
            valid_for: Change::NO_LIMIT,
            text,
            notifications: &[],
        }
    }
}

/// Notifies a client of a write's effect on one of its claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Notification {
    pub(crate) client: u64,
    /// The message without its last field, the token. That is known only once the write has its
    /// version, so the store or the receiver appends it.
    pub(crate) message: String,
    /// The token's offset from the version of the write.
    pub(crate) token_offset: u64,
}

impl Notification {
    /// Returns, for each client, the lines that [`Claims::on_notifications`] takes.
    pub(crate) fn group_by_client(notifications: &[Notification]) -> BTreeMap<u64, String> {
        let mut clients: BTreeMap<u64, String> = BTreeMap::new();
        for Notification {
            client,
            message,
            token_offset,
        } in notifications
        {
            clients
                .entry(*client)
                .or_default()
                .push_str(&format!("{message}{token_offset}\n"));
        }

        clients
    }

    /// Tells a waiter that it was granted the lock. Its lease counts from the numbered request that
    /// last refreshed its queue entry. `None` for a grant that did not come from the queue.
    pub(crate) fn granted(grant: &Grant, token_offset: u64) -> Option<Notification> {
        let LeaseSpan::FromClaim(ReqNo(number)) = grant.bound else {
            return None;
        };

        Some(Notification {
            client: grant.claim.client(),
            message: format!("g {} {number} ", grant.claim),
            token_offset,
        })
    }

    pub(crate) fn revoked(claim: ClaimId) -> Notification {
        Notification {
            client: claim.client(),
            message: format!("r {claim} "),
            token_offset: 0,
        }
    }

    pub(crate) fn retry(claim: ClaimId) -> Notification {
        Notification {
            client: claim.client(),
            message: format!("a {claim} "),
            token_offset: 0,
        }
    }

    /// Tells the first waiter of a hot mutex to extend its entry. Clients up to 0.5.0 ignore this.
    pub(super) fn next_in_line(claim: ClaimId) -> Notification {
        Notification {
            client: claim.client(),
            message: format!("n {claim} "),
            token_offset: 0,
        }
    }

    fn parse_next_in_line(text: &str) -> Option<ClaimId> {
        text.strip_prefix("n ")?.split(' ').next()?.parse().ok()
    }

    /// Parses a message with its token. `None` if it is malformed or from a newer version. The
    /// kinds are `g` (granted), `r` (revoked) and `a` (ask again).
    pub(crate) fn parse(text: &str) -> Option<Event> {
        let mut fields = text.split(' ');
        let kind = fields.next()?;
        let claim = fields.next()?.parse().ok()?;

        match kind {
            "g" => {
                let bound = LeaseSpan::FromClaim(ReqNo(fields.next()?.parse().ok()?));
                let token = Token::new(0, fields.next()?.parse().ok()?)?;
                Some(Event::Granted(Grant {
                    claim,
                    token,
                    spare: 0,
                    bound,
                }))
            }
            "r" => Some(Event::Revoked(claim)),
            "a" => Some(Event::AskAgain(claim)),
            _ => None,
        }
    }
}

/// This client's open claims, and the sender for their events. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Claims {
    pub(crate) events: EventSender,
    runtime: Runtime,
    open: Arc<Mutex<FxHashMap<ClaimId, OpenClaim>>>,
    locks: Arc<Mutex<OpenLocks>>,
}

/// What the engine remembers about a claim between its requests.
#[derive(Debug)]
pub(crate) struct OpenClaim {
    pub(super) name: ResourceName,
    /// The cached record, if this is its only claim.
    pub(super) uncontended: Option<UncontendedHold>,
    /// The record in which it last saw its own hold, if the lock is contended.
    pub(super) last_record: Option<Box<CachedRecord>>,
    /// When a notification of its grant arrived.
    pub(super) pushed_at: Option<Instant>,
    /// When its last claim request started, unless that request's outcome is unknown.
    pub(crate) requested_at: Option<Instant>,
    /// Set while its position in the queue depends on its first appended request, which may expire.
    /// It has the record's [`Stored::token_base`], which changes when the record is rewritten, and
    /// the time at which that request was sent.
    pub(crate) first_append: Option<(u64, Instant)>,
    /// True if one of its requests got no reply, and may still be executed.
    pub(crate) lost_reply: bool,
    /// True if its last request met a client of another engine, which may send no notification.
    pub(crate) blocked_by_foreign: bool,
    /// True if it may have an entry, or its turn, in that engine's queue.
    pub(crate) in_foreign_queue: bool,
    /// True if it found the queue full, and so refreshes no queue entry.
    pub(crate) outside_queue: bool,
    pub(crate) is_granted: bool,
    /// Its renewal is queued or under way.
    pub(crate) is_renewing: bool,
}

impl Claims {
    pub(crate) fn new(events: EventSender, runtime: &Runtime) -> Claims {
        Claims {
            events,
            runtime: runtime.clone(),
            open: Arc::default(),
            locks: Arc::default(),
        }
    }

    /// Registers a claim, unless it is already registered.
    pub(crate) fn register(&self, claim: ClaimId, name: &ResourceName) {
        self.open().entry(claim).or_insert_with(|| {
            self.locks().add_claim(name, claim);
            OpenClaim {
                name: name.clone(),
                uncontended: None,
                last_record: None,
                pushed_at: None,
                requested_at: None,
                first_append: None,
                lost_reply: false,
                blocked_by_foreign: false,
                in_foreign_queue: false,
                outside_queue: false,
                is_granted: false,
                is_renewing: false,
            }
        });
    }

    /// Removes a claim, and returns the name of its lock.
    pub(crate) fn remove(&self, claim: ClaimId) -> Option<ResourceName> {
        let mut open = self.open();
        let removed = open.remove(&claim)?;
        self.locks().remove_claim(&removed.name, claim);
        Some(removed.name)
    }

    /// Records that a claim has neither an entry nor its turn in the foreign queue.
    pub(crate) fn on_left_foreign_queue(&self, claim: ClaimId) {
        if let Some(open) = self.open().get_mut(&claim) {
            open.in_foreign_queue = false;
        }
    }

    pub(crate) fn contains(&self, claim: ClaimId) -> bool {
        self.open().contains_key(&claim)
    }

    /// True for an open claim that has not been reported as granted.
    pub(crate) fn awaits_grant(&self, claim: ClaimId) -> bool {
        self.open().get(&claim).is_some_and(|open| !open.is_granted)
    }

    pub(crate) fn holds_any_lock(&self) -> bool {
        self.open().values().any(|open| open.is_granted)
    }

    pub(super) fn locks(&self) -> MutexGuard<'_, OpenLocks> {
        self.locks.locked()
    }

    pub(crate) fn open(&self) -> MutexGuard<'_, FxHashMap<ClaimId, OpenClaim>> {
        self.open.locked()
    }

    pub(crate) fn on_notification(&self, message: &str) {
        if let Some(claim) = Notification::parse_next_in_line(message) {
            return self.events.next_in_line(claim);
        }
        let Some(event) = Notification::parse(message) else {
            return;
        };

        // After an extension, no reply follows that would report this grant.
        if let Event::Granted(grant) = &event
            && let Some(open) = self.open().get_mut(&grant.claim)
        {
            open.is_granted = true;
            open.pushed_at = Some(self.runtime.now());
        }
        self.events.send(event);
    }

    /// Handles one write's notifications for this client. Each line ends with a token offset.
    pub(crate) fn on_notifications(&self, lines: &str, version: u64) {
        for line in lines.lines() {
            if let Some((message, offset)) = line.rsplit_once(' ')
                && let Ok(offset) = offset.parse::<u64>()
            {
                self.on_notification(&format!("{message} {}", version.saturating_add(offset)));
            }
        }
    }

    /// Makes all claims repeat their requests, since notifications may have been missed.
    pub(crate) fn on_reconnect(&self) {
        // Collect first: an event may end a claim, which locks the map.
        let claims: Vec<ClaimId> = self.open().keys().copied().collect();
        claims
            .into_iter()
            .for_each(|claim| self.events.send(Event::AskAgain(claim)));
    }
}

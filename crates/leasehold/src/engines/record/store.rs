//! What the engine needs of a store: to replace one small value if no other client did.

use crate::engine::changes::NextChange;
use crate::engine::{Event, EventSender, Reply, Request};
use crate::error::Error;
use crate::world::Unpoisoned;
use leasehold_core::{
    Blocker, ClaimId, Grant, HoldPolicy, Instant, LeaseSpan, ReqNo, ResourceName, Token,
};
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::admission::QueueLimit;
use super::alone::Alone;
use super::batch::Scheduler;
use super::open_locks::OpenLocks;

/// A store of records. A record is the state of one lock name, as text; an empty text is a free
/// lock.
pub(crate) trait RecordStore: Send + Sync + 'static {
    /// The engine's name, for errors.
    const NAME: &'static str;

    /// How often a client looks for records that no client uses any more, to remove them. `None` if
    /// the store does that.
    const SWEEPS: Option<Duration> = Some(Duration::from_secs(1));

    /// True if the store can keep the [access record](leasehold_core::access) of a fallback: it
    /// returns its own time with each record, and keeps a record until it is removed.
    const DECIDES: bool = false;

    /// [`create`](RecordStore::create) writes in place of this text one that changes when the
    /// server fails over, and may have lost writes. Empty if the store cannot tell.
    const HISTORY: &'static str = "";

    /// The longest TTL of a waiter that appends its repeated requests by
    /// [`create`](RecordStore::create). Zero if that appends nothing.
    const APPENDS_UP_TO: Duration = Duration::MAX;

    /// True if an appended request may expire after its TTL, even though the record remains.
    const APPENDS_EXPIRE: bool = false;

    /// True if tokens rise across all locks; otherwise from grant to grant of one lock.
    const ONE_TOKEN_ORDER: bool = true;

    /// True if claims behind a client of another engine wait in the queue of that engine: see
    /// [`in_other_queue`](RecordStore::in_other_queue).
    const HAS_OTHER_QUEUE: bool = false;

    /// See [`Capabilities::keeps_free_locks`](crate::engine::Capabilities::keeps_free_locks).
    const KEEPS_FREE_LOCKS: bool = false;

    /// See [`Capabilities::longest_beat`](crate::engine::Capabilities::longest_beat).
    const LONGEST_BEAT: Duration = HoldPolicy::LONGEST_BEAT;

    /// How often waiters look for their grants, if the store does not notify them.
    const PACE: Pace = Pace {
        first: Duration::from_millis(10),
        last: Duration::from_millis(500),
        slows_down: false,
    };

    /// How many waiters the queue of one lock takes.
    const QUEUE: QueueLimit = QueueLimit::DATABASE;

    /// A record as `inspect` shows it, if its leases probably end sooner than is certain.
    fn likely(&self, _: &ResourceName, _: &Stored) -> Option<Stored> {
        None
    }

    /// Completes when [`changed`](RecordStore::changed) has news, if the store can tell.
    fn change_pushed(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// See [`Engine::transaction_check`](crate::engine::Engine::transaction_check).
    fn transaction_check(&self) -> Option<String> {
        None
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

    /// True if the store delivers notifications. Otherwise waiters find their grants by their next
    /// request.
    fn notifies(&self) -> bool;

    /// Writes `text` if the lock is free; its times count from this write. If not, appends `+OFFSET
    /// place` to the record, unless `place` is empty. An empty `text` leaves a free lock free, and
    /// is executed after all writes that the store had got before.
    fn create(
        &self,
        name: &ResourceName,
        text: &str,
        place: &str,
    ) -> impl Future<Output = Result<Write, Error>> + Send;

    /// Writes a new text if the record still has the version that was read.
    fn swap(
        &self,
        name: &ResourceName,
        change: Change<'_>,
    ) -> impl Future<Output = Result<Write, Error>> + Send;

    /// Sends a claim or a release to the queue of another engine, in which the claim waits for its
    /// turn. `None` if the request goes on to the record: the claim has its turn, or no place.
    fn in_other_queue(
        &self,
        _: &Request,
    ) -> impl Future<Output = Result<Option<Reply>, Error>> + Send {
        async { Ok(None) }
    }

    /// Reads the record of a request, in a state that is as durable as the request wants.
    fn load_durable(
        &self,
        request: &Request,
    ) -> impl Future<Output = Result<Stored, Error>> + Send {
        self.load(&request.resource)
    }

    /// Reads a record.
    fn load(&self, name: &ResourceName) -> impl Future<Output = Result<Stored, Error>> + Send;

    /// Subscribes to the next change of a record, whichever client makes it.
    fn subscribe(
        &self,
        _: &ResourceName,
    ) -> impl Future<Output = Result<NextChange, Error>> + Send {
        async { Err(Error::unsupported("this store does not notify its clients of changes")) }
    }

    /// Reads the next records behind `after`, in the order of their names; free ones included. None
    /// if there are no more.
    fn list(
        &self,
        after: &str,
    ) -> impl Future<Output = Result<Vec<(String, Stored)>, Error>> + Send;

    /// Reads those of the records that no longer have the version beside their name. For waiters of
    /// a store that does not notify.
    fn changed(
        &self,
        seen: &[(ResourceName, u64)],
    ) -> impl Future<Output = Result<Vec<(ResourceName, Stored)>, Error>> + Send {
        async move {
            let mut changed = Vec::new();
            for (name, version) in seen {
                let stored = self.load(name).await?;
                if stored.version != *version {
                    changed.push((name.clone(), stored));
                }
            }
            Ok(changed)
        }
    }

    /// Removes the free records that still have the version beside their name. Does nothing in a
    /// store that has no record of a free lock. One without [sweeps](RecordStore::SWEEPS) may ignore
    /// the versions.
    fn remove(&self, _records: &[(&str, u64)]) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// A request was not answered in time: the connection may be dead.
    fn suspect(&self, name: &ResourceName);

    /// Gives back what the store keeps for this client alone. [`close`](RecordStore::close) follows.
    fn retire(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Closes the connections.
    fn close(&self);
}

/// How often waiters look at a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// The pause of the first waiter in the queue; the n-th pauses n times as long.
    pub(crate) first: Duration,
    /// The longest pause.
    pub(crate) last: Duration,
    /// True if each look that finds no change doubles the pause.
    pub(crate) slows_down: bool,
}

/// A record as the store has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    /// Rises with each write; 0 if the store has no such record.
    pub(crate) version: u64,
    /// The version that the tokens in the text count from: that of the last write that was not an
    /// appended place.
    pub(crate) token_base: u64,
    /// The store's time that the times in the text count from.
    pub(crate) time_base: Instant,
    /// The store's time when it was read.
    pub(crate) now: Instant,
    /// The record, or the name that the store has for a holder of another engine.
    pub(crate) text: String,
    /// Who holds the lock, if it is no client of this engine. Then there is no record, and none can
    /// be written.
    pub(crate) blocker: Option<Blocker>,
}

/// The time that records count from before the store has given them a time of its own.
pub(crate) const ZERO: Instant = Instant::from_nanos(1 << 60);

impl Stored {
    /// The version while a client of another engine has the lock.
    pub(crate) const BLOCKED: u64 = u64::MAX;

    /// A record that the store does not have.
    pub(crate) fn absent() -> Stored {
        let (version, token_base, text) = (0, 0, String::new());
        Stored { version, token_base, time_base: ZERO, now: ZERO, text, blocker: None }
    }
}

/// What came of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    /// It was done, and has this number. Tokens count from it.
    Done(u64),
    /// The lock is not free: the place was appended, and this is the record with it.
    Appended(Stored),
    /// Another client was faster: nothing was written, and this is the record now.
    Conflict(Stored),
}

/// A new text for a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<'a> {
    /// The version that was read.
    pub(crate) version: u64,
    /// The store's time that the times in `text` count from; `None` for that of this write.
    pub(crate) time_base: Option<Instant>,
    /// The write comes too late once this much has passed since the record's old `time_base`.
    pub(crate) valid_for: Duration,
    pub(crate) text: &'a str,
    /// Leave with the same commit.
    pub(crate) notifications: &'a [Notification],
}

impl<'a> Change<'a> {
    /// A span that never passes.
    pub(crate) const ALWAYS: Duration = Duration::from_secs(1 << 40);

    /// A change that is never too late and notifies nobody. Its times count from its write.
    pub(crate) fn new(version: u64, text: &'a str) -> Change<'a> {
        Change { version, time_base: None, valid_for: Change::ALWAYS, text, notifications: &[] }
    }
}

/// Tells one client what a write did to a claim of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Notification {
    /// Which client.
    pub(crate) client: u64,
    /// The store puts the token behind it.
    pub(crate) message: String,
    /// The token's place in the write.
    pub(crate) token: u64,
}

impl Notification {
    /// What [`Claims::delivered`] takes, for each client.
    pub(crate) fn by_client(notifications: &[Notification]) -> BTreeMap<u64, String> {
        let mut clients: BTreeMap<u64, String> = BTreeMap::new();
        for Notification { client, message, token } in notifications {
            clients.entry(*client).or_default().push_str(&format!("{message}{token}\n"));
        }
        clients
    }

    pub(crate) fn granted(grant: &Grant, token: u64) -> Option<Notification> {
        let LeaseSpan::FromClaim(ReqNo(number)) = grant.bound else { return None };
        Some(Notification {
            client: grant.claim.client(),
            message: format!("g {} {number} ", grant.claim),
            token,
        })
    }

    pub(crate) fn revoked(claim: ClaimId) -> Notification {
        Notification { client: claim.client(), message: format!("r {claim} "), token: 0 }
    }

    pub(crate) fn ask_again(claim: ClaimId) -> Notification {
        Notification { client: claim.client(), message: format!("a {claim} "), token: 0 }
    }

    /// Reads a message with its token. `None` if no version up to this one sends it.
    pub(crate) fn read(text: &str) -> Option<Event> {
        let mut words = text.split(' ');
        let (kind, claim) = (words.next()?, words.next()?.parse().ok()?);
        match kind {
            "g" => {
                let bound = LeaseSpan::FromClaim(ReqNo(words.next()?.parse().ok()?));
                let token = Token::new(0, words.next()?.parse().ok()?)?;
                Some(Event::Granted(Grant { claim, token, spare: 0, bound }))
            }
            "r" => Some(Event::Revoked(claim)),
            "a" => Some(Event::AskAgain(claim)),
            _ => None,
        }
    }
}

/// The claims of this client that have not ended, and where their events go. Clones are the same.
#[derive(Clone, Debug)]
pub(crate) struct Claims {
    pub(crate) events: EventSender,
    open: Arc<Mutex<FxHashMap<ClaimId, OpenClaim>>>,
    locks: Arc<Mutex<OpenLocks>>,
}

/// What this client knows of a claim that has not ended.
#[derive(Debug)]
pub(crate) struct OpenClaim {
    pub(super) name: ResourceName,
    /// The record, if this claim is alone in it.
    pub(super) alone: Option<Alone>,
    /// When it was requested last.
    pub(crate) requested: Option<Instant>,
    /// While its place depends on its first appended request: the [`Stored::token_base`] of the
    /// record, which changes with each write, and when that request was sent.
    pub(crate) first_append: Option<(u64, Instant)>,
    /// A request of it was not answered, and may be executed later.
    pub(crate) unanswered: bool,
    /// Its last request has met a client of another engine, which may notify nobody here.
    pub(crate) is_blocked: bool,
    /// It may have a place in the queue of that engine, or its turn there.
    pub(crate) is_queued: bool,
    /// It has found the queue full, and has no place that it refreshes.
    pub(crate) is_outside: bool,
    /// It was granted.
    pub(crate) holds: bool,
    /// Its renewal is queued or under way.
    pub(crate) is_renewing: bool,
}

impl Claims {
    pub(crate) fn new(events: EventSender) -> Claims {
        Claims { events, open: Arc::default(), locks: Arc::default() }
    }

    /// A claim is requested, perhaps not for the first time.
    pub(crate) fn begin(&self, claim: ClaimId, name: &ResourceName) {
        self.open().entry(claim).or_insert_with(|| {
            self.locks().begin(name);
            OpenClaim {
                name: name.clone(),
                alone: None,
                requested: None,
                first_append: None,
                unanswered: false,
                is_blocked: false,
                is_queued: false,
                is_outside: false,
                holds: false,
                is_renewing: false,
            }
        });
    }

    /// A claim has ended.
    pub(crate) fn end(&self, claim: ClaimId) {
        if let Some(ended) = self.open().remove(&claim) {
            self.locks().end(&ended.name);
        }
    }

    /// True if a claim has begun here and has not ended.
    pub(crate) fn has(&self, claim: ClaimId) -> bool {
        self.open().contains_key(&claim)
    }

    /// True if this client holds a lock.
    pub(crate) fn hold_any(&self) -> bool {
        self.open().values().any(|open| open.holds)
    }

    pub(super) fn locks(&self) -> MutexGuard<'_, OpenLocks> {
        self.locks.locked()
    }

    pub(crate) fn open(&self) -> MutexGuard<'_, FxHashMap<ClaimId, OpenClaim>> {
        self.open.locked()
    }

    /// A notification has come.
    pub(crate) fn notified(&self, message: &str) {
        if let Some(event) = Notification::read(message) {
            self.events.send(event);
        }
    }

    /// The notifications of one client in one write have come; each line ends with a token's place
    /// in the write.
    pub(crate) fn delivered(&self, lines: &str, write: u64) {
        for line in lines.lines() {
            if let Some((message, place)) = line.rsplit_once(' ')
                && let Ok(place) = place.parse::<u64>()
            {
                self.notified(&format!("{message} {}", write.saturating_add(place)));
            }
        }
    }

    /// The connection is back: notifications may have been missed.
    pub(crate) fn reconnected(&self) {
        // Collected first: an event may end a claim, which locks them.
        let claims: Vec<ClaimId> = self.open().keys().copied().collect();
        claims.into_iter().for_each(|claim| self.events.send(Event::AskAgain(claim)));
    }
}

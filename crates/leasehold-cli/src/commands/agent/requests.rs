//! The requests of the agent protocol (`docs/internals/protocol.md`).

use super::responses::ErrorCode;
use crate::args::options::{DEFAULT_TTL, LockOptions, Permits, Share};
use crate::lease::lock::{apply_policy, build_lock};
use crate::store::Store;
use leasehold::internal::{Caller, PoolMembers};
use leasehold::url::Url;
use leasehold::{Client, Credentials, Error, GuardSet, Lock, LockSet, MemberSet, Renewal};
use serde::Deserialize;
use serde::de::value::StrDeserializer;
use serde::de::{self, Deserializer, IgnoredAny, MapAccess, Visitor};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The protocol version that this agent speaks.
pub const VERSION: u64 = 2;

/// How many locks one `acquire` may request.
const MAX_NAMES: usize = 10_000;

/// A request of a client.
#[derive(Debug)]
pub enum AgentRequest {
    /// Opens the session.
    Hello(HelloRequest),
    /// Acquires a lock.
    Acquire(Box<AcquireRequest>),
    /// Says which holds a wait blocks.
    Waiting(WaitingRequest),
    /// Returns how long a lock is guaranteed.
    Check(CheckRequest),
    /// Keeps one permit of a lock, so that a writer becomes a reader.
    Downgrade(HoldRef),
    /// Releases a lock, or cancels a wait or a watch.
    Release(ReleaseRequest),
    /// Leaves a lock in the store for another process.
    Detach(DetachRequest),
    /// Takes over a detached lock.
    Resume(ResumeRequest),
    /// Releases a lock whose agent has exited.
    Free(Box<FreeRequest>),
    /// Lists the locks of the store.
    List,
    /// Shows the holders and waiters of a lock.
    Inspect(LockRef),
    /// Reports each change of the holders.
    Watch(LockRef),
    /// Force-releases a lock.
    Revoke(LockRef),
    /// Changes how many permits a semaphore has while it is in use.
    Resize(ResizeRequest),
    /// Supplies the credentials for the next connections to the store.
    Credentials(Box<CredentialsRequest>),
    /// Says that the client is being closed.
    Goodbye,
}

/// The first request of a connection.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct HelloRequest {
    /// The newest protocol version that the client supports.
    pub version: u64,
    /// The store; by default the agent's own.
    pub url: Option<String>,
    /// The database that serves locks while the store is down.
    pub fallback: Option<String>,
    /// True to use no fallback, even if the agent has one.
    pub no_fallback: bool,
    /// The client's label for `leasehold list`.
    pub label: Option<String>,
    /// The name of the client's program.
    pub program: Option<String>,
    /// The client's process id, as seen by the client.
    pub pid: Option<u32>,
    /// A random id, if the client supplies credentials. Connections with the same id share them.
    pub credentials: Option<String>,
    /// True if the client takes part in explaining its waits.
    pub waits: bool,
}

/// An `acquire` request.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct AcquireRequest {
    /// The name of the lock, or of the pool.
    pub name: String,
    /// For a pool: its members, of which any one is acquired.
    pub members: Option<Vec<String>>,
    /// Replaces `members` once they are validated. All waiters of a pool share it.
    #[serde(skip)]
    pub pool: Option<Arc<PoolMembers>>,
    /// For a pool: how many members are acquired, as a set.
    pub count: Option<usize>,
    /// Several locks at once, instead of `name`.
    pub names: Vec<String>,
    /// For a semaphore: the permits to acquire, and its capacity.
    pub permits: Option<(u32, u32)>,
    /// For a read-write lock: true for a reader, false for a writer.
    pub shared: Option<bool>,
    /// How long the store keeps the lock without a renewal.
    pub ttl_ms: Option<u64>,
    /// The timeout; `None` waits forever.
    pub wait_ms: Option<u64>,
    /// The lock is lost this long after the grant.
    pub max_hold_ms: Option<u64>,
    /// After a release, the lock stays in cooldown until this long after the grant.
    pub min_hold_ms: u64,
    /// After a loss, the lock stays in cooldown for this long.
    pub lock_delay_ms: u64,
    /// The lock is lost if the client sends no `check` for this long.
    pub silence_ms: Option<u64>,
    /// How many replicas must confirm the grant.
    pub replicas: u8,
    /// Whether the grant must reach the server's disk.
    pub fsync: bool,
    /// Shown by `leasehold list` instead of the client's label.
    pub label: Option<String>,
    /// False to wait in the store's queue with a claim that no other request shares.
    pub local_queue: Option<bool>,
    /// True if the lock stays taken until `max_hold_ms` is over, even if its connection closes.
    pub keep_on_exit: bool,
    /// Whether the call blocks the client's main thread, once the agent has asked.
    pub main_thread: Option<bool>,
    /// Copied from the `resume`, if this request was built from its ticket. No `acquire` can set
    /// it.
    #[serde(skip)]
    pub keep_on_failure: bool,
}

/// A `waiting` request. [`CallerFacts`](leasehold::internal::CallerFacts) explains its flags.
#[derive(Debug, Deserialize)]
pub struct WaitingRequest {
    /// The id of the `acquire`.
    pub wait: u64,
    #[serde(default)]
    pub certain: bool,
    #[serde(default)]
    pub main_thread: bool,
    #[serde(default)]
    pub standby: bool,
    /// The caller's holds, which may belong to other connections of its process.
    #[serde(default)]
    pub holds: Vec<NamedHold>,
}

/// A hold, by one of its locks.
#[derive(Debug, Deserialize)]
pub struct NamedHold {
    pub name: String,
    pub token: String,
    /// True if it cannot be released before the wait ends.
    #[serde(default)]
    pub certain: bool,
}

/// A `detach` request.
#[derive(Debug, Deserialize)]
pub struct DetachRequest {
    /// The id of the `acquire` or `resume`.
    pub hold: u64,
    /// The minimum time for which the store keeps the lock.
    pub ttl_ms: u64,
}

/// A `resume` request.
#[derive(Debug, Deserialize)]
pub struct ResumeRequest {
    /// The ticket from a `detach`, exactly as the user passed it.
    pub ticket: String,
    /// How long to wait for another worker of this ticket, and for the store.
    #[serde(default)]
    pub wait_ms: u64,
    /// True to keep the reservation for a retry, unless the `release` says that the job is done.
    #[serde(default)]
    pub keep_on_failure: bool,
}

/// A `release` request.
#[derive(Debug, Deserialize)]
pub struct ReleaseRequest {
    /// The id of the request that started the hold, the wait or the watch.
    pub hold: u64,
    /// True if the job of a `resume` with `keep_on_failure` has succeeded.
    #[serde(default)]
    pub done: bool,
}

/// A `free` request.
#[derive(Debug, Deserialize)]
pub struct FreeRequest {
    /// The agent that held the locks.
    pub instance: String,
    /// The claim id of each lock, by name.
    pub claims: BTreeMap<String, String>,
    /// The field of the grant, if the locks were resumed.
    pub worker: Option<String>,
    /// How long the locks stay in cooldown.
    #[serde(default)]
    pub min_hold_ms: u64,
}

/// A `check` request, which may also change the limits of its hold.
#[derive(Debug, Deserialize)]
pub struct CheckRequest {
    /// The id of the `acquire`.
    pub hold: u64,
    /// Replaces the hold's `max_hold_ms`, counted from now.
    pub max_hold_ms: Option<u64>,
    /// Replaces the hold's `min_hold_ms`, counted from now.
    pub min_hold_ms: Option<u64>,
    /// From now on, the hold outlasts any stop of the client's process.
    #[serde(default)]
    pub keep_when_stopped: bool,
    /// The TTL to which the client itself extends the locks in the store.
    pub extended_ttl_ms: Option<u64>,
}

/// A request about a hold.
#[derive(Debug, Deserialize)]
pub struct HoldRef {
    /// The id of the request that started it.
    pub hold: u64,
}

/// A request about a lock.
#[derive(Debug, Deserialize)]
pub struct LockRef {
    /// The name of the lock.
    pub name: String,
}

/// A `resize` request.
#[derive(Debug, Deserialize)]
pub struct ResizeRequest {
    /// The name of the semaphore.
    pub name: String,
    /// The semaphore's new capacity.
    pub permits: u32,
}

/// A `credentials` request. Its `Debug` output contains no secrets.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct CredentialsRequest {
    user: Option<String>,
    password: Option<String>,
    /// The store's URL with new credentials, instead of `user` and `password`.
    url: Option<String>,
    /// True to delay the response until the agent needs fresh credentials.
    pub wait: bool,
}

impl CredentialsRequest {
    /// Returns the credentials for `store`, or `None` if the client has no new ones.
    ///
    /// # Errors
    /// The fields contradict each other, or the URL is that of another store.
    pub fn into_credentials(self, store: &Store) -> Result<Option<Credentials>, Error> {
        match (self.url, self.user, self.password) {
            (None, Some(user), Some(password)) => {
                Ok(Some(Credentials::password(password).user(user)))
            }
            (None, None, password) => Ok(password.map(Credentials::password)),
            (Some(url), None, None) => {
                let msg = "the URL differs from that of hello in more than its credentials";
                Url::parse(&url)?
                    .credentials_for(store.url())
                    .map(Some)
                    .ok_or_else(|| Error::config(msg))
            }
            _ => Err(Error::config(
                "credentials must have either a password with an optional user, or a url",
            )),
        }
    }
}

impl fmt::Debug for CredentialsRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialsRequest").finish_non_exhaustive()
    }
}

/// The error for a line that is not a valid request.
#[derive(Debug)]
pub struct ParseError {
    /// The id, if the line has one.
    pub id: Option<u64>,
    /// A human-readable description.
    pub message: String,
    /// Set if the request may be one for a newer agent.
    pub code: Option<ErrorCode>,
}

/// Parses a line. Returns the id and the request.
///
/// The line is parsed twice: first for `id`, `do` and the names of the other fields, then into the
/// request's type. A serde enum tagged by `do` would copy the line into a tree, which takes several
/// times as long.
///
/// # Errors
/// Invalid JSON, an unknown request, or a field that is missing, unknown or of the wrong type.
pub fn parse(line: &[u8]) -> Result<(u64, AgentRequest), ParseError> {
    let mut head = RequestHead::default();
    head.read(line).map_err(|error| head.reject(error, None))?;

    let id = head
        .id
        .ok_or_else(|| head.reject(de::Error::missing_field("id"), None))?;
    let verb = head.known_verb()?;
    let request = verb
        .parse_body(line)
        .map_err(|error| head.reject(error, None))?;
    Ok((id, request))
}

/// Returns the id of a truncated request, if `prefix` contains it.
pub fn parse_id(prefix: &[u8]) -> Option<u64> {
    let mut head = RequestHead::default();
    let _ = head.read(prefix);
    head.id
}

/// The value of the `do` field.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum AgentVerb {
    Hello,
    Acquire,
    Waiting,
    Check,
    Downgrade,
    Release,
    Detach,
    Resume,
    Free,
    List,
    Inspect,
    Watch,
    Revoke,
    Resize,
    Credentials,
    Goodbye,
}

/// The fields of `acquire`.
#[rustfmt::skip]
const ACQUIRE_FIELDS: [&str; 18] = [
    "name", "names", "permits", "shared", "ttl_ms", "wait_ms", "max_hold_ms", "min_hold_ms",
    "lock_delay_ms", "silence_ms", "replicas", "fsync", "label", "local_queue", "members",
    "keep_on_exit", "count", "main_thread",
];

impl AgentVerb {
    /// Returns the fields that a request may have besides `id` and `do`; `None` allows any.
    fn allowed_fields(self) -> Option<&'static [&'static str]> {
        Some(match self {
            AgentVerb::Hello => return None,
            AgentVerb::Acquire => &ACQUIRE_FIELDS,
            AgentVerb::Waiting => &["wait", "certain", "main_thread", "standby", "holds"],
            AgentVerb::Check => &[
                "hold",
                "max_hold_ms",
                "min_hold_ms",
                "keep_when_stopped",
                "extended_ttl_ms",
            ],
            AgentVerb::Downgrade => &["hold"],
            AgentVerb::Release => &["hold", "done"],
            AgentVerb::Detach => &["hold", "ttl_ms"],
            AgentVerb::Resume => &["ticket", "wait_ms", "keep_on_failure"],
            AgentVerb::Free => &["instance", "claims", "worker", "min_hold_ms"],
            AgentVerb::List | AgentVerb::Goodbye => &[],
            AgentVerb::Inspect | AgentVerb::Watch | AgentVerb::Revoke => &["name"],
            AgentVerb::Resize => &["name", "permits"],
            AgentVerb::Credentials => &["user", "password", "url", "wait"],
        })
    }

    fn parse_body(self, line: &[u8]) -> serde_json::Result<AgentRequest> {
        Ok(match self {
            AgentVerb::Hello => AgentRequest::Hello(serde_json::from_slice(line)?),
            AgentVerb::Acquire => AgentRequest::Acquire(serde_json::from_slice(line)?),
            AgentVerb::Waiting => AgentRequest::Waiting(serde_json::from_slice(line)?),
            AgentVerb::Check => AgentRequest::Check(serde_json::from_slice(line)?),
            AgentVerb::Downgrade => AgentRequest::Downgrade(serde_json::from_slice(line)?),
            AgentVerb::Release => AgentRequest::Release(serde_json::from_slice(line)?),
            AgentVerb::Detach => AgentRequest::Detach(serde_json::from_slice(line)?),
            AgentVerb::Resume => AgentRequest::Resume(serde_json::from_slice(line)?),
            AgentVerb::Free => AgentRequest::Free(serde_json::from_slice(line)?),
            AgentVerb::List => AgentRequest::List,
            AgentVerb::Goodbye => AgentRequest::Goodbye,
            AgentVerb::Inspect => AgentRequest::Inspect(serde_json::from_slice(line)?),
            AgentVerb::Watch => AgentRequest::Watch(serde_json::from_slice(line)?),
            AgentVerb::Revoke => AgentRequest::Revoke(serde_json::from_slice(line)?),
            AgentVerb::Credentials => AgentRequest::Credentials(serde_json::from_slice(line)?),
            AgentVerb::Resize => AgentRequest::Resize(serde_json::from_slice(line)?),
        })
    }
}

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
struct JsonStr<'a>(#[serde(borrow)] Cow<'a, str>);

/// The fields that all requests have, as far as the line could be parsed.
#[derive(Default)]
struct RequestHead<'a> {
    id: Option<u64>,
    verb: Option<JsonStr<'a>>,
    /// The names of the other fields.
    fields: SmallVec<JsonStr<'a>, 8>,
}

impl<'a> RequestHead<'a> {
    fn read(&mut self, line: &'a [u8]) -> serde_json::Result<()> {
        let mut json = serde_json::Deserializer::from_slice(line);
        json.deserialize_map(self)?;
        json.end()
    }

    /// Returns the verb, if this agent knows it and all fields of the request.
    fn known_verb(&self) -> Result<AgentVerb, ParseError> {
        let Some(JsonStr(verb)) = &self.verb else {
            return Err(self.reject(de::Error::missing_field("do"), None));
        };
        let verb = AgentVerb::deserialize(StrDeserializer::new(verb))
            .map_err(|error| self.reject(error, Some(ErrorCode::UnknownOp)))?;

        // An ignored field could be a misspelled option, or one that only a newer agent enforces.
        if let Some(allowed) = verb.allowed_fields()
            && let Some(JsonStr(unknown)) = self
                .fields
                .iter()
                .find(|field| !allowed.contains(&&*field.0))
        {
            let field = unknown.to_string();
            let error = de::Error::unknown_field(unknown, allowed);
            return Err(self.reject(error, Some(ErrorCode::UnknownField { field })));
        }

        Ok(verb)
    }

    fn reject(&self, error: serde_json::Error, code: Option<ErrorCode>) -> ParseError {
        ParseError {
            id: self.id,
            message: error.to_string(),
            code,
        }
    }
}

impl<'a> Visitor<'a> for &mut RequestHead<'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(field) = map.next_key::<JsonStr<'a>>()? {
            match &*field.0 {
                "id" if self.id.is_some() => return Err(de::Error::duplicate_field("id")),
                "do" if self.verb.is_some() => return Err(de::Error::duplicate_field("do")),
                "id" => self.id = Some(map.next_value()?),
                "do" => self.verb = Some(map.next_value()?),
                _ => {
                    map.next_value::<IgnoredAny>()?;
                    self.fields.push(field);
                }
            }
        }
        Ok(())
    }
}

impl AcquireRequest {
    /// Returns the TTL of the lock.
    pub fn ttl(&self) -> Duration {
        self.ttl_ms.map_or(DEFAULT_TTL, Duration::from_millis)
    }

    /// Returns the name of the lock, or the first of several.
    pub fn first_name(&self) -> &str {
        self.names.first().unwrap_or(&self.name)
    }

    /// Rejects a request that no store can grant, so that the client need not wait for the store.
    ///
    /// # Errors
    /// The options contradict each other, there are too many names, or a pool is invalid.
    pub fn validate(&mut self) -> Result<(), Error> {
        let is_set = !self.names.is_empty();
        let has_permits = self.permits.is_some();
        if let Some(members) = self.members.take() {
            if is_set || has_permits || self.shared.is_some() {
                let msg = "the members of a pool are mutexes: leave names, permits and shared out";
                return Err(Error::config(msg));
            }
            let pool = self.pool.insert(PoolMembers::new(&self.name, members)?);
            return pool.check_count(self.count.unwrap_or(1));
        }
        if self.count.is_some() {
            return Err(Error::config("count is for a pool: add members"));
        }

        if has_permits && self.shared.is_some() {
            return Err(Error::config(
                "a lock can have permits or readers, not both",
            ));
        }
        if is_set && has_permits {
            let msg = "several locks at once are mutexes or read-write locks: leave permits out";
            return Err(Error::config(msg));
        }
        if is_set && !self.name.is_empty() {
            return Err(Error::config("write name or names, not both"));
        }
        if self.names.len() > MAX_NAMES {
            return Err(Error::config(format!(
                "an acquire can have at most {MAX_NAMES} names, got {}",
                self.names.len()
            )));
        }

        Ok(())
    }

    /// Returns the locks with their options. The agent itself enforces `max_hold_ms`, so that a
    /// client can change it.
    ///
    /// # Errors
    /// A name is invalid, or the store does not support this kind of lock.
    pub fn locks(&self, client: &Client) -> Result<LockSet, Error> {
        if self.names.is_empty() {
            return Ok(self.lock(client, &self.name)?.into());
        }

        let locks = self.names.iter().map(|name| self.lock(client, name));
        LockSet::new(locks.collect::<Result<Vec<_>, _>>()?)
    }

    /// Returns the members to acquire with their options, if the request is for a pool.
    ///
    /// # Errors
    /// Same as [`Client::pool`].
    pub fn pool(&self, client: &Client, caller: &Caller) -> Result<Option<MemberSet>, Error> {
        let Some(members) = self.pool.clone() else {
            return Ok(None);
        };

        let configure =
            |lock| self.with_label(apply_policy(lock, &self.options()).for_caller(caller));
        let pool = client.pool_of(members)?.with(configure);
        pool.several(self.count.unwrap_or(1)).map(Some)
    }

    /// Turns a request for a pool into one for the locks that it has got.
    pub fn on_granted(&mut self, guards: &GuardSet) {
        self.pool = None;
        if self.count.is_some() {
            let names = guards
                .guards()
                .iter()
                .map(|guard| guard.resource().to_string());
            self.names = names.collect();
        }
    }

    /// Returns the options of each lock.
    pub fn options(&self) -> LockOptions {
        let share = match (self.permits, self.shared) {
            (Some((count, capacity)), _) => Share::Permits(Permits { count, capacity }),
            (None, Some(true)) => Share::Reader,
            (None, Some(false)) => Share::Writer,
            (None, None) => Share::Mutex,
        };

        LockOptions {
            share,
            ttl: Some(self.ttl()),
            renew: Renewal::Auto,
            max_hold: None,
            min_hold: Some(Duration::from_millis(self.min_hold_ms)),
            lock_delay: Duration::from_millis(self.lock_delay_ms),
            replicas: self.replicas,
            fsync: self.fsync,
        }
    }

    /// A mutex's hand-off in the local queue bypasses the store, and so its cooldown. After a loss,
    /// `lock_delay` must also apply to this client's own waiters, so it disables that queue.
    fn uses_local_queue(&self) -> bool {
        self.local_queue.unwrap_or(true) && self.lock_delay_ms == 0
    }

    fn lock(&self, client: &Client, name: &str) -> Result<Lock, Error> {
        let lock = build_lock(client, name, &self.options())?.local_queue(self.uses_local_queue());
        Ok(self.with_label(lock))
    }

    fn with_label(&self, lock: Lock) -> Lock {
        match &self.label {
            Some(label) => lock.label(label),
            None => lock,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_fields_have_defaults() {
        let line = br#"{"id":2,"do":"acquire","name":"a","ttl_ms":500}"#;

        let (id, AgentRequest::Acquire(req)) = parse(line).unwrap() else {
            panic!()
        };

        assert_eq!(
            (id, req.name.as_str(), req.ttl()),
            (2, "a", Duration::from_millis(500))
        );
        assert_eq!(
            (req.wait_ms, req.permits, req.lock_delay_ms),
            (None, None, 0)
        );
    }

    #[test]
    fn parse_error_keeps_id_at_any_position() {
        for line in [
            r#"{"id":7,"do":"acquire","name":"\ud800"}"#,
            r#"{"do":"dance","id":7}"#,
            r#"{"colour":1,"do":"acquire","id":7}"#,
            r#"{"do":"check","hold":"2","id":7}"#,
            r#"{"id":7,"do":"list"} and more"#,
            r#"{"id":7}"#,
        ] {
            assert_eq!(parse(line.as_bytes()).unwrap_err().id, Some(7), "{line}");
        }
    }
}

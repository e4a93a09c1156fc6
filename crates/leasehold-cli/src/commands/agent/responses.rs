//! The responses and notifications of the agent protocol (`docs/internals/protocol.md`).

use super::requests::AcquireRequest;
use super::worker::WorkerId;
use crate::output::view::{ClaimView, LockView, millis};
use leasehold::internal::ErrorCause;
use leasehold::{ClaimId, Error, ErrorKind, Token};
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::time::Duration;

/// A response: the id of its request, and the fields of `body`.
#[derive(Debug, Serialize)]
pub struct AgentResponse<T> {
    /// Missing only if the request had none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// One of the types below.
    #[serde(flatten)]
    pub body: T,
}

/// The response to `hello`.
#[derive(Debug, Serialize)]
pub struct HelloResponse {
    /// The protocol version of this connection.
    pub version: u64,
    /// The agent's own version.
    pub agent: &'static str,
    /// The agent's process id.
    pub pid: u32,
    /// True if a shared agent got no URL, so that the locks only exclude this user's processes on this host.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub default_store: bool,
    /// Identifies the agent's process, for a later `free`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance: Option<&'static str>,
    /// True if locks can be detached and resumed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub detach: bool,
}

/// The response to `goodbye`.
#[derive(Debug, Serialize)]
pub struct GoodbyeResponse {}

/// The response to `credentials`.
#[derive(Debug, Serialize)]
pub struct CredentialsResponse {
    /// True if the agent is about to connect, and needs fresh credentials.
    pub wanted: bool,
}

/// The response to a granted `acquire` or `resume`.
#[derive(Debug, Serialize)]
pub struct GrantResponse<'a> {
    /// The fencing token of the lock, or of the first of several.
    pub token: AsString<Token>,
    /// The claim id of that lock.
    pub claim: AsString<ClaimId>,
    /// How long the lock is guaranteed, counted from when the request was sent.
    pub for_ms: u64,
    /// For a pool, the member that was granted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<&'a str>,
    /// For a pool with a `count`, the members that were granted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<&'a str>,
    /// For several locks, the token of each.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tokens: BTreeMap<&'a str, AsString<Token>>,
    /// For several locks, the claim id of each.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<&'a str, AsString<ClaimId>>,
    /// Set for a `resume`.
    #[serde(flatten)]
    pub resumed: Option<ResumedLock<'a>>,
    /// Locks whose number of permits differs from the client's.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub capacities: Vec<CapacityMismatch>,
    /// Human-readable warnings about the store, or about the effect of a lock name in it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The options of the original `acquire`, for the client that resumes it.
#[derive(Debug, Serialize)]
pub struct ResumedLock<'a> {
    name: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    names: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    permits: Option<(u32, u32)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shared: Option<bool>,
    ttl_ms: u64,
    min_hold_ms: u64,
    lock_delay_ms: u64,
    worker: AsString<WorkerId>,
}

impl<'a> ResumedLock<'a> {
    /// Describes the locks of a ticket for its worker.
    pub fn new(request: &'a AcquireRequest, worker: WorkerId) -> ResumedLock<'a> {
        ResumedLock {
            worker: AsString(worker),
            name: request.first_name(),
            names: &request.names,
            permits: request.permits,
            shared: request.shared,
            ttl_ms: millis(request.ttl()),
            min_hold_ms: request.min_hold_ms,
            lock_delay_ms: request.lock_delay_ms,
        }
    }
}

/// The response to `waiting`.
#[derive(Debug, Serialize)]
pub struct EmptyResponse {}

/// The response to `detach`.
#[derive(Debug, Serialize)]
pub struct DetachResponse {
    /// The string to pass to `resume`.
    pub ticket: String,
}

/// The response to an `acquire` or a `resume` that timed out or was cancelled.
#[derive(Debug, Serialize)]
pub struct BusyResponse {
    busy: bool,
    /// The lock at which the wait has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Who holds it, human-readable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Its holders shortly before the timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holders: Option<Vec<ClaimView>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    capacities: Vec<CapacityMismatch>,
}

impl BusyResponse {
    /// Creates a response that also reports these mismatches.
    pub fn new(capacities: Vec<CapacityMismatch>) -> BusyResponse {
        BusyResponse {
            busy: true,
            name: None,
            why: None,
            holders: None,
            capacities,
        }
    }
}

/// A lock that is in use with a different number of permits than the client requested.
#[derive(Debug, Serialize)]
pub struct CapacityMismatch {
    /// The name of the lock.
    pub name: String,
    /// The number in use, which applies.
    pub in_use: u32,
    /// The number that the client requested.
    pub wanted: u32,
}

/// The response to `check`, `downgrade` and `release`: the time left on the lease.
#[derive(Debug, Serialize)]
pub struct LeaseResponse {
    for_ms: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl LeaseResponse {
    /// Adds a warning for the client's log.
    pub fn with_warning(self, warning: Option<String>) -> LeaseResponse {
        LeaseResponse {
            warnings: Vec::from_iter(warning),
            ..self
        }
    }
}

impl From<Duration> for LeaseResponse {
    fn from(remaining: Duration) -> LeaseResponse {
        LeaseResponse {
            for_ms: millis(remaining),
            warnings: Vec::new(),
        }
    }
}

/// The response to a request that concerns no hold: one field, named after the variant.
#[derive(Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreResponse {
    /// For `list`.
    Locks(Vec<LockView>),
    /// For `inspect` and `watch`.
    Lock(LockView),
    /// For `revoke`: the number of holders that lost the lock.
    Revoked(usize),
    /// For `resize`: the previous number of permits.
    Before(Option<u32>),
    /// For `free`: whether the locks were released.
    Freed(bool),
}

/// The response to a failed request.
#[derive(Debug, Serialize)]
pub struct ErrorResponse {
    error: &'static str,
    message: String,
    #[serde(flatten)]
    code: Option<ErrorCode>,
    /// True if an acquire was never sent, because too many earlier ones are unanswered.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    overloaded: bool,
}

impl ErrorResponse {
    /// Returns the response to a line that is not a valid request.
    pub fn invalid(message: String, code: Option<ErrorCode>) -> ErrorResponse {
        ErrorResponse {
            error: "config",
            message,
            code,
            overloaded: false,
        }
    }

    /// Returns the response that asks a client whether its `acquire` blocks its main thread.
    pub fn under_run() -> ErrorResponse {
        let message = "a `leasehold run` above this process holds a lock of this name: repeat the request with main_thread";
        ErrorResponse::invalid(message.into(), Some(ErrorCode::UnderRun))
    }
}

impl From<Error> for ErrorResponse {
    fn from(error: Error) -> ErrorResponse {
        let kind = match error.kind() {
            ErrorKind::Config => "config",
            ErrorKind::Deadlock => "deadlock",
            ErrorKind::Lost => "lost",
            ErrorKind::Permission => "permission",
            ErrorKind::Unsupported => "unsupported",
            _ => "unavailable",
        };
        // The `Debug` format includes the causes.
        ErrorResponse {
            error: kind,
            message: format!("{error:?}"),
            code: ErrorCode::of(&error),
            overloaded: error.is_overloaded(),
        }
    }
}

/// The `code` of an error response, for the errors to which a client reacts in a special way.
#[derive(Debug, Serialize)]
#[serde(tag = "code", rename_all = "snake_case")]
pub enum ErrorCode {
    /// The lock's name is in use by a Redis key of another type.
    WrongKeyType,
    /// The store's access rules deny the request to this user.
    NoPermission,
    /// The store requires a login, and the URL has none.
    PasswordMissing,
    /// The lease is longer than the store allows.
    TtlTooLong {
        /// The store's limit.
        max_ttl_ms: u64,
    },
    /// The request has a field that this agent does not know.
    UnknownField {
        /// The name of the first such field.
        field: String,
    },
    /// This agent does not know the request's `do`.
    UnknownOp,
    /// The `acquire` needs the field `main_thread`.
    UnderRun,
}

impl ErrorCode {
    /// Returns the code of an error. If several servers have failed for different causes, it is
    /// the one that explains the error's kind.
    fn of(error: &Error) -> Option<ErrorCode> {
        let has = |wanted| error.all_causes().any(|cause| cause == wanted);
        let denial = if has(ErrorCause::NoPermission) {
            Some(ErrorCode::NoPermission)
        } else if has(ErrorCause::PasswordMissing) {
            Some(ErrorCode::PasswordMissing)
        } else {
            None
        };

        let rejection = error.all_causes().find_map(|cause| match cause {
            ErrorCause::WrongKeyType => Some(ErrorCode::WrongKeyType),
            ErrorCause::TtlTooLong { max_ttl } => Some(ErrorCode::TtlTooLong {
                max_ttl_ms: millis(max_ttl),
            }),
            _ => None,
        });

        match error.kind() {
            ErrorKind::Permission => denial.or(rejection),
            _ => rejection.or(denial),
        }
    }
}

/// The notification that a lock was lost.
#[derive(Debug, Serialize)]
pub struct LossEvent {
    /// The id of its `acquire`.
    pub lost: u64,
    /// The reason, human-readable.
    pub why: String,
    /// The reason, machine-readable.
    pub reason: &'static str,
}

/// The notification of a warning about a wait.
#[derive(Debug, Serialize)]
pub struct WarningEvent {
    /// The text for the client's log.
    pub warning: String,
}

/// The notification that the holders of a watched lock have changed.
#[derive(Debug, Serialize)]
pub struct ChangeEvent {
    /// The id of the `watch`.
    pub watch: u64,
    /// The current state of the lock.
    pub lock: LockView,
}

/// Serializes a value as a string, because a token may not fit into a JavaScript number.
#[derive(Debug)]
pub struct AsString<T>(pub T);

impl<T: std::fmt::Display> Serialize for AsString<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

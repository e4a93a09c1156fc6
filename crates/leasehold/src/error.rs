//! The error type, whose kinds indicate how to react.

use crate::runtime::lookup::slow_lookup_of_driver;
use leasehold_core::{NameError, PolicyError, RequestError, ResourceName};
use std::error::Error as StdError;
use std::fmt;
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

/// An error, with the resource and the engine that it concerns.
///
/// A busy lock is an error only for [`Lock::using`](crate::Lock::using). An acquire returns `None`.
#[derive(Clone)]
pub struct Error {
    inner: Arc<Inner>,
}

#[derive(Clone)]
struct Inner {
    kind: ErrorKind,
    message: String,
    /// What the message reports. One that quotes several servers can have several causes.
    causes: Vec<ErrorCause>,
    engine: Option<&'static str>,
    resource: Option<ResourceName>,
    outcome_unknown: bool,
    source: Option<Arc<dyn StdError + Send + Sync>>,
    /// Statements with which a database administrator can fix the error.
    fix_sql: Option<String>,
}

/// The category of an error, which indicates how the caller should react.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The name, the policy, the URL, or something in the store must be changed first.
    Config,
    /// The lease ended without a release: stop the work that it protected.
    Lost,
    /// The store rejected the credentials, or the user lacks a permission.
    Permission,
    /// The store is unreachable or temporarily unable to serve: retry later.
    Unavailable,
    /// The store or this build does not support the operation.
    Unsupported,
    /// Other claims held the lock until the timeout of `using`, so the work did not run.
    Busy,
    /// The wait could never end, since the holders of its lock wait for the caller's own locks.
    /// Release those. The work did not run, and another client has not done it either.
    Deadlock,
}

/// What has happened, where code must know more than the kind. No code reads a message for this.
///
/// It is not part of the public API, so the errors of an engine in another crate have none.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCause {
    /// A request has reached its deadline, and nothing more is known.
    Unanswered,
    /// A particular server did not respond in time.
    ServerTimeout,
    /// A DNS lookup has not finished.
    SlowLookup,
    /// A connection could not be opened, or has ended.
    Disconnected,
    /// The server accepts no more connections. The SQL stores report other shortages in the same way.
    ConnectionLimit,
    /// The server asks for a pause.
    Throttled,
    /// An acquire ended before the client could send it.
    Overloaded,
    /// The TLS handshake fails until a certificate or a setting changes.
    TlsSettings,
    /// The client could not obtain or renew its credentials.
    Credentials,
    /// The server requires a login, and the URL has none.
    PasswordMissing,
    /// The server's access rules deny a command, a key or a channel to this user.
    NoPermission,
    /// Redis has no password, and therefore accepts only local clients.
    ProtectedMode,
    /// The store is up, but grants nothing while holders restore their locks.
    Recovering,
    /// The Redis server is a replica.
    Replica,
    /// Too few replicas have confirmed the lock.
    TooFewReplicas,
    /// A key of the lock holds a value of another type.
    WrongKeyType,
    /// An engine has discarded a grant, and raised the store's counter. A new claim can succeed.
    LowToken,
    /// The TTL and the lock delay together exceed the store's limit.
    TtlTooLong {
        /// The longest lease that the store allows.
        max_ttl: Duration,
    },
}

/// Compares everything except the causes and the sources.
impl PartialEq for Error {
    fn eq(&self, other: &Error) -> bool {
        let comparison_key = |error: &Error| {
            let inner = &error.inner;
            let context = (inner.engine, inner.resource.clone());
            (
                inner.kind,
                inner.message.clone(),
                context,
                inner.fix_sql.clone(),
            )
        };

        comparison_key(self) == comparison_key(other)
            && self.outcome_unknown() == other.outcome_unknown()
    }
}

impl Error {
    /// What stands between a message and the statements that fix the error.
    #[doc(hidden)]
    pub const FIX_SQL_SEPARATOR: &str = "; an administrator of the database runs:\n";

    /// Creates an error. `message` must be lower case, without a full stop, a secret or the text of
    /// its source.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error {
            inner: Arc::new(Inner {
                kind,
                message: message.into(),
                causes: Vec::new(),
                engine: None,
                resource: None,
                outcome_unknown: false,
                source: None,
                fix_sql: None,
            }),
        }
    }

    /// Shorthand for [`ErrorKind::Config`].
    pub fn config(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Config, message)
    }

    /// Shorthand for [`ErrorKind::Permission`].
    pub fn permission(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Permission, message)
    }

    /// Shorthand for [`ErrorKind::Unavailable`].
    pub fn unavailable(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Unavailable, message)
    }

    /// Shorthand for [`ErrorKind::Unsupported`].
    pub fn unsupported(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Unsupported, message)
    }

    /// A reply that the engine does not understand: permanent while the client connects, and
    /// transient afterwards. See [`Error::after_connect`].
    pub(crate) fn unexpected_reply(message: impl Into<String>) -> Error {
        Error::unsupported(message).with_unknown_outcome()
    }

    /// A timeout whose cause is the pending lookup that `lookup` describes.
    pub(crate) fn slow_lookup(lookup: &str) -> Error {
        Error::unavailable(format!("no response in time, and {lookup}"))
            .with_cause(ErrorCause::SlowLookup)
    }

    /// Makes an unexpected reply retryable. The store has already served this client, so the likely
    /// cause is a failover, a limit or a proxy.
    pub(crate) fn after_connect(mut self) -> Error {
        if self.inner.kind == ErrorKind::Unsupported && self.inner.outcome_unknown {
            Arc::make_mut(&mut self.inner).kind = ErrorKind::Unavailable;
        }
        self
    }

    pub(crate) fn low_token() -> Error {
        Error::unavailable(
            "the grant had a lower token than earlier ones, as after a restore: retry",
        )
        .with_cause(ErrorCause::LowToken)
    }

    /// Shorthand for [`ErrorKind::Lost`].
    pub fn lost(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Lost, message)
    }

    /// True if an acquire ended before the client could send it. For the agent.
    #[doc(hidden)]
    pub fn is_overloaded(&self) -> bool {
        self.has_cause(ErrorCause::Overloaded)
    }

    /// Adds a cause that the message reports.
    #[doc(hidden)]
    pub fn with_cause(mut self, cause: ErrorCause) -> Error {
        if !self.has_cause(cause) {
            Arc::make_mut(&mut self.inner).causes.push(cause);
        }
        self
    }

    /// Adds the causes of the errors whose text the message quotes.
    #[doc(hidden)]
    pub fn with_causes_of<'a>(mut self, quoted: impl IntoIterator<Item = &'a Error>) -> Error {
        for error in quoted {
            for cause in &error.inner.causes {
                self = self.with_cause(*cause);
            }
        }
        self
    }

    /// True if the error itself has this cause. Its sources do not count.
    #[doc(hidden)]
    pub fn has_cause(&self, cause: ErrorCause) -> bool {
        self.inner.causes.contains(&cause)
    }

    /// Returns the causes of the error and of its sources: all that its `Debug` format reports.
    #[doc(hidden)]
    pub fn all_causes(&self) -> impl Iterator<Item = ErrorCause> {
        successors(Some(self as &dyn StdError), |&error| error.source())
            .filter_map(|error| error.downcast_ref::<Error>())
            .flat_map(|error| error.inner.causes.iter().copied())
    }

    /// Adds the engine's name.
    pub fn with_engine(mut self, engine: &'static str) -> Error {
        Arc::make_mut(&mut self.inner).engine = Some(engine);
        self
    }

    /// Adds the resource.
    pub fn with_resource(mut self, resource: &ResourceName) -> Error {
        Arc::make_mut(&mut self.inner).resource = Some(resource.clone());
        self
    }

    /// Replaces a leading "the server" in the message with `server`.
    pub(crate) fn with_server(mut self, server: &str) -> Error {
        let inner = Arc::make_mut(&mut self.inner);
        if let Some(rest) = inner.message.strip_prefix("the server") {
            inner.message = format!("{server}{rest}");
        }
        self
    }

    pub(crate) fn with_hint(mut self, hint: &str) -> Error {
        let inner = Arc::make_mut(&mut self.inner);
        inner.message = format!("{}; {hint}", inner.message);
        self
    }

    /// Marks the outcome as unknown: the store may have executed the request.
    pub fn with_unknown_outcome(mut self) -> Error {
        Arc::make_mut(&mut self.inner).outcome_unknown = true;
        self
    }

    /// Adds the source. Its text must not contain a secret.
    pub fn caused_by(mut self, source: impl StdError + Send + Sync + 'static) -> Error {
        Arc::make_mut(&mut self.inner).source = Some(Arc::new(source));
        self
    }

    /// Adds the statements that fix the error. They are printed after the causes, on their own
    /// line, so that an administrator can paste them.
    pub(crate) fn with_fix_sql(mut self, fix_sql: impl Into<String>) -> Error {
        Arc::make_mut(&mut self.inner).fix_sql = Some(fix_sql.into());
        self
    }

    pub(crate) fn has_fix_sql(&self) -> bool {
        self.inner.fix_sql.is_some()
    }

    pub(crate) fn with_kind(mut self, kind: ErrorKind) -> Error {
        Arc::make_mut(&mut self.inner).kind = kind;
        self
    }

    /// Returns the kind of the error.
    pub fn kind(&self) -> ErrorKind {
        self.inner.kind
    }

    /// Returns the resource that the error concerns, if any.
    pub fn resource(&self) -> Option<&ResourceName> {
        self.inner.resource.as_ref()
    }

    /// Returns the name of the engine that the error came from, if any.
    pub fn engine(&self) -> Option<&'static str> {
        self.inner.engine
    }

    /// True if the store may have executed the request.
    pub fn outcome_unknown(&self) -> bool {
        self.inner.outcome_unknown
    }

    /// Writes the error without its causes and its SQL.
    fn write_summary(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(engine) = self.inner.engine {
            write!(f, "{engine}: ")?;
        }
        f.write_str(&self.inner.message)?;
        if let Some(resource) = &self.inner.resource {
            write!(f, " (resource {resource:?})")?;
        }
        Ok(())
    }
}

fn write_sql(fix_sql: Option<&str>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match fix_sql {
        Some(fix_sql) => write!(f, "{}{fix_sql}", Error::FIX_SQL_SEPARATOR),
        None => Ok(()),
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_summary(f)?;
        write_sql(self.inner.fix_sql.as_deref(), f)
    }
}

/// Formats one sentence with all causes, since a `main` that returns an error prints this.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_summary(f)?;

        let mut fix_sql = self.inner.fix_sql.as_deref();
        let mut cause = self.source();
        while let Some(error) = cause {
            f.write_str(": ")?;
            match error.downcast_ref::<Error>() {
                Some(error) => {
                    error.write_summary(f)?;
                    fix_sql = fix_sql.or(error.inner.fix_sql.as_deref());
                }
                None => write!(f, "{error}")?,
            }
            cause = error.source();
        }

        write_sql(fix_sql, f)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.inner.source.as_deref().map(|source| source as _)
    }
}

impl RequestError for Error {
    fn is_permanent(&self) -> bool {
        !matches!(self.kind(), ErrorKind::Unavailable)
    }

    fn outcome_unknown(&self) -> bool {
        self.inner.outcome_unknown
    }

    fn unanswered() -> Error {
        let error = match slow_lookup_of_driver() {
            Some(lookup) => Error::slow_lookup(&lookup),
            None => Error::unavailable("the store did not answer in time")
                .with_cause(ErrorCause::Unanswered),
        };
        error.with_unknown_outcome()
    }

    fn overloaded() -> Error {
        let message = "the client is overloaded: this acquire was not sent, because the store \
            has not answered the earlier ones yet";
        Error::unavailable(message).with_cause(ErrorCause::Overloaded)
    }
}

impl From<NameError> for Error {
    fn from(error: NameError) -> Error {
        Error::config(error.to_string())
    }
}

impl From<PolicyError> for Error {
    fn from(error: PolicyError) -> Error {
        Error::config(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_includes_engine_and_resource() {
        let name = ResourceName::new("order:1:pay").unwrap();
        let error = Error::unavailable("the store did not answer in time")
            .with_engine("redis")
            .with_resource(&name)
            .with_unknown_outcome();
        assert_eq!(
            error.to_string(),
            "redis: the store did not answer in time (resource \"order:1:pay\")"
        );
        assert!(error.outcome_unknown());
        assert!(!error.is_permanent());
    }

    #[test]
    fn debug_is_one_sentence_with_cause() {
        let cause = std::io::Error::other("the disk is on fire");
        let error = Error::unavailable("locks.db cannot be used")
            .with_engine("sqlite")
            .caused_by(cause);
        assert_eq!(
            format!("{error:?}"),
            "sqlite: locks.db cannot be used: the disk is on fire"
        );
    }

    #[test]
    fn timeouts_and_overload_have_their_causes() {
        assert!(Error::unanswered().has_cause(ErrorCause::Unanswered));
        assert!(Error::slow_lookup("a lookup").has_cause(ErrorCause::SlowLookup));
        assert!(Error::overloaded().is_overloaded());
    }

    #[test]
    fn causes_survive_rewording_quoting_and_wrapping() {
        let denied = Error::permission("the server denies it").with_cause(ErrorCause::NoPermission);
        let reworded = denied
            .with_server("h:1")
            .with_hint("ask")
            .with_engine("redis");
        let merged =
            Error::unavailable("no majority").with_causes_of([&reworded, &Error::low_token()]);
        let outer = Error::unavailable("no store serves").caused_by(merged.clone());

        assert!(merged.has_cause(ErrorCause::NoPermission));
        assert!(!outer.has_cause(ErrorCause::NoPermission));
        assert_eq!(
            Vec::from_iter(outer.all_causes()),
            [ErrorCause::NoPermission, ErrorCause::LowToken]
        );
        assert_eq!(merged, Error::unavailable("no majority"));
    }

    #[test]
    fn fix_sql_is_printed_last_on_its_own_line() {
        let name = ResourceName::new("a").unwrap();
        let denied = std::io::Error::other("ERROR: permission denied");
        let error = Error::permission("the user lacks a privilege").with_fix_sql("GRANT x TO y;");
        let error = error.caused_by(denied).with_resource(&name);

        let summary = "the user lacks a privilege (resource \"a\")";
        let suffix = "; an administrator of the database runs:\nGRANT x TO y;";
        assert_eq!(error.to_string(), format!("{summary}{suffix}"));
        assert_eq!(
            format!("{error:?}"),
            format!("{summary}: ERROR: permission denied{suffix}")
        );
        let outer = Error::unavailable("no store serves").caused_by(error);
        assert_eq!(
            format!("{outer:?}"),
            format!("no store serves: {summary}: ERROR: permission denied{suffix}")
        );
    }
}

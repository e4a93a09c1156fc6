//! The error type. Its kinds tell callers how to react.

use leasehold_core::{NameError, PolicyError, RequestError, ResourceName};
use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

/// An error, with its resource and its engine.
///
/// "Held by another" is never an error: see [`Mutex::try_acquire`](crate::Mutex::try_acquire).
#[derive(Clone)]
pub struct Error {
    inner: Arc<Inner>,
}

#[derive(Clone)]
struct Inner {
    kind: ErrorKind,
    message: String,
    engine: Option<&'static str>,
    resource: Option<ResourceName>,
    outcome_unknown: bool,
    source: Option<Arc<dyn StdError + Send + Sync>>,
    /// What an administrator of the database runs to fix this.
    sql: Option<String>,
}

/// The kind of an error, by the caller's way to react.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The name, the policy, the URL, or something in the store must be changed first.
    Config,
    /// The lease ended without a release: stop the work that it protected.
    Lost,
    /// The store refuses this user.
    Permission,
    /// The store does not answer, or cannot at present: try again later.
    Unavailable,
    /// The store or this build cannot do that.
    Unsupported,
}

/// Errors are equal if they say the same; their sources are not compared.
impl PartialEq for Error {
    fn eq(&self, other: &Error) -> bool {
        let said = |error: &Error| {
            let inner = &error.inner;
            let about = (inner.engine, inner.resource.clone());
            (inner.kind, inner.message.clone(), about, inner.sql.clone())
        };
        said(self) == said(other) && self.outcome_unknown() == other.outcome_unknown()
    }
}

impl Error {
    /// An error of this kind. `message` is lower case, has no full stop, no source's text and no
    /// secret.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error {
            inner: Arc::new(Inner {
                kind,
                message: message.into(),
                engine: None,
                resource: None,
                outcome_unknown: false,
                source: None,
                sql: None,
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

    /// The store gave an answer that we do not know. While a client connects, that is final. Later it
    /// passes: see [`Error::once_started`].
    pub(crate) fn unknown_answer(message: impl Into<String>) -> Error {
        Error::unsupported(message).maybe_done()
    }

    /// The same error after a successful start. The store could serve this client, so an answer that
    /// we do not know means "try again": a failover, a limit, or a proxy in between.
    pub(crate) fn once_started(mut self) -> Error {
        if self.inner.kind == ErrorKind::Unsupported && self.inner.outcome_unknown {
            Arc::make_mut(&mut self.inner).kind = ErrorKind::Unavailable;
        }
        self
    }

    /// Shorthand for [`ErrorKind::Lost`].
    pub fn lost(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Lost, message)
    }

    /// Adds the engine's name.
    pub fn on(mut self, engine: &'static str) -> Error {
        Arc::make_mut(&mut self.inner).engine = Some(engine);
        self
    }

    /// Adds the resource.
    pub fn about(mut self, resource: &ResourceName) -> Error {
        Arc::make_mut(&mut self.inner).resource = Some(resource.clone());
        self
    }

    /// Names the server in an error that speaks of it.
    pub(crate) fn at(mut self, place: &str) -> Error {
        let inner = Arc::make_mut(&mut self.inner);
        if let Some(rest) = inner.message.strip_prefix("the server") {
            inner.message = format!("{place}{rest}");
        }
        self
    }

    /// Appends a hint to the message.
    pub(crate) fn with_hint(mut self, hint: &str) -> Error {
        let inner = Arc::make_mut(&mut self.inner);
        inner.message = format!("{}; {hint}", inner.message);
        self
    }

    /// Marks the outcome as unknown: the store may have executed the request.
    pub fn maybe_done(mut self) -> Error {
        Arc::make_mut(&mut self.inner).outcome_unknown = true;
        self
    }

    /// Adds the cause. Its text must not contain a secret.
    pub fn caused_by(mut self, source: impl StdError + Send + Sync + 'static) -> Error {
        Arc::make_mut(&mut self.inner).source = Some(Arc::new(source));
        self
    }

    /// Adds the statements that fix this. They are printed last, after the causes, and on a line of
    /// their own, so that an administrator can paste them.
    pub(crate) fn mended_by(mut self, sql: impl Into<String>) -> Error {
        Arc::make_mut(&mut self.inner).sql = Some(sql.into());
        self
    }

    /// Returns the kind of the error.
    pub fn kind(&self) -> ErrorKind {
        self.inner.kind
    }

    /// The resource, if it is about one.
    pub fn resource(&self) -> Option<&ResourceName> {
        self.inner.resource.as_ref()
    }

    /// The engine's name, if it happened on one.
    pub fn engine(&self) -> Option<&'static str> {
        self.inner.engine
    }

    /// True if the store may have executed the request.
    pub fn outcome_unknown(&self) -> bool {
        self.inner.outcome_unknown
    }

    /// Writes what happened, without causes and statements.
    fn write_event(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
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

fn write_sql(sql: Option<&str>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match sql {
        Some(sql) => write!(f, "; an administrator of the database runs:\n{sql}"),
        None => Ok(()),
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_event(f)?;
        write_sql(self.inner.sql.as_deref(), f)
    }
}

/// One sentence with its causes: a `main` that returns an error prints this text.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_event(f)?;
        let mut sql = self.inner.sql.as_deref();
        let mut cause = self.source();
        while let Some(error) = cause {
            f.write_str(": ")?;
            match error.downcast_ref::<Error>() {
                Some(error) => {
                    error.write_event(f)?;
                    sql = sql.or(error.inner.sql.as_deref());
                }
                None => write!(f, "{error}")?,
            }
            cause = error.source();
        }
        write_sql(sql, f)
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
        Error::unavailable("the store did not answer in time").maybe_done()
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
    fn an_error_says_what_where_and_to_which_resource() {
        let name = ResourceName::new("order:1:pay").unwrap();
        let error = Error::unavailable("the store did not answer in time")
            .on("redis")
            .about(&name)
            .maybe_done();
        assert_eq!(
            error.to_string(),
            "redis: the store did not answer in time (resource \"order:1:pay\")"
        );
        assert!(error.outcome_unknown());
        assert!(!error.is_permanent());
    }

    #[test]
    fn an_error_that_main_returns_reads_as_one_sentence_with_its_cause() {
        let cause = std::io::Error::other("the disk is on fire");
        let error = Error::unavailable("locks.db cannot be used").on("sqlite").caused_by(cause);
        assert_eq!(format!("{error:?}"), "sqlite: locks.db cannot be used: the disk is on fire");
    }

    #[test]
    fn statements_for_an_administrator_come_last_on_a_line_of_their_own() {
        let name = ResourceName::new("a").unwrap();
        let refused = std::io::Error::other("ERROR: permission denied");
        let error = Error::permission("the user lacks a privilege").mended_by("GRANT x TO y;");
        let error = error.caused_by(refused).about(&name);

        let told = "the user lacks a privilege (resource \"a\")";
        let last = "; an administrator of the database runs:\nGRANT x TO y;";
        assert_eq!(error.to_string(), format!("{told}{last}"));
        assert_eq!(format!("{error:?}"), format!("{told}: ERROR: permission denied{last}"));
        let outer = Error::unavailable("no store serves").caused_by(error);
        assert_eq!(
            format!("{outer:?}"),
            format!("no store serves: {told}: ERROR: permission denied{last}")
        );
    }
}

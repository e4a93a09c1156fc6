//! Prints one message for each outage of the store.

use crate::output::stderr::print_message;
use crate::store::Store;
use leasehold::Error;
use leasehold::internal::ErrorCause;
use std::error::Error as _;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

/// Notifies the user that the store is down, once per outage.
#[derive(Debug)]
pub struct OutageReporter {
    title: String,
    is_quiet: bool,
    /// True once the current outage was reported.
    is_reported: AtomicBool,
}

impl OutageReporter {
    /// Reports outages of `store`. Prints nothing if `is_quiet`.
    pub fn new(store: &Store, is_quiet: bool) -> OutageReporter {
        OutageReporter {
            title: store.title(),
            is_quiet,
            is_reported: AtomicBool::new(false),
        }
    }

    /// Records a failed request that will be retried.
    pub fn on_failure(&self, error: &Error) {
        if !self.is_reported.swap(true, Ordering::Relaxed) && !self.is_quiet {
            print_message(outage_message(&self.title, error));
        }
    }

    /// Returns true if the last request has failed.
    pub fn is_down(&self) -> bool {
        self.is_reported.load(Ordering::Relaxed)
    }

    /// Records a reply, which ends the outage.
    pub fn on_reply(&self) {
        self.is_reported.store(false, Ordering::Relaxed);
    }
}

impl Store {
    /// Explains why there is neither a response nor an error. `slow_lookup` describes the pending
    /// lookup of one of this store's names.
    pub fn silence_reason(&self, slow_lookup: Option<String>) -> String {
        slow_lookup.unwrap_or_else(|| format!("{} does not answer", self.title()))
    }
}

fn outage_message(store: &str, error: &Error) -> String {
    if error.has_cause(ErrorCause::SlowLookup) {
        return format!("{store} cannot be reached, still trying: {error}");
    }
    if error.has_cause(ErrorCause::Unanswered) || error.has_cause(ErrorCause::ServerTimeout) {
        return format!("{store} does not answer, still trying");
    }
    if error.has_cause(ErrorCause::TooFewReplicas) {
        return format!("{store} cannot replicate the lock, still trying: {error:?}");
    }

    let causes = std::iter::successors(error.source(), |error| (*error).source());
    let cause = causes
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .last();
    // An error that a server sent has the kind `Other`.
    let network_cause = cause.filter(|cause| cause.kind() != io::ErrorKind::Other);

    let is_disconnected = error.has_cause(ErrorCause::Disconnected);
    let is_about_credentials = error.has_cause(ErrorCause::Credentials);
    match (is_about_credentials, network_cause) {
        (false, Some(cause)) => format!("{store} does not answer, still trying: {cause}"),
        (false, None) if is_disconnected => {
            format!("{store} does not answer, still trying: {error:?}")
        }
        _ => format!("{store} is unavailable, still trying: {error:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_message_has_address_and_root_cause() {
        let timed_out = Error::unavailable("the store did not answer in time")
            .with_cause(ErrorCause::Unanswered)
            .with_unknown_outcome();
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        let refused = Error::unavailable("no connection to h:1")
            .with_cause(ErrorCause::Disconnected)
            .with_engine("redis")
            .caused_by(refused);
        let loading = Error::unavailable("the server is loading its data").with_engine("redis");
        let reply = Error::unavailable("Column 'a' cannot be null");
        let read_only = Error::unavailable("its read_only is on")
            .with_engine("mysql")
            .caused_by(reply);

        let messages = [timed_out, refused, loading, read_only]
            .map(|error| outage_message("Redis at h:1", &error));

        let unreachable = "Redis at h:1 does not answer, still trying";
        let unavailable = "Redis at h:1 is unavailable, still trying";
        assert_eq!(messages[0], unreachable);
        assert_eq!(messages[1], format!("{unreachable}: connection refused"));
        assert_eq!(
            messages[2],
            format!("{unavailable}: redis: the server is loading its data")
        );
        assert_eq!(
            messages[3],
            format!("{unavailable}: mysql: its read_only is on: Column 'a' cannot be null")
        );
        let sts = Error::unavailable("no credentials from sts: no connection to sts")
            .with_cause(ErrorCause::Credentials)
            .with_cause(ErrorCause::Disconnected);
        assert!(outage_message("the bucket b", &sts).contains("is unavailable, still trying"));
    }

    #[test]
    fn outage_message_depends_on_cause_and_not_on_text() {
        for (cause, expected) in [
            (
                ErrorCause::SlowLookup,
                "S cannot be reached, still trying: x",
            ),
            (ErrorCause::ServerTimeout, "S does not answer, still trying"),
            (
                ErrorCause::TooFewReplicas,
                "S cannot replicate the lock, still trying: x",
            ),
            (
                ErrorCause::Disconnected,
                "S does not answer, still trying: x",
            ),
        ] {
            let error = Error::unavailable("x").with_cause(cause);
            assert_eq!(outage_message("S", &error), expected);
        }

        let without_cause = Error::unavailable("it did not answer");
        assert!(outage_message("S", &without_cause).starts_with("S is unavailable"));
    }
}

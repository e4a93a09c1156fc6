//! Prints one message for each outage of the store.

use crate::output::stderr::print_message;
use crate::store::Store;
use leasehold::Error;
use std::error::Error as _;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

/// Notifies the user that the store is down, once per outage.
#[derive(Debug)]
pub struct Outages {
    store: String,
    is_quiet: bool,
    /// True once the current outage was reported.
    is_told: AtomicBool,
}

impl Outages {
    /// Reports outages of `store`. Prints nothing if `is_quiet`.
    pub fn new(store: &Store, is_quiet: bool) -> Outages {
        Outages { store: store.title(), is_quiet, is_told: AtomicBool::new(false) }
    }

    /// Records a failed request that will be retried.
    pub fn failed(&self, error: &Error) {
        if !self.is_told.swap(true, Ordering::Relaxed) && !self.is_quiet {
            print_message(still_trying(&self.store, error));
        }
    }

    /// Returns true if the last request has failed.
    pub fn is_down(&self) -> bool {
        self.is_told.load(Ordering::Relaxed)
    }

    /// Records a reply, which ends the outage.
    pub fn answered(&self) {
        self.is_told.store(false, Ordering::Relaxed);
    }
}

fn still_trying(store: &str, error: &Error) -> String {
    let text = error.to_string();
    if text.contains("did not answer") {
        return format!("{store} does not answer, still trying");
    }
    if text.contains("the lock must be on") || text.contains("had the lock in time") {
        return format!("{store} cannot replicate the lock, still trying: {error:?}");
    }
    let causes = std::iter::successors(error.source(), |error| (*error).source());
    let cause = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).last();
    // An error that a server sent has the kind `Other`.
    let of_network = cause.filter(|cause| cause.kind() != io::ErrorKind::Other);
    let is_cut_off = ["no connection", "was lost", "connection ended", "was closed"]
        .iter()
        .any(|words| text.contains(words));
    match (text.contains("credentials") || text.contains("the token in"), of_network) {
        (false, Some(cause)) => format!("{store} does not answer, still trying: {cause}"),
        (false, None) if is_cut_off => format!("{store} does not answer, still trying: {error:?}"),
        _ => format!("{store} does not serve, still trying: {error:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_told_with_its_address_and_its_first_cause() {
        let silent = Error::unavailable("the store did not answer in time").maybe_done();
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        let refused = Error::unavailable("no connection to h:1").on("redis").caused_by(refused);
        let loading = Error::unavailable("the server is loading its data").on("redis");
        let answer = Error::unavailable("Column 'a' cannot be null");
        let read_only = Error::unavailable("its read_only is on").on("mysql").caused_by(answer);

        let told =
            [silent, refused, loading, read_only].map(|error| still_trying("Redis at h:1", &error));

        let silent = "Redis at h:1 does not answer, still trying";
        let refuses = "Redis at h:1 does not serve, still trying";
        assert_eq!(told[0], silent);
        assert_eq!(told[1], format!("{silent}: connection refused"));
        assert_eq!(told[2], format!("{refuses}: redis: the server is loading its data"));
        assert_eq!(
            told[3],
            format!("{refuses}: mysql: its read_only is on: Column 'a' cannot be null")
        );
        let sts = Error::unavailable("no credentials from sts: no connection to sts");
        assert!(still_trying("the bucket b", &sts).contains("does not serve"));
    }
}

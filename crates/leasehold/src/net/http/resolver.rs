//! Keeps a slow lookup from using up the HTTP client's connect timeout.
//!
//! That timeout includes the lookup. So the resolver gives up early, and the request, of which
//! nothing was sent, starts again with a new timeout and joins the same lookup.

use super::pool::TransportError;
use crate::net::dial;
use crate::runtime::{ClientLookups, Runtime, lookup};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use std::error::Error as StdError;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

/// How much of the connect timeout a lookup may take.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct Resolver {
    /// Replaces the host that a request names.
    fixed_host: Option<String>,
    lookups: ClientLookups,
    was_slow: Arc<AtomicBool>,
}

impl Resolver {
    pub(super) fn new(fixed_host: Option<String>, lookups: ClientLookups) -> Resolver {
        Resolver {
            fixed_host,
            lookups,
            was_slow: Arc::default(),
        }
    }

    pub(super) fn was_slow(&self) -> bool {
        self.was_slow.load(Ordering::Relaxed)
    }
}

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let host = self
            .fixed_host
            .as_deref()
            .unwrap_or(name.as_str())
            .to_owned();
        let lookups = self.lookups.clone();
        let was_slow = Arc::clone(&self.was_slow);

        Box::pin(async move {
            let addresses = dial::addresses_of(&lookups, &host);
            let Some(found) = Runtime::timeout(ATTEMPT_TIMEOUT, addresses).await else {
                was_slow.store(true, Ordering::Relaxed);
                return Err(io::Error::new(io::ErrorKind::NotFound, PendingLookup(host)).into());
            };
            Ok(Box::new(found?.into_iter()) as Addrs)
        })
    }
}

/// Calls `send` again while it fails only because a lookup has not finished.
pub(super) async fn retry_during_lookup<T, E, F>(send: impl Fn() -> F) -> Result<T, TransportError>
where
    F: Future<Output = Result<T, E>>,
    E: StdError + Send + Sync + 'static,
{
    for _ in 1..dial::LOOKUP_TIMEOUT.as_millis() / ATTEMPT_TIMEOUT.as_millis() {
        match send().await {
            Err(error) if is_pending_lookup(&error) => {}
            sent => return Ok(sent?),
        }
    }
    Ok(send().await?)
}

/// True if a request has failed only because a lookup has not finished.
pub(crate) fn is_pending_lookup(error: &(dyn StdError + 'static)) -> bool {
    dial::causes(error).any(<dyn StdError>::is::<PendingLookup>)
}

#[derive(Debug)]
struct PendingLookup(String);

impl fmt::Display for PendingLookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&lookup::describe_delay(&self.0))
    }
}

impl StdError for PendingLookup {}

//! The store credentials that a client supplies, and the agent's requests for fresh ones.
//!
//! A client keeps one `credentials` request pending, as a long poll. When the library opens a
//! connection to the store, `current` makes the agent respond to that request, and waits for the
//! client's next one, which brings a fresh password or token.
//!
//! Pushing credentials on a timer would call the provider needlessly, and still be late after a
//! rotation. A long poll also needs no new kind of message, and no thread that reads the client's
//! other connections.

use leasehold::Credentials;
use std::error::Error as StdError;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How long `current` waits for the client: slightly less than the library waits for `current`.
const SUPPLY_TIMEOUT: Duration = Duration::from_secs(8);

/// Credentials up to this age are used without a refresh.
const MAX_AGE: Duration = Duration::from_millis(250);

/// Passes credentials from the sessions of one process to the library thread that needs them.
#[derive(Default)]
pub struct SuppliedCredentials {
    state: Mutex<Supply>,
    changed: Condvar,
    /// Each pending `credentials` request has a receiver.
    refresh: watch::Sender<()>,
}

#[derive(Default)]
struct Supply {
    last: Option<Credentials>,
    /// When the client last sent a `credentials` request, even one without new credentials.
    updated: Option<Instant>,
}

impl SuppliedCredentials {
    fn state(&self) -> MutexGuard<'_, Supply> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a client's credentials. `None` keeps the previous ones.
    pub fn supply(&self, credentials: Option<Credentials>) {
        let mut state = self.state();
        *state = Supply {
            last: credentials.or(state.last.take()),
            updated: Some(Instant::now()),
        };
        self.changed.notify_all();
    }

    /// Returns a receiver that is notified when the agent next needs fresh credentials.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.refresh.subscribe()
    }

    /// Returns the latest credentials. Blocks until the first ones arrive, or while a client with a
    /// pending request fetches fresh ones.
    ///
    /// # Errors
    /// The client has supplied none.
    pub fn current(&self) -> Result<Credentials, Box<dyn StdError + Send + Sync>> {
        let mut state = self.state();
        let before = state.updated;

        // The send fails if no `credentials` request is pending. The client then cannot be asked
        // for fresh ones, so only the first ones are worth waiting for.
        let is_requested =
            before.is_none_or(|at| at.elapsed() > MAX_AGE) && self.refresh.send(()).is_ok();
        if is_requested || before.is_none() {
            let result = self
                .changed
                .wait_timeout_while(state, SUPPLY_TIMEOUT, |s| s.updated == before);
            state = result.unwrap_or_else(PoisonError::into_inner).0;
        }

        Ok(state
            .last
            .clone()
            .ok_or("the agent's client has supplied no credentials")?)
    }
}

//! The credentials that a client supplies for its store, and the agent's wish for fresh ones.

use leasehold::Credentials;
use std::error::Error as StdError;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How long the agent waits for a client's credentials: a little less than the library waits for
/// the agent.
const PATIENCE: Duration = Duration::from_secs(8);

/// Credentials that a client has just supplied are not asked for again.
const FRESH: Duration = Duration::from_millis(250);

/// Passes credentials from the sessions of one process to the library's thread that asks for them.
#[derive(Default)]
pub struct SuppliedCredentials {
    state: Mutex<Supply>,
    supplied: Condvar,
    /// Each `credentials` request that waits has a receiver.
    wanted: watch::Sender<()>,
}

#[derive(Default)]
struct Supply {
    last: Option<Credentials>,
    /// When the client has last sent a request, with credentials or without.
    at: Option<Instant>,
}

impl SuppliedCredentials {
    fn state(&self) -> MutexGuard<'_, Supply> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a client's credentials. `None` says that it has no new ones.
    pub fn supply(&self, credentials: Option<Credentials>) {
        let mut state = self.state();
        *state = Supply { last: credentials.or(state.last.take()), at: Some(Instant::now()) };
        self.supplied.notify_all();
    }

    /// Returns a receiver that changes when fresh credentials are next wanted.
    pub fn wanted(&self) -> watch::Receiver<()> {
        self.wanted.subscribe()
    }

    /// Returns the newest credentials. Blocks while a waiting client fetches fresh ones, and until
    /// the first ones come.
    ///
    /// # Errors
    /// The client has supplied none.
    pub fn current(&self) -> Result<Credentials, Box<dyn StdError + Send + Sync>> {
        let mut state = self.state();
        let before = state.at;
        let is_asked = before.is_none_or(|at| at.elapsed() > FRESH) && self.wanted.send(()).is_ok();
        if is_asked || before.is_none() {
            let waited = self.supplied.wait_timeout_while(state, PATIENCE, |it| it.at == before);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        Ok(state.last.clone().ok_or("the agent's client has supplied no credentials")?)
    }
}

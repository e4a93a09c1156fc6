//! The connection of one client process to its store, which is opened once the store responds.
//!
//! An agent must also serve clients while their store is down. So a `StoreLink` starts without a
//! connection, and the first request that needs the store makes an attempt, which all others share.

use super::busy::HolderLookups;
use super::capacities::MismatchQueue;
use super::credentials::SuppliedCredentials;
use super::requests::AcquireRequest;
use super::worker::RecentExits;
use crate::os::spawn_local;
use crate::store::Store;
use crate::store::client::timeout_after_pause;
use leasehold::internal::{ClientLookups, FirstPause};
use leasehold::url::Scheme;
use leasehold::{Client, Error, ErrorKind, Guard};
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// The time between connection attempts, regardless of how many requests are waiting.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A process that uses the agent, and its store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClientKey {
    /// The store.
    pub store: Store,
    /// The process id that `leasehold list` shows.
    pub pid: Option<u32>,
    /// The program name that `leasehold list` shows.
    pub program: Option<String>,
    /// The label that `leasehold list` shows.
    pub label: Option<String>,
    /// The id under which the process supplies credentials, if any.
    pub credentials_id: Option<String>,
}

/// A library client that has connected. It reconnects by itself.
pub struct ConnectedClient {
    /// The client.
    pub client: Client,
    /// The locks that were in use with another number of permits than this process requested.
    pub mismatches: MismatchQueue,
    /// The tickets whose mutex this process is releasing.
    pub exits: Rc<RecentExits>,
    /// The holders of the locks for which this process is timing out.
    pub lookups: HolderLookups,
    warned_about_name: Cell<bool>,
    warned_about_tickets: Cell<bool>,
    warned_about_cooldown: Cell<bool>,
    /// The warnings about the store that the process has not received yet.
    store_warnings: RefCell<Vec<String>>,
    /// The client's warnings that were added to those. More can appear while it runs.
    known_warnings: RefCell<Vec<String>>,
}

impl ConnectedClient {
    /// Adds a warning to the next grant, once per process.
    pub fn warn_of_denied_ticket_mutex(&self) {
        let warning = "the store denies the mutex of a ticket, so a job that is delivered twice can run twice at once: allow this user all lock names";

        if !self.warned_about_tickets.replace(true) {
            self.store_warnings.borrow_mut().push(warning.into());
        }
    }

    /// Returns the warnings about the store, a lock name and a cooldown, each once per process.
    pub fn take_warnings(&self, guards: &[Guard], request: &AcquireRequest) -> Vec<String> {
        let warning = guards
            .iter()
            .find_map(|guard| self.client.lock_warning(guard.resource()));
        let mut all = self.store_warnings.take();

        let mut known = self.known_warnings.borrow_mut();
        for warning in self.client.warnings() {
            if !known.contains(&warning) {
                known.push(warning.clone());
                all.push(warning);
            }
        }

        if let Some(warning) = warning
            && !self.warned_about_name.replace(true)
        {
            all.push(warning);
        }

        let cooldown = Duration::from_millis(request.min_hold_ms.max(request.lock_delay_ms));
        if let Some(warning) = self.client.cooldown_warning(cooldown)
            && !self.warned_about_cooldown.replace(true)
        {
            all.push(warning.into());
        }
        all
    }
}

/// The library client of one process, or the attempts to connect it.
pub struct StoreLink {
    /// True if the process has sent `goodbye`, and has opened no session since.
    pub has_said_goodbye: Cell<bool>,
    /// True once the store has not confirmed a release, which is then retried in the background.
    pub has_unconfirmed_release: Cell<bool>,
    key: ClientKey,
    credentials: Arc<SuppliedCredentials>,
    connected: OnceCell<ConnectedClient>,
    last_error: RefCell<Option<Error>>,
    lookups: ClientLookups,
    first_pause: FirstPause,
    is_connecting: Cell<bool>,
    attempt_done: Notify,
    created_at: Instant,
}

impl StoreLink {
    /// Creates a link without connecting.
    pub fn new(key: ClientKey) -> StoreLink {
        StoreLink {
            has_said_goodbye: Cell::new(false),
            has_unconfirmed_release: Cell::new(false),
            key,
            credentials: Arc::default(),
            connected: OnceCell::new(),
            last_error: RefCell::default(),
            lookups: ClientLookups::default(),
            first_pause: FirstPause::default(),
            is_connecting: Cell::new(false),
            attempt_done: Notify::new(),
            created_at: Instant::now(),
        }
    }

    /// Returns the process and its store.
    pub fn key(&self) -> &ClientKey {
        &self.key
    }

    /// Returns the credentials that the process supplies.
    ///
    /// # Errors
    /// `Config` if the process's `hello` did not announce credentials.
    pub fn credentials(&self) -> Result<&SuppliedCredentials, Error> {
        let unannounced = || Error::config("this request needs the field credentials in hello");
        self.key
            .credentials_id
            .as_ref()
            .map(|_| &*self.credentials)
            .ok_or_else(unannounced)
    }

    /// Returns the client if it is connected.
    pub fn connected(&self) -> Option<&ConnectedClient> {
        self.connected.get()
    }

    /// Returns the client, after one connection attempt if necessary. All callers share the
    /// attempt, which continues if they are cancelled.
    ///
    /// # Errors
    /// The error of that attempt.
    pub async fn try_connect(self: &Rc<StoreLink>) -> Result<&ConnectedClient, Error> {
        if self.connected().is_none() {
            // Subscribe before the attempt starts, so that its end cannot be missed.
            let done = self.attempt_done.notified();
            if !self.is_connecting.replace(true) {
                spawn_local(Rc::clone(self).run_attempt());
            }
            done.await;
        }
        self.connected().ok_or_else(|| self.error())
    }

    /// Returns the client, retrying the connection for up to `limit`.
    ///
    /// # Errors
    /// An error that retries cannot fix, or the last error once `limit` has passed.
    pub async fn connect(self: &Rc<StoreLink>, limit: Duration) -> Result<&ConnectedClient, Error> {
        let started = Instant::now();

        // Even a healthy store may take longer to connect than a short wait allows. So until an
        // attempt has failed, the wait is extended to the time for one reply.
        let is_first = self.last_error.borrow().is_none();
        let first_limit = if is_first {
            limit.max(self.reply_timeout())
        } else {
            limit
        };

        // A zero wait means one attempt, as it does for a lock. The attempt has its own timeouts.
        let first_limit = if limit.is_zero() {
            Duration::MAX
        } else {
            first_limit
        };

        let first = timeout_after_pause(first_limit, &self.first_pause, self.try_connect()).await;
        let mut result = first.unwrap_or_else(|| Err(self.error()));

        // The result is kept outside of this future, so that the last error survives the timeout.
        let retries = async {
            while result
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::Unavailable)
            {
                sleep(self.retry_delay()).await;
                result = self.try_connect().await;
            }
        };
        let time_left = limit.saturating_sub(started.elapsed());
        timeout_after_pause(time_left, &self.first_pause, retries).await;
        result
    }

    async fn run_attempt(self: Rc<StoreLink>) {
        let ClientKey {
            store,
            pid,
            program,
            label,
            credentials_id,
        } = &self.key;
        let builder = Client::builder()
            .label(label.clone())
            .pid(*pid)
            .program(program.clone())
            .lookups(self.lookups.clone())
            .first_pause(self.first_pause.clone());
        let (builder, mismatches) = MismatchQueue::attach(builder);

        let result = if credentials_id.is_some() {
            let supplied = Arc::clone(&self.credentials);
            store
                .connect_ignoring_url_file(builder.credentials(move || supplied.current()))
                .await
        } else {
            store.connect_with(builder).await
        };

        match result {
            Ok(client) => drop(self.connected.set(ConnectedClient {
                store_warnings: RefCell::new(store.warnings_with(&client)),
                known_warnings: RefCell::new(client.warnings()),
                client,
                mismatches,
                exits: Rc::default(),
                lookups: HolderLookups::default(),
                warned_about_name: Cell::new(false),
                warned_about_tickets: Cell::new(false),
                warned_about_cooldown: Cell::new(false),
            })),
            Err(error) => drop(self.last_error.replace(Some(error))),
        }

        self.is_connecting.set(false);
        self.attempt_done.notify_waiters();
    }

    fn error(&self) -> Error {
        let slow_lookup = self.lookups.describe_slow();
        let no_reply = || Error::unavailable(self.key.store.silence_reason(slow_lookup));
        self.last_error.borrow().clone().unwrap_or_else(no_reply)
    }

    /// Returns how long this store may take for one reply, as in a non-blocking acquire.
    fn reply_timeout(&self) -> Duration {
        let is_http = matches!(
            self.key.store.scheme(),
            Scheme::Objects | Scheme::Kubernetes
        );
        Duration::from_secs(if is_http { 10 } else { 2 })
    }

    /// Returns the time until the next attempt, which is at the same instant for all requests.
    fn retry_delay(&self) -> Duration {
        let elapsed = self.created_at.elapsed().as_nanos() % RETRY_INTERVAL.as_nanos();
        RETRY_INTERVAL - Duration::from_nanos(elapsed.try_into().unwrap_or_default())
    }
}

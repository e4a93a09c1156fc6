//! The client, which connects to a store and creates lock handles.
//!
//! The hidden methods serve the CLI: its agent, and its *monitors* (`top` and the dashboard). A
//! *notice* tells monitors a fact that no store records, such as that a hold was force-released. It
//! is an ordinary lock whose *reserved* name has a prefix that users' names cannot have.

use crate::driver::{self, Driver, DriverParts, EventRouter, Observers};
use crate::engine::{ClaimState, ClientInfo, Context, Engine, Inspection};
use crate::engines::{self, FallbackOptions, fallback::Fallback};
use crate::error::Error;
use crate::lock::detached_hold::DetachedHold;
use crate::lock::guard::Guard;
use crate::lock::kinds::{Election, Lock, LockSet, RwLock};
use crate::lock::notice::{Notice, StoreSnapshot};
use crate::lock::session::ClientSession;
use crate::observers::observer::Observer;
use crate::outcome::Released;
use crate::runtime::{Runtime, Unpoisoned};
use crate::url::{CredentialSource, Credentials, Provider, Scheme, Url, clean_url};
use leasehold_core::{ClaimId, PermitRequest, ReleaseMode, ResourceName, Timing};
use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The timeout of calls that belong to no claim.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout of a whole list, for an engine that gives each of its steps `CALL_TIMEOUT`.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a notice stays visible at least. This is longer than the interval between two snapshots
/// of a monitor, so that the monitor does not miss it.
const MIN_NOTICE_DURATION: Duration = Duration::from_secs(30);

/// Applies to [`ClientBuilder::label`] and [`ClientBuilder::program`].
const MAX_LABEL_BYTES: usize = 4096;

/// A connection to a store. Clones share it, and it closes with the last clone, lock or guard.
///
/// Dropping the last of them blocks for up to 200 ms while releases are in flight.
#[derive(Clone, Debug)]
pub struct Client {
    session: Arc<ClientSession>,
    /// Warnings about TLS opt-outs in the URLs.
    url_warnings: Arc<[String]>,
}

impl Client {
    /// Connects to the store at `url`: `memory:`, `sqlite:PATH`, `redis://…`, `rediss://…`,
    /// `redis+unix:…`, `redlock://…`, `postgres://…`, `mysql://…`, `etcd://…`, `zookeeper://…`,
    /// `s3://…`, `gs://…`, `az://…` or `kubernetes://…`. All except `memory:` need a Cargo feature.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for an invalid URL,
    /// [`ErrorKind::Permission`](crate::ErrorKind::Permission) for wrong credentials or missing
    /// permissions, [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) without a retry if
    /// the store is unreachable, [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) if the
    /// store's version is too old.
    ///
    /// # Cancel safety
    /// Dropping the future closes its connections and leaves nothing in the store.
    ///
    /// # Examples
    /// ```
    /// # async fn example() -> Result<(), leasehold::Error> {
    /// use leasehold::Client;
    /// use std::time::Duration;
    ///
    /// let client = Client::connect("memory:").await?;
    /// let lock = client.mutex("order:123:pay")?.ttl(Duration::from_secs(30));
    /// let guard = lock.acquire().await?;
    /// println!("fencing token {}", guard.token());
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn connect(url: &str) -> Result<Client, Error> {
        Client::builder().connect(url).await
    }

    /// Returns a builder for a client with custom options.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Returns a lock on `name` with one holder at a time.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) if `name` is not a valid [`ResourceName`].
    pub fn mutex(&self, name: impl AsRef<str>) -> Result<Lock, Error> {
        Lock::new(&self.session, name.as_ref(), PermitRequest::MUTEX)
    }

    /// Returns a lock on `name` with up to `permits` holders at a time.
    ///
    /// Permits are leased, so those of a crashed holder are freed after one TTL. If clients
    /// disagree about the number of permits, they all follow the number in use, and observers
    /// receive [`EventKind::Capacity`](crate::EventKind::Capacity); [`Client::resize`] changes it. So a
    /// rolling deployment can change the number without locking any client out.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for an invalid [`ResourceName`] or zero
    /// permits, [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) on `redlock://`.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), leasehold::Error> {
    /// let client = leasehold::Client::connect("memory:").await?; // or redis://localhost
    /// let downloads = client.semaphore("downloads", 2)?;
    /// let _one = downloads.acquire().await?;
    /// let _other = downloads.acquire().await?;
    /// assert!(downloads.try_acquire().await?.is_none()); // in any process
    /// # Ok(())
    /// # }
    /// ```
    pub fn semaphore(&self, name: impl AsRef<str>, permits: u32) -> Result<Lock, Error> {
        let no_permits = || Error::config("a semaphore needs at least one permit");
        Lock::new(
            &self.session,
            name.as_ref(),
            PermitRequest::new(1, permits).ok_or_else(no_permits)?,
        )
    }

    /// Returns a lock on `name` with one writer or many readers.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) if `name` is not a valid [`ResourceName`],
    /// [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) on `redlock://`.
    pub fn rw_lock(&self, name: impl AsRef<str>) -> Result<RwLock, Error> {
        RwLock::new(&self.session, name.as_ref())
    }

    /// Returns a set of mutexes that are held together. Duplicate names are ignored.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for an invalid [`ResourceName`] or no names.
    pub fn lock_all<N: AsRef<str>>(
        &self,
        names: impl IntoIterator<Item = N>,
    ) -> Result<LockSet, Error> {
        let locks = names
            .into_iter()
            .map(|name| self.mutex(name))
            .collect::<Result<Vec<_>, _>>()?;
        LockSet::new(locks)
    }

    /// Returns an election, whose leader is the holder of the mutex `name`.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) if `name` is not a valid [`ResourceName`].
    pub fn election(&self, name: impl AsRef<str>) -> Result<Election, Error> {
        Ok(Election::new(self.mutex(name)?))
    }

    /// Returns a handle to the detached hold with this claim id. Sends no request.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) if `name` is not a valid [`ResourceName`].
    pub fn detached_hold(
        &self,
        name: impl AsRef<str>,
        claim: ClaimId,
    ) -> Result<DetachedHold, Error> {
        Ok(DetachedHold::new(
            Arc::clone(&self.session),
            ResourceName::new(name.as_ref())?,
            claim,
        ))
    }

    /// Returns the holders and waiters of `name`.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the store does not reply within
    /// 2 s, and the errors of [`Client::mutex`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: it only reads.
    pub async fn inspect(&self, name: impl AsRef<str>) -> Result<Inspection, Error> {
        self.session
            .driver()
            .inspect(&ResourceName::new(name.as_ref())?)
            .await
    }

    /// Like [`Client::inspect`], but first waits until the holders differ from those in `previous`.
    /// Keeps waiting while the store is down.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), leasehold::Error> {
    /// let client = leasehold::Client::connect("memory:").await?;
    /// let seen = client.inspect("order:123").await?;
    /// let _guard = client.mutex("order:123")?.acquire().await?;
    /// assert_eq!(client.changed("order:123", &seen).await?.holders.len(), 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Same as [`LeaderChanges::next`](crate::LeaderChanges::next) and [`Client::mutex`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: it only reads.
    pub async fn changed(
        &self,
        name: impl AsRef<str>,
        previous: &Inspection,
    ) -> Result<Inspection, Error> {
        self.session
            .driver()
            .watch(&ResourceName::new(name.as_ref())?, Some(previous))
            .await
    }

    /// Returns every lock that a Leasehold client holds or waits for in this store, sorted by name.
    /// On Redis, a lock may be missing for its first second, because each client registers its
    /// locks at most once a second. [`Client::inspect`] has no such delay.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if Redis is silent for 2 s, or
    /// another store takes longer than that.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it only reads.
    pub async fn list(&self) -> Result<Vec<Inspection>, Error> {
        Ok(self.read_all().await?.locks)
    }

    /// Returns [`Client::list`], plus the data from which a monitor infers how holds ended.
    ///
    /// # Errors
    /// Same as [`Client::list`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: it only reads.
    #[doc(hidden)]
    pub async fn snapshot(&self) -> Result<StoreSnapshot, Error> {
        let driver = self.session.driver();

        // The generation changes when the store may have lost its data. It is read before and after
        // the locks, to detect a change in between.
        let generation = || driver.call(CALL_TIMEOUT, |limit| driver.engine().generation(limit));

        let first_generation = generation().await?;
        let mut snapshot = self.read_all().await?;
        let generation = generation().await?;
        if generation != first_generation {
            // The locks may be those of the earlier generation.
            snapshot = self.read_all().await?;
        }

        Ok(StoreSnapshot {
            generation,
            ..snapshot
        })
    }

    /// Describes where the locks are: the server, and the database, schema, prefix or namespace.
    ///
    /// # Errors
    /// Same as [`Client::list`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: it only reads.
    #[doc(hidden)]
    pub async fn location(&self) -> Result<String, Error> {
        let driver = self.session.driver();
        driver
            .call(CALL_TIMEOUT, |deadline| driver.engine().location(deadline))
            .await
    }

    /// Returns how many locks the latest list or snapshot has read so far, and the total. Both are
    /// zero on stores that list in one step, and with Redlock.
    #[doc(hidden)]
    pub fn list_progress(&self) -> (usize, usize) {
        *self.session.driver().monitoring.list_progress.locked()
    }

    #[cfg(feature = "diagnose")]
    pub(crate) fn capabilities(&self) -> crate::engine::Capabilities {
        self.session.driver().engine().capabilities()
    }

    /// Deletes the stored data of a free lock. Its name must never be used again.
    #[cfg(feature = "diagnose")]
    pub(crate) async fn discard(&self, name: &str) -> Result<(), Error> {
        let resource = ResourceName::new(name)?;
        let driver = self.session.driver();
        let engine = Arc::clone(driver.engine());
        driver
            .call(CALL_TIMEOUT, |deadline| engine.discard(resource, deadline))
            .await
    }

    async fn read_all(&self) -> Result<StoreSnapshot, Error> {
        let driver = self.session.driver();
        let engine = Arc::clone(driver.engine());

        // The engine gets the short deadline, so that a silent store fails early. Redis and Redlock
        // list in steps, and give each step that long. `LIST_TIMEOUT` bounds all steps together.
        let first_step_deadline = driver.runtime().now() + CALL_TIMEOUT;
        let (locks, usage) = driver
            .call(LIST_TIMEOUT, |_| {
                engine.list_with_usage(first_step_deadline)
            })
            .await?;

        Ok(StoreSnapshot {
            usage,
            ..StoreSnapshot::from_locks(locks)
        })
    }

    /// Publishes a notice, which each [`Client::snapshot`] includes until the guard is released, and
    /// for at least 30 s. Returns `None` on object storage, where it would leave an object behind.
    ///
    /// # Errors
    /// Same as [`Lock::try_acquire`].
    ///
    /// # Cancel safety
    /// The notice may still be published.
    #[doc(hidden)]
    pub async fn publish_notice(&self, notice: Notice) -> Result<Option<Guard>, Error> {
        let driver = self.session.driver();

        // Object storage never deletes the record of a free lock, and each notice has a new name.
        if driver.engine().capabilities().keeps_free_locks {
            return Ok(None);
        }

        let name = ResourceName::stored(&notice.lock_name(driver.runtime().random()))?;
        Lock::from_resource(&self.session, name, PermitRequest::MUTEX)?
            .min_hold(MIN_NOTICE_DURATION)
            .try_acquire()
            .await
    }

    /// Returns the mutex that lets only one process at a time resume a ticket, which is the agent's
    /// name for a set of detached holds. `ticket` is the claim id of the first of them.
    ///
    /// # Errors
    /// Same as [`Client::mutex`].
    #[doc(hidden)]
    pub fn ticket_mutex(&self, ticket: ClaimId) -> Result<Lock, Error> {
        // The mutex is named like a notice of an unknown kind, because earlier versions on the same
        // store already handle such a name correctly: they leave it out of their listings, and
        // their sweep deletes its record once it is unused.
        let name = ResourceName::stored(&format!("{}ticket:{ticket}", ResourceName::NOTICE))?;
        Lock::from_resource(&self.session, name, PermitRequest::MUTEX)
    }

    /// Like [`Client::detached_hold`], but takes a name that is already validated. So it also works
    /// for a reserved name, such as that of a ticket's mutex, which `detached_hold` would reject.
    #[doc(hidden)]
    pub fn hold_of(&self, resource: &ResourceName, claim: ClaimId) -> DetachedHold {
        DetachedHold::new(Arc::clone(&self.session), resource.clone(), claim)
    }

    /// Returns the risks to locks that the client found when it connected, such as an unsafe server
    /// setting, an unverified certificate, or lock tables in several PostgreSQL schemas, whose
    /// clients do not exclude each other. Includes those of a fallback database. `leasehold doctor`
    /// runs more checks.
    pub fn warnings(&self) -> Vec<String> {
        self.url_warnings
            .iter()
            .cloned()
            .chain(self.session.driver().engine().warnings())
            .collect()
    }

    /// Returns a warning if `name` has a surprising effect in this store: in Kubernetes, if the
    /// lock does not use the Lease of that name. Sends no request.
    pub fn lock_warning(&self, name: impl AsRef<str>) -> Option<String> {
        self.session
            .driver()
            .engine()
            .lock_warning(&ResourceName::new(name.as_ref()).ok()?)
    }

    /// Returns a warning if a `min_hold` or `lock_delay` cooldown of this length may end early.
    /// That happens with a fallback: after a switch, the other store does not know the cooldown.
    #[doc(hidden)]
    pub fn cooldown_warning(&self, cooldown: Duration) -> Option<&'static str> {
        self.session.cooldown_warning(cooldown)
    }

    /// Force-releases all holds of `name`, and returns how many there were.
    ///
    /// Each holder is notified of the loss, and the next grant waits until it releases or its lease
    /// expires. Pass `false` for `now`: with `true`, this is [`Client::revoke_now`]. The parameter
    /// remains for programs that were written before that method existed.
    ///
    /// # Errors
    /// Same as [`Client::inspect`].
    ///
    /// # Cancel safety
    /// The holds that were revoked so far stay revoked.
    pub async fn revoke(&self, name: impl AsRef<str>, now: bool) -> Result<usize, Error> {
        let inspection = self.inspect(name).await?;
        let mode = if now {
            ReleaseMode::RevokeNow
        } else {
            ReleaseMode::Revoke
        };

        let mut revoked = 0;
        for claim in inspection.holders.iter().filter_map(|holder| holder.claim) {
            let hold = DetachedHold::new(
                Arc::clone(&self.session),
                inspection.resource.clone(),
                claim,
            );
            revoked += usize::from(hold.send_release(mode).await? == Released::Released);
        }

        Ok(revoked)
    }

    /// Like [`Client::revoke`], but the next grant does not wait for the old holders. **This breaks
    /// mutual exclusion** if one of them is still working.
    ///
    /// # Errors
    /// Same as [`Client::inspect`].
    ///
    /// # Cancel safety
    /// The holds that were revoked so far stay revoked.
    pub async fn revoke_now(&self, name: impl AsRef<str>) -> Result<usize, Error> {
        self.revoke(name, true).await
    }

    /// Cancels the `min_hold` cooldown of `name`. Returns false and changes nothing if the lock is
    /// free, held, or in a `lock_delay` cooldown, during which its holder may still be working.
    ///
    /// # Errors
    /// Same as [`Client::inspect`].
    ///
    /// # Cancel safety
    /// The cooldown may still be cancelled.
    pub async fn reopen(&self, name: impl AsRef<str>) -> Result<bool, Error> {
        let resource = ResourceName::new(name.as_ref())?;
        let mut reopened = false;

        // An inspection cannot tell the two kinds of cooldown apart. So the first pass revokes each
        // hold in cooldown: one in its `lock_delay` then shows as revoked, while one of `min_hold`
        // is unchanged. The second pass removes those that still show as a cooldown.
        for mode in [ReleaseMode::Revoke, ReleaseMode::RevokeNow] {
            for holder in self.inspect(&resource).await?.holders {
                if let (ClaimState::Cooldown, Some(claim)) = (holder.state, holder.claim) {
                    let cooldown =
                        DetachedHold::new(Arc::clone(&self.session), resource.clone(), claim);
                    cooldown.send_release(mode).await?;
                    reopened = mode == ReleaseMode::RevokeNow;
                }
            }
        }

        Ok(reopened)
    }

    /// Changes the number of permits of a semaphore that is in use, and returns the previous
    /// number. Returns `None` and changes nothing if `name` is in use as a mutex or a read-write
    /// lock, or if it is unused: then the next claim sets the number.
    ///
    /// Holders keep their permits. After a reduction, the next grant waits until enough are free.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for fewer than two permits (reserved for
    /// mutexes) or 65,536 (reserved for read-write locks), and the errors of [`Client::semaphore`]
    /// and [`Client::inspect`].
    ///
    /// # Cancel safety
    /// The number may still be changed.
    pub async fn resize(&self, name: impl AsRef<str>, permits: u32) -> Result<Option<u32>, Error> {
        let resource = ResourceName::new(name.as_ref())?;
        self.session.check_writable()?;

        let invalid = match permits {
            0 | 1 => Some("a semaphore cannot be resized to fewer than two permits"),
            PermitRequest::READERS => Some("65536 permits are reserved for a read-write lock"),
            _ => None,
        };
        if let Some(message) = invalid {
            return Err(Error::config(message).with_resource(&resource));
        }

        let driver = self.session.driver();
        let engine = Arc::clone(driver.engine());
        driver
            .call(CALL_TIMEOUT, |deadline| {
                engine.resize(resource, permits, deadline)
            })
            .await
    }

    /// Releases all holds of this client, cancels its waits, waits up to 2 s for the store's
    /// replies, and closes the connections. An unconfirmed release continues in the background, or
    /// its lease expires. Later calls on this client's clones and locks fail.
    ///
    /// Call it before a service exits. A process that is killed by SIGTERM releases nothing, so its
    /// locks stay held until their leases expire.
    ///
    /// # Cancel safety
    /// The releases continue in the background.
    ///
    /// # Examples
    /// ```no_run
    /// # use leasehold::{Client, Error};
    /// # async fn work(_: &Client) -> Result<(), Error> { Ok(()) }
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// # #[cfg(unix)] {
    /// use tokio::signal::unix::{SignalKind, signal};
    ///
    /// let mut sigterm = signal(SignalKind::terminate())?;
    /// tokio::select! {
    ///     done = work(&client) => done?,
    ///     _ = sigterm.recv() => {}
    /// }
    /// # }
    /// client.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn shutdown(self) {
        self.session.shut_down().await;
    }
}

/// A builder for a [`Client`] with custom options.
#[derive(Clone, Default)]
#[must_use = "a builder does nothing until it connects"]
pub struct ClientBuilder {
    label: Option<String>,
    program: Option<String>,
    pid: Option<u32>,
    timing: Timing,
    observers: Vec<Arc<dyn Observer>>,
    fallback: Option<Fallback>,
    read_only: bool,
    credentials: Option<Provider>,
}

impl ClientBuilder {
    /// Sets the label that `list` and `inspect` show for this client. At most 4,096 bytes.
    pub fn label(mut self, label: impl Into<Option<String>>) -> ClientBuilder {
        self.label = label.into();
        self
    }

    /// Sets the program name that `list` and `inspect` show for this client. Default: the name of
    /// the executable file.
    pub fn program(mut self, program: impl Into<Option<String>>) -> ClientBuilder {
        self.program = program.into();
        self
    }

    /// Sets the process id that `list` and `inspect` show for this client, if it holds locks for
    /// another process. Default: that of this process.
    pub fn pid(mut self, pid: impl Into<Option<u32>>) -> ClientBuilder {
        self.pid = pid.into();
        self
    }

    /// Sets the clock drift bound, and the safety margin that is subtracted from every deadline.
    pub fn timing(mut self, timing: Timing) -> ClientBuilder {
        self.timing = timing;
        self
    }

    /// Adds an observer, which receives all events of this client's locks. Several clients may
    /// share one.
    pub fn observer(mut self, observer: Arc<dyn Observer>) -> ClientBuilder {
        self.observers.push(observer);
        self
    }

    /// Restricts the client to inspecting, listing and watching locks. It creates nothing in the
    /// store and needs only read privileges; a store that was never used appears empty. Any other
    /// call fails with [`ErrorKind::Config`](crate::ErrorKind::Config). Default: false.
    pub fn read_only(mut self, read_only: bool) -> ClientBuilder {
        self.read_only = read_only;
        self
    }

    /// Sets a PostgreSQL or MySQL database that serves locks while Redis is down. **The database
    /// must always be up: Redis makes locks faster, not more available.**
    ///
    /// All clients must use the same two stores. Default: no fallback. `docs/stores/fallback.md`
    /// describes each kind of outage.
    ///
    /// # Guarantees
    /// Mutual exclusion holds whichever store each process can reach, as long as neither store
    /// loses data and neither clock jumps forward. A Redis that restarts empty loses its locks, as
    /// it does without a fallback.
    ///
    /// Tokens increase across both stores and exceed 2^53: store them as a BIGINT, not as a double.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example() -> Result<(), leasehold::Error> {
    /// use leasehold::Client;
    ///
    /// let client = Client::builder().fallback("postgres://db/app").connect("redis://cache").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn fallback(mut self, fallback: impl Into<Fallback>) -> ClientBuilder {
        self.fallback = Some(fallback.into());
        self
    }

    /// Supplies the password for each new connection to Redis, PostgreSQL, MySQL, etcd or
    /// ZooKeeper, in place of the one in the URL. Use it for rotated passwords and IAM tokens.
    /// Other stores and a fallback database ignore it.
    ///
    /// `provider` runs on its own thread, one call at a time, and may block. The first connection
    /// waits up to 10 s for it, and fails if it fails. Later connections wait 500 ms, and otherwise
    /// try the previous credentials. Once the client has connected, rejected credentials count as
    /// an outage for 30 s, so that waiters survive a rotation.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example() -> Result<(), leasehold::Error> {
    /// use leasehold::{Client, Credentials};
    ///
    /// let token = || Ok(Credentials::password(std::fs::read_to_string("/run/token")?.trim()));
    /// let client = Client::builder().credentials(token).connect("rediss://app@cache").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn credentials<P>(mut self, provider: P) -> ClientBuilder
    where
        P: Fn() -> Result<Credentials, Box<dyn StdError + Send + Sync>> + Send + Sync + 'static,
    {
        self.credentials = Some(Arc::new(provider));
        self
    }

    /// Connects to the store at `url`; see [`Client::connect`].
    ///
    /// # Errors
    /// Same as [`Client::connect`].
    ///
    /// # Cancel safety
    /// Dropping the future closes its connections and leaves nothing in the store.
    pub async fn connect(mut self, url: &str) -> Result<Client, Error> {
        let mut url_warnings = crate::url::url_warnings(url);
        let url = &clean_url(url)?;

        let store_takes_password = Url::parse(url).scheme().is_some_and(Scheme::has_password);
        let mut provider = self.credentials.take();
        if !store_takes_password {
            provider = None;
        }
        let fallback = self.fallback.take();
        let timing = self.timing;

        if let Some(Fallback::Store(database)) = &fallback {
            // This only rejects an invalid URL early. `open_both` cleans the URL again for its use.
            clean_url(database)?;
            url_warnings.extend(crate::url::url_warnings(database));
        }

        let open = |context: Context| async move {
            let source = match provider {
                Some(provider) => CredentialSource::start(provider, context.runtime()).await?,
                None => CredentialSource::default(),
            };

            let credentials = source.clone();
            let engine = match fallback {
                Some(fallback) => {
                    let options = FallbackOptions {
                        fallback,
                        timing,
                        credentials,
                    };
                    engines::open_both(url, options, context).await
                }
                None => engines::open_with_credentials(url, credentials, context).await,
            };

            // From here on, rejected credentials first count as an outage: see `credentials`. If
            // `engine` is an error, this is harmless, since no engine is left to use the source.
            source.mark_connected();
            engine
        };

        Ok(Client {
            url_warnings: url_warnings.into(),
            ..self.connect_with(open).await?
        })
    }

    /// Connects with a custom engine, or a built-in one with options that a URL cannot express.
    ///
    /// # Errors
    /// The errors of `engine`, and [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the
    /// process has run out of threads or file descriptors.
    ///
    /// # Cancel safety
    /// Dropping the future closes its connections and leaves nothing in the store.
    pub async fn connect_with<F>(self, engine: impl FnOnce(Context) -> F) -> Result<Client, Error>
    where
        F: Future<Output = Result<Arc<dyn Engine>, Error>>,
    {
        if self.fallback.is_some() {
            return Err(Error::config(
                "a fallback needs the URL of the first store: use ClientBuilder::connect",
            ));
        }
        if self.credentials.is_some() {
            let message =
                "a credential provider needs the URL of the store: use ClientBuilder::connect";
            return Err(Error::config(message));
        }

        for (option, text) in [("label", &self.label), ("program name", &self.program)] {
            if let Some(length) = text
                .as_ref()
                .map(String::len)
                .filter(|len| *len > MAX_LABEL_BYTES)
            {
                let message =
                    format!("the {option} must be at most {MAX_LABEL_BYTES} bytes, got {length}");
                return Err(Error::config(message));
            }
        }

        let os_error = |error| {
            Error::unavailable("cannot create more threads or open more files").caused_by(error)
        };
        driver::start_threads().map_err(os_error)?;
        let runtime = Runtime::with_thread("leasehold-driver").map_err(os_error)?;

        let router = EventRouter::default();
        let mut client_info = ClientInfo::this_process(self.label);
        client_info.program = self.program.unwrap_or(client_info.program);
        client_info.pid = self.pid.unwrap_or(client_info.pid);

        // `Context` is public, so its fields keep their earlier names: `world` is the runtime,
        // `client` the random id that is half of each claim id, and `about` the client info.
        let context = Context {
            world: runtime.clone(),
            client: Runtime::unique_id(),
            about: client_info,
            events: router.event_sender().with_read_only(self.read_only),
        };
        let client_id = context.client;

        let mut stop_on_drop = StopOnDrop(Some(runtime.clone()));
        let engine = engine(context).await?;
        stop_on_drop.0 = None;

        let timing = self.timing;
        let observers = Observers::new(self.observers);
        let driver = Driver::start(
            DriverParts {
                engine,
                runtime,
                client_id,
                timing,
                observers,
            },
            &router,
        );

        Ok(Client {
            session: ClientSession::new(driver, self.read_only),
            url_warnings: Arc::default(),
        })
    }
}

/// Stops the driver thread if opening the engine fails or is cancelled.
struct StopOnDrop(Option<Runtime>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if let Some(runtime) = &self.0 {
            runtime.stop();
        }
    }
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder")
            .field("label", &self.label)
            .field("timing", &self.timing)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Renewal;
    use crate::runtime::block_on;
    use std::sync::mpsc::channel;
    use std::time::Instant;

    /// Unit tests use the portable alarm, which is meant for systems without a timerfd.
    #[test]
    fn portable_alarm_reports_loss_while_driver_is_blocked() {
        let client = block_on(Client::connect("memory:")).unwrap();
        let lock = client
            .mutex("a")
            .unwrap()
            .ttl(Duration::from_millis(600))
            .renew(Renewal::Off);
        let guard = block_on(lock.acquire()).unwrap();
        let (sender, receiver) = channel();
        guard.on_lost(move |_| sender.send(Instant::now()).unwrap());
        let started = Instant::now();
        let remaining = guard.remaining();

        let (_unblock, blocked) = channel::<()>();
        client
            .session
            .driver()
            .runtime()
            .spawn(async move { blocked.recv().unwrap_or_default() });

        let lost_at = receiver
            .recv_timeout(Duration::from_secs(30))
            .expect("the loss is reported");
        let elapsed = lost_at.saturating_duration_since(started);
        assert!(
            elapsed >= remaining,
            "notified after {elapsed:?}, expected {remaining:?}"
        );
    }
}

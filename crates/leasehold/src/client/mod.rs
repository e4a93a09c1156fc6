//! The client, which connects to a store and creates lock handles.

mod builder;
mod cli_support;
#[cfg(all(test, unix, feature = "_servers"))]
mod idle_connections;

pub use builder::ClientBuilder;

use crate::engine::{ClaimState, Inspection};
use crate::error::Error;
use crate::lock::detached_hold::DetachedHold;
use crate::lock::kinds::{Election, Lock, LockPool, LockSet, PoolMembers, RwLock};
use crate::lock::notice::StoreSnapshot;
use crate::lock::session::ClientSession;
use crate::outcome::Released;
use leasehold_core::{ClaimId, PermitRequest, ReleaseMode, ResourceName};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// The timeout of calls that belong to no claim.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout of a whole list, for an engine that gives each of its steps `CALL_TIMEOUT`.
const LIST_TIMEOUT: Duration = Duration::from_mins(1);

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

    /// Returns a pool, whose acquire takes any one of the mutexes `NAME:MEMBER`. Members can be
    /// strings or numbers, such as `0..4`. Duplicates count once.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for no members, more than 4,096, an empty
    /// one, one with white space or an invisible character at an end, or one whose
    /// full name is not a valid [`ResourceName`].
    pub fn pool(
        &self,
        name: impl AsRef<str>,
        members: impl IntoIterator<Item = impl Display>,
    ) -> Result<LockPool, Error> {
        self.pool_of(PoolMembers::new(name.as_ref(), members)?)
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
    /// The waiters of a pool are listed under the pool's name.
    ///
    /// On Redis, a lock may be missing for its first second, because each client registers its
    /// locks at most once a second. [`Client::inspect`] has no such delay.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the store is silent for 2 s,
    /// or the listing takes about a minute.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it only reads.
    pub async fn list(&self) -> Result<Vec<Inspection>, Error> {
        Ok(self.read_all().await?.locks)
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
        driver.wake(None).await?;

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

    /// Returns the risks to locks that the client found when it connected, such as an unsafe server
    /// setting, an unverified certificate, or lock tables in several PostgreSQL schemas, whose
    /// clients do not exclude each other. Includes those of a fallback database. `leasehold doctor`
    /// runs more checks.
    ///
    /// Three warnings are added later, and logged with the `tracing` feature: when unused records
    /// cannot be removed from the store, when Redis has lost the replica that grants waited for, and
    /// when a guard outlives [`Lock::using`], and so keeps its [end token](crate::Guard::end_token)
    /// from being cancelled.
    pub fn warnings(&self) -> Vec<String> {
        self.url_warnings
            .iter()
            .cloned()
            .chain(self.session.driver().engine().warnings())
            .chain(self.session.escaped_guard_warning.get().cloned())
            .collect()
    }

    /// Describes each server that grants no lock because its replicas are silent. Poll it, since
    /// each call returns what the previous one has requested.
    #[doc(hidden)]
    pub fn replica_stalls(&self) -> Vec<String> {
        self.session.driver().engine().replica_stalls()
    }

    /// Returns a warning if `name` has a surprising effect in this store: in Kubernetes, if the
    /// lock does not use the Lease of that name. Sends no request.
    pub fn lock_warning(&self, name: impl AsRef<str>) -> Option<String> {
        self.session
            .driver()
            .engine()
            .lock_warning(&ResourceName::new(name.as_ref()).ok()?)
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
        driver.wake(Some(&resource)).await?;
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
    /// On Redis, it waits for up to 5 s more if a reservation or a cooldown may have been lost with
    /// its primary, to restore it.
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

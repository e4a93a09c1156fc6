//! One worker per ticket: a ticket is a reservation, and its worker holds a mutex on it.
//!
//! `detach` leaves locks in the store, the *reservation*, and returns a *ticket* for them. The
//! client that resumes the ticket is its *worker*. A job queue may deliver a ticket twice, and the
//! mutex keeps the second worker out.
//!
//! Two workers of one ticket would have the same claims, so one could release the locks under the
//! other. Therefore the guards of a resumed reservation never release it. Only this module does,
//! while it holds the mutex.
//!
//! The mutex is named like a notice, so listings skip it and sweeps remove it. All workers of a
//! ticket must use the same name, so it cannot change. The price is that all these mutexes share one
//! slot of a Redis Cluster.

use super::detached::DetachedLocks;
use super::requests::AcquireRequest;
use crate::os::{now, spawn_local};
use leasehold::{
    ClaimId, ClaimState, Client, DetachedHold, Error, ErrorKind, Guard, HoldPolicy, Instant, Lock,
    Released,
};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::str::FromStr;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time between two attempts while the store is down.
pub const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A shorter wait may be over before a healthy store has responded.
const SHORT_WAIT_LIMIT: Duration = Duration::from_secs(1);

/// How a hold ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum HoldEnd {
    /// The client has released it in time, and says that its job has succeeded.
    Done,
    /// The client has released it in time.
    Released,
    /// It was lost, or its client is gone. The queue will deliver its job again.
    Lost,
}

/// The right to work on a ticket. Dropping it releases the mutex, and keeps the reservation.
pub struct TicketWorker {
    client: Client,
    ticket: ClaimId,
    lock: Lock,
    /// `None` if the store's permissions deny the mutex.
    mutex: Option<Guard>,
    /// True if the reservation stays for a retry, unless the client says that its job is done.
    keep_on_failure: bool,
    exits: Rc<RecentExits>,
    /// False while the store may have a claim of this worker on the mutex. A drop then releases it
    /// in the background, and records that in `exits`.
    has_left: bool,
}

impl TicketWorker {
    /// Creates a worker for the ticket with this first claim. Its mutex has the ticket's options.
    ///
    /// # Errors
    /// See [`Client::ticket_mutex`].
    pub fn new(
        client: &Client,
        ticket: ClaimId,
        request: &AcquireRequest,
        exits: Rc<RecentExits>,
    ) -> Result<TicketWorker, Error> {
        let options = request.options();
        let lock = client
            .ticket_mutex(ticket)?
            .ttl(options.ttl())
            .lock_delay(options.lock_delay)
            .durable(options.durability())
            // After a hand-off, two workers would have the same claim.
            .local_queue(false);

        Ok(TicketWorker {
            client: client.clone(),
            ticket,
            lock,
            mutex: None,
            keep_on_failure: request.keep_on_failure,
            exits,
            has_left: false,
        })
    }

    /// Waits for the mutex. Returns false if another worker still has it after `wait`.
    ///
    /// # Errors
    /// Those of [`Lock::acquire_timeout`], except for a missing permission.
    pub async fn enter(&mut self, wait: Duration) -> Result<bool, Error> {
        // This process may still be releasing the mutex itself, which must not count as busy.
        let wait = wait.max(self.exits.grace(self.ticket));
        let mut result = self.lock.acquire_timeout(wait).await;

        // A short wait may have timed out before a healthy store responded, so try once more.
        if result.as_ref().is_err_and(is_outage) && !wait.is_zero() && wait < SHORT_WAIT_LIMIT {
            result = self.lock.try_acquire().await;
        }

        match result {
            Ok(Some(guard)) => {
                self.exits.forget(self.ticket);
                self.mutex = Some(guard);
                Ok(true)
            }
            Ok(None) => {
                self.has_left = true;
                Ok(false)
            }

            // A user whose permissions cover only its own lock names continues without the mutex.
            // The grant then carries a warning.
            Err(error) if error.kind() == ErrorKind::Permission => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Returns the guard of the mutex, unless the store's permissions deny it.
    pub fn mutex(&self) -> Option<&Guard> {
        self.mutex.as_ref()
    }

    /// Returns what another agent needs to free this worker's locks.
    pub fn id(&self) -> WorkerId {
        WorkerId {
            ticket: self.ticket,
            mutex: self.mutex().map(Guard::claim),
            keep_on_failure: self.keep_on_failure,
        }
    }

    /// Lets the next `resume` of this process wait for the release that is about to begin.
    pub fn announce_exit(&self) {
        self.exits.note(self.ticket);
    }

    /// Releases only the mutex, with this cooldown. Returns false if it was lost.
    ///
    /// # Errors
    /// The store did not confirm the release.
    pub async fn leave(mut self, cooldown: Duration) -> Result<bool, Error> {
        let released = match self.mutex.take() {
            None => Ok(Released::Released),
            Some(guard) if cooldown.is_zero() || guard.remaining().is_zero() => {
                guard.release().await
            }
            Some(guard) => {
                let is_held = |_: &Error| !guard.remaining().is_zero();
                self.hold_of(&guard)
                    .release_abandoned_retrying(cooldown, is_held)
                    .await
            }
        };

        self.has_left = true;
        self.exits.forget(self.ticket);
        Ok(released? == Released::Released)
    }

    /// Releases the reservation, and then the mutex. Returns false if either was lost.
    ///
    /// # Errors
    /// The store was down until `deadline`. The release then continues in the background.
    pub async fn finish(
        self,
        reservation: DetachedLocks,
        ending: HoldEnd,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let mut result = self.release_reservation(&reservation).await;
        while result.as_ref().is_err_and(is_outage) && now() < deadline {
            sleep(RETRY_DELAY).await;
            // An earlier attempt may have been executed, so a reservation that is gone now counts
            // as released.
            result = self
                .release_reservation(&reservation)
                .await
                .map(|result| result.map(|_| true));
        }

        match result {
            Ok(was_held) => {
                // Without its reservation, a mutex that stays until it expires harms nothing.
                let _ = self.leave(Duration::ZERO).await;
                Ok(was_held == Some(true))
            }
            Err(error) => {
                let release = self.finish_after_outage(reservation, ending);
                spawn_local(timeout(HoldPolicy::MAX_TTL, release));
                Err(error)
            }
        }
    }

    /// Retries the release of the reservation until the store recovers.
    ///
    /// If the mutex is lost meanwhile, it is acquired again, but only for a client that released in
    /// time. That client saw no error, so its job is not retried, and the reservation could stay
    /// for a day.
    async fn finish_after_outage(
        mut self,
        reservation: DetachedLocks,
        ending: HoldEnd,
    ) -> Result<(), Error> {
        loop {
            sleep(RETRY_DELAY).await;

            match self.release_reservation(&reservation).await {
                Ok(Some(_)) => return Ok(()),
                Ok(None) if ending == HoldEnd::Lost => return Ok(()),
                Ok(None) => self.mutex = Some(self.lock.acquire().await?),
                Err(error) if is_outage(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns whether the store still had the reservation, or `None` if the mutex is lost.
    async fn release_reservation(
        &self,
        reservation: &DetachedLocks,
    ) -> Result<Option<bool>, Error> {
        if let Some(guard) = &self.mutex {
            // A failover may have lost the recent mutex, and kept the older reservation. Another
            // worker may then use the reservation, while our guard learns of the loss only at its
            // next renewal. So ask the store, and check the guard again after that delay.
            let is_held = || !guard.remaining().is_zero();
            if !(is_held() && is_live(&self.hold_of(guard)).await? && is_held()) {
                return Ok(None);
            }
        }

        reservation.release_once().await.map(Some)
    }

    fn hold_of(&self, guard: &Guard) -> DetachedHold {
        self.client.hold_of(guard.resource(), guard.claim())
    }
}

impl Drop for TicketWorker {
    fn drop(&mut self) {
        if !self.has_left {
            self.announce_exit();
        }
    }
}

/// Returns true if a retry may succeed.
pub fn is_outage(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable
}

async fn is_live(hold: &DetachedHold) -> Result<bool, Error> {
    Ok(hold
        .inspect()
        .await?
        .is_some_and(|holder| holder.state == ClaimState::Live))
}

/// The tickets whose mutex one process is releasing.
///
/// A client that cancels a `resume` does not wait until the mutex is released. Its next `resume` of
/// that ticket must wait for the release, instead of reporting another worker.
#[derive(Default)]
pub struct RecentExits(RefCell<BTreeMap<ClaimId, Instant>>);

impl RecentExits {
    const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

    fn note(&self, ticket: ClaimId) {
        let mut deadlines = self.0.borrow_mut();
        let now = now();

        deadlines.retain(|_, deadline| *deadline > now);
        deadlines.insert(ticket, now + Self::RELEASE_TIMEOUT);
    }

    fn forget(&self, ticket: ClaimId) {
        self.0.borrow_mut().remove(&ticket);
    }

    /// Returns how much longer this process's own release of the ticket's mutex may take.
    fn grace(&self, ticket: ClaimId) -> Duration {
        self.0
            .borrow()
            .get(&ticket)
            .map_or(Duration::ZERO, |deadline| deadline.since(now()))
    }
}

/// The field `worker` of a grant, which the client repeats in `free`.
#[derive(Debug)]
pub struct WorkerId {
    ticket: ClaimId,
    mutex: Option<ClaimId>,
    keep_on_failure: bool,
}

impl WorkerId {
    /// Ends the attempt of a worker whose agent has exited. Returns false if a lock was lost.
    ///
    /// # Errors
    /// A store error.
    pub async fn free(&self, client: &Client, reservation: &DetachedLocks) -> Result<bool, Error> {
        let lock = client.ticket_mutex(self.ticket)?;
        let mutex = self
            .mutex
            .map(|claim| client.hold_of(lock.resource(), claim));

        // The renewal proves that the mutex is still this worker's, and keeps it for the release.
        if let Some(mutex) = &mutex
            && mutex.renew(RecentExits::RELEASE_TIMEOUT).await?.is_none()
        {
            return Ok(false);
        }

        let was_held = self.keep_on_failure || reservation.release_once().await?;
        if let Some(mutex) = &mutex {
            mutex.release_abandoned(Duration::ZERO).await?;
        }

        Ok(was_held)
    }
}

impl fmt::Display for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.ticket, self.keep_on_failure)?;
        self.mutex.map_or(Ok(()), |claim| write!(f, ":{claim}"))
    }
}

impl FromStr for WorkerId {
    type Err = Error;

    fn from_str(text: &str) -> Result<WorkerId, Error> {
        let try_parse = || {
            let mut parts = text.splitn(3, ':');
            Some(WorkerId {
                ticket: parts.next()?.parse().ok()?,
                keep_on_failure: parts.next()?.parse().ok()?,
                mutex: parts.next().map(str::parse).transpose().ok()?,
            })
        };

        try_parse().ok_or_else(|| Error::config("invalid worker: expected that of the grant"))
    }
}

//! Leader election: the holder of a lock is the leader, and other clients can watch it.

use super::Lock;
use crate::engine::{ClaimInfo, ClaimState, Inspection};
use crate::error::Error;
use crate::lock::guard::Guard;
use crate::lock::waits::Caller;
use futures_util::future::{Either, select};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::Notify;

/// A leader election among many clients, from [`Client::election`](crate::Client::election).
///
/// The leader holds the mutex of the same name, so it has all guarantees of a [`Guard`].
/// [`Election::leader`] and [`Election::changes`] return the leader with its client's label. To
/// advertise the leader's address, set it as the [label](crate::ClientBuilder::label).
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), leasehold::Error> {
/// # async fn schedule() {}
/// use leasehold::{Client, Guard};
///
/// let address = Some("http://10.0.0.7:8080".to_owned());
/// let client = Client::builder().label(address).connect("memory:").await?; // or redis://localhost
/// let election = client.election("scheduler")?;
///
/// // Waits for leadership, and keeps it until the work completes. A loss cancels the work.
/// election.run(|term: Guard| async move {
///     println!("leads, with token {}", term.token());
///     schedule().await;
/// }).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "an election does nothing until a candidate campaigns"]
pub struct Election {
    lock: Lock,
    /// Cancels each [`Election::run`] of this election's clones.
    resigned: Arc<Notify>,
}

/// The changes of an election's leader, from [`Election::changes`].
#[derive(Clone, Debug)]
pub struct LeaderChanges {
    lock: Lock,
    last_seen: Option<Inspection>,
}

impl Election {
    pub(crate) fn new(lock: Lock) -> Election {
        // With the local queue, candidates of one client would share a claim, and watchers would
        // not see leadership pass between them. So each term of a leader gets its own claim.
        Election {
            // A standby's wait is normal, whatever else its task holds.
            lock: lock.local_queue(false).for_caller(&Caller::default()),
            resigned: Arc::default(),
        }
    }

    /// Sets options of the underlying lock: `election.with(|lock| lock.ttl(TTL))`. If the leader
    /// crashes, the next candidate takes over after one TTL.
    pub fn with(self, configure: impl FnOnce(Lock) -> Lock) -> Election {
        Election {
            lock: configure(self.lock).local_queue(false),
            ..self
        }
    }

    /// Waits until this client is the leader, which it remains until the last clone of the guard is
    /// released or dropped.
    ///
    /// # Errors
    /// Same as [`Lock::acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the candidate.
    pub async fn campaign(&self) -> Result<Guard, Error> {
        self.lock.acquire().await
    }

    /// Waits until this client is the leader, runs `work`, and then resigns. If leadership is lost
    /// first, `work` is dropped; call this again to campaign again. Give the tasks that `work`
    /// spawns the [`Guard::end_token`] of its term.
    ///
    /// # Errors
    /// The errors of [`Lock::acquire`], and [`ErrorKind::Lost`](crate::ErrorKind::Lost) if this
    /// client lost leadership or resigned before `work` completed.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and then resigns.
    pub async fn run<F: Future>(&self, work: impl FnOnce(Guard) -> F) -> Result<F::Output, Error> {
        let mut resigned = pin!(self.resigned.notified());
        // Registered now, so that no call of `resign` is missed.
        resigned.as_mut().enable();

        let leading = pin!(self.lead(work));
        match select(resigned, leading).await {
            Either::Left(_) => {
                Err(Error::lost("this candidate resigned").with_resource(self.lock.resource()))
            }
            Either::Right((output, _)) => output,
        }
    }

    async fn lead<F: Future>(&self, work: impl FnOnce(Guard) -> F) -> Result<F::Output, Error> {
        let term = self.campaign().await?;
        let output = term.run(work(term.clone())).await?;
        // After an error, the release continues in the background.
        let _ = term.release().await;
        Ok(output)
    }

    /// Cancels every [`Election::run`] of this election and its clones: a leader drops its work and
    /// releases the lock, and waiting candidates are withdrawn.
    pub fn resign(&self) {
        self.resigned.notify_waiters();
    }

    /// Returns the current leader, if there is one.
    ///
    /// # Errors
    /// Same as [`Client::inspect`](crate::Client::inspect).
    ///
    /// # Cancel safety
    /// This method is cancel safe: it only reads.
    pub async fn leader(&self) -> Result<Option<ClaimInfo>, Error> {
        let inspection = self
            .lock
            .session()
            .driver()
            .inspect(self.lock.resource())
            .await?;
        Ok(leader_of(&inspection).cloned())
    }

    /// Watches the current leader and each later one. The caller need not be a candidate.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), leasehold::Error> {
    /// # let client = leasehold::Client::connect("memory:").await?;
    /// let mut leaders = client.election("scheduler")?.changes();
    /// loop {
    ///     match leaders.next().await? {
    ///         Some(leader) => println!("{:?} leads now", leader.client_info()),
    ///         None => println!("there is no leader at present"),
    ///     }
    ///     # break;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn changes(&self) -> LeaderChanges {
        LeaderChanges {
            lock: self.lock.clone(),
            last_seen: None,
        }
    }
}

impl LeaderChanges {
    /// Returns the current leader on the first call, and waits for the next change on later calls.
    /// `None` means that there is no leader. Keeps waiting while the store is down. Leaders in
    /// quick succession may be skipped, but never the latest.
    ///
    /// On Redis, the leader's client info and token may become known slightly later. The same
    /// leader is then returned again, with those fields set.
    ///
    /// # Errors
    /// [`ErrorKind::Permission`](crate::ErrorKind::Permission), and
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) once the client was shut down.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Result<Option<ClaimInfo>, Error> {
        loop {
            let driver = self.lock.session().driver();
            let current = driver
                .watch(self.lock.resource(), self.last_seen.as_ref())
                .await?;

            let leader = leader_of(&current).cloned();
            let previous = self.last_seen.replace(current);
            if previous.is_none_or(|previous| leader_changed(leader_of(&previous), leader.as_ref()))
            {
                return Ok(leader);
            }
        }
    }
}

/// True for another leader, and for the same one if its client info or token has become known.
fn leader_changed(before: Option<&ClaimInfo>, after: Option<&ClaimInfo>) -> bool {
    let (Some(before), Some(after)) = (before, after) else {
        return before.is_some() != after.is_some();
    };

    before.claim != after.claim
        || (after.client_info().is_some() && before.client_info().is_none())
        || (after.token.is_some() && before.token.is_none())
}

/// Returns the holder, unless it is revoked or in cooldown.
fn leader_of(inspection: &Inspection) -> Option<&ClaimInfo> {
    let has_ended = |state: ClaimState| matches!(state, ClaimState::Cooldown | ClaimState::Revoked);
    inspection
        .holders
        .iter()
        .find(|holder| !has_ended(holder.state))
}

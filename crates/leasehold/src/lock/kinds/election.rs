//! The election: the holder of a lock leads, and all others can see which client that is.

use super::Lock;
use crate::engine::{ClaimInfo, ClaimState, Inspection};
use crate::error::Error;
use crate::lock::guard::Guard;
use futures_util::future::{Either, select};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::Notify;

/// One leader at a time among many clients, from [`Client::election`](crate::Client::election).
///
/// The leader is the holder of the mutex of the same name, so it has all guarantees of a [`Guard`].
/// Other clients see it by [`Election::leader`] and [`Election::changes`], with the label of its
/// client. Put the leader's address there, by [`ClientBuilder::label`](crate::ClientBuilder::label).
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
/// // Waits until this client leads. The work ends if the lead is lost, and the lead with the work.
/// election.run(|term: Guard| async move {
///     println!("leads, with token {}", term.token());
///     schedule().await;
/// }).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "an election does nothing until a candidate stands"]
pub struct Election {
    lock: Lock,
    /// Ends each [`Election::run`] of this election's clones.
    resigned: Arc<Notify>,
}

/// The changes of an election's leader, from [`Election::changes`].
#[derive(Clone, Debug)]
pub struct LeaderChanges {
    lock: Lock,
    seen: Option<Inspection>,
}

impl Election {
    pub(crate) fn new(lock: Lock) -> Election {
        // With a claim of its own for each term, a change of the leader is one in the store.
        Election { lock: lock.local_queue(false), resigned: Arc::default() }
    }

    /// Sets options of the lock behind it: `election.with(|lock| lock.ttl(TTL))`. After a crash of
    /// the leader, the next one leads after one TTL.
    pub fn with(self, change: impl FnOnce(Lock) -> Lock) -> Election {
        Election { lock: change(self.lock).local_queue(false), ..self }
    }

    /// Waits until this client leads. It does so until the last clone of the guard is released or
    /// dropped.
    ///
    /// # Errors
    /// Those of [`Lock::acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the candidate.
    pub async fn campaign(&self) -> Result<Guard, Error> {
        self.lock.acquire().await
    }

    /// Waits until this client leads, then runs `work`. The lead ends with `work`. If it is lost
    /// before, `work` is dropped; call this again to stand again.
    ///
    /// # Errors
    /// Those of [`Lock::acquire`], and [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the lead was
    /// lost or given up before `work` ended.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and then gives the lead up.
    pub async fn run<F: Future>(&self, work: impl FnOnce(Guard) -> F) -> Result<F::Output, Error> {
        let mut resigned = pin!(self.resigned.notified());
        // Registered now, so that no call of `resign` is missed.
        resigned.as_mut().enable();
        let led = pin!(self.lead(work));
        match select(resigned, led).await {
            Either::Left(_) => {
                Err(Error::lost("this candidate resigned").about(self.lock.resource()))
            }
            Either::Right((output, _)) => output,
        }
    }

    async fn lead<F: Future>(&self, work: impl FnOnce(Guard) -> F) -> Result<F::Output, Error> {
        let term = self.campaign().await?;
        let output = term.run(work(term.clone())).await?;
        // An error means that the release goes on in the background.
        let _ = term.release().await;
        Ok(output)
    }

    /// Ends every [`Election::run`] of this election and its clones: their work is dropped, the lead
    /// is given up, and candidates that still wait are withdrawn.
    pub fn resign(&self) {
        self.resigned.notify_waiters();
    }

    /// Returns the leader. `None` if there is none at present.
    ///
    /// # Errors
    /// Those of [`Client::inspect`](crate::Client::inspect).
    ///
    /// # Cancel safety
    /// Nothing is changed.
    pub async fn leader(&self) -> Result<Option<ClaimInfo>, Error> {
        let seen = self.lock.session().driver().inspect(self.lock.resource()).await?;
        Ok(leader_of(&seen).cloned())
    }

    /// Returns the leader now, and each later one, to clients that need not stand themselves.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), leasehold::Error> {
    /// # let client = leasehold::Client::connect("memory:").await?;
    /// let mut leaders = client.election("scheduler")?.changes();
    /// loop {
    ///     match leaders.next().await? {
    ///         Some(leader) => println!("{:?} leads now", leader.about),
    ///         None => println!("there is no leader at present"),
    ///     }
    ///     # break;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn changes(&self) -> LeaderChanges {
        LeaderChanges { lock: self.lock.clone(), seen: None }
    }
}

impl LeaderChanges {
    /// Returns the leader at the first call, and the next one at each later call; `None` while there
    /// is none. Waits while the store is down. Leaders that follow each other within moments may be
    /// skipped, never the last of them.
    ///
    /// On Redis the store may learn the leader's client and token a moment later. Then the same
    /// leader is returned again, with these.
    ///
    /// # Errors
    /// [`ErrorKind::Permission`](crate::ErrorKind::Permission), and
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) once the client was shut down.
    ///
    /// # Cancel safety
    /// Nothing is lost by dropping the future.
    pub async fn next(&mut self) -> Result<Option<ClaimInfo>, Error> {
        loop {
            let driver = self.lock.session().driver();
            let now = driver.watch(self.lock.resource(), self.seen.as_ref()).await?;
            let leader = leader_of(&now).cloned();
            let seen = self.seen.replace(now);
            if seen.is_none_or(|seen| is_news(leader_of(&seen), leader.as_ref())) {
                return Ok(leader);
            }
        }
    }
}

fn is_news(before: Option<&ClaimInfo>, now: Option<&ClaimInfo>) -> bool {
    let (Some(before), Some(now)) = (before, now) else { return before.is_some() != now.is_some() };
    before.claim != now.claim
        || (now.about.is_some() && before.about.is_none())
        || (now.token.is_some() && before.token.is_none())
}

/// The claim that leads, unless its leadership was revoked or is over.
fn leader_of(seen: &Inspection) -> Option<&ClaimInfo> {
    let is_over = |state: ClaimState| matches!(state, ClaimState::Cooldown | ClaimState::Revoked);
    seen.holders.iter().find(|holder| !is_over(holder.state))
}

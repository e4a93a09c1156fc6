//! Keeps taking witness locks, and checks that the store still has each before its lease ends.
//!
//! The short leases of the load expire during an outage, so they cannot show that the store came
//! back empty. A *witness* is a mutex with a fixed lease, which the supervisor holds. Most have a
//! long lease and are replaced in turn, so that one is always a recent write. Two are checked just
//! before their deadline, which finds early expiry.
//!
//! The supervisor's client restores the locks that it holds after a loss of data. So one witness is a
//! reservation and one a cooldown, which only the store can keep.

use super::history::{
    Cause, Disturbance, Hold, HoldEnding, HoldKind, LostWitness, WitnessHistory, WitnessKind,
};
use super::plan::{FIRST_WITNESS, Plan};
use crate::os;
use futures_util::future::try_join_all;
use leasehold::{
    ClaimId, ClaimState, Client, Error, ErrorKind, Guard, Inspection, Instant, Lock, Released,
    Renewal,
};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How often each witness with a long lease is checked and replaced.
const REPLACE_INTERVAL: Duration = Duration::from_secs(8);

/// The default TTL. It shows a clock that jumps in an outage which the shortest lease cannot span.
const MEDIUM_TTL: Duration = Duration::from_secs(30);

const FIRST_ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long an aborted run waits until its witnesses are removed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The witnesses of a run.
pub struct Witnesses {
    tasks: JoinSet<()>,
    is_stopped: watch::Sender<bool>,
    history: Rc<RefCell<WitnessHistory>>,
}

impl Witnesses {
    /// Takes the first witnesses, and keeps replacing them. Must run inside a `LocalSet`.
    ///
    /// # Errors
    /// The store does not grant them.
    pub async fn start(plan: &Plan, client: &Client) -> Result<Witnesses, Error> {
        let is_stopped = watch::Sender::new(false);
        let history = Rc::default();

        let mut slots = Vec::new();
        for index in 0..plan.load.witnesses {
            let number = FIRST_WITNESS + u64::from(index);
            let schedule = CheckSchedule::new(plan, index);
            let ttl = match schedule {
                CheckSchedule::BeforeExpiry { ttl } => ttl,
                CheckSchedule::InTurn { .. } => plan.witness_ttl,
            };
            let lock = client.mutex(plan.name(number))?;
            slots.push(WitnessSlot {
                client: client.clone(),
                lock: lock.ttl(ttl).renew(Renewal::Off).local_queue(false),
                ttl,
                kind: kind_of(plan, index),
                number,
                schedule,
                retry_delay: plan.delay_limit(),
                is_stopped: is_stopped.subscribe(),
                history: Rc::clone(&history),
            });
        }

        let first = try_join_all(slots.iter().map(WitnessSlot::take_first)).await?;
        let mut tasks = JoinSet::new();
        for (slot, witness) in slots.into_iter().zip(first) {
            tasks.spawn_local(slot.run(witness));
        }

        Ok(Witnesses {
            tasks,
            is_stopped,
            history,
        })
    }

    /// Starts the last check of each witness.
    pub fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    /// After [`Witnesses::stop`], waits until all are checked and released.
    pub async fn wait(&mut self) {
        while let Some(result) = self.tasks.join_next().await {
            result.expect("the task of a witness does not panic");
        }
    }

    /// Returns the results. Drops the remaining witnesses, of which the client releases only those
    /// that it holds.
    pub async fn into_history(mut self) -> WitnessHistory {
        self.stop();
        let _ = timeout(CLEANUP_TIMEOUT, self.wait()).await;
        self.tasks.shutdown().await;
        self.history.take()
    }
}

/// The first two witnesses have short leases. With a fallback, no lock can outlive its client.
fn kind_of(plan: &Plan, index: u32) -> WitnessKind {
    match index {
        _ if plan.store.fallback().is_some() => WitnessKind::Held,
        2 => WitnessKind::Reservation,
        3 => WitnessKind::Cooldown,
        _ => WitnessKind::Held,
    }
}

/// When the witnesses of one name are checked.
#[derive(Clone, Copy, Debug)]
enum CheckSchedule {
    /// When a tenth of the lease is left.
    BeforeExpiry { ttl: Duration },
    /// At a fixed offset in each interval, so that the names are still spread out after an outage.
    InTurn {
        interval: Duration,
        offset: Duration,
    },
}

impl CheckSchedule {
    fn new(plan: &Plan, index: u32) -> CheckSchedule {
        let expiring_ttls = [plan.load.ttl, MEDIUM_TTL.min(plan.witness_ttl)];
        if let Some(&ttl) = expiring_ttls.get(index as usize) {
            return CheckSchedule::BeforeExpiry { ttl };
        }

        let interval = REPLACE_INTERVAL.min(plan.witness_ttl / 4);
        let turns = plan.load.witnesses - expiring_ttls.len() as u32;
        let offset = interval / turns * index;
        CheckSchedule::InTurn { interval, offset }
    }

    fn next_check(self, deadline: Instant) -> Instant {
        match self {
            CheckSchedule::BeforeExpiry { ttl } => deadline.before(ttl / 10),
            CheckSchedule::InTurn { interval, offset } => {
                let shifted_ns = (os::now() + offset).as_nanos();
                let next_ns = shifted_ns.next_multiple_of(interval.as_nanos() as u64);
                Instant::from_nanos(next_ns).before(offset)
            }
        }
    }
}

/// One name, which has one witness after another. A new name would leave an object in a bucket.
struct WitnessSlot {
    client: Client,
    lock: Lock,
    ttl: Duration,
    kind: WitnessKind,
    number: u64,
    schedule: CheckSchedule,
    retry_delay: Duration,
    is_stopped: watch::Receiver<bool>,
    history: Rc<RefCell<WitnessHistory>>,
}

struct Witness {
    /// `None` for a reservation or a cooldown.
    guard: Option<Guard>,
    claim: ClaimId,
    token: u64,
    requested: Instant,
    granted: Instant,
    deadline: Instant,
}

impl WitnessSlot {
    async fn take_first(&self) -> Result<Witness, Error> {
        let witness = self.take(FIRST_ACQUIRE_TIMEOUT).await?;
        witness.ok_or_else(|| Error::unavailable("a free lock was not granted"))
    }

    /// Returns `None` if the lock stays busy for `limit`, which may be zero.
    async fn take(&self, limit: Duration) -> Result<Option<Witness>, Error> {
        let lock = match self.kind {
            WitnessKind::Cooldown => self.lock.clone().min_hold(self.ttl),
            _ => self.lock.clone(),
        };
        let requested = os::now();
        let guard = if limit.is_zero() {
            lock.try_acquire().await?
        } else {
            lock.acquire_timeout(limit).await?
        };
        let Some(guard) = guard else {
            return Ok(None);
        };

        let mut witness = Witness {
            guard: None,
            claim: guard.claim(),
            token: guard.token().as_u64(),
            requested,
            granted: os::now(),
            deadline: guard.deadline(),
        };
        match self.kind {
            WitnessKind::Held => witness.guard = Some(guard),
            WitnessKind::Reservation => witness.deadline = guard.detach().await?.deadline,
            WitnessKind::Cooldown => {
                if guard.release().await? != Released::Released {
                    return Err(Error::unavailable("the release started no cooldown"));
                }
            }
        }
        Ok(Some(witness))
    }

    async fn run(mut self, first: Witness) {
        let mut next = Some(first);
        while let Some(witness) = next {
            let delay = self.schedule.next_check(witness.deadline).since(os::now());
            let _ = timeout(delay, self.is_stopped.wait_for(|is_stopped| *is_stopped)).await;

            self.check(&witness).await;
            // If this fails, a later `clear` removes the claim.
            let _ = match witness.guard {
                Some(guard) => guard.release().await.map(drop),
                None => self.clear().await,
            };
            next = self.take_next().await;
        }

        self.retry(|| self.clear()).await;
    }

    async fn check(&self, witness: &Witness) {
        let is_kept = self.retry(|| self.is_kept(witness)).await;

        // The clock is read after the response, so the store has answered within the lease.
        let now = os::now();
        let mut history = self.history.borrow_mut();
        if is_kept {
            history.kept += 1;
        } else if now < witness.deadline {
            history.lost.push(LostWitness {
                kind: self.kind,
                hold: self.describe_loss(witness, now),
            });
        } else if matches!(self.schedule, CheckSchedule::InTurn { .. }) {
            history.expired += 1;
        }
    }

    async fn is_kept(&self, witness: &Witness) -> Result<bool, Error> {
        let found = self.client.inspect(self.lock.resource().as_str()).await?;
        let claim = Some(witness.claim);
        if found.holders.iter().any(|holder| holder.claim == claim) {
            return Ok(true);
        }
        if os::now() >= witness.deadline {
            return Ok(false);
        }

        // Only a second grant proves a loss. The read may have been stale, and a Redlock server
        // that has forgotten a lock does not vote until that has expired.
        self.release_holders(&found).await?;
        let Some(rival) = self.lock.try_acquire().await? else {
            return Ok(true);
        };
        drop(rival);
        Ok(false)
    }

    fn describe_loss(&self, witness: &Witness, noticed: Instant) -> Hold {
        Hold {
            pid: std::process::id(),
            lock: self.number,
            kind: HoldKind::Mutex,
            permits: 1,
            capacity: 1,
            token: witness.token,
            may_be_handed_off: false,
            requested_ns: witness.requested.as_nanos(),
            from_ns: witness.granted.as_nanos(),
            until_ns: noticed.as_nanos(),
            is_renewed: false,
            ending: HoldEnding::Dropped,
        }
    }

    /// Returns `None` once the run has stopped.
    async fn take_next(&self) -> Option<Witness> {
        while !*self.is_stopped.borrow() {
            let requested = os::now();
            match self.take(Duration::ZERO).await {
                Ok(Some(witness)) => return Some(witness),
                Ok(None) => {
                    self.retry(|| self.clear()).await;
                    sleep(self.retry_delay).await;
                }
                Err(_) => self.wait_after_failure(requested).await,
            }
        }
        None
    }

    /// Frees the name of a witness without a guard, or whose release has failed or was undone.
    async fn clear(&self) -> Result<(), Error> {
        let found = self.client.inspect(self.lock.resource().as_str()).await?;
        self.release_holders(&found).await
    }

    /// Releases by claim, because a force-release that arrives late would hit the next witness.
    async fn release_holders(&self, found: &Inspection) -> Result<(), Error> {
        for holder in &found.holders {
            let Some(claim) = holder.claim else {
                continue;
            };
            let hold = self.client.hold_of(&found.resource, claim);

            if holder.state != ClaimState::Cooldown {
                hold.release_abandoned(Duration::ZERO).await?;
            } else if let Err(error) = hold.revoke_now().await
                && error.kind() == ErrorKind::Unavailable
            {
                // Other errors last, as on a Redis without `PUBLISH`. The cooldown then runs out.
                return Err(error);
            }
        }
        Ok(())
    }

    async fn retry<T, F: Future<Output = Result<T, Error>>>(&self, request: impl Fn() -> F) -> T {
        loop {
            let requested = os::now();
            match request().await {
                Ok(response) => return response,
                Err(_) => self.wait_after_failure(requested).await,
            }
        }
    }

    /// Counts the time until the next attempt as an outage. Unlike a worker, a slot stays with one
    /// name, so it also measures the outage of a single shard.
    async fn wait_after_failure(&self, requested: Instant) {
        sleep(self.retry_delay).await;

        self.history.borrow_mut().outages.push(Disturbance {
            cause: Cause::Store,
            pid: std::process::id(),
            from_ns: requested.as_nanos(),
            until_ns: os::now().as_nanos(),
        });
    }
}

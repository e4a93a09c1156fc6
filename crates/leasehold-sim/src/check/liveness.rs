//! Checks a finished run for lost locks, slow recovery and cost, wherever the store was healthy.

use super::{Promise, Violation};
use crate::history::{AcquireAnswer, Attempt, History};
use crate::scene::{FaultKind, Job, LockKind, Scene, StoreKind};
use leasehold::LostWhy;
use std::ops::Range;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Longer than any scene.
const NEVER: Duration = Duration::from_secs(1_000_000);

/// A message may arrive this long after the end of its fault.
const AFTERMATH: Duration = Duration::from_secs(25);

/// A store is healthy only if this many round trips fit into a heartbeat interval.
const ROUND_TRIPS_PER_HEARTBEAT: u32 = 12;

/// On object storage and Kubernetes, further waiters poll outside the queue.
const LONGEST_HTTP_QUEUE: usize = 32;

/// The promises that the run has broken.
pub(crate) fn check(scene: &Scene, history: &History) -> Vec<Violation> {
    if !is_fast_enough(scene) {
        return Vec::new();
    }
    let run = Checker { scene, history, heartbeat: heartbeats(scene).min().unwrap_or(NEVER) };
    let mut violations = Vec::new();
    for (index, attempt) in history.attempts.iter().enumerate() {
        let checks = [
            (Promise::HolderKeepsLock, run.lost_lock(attempt)),
            (Promise::LockIsFreeInTime, run.refused_free_lock(attempt)),
            (Promise::LockIsFreeInTime, run.waited_for_free_lock(attempt)),
            (Promise::AcquireSucceeds, run.failed(attempt)),
            (Promise::WaiterIsServed, run.never_finished(attempt)),
            (Promise::Cost, run.sent_too_much(attempt)),
        ];
        violations.extend(checks.into_iter().filter_map(|(promise, found)| {
            found.map(|(at, what)| Violation { promise, at, details: format!("#{index} {what}") })
        }));
    }
    violations
}

/// False if the store is too slow for a TTL of the scene. Then only safety is promised.
pub(crate) fn is_fast_enough(scene: &Scene) -> bool {
    heartbeats(scene).all(|heartbeat| scene.round_trip * ROUND_TRIPS_PER_HEARTBEAT <= heartbeat)
}

fn heartbeats(scene: &Scene) -> impl Iterator<Item = Duration> {
    scene.jobs.iter().map(|job| scene.store.heartbeat(job.options.ttl))
}

/// When a promise was broken, and how.
type Breach = Option<(Duration, String)>;

struct Checker<'a> {
    scene: &'a Scene,
    history: &'a History,
    /// The shortest of the scene.
    heartbeat: Duration,
}

impl Checker<'_> {
    fn lost_lock(&self, attempt: &Attempt) -> Breach {
        let (at, why) = attempt.lost.filter(|(_, why)| *why != LostWhy::Ended)?;
        let span = at.saturating_sub(attempt.job.options.ttl)..at;
        // On these stores, the first request of a waiter writes without a look at the queue.
        let appends = !self.scene.store.is_http();
        let arrivals =
            self.rivals(attempt).filter(|it| it.began.is_some_and(|at| span.contains(&at)));
        let is_flooded = appends
            && self.scene.round_trip * arrivals.count() as u32 > attempt.job.options.ttl / 2;
        (self.is_healthy(attempt.job.host, &span) && !is_flooded)
            .then(|| (at, format!("lost its lock: {why:?}")))
    }

    fn failed(&self, attempt: &Attempt) -> Breach {
        let Some((at, AcquireAnswer::Failed(error))) = &attempt.answer else { return None };
        // A timeout may expire before the store can answer; that of a non-blocking acquire is one
        // heartbeat, in which it may lose many races. A set fails with a fixed lease.
        let races = self.scene.round_trip * 8 * self.scene.jobs.len() as u32;
        let is_hurried = attempt.job.timeout.is_some_and(|it| {
            if it.is_zero() { self.heartbeat < races } else { it < self.heartbeat.max(races) }
        });
        // The second lock of a set gets what the wait for the first one has left of the timeout.
        let (began, needed) = (attempt.began?, self.heartbeat.max(races));
        let is_late = attempt.job.timeout.is_some_and(|timeout| {
            let last_moments = (began + timeout).saturating_sub(needed)..began + timeout;
            let mut ends = self.rivals(attempt).map(|it| self.end_of(it, Some(began)));
            ends.any(|end| last_moments.contains(&end.saturating_sub(self.slack())))
        });
        let is_set = attempt.job.kind == LockKind::Set;
        let is_expected = is_hurried || is_set && (is_late || !attempt.job.options.renews);
        let is_healthy = self.is_healthy(attempt.job.host, &(began..*at));
        (is_healthy && !is_expected).then(|| (*at, format!("failed: {error}")))
    }

    fn never_finished(&self, attempt: &Attempt) -> Breach {
        let is_stuck = attempt.finished.is_none() && self.crash(attempt).is_none();
        is_stuck.then(|| (self.history.end, "never finished".to_owned()))
    }

    /// "Busy" needs a reason: another claim, or what is left of one.
    fn refused_free_lock(&self, attempt: &Attempt) -> Breach {
        let Some((at, AcquireAnswer::Busy)) = attempt.answer else { return None };
        let span = attempt.began?..at;
        let claims = self.rivals(attempt).filter_map(|it| Some(it.began?..self.end_of(it, None)));
        let is_explained = claims.chain(self.recoveries()).any(|other| overlap(&other, &span));
        (!is_explained).then(|| (at, "was refused a lock that should be free".to_owned()))
    }

    /// While a job waits, the lock is never without a holder for longer than a hand-off takes.
    fn waited_for_free_lock(&self, attempt: &Attempt) -> Breach {
        let wait = self.wait(attempt)?;
        let is_other_name = |it: &Attempt| it.job.kind == LockKind::Set;
        let holds = self.rivals(attempt).filter_map(|rival| {
            // A set holds its first lock while it waits, and a dead waiter may have been granted.
            let unseen = rival.began.filter(|_| is_other_name(rival)).or(self.crash(rival));
            let from = rival.granted().into_iter().chain(unseen).min()?;
            rival.began.map(|_| from..self.end_of(rival, Some(wait.start)))
        });
        // A waiter that polls may be granted the lock, and give up before its next look. A second
        // hand-off begins then.
        let withdrawals = self.rivals(attempt).filter_map(|rival| match rival.answer {
            Some((at, AcquireAnswer::Busy))
                if self.scene.store.is_http() && rival.job.timeout != Some(Duration::ZERO) =>
            {
                Some(at..at)
            }
            _ => None,
        });
        let mut excused: Vec<_> = holds.chain(withdrawals).chain(self.recoveries()).collect();
        excused.push(wait.end..NEVER);
        excused.sort_by_key(|span| span.start);
        let mut free_since = wait.start;
        for span in excused.into_iter().filter(|span| span.start <= wait.end) {
            let idle = span.start.saturating_sub(free_since);
            if idle > self.longest_hand_off() && !is_other_name(attempt) {
                return Some((
                    span.start,
                    format!("waited {idle:.1?} for a lock that should be free"),
                ));
            }
            free_since = free_since.max(span.end);
        }
        None
    }

    /// The cost of a waiter, as `docs/reference/guarantees.md` states it.
    fn sent_too_much(&self, attempt: &Attempt) -> Breach {
        let (wait, host) = (self.wait(attempt)?, attempt.job.host);
        let is_active = |it: &&Attempt| {
            overlap(&(it.job.at..it.finished.map_or(NEVER, |at| at + self.slack())), &wait)
        };
        let active: Vec<_> = self.history.attempts.iter().filter(is_active).collect();
        let is_alone_on_host = active.iter().filter(|it| it.job.host == host).count() == 1;
        let is_disturbed = self.recoveries().any(|fault| overlap(&fault, &wait));
        let ends = active.iter().filter(|it| it.finished.is_none_or(|at| at <= wait.end)).count();
        let seconds = (wait.end - wait.start).as_secs_f64();
        let polls = match self.scene.store {
            StoreKind::Bucket | StoreKind::BucketWithoutTimes => seconds / 2.0,
            _ => 0.0,
        };
        let most = 4.0 * seconds / self.heartbeat.as_secs_f64() + polls + 10.0 * (ends + 3) as f64;
        (is_alone_on_host && !is_disturbed && attempt.requests as f64 > most).then(|| {
            (
                wait.end,
                format!("sent {} requests in {seconds:.0} s, not {most:.0}", attempt.requests),
            )
        })
    }

    fn crash(&self, attempt: &Attempt) -> Option<Duration> {
        // The release of a dropped guard or a withdrawn claim goes on in the background.
        let is_cut_short =
            |crash: &Duration| attempt.finished.is_none_or(|at| *crash < at + self.heartbeat);
        self.history.crashes[attempt.job.host].filter(is_cut_short)
    }

    fn wait(&self, attempt: &Attempt) -> Option<Range<Duration>> {
        let answered = attempt.answer.as_ref().map(|(at, _)| *at);
        Some(attempt.began?..answered.or(self.crash(attempt)).unwrap_or(self.history.end))
    }

    fn rivals<'a>(&'a self, attempt: &'a Attempt) -> impl Iterator<Item = &'a Attempt> {
        let others = self.history.attempts.iter().filter(move |it| !std::ptr::eq(*it, attempt));
        others.filter(|other| other.job.meets(&attempt.job))
    }

    /// When a claim no longer blocks a client that has waited since `watched`, or a newcomer.
    fn end_of(&self, attempt: &Attempt, watched: Option<Duration>) -> Duration {
        let options = attempt.job.options;
        let (last_sign, left) = match (self.crash(attempt), attempt.finished) {
            (Some(crash), _) => (crash, lease(&attempt.job)),
            (None, Some(at)) if attempt.lost.is_some() => {
                (at, options.lock_delay.max(options.min_hold))
            }
            (None, Some(at)) => {
                (at, attempt.granted().map_or(Duration::ZERO, |_| options.min_hold))
            }
            (None, None) => return NEVER,
        };
        let for_newcomer = last_sign + self.recovery(left);
        let for_waiter = watched
            .map_or(NEVER, |since| since.max(last_sign + self.blind_spot()) + left.mul_f64(1.01));
        // A waiter learns of a holder that came after its last request only at its next heartbeat.
        let came = attempt.granted().or(self.crash(attempt));
        let is_unseen = |came: &Duration| {
            self.crash(attempt).is_some() && watched.is_some_and(|since| since < *came)
        };
        let heartbeat = heartbeats(self.scene).max().unwrap_or_default().mul_f64(1.1);
        let seen = came.filter(is_unseen).map_or(Duration::ZERO, |came| came + heartbeat);
        for_newcomer.min(for_waiter).max(seen) + self.slack()
    }

    /// Without a clock in the store, a waiter counts a lease from its next look after the renewal.
    fn blind_spot(&self) -> Duration {
        match self.scene.store {
            StoreKind::Database | StoreKind::Fallback => Duration::ZERO,
            _ => heartbeats(self.scene).max().unwrap_or_default().mul_f64(1.1),
        }
    }

    /// How long a lease of this length blocks non-blocking acquires after its last renewal.
    fn recovery(&self, lease: Duration) -> Duration {
        let lags = self.scene.hosts.iter().map(|host| host.gateway_offset_s.min(0).unsigned_abs());
        let lag = Duration::from_secs(lags.max().unwrap_or(0));
        match self.scene.store {
            _ if lease.is_zero() => lease,
            StoreKind::Database | StoreKind::Fallback => lease.mul_f64(1.01),
            StoreKind::Etcd => lease * 3 + SECOND * 10,
            StoreKind::BucketWithoutTimes => NEVER,
            _ => lease.mul_f64(1.01) + SECOND * 3 + lag,
        }
    }

    /// The time for the requests of one operation, with new connections and conflicts.
    fn slack(&self) -> Duration {
        self.scene.round_trip * ROUND_TRIPS_PER_HEARTBEAT + SECOND / 10
    }

    /// Waiters outside of a full queue look once per heartbeat; those in it every 2 s at least.
    fn longest_hand_off(&self) -> Duration {
        let is_slow = self.scene.round_trip * self.scene.jobs.len() as u32 * 16 > self.heartbeat;
        let is_crowded =
            is_slow || self.scene.store.is_http() && self.scene.hosts.len() > LONGEST_HTTP_QUEUE;
        let outside = heartbeats(self.scene).max().filter(|_| is_crowded).unwrap_or_default() * 4;
        let poll = if self.scene.store.is_http() { SECOND * 2 } else { Duration::ZERO };
        outside + poll + self.slack()
    }

    /// The faults, each with the time until a claim that it has left behind expires.
    fn recoveries(&self) -> impl Iterator<Item = Range<Duration>> {
        let longest = self.scene.jobs.iter().map(lease).max().unwrap_or_default();
        let recovery = self.aftermath() + self.recovery(longest);
        let faults = self.scene.faults.iter().filter(|fault| fault.kind != FaultKind::Crash);
        faults.map(move |fault| fault.from..fault.until + recovery)
    }

    fn is_healthy(&self, host: usize, span: &Range<Duration>) -> bool {
        // One host's trouble may move the locks of all to the other store of a fallback.
        let is_shared = self.scene.store == StoreKind::Fallback;
        let mut faults = self.scene.faults.iter().filter(|fault| is_shared || fault.affects(host));
        !faults.any(|fault| overlap(&(fault.from..fault.until + self.aftermath()), span))
    }

    fn aftermath(&self) -> Duration {
        // Locks move back to the first store some minutes later.
        if self.scene.store == StoreKind::Fallback { NEVER } else { AFTERMATH }
    }
}

/// The longest time for which one request of a job can block others.
fn lease(job: &Job) -> Duration {
    (job.options.ttl + job.options.lock_delay).max(job.options.min_hold)
}

fn overlap(one: &Range<Duration>, other: &Range<Duration>) -> bool {
    one.start <= other.end && other.start <= one.end
}

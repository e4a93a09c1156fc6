//! The jobs that wait for the database's thread, and the order in which it takes them.
//!
//! Jobs run in submission order, with three exceptions that never reorder the requests of one claim.
//! Queued requests share a transaction, grouped by lock. Renewals go before the jobs that arrive
//! with them. And the heartbeats of waiters are admitted a few at a time, so that no number of them
//! delays a renewal or a release.
//!
//! A *heartbeat* is a claim's repeated request, which keeps its place in a lock's queue. It waits
//! outside the order of jobs until it is *admitted* to it.

use super::worker::{Job, timeout_error};
use crate::engine::{EventSender, Operation, Request};
use crate::error::Error;
use crate::runtime::Runtime;
use leasehold_core::{ClaimId, Instant};
use rustc_hash::{FxHashMap, FxHashSet};
use std::collections::VecDeque;
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// How many jobs are searched for requests that can share a transaction.
const MAX_BATCH_SIZE: usize = 128;

/// How many heartbeats are admitted at a time.
const HEARTBEAT_BATCH_SIZE: usize = 32;

#[derive(Debug)]
pub(super) struct JobQueue {
    runtime: Runtime,
    events: EventSender,
    jobs: Receiver<Job>,
    /// The jobs that run next, in order. A job is *admitted* when it moves here.
    admitted: VecDeque<Job>,
    /// Heartbeats that were not admitted yet.
    heartbeats: FxHashMap<ClaimId, Request>,
    /// The claims in `heartbeats`, oldest first. May include some that were admitted early.
    heartbeat_order: VecDeque<ClaimId>,
}

impl JobQueue {
    pub(super) fn new(runtime: Runtime, events: EventSender, jobs: Receiver<Job>) -> JobQueue {
        let (admitted, heartbeats, heartbeat_order) = Default::default();
        JobQueue {
            runtime,
            events,
            jobs,
            admitted,
            heartbeats,
            heartbeat_order,
        }
    }

    /// Waits for the next job whose deadline has not passed. `None` once the engine is dropped.
    pub(super) fn next(&mut self) -> Option<Job> {
        loop {
            if self.admitted.is_empty() {
                if self.heartbeat_order.is_empty() {
                    self.add(self.jobs.recv().ok()?);
                }
                self.admit_new();
                self.move_renewals_first();
            }

            match self.admitted.pop_front() {
                Some(job) if job.deadline() <= self.runtime.now() => {
                    job.reject(timeout_error(), &self.events)
                }
                Some(job) => return Some(job),
                None => {}
            }
        }
    }

    /// Returns `first` and the requests that share its transaction, grouped by lock. None of them
    /// overtakes a read, a resize or a close.
    pub(super) fn take_batch(&mut self, first: Request) -> Vec<Vec<Request>> {
        let now = self.runtime.now();
        let mut locks = vec![vec![first]];
        let mut deferred = Vec::new();

        for _ in 0..MAX_BATCH_SIZE {
            match self.admitted.pop_front() {
                Some(job) if job.deadline() <= now => job.reject(timeout_error(), &self.events),
                Some(Job::Request(request)) => {
                    match locks
                        .iter_mut()
                        .find(|lock| lock[0].resource == request.resource)
                    {
                        Some(lock) if delays_hand_off(lock, &request) => {
                            deferred.push(Job::Request(request));
                            break;
                        }
                        Some(lock) => lock.push(request),
                        None => locks.push(vec![request]),
                    }
                }

                // This job needs no transaction, so it does not end the batch.
                Some(job @ Job::Forget(_)) => deferred.push(job),
                barrier => {
                    deferred.extend(barrier);
                    break;
                }
            }
        }

        self.requeue(deferred);
        locks
    }

    /// Puts jobs at the front of the queue.
    pub(super) fn requeue(&mut self, jobs: Vec<Job>) {
        jobs.into_iter()
            .rev()
            .for_each(|job| self.admitted.push_front(job));
    }

    pub(super) fn into_remaining(mut self) -> VecDeque<Job> {
        self.admit_new();
        self.admit_heartbeats(usize::MAX);
        self.admitted
    }

    /// Sleeps briefly while another process has the database locked, and rejects expired jobs
    /// meanwhile. Fails once `deadline` has passed.
    // The pause of 50 to 500 µs is random, so that no client is always just too late. After eight
    // tries it is at most 150 µs, which favours the clients that have waited longest.
    pub(super) fn back_off(&mut self, deadline: Instant, tries: &mut u64) -> Result<(), Error> {
        let now = self.runtime.now();
        if now >= deadline {
            return Err(timeout_error());
        }

        // New jobs are admitted only at every 16th try. Each admission also lets in a batch of
        // heartbeats, which would otherwise pile up ahead of renewals during a short wait.
        if tries.is_multiple_of(16) && *tries > 0 {
            self.admit_new();
            self.reject_expired(now);
        }

        let max_jitter = if *tries < 8 { 450 } else { 100 };
        *tries += 1;
        Runtime::pause(Duration::from_micros(
            50 + self.runtime.random() % max_jitter,
        ));
        Ok(())
    }

    fn reject_expired(&mut self, now: Instant) {
        if self.admitted.iter().any(|job| job.deadline() <= now) {
            let (expired, admitted): (VecDeque<Job>, VecDeque<Job>) = self
                .admitted
                .drain(..)
                .partition(|job| job.deadline() <= now);
            self.admitted = admitted;
            expired
                .into_iter()
                .for_each(|job| job.reject(timeout_error(), &self.events));
        }
    }

    /// Admits all new jobs except heartbeats, and then the oldest heartbeats.
    fn admit_new(&mut self) {
        while let Ok(job) = self.jobs.try_recv() {
            self.add(job);
        }
        self.admit_heartbeats(HEARTBEAT_BATCH_SIZE);
    }

    /// Moves each renewal to the front, unless an earlier request of its claim is waiting.
    fn move_renewals_first(&mut self) {
        if self.admitted.len() < 2 {
            return;
        }

        let mut claims_seen = FxHashSet::default();
        let may_overtake = |job: &Job| {
            let Job::Request(request) = job else {
                return false;
            };
            let is_first = claims_seen.insert(request.claim);
            is_first && matches!(request.operation, Operation::Renew { .. })
        };

        let (mut renewals, mut others): (VecDeque<Job>, VecDeque<Job>) =
            self.admitted.drain(..).partition(may_overtake);
        renewals.append(&mut others);
        self.admitted = renewals;
    }

    fn add(&mut self, job: Job) {
        // A pending heartbeat of the same claim is admitted first, so that the requests of one
        // claim keep their order.
        match &job {
            Job::Request(Request { claim, .. }) | Job::Forget(claim) => {
                self.admit_heartbeat(*claim)
            }
            Job::Close(_) => self.admit_heartbeats(usize::MAX),
            Job::Resize(..) | Job::Inspect(..) | Job::List(..) => {}
        }

        match job {
            Job::Request(request) if matches!(request.operation, Operation::Claim(options) if !options.first) =>
            {
                self.heartbeat_order.push_back(request.claim);
                self.heartbeats.insert(request.claim, request);
            }
            job => self.admitted.push_back(job),
        }
    }

    fn admit_heartbeats(&mut self, max: usize) {
        for _ in 0..max {
            let Some(claim) = self.heartbeat_order.pop_front() else {
                return;
            };
            self.admit_heartbeat(claim);
        }
    }

    fn admit_heartbeat(&mut self, claim: ClaimId) {
        self.admitted
            .extend(self.heartbeats.remove(&claim).map(Job::Request));
    }
}

/// True if `next` is a new claim that follows a release. The next holder is only notified after the
/// commit, and should not wait for the insertion of a waiter.
fn delays_hand_off(batched: &[Request], next: &Request) -> bool {
    matches!(next.operation, Operation::Claim(options) if options.first)
        && batched
            .iter()
            .any(|request| matches!(request.operation, Operation::Release(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::{ClaimOptions, LeaseTerms, ReleaseMode, ReqNo, ResourceName};

    /// Submits requests for one lock, each with the serial number of its claim. Returns the order
    /// in which they are taken.
    fn order_of(requests: Vec<(u64, Operation)>) -> Vec<(u64, Operation)> {
        let (sender, jobs) = std::sync::mpsc::channel();
        let runtime = Runtime::with_thread("queue").unwrap();
        let mut queue = JobQueue::new(runtime, EventSender::new(drop), jobs);
        let second = Duration::from_secs(1);
        let terms = LeaseTerms {
            ttl: second,
            lock_delay: second,
            entry_ttl: second,
            heartbeat_interval: second,
        };

        for (serial, operation) in requests {
            let name = ResourceName::new("a").unwrap();
            let request = Request::new(name, ClaimId::new(1, serial), terms, operation);
            sender.send(Job::Request(request)).unwrap();
        }
        drop(sender);

        std::iter::from_fn(|| match queue.next()? {
            Job::Request(request) => Some((request.claim.serial(), request.operation)),
            _ => None,
        })
        .collect()
    }

    #[test]
    fn renewal_overtakes_only_requests_of_other_claims() {
        let claim = Operation::Claim(ClaimOptions {
            no: ReqNo(1),
            first: true,
            wait: true,
            spare: 0,
        });
        let renewal = Operation::Renew {
            detached: false,
            tokens: 0,
        };

        let order = order_of(vec![(1, claim), (2, claim), (2, renewal), (3, renewal)]);

        assert_eq!(order, [(3, renewal), (1, claim), (2, claim), (2, renewal)]);
    }

    #[test]
    fn release_overtakes_only_heartbeats_of_other_claims() {
        let heartbeat = Operation::Claim(ClaimOptions {
            no: ReqNo(2),
            first: false,
            wait: true,
            spare: 0,
        });
        let release = Operation::Release(ReleaseMode::Own {
            keep: Duration::ZERO,
        });
        let heartbeats = (0..1000).map(|serial| (serial, heartbeat));

        let order = order_of(heartbeats.chain([(900, release)]).collect());

        assert_eq!(
            order[..3],
            [(900, heartbeat), (900, release), (0, heartbeat)]
        );
        assert!(order.len() == 1001 && order[2..].is_sorted_by_key(|(serial, _)| *serial));
    }
}

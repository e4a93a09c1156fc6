//! Asks several hosts at once, and lets no slow name keep a client from the other hosts.
//!
//! The lookup of a dead host's name can take 20 s. A live host that has failed, such as a standby
//! before its promotion, must be tried again in that time, or holders would lose their locks.

use crate::error::{Error, ErrorKind};
use crate::runtime::Runtime;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::FuturesUnordered;
use leasehold_core::Instant;
use std::time::Duration;

/// The minimum and maximum delay between two attempts to connect.
pub(crate) const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

/// The growing delay before failed hosts are tried again.
pub(crate) struct RetryDelay {
    current: Duration,
    limit: Duration,
    max: Duration,
}

impl RetryDelay {
    pub(crate) fn up_to(max: Duration) -> RetryDelay {
        RetryDelay {
            current: RETRY_DELAYS[0],
            limit: RETRY_DELAYS[0],
            max,
        }
    }

    pub(crate) fn current(&self) -> Duration {
        self.current
    }

    /// Doubles the delay, with jitter, so that clients do not retry in lockstep.
    pub(crate) fn grow(&mut self, runtime: &Runtime) {
        self.limit = (self.limit * 2).min(self.max);
        let percent = 50 + (runtime.random() % 50) as u32;
        self.current = self.limit * percent / 100;
    }
}

/// Concurrent attempts on the hosts of one store. Must run on the driver's thread.
///
/// Each attempt needs a timeout of its own, since the timer for the retries counts as progress for
/// a [`with_stall_timeout`](super::dial::with_stall_timeout) around all of them.
pub(crate) struct HostAttempts<'a, T> {
    runtime: &'a Runtime,
    hosts: Vec<Host<'a>>,
    attempt: Box<dyn Fn(usize) -> Attempt<'a, T> + Send + Sync + 'a>,
    running: FuturesUnordered<BoxFuture<'a, Outcome<T>>>,
    delay: RetryDelay,
}

type Attempt<'a, T> = BoxFuture<'a, Result<T, Error>>;

struct Host<'a> {
    name: &'a str,
    is_running: bool,
    has_outcome: bool,
    /// Such a host is not tried again, since many failed logins may lock the account.
    has_rejected_login: bool,
}

/// The end of one attempt.
pub(crate) struct Outcome<T> {
    pub(crate) host_index: usize,
    pub(crate) started_at: Instant,
    pub(crate) result: Result<T, Error>,
}

impl<'a, T: 'a> HostAttempts<'a, T> {
    /// Calls `attempt` with the index of each name. `max_delay` limits the delay before a retry.
    pub(crate) fn start(
        runtime: &'a Runtime,
        names: impl Iterator<Item = &'a str>,
        max_delay: Duration,
        attempt: impl Fn(usize) -> Attempt<'a, T> + Send + Sync + 'a,
    ) -> HostAttempts<'a, T> {
        let to_host = |name| Host {
            name,
            is_running: false,
            has_outcome: false,
            has_rejected_login: false,
        };
        let mut attempts = HostAttempts {
            runtime,
            hosts: names.map(to_host).collect(),
            attempt: Box::new(attempt),
            running: FuturesUnordered::new(),
            delay: RetryDelay::up_to(max_delay),
        };

        attempts.start_idle_hosts();
        attempts
    }

    /// Returns the next outcome, or `None` once each host has had one. While only lookups are
    /// pending, the other hosts are tried again.
    pub(crate) async fn next(&mut self) -> Option<Outcome<T>> {
        while self.hosts.iter().any(|host| !host.has_outcome) {
            if self.hosts.iter().all(|host| host.is_running) {
                return self.next_without_retry().await;
            }

            let delay = self.delay.current();
            if let Some(outcome) = Runtime::timeout(delay, self.next_without_retry()).await {
                return outcome;
            }

            // The hosts start together, as in a new attempt. Otherwise a new connection to an old
            // primary could overtake one to the new primary that a partition has stalled.
            if self.waits_only_for_lookups() {
                self.start_idle_hosts();
                self.delay.grow(self.runtime);
            }
        }

        None
    }

    /// Returns the next outcome of the running attempts, or `None` if there are none.
    pub(crate) async fn next_without_retry(&mut self) -> Option<Outcome<T>> {
        let outcome = self.running.next().await?;
        let host = &mut self.hosts[outcome.host_index];
        host.is_running = false;
        host.has_outcome = true;
        host.has_rejected_login =
            matches!(&outcome.result, Err(error) if error.kind() == ErrorKind::Permission);
        Some(outcome)
    }

    fn waits_only_for_lookups(&self) -> bool {
        let mut running = self.hosts.iter().filter(|host| host.is_running);
        running.all(|host| self.runtime.lookups().is_pending(host.name))
    }

    fn start_idle_hosts(&mut self) {
        let started_at = self.runtime.now();
        for (host_index, host) in self.hosts.iter_mut().enumerate() {
            if host.is_running || host.has_rejected_login {
                continue;
            }

            host.is_running = true;
            let outcome = (self.attempt)(host_index).map(move |result| Outcome {
                host_index,
                started_at,
                result,
            });
            self.running.push(outcome.boxed());
        }
    }
}

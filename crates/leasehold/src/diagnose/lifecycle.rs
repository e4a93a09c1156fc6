//! Tests the full lifecycle of a temporary mutex and semaphore, with two clients.
//!
//! One client acquires the lock and the other queues behind it. The lock is then renewed, handed
//! off, force-released, acquired again and released. `TestLock::step` names the step in progress,
//! so that the finding can say where the test failed.

use super::{clean_up, connect, unique_name};
use crate::client::Client;
use crate::engine::ClaimState;
use crate::error::{Error, ErrorKind};
use crate::finding::{Finding, Severity};
use crate::lock::guard::Guard;
use crate::lock::kinds::Lock;
use crate::outcome::Released;
use crate::runtime::{self, Runtime};
use crate::url::Url;
use futures_util::future::{Either, select};
use leasehold_core::{HoldPolicy, Token};
use std::pin::pin;
use std::time::Duration;

/// Short enough that everything expires within 30 s if this process is killed.
const MAX_TTL: Duration = Duration::from_secs(12);

/// A waiter that gets no notification finds its grant at its next heartbeat. This is longer than
/// [`NOTIFY_TIMEOUT`], so that the test does not mistake that heartbeat for a notification.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);

/// How long after the release a waiter may learn of its grant.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a waiter waits. Object storage may take a second for each write.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(20);

const MUTEX: &str = "lock.mutex";
const SEMAPHORE: &str = "lock.semaphore";

/// The step at which a lock has failed.
pub(super) struct FailedStep {
    /// The check, which names the kind of lock.
    id: &'static str,
    step: &'static str,
    pub(super) error: Error,
}

/// Returns the findings about locks that work.
///
/// # Errors
/// The first step that has failed.
pub(super) async fn run_checks(url: &Url, runtime: &Runtime) -> Result<Vec<Finding>, FailedStep> {
    let first = connect(url).await.map_err(FailedStep::at_connect)?;
    let second = match connect(url).await {
        Ok(second) => second,
        Err(error) => {
            first.shutdown().await;
            return Err(FailedStep::at_connect(error));
        }
    };

    let capabilities = first.capabilities();
    let name = unique_name();
    let ttl = test_ttl(url);

    let result = async {
        let mut findings = Vec::new();
        for id in [MUTEX]
            .into_iter()
            .chain(capabilities.permits.then_some(SEMAPHORE))
        {
            let clients = [&first, &second];
            let mut lock = TestLock {
                id,
                name: &name,
                ttl,
                clients,
                runtime,
                step: "acquire",
                token: None,
            };

            let notified_after = lock.run().await;
            let failed = |error| FailedStep {
                id,
                step: lock.step,
                error,
            };
            findings.push(report_success(
                id,
                url,
                notified_after.map_err(failed)?,
                capabilities.push,
            ));
        }
        Ok(findings)
    };

    let result = result.await;
    second.shutdown().await;
    // Ignore an error: `check_latency` cleans up too, and reports a missing privilege.
    let _ = clean_up(first, &name).await;
    result
}

/// Returns the TTL of a test lock, within the limit of the store at `url`.
pub(super) fn test_ttl(url: &Url) -> Duration {
    match url.scheme() {
        #[cfg(feature = "redis")]
        crate::url::Scheme::Redlock => crate::engines::redis::redlock::diagnose::max_ttl(url)
            .map_or(MAX_TTL, |limit| limit.min(MAX_TTL)),
        _ => MAX_TTL,
    }
}

/// The lifecycle test of one lock.
struct TestLock<'a> {
    id: &'static str,
    name: &'a str,
    ttl: Duration,
    clients: [&'a Client; 2],
    runtime: &'a Runtime,
    /// The step in progress.
    step: &'static str,
    /// The token of the last grant.
    token: Option<Token>,
}

impl TestLock<'_> {
    /// Runs all steps, and returns the time from the release until the waiter had the lock.
    async fn run(&mut self) -> Result<Duration, Error> {
        let first = self.lock(0)?;
        let second = self.lock(1)?;
        let holder = self.check_grant(first.try_acquire().await?)?;

        self.step = "queue";
        let mut waiter = pin!(second.acquire_timeout(WAIT_TIMEOUT));
        match select(waiter.as_mut(), pin!(self.wait_until_queued())).await {
            Either::Right((queued, _)) => queued?,
            Either::Left((acquired, _)) => {
                require(
                    acquired?.is_none(),
                    "a second client got the lock while it was held",
                )?;
                require(false, "the waiter never appeared in the queue")?;
            }
        }

        self.step = "renew";
        // Renew by claim id. The guard's background renewal would come later, and would not return
        // the store's error.
        let renewed = self.clients[1]
            .detached_hold(self.name, holder.claim())?
            .renew(self.ttl)
            .await?;
        require(renewed.is_some(), "the store has lost the lease")?;

        self.step = "release";
        release(holder).await?;

        self.step = "hand off";
        let released_at = runtime::boottime();
        let holder = self.check_grant(waiter.await?)?;
        let notified_after = runtime::boottime().since(released_at);

        self.step = "force-release";
        require(
            self.clients[0].revoke(self.name, false).await? == 1,
            "the holder was not found",
        )?;
        let holders = self.clients[0].inspect(self.name).await?.holders;
        require(
            holders.iter().all(|claim| claim.state != ClaimState::Live),
            "the holder was not revoked",
        )?;
        holder.release().await?;
        let holder = self.check_grant(first.acquire_timeout(WAIT_TIMEOUT).await?)?;

        self.step = "release";
        release(holder).await?;
        let state = self.clients[1].inspect(self.name).await?;
        require(
            state.holders.is_empty() && state.waiters.is_empty(),
            "the lock is still in use",
        )?;
        Ok(notified_after)
    }

    /// Returns the lock of a client. Each takes two of the semaphore's three permits, so that the
    /// second client must wait, as for the mutex.
    fn lock(&self, client: usize) -> Result<Lock, Error> {
        let lock = match self.id {
            MUTEX => self.clients[client].mutex(self.name)?,
            _ => self.clients[client].semaphore(self.name, 3)?.permits(2),
        };
        let mut policy = HoldPolicy::with_ttl(self.ttl);
        policy.max_heartbeat_interval = HEARTBEAT_INTERVAL;
        Ok(lock.policy(policy))
    }

    /// Checks that the lock was granted, with a larger token than before.
    fn check_grant(&mut self, guard: Option<Guard>) -> Result<Guard, Error> {
        let guard = guard.ok_or_else(|| Error::unsupported("the free lock was not granted"))?;
        let token = guard.token();
        match self.token.replace(token) {
            Some(last) if token <= last => Err(Error::unsupported(format!(
                "the fencing token fell from {last} to {token}"
            ))),
            _ => Ok(guard),
        }
    }

    async fn wait_until_queued(&self) -> Result<(), Error> {
        while self.clients[0].inspect(self.name).await?.waiters.is_empty() {
            self.runtime.sleep(QUEUE_POLL_INTERVAL).await;
        }
        Ok(())
    }
}

async fn release(holder: Guard) -> Result<(), Error> {
    require(
        holder.release().await? == Released::Released,
        "the store has lost the lease",
    )
}

fn require(condition: bool, message: &str) -> Result<(), Error> {
    if condition {
        Ok(())
    } else {
        Err(Error::unsupported(message))
    }
}

fn lock_kind(id: &str) -> &str {
    id.trim_start_matches("lock.")
}

/// Returns the finding about a lock that passed all steps. It is a warning if the store should push
/// a grant to its waiter (`should_notify`), but the waiter learnt of it late.
fn report_success(
    id: &'static str,
    url: &Url,
    notified_after: Duration,
    should_notify: bool,
) -> Finding {
    let kind = lock_kind(id);
    let store = url.title();
    let detail = format!(
        "{store}: acquired, queued, renewed, handed off, force-released and released, with rising tokens"
    );
    if !should_notify || notified_after < NOTIFY_TIMEOUT {
        return Finding::ok(id, &format!("a {kind} works"), detail);
    }

    let detail = format!("{store}: the waiter learned of its grant after {notified_after:.1?}");
    Finding::warning(id, format!("a {kind} fails at the step \"notify\""), detail)
        .means("locks stay safe; but a waiter finds its grant only by its next heartbeat, up to 2 s later")
        .remedy("# let notifications pass the proxy or pooler, or connect to the store directly")
}

impl FailedStep {
    pub(super) fn at_connect(error: Error) -> FailedStep {
        FailedStep {
            id: MUTEX,
            step: "connect",
            error,
        }
    }

    /// Returns true if this failure suggests that the credentials cannot write at all.
    pub(super) fn is_denied(&self) -> bool {
        self.error.kind() == ErrorKind::Permission && self.is_before_first_grant()
    }

    pub(super) fn is_before_first_grant(&self) -> bool {
        self.id == MUTEX && ["connect", "acquire"].contains(&self.step)
    }

    pub(super) fn into_danger(self) -> Finding {
        let title = format!(
            "a {} fails at the step \"{}\"",
            lock_kind(self.id),
            self.step
        );
        self.into_finding(Severity::Danger, title)
            .means("locks do not work on this store")
    }

    pub(super) fn into_skipped(self) -> Finding {
        let title = "the test lock was skipped: these credentials are read-only".to_owned();
        self.into_finding(Severity::Warning, title)
            .means("`list`, `top` and `serve` work with them; locks do not")
    }

    fn into_finding(self, severity: Severity, title: String) -> Finding {
        let text = format!("{:?}", self.error);
        let advice = match self.error.kind() {
            ErrorKind::Permission => {
                "# grant the permission that the error names, or use other credentials"
            }
            ErrorKind::Config => "# correct the URL or the setting that the error names",
            _ => "# fix what the error names; behind a proxy, also try one primary directly",
        };

        // SQL that fixes the error follows on its own line.
        let (detail, remedy) = text.split_once('\n').unwrap_or((&text, advice));
        Finding::found(self.id, severity, title, detail).remedy(remedy)
    }
}

/// Reports that `cause` prevents the test lock. At least one of the two findings is a warning, so
/// that a store never passes without the test lock.
pub(super) fn report_skipped(cause: &Finding) -> Finding {
    let severity = if cause.severity == Severity::Note {
        Severity::Warning
    } else {
        Severity::Note
    };
    let detail = format!("{} ({})", cause.title, cause.id);
    Finding::found(MUTEX, severity, "the test lock was skipped", detail)
}

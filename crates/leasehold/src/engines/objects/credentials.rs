//! Renews cloud credentials in the background, and keeps the last ones while renewal fails.
//!
//! A *source* is one of the credential providers of `object_store`. It caches its credentials,
//! requests new ones some minutes before they expire, and fails every request if it gets none.
//! `RenewingProvider` wraps it, so that a slow or failing issuer costs no lock while the old
//! credentials still work. Each request starts a *renewal*, which is a call of the source in a
//! separate task and normally returns at once. The request waits for it for a limited time, and
//! then uses the last credentials that the source has returned.

use crate::error::{Error, ErrorCause};
use crate::net::dial;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::Instant;
use object_store::CredentialProvider;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// A little less than the timeout for connecting a client, so that the error blames the credentials
/// and not the store.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a renewal delays requests if the last credentials were valid within [`MAX_FRESH_AGE`].
const MAX_FRESH_DELAY: Duration = Duration::from_millis(300);

/// How long a renewal delays requests otherwise, when the credentials may have expired.
const MAX_STALE_DELAY: Duration = Duration::from_secs(4);

const MAX_FRESH_AGE: Duration = Duration::from_mins(1);

const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) type SharedProvider<T> = Arc<dyn CredentialProvider<Credential = T>>;

/// The error of a failed or late renewal, which explains why the credentials may have expired.
#[derive(Clone, Debug, Default)]
pub(super) struct RenewalFailure(Arc<Mutex<Option<Error>>>);

impl RenewalFailure {
    pub(super) fn get(&self) -> Option<Error> {
        self.0.locked().clone()
    }

    fn set(&self, failure: Option<Error>) {
        *self.0.locked() = failure;
    }
}

/// The credentials of one client.
pub(super) struct RenewingProvider<T>(Arc<Renewer<T>>);

struct Renewer<T> {
    runtime: Runtime,
    /// True if the thread of `runtime` serves only these renewals.
    owns_runtime: bool,
    failure: RenewalFailure,
    state: Mutex<RenewalState<T>>,
}

struct RenewalState<T> {
    /// In the order in which they are tried. Only the first one that works is kept.
    sources: Vec<SharedProvider<T>>,
    /// The last credentials, and when their source last returned them.
    last: Option<(Arc<T>, Instant)>,
    /// When the last renewal started. The channel closes when it finishes.
    running: Option<(Instant, watch::Receiver<()>)>,
    failed_at: Option<Instant>,
}

impl<T: Send + Sync + 'static> RenewingProvider<T> {
    pub(super) fn on_runtime(
        source: SharedProvider<T>,
        failure: RenewalFailure,
        runtime: &Runtime,
    ) -> SharedProvider<T> {
        RenewingProvider::start(vec![source], failure, runtime.clone(), false)
    }

    /// For sources that block while they run a program. Fails if no thread can be started.
    pub(super) fn on_own_thread(
        sources: Vec<SharedProvider<T>>,
        failure: RenewalFailure,
    ) -> Result<SharedProvider<T>, Error> {
        let runtime = Runtime::with_thread("leasehold-login")
            .map_err(|error| Error::unavailable("cannot start a thread").caused_by(error))?;
        Ok(RenewingProvider::start(sources, failure, runtime, true))
    }

    fn start(
        sources: Vec<SharedProvider<T>>,
        failure: RenewalFailure,
        runtime: Runtime,
        owns_runtime: bool,
    ) -> SharedProvider<T> {
        let state = Mutex::new(RenewalState {
            sources,
            last: None,
            running: None,
            failed_at: None,
        });
        Arc::new(RenewingProvider(Arc::new(Renewer {
            runtime,
            owns_runtime,
            failure,
            state,
        })))
    }
}

impl<T> Drop for RenewingProvider<T> {
    fn drop(&mut self) {
        if self.0.owns_runtime {
            self.0.runtime.stop();
        }
    }
}

impl<T: Send + Sync + 'static> Renewer<T> {
    async fn current(self: &Arc<Self>) -> Result<Arc<T>, Error> {
        if let Some((deadline, mut running)) = self.ensure_renewal()
            && self
                .runtime
                .timeout_at(deadline, running.changed())
                .await
                .is_none()
            && self.failure.get().is_none()
        {
            self.failure.set(Some(timeout_error()));
        }

        let last = self
            .state
            .locked()
            .last
            .as_ref()
            .map(|(last, _)| Arc::clone(last));
        last.ok_or_else(|| self.failure.get().unwrap_or_else(timeout_error))
    }

    /// Starts a renewal unless one is running. Returns the deadline until which requests wait for
    /// it, or `None` shortly after a failure.
    fn ensure_renewal(self: &Arc<Self>) -> Option<(Instant, watch::Receiver<()>)> {
        let now = self.runtime.now();
        let mut state = self.state.locked();
        if state
            .failed_at
            .is_some_and(|at| now.since(at) < RETRY_DELAY)
        {
            return None;
        }

        if state
            .running
            .as_ref()
            .is_none_or(|(_, running)| running.has_changed().is_err())
        {
            let (running_guard, running) = watch::channel(());
            let renewer = Arc::clone(self);
            state.running = Some((now, running));

            // The renewal has its own task, so that it continues after a request stops waiting.
            self.runtime.spawn(async move {
                renewer.renew().await;
                drop(running_guard);
            });
        }

        // Without credentials, a request can only wait. It waits briefly if the last ones are
        // probably still valid, or if the last renewal has failed too.
        let delay = match &state.last {
            None => RENEWAL_TIMEOUT,
            Some((_, at)) if now.since(*at) < MAX_FRESH_AGE || state.failed_at.is_some() => {
                MAX_FRESH_DELAY
            }
            Some(_) => MAX_STALE_DELAY,
        };
        state
            .running
            .clone()
            .map(|(started, running)| (started + delay, running))
    }

    async fn renew(&self) {
        let sources = self.state.locked().sources.clone();
        let mut first_error = None;
        for source in sources {
            let renewed = Runtime::timeout(RENEWAL_TIMEOUT, source.get_credential()).await;
            let error = match renewed {
                Some(Ok(credentials)) => {
                    let mut state = self.state.locked();
                    state.last = Some((credentials, self.runtime.now()));
                    state.sources = vec![source];
                    state.failed_at = None;
                    return self.failure.set(None);
                }
                Some(Err(error)) => to_error(&error, self.state.locked().last.is_some()),
                None => timeout_error(),
            };
            first_error.get_or_insert(error);
        }

        self.failure.set(first_error);
        self.state.locked().failed_at = Some(self.runtime.now());
    }
}

fn timeout_error() -> Error {
    Error::unavailable(
        "no credentials for the store: the service that issues them is not responding",
    )
    .with_cause(ErrorCause::Credentials)
}

/// An error that is not from a request comes from a file or a program. It counts as transient if
/// that source has worked before.
fn to_error(error: &object_store::Error, has_worked: bool) -> Error {
    if let Some(inner) = dial::causes(error).find_map(|cause| cause.downcast_ref::<Error>()) {
        return inner.clone();
    }

    let message = format!(
        "no credentials for the store: {}",
        dial::root_cause(error).to_string().trim()
    );
    let error = if has_worked {
        Error::unavailable(message)
    } else {
        Error::permission(message)
    };
    error.with_cause(ErrorCause::Credentials)
}

impl<T: Send + Sync + 'static> CredentialProvider for RenewingProvider<T> {
    type Credential = T;

    fn get_credential<'a, 'b>(
        &'a self,
    ) -> Pin<Box<dyn Future<Output = object_store::Result<Arc<T>>> + Send + 'b>>
    where
        'a: 'b,
        Self: 'b,
    {
        let wrap = |error| object_store::Error::Generic {
            store: "",
            source: Box::new(error),
        };
        Box::pin(async move { self.0.current().await.map_err(wrap) })
    }
}

impl<T> fmt::Debug for RenewingProvider<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RenewingProvider").finish_non_exhaustive()
    }
}

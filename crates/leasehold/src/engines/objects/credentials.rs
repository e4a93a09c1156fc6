//! Renews cloud credentials in the background, and keeps the last ones while renewal fails.
//!
//! `object_store` requests new credentials some minutes before the old ones expire, and fails every
//! request if it gets none.

use crate::error::Error;
use crate::net::dial;
use crate::world::{Unpoisoned, World};
use leasehold_core::Instant;
use object_store::CredentialProvider;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// A little less than the connect timeout, so that the error names the renewal.
const LONGEST_RENEWAL: Duration = Duration::from_secs(8);

/// How long a renewal delays requests if the last credentials were valid within [`MAX_FRESH_AGE`].
const SHORT_DELAY: Duration = Duration::from_millis(300);

/// How long a renewal delays requests otherwise, when the credentials may have expired.
const LONG_DELAY: Duration = Duration::from_secs(4);

const RECENT: Duration = Duration::from_secs(60);

const PAUSE: Duration = Duration::from_secs(1);

pub(super) type Source<T> = Arc<dyn CredentialProvider<Credential = T>>;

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
pub(super) struct Renewing<T>(Arc<Renewals<T>>);

struct Renewals<T> {
    world: World,
    /// True if the thread of `world` serves only these renewals.
    owns_world: bool,
    failure: RenewalFailure,
    state: Mutex<RenewalState<T>>,
}

struct RenewalState<T> {
    /// In the order in which they are tried. Only the first one that works is kept.
    sources: Vec<Source<T>>,
    /// The last credentials, and when their source last returned them.
    last: Option<(Arc<T>, Instant)>,
    /// When the last renewal started. The channel closes when it finishes.
    running: Option<(Instant, watch::Receiver<()>)>,
    failed_at: Option<Instant>,
}

impl<T: Send + Sync + 'static> Renewing<T> {
    pub(super) fn beside(source: Source<T>, failure: RenewalFailure, world: &World) -> Source<T> {
        Renewing::start(vec![source], failure, world.clone(), false)
    }

    /// For sources that block while they run a program. Fails if no thread can be started.
    pub(super) fn apart(
        sources: Vec<Source<T>>,
        failure: RenewalFailure,
    ) -> Result<Source<T>, Error> {
        let world = World::with_thread("leasehold-login")
            .map_err(|error| Error::unavailable("cannot start a thread").caused_by(error))?;
        Ok(Renewing::start(sources, failure, world, true))
    }

    fn start(
        sources: Vec<Source<T>>,
        failure: RenewalFailure,
        world: World,
        owns_world: bool,
    ) -> Source<T> {
        let state =
            Mutex::new(RenewalState { sources, last: None, running: None, failed_at: None });
        Arc::new(Renewing(Arc::new(Renewals { world, owns_world, failure, state })))
    }
}

impl<T> Drop for Renewing<T> {
    fn drop(&mut self) {
        if self.0.owns_world {
            self.0.world.stop();
        }
    }
}

impl<T: Send + Sync + 'static> Renewals<T> {
    async fn current(self: &Arc<Self>) -> Result<Arc<T>, Error> {
        if let Some((until, mut running)) = self.renewal()
            && self.world.until(until, running.changed()).await.is_none()
            && self.failure.get().is_none()
        {
            self.failure.set(Some(late()));
        }
        let last = self.state.locked().last.as_ref().map(|(last, _)| Arc::clone(last));
        last.ok_or_else(|| self.failure.get().unwrap_or_else(late))
    }

    /// Starts a renewal unless one is running. Returns the deadline until which requests wait for
    /// it, or `None` shortly after a failure.
    fn renewal(self: &Arc<Self>) -> Option<(Instant, watch::Receiver<()>)> {
        let (now, mut state) = (self.world.now(), self.state.locked());
        if state.failed_at.is_some_and(|at| now.since(at) < PAUSE) {
            return None;
        }
        if state.running.as_ref().is_none_or(|(_, running)| running.has_changed().is_err()) {
            let ((is_running, running), renewals) = (watch::channel(()), Arc::clone(self));
            state.running = Some((now, running));
            self.world.spawn(async move {
                renewals.renew().await;
                drop(is_running);
            });
        }
        let delay = match &state.last {
            None => LONGEST_RENEWAL,
            Some((_, at)) if now.since(*at) < RECENT || state.failed_at.is_some() => SHORT_DELAY,
            Some(_) => LONG_DELAY,
        };
        state.running.clone().map(|(begun, running)| (begun + delay, running))
    }

    async fn renew(&self) {
        let (sources, mut first_error) = (self.state.locked().sources.clone(), None);
        for source in sources {
            let renewed = World::within(LONGEST_RENEWAL, source.get_credential()).await;
            let error = match renewed {
                Some(Ok(credentials)) => {
                    let mut state = self.state.locked();
                    state.last = Some((credentials, self.world.now()));
                    (state.sources, state.failed_at) = (vec![source], None);
                    return self.failure.set(None);
                }
                Some(Err(error)) => explain(&error, self.state.locked().last.is_some()),
                None => late(),
            };
            first_error.get_or_insert(error);
        }
        self.failure.set(first_error);
        self.state.locked().failed_at = Some(self.world.now());
    }
}

fn late() -> Error {
    Error::unavailable(
        "no credentials for the store: the service that issues them is not responding",
    )
}

/// An error that is not from a request comes from a file or a program. It counts as transient if
/// that source has worked before.
fn explain(error: &object_store::Error, has_worked: bool) -> Error {
    if let Some(own) = dial::causes(error).find_map(|cause| cause.downcast_ref::<Error>()) {
        return own.clone();
    }
    let why =
        format!("no credentials for the store: {}", dial::root_cause(error).to_string().trim());
    if has_worked { Error::unavailable(why) } else { Error::permission(why) }
}

impl<T: Send + Sync + 'static> CredentialProvider for Renewing<T> {
    type Credential = T;

    fn get_credential<'a, 'b>(
        &'a self,
    ) -> Pin<Box<dyn Future<Output = object_store::Result<Arc<T>>> + Send + 'b>>
    where
        'a: 'b,
        Self: 'b,
    {
        let failed = |error| object_store::Error::Generic { store: "", source: Box::new(error) };
        Box::pin(async move { self.0.current().await.map_err(failed) })
    }
}

impl<T> fmt::Debug for Renewing<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RenewingProvider").finish_non_exhaustive()
    }
}

//! The server's store client, with connection retries and request timeouts.

use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use crate::store::Store;
use crate::store::client::disconnect;
use crate::store::revoke::{RevokeOutcome, revoke};
use leasehold::observers::Metrics;
use leasehold::{Client, Error, ErrorKind, Inspection};
use metrics::{Counter, Recorder, counter, describe_counter, with_local_recorder};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Longer than the library's request timeout, and shorter than the scrape timeout of Prometheus.
const LIMIT: Duration = Duration::from_secs(3);

/// Includes the time to connect.
const REVOKE_LIMIT: Duration = Duration::from_secs(15);

/// How long startup waits for the store before it continues without it.
const START: Duration = Duration::from_secs(3);

const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The name that a health check inspects. Users may still use it for a lock.
const PROBE: &str = "leasehold:healthz";

/// The result of listing the locks for `/metrics`, and how long that took.
pub struct StoreSnapshot {
    /// All locks; `None` if the store is up but takes too long to list them.
    pub seen: Result<Option<Vec<Inspection>>, String>,
    pub took: Duration,
}

/// Inspects the store.
pub struct StoreMonitor {
    store: Store,
    state: Arc<Mutex<StoreState>>,
    own: PrometheusHandle,
    scrapes: Counter,
    failures: Counter,
}

/// The client, or the reason why it is not connected.
type StoreState = Result<Client, String>;

impl StoreMonitor {
    /// Starts to connect. Returns after the first attempt, or after [`STARTUP_TIMEOUT`].
    ///
    /// # Errors
    /// Permanent errors, such as an invalid URL or a wrong password.
    pub async fn start(store: Store) -> Result<StoreMonitor, Fault> {
        let builder = PrometheusBuilder::new().set_buckets(&Metrics::BUCKETS);
        let recorder = Arc::new(builder.expect("there are buckets").build_recorder());
        let adapter =
            Arc::new(Metrics::on(Arc::clone(&recorder) as Arc<dyn Recorder + Send + Sync>));
        adapter.register();
        let own = recorder.handle();
        let counter = |name: &'static str, meaning: &'static str| {
            with_local_recorder(&*recorder, || {
                describe_counter!(name, meaning);
                counter!(name)
            })
        };
        let scrapes = counter("leasehold_store_scrapes_total", "Store queries for /metrics");
        let failures = counter("leasehold_store_scrape_errors_total", "Store queries that failed");
        let state = Arc::new(Mutex::new(Err("not connected yet".into())));
        let (sender, first) = tokio::sync::oneshot::channel();
        tokio::spawn(connect(store.clone(), adapter, Arc::clone(&state), sender));
        match timeout(START, first).await {
            Ok(Ok(Some(fault))) => Err(fault),
            _ => Ok(StoreMonitor { store, state, own, scrapes, failures }),
        }
    }

    /// Lists the locks in use. If that `is_slow` or times out, only checks that the store is up.
    pub async fn inspect(&self, is_slow: bool) -> StoreSnapshot {
        let begun = Instant::now();
        let seen = async {
            if !is_slow && let Ok(listed) = timeout(LIMIT, self.client()?.list()).await {
                return listed.map(Some).map_err(|error| Fault::from(error).message);
            }
            self.is_up().await.map(|()| None)
        };
        let seen = seen.await;
        self.scrapes.increment(1);
        if seen.is_err() {
            self.failures.increment(1);
        }
        StoreSnapshot { seen, took: begun.elapsed() }
    }

    /// Force-releases a lock.
    ///
    /// # Errors
    /// The error message, if the store is unreachable or rejects the request.
    pub async fn revoke(&self, name: &str, now: bool) -> Result<RevokeOutcome, String> {
        self.client()?;
        // The shared client is read-only, so this needs another one.
        let revoking = async {
            let client = self.store.connect(None).await?;
            let revoked = revoke(&client, name, now).await;
            disconnect(client).await;
            revoked
        };
        within(REVOKE_LIMIT, revoking).await
    }

    /// Returns the client; if the store has never been reached, the reason.
    pub fn client(&self) -> Result<Client, String> {
        lock(&self.state).clone()
    }

    /// Checks that the store responds; if not, returns the reason.
    pub async fn is_up(&self) -> Result<(), String> {
        within(LIMIT, self.client()?.inspect(PROBE)).await.map(drop)
    }

    /// Returns the metrics of this process: its locks and its scrapes.
    pub fn own_metrics(&self) -> String {
        self.own.render()
    }

    /// Disconnects from the store.
    pub async fn disconnect(&self) {
        let state = std::mem::replace(&mut *lock(&self.state), Err("shutting down".into()));
        if let Ok(client) = state {
            disconnect(client).await;
        }
    }
}

async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, String> {
    let answer = timeout(limit, request).await.map_err(|_| "the store did not answer in time")?;
    answer.map_err(|error| Fault::from(error).message)
}

/// Retries until connected. `first_attempt` receives the first attempt's error if it is permanent.
async fn connect(
    store: Store,
    adapter: Arc<Metrics>,
    state: Arc<Mutex<StoreState>>,
    first: tokio::sync::oneshot::Sender<Option<Fault>>,
) {
    let mut first = Some(first);
    let mut pause = Duration::from_millis(100);
    loop {
        let builder = Client::builder().read_only(true).observer(adapter.clone());
        let error = match store.connect_with(builder).await {
            Ok(client) => {
                *lock(&state) = Ok(client);
                drop(first.map(|first| first.send(None)));
                return;
            }
            Err(error) => error,
        };
        let fatal = error.kind() != ErrorKind::Unavailable;
        let fault = Fault::from(error);
        if let Some(first) = first.take() {
            // The send fails once startup has stopped waiting. From then on, all errors are
            // retried.
            if first.send(fatal.then(|| fault.clone())).is_ok() && fatal {
                return;
            }
            print_message(format_args!("waiting for the store: {}", fault.message));
        }
        *lock(&state) = Err(fault.message);
        sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

fn lock(state: &Mutex<StoreState>) -> std::sync::MutexGuard<'_, StoreState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

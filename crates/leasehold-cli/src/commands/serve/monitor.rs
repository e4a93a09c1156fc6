//! The server's store client, with connection retries and request timeouts.

use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use crate::store::Store;
use crate::store::client::disconnect;
use crate::store::revoke::{Revocation, revoke_selected};
use leasehold::observers::Metrics;
use leasehold::{ClaimId, Client, Error, ErrorKind, Inspection};
use metrics::{Counter, Recorder, counter, describe_counter, with_local_recorder};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Longer than the library's request timeout, and shorter than the scrape timeout of Prometheus.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Includes the time to connect.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long startup waits for the store before it continues without it.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);

const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The name that a health check inspects. Users may still use it for a lock.
const PROBE_NAME: &str = "leasehold:healthz";

/// The result of listing the locks for `/metrics`, and how long that took.
pub struct Scrape {
    /// All locks; `None` if the store is up but takes too long to list them.
    pub locks: Result<Option<Vec<Inspection>>, String>,
    pub duration: Duration,
}

/// Inspects the store.
pub struct StoreMonitor {
    store: Store,
    state: Arc<Mutex<ConnectState>>,
    exporter: PrometheusHandle,
    scrapes: Counter,
    failures: Counter,
}

/// The client, or the reason why it is not connected.
type ConnectState = Result<Client, String>;

impl StoreMonitor {
    /// Starts to connect. Returns after the first attempt, or after [`STARTUP_TIMEOUT`].
    ///
    /// # Errors
    /// Permanent errors, such as an invalid URL or a wrong password.
    pub async fn start(store: Store) -> Result<StoreMonitor, Fault> {
        let builder = PrometheusBuilder::new().set_buckets(&Metrics::BUCKETS);
        let recorder = Arc::new(builder.expect("there are buckets").build_recorder());
        let observer = Arc::new(Metrics::on(
            Arc::clone(&recorder) as Arc<dyn Recorder + Send + Sync>
        ));
        observer.register();
        let exporter = recorder.handle();

        let counter = |name: &'static str, help: &'static str| {
            with_local_recorder(&*recorder, || {
                describe_counter!(name, help);
                counter!(name)
            })
        };
        let scrapes = counter(
            "leasehold_store_scrapes_total",
            "Store queries for /metrics",
        );
        let failures = counter(
            "leasehold_store_scrape_errors_total",
            "Store queries that failed",
        );

        let state = Arc::new(Mutex::new(Err("not connected yet".into())));
        let (sender, first_attempt) = tokio::sync::oneshot::channel();
        tokio::spawn(connect(store.clone(), observer, Arc::clone(&state), sender));

        match timeout(STARTUP_TIMEOUT, first_attempt).await {
            Ok(Ok(Some(fault))) => Err(fault),
            _ => Ok(StoreMonitor {
                store,
                state,
                exporter,
                scrapes,
                failures,
            }),
        }
    }

    /// Lists the locks in use. If listing is known to be slow (`is_slow`), or times out, only
    /// checks that the store is up. The caller then uses the locks of its last poll.
    pub async fn scrape(&self, is_slow: bool) -> Scrape {
        let start = Instant::now();
        let locks = async {
            if !is_slow && let Ok(listed) = timeout(INSPECT_TIMEOUT, self.client()?.list()).await {
                return listed.map(Some).map_err(|error| Fault::from(error).message);
            }
            self.check_health().await.map(|()| None)
        };
        let locks = locks.await;

        self.scrapes.increment(1);
        if locks.is_err() {
            self.failures.increment(1);
        }

        Scrape {
            locks,
            duration: start.elapsed(),
        }
    }

    /// Force-releases a lock from the claims that `is_selected` accepts.
    ///
    /// # Errors
    /// The error message, if the store is unreachable or rejects the request.
    pub async fn revoke(
        &self,
        name: &str,
        now: bool,
        is_selected: impl Fn(ClaimId) -> bool,
    ) -> Result<Revocation, String> {
        self.client()?;

        // The shared client is read-only, so this needs another one.
        let revoking = async {
            let client = self.store.connect(None).await?;
            let revoked = revoke_selected(&client, name, now, is_selected).await;
            disconnect(client).await;
            revoked
        };
        with_timeout(REVOKE_TIMEOUT, revoking).await
    }

    /// Returns the client; if the store has never been reached, the reason.
    pub fn client(&self) -> Result<Client, String> {
        lock(&self.state).clone()
    }

    /// Checks that the store responds; if not, returns the reason.
    pub async fn check_health(&self) -> Result<(), String> {
        with_timeout(INSPECT_TIMEOUT, self.client()?.inspect(PROBE_NAME))
            .await
            .map(drop)
    }

    /// Returns the metrics of this process: its locks and its scrapes.
    pub fn process_metrics(&self) -> String {
        self.exporter.render()
    }

    /// Disconnects from the store.
    pub async fn disconnect(&self) {
        let state = std::mem::replace(&mut *lock(&self.state), Err("shutting down".into()));
        if let Ok(client) = state {
            disconnect(client).await;
        }
    }
}

async fn with_timeout<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, String> {
    let result = timeout(limit, request)
        .await
        .map_err(|_| "the store did not answer in time")?;
    result.map_err(|error| Fault::from(error).message)
}

/// Retries until connected. `first_attempt` receives the first attempt's error if it is permanent.
async fn connect(
    store: Store,
    observer: Arc<Metrics>,
    state: Arc<Mutex<ConnectState>>,
    first_attempt: tokio::sync::oneshot::Sender<Option<Fault>>,
) {
    let mut first_attempt = Some(first_attempt);
    let mut delay = Duration::from_millis(100);

    loop {
        let builder = Client::builder().read_only(true).observer(observer.clone());
        let error = match store.connect_with(builder).await {
            Ok(client) => {
                *lock(&state) = Ok(client);
                drop(first_attempt.map(|first_attempt| first_attempt.send(None)));
                return;
            }
            Err(error) => error,
        };

        let fatal = error.kind() != ErrorKind::Unavailable;
        let fault = Fault::from(error);
        if let Some(first_attempt) = first_attempt.take() {
            // A permanent error ends the attempts only if `start` still waits, and so reports it.
            // Once the server is running, the send fails, and all errors are retried.
            if first_attempt.send(fatal.then(|| fault.clone())).is_ok() && fatal {
                return;
            }
            print_message(format_args!("waiting for the store: {}", fault.message));
        }

        *lock(&state) = Err(fault.message);
        sleep(delay).await;
        delay = (delay * 2).min(MAX_RETRY_DELAY);
    }
}

fn lock(state: &Mutex<ConnectState>) -> std::sync::MutexGuard<'_, ConnectState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

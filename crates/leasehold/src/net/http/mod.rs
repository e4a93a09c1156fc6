//! An HTTP client that tracks the service's clock (`Date`) and honours `Retry-After`.
//!
//! The engines for object storage and Kubernetes use it. They build and send their own requests
//! with the pool from `Http::client`, and pass each response to `Http::on_response`. This file also
//! turns failures into errors, and decides whether the server may have executed a failed request.

mod pool;
mod resolver;

#[cfg(feature = "objects")]
pub(crate) use resolver::is_pending_lookup;

use crate::error::{Error, ErrorCause};
use crate::net::tls::{self, Remedies, Roots, client_config};
use crate::net::{Verify, dial};
use crate::runtime::{Runtime, Unpoisoned};
use chrono::DateTime;
use leasehold_core::Instant;
use pool::HttpPool;
use reqwest::header::{DATE, HeaderMap, HeaderName, RETRY_AFTER, SERVER};
use reqwest::{StatusCode, Url};
use std::error::Error as StdError;
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) type TlsConfig = Arc<rustls::ClientConfig>;

/// How long a client may take to start. It may need credentials from another service first.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Caps `Retry-After`, because leases expire during a longer pause.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// How a service is reached.
#[derive(Clone)]
pub(crate) struct HttpRoute {
    pub(crate) tls: TlsConfig,
    /// True for a service on this host.
    pub(crate) is_local: bool,
    /// Replaces the proxy that the environment names.
    pub(crate) proxy: Option<Url>,
    /// The host to connect to, whatever host a request names.
    pub(crate) host: Option<String>,
    pub(crate) remedies: &'static Remedies,
}

impl HttpRoute {
    /// `server` is the URL of the service, or empty if that is in a cloud.
    pub(crate) fn new(tls: TlsConfig, server: &str) -> HttpRoute {
        let is_local = is_local(server);
        let remedies = &Remedies::IN_URL;
        HttpRoute {
            tls,
            is_local,
            proxy: None,
            host: None,
            remedies,
        }
    }
}

/// The connections to one service.
pub(crate) struct Http {
    runtime: Runtime,
    state: Mutex<ServiceState>,
}

struct ServiceState {
    route: HttpRoute,
    client: HttpPool,
    /// The last `Date` header, in seconds since 1970, and when it was received.
    last_date: Option<(i64, Instant)>,
    /// When the pause that `Retry-After` requested is over.
    paused_until: Instant,
    /// Until then, the service is assumed to limit the rate of writes to an object.
    write_limit_until: Instant,
    /// True once a response has named MinIO as its server. Its older releases ignore `If-Match` for
    /// a missing object, which the engine has to work around.
    is_minio: bool,
}

impl Http {
    /// Opens no connection yet.
    ///
    /// # Errors
    /// Config, if the certificates cannot be used.
    pub(crate) fn new(route: HttpRoute, runtime: &Runtime) -> Result<Http, Error> {
        let state = ServiceState {
            client: HttpPool::new(&route, runtime)?,
            route,
            last_date: None,
            paused_until: Instant::from_nanos(0),
            write_limit_until: Instant::from_nanos(0),
            is_minio: false,
        };

        Ok(Http {
            runtime: runtime.clone(),
            state: Mutex::new(state),
        })
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Returns the client for the next request.
    ///
    /// # Errors
    /// Unavailable during a `Retry-After` pause. Nothing was sent in that case.
    pub(crate) fn client(&self) -> Result<HttpPool, Error> {
        let state = self.state.locked();
        if self.runtime.now() < state.paused_until {
            return Err(throttled_error(StatusCode::TOO_MANY_REQUESTS));
        }
        Ok(state.client.clone())
    }

    /// Returns the client for a request to another service, to which the pause does not apply.
    pub(crate) fn pool(&self) -> HttpPool {
        self.state.locked().client.clone()
    }

    /// Records that a write was rejected with 429, as by services that allow only one write per
    /// second to an object. A 429 with `Retry-After` is not recorded: that is a limit on all
    /// requests, and has already started a pause.
    pub(crate) fn record_write_limit(&self) {
        let now = self.runtime.now();
        let mut state = self.state.locked();
        if state.paused_until <= now {
            state.write_limit_until = now + Duration::from_mins(5);
        }
    }

    /// Returns true for five minutes after [`Http::record_write_limit`].
    pub(crate) fn limits_writes(&self) -> bool {
        self.runtime.now() < self.state.locked().write_limit_until
    }

    pub(crate) fn has_responded(&self) -> bool {
        self.state.locked().last_date.is_some()
    }

    /// True if the service's name has taken long to resolve.
    pub(crate) fn had_slow_lookup(&self) -> bool {
        self.state.locked().client.had_slow_lookup()
    }

    pub(crate) fn is_minio(&self) -> bool {
        self.state.locked().is_minio
    }

    /// Records the `Date`, `Server` and `Retry-After` headers of a response.
    pub(crate) fn on_response(&self, status: StatusCode, headers: &HeaderMap) {
        let now = self.runtime.now();
        let mut state = self.state.locked();

        if let Some(date) =
            header_text(headers, &DATE).and_then(|date| DateTime::parse_from_rfc2822(date).ok())
        {
            state.last_date = Some((date.timestamp(), now));
        }
        state.is_minio |=
            header_text(headers, &SERVER).is_some_and(|server| server.starts_with("MinIO"));

        if is_throttled(status)
            && let Some(seconds) =
                header_text(headers, &RETRY_AFTER).and_then(|value| value.parse().ok())
        {
            state.paused_until = now + Duration::from_secs(seconds).min(MAX_RETRY_DELAY);
        }
    }

    /// Replaces all connections, which may be dead.
    pub(crate) fn reconnect(&self) {
        let mut state = self.state.locked();
        // The same settings worked before, so an error is not expected. It would keep the old pool.
        if let Ok(client) = HttpPool::new(&state.route, &self.runtime) {
            state.client = client;
        }
    }

    /// Opens all further connections with other TLS settings.
    pub(crate) fn set_tls_config(&self, tls: TlsConfig) {
        self.state.locked().route.tls = tls;
        self.reconnect();
    }

    /// Converts the error of a request to `address` that got no response.
    pub(crate) fn request_error(&self, address: &str, error: &(dyn StdError + 'static)) -> Error {
        let http_error =
            dial::causes(error).find_map(|cause| cause.downcast_ref::<reqwest::Error>());
        let is_connect = http_error.is_some_and(reqwest::Error::is_connect);

        if tls::is_rejection(error, is_connect) {
            let remedies = self.state.locked().route.remedies;
            let tls_error = tls::rejection_error(remedies, address, error);
            // If the server has responded before, the settings are right and its certificate may
            // become valid again. The error is then an outage, which is retried.
            return if self.has_responded() {
                Error::unavailable(format!("{tls_error:?}")).with_causes_of([&tls_error])
            } else {
                tls_error
            };
        }

        // Once connected, the server may have executed the request.
        if !is_connect {
            let cause = dial::root_cause(error);
            let lost = Error::unavailable(format!("the connection to {address} was lost"))
                .with_cause(ErrorCause::Disconnected);
            return lost.caused_by(cause).with_unknown_outcome();
        }

        let cause = match dial::root_cause(error) {
            _ if http_error.is_some_and(reqwest::Error::is_timeout) => {
                io::ErrorKind::TimedOut.into()
            }
            cause => cause,
        };
        dial::connect_error(address, cause)
    }

    /// Returns a lower bound of the server's time from the last `Date` header, or this host's time
    /// if there was none. The header may come from a proxy: see
    /// [`StoreClock`](crate::engines::record::support::store_clock::StoreClock).
    pub(crate) fn server_time(&self) -> Instant {
        let date = self
            .state
            .locked()
            .last_date
            .and_then(|(date, received)| Some((from_unix_secs(date)?, received)));
        match date {
            Some((date, received)) => date + self.runtime.now().since(received),
            None => Instant::from_nanos(self.runtime.wall_micros().saturating_mul(1000)),
        }
    }

    /// Returns the server's time in µs since 1970. `Date` only has whole seconds, so this host's
    /// clock supplies the fraction if it agrees.
    pub(crate) fn server_micros(&self) -> u64 {
        let wall = self.runtime.wall_micros();
        let date = self.state.locked().last_date;
        let Some((date, received)) =
            date.and_then(|(date, received)| Some((u64::try_from(date).ok()?, received)))
        else {
            return wall;
        };

        let elapsed =
            u64::try_from(self.runtime.now().since(received).as_micros()).unwrap_or(u64::MAX);
        let earliest = date.saturating_mul(1_000_000).saturating_add(elapsed);
        wall.clamp(earliest, earliest.saturating_add(1_000_000))
    }
}

impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http").finish_non_exhaustive()
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Returns true for a loopback server, such as a developer's local cluster or object storage.
fn is_local(server: &str) -> bool {
    let url = Url::parse(server).ok();
    let host = url.as_ref().and_then(Url::host_str).unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// Trusts the certificates in the file `ca`, or else those of the system.
///
/// # Errors
/// Config for a file that cannot be used, and for a system without certificates if the service
/// needs them.
pub(crate) fn tls_config(
    ca: Option<&str>,
    verify: Verify,
    encrypted: bool,
) -> Result<TlsConfig, Error> {
    let roots = if encrypted {
        ca.into()
    } else {
        ca.map_or(Roots::SystemIfAny, Roots::File)
    };
    client_config(roots, verify, None)
}

/// Returns true if the service rejected a request because of overload or a rate limit.
pub(crate) fn is_throttled(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
    )
}

/// Returns the error for a throttled request. Only 429 proves that the request was not executed: a
/// gateway also returns 503 if it loses the server's response.
pub(crate) fn throttled_error(status: StatusCode) -> Error {
    let error = Error::unavailable("the server has too many requests, and asks for a pause")
        .with_cause(ErrorCause::Throttled);
    if status == StatusCode::TOO_MANY_REQUESTS {
        error
    } else {
        error.with_unknown_outcome()
    }
}

/// Returns the error for a status that has no specific meaning for the store.
pub(crate) fn unexpected_status(status: StatusCode) -> Error {
    let message = format!("the server answered with status {status}");
    if status.is_server_error() {
        Error::unavailable(message).with_unknown_outcome()
    } else {
        Error::unexpected_reply(message)
    }
}

/// Returns true if a request was throttled and definitely not executed.
pub(crate) fn is_rate_limit(error: &Error) -> bool {
    !error.outcome_unknown() && error.has_cause(ErrorCause::Throttled)
}

/// Runs a client's first requests on the driver's thread, where its connections stay. The timeout
/// is tripled if `is_slow` shows that the server or a lookup is only slow.
///
/// # Errors
/// Those of `work`, and unavailable if it takes too long.
pub(crate) async fn open<T, F>(
    runtime: &Runtime,
    is_slow: impl Fn() -> bool + Send + 'static,
    work: F,
) -> Result<T, Error>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Error>> + Send + 'static,
{
    let clock = runtime.clone();
    let task = runtime.spawn_with_output(async move {
        let timed_out = || Err(Error::unavailable("the server does not answer"));
        let mut work = std::pin::pin!(work);
        let mut result = clock
            .timeout_at(clock.now() + OPEN_TIMEOUT, &mut work)
            .await;
        if result.is_none() && is_slow() {
            result = clock.timeout_at(clock.now() + OPEN_TIMEOUT * 2, work).await;
        }
        result.unwrap_or_else(timed_out)
    });

    task.await.unwrap_or_else(|| {
        Err(Error::unavailable("the client was closed").with_cause(ErrorCause::Disconnected))
    })
}

/// Converts a time of the store's clock. Returns `None` for 0, which stands for a missing header.
pub(crate) fn from_unix_secs(seconds: i64) -> Option<Instant> {
    let seconds = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0)?;
    Some(Instant::from_nanos(seconds.checked_mul(1_000_000_000)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(date: &str, pause: Option<&'static str>) -> HeaderMap {
        let mut headers = HeaderMap::from_iter([(DATE, date.parse().unwrap())]);
        headers.extend(pause.map(|pause| (RETRY_AFTER, pause.parse().unwrap())));
        headers
    }

    fn http() -> Http {
        Http::new(
            HttpRoute::new(tls_config(None, Verify::All, false).unwrap(), ""),
            &Runtime::with_thread("http").unwrap(),
        )
        .unwrap()
    }

    #[test]
    fn local_server_is_detected_by_name_or_address() {
        for server in [
            "https://127.0.0.1:6443",
            "http://localhost:9000",
            "https://[::1]:1/x",
        ] {
            assert!(is_local(server), "{server}");
        }
        for server in ["", "https://10.0.0.1", "https://localhost.example.com:6443"] {
            assert!(!is_local(server), "{server}");
        }
    }

    #[test]
    fn date_header_sets_server_time() {
        let http = http();
        http.on_response(
            StatusCode::OK,
            &headers("Thu, 01 Jan 1970 00:01:40 GMT", None),
        );
        assert!((from_unix_secs(100)..from_unix_secs(160)).contains(&Some(http.server_time())));
        assert!((100_000_000..160_000_000).contains(&http.server_micros()));
    }

    #[test]
    fn retry_after_is_honoured() {
        let http = http();
        let date = "Thu, 01 Jan 1970 00:00:00 GMT";
        http.on_response(StatusCode::OK, &headers(date, Some("9")));
        assert!(http.client().is_ok());
        http.on_response(StatusCode::TOO_MANY_REQUESTS, &headers(date, Some("9")));
        assert!(!http.client().err().unwrap().outcome_unknown());
    }
}

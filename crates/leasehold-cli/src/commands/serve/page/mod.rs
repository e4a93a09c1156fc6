//! The dashboard: its static files, its event stream, and the force-release action.
//!
//! A browser tab opens `/events`, and gets its view as JSON after each poll of the store. `/doctor`
//! returns the findings of `leasehold doctor`, and `/release` force-releases a lock.

use super::auth::Rejection;
use super::listener::Peer;
use super::samples::Sample;
use super::state::ServerState;
use super::views::{LockPage, Overview, RowQuery, StoreView};
use crate::checkup;
use crate::output::stderr::print_message;
use crate::output::stdout::to_json;
use crate::output::view::{self, timestamp};
use crate::store::revoke::{FOREIGN_KEY_MESSAGE, Revocation, revoked_text};
use axum::body::Body;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use futures_util::stream::unfold;
use leasehold::diagnose::{Finding, Severity};
use leasehold::internal::text::format_duration;
use leasehold::{ClaimId, ClaimState, ResourceName};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use std::convert::Infallible;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// The path, content type and content of each static file.
const FILES: [(&str, &str, &str); 12] = [
    ("/", HTML, include_str!("page.html")),
    ("/chart.js", JAVASCRIPT, include_str!("chart.js")),
    ("/events.js", JAVASCRIPT, include_str!("events.js")),
    ("/lock.js", JAVASCRIPT, include_str!("lock.js")),
    ("/navigation.js", JAVASCRIPT, include_str!("navigation.js")),
    ("/overview.js", JAVASCRIPT, include_str!("overview.js")),
    ("/page.css", CSS, include_str!("page.css")),
    ("/page.js", JAVASCRIPT, include_str!("page.js")),
    ("/release.js", JAVASCRIPT, include_str!("release.js")),
    ("/show.js", JAVASCRIPT, include_str!("show.js")),
    ("/stream.js", JAVASCRIPT, include_str!("stream.js")),
    ("/timeline.js", JAVASCRIPT, include_str!("timeline.js")),
];

/// The dashboard may load only its own files, and send requests only to this server.
const COMMON_HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-cache"),
];

const MIN_EVENT_INTERVAL: Duration = Duration::from_millis(200);

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

const DEFAULT_ROWS: usize = 200;

/// How long the findings of `leasehold doctor` are cached.
const FINDINGS_TTL: Duration = Duration::from_mins(10);

const MAX_PERSON_CHARS: usize = 100;

const API_PATHS: [&str; 3] = ["/events", "/doctor", "/release"];

/// Handles all dashboard requests. One handler for all paths keeps the binary small.
pub async fn handle(State(server): State<Arc<ServerState>>, request: Request) -> Response {
    route(server, request)
        .await
        .unwrap_or_else(IntoResponse::into_response)
}

async fn route(server: Arc<ServerState>, request: Request) -> Result<Response, Rejection> {
    // No request has a body.
    let (request, _) = request.into_parts();
    let path = request.uri.path();
    let file = FILES.iter().find(|(file_path, ..)| *file_path == path);
    if file.is_none() && !API_PATHS.contains(&path) {
        return Err((StatusCode::NOT_FOUND, String::new()));
    }

    let is_allowed = match &request.method {
        &Method::POST => path == "/release",
        method => path != "/release" && [Method::GET, Method::HEAD].contains(method),
    };
    if !is_allowed {
        return Err((StatusCode::METHOD_NOT_ALLOWED, String::new()));
    }

    match (path, file) {
        ("/events", _) => events(server, &request),
        ("/doctor", _) => findings(&server, &request).await,
        // `/release` is the only path that is left without a file.
        (_, None) => release(&server, &request).await,
        (_, Some((_, mime, text))) => {
            server.auth.check_host(&request.headers)?;
            Ok((COMMON_HEADERS, [(header::CONTENT_TYPE, *mime)], *text).into_response())
        }
    }
}

fn peer(request: &Parts) -> &Peer {
    let info = request.extensions.get::<ConnectInfo<Peer>>();
    &info.expect("the server adds it to each request").0
}

enum PageView {
    Overview(RowQuery),
    Lock(ResourceName),
}

/// The server-sent events for one browser tab.
struct PageStream {
    server: Arc<ServerState>,
    /// Signals a change after each poll of the store. Its value becomes true on shutdown.
    shutdown: watch::Receiver<bool>,
    view: PageView,
    /// For the page of one lock, inspects that lock at each change of its holder. It never
    /// completes, and runs only while `next_event` polls it.
    follower: Pin<Box<dyn Future<Output = Infallible> + Send>>,
    /// The JSON of the last view that was sent; empty before the first event.
    sent_view: String,
    /// The newest sample that was sent.
    sample: Option<Sample>,
}

/// Streams an event after each poll of the store. An event has the view only if it has changed.
fn events(server: Arc<ServerState>, request: &Parts) -> Result<Response, Rejection> {
    let peer = peer(request);
    server.auth.check_data(peer, &request.headers)?;

    let query = |key| query_param(&request.uri, key);
    let view = match query("lock") {
        Some(name) => {
            let resource = ResourceName::new(&name).map_err(|err| bad_request(err.to_string()))?;
            if !server.watcher.is_shown(&name) {
                return Err(bad_request("this server does not show this lock".into()));
            }
            PageView::Lock(resource)
        }
        None => PageView::Overview(RowQuery {
            search: query("search").unwrap_or_default(),
            sort: query("sort").unwrap_or_default(),
            rows: query("rows")
                .and_then(|rows| rows.parse().ok())
                .unwrap_or(DEFAULT_ROWS),
        }),
    };

    peer.disable_timeout();
    let follower: Pin<Box<dyn Future<Output = Infallible> + Send>> = match &view {
        PageView::Overview(_) => Box::pin(pending()),
        PageView::Lock(resource) => Box::pin(Arc::clone(&server.watcher).follow(resource.clone())),
    };

    let shutdown = server.watcher.subscribe();
    let stream = PageStream {
        server,
        shutdown,
        view,
        follower,
        sent_view: String::new(),
        sample: None,
    };
    let events = unfold(stream, |mut stream| async move {
        let event = stream.next_event().await?;
        Some((Ok::<_, Infallible>(event), stream))
    });

    // Without this header, nginx buffers small events.
    let unbuffered = (HeaderName::from_static("x-accel-buffering"), "no");
    let headers = [(header::CONTENT_TYPE, "text/event-stream"), unbuffered];
    Ok((COMMON_HEADERS, headers, Body::from_stream(events)).into_response())
}

impl PageStream {
    /// Waits for an update and returns it as an event. Returns `None` on shutdown.
    async fn next_event(&mut self) -> Option<String> {
        let delay = if self.sent_view.is_empty() {
            Duration::ZERO
        } else {
            MIN_EVENT_INTERVAL
        };
        let updates = async {
            sleep(delay).await;
            timeout(KEEP_ALIVE_INTERVAL, self.shutdown.changed()).await
        };

        let changed = tokio::select! {
            changed = updates => changed,
            never = &mut self.follower => match never {},
        };
        match changed {
            Ok(changed) => changed.ok()?,
            // An SSE comment shows the browser and any proxies that the stream is alive.
            Err(_) => return Some(":\n\n".into()),
        }
        if *self.shutdown.borrow_and_update() {
            return None;
        }

        let (store, view) = self.render();
        let mut event = format!("data: {{\"store\":{store}");
        if view != self.sent_view {
            event.extend([",\"view\":", &view]);
        }
        if let Some(samples) = self.changed_samples() {
            event.extend([",\"samples\":", &samples]);
        }

        self.sent_view = view;
        Some(event + "}\n\n")
    }

    /// Returns the data of the overview's chart, if it has changed.
    fn changed_samples(&mut self) -> Option<String> {
        let records = self.server.watcher.records();
        let previous = std::mem::replace(&mut self.sample, records.samples.last());
        (matches!(self.view, PageView::Overview(_)) && previous != self.sample)
            .then(|| json_text(&records.samples))
    }

    fn render(&self) -> (String, String) {
        let records = self.server.watcher.records();
        let now = self.server.watcher.clock.now();
        let store = json_text(&StoreView::new(&records, self.server.store.title(), now));
        let view = match &self.view {
            PageView::Overview(query) => json_text(&Overview::new(&records, query)),
            PageView::Lock(resource) => {
                json_text(&LockPage::new(&records, resource, self.server.store.url()))
            }
        };
        (store, view)
    }
}

async fn findings(server: &ServerState, request: &Parts) -> Result<Response, Rejection> {
    let peer = peer(request);
    server.auth.check_data(peer, &request.headers)?;
    peer.disable_timeout();

    // The lock is held during the checks, so that concurrent requests do not run them in parallel.
    let mut cache = server.cached_findings.lock().await;
    let text = match &*cache {
        Some((at, text)) if at.elapsed() < FINDINGS_TTL => text.clone(),
        _ => {
            let report = server.check_store().await;
            let text = to_json(&report);
            // Failures are not cached: the store may have recovered by the next request.
            *cache = report
                .error
                .is_none()
                .then(|| (Instant::now(), text.clone()));
            text
        }
    };

    Ok((
        COMMON_HEADERS,
        [(header::CONTENT_TYPE, "application/json")],
        text,
    )
        .into_response())
}

/// The rules of this server, and the findings of `leasehold doctor`.
#[derive(Debug, Serialize)]
struct DoctorReport {
    allows_release: bool,
    findings: Vec<Finding>,
    error: Option<String>,
}

impl ServerState {
    async fn check_store(&self) -> DoctorReport {
        let store = self.store.clone();
        let (sender, report) = oneshot::channel();
        // The checks block. They get a thread of their own, since the runtime's shutdown would wait
        // for a task of `spawn_blocking`.
        let check = move || sender.send(checkup::run_checks(&store, true));
        let report = match thread::Builder::new().spawn(check) {
            Ok(_) => report.await.map_err(std::io::Error::other),
            Err(error) => Err(error),
        };
        let (mut findings, error) = match report {
            Ok(Ok(findings)) => (findings, None),
            Ok(Err(fault)) => (Vec::new(), Some(fault.message)),
            Err(error) => (Vec::new(), Some(error.to_string())),
        };

        findings.retain(|finding| finding.severity > Severity::Ok);
        let allows_release = self.auth.allows_release;
        DoctorReport {
            allows_release,
            findings,
            error,
        }
    }
}

/// Force-releases a lock and writes the audit log. With `now`, it can be granted again at once.
async fn release(server: &ServerState, request: &Parts) -> Result<Response, Rejection> {
    server.auth.check_release(&request.headers)?;

    let query = |key| query_param(&request.uri, key).unwrap_or_default();
    let name = query("name");
    let person = query("by");
    let now = query("now") == "true";
    let person = person.trim();

    if person.is_empty() || person.chars().count() > MAX_PERSON_CHARS {
        return Err(bad_request(format!(
            "enter your name for the audit log: {MAX_PERSON_CHARS} characters at most"
        )));
    }
    if !server.watcher.is_shown(&name) {
        return Err(bad_request("this server does not show this lock".into()));
    }

    // The dialog may have been open for minutes, so `holders` has the claim IDs that it named, even
    // if there are none. Only a script omits the parameter, to revoke every holder.
    let named = query_param(&request.uri, "holders");
    let is_named = |claim: ClaimId| {
        let claim = claim.to_string();
        named
            .as_ref()
            .is_none_or(|named| named.split(',').any(|id| id == claim))
    };
    let revocation = server.watcher.monitor.revoke(&name, now, is_named).await;

    let revoked = revocation.iter().flat_map(|revocation| &revocation.revoked);
    let names: Vec<String> = revoked.map(view::client_text).collect();
    let from = if names.is_empty() {
        String::new()
    } else {
        format!(" from {}", names.join(", "))
    };

    let (status, result) = match revocation {
        Ok(revocation) => describe(&revocation, now),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason),
    };

    print_message(format_args!(
        "{} {person:?} at {} force-releases the lock {name:?}{}{from}: {result}",
        timestamp(),
        peer(request).address,
        if now { " at once" } else { "" },
    ));

    Ok((status, result).into_response())
}

/// Returns the status and the text of the response to a force-release.
fn describe(revocation: &Revocation, now: bool) -> (StatusCode, String) {
    if revocation.outcome.is_foreign {
        return (StatusCode::CONFLICT, FOREIGN_KEY_MESSAGE.into());
    }
    if revocation.revoked.is_empty() && revocation.kept > 0 {
        let reason = "the lock has another holder now, so it was not released";
        return (StatusCode::CONFLICT, reason.into());
    }

    let mut text = revoked_text(revocation.outcome, now).to_owned();
    if revocation.kept > 0 {
        text += &format!(
            "; holders that were not named keep their permits ({})",
            revocation.kept
        );
    }

    // A detached hold may have no process that releases it after a revocation.
    let detached = revocation
        .revoked
        .iter()
        .filter(|holder| holder.state == ClaimState::Detached);
    if !now && let Some(left) = detached.filter_map(|holder| holder.lease_left).max() {
        text += &format!(
            "; the lock has a detached hold, so it stays taken for up to {}; if nothing is running under it, force-release it again without waiting for the holder",
            format_duration(left)
        );
    }

    (StatusCode::OK, text)
}

fn bad_request(message: String) -> Rejection {
    (StatusCode::BAD_REQUEST, message)
}

fn json_text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("strings and numbers always serialize")
}

fn query_param(uri: &Uri, key: &str) -> Option<String> {
    let pairs = uri
        .query()?
        .split('&')
        .filter_map(|pair| pair.split_once('='));
    let value = pairs
        .filter(|(name, _)| *name == key)
        .map(|(_, value)| value)
        .next()?;
    Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_param_is_percent_decoded() {
        let uri: Uri = "/events?sort=name&lock=a%26b%3D%E9%8E%96%2F..&rows="
            .parse()
            .unwrap();

        assert_eq!(query_param(&uri, "lock").unwrap(), "a&b=鎖/..");
        assert_eq!(query_param(&uri, "rows").unwrap(), "");
        assert_eq!(query_param(&uri, "search"), None);
        assert_eq!(query_param(&"/events".parse().unwrap(), "lock"), None);
    }
}

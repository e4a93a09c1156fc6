//! `leasehold serve`: shows the holders and waiters of a store on a dashboard, and to Prometheus.

mod auth;
mod bars;
mod deadlocks;
mod history;
mod history_file;
mod incidents;
mod listener;
mod monitor;
mod order;
mod page;
mod pools;
mod records;
mod samples;
mod state;
mod store_metrics;
mod views;
mod watcher;

use crate::args::Serve;
use crate::os::service::shutdown_signal;
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, os_fault};
use crate::output::stderr::print_message;
use crate::store::Store;
use crate::store::client::block_on;
use auth::AuthPolicy;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::future::join;
use listener::{LimitedListener, Peer};
use monitor::StoreMonitor;
use state::ServerState;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::sleep;
use watcher::Watcher;

const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves until a termination signal arrives.
pub fn serve(args: Serve) -> Result<Code, Fault> {
    let access = AuthPolicy::new(&args)?;
    check_address(&args.listen)?;
    let store = Store::choose(&args.store.to_options())?;
    block_on(run(args, access, store))
}

/// Rejects `9464` and `:9464`, which do not say which hosts may connect.
fn check_address(listen: &str) -> Result<(), Fault> {
    let is_complete = listen
        .rsplit_once(':')
        .is_some_and(|(host, port)| !["", "*"].contains(&host) && port.parse::<u16>().is_ok());
    if is_complete {
        return Ok(());
    }

    Err(Fault::usage(format!(
        "--listen {listen}: expected an address and a port, such as 127.0.0.1:9464 for this host only, or 0.0.0.0:9464 for all hosts"
    )))
}

async fn run(args: Serve, access: AuthPolicy, store: Store) -> Result<Code, Fault> {
    let signal = shutdown_signal().map_err(os_fault)?;

    let invalid = |error| Fault::usage(format!("--listen {}: {error}", args.listen));
    let listener = TcpListener::bind(&args.listen).await.map_err(invalid)?;
    let address = listener.local_addr().map_err(invalid)?;

    let monitor = StoreMonitor::start(store.clone()).await?;
    let (watcher, file) = Watcher::new(monitor, args.pattern, args.history.as_deref())?;
    if !args.store.quiet {
        let fragment = args
            .link_view
            .map(|view| format!("#{view}"))
            .unwrap_or_default();
        print_message(format_args!("serving http://{address}/metrics"));
        print_message(format_args!(
            "the dashboard is at http://{address}/{fragment}"
        ));
    }

    let server = ServerState {
        watcher: Arc::clone(&watcher),
        max_locks: args.max,
        auth: access,
        store,
        cached_findings: Mutex::default(),
    };

    let (notify, notified) = tokio::sync::oneshot::channel();
    let graceful = async move { notified.await.unwrap_or_default() };
    let service = routes(server).into_make_service_with_connect_info::<Peer>();
    let serving =
        axum::serve(LimitedListener::new(listener), service).with_graceful_shutdown(graceful);

    let mut code = exit::OK;
    let shutdown = async {
        code = Code::from_shutdown(signal.await);
        watcher.shutdown();
        // In-flight requests may finish, but cannot delay the exit beyond the timeout.
        let _ = notify.send(());
        sleep(SHUTDOWN_TIMEOUT).await;
    };

    let server_task = async {
        let result = tokio::select! {
            result = serving => result,
            () = shutdown => Ok(()),
        };

        // If serving fails, no signal stops the watcher, and the `join` below would never end.
        watcher.shutdown();
        result
    };

    let (result, ()) = join(server_task, watcher.run(file)).await;
    result.map_err(os_fault)?;

    watcher.monitor.disconnect().await;
    Ok(code)
}

fn routes(server: ServerState) -> Router {
    let routes = Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(health));
    routes.fallback(page::handle).with_state(Arc::new(server))
}

async fn metrics(State(server): State<Arc<ServerState>>) -> Response {
    let is_slow = server.watcher.records().is_slow();
    let mut scrape = server.watcher.monitor.scrape(is_slow).await;
    if let Ok(Some(locks)) = &mut scrape.locks {
        locks.retain(|lock| server.watcher.is_shown(lock.resource.as_str()));
    }

    let now = server.watcher.clock.now();
    let text = store_metrics::to_text(scrape, &server.watcher.records(), server.max_locks, now)
        + &server.watcher.monitor.process_metrics();
    ([(header::CONTENT_TYPE, METRICS_CONTENT_TYPE)], text).into_response()
}

async fn health(State(server): State<Arc<ServerState>>) -> Response {
    match server.watcher.monitor.check_health().await {
        Ok(()) => "ok\n".into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n").into_response(),
    }
}

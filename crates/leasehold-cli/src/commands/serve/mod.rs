//! `leasehold serve`: shows the holders and waiters of a store on a dashboard, and to Prometheus.

mod access;
mod bars;
mod deadlocks;
mod history_file;
mod listener;
mod monitor;
mod order;
mod page;
mod past;
mod records;
mod samples;
mod state;
mod store_metrics;
mod troubles;
mod views;
mod watcher;

use crate::args::Serve;
use crate::os::service::shutdown_signal;
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, os_fault};
use crate::output::stderr::print_message;
use crate::store::Store;
use crate::store::client::block_on;
use access::Access;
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

const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

const FAREWELL: Duration = Duration::from_secs(5);

/// Serves until a termination signal arrives.
pub fn serve(args: Serve) -> Result<Code, Fault> {
    let access = Access::new(&args)?;
    check_address(&args.listen)?;
    let store = Store::choose(&args.store.to_options())?;
    block_on(run(args, access, store))
}

/// Rejects `9464` and `:9464`, which do not say which hosts may connect.
fn check_address(listen: &str) -> Result<(), Fault> {
    let is_whole = listen
        .rsplit_once(':')
        .is_some_and(|(host, port)| !["", "*"].contains(&host) && port.parse::<u16>().is_ok());
    if is_whole {
        return Ok(());
    }
    Err(Fault::usage(format!(
        "--listen {listen}: expected an address and a port, such as 127.0.0.1:9464 for this host only, or 0.0.0.0:9464 for all hosts"
    )))
}

async fn run(args: Serve, access: Access, store: Store) -> Result<Code, Fault> {
    let ended = shutdown_signal().map_err(os_fault)?;
    let wrong = |error| Fault::usage(format!("--listen {}: {error}", args.listen));
    let listener = TcpListener::bind(&args.listen).await.map_err(wrong)?;
    let address = listener.local_addr().map_err(wrong)?;
    let monitor = StoreMonitor::start(store.clone()).await?;
    let (watcher, file) = Watcher::new(monitor, args.pattern, args.history.as_deref())?;
    if !args.store.quiet {
        print_message(format_args!("serving http://{address}/metrics"));
        print_message(format_args!("the dashboard is at http://{address}/"));
    }
    let server = ServerState {
        watcher: Arc::clone(&watcher),
        max: args.max,
        access,
        store,
        findings: Mutex::default(),
    };
    let (notify, notified) = tokio::sync::oneshot::channel();
    let graceful = async move { notified.await.unwrap_or_default() };
    let service = routes(server).into_make_service_with_connect_info::<Peer>();
    let serving =
        axum::serve(LimitedListener::new(listener), service).with_graceful_shutdown(graceful);
    let mut code = exit::OK;
    let ending = async {
        code = Code::from_shutdown(ended.await);
        watcher.end();
        // In-flight requests may finish, but cannot delay the exit beyond the timeout.
        let _ = notify.send(());
        sleep(FAREWELL).await;
    };
    let answering = async {
        let done = tokio::select! {
            done = serving => done,
            () = ending => Ok(()),
        };
        watcher.end();
        done
    };
    let (done, ()) = join(answering, watcher.run(file)).await;
    done.map_err(os_fault)?;
    watcher.monitor.disconnect().await;
    Ok(code)
}

fn routes(server: ServerState) -> Router {
    let routes = Router::new().route("/metrics", get(metrics)).route("/healthz", get(health));
    routes.fallback(page::page).with_state(Arc::new(server))
}

async fn metrics(State(server): State<Arc<ServerState>>) -> Response {
    let is_slow = server.watcher.records().is_slow();
    let mut snapshot = server.watcher.monitor.inspect(is_slow).await;
    if let Ok(Some(locks)) = &mut snapshot.seen {
        locks.retain(|lock| server.watcher.shows(lock.resource.as_str()));
    }
    let now = server.watcher.clock.now();
    let text = store_metrics::rendered(snapshot, &server.watcher.records(), server.max, now)
        + &server.watcher.monitor.own_metrics();
    ([(header::CONTENT_TYPE, TEXT)], text).into_response()
}

async fn health(State(server): State<Arc<ServerState>>) -> Response {
    match server.watcher.monitor.is_up().await {
        Ok(()) => "ok\n".into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n").into_response(),
    }
}

//! The runtime and the client of a command.

use super::Store;
use crate::args::options::StoreOptions;
use crate::os::{new_runtime, now};
use crate::output::fault::{Fault, os_fault};
use futures_util::FutureExt;
use leasehold::internal::FirstPause;
use leasehold::url::Scheme;
use leasehold::{Client, Error};
use std::pin::pin;
use std::time::Duration;
use tokio::task::LocalSet;
use tokio::time::timeout;

const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long one attempt at a lock may take once the first pause has used up the wait.
const TIMEOUT_AFTER_PAUSE: Duration = Duration::from_secs(1);

/// Runs `work` on a new single-threaded runtime.
pub fn block_on<T>(work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    // Boxed, so that commands with the same result type share the runtime's code.
    LocalSet::new().block_on(&new_runtime().map_err(os_fault)?, work.boxed_local())
}

/// Returns the store for one request. `--url-file` may be a pipe, which can be read only once.
pub fn choose_store(options: &StoreOptions) -> Result<Store, Fault> {
    let store = Store::choose(options)?;
    if !options.quiet {
        store.warn_if_missing();
    }
    Ok(store)
}

/// Connects, sends a request that needs no grant, and disconnects.
pub fn with_client<T>(
    options: &StoreOptions,
    send: impl AsyncFnOnce(&Client) -> Result<T, Error>,
) -> Result<T, Fault> {
    let first_pause = FirstPause::default();
    first_pause.skip();
    with_client_after(first_pause, options, send)
}

/// Like [`with_client`], but unless `first_pause` is skipped, it first waits for an open recovery.
pub fn with_client_after<T>(
    first_pause: FirstPause,
    options: &StoreOptions,
    send: impl AsyncFnOnce(&Client) -> Result<T, Error>,
) -> Result<T, Fault> {
    let store = choose_store(options)?;
    let builder = Client::builder().first_pause(first_pause);

    request_once(store.connect_with(builder), async |client| {
        // Only the client that creates an SQL table can warn about its location.
        let is_sql = matches!(store.scheme(), Scheme::MySql | Scheme::Postgres);
        if is_sql {
            for warning in client.warnings().iter() {
                store.warn_once(warning);
            }
        }

        send(client).await
    })
}

/// Like [`with_client`], but with the client that `connecting` returns, such as a read-only one.
pub fn request_once<T>(
    connecting: impl Future<Output = Result<Client, Error>>,
    send: impl AsyncFnOnce(&Client) -> Result<T, Error>,
) -> Result<T, Fault> {
    block_on(async {
        let client = connecting.await?;
        let reply = send(&client).await;
        disconnect(client).await;
        Ok(reply?)
    })
}

/// Awaits `work` for `limit`, or for longer if connecting waits for a pause of the store.
pub async fn timeout_after_pause<T>(
    mut limit: Duration,
    first_pause: &FirstPause,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = pin!(work);
    loop {
        if let Ok(output) = timeout(limit, &mut work).await {
            return Some(output);
        }

        limit = (first_pause.end()? + TIMEOUT_AFTER_PAUSE).since(now());
        if limit.is_zero() {
            return None;
        }
    }
}

/// Disconnects a client, so that its claims are withdrawn before this process exits.
pub async fn disconnect(client: Client) {
    client.finish_restores().await;
    let _ = timeout(DISCONNECT_TIMEOUT, client.shutdown()).await;
}

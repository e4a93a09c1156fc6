//! The runtime and the client of a command.

use super::Store;
use crate::args::options::StoreOptions;
use crate::os::runtime;
use crate::output::fault::{Fault, refused};
use crate::output::stderr::print_message;
use leasehold::Client;
use leasehold::url::Scheme;
use std::future::Future;
use std::time::Duration;
use tokio::task::LocalSet;
use tokio::time::timeout;

/// How long disconnecting from the store may take.
const GOODBYE: Duration = Duration::from_secs(2);

/// Runs `work` on a runtime of this thread's own.
pub fn on_runtime<T>(work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    LocalSet::new().block_on(&runtime().map_err(refused)?, work)
}

/// Returns the store for one request. `--url-file` may be a pipe, which can be read only once.
pub fn choose_store(options: &StoreOptions) -> Result<Store, Fault> {
    let store = Store::choose(options)?;
    if !options.quiet {
        store.warn_if_missing();
    }
    Ok(store)
}

/// Connects, sends the request, and disconnects.
pub fn with_client<T, F>(options: &StoreOptions, ask: impl FnOnce(Client) -> F) -> Result<T, Fault>
where
    F: Future<Output = Result<T, leasehold::Error>>,
{
    let store = choose_store(options)?;
    request(store.connect(None), |client| {
        // Only the client that creates an SQL table can warn of its place.
        let is_sql = matches!(store.scheme(), Some(Scheme::MySql | Scheme::Postgres));
        for warning in client.warnings().iter().filter(|_| is_sql && !options.quiet) {
            print_message(format_args!("warning: {}: {warning}", store.title()));
        }
        ask(client)
    })
}

/// Does the same with a read-only client.
pub fn with_reader<T, F>(store: &Store, ask: impl FnOnce(Client) -> F) -> Result<T, Fault>
where
    F: Future<Output = Result<T, leasehold::Error>>,
{
    request(store.connect_read_only(), ask)
}

fn request<T, F>(
    connecting: impl Future<Output = Result<Client, leasehold::Error>>,
    ask: impl FnOnce(Client) -> F,
) -> Result<T, Fault>
where
    F: Future<Output = Result<T, leasehold::Error>>,
{
    on_runtime(async {
        let client = connecting.await?;
        let answer = ask(client.clone()).await;
        disconnect(client).await;
        Ok(answer?)
    })
}

/// Disconnects a client, so that its claims are withdrawn before this process ends.
pub async fn disconnect(client: Client) {
    let _ = timeout(GOODBYE, client.shutdown()).await;
}

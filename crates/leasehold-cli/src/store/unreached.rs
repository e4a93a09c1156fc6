//! Warns about a store that this process has never reached, since its URL may be wrong.

use super::Store;
use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use leasehold::Error;
use leasehold::internal::slow_lookup;
use std::cell::Cell;
use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

const WARNING_DELAY: Duration = Duration::from_secs(10);

/// True once this process has reached its store. `elect` connects again for each term, and a later
/// failure is an ordinary outage, not a wrong URL.
static HAS_CONNECTED: AtomicBool = AtomicBool::new(false);

/// The warning for one series of attempts to connect. `--quiet` does not hide it.
pub struct UnreachedWarning {
    title: String,
    is_needed: bool,
    last_error: Cell<Option<Error>>,
}

impl UnreachedWarning {
    /// Prepares the warning. A wait whose `timeout` comes first ends with an error instead.
    pub fn new(store: &Store, timeout: Option<Duration>) -> UnreachedWarning {
        let is_long_wait = timeout.is_none_or(|timeout| timeout > WARNING_DELAY);

        UnreachedWarning {
            title: store.title(),
            is_needed: is_long_wait && !HAS_CONNECTED.load(Ordering::Relaxed),
            last_error: Cell::new(None),
        }
    }

    /// Records the cause that the warning will name.
    pub fn on_failure(&self, error: &Error) {
        self.last_error.set(Some(error.clone()));
    }

    /// Disables the warning for the rest of this process.
    pub fn on_connected(&self) {
        HAS_CONNECTED.store(true, Ordering::Relaxed);
    }

    /// Prints the warning after [`WARNING_DELAY`], unless this future is dropped first.
    pub async fn print_when_due(&self) -> Infallible {
        sleep(WARNING_DELAY).await;

        if self.is_needed {
            let cause = match self.last_error.take() {
                Some(error) => Fault::from(error).message,
                None => slow_lookup().unwrap_or_else(|| "no response".into()),
            };
            print_message(format_args!(
                "warning: {} has not been reached in {} s, still trying; check its URL: {cause}",
                self.title,
                WARNING_DELAY.as_secs()
            ));
        }

        pending().await
    }
}

//! The `doctor` checks for SQLite.

mod content;
mod files;
mod header;
mod temp_database;

pub(crate) use temp_database::TempDatabase;

use super::config::Config;
use super::store::unknown_boot_error;
use super::worker::NAME;
use crate::error::{Error, ErrorCause};
use crate::finding::Finding;
use crate::runtime::{Runtime, boot_clock};
use crate::url::Url;
use std::time::Duration;
use tokio::sync::oneshot;

/// Bounds all checks together: a network file system without its server never responds.
const DIAGNOSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Checks the file that `url` names. Runs on the thread of `runtime`.
///
/// # Errors
/// `Config` for an invalid URL, `Permission` if the file cannot be inspected, `Unavailable` if its
/// file system does not respond, `Unsupported` if this host cannot have such locks.
pub(crate) async fn diagnose(url: &Url, runtime: &Runtime) -> Result<Vec<Finding>, Error> {
    let config = Config::parse(url).map_err(|error| error.with_engine(NAME))?;
    let path = config.path.display().to_string();
    let url = url.to_owned();
    let runtime = runtime.clone();

    let checked = run_with_timeout(DIAGNOSE_TIMEOUT, move || {
        boot_clock().map_err(unknown_boot_error)?;
        let mut findings = files::check_all(&config, &url)?;
        findings.extend(content::check_all(&config.path, &runtime));
        Ok(findings)
    });

    let timeout_error = || {
        let secs = DIAGNOSE_TIMEOUT.as_secs();
        Error::unavailable(format!(
            "the file system of {path} did not answer within {secs} s"
        ))
        .with_cause(ErrorCause::ServerTimeout)
    };
    checked
        .await
        .unwrap_or_else(|| Err(timeout_error()))
        .map_err(|error: Error| error.with_engine(NAME))
}

/// Runs `work` on its own thread. Returns `None` after `timeout`, and leaves the thread running.
async fn run_with_timeout<T: Send + 'static>(
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, outcome) = oneshot::channel();
    Runtime::thread("leasehold-doctor", move || drop(sender.send(work()))).ok()?;
    Runtime::timeout(timeout, outcome).await?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[tokio::test]
    async fn slow_work_times_out_without_blocking_caller() {
        assert_eq!(
            run_with_timeout(Duration::from_secs(30), || 7).await,
            Some(7)
        );
        let (sender, receiver) = channel::<()>();
        assert_eq!(
            run_with_timeout(Duration::from_millis(20), move || receiver.recv().is_err()).await,
            None
        );
        drop(sender);
    }
}

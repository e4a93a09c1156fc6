//! The `doctor` checks for SQLite.

mod content;
mod files;
mod stand_in;

pub(crate) use stand_in::StandIn;

use super::config::Config;
use super::store::unknown_boot;
use super::worker::NAME;
use crate::error::Error;
use crate::finding::Finding;
use crate::world::{World, boot_id};
use std::time::Duration;
use tokio::sync::oneshot;

/// Bounds all checks together: a network file system without its server never responds.
const LIMIT: Duration = Duration::from_secs(15);

/// Checks the file that `url` names. Runs on the thread of `world`.
///
/// # Errors
/// `Config` for an invalid URL, `Permission` if the file cannot be inspected, `Unavailable` if its
/// file system does not respond, `Unsupported` if this host cannot have such locks.
pub(crate) async fn diagnose(url: &str, world: &World) -> Result<Vec<Finding>, Error> {
    let config = Config::parse(url).map_err(|error| error.on(NAME))?;
    let path = config.path.display().to_string();
    let (url, world) = (url.to_owned(), world.clone());
    let checked = within(LIMIT, move || {
        boot_id().map_err(unknown_boot)?;
        let mut findings = files::checks(&config, &url)?;
        findings.extend(content::checks(&config.path, &world));
        Ok(findings)
    });
    let late = || {
        let limit = LIMIT.as_secs();
        Error::unavailable(format!("the file system of {path} did not answer within {limit} s"))
    };
    checked.await.unwrap_or_else(|| Err(late())).map_err(|error: Error| error.on(NAME))
}

/// Runs `work` on its own thread. Returns `None` after `timeout`, and leaves the thread running.
async fn within<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, outcome) = oneshot::channel();
    World::thread("leasehold-doctor", move || drop(done.send(work()))).ok()?;
    World::within(limit, outcome).await?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[tokio::test]
    async fn work_that_takes_too_long_is_left_to_itself() {
        assert_eq!(within(Duration::from_secs(30), || 7).await, Some(7));
        let (never, hung) = channel::<()>();
        assert_eq!(within(Duration::from_millis(20), move || hung.recv().is_err()).await, None);
        drop(never);
    }
}

//! Tells `top` and the dashboard why holds have ended.

use futures_util::future::join_all;
use leasehold::{Client, Notice};
use std::time::Duration;
use tokio::time::timeout;

/// The most notices for one event. Each costs as much as an acquire and a release.
pub const MOST_NOTICES: usize = 32;

/// How long posting may delay the exit of this process.
const LIMIT: Duration = Duration::from_secs(2);

/// Posts the notices. Errors are ignored, since no lock depends on a notice.
pub async fn post(client: &Client, notices: Vec<Notice>) {
    let posts = notices.into_iter().take(MOST_NOTICES).map(async |notice| {
        if let Ok(Some(guard)) = client.post(notice).await {
            let _ = guard.release().await;
        }
    });
    let _ = timeout(LIMIT, join_all(posts)).await;
}

//! The `doctor` checks for object storage.

use super::NAME;
use super::config::Bucket;
use crate::engines::record::support::store_clock;
use crate::error::Error;
use crate::finding::Finding;
use crate::runtime::Runtime;
use crate::url::Url;
use std::time::Duration;

/// A larger skew gets a warning. S3 rejects requests from a host whose clock is 15 minutes off.
const MAX_CLOCK_SKEW: Duration = Duration::from_mins(1);

/// Checks the bucket at `url`.
///
/// # Errors
/// Fails if the store is unreachable, rejects this user, or has no conditional writes.
pub(crate) async fn diagnose(url: &Url, runtime: &Runtime) -> Result<Vec<Finding>, Error> {
    let tag_error = |error: Error| error.with_engine(NAME);
    let bucket = Bucket::new(url, runtime).map_err(tag_error)?;
    let etags = bucket.probe(runtime).run().await.map_err(tag_error)?;

    let store_time = super::clock::read(&bucket, etags)
        .await
        .map_err(tag_error)?;
    let proxy = store_clock::diagnose("objects.proxy_clock", &bucket.http, store_time);

    let conditions = Finding::ok(
        "objects.conditions",
        "two processes cannot both take a lock",
        "the store refuses to replace an object that has changed",
    );

    let skew = Duration::from_micros(bucket.http.server_micros().abs_diff(runtime.wall_micros()));
    let observed = format!(
        "this host's clock and the store's differ by about {} s",
        skew.as_secs()
    );
    let clock = if skew < MAX_CLOCK_SKEW {
        Finding::ok("objects.clock", "the clock of this host is right", observed)
    } else {
        Finding::warning("objects.clock", "the clock of this host is wrong", observed)
            .means("Locks do not depend on it, but a store rejects requests if it is far off.")
            .costs("the clock may jump, which affects the timers of every program here, and the leases of a store on this host")
            .remedy("timedatectl set-ntp true")
    };

    let title = "the AWS tools use another server than the locks";
    let warnings = bucket
        .warnings
        .iter()
        .map(|warning| Finding::warning("objects.endpoint", title, warning));
    Ok([conditions, clock, proxy]
        .into_iter()
        .chain(warnings)
        .collect())
}

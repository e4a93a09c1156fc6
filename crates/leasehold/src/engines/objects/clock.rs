//! Reads the store's clock: writes an object, and reads its `Last-Modified`.

use super::config::Bucket;
use super::probe::{EtagForm, version_of};
use super::transport::explain;
use crate::error::{Error, ErrorKind};
use crate::net::http;
use leasehold_core::Instant;
use object_store::{Error as StoreError, GetOptions, PutMode};

/// No lock has this name.
const NAME: &str = ".clock";

const CONTENT: &str = "Leasehold writes this object to read the clock of the store.\n";

/// Returns a time that the store's clock has just shown, or `None` if the store reports none.
pub(super) async fn read(bucket: &Bucket, etags: EtagForm) -> Result<Option<Instant>, Error> {
    let (store, path) = (&bucket.store, bucket.folder.clone().join(NAME));
    let get = || store.get_opts(&path, GetOptions::default());
    // A conflict or a rate limit means that another client has just written it, which is as good.
    let put = async |mode: PutMode| match store.put_opts(&path, CONTENT.into(), mode.into()).await {
        Ok(_) | Err(StoreError::AlreadyExists { .. } | StoreError::Precondition { .. }) => Ok(()),
        Err(error) => {
            Some(explain(error)).filter(|it| !http::is_rate_limit(it)).map_or(Ok(()), Err)
        }
    };
    match put(PutMode::Overwrite).await {
        // A bucket policy may allow only conditional writes.
        Err(error) if error.kind() == ErrorKind::Permission => {
            let mode =
                get().await.map_or(PutMode::Create, |found| etags.replacing(version_of(&found)));
            put(mode).await?;
        }
        written => written?,
    }
    let found = get().await.map_err(explain)?;
    let stamp = http::from_unix_secs(found.meta.last_modified.timestamp());
    // Read the response to its end, so that the connection can be reused.
    found.bytes().await.map_err(explain)?;
    Ok(stamp)
}

//! Reads the store's clock: writes an object, and reads its `Last-Modified`.

use super::config::Bucket;
use super::probe::{EtagForm, version_of};
use super::transport::to_error;
use crate::error::{Error, ErrorKind};
use crate::net::http;
use leasehold_core::Instant;
use object_store::{Error as StoreError, GetOptions, PutMode};

/// No lock has this name.
const CLOCK_OBJECT: &str = ".clock";

const CONTENT: &str = "Leasehold writes this object to read the clock of the store.\n";

/// Returns a time that the store's clock has just shown, or `None` if the store reports none.
pub(super) async fn read(bucket: &Bucket, etags: EtagForm) -> Result<Option<Instant>, Error> {
    let store = &bucket.store;
    let path = bucket.folder.clone().join(CLOCK_OBJECT);
    let get = || store.get_opts(&path, GetOptions::default());

    // A conflict or a rate limit means that another client has just written it, which is as good.
    let put = async |mode: PutMode| match store.put_opts(&path, CONTENT.into(), mode.into()).await {
        Ok(_) | Err(StoreError::AlreadyExists { .. } | StoreError::Precondition { .. }) => Ok(()),
        Err(error) => Some(to_error(error))
            .filter(|error| !http::is_rate_limit(error))
            .map_or(Ok(()), Err),
    };

    match put(PutMode::Overwrite).await {
        // A bucket policy may allow only conditional writes.
        Err(error) if error.kind() == ErrorKind::Permission => {
            let mode = get().await.map_or(PutMode::Create, |object| {
                etags.update_mode(version_of(&object))
            });
            put(mode).await?;
        }
        result => result?,
    }

    let object = get().await.map_err(to_error)?;
    let timestamp = http::from_unix_secs(object.meta.last_modified.timestamp());

    // Read the response to its end, so that the connection can be reused.
    object.bytes().await.map_err(to_error)?;
    Ok(timestamp)
}

//! Finds the credentials of each cloud where its own tools look for them.
//!
//! Each `open_*` method configures a builder of the crate `object_store` from the URL and the
//! environment. For credentials that expire, it builds the store twice. The first build only
//! provides that crate's credential provider, which sends its requests through an `IssuerClient`.
//! The second is the real store: it gets that provider wrapped in a `RenewingProvider`, which keeps
//! the old credentials while a renewal fails, and sends its requests through the `Transport`.

mod aws;
mod azure;
mod environment;
mod google;

use super::credentials::{RenewingProvider, SharedProvider};
use super::issuer::IssuerClient;
use super::transport::{Transport, to_error};
use crate::error::Error;
use crate::url::settings::Settings;
use object_store::{ObjectStore, RetryConfig};
use std::sync::Arc;

pub(super) struct BucketOpener<'a> {
    /// Its `hosts` is the bucket's name.
    pub(super) settings: &'a Settings<'a>,
    /// A custom endpoint, or `None` for the cloud's own.
    pub(super) endpoint: Option<&'a str>,
    pub(super) transport: Transport,
}

/// An open bucket, the name of its service, and warnings about its settings.
pub(super) type OpenedBucket = (Arc<dyn ObjectStore>, String, Vec<String>);

impl BucketOpener<'_> {
    fn issuer(&self) -> IssuerClient {
        let http = Arc::clone(&self.transport.http);
        IssuerClient {
            http,
            authorization: None,
            skip_metadata: false,
        }
    }

    fn with_renewal<T: Send + Sync + 'static>(
        &self,
        source: &SharedProvider<T>,
    ) -> SharedProvider<T> {
        let Transport { http, renewal, .. } = &self.transport;
        RenewingProvider::on_runtime(Arc::clone(source), renewal.clone(), http.runtime())
    }
}

/// An engine must not repeat a request that the store may have executed.
fn no_retries() -> RetryConfig {
    RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    }
}

fn settings_error(error: object_store::Error) -> Error {
    let cause = to_error(error);
    match std::error::Error::source(&cause) {
        // The source is `object_store`'s message about the setting.
        Some(reason) => Error::config(format!(
            "the settings for this store cannot be used: {reason}"
        )),
        None => cause,
    }
}

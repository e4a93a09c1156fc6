//! One engine for each kind of store.
//!
//! Each engine's page describes its URL and the requirements of its store.

#[cfg(feature = "etcd")]
pub mod etcd;
pub(crate) mod fallback;
#[cfg(feature = "kubernetes")]
pub mod kubernetes;
pub mod memory;
#[cfg(feature = "_simulation")]
pub(crate) mod model_database;
#[cfg(feature = "mysql")]
pub mod mysql;
#[cfg(feature = "objects")]
pub mod objects;
#[cfg(feature = "postgres")]
pub mod postgres;
mod record;
#[cfg(feature = "redis")]
pub mod redis;
#[cfg(feature = "sqlite")]
pub mod sqlite;
#[cfg(feature = "zookeeper")]
pub mod zookeeper;

use crate::engine::{Context, Engine, EngineFuture};
use crate::error::Error;
use crate::url::{CredentialSource, Scheme, Url, ignored_settings, with_comment_hint};
use fallback::{Config, Fallback, FallbackEngine, FallbackParams};
use futures_util::future::BoxFuture;
use leasehold_core::Timing;
use std::sync::Arc;

/// The names of the engines in this build, as their capabilities report them. The conformance tests
/// fail unless each of them runs every suite.
#[doc(hidden)]
pub const COMPILED: &[&str] = &[
    "memory",
    #[cfg(feature = "sqlite")]
    "sqlite",
    #[cfg(feature = "redis")]
    "redis",
    #[cfg(feature = "postgres")]
    "postgres",
    #[cfg(feature = "mysql")]
    "mysql",
    #[cfg(feature = "etcd")]
    "etcd",
    #[cfg(feature = "zookeeper")]
    "zookeeper",
    #[cfg(feature = "objects")]
    "objects",
    #[cfg(feature = "kubernetes")]
    "kubernetes",
    #[cfg(feature = "redis")]
    "redlock",
    "fallback",
];

/// Opens the engine that `url` names.
///
/// # Errors
/// Those of [`Client::connect`](crate::Client::connect).
///
/// # Cancel safety
/// Dropping the future leaves nothing behind.
#[doc(hidden)]
pub async fn open(url: &str, context: Context) -> Result<Arc<dyn Engine>, Error> {
    open_with_credentials(&Url::parse(url)?, CredentialSource::default(), context).await
}

/// Like [`open`], with credentials that replace those of the URL.
///
/// The future is boxed, because the body of an `async fn` is compiled again in each crate that
/// awaits it. Here that would be the code of every store.
pub(crate) fn open_with_credentials(
    url: &Url,
    credentials: CredentialSource,
    context: Context,
) -> BoxFuture<'_, Result<Arc<dyn Engine>, Error>> {
    Box::pin(async move {
        ignored_settings::reject(url)?;
        open_scheme(url, credentials, context)
            .await
            .map_err(|error| with_comment_hint(error, url))
    })
}

#[allow(unused_variables, reason = "a build may have no store with a password")]
async fn open_scheme(
    url: &Url,
    credentials: CredentialSource,
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    match url.scheme {
        #[cfg(feature = "_simulation")]
        Scheme::Memory if url.scheme_name == "simulated" => {
            model_database::connect(&url.text(), context).await
        }
        Scheme::Memory => Ok(memory::open(&url.text()["memory:".len()..], context)),
        #[cfg(feature = "sqlite")]
        Scheme::Sqlite => sqlite::SqliteEngine::open(url, context),
        #[cfg(feature = "redis")]
        Scheme::Redis | Scheme::RedisSentinel | Scheme::RedisCluster => {
            Ok(redis::RedisEngine::connect(url, credentials, context).await?)
        }
        #[cfg(feature = "redis")]
        Scheme::Redlock => {
            Ok(redis::redlock::RedlockEngine::connect(url, credentials, context).await?)
        }
        #[cfg(feature = "postgres")]
        Scheme::Postgres => postgres::connect(url, credentials, context).await,
        #[cfg(feature = "mysql")]
        Scheme::MySql => mysql::connect(url, credentials, context).await,
        #[cfg(feature = "etcd")]
        Scheme::Etcd => etcd::connect(url, credentials, context).await,
        #[cfg(feature = "zookeeper")]
        Scheme::ZooKeeper => zookeeper::connect(url, credentials, context).await,
        #[cfg(feature = "objects")]
        Scheme::Objects => objects::connect(url, context).await,
        #[cfg(feature = "kubernetes")]
        Scheme::Kubernetes => kubernetes::connect(url, context).await,
        #[allow(unreachable_patterns, reason = "a build may have every engine")]
        scheme => Err(missing_feature(scheme.feature())),
    }
}

/// Opens the engine that `url` names with a fallback, as
/// [`ClientBuilder::fallback`](crate::ClientBuilder::fallback) does.
///
/// # Errors
/// The errors of both stores, and [`ErrorKind::Config`](crate::ErrorKind::Config) if the two stores
/// cannot be combined.
///
/// # Cancel safety
/// Dropping the future leaves nothing behind.
#[doc(hidden)]
pub async fn open_with_fallback(
    url: &str,
    fallback: Fallback,
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let options = FallbackOptions {
        database: fallback.database()?,
        timing: Timing::default(),
        credentials: CredentialSource::default(),
    };
    open_both(&Url::parse(url)?, options, context).await
}

pub(crate) struct FallbackOptions {
    /// `None` for [`Fallback::LocalUnsafe`].
    pub(crate) database: Option<Url>,
    pub(crate) timing: Timing,
    /// The credentials of the first store.
    pub(crate) credentials: CredentialSource,
}

/// Like [`open_with_fallback`], with credentials for the first store.
pub(crate) async fn open_both(
    url: &Url,
    FallbackOptions {
        database,
        timing,
        credentials,
    }: FallbackOptions,
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let Config {
        first,
        first_name,
        second,
        timeouts,
        reach,
        local_unsafe,
    } = Config::parse(url, database)?;

    let open_first = Box::new(move |context| -> EngineFuture<Arc<dyn Engine>> {
        let first = first.clone();
        let credentials = credentials.clone();
        Box::pin(async move { open_with_credentials(&first, credentials, context).await })
    });
    let params = FallbackParams {
        first_name,
        open_first,
        timing,
        timeouts,
        reach,
        local_unsafe,
    };

    FallbackEngine::connect(params, context, |context| {
        Box::pin(async move {
            open_with_credentials(&second, CredentialSource::default(), context).await
        })
    })
    .await
}

fn missing_feature(feature: &str) -> Error {
    Error::unsupported(format!(
        "this build has no engine for this URL: enable the feature {feature:?} of the leasehold crate, or install the CLI with --all-features"
    ))
}

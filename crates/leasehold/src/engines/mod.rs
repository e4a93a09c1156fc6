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

pub use crate::url::clean_url;

use crate::engine::{Context, Engine, EngineFuture};
use crate::error::Error;
use crate::url::{CredentialSource, Scheme, Url, with_comment_hint};
use fallback::{Config, Fallback, FallbackEngine, FallbackParams};
use futures_util::future::BoxFuture;
use leasehold_core::Timing;
use std::sync::Arc;

/// The names of the engines in this build, as their capabilities report them. The conformance tests
/// fail unless each of them runs every suite.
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
/// [`ErrorKind::Config`](crate::ErrorKind::Config) for an unknown scheme,
/// [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) for an engine that is not in this
/// build, and the errors of the engine.
pub(crate) async fn open(url: &str, context: Context) -> Result<Arc<dyn Engine>, Error> {
    open_with_credentials(url, CredentialSource::default(), context).await
}

/// Like [`open`], with credentials that replace those of the URL.
///
/// The future is boxed, because the body of an `async fn` is compiled again in each crate that
/// awaits it. Here that would be the code of every store.
pub(crate) fn open_with_credentials(
    url: &str,
    credentials: CredentialSource,
    context: Context,
) -> BoxFuture<'_, Result<Arc<dyn Engine>, Error>> {
    Box::pin(async move {
        let url = &clean_url(url)?;
        open_scheme(url, credentials, context)
            .await
            .map_err(|error| with_comment_hint(error, url))
    })
}

#[allow(unused_variables, reason = "a build may have no store with a password")]
async fn open_scheme(
    url: &str,
    credentials: CredentialSource,
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let parsed = Url::parse(url);
    match parsed.scheme() {
        Some(Scheme::Memory) => Ok(memory::open(&url["memory:".len()..], context)),
        #[cfg(feature = "sqlite")]
        Some(Scheme::Sqlite) => sqlite::SqliteEngine::open(url, context),
        #[cfg(feature = "redis")]
        Some(Scheme::Redis | Scheme::RedisSentinel | Scheme::RedisCluster) => {
            let options = redis::RedisOptions::with_credentials(credentials);
            Ok(redis::RedisEngine::connect(url, options, context).await?)
        }
        #[cfg(feature = "redis")]
        Some(Scheme::Redlock) => {
            Ok(redis::redlock::RedlockEngine::connect_as(url, credentials, context).await?)
        }
        #[cfg(feature = "postgres")]
        Some(Scheme::Postgres) => {
            postgres::connect_with_credentials(url, credentials, context).await
        }
        #[cfg(feature = "mysql")]
        Some(Scheme::MySql) => mysql::connect_with_credentials(url, credentials, context).await,
        #[cfg(feature = "etcd")]
        Some(Scheme::Etcd) => etcd::connect_as(url, credentials, context).await,
        #[cfg(feature = "zookeeper")]
        Some(Scheme::ZooKeeper) => zookeeper::connect_as(url, credentials, context).await,
        #[cfg(feature = "objects")]
        Some(Scheme::Objects) => objects::connect(url, context).await,
        #[cfg(feature = "kubernetes")]
        Some(Scheme::Kubernetes) => kubernetes::connect(url, context).await,
        #[cfg(feature = "_simulation")]
        None if parsed.scheme_name() == "simulated" => model_database::connect(url, context).await,
        #[allow(unreachable_patterns, reason = "a build may have every engine")]
        Some(scheme) => Err(missing_feature(scheme.feature())),
        None => Err(unknown_scheme(parsed.scheme_name())),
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
pub async fn open_with_fallback(
    url: &str,
    (fallback, timing): (Fallback, Timing),
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let credentials = CredentialSource::default();
    open_both(
        url,
        FallbackOptions {
            fallback,
            timing,
            credentials,
        },
        context,
    )
    .await
}

pub(crate) struct FallbackOptions {
    pub(crate) fallback: Fallback,
    pub(crate) timing: Timing,
    /// The credentials of the first store.
    pub(crate) credentials: CredentialSource,
}

/// Like [`open_with_fallback`], with credentials for the first store.
pub(crate) async fn open_both(
    url: &str,
    FallbackOptions {
        fallback,
        timing,
        credentials,
    }: FallbackOptions,
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let fallback = match fallback {
        Fallback::Store(url) => Fallback::Store(clean_url(&url)?),
        other => other,
    };

    let Config {
        first,
        first_name,
        second,
        timeouts,
        reach,
        local_unsafe,
    } = Config::parse(&clean_url(url)?, fallback)?;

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
        Box::pin(async move { open(&second, context).await })
    })
    .await
}

fn missing_feature(feature: &str) -> Error {
    Error::unsupported(format!(
        "this build has no engine for this URL: enable the feature {feature:?} of the leasehold crate, or install the CLI with --all-features"
    ))
}

pub(crate) fn unknown_scheme(scheme: &str) -> Error {
    let expected = "expected memory:, sqlite:PATH, redis://, rediss://, redis+unix:, redis+sentinel://, redis+cluster://, redlock://, postgres://, mysql://, etcd://, zookeeper://, s3://, gs://, az:// or kubernetes://";
    let hint = match scheme {
        "http" => "for etcd write etcd://HOST:2379, for object storage s3://BUCKET; ",
        "https" => {
            "for etcd write etcd+tls://HOST:2379, for object storage s3://BUCKET, for Upstash its URL with rediss://; "
        }
        "ecto" => "write postgres:// or mysql://; ",
        "file" | "sqlite3" => "for a lock file write sqlite:PATH; ",
        "tcp" | "tls" => "for Redis write redis://HOST:PORT, or rediss:// with TLS; ",
        "sentinel" => "for sentinels write redis+sentinel://HOST,HOST/NAME; ",
        "unix" => "for a Redis socket write redis+unix:///PATH; ",
        _ => "",
    };

    // Do not echo an invalid scheme: it may be part of a password.
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
    if scheme.is_empty() || !scheme.chars().all(is_valid) {
        return Error::config(format!(
            "the URL must start with a scheme and a colon; {expected}"
        ));
    }

    Error::config(format!("unknown URL scheme {scheme:?}; {hint}{expected}"))
}

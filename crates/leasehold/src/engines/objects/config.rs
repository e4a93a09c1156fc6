//! Parses the URL of a bucket.

use super::clouds::BucketOpener;
use super::transport::Transport;
use crate::error::Error;
use crate::net::http::{self, Http, HttpRoute};
use crate::runtime::Runtime;
use crate::url::Url;
use crate::url::settings::{Settings, decode};
use object_store::ObjectStore;
use object_store::path::Path;
use std::sync::Arc;

/// The bucket and the folder that contain the locks.
pub(super) struct Bucket {
    pub(super) store: Arc<dyn ObjectStore>,
    /// Contains one object per lock.
    pub(super) folder: Path,
    pub(super) http: Arc<Http>,
    /// The service, the bucket and the folder, for display.
    pub(super) location: String,
    pub(super) warnings: Vec<String>,
}

/// A parsed bucket URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    cloud: Cloud,
    pub(super) bucket: String,
    pub(super) folder: String,
    /// A custom endpoint, or `None` for the cloud's own.
    pub(super) endpoint: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cloud {
    S3,
    Google,
    Azure,
}

/// Returns the address and the options of a URL. Fails with `Config` if it is invalid.
pub(super) fn parse_url(url: &Url) -> Result<(Address, Settings<'_>), Error> {
    let settings = Settings::new(url)?;
    let cloud = match &*url.scheme_name {
        "s3" => Cloud::S3,
        "gs" => Cloud::Google,
        _ => Cloud::Azure,
    };

    let syntax = match cloud {
        Cloud::S3 => "s3://BUCKET/PREFIX",
        Cloud::Google => "gs://BUCKET/PREFIX",
        Cloud::Azure => "az://CONTAINER/PREFIX?account=NAME",
    };

    if url.login.is_some() {
        let reason = "with no user and no password: credentials come from the cloud's own tools";
        return Err(Error::config(format!(
            "the URL of a bucket must be {syntax}, {reason}"
        )));
    }

    let is_name = |name: &str| {
        !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
    };
    let bucket = url.hosts_text();
    let prefix = if is_name(&bucket) {
        decode(&url.path)
    } else {
        None
    };
    let Some(prefix) = prefix else {
        return Err(Error::config(format!(
            "the URL names no valid bucket: write {syntax}"
        )));
    };

    settings.reject_unknown()?;
    let endpoint = settings.get("endpoint").map(|endpoint| {
        if endpoint.contains("://") {
            endpoint.to_owned()
        } else {
            format!("https://{endpoint}")
        }
    });
    let is_http = |url: reqwest::Url| ["http", "https"].contains(&url.scheme());
    if endpoint
        .as_ref()
        .is_some_and(|endpoint| !endpoint.parse().is_ok_and(is_http))
    {
        return Err(settings.invalid("endpoint", "https://HOST:PORT or http://HOST:PORT"));
    }

    let folder = format!("{}/leasehold", prefix.trim_matches('/'))
        .trim_matches('/')
        .to_owned();
    Ok((
        Address {
            cloud,
            bucket,
            folder,
            endpoint,
        },
        settings,
    ))
}

impl Bucket {
    /// Does not connect yet. Fails with `Config` for an invalid URL or host settings, and with
    /// `Permission` without credentials.
    pub(super) fn new(url: &Url, runtime: &Runtime) -> Result<Bucket, Error> {
        let (address, settings) = parse_url(url)?;
        let folder = Path::parse(&address.folder).map_err(|error| {
            Error::config("the prefix in the URL is not valid in an object name").caused_by(error)
        })?;

        let is_encrypted = address
            .endpoint
            .as_ref()
            .is_none_or(|url| !url.starts_with("http://"));
        let trust = http::tls_config(settings.get("ca"), settings.verify, is_encrypted)?;
        let endpoint = address.endpoint.as_deref();
        let http = Arc::new(Http::new(
            HttpRoute::new(trust, endpoint.unwrap_or_default()),
            runtime,
        )?);

        let opener = BucketOpener {
            settings: &settings,
            endpoint,
            transport: Transport::new(Arc::clone(&http)),
        };
        let (store, service, warnings) = match address.cloud {
            Cloud::S3 => opener.open_s3()?,
            Cloud::Google => opener.open_google()?,
            Cloud::Azure => opener.open_azure()?,
        };

        Ok(Bucket {
            store,
            folder,
            http,
            location: format!(
                "{service}, bucket {:?}, folder {:?}",
                address.bucket, address.folder
            ),
            warnings,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_parsed_into_bucket_and_folder() {
        for (url, bucket, folder) in [
            ("s3://locks", "locks", "leasehold"),
            ("gs://my.locks/", "my.locks", "leasehold"),
            (
                "az://locks/team/a%20b/?account=x",
                "locks",
                "team/a b/leasehold",
            ),
        ] {
            let (address, _) = parse_url(&Url::parse(url).unwrap()).unwrap();
            assert_eq!((&*address.bucket, &*address.folder), (bucket, folder));
        }
        let (address, _) = parse_url(&Url::parse("s3://a?endpoint=minio:9000").unwrap()).unwrap();
        assert_eq!(address.endpoint.as_deref(), Some("https://minio:9000"));
    }

    #[test]
    fn invalid_url_is_rejected_without_leaking_secret() {
        for (url, expected) in [
            ("s3://", "names no valid bucket"),
            ("s3://KEY:hunter2@locks", "no user and no password"),
            ("gs://locks?regoin=x", "regoin"),
            ("az://lo:cks", "az://CONTAINER"),
        ] {
            let error = parse_url(&Url::parse(url).unwrap())
                .err()
                .unwrap()
                .to_string();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}

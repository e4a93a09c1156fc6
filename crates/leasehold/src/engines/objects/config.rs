//! Parses the URL of a bucket.

use super::clouds::Opening;
use super::transport::Transport;
use crate::error::Error;
use crate::net::http::{self, Http, HttpRoute};
use crate::url::Url;
use crate::url::settings::{StoreUrl, decode};
use crate::world::World;
use object_store::ObjectStore;
use object_store::path::Path;
use std::sync::Arc;

const OPTIONS: [&str; 6] = ["endpoint", "region", "credentials", "profile", "account", "ca"];

/// The bucket and the folder that contain the locks.
pub(super) struct Bucket {
    pub(super) store: Arc<dyn ObjectStore>,
    /// Contains one object per lock.
    pub(super) folder: Path,
    pub(super) http: Arc<Http>,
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
pub(super) fn read(url: &str) -> Result<(Address, StoreUrl), Error> {
    let own = StoreUrl::parse(url, &OPTIONS)?;
    let cloud = match Url::parse(url).scheme_name() {
        "s3" => Cloud::S3,
        "gs" => Cloud::Google,
        _ => Cloud::Azure,
    };
    let form = match cloud {
        Cloud::S3 => "s3://BUCKET/PREFIX",
        Cloud::Google => "gs://BUCKET/PREFIX",
        Cloud::Azure => "az://CONTAINER/PREFIX?account=NAME",
    };
    if own.login().is_some() {
        let why = "with no user and no password: credentials come from the cloud's own tools";
        return Err(Error::config(format!("the URL of a bucket must be {form}, {why}")));
    }
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
    };
    let prefix = decode(&own.path).filter(|_| is_name(&own.hosts));
    let Some(prefix) = prefix else {
        return Err(Error::config(format!("the URL names no bucket: write {form}")));
    };
    own.reject_unknown("endpoint, region, credentials, profile, account and ca")?;
    let endpoint = own.get("endpoint").map(|endpoint| match endpoint.contains("://") {
        true => endpoint.to_owned(),
        false => format!("https://{endpoint}"),
    });
    let is_http = |url: reqwest::Url| ["http", "https"].contains(&url.scheme());
    if endpoint.as_ref().is_some_and(|endpoint| !endpoint.parse().is_ok_and(is_http)) {
        return Err(Error::config("the option endpoint is https://HOST:PORT or http://HOST:PORT"));
    }
    let bucket = own.hosts.clone();
    let folder = format!("{}/leasehold", prefix.trim_matches('/')).trim_matches('/').to_owned();
    Ok((Address { cloud, bucket, folder, endpoint }, own))
}

impl Bucket {
    /// Does not connect yet. Fails with `Config` for an invalid URL or host settings, and with
    /// `Permission` without credentials.
    pub(super) fn new(url: &str, world: &World) -> Result<Bucket, Error> {
        let (address, own) = read(url)?;
        let folder = Path::parse(&address.folder).map_err(|error| {
            Error::config("the prefix in the URL is not valid in an object name").caused_by(error)
        })?;
        let is_encrypted = address.endpoint.as_ref().is_none_or(|url| !url.starts_with("http://"));
        let trust = http::tls_config(own.get("ca"), own.verify, is_encrypted)?;
        let endpoint = address.endpoint.as_deref();
        let http = Arc::new(Http::new(HttpRoute::new(trust, endpoint.unwrap_or_default()), world)?);
        let opening = Opening { url: &own, endpoint, transport: Transport::new(Arc::clone(&http)) };
        let (store, warnings) = match address.cloud {
            Cloud::S3 => opening.s3()?,
            Cloud::Google => opening.google()?,
            Cloud::Azure => opening.azure()?,
        };
        Ok(Bucket { store, folder, http, warnings })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_bucket_and_a_folder_in_it() {
        for (url, bucket, folder) in [
            ("s3://locks", "locks", "leasehold"),
            ("gs://my.locks/", "my.locks", "leasehold"),
            ("az://locks/team/a%20b/?account=x", "locks", "team/a b/leasehold"),
        ] {
            let (address, _) = read(url).unwrap();
            assert_eq!((&*address.bucket, &*address.folder), (bucket, folder));
        }
        let (address, _) = read("s3://a?endpoint=minio:9000").unwrap();
        assert_eq!(address.endpoint.as_deref(), Some("https://minio:9000"));
    }

    #[test]
    fn a_wrong_url_is_refused_without_its_secret() {
        for (url, words) in [
            ("s3://", "names no bucket"),
            ("s3://KEY:hunter2@locks", "no user and no password"),
            ("gs://locks?regoin=x", "regoin"),
            ("az://lo:cks", "az://CONTAINER"),
        ] {
            let error = read(url).err().unwrap().to_string();
            assert!(error.contains(words) && !error.contains("hunter2"), "{error}");
        }
    }
}

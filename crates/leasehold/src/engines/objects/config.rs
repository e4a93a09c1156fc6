//! Reads the URL of a bucket, and finds the credentials for it.

use super::profile::Profile;
use super::transport::{Transport, explain};
use crate::error::Error;
use crate::net::http::{self, Http};
use crate::url::settings::{StoreUrl, decoded};
use crate::world::World;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, S3ConditionalPut};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{ObjectStore, RetryConfig};
use std::env;
use std::sync::Arc;

/// The options of a URL.
const OPTIONS: [&str; 6] = ["endpoint", "region", "credentials", "profile", "account", "ca"];

/// Where the locks are.
pub(super) struct Bucket {
    pub(super) store: Arc<dyn ObjectStore>,
    /// Has one object for each lock.
    pub(super) folder: Path,
    pub(super) http: Arc<Http>,
}

/// What a URL says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    cloud: Cloud,
    pub(super) bucket: String,
    pub(super) folder: String,
    /// The server, unless it is that of the cloud.
    pub(super) endpoint: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cloud {
    S3,
    Google,
    Azure,
}

/// Reads a URL. Also returns its options.
///
/// # Errors
/// Config, for a URL that cannot be read.
pub(super) fn read(url: &str) -> Result<(Address, StoreUrl), Error> {
    let own = StoreUrl::split(url, &OPTIONS)?;
    let cloud = match url.split(':').next() {
        Some("s3") => Cloud::S3,
        Some("gs") => Cloud::Google,
        _ => Cloud::Azure,
    };
    let form = match cloud {
        Cloud::S3 => "s3://BUCKET/PREFIX",
        Cloud::Google => "gs://BUCKET/PREFIX",
        Cloud::Azure => "az://CONTAINER/PREFIX?account=NAME",
    };
    if own.login().is_some() {
        let why = "it has no user and no password, which the store's own programs keep";
        return Err(Error::config(format!("the URL of a bucket is {form}: {why}")));
    }
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
    };
    let prefix = decoded(&own.path).filter(|_| is_name(&own.hosts));
    let Some(prefix) = prefix else {
        return Err(Error::config(format!("the URL names no bucket: write {form}")));
    };
    own.refuse_others("endpoint, region, credentials, profile, account and ca")?;
    let endpoint = own.get("endpoint").map(|endpoint| match endpoint.contains("://") {
        true => endpoint.to_owned(),
        false => format!("https://{endpoint}"),
    });
    let bucket = own.hosts.clone();
    let folder = format!("{}/leasehold", prefix.trim_matches('/')).trim_matches('/').to_owned();
    Ok((Address { cloud, bucket, folder, endpoint }, own))
}

impl Bucket {
    /// Opens no connection yet.
    ///
    /// # Errors
    /// Config for the URL and the settings of the host, permission without credentials.
    pub(super) fn new(url: &str, world: &World) -> Result<Bucket, Error> {
        let (address, own) = read(url)?;
        let folder = Path::parse(&address.folder).map_err(|error| {
            Error::config("the prefix of the URL cannot be a part of an object's name")
                .caused_by(error)
        })?;
        let is_encrypted = address.endpoint.as_ref().is_none_or(|url| !url.starts_with("http://"));
        let trust = http::trust(own.get("ca"), is_encrypted)?;
        let server = address.endpoint.as_deref().unwrap_or_default();
        let http = Arc::new(Http::new(trust, server, world)?);
        let transport = Transport(Arc::clone(&http));
        let store: Arc<dyn ObjectStore> = match address.cloud {
            Cloud::S3 => Arc::new(s3(&address, &own, transport)?.build().map_err(unusable)?),
            Cloud::Google => Arc::new(google(&address, &own, transport).build().map_err(unusable)?),
            Cloud::Azure => Arc::new(azure(&address, &own, transport)?.build().map_err(unusable)?),
        };
        Ok(Bucket { store, folder, http })
    }
}

/// The engine sends each request once: see the contract.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

fn unusable(error: object_store::Error) -> Error {
    let cause = explain(error);
    match std::error::Error::source(&cause) {
        // What the crate says about a setting.
        Some(why) => Error::config(format!("the settings for this store cannot be used: {why}")),
        None => cause,
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn s3(address: &Address, own: &StoreUrl, transport: Transport) -> Result<AmazonS3Builder, Error> {
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(&address.bucket)
        .with_conditional_put(S3ConditionalPut::ETagMatch)
        .with_retry(no_retries())
        .with_http_connector(transport);
    if let Some(endpoint) = &address.endpoint {
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    #[cfg(feature = "_simulation")]
    if crate::world::simulation::current().is_some() {
        return Ok(builder.with_skip_signature(true));
    }
    let profile = Profile::find(own.get("credentials"), own.get("profile"));
    let has = |key| builder.get_config_value(&key).is_some();
    let has_region = has(AmazonS3ConfigKey::Region) || has(AmazonS3ConfigKey::DefaultRegion);
    let region = own.get("region").map(str::to_owned);
    let region = region.or_else(|| profile.region().filter(|_| !has_region));
    // The order of AWS's own programs: variables, a role of the pod, the files; then the host's role.
    let has_others = has(AmazonS3ConfigKey::AccessKeyId)
        || has(AmazonS3ConfigKey::WebIdentityTokenFile)
        || has(AmazonS3ConfigKey::SkipSignature) && variable("AWS_SKIP_SIGNATURE").is_some();
    let is_named = own.get("credentials").or(own.get("profile")).is_some();
    if let Some(region) = region {
        builder = builder.with_region(region);
    }
    if is_named || !has_others && (profile.credential().is_ok() || profile.needs_login()) {
        profile.credential()?;
        builder = builder.with_credentials(Arc::new(profile));
    }
    Ok(builder)
}

fn google(address: &Address, own: &StoreUrl, transport: Transport) -> GoogleCloudStorageBuilder {
    let mut builder = GoogleCloudStorageBuilder::from_env()
        .with_bucket_name(&address.bucket)
        .with_retry(no_retries())
        .with_http_connector(transport);
    if let Some(endpoint) = &address.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    if let Some(file) = own.get("credentials") {
        return builder.with_application_credentials(file);
    }
    // The variable of gcloud, for a login that lasts as long as one job.
    match variable("CLOUDSDK_AUTH_ACCESS_TOKEN") {
        Some(token) => builder.with_bearer_token(token),
        None => builder,
    }
}

fn azure(
    address: &Address,
    own: &StoreUrl,
    transport: Transport,
) -> Result<MicrosoftAzureBuilder, Error> {
    let mut builder = MicrosoftAzureBuilder::from_env()
        .with_container_name(&address.bucket)
        .with_retry(no_retries())
        .with_http_connector(transport);
    // The variables of `az` have other names than those of the libraries.
    let account =
        own.get("account").map(str::to_owned).or_else(|| variable("AZURE_STORAGE_ACCOUNT"));
    if let Some(account) = account {
        builder = builder.with_account(account);
    }
    if let Some(key) = variable("AZURE_STORAGE_KEY") {
        builder = builder.with_access_key(key);
    }
    if let Some(endpoint) = &address.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    if builder.get_config_value(&AzureConfigKey::AccountName).is_none() {
        let why = "the URL names no account: add ?account=NAME, or set AZURE_STORAGE_ACCOUNT";
        return Err(Error::config(why));
    }
    // A person has logged in with `az`; a host of Azure has a role instead.
    let is_logged_in = variable("HOME")
        .is_some_and(|home| std::path::Path::new(&home).join(".azure/azureProfile.json").exists());
    Ok(if is_logged_in { builder.with_use_azure_cli(true) } else { builder })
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

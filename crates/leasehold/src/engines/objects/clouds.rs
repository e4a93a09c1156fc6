//! Finds the credentials of each cloud where its own tools look for them.
//!
//! Each `open_*` method configures a builder of the crate `object_store` from the URL and the
//! environment. For credentials that expire, it builds the store twice. The first build only
//! provides that crate's credential provider, which sends its requests through an `IssuerClient`.
//! The second is the real store: it gets that provider wrapped in a `RenewingProvider`, which keeps
//! the old credentials while a renewal fails, and sends its requests through the `Transport`.

use super::credentials::{RenewingProvider, SharedProvider};
use super::issuer::IssuerClient;
use super::location;
use super::profile::Profile;
use super::transport::{Transport, to_error};
use crate::error::Error;
use crate::net::file;
use crate::runtime::system::user_paths;
use crate::url::settings::StoreUrl;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, S3ConditionalPut};
use object_store::azure::{AzureConfigKey, AzureCredential, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ObjectStore, RetryConfig};
use reqwest::header::HeaderValue;
use serde_json::Value;
use std::env;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

pub(super) struct BucketOpener<'a> {
    /// Its `hosts` is the bucket's name.
    pub(super) url: &'a StoreUrl,
    /// A custom endpoint, or `None` for the cloud's own.
    pub(super) endpoint: Option<&'a str>,
    pub(super) transport: Transport,
}

/// An open bucket, the name of its service, and warnings about its settings.
pub(super) type OpenedBucket = (Arc<dyn ObjectStore>, String, Vec<String>);

impl BucketOpener<'_> {
    /// Fails with `Config` for invalid host settings, and with `Permission` without credentials.
    pub(super) fn open_s3(mut self) -> Result<OpenedBucket, Error> {
        use AmazonS3ConfigKey as Key;

        check_settings::<Key>("AWS_")?;
        let builder = env_settings("AWS_").fold(AmazonS3Builder::new(), |builder, (key, value)| {
            builder.with_config(key, value)
        });
        let mut builder = builder
            .with_bucket_name(&self.url.hosts)
            .with_conditional_put(S3ConditionalPut::ETagMatch)
            .with_disable_bulk_delete(true)
            .with_retry(no_retries());
        if let Some(endpoint) = self.endpoint {
            builder = builder.with_config(Key::S3Endpoint, endpoint);
        }
        let service = location::s3_service(&builder);

        #[cfg(feature = "_simulation")]
        if crate::runtime::hooks::current().is_some() {
            let builder = builder
                .with_skip_signature(true)
                .with_http_connector(self.transport);
            return Ok((
                Arc::new(builder.build().map_err(settings_error)?),
                service,
                Vec::new(),
            ));
        }

        let profile = Profile::find(self.url.get("credentials"), self.url.get("profile"));
        let has = |key| builder.get_config_value(&key).is_some();
        let has_endpoint = has(Key::Endpoint) || has(Key::S3Endpoint);
        // Earlier versions of Leasehold ignore the profile's endpoint. A client that used it would
        // lock in another store and not exclude them, so this only warns.
        let ignores_endpoint = !has_endpoint && profile.setting("endpoint_url").is_some();
        let warning = ignores_endpoint.then(|| {
            "the AWS profile has an endpoint_url, but the locks are in Amazon S3: to keep them at that endpoint, add ?endpoint= to the URL of every client".to_owned()
        });

        let has_region = has(Key::Region) || has(Key::DefaultRegion);
        let region = self.url.get("region").map(str::to_owned);
        if let Some(region) = region {
            builder = builder.with_region(region);
        } else if !has_region && let Some(region) = profile.setting("region") {
            builder = builder.with_region(region);
        }

        let builder = self.with_aws_credentials(builder, profile)?;
        let store = builder
            .with_http_connector(self.transport)
            .build()
            .map_err(settings_error)?;
        Ok((Arc::new(store), service, Vec::from_iter(warning)))
    }

    /// Searches in the order of AWS's own tools: environment variables, a web identity, the
    /// profile, the container's role, the host's role.
    fn with_aws_credentials(
        &mut self,
        mut builder: AmazonS3Builder,
        profile: Profile,
    ) -> Result<AmazonS3Builder, Error> {
        use AmazonS3ConfigKey as Key;

        let has = |key| builder.get_config_value(&key).is_some();
        let is_explicit = self
            .url
            .get("credentials")
            .or(self.url.get("profile"))
            .is_some();
        // A profile that the URL names normally wins over the environment. But if it needs a login
        // (such as SSO) and has no key, its error message advises exporting the credentials, so the
        // exported ones must then apply.
        let is_exported = profile.needs_login() && profile.credential().is_err();
        if has(Key::AccessKeyId) && (!is_explicit || is_exported) {
            self.transport.has_fixed_credentials = true;
            return Ok(builder);
        }

        if !is_explicit && env_flag("AWS_SKIP_SIGNATURE") {
            return Ok(builder);
        }

        if !is_explicit && has(Key::WebIdentityTokenFile) {
            profile.check_exists()?;
            if !has(Key::RoleArn) {
                return Err(Error::config(
                    "AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN too",
                ));
            }
        } else if let Some((file, role)) = profile.web_identity() {
            builder = builder
                .with_config(Key::WebIdentityTokenFile, file)
                .with_config(Key::RoleArn, role);
        } else if is_explicit || profile.has_credentials() || profile.needs_login() {
            profile.check_exists().and_then(|()| profile.credential())?;
            return Ok(builder.with_credentials(Arc::new(profile)));
        } else {
            profile.check_exists()?;
        }

        let (builder, issuer) = with_aws_role(builder, self.issuer())?;
        let source = builder
            .clone()
            .with_http_connector(issuer)
            .build()
            .map_err(settings_error)?;
        Ok(builder.with_credentials(self.with_renewal(source.credentials())))
    }

    /// Fails with `Config` for invalid host settings.
    pub(super) fn open_google(mut self) -> Result<OpenedBucket, Error> {
        use GoogleConfigKey as Key;

        let explicit = self.url.get("credentials");
        // CI pipelines also use the service account variables for an account's e-mail address. So
        // such a variable applies only if it names a key file, and the URL names no credentials.
        let unprefixed = env_var("SERVICE_ACCOUNT").map(|file| (Key::ServiceAccount, file));
        let applies = |(key, value): &(Key, String)| match key {
            Key::ServiceAccount => {
                explicit.is_none() && read_json(value)["private_key"].is_string()
            }
            Key::ServiceAccountKey => explicit.is_none(),
            _ => true,
        };

        let settings = unprefixed
            .into_iter()
            .chain(env_settings("GOOGLE_"))
            .filter(applies);
        let builder = settings.fold(GoogleCloudStorageBuilder::new(), |builder, (key, value)| {
            builder.with_config(key, value)
        });
        let mut builder = builder
            .with_bucket_name(&self.url.hosts)
            .with_retry(no_retries());
        if let Some(endpoint) = self.endpoint {
            builder = builder.with_base_url(endpoint);
        }
        let service = location::google_service(&builder);

        let has = |key| builder.get_config_value(&key).is_some();
        let has_key = has(Key::ServiceAccount) || has(Key::ServiceAccountKey);
        // gcloud's variable for a login that lasts for one job.
        let token = if explicit.is_none() {
            env_secret("CLOUDSDK_AUTH_ACCESS_TOKEN")?
        } else {
            None
        };
        if let Some(token) = token.or(env_secret("GOOGLE_BEARER_TOKEN")?) {
            self.transport.has_fixed_credentials = true;
            builder = builder.with_bearer_token(token);
        } else {
            if let Some(file) = google_credentials(explicit)
                && !has_key
            {
                builder = builder.with_application_credentials(check_supported(file)?);
            }
            let source = builder.clone().with_http_connector(self.issuer()).build();
            builder = builder
                .with_credentials(self.with_renewal(source.map_err(settings_error)?.credentials()));
        }

        let store = builder
            .with_http_connector(self.transport)
            .build()
            .map_err(settings_error)?;
        Ok((Arc::new(store), service, Vec::new()))
    }

    /// Fails with `Config` for invalid host settings.
    pub(super) fn open_azure(self) -> Result<OpenedBucket, Error> {
        use AzureConfigKey as Key;

        check_settings::<Key>("AZURE_")?;
        let builder = env_settings("AZURE_")
            .fold(MicrosoftAzureBuilder::new(), |builder, (key, value)| {
                builder.with_config(key, value)
            });

        // `az` uses different variable names than the SDKs.
        let account = self.url.get("account").map(str::to_owned);
        let overrides = [
            (
                Key::AccountName,
                account.or_else(|| env_var("AZURE_STORAGE_ACCOUNT")),
            ),
            (Key::AccessKey, env_secret("AZURE_STORAGE_KEY")?),
            (Key::MsiEndpoint, env_var("IDENTITY_ENDPOINT")),
            (Key::Endpoint, self.endpoint.map(str::to_owned)),
        ];
        let overrides = overrides
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)));
        let builder = overrides.fold(builder, |builder, (key, value)| {
            builder.with_config(key, value)
        });
        let builder = with_connection_string(builder);
        let service = location::azure_service(&builder);

        let builder = builder
            .with_container_name(&self.url.hosts)
            .with_retry(no_retries());
        if builder.get_config_value(&Key::AccountName).is_none() {
            let message =
                "the URL names no account: add ?account=NAME, or set AZURE_STORAGE_ACCOUNT";
            return Err(Error::config(message));
        }

        let source =
            |builder: MicrosoftAzureBuilder| -> Result<SharedProvider<AzureCredential>, Error> {
                let store = builder
                    .with_http_connector(self.issuer())
                    .build()
                    .map_err(settings_error)?;
                Ok(Arc::clone(store.credentials()))
            };
        let standard = source(builder.clone())?;

        // Keys and service principals take precedence over `az`, and `az` over the host's identity.
        // `object_store` itself prefers the former, so the first source runs `az` only without
        // them. `az` blocks, and so needs a thread of its own.
        let credentials = if is_logged_in_to_azure() {
            let key_or_cli = source(builder.clone().with_use_azure_cli(true))?;
            RenewingProvider::on_own_thread(
                vec![key_or_cli, standard],
                self.transport.renewal.clone(),
            )?
        } else {
            self.with_renewal(&standard)
        };

        let builder = builder
            .with_credentials(credentials)
            .with_http_connector(self.transport);
        Ok((
            Arc::new(builder.build().map_err(settings_error)?),
            service,
            Vec::new(),
        ))
    }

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

/// Adds the variables for the role of a container or a host that `object_store` does not read.
fn with_aws_role(
    mut builder: AmazonS3Builder,
    mut issuer: IssuerClient,
) -> Result<(AmazonS3Builder, IssuerClient), Error> {
    use AmazonS3ConfigKey as Key;

    let has = |key| builder.get_config_value(&key).is_some();
    let is_container =
        has(Key::ContainerCredentialsFullUri) || has(Key::ContainerCredentialsRelativeUri);
    if is_container && !has(Key::ContainerAuthorizationTokenFile) && !has(Key::WebIdentityTokenFile)
    {
        let token = env_var("AWS_CONTAINER_AUTHORIZATION_TOKEN").unwrap_or_default();
        let mut token = HeaderValue::try_from(token).map_err(|_| {
            Error::config("AWS_CONTAINER_AUTHORIZATION_TOKEN has characters that HTTP cannot carry")
        })?;
        token.set_sensitive(true);

        // `object_store` uses the container's URI only together with a token file. So it gets an
        // empty file, and the issuer replaces the header with the real token.
        issuer.authorization = Some(token);
        builder = builder.with_config(
            Key::ContainerAuthorizationTokenFile,
            user_paths::NULL_DEVICE,
        );
    }

    if let Some(endpoint) = env_var("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        builder = builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
    }
    issuer.skip_metadata = env_flag("AWS_EC2_METADATA_DISABLED");

    Ok((builder, issuer))
}

/// Returns the file with Google's application default credentials, if there is one.
fn google_credentials(explicit: Option<&str>) -> Option<String> {
    let from_gcloud = || {
        let folder = env_var("CLOUDSDK_CONFIG").into_iter();
        let folders =
            folder.chain(user_paths::config_dir(env_var).map(|settings| settings + "/gcloud"));
        let mut files = folders.map(|folder| folder + "/application_default_credentials.json");
        files.find(|file| Path::new(file).exists())
    };

    explicit
        .map(str::to_owned)
        .or_else(|| env_var("GOOGLE_APPLICATION_CREDENTIALS"))
        .or_else(from_gcloud)
}

fn check_supported(file: String) -> Result<String, Error> {
    match read_json(&file)["type"].as_str() {
        None | Some("service_account" | "authorized_user") => Ok(file),
        Some(kind) => Err(Error::config(format!(
            "the credentials in {file} are of the type {kind}, which is not supported: run export CLOUDSDK_AUTH_ACCESS_TOKEN=$(gcloud auth print-access-token)"
        ))),
    }
}

/// Applies `AZURE_STORAGE_CONNECTION_STRING`. It never redirects a URL that names an account.
fn with_connection_string(mut builder: MicrosoftAzureBuilder) -> MicrosoftAzureBuilder {
    use AzureConfigKey as Key;

    let text = env_var("AZURE_STORAGE_CONNECTION_STRING").unwrap_or_default();
    let part = |name: &str| {
        text.split(';')
            .find_map(|field| field.trim().strip_prefix(name)?.strip_prefix('='))
    };

    let account = builder.get_config_value(&Key::AccountName);
    let Some(name) =
        part("AccountName").filter(|name| account.as_ref().is_none_or(|given| given == name))
    else {
        return builder;
    };

    let from_suffix = part("EndpointSuffix").map(|suffix| format!("https://{name}.blob.{suffix}"));
    let endpoint = if account.is_none() {
        part("BlobEndpoint").or(from_suffix.as_deref())
    } else {
        None
    };
    for (key, value) in [
        (Key::AccountName, Some(name)),
        (Key::AccessKey, part("AccountKey")),
        (Key::SasKey, part("SharedAccessSignature")),
        (Key::Endpoint, endpoint),
    ] {
        if let Some(value) = value
            && builder.get_config_value(&key).is_none()
        {
            builder = builder.with_config(key, value);
        }
    }

    builder
}

/// `az logout` leaves a profile with an empty list of subscriptions behind.
fn is_logged_in_to_azure() -> bool {
    let folder =
        env_var("AZURE_CONFIG_DIR").or_else(|| Some(user_paths::home_dir(env_var)? + "/.azure"));
    let file = folder.map(|folder| folder + "/azureProfile.json");
    file.filter(|file| Path::new(file).exists())
        .is_some_and(|file| {
            read_json(&file)["subscriptions"]
                .as_array()
                .is_none_or(|all| !all.is_empty())
        })
}

/// Returns null if there is no such JSON file. A pipe is left unread for its real reader.
fn read_json(path: &str) -> Value {
    let text = Path::new(path)
        .is_file()
        .then(|| file::read_text(path).ok())
        .flatten();
    serde_json::from_str(text.unwrap_or_default().trim_start_matches('\u{feff}'))
        .unwrap_or_default()
}

/// An empty variable counts as unset: pipelines write one for each secret that is missing.
fn env_var(name: &str) -> Option<String> {
    trimmed(&env::var(name).ok()?)
}

/// A secret that comes from a file often ends with a newline.
fn trimmed(value: &str) -> Option<String> {
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Reads a variable that may become a header: `object_store` panics on a control character there.
fn env_secret(name: &str) -> Result<Option<String>, Error> {
    env_var(name)
        .map(|value| check_printable(name, value))
        .transpose()
}

fn check_printable(name: &str, value: String) -> Result<String, Error> {
    if value.contains(char::is_control) {
        return Err(Error::config(format!(
            "{name} contains a line break or another control character: set it to the value alone"
        )));
    }
    Ok(value)
}

/// Rejects a control character in any of the [`env_settings`].
fn check_settings<K: FromStr>(prefix: &str) -> Result<(), Error> {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names
        .filter(|name| name.starts_with(prefix) && name.to_ascii_lowercase().parse::<K>().is_ok())
        .try_for_each(|name| env_secret(&name).map(drop))
}

fn env_flag(name: &str) -> bool {
    let truthy = ["true", "1", "on", "yes", "y"];
    env_var(name).is_some_and(|value| truthy.contains(&&*value.to_ascii_lowercase()))
}

/// Returns the variables with this prefix that `object_store` knows.
fn env_settings<K: FromStr>(prefix: &str) -> impl Iterator<Item = (K, String)> {
    env::vars_os().filter_map(move |(name, _)| {
        let name = name.to_str().filter(|name| name.starts_with(prefix))?;
        Some((name.to_ascii_lowercase().parse().ok()?, env_var(name)?))
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_trimmed_and_control_characters_rejected() {
        assert_eq!(
            check_printable("TOKEN", trimmed(" SEK\r\n").unwrap()).unwrap(),
            "SEK"
        );
        assert_eq!(trimmed("\n"), None);
        for value in ["SEK\nRET", "SEK\u{1b}", "SEK\u{7f}"] {
            let error = check_printable("TOKEN", trimmed(value).unwrap())
                .unwrap_err()
                .to_string();
            assert!(error.contains("TOKEN") && !error.contains("SEK"), "{error}");
        }
    }
}

//! Opens a bucket of Google Cloud Storage, with the credentials that `gcloud` would use.

use super::environment::{env_secret, env_settings, env_var, read_json};
use super::{BucketOpener, OpenedBucket, no_retries, settings_error};
use crate::engines::objects::location;
use crate::error::Error;
use crate::runtime::system::user_paths;
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use std::path::Path;
use std::sync::Arc;

impl BucketOpener<'_> {
    /// Fails with `Config` for invalid host settings.
    pub(crate) fn open_google(mut self) -> Result<OpenedBucket, Error> {
        use GoogleConfigKey as Key;

        let explicit = self.settings.get("credentials");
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
            .with_bucket_name(self.settings.url.hosts_text())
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

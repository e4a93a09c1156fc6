//! Opens a container of Azure Blob Storage, with the credentials that `az` would use.

use super::environment::{check_settings, env_secret, env_settings, env_var, read_json};
use super::{BucketOpener, OpenedBucket, no_retries, settings_error};
use crate::engines::objects::credentials::{RenewingProvider, SharedProvider};
use crate::engines::objects::location;
use crate::error::Error;
use crate::runtime::system::user_paths;
use object_store::azure::{AzureConfigKey, AzureCredential, MicrosoftAzureBuilder};
use std::path::Path;
use std::sync::Arc;

impl BucketOpener<'_> {
    /// Fails with `Config` for invalid host settings.
    pub(crate) fn open_azure(self) -> Result<OpenedBucket, Error> {
        use AzureConfigKey as Key;

        check_settings::<Key>("AZURE_")?;
        let builder = env_settings("AZURE_")
            .fold(MicrosoftAzureBuilder::new(), |builder, (key, value)| {
                builder.with_config(key, value)
            });

        // `az` uses different variable names than the SDKs.
        let account = self.settings.get("account").map(str::to_owned);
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
            .with_container_name(self.settings.url.hosts_text())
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

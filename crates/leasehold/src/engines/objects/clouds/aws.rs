//! Opens a bucket of S3, with the credentials that the AWS tools would use.

use super::environment::{check_settings, env_flag, env_settings, env_var};
use super::{BucketOpener, OpenedBucket, no_retries, settings_error};
use crate::engines::objects::issuer::IssuerClient;
use crate::engines::objects::location;
use crate::engines::objects::profile::Profile;
use crate::error::Error;
use crate::runtime::system::user_paths;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, S3ConditionalPut};
use reqwest::header::HeaderValue;
use std::sync::Arc;

impl BucketOpener<'_> {
    /// Fails with `Config` for invalid host settings, and with `Permission` without credentials.
    pub(crate) fn open_s3(mut self) -> Result<OpenedBucket, Error> {
        use AmazonS3ConfigKey as Key;

        check_settings::<Key>("AWS_")?;
        let builder = env_settings("AWS_").fold(AmazonS3Builder::new(), |builder, (key, value)| {
            builder.with_config(key, value)
        });
        let mut builder = builder
            .with_bucket_name(self.settings.url.hosts_text())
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

        let profile = Profile::find(
            self.settings.get("credentials"),
            self.settings.get("profile"),
        );
        let has = |key| builder.get_config_value(&key).is_some();
        let has_endpoint = has(Key::Endpoint) || has(Key::S3Endpoint);
        // The profile's endpoint is not used: clients with the same URL and without this profile
        // would lock in another store, and not exclude this one.
        let ignores_endpoint = !has_endpoint && profile.setting("endpoint_url").is_some();
        let warning = ignores_endpoint.then(|| {
            "the AWS profile has an endpoint_url, but the locks are in Amazon S3: to keep them at that endpoint, add ?endpoint= to the URL of every client".to_owned()
        });

        let has_region = has(Key::Region) || has(Key::DefaultRegion);
        let region = self.settings.get("region").map(str::to_owned);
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
            .settings
            .get("credentials")
            .or(self.settings.get("profile"))
            .is_some();
        // A profile that the URL names normally wins over the environment. But if it needs a login
        // (such as SSO) and has no key, its error message advises exporting the credentials, so the
        // exported ones must then apply.
        let is_exported = profile.needs_login() && profile.credential().is_err();

        // 1. A key in the environment, or no credentials at all.
        if has(Key::AccessKeyId) && (!is_explicit || is_exported) {
            self.transport.has_fixed_credentials = true;
            return Ok(builder);
        }

        if !is_explicit && env_flag("AWS_SKIP_SIGNATURE") {
            return Ok(builder);
        }

        if !is_explicit && has(Key::WebIdentityTokenFile) {
            // 2. A web identity in the environment.
            profile.check_exists()?;
            if !has(Key::RoleArn) {
                return Err(Error::config(
                    "AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN too",
                ));
            }
        } else if let Some((file, role)) = profile.web_identity() {
            // 3. The profile's web identity.
            builder = builder
                .with_config(Key::WebIdentityTokenFile, file)
                .with_config(Key::RoleArn, role);
        } else if is_explicit || profile.has_credentials() || profile.needs_login() {
            // 4. The profile's key.
            profile.check_exists().and_then(|()| profile.credential())?;
            return Ok(builder.with_credentials(Arc::new(profile)));
        } else {
            // 5. The role of the container or the host.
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

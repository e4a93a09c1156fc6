//! Names the service of a bucket, which the environment can select as well as the URL.

use crate::engine::location::public_endpoint;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};

pub(super) fn s3_service(builder: &AmazonS3Builder) -> String {
    let endpoint = builder
        .get_config_value(&AmazonS3ConfigKey::S3Endpoint)
        .or_else(|| builder.get_config_value(&AmazonS3ConfigKey::Endpoint));
    with_endpoint("S3", endpoint)
}

pub(super) fn google_service(builder: &GoogleCloudStorageBuilder) -> String {
    let endpoint = builder.get_config_value(&GoogleConfigKey::BaseUrl);
    with_endpoint("Google Cloud Storage", endpoint)
}

pub(super) fn azure_service(builder: &MicrosoftAzureBuilder) -> String {
    let endpoint = builder.get_config_value(&AzureConfigKey::Endpoint);
    let service = with_endpoint("Azure Blob Storage", endpoint);
    let account = builder.get_config_value(&AzureConfigKey::AccountName);
    format!("{service}, account {:?}", account.unwrap_or_default())
}

fn with_endpoint(service: &str, endpoint: Option<String>) -> String {
    match endpoint {
        Some(endpoint) => format!("{service} at {}", public_endpoint(&endpoint)),
        None => service.to_owned(),
    }
}

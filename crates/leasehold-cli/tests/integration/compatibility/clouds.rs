//! The URLs and environment variables for object storage and Kubernetes.

use crate::compatibility::closed_port;
use crate::support::{TestDir, code};

/// Valid URLs. Their server is down, and all credentials come from the test.
const URLS: [&str; 9] = [
    "s3://b/app?endpoint=SERVER&region=eu-west-1",
    "s3a://b?endpoint=SERVER&credentials=credentials&profile=other",
    "gs://b/app?endpoint=SERVER",
    "gcs://b?endpoint=SERVER",
    "az://c/app?endpoint=SERVER&account=me",
    "azure://c?endpoint=SERVER",
    "kubernetes:",
    "kubernetes://jobs?kubeconfig=kubeconfig&context=own",
    "k8s://jobs",
];

const VARIABLES: [(&str, &str); 7] = [
    ("AWS_ACCESS_KEY_ID", "me"),
    ("AWS_SECRET_ACCESS_KEY", "test"),
    ("AWS_REGION", "eu-west-1"),
    ("CLOUDSDK_AUTH_ACCESS_TOKEN", "test"),
    ("AZURE_STORAGE_ACCOUNT", "me"),
    ("AZURE_STORAGE_KEY", "dGVzdA=="),
    ("KUBECONFIG", "kubeconfig"),
];

const CREDENTIALS: &str = "[other]\naws_access_key_id = me\naws_secret_access_key = test\n";

const KUBECONFIG: &str = "current-context: own
contexts: [{name: own, context: {cluster: own}}]
clusters: [{name: own, cluster: {server: 'SERVER'}}]
";

#[test]
fn object_storage_and_kubernetes_urls_are_accepted() {
    let place = TestDir::new();
    let (address, _socket) = closed_port();
    let server = format!("http://{address}");
    std::fs::write(place.path("credentials"), CREDENTIALS).unwrap();
    std::fs::write(
        place.path("kubeconfig"),
        KUBECONFIG.replace("SERVER", &server),
    )
    .unwrap();

    for url in URLS {
        let mut list = place.leasehold(&["list", "--url", &url.replace("SERVER", &server)]);
        list.env_clear().env("HOME", place.path("")).envs(VARIABLES);
        let output = list.output().unwrap();
        assert_eq!(code(&output), 69, "{url}: {output:?}");
    }
}

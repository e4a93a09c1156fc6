//! The `doctor` checks for Kubernetes.

use super::api::{Api, ApiResponse};
use super::cluster::{self, Cluster};
use super::{NAME, dry_run_create, timestamps_updates};
use crate::engines::record::support::store_clock;
use crate::error::{Error, ErrorKind};
use crate::finding::Finding;
use crate::finding::text::quoted;
use crate::runtime::Runtime;
use crate::url::Url;
use reqwest::Method;
use serde_json::json;

/// The RBAC verbs that a client needs on leases.
const VERBS: [&str; 6] = ["get", "list", "watch", "create", "patch", "delete"];

/// Checks the server and the namespace of `url`.
///
/// # Errors
/// Fails if the server is unreachable or rejects this user.
pub(crate) async fn diagnose(url: &Url, runtime: &Runtime) -> Result<Vec<Finding>, Error> {
    let tag_error = |error: Error| error.with_engine(NAME);
    let cluster = Cluster::find(&cluster::parse_url(url).map_err(tag_error)?).map_err(tag_error)?;
    let api = Api::new(cluster, runtime).map_err(tag_error)?;

    let mut findings = Vec::new();
    let denied = match dry_run_create(&api).await.map_err(tag_error) {
        // The access reviews below show which permissions are missing.
        Err(error) if error.kind() == ErrorKind::Permission => Some(error),
        dry_run => {
            findings.push(store_clock::diagnose(
                "kubernetes.proxy_clock",
                &api.http,
                dry_run?,
            ));
            findings.push(check_version(
                timestamps_updates(&api).await.map_err(tag_error)?,
            ));
            None
        }
    };

    findings.extend(
        api.cluster
            .warnings
            .iter()
            .map(|warning| Finding::warning(warning.id, warning.title, &warning.text)),
    );
    findings.insert(0, check_permissions(&api, denied).await.map_err(tag_error)?);
    Ok(findings)
}

fn check_version(is_supported: bool) -> Finding {
    let id = "kubernetes.version";
    if is_supported {
        return Finding::ok(
            id,
            "the server records the time of each update",
            "1.25 or newer",
        );
    }

    Finding::warning(id, "the server may not record the time of an update", "older than 1.25, or unknown")
        .means("If another election died while holding a lease, only a client that waits for the full duration acquires it.")
        .remedy("Upgrade the cluster.")
}

/// `denied` is the error of the dry run, if that was rejected.
async fn check_permissions(api: &Api, denied: Option<Error>) -> Result<Finding, Error> {
    let mut missing = Vec::new();
    for verb in VERBS {
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SelfSubjectAccessReview",
            "spec": { "resourceAttributes": {
                "namespace": api.cluster.namespace, "verb": verb,
                "group": "coordination.k8s.io", "resource": "leases",
            } },
        });

        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let response = api.call(Method::POST, path, Some(&review)).await?;
        if !matches!(response, ApiResponse::Done(review) if review["status"]["allowed"] == true) {
            missing.push(verb);
        }
    }

    // All verbs are allowed, so the dry run was rejected for another reason.
    if let Some(error) = denied
        && missing.is_empty()
    {
        return Err(error);
    }

    let id = "kubernetes.rights";
    if missing.is_empty() {
        let observed = format!("namespace {}", api.cluster.namespace);
        return Ok(Finding::ok(id, "this user may use leases", observed));
    }

    let observed = format!(
        "namespace {}: not allowed: {}",
        api.cluster.namespace,
        missing.join(", ")
    );

    let namespace = quoted(&api.cluster.namespace);
    let user = quoted(&user_name(api).await);
    let remedy = format!(
        "kubectl --namespace {namespace} create role leasehold --verb={} --resource=leases.coordination.k8s.io && kubectl --namespace {namespace} create rolebinding leasehold --role=leasehold --user={user}",
        VERBS.join(",")
    );

    let impact = "Locks fail or waiters are granted late, and a released lock stays held until its lease expires.";
    let finding = Finding::danger(id, "this user lacks permissions on leases", observed);
    Ok(finding.means(impact).remedy(remedy))
}

/// Returns this user's name on the server, or a placeholder.
async fn user_name(api: &Api) -> String {
    let review = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview" });
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

    // Servers before 1.28 lack this API.
    let response = api.call(Method::POST, path, Some(&review)).await;
    let name = match &response {
        Ok(ApiResponse::Done(review)) => review["status"]["userInfo"]["username"].as_str(),
        _ => None,
    };
    name.unwrap_or("USER").to_owned()
}

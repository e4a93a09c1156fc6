//! The `doctor` checks for Kubernetes.

use super::api::{Api, ApiReply};
use super::cluster::{self, Cluster};
use super::{Kubernetes, stamps_updates, try_to_create};
use crate::engines::record::store::RecordStore;
use crate::engines::record::store_clock;
use crate::error::{Error, ErrorKind};
use crate::finding::Finding;
use crate::finding::text::quoted;
use crate::world::World;
use reqwest::Method;
use serde_json::json;

/// The RBAC verbs that a client needs on leases.
const VERBS: [&str; 6] = ["get", "list", "watch", "create", "patch", "delete"];

/// Checks the server and the namespace of `url`.
///
/// # Errors
/// Fails if the server is unreachable or rejects this user.
pub(crate) async fn diagnose(url: &str, world: &World) -> Result<Vec<Finding>, Error> {
    let failed = |error: Error| error.on(Kubernetes::NAME);
    let cluster = Cluster::find(&cluster::read(url).map_err(failed)?).map_err(failed)?;
    let api = Api::new(cluster, world).map_err(failed)?;
    let mut findings = Vec::new();
    let refused = match try_to_create(&api).await.map_err(failed) {
        // The access reviews below show which permissions are missing.
        Err(error) if error.kind() == ErrorKind::Permission => Some(error),
        tried => {
            findings.push(store_clock::diagnose("kubernetes.proxy_clock", &api.http, tried?));
            findings.push(version(stamps_updates(&api).await.map_err(failed)?));
            None
        }
    };
    findings
        .extend(api.cluster.warnings.iter().map(|it| Finding::warning(it.id, it.title, &it.text)));
    findings.insert(0, rights(&api, refused).await.map_err(failed)?);
    Ok(findings)
}

fn version(stamps_updates: bool) -> Finding {
    let id = "kubernetes.version";
    if stamps_updates {
        return Finding::ok(id, "the server records the time of each update", "1.25 or newer");
    }
    Finding::warning(id, "the server may not record the time of an update", "older than 1.25, or unknown")
        .means("If another election or an earlier version of Leasehold died while holding a lease, only a client that waits for the full duration acquires it. Earlier versions of Leasehold can take a live holder's lock.")
        .remedy("Upgrade the cluster, or at least all Leasehold clients.")
}

/// `denied` is the error of the dry run, if that was rejected.
async fn rights(api: &Api, refused: Option<Error>) -> Result<Finding, Error> {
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
        let answer = api.call(Method::POST, path, Some(&review)).await?;
        if !matches!(answer, ApiReply::Done(review) if review["status"]["allowed"] == true) {
            missing.push(verb);
        }
    }
    if let Some(error) = refused.filter(|_| missing.is_empty()) {
        return Err(error);
    }
    let id = "kubernetes.rights";
    if missing.is_empty() {
        let seen = format!("namespace {}", api.cluster.namespace);
        return Ok(Finding::ok(id, "this user may use leases", seen));
    }
    let seen = format!("namespace {}: not allowed: {}", api.cluster.namespace, missing.join(", "));
    let (space, user) = (quoted(&api.cluster.namespace), quoted(&user(api).await));
    let remedy = format!(
        "kubectl --namespace {space} create role leasehold --verb={} --resource=leases.coordination.k8s.io && kubectl --namespace {space} create rolebinding leasehold --role=leasehold --user={user}",
        VERBS.join(",")
    );
    let means = "Locks fail or waiters are granted late, and a released lock stays held until its lease expires.";
    let lacks = Finding::danger(id, "this user lacks permissions on leases", seen);
    Ok(lacks.means(means).remedy(remedy))
}

/// Returns this user's name on the server, or a placeholder.
async fn user(api: &Api) -> String {
    let review = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview" });
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    // Servers before 1.28 lack this API.
    let answer = api.call(Method::POST, path, Some(&review)).await;
    let name = match &answer {
        Ok(ApiReply::Done(review)) => review["status"]["userInfo"]["username"].as_str(),
        _ => None,
    };
    name.unwrap_or("USER").to_owned()
}

//! The checks that show whether two hosts share their locks.

use crate::client::Client;
use crate::engine::location::MISSING_FALLBACK_WARNING;
use crate::finding::Finding;
use crate::url::Url;
use crate::url::ignored_settings;

/// Reports where a client with these URLs keeps its locks. Other checks explain a failure.
pub(super) async fn run_checks(url: &Url, fallback: Option<&Url>) -> Vec<Finding> {
    let mut builder = Client::builder().read_only(true);
    if let Some(database) = fallback {
        builder = builder.fallback(database);
    }
    let Ok(client) = builder.connect_to(url).await else {
        return Vec::new();
    };

    let mut findings = Vec::new();
    if let Ok(location) = client.location().await {
        findings.push(Finding::ok(
            "store.location",
            "where the locks are",
            location,
        ));
    }
    if client
        .warnings()
        .iter()
        .any(|warning| warning == MISSING_FALLBACK_WARNING)
    {
        findings.push(Finding::warning(
            "fallback.clients",
            "this host lacks the fallback of other clients",
            MISSING_FALLBACK_WARNING,
        ));
    }

    client.shutdown().await;
    findings
}

pub(super) fn check_settings(url: &Url) -> Vec<Finding> {
    let title = "the locks may not be where the settings suggest";
    ignored_settings::warning(url)
        .into_iter()
        .map(|warning| Finding::warning("store.settings", title, warning))
        .collect()
}

//! `leasehold::diagnose`: the findings of `leasehold doctor`.

use leasehold::Client;
use leasehold::diagnose::{Finding, Severity, diagnose};

#[tokio::test]
async fn diagnose_returns_findings_for_store() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("locks.db").display());

    assert!(
        Client::connect(&url)
            .await
            .unwrap()
            .list()
            .await
            .unwrap()
            .is_empty()
    );

    let findings: Vec<Finding> = diagnose(&url, None).await.unwrap();

    let integrity = findings
        .iter()
        .find(|finding| finding.id == "sqlite.integrity")
        .unwrap();
    assert_eq!(integrity.severity, Severity::Ok, "{integrity:?}");
    assert!(diagnose("memory:", None).await.unwrap().is_empty());
}

#[test]
fn finding_keeps_its_fields_and_json() {
    let finding = Finding::danger("a.b", "title", "seen")
        .means("loss")
        .remedy("echo fix");
    let Finding {
        id,
        severity,
        title,
        seen,
        means,
        remedy,
        ..
    } = finding.clone();
    assert_eq!((id, severity), ("a.b", Severity::Danger));
    assert_eq!((title.as_str(), seen.as_str()), ("title", "seen"));
    assert_eq!(
        (means.as_deref(), remedy.as_deref()),
        (Some("loss"), Some("echo fix"))
    );
    let json = serde_json::json!({
        "id": "a.b", "severity": "danger", "title": "title", "seen": "seen",
        "means": "loss", "do": "echo fix",
    });
    assert_eq!(serde_json::to_value(finding).unwrap(), json);

    let findings = [
        Finding::ok("a", "t", "s"),
        Finding::note("a", "t", "s"),
        Finding::warning("a", "t", "s"),
        Finding::found("a", Severity::Danger, "t", "s"),
    ];
    let severities = [
        Severity::Ok,
        Severity::Note,
        Severity::Warning,
        Severity::Danger,
    ];
    assert_eq!(findings.map(|finding| finding.severity), severities);
    assert!(severities.is_sorted());
}
